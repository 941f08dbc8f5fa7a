//! Step results ("papers"): the data that the jobs of a garbage collection run pass on, since they may run on several workers.
//!
//! ```text
//! paper    version u32 (1) · kind u8 · what follows
//! 0 head   other pieces u32. It is piece 0, and is written last, so its presence proves that all pieces exist
//! 1 packs  a list of packs with their lengths, encoded as slot owners exchange it
//! 2 needs  forgotten u64 · packs u32 × { writer 3 × u64 · seq u32 · frames u32 × { offset u32 · length u32 · kind u8
//!          · places u32 × { first u32 · count u32 } } }
//!          Places are grains of data, or bytes of leaves and nodes
//! 3 order  places u32 × { writer 3 × u64 · seq u32 · frame offset u32 · frame length u32 · place u32 }
//! 4 kept   a set of packs, as in checkpoints
//! 5 points u32 × 16 bytes
//! 6 moved  packs u32 × { writer 3 × u64 · seq u32 · length u32 · an object of `moved/` }
//! ```

use std::collections::{BTreeMap, BTreeSet};

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tresor_vocabulary::ids::PointId;

use super::{Moved, finished, put, read};
use crate::bounds::GRAIN;
use crate::error::{Error, ErrorContext, FormatError, Result};
use crate::ids::{ListId, Location, PackId, Writer};
use crate::index::rebuild::PackList;
use crate::index::runs::{Runs, encode_writer, take, take_u32, take_u64, take_writer};
use crate::seal::{FrameKind, ObjectKind};
use crate::vault::{Vault, names};

const VERSION: u32 = 1;
const WHAT: &str = "garbage collection phase result";
/// Target size of one step result, bytes.
pub const PAPER_TARGET: usize = 8 << 20;
/// Maximum packs in one [`StepResult::Kept`].
pub const KEPT_MAX: usize = 1 << 18;
/// Step results that are read concurrently.
const READS: usize = 4;
/// Section `n` has its head at `n` times this piece number. Section 0 has all step results, and `shares` writes the others.
const SECTION_PIECES: u32 = 1 << 23;

/// Places in a frame, as ranges that ascend and do not touch: grains of data, or bytes of leaves and nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlaceRanges(Vec<(u32, u32)>);

impl PlaceRanges {
    /// Adds the half-open range `first..end`.
    pub fn add(&mut self, first: u32, end: u32) {
        if first >= end {
            return;
        }
        // Merge the ranges that overlap or touch the new one.
        let from = self.0.partition_point(|(_, before)| *before < first);
        let to = self.0.partition_point(|(next, _)| *next <= end);
        let met = &self.0[from..to];
        let first = met.first().map_or(first, |(other, _)| first.min(*other));
        let end = met.last().map_or(end, |(_, other)| end.max(*other));
        self.0.splice(from..to, [(first, end)]);
    }

    /// Whether a range contains the place.
    pub fn contains(&self, place: u32) -> bool {
        let at = self.0.partition_point(|(_, end)| *end <= place);
        self.0.get(at).is_some_and(|(first, _)| *first <= place)
    }

    /// Whether any of these places is missing from `others`.
    pub fn exceed(&self, others: &Self) -> bool {
        // Ranges do not touch. So one that is covered is within a single range.
        let is_within = |(first, end): &(u32, u32)| {
            let at = others.0.partition_point(|(_, before)| before <= first);
            others.0.get(at).is_some_and(|(from, to)| from <= first && end <= to)
        };
        !self.0.iter().all(is_within)
    }

    /// The total number of places.
    pub fn count(&self) -> u64 {
        self.0.iter().map(|(first, end)| u64::from(end - first)).sum()
    }

    /// The half-open ranges, ascending.
    pub fn ranges(&self) -> impl Iterator<Item = (u32, u32)> {
        self.0.iter().copied()
    }
}

/// The live data in a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrameNeeds {
    /// Its length in the pack, as hints say.
    pub length: u32,
    /// Whether it holds leaves and nodes, not data.
    pub is_recipe: bool,
    /// The marked places.
    pub places: PlaceRanges,
}

impl FrameNeeds {
    /// Estimates the stored bytes of the live pieces.
    ///
    /// The plaintext size of an unread frame is unknown. It is at least the stored length, and reaches the last mark.
    /// So the estimate is too high if the frame's end is dead, but no live frame counts as garbage.
    pub fn bytes(&self) -> u64 {
        let unit = if self.is_recipe { 1 } else { GRAIN };
        let marked_end = self.places.ranges().last().map_or(1, |(_, end)| end);
        let places = marked_end.max(self.length / unit);
        u64::from(self.length) * self.places.count() / u64::from(places)
    }
}

/// The live data in a pack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackNeeds {
    /// The pack that the marks refer to.
    pub pack: PackId,
    /// By the offset of the frame.
    pub frames: BTreeMap<u32, FrameNeeds>,
}

impl PackNeeds {
    /// Creates the entry of a pack without marks.
    pub fn new(pack: PackId) -> Self {
        let frames = BTreeMap::new();
        Self { pack, frames }
    }

    /// Marks a piece of `length` places, and returns whether its first place is new. Fails if an earlier hint disagrees about the frame.
    pub fn add(&mut self, at: Location, is_recipe: bool, length: u32) -> Result<bool, FormatError> {
        let frame = self.frames.entry(at.frame_offset).or_insert_with(|| FrameNeeds {
            length: at.frame_length,
            is_recipe,
            places: PlaceRanges::default(),
        });
        if (frame.length, frame.is_recipe) != (at.frame_length, is_recipe) {
            return Err(DISAGREE);
        }
        let is_new = !frame.places.contains(at.place);
        frame.places.add(at.place, at.place.saturating_add(length));
        Ok(is_new)
    }

    /// Whether a piece is marked.
    pub fn has(&self, at: Location) -> bool {
        let frame = self.frames.get(&at.frame_offset);
        frame.is_some_and(|frame| frame.places.contains(at.place))
    }

    /// Whether any of these marks is missing from `others`.
    pub fn exceed(&self, others: &Self) -> bool {
        let is_within = |(offset, frame): (&u32, &FrameNeeds)| {
            let others = others.frames.get(offset);
            others.is_some_and(|others| !frame.places.exceed(&others.places))
        };
        !self.frames.iter().all(is_within)
    }

    /// Estimates the stored bytes of the live pieces ([`FrameNeeds::bytes`]).
    pub fn bytes(&self) -> u64 {
        self.frames.values().map(FrameNeeds::bytes).sum()
    }

    /// Merges the marks of another walk. Fails if their hints disagree about a frame, because one of them is then damaged.
    pub fn merge(&mut self, other: Self) -> Result<(), FormatError> {
        for (offset, needs) in other.frames {
            let Some(frame) = self.frames.get_mut(&offset) else {
                self.frames.insert(offset, needs);
                continue;
            };
            if (frame.length, frame.is_recipe) != (needs.length, needs.is_recipe) {
                return Err(DISAGREE);
            }
            for (first, end) in needs.places.ranges() {
                frame.places.add(first, end);
            }
        }
        Ok(())
    }
}

const DISAGREE: FormatError = FormatError::Malformed("hints into a pack", "they disagree on a frame");

/// One piece of a job's step result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepResult {
    /// Packs that the store had after Begin.
    Packs(PackList),
    /// Marks, by pack.
    Needs {
        /// 0 for live points. Otherwise the log entry that forgot the only points that needed this data.
        forgotten: u64,
        /// The marks, sorted by pack.
        packs: Vec<PackNeeds>,
    },
    /// Pieces of packs that are moved, in the order in which restores of the newest points read them.
    Order(Vec<Location>),
    /// Gone packs to whose `moved/` objects a hint leads, at most [`KEPT_MAX`].
    Kept(BTreeSet<PackId>),
    /// Points that were walked.
    Points(BTreeSet<PointId>),
    /// The new locations of moved pieces.
    Moved(Vec<Moved>),
}

impl StepResult {
    /// Encodes the step result with its version and kind.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = VERSION.to_le_bytes().to_vec();
        match self {
            Self::Packs(packs) => {
                bytes.push(1);
                bytes.extend(packs.encode());
            }
            Self::Needs { forgotten, packs } => {
                bytes.push(2);
                bytes.extend_from_slice(&forgotten.to_le_bytes());
                encode_count(packs.len(), &mut bytes);
                for needs in packs {
                    encode_needs(needs, &mut bytes);
                }
            }
            Self::Order(places) => {
                bytes.push(3);
                encode_count(places.len(), &mut bytes);
                for at in places {
                    encode_pack(at.pack, &mut bytes);
                    for field in [at.frame_offset, at.frame_length, at.place] {
                        bytes.extend_from_slice(&field.to_le_bytes());
                    }
                }
            }
            Self::Kept(packs) => {
                bytes.push(4);
                let mut runs = Runs::default();
                for pack in packs {
                    assert!(runs.push(*pack), "a sorted set ascends");
                }
                runs.encode(&mut bytes);
            }
            Self::Points(points) => {
                bytes.push(5);
                encode_count(points.len(), &mut bytes);
                bytes.extend(points.iter().flat_map(|point| point.0));
            }
            Self::Moved(packs) => {
                bytes.push(6);
                encode_count(packs.len(), &mut bytes);
                for moved in packs {
                    encode_pack(moved.pack, &mut bytes);
                    let moved = moved.encode();
                    encode_count(moved.len(), &mut bytes);
                    bytes.extend(moved);
                }
            }
        }
        bytes
    }

    /// Decodes a step result, and checks its order and bounds.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut rest = bytes;
        let rest = &mut rest;
        FormatError::check_version(
            "version of a garbage collection phase result",
            take_u32(rest, WHAT)?,
            VERSION,
        )?;
        let paper = match take(rest, 1, WHAT)?[0] {
            1 => Self::Packs(PackList::decode(std::mem::take(rest))?),
            2 => Self::Needs {
                forgotten: take_u64(rest, WHAT)?,
                packs: decode_many(rest, decode_needs)?,
            },
            3 => Self::Order(decode_many(rest, |rest| {
                Ok(Location {
                    pack: take_pack(rest)?,
                    frame_offset: take_u32(rest, WHAT)?,
                    frame_length: take_u32(rest, WHAT)?,
                    place: take_u32(rest, WHAT)?,
                })
            })?),
            4 => Self::Kept(decode_kept(rest)?),
            5 => {
                let points = decode_many(rest, |rest| {
                    FormatError::array(WHAT, take(rest, 16, WHAT)?, "a point's name has 16 bytes").map(PointId)
                })?;
                check_order(&points)?;
                Self::Points(points.into_iter().collect())
            }
            6 => Self::Moved(decode_many(rest, |rest| {
                let pack = take_pack(rest)?;
                let length = take_u32(rest, WHAT)?;
                Moved::decode(pack, take(rest, length.into(), WHAT)?)
            })?),
            other => return Err(FormatError::unsupported("kind of phase result", other)),
        };
        if let Self::Needs { packs, .. } = &paper {
            check_order(&packs.iter().map(|needs| needs.pack).collect::<Vec<_>>())?;
        }
        finished(rest, WHAT)?;
        Ok(paper)
    }
}

fn encode_count(count: usize, bytes: &mut Vec<u8>) {
    let count = u32::try_from(count).expect("a paper has some MiB");
    bytes.extend_from_slice(&count.to_le_bytes());
}

fn encode_pack(pack: PackId, bytes: &mut Vec<u8>) {
    encode_writer(pack.writer, bytes);
    bytes.extend_from_slice(&pack.seq.to_le_bytes());
}

fn take_pack(rest: &mut &[u8]) -> Result<PackId, FormatError> {
    Ok(PackId::new(take_writer(rest, WHAT)?, take_u32(rest, WHAT)?))
}

/// Reads a count, then as many pieces. Memory grows with what is read, whatever the count says.
fn decode_many<T>(
    rest: &mut &[u8],
    mut one: impl FnMut(&mut &[u8]) -> Result<T, FormatError>,
) -> Result<Vec<T>, FormatError> {
    let mut many = Vec::new();
    for _ in 0..take_u32(rest, WHAT)? {
        many.push(one(rest)?);
    }
    Ok(many)
}

fn check_order<T: Ord>(ascending: &[T]) -> Result<(), FormatError> {
    match ascending.is_sorted_by(|a, b| a < b) {
        true => Ok(()),
        false => Err(FormatError::Malformed(WHAT, "packs, frames or points are out of order")),
    }
}

fn decode_kept(rest: &mut &[u8]) -> Result<BTreeSet<PackId>, FormatError> {
    let runs = Runs::decode(rest, WHAT)?;
    // A run of a few bytes can claim billions of packs.
    FormatError::check_bound("packs of a phase result", runs.packs(), KEPT_MAX)?;
    Ok(runs.each().collect())
}

pub(super) fn encode_needs(needs: &PackNeeds, bytes: &mut Vec<u8>) {
    encode_pack(needs.pack, bytes);
    encode_count(needs.frames.len(), bytes);
    for (offset, frame) in &needs.frames {
        bytes.extend_from_slice(&offset.to_le_bytes());
        bytes.extend_from_slice(&frame.length.to_le_bytes());
        let kind = match frame.is_recipe {
            true => FrameKind::Recipe,
            false => FrameKind::Data,
        };
        bytes.push(kind as u8);
        encode_count(frame.places.0.len(), bytes);
        for (first, end) in frame.places.ranges() {
            bytes.extend_from_slice(&first.to_le_bytes());
            bytes.extend_from_slice(&(end - first).to_le_bytes());
        }
    }
}

pub(super) fn decode_needs(rest: &mut &[u8]) -> Result<PackNeeds, FormatError> {
    let pack = take_pack(rest)?;
    let frames = decode_many(rest, |rest| {
        let offset = take_u32(rest, WHAT)?;
        let length = take_u32(rest, WHAT)?;
        let is_recipe = match FrameKind::parse(take(rest, 1, WHAT)?[0])? {
            FrameKind::Recipe => true,
            FrameKind::Data => false,
            _ => return Err(FormatError::Malformed(WHAT, "no hint leads to such a frame")),
        };
        let ranges = decode_many(rest, |rest| Ok((take_u32(rest, WHAT)?, take_u32(rest, WHAT)?)))?;
        let places = decode_places(ranges)?;
        let frame = FrameNeeds {
            length,
            is_recipe,
            places,
        };
        Ok((offset, frame))
    })?;
    check_order(&frames.iter().map(|(offset, _)| *offset).collect::<Vec<_>>())?;
    let frames = frames.into_iter().collect();
    Ok(PackNeeds { pack, frames })
}

fn decode_places(ranges: Vec<(u32, u32)>) -> Result<PlaceRanges, FormatError> {
    let mut places = PlaceRanges::default();
    for (first, count) in ranges {
        let end = first.checked_add(count).filter(|end| *end > first);
        let is_next = places.0.last().is_none_or(|(_, before)| *before < first);
        match end.filter(|_| is_next) {
            Some(end) => places.0.push((first, end)),
            None => {
                return Err(FormatError::Malformed(
                    WHAT,
                    "places are empty, touch or are out of order",
                ));
            }
        }
    }
    Ok(places)
}

/// Uploads the step results of one attempt.
pub struct StepResultWriter<'a> {
    vault: &'a Vault,
    of: ListId,
    writer: Writer,
    /// The number of the head.
    first: u32,
    pieces: u32,
    bytes: u64,
}

impl<'a> StepResultWriter<'a> {
    /// Creates the writer for an attempt that has uploaded nothing yet.
    pub fn new(vault: &'a Vault, of: ListId) -> Self {
        Self {
            vault,
            of,
            writer: of.writer(),
            first: 0,
            pieces: 0,
            bytes: 0,
        }
    }

    pub(super) fn in_section(self, section: u32) -> Self {
        Self {
            first: section * SECTION_PIECES,
            ..self
        }
    }

    async fn put_piece(&mut self, piece: u32, plain: &[u8]) -> Result<()> {
        let piece = self.first + piece;
        let name = names::paper(self.of, piece);
        self.bytes += put(self.vault, ObjectKind::Paper, self.writer, piece, &name, plain).await?;
        Ok(())
    }

    /// Uploads the next step result.
    pub async fn put(&mut self, paper: &StepResult) -> Result<()> {
        self.pieces += 1;
        self.put_piece(self.pieces, &paper.encode()).await
    }

    /// Uploads the head, without which readers do not see the step results. Returns the total bytes written.
    pub async fn finish(mut self) -> Result<u64> {
        let mut head = VERSION.to_le_bytes().to_vec();
        head.push(0);
        head.extend_from_slice(&self.pieces.to_le_bytes());
        self.put_piece(0, &head).await?;
        Ok(self.bytes)
    }
}

async fn read_piece(vault: &Vault, of: ListId, piece: u32) -> Result<Vec<u8>> {
    let (_, plain) = read(vault, ObjectKind::Paper, &names::paper(of, piece)).await?;
    Ok(plain)
}

async fn read_paper(vault: &Vault, of: ListId, piece: u32) -> Result<StepResult> {
    let plain = read_piece(vault, of, piece).await?;
    StepResult::decode(&plain).doing(|| format!("read {}", names::paper(of, piece)))
}

/// Reads the number of an attempt's step results.
async fn read_head(vault: &Vault, of: ListId, first: u32) -> Result<u32> {
    let head = read_piece(vault, of, first).await?;
    let decode = |mut rest: &[u8]| {
        FormatError::check_version(
            "version of a garbage collection phase result",
            take_u32(&mut rest, WHAT)?,
            VERSION,
        )?;
        if take(&mut rest, 1, WHAT)? != [0] {
            return Err(FormatError::Malformed(WHAT, "the first piece is no head"));
        }
        let pieces = take_u32(&mut rest, WHAT)?;
        finished(rest, WHAT).map(|()| pieces)
    };
    decode(&head).doing(|| format!("read {}", names::paper(of, first)))
}

/// Reads the step results of an attempt in upload order. Fails if the attempt did not upload all of them.
pub fn read_papers(vault: &Vault, of: ListId) -> BoxStream<'_, Result<StepResult>> {
    read_section(vault, of, 0)
}

pub(super) fn read_section(vault: &Vault, of: ListId, section: u32) -> BoxStream<'_, Result<StepResult>> {
    let first = section * SECTION_PIECES;
    let head = async move {
        let last = first.saturating_add(read_head(vault, of, first).await?);
        Ok::<_, Error>(stream::iter((first + 1..=last).map(Ok::<_, Error>)))
    };
    let pieces = stream::once(head).try_flatten();
    let papers = pieces.map_ok(move |piece| read_paper(vault, of, piece));
    papers.try_buffered(READS).boxed()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use tresor_vocabulary::ids::{SessionId, VaultId};

    use super::*;
    use crate::backend::{Backend as _, Memory};
    use crate::chunk::Profile;
    use crate::ids::{ClusterId, PartId};
    use crate::keys::Keyring;

    fn pack(seq: u32) -> PackId {
        PackId::new(Writer::new(ClusterId(7), SessionId(50), PartId(1)), seq)
    }

    fn at(seq: u32, place: u32) -> Location {
        Location {
            pack: pack(seq),
            frame_offset: 92,
            frame_length: 100,
            place,
        }
    }

    fn needs(seq: u32, ranges: &[(u32, u32)]) -> PackNeeds {
        let mut frame = FrameNeeds {
            length: 100,
            is_recipe: seq % 2 == 1,
            places: PlaceRanges::default(),
        };
        for (first, end) in ranges {
            frame.places.add(*first, *end);
        }
        let frames = [(92, frame)].into_iter().collect();
        PackNeeds {
            pack: pack(seq),
            frames,
        }
    }

    fn papers() -> Vec<StepResult> {
        let mut moved = Moved::new(pack(1));
        moved.insert(at(1, 3), at(2, 0));
        vec![
            StepResult::Packs([(pack(1), 100), (pack(2), 50)].into_iter().collect()),
            StepResult::Needs {
                forgotten: 9,
                packs: vec![needs(1, &[(0, 4), (6, 7)]), needs(2, &[(1, 2)])],
            },
            StepResult::Order(vec![at(2, 5), at(1, 0)]),
            StepResult::Kept([pack(3), pack(4)].into_iter().collect()),
            StepResult::Points([PointId([1; 16]), PointId([2; 16])].into_iter().collect()),
            StepResult::Moved(vec![moved]),
        ]
    }

    #[test]
    fn every_kind_survives_its_bytes_and_no_cut_does() {
        for paper in papers() {
            let bytes = paper.encode();
            for cut in 0..bytes.len() {
                assert!(StepResult::decode(&bytes[..cut]).is_err(), "{paper:?} cut at {cut}");
            }
            assert!(StepResult::decode(&[&bytes[..], &[0]].concat()).is_err(), "{paper:?}");
            assert_eq!(StepResult::decode(&bytes), Ok(paper));
        }
    }

    #[test]
    fn needs_of_two_walks_are_joined_unless_they_disagree() {
        let mut both = needs(1, &[(0, 4)]);
        both.merge(needs(1, &[(4, 6), (9, 10)])).unwrap();
        assert_eq!(both, needs(1, &[(0, 6), (9, 10)]));
        let mut other = needs(1, &[(0, 4)]);
        other.frames.get_mut(&92).unwrap().length = 99;
        assert!(both.merge(other).is_err());
    }

    #[test]
    fn pieces_are_added_once_and_a_frame_reaches_its_last_mark() {
        let mut needs = PackNeeds::new(pack(1));
        assert!(needs.add(at(1, 3), false, 4).unwrap());
        assert!(!needs.add(at(1, 3), false, 4).unwrap());
        assert!(needs.has(at(1, 3)) && !needs.has(at(1, 7)));
        assert!(needs.add(at(1, 7), false, 92).unwrap());
        assert_eq!(needs.bytes(), 96, "96 of at least 99 grains of a frame with 100 bytes");
        assert!(
            needs.add(at(1, 3), true, 4).is_err(),
            "a frame holds chunks, or leaves and nodes"
        );
        let mut more = needs.clone();
        more.add(at(1, 120), false, 1).unwrap();
        assert!(more.exceed(&needs) && !needs.exceed(&more));
    }

    proptest! {
        #[test]
        fn places_are_a_set(ranges in proptest::collection::vec((0..40u32, 0..6u32), 0..20)) {
            let (mut places, mut model) = (PlaceRanges::default(), BTreeSet::new());
            for (first, count) in ranges {
                places.add(first, first + count);
                model.extend(first..first + count);
            }
            prop_assert_eq!(places.count(), model.len() as u64);
            prop_assert!((0..50).all(|place| places.contains(place) == model.contains(&place)));
            let ranges: Vec<_> = places.ranges().collect();
            prop_assert!(ranges.is_sorted_by(|(_, end), (next, _)| end < next), "{ranges:?} touch");
        }

        #[test]
        fn places_exceed_others_if_one_is_not_among_them(
            ours in proptest::collection::vec((0..40u32, 0..6u32), 0..8),
            others in proptest::collection::vec((0..40u32, 0..12u32), 0..8),
        ) {
            let set = |ranges: &[(u32, u32)]| {
                let mut places = PlaceRanges::default();
                ranges.iter().for_each(|(first, count)| places.add(*first, first + count));
                places
            };
            let (ours, others) = (set(&ours), set(&others));
            let exceed = (0..60).any(|place| ours.contains(place) && !others.contains(place));
            prop_assert_eq!(ours.exceed(&others), exceed);
        }

        #[test]
        fn any_bytes_are_read_exactly_or_refused(kind in 1..7u8, bytes in proptest::collection::vec(prop_oneof![0..3u8, any::<u8>()], 0..120)) {
            let bytes = [&VERSION.to_le_bytes()[..], &[kind], &bytes[..]].concat();
            if let Ok(paper) = StepResult::decode(&bytes) {
                prop_assert_eq!(paper.encode(), bytes);
            }
        }
    }

    #[tokio::test]
    async fn papers_are_read_in_their_order_and_never_without_the_last() {
        let vault = Vault::new(
            VaultId([1; 16]),
            Profile::default(),
            Arc::new(Memory::new()),
            Keyring::generate(),
        );
        let of = ListId {
            cluster: ClusterId(7),
            begin: 100,
            session: SessionId(101),
        };
        let mut writer = StepResultWriter::new(&vault, of);
        for paper in papers() {
            writer.put(&paper).await.unwrap();
        }
        let early: Result<Vec<StepResult>> = read_papers(&vault, of).try_collect().await;
        assert!(early.is_err(), "the attempt may still put some");
        writer.finish().await.unwrap();
        let read: Vec<StepResult> = read_papers(&vault, of).try_collect().await.unwrap();
        assert_eq!(read, papers());
        vault.backend.delete(&names::paper(of, 2)).await.unwrap();
        let torn: Result<Vec<StepResult>> = read_papers(&vault, of).try_collect().await;
        assert!(torn.is_err());
    }
}
