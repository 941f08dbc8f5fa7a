//! Finds points whose dates may be wrong because the log's clock was, and corrects them.
//!
//! A point has the date that its worker reports, clamped to the time of its attempt by the log's clock ([`super::leases`]). That clock stood still
//! after an unconfirmed step. It was also wrong after a home's command whose clock was ahead. Points from such times have a wrong date
//! here and the right one in their manifests. A worker reads those manifests when it writes the vault's next catalogue, and reports them.
//!
//! The clock events show when the clock was untrusted, and when a vault's dates were last compared. So each manifest is read
//! about once, and none is read if the cluster never had such a step.

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::check_batch;
use tresor_vocabulary::ids::{Epoch, ItemId, PointId, VaultId};
use tresor_vocabulary::values::AuditAction;

use super::State;
use super::clock::WRITTEN;
use super::clock_events::ClockEventKind;
use super::command::Command;
use super::entry::Time;
use super::indexes::Change;
use super::rows::{JobState, VaultState};
use crate::work::BackupJob;

/// How much older a point's date may be than its manifest's, in milliseconds, because workers have their own clocks.
const FAR_MS: i64 = 3600 * 1000;

impl State {
    /// The note to propose after reading all manifests that [`Self::undated`] asked for.
    pub fn dates_compared(vault: VaultId) -> Command {
        Command::audit_note(AuditAction::CompareDates, format!("vault {vault}"))
    }

    /// The periods of untrusted clock since a vault's dates were last compared (the last may be open), and whether the clock went back since.
    fn doubted_since_compared(&self, vault: VaultId) -> (Vec<(Time, Time)>, bool) {
        let (mut spans, mut since, mut went_back) = (Vec::new(), None, false);
        for event in self.clock_events() {
            match event.kind {
                ClockEventKind::Stopped => since = since.or(Some(event.time)),
                ClockEventKind::Confirmed | ClockEventKind::Believed => {
                    spans.extend(since.take().map(|since| (since, event.time)));
                }
                ClockEventKind::TurnedBack => went_back = true,
                ClockEventKind::Compared(compared) if compared == vault => {
                    spans.clear();
                    since = since.map(|_| event.time);
                    went_back = false;
                }
                ClockEventKind::Compared(_) | ClockEventKind::Rested | ClockEventKind::Refounded => {}
            }
        }
        spans.extend(since.map(|since| (since, Time(i64::MAX))));
        (spans, went_back)
    }

    /// The points of a vault whose dates have to be compared with their manifests, the oldest first.
    ///
    /// Points dated after now were made before the log's clock went back. They are compared then, and again when the clock is trusted.
    /// Scans all clock events and every item of the vault.
    pub fn undated(&self, vault: VaultId) -> Vec<PointId> {
        let now = self.now();
        let (spans, went_back) = self.doubted_since_compared(vault);
        let takes_later = went_back || !self.marks().clock_is_doubted();
        let from = spans.iter().map(|(from, _)| *from).min().unwrap_or(Time(i64::MAX));
        let is_doubtful = |at: Time| match at > now {
            true => takes_later,
            false => spans.iter().any(|(from, to)| (*from..=*to).contains(&at)),
        };
        let mut undated = Vec::new();
        let items = (vault, ItemId([0; 16]))..=(vault, ItemId([255; 16]));
        for (_, item) in self.views.all_items_of.range(items) {
            let times = self
                .points_of(*item)
                .filter_map(|id| Some((self.points().get(&id)?.time, id)));
            // The newest first.
            let new = times.take_while(|(at, _)| *at > now || *at >= from);
            undated.extend(new.filter(|(at, _)| is_doubtful(*at)));
        }
        undated.sort_unstable();
        undated.into_iter().map(|(_, id)| id).collect()
    }

    /// Vaults that can be read, and have points whose dates are to be compared.
    pub fn undated_vaults(&self) -> Vec<VaultId> {
        let ready = self.vaults().iter();
        let ready = ready.filter(|(_, vault)| matches!(vault.state, VaultState::Ready(_)));
        ready
            .map(|(id, _)| *id)
            .filter(|id| !self.undated(*id).is_empty())
            .collect()
    }

    /// Whether a readable vault has a point from before this time with a date to compare.
    pub fn has_undated_before(&self, time: Time) -> bool {
        let vaults = self.undated_vaults().into_iter();
        let mut undated = vaults.flat_map(|vault| self.undated(vault));
        undated.any(|id| self.points().get(&id).is_some_and(|point| point.time < time))
    }

    /// An item's points in commit order, as far as the job history reaches. A group job does not name its points, so their notes give the lease.
    /// Scans every job, and is called only after the log's clock went back.
    pub(super) fn made_of(&self, item: ItemId) -> Vec<PointId> {
        let made = self
            .jobs
            .values()
            .filter_map(|job| match (job.spec.work.backup(), job.state) {
                (Some(BackupJob { item: of, .. }), JobState::Done { point }) if *of == item => {
                    Some((job.attempts.last()?.epoch, point?))
                }
                _ => None,
            });
        let with_others = self.points_of(item).filter_map(|point| {
            let lease = self.notes.get(&point)?.lease;
            (lease != Epoch::default()).then_some((lease, point))
        });
        let mut made: Vec<_> = made.chain(with_others).collect();
        made.sort_unstable();
        made.into_iter().map(|(_, point)| point).collect()
    }

    /// The corrected dates of a vault's points. `found` has the manifests' dates. Points that keep their date are omitted.
    ///
    /// ◆ An item's points keep their order, so that a worker whose clock is ahead does not make its point the newest. If a manifest is dated after
    /// now, either it or the current clock is wrong. So its point is redated only when the clock is trusted: to just before the next point.
    pub fn dates_of(&self, vault: VaultId, found: &[(PointId, Time)]) -> Vec<(PointId, Time)> {
        let now = self.now();
        let is_believed = !self.marks().clock_is_doubted();
        let made: BTreeMap<PointId, Time> = found.iter().copied().collect();
        let undated: BTreeSet<PointId> = self.undated(vault).into_iter().collect();
        let rows = made.keys().filter_map(|id| self.points().get(id));
        let rows = rows.filter(|row| self.vault_of(row) == Some(vault));
        let items: BTreeSet<ItemId> = rows.map(|row| row.item).collect();
        let mut dates = BTreeMap::new();
        for item in items {
            let mut next = now;
            let mut ahead = Vec::new();
            for id in self.points_of(item) {
                let Some(at) = self.points().get(&id).map(|row| row.time) else {
                    continue;
                };
                let made = made.get(&id).copied();
                let fits = made.filter(|made| (WRITTEN..=next).contains(made));
                match fits.filter(|made| at > now || made.since(at) > FAR_MS) {
                    Some(made) => {
                        dates.insert(id, made);
                        next = made;
                    }
                    None if at > now => ahead.extend(made.map(|_| id)),
                    // A suspect date whose manifest is unreadable must not constrain the other dates.
                    None if made.is_some() || !undated.contains(&id) => next = next.min(at),
                    None => {}
                }
            }
            if is_believed && !ahead.is_empty() {
                self.date_before_next(item, &ahead, &mut dates);
            }
        }
        dates.into_iter().collect()
    }

    /// Moves each point that is dated after now to just before the point that was made next.
    fn date_before_next(&self, item: ItemId, ahead: &[PointId], dates: &mut BTreeMap<PointId, Time>) {
        let mut next = self.now();
        for id in self.made_of(item).into_iter().rev() {
            if ahead.contains(&id) {
                next = next.plus(-1);
                dates.insert(id, next);
            } else if let Some(row) = self.points().get(&id) {
                next = next.min(dates.get(&id).copied().unwrap_or(row.time));
            }
        }
    }

    /// The former owner's dates for the items whose manifests contradict its catalogue.
    ///
    /// ◆ Adopted points have the dates of their workers' clocks. If one clock was wrong, retention would remove the later points first.
    /// All listed points of such an item change together, so that it does not mix two clocks. Other items keep their dates, because
    /// the former owner's clock may have stood still.
    pub fn dates_by_catalogue(&self, vault: VaultId, former: &State) -> Vec<(PointId, Time)> {
        if former.marks().clock_is_doubted() {
            return Vec::new();
        }
        let mut dates = Vec::new();
        for item in self.items_of(vault) {
            let points = Vec::from_iter(self.points_of(item));
            let listed = points.iter().filter_map(|id| Some((*id, former.points.get(id)?.time)));
            let listed = Vec::from_iter(listed);
            let is_ahead = |id: &PointId| self.points.get(id).is_some_and(|row| row.time > former.now());
            let is_newest_first = listed.is_sorted_by(|(_, first), (_, second)| first >= second);
            // No catalogue lists short points. They would keep their dates, and lose their place among the corrected ones.
            let is_left_out = |id: &PointId| self.tag(*id).lineage.is_short && !former.points.contains(id);
            if (!is_newest_first || listed.iter().any(|(id, _)| is_ahead(id))) && !points.iter().any(is_left_out) {
                // The points that follow the catalogue must stay the newest, even if their worker's clock was behind.
                let mut latest = listed.iter().map(|(_, time)| *time).max().unwrap_or_default();
                let unlisted = points.iter().take_while(|id| !former.points.contains(id)).count();
                for id in points[..unlisted].iter().rev() {
                    latest = latest.plus(1).max(self.points.get(id).map_or(latest, |row| row.time));
                    dates.push((*id, latest));
                }
                dates.extend(listed);
            }
        }
        dates
    }

    /// Sets the dates of points, clamped to now.
    pub(super) fn date_points(&mut self, points: &[(PointId, Time)]) -> Result<Reply, Refusal> {
        check_batch("points", points)?;
        let now = self.clock.now;
        let mut changed = 0;
        for (id, date) in points {
            let date = (*date).min(now);
            let Some(mut point) = self.points.get(id).filter(|point| point.time != date).cloned() else {
                continue;
            };
            let vault = self.vault_of(&point);
            self.views.note_point(Change::Goes, *id, &point, vault);
            point.time = date;
            self.enter_point(*id, point);
            if let Some(vault) = vault {
                self.catalogue_falls_behind(vault);
            }
            changed += 1;
        }
        Ok(Reply::Changed(changed))
    }
}
