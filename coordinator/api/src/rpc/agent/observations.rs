//! Puts into the log what workers report about their hosts and VMs, and refuses the wrong host.

use std::collections::BTreeSet;

use tresor_coordinator_leader::registration::{Admission, Applicant};
use tresor_coordinator_leader::sources::{VmCopies, VmCopy};
use tresor_coordinator_leader::{managers, registration, sources};
use tresor_coordinator_node::node::NodeError;
use tresor_coordinator_state::BATCH_MAX;
use tresor_coordinator_state::command::{Command, Work};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::locations::StorageId;
use tresor_coordinator_state::observations::{HostIdentity, OBSERVATIONS_FORM, Observation};
use tresor_coordinator_state::protections::Carried;
use tresor_coordinator_state::site::SiteTask;
use tresor_coordinator_view::{catalogue, convert, machine};
use tresor_proto::v1;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, MachineId, PointId, WorkerId};
use tresor_vocabulary::provider::machine_id;

use super::super::refused::{Answer, Refused};
use super::{AgentService, fenced, own_attempt, report_parsing};

/// The longest id of a host that is kept, in characters.
const ID_MAX: usize = 64;

pub(super) fn host_identity(name: &str, ids: &v1::HostIds) -> HostIdentity {
    let id = |text: &str| text.chars().filter(char::is_ascii_graphic).take(ID_MAX).collect();
    HostIdentity {
        name: name.to_owned(),
        machine_id: id(&ids.machine),
        boot_id: id(&ids.boot),
    }
}

pub(super) fn vm_copy(message: &v1::VmCopy) -> VmCopy {
    VmCopy {
        activity: message.activity(),
        storage: message.storage.as_ref().try_into().ok().map(StorageId),
    }
}

impl AgentService {
    /// The log refuses observations while a coordinator has an older version. Workers repeat their reports, so that is no error.
    pub(super) async fn observe(&self, observation: Observation) -> Answer<()> {
        let command = Command::Observe(observation);
        Ok(self.services.handle.change_if_due(Actor::Cluster, command).await?)
    }

    /// Records what a proof of locks has changed about the promise of its store.
    pub(super) async fn record_proof(
        &self,
        worker: WorkerId,
        (job, epoch): (JobId, Epoch),
        report: &v1::LocksReport,
    ) -> Answer<()> {
        let judged = self.services.handle.read(|state| {
            own_attempt(state, worker, job, epoch).ok()?;
            state.judge_proof(job, report)
        });
        match judged {
            Some(observation) => self.observe(observation).await,
            None => Ok(()),
        }
    }

    /// Inherits the protections of a vault's catalogue. A standby follows only the two-person rule, until it claims the vault.
    pub(super) async fn inherit(&self, worker: WorkerId, request: &v1::AdoptPointsRequest) -> Answer<()> {
        /// A record has up to two kilobytes.
        const RECORDS_AN_ENTRY: usize = 200;
        let (job, epoch) = report_parsing::lease_id(request.id.as_ref())?;
        self.services.handle.barrier().await?;
        let (vault, claims, may_wait) = self.services.handle.read(|state| {
            let (row, _) = own_attempt(state, worker, job, epoch)?;
            match &row.spec.work {
                Work::Claim => Ok((row.spec.vault, true, true)),
                Work::Site(work) if state.is_standby(row.spec.vault) => {
                    Ok((row.spec.vault, work.task == SiteTask::Claim, false))
                }
                // A verify looks for the catalogue that a takeover has missed.
                _ if super::integrity::verified_store(state, row).is_some()
                    && state.unaccounted(row.spec.vault).is_some() =>
                {
                    Ok((row.spec.vault, true, false))
                }
                _ => Err(Refused::invalid(
                    "id",
                    "is not the lease of a job that finds protections",
                )),
            }
        })?;
        let mut records = catalogue::protections(vault, &request.protections, &request.former_state);
        records.retain(|record| claims || matches!(record, Carried::TwoPersonRule(_)));
        self.services
            .handle
            .read(|state| records.retain(|record| state.is_news(vault, record)));
        for batch in records.chunks(RECORDS_AN_ENTRY) {
            let command = Command::Observe(Observation::Inherited(vault, batch.to_vec()));
            match self.services.handle.change(Actor::Cluster, None, command).await {
                Ok(_) => {}
                // ◆ A takeover waits for the end of a rolling upgrade, or its first catalogue would end the protections. A failover must not wait.
                Err(NodeError::Refused(refusal))
                    if may_wait && self.services.handle.read(|state| state.marks().form) < OBSERVATIONS_FORM =>
                {
                    return Err(NodeError::Refused(refusal).into());
                }
                Err(NodeError::Refused(refusal)) => {
                    tracing::warn!(%vault, %refusal, "could not inherit the protections of a vault");
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Refuses a process whose identity belongs to another host.
    pub(super) async fn admit(&self, applicant: Applicant) -> Answer<()> {
        let (worker, now_ms) = (applicant.worker, self.services.clock.monotonic_ms());
        self.services.handle.barrier().await?;
        let (admission, is_recorded, row) = self.services.handle.read(|state| {
            let admission = registration::admit(state, &mut self.services.known(), &applicant, now_ms);
            let mut recorded = state.worker_clones(worker).iter().chain(state.worker_host(worker));
            let is_recorded = recorded.any(|host| *host == applicant.host);
            (admission, is_recorded, state.workers().get(&worker).cloned())
        });
        let (name, host) = row.map(|row| (row.name, row.facts.host)).unwrap_or_default();
        match admission {
            Admission::Admit => Ok(()),
            Admission::Wait => Err(fenced(format!(
                "worker {name} may still run on host {host}; this process takes over when that one has timed out"
            ))),
            Admission::Duplicate => {
                if !is_recorded {
                    self.observe(Observation::WorkerClone(worker, applicant.host)).await?;
                }
                Err(fenced(format!(
                    "worker {name} belongs to host {host}, and only one host may use its identity. \
                     Delete the directory `identity` in this worker's data, and join with a new token. \
                     If this host has the disks of {name}'s items, first run `tresor worker remove {name}`, and join under that name. \
                     If {host} was a clone, also check the points that it has made"
                )))
            }
        }
    }

    /// Records the host of a worker's registered process.
    pub(super) async fn record_host(&self, worker: WorkerId, ids: Option<&v1::HostIds>) -> Answer<()> {
        let changed = self.services.handle.read(|state| {
            let host = host_identity(&state.workers().get(&worker)?.facts.host, ids?);
            (!self.services.known().is_of_home() && state.worker_host(worker) != Some(&host)).then_some(host)
        });
        match changed {
            Some(host) => self.observe(Observation::WorkerHost(worker, host)).await,
            None => Ok(()),
        }
    }

    /// The first upgraded worker raises the log to the version with damage tables, once all coordinators know it.
    pub(super) async fn record_protocol_level(&self, worker: WorkerId, level: u32) -> Answer<()> {
        if self.services.handle.read(|state| state.protocol_level(worker)) == level {
            return Ok(());
        }
        self.observe(Observation::ProtocolLevel(worker, level)).await
    }

    /// Records the points that a worker's detached processes read without an open job.
    pub(super) async fn record_reads(&self, worker: WorkerId, points: BTreeSet<PointId>) -> Answer<()> {
        let is_known = self
            .services
            .handle
            .read(|state| state.detached_reads(worker).into_iter().flatten().eq(&points));
        if is_known {
            return Ok(());
        }
        self.observe(Observation::DetachedReads(worker, points)).await
    }

    /// Records where the VMs of a worker's newest report are.
    pub(super) async fn record_locations(&self, worker: WorkerId) -> Answer<()> {
        let now_ms = self.services.clock.monotonic_ms();
        let changes = self
            .services
            .handle
            .read(|state| sources::after_report(state, &self.services.known(), worker, now_ms));
        for batch in changes.chunks(BATCH_MAX) {
            self.observe(Observation::Locations(batch.to_vec())).await?;
        }
        let confirmed = self.services.handle.read(|state| {
            let now = (self.services.now(state), now_ms);
            sources::confirmed_migrations(state, &self.services.known(), worker, now)
        });
        for observation in confirmed {
            self.observe(observation).await?;
        }
        Ok(())
    }

    /// ◆ Records the source of a provider's new machine before its job ends, because rules wait only until then.
    pub(super) async fn record_restored(
        &self,
        worker: WorkerId,
        (job, epoch): (JobId, Epoch),
        created: &str,
    ) -> Answer<()> {
        self.services.handle.barrier().await?;
        let restored = self.services.handle.read(|state| {
            let job = state.jobs().get(&job)?;
            // The machine exists even if its attempt has lost the lease.
            job.attempts
                .iter()
                .find(|attempt| attempt.worker == worker && attempt.epoch == epoch)?;
            let (point, _, target) = job.spec.work.restore()?;
            let provider = target.provider()?;
            // A storage provider joins the ids of disks with commas, and lists each disk as a machine.
            let ids = BTreeSet::from_iter(created.split(',').chain([created]));
            let machines = ids.iter().map(|id| machine_id(&format!("{provider}:{id}")));
            let access = match job.by {
                Actor::Token(token) => state.token_access(token),
                _ => None,
            };
            let scope = access.map(|access| access.scope.clone()).unwrap_or_default();
            Some(Observation::Restored(
                state.points().get(&point)?.item,
                machines.collect(),
                scope,
            ))
        });
        match restored {
            Some(observation) => self.observe(observation).await,
            None => Ok(()),
        }
    }

    /// ◆ Forgets the sources of restored machines that have disappeared. Otherwise the next machine with that id would get their owner.
    pub(super) async fn record_gone(&self, mut machines: Vec<MachineId>) -> Answer<()> {
        self.services
            .handle
            .read(|state| machines.retain(|machine| state.restored_from(*machine).is_some()));
        for batch in machines.chunks(BATCH_MAX) {
            self.observe(Observation::RestoredGone(batch.to_vec())).await?;
        }
        Ok(())
    }

    /// ◆ The location is in the log before the answer allows the backup. So no point is newer than its VM's recorded location.
    pub(super) async fn confirm_source(
        &self,
        worker: WorkerId,
        request: v1::ConfirmSourceRequest,
    ) -> Answer<v1::ConfirmSourceResponse> {
        let (job, epoch) = report_parsing::lease_id(request.lease.as_ref())?;
        let item = ItemId(report_parsing::fixed("item", &request.item)?);
        let copy = vm_copy(&request.copy.unwrap_or_default());
        let now_ms = self.services.clock.monotonic_ms();
        self.services.handle.barrier().await?;
        let change = self.services.handle.read(|state| {
            let (job, _) = own_attempt(state, worker, job, epoch)?;
            if state
                .items()
                .get(&item)
                .is_none_or(|row| row.spec.vault != job.spec.vault)
            {
                return Err(Refused::invalid("item", "is not in the job's vault"));
            }
            if state.is_source(worker) && !job.spec.work.items().contains(&item) {
                return Err(Refused::invalid("item", "is not backed up by the job"));
            }
            let presence = self.services.known();
            let mut copies = VmCopies::of(state, &presence, item);
            copies.insert(worker, copy);
            Ok(copies.before_backup(worker, now_ms))
        })?;
        if let Some(change) = change.clone() {
            self.observe(Observation::Locations(vec![change])).await?;
        }
        Ok(self.services.handle.read(|state| {
            let presence = self.services.known();
            let mut copies = VmCopies::of(state, &presence, item);
            copies.insert(worker, copy);
            if let Some(change) = change.filter(|_| state.marks().form < OBSERVATIONS_FORM) {
                copies.assume(change);
            }
            match copies.confirm(worker) {
                Ok(()) => v1::ConfirmSourceResponse {
                    is_managed: state.has_damage_tables() && managers::manager_of(state, &presence, item).is_some(),
                    ..Default::default()
                },
                Err(problem) => v1::ConfirmSourceResponse {
                    refusal: problem.to_string(),
                    hint: machine::source_cure(&presence, &convert::item_name(state, item), &problem),
                    is_managed: false,
                },
            }
        }))
    }
}
