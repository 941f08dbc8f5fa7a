//! The space on the coordinators' disks. Each sends its own with its Raft messages, so the leader can warn before one is full.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tresor_vocabulary::ids::MemberId;

/// Bytes of the disk with a coordinator's log. Both are 0 if they are unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskSpace {
    pub free: u64,
    pub size: u64,
}

/// The last known space of each coordinator. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct DiskSpaces(Arc<Mutex<BTreeMap<MemberId, DiskSpace>>>);

impl DiskSpaces {
    pub fn note(&self, member: MemberId, space: DiskSpace) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(member, space);
    }

    pub fn of(&self, member: MemberId) -> DiskSpace {
        let spaces = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        spaces.get(&member).copied().unwrap_or_default()
    }
}
