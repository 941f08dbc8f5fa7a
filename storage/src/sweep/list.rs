//! Pack lists: which packs are good, condemned or gone.
//!
//! ```text
//! list     version u32 (1) · cluster u64 · begin u64 · session u64 · sessions open at Begin u32 × u64 · former clusters u32 × u64
//!          · attempts that moved something u32 × u64 · good: a set of packs · gone: a set
//!          · strikes u32 × { at u64 · a set } · forgotten u32 × { entry u64 · a set } · points u32 × 16 bytes
//! object   parts u32 × { length u32 · BLAKE3 32 } · the list, if it has no parts
//! ```
//! A set of packs is encoded as in checkpoints. All numbers and ids ascend, so a list has only one encoding. A list above 15 MiB is split into
//! parts, each a separate object. The parts are written first, so a visible list is always complete.

use std::collections::{BTreeMap, BTreeSet};

use tresor_vocabulary::ids::{PointId, SessionId};
use tresor_vocabulary::rule::{Rule, holds};

use super::{finished, put, read};
use crate::catalogue::StatePart;
use crate::error::{ErrorContext, FormatError, Result};
use crate::ids::{ClusterId, ListId, PackId, Writer};
use crate::index::runs::{Runs, take, take_u32, take_u64};
use crate::seal::ObjectKind;
use crate::vault::{Vault, names};

const VERSION: u32 = 1;
const WHAT: &str = "list of packs";
/// Maximum bytes of a list in one object.
const PART_MAX: usize = 15 << 20;
/// Maximum parts of a list. Three million points take four, and a billion packs some more.
const PARTS_MAX: usize = 256;

/// The status of a pack in a pack list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PackStatus {
    /// Indexes may answer with it.
    Good,
    /// Condemned: indexes hide it from all sessions that open afterwards. Readers still follow hints into it.
    Struck {
        /// The log index at which it was condemned. 0: this list condemns it, so the index is not known yet.
        at: u64,
    },
    /// It is being deleted.
    Gone,
}

/// Which packs of a vault are good, condemned or gone, and the sessions and points that this is based on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct List {
    /// The run and attempt that wrote the list.
    pub id: ListId,
    /// Sessions of its cluster that were open at Begin. Their packs are good, like those of later sessions.
    pub open: BTreeSet<SessionId>,
    /// Clusters that had held the vault before. All their sessions had ended.
    pub former: BTreeSet<ClusterId>,
    /// The attempts of this run whose step results record the moves.
    pub moves: BTreeSet<SessionId>,
    /// The points that were marked. ◆ After a takeover, no other manifest of an ended session is valid.
    pub points: BTreeSet<PointId>,
    good: Runs,
    gone: Runs,
    struck: BTreeMap<u64, Runs>,
    forgotten: BTreeMap<u64, Runs>,
}

impl List {
    /// Creates a list without packs.
    pub fn new(id: ListId) -> Self {
        Self {
            id,
            open: BTreeSet::new(),
            former: BTreeSet::new(),
            moves: BTreeSet::new(),
            points: BTreeSet::new(),
            good: Runs::default(),
            gone: Runs::default(),
            struck: BTreeMap::new(),
            forgotten: BTreeMap::new(),
        }
    }

    /// Turns the gone packs back into packs that this list condemns. This is for a replica that became the main store before it had the moved data.
    ///
    /// ◆ So these packs are marked and moved again if points need them. The earlier moved copies may no longer exist in any store.
    #[must_use]
    pub fn returned(mut self) -> Self {
        let gone = std::mem::take(&mut self.gone);
        if !gone.is_empty() {
            let struck = self.struck.entry(0).or_default();
            *struck = struck.joined(&gone);
        }
        self
    }

    /// Adds a pack. Panics unless each writer's packs come in ascending order, because a pack might otherwise get two statuses.
    pub fn add(&mut self, pack: PackId, standing: PackStatus) {
        let set = match standing {
            PackStatus::Good => &mut self.good,
            PackStatus::Struck { at } => self.struck.entry(at).or_default(),
            PackStatus::Gone => &mut self.gone,
        };
        assert!(set.push(pack), "packs are added in their order");
    }

    /// Records that a pack has data that only forgotten points needed. `entry` is the oldest log entry that forgot one. Panics like [`Self::add`].
    pub fn add_forgotten(&mut self, pack: PackId, entry: u64) {
        let set = self.forgotten.entry(entry).or_default();
        assert!(set.push(pack), "packs are added in their order");
    }

    /// Whether the session of a writer had ended at Begin.
    pub fn had_ended(&self, writer: Writer) -> bool {
        if writer.cluster == self.id.cluster {
            return writer.session.0 < self.id.begin && !self.open.contains(&writer.session);
        }
        // Clusters that the list does not know took the vault over later.
        self.former.contains(&writer.cluster)
    }

    /// The status of a pack.
    ///
    /// ◆ An unlisted pack whose session had ended at Begin counts as condemned by this list. It arrived after the store was listed, so the marks of
    /// this run and the next one do not protect data that relies on it.
    pub fn standing(&self, pack: PackId) -> PackStatus {
        if self.good.contains(pack) {
            return PackStatus::Good;
        }
        if self.gone.contains(pack) {
            return PackStatus::Gone;
        }
        let strike = self.struck.iter().find(|(_, packs)| packs.contains(pack));
        match strike {
            Some((at, _)) => PackStatus::Struck { at: *at },
            None if self.had_ended(pack.writer) => PackStatus::Struck { at: 0 },
            None => PackStatus::Good,
        }
    }

    /// Whether indexes may answer with a pack.
    pub fn is_good(&self, pack: PackId) -> bool {
        self.standing(pack) == PackStatus::Good || (!self.has(pack) && !holds(Rule::Absent))
    }

    /// The log index at which a pack was condemned, if it was. `counted` is the log index at which this list took effect, or was taken over.
    ///
    /// ◆ Positions in another cluster's log mean nothing in the log of `reader`. But all these condemnations happened before it took the list over.
    pub fn struck_at(&self, pack: PackId, counted: u64, reader: ClusterId) -> Option<u64> {
        match self.standing(pack) {
            PackStatus::Struck { at } if at != 0 && reader == self.id.cluster => Some(at),
            PackStatus::Struck { .. } => Some(counted),
            PackStatus::Good | PackStatus::Gone => None,
        }
    }

    fn has(&self, pack: PackId) -> bool {
        let mut sets = [&self.good, &self.gone].into_iter().chain(self.struck.values());
        sets.any(|packs| packs.contains(pack))
    }

    /// Whether the pack may be missing from the store: this list or an earlier one deleted it, or no point needs it.
    pub fn explains_absence(&self, pack: PackId) -> bool {
        let is_kept = self.good.contains(pack) || self.struck.values().any(|packs| packs.contains(pack));
        self.had_ended(pack.writer) && !is_kept
    }

    /// Whether a stored manifest is valid after a takeover: its point was marked, or its session had not ended at Begin.
    pub fn counts(&self, point: PointId, writer: Writer) -> bool {
        self.points.contains(&point) || !self.had_ended(writer) || !holds(Rule::Late)
    }

    /// Good packs, ascending.
    pub fn good(&self) -> impl Iterator<Item = PackId> {
        self.good.each()
    }

    /// The writers of good and condemned packs.
    #[doc(hidden)]
    pub fn kept_writers(&self) -> BTreeSet<Writer> {
        let sets = self.struck.values().chain([&self.good]);
        sets.flat_map(Runs::iter).map(|(writer, _)| writer).collect()
    }

    /// Packs that are being deleted, ascending.
    pub fn gone(&self) -> impl Iterator<Item = PackId> {
        self.gone.each()
    }

    /// Condemned packs with the log index of their condemnation. 0: this list condemns them.
    pub fn struck(&self) -> impl Iterator<Item = (u64, PackId)> {
        let strikes = self.struck.iter();
        strikes.flat_map(|(at, packs)| packs.each().map(|pack| (*at, pack)))
    }

    /// The oldest log entry whose forgotten points still have data of their own in the store. Packs that this list deletes do not count.
    pub fn oldest_forgotten(&self) -> Option<u64> {
        let mut entries = self.forgotten.iter();
        let left = entries.find(|(_, packs)| packs.each().any(|pack| !self.gone.contains(pack)));
        left.map(|(entry, _)| *entry)
    }

    /// Packs that have data which only forgotten points needed, by the oldest entry of the log that forgot one of them.
    pub fn forgotten(&self) -> impl Iterator<Item = (u64, PackId)> {
        let entries = self.forgotten.iter();
        entries.flat_map(|(entry, packs)| packs.each().map(|pack| (*entry, pack)))
    }

    /// Encodes the list in its canonical form.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = VERSION.to_le_bytes().to_vec();
        for number in [self.id.cluster.0, self.id.begin, self.id.session.0] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        encode_numbers(self.open.iter().map(|session| session.0), &mut bytes);
        encode_numbers(self.former.iter().map(|cluster| cluster.0), &mut bytes);
        encode_numbers(self.moves.iter().map(|session| session.0), &mut bytes);
        self.good.encode(&mut bytes);
        self.gone.encode(&mut bytes);
        for sets in [&self.struck, &self.forgotten] {
            encode_count(sets.len(), &mut bytes);
            for (number, packs) in sets {
                bytes.extend_from_slice(&number.to_le_bytes());
                packs.encode(&mut bytes);
            }
        }
        encode_count(self.points.len(), &mut bytes);
        bytes.extend(self.points.iter().flat_map(|point| point.0));
        bytes
    }

    /// Decodes a list, and checks that it has this `id`. The input's length bounds the memory use.
    pub fn decode(id: ListId, bytes: &[u8]) -> Result<Self, FormatError> {
        let mut rest = bytes;
        let rest = &mut rest;
        FormatError::check_version("version of a list of packs", take_u32(rest, WHAT)?, VERSION)?;
        let found = ListId {
            cluster: ClusterId(take_u64(rest, WHAT)?),
            begin: take_u64(rest, WHAT)?,
            session: SessionId(take_u64(rest, WHAT)?),
        };
        FormatError::check_same("name of the list", &id, &found)?;
        let open = decode_numbers(rest)?.into_iter().map(SessionId).collect();
        let former = decode_numbers(rest)?.into_iter().map(ClusterId).collect();
        let moves = decode_numbers(rest)?.into_iter().map(SessionId).collect();
        let good = Runs::decode(rest, WHAT)?;
        let gone = Runs::decode(rest, WHAT)?;
        let (struck, forgotten) = (decode_sets(rest)?, decode_sets(rest)?);
        let count = take_u32(rest, WHAT)?;
        let points = take(rest, u64::from(count) * 16, WHAT)?.as_chunks::<16>().0;
        check_order(points)?;
        finished(rest, WHAT)?;
        Ok(Self {
            id,
            open,
            former,
            moves,
            points: points.iter().map(|point| PointId(*point)).collect(),
            good,
            gone,
            struck,
            forgotten,
        })
    }
}

fn encode_count(count: usize, bytes: &mut Vec<u8>) {
    let count = u32::try_from(count).expect("no vault has so many");
    bytes.extend_from_slice(&count.to_le_bytes());
}

fn encode_numbers(numbers: impl ExactSizeIterator<Item = u64>, bytes: &mut Vec<u8>) {
    encode_count(numbers.len(), bytes);
    bytes.extend(numbers.flat_map(u64::to_le_bytes));
}

fn check_order<T: Ord>(ascending: &[T]) -> Result<(), FormatError> {
    match ascending.is_sorted_by(|a, b| a < b) {
        true => Ok(()),
        false => Err(FormatError::Malformed(WHAT, "numbers are out of order")),
    }
}

fn decode_numbers(rest: &mut &[u8]) -> Result<Vec<u64>, FormatError> {
    let count = take_u32(rest, WHAT)?;
    let numbers = take(rest, u64::from(count) * 8, WHAT)?.as_chunks::<8>().0;
    let numbers: Vec<u64> = numbers.iter().map(|number| u64::from_le_bytes(*number)).collect();
    check_order(&numbers)?;
    Ok(numbers)
}

fn decode_sets(rest: &mut &[u8]) -> Result<BTreeMap<u64, Runs>, FormatError> {
    let mut sets: BTreeMap<u64, Runs> = BTreeMap::new();
    for _ in 0..take_u32(rest, WHAT)? {
        let number = take_u64(rest, WHAT)?;
        let packs = Runs::decode(rest, WHAT)?;
        if packs.is_empty() || sets.last_key_value().is_some_and(|(last, _)| *last >= number) {
            return Err(FormatError::Malformed(WHAT, "sets of packs are empty or out of order"));
        }
        sets.insert(number, packs);
    }
    Ok(sets)
}

/// Uploads a list, its parts first, and returns the bytes written. The list has no effect until the log records it.
pub async fn put_list(vault: &Vault, list: &List) -> Result<u64> {
    let (writer, list_bytes) = (list.id.writer(), list.encode());
    let parts: Vec<&[u8]> = match list_bytes.len() > PART_MAX {
        true => list_bytes.chunks(PART_MAX).collect(),
        false => Vec::new(),
    };
    FormatError::check_bound("parts of a list of packs", parts.len(), PARTS_MAX)?;
    let mut head = Vec::new();
    encode_count(parts.len(), &mut head);
    let mut bytes = 0;
    for (number, part) in (0..).zip(&parts) {
        let name = names::list_part(list.id, number);
        bytes += put(vault, ObjectKind::List, writer, u32::from(number) + 1, &name, part).await?;
        let StatePart { length, hash } = StatePart::of(part);
        head.extend_from_slice(&length.to_le_bytes());
        head.extend_from_slice(&hash);
    }
    if parts.is_empty() {
        head.extend_from_slice(&list_bytes);
    }
    bytes += put(vault, ObjectKind::List, writer, 0, &names::list(list.id), &head).await?;
    Ok(bytes)
}

/// Checks the head object of a list without reading its parts.
pub(crate) fn check_head(id: ListId, mut head: &[u8]) -> Result<(), FormatError> {
    match take_u32(&mut head, WHAT)? {
        0 => List::decode(id, head).map(drop),
        parts => {
            FormatError::check_bound("parts of a list of packs", parts, PARTS_MAX)?;
            take(&mut head, u64::from(parts) * 36, WHAT)?;
            finished(head, WHAT)
        }
    }
}

/// Reads a list with all its parts, and verifies their lengths and hashes.
pub async fn read_list(vault: &Vault, id: ListId) -> Result<List> {
    let name = names::list(id);
    let doing = || format!("read {name}");
    let (_, head) = read(vault, ObjectKind::List, &name).await?;
    let mut rest = head.as_slice();
    let count = take_u32(&mut rest, WHAT).doing(doing)?;
    FormatError::check_bound("parts of a list of packs", count, PARTS_MAX).doing(doing)?;
    if count == 0 {
        return List::decode(id, rest).doing(doing);
    }
    let mut list = Vec::new();
    for number in 0..count as u16 {
        let length = take_u32(&mut rest, WHAT).doing(doing)?;
        let hash = take(&mut rest, 32, WHAT).doing(doing)?;
        let (_, part) = read(vault, ObjectKind::List, &names::list_part(id, number)).await?;
        let found = StatePart::of(&part);
        if (found.length, found.hash.as_slice()) != (length, hash) {
            return Err(FormatError::Malformed(WHAT, "a part is not the one that it names")).doing(doing);
        }
        list.extend_from_slice(&part);
    }
    finished(rest, WHAT).doing(doing)?;
    List::decode(id, &list).doing(doing)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use tresor_vocabulary::failure::Kind;
    use tresor_vocabulary::ids::VaultId;

    use super::*;
    use crate::backend::{Backend as _, Memory};
    use crate::chunk::Profile;
    use crate::ids::PartId;
    use crate::keys::Keyring;

    const ID: ListId = ListId {
        cluster: ClusterId(7),
        begin: 100,
        session: SessionId(101),
    };

    fn pack(cluster: u64, session: u64, seq: u32) -> PackId {
        PackId::new(Writer::new(ClusterId(cluster), SessionId(session), PartId(1)), seq)
    }

    fn list() -> List {
        let mut list = List::new(ID);
        list.open.insert(SessionId(90));
        list.former.insert(ClusterId(3));
        list.points.insert(PointId([5; 16]));
        for (seq, standing) in [
            (0, PackStatus::Good),
            (1, PackStatus::Struck { at: 40 }),
            (2, PackStatus::Struck { at: 0 }),
            (3, PackStatus::Gone),
        ] {
            list.add(pack(7, 50, seq), standing);
        }
        list.add_forgotten(pack(7, 50, 1), 60);
        list.add_forgotten(pack(7, 50, 3), 30);
        list
    }

    #[test]
    fn packs_stand_as_they_were_added() {
        let list = list();
        assert_eq!(list.standing(pack(7, 50, 0)), PackStatus::Good);
        assert_eq!(list.standing(pack(7, 50, 1)), PackStatus::Struck { at: 40 });
        assert_eq!(list.standing(pack(7, 50, 2)), PackStatus::Struck { at: 0 });
        assert_eq!(list.standing(pack(7, 50, 3)), PackStatus::Gone);
        assert_eq!(
            list.struck().map(|(at, pack)| (at, pack.seq)).collect::<Vec<_>>(),
            [(0, 2), (40, 1)]
        );
        assert_eq!(
            list.oldest_forgotten(),
            Some(60),
            "the data of entry 30 go with this list"
        );
    }

    #[test]
    fn a_pack_that_it_lacks_is_struck_unless_its_session_lasted_beyond_begin() {
        let list = list();
        for (absent, standing) in [
            (pack(7, 50, 4), PackStatus::Struck { at: 0 }),
            (pack(7, 90, 0), PackStatus::Good),
            (pack(7, 101, 0), PackStatus::Good),
            (pack(3, 900, 0), PackStatus::Struck { at: 0 }),
            (pack(8, 1, 0), PackStatus::Good),
        ] {
            assert_eq!(list.standing(absent), standing, "{absent}");
            assert_eq!(list.explains_absence(absent), standing != PackStatus::Good, "{absent}");
        }
        assert!(!list.explains_absence(pack(7, 50, 0)), "it is lost");
        assert!(!list.explains_absence(pack(7, 50, 1)), "readers may still need it");
        assert!(list.explains_absence(pack(7, 50, 3)));
    }

    #[test]
    fn a_strike_has_the_entry_of_the_log_that_asks() {
        let list = list();
        let at = |seq, reader| list.struck_at(pack(7, 50, seq), 70, ClusterId(reader));
        assert_eq!(
            [0, 1, 2, 3, 4].map(|seq| at(seq, 7)),
            [None, Some(40), Some(70), None, Some(70)]
        );
        assert_eq!(at(1, 8), Some(70), "entry 40 is of another log");
    }

    #[test]
    fn what_a_returned_list_calls_gone_is_struck_by_it() {
        let returned = list().returned();
        assert_eq!(returned.gone().count(), 0);
        assert_eq!(returned.standing(pack(7, 50, 3)), PackStatus::Struck { at: 0 });
        assert_eq!(returned.standing(pack(7, 50, 1)), PackStatus::Struck { at: 40 });
        assert_eq!(returned.struck_at(pack(7, 50, 3), 70, ClusterId(7)), Some(70));
        let none = List::new(ID);
        assert_eq!(none.clone().returned(), none);
    }

    #[test]
    fn a_taker_counts_points_that_were_marked_or_came_later() {
        let list = list();
        let writer = |session| pack(7, session, 0).writer;
        assert!(list.counts(PointId([5; 16]), writer(50)));
        assert!(
            !list.counts(PointId([6; 16]), writer(50)),
            "it was given up, or came too late"
        );
        assert!(list.counts(PointId([6; 16]), writer(90)));
        assert!(list.counts(PointId([6; 16]), writer(120)));
    }

    fn lists() -> impl Strategy<Value = List> {
        let packs = proptest::collection::btree_map((0..3u64, 0..12u32), (0..5u64, any::<bool>()), 0..40);
        let numbers = || proptest::collection::btree_set(any::<u64>(), 0..4);
        let points = proptest::collection::btree_set(any::<[u8; 16]>(), 0..5);
        (packs, numbers(), numbers(), numbers(), points).prop_map(|(packs, open, former, moves, points)| {
            let mut list = List::new(ID);
            list.open = open.into_iter().map(SessionId).collect();
            list.former = former.into_iter().map(ClusterId).collect();
            list.moves = moves.into_iter().map(SessionId).collect();
            list.points = points.into_iter().map(PointId).collect();
            for ((session, seq), (what, is_forgotten)) in packs {
                let standing = match what {
                    0 => PackStatus::Good,
                    1 => PackStatus::Gone,
                    at => PackStatus::Struck { at: at - 2 },
                };
                list.add(pack(7, session, seq), standing);
                if is_forgotten {
                    list.add_forgotten(pack(7, session, seq), what);
                }
            }
            list
        })
    }

    proptest! {
        #[test]
        fn any_list_survives_its_bytes(list in lists()) {
            let bytes = list.encode();
            prop_assert_eq!(List::decode(ID, &bytes), Ok(list));
            for cut in 0..bytes.len() {
                prop_assert!(List::decode(ID, &bytes[..cut]).is_err(), "cut at {cut}");
            }
            prop_assert!(List::decode(ID, &[&bytes[..], &[0]].concat()).is_err());
        }

        #[test]
        fn any_bytes_are_read_exactly_or_refused(bytes in proptest::collection::vec(prop_oneof![0..3u8, any::<u8>()], 0..200)) {
            let bytes = [&List::new(ID).encode()[..28], &bytes[..]].concat();
            if let Ok(list) = List::decode(ID, &bytes) {
                prop_assert_eq!(list.encode(), bytes);
            }
        }
    }

    #[tokio::test]
    async fn a_large_list_is_found_whole_or_not_at_all() {
        let store = Memory::new();
        let vault = Vault::new(
            VaultId([1; 16]),
            Profile::default(),
            Arc::new(store.clone()),
            Keyring::generate(),
        );
        for points in [0_u64, 1_100_000] {
            let mut list = list();
            list.id.session = SessionId(points);
            let point = |number: u64| PointId((u128::from(number) << 64).to_be_bytes());
            list.points.extend((0..points).map(point));
            put_list(&vault, &list).await.unwrap();
            // An answer was lost, and the same attempt puts it again.
            put_list(&vault, &list).await.unwrap();
            assert_eq!(read_list(&vault, list.id).await.unwrap(), list);
            let other = ListId { begin: 99, ..list.id };
            assert_eq!(read_list(&vault, other).await.unwrap_err().kind(), Kind::Missing);
        }
        let large = ListId {
            session: SessionId(1_100_000),
            ..ID
        };
        store.delete(&names::list_part(large, 1)).await.unwrap();
        assert!(read_list(&vault, large).await.is_err());
    }
}
