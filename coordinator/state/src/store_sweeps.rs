//! Applies pack lists to the stores of a vault. Garbage collection deletes in the main store, and copy jobs delete in the others.
//!
//! ◆ When a list takes effect, only the main store has the moved data. The others get it through a backlog row, and delete nothing before.

use tresor_vocabulary::ids::{SessionId, VaultId};

use super::State;
use super::backlog::{BacklogRow, ObjectPlacement, lacks};
use super::stores::Store;
use super::sweeps::Sweep;

impl State {
    /// The entry at which the newest pack list took effect; 0: none.
    pub fn counted_list(&self, id: VaultId) -> u64 {
        let list = self.sweeps.get(&id).and_then(|row| row.list.as_ref());
        list.map_or(0, |list| list.counted)
    }

    /// The newest pack list that a vault's only store has deleted by; 0: unknown.
    pub(super) fn swept_list(&self, id: VaultId) -> u64 {
        match self.sweeps.get(&id).is_some_and(deletes) {
            true => 0,
            false => self.counted_list(id),
        }
    }

    /// Whether the main store lacks data from before the newest pack list took effect. ◆ Then nothing is deleted there.
    pub fn main_lacks(&self, id: VaultId) -> bool {
        let main = self.stores.get(&id).map(|row| row.main);
        let lacks_from = main.and_then(|main| self.lacks_from(id, main));
        lacks_from.is_some_and(|entry| entry <= self.counted_list(id))
    }

    /// Whether a replica that takes data has not yet deleted by the newest pack list.
    #[doc(hidden)]
    pub fn has_lagging_replica(&self, id: VaultId) -> bool {
        self.stores.get(&id).is_some_and(|row| {
            row.taking()
                .any(|(number, store)| number != row.main && store.swept < self.counted_list(id))
        })
    }

    /// Whether a session opened under a former main store. Its reports describe that store.
    pub fn is_of_former_main(&self, id: VaultId, session: SessionId) -> bool {
        self.stores.get(&id).is_some_and(|row| session.0 < row.main_since)
    }

    /// Adds a backlog row that brings a new pack list's moved data to the other stores. It replaces the rows of earlier lists.
    pub(super) fn owe_list(&mut self, vault: VaultId) {
        let Some(main) = self.stores.get(&vault).map(|row| row.main) else {
            return;
        };
        let rows = self.owed.range((vault, 0)..=(vault, u64::MAX));
        let lists = rows.filter(|(_, row)| row.is_list).map(|((_, index), _)| *index);
        for index in lists.collect::<Vec<u64>>() {
            self.drop_owed(vault, index);
        }
        // ◆ A store that skipped a pack because of an earlier list needs that list's moved data, which this row now brings.
        let index = self.clock.applied;
        self.stores.change(&vault, |row| {
            let waiting = row.stores.values_mut().filter(|store| store.passed > store.level);
            waiting.for_each(|store| store.passed = index);
        });
        let row = self.bare_row(vault, vec![main]);
        self.enter_owed(vault, index, BacklogRow { is_list: true, ..row });
    }

    /// A backlog row without packs and points.
    pub(super) fn bare_row(&self, vault: VaultId, whole_in: Vec<u16>) -> BacklogRow {
        BacklogRow {
            at: self.clock.now,
            cluster: self.cluster_in(vault),
            session: SessionId::default(),
            points: Vec::new(),
            placed: ObjectPlacement {
                whole_in,
                ..ObjectPlacement::default()
            },
            bytes: 0,
            is_list: false,
        }
    }

    /// Queues the newest list's moved data for a former main store that has not deleted by that list yet.
    pub(super) fn owe_list_to(&mut self, id: VaultId, number: u16) {
        let counted = self.counted_list(id);
        let Some(row) = self.stores.get(&id) else { return };
        let Some(store) = row.stores.get(&number).filter(|store| store.takes()) else {
            return;
        };
        if store.swept >= counted || row.behind_list == counted {
            return;
        }
        let list = self.owed.get(&(id, counted));
        let others = row.taking().filter(|(other, _)| *other != number);
        let has_it = |other: &(u16, &Store)| list.is_none_or(|list| !lacks(*other, (counted, list)));
        let whole_in = others.filter(has_it).map(|(other, _)| other).collect();
        let list = BacklogRow {
            is_list: true,
            ..self.bare_row(id, whole_in)
        };
        self.change_store(id, number, |store| {
            store.level = store.level.min(counted - 1);
            store.done = store.done.min(counted - 1);
        });
        self.drop_owed(id, counted);
        self.enter_owed(id, counted, list);
    }

    /// Records that the main store has deleted by the newest list. That removed the data of points purged before the entry `gone`.
    pub(super) fn note_swept(&mut self, id: VaultId, gone: u64) {
        let counted = self.counted_list(id);
        self.stores.change(&id, |row| {
            if let Some(main) = row.stores.get_mut(&row.main) {
                main.swept = counted;
            }
            row.cleaned = (counted, gone);
        });
        self.note_cleaned(id);
    }

    /// Records a purge in the audit trail once no store has the data any more.
    pub(super) fn note_cleaned(&mut self, id: VaultId) {
        let Some(row) = self.stores.get(&id) else { return };
        let (list, gone) = row.cleaned;
        // ◆ A store may have skipped that list, and a newer one may hold its packs back. That one's deletion decides then.
        let is_outdated = self.has_damage_tables() && list != self.counted_list(id);
        let mut staying = row.stores.values().filter(|store| store.stays());
        if gone > 0 && !is_outdated && staying.all(|store| store.swept >= list) {
            self.drop_forgotten(id, gone);
        }
    }

    /// Whether the newest pack list's moved data may be lost. ◆ Then nothing is deleted by that list.
    pub fn keeps_all(&self, id: VaultId) -> bool {
        let behind = self.stores.get(&id).map_or(0, |row| row.behind_list);
        behind != 0 && behind == self.counted_list(id)
    }

    /// ◆ Records that the newest pack list's moved data may be lost. Nothing more is deleted by that list, and the next run moves the data again.
    ///
    /// Other stores may have skipped or deleted packs because of this list, so they resync with the main store. If the main store skipped
    /// packs itself, its copy job looks for them in the others.
    pub(super) fn lose_list(&mut self, id: VaultId) {
        let list = self.counted_list(id);
        if list == 0 || self.keeps_all(id) {
            return;
        }
        self.drop_owed(id, list);
        self.stores.change(&id, |row| {
            row.behind_list = list;
            let main = row.stores.get_mut(&row.main);
            if let Some(main) = main.filter(|main| main.passed > main.level) {
                (main.done, main.passed) = (main.level, 0);
            }
        });
        if self.sweeps.get(&id).is_some_and(deletes) {
            self.drop_cycle(id);
        }
        self.doubt_others(id, "it may lack packs that are needed again");
    }
}

/// Whether a run is in its delete step.
fn deletes(row: &Sweep) -> bool {
    row.cycle.as_ref().is_some_and(|cycle| cycle.has_counted)
}
