//! What the log knows of several stores of the vault.

use std::collections::BTreeMap;
use std::sync::Arc;

use tresor_proto::damage::Damage;
use tresor_storage::backend::AttemptPlacement;
use tresor_vocabulary::ids::PointId;
use tresor_worker::agent::port::store::{
    CopyJobResult, LeaseBacklogRow, LeaseStoreState, ReplicaProgress, StoreTask, StoreWork, VaultStore,
};
use tresor_worker::agent::port::{LoggedPoint, Work};

use super::Fake;

/// Rows of what counts, and how far each store is with them.
#[derive(Debug, Default)]
pub(super) struct Owed {
    rows: Vec<LeaseBacklogRow>,
    pub(super) reached: BTreeMap<u16, CopyJobResult>,
    doubts: Vec<(u16, String, Damage)>,
    /// Points that were given up, and whose manifests only other stores than the main one may still have.
    pub(super) dropped: Vec<LoggedPoint>,
}

impl Owed {
    pub(super) fn enter(&mut self, index: u64, points: Vec<LoggedPoint>, placed: Option<AttemptPlacement>) {
        let Some(placed) = placed else { return };
        self.rows.push(LeaseBacklogRow {
            index,
            points,
            placed,
            is_list: false,
        });
    }

    /// A list of packs counts.
    pub(super) fn enter_list(&mut self, index: u64) {
        self.rows.retain(|row| !row.is_list);
        self.rows.push(LeaseBacklogRow {
            index,
            points: Vec::new(),
            placed: AttemptPlacement::default(),
            is_list: true,
        });
    }

    pub(super) fn to(&self, store: u16, after: u64) -> Vec<LeaseBacklogRow> {
        let lacks = |row: &&LeaseBacklogRow| row.index > after && !row.placed.whole_in.contains(&store);
        self.rows.iter().filter(lacks).cloned().collect()
    }

    pub(super) fn doubt(&mut self, store: u16, why: &str, damage: &Damage) {
        self.doubts.push((store, why.to_owned(), damage.clone()));
    }
}

impl Fake {
    /// Adds a store. The first one that the vault has becomes number 0.
    pub(crate) fn add_store(&self, url: &str, standing: LeaseStoreState, is_direct: bool) -> u16 {
        let store = |number, url: &str, standing, is_direct| VaultStore {
            number,
            url: url.to_owned(),
            region: String::new(),
            is_direct,
            standing,
            since: 0,
            is_away: false,
            last: None,
            has_parent: true,
            damage: Arc::default(),
            relays: Vec::new(),
            is_needed: false,
        };
        let mut number = 0;
        self.change_vault(|vault| {
            if vault.stores.is_empty() {
                vault
                    .stores
                    .push(store(0, &vault.url.clone(), LeaseStoreState::Counts, true));
            }
            number = vault.stores.len() as u16;
            vault.stores.push(store(number, url, standing, is_direct));
        });
        let index = self.next_index();
        let reached = ReplicaProgress {
            done: index,
            level: index,
            ..ReplicaProgress::default()
        };
        let copied = CopyJobResult {
            reached,
            ..CopyJobResult::default()
        };
        self.state().owed.reached.insert(number, copied);
        number
    }

    pub(crate) fn change_store(&self, number: u16, change: impl FnOnce(&mut VaultStore)) {
        self.change_vault(|vault| {
            let store = vault.stores.iter_mut().find(|store| store.number == number);
            change(store.unwrap());
        });
    }

    /// A job that brings a store what it lacks.
    pub(crate) fn copying_to(&self, store: u16) -> Work {
        let from = self.copied(store).reached;
        Work::Store(StoreWork {
            store,
            task: StoreTask::Copy {
                from,
                keeps: false,
                superseded: (0, 0),
            },
        })
    }

    /// What was said last of a store.
    pub(crate) fn copied(&self, store: u16) -> CopyJobResult {
        self.state().owed.reached[&store].clone()
    }

    pub(crate) fn doubts(&self) -> Vec<(u16, String, Damage)> {
        self.state().owed.doubts.clone()
    }

    /// Stores that have all of a point, as its backup said.
    pub(crate) fn whole_in(&self, point: PointId) -> Vec<u16> {
        let state = self.state();
        let mut rows = state.owed.rows.iter();
        let row = rows.find(|row| row.points.iter().any(|logged| logged.point == point));
        row.unwrap().placed.whole_in.iter().copied().collect()
    }

    pub(super) fn take_copied(&self, store: u16, copied: &CopyJobResult) {
        if copied.is_compared {
            self.change_store(store, |store| store.standing = LeaseStoreState::Counts);
        }
        self.change_store(store, |store| store.last = copied.last.or(store.last));
    }
}
