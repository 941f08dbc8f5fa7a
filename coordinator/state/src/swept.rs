//! How the stores of a vault follow lists of packs. The main store is swept by cycles, and the others by copy jobs.
//!
//! ◆ What a cycle moved is in the main store alone when its list counts. The others get it by a row, and delete nothing before.

use tresor_vocabulary::ids::{SessionId, VaultId};

use super::State;
use super::backlog::{Owed, Placed, lacks};
use super::stores::Store;
use super::sweeps::Sweep;

impl State {
    /// The entry by which the newest list of packs counted; 0: there is none.
    pub fn counted_list(&self, id: VaultId) -> u64 {
        let list = self.sweeps.get(&id).and_then(|row| row.list.as_ref());
        list.map_or(0, |list| list.counted)
    }

    /// The newest list by which the only store of a vault has deleted; 0: nobody knows.
    pub(super) fn swept_list(&self, id: VaultId) -> u64 {
        match self.sweeps.get(&id).is_some_and(deletes) {
            true => 0,
            false => self.counted_list(id),
        }
    }

    /// Whether the main store lacks something that came before the newest list counted. ◆ Then nothing is deleted there.
    pub fn main_lacks(&self, id: VaultId) -> bool {
        let main = self.stores.get(&id).map(|row| row.main);
        let lacks_from = main.and_then(|main| self.lacks_from(id, main));
        lacks_from.is_some_and(|entry| entry <= self.counted_list(id))
    }

    /// Whether a session opened when another store was the main one. What it says is of that one.
    pub fn is_of_former_main(&self, id: VaultId, session: SessionId) -> bool {
        self.stores.get(&id).is_some_and(|row| session.0 < row.main_since)
    }

    /// A list of packs counts. The main store has what was moved. The others get it by this row, which also stands for those of earlier lists.
    pub(super) fn owe_list(&mut self, vault: VaultId) {
        let Some(main) = self.stores.get(&vault).map(|row| row.main) else {
            return;
        };
        let rows = self.owed.range((vault, 0)..=(vault, u64::MAX));
        let lists = rows.filter(|(_, row)| row.is_list).map(|((_, index), _)| *index);
        for index in lists.collect::<Vec<u64>>() {
            self.drop_owed(vault, index);
        }
        // ◆ A store that passed over a pack because of an earlier list needs what that one moved, and gets it with this row now.
        let index = self.clock.applied;
        self.stores.change(&vault, |row| {
            let waiting = row.stores.values_mut().filter(|store| store.passed > store.level);
            waiting.for_each(|store| store.passed = index);
        });
        let row = self.bare_row(vault, vec![main]);
        self.enter_owed(vault, index, Owed { is_list: true, ..row });
    }

    /// A row without packs and points.
    pub(super) fn bare_row(&self, vault: VaultId, whole_in: Vec<u16>) -> Owed {
        Owed {
            at: self.clock.now,
            cluster: self.cluster_in(vault),
            session: SessionId::default(),
            points: Vec::new(),
            placed: Placed {
                whole_in,
                ..Placed::default()
            },
            bytes: 0,
            is_list: false,
        }
    }

    /// A store is not the main one any more, and has not deleted by the newest list yet. So it gets what that list moved as the others do.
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
        let list = Owed {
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

    /// The main store has deleted by the newest list. `gone`: the data of points that were forgotten before this entry went with that.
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

    /// The audit trail says that data are gone when no store has them any more.
    pub(super) fn note_cleaned(&mut self, id: VaultId) {
        let Some(row) = self.stores.get(&id) else { return };
        let (list, gone) = row.cleaned;
        let mut staying = row.stores.values().filter(|store| store.stays());
        if gone > 0 && staying.all(|store| store.swept >= list) {
            self.drop_forgotten(id, gone);
        }
    }

    /// Whether what the newest list moved may be lost. ◆ Then nobody deletes by it.
    pub fn keeps_all(&self, id: VaultId) -> bool {
        let behind = self.stores.get(&id).map_or(0, |row| row.behind_list);
        behind != 0 && behind == self.counted_list(id)
    }

    /// ◆ What the newest list moved may be lost. Nobody deletes by it any more, and the next cycle moves it again.
    ///
    /// Other stores may have passed over packs because of this list, or deleted them. They are compared with the main one. If that one has passed over some itself, its
    /// copy job looks for them in the others.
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

/// Whether a cycle is at its last step.
fn deletes(row: &Sweep) -> bool {
    row.cycle.as_ref().is_some_and(|cycle| cycle.has_counted)
}
