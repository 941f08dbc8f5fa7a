//! Adopts points that were in a vault before the cluster knew it. They come from a catalogue, or from a standalone home.

use std::collections::BTreeSet;

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_batch, cleaned};
use tresor_vocabulary::ids::{ItemId, PointId, SessionId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::command::{AdoptedPoint, ItemSpec};
use super::entry::Time;
use super::rows::{Item, Point};
use super::{ITEMS_MAX, State};

/// Builds an item for adopted points. It has no backups and no expiry until a user configures it.
fn item_of(found: &AdoptedPoint, vault: VaultId, version: u64, now: Time) -> Item {
    let name = cleaned(&found.item_name);
    let name = if name.is_empty() { found.item.to_string() } else { name };
    Item::new(ItemSpec::named(name, vault), version, now)
}

impl State {
    fn is_adoptable(&self, vault: VaultId, found: &AdoptedPoint) -> bool {
        // ◆ Do not take back a point that was given up, because its chunks may be disappearing.
        if self.points.contains(&found.point) || self.given_up.contains(&found.point) {
            return false;
        }
        // If the item id belongs to another vault, the point is a copy or a forgery. It is not adopted.
        self.items.get(&found.item).is_none_or(|item| item.spec.vault == vault)
    }

    /// Whether the session that wrote a point of this item is still open. Then the point is uncommitted, though its manifest is in the vault.
    ///
    /// ◆ Such a session commits the point itself, and the log may refuse that: damage may have been found in data that the point references.
    /// A rolled-back log reuses numbers, so an open session with the same number may be a different one, which backs up other items.
    pub fn may_commit(&self, session: SessionId, item: ItemId) -> bool {
        let open = self.sessions.get(&session);
        let job = open.and_then(|session| self.jobs.get(&session.job));
        job.is_some_and(|job| job.spec.work.items().contains(&item) || job.spec.work.site().is_some())
    }

    /// Drops points that are missing from a vault when it is taken over.
    ///
    /// ◆ They must not be restored or serve as parents, because their data may be gone. They are not marked as given up:
    /// one that reappears in the vault is complete, and is adopted again.
    pub(super) fn lose_points(&mut self, vault: VaultId, points: &[PointId]) -> Result<Reply, Refusal> {
        check_batch("points", points)?;
        self.readable_vault(vault)?;
        let mut changed = 0;
        for &id in points {
            let row = self.points.get(&id).filter(|row| self.vault_of(row) == Some(vault));
            // A job that pins the point runs under an earlier claim, and will be refused.
            let Some(item) = row.map(|row| row.item).filter(|_| !self.is_pinned_by_job(id)) else {
                continue;
            };
            self.drop_point(id);
            self.drop_item_if_empty(item);
            changed += 1;
        }
        if changed > 0 {
            self.catalogue_falls_behind(vault);
        }
        Ok(Reply::Changed(changed))
    }

    pub(super) fn adopt_points(&mut self, vault: VaultId, points: &[AdoptedPoint]) -> Result<Reply, Refusal> {
        check_batch("points", points)?;
        self.readable_vault(vault)?;
        let adoptable = || points.iter().filter(|found| self.is_adoptable(vault, found));
        let new_points: BTreeSet<_> = adoptable().map(|found| found.point).collect();
        let new_items: BTreeSet<_> = adoptable()
            .map(|found| found.item)
            .filter(|item| !self.items.contains(item))
            .collect();
        self.check_room_for_points(vault, new_points.len())?;
        if !new_items.is_empty() {
            Refusal::check_room("items", self.items.len() + new_items.len() - 1, ITEMS_MAX)?;
        }
        let now = self.clock.now;
        let mut adopted = 0;
        for found in points {
            if !self.is_adoptable(vault, found) {
                continue;
            }
            if !self.items.contains(&found.item) {
                self.set_item(found.item, item_of(found, vault, self.clock.applied, now));
                self.link_adopted_item(found, vault);
            }
            let row = Point {
                item: found.item,
                // These times come from another clock. Clamp them, or a point dated in the future would stay the newest.
                // A point that was soft-deleted long ago by that clock gets the full undelete period again.
                time: found.time.min(now),
                hidden: (found.hidden.is_some() || self.is_surplus_copy(found.point, found.item)).then_some(now),
                keep_until: found.keep_until,
                manifest: found.manifest,
                consistency: found.consistency,
                held: None,
                harmed: false,
            };
            self.enter_point(found.point, row);
            self.mark_adopted_point(found.point, found.item, found.time);
            adopted += 1;
        }
        if adopted > 0 {
            self.account_for_adopted(vault);
            self.restore_former_protections(vault);
            // ◆ No round has locked the objects of these points.
            if self.has_damage_tables() {
                self.demand_whole_round(vault, self.main_store(vault));
            }
            self.catalogue_falls_behind(vault);
            self.doubt_others(vault, "points were found that the cluster did not know");
            if holds(Rule::Taken) {
                self.void_cycle(vault);
            }
        }
        Ok(Reply::Changed(adopted))
    }
}
