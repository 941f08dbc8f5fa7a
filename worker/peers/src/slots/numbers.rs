//! Counts the answers of a slot owner, and its entries.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tresor_storage::index::LookupResult;

use super::peer::PeerError;
use super::wire::ChangeOutcome;

/// Updated once per call, for all of its ids.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    held: AtomicU64,
    answers: [AtomicU64; 4],
    inserts: [AtomicU64; 3],
    refused: AtomicU64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Numbers {
    pub held: u64,
    /// Incomplete slots, summed over all vaults.
    pub filling: u64,
    pub answers: [(&'static str, u64); 4],
    pub inserts: [(&'static str, u64); 3],
    pub refused: u64,
    pub index: IndexNumbers,
}

/// The total resource use of chunk index databases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IndexNumbers {
    pub open: u64,
    pub entries: u64,
    pub cache: u64,
    pub memtables: u64,
    pub tables: u64,
    pub disk: u64,
}

impl IndexNumbers {
    /// Adds one database, from its own statistics. No entry is read.
    pub fn count(&mut self, index: &tresor_storage::index::RocksIndex) {
        let memory = index.memory();
        self.add(&Self {
            open: 1,
            entries: index.entries_estimate(),
            cache: memory.cache,
            memtables: memory.memtables,
            tables: memory.tables,
            disk: index.disk_bytes(),
        });
    }

    pub fn add(&mut self, more: &Self) {
        self.open += more.open;
        self.entries += more.entries;
        self.cache += more.cache;
        self.memtables += more.memtables;
        self.tables += more.tables;
        self.disk += more.disk;
    }
}

impl Counts {
    pub(super) fn set_held(&self, slots: usize) {
        self.held.store(slots as u64, Relaxed);
    }

    pub(super) fn note_answers(&self, answers: &Result<Vec<Option<LookupResult>>, PeerError>) {
        self.note(&self.answers, answers, |answer| match answer {
            Some(LookupResult::Known(_)) => 0,
            Some(LookupResult::New) => 1,
            Some(LookupResult::Reserved) => 2,
            None => 3,
        });
    }

    pub(super) fn note_inserts(&self, changed: &Result<Vec<ChangeOutcome>, PeerError>) {
        self.note(&self.inserts, changed, |changed| match changed {
            ChangeOutcome::Taken => 0,
            ChangeOutcome::NotKept | ChangeOutcome::NotNoted => 1,
            ChangeOutcome::NotHeld | ChangeOutcome::Otherwise => 2,
        });
    }

    /// Adds each result to its counter in `sums`. A refused call counts once.
    fn note<T, const N: usize>(&self, sums: &[AtomicU64; N], all: &Result<Vec<T>, PeerError>, place: fn(&T) -> usize) {
        match all {
            Ok(all) => {
                let mut counts = [0; N];
                for one in all {
                    counts[place(one)] += 1;
                }
                for (sum, count) in sums.iter().zip(counts) {
                    sum.fetch_add(count, Relaxed);
                }
            }
            Err(PeerError::Fenced { .. } | PeerError::Refused { .. }) => drop(self.refused.fetch_add(1, Relaxed)),
            Err(_) => {}
        }
    }

    pub(super) fn numbers(&self, filling: u64, index: IndexNumbers) -> Numbers {
        let get = |count: &AtomicU64| count.load(Relaxed);
        let [known, new, claimed, elsewhere] = self.answers.each_ref().map(get);
        let [taken, not_kept, not_held] = self.inserts.each_ref().map(get);
        Numbers {
            held: get(&self.held),
            filling,
            answers: [
                ("known", known),
                ("new", new),
                ("claimed", claimed),
                ("not_held", elsewhere),
            ],
            inserts: [("taken", taken), ("not_kept", not_kept), ("not_held", not_held)],
            refused: get(&self.refused),
            index,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_counted_by_their_answers_and_refused_calls_as_calls() {
        let counts = Counts::default();
        counts.note_answers(&Ok(vec![
            Some(LookupResult::New),
            Some(LookupResult::Reserved),
            None,
            Some(LookupResult::New),
        ]));
        let over = PeerError::Fenced(String::from("session 3 is over"));
        counts.note_answers(&Err(over));
        counts.note_answers(&Err(PeerError::Unreachable(String::new())));
        let inserts = [
            ChangeOutcome::Taken,
            ChangeOutcome::NotHeld,
            ChangeOutcome::Taken,
            ChangeOutcome::NotKept,
        ];
        counts.note_inserts(&Ok(inserts.to_vec()));
        counts.set_held(7);
        let numbers = counts.numbers(1, IndexNumbers::default());
        assert_eq!(
            numbers.answers,
            [("known", 0), ("new", 2), ("claimed", 1), ("not_held", 1)]
        );
        assert_eq!(numbers.inserts, [("taken", 2), ("not_kept", 1), ("not_held", 1)]);
        assert_eq!((numbers.held, numbers.refused), (7, 1));
    }
}
