//! The stored types: entries, hard state, positions and membership.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::MemberId;

/// Members of a cluster at one time, learners included. Five voters are plenty; the rest is room for replacing them.
pub const MEMBERS_MAX: usize = 16;
/// Longest address of a member: a host name has at most 253 bytes.
pub const ADDRESS_BYTES_MAX: usize = 512;

/// The owner of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    pub node: MemberId,
    /// The cluster's random id.
    pub cluster: [u8; 16],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Position {
    /// Indexes start at 1, and 0 means no entry.
    pub index: u64,
    pub term: u64,
}

impl Position {
    pub fn new(index: u64, term: u64) -> Self {
        Self { index, term }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    /// A command for the state machine. An empty one is a new leader's no-op.
    Command,
    Change,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub index: u64,
    pub term: u64,
    pub kind: EntryKind,
    pub data: Bytes,
}

impl Entry {
    pub fn position(&self) -> Position {
        Position::new(self.index, self.term)
    }
}

/// Raft's persistent state: the term, the vote in that term, and the commit index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HardState {
    pub term: u64,
    /// The member voted for in this term, or 0 for none.
    pub vote: u64,
    pub commit: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The table number, which the state machine defines.
    pub table: u8,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The address that the member advertised when it joined.
    pub address: Vec<u8>,
    /// Whether the member is promoted to voter as soon as it has caught up.
    pub to_vote: bool,
}

/// The voters, the learners and their addresses. Only the log changes this value.
///
/// While the set of voters is being changed by more than one, majorities of both `voters` and `outgoing` decide (joint consensus).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Membership {
    /// The voters. During joint consensus, these are the new voters.
    pub voters: BTreeSet<MemberId>,
    /// The old voters during joint consensus, and otherwise empty.
    pub outgoing: BTreeSet<MemberId>,
    /// Members that receive the log but do not vote.
    pub learners: BTreeSet<MemberId>,
    /// Voters of `outgoing` that are learners when the change is done.
    pub learners_next: BTreeSet<MemberId>,
    /// Whether the leader leaves joint consensus automatically.
    pub auto_leave: bool,
    /// All of the above, with their addresses. A store that waits for its first snapshot has only addresses.
    pub members: BTreeMap<MemberId, Member>,
    /// The highest id ever assigned. An id up to this that is not in `members` was removed permanently.
    pub last_id: MemberId,
}

impl Membership {
    /// The first members of a cluster, all of them voting.
    pub fn founding(addresses: impl IntoIterator<Item = (MemberId, Vec<u8>)>) -> Self {
        let mut membership = Self::default();
        for (id, address) in addresses {
            membership.voters.insert(id);
            membership.last_id = membership.last_id.max(id);
            membership.members.insert(id, Member { address, to_vote: true });
        }
        membership
    }

    /// Seed addresses for a joining member, until it learns the real membership.
    pub fn joining(addresses: impl IntoIterator<Item = (MemberId, Vec<u8>)>) -> Self {
        let to_vote = false;
        let members = addresses.into_iter();
        Self {
            members: members.map(|(id, address)| (id, Member { address, to_vote })).collect(),
            ..Self::default()
        }
    }

    /// Whether the voters are known. A joining member learns them from its first snapshot.
    pub fn is_known(&self) -> bool {
        !self.voters.is_empty()
    }

    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// All voters and learners.
    pub fn ids(&self) -> BTreeSet<MemberId> {
        let groups = [&self.voters, &self.outgoing, &self.learners, &self.learners_next];
        groups.into_iter().flatten().copied().collect()
    }

    /// Whether `id` votes in the old or the new configuration.
    pub fn is_voter(&self, id: MemberId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Whether `id` is a voter or a learner.
    pub fn contains(&self, id: MemberId) -> bool {
        self.is_voter(id) || self.learners.contains(&id)
    }

    pub fn was_removed(&self, id: MemberId) -> bool {
        self.is_known() && id <= self.last_id && !self.contains(id)
    }

    /// Checks the invariants of a membership, which may have come from disk or from another member.
    pub fn check(&self) -> Result<(), &'static str> {
        let ids = self.ids();
        if self.members.len() > MEMBERS_MAX || ids.len() > MEMBERS_MAX {
            return Err("there are too many members");
        }
        let mut addresses = self.members.values().map(|member| &member.address);
        if addresses.any(|address| address.len() > ADDRESS_BYTES_MAX) {
            return Err("an address is too long");
        }
        if ids.contains(&MemberId(0)) || self.members.contains_key(&MemberId(0)) {
            return Err("a member has the number 0");
        }
        if !self.is_known() && ids.is_empty() && !self.auto_leave {
            return Ok(());
        }
        if !self.is_known() {
            return Err("nobody votes");
        }
        if !ids.iter().eq(self.members.keys()) {
            return Err("members and addresses differ");
        }
        if ids.last().is_some_and(|last| *last > self.last_id) {
            return Err("a number was never given");
        }
        if self.learners.iter().any(|id| self.is_voter(*id)) {
            return Err("a learner votes");
        }
        let next = &self.learners_next;
        if !next.is_subset(&self.outgoing) || !next.is_disjoint(&self.voters) {
            return Err("a learner to be is no leaving voter");
        }
        if !self.is_joint() && self.auto_leave {
            return Err("a change is to be left that is not under way");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<MemberId> {
        ids.iter().copied().map(MemberId).collect()
    }

    fn joint() -> Membership {
        let mut membership = Membership::founding((1..=4).map(|id| (MemberId(id), vec![])));
        membership.voters = set(&[1, 2]);
        membership.outgoing = set(&[1, 3]);
        membership.learners_next = set(&[3]);
        membership.learners = set(&[4]);
        membership.auto_leave = true;
        membership
    }

    #[test]
    fn memberships_that_raft_would_choke_on_are_refused() {
        assert_eq!(joint().check(), Ok(()));
        assert_eq!(Membership::joining([(MemberId(3), vec![])]).check(), Ok(()));
        let broken: [fn(&mut Membership); 10] = [
            |m| m.voters.clear(),
            |m| m.learners = set(&[2, 4]),
            |m| m.learners = set(&[3, 4]),
            |m| m.learners_next = set(&[2]),
            |m| m.learners_next = set(&[4]),
            |m| m.last_id = MemberId(3),
            |m| {
                m.voters.insert(MemberId(0));
            },
            |m| {
                m.members.remove(&MemberId(4));
            },
            |m| {
                m.outgoing.clear();
                m.learners_next.clear();
                m.members.remove(&MemberId(3));
            },
            |m| {
                for id in 5..=20 {
                    m.learners.insert(MemberId(id));
                    m.members.insert(
                        MemberId(id),
                        Member {
                            address: vec![],
                            to_vote: false,
                        },
                    );
                    m.last_id = MemberId(id);
                }
            },
        ];
        for (number, breaks) in broken.iter().enumerate() {
            let mut membership = joint();
            breaks(&mut membership);
            assert!(membership.check().is_err(), "rule {number}");
        }
    }

    #[test]
    fn a_removed_member_is_told_from_one_that_is_not_known_yet() {
        let mut membership = Membership::founding((1..=3).map(|id| (MemberId(id), vec![])));
        membership.voters.remove(&MemberId(2));
        membership.members.remove(&MemberId(2));
        assert!(membership.was_removed(MemberId(2)));
        assert!(!membership.was_removed(MemberId(3)));
        assert!(!membership.was_removed(MemberId(4)));
        assert!(!Membership::default().was_removed(MemberId(0)));
    }
}
