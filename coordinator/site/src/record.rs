//! What the primary site tells the standby through the vault's catalogue.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::Time;
use tresor_vocabulary::ids::{ItemId, MachineId, PointId};
use tresor_vocabulary::lineage::Lineage;

use crate::Plan;

const VERSION: u8 = 1;

/// The failovers that are remembered for each item.
const FORKS_MAX: usize = 4;

/// Orders records without a clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    pub term: u64,
    pub claim: u64,
    /// The primary's log index of the last change.
    pub serial: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub stamp: Stamp,
    /// The site that runs the VMs in this term.
    pub primary: String,
    pub plan: Option<Plan>,
    pub version: u64,
    pub members: BTreeMap<ItemId, Member>,
    pub forks: BTreeMap<ItemId, Vec<Fork>>,
    /// ◆ The last points of VMs that the primary has stopped and undefined.
    pub release: Option<BTreeMap<ItemId, PointId>>,
    /// The VMs that were off before the last release.
    pub were_off: BTreeSet<ItemId>,
    /// The regions of the vault's stores, by URL.
    pub stores: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    pub uuid: MachineId,
    pub step: usize,
    /// The item's labels, VM settings and policy, as the state encodes them.
    pub settings: Vec<u8>,
}

/// The point from which a term began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    pub term: u64,
    pub point: PointId,
    /// That point's term and time.
    pub rank: (u64, Time),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointTag {
    pub lineage: Lineage,
    /// A later term began from an earlier point.
    pub is_branch: bool,
}

impl Record {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![VERSION]).expect("a record is plain data")
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(&[VERSION])?).ok()
    }

    /// Begins a term for `site`, which now has claim number `claim`.
    ///
    /// ◆ One site has the even terms and the other the odd ones, so two sites that cannot see each other never share a term.
    /// Each claim that this site has not seen may have begun a term, so the new term passes those, too.
    pub fn begin_term(&mut self, site: &str, claim: u64) {
        let least = self.stamp.term + 2 * claim.saturating_sub(self.stamp.claim).max(1) - 1;
        let side = self.plan.as_ref().map_or(0, |plan| plan.side(site)) as u64;
        (self.stamp.term, self.stamp.claim) = (least + (least + side) % 2, claim);
        (self.primary, self.release) = (site.to_owned(), None);
    }

    /// A term and a time, such that no older point of that term is a branch point.
    pub fn superseded(&self) -> Option<(u64, Time)> {
        let forks = || self.forks.values().flatten();
        let term = forks().map(|fork| fork.rank.0).max()?;
        let has_fork = |item| self.forks.get(item).into_iter().flatten().any(|fork| fork.term > term);
        let first = forks().filter(|fork| fork.term > term).map(|fork| fork.rank).min()?;
        (first.0 == term && self.members.keys().all(has_fork)).then_some(first)
    }

    /// Notes that the present term begins from a point. That replaces the forks of the terms after the point's own.
    pub fn fork(&mut self, item: ItemId, point: PointId, rank: (u64, Time)) {
        let forks = self.forks.entry(item).or_default();
        forks.retain(|fork| fork.term <= rank.0);
        forks.push(Fork {
            term: self.stamp.term,
            point,
            rank,
        });
        forks.drain(..forks.len().saturating_sub(FORKS_MAX));
    }
}
