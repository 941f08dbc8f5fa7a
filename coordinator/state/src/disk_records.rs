//! What the last backup of each VM found out about its disks. Only a VM with patterns, or with a disk that its point lacks, has a row.

use serde::{Deserialize, Serialize};
use tresor_vocabulary::disk_record::{DiskRecord, RecordedDisk};
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::ItemId;

use super::State;
use crate::tagged::Tagged;

/// The records of the VMs that a job has backed up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRecords(pub Vec<(ItemId, Tagged<DiskRecord>)>);

#[doc(hidden)]
impl State {
    pub fn disk_record(&self, item: ItemId) -> Option<&DiskRecord> {
        Some(&self.disk_records.get(&item)?.0)
    }

    pub fn disk_records(&self) -> impl Iterator<Item = (ItemId, &DiskRecord)> {
        self.disk_records.iter().map(|(item, record)| (*item, &record.0))
    }

    /// Whether a record would change the item's row, and so needs a place in the log.
    pub fn is_new_disk_record(&self, item: ItemId, record: &DiskRecord) -> bool {
        self.has_damage_tables() && self.disk_record(item) != Some(record).filter(|record| record.is_needed())
    }

    /// Patterns for exactly the disks that the last backup has excluded.
    ///
    /// ◆ A site job has no record. With the item's own patterns, it could skip a disk that only has the name of an excluded one.
    pub(crate) fn bound_exclusions(&self, item: ItemId) -> Vec<DiskPattern> {
        let Some(record) = self.disk_record(item) else {
            return self.excluded_disks(item).to_vec();
        };
        let by_image = |disk: &RecordedDisk| {
            let anonymous = RecordedDisk {
                serial: String::new(),
                ..disk.clone()
            };
            anonymous.exact_patterns().next()
        };
        let excluded = record.disks.iter().filter(|disk| disk.is_excluded());
        excluded.filter_map(by_image).collect()
    }

    /// The item's patterns that a recovery plan need not accept.
    pub(crate) fn exempt_exclusions(&self, item: ItemId) -> Vec<DiskPattern> {
        let patterns = self.excluded_disks(item);
        let is_exempt = |pattern: &&DiskPattern| {
            self.disk_record(item)
                .is_some_and(|record| !record.needs_acceptance(pattern, patterns))
        };
        patterns.iter().filter(is_exempt).cloned().collect()
    }

    /// Keeps the records of those VMs that are among a job's `items`.
    pub(crate) fn note_disk_records(&mut self, records: &DiskRecords, items: &[ItemId]) {
        for (item, record) in records.0.iter().filter(|(item, _)| items.contains(item)) {
            if record.is_needed() && self.machines.contains(item) {
                self.disk_records.insert(*item, record.clone());
            } else {
                self.disk_records.remove(item);
            }
        }
    }
}
