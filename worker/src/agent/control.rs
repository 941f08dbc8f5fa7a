//! Implements the pipelines' `Control` port for one lease. The session is already open, and the commit is the attempt's report.
//!
//! Two things fence a backup. The vault's claims say whether this cluster may write at all. The lease's epoch says whether this attempt may.
//! The worker writes the manifest, then lists the claims, then reports to the coordinator. The log entry that publishes the point also ends
//! the lease, so at most one attempt of a job is ever published.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use futures::future::{join_all, try_join4};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tresor_proto::damage::Damage;
use tresor_proto::v1;
use tresor_proto::v1::report_store_request::Finding;
use tresor_storage::backend::BackendError;
use tresor_storage::catalogue::CatalogueId;
use tresor_storage::ids::PackId;
use tresor_storage::manifest::ManifestDisk;
use tresor_storage::vault::claim::ListedClaim;
use tresor_storage::vault::spares::lists_revision_since;
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{PointId, SessionId};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_peers::slots::{IndexUse, Routed};
use tresor_worker_pipeline::control::catalogue::list_unsorted;
use tresor_worker_pipeline::control::lists::{LogLists, was_let_go};
use tresor_worker_pipeline::control::stores::{check_all_claims, is_there, set_back};
use tresor_worker_pipeline::control::{Commit, Control, ControlError, OpenSession, Session};

use super::calls::{CallRetryPolicy, repeat};
use super::port::{CallError, Completion, Coordinator, LeaseId, Outcome, PointMade};
use super::progress::{Activity, Stage, Stop};
use super::vaults::Meter;
use super::wire::millis;

pub(crate) struct LeaseControl {
    pub(super) coordinator: Arc<dyn Coordinator>,
    pub(super) vault: Arc<Vault>,
    /// The name of the key revision that has opened the vault.
    pub(super) key_revision: String,
    pub(super) claim: ListedClaim,
    pub(super) lease: LeaseId,
    pub(super) reports: super::store_reports::StoreReports,
    /// The known damage, according to the lease.
    pub(super) damage: Arc<Damage>,
    pub(super) session: Session,
    /// The vault's pack lists as the log knew them when it granted the lease.
    pub(super) lists: LogLists,
    /// The newest pack of each store of a replicated vault, according to the log.
    pub(super) newest: Vec<(u16, PackId)>,
    /// The manifest of the vault's newest point, according to the log.
    pub(super) newest_manifest: Option<String>,
    pub(super) distrusts_index: Arc<AtomicBool>,
    pub(super) allows_rewrites: bool,
    pub(super) pins: Vec<PointId>,
    pub(super) findings: u64,
    /// Points found damaged before the attempt began to read.
    pub(super) harmed: OnceLock<Vec<PointId>>,
    /// The shared index, if there is one.
    pub(super) routed: Option<Routed>,
    pub(super) meter: Meter,
    pub(super) begun: Instant,
    pub(super) activity: Arc<Activity>,
    pub(super) stop: Stop,
    /// Cancelled to stop waiting for the coordinator's reply.
    pub(super) give_up: CancellationToken,
    pub(super) is_open: AtomicBool,
    /// The claims were checked when the attempt began.
    pub(super) has_claim: AtomicBool,
}

impl LeaseControl {
    pub(super) async fn check_claim(&self) -> Result<(), ControlError> {
        check_all_claims(&self.vault, self.claim).await
    }

    /// ◆ A log that was rolled back reuses lease numbers. Then one of our catalogues is newer than this lease, or the log lacks one of our pack
    /// lists. In both cases the attempt writes nothing. A catalogue that another lease wrote after this one was granted looks the same, but the
    /// next attempt gets a higher number.
    ///
    /// Call this once, when the attempt begins, because later objects normally come from later leases. The claims are checked concurrently,
    /// because the store may have high latency.
    pub(crate) async fn check_log(&self) -> Result<(), ControlError> {
        let session = self.session.session;
        let catalogues = async {
            let (listed, _) = list_unsorted(&self.vault).await?;
            self.check_catalogues(&listed)
        };
        let lists = self.lists.check(&self.vault, self.claim.cluster, session);
        let lost = async { Ok(self.lost_witness().await) };
        let ((), (), (), lost) = try_join4(catalogues, lists, self.check_claim(), lost).await?;
        let lost_pack = self.check_stores().await?;
        Box::pin(self.leave_stores_without_keys()).await?;
        // The pack stays lost until the store gets a newer one, so it is reported once.
        let lost_pack = lost_pack.filter(|_| holds(Rule::Witness) && !self.distrusts_index.load(Ordering::Relaxed));
        if let Some(object) = lost.or(lost_pack.map(names::pack)) {
            self.distrusts_index.store(true, Ordering::Relaxed);
            // ◆ This attempt's point will be the next witness, so the log must know first.
            let told = self.reports.send(&self.reports.url, Finding::RolledBack(object)).await;
            told.map_err(|error| ControlError::Unanswered(error.to_string()))?;
        }
        self.has_claim.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// ◆ Looks for the newest manifest and the newest pack list. A vault without them was rolled back, and its index names packs that are gone.
    async fn lost_witness(&self) -> Option<String> {
        let manifest = self.newest_manifest.clone().filter(|_| holds(Rule::Witness))?;
        // A lost list stays lost until the next one, so it is reported once.
        let list = self
            .lists
            .newest
            .filter(|list| list.counted > 0 && !self.distrusts_index.load(Ordering::Relaxed));
        let store = self.vault.backend.as_ref();
        let look = |name: String| async move {
            // One answer proves nothing. An outage fails the attempt's other requests.
            for _ in 0..2 {
                if is_there(store, &name).await.unwrap_or(true) {
                    return None;
                }
            }
            Some(name)
        };
        let witnesses = [Some(manifest), list.map(|list| names::list(list.id))];
        join_all(Vec::from_iter(witnesses.into_iter().flatten().map(look)))
            .await
            .into_iter()
            .flatten()
            .next()
    }

    fn check_catalogues(&self, listed: &[CatalogueId]) -> Result<(), ControlError> {
        let ours = listed.iter().filter(|id| id.cluster == self.claim.cluster);
        let session = self.session.session;
        if let Some(later) = ours.max_by_key(|id| id.index).filter(|id| id.index > session.0) {
            return Err(ControlError::OldLog {
                there: later.object_name(),
                ours: session,
            });
        }
        Ok(())
    }

    /// ◆ Checks that each store still has its newest known pack. A store that was rolled back lacks more than that pack, so nothing in it counts
    /// as complete. The next attempt then writes to the other stores.
    ///
    /// ◆ If no other store is in sync, the attempt goes on, and this returns the lost pack. The index then names other lost packs, too.
    async fn check_stores(&self) -> Result<Option<PackId>, ControlError> {
        let Some(copies) = self.vault.copies().filter(|_| holds(Rule::Newest)) else {
            return Ok(None);
        };
        let mut lost = None;
        for (store, pack) in set_back(copies, &self.newest).await {
            let Some(member) = copies.member(store) else { continue };
            let there = self.vault.in_store(Arc::clone(&member.backend));
            if was_let_go(&self.vault, &there, self.lists.newest, pack).await? {
                continue;
            }
            let error = ControlError::SetBack { store, pack };
            let (why, nowhere) = (error.to_string(), Damage::default());
            let told = repeat(
                "report a store that was set back",
                CallRetryPolicy::WORKING,
                &self.give_up,
                || self.coordinator.doubt_store(self.lease, store, &why, &nowhere),
            );
            match told.await.result {
                Ok(()) => return Err(error),
                // No other store is in sync, so this one is the best available.
                Err(CallError::Refused { why, .. }) => {
                    tracing::error!(%error, why, "going on with this store");
                    lost = Some(pack);
                }
                Err(error) => return Err(ControlError::Unanswered(error.to_string())),
            }
        }
        Ok(lost)
    }

    /// ◆ After a change of keys that has missed a store, that store could not open what this attempt encrypts. A copy job brings keys and data.
    async fn leave_stores_without_keys(&self) -> Result<(), ControlError> {
        // Every revision has the first generation.
        let Some(copies) = self.vault.copies().filter(|_| self.vault.keyring.generations.len() > 1) else {
            return Ok(());
        };
        let name = &self.key_revision;
        let answers = copies.each(|member| async move {
            let store = member.backend.as_ref();
            Ok(is_there(store, name).await? || lists_revision_since(store, name).await?)
        });
        let lacking = Vec::from_iter(answers.await.into_iter().filter(|(_, has_keys)| !has_keys));
        if lacking.is_empty() {
            return Ok(());
        }
        for (store, _) in lacking {
            copies.leave(store, &BackendError::NotFound(name.clone()).into());
        }
        // If too few stores remain, the attempt must fail before it freezes a guest.
        self.check_claim().await
    }

    /// Builds the report on a point whose manifest is written.
    pub(super) fn made(
        &self,
        commit: &Commit,
        routed: Option<&Routed>,
        harmed: &[PointId],
    ) -> Result<PointMade, ControlError> {
        if commit.session != self.session.session {
            return Err(ControlError::Closed(commit.session));
        }
        let index = match routed {
            None => IndexUse::default(),
            // ◆ If slots have moved, their ids are looked up again before anything is reported to the log.
            Some(routed) => routed
                .index_use()
                .ok_or_else(|| ControlError::Moved(String::from("the newest map says so")))?,
        };
        Ok(PointMade {
            point: commit.point,
            time: commit.time.clone(),
            manifest: commit.manifest_hash,
            consistency: commit.consistency,
            findings_seen: self.findings,
            harmed: harmed.to_vec(),
            index,
        })
    }

    /// Completes the lease with `outcome`. `point` is one of its points, and serves to check whether the log accepted the report.
    pub(super) async fn tell(
        &self,
        outcome: Outcome,
        (counts, report): (Counts, v1::Report),
        point: PointId,
    ) -> Result<(), ControlError> {
        // If a new owner's listing missed the manifest, this listing sees the new owner's claim.
        self.check_claim().await.map_err(left)?;
        self.reports.flush(Some(&self.vault)).await;
        self.reports
            .refuse_archived(&self.vault, &self.meter, &self.damage)
            .await?;
        let completion = Completion {
            id: self.lease,
            session: self.session.session,
            counts: Counts {
                took_ms: millis(self.begun.elapsed()),
                requests: self.meter.requests(),
                ..counts
            },
            report: Some(report),
            outcome,
            placed: self.vault.copies().map(|copies| copies.placed()),
        };
        self.activity.enter(Stage::Reporting);
        self.stop.begin_deciding();
        let answer = self.complete(&completion, point).await;
        self.stop.end_deciding();
        answer
    }

    async fn complete(&self, completion: &Completion, point: PointId) -> Result<(), ControlError> {
        let answer = repeat("complete", CallRetryPolicy::ENDLESS, &self.give_up, || {
            self.coordinator.complete(completion)
        })
        .await;
        let error = match answer.result {
            Ok(()) => return Ok(()),
            Err(error) if answer.was_unclear => match error {
                // An earlier try may have been accepted. The coordinator repeats its reply only while it remembers it, and an acknowledged
                // point must not depend on that. So ask the log. The epoch is over, so a point that is missing now stays missing.
                CallError::Refused { kind: Kind::Fenced, .. } => match self.is_logged(point).await {
                    Ok(true) => return Ok(()),
                    Ok(false) => error,
                    Err(unclear) => return Err(unclear),
                },
                // An accepted earlier try would be answered as done. Slots never move back, so that try can never be accepted later.
                error @ CallError::Moved(_) => error,
                // This error says nothing about the earlier try, which may still be accepted. So the manifest stays.
                error => {
                    return Err(ControlError::Unanswered(error.to_string()));
                }
            },
            Err(error) => error,
        };
        // A refused point is deleted, unless a new owner may have adopted it. A new owner whose claim lands between this check and the
        // deletion may adopt the point and later miss its manifest. That loses nothing acknowledged, because our log refused the point.
        // The new owner's next backup of the item reports the missing parent, and makes a full point that does not refer to it.
        // Never deleting would leave a refused point that every later owner adopts.
        self.check_claim().await.map_err(left)?;
        Err(match error {
            CallError::Refused { kind, why, hint } => ControlError::Refused { kind, why, hint },
            CallError::Moved(why) => ControlError::Moved(why),
            CallError::Unanswered(why) | CallError::Unreadable(why) => ControlError::Unanswered(why),
        })
    }

    pub(super) async fn is_logged(&self, point: PointId) -> Result<bool, ControlError> {
        let answer = repeat("look for a point", CallRetryPolicy::WORKING, &self.give_up, || {
            self.coordinator.points(self.lease, Some(point))
        })
        .await;
        match answer.result {
            Ok(found) => Ok(found.iter().any(|logged| logged.point == point)),
            Err(error) => Err(ControlError::Unanswered(error.to_string())),
        }
    }
}

/// Maps the error of a commit whose claim was outranked. This worker must not delete objects on which the new owner may rely.
fn left(error: ControlError) -> ControlError {
    match error {
        ControlError::Fenced { holder, since } => ControlError::Left { holder, since },
        error => error,
    }
}

/// The report for clients that wait for the job.
pub(super) fn report(commit: &Commit) -> v1::Report {
    let disk = |disk: &ManifestDisk| v1::DiskReport {
        name: disk.name.clone(),
        size: disk.root.size,
        root: disk.root.id.0.to_vec().into(),
        ..v1::DiskReport::default()
    };
    v1::Report {
        disks: commit.disks.iter().map(disk).collect(),
        live: commit.live,
        warnings: commit.warnings.clone(),
        ..v1::Report::default()
    }
}

#[async_trait]
impl Control for LeaseControl {
    /// Returns the lease's session, only once. The log entry that granted the lease also opened the session, with its pins.
    async fn open_session(&self, request: OpenSession) -> Result<Session, ControlError> {
        if let Some(point) = request.pins.iter().find(|point| !self.pins.contains(point)) {
            return Err(ControlError::NotLeased(format!("it does not pin point {point}")));
        }
        if self.is_open.swap(true, Ordering::Relaxed) {
            return Err(ControlError::NotLeased(String::from("its session was opened before")));
        }
        // Do not read a disk for a vault that another cluster has taken over.
        if request.writes && !self.has_claim.load(Ordering::Relaxed) {
            self.check_claim().await?;
        }
        Ok(self.session)
    }

    async fn commit(&self, commit: Commit) -> Result<(), ControlError> {
        let harmed = self.harmed.get().map(Vec::as_slice).unwrap_or_default();
        let made = self.made(&commit, self.routed.as_ref(), harmed)?;
        let said = (commit.counts, report(&commit));
        self.tell(Outcome::Point(Box::new(made)), said, commit.point).await
    }

    async fn has(&self, point: PointId) -> Result<bool, ControlError> {
        self.is_logged(point).await
    }

    fn allows_rewrites(&self) -> bool {
        self.allows_rewrites
    }

    async fn pins(&self) -> Vec<PointId> {
        self.pins.clone()
    }

    /// The log closes the session when the lease ends.
    async fn close_session(&self, _: SessionId) {}
}
