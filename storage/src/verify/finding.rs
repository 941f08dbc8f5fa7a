//! Verify errors (findings): the kind of damage, its location, and the points that it affects.

use std::collections::{BTreeMap, BTreeSet};

use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::{Rule, holds};

use crate::backend::BackendError;
use crate::error::{Error, FormatError, Result};
use crate::ids::{Location, PackId};
use crate::keys::KeyError;
use crate::vault::names;

/// The most findings kept; further ones are only counted. A vault that has lost that much needs another copy, not a longer list.
pub const FINDINGS_MAX: usize = 10_000;

/// The kind of a verify error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FindingKind {
    /// A required object does not exist.
    Missing,
    /// The object is shorter than when it was written.
    Truncated,
    /// Its bytes are not those that were written.
    Corrupt,
    /// A different object is stored under its name.
    Foreign,
    /// A recipe points to a location that does not hold the chunk.
    Dangling,
    /// The store fails to return the object, or no available key opens it.
    Unreadable,
    /// Written by a newer version. Not damage.
    Unsupported,
}

impl FindingKind {
    /// The name used in output.
    pub fn word(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Truncated => "truncated",
            Self::Corrupt => "corrupt",
            Self::Foreign => "foreign",
            Self::Dangling => "dangling",
            Self::Unreadable => "unreadable",
            Self::Unsupported => "unsupported",
        }
    }

    /// Whether data or a reference to data is lost. True for every kind except `Unsupported`.
    pub fn is_damage(self) -> bool {
        self != Self::Unsupported
    }

    pub(super) fn of_format(error: &FormatError) -> Self {
        match error {
            FormatError::Truncated(..) => Self::Truncated,
            FormatError::Magic(..) | FormatError::Mismatch(..) => Self::Foreign,
            FormatError::Unsupported(..) => Self::Unsupported,
            _ => Self::Corrupt,
        }
    }

    /// Classifies an error from reading one object. `None` if it says nothing about that object, such as a missing permission or wrong keys.
    pub(super) fn of(error: &Error) -> Option<Self> {
        match error {
            Error::While(_, source) => Self::of(source),
            Error::Format(error) => Some(Self::of_format(error)),
            Error::Backend(BackendError::NotFound(..)) => Some(Self::Missing),
            Error::Backend(error) if error.is_archived() => Some(Self::Missing),
            Error::Backend(BackendError::Range(..)) => Some(Self::Truncated),
            Error::Backend(BackendError::Unreadable(..)) if !holds(Rule::BadSector) => Some(Self::Unreadable),
            Error::Backend(BackendError::TooLarge(..) | BackendError::Unreadable(..)) => Some(Self::Corrupt),
            Error::Backend(BackendError::Unavailable(..) | BackendError::Refused(..)) => Some(Self::Unreadable),
            // No revision has the generation that this object names. The header is damaged, or a revision is lost.
            Error::Key(KeyError::None(..)) => Some(Self::Unreadable),
            _ => None,
        }
    }
}

/// The location of damage.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DamageSite {
    /// An object other than a pack.
    Object(String),
    /// A pack: nothing in it can be read.
    Pack(PackId),
    /// The frame of a pack that starts at that offset.
    Frame(PackId, u32),
    /// The frames that start in this half-open range of a pack, when no footer locates them.
    Range(PackId, u32, u32),
    /// A position in the frame at that offset, where a recipe expects another piece. The rest of the frame is good.
    Place(PackId, u32, u32),
    /// The footer or trailer of a pack. The frames are readable, but only an index segment lists their pieces.
    Footer(PackId),
}

impl DamageSite {
    /// The pack, if it is in one.
    pub fn pack(&self) -> Option<PackId> {
        match self {
            Self::Object(_) => None,
            Self::Pack(pack)
            | Self::Frame(pack, _)
            | Self::Range(pack, ..)
            | Self::Place(pack, ..)
            | Self::Footer(pack) => Some(*pack),
        }
    }

    /// The object's name.
    pub fn object(&self) -> String {
        match self {
            Self::Object(name) => name.clone(),
            other => names::pack(other.pack().expect("all others are in a pack")),
        }
    }
}

/// One kind of verify error in one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The kind of error.
    pub kind: FindingKind,
    /// The object's name.
    pub object: String,
    /// A description for users.
    pub what: String,
    /// Where in the object; never empty.
    pub spots: Vec<DamageSite>,
    /// Recovery points that cannot be fully restored because of it, as far as known ([`super::Report::harms_known`]).
    pub harms: Vec<PointId>,
}

/// Damage seen in one object while it was examined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) spot: DamageSite,
    pub(super) kind: FindingKind,
    pub(super) what: String,
}

impl Fault {
    pub(super) fn new(spot: DamageSite, kind: FindingKind, what: String) -> Self {
        Self { spot, kind, what }
    }

    pub(super) fn format(spot: DamageSite, error: &FormatError) -> Self {
        Self::new(spot, FindingKind::of_format(error), error.to_string())
    }

    /// Turns an error at a spot into a fault. Passes the error on if it says nothing about the object.
    pub(super) fn of(spot: DamageSite, error: Error) -> Result<Self> {
        match FindingKind::of(&error) {
            Some(kind) => Ok(Self::new(spot, kind, chain(&error))),
            None => Err(error),
        }
    }
}

#[derive(Debug)]
struct PendingFinding {
    kind: FindingKind,
    what: String,
    harms: BTreeSet<PointId>,
}

/// Collects findings, and keeps the first one for each spot.
#[derive(Debug, Default)]
pub(super) struct FindingCollector {
    spots: BTreeMap<DamageSite, PendingFinding>,
    dropped: u64,
    /// The lowest and highest pack among the dropped findings.
    dropped_in: Option<(PackId, PackId)>,
}

impl FindingCollector {
    pub(super) fn add(&mut self, fault: Fault) {
        if self.spots.contains_key(&fault.spot) {
            return;
        }
        if self.spots.len() >= FINDINGS_MAX {
            self.dropped += 1;
            if let Some(pack) = fault.spot.pack() {
                let (first, last) = self.dropped_in.unwrap_or((pack, pack));
                self.dropped_in = Some((first.min(pack), last.max(pack)));
            }
            return;
        }
        self.spots.insert(
            fault.spot,
            PendingFinding {
                kind: fault.kind,
                what: fault.what,
                harms: BTreeSet::new(),
            },
        );
    }

    pub(super) fn harm(&mut self, spot: &DamageSite, point: PointId) {
        if let Some(draft) = self.spots.get_mut(spot) {
            draft.harms.insert(point);
        }
    }

    pub(super) fn has(&self, spot: &DamageSite) -> bool {
        self.spots.contains_key(spot)
    }

    /// The number of findings dropped over the limit.
    pub(super) fn dropped(&self) -> u64 {
        self.dropped
    }

    /// The lowest and highest pack among the dropped findings, if any was in a pack.
    pub(super) fn dropped_in(&self) -> Option<(PackId, PackId)> {
        self.dropped_in
    }

    /// The locations whose pieces are unreadable.
    pub(super) fn damaged(&self) -> DamageMap {
        let mut damaged = DamageMap::default();
        for (spot, draft) in &self.spots {
            if draft.kind.is_damage() {
                damaged.add(spot);
            }
        }
        damaged
    }

    /// Packs with any damage, even if only to the footer.
    pub(super) fn damaged_packs(&self) -> BTreeSet<PackId> {
        self.spots
            .iter()
            .filter(|(_, draft)| draft.kind.is_damage())
            .filter_map(|(spot, _)| spot.pack())
            .collect()
    }

    /// One finding for each object and kind, with all its spots.
    pub(super) fn finish(self) -> Vec<Finding> {
        let mut findings: BTreeMap<(String, FindingKind), (Finding, BTreeSet<PointId>)> = BTreeMap::new();
        for (spot, draft) in self.spots {
            let object = spot.object();
            let what = match &spot {
                DamageSite::Frame(_, offset) => format!("frame at {offset}: {}", draft.what),
                DamageSite::Range(_, start, _) => format!("frames from {start} on: {}", draft.what),
                DamageSite::Place(_, offset, _) => format!("frame at {offset}: {}", draft.what),
                DamageSite::Footer(_) => format!("footer: {}", draft.what),
                _ => draft.what,
            };
            let (finding, harms) = findings.entry((object.clone(), draft.kind)).or_insert_with(|| {
                (
                    Finding {
                        kind: draft.kind,
                        object,
                        what,
                        spots: Vec::new(),
                        harms: Vec::new(),
                    },
                    BTreeSet::new(),
                )
            });
            finding.spots.push(spot);
            harms.extend(draft.harms);
        }
        findings
            .into_values()
            .map(|(mut finding, harms)| {
                let more = finding.spots.len() - 1;
                if more > 0 {
                    finding.what = format!("{} (and {more} more places)", finding.what);
                }
                finding.harms = harms.into_iter().collect();
                finding
            })
            .collect()
    }
}

/// A set of unreadable locations in packs.
#[derive(Debug, Default, Clone)]
pub(super) struct DamageMap {
    packs: BTreeMap<PackId, DamagedPack>,
}

#[derive(Debug, Default, Clone)]
struct DamagedPack {
    whole: bool,
    frames: BTreeSet<u32>,
    ranges: BTreeSet<(u32, u32)>,
}

impl DamageMap {
    pub(super) fn add(&mut self, spot: &DamageSite) {
        match spot {
            DamageSite::Object(_) | DamageSite::Footer(_) | DamageSite::Place(..) => {}
            DamageSite::Pack(pack) => self.packs.entry(*pack).or_default().whole = true,
            DamageSite::Frame(pack, offset) => {
                self.packs.entry(*pack).or_default().frames.insert(*offset);
            }
            DamageSite::Range(pack, start, end) => {
                self.packs.entry(*pack).or_default().ranges.insert((*start, *end));
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.packs.is_empty()
    }

    /// The damaged spot that contains a location.
    pub(super) fn at(&self, location: Location) -> Option<DamageSite> {
        let pack = self.packs.get(&location.pack)?;
        if pack.whole {
            return Some(DamageSite::Pack(location.pack));
        }
        let at = location.frame_offset;
        if pack.frames.contains(&at) {
            return Some(DamageSite::Frame(location.pack, at));
        }
        let range = pack.ranges.iter().find(|(start, end)| (*start..*end).contains(&at))?;
        Some(DamageSite::Range(location.pack, range.0, range.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ClusterId, PartId, Writer};
    use tresor_vocabulary::ids::SessionId;

    fn pack(seq: u32) -> PackId {
        PackId::new(Writer::new(ClusterId(1), SessionId(2), PartId(3)), seq)
    }

    fn fault(spot: DamageSite, kind: FindingKind) -> Fault {
        Fault::new(spot, kind, String::from("frame has a wrong checksum"))
    }

    #[test]
    fn frames_of_one_pack_become_one_finding_that_names_the_points_of_all() {
        let mut drafts = FindingCollector::default();
        let (one, two) = (PointId([1; 16]), PointId([2; 16]));
        for offset in [96, 5000, 96] {
            drafts.add(fault(DamageSite::Frame(pack(0), offset), FindingKind::Corrupt));
        }
        drafts.harm(&DamageSite::Frame(pack(0), 96), two);
        drafts.harm(&DamageSite::Frame(pack(0), 5000), one);
        drafts.harm(&DamageSite::Frame(pack(9), 5000), one);
        let findings = drafts.finish();
        assert_eq!(findings.len(), 1);
        assert_eq!(findings[0].harms, [one, two]);
        assert_eq!(findings[0].object, names::pack(pack(0)));
        assert_eq!(
            findings[0].what,
            "frame at 96: frame has a wrong checksum (and 1 more places)"
        );
    }

    #[test]
    fn damage_is_where_it_was_found_and_nowhere_else() {
        let mut drafts = FindingCollector::default();
        drafts.add(fault(DamageSite::Pack(pack(0)), FindingKind::Missing));
        drafts.add(fault(DamageSite::Frame(pack(1), 96), FindingKind::Corrupt));
        drafts.add(fault(DamageSite::Footer(pack(2)), FindingKind::Corrupt));
        drafts.add(fault(DamageSite::Pack(pack(3)), FindingKind::Unsupported));
        let damaged = drafts.damaged();
        let at = |seq, frame_offset| {
            damaged.at(Location {
                pack: pack(seq),
                frame_offset,
                frame_length: 100,
                place: 0,
            })
        };
        assert_eq!(at(0, 700), Some(DamageSite::Pack(pack(0))));
        assert_eq!(at(1, 96), Some(DamageSite::Frame(pack(1), 96)));
        assert_eq!(at(1, 97), None);
        assert_eq!(at(2, 96), None, "frames are read without the footer");
        assert_eq!(at(3, 96), None, "a newer version is not damage");
    }

    #[test]
    fn endless_findings_are_counted_but_not_kept() {
        let mut drafts = FindingCollector::default();
        for seq in 0..FINDINGS_MAX as u32 + 7 {
            drafts.add(fault(DamageSite::Pack(pack(seq)), FindingKind::Missing));
        }
        drafts.add(fault(
            DamageSite::Object(String::from("vault.pb")),
            FindingKind::Missing,
        ));
        assert_eq!(drafts.dropped(), 8);
        let (first, last) = (FINDINGS_MAX as u32, FINDINGS_MAX as u32 + 6);
        assert_eq!(
            drafts.dropped_in(),
            Some((pack(first), pack(last))),
            "where they are is known"
        );
        assert_eq!(drafts.finish().len(), FINDINGS_MAX);
    }
}
