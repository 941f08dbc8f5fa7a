//! Commits a backup copy with the properties of its origin.

use tresor_coordinator_base::reply::Refusal;
use tresor_proto::stored_texts::Hold;
use tresor_vocabulary::ids::{Epoch, ItemId, PointId, VaultId};

use super::{Origin, ids};
use crate::State;
use crate::command::{CommittedPoint, PointNote};
use crate::work::{BackupCopyJob, CopyPurpose};

impl State {
    pub(crate) fn commit_copy(
        &mut self,
        vault: VaultId,
        job: &BackupCopyJob,
        made: &CommittedPoint,
    ) -> Result<(), Refusal> {
        let origin = self.points.known("point", &job.point)?.clone();
        let twins = ids::twins(ids::copy_point(job.point, job.item, 0));
        if !twins.contains(&made.point) {
            return Err(Refusal::invalid("point", "is not the id of this copy"));
        }
        if self.points_of(job.item).next().is_none() {
            // The vault's next owner must know that this is a copy item.
            self.publish_protections(vault);
        }
        // A twin is damaged, or garbage collection has adopted it from a killed attempt.
        let twins = self.points.range(twins).filter(|(_, row)| row.item == job.item);
        let mut keep_until = origin.keep_until.max(job.keep_until);
        for (twin, kept_until) in Vec::from_iter(twins.map(|(id, row)| (*id, row.keep_until))) {
            keep_until = keep_until.max(kept_until);
            self.hide_if_free(twin);
        }

        // ◆ The copy has the time of its origin. With the time of the attempt, a copied history would fall into one period and expire.
        let copy = CommittedPoint {
            time: origin.time,
            consistency: origin.consistency,
            ..made.clone()
        };
        self.commit_point(job.item, keep_until, origin.time, &copy);
        let is_verified = job.purpose == CopyPurpose::Move;
        self.origins.insert(
            made.point,
            Origin {
                point: job.point,
                is_verified,
            },
        );
        if let Some(note) = self.notes.get(&job.point).cloned() {
            self.notes.insert(
                made.point,
                PointNote {
                    lease: Epoch::default(),
                    ..note
                },
            );
        }
        // ◆ Under the two-person rule, copies of junk backups must not displace scheduled ones.
        if self.is_manual(job.point) || job.purpose == CopyPurpose::Manual && !self.approvals.is_empty() {
            self.manual.insert(made.point, ());
        }
        self.mark_copied_point(job.point, made.point);
        self.copy_suspect_mark(job.source, job.item, vault);
        Ok(())
    }

    /// Soft-deletes a point, unless it is held or locked.
    pub(super) fn hide_if_free(&mut self, point: PointId) {
        _ = self.hide_points(&[point], false);
    }

    /// ◆ Marks the copies that are newer than the source's last clean point, and holds the newest copy before them.
    pub(super) fn copy_suspect_mark(&mut self, source: ItemId, copy_item: ItemId, vault: VaultId) {
        let Some(mut signal) = self.signals.get(&source).cloned() else {
            return;
        };
        let Some(suspect) = &mut signal.suspect else { return };
        let clean_time = self.points.get(&suspect.clean).map(|row| row.time);
        let is_clean = |id: &PointId| {
            self.is_current(*id)
                && self
                    .points
                    .get(id)
                    .is_some_and(|row| !row.harmed && Some(row.time) <= clean_time)
        };
        // Without a clean point, all points of an item count as suspect.
        suspect.clean = self.points_of(copy_item).find(is_clean).unwrap_or(PointId([0; 16]));
        self.change_point(suspect.clean, |row| {
            row.held.get_or_insert_with(|| Hold::LastClean.text().into());
        });
        self.signals.insert(copy_item, signal);
        self.publish_protections(vault);
    }

    /// Whether a soft-deleted copy was made again. The ids of both begin alike, so a prefix means the new one.
    #[doc(hidden)]
    pub fn is_replaced_copy(&self, id: PointId) -> bool {
        self.points
            .get(&id)
            .is_some_and(|row| row.hidden.is_some() && self.is_surplus_copy(id, row.item))
    }

    /// Whether a manifest comes from a killed attempt, and another attempt has committed the same copy.
    pub(crate) fn is_surplus_copy(&self, point: PointId, item: ItemId) -> bool {
        let mut committed = self
            .origins
            .range(ids::twins(point))
            .filter_map(|(id, _)| self.points.get(id));
        committed.any(|row| row.item == item && row.hidden.is_none() && !row.harmed)
    }
}
