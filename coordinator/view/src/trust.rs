//! Converts the trust of workers between its rows and its messages. Pure.

use tresor_coordinator_state::State;
use tresor_coordinator_state::trust::Trust;
use tresor_proto::v1;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::TrustLevel;

use crate::convert::vault_name;
use crate::error::RequestError;
use crate::{fields, resolve};

/// An absent message means full trust.
pub fn read(state: &State, message: Option<&v1::Trust>) -> Result<Trust, RequestError> {
    let Some(message) = message else {
        return Ok(Trust::default());
    };
    fields::one_of("trust.level", &message.level, &TrustLevel::WORDS)?;
    let vaults = message.vaults.iter().map(|name| resolve::vault(state, name));
    Ok(Trust {
        is_source: message.level() == Some(TrustLevel::Source),
        vaults: (!message.vaults.is_empty()).then(|| vaults.collect()).transpose()?,
    })
}

pub fn message(state: &State, trust: &Trust) -> v1::Trust {
    let vaults = trust.vaults.iter().flatten().map(|id| match state.vaults().get(id) {
        Some(vault) => vault.spec.name.clone(),
        None => format!("{id} (removed)"),
    });
    v1::Trust {
        level: trust.level().into(),
        vaults: vaults.collect(),
    }
}

/// Warns if an item's host may not back up into the item's vault.
pub fn host_warning(state: &State, spec: &v1::ItemSpec) -> Option<String> {
    distrust(state, &spec.host, resolve::vault(state, &spec.vault).ok()?)
}

pub(crate) fn distrust(state: &State, host: &str, vault: VaultId) -> Option<String> {
    let (worker, name) = (state.worker_named(host)?, vault_name(state, vault));
    (!state.trust(worker).covers(vault)).then(|| {
        format!("worker {host} is not trusted with vault {name}, so the item's backups wait; see `tresor worker trust`")
    })
}
