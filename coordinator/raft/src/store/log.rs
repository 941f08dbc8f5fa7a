//! The log: appends and reads entries, and removes the oldest ones.
//!
//! Entries are on disk. Their terms and sizes are also in memory, with 16 bytes each, and so are the newest entries themselves.
//! raft-rs asks for terms all the time, and mostly for the newest entries, to send them to followers. Entries that are not
//! applied yet are always in memory. So raft-rs never has to read a disk, and fail, while it prepares what to apply.

use std::collections::VecDeque;

use super::encode::{self, ENTRY_BYTES_MAX, keys};
use super::tables::{Batch, Durability, Family, Tables};
use super::{Entry, HardState, Position, Store, StoreError, order};

/// Bytes of the newest entries cached in memory: some ten thousand job events. A follower that lags by a minute needs no disk read.
pub const RECENT_BYTES_MAX: usize = 8 << 20;
/// An entry's overhead in bytes, in messages and in memory.
const ENTRY_OVERHEAD: usize = 32;
const READ_BYTES: usize = 1 << 20;

/// The size that an entry counts towards byte limits.
pub(super) fn size(entry: &Entry) -> usize {
    entry.data.len() + ENTRY_OVERHEAD
}

#[derive(Debug, Clone, Copy)]
struct EntryMeta {
    term: u64,
    bytes: u32,
}

/// Terms and sizes of all entries, and the newest entries themselves.
#[derive(Debug)]
pub(super) struct Directory {
    /// The index of `noted[0]`.
    first: u64,
    noted: VecDeque<EntryMeta>,
    bytes: u64,
    /// The newest entries, without a gap, up to the last.
    recent: VecDeque<Entry>,
    recent_bytes: usize,
}

impl Directory {
    pub(super) fn after(compacted: Position) -> Self {
        Self {
            first: compacted.index + 1,
            noted: VecDeque::new(),
            bytes: 0,
            recent: VecDeque::new(),
            recent_bytes: 0,
        }
    }

    pub(super) fn last(&self) -> u64 {
        self.first + self.noted.len() as u64 - 1
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn noted(&self, index: u64) -> Option<EntryMeta> {
        let at = index.checked_sub(self.first)?;
        self.noted.get(usize::try_from(at).ok()?).copied()
    }

    pub(super) fn push(&mut self, entry: Entry) {
        let bytes = size(&entry);
        self.noted.push_back(EntryMeta {
            term: entry.term,
            // Entries are far smaller than 4 GiB.
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
        });
        self.bytes += bytes as u64;
        self.recent_bytes += bytes;
        self.recent.push_back(entry);
    }

    /// Truncates the log, removing the entry `from` and all later ones.
    fn cut(&mut self, from: u64) {
        while self.last() >= from {
            let Some(noted) = self.noted.pop_back() else { break };
            self.bytes -= u64::from(noted.bytes);
            if let Some(entry) = self.recent.pop_back() {
                self.recent_bytes -= size(&entry);
            }
        }
    }

    fn compact(&mut self, to: u64) {
        while self.first <= to {
            let Some(noted) = self.noted.pop_front() else { break };
            self.first += 1;
            self.bytes -= u64::from(noted.bytes);
        }
        while self.recent.front().is_some_and(|entry| entry.index <= to) {
            self.forget_oldest();
        }
    }

    /// Evicts applied entries from the cache while it exceeds its limit.
    pub(super) fn trim(&mut self, applied: u64) {
        while self.recent_bytes > RECENT_BYTES_MAX && self.recent.front().is_some_and(|entry| entry.index <= applied) {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some(entry) = self.recent.pop_front() {
            self.recent_bytes -= size(&entry);
        }
    }

    fn recent_from(&self) -> u64 {
        self.recent.front().map_or(self.last() + 1, |entry| entry.index)
    }
}

impl<T: Tables> Store<T> {
    /// The term of an entry, including the last compacted one. `None` for earlier entries and beyond the end.
    pub fn term(&self, index: u64) -> Option<u64> {
        if index == self.compacted.index {
            return Some(self.compacted.term);
        }
        self.log.noted(index).map(|noted| noted.term)
    }

    /// The total size of the entries after `index`.
    pub fn log_bytes_after(&self, index: u64) -> u64 {
        let skip = index.saturating_sub(self.compacted.index);
        let after = self.log.noted.iter().skip(usize::try_from(skip).unwrap_or(usize::MAX));
        after.map(|noted| u64::from(noted.bytes)).sum()
    }

    /// Appends entries, replacing any from the first one's index on. Writes the hard state in the same batch.
    ///
    /// # Errors
    /// `StoreError::Order` if an entry would leave a gap or replace a committed one, or if the hard state would go back.
    pub fn append(
        &mut self,
        entries: Vec<Entry>,
        hard: Option<HardState>,
        durability: Durability,
    ) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        let mut last = self.log.last();
        if let Some(first) = entries.first() {
            if first.index <= self.hard.commit {
                return order("a committed entry would be replaced");
            }
            if first.index > last + 1 {
                return order("an entry would leave a gap");
            }
            if first.index <= last {
                batch.delete_range(Family::Log, encode::entry_key(first.index), encode::entry_key(last + 1));
            }
            let before = first.index - 1;
            let mut before = Position::new(before, self.term(before).unwrap_or_default());
            for entry in &entries {
                if entry.index != before.index + 1 || entry.term < before.term {
                    return order("entries do not follow each other");
                }
                StoreError::check_size("an entry", entry.data.len(), ENTRY_BYTES_MAX)?;
                before = entry.position();
                batch.put(Family::Log, encode::entry_key(entry.index), encode::entry(entry));
            }
            last = before.index;
        }
        if let Some(hard) = hard {
            self.check_vote(&hard, last)?;
            batch.put(Family::Meta, keys::HARD, encode::fact(keys::HARD, &hard));
        }
        if batch.is_empty() {
            return Ok(());
        }
        self.write(batch, durability)?;
        if let Some(first) = entries.first() {
            self.log.cut(first.index);
        }
        for entry in entries {
            self.log.push(entry);
        }
        self.log.trim(self.applied.index);
        self.hard = hard.unwrap_or(self.hard);
        Ok(())
    }

    pub(super) fn check_vote(&self, hard: &HardState, last: u64) -> Result<(), StoreError> {
        if hard.term < self.hard.term || hard.commit < self.hard.commit {
            return order("the term or the commit would go back");
        }
        if hard.term == self.hard.term && self.hard.vote != 0 && hard.vote != self.hard.vote {
            return order("a second vote would be given in one term");
        }
        if hard.commit > last {
            return order("the commit would be past the log");
        }
        Ok(())
    }

    /// Reads the entries from `low` (included) to `high` (excluded), until the next would exceed `bytes_max`; at least one.
    /// Fails with `StoreError::Order` if the log lacks any of them.
    pub fn entries(&self, low: u64, high: u64, bytes_max: usize) -> Result<Vec<Entry>, StoreError> {
        if low > high || low < self.first_index() || high > self.last_index() + 1 {
            return order("entries were asked for that the log has not");
        }
        let mut found: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut fits = |entry: &Entry| {
            bytes += size(entry);
            bytes <= bytes_max
        };
        let mut at = low;
        // The older ones, from the table.
        let old = self.log.recent_from().min(high);
        while at < old {
            for (key, value) in self.tables.scan(Family::Log, &encode::entry_key(at), READ_BYTES)? {
                let entry = encode::read_entry(&key, value)?;
                if entry.index != at {
                    return Err(StoreError::Gap {
                        missing: at,
                        next: entry.index,
                    });
                }
                if !fits(&entry) && !found.is_empty() {
                    return Ok(found);
                }
                found.push(entry);
                at += 1;
                if at >= old {
                    break;
                }
            }
        }
        // The newer ones, from memory.
        let skip = usize::try_from(at.saturating_sub(self.log.recent_from())).unwrap_or(usize::MAX);
        for entry in self.log.recent.iter().skip(skip) {
            if entry.index >= high || (!fits(entry) && !found.is_empty()) {
                break;
            }
            found.push(entry.clone());
        }
        Ok(found)
    }

    /// Removes the entries up to `to`, which must be applied (else `StoreError::Order`). A crash may bring them back, which is harmless.
    pub fn compact(&mut self, to: u64) -> Result<(), StoreError> {
        if to <= self.compacted.index {
            return Ok(());
        }
        let Some(term) = self.term(to).filter(|_| to <= self.applied.index) else {
            return order("an entry would be forgotten that is not applied");
        };
        let compacted = Position::new(to, term);
        let mut batch = Batch::default();
        batch.put(Family::Meta, keys::COMPACTED, encode::fact(keys::COMPACTED, &compacted));
        let first = encode::entry_key(self.first_index());
        batch.delete_range(Family::Log, first, encode::entry_key(to + 1));
        self.write(batch, Durability::Later)?;
        self.compacted = compacted;
        self.log.compact(to);
        Ok(())
    }
}
