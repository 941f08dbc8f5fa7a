//! Registers a worker's process, gives it work, and renews its leases.

use std::time::Duration;

use tokio::time::Instant;
use tresor_coordinator_leader::capabilities::Capabilities;
use tresor_coordinator_leader::presence::ReportedLease;
use tresor_coordinator_leader::registration::Applicant;
use tresor_coordinator_leader::stalls;
use tresor_coordinator_leader::{placement, relays};
use tresor_coordinator_node::node::NodeError;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, Work};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::limits::LimitSubject;
use tresor_coordinator_state::reply::Reply;
use tresor_coordinator_state::rows::{Vault, Worker};
use tresor_coordinator_state::unfinished_backups::AttemptProgress;
use tresor_coordinator_view::convert;
use tresor_coordinator_view::own_target::displaced_machine;
use tresor_coordinator_view::scope::over_quota;
use tresor_proto::v1;
use tresor_vocabulary::ids::{Epoch, JobId, VaultId, WorkerId};

use super::super::host_probe::ProbeCapabilities;
use super::super::refused::{Answer, Refused};
use super::super::tickets;
use super::grants::addresses;
use super::observations::host_identity;
use super::{AgentService, REGISTRATION_LOCKS, denied, detached, fenced, lease, report_parsing};

/// Maximum duration of a long poll for work. It is below the idle timeouts that proxies and firewalls may have.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Minimum interval between a waiting call's checks. Nearly every log entry wakes a thousand such calls, and a check costs microseconds.
const REST: Duration = Duration::from_millis(100);
/// In a large cluster the interval is this much for each worker. So all calls together check 5,000 times a second.
const REST_A_WORKER: Duration = Duration::from_micros(200);
/// The initial interval, which doubles with each check. Work that arrives right after the call, as on a per-command node, should not wait.
const REST_FIRST: Duration = Duration::from_millis(2);
/// Maximum interval between checks, because jobs become due and windows open without any log entry.
const TICK: Duration = Duration::from_secs(2);

impl AgentService {
    pub(super) async fn register(
        &self,
        worker: WorkerId,
        request: v1::RegisterRequest,
    ) -> Answer<v1::RegisterResponse> {
        let life = report_parsing::life(&request.life)?;
        let kept_life = report_parsing::kept_life(&request.kept_life)?;
        let skills = report_parsing::skills(request.lists, request.copies, request.key_loans);
        let (ids, is_displaced) = (request.host_ids.clone(), request.displaced);
        let level = request.protocol_level;
        self.check_level(level)?;
        let facts = report_parsing::facts(request)?;
        let host = host_identity(&facts.host, &ids.clone().unwrap_or_default());
        let _registering = self.registrations[worker.0 as usize % REGISTRATION_LOCKS].lock().await;
        self.admit(Applicant {
            worker,
            life,
            host,
            is_displaced,
        })
        .await?;
        // The level comes first. Otherwise a new worker would be ready, and count as an old version for a moment.
        self.record_protocol_level(worker, level).await?;
        let is_limited = self.services.handle.read(|state| state.trust(worker).is_limited());
        let serves = !facts.serves.is_empty() && !is_limited;
        let command = Command::Register {
            worker,
            life,
            facts,
            kept_life,
        };
        self.services
            .handle
            .change(Actor::Worker(worker), None, command)
            .await?;
        self.hear(worker, life, None, skills);
        if serves {
            // This incarnation still needs a grant of its slots. The worker may poll for work before the leader next checks for ownerless slots.
            self.services
                .known()
                .note_owners(true, self.services.clock.monotonic_ms());
        }
        self.record_host(worker, ids.as_ref()).await?;
        let (name, coordinators) = self.services.handle.read(|state| {
            let name = state.workers().get(&worker).map(|row| row.name.clone());
            (name, convert::coordinators(state))
        });
        let timing = self.services.known().timing();
        Ok(v1::RegisterResponse {
            connections: None,
            name: name.unwrap_or_default(),
            lease_ms: u32::try_from(timing.lease_ms).expect("half a minute at most"),
            beat_ms: u32::try_from(timing.beat_ms).expect("less than a lease"),
            coordinators,
        })
    }

    /// Long poll for a lease or a host probe. The response is empty after `wait_ms`.
    pub(super) async fn next_lease(
        &self,
        worker: WorkerId,
        request: v1::NextLeaseRequest,
    ) -> Answer<v1::NextLeaseResponse> {
        let life = report_parsing::life(&request.life)?;
        let until = Instant::now() + Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
        // A new leader may not have applied the registration yet.
        self.services.handle.barrier().await?;
        match request.free {
            0 => self.services.known().without_permit.insert(worker),
            _ => self.services.known().without_permit.remove(&worker),
        };
        let mut applied = self.services.handle.applied();
        let (workers, is_ephemeral) = self
            .services
            .handle
            .read(|state| (state.workers().len(), state.is_ephemeral(worker)));
        let rest_max = REST_A_WORKER.mul_f64(workers as f64).clamp(REST, TICK);
        let mut rest = REST_FIRST;
        loop {
            applied.mark_unchanged();
            self.check_lead()?;
            self.check_life(worker, life)?;
            self.hear(
                worker,
                life,
                None,
                report_parsing::skills(request.lists, request.copies, request.key_loans),
            );
            let (looks, keys) = (self.services.looks.news(), self.services.lent.news());
            // Probes go first, because a user is waiting, and the worker polls again at once.
            let can = ProbeCapabilities {
                look: request.looks,
                plan: request.plans,
                diff: request.diffs,
                files: request.files && !is_ephemeral,
            };
            let look = self.services.looks.take(worker, can);
            if let Some(look) = look.and_then(|look| self.routed_look(worker, look)) {
                return Ok(v1::NextLeaseResponse {
                    connections: None,
                    lease: None,
                    look: Some(look),
                });
            }
            if let Some(lease) = self.lease(worker, life, request.free > 0, until).await? {
                return Ok(v1::NextLeaseResponse {
                    connections: None,
                    lease: Some(lease),
                    look: None,
                });
            }
            let rested = Instant::now() + rest;
            rest = (rest * 2).min(rest_max);
            let change = async {
                let _ = tokio::time::timeout(TICK, applied.changed()).await;
                tokio::time::sleep_until(rested).await;
            };
            tokio::select! {
                () = tokio::time::sleep_until(until) => return Ok(v1::NextLeaseResponse::default()),
                () = self.stopping.cancelled() => return Err(NodeError::Stopping.into()),
                () = change => {}
                () = looks => {}
                () = keys => {}
            }
        }
    }

    pub(super) fn check_lead(&self) -> Answer<()> {
        let lead = *self.services.handle.leadership().borrow();
        if lead.is_me {
            Ok(())
        } else {
            Err(NodeError::NotLeader(lead.leader).into())
        }
    }

    /// Leases a job to the worker, if one is available. Jobs that need no permit go first, because a user is waiting.
    async fn lease(
        &self,
        worker: WorkerId,
        life: [u8; 16],
        has_permit: bool,
        until: Instant,
    ) -> Answer<Option<v1::Lease>> {
        let services = &self.services;
        let choose = || {
            services.with_plans(|state, plans| {
                let (now, now_ms) = (services.now(state), services.clock.monotonic_ms());
                let presence = services.known();
                let other = || placement::choose(state, &presence, plans, worker, now, now_ms);
                placement::choose_apart(state, &presence, worker, now, now_ms).or_else(|| has_permit.then(other)?)
            })
        };
        // Workers without work stay out of the queue for the turn.
        if choose().is_none() {
            return Ok(None);
        }
        // With thousands in that queue, the call could time out, and its lease would be lost.
        let Ok(turn) = tokio::time::timeout_at(until + TICK, services.turn.lock()).await else {
            return Ok(None);
        };
        let chosen = choose();
        // Check the key before granting the lease. A command that lends the key may exit at any moment, and the job then stays queued.
        let Some((job, key, source_key)) =
            chosen.and_then(|job| Some((job, self.key_for(job)?, self.source_key_for(job)?)))
        else {
            return Ok(None);
        };
        let command = Command::Lease { job, worker, life };
        let leased = services.handle.change(Actor::Worker(worker), None, command).await;
        drop(turn);
        match leased {
            Ok(applied) => match applied.reply {
                Reply::Leased { epoch, .. } => {
                    let refusal = |state: &State| over_quota(state, job).or_else(|| displaced_machine(state, job));
                    match services.handle.read(refusal) {
                        // The backup fails and does not wait, so that notifications and alerts tell of it.
                        Some(failure) => {
                            let command = Command::Fail {
                                job,
                                epoch,
                                failure,
                                retry_at: None,
                            };
                            services.handle.change_if_due(Actor::Worker(worker), command).await?;
                            Ok(None)
                        }
                        None => self.tell(worker, job, epoch, key?, source_key?),
                    }
                }
                _ => Err(Refused::Bug("a lease was answered with something else")),
            },
            Err(NodeError::Refused(refusal)) => {
                tracing::debug!(%job, %worker, %refusal, "a lease was refused");
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn tell(
        &self,
        worker: WorkerId,
        job: JobId,
        epoch: Epoch,
        key: bytes::Bytes,
        source_key: bytes::Bytes,
    ) -> Answer<Option<v1::Lease>> {
        let now_ms = self.services.clock.monotonic_ms();
        let found = self.services.handle.read(|state| {
            let presence = self.services.known();
            let mut message = lease::message(state, job, epoch, presence.timing().lease_ms)?;
            let told = |workers| addresses(state, workers);
            if let Some(v1::lease::Work::Backup(work)) = &mut message.work {
                work.helpers = told(placement::helpers(state, &presence, worker, job, now_ms));
            }
            if let (Some(vault), Some(row)) = (&mut message.vault, state.jobs().get(&job)) {
                for (number, relays) in relays::relays(state, &presence, worker, row, now_ms) {
                    if let Some(store) = vault.stores.iter_mut().find(|store| store.number == u32::from(number)) {
                        store.relays = told(relays);
                    }
                }
            }
            let of_home = presence.is_of_home();
            drop(presence);
            if let (Some(vault), Some(row), true) =
                (&mut message.vault, state.jobs().get(&job), state.is_source(worker))
            {
                let access = v1::GatewayAccess {
                    lease: message.id,
                    look: 0,
                };
                self.route(state, vault, super::grants::stores_needed_by(&row.spec.work), access);
            }
            if let (Some(v1::lease::Work::Claim(work)), Some(row)) = (&mut message.work, state.jobs().get(&job)) {
                let vault = row.spec.vault;
                let has_key = state.vaults().get(&vault).is_some_and(Vault::has_key);
                work.of_home = of_home;
                // If the key is no longer lent, this is empty, and the worker creates no vault. No passphrase would open such a vault.
                work.passphrase = (!has_key && work.managed.is_none())
                    .then(|| self.services.lent.passphrase(vault).unwrap_or_default());
            }
            if let (Some(v1::lease::Work::Files(work)), Some(row)) = (&mut message.work, state.jobs().get(&job))
                && let Some(point) = row.spec.work.point()
            {
                let secret = tickets::secret(&self.key, job, point);
                work.secret = bytes::Bytes::copy_from_slice(secret.as_ref());
            }
            if let Some(
                v1::lease::Work::Drill(v1::DrillWork { lab, lab_secret, .. })
                | v1::lease::Work::Site(v1::SiteWork { lab, lab_secret, .. }),
            ) = &mut message.work
            {
                let secret = self.key.derive("tresor control v1 lab of a drill", &lab.to_be_bytes());
                *lab_secret = bytes::Bytes::copy_from_slice(secret.as_ref());
            }
            message.limit = self.watches.limit_of(state, job, self.services.now(state));
            Ok(message)
        });
        let mut message = match found {
            Ok(message) => message,
            Err(lease::LeaseError::Ended) => return Ok(None),
            Err(error @ lease::LeaseError::Missing(_)) => {
                tracing::error!(%job, %epoch, %error, "a lease cannot be told");
                return Err(Refused::Bug("what a lease is about is not in the state"));
            }
        };
        let (cluster, name) = self.services.handle.read(|state| {
            let cluster = state.cluster().map(|cluster| cluster.id).unwrap_or_default();
            (cluster, convert::worker_name(state, worker))
        });
        let (span, here) = self.services.traces.leased(&cluster, job, epoch, &name);
        let _entered = span.entered();
        message.traceparent = here.to_string();
        tracing::debug!(attempt = message.attempt, "a lease is given");
        if let Some(v1::lease::Work::Site(work)) = &mut message.work {
            self.services.add_resources(work);
        }
        if let Some(source) = &mut message.source {
            source.key = source_key;
            self.services.add_keys(source);
        }
        if let Some(vault) = &mut message.vault {
            vault.key = key;
            self.services.add_keys(vault);
            if let (Some(v1::lease::Work::Keys(work)), Ok(id)) = (&mut message.work, VaultId::from_slice(&vault.id)) {
                self.services.loans.add_change(id, work);
            }
            if let Some(v1::lease::Work::Keys(work)) = &mut message.work
                && let Some(next) = self.services.lent.take_next(&work.name)
            {
                // The home's own key may be the one that no longer opens the vault.
                vault.key = bytes::Bytes::copy_from_slice(next.key.as_ref());
                work.revision = next.revision;
            }
        }
        Ok(Some(message))
    }

    /// The key of a job's vault. `None` if the log has no key and no command lends one.
    fn key_for(&self, job: JobId) -> Option<Answer<bytes::Bytes>> {
        let (vault, wrapped, work) = self.services.handle.read(|state| {
            let spec = &state.jobs().get(&job)?.spec;
            let wrapped = state.vaults().get(&spec.vault)?.spec.key.clone();
            Some((spec.vault, wrapped, spec.work.clone()))
        })?;
        let none = bytes::Bytes::from_static(&[0; 32]);
        if work == Work::Delete {
            // The vault's keys may be gone already.
            return Some(Ok(none));
        }
        if let (Work::Keys(_), Some(key)) = (&work, self.services.loans.key_of_change(vault)) {
            return Some(Ok(key.to_vec().into()));
        }
        match self.unwrap(vault, &wrapped) {
            Err(Refused::Busy { .. }) if !work.reach().needs_key() => Some(Ok(none)),
            Err(Refused::Busy { .. }) => None,
            key => Some(key),
        }
    }

    /// As [`Self::key_for`], for the vault that a backup copy reads. Other jobs get an empty key.
    fn source_key_for(&self, job: JobId) -> Option<Answer<bytes::Bytes>> {
        let source = self.services.handle.read(|state| {
            let vault = state.jobs().get(&job)?.spec.work.backup_copy()?.source_vault;
            Some((vault, state.vaults().get(&vault)?.spec.key.clone()))
        });
        match source.map(|(vault, wrapped)| self.unwrap(vault, &wrapped)) {
            Some(Err(Refused::Busy { .. })) => None,
            key => key.or(Some(Ok(bytes::Bytes::new()))),
        }
    }

    /// Describes a backup or store job that another worker has leased, for a worker that helps with it.
    pub(super) async fn lease_of(&self, worker: WorkerId, request: v1::LeaseOfRequest) -> Answer<v1::LeaseOfResponse> {
        let life = report_parsing::life(&request.life)?;
        let (job_id, epoch) = report_parsing::lease_id(request.lease.as_ref())?;
        let holder = WorkerId(request.worker);
        self.services.handle.barrier().await?;
        self.check_life(worker, life)?;
        let lease_ms = self.services.known().timing().lease_ms;
        self.services.handle.read(|state| {
            let over = || fenced(format!("job {job_id} does not run under this lease of worker {holder}"));
            let Some(job) = state.jobs().get(&job_id) else {
                return Err(over());
            };
            if job
                .running()
                .is_none_or(|attempt| attempt.epoch != epoch || attempt.worker != holder)
            {
                return Err(over());
            }
            let row = state.workers().get(&worker);
            let is_of_store = matches!(state.whole_job(job).spec.work, Work::Store(_));
            let can_help = |row: &Worker| match is_of_store {
                true => relays::may_relay(state, row, job),
                false => {
                    !row.facts.serves.is_empty() && placement::can_help(state, &self.services.known(), worker, row, job)
                }
            };
            if !row.is_some_and(can_help) {
                return Err(denied(format!(
                    "worker {worker} does not reach what job {job_id} is about"
                )));
            }
            if !report_parsing::skills(request.lists, request.copies, request.key_loans)
                .covers(Capabilities::used(state))
            {
                return Err(denied(format!(
                    "worker {worker} runs an older version, which does not know all that this cluster does"
                )));
            }
            // No job list shows the ranges that a worker reads for others. But a drain waits until the worker has none.
            if row.is_some_and(|row| row.drained) {
                return Err(denied(format!("worker {worker} drains, and begins nothing new")));
            }
            if !is_of_store && self.watches.is_limited(state, job_id, self.services.now(state)) {
                return Err(denied(format!(
                    "job {job_id} has a limit of its own, which one worker alone can keep"
                )));
            }
            let message = lease::message(state, job_id, epoch, lease_ms).map_err(|_| over())?;
            let (vault, work) = match (message.vault, message.work) {
                (Some(vault), Some(v1::lease::Work::Backup(work))) => (vault, Some(work)),
                (Some(vault), Some(v1::lease::Work::Store(_) | v1::lease::Work::Batch(_))) => (vault, None),
                _ => return Err(denied(format!("job {job_id} is no backup"))),
            };
            Ok(v1::LeaseOfResponse {
                session: message.session,
                start_epoch: message.start_epoch,
                vault: vault.id,
                claim: vault.claim,
                cluster: vault.cluster,
                work,
                stores: vault.stores,
            })
        })
    }

    /// The platform's key of a vault. The copy in the message is dropped without zeroizing, because the transport owns those buffers.
    pub(super) fn unwrap(&self, vault: VaultId, wrapped: &[u8]) -> Answer<bytes::Bytes> {
        let of_home = self.keys_here.as_ref().and_then(|keys| keys.vault_key(vault));
        if let Some(secret) = of_home {
            return Ok(bytes::Bytes::copy_from_slice(secret.as_ref()));
        }
        self.services.any_key(vault, wrapped)
    }

    pub(super) async fn beat(&self, worker: WorkerId, request: v1::BeatRequest) -> Answer<v1::BeatResponse> {
        let life = report_parsing::life(&request.life)?;
        let said: Vec<ReportedLease> = report_parsing::said(request.leases)?;
        // A former leader must not renew leases, and a new one must first have applied earlier grants.
        self.services.handle.barrier().await?;
        self.check_life(worker, life)?;
        let wall = self.services.clock.wall();
        let clock_ms = request.wall_ms.saturating_sub(wall.0);
        self.hear(
            worker,
            life,
            Some(clock_ms),
            report_parsing::skills(request.lists, request.copies, request.key_loans),
        );
        let now = self.services.clock.monotonic_ms();
        // Lock the state before the presence table, as the node's task does.
        let (answer, shares, drained, coordinators, (ended, unknown)) = self.services.handle.read(|state| {
            let drained = state.workers().get(&worker).is_some_and(|row| row.drained);
            let mut presence = self.services.known();
            match request.checks_claims {
                true => presence.without_checks.remove(&worker),
                false => presence.without_checks.insert(worker),
            };
            for (vault, room) in report_parsing::rooms(state, &request.rooms) {
                if state.trust(worker).opens(vault) {
                    presence.rooms.note(vault, room);
                }
            }
            let jobs: Vec<JobId> = said.iter().map(|lease| lease.job).collect();
            let disks = report_parsing::unfinished(&request.unfinished);
            presence.unfinished.note(state, worker, disks, &jobs);
            let partial_files = report_parsing::partial_files(&request.unfinished);
            presence.unfinished.note_partial_files(worker, partial_files);
            let answer = presence.beat(state, worker, life, &said, now);
            let mut used = report_parsing::shares(state, &request.shares);
            // A source worker could otherwise take a store's whole bandwidth from the others.
            used.retain(|subject, _| !matches!(subject, LimitSubject::Store(_)) || !state.is_source(worker));
            let shares = presence.share(state, worker, life, &used, now);
            let over = detached::over(state, &request.apart);
            (answer, shares, drained, convert::coordinators(state), over)
        });
        for lease in said
            .iter()
            .filter(|lease| answer.held.contains(&(lease.job, lease.epoch)))
        {
            let progress = AttemptProgress {
                done: lease.progress.bytes_done,
                total: lease.progress.bytes_total,
                stored: lease.progress.bytes_stored,
            };
            self.record_progress(worker, (lease.job, lease.epoch), progress, false)
                .await;
        }
        let yields = self.services.handle.read(|state| {
            let now = (self.services.now(state), now);
            stalls::yielding_attempt(state, &mut self.services.known(), worker, now)
        });
        // ◆ Include ended jobs: a user may have abandoned one without its worker, and its VM still runs.
        let without_lease = [ended.as_slice(), &unknown].concat();
        let read = self
            .services
            .handle
            .read(|state| detached::points_of(state, worker, &request.apart, &without_lease));
        self.services.known().note_read(worker, read.clone());
        self.record_reads(worker, read).await?;
        // The worker may have registered while a coordinator had an older version.
        self.record_host(worker, request.host_ids.as_ref()).await?;
        self.record_protocol_level(worker, request.protocol_level).await?;
        let claim_checks = self.services.handle.read(|state| match request.checks_claims {
            true => tresor_coordinator_leader::checks::claim_checks(state, &mut self.services.known(), worker, now),
            false => Vec::new(),
        });
        let ids = |leases: Vec<(JobId, Epoch)>| -> Vec<v1::LeaseId> {
            let id = |(job, epoch): (JobId, Epoch)| v1::LeaseId {
                job: job.0,
                epoch: epoch.0,
            };
            leases.into_iter().map(id).collect()
        };
        Ok(v1::BeatResponse {
            connections: None,
            yields: ids(Vec::from_iter(yields)).pop(),
            held: ids(answer.held),
            cancelled: ids(answer.cancelled),
            drained,
            coordinators,
            shares_pending: shares.values().any(|given| given.is_pending),
            shares: shares.iter().map(report_parsing::share).collect(),
            ended,
            unknown,
            claim_checks,
            key_loans: self.services.handle.read(|state| {
                let vaults = state.vault_keys().iter();
                vaults
                    .filter_map(|(id, _)| Some((id.to_string(), self.services.loan_ms(state, *id)?)))
                    .collect()
            }),
        })
    }
}
