//! The terms of points, branch points, and short points.

use std::collections::BTreeSet;

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_site::{Fork, PointTag, Record, Site};
use tresor_proto::stored_texts::Hold;
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_vocabulary::lineage::Lineage;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values::AuditAction;

use super::command::AdoptedPoint;
use super::entry::Time;
use super::{GIVEN_UP_MAX, State};

impl State {
    pub fn tag(&self, point: PointId) -> PointTag {
        self.tags.get(&point).copied().unwrap_or_default()
    }

    /// Orders an item's points across sites.
    pub fn rank(&self, point: PointId) -> Option<(u64, Time)> {
        Some((self.tag(point).lineage.term, self.points.get(&point)?.time))
    }

    /// ◆ Whether a point can be a default or a parent.
    pub fn is_current(&self, point: PointId) -> bool {
        self.points.get(&point).is_some_and(|row| row.hidden.is_none())
            && !(self.tags.contains(&point) && self.tag(point).is_branch)
    }

    /// The term of an item's next point. It never falls, even if the vault is taken over without its plan.
    pub fn term_of(&self, item: ItemId) -> u64 {
        let site = self.items.get(&item).and_then(|row| self.sites.get(&row.spec.vault));
        let newest = self.newest_point(item).map_or(0, |point| self.tag(point).lineage.term);
        site.map_or(0, Site::term).max(newest)
    }

    pub(super) fn change_tag(&mut self, point: PointId, change: impl FnOnce(&mut PointTag)) {
        let mut tag = self.tag(point);
        change(&mut tag);
        if tag != self.tag(point) {
            self.tags.insert(point, tag);
        }
    }

    /// ◆ Holds the points that a failover has passed over. Only they have the old site's last writes.
    pub(super) fn mark_branches(&mut self, record: &Record, item: ItemId) {
        let Some(forks) = record.forks.get(&item).filter(|_| holds(Rule::Branch)) else {
            return;
        };
        for point in self.points_of(item).collect::<Vec<_>>() {
            let rank = self.rank(point).unwrap_or_default();
            // Each log has its own time for a point. Manifests have whole seconds, so a tie counts as later.
            let follows = |fork: &Fork| rank.0 < fork.term && rank >= self.rank(fork.point).unwrap_or(fork.rank);
            if forks.iter().any(|fork| fork.point == point) {
                self.change_tag(point, |tag| tag.is_branch = false);
            } else if !self.tag(point).is_branch && forks.iter().any(follows) {
                self.mark_branch(point);
            }
        }
    }

    pub(super) fn mark_branch(&mut self, point: PointId) {
        self.change_tag(point, |tag| tag.is_branch = true);
        self.change_point(point, |row| {
            if row.held.as_deref().is_none_or(|why| Hold::of(why) == Hold::Failover) {
                row.held = Some(Hold::Branch.text().into());
            }
        });
    }

    /// A standby also follows the soft deletions of points that it knows.
    pub(super) fn adopt_tagged(
        &mut self,
        vault: VaultId,
        points: &[(AdoptedPoint, Lineage)],
    ) -> Result<Reply, Refusal> {
        let found: Vec<AdoptedPoint> = points.iter().map(|(found, _)| found.clone()).collect();
        let (reply, now) = (self.adopt_points(vault, &found)?, self.clock.now);
        for (found, lineage) in points {
            if self.points.get(&found.point).and_then(|row| self.vault_of(row)) == Some(vault) {
                self.change_tag(found.point, |tag| tag.lineage = *lineage);
                if self.is_standby(vault) {
                    self.change_point(found.point, |row| row.hidden = found.hidden.map(|_| now));
                }
            }
        }
        if let Some(record) = self.sites.get(&vault).map(|site| site.record.clone()) {
            for item in BTreeSet::from_iter(found.iter().map(|found| found.item)) {
                self.mark_branches(&record, item);
            }
        }
        Ok(reply)
    }

    /// Gives short points up at once, because a week of them would not fit into the state. They share one audit entry an hour.
    pub(super) fn expire_short(&mut self, vault: VaultId, site: &mut Site, points: &[PointId]) -> Result<(), Refusal> {
        self.lasting_vault(vault)?;
        self.check_expiry()?;
        for &id in points {
            let (tag, row) = (self.tag(id), self.points.get(&id));
            let is_free = row.is_some_and(|row| self.newest_point(row.item) != Some(id));
            if tag.lineage.is_short
                && is_free
                && !self.keeps_short(id, self.clock.now)
                && !self.is_pinned(id)
                && self.given_up.len() < GIVEN_UP_MAX
            {
                self.give_up(id);
                self.tags.insert(id, tag);
                site.expired.0 += 1;
            }
        }
        if self.clock.now.since(site.expired.1) >= 3600 * 1000 {
            let (count, _) = std::mem::replace(&mut site.expired, (0, self.clock.now));
            self.audit_site(vault, AuditAction::GiveUpShortPoints, &count.to_string());
        }
        Ok(())
    }
}
