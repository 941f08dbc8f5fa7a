//! The contents of a vault's catalogue: everything that coordinators know about the vault and its manifests do not say.
//!
//! A worker encrypts two parts. Soft-deleted points and known damage are for any reader or new owner of the vault. The
//! vault's encoded rows are only for a coordinator that has lost its log.
//!
//! ```text
//! 1        form
//! …        the header, in postcard
//! rows     each in postcard: table · key · row
//! ```
//! The rows of a large vault span several parts, with at most `CATALOGUE_BYTES_MAX` in total. That fits all points that a vault may have.
//! If there is still too much, visible points are left out, because they have manifests in the vault. The rows are collected a few thousand
//! at a time, so that the log is not blocked. If a collected row changes meanwhile, the catalogue is outdated again, and the next one has the change.

use std::collections::BTreeSet;
use std::ops::Bound;

use serde::{Deserialize, Serialize};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::error::LoadError;
use tresor_coordinator_state::protections::Carried;
use tresor_coordinator_state::rows::Point;
use tresor_coordinator_state::table::RowChange;
use tresor_coordinator_state::{RowSelector, State};
use tresor_proto::damage::{DAMAGE_BYTES_MAX, Damage};
use tresor_vocabulary::ids::{ItemId, PointId, PolicyId, VaultId};

#[doc(hidden)]
pub use crate::released::catalogue::*;
// A released version had this path.
#[doc(hidden)]
pub use tresor_coordinator_state::archive::StoredRow;

/// The current format version.
const FORM: u8 = 1;
/// Size limit of a catalogue's rows; the worker can seal 960 MiB in parts. A point's row has about 110 bytes, so a vault's maximum of
/// points takes a third of a gigabyte. Items with many disks take as much again.
pub(crate) const CATALOGUE_BYTES_MAX: usize = 900 << 20;
/// Limit of soft-deleted points: two thirds of the format's limit. Released readers see only these, so they are the newest.
pub(crate) const HIDDEN_MAX: usize = 100_000;
/// Limit of held points outside the rows, for a cluster that takes the vault over without them. It equals the format's limit.
pub(crate) const HELD_MAX: usize = 20_000;
/// Size limit of the protections, with their framing: about 45,000 keep-until dates.
const PROTECTIONS_BYTES_MAX: usize = 5 << 18;
/// Both lists, the protections, the inline rows and the hashes of the parts must fit into one small object of the store.
const _: () =
    assert!(HIDDEN_MAX * 72 + HELD_MAX * 280 + DAMAGE_BYTES_MAX + PROTECTIONS_BYTES_MAX + (1 << 20) < (15 << 20));
/// A vault's maximum of points, and ten thousand of the largest items, must fit.
const _: () =
    assert!(tresor_coordinator_state::VAULT_POINTS_MAX as usize * 160 + 10_000 * (16 << 10) < CATALOGUE_BYTES_MAX);
/// Space reserved for the header, whose texts have their own bounds.
const HEADER_BYTES_MAX: usize = 4096;
/// Longest key and row that the decoder accepts.
const KEY_BYTES_MAX: usize = 64;
const ROW_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub cluster: [u8; 16],
    pub cluster_name: String,
    pub vault: VaultId,
    /// The catalogue's number: the log index of the lease that uploads it.
    pub index: u64,
    /// The cluster's clock.
    pub time: Time,
    /// False if some rows did not fit.
    pub is_whole: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HiddenPoint {
    pub point: PointId,
    pub item: ItemId,
    pub hidden: Time,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldPoint {
    pub point: PointId,
    pub reason: Box<str>,
}

/// A catalogue before encryption.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Catalogue {
    pub hidden: Vec<HiddenPoint>,
    pub held: Vec<HeldPoint>,
    /// The points beyond the limits of these two lists. They go into further objects.
    pub more_hidden: Vec<HiddenPoint>,
    pub more_held: Vec<HeldPoint>,
    pub damage: Damage,
    /// The encoded protections that the next owner inherits.
    pub protections: Vec<Vec<u8>>,
    /// The rows, encoded.
    pub state: Vec<u8>,
    pub time: Time,
    pub is_whole: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecodedCatalogue {
    pub header: Header,
    pub rows: Vec<StoredRow>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CatalogueError {
    /// Written by a newer version.
    #[error(
        "the catalogue's state has form {0}, and this program knows up to {FORM}: update tresor on this coordinator"
    )]
    Form(u8),
    #[error("the catalogue's state is damaged: {0}")]
    Damaged(&'static str),
}

/// Items and points that one step visits. That takes a few milliseconds, during which no entry can be applied.
const STEP: usize = 10_000;

/// The position of an [`Encoder`]. Each phase resumes at the cursor that it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Finds points whose rows say more than their manifests.
    Look(Option<ItemId>),
    /// Writes items and their policies.
    Items(Option<ItemId>),
    /// Writes the points that [`Phase::Look`] found.
    Special(usize),
    /// Writes purged points.
    GivenUp(Option<PointId>),
    /// Writes all other points.
    Others(Option<ItemId>),
    /// All is written, or nothing more fits.
    Done,
}

/// Collects a catalogue's rows, starting with those that exist nowhere else. The order is: `Marks` (with the head of the audit trail),
/// the vault, verify results, garbage collection, rules, items and their policies. Then come held, soft-deleted or damaged points,
/// purged points, and all other points, each item's newest first.
#[derive(Debug, Clone)]
pub struct Encoder {
    vault: VaultId,
    phase: Phase,
    hidden: Vec<HiddenPoint>,
    held: Vec<HeldPoint>,
    special: Vec<PointId>,
    /// Points with a keep-until date.
    kept: Vec<PointId>,
    policies: BTreeSet<PolicyId>,
    rows: Vec<u8>,
    /// The size limit of `rows`.
    room: usize,
    is_whole: bool,
}

impl Encoder {
    pub fn new(vault: VaultId) -> Self {
        Self {
            vault,
            phase: Phase::Look(None),
            hidden: Vec::new(),
            held: Vec::new(),
            special: Vec::new(),
            kept: Vec::new(),
            policies: BTreeSet::new(),
            rows: Vec::new(),
            room: CATALOGUE_BYTES_MAX - HEADER_BYTES_MAX,
            is_whole: true,
        }
    }

    /// Does one step, and returns whether the encoder is done. A step visits `STEP` items and points, plus the points of one item.
    pub fn step(&mut self, state: &State) -> bool {
        match self.phase {
            Phase::Look(after) => self.look(state, after),
            Phase::Items(after) => self.write_items(state, after),
            Phase::Special(from) => self.write_special(state, from),
            Phase::GivenUp(after) => self.write_given_up(state, after),
            Phase::Others(after) => self.write_others(state, after),
            Phase::Done => {}
        }
        self.phase == Phase::Done
    }

    /// A bounded batch of the vault's items after `after`, and the next step's cursor if there are more.
    fn items(
        &self,
        state: &State,
        after: Option<ItemId>,
        weigh: impl Fn(ItemId) -> usize,
    ) -> (Vec<ItemId>, Option<ItemId>) {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut found = Vec::new();
        let mut looked_at = 0;
        for (id, item) in state.items().range((from, Bound::Unbounded)) {
            looked_at += 1;
            if item.spec.vault == self.vault {
                found.push(*id);
                looked_at += weigh(*id);
            }
            if looked_at >= STEP {
                return (found, Some(*id));
            }
        }
        (found, None)
    }

    fn look(&mut self, state: &State, after: Option<ItemId>) {
        let (items, next) = self.items(state, after, |item| state.points_of(item).count());
        for item in items {
            for id in state.points_of(item) {
                let Some(point) = state.points().get(&id) else {
                    continue;
                };
                if let Some(hidden) = point.hidden {
                    self.hidden.push(HiddenPoint {
                        point: id,
                        item,
                        hidden,
                    });
                }
                if let Some(reason) = &point.held {
                    self.held.push(HeldPoint {
                        point: id,
                        reason: reason.clone(),
                    });
                }
                if is_special(point) {
                    self.special.push(id);
                }
                if point.keep_until > Some(state.now()) {
                    self.kept.push(id);
                }
            }
        }
        if next.is_some() {
            self.phase = Phase::Look(next);
            return;
        }
        if self.hidden.len() > HIDDEN_MAX {
            // This takes linear time, during which the log waits.
            self.hidden
                .select_nth_unstable_by_key(HIDDEN_MAX, |point| (std::cmp::Reverse(point.hidden), point.point));
        }
        self.write(state, RowSelector::Marks);
        self.write(state, RowSelector::Vault(self.vault));
        self.write(state, RowSelector::Examined(self.vault));
        self.write(state, RowSelector::Sweep(self.vault));
        self.write(state, RowSelector::Stores(self.vault));
        self.write(state, RowSelector::Damage(self.vault));
        self.write(state, RowSelector::Unaccounted(self.vault));
        // ◆ The next owner may find these points.
        let missing = state.unaccounted(self.vault).into_iter().flat_map(|row| &row.points);
        self.held.extend(missing.filter_map(|missing| {
            Some(HeldPoint {
                point: missing.point,
                reason: missing.held.as_deref()?.into(),
            })
        }));
        self.write(state, RowSelector::Keys(self.vault));
        self.write(state, RowSelector::Locks(self.vault));
        self.write(state, RowSelector::Quota(self.vault));
        self.write(state, RowSelector::Prices(self.vault));
        self.write(state, RowSelector::Protections(self.vault));
        self.write(state, RowSelector::Site(self.vault));
        self.write(state, RowSelector::SiteEvidence(self.vault));
        for limit in state.stored_limits(self.vault) {
            self.write_row(limit);
        }
        let vault = self.vault;
        let rules = state
            .rules_in_order()
            .into_iter()
            .filter(|(_, rule)| rule.spec.vault == vault);
        for policy in rules.flat_map(|(name, _)| state.rule_options(name).offered_policies) {
            self.write_policy(state, policy);
        }
        for (policy, rule) in state.stored_rules(self.vault) {
            self.write_policy(state, policy);
            self.write_row(rule);
        }
        for declined in state.stored_declined(self.vault) {
            self.write_row(declined);
        }
        for restored in state.stored_restored(self.vault) {
            self.write_row(restored);
        }
        self.phase = Phase::Items(None);
    }

    fn write_items(&mut self, state: &State, after: Option<ItemId>) {
        let (items, next) = self.items(state, after, |_| 0);
        for item in items {
            let policy = state.items().get(&item).and_then(|item| item.spec.policy);
            if policy.is_some_and(|policy| !self.write_policy(state, policy)) {
                return;
            }
            let rows = [
                RowSelector::Item,
                RowSelector::Machine,
                RowSelector::Managed,
                RowSelector::ItemDrills,
                RowSelector::Signal,
                // ◆ A truncated catalogue must not have the location without this row.
                RowSelector::VmMoves,
                RowSelector::Location,
                RowSelector::SourceChange,
                RowSelector::CopyLink,
                RowSelector::ExcludedDisks,
                RowSelector::DiskRecord,
            ];
            if !rows.iter().all(|row| self.write(state, row(item))) {
                return;
            }
        }
        self.phase = match next {
            Some(_) => Phase::Items(next),
            None => Phase::Special(0),
        };
    }

    fn write_special(&mut self, state: &State, from: usize) {
        let to = self.special.len().min(from + STEP);
        for at in from..to {
            if !self.write_point(state, self.special[at]) {
                return;
            }
        }
        self.phase = if to < self.special.len() {
            Phase::Special(to)
        } else {
            Phase::GivenUp(None)
        };
    }

    fn write_given_up(&mut self, state: &State, after: Option<PointId>) {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut last = None;
        for (looked_at, (id, row)) in state.given_up().range((from, Bound::Unbounded)).enumerate() {
            if looked_at >= STEP {
                self.phase = Phase::GivenUp(last);
                return;
            }
            last = Some(*id);
            if row.vault == self.vault
                && !state.tag(*id).lineage.is_short
                && !self.write(state, RowSelector::GivenUp(*id))
            {
                return;
            }
        }
        self.phase = Phase::Others(None);
    }

    fn write_others(&mut self, state: &State, after: Option<ItemId>) {
        let (items, next) = self.items(state, after, |item| state.points_of(item).count());
        for item in items {
            for id in state.points_of(item) {
                let is_other = state.points().get(&id).is_some_and(|point| !is_special(point));
                // Short points are too many, and their manifests have all about them.
                if is_other && !state.tag(id).lineage.is_short && !self.write_point(state, id) {
                    return;
                }
            }
        }
        self.phase = match next {
            Some(_) => Phase::Others(next),
            None => Phase::Done,
        };
    }

    /// Writes a policy once.
    fn write_policy(&mut self, state: &State, policy: PolicyId) -> bool {
        !self.policies.insert(policy)
            || self.write(state, RowSelector::Policy(policy))
                && self.write(state, RowSelector::Together(policy))
                && self.write(state, RowSelector::PolicyDrills(policy))
                && self.write(state, RowSelector::PolicyCopies(policy))
    }

    fn write_point(&mut self, state: &State, point: PointId) -> bool {
        self.write(state, RowSelector::UnconfirmedPoint(point))
            && self.write(state, RowSelector::Point(point))
            && self.write(state, RowSelector::Note(point))
            && self.write(state, RowSelector::Tag(point))
            && self.write(state, RowSelector::PointLocks(point))
            && self.write(state, RowSelector::Origin(point))
    }

    /// Writes a row, and returns false if it does not fit, which ends the encoding. A row that was deleted meanwhile counts as written.
    fn write(&mut self, state: &State, row: RowSelector) -> bool {
        state.stored(row).is_none_or(|row| self.write_row(row))
    }

    fn write_row(&mut self, row: RowChange) -> bool {
        let before = self.rows.len();
        let row = (row.table, row.key, row.value.unwrap_or_default());
        self.rows =
            postcard::to_extend(&row, std::mem::take(&mut self.rows)).expect("rows are bytes and memory can be had");
        let fits = self.rows.len() <= self.room;
        if !fits {
            self.rows.truncate(before);
            self.is_whole = false;
            self.phase = Phase::Done;
        }
        fits
    }

    /// Builds the catalogue with the number `index`. None if the cluster or the vault does not exist.
    pub fn finish(mut self, state: &State, index: u64) -> Option<Catalogue> {
        let cluster = state.cluster()?;
        state.vaults().get(&self.vault)?;
        let (mut protections, mut bytes) = (Vec::new(), 0);
        for record in state.carried(self.vault, &self.kept) {
            let record = record.encode();
            bytes += record.len() + 3;
            if bytes > PROTECTIONS_BYTES_MAX {
                self.is_whole = false;
                break;
            }
            protections.push(record);
        }
        let header = Header {
            cluster: cluster.id,
            cluster_name: cluster.name.chars().take(255).collect(),
            vault: self.vault,
            index,
            time: state.now(),
            is_whole: self.is_whole,
        };
        let mut bytes = postcard::to_extend(&header, vec![FORM]).expect("a header is plain data and memory can be had");
        debug_assert!(bytes.len() <= HEADER_BYTES_MAX, "its one text is bounded");
        bytes.extend_from_slice(&self.rows);
        let more_hidden = self.hidden.split_off(self.hidden.len().min(HIDDEN_MAX));
        let more_held = self.held.split_off(self.held.len().min(HELD_MAX));
        self.hidden.sort_unstable_by_key(|point| point.point);
        Some(Catalogue {
            more_hidden,
            more_held,
            hidden: self.hidden,
            held: self.held,
            damage: state.known_damage(self.vault),
            protections,
            state: bytes,
            time: state.now(),
            is_whole: self.is_whole,
        })
    }
}

/// Decodes the protections of a catalogue. Earlier versions wrote none, so theirs come from the rows in `former_state`.
pub fn protections(vault: VaultId, records: &[impl AsRef<[u8]>], former_state: &[u8]) -> Vec<Carried> {
    match decode(former_state).ok().and_then(|rows| rows.state().ok()) {
        Some(former) => {
            let mut records = former.carried(vault, &Vec::from_iter(former.points().iter().map(|(point, _)| *point)));
            // The rows do not say whether there was a rule, so they must not end one.
            records.retain(|record| !matches!(record, Carried::TwoPersonRule(_)));
            records
        }
        None => records
            .iter()
            .filter_map(|record| Carried::decode(record.as_ref()))
            .collect(),
    }
}

/// Whether a row says something of a point that its manifest does not.
fn is_special(point: &Point) -> bool {
    point.held.is_some() || point.hidden.is_some() || point.harmed
}

/// Reads the rows that an [`Encoder`] wrote.
pub fn decode(bytes: &[u8]) -> Result<DecodedCatalogue, CatalogueError> {
    let damaged = CatalogueError::Damaged;
    if bytes.len() > CATALOGUE_BYTES_MAX {
        return Err(damaged("it is longer than any"));
    }
    let (form, rest) = bytes.split_first().ok_or_else(|| damaged("it is empty"))?;
    if *form != FORM {
        return Err(CatalogueError::Form(*form));
    }
    let (header, mut rest): (Header, _) =
        postcard::take_from_bytes(rest).map_err(|_| damaged("its header cannot be read"))?;
    let mut rows = Vec::new();
    while !rest.is_empty() {
        let (row, left): (StoredRow, _) =
            postcard::take_from_bytes(rest).map_err(|_| damaged("a row cannot be read"))?;
        if row.1.len() > KEY_BYTES_MAX || row.2.len() > ROW_BYTES_MAX {
            return Err(damaged("a row is longer than any"));
        }
        rows.push(row);
        rest = left;
    }
    Ok(DecodedCatalogue { header, rows })
}

impl DecodedCatalogue {
    /// Loads the rows into a state that has only this vault.
    pub fn state(self) -> Result<State, LoadError> {
        State::load(self.rows)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tresor_coordinator_state::command::Command;
    use tresor_coordinator_state::testing::{Acts as _, MAIN, Story};

    fn gather(state: &State, vault: VaultId) -> Catalogue {
        let mut encoder = Encoder::new(vault);
        let mut steps = 0;
        while !encoder.step(state) {
            steps += 1;
            assert!(steps < 10_000, "it ends");
        }
        encoder.finish(state, 7).unwrap()
    }

    /// A vault with a held, a hidden, a harmed and a plain point, beside another vault.
    fn story() -> (Story, [PointId; 4]) {
        let mut story = Story::new();
        let (web, db) = (story.protect("web", None), story.protect("db", None));
        let points = [
            story.backs_up(web),
            story.backs_up(web),
            story.backs_up(db),
            story.backs_up(db),
        ];
        story.does(Command::Hold {
            point: points[0],
            reason: String::from("for the auditors"),
        });
        story.does(Command::HidePoints {
            points: vec![points[1]],
            by_retention: false,
        });
        story.does(Command::ReportFindings {
            vault: MAIN,
            harmed: vec![points[2]],
        });
        let other = VaultId([0x22; 16]);
        let worker = story.worker;
        story.makes_vault(other, "other", worker);
        let item = story.protects("else", other, None);
        story.makes_point(item, other, worker);
        (story, points)
    }

    #[test]
    fn what_is_known_of_a_vault_comes_back_and_nothing_of_others() {
        let (story, points) = story();
        let catalogue = gather(&story.state, MAIN);
        assert!(catalogue.is_whole);
        let decoded = decode(&catalogue.state).unwrap();
        assert_eq!((decoded.header.vault, decoded.header.index), (MAIN, 7));
        assert_eq!(decoded.header.cluster, story.state.cluster().unwrap().id);
        let read = decoded.state().unwrap();
        assert_eq!(read.vaults().len(), 1);
        assert_eq!(read.items().len(), 2);
        for point in points {
            assert_eq!(read.points().get(&point), story.state.points().get(&point), "{point}");
        }
        assert_eq!(read.points().len(), 4);
        assert_eq!(read.marks().audit_head, story.state.marks().audit_head);
        // Secrets that are not this vault's stay where they are.
        assert!(read.cluster().is_none() && read.tokens().is_empty() && read.workers().is_empty());
        let held: Vec<_> = catalogue.held.iter().map(|held| (held.point, &*held.reason)).collect();
        assert_eq!(held, [(points[0], "for the auditors")]);
        let hidden: Vec<PointId> = catalogue.hidden.iter().map(|point| point.point).collect();
        assert_eq!(hidden, [points[1]]);
    }

    #[test]
    fn what_stands_nowhere_else_comes_first() {
        let (story, points) = story();
        let decoded = decode(&gather(&story.state, MAIN).state).unwrap();
        let tables: Vec<u8> = decoded.rows.iter().map(|(table, ..)| *table).collect();
        assert_eq!(tables, [1, 3, 5, 5, 6, 6, 6, 6]);
        assert_eq!(
            decoded.rows.last().unwrap().1,
            points[3].0,
            "the plain point is the last"
        );
    }

    #[test]
    fn points_that_are_given_up_are_told_so_that_nobody_takes_them_back() {
        let (mut story, points) = story();
        story.advance(tresor_coordinator_state::UNDO_MS + 1);
        story.does(Command::GiveUpPoints {
            points: vec![points[1]],
        });
        let catalogue = gather(&story.state, MAIN);
        assert!(catalogue.hidden.is_empty());
        let read = decode(&catalogue.state).unwrap().state().unwrap();
        assert!(read.given_up().contains(&points[1]));
    }

    #[test]
    fn what_people_said_about_freeing_space_comes_back() {
        let (mut story, _) = story();
        story.does(Command::SetSweeping {
            vault: MAIN,
            paused: Some(true),
            min_age: Some(1000),
        });
        let read = decode(&gather(&story.state, MAIN).state).unwrap().state().unwrap();
        assert_eq!(read.sweeps().get(&MAIN), story.state.sweeps().get(&MAIN));
        assert!(read.sweeps().get(&MAIN).unwrap().is_paused);
    }

    #[test]
    fn a_vault_that_is_not_known_has_no_catalogue() {
        let (story, _) = story();
        let mut encoder = Encoder::new(VaultId([9; 16]));
        while !encoder.step(&story.state) {}
        assert!(encoder.finish(&story.state, 7).is_none());
    }

    #[test]
    fn what_does_not_fit_is_left_out_from_the_end() {
        let (story, points) = story();
        let mut whole = Encoder::new(MAIN);
        while !whole.step(&story.state) {}
        let mut encoder = Encoder::new(MAIN);
        // All but the last row fits.
        encoder.room = whole.rows.len() - 1;
        while !encoder.step(&story.state) {}
        assert!(!encoder.is_whole);
        let catalogue = encoder.finish(&story.state, 7).unwrap();
        let decoded = decode(&catalogue.state).unwrap();
        assert!(!decoded.header.is_whole);
        let read = decoded.state().unwrap();
        assert_eq!(read.vaults().len(), 1, "the vault itself is never left out");
        assert!(!read.points().contains(&points[3]));
        assert!(points[..3].iter().all(|point| read.points().contains(point)));
        assert_eq!(catalogue.hidden.len(), 1, "hidden points have room of their own");
    }

    #[test]
    fn whatever_is_cut_or_changed_is_an_error_or_another_catalogue_and_never_a_panic() {
        let (story, _) = story();
        let bytes = gather(&story.state, MAIN).state;
        assert_eq!(decode(&[]), Err(CatalogueError::Damaged("it is empty")));
        assert_eq!(decode(&[2]), Err(CatalogueError::Form(2)));
        for cut in 0..bytes.len() {
            if let Ok(decoded) = decode(&bytes[..cut]) {
                let _ = decoded.state();
            }
        }
        for at in 0..bytes.len() {
            let mut wrong = bytes.clone();
            wrong[at] ^= 0xff;
            if let Ok(decoded) = decode(&wrong) {
                let _ = decoded.state();
            }
        }
    }
}

#[cfg(test)]
mod large_tests;
