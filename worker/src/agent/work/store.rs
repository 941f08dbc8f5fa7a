//! Maintains one store of a replicated vault, for a lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;

use tresor_proto::damage::Damage;
use tresor_storage::Error;
use tresor_storage::backend::{Backend, BackendError};
use tresor_storage::batches::Divider;
use tresor_storage::copy::{LocationOverlap, find_place_of_full};

use tresor_storage::ids::PackId;
use tresor_storage::vault::create::has_objects;
use tresor_storage::vault::names;
use tresor_storage::verify::{Finding, Options, Scope};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};
use tresor_vocabulary::level::Level;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_maintenance::copies::{CopyEngine, CopyError, CopyPort, run_copy};
use tresor_worker_pipeline::backup::Steering;
use tresor_worker_pipeline::control::lists::was_let_go;
use tresor_worker_pipeline::control::stores::is_there;
use tresor_worker_pipeline::control::{ControlError, Session};
use tresor_worker_pipeline::error::{WorkerError, cause};

use super::critical_objects::write_spare;
use super::inspection::{Inspected, Inspection};
use super::lost_points::lost_manifests;
use super::sweep::told;
use super::{AttemptSuccess, JobProfile, Mode, check, delete, verify as verifying};
use crate::agent::attempt_client::AttemptClient;
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::store::{
    CopyJobResult, LeaseBacklogRow, LeaseStoreState, ReplicaProgress, StoreTask, StoreWork, VaultStore,
};
use crate::agent::port::sweep::ItemShare;
use crate::agent::port::{AdoptedPoint, LoggedPoint, Outcome};
use crate::agent::progress::Stage;
use crate::agent::vaults::JobVault;

pub(super) fn profile(work: &StoreWork) -> JobProfile {
    // ◆ Two copy jobs may copy the same objects, but only one may delete.
    let reads = matches!(work.task, StoreTask::Verify(_) | StoreTask::Test | StoreTask::Check);
    JobProfile::new("store", if reads { Mode::Fenced } else { Mode::NeedsLease })
}

pub(super) async fn run(job: &Job, work: &StoreWork) -> Result<AttemptSuccess, JobError> {
    match (Box::pin(run_task(job, work)).await, work.task) {
        (Err(error), StoreTask::Verify(level)) if error.kind() == Kind::Denied && !level.needs_keys() => {
            tracing::info!(why = chain(&error), "verifying the store without the vault's key");
            Box::pin(super::keyless_verify::verify(job, work.store, level)).await
        }
        (done, _) => done,
    }
}

async fn run_task(job: &Job, work: &StoreWork) -> Result<AttemptSuccess, JobError> {
    let stores = &job.lease.vault.stores;
    let store = stores.iter().find(|store| store.number == work.store);
    let store = store.ok_or_else(|| JobError::Lease(format!("the vault has no store {}", work.store)))?;
    match work.task {
        StoreTask::Copy {
            from,
            keeps,
            superseded,
        } => copy(job, store, from, keeps, superseded).await,
        StoreTask::Verify(level) => Box::pin(verify(job, store, Some(level))).await,
        StoreTask::Test => Box::pin(verify(job, store, None)).await,
        StoreTask::Check => Box::pin(check::run(job, store)).await,
        StoreTask::Empty => {
            refuse_shared_place(job, store).await?;
            let proof = Box::pin(check::refuse_last_copy(job, store)).await?;
            delete::empty(job, proof).await
        }
    }
}

/// ◆ Two stores of the vault may be the same location under different URLs. Emptying one would then empty both, and perhaps delete the only copy.
/// So every remaining store must prove that it is a different location.
async fn refuse_shared_place(job: &Job, store: &VaultStore) -> Result<(), JobError> {
    let relayed = job.relayed();
    let stores = &job.lease.vault.stores;
    let stay = |other: &&VaultStore| other.number != store.number && other.standing != LeaseStoreState::Going;
    let stay: Vec<&VaultStore> = stores.iter().filter(stay).collect();
    let mut others = Vec::with_capacity(stay.len());
    for other in &stay {
        let relayed = relayed.iter().find(|(number, _)| *number == other.number);
        let opened = match relayed {
            Some((_, opened)) => Ok(opened.clone()),
            None => job.vaults.opened(&other.url, false).await,
        };
        let opened = opened.map_err(|_| JobError::Undecided(other.url.clone()))?;
        others.push(opened.backend);
    }
    let place = job.vaults.opened(&store.url, false).await?.backend;
    let finding = async { Ok::<_, JobError>(find_place_of_full(&place, &others).await) };
    match job.unless_stopped(finding).await? {
        LocationOverlap::Own => Ok(()),
        LocationOverlap::Shared(position) => Err(JobError::SamePlace(store.url.clone(), stay[position].url.clone())),
        LocationOverlap::Unclear(position) => Err(JobError::Undecided(stay[position].url.clone())),
    }
}

/// ◆ Refuses an empty directory, whose disk may be unmounted: a copy would fill the file system below it. An empty bucket is refilled.
pub(super) async fn refuse_empty_folder(job: &Job, store: &VaultStore) -> Result<(), JobError> {
    let is_new = store.standing == LeaseStoreState::New;
    let place = match job.unless_stopped(job.vaults.opened(&store.url, is_new)).await {
        // Opening a new store creates its directory, so this error counts.
        Err(error) if is_new => return Err(error),
        // Opening the vault reports any other error later.
        opened => opened.ok().filter(|_| !is_new && store.url.starts_with("file:")),
    };
    if let Some(place) = place
        && job.unless_stopped(is_emptied(place.backend.as_ref())).await?
    {
        job.vaults.close(job.lease.vault.id, &store.url);
        return Err(WorkerError::from(CopyError::Emptied(store.url.clone())).into());
    }
    Ok(())
}

async fn copy(
    job: &Job,
    store: &VaultStore,
    from: ReplicaProgress,
    keeps: bool,
    superseded: (u64, i64),
) -> Result<AttemptSuccess, JobError> {
    let claim = job.claim()?;
    refuse_empty_folder(job, store).await?;
    let vault = job.open_vault().await?;
    job.unless_stopped(vault.lists.check(&vault.vault, claim.cluster, job.lease.session))
        .await?;
    if vault
        .vault
        .copies()
        .is_some_and(|copies| copies.main().number != store.number)
    {
        check_main(job, &vault).await?;
    }
    let port = LeasePort {
        asking: job.asking(),
        store: store.number,
    };
    let engine = CopyEngine {
        vault: Arc::clone(&vault.vault),
        store: store.clone(),
        from,
        keeps,
        superseded,
        port: Arc::new(port),
        claim,
        keys: vault.keys.clone(),
        session: Session {
            cluster: claim.cluster,
            session: job.lease.session,
            start_epoch: job.lease.start_epoch,
        },
        list: vault.lists.newest,
        damage: Arc::clone(&vault.damage),
        spill: job.vaults.spill_folder(),
    };
    job.enter(Stage::Copying);
    let steering = Steering {
        progress: job.activity.count(),
        cancel: job.stop.token(),
    };
    let copied = Box::pin(run_copy(&engine, steering)).await?;
    if copied.is_compared
        && job.integrity().is_some()
        && let Some(member) = vault.vault.copies().and_then(|copies| copies.member(store.number))
    {
        job.unless_stopped(super::retired_stores::unmark(member.backend.as_ref()))
            .await?;
        write_spare(job, member.backend.as_ref(), &vault.keys.revision, vault.keys.hash).await;
    }
    let stored = job.activity.totals().pipeline.bytes_stored;
    Ok(AttemptSuccess::Report {
        outcome: Outcome::Copied(copied),
        counts: Counts {
            bytes_stored: stored,
            requests: vault.meter().requests(),
            ..Counts::default()
        },
        report: None,
    })
}

/// ◆ A copy job learns only from the main store what earlier runs moved, and deletes accordingly. A rolled-back main store lacks that record.
async fn check_main(job: &Job, vault: &JobVault) -> Result<(), JobError> {
    let main = vault.vault.copies().map(|copies| copies.main());
    let mut stores = job.lease.vault.stores.iter();
    let Some(main) = stores.find(|store| main.is_some_and(|main| main.number == store.number)) else {
        return Ok(());
    };
    // An unreachable main store causes no deletion either, because the record of moves cannot be read.
    let Some(pack) = missing_newest_pack(vault, main).await? else {
        return Ok(());
    };
    let store = main.number;
    let error = ControlError::SetBack { store, pack };
    let (why, nowhere) = (error.to_string(), Damage::default());
    let doubted = job.ask("report a store that was set back", || {
        job.coordinator.doubt_store(job.lease.id, store, &why, &nowhere)
    });
    match doubted.await {
        Ok(()) => Err(WorkerError::from(error).into()),
        // No other store is in sync, so this one is the best available.
        Err(JobError::Refused { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// The newest pack that the log knows in a store that is in sync, if a rollback has taken it.
async fn missing_newest_pack(vault: &JobVault, store: &VaultStore) -> Result<Option<PackId>, JobError> {
    let member = vault.vault.copies().and_then(|copies| copies.member(store.number));
    let known = store
        .last
        .filter(|_| store.standing == LeaseStoreState::Counts && holds(Rule::Newest));
    let Some((member, pack)) = member.zip(known) else {
        return Ok(None);
    };
    if is_there(member.backend.as_ref(), &names::pack(pack))
        .await
        .unwrap_or(true)
    {
        return Ok(None);
    }
    let there = vault.vault.in_store(Arc::clone(&member.backend));
    let is_deleted = was_let_go(&vault.vault, &there, vault.lists.newest, pack).await?;
    Ok((!is_deleted).then_some(pack))
}

/// Whether the store has neither a header nor packs.
async fn is_emptied(store: &dyn Backend) -> Result<bool, Error> {
    match is_there(store, names::HEADER).await {
        Ok(false) => {}
        // The directory was just replaced, so nothing is left of this one. The next attempt checks the new directory.
        Err(error) if matches!(cause(&error), Error::Backend(BackendError::Refused(..))) => return Ok(true),
        found => return Ok(!found?),
    }
    Ok(!has_objects(store, names::PACKS).await?)
}

/// In a lease's recorded objects, this stands for those that the damage table had no room to name.
const MORE_OBJECTS: &str = "*";

/// Verifies one store, or tests one point there. Reports only the damage that remains after repairs.
async fn verify(job: &Job, store: &VaultStore, level: Option<Level>) -> Result<AttemptSuccess, JobError> {
    refuse_empty_folder(job, store).await?;
    let vault = job.open_vault().await?;
    let inspection = Inspection::of_replica(job, &vault, store)?;
    let logged = inspection.expected_points().await?;
    // Without a point, a test verifies the whole store.
    let scope = tested(&logged, job.lease.session)
        .filter(|_| level.is_none())
        .map_or(Scope::Vault, Scope::Point);
    let options = Options {
        is_copy: store.url != job.lease.vault.url,
        ..verifying::expect(scope, &logged)
    };
    let mut inspected = Box::pin(inspection.run(level, &options)).await?;
    let new = new_objects(job, &inspected);
    // A full damage table cannot name all manifests of lost points. They would stay new, and ask for a resync for ever.
    let is_table_full = job
        .integrity()
        .is_some_and(|told| told.recorded_objects.iter().any(|name| name == MORE_OBJECTS));
    let lost = match inspected.reading.is_some() && (new.is_empty() || is_table_full) {
        true => {
            lost_manifests(
                &vault.vault,
                &inspected.report,
                &options.manifests,
                &job.vaults.spill_folder(),
            )
            .await
        }
        false => BTreeSet::new(),
    };
    if !new.is_subset(&lost) {
        // ◆ The log schedules repairs for named packs, and a resync only if none is named. But only a resync restores other missing objects.
        if !inspected.report.marks.damage.is_empty() {
            ask_for_resync(job, store).await?;
        }
    } else if let Some(reading) = &mut inspected.reading {
        // These findings do not count against this store. The report still names their points as damaged.
        reading.harmless += lost.len() as u64;
        // The rollback that took these points may date from when no other store was in sync. Otherwise the next backup would fail on it.
        // An error of this check must not discard the verify's findings.
        if !lost.is_empty() && matches!(missing_newest_pack(&vault, store).await, Ok(Some(_))) {
            ask_for_resync(job, store).await?;
        }
    }
    Ok(inspected.done(vault.meter().requests(), level.is_some()))
}

/// The damaged objects beside packs that the log does not have yet. The known ones have had their resync, and it has left them.
fn new_objects(job: &Job, inspected: &Inspected) -> BTreeSet<String> {
    let (Some(told), Some(reading)) = (job.integrity(), &inspected.reading) else {
        let is_beside_packs =
            |finding: &&Finding| finding.kind.is_damage() && names::parse_pack(&finding.object).is_none();
        let findings = inspected.report.findings.iter().filter(is_beside_packs);
        return findings.map(|finding| finding.object.clone()).collect();
    };
    let objects = reading.missing_objects.iter().chain(&reading.corrupt_objects);
    objects
        .filter(|name| !told.recorded_objects.contains(name))
        .cloned()
        .collect()
}

async fn ask_for_resync(job: &Job, store: &VaultStore) -> Result<(), JobError> {
    let (why, nowhere) = ("a verify misses more there than packs", Damage::default());
    let doubted = job.ask("have the store compared", || {
        job.coordinator.doubt_store(job.lease.id, store.number, why, &nowhere)
    });
    match doubted.await {
        // A refusal means that no other store is in sync.
        Ok(()) | Err(JobError::Refused { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Picks the newest visible point of one item. The item varies with the session. An item's points are listed newest first.
fn tested(logged: &[LoggedPoint], session: SessionId) -> Option<PointId> {
    let mut newest: BTreeMap<ItemId, PointId> = BTreeMap::new();
    for logged in logged.iter().filter(|logged| logged.hidden_at.is_none()) {
        newest.entry(logged.item).or_insert(logged.point);
    }
    let number = session.0.checked_rem(newest.len() as u64)?;
    newest.into_values().nth(usize::try_from(number).ok()?)
}

/// The copy job's port to the coordinator, under one lease.
struct LeasePort {
    asking: AttemptClient,
    store: u16,
}

#[async_trait]
impl CopyPort for LeasePort {
    fn divider(&self) -> Option<Divider> {
        Some(self.asking.divider())
    }

    async fn owed(&self, after: u64) -> Result<Vec<LeaseBacklogRow>, ControlError> {
        let AttemptClient { coordinator, lease, .. } = &self.asking;
        let rows = self
            .asking
            .ask("read what the store lacks", || coordinator.owed(*lease, after));
        rows.await.map_err(told)
    }

    async fn points(&self, share: ItemShare) -> Result<Vec<LoggedPoint>, ControlError> {
        let AttemptClient { coordinator, lease, .. } = &self.asking;
        let points = self
            .asking
            .ask("read the points of the vault", || coordinator.points_of(*lease, share));
        points.await.map_err(told)
    }

    async fn counts(&self, point: PointId) -> Result<bool, ControlError> {
        let AttemptClient { coordinator, lease, .. } = &self.asking;
        let found = self
            .asking
            .ask("look for a point", || coordinator.points(*lease, Some(point)));
        let found = found.await.map_err(told)?;
        Ok(found.iter().any(|logged| logged.point == point))
    }

    async fn report(&self, copied: &CopyJobResult) -> Result<(), ControlError> {
        let AttemptClient { coordinator, lease, .. } = &self.asking;
        let reported = self
            .asking
            .ask("report what was copied", || coordinator.report_copied(*lease, copied));
        reported.await.map_err(told)
    }

    async fn adopt(&self, found: &[AdoptedPoint]) -> Result<u64, ControlError> {
        let AttemptClient { coordinator, lease, .. } = &self.asking;
        let adopted = self.asking.ask("report the points that were found", || {
            coordinator.adopt_points(*lease, found)
        });
        adopted.await.map_err(told)
    }

    async fn dropped(&self, points: &[PointId]) -> Result<(), ControlError> {
        let AttemptClient { coordinator, lease, .. } = &self.asking;
        let dropped = self.asking.ask("report the points that were deleted", || {
            coordinator.drop_points(*lease, points)
        });
        dropped.await.map_err(told)
    }

    async fn doubt(&self, why: &str) -> Result<bool, ControlError> {
        let AttemptClient { coordinator, lease, .. } = &self.asking;
        let nowhere = Damage::default();
        let doubted = self.asking.ask("report a store that was set back", || {
            coordinator.doubt_store(*lease, self.store, why, &nowhere)
        });
        match doubted.await {
            Ok(()) => Ok(true),
            Err(JobError::Refused { why, .. }) => {
                tracing::error!(why, "going on with a store that was set back");
                Ok(false)
            }
            Err(error) => Err(told(error)),
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_storage::backend::FileBackend;

    use super::*;

    #[tokio::test]
    async fn a_folder_that_was_replaced_while_a_job_looked_is_looked_at_again() {
        let folder = tempfile::tempdir().unwrap();
        let place = folder.path().join("second");
        let store = FileBackend::open(&place, true).unwrap();
        std::fs::remove_dir(&place).unwrap();
        std::fs::create_dir(&place).unwrap();
        assert!(is_emptied(&store).await.unwrap());
    }

    #[test]
    fn each_test_is_of_the_newest_point_of_another_item() {
        let point = |item: u8, point: u8, hidden: bool| LoggedPoint {
            point: PointId([point; 16]),
            item: ItemId([item; 16]),
            manifest: [0; 32],
            hidden_at: hidden.then(|| String::from("2026-01-01T00:00:00Z")),
            given_up: None,
        };
        let logged = [
            point(1, 9, true),
            point(1, 8, false),
            point(1, 7, false),
            point(2, 5, false),
        ];
        let tested = |session| tested(&logged, SessionId(session)).unwrap().0[0];
        assert_eq!([tested(4), tested(5), tested(6)], [8, 5, 8]);
        assert!(super::tested(&[], SessionId(4)).is_none());
    }
}
