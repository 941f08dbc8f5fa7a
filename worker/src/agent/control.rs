//! The port of the pipelines over one lease: its session is open already, its commit is the report of the attempt.
//!
//! Two things fence a backup: the vault's claims, which say whether this cluster may write at all, and the epoch of the lease, which says whether this
//! attempt may. The manifest is put, then the claims are listed, then the coordinator is asked. It shows the point in the same log entry that ends
//! the lease, so of all attempts that ever ran at most one is shown.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use futures::future::try_join3;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tresor_proto::damage::Damage;
use tresor_proto::v1;
use tresor_storage::catalogue::CatalogueId;
use tresor_storage::ids::PackId;
use tresor_storage::manifest::ManifestDisk;
use tresor_storage::vault::Vault;
use tresor_storage::vault::claim::ListedClaim;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{PointId, SessionId};
use tresor_vocabulary::rule::{Rule, holds};

use super::calls::{Patience, repeat};
use super::port::{CallError, Completion, Coordinator, LeaseId, Outcome, PointMade};
use super::progress::{Activity, Stage, Stop};
use super::vaults::Meter;
use super::wire::millis;
use crate::control::catalogue::list_unsorted;
use crate::control::lists::{LogLists, was_let_go};
use crate::control::stores::{check_all_claims, set_back};
use crate::control::{Commit, Control, ControlError, OpenSession, Session};
use crate::slots::{IndexUse, Routed};

pub(crate) struct LeaseControl {
    pub(super) coordinator: Arc<dyn Coordinator>,
    pub(super) vault: Arc<Vault>,
    pub(super) claim: ListedClaim,
    pub(super) lease: LeaseId,
    pub(super) reports: super::store_reports::StoreReports,
    /// What the lease knows to be damaged.
    pub(super) damage: Arc<Damage>,
    pub(super) session: Session,
    /// What the log knew of the vault's lists when it gave the lease.
    pub(super) lists: LogLists,
    /// The newest pack that each of several stores has by the log.
    pub(super) newest: Vec<(u16, PackId)>,
    pub(super) pins: Vec<PointId>,
    pub(super) findings: u64,
    /// Points that were found harmed before the attempt began to read.
    pub(super) harmed: OnceLock<Vec<PointId>>,
    /// The index that workers share, if they do.
    pub(super) routed: Option<Routed>,
    pub(super) meter: Meter,
    pub(super) begun: Instant,
    pub(super) activity: Arc<Activity>,
    pub(super) stop: Stop,
    /// Nobody waits for the answer of the coordinator any more.
    pub(super) give_up: CancellationToken,
    pub(super) is_open: AtomicBool,
    /// The claims were looked at when the attempt began.
    pub(super) has_claim: AtomicBool,
}

impl LeaseControl {
    pub(super) async fn check_claim(&self) -> Result<(), ControlError> {
        check_all_claims(&self.vault, self.claim).await
    }

    /// ◆ A log that was put back to an older state of itself gives leases with numbers that it gave before. Then a catalogue of ours is later than this
    /// lease, or the log does not know a list of ours, and nothing is written. A catalogue that another lease has put since this one was given looks the
    /// same: the next attempt has a later number.
    ///
    /// Once, and at the beginning of the attempt: what is put later comes of a later lease as a matter of course. The store may be far away, so the claims are
    /// looked at with the same turn.
    pub(crate) async fn check_log(&self) -> Result<(), ControlError> {
        let session = self.session.session;
        let catalogues = async {
            let (listed, _) = list_unsorted(&self.vault).await?;
            self.check_catalogues(&listed)
        };
        let lists = self.lists.check(&self.vault, self.claim.cluster, session);
        try_join3(catalogues, lists, self.check_claim()).await?;
        self.check_stores().await?;
        self.has_claim.store(true, Ordering::Relaxed);
        Ok(())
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

    /// ◆ Each store still has the newest pack that it had. If somebody has set a store back, it lacks more than that, and nothing counts as whole there. Then the
    /// next attempt writes to the others.
    async fn check_stores(&self) -> Result<(), ControlError> {
        let Some(copies) = self.vault.copies().filter(|_| holds(Rule::Newest)) else {
            return Ok(());
        };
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
                Patience::WORKING,
                &self.give_up,
                || self.coordinator.doubt_store(self.lease, store, &why, &nowhere),
            );
            match told.await.result {
                Ok(()) => return Err(error),
                // No other store is whole, so there is nothing better.
                Err(CallError::Refused { why, .. }) => tracing::error!(%error, why, "going on with this store"),
                Err(error) => return Err(ControlError::Unanswered(error.to_string())),
            }
        }
        Ok(())
    }

    /// What the log is to hear of a point whose manifest is put.
    pub(super) async fn made(
        &self,
        commit: &Commit,
        routed: Option<&Routed>,
        harmed: &[PointId],
    ) -> Result<PointMade, ControlError> {
        if commit.session != self.session.session {
            return Err(ControlError::Closed(commit.session));
        }
        // If a taker's listing missed the manifest, this listing sees the taker.
        self.check_claim().await.map_err(left)?;
        let index = match routed {
            None => IndexUse::default(),
            // ◆ What moved is asked again before the log is asked at all.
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

    /// Ends the lease with what was made: `point` is of it, and tells whether the log has it.
    pub(super) async fn tell(
        &self,
        outcome: Outcome,
        (counts, report): (Counts, v1::Report),
        point: PointId,
    ) -> Result<(), ControlError> {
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
        let answer = repeat("complete", Patience::ENDLESS, &self.give_up, || {
            self.coordinator.complete(completion)
        })
        .await;
        let error = match answer.result {
            Ok(()) => return Ok(()),
            Err(error) if answer.was_unclear => match error {
                // An earlier try may have been taken. It is answered the same again for as long as that is remembered; but an acknowledged point must not
                // hang on how long that is, so the log is asked. What it does not have now it will never have: the epoch is over.
                CallError::Refused { kind: Kind::Fenced, .. } => match self.is_logged(point).await {
                    Ok(true) => return Ok(()),
                    Ok(false) => error,
                    Err(unclear) => return Err(unclear),
                },
                // An earlier try of the same report would be answered as done if it was taken, and slots never move back: it never will be.
                error @ CallError::Moved(_) => error,
                // Says nothing of the earlier try, which may be taken even after this: the manifest stays.
                error => {
                    return Err(ControlError::Unanswered(error.to_string()));
                }
            },
            Err(error) => error,
        };
        // A point that is refused is deleted; but not one that a taker may have found and counted since it was put. A taker whose claim comes between this
        // look and the deletion may count it, and finds its manifest gone later. That loses nothing that anybody was promised: the log of the holder
        // refused the point, so it never was one, and the taker's next backup of the item finds its parent gone, reports that, and makes a whole point
        // (which refers to nothing of it). To delete nothing instead would leave a point that the log refused where every later taker counts it.
        self.check_claim().await.map_err(left)?;
        Err(match error {
            CallError::Refused { kind, why, hint } => ControlError::Refused { kind, why, hint },
            CallError::Moved(why) => ControlError::Moved(why),
            CallError::Unanswered(why) | CallError::Unreadable(why) => ControlError::Unanswered(why),
        })
    }

    pub(super) async fn is_logged(&self, point: PointId) -> Result<bool, ControlError> {
        let answer = repeat("look for a point", Patience::WORKING, &self.give_up, || {
            self.coordinator.points(self.lease, Some(point))
        })
        .await;
        match answer.result {
            Ok(found) => Ok(found.iter().any(|logged| logged.point == point)),
            Err(error) => Err(ControlError::Unanswered(error.to_string())),
        }
    }
}

/// Of a commit under a claim that was outranked: nobody here may delete what the taker may count on.
fn left(error: ControlError) -> ControlError {
    match error {
        ControlError::Fenced { holder, since } => ControlError::Left { holder, since },
        error => error,
    }
}

/// What was made, for whoever waits for it.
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
    /// The lease's session, once. It was opened, with its pins, in the entry of the log that gave the lease.
    async fn open_session(&self, request: OpenSession) -> Result<Session, ControlError> {
        if let Some(point) = request.pins.iter().find(|point| !self.pins.contains(point)) {
            return Err(ControlError::NotLeased(format!("it does not pin point {point}")));
        }
        if self.is_open.swap(true, Ordering::Relaxed) {
            return Err(ControlError::NotLeased(String::from("its session was opened before")));
        }
        // A disk is not read for a vault that another cluster has taken over.
        if request.writes && !self.has_claim.load(Ordering::Relaxed) {
            self.check_claim().await?;
        }
        Ok(self.session)
    }

    async fn commit(&self, commit: Commit) -> Result<(), ControlError> {
        let harmed = self.harmed.get().map(Vec::as_slice).unwrap_or_default();
        let made = self.made(&commit, self.routed.as_ref(), harmed).await?;
        let said = (commit.counts, report(&commit));
        self.tell(Outcome::Point(Box::new(made)), said, commit.point).await
    }

    async fn has(&self, point: PointId) -> Result<bool, ControlError> {
        self.is_logged(point).await
    }

    async fn pins(&self) -> Vec<PointId> {
        self.pins.clone()
    }

    /// The log closes it with the end of the lease.
    async fn close_session(&self, _: SessionId) {}
}
