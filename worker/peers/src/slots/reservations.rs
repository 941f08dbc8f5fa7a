//! Tracks in memory, for a limited time, which session is about to store which chunk. It is advisory: a lost reservation only costs a duplicate.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;
use tresor_storage::ids::ChunkId;
use tresor_storage::index::LookupResult;
use tresor_worker_host::blocking::lock;

/// A session uploads a pack when it has 32 MiB of new data. At 1 MB/s of new data that takes half a minute.
const LIFETIME: Duration = Duration::from_secs(60);
/// Reservations per vault, about 24 MB. Eight backups with two packs in flight each need about 30,000.
const RESERVATIONS_MAX: usize = 1 << 18;

/// The reserved chunks of a vault. Each worker that reads for a session is a separate holder.
#[derive(Debug, Default)]
pub(crate) struct Reservations(Mutex<Table>);

#[derive(Debug, Clone, Copy)]
struct Reservation {
    holder: u64,
    made: Instant,
}

#[derive(Debug, Default)]
struct Table {
    by_id: HashMap<ChunkId, Reservation>,
    /// In creation order. Includes stale entries of reservations that have ended or were made again.
    order: VecDeque<(Instant, ChunkId)>,
    /// Number of calls of `settle`.
    stored: u64,
}

/// A lookup that reserves the new chunks.
///
/// Another session may store a chunk between this lookup and the reservation. Then neither the index answer nor a reservation shows it.
/// So if any reservation ended meanwhile, the new ids are looked up once more. They are reserved by then, so the race cannot repeat.
#[derive(Debug)]
pub(crate) struct ReservingLookup<'a> {
    reservations: &'a Reservations,
    holder: u64,
    /// The ids to look up next.
    open: Vec<ChunkId>,
    /// The position in `answers` of each id in `open`.
    places: Vec<usize>,
    answers: Vec<LookupResult>,
    /// [`Table::stored`] before the first lookup.
    stored: u64,
    is_reserved: bool,
}

impl ReservingLookup<'_> {
    /// The ids to look up for [`ReservingLookup::hear`]. None if everything is answered. This happens at most twice.
    pub(crate) fn open(&self) -> Option<&[ChunkId]> {
        (!self.open.is_empty()).then_some(&self.open)
    }

    /// Takes the index's answers for [`ReservingLookup::open`]. The caller must then store the new chunks, unless another session has reserved them.
    pub(crate) fn hear(&mut self, found: Vec<LookupResult>) {
        let places = std::mem::take(&mut self.places);
        let asked = places.into_iter().zip(std::mem::take(&mut self.open)).zip(found);
        let mut table = self.reservations.table();
        if std::mem::replace(&mut self.is_reserved, true) {
            for ((place, id), answer) in asked.filter(|(_, answer)| *answer != LookupResult::New) {
                self.answers[place] = answer;
                table.release(&id, self.holder);
            }
            return;
        }
        let is_again = table.stored != self.stored;
        let now = Instant::now();
        for ((place, id), answer) in asked {
            self.answers[place] = answer;
            if answer != LookupResult::New || self.holder == 0 {
                continue;
            }
            if table.reserve(id, self.holder, now) {
                self.answers[place] = LookupResult::Reserved;
            }
            if is_again {
                self.open.push(id);
                self.places.push(place);
            }
        }
    }

    /// The answers, in the order of the requested ids.
    pub(crate) fn answers(self) -> Vec<LookupResult> {
        self.answers
    }
}

impl Reservations {
    /// Starts a lookup for `holder`. Holder 0 reserves nothing.
    pub(crate) fn ask(&self, ids: Vec<ChunkId>, holder: u64) -> ReservingLookup<'_> {
        ReservingLookup {
            reservations: self,
            holder,
            places: (0..ids.len()).collect(),
            answers: vec![LookupResult::New; ids.len()],
            open: ids,
            stored: self.table().stored,
            is_reserved: false,
        }
    }

    /// Ends the reservations of chunks that are now stored and indexed.
    pub(crate) fn settle<'a>(&self, ids: impl Iterator<Item = &'a ChunkId>) {
        let mut table = self.table();
        table.stored += 1;
        for id in ids {
            table.by_id.remove(id);
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        // Reservations are advisory, so a poisoned lock is harmless.
        lock(&self.0)
    }
}

impl Table {
    /// Returns whether another holder has reserved `id`. If it is free, reserves it for `holder`.
    fn reserve(&mut self, id: ChunkId, holder: u64, now: Instant) -> bool {
        self.expire(now);
        match self.by_id.get(&id) {
            Some(reservation) if now.duration_since(reservation.made) < LIFETIME => reservation.holder != holder,
            _ => {
                if self.order.len() >= 2 * RESERVATIONS_MAX {
                    // Most of these chunks have been stored meanwhile.
                    let by_id = &self.by_id;
                    self.order
                        .retain(|(made, id)| by_id.get(id).is_some_and(|reservation| reservation.made == *made));
                }
                if self.by_id.len() < RESERVATIONS_MAX {
                    self.by_id.insert(id, Reservation { holder, made: now });
                    self.order.push_back((now, id));
                }
                false
            }
        }
    }

    /// Drops the reservation of `holder` for a chunk that is already stored.
    fn release(&mut self, id: &ChunkId, holder: u64) {
        if self
            .by_id
            .get(id)
            .is_some_and(|reservation| reservation.holder == holder)
        {
            self.by_id.remove(id);
        }
    }

    /// Drops a few ended reservations. Dropping a full table at once would stall all lookups.
    fn expire(&mut self, now: Instant) {
        for _ in 0..8 {
            let Some((made, id)) = self.order.front() else { return };
            let is_gone = self.by_id.get(id).is_none_or(|reservation| reservation.made != *made);
            if !is_gone && now.duration_since(*made) < LIFETIME {
                return;
            }
            if !is_gone {
                self.by_id.remove(id);
            }
            self.order.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use tresor_storage::ids::{ClusterId, Location, PackId, PartId, Writer};
    use tresor_vocabulary::ids::SessionId;

    use super::*;

    const A: u64 = 1;
    const B: u64 = 2;

    fn id(n: u8) -> ChunkId {
        ChunkId([n; 32])
    }

    #[test]
    fn the_first_who_asks_reserves_and_others_are_told() {
        let now = Instant::now();
        let mut table = Table::default();
        assert!(!table.reserve(id(1), A, now));
        assert!(table.reserve(id(1), B, now));
        assert!(!table.reserve(id(1), A, now), "its own reservation is none to it");
        assert!(!table.reserve(id(2), B, now));
    }

    #[test]
    fn a_reservation_ends_when_the_chunk_is_stored_or_time_is_up() {
        let now = Instant::now();
        let reservations = Reservations::default();
        reservations.table().reserve(id(1), A, now);
        reservations.settle([id(1)].iter());
        let mut table = reservations.table();
        assert!(!table.reserve(id(1), B, now), "settled");
        table.reserve(id(2), A, now);
        let later = now + LIFETIME;
        assert!(!table.reserve(id(2), B, later), "it ran out, and is B's now");
        assert!(table.reserve(id(2), A, later));
    }

    #[test]
    fn what_was_reserved_anew_is_not_ended_by_the_time_of_the_first() {
        let now = Instant::now();
        let half = now + LIFETIME / 2;
        let reservations = Reservations::default();
        reservations.table().reserve(id(1), A, now);
        reservations.settle([id(1)].iter());
        let mut table = reservations.table();
        table.reserve(id(1), A, half);
        assert!(table.reserve(id(1), B, now + LIFETIME), "the second reservation stands");
        assert!(!table.reserve(id(1), B, half + LIFETIME));
    }

    fn somewhere() -> Location {
        let writer = Writer {
            cluster: ClusterId(1),
            session: SessionId(1),
            part: PartId(1),
        };
        Location {
            pack: PackId { writer, seq: 0 },
            frame_offset: 0,
            frame_length: 1,
            place: 0,
        }
    }

    /// Returns the answers and the number of ids in each lookup. The index knows `known`, and after the first lookup also `later`.
    fn ask(
        reservations: &Reservations,
        holder: u64,
        ids: &[u8],
        known: &[u8],
        later: &[u8],
    ) -> (Vec<&'static str>, Vec<usize>) {
        let mut known: Vec<ChunkId> = known.iter().copied().map(id).collect();
        let mut looks = Vec::new();
        let mut question = reservations.ask(ids.iter().copied().map(id).collect(), holder);
        while let Some(open) = question.open() {
            let of = |id: &ChunkId| match known.contains(id) {
                true => LookupResult::Known(somewhere()),
                false => LookupResult::New,
            };
            let found = open.iter().map(of).collect();
            if looks.is_empty() && !later.is_empty() {
                let stored: Vec<ChunkId> = later.iter().copied().map(id).collect();
                reservations.settle(stored.iter());
                known.extend(stored);
            }
            looks.push(open.len());
            question.hear(found);
        }
        let word = |answer| match answer {
            LookupResult::Known(_) => "known",
            LookupResult::New => "new",
            LookupResult::Reserved => "reserved",
        };
        (question.answers().into_iter().map(word).collect(), looks)
    }

    #[test]
    fn a_chunk_that_is_stored_between_the_look_and_the_reservation_is_known() {
        let reservations = Reservations::default();
        assert_eq!(ask(&reservations, A, &[1, 2], &[], &[]), (vec!["new", "new"], vec![2]));
        let (answers, looks) = ask(&reservations, B, &[1, 2, 3, 4], &[4], &[1]);
        assert_eq!(answers, ["known", "reserved", "new", "known"]);
        assert_eq!(looks, [4, 3], "what was new is looked up again, and nothing else");
        assert_eq!(
            reservations.table().by_id.len(),
            2,
            "what is stored is reserved by nobody"
        );
    }

    #[test]
    fn nobody_waits_for_one_who_has_just_learned_that_it_is_stored() {
        let reservations = Reservations::default();
        let new = || vec![LookupResult::New];
        let mut questions = [reservations.ask(vec![id(1)], A), reservations.ask(vec![id(1)], B)];
        // A third session stored it after both lookups.
        reservations.settle([id(1)].iter());
        questions.iter_mut().for_each(|question| question.hear(new()));
        for mut question in questions {
            assert_eq!(question.open(), Some([id(1)].as_slice()));
            question.hear(vec![LookupResult::Known(somewhere())]);
            assert_eq!(question.answers(), [LookupResult::Known(somewhere())]);
        }
        assert!(reservations.table().by_id.is_empty());
    }

    #[test]
    fn while_nothing_is_stored_everything_is_looked_up_once() {
        let reservations = Reservations::default();
        assert_eq!(
            ask(&reservations, A, &[1, 2], &[1], &[]),
            (vec!["known", "new"], vec![2])
        );
        assert_eq!(ask(&reservations, A, &[2], &[], &[]), (vec!["new"], vec![1]));
        assert_eq!(ask(&reservations, A, &[], &[], &[]), (vec![], vec![]));
    }

    #[test]
    fn who_stores_nothing_reserves_nothing() {
        let reservations = Reservations::default();
        assert_eq!(ask(&reservations, 0, &[1], &[], &[2]), (vec!["new"], vec![1]));
        assert_eq!(ask(&reservations, A, &[1], &[], &[]), (vec!["new"], vec![1]));
        assert_eq!(
            ask(&reservations, 0, &[1], &[], &[]),
            (vec!["new"], vec![1]),
            "nor is told"
        );
    }

    #[test]
    fn there_are_never_more_than_so_many() {
        let now = Instant::now();
        let mut table = Table::default();
        for n in 0..RESERVATIONS_MAX as u64 + 10 {
            let mut bytes = [0; 32];
            bytes[..8].copy_from_slice(&n.to_le_bytes());
            table.reserve(ChunkId(bytes), A, now);
        }
        assert_eq!(table.by_id.len(), RESERVATIONS_MAX);
        assert_eq!(table.order.len(), RESERVATIONS_MAX);
        let (_, last) = table.order[RESERVATIONS_MAX - 1];
        assert!(!table.reserve(last, B, now + LIFETIME), "it has ended");
        assert_eq!(table.by_id.len(), RESERVATIONS_MAX - 8);
    }
}
