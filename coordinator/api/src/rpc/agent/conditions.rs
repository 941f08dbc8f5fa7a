//! Handles workers' reports about store conditions. Only changes are written to the log.

use tresor_coordinator_leader::checks::access;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, Failure, Fault, Lifecycle, StoreFinding, StoreTask, Work};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::stores::{FIRST_STORE, Store};
use tresor_coordinator_state::work::{StoreJob, VerifyJob};
use tresor_coordinator_view::resolve;
use tresor_proto::v1::{self, report_store_request::Finding};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{Epoch, JobId, PointId, SessionId, VaultId, WorkerId};
use tresor_vocabulary::values::ClaimState;

use super::super::refused::{Answer, Refused};
use super::trust::check_opens;
use super::{AgentService, own_attempt, report_parsing};

impl AgentService {
    pub(super) async fn report_store(
        &self,
        worker: WorkerId,
        request: v1::ReportStoreRequest,
    ) -> Answer<v1::ReportStoreResponse> {
        let vault = VaultId::from_slice(&request.vault).map_err(|_| Refused::invalid("vault", "must have 16 bytes"))?;
        let finding = request
            .finding
            .ok_or_else(|| Refused::invalid("finding", "is not known"))?;
        self.services.handle.read(|state| check_opens(state, worker, vault))?;
        if let Finding::Full(_) = finding {
            let now_ms = self.services.clock.monotonic_ms();
            self.services.known().rooms.note_refused(vault, now_ms);
        }
        if let Finding::Accounting(report) = &finding {
            self.account(worker, vault, report).await?;
        }
        let commands = self.services.look(|state| {
            let store = resolve::store(state, vault, &request.url)?;
            let mut findings = Vec::new();
            if let Finding::Access(report) = &finding {
                if report.state() == Some(ClaimState::Ours) {
                    let deferred = access::take_suspicion(&mut self.services.known(), (vault, store), worker);
                    findings.extend(deferred.map(|why| StoreFinding::Suspicion(why, None)));
                }
                if !self.is_about_store(state, worker, (vault, store), report) {
                    return Ok(Vec::new());
                }
            }
            findings.extend(news(state, vault, store, finding)?);
            let command = |finding| Command::NoteStore { vault, store, finding };
            Ok(findings.into_iter().map(command).collect())
        });
        for command in commands.await? {
            self.services
                .handle
                .change(Actor::Worker(worker), None, command)
                .await?;
        }
        Ok(v1::ReportStoreResponse {})
    }

    /// Whether a worker's reading of a store's claims says something about that store, and not only about the worker.
    fn is_about_store(&self, state: &State, worker: WorkerId, store: (VaultId, u16), report: &v1::StoreAccess) -> bool {
        let now_ms = self.services.clock.monotonic_ms();
        let mut presence = self.services.known();
        match report.state().and_then(Fault::of) {
            None => {
                access::note_reached(&mut presence, store, worker, now_ms);
                true
            }
            // ◆ A foreign claim is proof, whoever reads it.
            Some(Fault::TakenOver) => true,
            // The log ignores a missing claim in a store that awaits its resync.
            Some(Fault::Lost) if !had_claim(state, store) => true,
            Some(Fault::Lost | Fault::Away) => {
                let why = report_parsing::cut(&report.why);
                access::note_unreached(state, &mut presence, store, worker, &why, now_ms)
            }
        }
    }

    /// ◆ A backup that began before an eviction may rely on evicted packs. If it was killed after writing its manifest, no commit has rejected it.
    /// So its adopted point is marked as damaged until a verify has read it.
    pub(super) async fn doubt_adopted(&self, vault: VaultId, made: Vec<(PointId, SessionId)>) -> Answer<()> {
        let handle = &self.services.handle;
        for (point, session) in made {
            let main = handle.read(|state| {
                let is_doubted = state.precedes_eviction(vault, session) && state.points().contains(&point);
                is_doubted.then(|| state.stores().get(&vault).map_or(FIRST_STORE, |row| row.main))
            });
            let Some(store) = main else { continue };
            let harmed = vec![point];
            handle
                .change(Actor::Cluster, None, Command::ReportFindings { vault, harmed })
                .await?;
            let why = String::from("a backup was interrupted during garbage collection in the full store");
            let finding = StoreFinding::Suspicion(why, Some(point));
            handle
                .change(Actor::Cluster, None, Command::NoteStore { vault, store, finding })
                .await?;
        }
        Ok(())
    }

    /// Takes a failure that may come from a store. Has the worker and a second one read the claims of the job's stores.
    /// Returns whether the worker misses stores that a second one will judge. Then the failure does not count against them.
    pub(super) fn dispute_stores(&self, worker: WorkerId, (job, epoch): (JobId, Epoch), missed: &[u32]) -> bool {
        let now_ms = self.services.clock.monotonic_ms();
        self.services.handle.read(|state| {
            let Ok((job, _)) = own_attempt(state, worker, job, epoch) else {
                return false;
            };
            let (vault, mut presence) = (job.spec.vault, self.services.known());
            access::suspect_worker(state, &mut presence, vault, worker, now_ms);
            let is_disputed = |store: &u32| {
                u16::try_from(*store)
                    .is_ok_and(|store| access::awaits_second_opinion(state, &presence, (vault, store), worker, now_ms))
            };
            !missed.is_empty() && missed.iter().all(is_disputed)
        })
    }

    /// Keeps what a disputed failure says of a store, until the worker reads that store again.
    pub(super) fn defer_suspicion(&self, worker: WorkerId, job: JobId, failure: &Failure) {
        let command = self.services.handle.read(|state| suspicion(state, job, failure));
        if let Some(Command::NoteStore {
            vault,
            store,
            finding: StoreFinding::Suspicion(why, _),
        }) = command
        {
            access::defer_suspicion(&mut self.services.known(), (vault, store), worker, why);
        }
    }

    /// Records a failure that makes a store's contents suspect. The suspicion lasts until a verify has checked the store.
    ///
    /// ◆ A source worker casts doubt only on the point that it reads. It could otherwise make every item of the vault unsafe.
    pub(super) async fn suspect_store(&self, worker: WorkerId, job: JobId, failure: &Failure) {
        let believed = |state: &State| {
            let is_believed = !state.is_source(worker) || state.jobs().get(&job)?.spec.work.point().is_some();
            suspicion(state, job, failure).filter(|_| is_believed)
        };
        self.note_suspicion(job, believed).await;
    }

    /// A backup copy that cannot read its origin has met damage in the source vault.
    pub(super) async fn suspect_source(&self, job: JobId, failure: &Failure) {
        let of_source = |state: &State| {
            let copy = state
                .jobs()
                .get(&job)?
                .spec
                .work
                .backup_copy()
                .filter(|_| failure.kind == Kind::Corrupt)?;
            let main = state
                .stores()
                .get(&copy.source_vault)
                .map_or(FIRST_STORE, |row| row.main);
            new_suspicion(state, (copy.source_vault, main), Some(copy.point), job, failure)
        };
        self.note_suspicion(job, of_source).await;
    }

    async fn note_suspicion(&self, job: JobId, suspicion: impl FnOnce(&State) -> Option<Command>) {
        let handle = &self.services.handle;
        let Some(command) = handle.read(suspicion) else {
            return;
        };
        if let Err(error) = handle.change(Actor::Cluster, None, command).await {
            tracing::info!(%error, %job, "could not note what a failure says of a store");
        }
    }
}

/// A store that awaits a resync gets our claim from its copy job.
fn had_claim(state: &State, (vault, store): (VaultId, u16)) -> bool {
    let row = state.stores().get(&vault).and_then(|row| row.stores.get(&store));
    row.is_none_or(Store::counts)
}

/// The part of a report that the log does not have yet.
fn news(state: &State, vault: VaultId, store: u16, finding: Finding) -> Answer<Option<StoreFinding>> {
    let known = state.condition(vault, store);
    Ok(match finding {
        Finding::Access(access) => {
            let claim = state.vaults().get(&vault).and_then(|row| row.state.claim());

            let fault = access.state().and_then(Fault::of);
            let fault = fault.filter(|fault| *fault != Fault::Lost || had_claim(state, (vault, store)));
            let before = known.and_then(|known| known.fault.as_ref()).map(|(fault, ..)| *fault);
            let stays_fenced = before == Some(Fault::TakenOver) && access.state() != Some(ClaimState::Ours);
            let is_news =
                claim.is_some_and(|claim| claim.cluster == access.cluster) && fault != before && !stays_fenced;
            is_news.then(|| StoreFinding::Access(fault.map(|fault| (fault, report_parsing::cut(&access.why)))))
        }
        Finding::Lifecycle(seen) => {
            let before = known.map(|known| &known.lifecycle);
            let kept = before.filter(|_| !seen.is_complete).cloned().unwrap_or_default();
            let lifecycle = Lifecycle {
                has_versions: seen.has_versions || kept.has_versions,
                // Keep the first expiry text, because each object reports a different date.
                expiry: if kept.expiry.is_empty() {
                    report_parsing::cut(&seen.expiry)
                } else {
                    kept.expiry
                },
            };
            // Always record the first report. That raises the log version while all coordinators are up, which a later outage may need.
            (before != Some(&lifecycle)).then_some(StoreFinding::Lifecycle(lifecycle))
        }
        Finding::Suspicion(why) => {
            let is_news = known.is_none_or(|known| !known.suspects(None));
            is_news.then(|| StoreFinding::Suspicion(report_parsing::cut(&why), None))
        }
        Finding::Unreadable(packs) => Some(StoreFinding::Unreadable(report_parsing::damage(&packs)?)),
        Finding::Evicting(packs) => Some(StoreFinding::Evicting(report_parsing::damage(&packs)?)),
        Finding::Evicted(bytes) => Some(StoreFinding::Evicted(bytes)),
        Finding::Corrupt(ranges) => Some(StoreFinding::Corrupt(report_parsing::damage(&ranges)?)),
        Finding::RolledBack(object) => Some(StoreFinding::RolledBack(report_parsing::cut(&object))),
        Finding::Lacks(pack) => {
            // Only a store without a backlog must have every pack.
            let row = state.stores().get(&vault).and_then(|row| row.stores.get(&store));
            let is_in_sync = row.is_some_and(|row| row.counts()) && state.behind(vault, store).since.is_none();
            let why = format!("a job missed {} there", report_parsing::cut(&pack));
            (is_in_sync && known.is_none_or(|known| !known.suspects(None)))
                .then_some(StoreFinding::Suspicion(why, None))
        }
        Finding::SuspectPoint(point) => {
            let point = PointId(report_parsing::fixed("suspect_point", &point)?);
            let is_news = state.points().get(&point).is_some_and(|row| !row.harmed)
                && known.is_none_or(|known| !known.suspects(Some(point)));
            let why = String::from("a gateway missed data that a new point inherits");
            is_news.then_some(StoreFinding::Suspicion(why, Some(point)))
        }
        Finding::Accounting(_) | Finding::Full(_) => None,
    })
}

fn suspicion(state: &State, id: JobId, failure: &Failure) -> Option<Command> {
    let job = state.jobs().get(&id)?;
    let vault = job.spec.vault;
    let main = state.stores().get(&vault).map_or(FIRST_STORE, |row| row.main);
    let is_loss = matches!(failure.kind, Kind::Corrupt | Kind::Missing);
    // If a verify cannot read a store, its contents are unknown.
    let is_unread = is_loss || matches!(failure.kind, Kind::Retry | Kind::Denied | Kind::Invalid);
    let (store, point) = match &job.spec.work {
        Work::Store(StoreJob {
            store,
            task: StoreTask::Verify(_) | StoreTask::Test | StoreTask::Check | StoreTask::FullCheck,
        }) if is_unread => (*store, None),
        Work::Verify(VerifyJob { point: None, .. }) if is_unread => (main, None),
        Work::Sweep(_) if is_loss => (main, None),
        // With several stores, copy jobs find the affected one.
        Work::Backup(_) | Work::Offered(_) if failure.kind == Kind::Missing && state.stores_of(vault).len() == 1 => {
            (main, None)
        }
        Work::BackupCopy(_) if is_loss => (main, None),
        work if failure.kind == Kind::Corrupt => (main, Some(work.point()?)),
        _ => return None,
    };
    new_suspicion(state, (vault, store), point, id, failure)
}

fn new_suspicion(
    state: &State,
    (vault, store): (VaultId, u16),
    point: Option<PointId>,
    id: JobId,
    failure: &Failure,
) -> Option<Command> {
    let is_known = point.is_some_and(|point| state.points().get(&point).is_none_or(|row| row.harmed));
    let is_noted = state.condition(vault, store).is_some_and(|known| known.suspects(point));
    let finding = StoreFinding::Suspicion(format!("job {id} failed: {}", failure.message), point);
    (!is_known && !is_noted).then_some(Command::NoteStore { vault, store, finding })
}
