//! Asks the cluster what it claims, and has the oracle test these claims.

use tresor_proto::v1;
use tresor_vocabulary::values::ItemState;

use super::setup::SECOND;
use super::{Operator, ask};
use crate::guests::ITEMS;
use crate::oracle::MAIN;
use crate::oracle::restore::Reading;
use crate::verdict::Failure;
use crate::world::system::now_ms;

impl Operator<'_> {
    /// Has the oracle check the points. While no coordinator answers, it cannot know which points are kept.
    pub(super) fn check(&mut self) -> Result<bool, Failure> {
        let moved_before = self.moved_items();
        let Ok(listed) = ask!(self, list_points, ListPointsRequest { page_size: 1000 }) else {
            return Ok(false);
        };
        // The list must not show an item in the middle of its move.
        let Some(moved) = moved_before.filter(|before| self.moved_items().as_ref() == Some(before)) else {
            return Ok(false);
        };
        self.oracle.note_listing(&listed.points);
        let is_undone = std::mem::take(&mut self.has_just_recovered);
        for (item, target) in moved {
            let copied = self.oracle.note_move(item, target);
            // A recovery undoes the moves that followed the cluster backup. It copies nothing, and held points stay where they are.
            if !is_undone {
                copied?;
            }
        }
        self.oracle.check_points().inspect_err(|_| self.print_points())?;
        if let Err(dropped) = self.oracle.check_listing()
            && !self.awaits_resync
            && !self.admits_missing_points()
        {
            self.print_points();
            return Err(dropped);
        }
        self.oracle.check_publications()?;
        if self.is_idle && (self.oracle.vaults[MAIN].urls.len() > 1 || self.story.has_versioned_stores) {
            self.check_stores(&listed.points)?;
        }
        Ok(true)
    }

    /// After a take-over, a store may deny a point. The cluster then says so, and deletes nothing until it has found the point.
    fn admits_missing_points(&mut self) -> bool {
        self.vault().is_none_or(|vault| !vault.unaccounted.is_empty())
    }

    /// The items that have another vault than the oracle knows, each with that vault.
    fn moved_items(&mut self) -> Option<Vec<(&'static str, &'static str)>> {
        let mut moved = Vec::new();
        for item in ITEMS.into_iter().filter(|_| self.story.has_second_vault) {
            let other = self.other_vault(item);
            moved.extend(self.protected_item(item, other).ok()?.map(|_| (item, other)));
        }
        Some(moved)
    }

    /// The vault to which an item can move.
    pub(super) fn other_vault(&self, item: &str) -> &'static str {
        if self.oracle.homes[item] == MAIN { SECOND } else { MAIN }
    }

    /// Tests in which stores the points are said to be complete, and immutable.
    fn check_stores(&mut self, points: &[v1::Point]) -> Result<(), Failure> {
        let Some(vault) = self.vault() else { return Ok(()) };
        for point in points.iter().filter(|point| point.vault == MAIN && !point.harmed) {
            let id = point.id.parse().unwrap();
            for store in vault
                .stores
                .iter()
                .filter(|store| point.whole_in.contains(&store.number))
            {
                self.oracle.check_replica(id, &store.url)?;
            }
            for locks in &vault.locks {
                if let Some(until) = point.immutable_until.get(&locks.store) {
                    self.oracle.check_lock(id, &locks.url, until.parse().unwrap())?;
                }
            }
        }
        Ok(())
    }

    /// The protected item in the vault that the oracle knows.
    pub(super) fn item(&mut self, name: &str) -> Option<v1::Item> {
        self.protected_item(name, self.oracle.homes[name]).ok()?
    }

    /// A vault may have further items of this name, with the points that moves have left.
    fn protected_item(&mut self, name: &str, vault: &str) -> Result<Option<v1::Item>, Box<tonic::Status>> {
        let vault = vault.into();
        let items = match ask!(self, list_items, ListItemsRequest { page_size: 100, vault }) {
            Ok(listed) => listed.items,
            Err(status) if status.code() == tonic::Code::NotFound => Vec::new(),
            Err(status) => return Err(status),
        };
        let is_meant = |item: &v1::Item| item.protected && item.spec.as_ref().is_some_and(|spec| spec.name == name);
        Ok(items.into_iter().find(is_meant))
    }

    /// Has the oracle restore the newest point of each item that is called safe. `only` narrows that to one point.
    pub(super) fn check_safe_items(&mut self, only: Option<&str>) -> Result<(), Failure> {
        for name in ITEMS {
            self.check_safe_item(name, only, Reading::Lenient)?;
        }
        Ok(())
    }

    /// An item must not be safe if the damage that jobs have met destroys its newest point.
    pub(super) fn check_items_with_known_damage(&mut self) -> Result<(), Failure> {
        for name in ITEMS {
            if self.oracle.has_excused_point(name) {
                self.check_safe_item(name, None, Reading::WithoutUnknownDamage { at_ms: now_ms() })?;
            }
        }
        Ok(())
    }

    fn check_safe_item(&mut self, name: &str, only: Option<&str>, reading: Reading) -> Result<(), Failure> {
        let Some(item) = self.item(name) else { return Ok(()) };
        let is_meant = only.is_none_or(|point| point == item.newest_point);
        if is_meant && item.state() == Some(ItemState::Ok) && self.check()? {
            self.oracle.check_safe(item.newest_point.parse().unwrap(), reading)?;
        }
        Ok(())
    }
}
