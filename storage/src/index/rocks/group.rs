//! Reads a consistent snapshot of one slot group, for checkpoints.

use rocksdb::{IteratorMode, ReadOptions};
use tokio::sync::mpsc::Sender;

use super::open::{family, trouble};
use super::options::{CHUNKS, PACKS};
use super::packs::{PackIntersection, Rows, read_options};
use super::{RocksIndex, Shared};
use crate::ids::{ChunkId, PackId};
use crate::index::IndexError;
use crate::index::entry::{RebuiltEntry, Row};
use crate::index::slot::{SlotSet, group_of, groups_in, keys_of, slot_of, slots_of};

/// Packs per message: 3 MB.
const PACKS_AT_ONCE: usize = 1 << 16;

/// The contents of a group, sent in this order: its slots once, packs, entries.
pub(crate) enum GroupMessage {
    /// A bitmap of the complete slots. Bit 0 is the group's lowest slot.
    Slots(u64),
    /// Packs that are fully indexed in all of these slots, ascending.
    Packs(Vec<PackId>),
    /// Entries of these slots, ascending.
    Entries(Vec<RebuiltEntry>),
}

impl RocksIndex {
    /// Streams the complete ones among `slots` of one group, `entries_max` entries per message. Stops early if the receiver is dropped.
    ///
    /// The packs are never newer than the entries: both come from one snapshot, and a pack is recorded after its entries.
    pub(crate) async fn read_group(
        &self,
        group: u8,
        slots: SlotSet,
        entries_max: usize,
        to: Sender<GroupMessage>,
    ) -> Result<(), IndexError> {
        self.run(move |shared| shared.read_group(group, &slots, entries_max, &to))
            .await
    }
}

impl Shared {
    fn read_group(
        &self,
        group: u8,
        slots: &SlotSet,
        entries_max: usize,
        to: &Sender<GroupMessage>,
    ) -> Result<(), IndexError> {
        let db = &self.database.get()?.db;
        // Take the slot table and the snapshot together, so that no slot is begun, dropped or merged in between.
        let (snapshot, slots, generations) = {
            let _writing = self.lock();
            let complete: SlotSet = {
                let table = self.table();
                let complete = slots_of(group).filter(|slot| {
                    slots.contains(*slot) && table.slots.get(slot).is_some_and(|held| held.row.complete)
                });
                complete.collect()
            };
            let generations = self.generations_of(&complete);
            (db.snapshot(), complete, generations)
        };
        let told = |message| tresor_runtime::blocking_send(to, message);
        if !told(GroupMessage::Slots(slots.group(group))) || slots.is_empty() {
            return Ok(());
        }
        let rows = generations.iter().map(|(generation, groups)| {
            let rows = snapshot.iterator_cf_opt(family(db, PACKS), read_options(*generation), IteratorMode::Start);
            (*groups, Rows::of(rows))
        });
        let mut packs = Vec::new();
        for row in PackIntersection::new(rows)? {
            let (pack, groups) = row?;
            if groups_in(groups).any(|whole| whole == group) {
                packs.push(pack);
            }
            if packs.len() == PACKS_AT_ONCE && !told(GroupMessage::Packs(std::mem::take(&mut packs))) {
                return Ok(());
            }
        }
        if !told(GroupMessage::Packs(packs)) {
            return Ok(());
        }
        let mut entries = Vec::new();
        for range in slots.ranges() {
            debug_assert!(group_of(range.start) == group, "only slots of the group were collected");
            let (from, end) = keys_of(range);
            let mut read = ReadOptions::default();
            read.fill_cache(false);
            read.set_readahead_size(1 << 20);
            read.set_iterate_lower_bound(from);
            read.set_iterate_upper_bound(end);
            for row in snapshot.iterator_cf_opt(family(db, CHUNKS), read, IteratorMode::Start) {
                let (key, row) = row.map_err(|e| trouble("read entries", e))?;
                let id = ChunkId::from_slice(&key).map_err(|_| IndexError::Malformed)?;
                debug_assert!(slots.contains(slot_of(&id)));
                let row = Row::decode(&row).ok_or(IndexError::Malformed)?;
                for writer in self.writers.resolve(db, &[row.writer])? {
                    let entry = row.entry(writer);
                    entries.push(RebuiltEntry {
                        id,
                        location: entry.location,
                        is_lost: entry.is_lost,
                    });
                }
                if entries.len() == entries_max && !told(GroupMessage::Entries(std::mem::take(&mut entries))) {
                    return Ok(());
                }
            }
        }
        if !entries.is_empty() {
            told(GroupMessage::Entries(entries));
        }
        Ok(())
    }
}
