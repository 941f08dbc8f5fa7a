//! Leases of parts of a cycle, which frees the space of what no point needs. `sweep` does them.

use std::collections::BTreeSet;

use tresor_proto::damage::Damage;
use tresor_storage::sweep::ListNumbers;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::SessionId;

/// A step of a cycle. Several jobs may share the marks, and the moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SweepStep {
    /// All up to the list, in one job.
    Alone,
    /// Reads the names of packs and manifests.
    Names,
    /// Marks what the points of some items need.
    Mark,
    /// Moves what is still needed of packs that go.
    Move,
    /// Puts the list.
    List,
    /// Deletes.
    Delete,
}

impl SweepStep {
    const WORDS: [(Self, &'static str); 6] = [
        (Self::Alone, "alone"),
        (Self::Names, "names"),
        (Self::Mark, "mark"),
        (Self::Move, "move"),
        (Self::List, "list"),
        (Self::Delete, "delete"),
    ];

    /// The step of a word; none: one of a later version.
    pub fn of(word: &str) -> Option<Self> {
        let known = Self::WORDS.iter().find(|(_, known)| *known == word);
        known.map(|(step, _)| *step)
    }
}

/// One of several shares, from 0. No shares: everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ItemShare {
    /// Which.
    pub number: u32,
    /// Of how many.
    pub parts: u32,
}

/// What an attempt put for the next parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PaperOf {
    /// Its step.
    pub step: SweepStep,
    /// The cycle: an earlier one, if its marks serve again.
    pub begin: u64,
    /// The attempt's session.
    pub session: SessionId,
}

/// A part of a cycle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SweepWork {
    /// Begin: the entry of the log that started the cycle.
    pub begin: u64,
    /// What is to be done.
    pub step: SweepStep,
    /// Which share of the marks or of the moves.
    pub share: ItemShare,
    /// Writing sessions that were open at Begin.
    pub open: BTreeSet<SessionId>,
    /// What other parts have put.
    pub papers: Vec<PaperOf>,
    /// Packs whose strike counted up to this entry may go: people had their time.
    pub ripe: u64,
    /// Packs of this session and later ones are too young to be struck. 0: none is.
    pub young: u64,
    /// Bytes that the moves may copy.
    pub moves_max: u64,
    /// Nobody wants a list. The worker says what it would say, and changes nothing.
    pub dry: bool,
    /// The store is full: what may go is deleted first, and nothing is moved.
    pub urgent: bool,
    /// The main store has packs that the list before calls gone, and may lack what was moved out of them. They count as struck.
    pub returned: bool,
}

/// What a part did.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Swept {
    /// What it took.
    pub counts: Counts,
    /// What the list says, if the part made one.
    pub list: Option<ListSaid>,
    /// What was deleted, by the part that deletes.
    pub freed: Option<Freed>,
}

/// What a list says, in numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListSaid {
    /// Of its packs.
    pub numbers: ListNumbers,
    /// Bytes that were copied out of packs that go.
    pub bytes_moved: u64,
    /// The marks are in the store, for a later cycle.
    pub has_marks: bool,
}

/// What was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Freed {
    /// Packs.
    pub packs: u64,
    /// Their length in the store.
    pub bytes: u64,
    /// Manifests of points that were given up.
    pub points: u64,
    /// Known damage that lay in these packs.
    pub damage: Damage,
}
