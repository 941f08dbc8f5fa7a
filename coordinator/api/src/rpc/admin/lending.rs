//! Accepts secrets that a command gives to the standalone node and that must stay out of the log: a vault's key, or its next key revision.

use futures::{StreamExt as _, stream};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{CommandKind as Kind, Work};
use tresor_coordinator_state::work::KeysJob;
use tresor_coordinator_view::fields;
use tresor_proto::v1;
use tresor_vocabulary::ids::VaultId;
use zeroize::Zeroizing;

use super::vaults::read_key_file;
use crate::rpc::caller::Caller;
use crate::rpc::context::{MessageStream, Services, made_before};
use crate::rpc::lent_keys::{NextKeys, Secret};
use crate::rpc::refused::{Answer, Refused};

/// Maximum length of a key change's name or description, in bytes.
const LINE_MAX: usize = 255;
/// Maximum size of a key revision, in bytes. This is the vault format's limit.
const REVISION_MAX: usize = 1 << 20;

pub(super) fn vault_id(field: &str, bytes: &[u8]) -> Answer<VaultId> {
    let id = bytes.try_into().map(VaultId);
    id.map_err(|_| Refused::invalid(field, "must have 16 bytes"))
}

pub(super) fn secret(bytes: &[u8]) -> Answer<Secret> {
    let key = <[u8; 32]>::try_from(bytes).map(Zeroizing::new);
    key.map_err(|_| Refused::invalid("key", "must have 32 bytes"))
}

fn check_home(services: &Services) -> Answer<()> {
    match services.presence().is_of_home() {
        true => Ok(()),
        false => Err(Refused::invalid(
            "key",
            "can only be lent to the node of a home, because a cluster keeps the keys of its vaults",
        )),
    }
}

impl Services {
    /// Queues the job that writes the next revision of a vault's keys. The log gets only the revision's name.
    pub(crate) async fn change_keys(&self, caller: &Caller, message: v1::ChangeKeysRequest) -> Answer<v1::Job> {
        let key = fields::key(&message.idempotency_key)?;
        check_home(self)?;
        let vault = vault_id("vault", &message.vault)?;
        let name = fields::line("name", message.name, LINE_MAX)?;
        let what = fields::line("what", message.what, LINE_MAX)?;
        if message.revision.is_empty() || message.revision.len() > REVISION_MAX {
            let rule = format!("must have 1 to {REVISION_MAX} bytes");
            return Err(Refused::invalid("revision", rule));
        }
        let next = NextKeys {
            revision: message.revision,
            key: secret(&message.key)?,
        };
        let own = match message.key_file.as_ref() {
            [] => Vec::new(),
            file => match read_key_file(file)? {
                (of, secret) if of == vault => self.wrapped_key(vault, &secret)?,
                _ => return Err(Refused::invalid("key_file", "belongs to another vault")),
            },
        };
        let is_again = |state: &State| Ok(made_before(state, Kind::Enqueue, &key).is_some());
        if !self.look(is_again).await? {
            // A worker may ask for the job as soon as the log has it.
            self.lent.keep_next(&name, next);
        }
        let work = Work::Keys(KeysJob {
            revision: name.clone(),
            what,
            key: own,
        });
        match self.enqueue(caller, key, None, 0, |_| Ok((vault, work))).await {
            Ok(made) => self.job_of(made, "keys"),
            Err(refused) => {
                // No job will consume the revision.
                drop(self.lent.take_next(&name));
                Err(refused)
            }
        }
    }
}

/// Holds a lent key until the caller drops the stream, the connection closes, or `stopping` is cancelled.
pub(super) async fn lend_key(
    services: &Services,
    message: v1::LendKeyRequest,
    stopping: CancellationToken,
) -> Answer<MessageStream<v1::KeyLent>> {
    // A new leader clears its in-memory state, including lent keys.
    services.handle.barrier().await?;
    check_home(services)?;
    let vault = vault_id("vault", &message.vault)?;
    let key = secret(&message.key)?;
    if !message.replaces.is_empty() {
        services.lent.exchange(vault, &secret(&message.replaces)?, &key);
    }
    let lent = services.lent.lend(vault, key, message.passphrase);
    let ended = stream::once(async move {
        stopping.cancelled().await;
        drop(lent);
    });
    let said = stream::once(async { Ok::<_, Status>(v1::KeyLent {}) });
    Ok(said.chain(ended.filter_map(|()| async { None })).boxed())
}

/// Parses a vault id, and checks that its key is currently lent.
pub(super) fn lent_vault(services: &Services, id: &[u8]) -> Answer<VaultId> {
    let vault = vault_id("lent", id)?;
    match services.lent.get(vault) {
        Some(_) => Ok(vault),
        None => Err(Refused::invalid("lent", "names a vault whose key no command lends")),
    }
}
