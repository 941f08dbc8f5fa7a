//! What all handlers use: the node, the known workers, clocks and secrets.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::stream::BoxStream;
use tonic::{Request, Response, Status};
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_node::node::Handle;
use tresor_coordinator_security::{ClusterKey, Purpose};
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::command::{Command, CommandKind as Kind};
use tresor_coordinator_state::entry::{Actor, IdempotencyKey, Time};
use tresor_coordinator_state::observations::OBSERVATIONS_FORM;
use tresor_coordinator_state::{State, Subject};
use tresor_coordinator_view::fields;
use tresor_coordinator_view::status::Census;
use tresor_vocabulary::ids::VaultId;

use super::caller::Caller;
use super::host_probe::HostProbes;
use super::key_loans::KeyLoans;
use super::lent_keys::LentKeys;
use super::refused::{Answer, Refused};
use super::traces::Traces;

// A released version had this path.
#[doc(hidden)]
pub use tresor_coordinator_node::clocks::Clock;

/// A streaming response.
pub(crate) type MessageStream<T> = BoxStream<'static, Result<T, Status>>;

/// The context that all handlers share. Cheap to clone.
#[derive(Clone)]
pub struct Services {
    pub handle: Handle,
    /// What the leader knows of workers. Do not read the state while holding this lock: other tasks lock the state first.
    pub presence: Arc<Mutex<Presence>>,
    pub clock: Arc<dyn Clock>,
    pub key: Arc<ClusterKey>,
    /// The IANA name of the time zone that applies until the cluster has one.
    pub zone: Arc<str>,
    plans: Arc<Mutex<Plans>>,
    /// Held from choosing a job for a worker until the log has the lease. Otherwise a thousand workers that wake
    /// at once would all get the same job. Also held while a job with a limit is queued, until the log has both.
    pub(crate) turn: Arc<tokio::sync::Mutex<()>>,
    /// The traces of jobs that were requested through this coordinator.
    pub(crate) traces: Arc<Traces>,
    /// Pending host probes.
    pub(crate) looks: Arc<HostProbes>,
    pub(crate) manager_questions: Arc<super::manager_questions::ManagerQuestions>,
    pub(crate) resources: Arc<super::resources::Resources>,
    pub(crate) previews: Arc<super::admin::mass_restores::PreviewAnswers>,
    /// The digest of the connections that each worker uses, by its last heartbeat.
    pub(crate) connection_digests: Arc<Mutex<BTreeMap<tresor_vocabulary::ids::WorkerId, u64>>>,
    /// Keys that commands lend to the standalone node.
    pub(crate) lent: Arc<LentKeys>,
    /// Keys that key managers lend.
    pub loans: Arc<KeyLoans>,
    /// The cached status of the items of each scope. Locked while one is recomputed.
    pub(crate) census: Arc<tokio::sync::Mutex<BTreeMap<Scope, Arc<Census>>>>,
}

/// The id of a change's subject. Fails if the caller's idempotency key belongs to a change with another kind of subject.
macro_rules! changed {
    ($kind:ident, $about:expr) => {
        match $about {
            tresor_coordinator_state::Subject::$kind(id) => Ok(id),
            _ => Err($crate::rpc::refused::Refused::OtherChange),
        }
    };
}
pub(crate) use changed;

impl Services {
    pub fn new(
        handle: Handle,
        presence: Arc<Mutex<Presence>>,
        clock: Arc<dyn Clock>,
        key: Arc<ClusterKey>,
        zone: &str,
    ) -> Self {
        Self {
            handle,
            lent: Arc::new(LentKeys::new(Arc::clone(&presence))),
            presence,
            clock,
            key,
            zone: zone.into(),
            plans: Arc::default(),
            turn: Arc::default(),
            traces: Arc::default(),
            looks: Arc::default(),
            manager_questions: Arc::default(),
            resources: Arc::default(),
            previews: Arc::default(),
            connection_digests: Arc::default(),
            census: Arc::default(),
            loans: Arc::new(KeyLoans::new(Default::default(), Arc::new(|_, _| None))),
        }
    }

    /// The approximate current time on the cluster's clock.
    pub fn now(&self, state: &State) -> Time {
        self.clock.now(state)
    }

    /// The time zone of new schedules that name none.
    pub(crate) fn cluster_zone(&self) -> String {
        self.handle
            .read(|state| state.default_zone(None, &self.zone).to_owned())
    }

    /// Locks the presence table.
    pub fn known(&self) -> MutexGuard<'_, Presence> {
        self.presence.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A copy of the presence table. It grows with workers and running jobs, so calls of workers use [`Self::known`] instead.
    pub fn presence(&self) -> Presence {
        self.known().clone()
    }

    pub fn answer<T>(&self, answer: Answer<T>) -> Result<Response<T>, Status> {
        answer.map(Response::new).map_err(|refused| self.status(&refused))
    }

    /// Converts a refusal to a gRPC status, with the leader's address from the state.
    pub fn status(&self, refused: &Refused) -> Status {
        self.handle.read(|state| {
            let leader = refused.leader().and_then(|leader| state.members().get(&leader));
            refused.status(leader.map_or("", |leader| &leader.address))
        })
    }

    /// Unwraps the platform's key of a vault from the log. A message's copy is dropped without zeroizing, because the transport owns those buffers.
    pub(crate) fn logged_key(&self, vault: VaultId, wrapped: &[u8]) -> Answer<bytes::Bytes> {
        if wrapped.is_empty() {
            return Err(Refused::Busy("nobody lends the key of the vault now"));
        }
        let secret = self.key.unwrap_from_log(Purpose::VaultKey(vault), wrapped);
        let secret = secret.map_err(Refused::secrets(format!("open the key of vault {vault}")))?;
        Ok(bytes::Bytes::copy_from_slice(&secret))
    }

    /// A key of a vault for a worker: from a command, a key manager or the log.
    pub(crate) fn any_key(&self, vault: VaultId, wrapped: &[u8]) -> Answer<bytes::Bytes> {
        match self
            .lent
            .get(vault)
            .or_else(|| Some(self.handle.read(|state| self.managed_key(state, vault))?.0))
        {
            Some(secret) => Ok(bytes::Bytes::copy_from_slice(secret.as_ref())),
            None => self.logged_key(vault, wrapped),
        }
    }

    /// Runs `look` on the state and its compiled policies. Keep `look` short, because it blocks other callers.
    pub(crate) fn with_plans<T>(&self, look: impl FnOnce(&State, &Plans) -> T) -> T {
        // Poisoning is harmless: a plan is built completely or not at all.
        let mut plans = self.plans.lock().unwrap_or_else(PoisonError::into_inner);
        self.handle.read(|state| {
            plans.refresh(state);
            look(state, &plans)
        })
    }

    pub fn plans(&self) -> Plans {
        self.with_plans(|_, plans| plans.clone())
    }

    /// Reads the state after a read barrier, so that it is at least as new as the request.
    pub async fn look<T>(&self, look: impl FnOnce(&State) -> Answer<T>) -> Answer<T> {
        self.handle.barrier().await?;
        self.handle.read(look)
    }

    /// Like `look`, but on a blocking thread, for long scans.
    pub(crate) async fn look_long<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Self, &State) -> T + Send + 'static,
    ) -> Answer<T> {
        self.handle.barrier().await?;
        let services = self.clone();
        tresor_runtime::spawn_blocking(move || services.handle.read(|state| look(&services, state)))
            .await
            .map_err(|_| Refused::Bug("a look at the state panicked"))
    }

    /// Raises the log to the version that tracks protections and sources, if all coordinators know it. Otherwise the released rules stay.
    pub(crate) async fn track_protections(&self) {
        if self.handle.read(|state| state.marks().form) < OBSERVATIONS_FORM {
            let raise = Command::RaiseVersion { to: OBSERVATIONS_FORM };
            // The change that follows reports a lost leadership.
            let _ = self.handle.change_if_due(Actor::Cluster, raise).await;
        }
    }

    /// Applies a change at most once per idempotency key, and returns its subject. `build` resolves the request into a command.
    /// A retry does not call `build`, because names may resolve differently by now.
    pub(crate) async fn change(
        &self,
        caller: &Caller,
        kind: Kind,
        key: &[u8],
        build: impl FnOnce(&State) -> Answer<Command>,
    ) -> Answer<Subject> {
        let key = fields::key(key)?;
        self.handle.barrier().await?;
        let command = self.handle.read(|state| match made_before(state, kind, &key) {
            Some(made) => Ok::<_, Refused>(Err(made)),
            None => build(state).map(Ok),
        })?;
        let command = match command {
            Ok(command) => command,
            Err(made) => return Ok(made),
        };
        if command.kind() != kind as u8 {
            return Err(Refused::Bug(
                "a change is of another kind than its answer is looked for under",
            ));
        }
        if matches!(
            kind,
            Kind::Hold | Kind::SetLock | Kind::Approval | Kind::UpdateItem | Kind::SetMachine
        ) {
            self.track_protections().await;
        }
        self.handle.change(caller.actor.clone(), Some(key), command).await?;
        // If two changes with the same key come at once, the second one gets the answer of the first.
        let made = self.handle.read(|state| {
            made_before(state, kind, &key).ok_or(Refused::Bug("an answer that was just given is not remembered"))
        })?;
        if let (Kind::Enqueue, Subject::Job(job)) = (kind, made) {
            // The worker's first lease needs a log entry, which comes after this.
            self.traces.note(job);
        }
        Ok(made)
    }
}

/// The subject of an earlier change under this key. Only successful changes are remembered, so rejected ones are checked again.
pub(crate) fn made_before(state: &State, kind: Kind, key: &IdempotencyKey) -> Option<Subject> {
    Some(state.answer(key, kind as u8)?.about)
}

/// Which of these kinds an earlier change under this key had. The request is then not resolved again, as its names may have changed meaning.
pub(crate) fn kind_before(state: &State, kinds: &[Kind], key: &IdempotencyKey) -> Option<Kind> {
    let mut kinds = kinds.iter().copied();
    kinds.find(|kind| made_before(state, *kind, key).is_some())
}

/// Splits a request into caller and message. A missing caller is a bug, because the request was then never authorised.
pub(crate) fn opened<T>(request: Request<T>) -> Result<(Caller, T), Status> {
    let (_, extensions, message) = request.into_parts();
    match extensions.get::<Caller>() {
        Some(caller) => Ok((caller.clone(), message)),
        None => Err(Refused::Bug("a request came without its caller").status("")),
    }
}
