//! Runs the key managers, and lends their secrets to jobs. [`tresor_coordinator_leader::key_access`] decides the times.
//!
//! Only the leader keeps a secret, and only in memory. ◆ Program, key and wrapped secret come from the log, never from a store.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::{OwnedMutexGuard, Semaphore};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use tresor_coordinator_leader::key_access::{self, KeyCheck};
use tresor_coordinator_node::peers::Dial;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::key_slots::{KeyChange, SlotSecret};
use tresor_coordinator_state::rows::VaultState;
use tresor_proto::v1::{self, key_check_client::KeyCheckClient, key_check_server};
use tresor_vocabulary::ids::{MemberId, VaultId, random_bytes};
use tresor_vocabulary::key_manager::{KeyManagers, ManagedKey, Secret, SecretId};

use super::context::Services;

const TICK: Duration = Duration::from_millis(500);
/// Programs that run at once. A cloud's client needs about 100 MB.
const PROGRAMS_MAX: usize = 8;
/// The loan of a key that a command lends, in milliseconds. Heartbeats renew it.
const COMMAND_LOAN_MS: u64 = 120_000;

pub struct KeyLoans {
    programs: KeyManagers,
    dial: Dial,
    running: Semaphore,
    vaults: Mutex<BTreeMap<VaultId, VaultLoans>>,
}

#[derive(Default)]
struct VaultLoans {
    /// Held while the vault's key managers are asked, or a key job is queued.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Each secret, and the monotonic time at which its loan ends.
    secrets: BTreeMap<SecretId, (Secret, u64)>,
    /// The message of the open key job, and the key that it needs. Neither may enter the log.
    change: Option<(v1::KeysWork, Option<Secret>)>,
    /// The change after which the leader last had the slots read, and when.
    listed: Option<(u64, u64)>,
}

impl KeyLoans {
    pub fn new(programs: KeyManagers, dial: Dial) -> Self {
        Self {
            programs,
            dial,
            running: Semaphore::new(PROGRAMS_MAX),
            vaults: Mutex::default(),
        }
    }

    /// Take no other lock while holding this one, except those of `LentKeys`.
    fn vaults(&self) -> MutexGuard<'_, BTreeMap<VaultId, VaultLoans>> {
        self.vaults.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The key managers of this host.
    pub(crate) async fn installed(&self) -> Vec<String> {
        let directory = self.programs.directory.clone();
        let names = tresor_runtime::spawn_blocking(move || tresor_vocabulary::trusted_program::names(&directory));
        names.await.unwrap_or_default()
    }

    pub(crate) async fn turn(&self, vault: VaultId) -> OwnedMutexGuard<()> {
        let turn = Arc::clone(&self.vaults().entry(vault).or_default().turn);
        turn.lock_owned().await
    }

    pub(crate) async fn run<T: Send + 'static>(
        &self,
        manager: &str,
        call: impl FnOnce(&KeyManagers, &ManagedKey) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let (programs, key, _permit) = (self.programs.clone(), manager.parse()?, self.running.acquire().await);
        let called = tresor_runtime::spawn_blocking(move || call(&programs, &key)).await;
        called.map_err(|error| error.to_string())?
    }

    pub(crate) async fn unwrap(&self, vault: VaultId, manager: &str, wrapped: &[u8]) -> Result<Secret, String> {
        let wrapped = wrapped.to_vec();
        self.run(manager, move |programs, key| programs.unwrap(key, vault, &wrapped))
            .await
    }

    pub(crate) fn keep_change(&self, vault: VaultId, work: v1::KeysWork, key: Option<Secret>) {
        self.vaults().entry(vault).or_default().change = Some((work, key));
    }

    /// The key that came with a key job. No other job gets it, because that would undo a revocation.
    pub(crate) fn key_of_change(&self, vault: VaultId) -> Option<Secret> {
        self.vaults().get(&vault)?.change.as_ref()?.1.clone()
    }

    /// Adds the change to a key job's message, unless another leader has queued the job.
    pub(crate) fn add_change(&self, vault: VaultId, work: &mut v1::KeysWork) {
        if let Some((kept, _)) = self.vaults().get(&vault).and_then(|loans| loans.change.as_ref())
            && kept.name == work.name
        {
            (work.change, work.managed) = (kept.change.clone(), kept.managed.clone());
        }
    }
}

impl Services {
    /// Maintains the loans until `stop`.
    pub async fn lend_managed_keys(self, stop: CancellationToken) {
        let mut tasks = tokio::task::JoinSet::new();
        while stop.run_until_cancelled(tokio::time::sleep(TICK)).await.is_some() {
            while tasks.try_join_next().is_some() {}
            for (vault, turn) in self.end_loans() {
                let services = self.clone();
                tasks.spawn(async move { services.maintain_keys(vault, turn).await });
            }
        }
    }

    /// Wipes the secrets whose loans have ended. Returns the vaults that no other task maintains now.
    pub(crate) fn end_loans(&self) -> Vec<(VaultId, OwnedMutexGuard<()>)> {
        let (now_ms, is_leader) = (self.clock.monotonic_ms(), self.handle.leadership().borrow().is_me);
        let idle = self.handle.read(|state| {
            let mut vaults = self.loans.vaults();
            vaults
                .retain(|id, loans| is_leader && state.vault_keys().contains(id) || Arc::strong_count(&loans.turn) > 1);
            let idle = state
                .vault_keys()
                .iter()
                .filter(|_| is_leader)
                .filter_map(|(id, keys)| {
                    let loans = vaults.entry(*id).or_default();
                    loans.secrets.retain(|_, (_, end)| now_ms < *end);
                    let turn = Arc::clone(&loans.turn).try_lock_owned().ok()?;
                    loans
                        .secrets
                        .retain(|id, _| keys.secrets.iter().any(|secret| secret.id == *id));
                    loans.change.take_if(|_| state.open_key_job(*id).is_none());
                    Some((*id, turn))
                });
            idle.collect()
        });
        self.publish_loans();
        idle
    }

    /// Tells the scheduler which vaults have a key.
    pub(crate) fn publish_loans(&self) {
        self.handle.read(|state| {
            let vaults = || state.vault_keys().iter().map(|(id, _)| *id);
            let keyed = vaults().filter(|id| self.loans.key_of_change(*id).is_some()).collect();
            self.known().keyed_changes = keyed;
            self.lent
                .set_managed(vaults().filter(|id| self.managed_key(state, *id).is_some()).collect());
        });
    }

    /// The secret whose loan lasts longest, and its remaining milliseconds. A pending secret may open nothing, so it extends no loan.
    pub(crate) fn managed_key(&self, state: &State, vault: VaultId) -> Option<(Secret, u64)> {
        let (keys, vaults) = (state.managed_keys(vault)?, self.loans.vaults());
        let lent = keys
            .managed()
            .filter_map(|secret| vaults.get(&vault)?.secrets.get(&secret.id));
        let (secret, end) = lent.max_by_key(|(_, end)| *end)?;
        Some((secret.clone(), end.checked_sub(self.clock.monotonic_ms())?))
    }

    /// How long workers may use a vault's keys. `None`: without an end.
    pub(crate) fn loan_ms(&self, state: &State, vault: VaultId) -> Option<u64> {
        state.managed_keys(vault)?;
        let managed = self.managed_key(state, vault).map_or(0, |(_, left)| left);
        Some(managed.max(self.lent.get(vault).map_or(0, |_| COMMAND_LOAN_MS)))
    }

    /// The secrets that the cluster can use now, the newest first.
    pub(crate) fn own_keys(&self, state: &State, vault: VaultId) -> Vec<Bytes> {
        let secrets = state
            .vault_keys()
            .get(&vault)
            .into_iter()
            .flat_map(|keys| &keys.secrets);
        let open = |secret: &SlotSecret| match secret.manager.as_str() {
            "" => self.logged_key(vault, &secret.wrapped).ok(),
            _ => Some(Bytes::copy_from_slice(
                &*self.loans.vaults().get(&vault)?.secrets.get(&secret.id)?.0,
            )),
        };
        secrets.filter_map(open).collect()
    }

    /// Completes the keys in a message to a worker.
    pub(crate) fn add_keys(&self, message: &mut v1::LeaseVault) {
        let Ok(vault) = VaultId::from_slice(&message.id) else {
            return;
        };
        self.handle.read(|state| {
            (message.own_keys, message.loan_ms) = (self.own_keys(state, vault), self.loan_ms(state, vault));
            message.key_generation = state.vault_keys().get(&vault).map_or(0, |keys| keys.listing.generation);
        });
    }

    pub(crate) async fn maintain_keys(&self, vault: VaultId, _turn: OwnedMutexGuard<()>) {
        let is_brief = self.known().is_of_one_command();
        // A single command calls a key manager only if it needs the key.
        if is_brief && self.handle.read(|state| state.open_jobs_in(vault)) == 0 {
            return;
        }
        self.check_access(vault, false).await;
        let (now_ms, pause) = (self.clock.monotonic_ms(), self.known().timing().key_check_ms);
        let is_due = self.handle.read(|state| {
            let keys = state
                .vault_keys()
                .get(&vault)
                .filter(|keys| !is_brief && keys.needs_listing(self.now(state)))?;
            let is_ready = matches!(state.vaults().get(&vault)?.state, VaultState::Ready(_));
            let last = self.loans.vaults().get(&vault)?.listed;
            let is_due = is_ready
                && last.is_none_or(|(changed, at)| changed != keys.changed || now_ms >= at + pause)
                && !self.own_keys(state, vault).is_empty()
                && state.open_key_job(vault).is_none();
            is_due.then(|| self.loans.vaults().entry(vault).or_default().listed = Some((keys.changed, now_ms)))
        });
        if is_due.is_some()
            && let Err(error) = self.list_slots(Actor::Cluster, random_bytes(), vault, None).await
        {
            tracing::warn!(%vault, %error, "could not have the key slots read");
        }
        if let Err(error) = self.expire_pairing(vault).await {
            tracing::warn!(%vault, %error, "could not remove the key slot of an unconfirmed pairing");
        }
    }

    /// Unwraps the secrets that are due, or all of them on all coordinators. The caller has the vault's turn.
    pub(crate) async fn check_access(&self, vault: VaultId, checks_all: bool) {
        let (me, now_ms) = (self.handle.me(), self.clock.monotonic_ms());
        let due = self.handle.read(|state| {
            let presence = self.known();
            let secrets = state
                .vault_keys()
                .get(&vault)
                .into_iter()
                .flat_map(|keys| &keys.secrets);
            let mut due = Vec::new();
            for secret in secrets.filter(|secret| !secret.manager.is_empty()) {
                for (id, member) in state.members().iter().filter(|(_, row)| !row.removed) {
                    let last = presence.key_checks.get(&(vault, secret.id, *id));
                    if checks_all || key_access::is_due(last, *id == me, presence.timing(), now_ms) {
                        due.push((secret.clone(), *id, member.address.clone()));
                    }
                }
            }
            due
        });
        let checks = due.iter().map(async |(secret, member, address)| {
            let result = match *member == me {
                true => self
                    .loans
                    .unwrap(vault, &secret.manager, &secret.wrapped)
                    .await
                    .map(Some),
                false => self.ask_follower(vault, secret, *member, address).await.map(|()| None),
            };
            self.note_unwrap((vault, secret.id, *member), now_ms, result);
        });
        join_all(checks.collect::<Vec<_>>()).await;
        let change = self.handle.read(|state| {
            let is_locked = state.managed_keys(vault).is_some() && self.managed_key(state, vault).is_none();
            (state.vault_keys().get(&vault)?.is_locked != is_locked).then_some(KeyChange::Lock(is_locked))
        });
        if let Some(change) = change {
            // The next tick repeats it.
            let _ = self
                .handle
                .change(Actor::Cluster, None, Command::Keys { vault, change })
                .await;
        }
    }

    /// Records an unwrap that began at `at_ms`, and lends its secret.
    pub(crate) fn note_unwrap(
        &self,
        of @ (vault, id, member): (VaultId, SecretId, MemberId),
        at_ms: u64,
        result: Result<Option<Secret>, String>,
    ) {
        let at = self.handle.read(|state| self.now(state));
        let loan_ms = key_access::loan_ms(self.known().timing());
        let last = self.known().key_checks.get(&of).cloned();
        let mut check = KeyCheck {
            at,
            at_ms,
            error: None,
            loan_end: last.as_ref().and_then(|last| last.loan_end),
        };
        match result {
            Ok(Some(secret)) => {
                self.loans
                    .vaults()
                    .entry(vault)
                    .or_default()
                    .secrets
                    .insert(id, (secret, at_ms + loan_ms));
                let took_ms = self.clock.monotonic_ms().saturating_sub(at_ms);
                check.loan_end = Some(at.plus(loan_ms as i64 - took_ms as i64));
            }
            Ok(None) => {}
            Err(error) => {
                if last.is_none_or(|last| last.error.is_none()) {
                    tracing::warn!(target: super::agent::ASKED, %vault, %member, error, "a coordinator has no access to a key");
                }
                check.error = Some(error);
            }
        }
        Arc::make_mut(&mut self.known().key_checks).insert(of, check);
        self.publish_loans();
    }

    async fn ask_follower(
        &self,
        vault: VaultId,
        secret: &SlotSecret,
        member: MemberId,
        address: &str,
    ) -> Result<(), String> {
        let silent = || {
            format!(
                "the coordinator did not answer the check of key manager {}",
                secret.manager
            )
        };
        let mut client = KeyCheckClient::new((self.loans.dial)(member, address).ok_or_else(silent)?);
        let request = v1::UnwrapRequest {
            vault: vault.0.to_vec().into(),
            key_manager: secret.manager.clone(),
            wrapped: secret.wrapped.clone().into(),
        };
        let answer = tokio::time::timeout(self.loans.programs.timeout + 4 * TICK, client.unwrap(request)).await;
        let error = answer.ok().and_then(Result::ok).ok_or_else(silent)?.into_inner().error;
        if error.is_empty() { Ok(()) } else { Err(error) }
    }
}

#[tonic::async_trait]
impl key_check_server::KeyCheck for Services {
    async fn unwrap(&self, request: Request<v1::UnwrapRequest>) -> Result<Response<v1::UnwrapResult>, Status> {
        let request = request.into_inner();
        let vault =
            VaultId::from_slice(&request.vault).map_err(|_| Status::invalid_argument("vault must have 16 bytes"))?;
        let unwrapped = self.loans.unwrap(vault, &request.key_manager, &request.wrapped).await;
        Ok(Response::new(v1::UnwrapResult {
            error: unwrapped.err().unwrap_or_default(),
        }))
    }
}
