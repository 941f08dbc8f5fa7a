//! Applies the ransomware signal in the entry that commits a point.

pub use tresor_coordinator_base::signal::*;
use tresor_vocabulary::ids::{ItemId, PointId};

use super::State;
use super::audit::{AuditDescription, point_name};
use super::entry::Actor;
use super::reply::{Refusal, Reply};
use super::site::FAILOVER_HOLD;

impl State {
    pub fn suspect(&self, item: ItemId) -> Option<&Suspect> {
        self.signals.get(&item)?.suspect.as_ref()
    }

    pub fn suspects(&self) -> impl Iterator<Item = (ItemId, &Suspect)> {
        self.signals
            .iter()
            .filter_map(|(item, signal)| Some((*item, signal.suspect.as_ref()?)))
    }

    /// Whether a short point outlives its plan's `keep`: it is held or locked, or the signal keeps it or measures from it.
    pub fn keeps_short(&self, point: PointId, now: super::entry::Time) -> bool {
        self.points.get(&point).is_some_and(|row| {
            let start = self.signals.get(&row.item).and_then(|signal| Some(signal.open?.0));
            row.held.is_some() || row.keep_until > Some(now) || start == Some(row.time)
        })
    }

    pub(super) fn is_last_clean(&self, point: PointId) -> bool {
        self.points
            .get(&point)
            .and_then(|row| self.suspect(row.item))
            .is_some_and(|suspect| suspect.clean == point)
    }

    /// ◆ The hold comes with the commit, so retention never sees the new point without it.
    pub(super) fn observe(&mut self, point: PointId, sample: Sample) -> Option<()> {
        let (item, now) = (self.points.get(&point)?.item, self.clock.now);
        let mut signal = self.signals.get(&item).cloned().unwrap_or_default();
        let others = || {
            let current = self
                .points_of(item)
                .filter(|other| *other != point && self.is_current(*other));
            current.filter_map(|other| Some((other, self.points.get(&other).filter(|row| !row.harmed)?.time)))
        };
        let clean = others()
            .find(|(_, time)| signal.open.is_none_or(|(since, _)| *time <= since))
            .or_else(|| others().next_back())?;
        match signal.observe(sample, self.tag(point).lineage.is_short, clean, now) {
            Verdict::Usual => {}
            Verdict::Keep => self.change_point(clean.0, |row| {
                row.keep_until = row.keep_until.max(Some(now.plus(KEEP_MS)));
            }),
            Verdict::Suspect => {
                self.change_point(clean.0, |row| {
                    row.held = row
                        .held
                        .take()
                        .filter(|why| **why != *FAILOVER_HOLD)
                        .or_else(|| Some(CLEAN_HOLD.into()));
                });
                self.remember(
                    AuditDescription::new("hold last clean point", &point_name(self, clean.0)),
                    &Actor::Cluster,
                    &Reply::Done,
                );
            }
        }
        self.signals.insert(item, signal);
        Some(())
    }

    pub(super) fn accept_item(&mut self, item: ItemId, clean: PointId) -> Result<Reply, Refusal> {
        self.suspect(item)
            .filter(|suspect| suspect.clean == clean)
            .ok_or_else(|| Refusal::held("the item has no suspect change"))?;
        self.signals.change(&item, |signal| _ = signal.accept());
        self.change_point(clean, |row| _ = row.held.take_if(|why| **why == *CLEAN_HOLD));
        Ok(Reply::Done)
    }
}
