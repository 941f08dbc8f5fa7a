//! Adds the entries of checkpoints to slots that are being rebuilt.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Semaphore;

use super::{Loss, PackList, SlotReport, stops};
use crate::error::Result;
use crate::ids::{CheckpointId, Location, PackId};
use crate::index::RebuiltEntry;
use crate::index::checkpoint::{self, CheckpointReader, PackSet};
use crate::index::rocks::{FILE_ENTRIES, SlotRebuild};
use crate::index::slot::{SlotSet, slot_of};
use crate::vault::{Vault, names};

/// How many groups' checkpoints are read at once. While one waits for the store, another one is decoded, and a third one is written into files.
pub(super) const GROUPS_AHEAD: usize = 3;

/// Process-wide permits for extra groups, which need 60 MB each. A worker may rebuild all its vaults at once.
/// Each rebuild may always read one group. So a hung store may hold these permits, but never blocks other rebuilds completely.
static MORE_GROUPS: Semaphore = Semaphore::const_new(GROUPS_AHEAD - 1);

/// Reads checkpoints, and adds their entries to the slots that are being filled.
pub(super) struct Checkpoints<'a> {
    pub(super) vault: &'a Arc<Vault>,
    pub(super) filling: &'a SlotRebuild,
    pub(super) list: &'a PackList,
    pub(super) dead: &'a (dyn Fn(PackId) -> bool + Send + Sync),
    pub(super) damaged: &'a (dyn Fn(&Location) -> bool + Send + Sync),
    /// This rebuild's own permit for one group.
    pub(super) first: Semaphore,
    /// A group failed, so the rebuild must stop.
    pub(super) has_failed: AtomicBool,
}

/// The result of reading one group's checkpoints.
#[derive(Debug, Default)]
pub(super) struct GroupBases {
    /// The slots of a group that are being filled, by their starting point: the packs in their checkpoint, or none.
    pub(super) bases: Vec<(SlotSet, Vec<PackSet>)>,
    pub(super) report: SlotReport,
}

impl Checkpoints<'_> {
    /// Finds a base for each slot of a group. Returns `None` once another group has failed.
    pub(super) async fn take(&self, group: u8) -> Result<Option<GroupBases>> {
        let _place = tokio::select! {
            place = self.first.acquire() => place,
            place = MORE_GROUPS.acquire() => place,
        };
        let taken = self.take_group(group).await;
        if taken.is_err() {
            self.has_failed.store(true, Ordering::Relaxed);
        }
        taken
    }

    async fn take_group(&self, group: u8) -> Result<Option<GroupBases>> {
        if self.has_failed.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let mut taken = GroupBases::default();
        let mut left = self.filling.slots().group(group);
        let listed = checkpoint::list(self.vault, group).await?;
        for name in listed.strange {
            let error = super::super::no_name("checkpoint of slots");
            taken.report.read.find(name, error, Loss::Nothing);
        }
        let cluster = self.filling.index().stamp().cluster;
        let mut usable = listed.whole;
        usable.retain(|id| id.writer.cluster == cluster);
        while left != 0 {
            let Some((id, slots)) = checkpoint::plan_reads(&usable, left).into_iter().next() else {
                break;
            };
            usable.retain(|other| *other != id);
            let slots = SlotSet::of_group(group, slots);
            match self.take_one(id, &slots, &mut taken.report).await {
                Ok(None) => return Ok(None),
                Ok(Some(packs)) => {
                    taken.report.checkpoints_read += 1;
                    left &= !slots.group(group);
                    taken.bases.push((slots, packs));
                }
                Err(error) if stops(&error) => return Err(error),
                // Do not trust this checkpoint's set of packs. The slots will start from another checkpoint.
                Err(error) => {
                    let name = names::checkpoint(id, 0);
                    taken.report.read.find(name, error, Loss::Nothing);
                }
            }
        }
        if left != 0 {
            taken.report.slots_bare += u64::from(left.count_ones());
            taken.bases.push((SlotSet::of_group(group, left), Vec::new()));
        }
        Ok(Some(taken))
    }

    /// Adds the checkpoint's entries for these slots. Returns the packs that it covers, or `None` if another group has failed.
    async fn take_one(
        &self,
        id: CheckpointId,
        slots: &SlotSet,
        report: &mut SlotReport,
    ) -> Result<Option<Vec<PackSet>>> {
        let mut reader = CheckpointReader::open(self.vault, id).await?;
        let mut packs = Vec::new();
        while let Some(set) = reader.next_packs().await? {
            packs.push(set);
        }
        let mut ready = Vec::new();
        while let Some(entries) = reader.next_entries(slots).await? {
            if self.has_failed.load(Ordering::Relaxed) {
                return Ok(None);
            }
            for mut found in entries.into_iter().filter(|found| slots.contains(slot_of(&found.id))) {
                found.is_lost |= (self.damaged)(&found.location);
                let pack = found.location.pack;
                if self.list.length(pack).is_none() || (self.dead)(pack) {
                    report.entries_left_out += 1;
                } else {
                    ready.push(found);
                }
                if ready.len() == FILE_ENTRIES {
                    self.add(std::mem::take(&mut ready), report).await?;
                }
            }
        }
        self.add(ready, report).await?;
        report.checkpoint_pieces_read += reader.read;
        Ok(Some(packs))
    }

    async fn add(&self, entries: Vec<RebuiltEntry>, report: &mut SlotReport) -> Result<()> {
        report.checkpoint_entries += entries.len() as u64;
        Ok(self.filling.add_sorted(entries).await?)
    }
}
