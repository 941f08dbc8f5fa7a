//! What coordinators know, for owners of slots in this process: grants, sessions and points.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use tresor_proto::v1;
use tresor_storage::ids::ClusterId;
use tresor_storage::index::slot::{SLOTS, SlotSet};
use tresor_vocabulary::ids::{PointId, SessionId};
use tresor_worker_lease::port::Life;
use tresor_worker_lease::slot_map::SlotMap;
use tresor_worker_pipeline::control::lists::KnownList;
use tresor_worker_pipeline::control::{Commit, Control, ControlError, OpenSession, Session};

use crate::slots::router::Routed;

pub(super) const CLUSTER: ClusterId = ClusterId(7);

/// A slot in the log.
#[derive(Debug, Clone, Copy)]
pub(super) struct Granted {
    pub(super) worker: u64,
    pub(super) life: Life,
    pub(super) epoch: u64,
    pub(super) since: u64,
}

impl Granted {
    pub(super) fn owner(&self) -> (u64, [u8; 16]) {
        (self.worker, self.life.0)
    }
}

/// What the coordinators know.
#[derive(Debug, Default)]
pub(super) struct LogState {
    pub(super) index: u64,
    pub(super) grants: BTreeMap<u16, Granted>,
    pub(super) lives: BTreeMap<u64, Life>,
    pub(super) open: BTreeSet<u64>,
    pub(super) points: BTreeMap<PointId, [u8; 32]>,
    pub(super) refused: u64,
    /// How often an owner asked for its slots again because something of them was gone.
    pub(super) renewals: u64,
    /// The newest list of packs that counts.
    pub(super) list: Option<KnownList>,
    /// Slots that commits named as missing entries.
    pub(super) missing: SlotSet,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Log(Arc<Mutex<LogState>>);

impl Log {
    pub(super) fn state(&self) -> MutexGuard<'_, LogState> {
        self.0.lock().unwrap()
    }

    pub(super) fn map(&self) -> SlotMap {
        let state = self.state();
        let owners: BTreeSet<(u64, [u8; 16])> = state.grants.values().map(Granted::owner).collect();
        let runs = state.grants.iter().map(|(slot, granted)| v1::SlotRun {
            first: u32::from(*slot),
            count: 1,
            owner: u32::try_from(owners.range(..granted.owner()).count()).unwrap(),
            owner_epoch: granted.epoch,
            since: granted.since,
            ..Default::default()
        });
        SlotMap::read(v1::SlotMap {
            version: state.grants.values().map(|granted| granted.epoch).max().unwrap_or(0),
            applied: state.index,
            open_sessions: state.open.iter().copied().collect(),
            runs: runs.collect(),
            owners: owners
                .iter()
                .map(|(worker, life)| v1::SlotOwner {
                    worker: *worker,
                    name: format!("w{worker}"),
                    serves: format!("w{worker}:1"),
                    life: life.to_vec().into(),
                })
                .collect(),
            ..Default::default()
        })
        .unwrap()
    }

    pub(super) fn deal(&self, workers: &[u64]) {
        let mut state = self.state();
        state.index += 1;
        let epoch = state.index;
        for slot in 0..SLOTS {
            let worker = workers[usize::from(slot) % workers.len()];
            if state.grants.get(&slot).is_some_and(|granted| granted.worker == worker) {
                continue;
            }
            let granted = Granted {
                worker,
                life: state.lives[&worker],
                epoch,
                since: epoch,
            };
            state.grants.insert(slot, granted);
        }
    }

    pub(super) fn has_slots(&self, worker: u64) -> bool {
        self.state().grants.values().any(|granted| granted.worker == worker)
    }

    /// Points that count.
    pub(super) fn points(&self) -> usize {
        self.state().points.len()
    }

    /// Whether a commit said that owners did not take what was inserted.
    pub(super) fn misses_any(&self) -> bool {
        !self.state().missing.is_empty()
    }

    /// How often an owner asked for its slots again.
    pub(super) fn renewals(&self) -> u64 {
        self.state().renewals
    }

    /// Since which grant a worker has had all that it has, as far as the log knows.
    pub(super) fn since(&self, worker: u64) -> u64 {
        let state = self.state();
        let its_own = state.grants.values().filter(|granted| granted.worker == worker);
        its_own.map(|granted| granted.since).max().unwrap()
    }

    /// Commits that were refused because slots had moved.
    pub(super) fn refused(&self) -> u64 {
        self.state().refused
    }
}

/// Decides by the log, for one session.
pub(super) struct LogControl {
    pub(super) log: Log,
    pub(super) routed: Routed,
    /// Called once, before the first commit.
    pub(super) before_commit: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

#[async_trait]
impl Control for LogControl {
    async fn open_session(&self, _: OpenSession) -> Result<Session, ControlError> {
        let mut state = self.log.state();
        state.index += 1;
        let session = state.index;
        state.open.insert(session);
        Ok(Session {
            cluster: CLUSTER,
            session: SessionId(session),
            start_epoch: state.list.map_or(0, |list| list.number),
        })
    }

    async fn commit(&self, commit: Commit) -> Result<(), ControlError> {
        let first = self.before_commit.lock().unwrap().take();
        if let Some(first) = first {
            first();
        }
        let moved = || ControlError::Moved(String::from("moved"));
        let used = self.routed.index_use();
        let mut state = self.log.state();
        state.index += 1;
        let stands = used.as_ref().is_some_and(|used| {
            used.slots.iter().all(|slot| {
                state
                    .grants
                    .get(&slot)
                    .is_some_and(|granted| granted.epoch <= used.version)
            })
        });
        if !stands {
            state.refused += 1;
            return Err(moved());
        }
        if let Some(used) = used {
            state.missing = state.missing.union(&used.missing);
        }
        assert!(state.open.contains(&commit.session.0));
        state.points.insert(commit.point, commit.manifest_hash);
        Ok(())
    }

    async fn pins(&self) -> Vec<PointId> {
        Vec::new()
    }

    async fn close_session(&self, session: SessionId) {
        self.log.state().open.remove(&session.0);
    }
}
