//! The slot map: which worker owns which shard of the chunk ids.

use std::collections::BTreeSet;

use tresor_proto::v1;
use tresor_storage::ids::ChunkId;
use tresor_storage::index::slot::{SLOTS, SlotSet, slot_of};
use tresor_vocabulary::ids::{SessionId, WorkerId};

use crate::port::Life;

/// No cluster has more workers than this.
const OWNERS_MAX: usize = 1 << 16;
/// Open sessions that a map may name: several for each permit of each worker.
const SESSIONS_MAX: usize = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("slot map is malformed: {why}")]
pub struct MapError {
    why: String,
}

fn malformed(why: impl Into<String>) -> MapError {
    MapError { why: why.into() }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotOwner {
    pub worker: WorkerId,
    pub name: String,
    /// The `host:port` on which the owner listens.
    pub serves: String,
    /// The incarnation to which the slots were granted.
    pub life: Life,
}

/// Ownership of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// An index into [`SlotMap::owners`].
    pub owner: usize,
    /// The log index of the grant. Requests name it.
    pub epoch: u64,
    /// The epoch since which the owner has held the slot without interruption.
    pub since: u64,
}

/// The map at one index of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotMap {
    /// The epoch of the newest grant.
    pub version: u64,
    /// The log index at which the map was read. Sessions with a lower number have ended unless they are in `open`.
    pub applied: u64,
    pub open: BTreeSet<SessionId>,
    pub owners: Vec<SlotOwner>,
    pub grants: Vec<Option<Grant>>,
}

impl SlotMap {
    /// A map in which no slot has an owner.
    pub fn empty() -> Self {
        Self {
            version: 0,
            applied: 0,
            open: BTreeSet::new(),
            owners: Vec::new(),
            grants: vec![None; usize::from(SLOTS)],
        }
    }

    /// Reads what a coordinator sent.
    pub fn read(message: v1::SlotMap) -> Result<Self, MapError> {
        if message.owners.len() > OWNERS_MAX || message.open_sessions.len() > SESSIONS_MAX {
            return Err(malformed("it has too many owners or sessions"));
        }
        let owner = |owner: v1::SlotOwner| {
            let life = owner.life.as_ref().try_into().map_err(|_| malformed("a life"))?;
            Ok(SlotOwner {
                worker: WorkerId(owner.worker),
                name: owner.name,
                serves: owner.serves,
                life: Life(life),
            })
        };
        let owners: Vec<SlotOwner> = message.owners.into_iter().map(owner).collect::<Result<_, _>>()?;
        let mut grants = vec![None; usize::from(SLOTS)];
        let mut next = 0;
        for run in message.runs {
            let (first, count, owner) = (run.first as usize, run.count as usize, run.owner as usize);
            if first < next || count == 0 || first + count > grants.len() || owner >= owners.len() {
                return Err(malformed(format!("a run of {count} slots at {first} of owner {owner}")));
            }
            if run.owner_epoch == 0 || run.since == 0 || run.since > run.owner_epoch {
                return Err(malformed(format!("a grant at {} since {}", run.owner_epoch, run.since)));
            }
            grants[first..first + count].fill(Some(Grant {
                owner,
                epoch: run.owner_epoch,
                since: run.since,
            }));
            next = first + count;
        }
        Ok(Self {
            version: message.version,
            applied: message.applied,
            open: message.open_sessions.into_iter().map(SessionId).collect(),
            owners,
            grants,
        })
    }

    /// Whether no slot has an owner. Then every worker keeps its own index.
    pub fn is_empty(&self) -> bool {
        self.grants.iter().all(Option::is_none)
    }

    /// Whether a session is open, or was opened after this map was read.
    pub fn admits(&self, session: SessionId) -> bool {
        session.0 > self.applied || self.open.contains(&session)
    }

    pub fn grant(&self, slot: u16) -> Option<Grant> {
        self.grants.get(usize::from(slot)).copied().flatten()
    }

    pub fn grant_of(&self, id: &ChunkId) -> Option<Grant> {
        self.grant(slot_of(id))
    }

    /// The slots granted to this incarnation of a worker.
    pub fn of(&self, worker: WorkerId, life: Life) -> impl Iterator<Item = (u16, Grant)> {
        let owner = self
            .owners
            .iter()
            .position(|owner| owner.worker == worker && owner.life == life);
        (0..SLOTS).filter_map(move |slot| {
            let grant = self.grant(slot)?;
            (Some(grant.owner) == owner).then_some((slot, grant))
        })
    }

    /// The worker that lists a vault's packs for all owners with grants since `wave`: the one with the lowest id.
    pub fn lister(&self, wave: u64) -> Option<&SlotOwner> {
        let of_wave = self.grants.iter().flatten().filter(|grant| grant.since == wave);
        of_wave
            .map(|grant| &self.owners[grant.owner])
            .min_by_key(|owner| owner.worker)
    }
}

/// How a commit used the shared index.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IndexUse {
    /// Slots on whose answers the commit relies.
    pub slots: SlotSet,
    /// The version of the slot map under which all those answers are valid.
    pub version: u64,
    /// Slots that missed an insert, and so lack entries of this session.
    pub missing: SlotSet,
}

#[cfg(any(test, feature = "testing"))]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
pub mod testing {
    use tresor_proto::v1;

    pub fn owner(worker: u64, serves: &str) -> v1::SlotOwner {
        v1::SlotOwner {
            worker,
            name: format!("w{worker}"),
            serves: serves.to_owned(),
            life: vec![u8::try_from(worker).unwrap(); 16].into(),
        }
    }

    pub fn run(first: u32, count: u32, owner: u32, owner_epoch: u64) -> v1::SlotRun {
        v1::SlotRun {
            first,
            count,
            owner,
            owner_epoch,
            since: owner_epoch,
            ..Default::default()
        }
    }

    pub fn message(owners: Vec<v1::SlotOwner>, runs: Vec<v1::SlotRun>) -> v1::SlotMap {
        let version = runs.iter().map(|run| run.owner_epoch).max().unwrap_or(0);
        v1::SlotMap {
            version,
            applied: version,
            owners,
            runs,
            ..Default::default()
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::testing::*;
    use super::*;

    #[test]
    fn every_slot_has_the_owner_of_its_run() {
        let map = SlotMap::read(message(
            vec![owner(1, "a:1"), owner(2, "b:1")],
            vec![run(0, 10, 0, 5), run(20, 4076, 1, 6)],
        ))
        .unwrap();
        assert_eq!(map.grant(0).unwrap().owner, 0);
        assert_eq!(map.grant(9).unwrap().epoch, 5);
        assert_eq!(map.grant(10), None);
        assert_eq!(map.grant(4095).unwrap().owner, 1);
        let mine: Vec<u16> = map.of(WorkerId(1), Life([1; 16])).map(|(slot, _)| slot).collect();
        assert_eq!(mine, (0..10).collect::<Vec<_>>());
        assert_eq!(map.of(WorkerId(1), Life([2; 16])).count(), 0, "of another life");
    }

    #[test]
    fn the_first_of_those_that_begin_afresh_lists() {
        let kept = v1::SlotRun {
            since: 5,
            ..run(0, 1, 0, 9)
        };
        let map = SlotMap::read(message(
            vec![owner(1, "a:1"), owner(3, "c:1"), owner(2, "b:1")],
            vec![kept, run(1, 1, 1, 9), run(2, 1, 2, 9)],
        ))
        .unwrap();
        assert_eq!(map.lister(9).unwrap().worker, WorkerId(2), "worker 1 keeps what it has");
        assert_eq!(map.lister(5).unwrap().worker, WorkerId(1));
        assert_eq!(map.lister(7), None);
    }

    #[test]
    fn a_malformed_map_is_refused() {
        let good = || vec![owner(1, "a:1")];
        for runs in [
            vec![run(0, 0, 0, 5)],
            vec![run(0, 4097, 0, 5)],
            vec![run(5, 2, 0, 5), run(6, 1, 0, 5)],
            vec![run(0, 1, 1, 5)],
            vec![run(0, 1, 0, 0)],
            vec![v1::SlotRun {
                since: 9,
                ..run(0, 1, 0, 5)
            }],
        ] {
            assert!(SlotMap::read(message(good(), runs.clone())).is_err(), "{runs:?}");
        }
        let short = v1::SlotOwner {
            life: vec![1].into(),
            ..owner(1, "a:1")
        };
        assert!(SlotMap::read(message(vec![short], Vec::new())).is_err());
    }
}
