//! Runs a step of garbage collection for a lease.

use std::sync::Arc;

use async_trait::async_trait;
use tresor_proto::damage::Damage;
use tresor_proto::v1::report_store_request::Finding;
use tresor_storage::ids::ListId;
use tresor_storage::index::{ChunkIndex, MemoryIndex};
use tresor_storage::sweep::RepackLimits;
use tresor_storage::vault::Vault;
use tresor_storage::vault::claim::ListedClaim;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{PointId, SessionId};
use tresor_worker_host::blocking::blocking;
use tresor_worker_maintenance::sweep::{self, Evictor, SweepEngine, SweepPort};
use tresor_worker_peers::slots::Routed;
use tresor_worker_pipeline::backup::{Shares as _, Steering};
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::control::catalogue::read_newest;
use tresor_worker_pipeline::control::stores::check_all_claims;
use tresor_worker_pipeline::error::WorkerError;

use super::{AttemptSuccess, JobProfile, Mode, catalogue};
use crate::agent::attempt_client::AttemptClient;
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::sweep::{ItemShare, SweepJobResult, SweepStep, SweepWork};
use crate::agent::port::{AdoptedPoint, LoggedPoint, Outcome};
use crate::agent::progress::Stage;
use crate::agent::store_reports::StoreReports;
use crate::agent::vaults::JobVault;
use crate::metrics::{FileSystemSpace, room_of};

/// A store is full if less than 1/`FULL` of it is free. The leader uses the same threshold.
const FULL: u64 = 100;
/// A store is short of space below 1/`SHORT`. The leader uses the same threshold.
const SHORT: u64 = 10;
/// Moves may use 1/`MOVED_OF_FREE` of the free space.
const MOVED_OF_FREE: u64 = 4;

pub(super) fn profile(work: &SweepWork) -> JobProfile {
    // Another attempt may write a pack list meanwhile. Only a deletion must stop when its lease expires.
    let deletes = work.step == SweepStep::Delete;
    JobProfile::new("sweep", if deletes { Mode::NeedsLease } else { Mode::Fenced })
}

/// Runs the step. If the store is too full to accept an object, evicts packs that no point needs.
pub(super) async fn run(job: &Job, work: &SweepWork) -> Result<AttemptSuccess, JobError> {
    let vault = job.open_vault().await?;
    let may_evict = !work.dry && matches!(work.step, SweepStep::Alone | SweepStep::Names | SweepStep::Delete);
    match Box::pin(part(job, &vault, work)).await {
        Err(error) if may_evict && error.kind() == Kind::Full => {}
        done => return done,
    }
    let (engine, _) = Box::pin(engine(job, &vault, true, None)).await?;
    // Keep each store's newest pack, because a store without it looks rolled back.
    let newest = job.lease.vault.stores.iter().filter_map(|store| store.last).collect();
    let has_evicted = job
        .unless_stopped(Box::pin(sweep::evict(
            &engine,
            work,
            (&newest, &job.lease.vault.evicted),
            &job.reports(),
        )))
        .await?;
    if has_evicted && work.step != SweepStep::Delete {
        // The log has voided this run, and restarts it.
        return Ok(done(&vault, SweepJobResult::default()));
    }
    let urgent = SweepWork {
        urgent: true,
        ..work.clone()
    };
    Box::pin(part(job, &vault, &urgent)).await
}

async fn part(job: &Job, vault: &JobVault, work: &SweepWork) -> Result<AttemptSuccess, JobError> {
    let url = vault.url.clone();
    let room = job
        .unless_stopped(async { Ok::<_, JobError>(blocking(move || room_of(&url)).await) })
        .await?;
    let work = &within(work, room);
    let asks_index = matches!(work.step, SweepStep::Alone | SweepStep::Mark | SweepStep::Move);
    let (engine, routed) = Box::pin(engine(job, vault, asks_index, room)).await?;
    job.enter(match work.step {
        SweepStep::Delete => Stage::Deleting,
        _ => Stage::Sweeping,
    });
    let steering = Steering {
        progress: job.activity.count(),
        cancel: job.stop.token(),
    };
    let mut swept = Box::pin(sweep::run_part(&engine, work, steering)).await?;
    if work.step == SweepStep::Delete && job.integrity().is_none() {
        // Earlier log versions refuse a deletion without totals.
        swept.freed.get_or_insert_default();
    }
    if let Some(routed) = routed {
        // Wait for the index updates, so that moved data is found sooner.
        routed.settle().await;
    }
    Ok(done(vault, swept))
}

async fn engine(
    job: &Job,
    vault: &JobVault,
    asks_index: bool,
    room: Option<FileSystemSpace>,
) -> Result<(SweepEngine, Option<Routed>), JobError> {
    let claim = job.claim()?;
    let routed = match asks_index {
        true => job.routed(vault, claim).await?,
        false => None,
    };
    let control = job.control(vault, claim, Vec::new(), routed.clone());
    job.unless_stopped(control.check_log()).await?;
    let index: Arc<dyn ChunkIndex> = match &routed {
        Some(routed) => Arc::new(routed.clone()),
        None if asks_index => {
            job.enter(Stage::Indexing);
            job.unless_stopped(job.vaults.index(vault, claim)).await?
        }
        None => Arc::new(MemoryIndex::default()),
    };
    let port = LeasePort {
        asking: job.asking(),
        vault: Arc::clone(&vault.vault),
        claim,
        session: job.lease.session,
        has_lagging_replica: job.integrity().is_some_and(|told| told.replica_lags),
        repack_limits: repack_limits(job, room),
    };
    let engine = SweepEngine {
        vault: Arc::clone(&vault.vault),
        index: vault.to_rely_on(index),
        port: Arc::new(port),
        claim,
        session: control.session,
        list: vault.lists.newest,
        damage: Arc::clone(&vault.damage),
        spill: job.vaults.spill_folder(),
        effort: job.effort,
    };
    Ok((engine, routed))
}

fn done(vault: &JobVault, mut swept: SweepJobResult) -> AttemptSuccess {
    let counts = Counts {
        requests: vault.meter().requests(),
        ..std::mem::take(&mut swept.counts)
    };
    AttemptSuccess::Report {
        outcome: Outcome::Swept(swept),
        counts,
        report: None,
    }
}

#[async_trait]
impl Evictor for StoreReports {
    async fn fence(&self, packs: &Damage) -> Result<(), ControlError> {
        let sent = self.send(&self.url, Finding::Evicting(packs.to_bytes().into())).await;
        sent.map_err(|error| told(JobError::of_call("delete packs of the full store", error)))
    }

    async fn freed(&self, bytes: u64) {
        self.offer(&self.url, Finding::Evicted(bytes)).await;
    }
}

/// Adapts the work to the store's free space. The leader may not know it yet, for example in a node that has just started for one command.
/// Jobs that share the moves must agree on them, so only a job that runs all steps decides by itself.
fn within(work: &SweepWork, room: Option<FileSystemSpace>) -> SweepWork {
    let mut work = work.clone();
    if let Some(FileSystemSpace { free, size }) = room.filter(|_| work.step == SweepStep::Alone && !work.dry) {
        work.urgent |= free < size / FULL;
        // Moved data takes space before anything is deleted.
        work.moves_max = work.moves_max.min(free / MOVED_OF_FREE);
    }
    work
}

/// Prices do not count in a directory that is short of space.
fn repack_limits(job: &Job, room: Option<FileSystemSpace>) -> RepackLimits {
    let is_short = room.is_some_and(|room| room.free < room.size / SHORT);
    match job.integrity().and_then(|told| told.repack).filter(|_| !is_short) {
        Some(limits) => RepackLimits {
            live_share: limits.live_share,
            bytes: limits.bytes,
        },
        None => RepackLimits::NONE,
    }
}

/// The sweep's port to the coordinator, under one lease.
struct LeasePort {
    asking: AttemptClient,
    vault: Arc<Vault>,
    claim: ListedClaim,
    session: SessionId,
    has_lagging_replica: bool,
    repack_limits: RepackLimits,
}

impl LeasePort {
    async fn is_named(&self, list: ListId) -> Result<bool, ControlError> {
        Ok(read_newest(&Vault::in_main(&self.vault)).await?.catalogue.list == Some(list))
    }
}

/// Converts a job's error into the error that the pipeline receives.
pub(super) fn told(error: JobError) -> ControlError {
    match error {
        JobError::Worker(WorkerError::Control(error)) => error,
        JobError::Worker(WorkerError::Storage(error)) => error.into(),
        JobError::Refused { kind, why, hint, .. } => ControlError::Refused { kind, why, hint },
        error => ControlError::Unanswered(chain(&error)),
    }
}

#[async_trait]
impl SweepPort for LeasePort {
    fn repack_limits(&self) -> RepackLimits {
        self.repack_limits
    }

    fn has_lagging_replica(&self) -> bool {
        self.has_lagging_replica
    }

    async fn points(&self, share: ItemShare) -> Result<Vec<LoggedPoint>, ControlError> {
        let AttemptClient { coordinator, lease, .. } = &self.asking;
        let points = self
            .asking
            .ask("read the points of the vault", || coordinator.points_of(*lease, share));
        points.await.map_err(told)
    }

    async fn adopt(&self, found: &[AdoptedPoint]) -> Result<u64, ControlError> {
        let AttemptClient { coordinator, lease, .. } = &self.asking;
        let adopted = self.asking.ask("report the points that were found", || {
            coordinator.adopt_points(*lease, found)
        });
        adopted.await.map_err(told)
    }

    async fn put_catalogue(&self, list: ListId) -> Result<(), ControlError> {
        if self.is_named(list).await? {
            return Ok(());
        }
        let written = Box::pin(catalogue::write(
            &self.asking,
            &self.vault,
            (self.claim, async { Ok(()) }),
            self.session.0,
        ))
        .await;
        match written {
            // Another job has written a newer catalogue meanwhile.
            Ok(_) | Err(JobError::LaterCatalogue { .. }) => {}
            Err(error) => return Err(told(error)),
        }
        // ◆ Delete nothing until a takeover would find this pack list.
        match self.is_named(list).await? {
            true => Ok(()),
            false => {
                let why = String::from("the newest catalogue of the vault does not name the newest list of packs yet");
                Err(ControlError::Unanswered(why))
            }
        }
    }

    async fn dropped(&self, points: &[PointId]) -> Result<(), ControlError> {
        let AttemptClient { coordinator, lease, .. } = &self.asking;
        let dropped = self.asking.ask("report the points that were deleted", || {
            coordinator.drop_points(*lease, points)
        });
        dropped.await.map_err(told)
    }

    async fn check_claim(&self) -> Result<(), ControlError> {
        check_all_claims(&self.vault, self.claim).await
    }

    async fn doubt(&self, store: u16, why: &str) -> Result<(), ControlError> {
        let AttemptClient { coordinator, lease, .. } = &self.asking;
        let nowhere = Damage::default();
        let doubted = self.asking.ask("have a store compared", || {
            coordinator.doubt_store(*lease, store, why, &nowhere)
        });
        doubted.await.map_err(told)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_full_store_moves_nothing_and_one_with_little_room_moves_little() {
        let work = SweepWork {
            begin: 40,
            step: SweepStep::Alone,
            share: ItemShare::default(),
            open: BTreeSet::new(),
            spared: BTreeSet::new(),
            papers: Vec::new(),
            ripe: 0,
            young: 0,
            moves_max: 1000,
            dry: false,
            urgent: false,
            returned: false,
            locked: Vec::new(),
        };
        let said = |work: &SweepWork, free, size| {
            let within = within(work, Some(FileSystemSpace { free, size }));
            (within.urgent, within.moves_max)
        };
        assert_eq!(said(&work, 1 << 40, 2 << 40), (false, 1000));
        assert_eq!(said(&work, 400, 10_000), (false, 100));
        assert_eq!(said(&work, 40, 10_000), (true, 10));
        assert_eq!(within(&work, None), work, "it does not say");
        let shared = SweepWork {
            step: SweepStep::Move,
            ..work
        };
        assert_eq!(said(&shared, 40, 10_000), (false, 1000));
    }
}
