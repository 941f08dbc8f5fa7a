//! Passes the evidence about workers' faults to the leader's memory: their own reports, and the results of their backups.

use tresor_coordinator_leader::checks::{self, access};
use tresor_coordinator_leader::gateways::vaults_without_gateway;
use tresor_coordinator_leader::health::{self, EndedBackup, SilentPeer, WorkerFault};
use tresor_coordinator_leader::placement::machine_of;
use tresor_coordinator_state::command::Failure;
use tresor_coordinator_state::stores::Stores;
use tresor_coordinator_view::convert;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{Epoch, JobId, VaultId, WorkerId};

use super::super::refused::Answer;
use super::{AgentService, own_attempt, report_parsing};

/// The most faults, and the most silent peers, that are taken from one report.
const REPORTED_MAX: usize = 4096;
/// The most peers that a worker probes for `tresor doctor`.
const CHECKED_PEERS_MAX: usize = 256;

impl AgentService {
    pub(super) async fn report_health(
        &self,
        worker: WorkerId,
        request: v1::ReportHealthRequest,
    ) -> Answer<v1::ReportHealthResponse> {
        let life = report_parsing::life(&request.life)?;
        self.services.handle.barrier().await?;
        self.check_life(worker, life)?;
        // A later version may know more kinds.
        let faults = request.faults.iter().take(REPORTED_MAX).filter_map(|fault| {
            let why = report_parsing::cut(&fault.why);
            fault.kind().map(|kind| WorkerFault { kind, why })
        });
        // A source worker calls no owner of slots, and must not take slots away from one.
        let reported_max = if self.is_source(worker) { 0 } else { REPORTED_MAX };
        let peers = request.silent_peers.into_iter().take(reported_max);
        let peers: Vec<SilentPeer> = peers
            .map(|peer| SilentPeer {
                worker: WorkerId(peer.worker),
                serves: peer.serves,
                silent_ms: peer.silent_ms,
            })
            .collect();
        let now_ms = self.services.clock.monotonic_ms();
        let gone = self.services.handle.read(|state| {
            let mut presence = self.services.known();
            for fault in faults {
                presence.health.note_fault(state, worker, fault, now_ms);
            }
            for vault in request
                .unopened_vaults
                .iter()
                .take(REPORTED_MAX)
                .filter_map(|id| VaultId::from_slice(id).ok())
            {
                access::suspect_worker(state, &mut presence, vault, worker, now_ms);
            }
            health::note_silent_peers(state, &mut presence, worker, &peers, now_ms)
        });
        Ok(v1::ReportHealthResponse {
            gone: gone.into_iter().map(|worker| worker.0).collect(),
        })
    }

    pub(super) async fn check_targets(
        &self,
        worker: WorkerId,
        _: v1::CheckTargetsRequest,
    ) -> Answer<v1::CheckTargetsResponse> {
        self.services.handle.barrier().await?;
        self.check_lead()?;
        let now_ms = self.services.clock.monotonic_ms();
        Ok(self.services.handle.read(|state| {
            let presence = self.services.known();
            let peers = state.workers().iter().filter(|(id, row)| {
                let is_called = !row.facts.serves.is_empty() && !state.is_source(**id);
                **id != worker && is_called && presence.is_present(state, **id, now_ms)
            });
            let peers = peers.take(CHECKED_PEERS_MAX).map(|(id, row)| v1::CheckedPeer {
                worker: id.0,
                name: row.name.clone(),
                serves: row.facts.serves.clone(),
            });
            let faults = convert::faults_of_worker(state, &presence, worker, now_ms).into_iter();
            let faults = faults.map(|fault| v1::WorkerFault {
                kind: fault.kind.into(),
                why: fault.why,
            });
            v1::CheckTargetsResponse {
                coordinators: convert::coordinators(state),
                peers: peers.collect(),
                stores: checks::all_claim_checks(state, worker),
                faults: faults.collect(),
                is_source: state.is_source(worker),
                vaults_without_gateway: vaults_without_gateway(state, &presence, &[worker], now_ms),
            }
        }))
    }

    /// Describes a worker's running attempt, if it is a backup.
    pub(super) fn running_backup(&self, worker: WorkerId, (job, epoch): (JobId, Epoch)) -> Option<EndedBackup> {
        let now_ms = self.services.clock.monotonic_ms();
        self.services.handle.read(|state| {
            let (job, attempt) = own_attempt(state, worker, job, epoch).ok()?;
            let item = *job.spec.work.items().first().filter(|_| job.spec.work.is_backup())?;
            let has_host = job.spec.work.host().is_some() || !state.items().get(&item)?.spec.host.is_empty();
            let ran_ms = u64::try_from(self.services.now(state).since(attempt.started)).unwrap_or(0);
            Some(EndedBackup {
                worker,
                life: attempt.life,
                vault: job.spec.vault,
                is_portable: !has_host && machine_of(state, item).is_none(),
                started_ms: now_ms.saturating_sub(ran_ms),
            })
        })
    }

    pub(super) fn note_backup_done(&self, backup: EndedBackup) {
        let now_ms = self.services.clock.monotonic_ms();
        self.services.known().health.note_success(backup, now_ms);
    }

    /// A backup succeeds without one of several stores. So only this shows that its worker may not reach that store.
    pub(super) fn note_unwritten_stores(&self, backup: EndedBackup, whole_in: &[u16]) {
        let now_ms = self.services.clock.monotonic_ms();
        self.services.handle.read(|state| {
            let mut written = state.stores().get(&backup.vault).into_iter().flat_map(Stores::writing);
            if written.any(|store| !whole_in.contains(&store)) {
                access::suspect_worker(state, &mut self.services.known(), backup.vault, backup.worker, now_ms);
            }
        });
    }

    /// Counts a failure against its worker, if a broken host can cause that kind.
    pub(super) fn note_backup_failed(&self, backup: EndedBackup, failure: &Failure, is_of_host: bool) {
        match failure.kind {
            Kind::Retry | Kind::Missing | Kind::Denied | Kind::Full | Kind::Unsupported | Kind::Bug => {
                let now_ms = self.services.clock.monotonic_ms();
                let mut presence = self.services.known();
                presence
                    .health
                    .note_failure(backup, is_of_host, &failure.message, now_ms);
            }
            Kind::Lost | Kind::Cancelled | Kind::Invalid | Kind::Fenced | Kind::Corrupt => {}
        }
    }
}
