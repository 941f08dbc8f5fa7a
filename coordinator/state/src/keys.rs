//! Tracks which stores of a vault have its newest keys.
//!
//! A key change adds a backlog row ([`BacklogRow`]) without packs and points. ◆ A store's level says nothing about keys: a resynced store gets its level
//! from the log, and may still open with revoked keys. So each row stays until all stores have these keys, including drained ones.

use tresor_coordinator_base::reply::Refusal;
use tresor_vocabulary::ids::{SessionId, VaultId};

use super::State;
use super::backlog::{BacklogRow, ObjectPlacement};
use super::entry::Time;

impl State {
    /// Records a key change. `placed` names the stores with the new keys. Older workers omit it, and update only the main store.
    pub(super) fn owe_keys(&mut self, vault: VaultId, placed: Option<&ObjectPlacement>) {
        let Some(main) = self.stores.get(&vault).map(|row| row.main) else {
            return;
        };
        let there = placed.map_or_else(|| vec![main], |placed| placed.whole_in.clone());
        // A store accepts new keys only if it has the previous ones. So these stores lack no earlier change.
        let earlier = self.views.keys_owed.get(&vault).cloned().unwrap_or_default();
        for number in &there {
            self.have_keys(vault, *number, earlier.iter().copied());
        }
        let row = self.bare_row(vault, there);
        self.enter_owed(vault, self.clock.applied, row);
    }

    /// ◆ Refuses a change of keys that only a removed store has got. The revoked key would still open the others.
    pub(super) fn check_keys_placed(
        &self,
        (vault, session): (VaultId, SessionId),
        placed: Option<&ObjectPlacement>,
    ) -> Result<(), Refusal> {
        let is_removed = |number: &u16| !self.store(vault, *number).is_ok_and(|(_, store)| store.stays());
        let is_lost = match placed {
            Some(placed) => !placed.whole_in.is_empty() && placed.whole_in.iter().all(is_removed),
            None => self.is_of_former_main(vault, session),
        };
        match is_lost && self.has_damage_tables() && self.stores.contains(&vault) {
            true => Err(Refusal::held(
                "the store that has the new keys was removed or replaced meanwhile",
            )),
            false => Ok(()),
        }
    }

    /// Records that a copy job gave a store the keys that the job knew when it opened the vault.
    ///
    /// ◆ `read` lists the stores whose keys the job saw then. If none has the changed keys, the job copied stale ones, and the row stays.
    pub(super) fn note_keyed(&mut self, (vault, number): (VaultId, u16), session: SessionId, read: &[u16]) {
        let changes = self.views.keys_owed.get(&vault).into_iter().flatten();
        let changes = changes.copied().filter(|index| *index < session.0);
        let is_known = |index: &u64| {
            let row = self.owed.get(&(vault, *index));
            row.is_some_and(|row| row.placed.whole_in.iter().any(|store| read.contains(store)))
        };
        let known: Vec<u64> = changes.filter(is_known).collect();
        self.have_keys(vault, number, known.into_iter());
    }

    /// Notes that a store has the keys of these changes.
    fn have_keys(&mut self, vault: VaultId, number: u16, changes: impl Iterator<Item = u64>) {
        for index in changes {
            self.owed.change(&(vault, index), |row| {
                if !row.placed.whole_in.contains(&number) {
                    row.placed.whole_in.push(number);
                }
            });
            self.drop_settled(vault, index..=index);
        }
    }

    /// Whether some store with these changed keys is believed to be reachable.
    fn can_read(&self, vault: VaultId, row: &BacklogRow) -> bool {
        let Some(stores) = self.stores.get(&vault) else {
            return false;
        };
        let mut there = row
            .placed
            .whole_in
            .iter()
            .filter_map(|number| stores.stores.get(number));
        there.any(|store| store.stays() && store.away.is_none())
    }

    /// The changed keys that a store lacks, the oldest first. A new store lacks none: nothing opens it before it gets keys.
    fn keys_owed_to(&self, vault: VaultId, number: u16) -> impl Iterator<Item = &BacklogRow> {
        let store = self.stores.get(&vault).and_then(|row| row.stores.get(&number));
        let has_keys = store.is_some_and(|store| store.stays() && store.heard.is_some());
        let changes = self.views.keys_owed.get(&vault).filter(|_| has_keys);
        let rows = changes.into_iter().flatten();
        let rows = rows.filter_map(move |index| self.owed.get(&(vault, *index)));
        rows.filter(move |row| !row.placed.whole_in.contains(&number))
    }

    /// Since when a store lacks the newest keys, if it does. Until it gets them, it opens only with the old keys.
    pub fn old_keys_since(&self, vault: VaultId, number: u16) -> Option<Time> {
        self.keys_owed_to(vault, number).next().map(|row| row.at)
    }

    /// Whether a copy job can bring a store keys that it lacks.
    pub fn awaits_keys(&self, vault: VaultId, number: u16) -> bool {
        self.keys_owed_to(vault, number).any(|row| self.can_read(vault, row))
    }
}
