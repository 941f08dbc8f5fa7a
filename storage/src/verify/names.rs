//! Uses the names of a vault's objects to find missing and unknown objects. Pure.
//!
//! Garbage collection deletes packs and index segments. Only the encrypted pack list says which. So without keys, gaps mean nothing once it has run.

use std::collections::{BTreeMap, BTreeSet};

use tresor_vocabulary::ids::{ItemId, PointId};

use super::finding::{DamageSite, Fault, FindingKind};
use super::lengths::Lengths;
use super::screening::Screened;
use crate::backend::ListedObject;
use crate::bounds::PACKS_IN_FLIGHT;
use crate::error::FormatError;
use crate::ids::{PackId, Writer};
use crate::pack::{Footer, FooterFrame, TRAILER};
use crate::seal::OBJECT_HEADER;
use crate::sweep::ExpectedAbsences;
use crate::vault::names;

/// The most missing packs reported per writer, because a bogus name can claim any sequence number.
const GAPS_NAMED: usize = 1024;
/// The most sequence numbers examined in one gap.
const GAP_MAX: usize = 1 << 20;
/// The most unknown names that are reported individually.
const NOTES_MAX: usize = 100;

#[derive(Debug, Default)]
pub(super) struct Names {
    /// Lengths of packs.
    packs: BTreeMap<Writer, Lengths>,
    /// Lengths of index segments.
    segments: BTreeMap<Writer, Lengths>,
    /// Lengths of manifests.
    points: BTreeMap<ItemId, BTreeMap<PointId, u64>>,
    /// Names and lengths of key revisions, claims, catalogues, checkpoints of slots, lists of packs, objects of `moved/`, and the header.
    small: BTreeMap<String, u64>,
    /// Packs that have an object in `moved/`.
    moved: BTreeSet<PackId>,
    /// Whether a pack list exists.
    has_lists: bool,
    /// The store is a replica that copy jobs fill. They copy only needed data, so it lacks most packs of interrupted sessions.
    pub(super) is_copy: bool,
    pub(super) screened: Screened,
    strange: Vec<String>,
    strange_more: u64,
}

impl Names {
    pub(super) fn add(&mut self, listed: ListedObject) {
        let ListedObject { name, length } = listed;
        // Millions of these are in memory. A saturated length is still far too large for a pack.
        let short = u32::try_from(length).unwrap_or(u32::MAX);
        if let Some(pack) = names::parse_pack(&name) {
            self.packs.entry(pack.writer).or_default().insert(pack.seq, short);
        } else if let Some(segment) = names::parse_index_segment(&name) {
            self.segments
                .entry(segment.writer)
                .or_default()
                .insert(segment.seq, short);
        } else if let Some((item, point)) = names::parse_point(&name) {
            self.points.entry(item).or_default().insert(point, length);
        } else if let Some(pack) = names::parse_moved(&name) {
            self.moved.insert(pack);
            self.small.insert(name, length);
        } else if names::parse_list(&name).is_some() || names::parse_list_part(&name).is_some() {
            self.has_lists = true;
            self.small.insert(name, length);
        } else if name == names::HEADER
            || names::parse_key_revision(&name).is_some()
            || names::parse_claim(&name).is_some()
            || names::parse_catalogue(&name).is_some()
            || names::parse_checkpoint(&name).is_some()
            || names::parse_catalogue_part(&name).is_some()
        {
            self.small.insert(name, length);
        } else if self.strange.len() < NOTES_MAX {
            self.strange.push(name);
        } else {
            self.strange_more += 1;
        }
    }

    pub(super) fn pack_length(&self, pack: PackId) -> Option<u64> {
        self.packs.get(&pack.writer)?.get(pack.seq).map(u64::from)
    }

    pub(super) fn packs(&self) -> impl Iterator<Item = (PackId, u64)> {
        self.packs.iter().flat_map(|(writer, packs)| {
            packs
                .entries()
                .map(|(seq, length)| (PackId::new(*writer, seq), u64::from(length)))
        })
    }

    pub(super) fn segments(&self) -> impl Iterator<Item = (PackId, u64)> {
        self.segments.iter().flat_map(|(writer, segments)| {
            segments
                .entries()
                .map(|(seq, length)| (PackId::new(*writer, seq), u64::from(length)))
        })
    }

    pub(super) fn pack_count(&self) -> usize {
        self.packs.values().map(Lengths::len).sum()
    }

    /// The number and the bytes of some packs.
    pub(super) fn pack_totals(&self, is_counted: impl Fn(PackId) -> bool) -> (u64, u64) {
        let counted = self.packs().filter(|(pack, _)| is_counted(*pack));
        counted.fold((0, 0), |(packs, bytes), (_, length)| (packs + 1, bytes + length))
    }

    pub(super) fn packs_of(&self, writer: Writer) -> impl Iterator<Item = PackId> {
        let packs = self.packs.get(&writer).into_iter().flat_map(Lengths::numbers);
        packs.map(move |seq| PackId::new(writer, seq))
    }

    pub(super) fn pack_after(&self, pack: PackId) -> Option<PackId> {
        next_listed(&self.packs, pack)
    }

    pub(super) fn segment_after(&self, segment: PackId) -> Option<PackId> {
        next_listed(&self.segments, segment)
    }

    pub(super) fn segment_length(&self, segment: PackId) -> u64 {
        self.segments
            .get(&segment.writer)
            .and_then(|segments| segments.get(segment.seq))
            .map_or(0, u64::from)
    }

    /// The average over a writer's index segments.
    pub(super) fn packs_per_segment(&self, writer: Writer) -> usize {
        let packs = self.packs.get(&writer).map_or(0, Lengths::len);
        packs.div_ceil(self.segments.get(&writer).map_or(1, Lengths::len))
    }

    /// Writers that have index segments, without a gap in their numbers.
    pub(super) fn writers_with_segments(&self) -> impl Iterator<Item = Writer> {
        let whole = self
            .segments
            .iter()
            .filter(|(_, segments)| gaps(segments.numbers(), |_| true).is_empty());
        whole.map(|(writer, _)| *writer)
    }

    /// The index segments that batches have left to the job. A writer with a pack that is not known as intact needs all its segments,
    /// because a checkpoint may have dropped the range of that pack.
    pub(super) fn unscreened_segments(&self) -> Vec<PackId> {
        let packs = self.packs().filter(|(pack, _)| !self.screened.has_pack(*pack));
        let mut writers = BTreeSet::new();
        writers.extend(packs.map(|(pack, _)| pack.writer));
        let segments = self.segments().map(|(id, _)| id);
        segments
            .filter(|id| !self.screened.has_segment(*id) || writers.contains(&id.writer))
            .collect()
    }

    pub(super) fn points(&self) -> &BTreeMap<ItemId, BTreeMap<PointId, u64>> {
        &self.points
    }

    pub(super) fn small(&self) -> &BTreeMap<String, u64> {
        &self.small
    }

    pub(super) fn moved(&self) -> &BTreeSet<PackId> {
        &self.moved
    }

    pub(super) fn has_lists(&self) -> bool {
        self.has_lists
    }

    /// Notes on objects that do not belong to a vault. They are not damage.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes: Vec<String> = self
            .strange
            .iter()
            .map(|name| format!("{name} does not belong to a vault"))
            .collect();
        if self.strange_more > 0 {
            notes.push(format!("{} more objects do not belong to a vault", self.strange_more));
        }
        notes
    }

    /// Checks that every pack in the index segments exists, unless it was garbage collected.
    pub(super) fn compare(&self, listed: &IndexedPacks, let_go: &CollectedPacks<'_>) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (pack, length) in &listed.packs {
            let what = match self.pack_length(*pack) {
                None if let_go.has(*pack) => continue,
                Some(found) if found == *length => continue,
                // Truncated packs are reported per frame, by [`cut_pack`].
                Some(found) if found < *length => continue,
                Some(found) => (
                    FindingKind::Corrupt,
                    format!("has {found} bytes, but the index segment says {length}"),
                ),
                None => (FindingKind::Missing, String::from("an index segment lists it")),
            };
            faults.push(Fault::new(DamageSite::Pack(*pack), what.0, what.1));
        }
        faults
    }

    /// Writers whose gaps can be judged only once it is known whether they finished.
    pub(super) fn suspects(&self, listed: Option<&IndexedPacks>, let_go: &CollectedPacks<'_>) -> BTreeSet<Writer> {
        let mut suspects = BTreeSet::new();
        for (writer, packs) in &self.packs {
            let missing = missing_packs(*writer, packs, let_go);
            if !missing.is_empty() || !self.unlisted(*writer, packs, listed).is_empty() {
                suspects.insert(*writer);
            }
        }
        for (writer, segments) in &self.segments {
            let has_none = !self.packs.contains_key(writer) && !let_go.has(PackId::new(*writer, 0));
            if has_none || (!let_go.is_any() && !gaps(segments.numbers(), |_| true).is_empty()) {
                suspects.insert(*writer);
            }
        }
        suspects
    }

    /// Packs of a writer that no index segment lists.
    fn unlisted(&self, writer: Writer, packs: &Lengths, listed: Option<&IndexedPacks>) -> Vec<u32> {
        match listed {
            Some(listed) if listed.unread.contains(&writer) => Vec::new(),
            Some(listed) => packs
                .numbers()
                .filter(|seq| !listed.packs.contains_key(&PackId { writer, seq: *seq }))
                .filter(|seq| !self.screened.has_pack(PackId::new(writer, *seq)))
                .collect(),
            None if self.segments.contains_key(&writer) => Vec::new(),
            None => packs.numbers().collect(),
        }
    }

    /// Judges gaps in sequence numbers. `finished` are the suspects that made a recovery point: they waited for all their packs and segments.
    pub(super) fn judge(
        &self,
        suspects: &BTreeSet<Writer>,
        finished: &BTreeSet<Writer>,
        listed: Option<&IndexedPacks>,
        let_go: &CollectedPacks<'_>,
    ) -> (Vec<Fault>, Vec<String>) {
        let (mut faults, mut notes) = (Vec::new(), Vec::new());
        let none = Lengths::default();
        for writer in suspects {
            let packs = self.packs.get(writer).unwrap_or(&none);
            let segments = self.segments.get(writer).unwrap_or(&none);
            let is_finished = finished.contains(writer);
            let missing = missing_packs(*writer, packs, let_go);
            // Uploads run concurrently. So an interrupted writer may have finished only one of those in flight.
            if is_finished || (!self.is_copy && missing.len() >= PACKS_IN_FLIGHT) {
                for seq in &missing {
                    let what = String::from("later packs of its session are there");
                    faults.push(Fault::new(
                        DamageSite::Pack(PackId::new(*writer, *seq)),
                        FindingKind::Missing,
                        what,
                    ));
                }
            } else if !self.is_copy && !missing.is_empty() {
                notes.push(format!(
                    "session {writer} was interrupted: pack {:08x} was never stored, and no recovery point was made",
                    missing[0]
                ));
            }
            if packs.is_empty() && !segments.is_empty() && !let_go.has(PackId::new(*writer, 0)) {
                let what = String::from("an index segment of its session is there, and no segment is empty");
                faults.push(Fault::new(
                    DamageSite::Pack(PackId::new(*writer, 0)),
                    FindingKind::Missing,
                    what,
                ));
            }
            // Index segments are uploaded sequentially.
            let mut gone = gaps(segments.numbers(), |_| true);
            let unlisted = self.unlisted(*writer, packs, listed);
            if let_go.is_any() && unlisted.is_empty() {
                // An index segment is deleted with the last of its packs.
                gone.clear();
            }
            if is_finished && !unlisted.is_empty() && gone.is_empty() {
                gone.push(segments.numbers().last().map_or(0, |last| last.saturating_add(1)));
            }
            for seq in gone {
                let name = names::index_segment(PackId { writer: *writer, seq });
                let what = match unlisted.len() {
                    0 => String::from("later segments of its session are there"),
                    n => format!("{n} packs of its session are in no index segment"),
                };
                faults.push(Fault::new(DamageSite::Object(name), FindingKind::Missing, what));
            }
        }
        (faults, notes)
    }
}

/// The packs that index segments list; reading them needs keys.
#[derive(Debug, Default)]
pub(super) struct IndexedPacks {
    /// Packs with their lengths.
    pub(super) packs: BTreeMap<PackId, u64>,
    /// Writers with a segment that could not be read.
    pub(super) unread: BTreeSet<Writer>,
}

/// The faults of a pack that is truncated to `length` bytes.
pub(super) fn cut_pack(pack: PackId, length: u64, footer: &Footer) -> Vec<Fault> {
    let error = |need: u64| FormatError::truncated("pack", need, length);
    if length < OBJECT_HEADER as u64 {
        return vec![Fault::format(DamageSite::Pack(pack), &error(OBJECT_HEADER as u64))];
    }
    let end = |frame: &FooterFrame| u64::from(frame.offset) + u64::from(frame.length);
    let lost = footer.frames.iter().filter(|frame| end(frame) > length);
    let mut faults: Vec<Fault> = lost
        .map(|frame| Fault::format(DamageSite::Frame(pack, frame.offset), &error(end(frame))))
        .collect();
    let all = footer.frames.last().map_or(OBJECT_HEADER as u64, end);
    faults.push(Fault::format(DamageSite::Footer(pack), &error(all + TRAILER as u64)));
    faults
}

/// Which packs garbage collection has deleted, as far as known.
#[derive(Debug, Clone, Copy)]
pub(super) enum CollectedPacks<'a> {
    /// Garbage collection never ran.
    Nothing,
    /// It ran, but the pack list cannot be read without keys.
    Unknown,
    /// The newest pack list says which.
    These(&'a ExpectedAbsences),
}

impl CollectedPacks<'_> {
    /// Whether a missing pack may have been garbage collected.
    pub(super) fn has(&self, pack: PackId) -> bool {
        match self {
            Self::Nothing => false,
            Self::Unknown => true,
            Self::These(absences) => absences.explain(pack),
        }
    }

    fn is_any(&self) -> bool {
        !matches!(self, Self::Nothing)
    }
}

fn next_listed(listed: &BTreeMap<Writer, Lengths>, id: PackId) -> Option<PackId> {
    listed.range(id.writer..).find_map(|(writer, numbers)| {
        let seq = if *writer == id.writer {
            numbers.number_after(id.seq)
        } else {
            numbers.numbers().next()
        };
        Some(PackId::new(*writer, seq?))
    })
}

/// A writer's missing packs below its highest sequence number.
fn missing_packs(writer: Writer, packs: &Lengths, let_go: &CollectedPacks<'_>) -> Vec<u32> {
    gaps(packs.numbers(), |seq| !let_go.has(PackId::new(writer, seq)))
}

/// Missing numbers below the highest present one, filtered by `should_be`; at most [`GAPS_NAMED`].
fn gaps(present: impl Iterator<Item = u32>, should_be: impl Fn(u32) -> bool) -> Vec<u32> {
    let mut missing = Vec::new();
    let mut next = 0;
    for seq in present {
        let gap = (next..seq).take(GAP_MAX).filter(|seq| should_be(*seq));
        missing.extend(gap.take(GAPS_NAMED - missing.len()));
        next = seq.saturating_add(1);
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ClusterId, PartId};
    use tresor_vocabulary::ids::SessionId;

    fn writer(part: u64) -> Writer {
        Writer::new(ClusterId(1), SessionId(2), PartId(part))
    }

    fn pack(part: u64, seq: u32) -> PackId {
        PackId::new(writer(part), seq)
    }

    fn vault(packs: &[PackId], segments: &[PackId]) -> Names {
        let mut vault = Names::default();
        for id in packs {
            vault.add(ListedObject {
                name: names::pack(*id),
                length: 1000,
            });
        }
        for id in segments {
            vault.add(ListedObject {
                name: names::index_segment(*id),
                length: 100,
            });
        }
        vault
    }

    fn judged(vault: &Names, finished: &[Writer]) -> (Vec<DamageSite>, usize) {
        let suspects = vault.suspects(None, &CollectedPacks::Nothing);
        let (faults, notes) = vault.judge(
            &suspects,
            &finished.iter().copied().collect(),
            None,
            &CollectedPacks::Nothing,
        );
        (faults.into_iter().map(|fault| fault.spot).collect(), notes.len())
    }

    #[test]
    fn numbers_that_are_left_out_are_found_and_absurd_ones_take_no_memory() {
        assert!(gaps([0, 1, 2].into_iter(), |_| true).is_empty());
        assert_eq!(gaps([1, 2, 5].into_iter(), |_| true), [0, 3, 4]);
        assert_eq!(gaps([1, 2, 5].into_iter(), |seq| seq != 3), [0, 4]);
        assert_eq!(gaps([7, u32::MAX].into_iter(), |_| true).len(), GAPS_NAMED);
        assert!(gaps([7, u32::MAX].into_iter(), |_| false).is_empty());
        assert!(gaps([].into_iter(), |_| true).is_empty());
    }

    #[test]
    fn a_dense_writer_with_its_segment_is_no_suspect() {
        assert!(
            vault(&[pack(1, 0), pack(1, 1)], &[pack(1, 0)])
                .suspects(None, &CollectedPacks::Nothing)
                .is_empty()
        );
    }

    #[test]
    fn a_gap_of_a_finished_session_is_damage_and_of_an_interrupted_one_a_note() {
        let vault = vault(&[pack(1, 0), pack(1, 2)], &[pack(1, 0)]);
        assert_eq!(judged(&vault, &[writer(1)]), (vec![DamageSite::Pack(pack(1, 1))], 0));
        assert_eq!(judged(&vault, &[]), (vec![], 1));
    }

    #[test]
    fn a_segment_without_any_pack_misses_the_first() {
        let vault = vault(&[], &[pack(1, 0)]);
        assert_eq!(judged(&vault, &[]), (vec![DamageSite::Pack(pack(1, 0))], 0));
    }

    #[test]
    fn of_a_cut_pack_the_frames_before_the_cut_are_not_lost() {
        let frame = |offset| FooterFrame {
            kind: crate::seal::FrameKind::Data,
            offset,
            length: 100,
            plain_length: 90,
            pieces: vec![],
        };
        let footer = Footer {
            frames: vec![frame(96), frame(196), frame(296)],
        };
        let spots: Vec<_> = cut_pack(pack(1, 0), 250, &footer)
            .into_iter()
            .map(|fault| fault.spot)
            .collect();
        assert_eq!(
            spots,
            [
                DamageSite::Frame(pack(1, 0), 196),
                DamageSite::Frame(pack(1, 0), 296),
                DamageSite::Footer(pack(1, 0))
            ]
        );
        assert_eq!(cut_pack(pack(1, 0), 95, &footer)[0].spot, DamageSite::Pack(pack(1, 0)));
    }

    #[test]
    fn more_gaps_than_puts_in_flight_are_damage_whoever_wrote_them() {
        let vault = vault(&[pack(1, 1), pack(1, 3)], &[pack(1, 0)]);
        assert_eq!(judged(&vault, &[]).0.len(), 2);
    }

    #[test]
    fn a_copy_lacks_packs_of_interrupted_sessions_and_never_those_of_points() {
        let mut vault = vault(&[pack(1, 1), pack(1, 9)], &[pack(1, 0)]);
        vault.is_copy = true;
        assert_eq!(judged(&vault, &[]), (vec![], 0));
        assert_eq!(judged(&vault, &[writer(1)]).0.len(), 8);
    }

    #[test]
    fn a_finished_session_without_its_segment_misses_it() {
        let vault = vault(&[pack(1, 0)], &[]);
        assert_eq!(
            judged(&vault, &[writer(1)]),
            (vec![DamageSite::Object(names::index_segment(pack(1, 0)))], 0)
        );
        assert_eq!(judged(&vault, &[]), (vec![], 0), "an interrupted session has none yet");
    }

    #[test]
    fn packs_that_segments_list_must_be_there_and_not_have_grown() {
        let vault = vault(&[pack(1, 0), pack(1, 1), pack(1, 2)], &[pack(1, 0)]);
        let packs = BTreeMap::from([
            (pack(1, 0), 1000),
            (pack(1, 1), 999),
            (pack(1, 2), 1001),
            (pack(1, 3), 5),
        ]);
        let say = IndexedPacks {
            packs,
            unread: BTreeSet::new(),
        };
        let faults = vault.compare(&say, &CollectedPacks::Nothing);
        let found: Vec<_> = faults.into_iter().map(|fault| (fault.spot, fault.kind)).collect();
        assert_eq!(
            found,
            [
                (DamageSite::Pack(pack(1, 1)), FindingKind::Corrupt),
                (DamageSite::Pack(pack(1, 3)), FindingKind::Missing)
            ]
        );
    }

    #[test]
    fn where_cycles_ran_gaps_mean_something_only_with_keys() {
        // A finished session had four packs in two segments. The first two were garbage collected, with their segment.
        let store = vault(&[pack(1, 2), pack(1, 3)], &[pack(1, 1)]);
        let finished = BTreeSet::from([writer(1)]);
        let say = IndexedPacks {
            packs: BTreeMap::from([(pack(1, 2), 1000), (pack(1, 3), 1000)]),
            unread: BTreeSet::new(),
        };
        let suspects = store.suspects(Some(&say), &CollectedPacks::Nothing);
        assert_eq!(suspects, finished);
        let (faults, _) = store.judge(&suspects, &finished, Some(&say), &CollectedPacks::Nothing);
        assert_eq!(faults.len(), 3, "two packs and a segment");
        assert!(store.suspects(Some(&say), &CollectedPacks::Unknown).is_empty());
        let (faults, notes) = store.judge(&suspects, &finished, Some(&say), &CollectedPacks::Unknown);
        assert!(faults.is_empty() && notes.is_empty(), "{faults:?} {notes:?}");
        // A pack that no segment lists shows that its segment is missing.
        let store = vault(&[pack(1, 1), pack(1, 2), pack(1, 3)], &[pack(1, 1)]);
        let (faults, _) = store.judge(&suspects, &finished, Some(&say), &CollectedPacks::Unknown);
        let segment = DamageSite::Object(names::index_segment(pack(1, 0)));
        assert_eq!(
            faults.into_iter().map(|fault| fault.spot).collect::<Vec<_>>(),
            [segment]
        );
    }

    #[test]
    fn names_of_others_are_notes() {
        let mut vault = Names::default();
        for n in 0..NOTES_MAX + 5 {
            vault.add(ListedObject {
                name: format!("packs/zz/file-{n}"),
                length: 1,
            });
        }
        let notes = vault.notes();
        assert_eq!(notes.len(), NOTES_MAX + 1);
        assert_eq!(notes[NOTES_MAX], "5 more objects do not belong to a vault");
    }
}
