//! Statistics of a job attempt.
//!
//! Add a new counter in four places: here, the wire messages (`agent.proto`, `admin.proto`, with their conversion in `proto`),
//! the code that counts it, and the code that shows it.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// Statistics of a job attempt.
///
/// The coordinators' log stores these fields in this order. Mark a new one `#[serde(skip)]`, or existing logs would be misread.
/// Logging it needs a new log version for entries and rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Counts {
    /// Bytes read from disks (holes left out), or fetched from the store.
    pub bytes_read: u64,
    /// Plaintext of new chunks, or bytes written to targets.
    pub bytes_new: u64,
    /// Bytes uploaded, including the manifest.
    pub bytes_stored: u64,
    /// Size of the disks.
    pub bytes_logical: u64,
    /// The duration in milliseconds.
    pub took_ms: u64,
    /// Chunks that were not deduplicated.
    pub chunks_new: u64,
    /// Chunks that the parent or the index had.
    pub chunks_known: u64,
    /// Segments whose leaf was inherited from the parent.
    pub segments_inherited: u64,
    /// Ids looked up in the index.
    pub lookups: u64,
    /// Packs uploaded.
    pub packs: u64,
    /// Requests to the vault's store during the attempt, including those of the worker's other jobs in this vault.
    pub requests: Requests,
    /// The disks' data without holes. An inherited segment counts whole.
    #[serde(skip)]
    pub bytes_data: u64,
    /// New bytes that look random, and lie where the parent had data.
    #[serde(skip)]
    pub bytes_scrambled: u64,
    /// The part of `bytes_new` that the parent had, and that was stored again to keep restores fast.
    #[serde(skip)]
    pub bytes_rewritten: u64,
}

/// Requests to a store, by kind.
///
/// Its JSON is a stable interface. The coordinators' log relies on its field order, as for [`Counts`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Requests {
    /// Writes of objects.
    pub put: u64,
    /// Reads of objects or ranges.
    pub get: u64,
    /// Requests for an object's length.
    pub head: u64,
    /// Listings.
    pub list: u64,
    /// Deletes.
    pub delete: u64,
}

impl AddAssign for Counts {
    /// Adds other counts of the same job. It saturates, because the log adds workers' numbers, and an overflow must not crash a coordinator.
    fn add_assign(&mut self, other: Self) {
        // Destructure, so that no field is forgotten.
        let Self {
            bytes_read,
            bytes_new,
            bytes_stored,
            bytes_logical,
            took_ms,
            chunks_new,
            chunks_known,
            segments_inherited,
            lookups,
            packs,
            requests,
            bytes_data,
            bytes_scrambled,
            bytes_rewritten,
        } = other;
        self.bytes_data = self.bytes_data.saturating_add(bytes_data);
        self.bytes_scrambled = self.bytes_scrambled.saturating_add(bytes_scrambled);
        self.bytes_rewritten = self.bytes_rewritten.saturating_add(bytes_rewritten);
        self.bytes_read = self.bytes_read.saturating_add(bytes_read);
        self.bytes_new = self.bytes_new.saturating_add(bytes_new);
        self.bytes_stored = self.bytes_stored.saturating_add(bytes_stored);
        self.bytes_logical = self.bytes_logical.saturating_add(bytes_logical);
        self.took_ms = self.took_ms.saturating_add(took_ms);
        self.chunks_new = self.chunks_new.saturating_add(chunks_new);
        self.chunks_known = self.chunks_known.saturating_add(chunks_known);
        self.segments_inherited = self.segments_inherited.saturating_add(segments_inherited);
        self.lookups = self.lookups.saturating_add(lookups);
        self.packs = self.packs.saturating_add(packs);
        self.requests += requests;
    }
}

impl AddAssign for Requests {
    fn add_assign(&mut self, other: Self) {
        let Self {
            put,
            get,
            head,
            list,
            delete,
        } = other;
        self.put = self.put.saturating_add(put);
        self.get = self.get.saturating_add(get);
        self.head = self.head.saturating_add(head);
        self.list = self.list.saturating_add(list);
        self.delete = self.delete.saturating_add(delete);
    }
}

impl Requests {
    /// The requests made since an earlier snapshot of the same counters.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        Self {
            put: self.put.saturating_sub(before.put),
            get: self.get.saturating_sub(before.get),
            head: self.head.saturating_sub(before.head),
            list: self.list.saturating_sub(before.list),
            delete: self.delete.saturating_sub(before.delete),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_two_workers_took_is_the_sum_of_each_number() {
        let requests = Requests {
            put: 11,
            get: 12,
            head: 13,
            list: 14,
            delete: 15,
        };
        let one = Counts {
            bytes_read: 1,
            bytes_new: 2,
            bytes_stored: 3,
            bytes_logical: 4,
            took_ms: 5,
            chunks_new: 6,
            chunks_known: 7,
            bytes_data: 0,
            bytes_scrambled: 0,
            bytes_rewritten: 0,
            segments_inherited: 8,
            lookups: 9,
            packs: 10,
            requests,
        };
        let mut sum = one;
        sum += Counts::default();
        assert_eq!(sum, one);
        sum += one;
        assert_eq!((sum.bytes_read, sum.took_ms, sum.packs), (2, 10, 20));
        assert_eq!(sum.requests.since(requests), requests);
        assert_eq!(requests.since(sum.requests), Requests::default());
    }
}
