//! The replication backlog: one row for each log entry that committed something before all stores of the vault had it.
//!
//! Copy jobs process rows in log order. A row names the packs that a session uploaded, and the packs of other sessions that it references.
//! Packs are numbered without gaps, so no store has to be listed.
//!
//! ◆ A store is *level* at an entry if it has processed all rows up to there, and skipped no pack that was deleted later.
//! Only then does it expose the points of these rows. Otherwise it could expose a point whose data are in a pack of a later row.
//!
//! Pack lists have rows, too. So a store receives the data that garbage collection moved before it deletes anything.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::check_batch;
use tresor_proto::damage::{Damage, FrameAt, Span};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, SessionId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::State;
use super::command::Work;
use super::damage::Event;
use super::entry::{Actor, Time};
use super::indexes::Change::{Comes, Goes};
use super::left_out::no_copy;
use super::observations::OBSERVATIONS_FORM;
use super::stores::{PackName, ReplicaState, Store, Stores};

/// The objects that one process uploaded for a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartUpload {
    pub part: u64,
    /// The part's packs are numbered `0..packs`.
    pub packs: u32,
    /// The part's index segments are numbered `0..segments`.
    pub segments: u32,
}

/// Consecutively numbered packs of one writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackRun {
    pub first: PackName,
    pub count: u32,
}

/// Where the objects of a session are, in a vault with several stores.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ObjectPlacement {
    /// Stores that have all of the session's objects, and everything that these reference.
    pub whole_in: Vec<u16>,
    pub parts: Vec<PartUpload>,
    /// Packs of other sessions that new recipe leaves and nodes reference.
    pub relies: Vec<PackRun>,
}

/// A backlog row: what a log entry committed before all stores had it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BacklogRow {
    pub at: Time,
    /// The cluster that the vault's claim names.
    pub cluster: u64,
    pub session: SessionId,
    /// The points that the entry committed.
    pub points: Vec<PointId>,
    pub placed: ObjectPlacement,
    /// The bytes that the session uploaded.
    pub bytes: u64,
    /// The entry made a pack list take effect.
    pub is_list: bool,
}

impl BacklogRow {
    /// Whether the row stands for a key change.
    pub fn is_of_keys(&self) -> bool {
        let put = &self.placed;
        !self.is_list && self.points.is_empty() && put.parts.is_empty() && put.relies.is_empty()
    }

    /// The last pack that the session uploaded.
    pub fn last(&self) -> Option<PackName> {
        let part = self.placed.parts.iter().rev().find(|part| part.packs > 0)?;
        Some(PackName {
            cluster: self.cluster,
            session: self.session,
            part: part.part,
            pack: part.packs - 1,
        })
    }

    /// The packs that the session uploaded.
    pub fn spans(&self) -> impl Iterator<Item = Span> {
        let parts = self.placed.parts.iter().filter(|part| part.packs > 0);
        parts.map(move |part| {
            let at = |pack| FrameAt {
                cluster: self.cluster,
                session: self.session.0,
                part: part.part,
                pack,
                offset: 0,
            };
            Span::of_packs(at(0), at(part.packs - 1))
        })
    }
}

/// The most backlog rows per vault. A store that lags further is resynced instead.
pub(super) const OWED_MAX: u64 = 1_000_000;
/// The most pack runs per session. Each takes up to 35 bytes of a log entry, which holds 1 MiB.
const RUNS_MAX: usize = 1 << 14;
/// The most processes that write for one session.
const PARTS_MAX: usize = 1 << 12;

/// A copy job's progress report for its store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CopyProgress {
    /// All backlog rows up to this entry are processed.
    pub done: u64,
    /// All points up to this entry are complete and visible in the store.
    pub level: u64,
    /// The newest pack list that made the job skip a pack; 0 if none did.
    pub passed: u64,
    /// The newest pack list whose deletions were applied to the store.
    pub swept: u64,
    /// The store was resynced with the others, and lacks nothing up to `done`.
    pub is_compared: bool,
    /// The newest pack in the store.
    pub last: Option<PackName>,
    /// Data of which no store has an intact copy.
    pub lost: Damage,
    /// Points that need some of the `lost` data. The store does not expose them.
    pub harmed: Vec<PointId>,
    /// The part of the store's known damage that is repaired.
    pub mended: Damage,
}

/// A store's replication lag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplicationLag {
    /// Points that are incomplete in the store.
    pub points: u64,
    /// Missing bytes, as far as the backlog counts them.
    pub bytes: u64,
    /// When the oldest missing data were committed.
    pub since: Option<Time>,
}

impl State {
    /// Whether a store has received everything that came with a point, as far as the log knows. ◆ Only there may a later point inherit from it.
    ///
    /// Copies may have left the point itself out ([`Self::restores`]): no later point inherits what is damaged.
    pub fn is_whole_in(&self, vault: VaultId, number: u16, point: PointId) -> bool {
        let Some(row) = self.stores.get(&vault) else {
            return true;
        };
        let Some(store) = row.stores.get(&number).filter(|store| store.counts()) else {
            return false;
        };
        let Some(index) = self.views.owed_of.get(&point) else {
            return true;
        };
        let owed = self.owed.get(&(vault, *index));
        owed.is_none_or(|owed| !lacks((number, store), (*index, owed)))
    }

    /// The parents for a backup of these items: each item's newest visible point that is complete in a store to which the backup writes.
    ///
    /// ◆ All items use the same store. They commit together, and their new points are complete only in a store that has all parents.
    pub(super) fn parents_of(&self, vault: VaultId, items: &[ItemId]) -> Vec<PointId> {
        self.parents_among(vault, items, |_| true)
    }

    /// As [`Self::parents_of`], for a worker that may inherit only from some points.
    pub(super) fn parents_among(
        &self,
        vault: VaultId,
        items: &[ItemId],
        is_allowed: impl Fn(PointId) -> bool,
    ) -> Vec<PointId> {
        let is_visible = |point: &PointId| self.is_current(*point) && is_allowed(*point);
        let newest_of = |item: ItemId| match self.newest_point(item)? {
            newest if is_allowed(newest) => Some(newest),
            _ => self.points_of(item).find(is_visible),
        };
        let newest = || items.iter().filter_map(|item| newest_of(*item));
        let Some(row) = self.stores.get(&vault) else {
            return newest().collect();
        };
        let writing = row.writing();
        let has_newest = |number: &&u16| newest().all(|point| self.is_whole_in(vault, **number, point));
        // The main store comes first.
        let Some(number) = writing.iter().find(has_newest).or(writing.first()).copied() else {
            return Vec::new();
        };
        let is_whole = |point: &PointId| self.is_whole_in(vault, number, *point);
        let parents = items.iter().filter_map(|item| {
            let older = || self.points_of(*item).find(|point| is_visible(point) && is_whole(point));
            newest_of(*item).filter(is_whole).or_else(older)
        });
        parents.collect()
    }

    /// Whether a backup of these items would miss the write quorum now. A store that lacks a parent must first get it from a copy job.
    pub fn is_short(&self, vault: VaultId, items: &[ItemId]) -> bool {
        let Some(row) = self.stores.get(&vault).filter(|row| row.least > 1 && !row.is_alone()) else {
            return false;
        };
        let (writing, parents) = (row.writing(), self.parents_of(vault, items));
        let has_parents = |number: &&u16| parents.iter().all(|parent| self.is_whole_in(vault, **number, *parent));
        writing.iter().filter(has_parents).count() < usize::from(row.least)
    }

    pub(super) fn owed_after(&self, vault: VaultId, after: u64) -> impl Iterator<Item = (u64, &BacklogRow)> {
        let rows = self.owed.range((vault, after.saturating_add(1))..=(vault, u64::MAX));
        rows.map(|((_, index), row)| (*index, row))
    }

    /// Points that some store lacks, also those that copies left out.
    pub fn lacked_points(&self, vault: VaultId) -> impl Iterator<Item = PointId> {
        let owed = self
            .owed_after(vault, 0)
            .flat_map(|(_, row)| row.points.iter().copied());
        let left_out = self.left_out_in(vault).map(|(point, _)| point);
        owed.chain(left_out.filter(move |point| !self.views.owed_of.contains_key(point)))
    }

    /// The backlog rows that a store lacks after an entry, in log order. Key changes are excluded ([`Self::old_keys_since`]).
    pub fn owed_to(&self, vault: VaultId, number: u16, after: u64) -> impl Iterator<Item = (u64, &BacklogRow)> {
        let store = self.stores.get(&vault).and_then(|row| row.stores.get(&number));
        let store = store.filter(|store| store.takes());
        let level = store.map_or(u64::MAX, |store| store.level);
        let rows = self.owed_after(vault, after.max(level));
        let rows = rows.filter(|(_, row)| !row.is_of_keys());
        rows.filter(move |row| store.is_some_and(|store| lacks((number, store), *row)))
    }

    /// The rows of [`Self::owed_to`] for the copy job that runs in `session`.
    ///
    /// ◆ The log drops a store's backlog when the store is doubted or drained. A job that began earlier would not notice the gap.
    /// It would publish points without their parents' packs. Without any row, it would consider the store up to date.
    /// So it gets the row of a pack list that it cannot know. Workers of every version end there, without a failure that would delay the resync.
    #[doc(hidden)]
    pub fn owed_to_session(
        &self,
        (vault, number): (VaultId, u16),
        session: SessionId,
        after: u64,
    ) -> impl Iterator<Item = (u64, BacklogRow)> {
        let is_complete = self.store(vault, number).is_ok_and(|(_, store)| match store.standing {
            ReplicaState::Counts { .. } => true,
            ReplicaState::Doubted { at, .. } => at < session.0,
            ReplicaState::Drained | ReplicaState::Going => false,
        });
        let is_complete = is_complete || !holds(Rule::Backlog);
        let unknown_list = BacklogRow {
            at: self.clock.now,
            cluster: self.cluster_in(vault),
            session,
            points: Vec::new(),
            placed: ObjectPlacement::default(),
            bytes: 0,
            is_list: true,
        };
        let rows = self.owed_to(vault, number, after).take_while(move |_| is_complete);
        let rows = rows.map(|(index, row)| (index, row.clone()));
        rows.chain((!is_complete).then_some((u64::MAX, unknown_list)))
    }

    /// A store's replication lag. In a store that needs a resync, all points count as missing.
    pub fn behind(&self, vault: VaultId, number: u16) -> ReplicationLag {
        let mut behind = ReplicationLag::default();
        for (_, row) in self.owed_to(vault, number, 0) {
            behind.points += row.points.len() as u64;
            behind.bytes = behind.bytes.saturating_add(row.bytes);
            behind.since.get_or_insert(row.at);
        }
        let store = self.stores.get(&vault).and_then(|row| row.stores.get(&number));
        if let Some(ReplicaState::Doubted { since, .. }) = store.map(|store| &store.standing) {
            behind.points = self.points_in(vault).all;
            behind.bytes = behind.bytes.max(self.stored_in(vault));
            behind.since = Some(*since);
        }
        behind
    }

    /// The bytes that backups uploaded to a vault, minus those that garbage collection freed.
    #[doc(hidden)]
    pub fn stored_in(&self, vault: VaultId) -> u64 {
        let put = self.vaults.get(&vault).map_or(0, |row| row.bytes_stored);
        let freed = self.sweeps.get(&vault).map_or(0, |row| row.bytes_freed);
        put.saturating_sub(freed)
    }

    /// Packs that only stores outside `here` are known to have. A writer to `here` treats them as damaged, and references none of them.
    pub fn only_elsewhere(&self, vault: VaultId, here: &[u16]) -> Damage {
        let here = here
            .iter()
            .filter_map(|number| Some((*number, self.store(vault, *number).ok()?.1)));
        let here: Vec<(u16, &Store)> = here.collect();
        let level = here.iter().map(|(_, store)| store.level).max();
        let rows = self.owed_after(vault, level.unwrap_or(u64::MAX));
        let elsewhere = rows.filter(|row| here.iter().all(|store| lacks(*store, *row)));
        elsewhere.flat_map(|(_, row)| row.spans()).collect()
    }

    /// Validates a session's placement report. Returns the reported stores in which the log, too, considers its objects complete.
    ///
    /// ◆ A point is complete in a store only if its parent is, because it inherits the parent's data. A store is also ignored for
    /// sessions that opened before it was in sync: they may have queried it while it still lacked something.
    pub(super) fn check_placed(
        &self,
        (vault, session): (VaultId, SessionId),
        work: &Work,
        placed: Option<&ObjectPlacement>,
    ) -> Result<Vec<u16>, Refusal> {
        let Some(row) = self.stores.get(&vault).filter(|_| work.writes_packs()) else {
            return Ok(Vec::new());
        };
        if !row.is_alone() {
            return self.check_placed_in(row, (vault, session), work, placed);
        }
        // ◆ The session may have written only to a store that was removed since.
        if self.has_damage_tables() {
            self.check_placed_in(row, (vault, session), work, placed)?;
        }
        // A single store has no backlog.
        Ok(Vec::new())
    }

    fn check_placed_in(
        &self,
        row: &Stores,
        (vault, session): (VaultId, SessionId),
        work: &Work,
        placed: Option<&ObjectPlacement>,
    ) -> Result<Vec<u16>, Refusal> {
        let Some(placed) = placed else {
            // The session opened when the vault had one store.
            return match () {
                () if session.0 >= row.since && !row.is_alone() => {
                    Err(Refusal::invalid("placed", "must say in which stores the objects are"))
                }
                // ◆ The session wrote to the only store of that time.
                () if session.0 < row.main_since => Err(Refusal::held("the vault has another main store since")),
                () => Ok(vec![row.main]),
            };
        };
        if placed.parts.len() > PARTS_MAX || placed.relies.len() > RUNS_MAX {
            return Err(Refusal::invalid("placed", "names too many packs"));
        }
        let parents = self.parents_in(session, work);
        let is_whole = |number: &u16| {
            let store = row.stores.get(number);
            let counts = store.is_some_and(|store| match store.standing {
                ReplicaState::Counts { since } => since <= session.0,
                _ => false,
            });
            let has_parents = || parents.iter().all(|parent| self.is_whole_in(vault, *number, *parent));
            counts && (!holds(Rule::Parent) || has_parents())
        };
        let whole: BTreeSet<u16> = placed.whole_in.iter().copied().filter(is_whole).collect();
        // Garbage collection does not wait for a second copy.
        let least = match work.items() {
            [] => 1,
            _ => usize::from(row.least),
        };
        if whole.len() < least {
            return Err(Refusal::held(format!(
                "it is whole in {} of {} stores, and has to be in {least}",
                whole.len(),
                row.stores.len()
            )));
        }
        Ok(whole.into_iter().collect())
    }

    /// Adds a backlog row for a session's uploads. The row stays until all stores have them.
    pub(super) fn owe(
        &mut self,
        (vault, session): (VaultId, SessionId),
        points: Vec<PointId>,
        (placed, whole_in): (Option<&ObjectPlacement>, Vec<u16>),
        counts: Counts,
    ) {
        let is_nothing =
            |placed: &ObjectPlacement| placed.parts.is_empty() && placed.relies.is_empty() && points.is_empty();
        if whole_in.is_empty() || placed.is_some_and(is_nothing) {
            return;
        }
        let Some(placed) = placed else {
            // The session's packs are unknown. Any resync that starts from now on finds them.
            return self.doubt_others(vault, "a backup wrote to the main store alone");
        };
        let row = BacklogRow {
            at: self.clock.now,
            cluster: self.cluster_in(vault),
            session,
            points,
            placed: ObjectPlacement {
                whole_in: whole_in.clone(),
                ..placed.clone()
            },
            bytes: counts.bytes_stored,
            is_list: false,
        };
        let last = row.last();
        let index = self.clock.applied;
        self.enter_owed(vault, index, row);
        for number in whole_in {
            let has_all = self.lacks_from(vault, number).is_none();
            self.change_store(vault, number, |store| {
                store.last = last.or(store.last);
                if has_all {
                    (store.done, store.level) = (index, index);
                }
            });
        }
    }

    pub(super) fn cluster_in(&self, vault: VaultId) -> u64 {
        let claim = self.vaults.get(&vault).and_then(|vault| vault.state.claim());
        claim.map_or(0, |claim| claim.cluster)
    }

    pub(super) fn enter_owed(&mut self, vault: VaultId, index: u64, row: BacklogRow) {
        if self.is_settled(vault, (index, &row)) {
            return;
        }
        self.views.note_owed(Comes, (vault, index), &row);
        self.owed.insert((vault, index), row);
        if self.views.owed_in.get(&vault).is_some_and(|rows| *rows > OWED_MAX) {
            self.compare_the_last(vault);
        }
    }

    /// Records the progress of a running copy job.
    pub(super) fn note_copied(
        &mut self,
        index: u64,
        actor: &Actor,
        (id, epoch): (JobId, Epoch),
        copied: &CopyProgress,
    ) -> Result<Reply, Refusal> {
        let (job, attempt) = self.attempt(id, epoch)?;
        Self::check_speaker(actor, attempt)?;
        let (place, session) = (job.copies_to().ok_or_else(no_copy)?, attempt.session);
        self.take_copied(index, place, session, copied)
    }

    /// Applies a copy job's progress report.
    pub(super) fn take_copied(
        &mut self,
        index: u64,
        (vault, number): (VaultId, u16),
        session: SessionId,
        copied: &CopyProgress,
    ) -> Result<Reply, Refusal> {
        check_batch("harmed", &copied.harmed)?;
        let row = self.stores.get(&vault);
        let store = row.and_then(|row| row.stores.get(&number));
        let store = store
            .filter(|store| store.stays())
            .ok_or_else(|| Refusal::fenced(format!("store {number} is not copied to any more")))?;
        if copied.level > copied.done || copied.done >= index || copied.passed >= index {
            return Err(Refusal::invalid("copied", "is not what a copy job can have done"));
        }
        // ◆ A skipped pack was deleted after these points were committed. A later row says where their data moved, so the store is
        // not level before it has processed that row. A newer pack list may also have taken effect since the job read its rows.
        let is_early = store.passed.max(copied.passed) > copied.level && holds(Rule::Defer);
        let before = store.level;
        let level = if is_early { before } else { copied.level.max(before) };
        let takes = store.takes();
        // ◆ A resync that started before the store was last marked for resync does not clear the mark.
        let is_of_doubt = matches!(store.standing, ReplicaState::Doubted { at, .. } if at < session.0);
        let becomes_whole = copied.is_compared && is_of_doubt && !is_early;
        let has_lost_moves = self.has_lost_moves(vault, copied);
        let had_damage = !store.damage.is_empty();
        let was_away = store.away.is_some();
        let now = self.clock.now;

        // ◆ No copy job repairs data that is intact nowhere. A verify's findings may be the status's only sign of that loss.
        let keeps_findings =
            self.clock.form >= OBSERVATIONS_FORM && (!copied.lost.is_empty() || self.has_lost_data(vault));
        // ◆ A failed attempt reports its losses without a check of the claim. That must not lift the fence of another cluster's claim.
        if copied.lost.is_empty() || !self.has_damage_tables() {
            self.clear_fault(vault, Some(number));
        }
        if takes {
            self.record_damage(
                vault,
                Event::Copied {
                    store: number,
                    began: session,
                    mended: &copied.mended,
                    lost: &copied.lost,
                    has_resynced: becomes_whole,
                },
            );
        }
        self.change_store(vault, number, |store| {
            (store.heard, store.away, store.failing) = (Some(now), None, None);
            if takes {
                store.done = store.done.max(copied.done);
                store.level = level;
                store.passed = store.passed.max(copied.passed);
                store.swept = store.swept.max(copied.swept);
                store.last = copied.last.or(store.last);
            }
            if becomes_whole {
                store.standing = ReplicaState::Counts { since: index };
            }
            let is_mended = store.damage.is_empty() && (becomes_whole || had_damage && copied.lost.is_empty());
            if is_mended && !keeps_findings {
                // The next verify confirms the repair.
                store.looks.retain(|look| look.verified.findings == 0);
            }
        });
        match becomes_whole {
            true => self.drop_settled(vault, 0..=u64::MAX),
            false => self.drop_settled(vault, before..=level),
        }
        // ◆ A resync accepts objects that are there already. A seed has put them without locks.
        if becomes_whole && self.tracks_protections() && holds(Rule::LockResync) {
            self.demand_whole_round(vault, number);
        }
        if has_lost_moves {
            self.lose_list(vault);
        }
        self.choose_main(vault);
        self.note_cleaned(vault);
        if becomes_whole || was_away {
            self.stores_changed(vault);
        }
        let is_harmed = |point: &PointId| self.points.get(point).is_none_or(|point| point.harmed);
        // ◆ A running verify has not expected these points in this store, so it must not clear their flags.
        let has_left_out = self.has_damage_tables() && !copied.harmed.is_empty();
        let has_harmed = has_left_out || !copied.harmed.iter().all(is_harmed);
        if self.record_damage(vault, Event::Lost(&copied.lost)) || has_harmed {
            self.note_findings(index, vault, &copied.harmed);
        }
        Ok(Reply::Done)
    }

    /// ◆ Whether lost packs belong to no point's session. Garbage collection wrote those, so they may hold data that the newest list moved.
    fn has_lost_moves(&self, vault: VaultId, copied: &CopyProgress) -> bool {
        let meets = |span: &Span, lost: &Span| span.first <= lost.last && lost.first <= span.last;
        let is_lost = |span: Span| copied.lost.spans().iter().any(|lost| meets(&span, lost));
        let rows = self.owed_after(vault, 0).take_while(|(index, _)| *index <= copied.done);
        let mut moves = rows.filter(|(_, row)| row.points.is_empty());
        !copied.lost.is_empty() && moves.any(|(_, row)| row.spans().any(is_lost))
    }

    /// Whether only this store has something that belongs to no point: data that garbage collection moved, or changed keys.
    pub(super) fn has_alone(&self, vault: VaultId, number: u16) -> bool {
        let Ok((row, store)) = self.store(vault, number) else {
            return false;
        };
        let others: Vec<(u16, &Store)> = row.others(number).collect();
        self.has_beside(vault, (number, store), &others)
    }

    /// Like [`Self::has_alone`], but compares only with `others`.
    pub(super) fn has_beside(&self, vault: VaultId, (number, store): (u16, &Store), others: &[(u16, &Store)]) -> bool {
        let rows = self.owed_after(vault, 0).filter(|(_, owed)| owed.points.is_empty());
        // A drained store still gets key changes, and may be the last one that has them.
        let concerns = |owed: &BacklogRow| store.takes() || owed.is_of_keys();
        let mut theirs = rows.filter(|owed| concerns(owed.1) && !lacks((number, store), *owed));
        theirs.any(|owed| others.iter().all(|other| lacks(*other, owed)))
    }

    /// Whether no store lacks anything of a row.
    fn is_settled(&self, vault: VaultId, row: (u64, &BacklogRow)) -> bool {
        let Some(stores) = self.stores.get(&vault) else {
            return true;
        };
        let concerns = |store: &Store| store.takes() || row.1.is_of_keys() && store.stays();
        let mut stores = stores.stores.iter().filter(|(_, store)| concerns(store));
        stores.all(|(number, store)| !lacks((*number, store), row))
    }

    /// Drops the rows in `entries` that all stores have processed.
    pub(super) fn drop_settled(&mut self, vault: VaultId, entries: RangeInclusive<u64>) {
        let rows = self.owed.range((vault, *entries.start())..=(vault, *entries.end()));
        let settled = rows.filter(|((_, index), row)| self.is_settled(vault, (*index, row)));
        let settled: Vec<u64> = settled.map(|((_, index), _)| *index).collect();
        for index in settled {
            self.drop_owed(vault, index);
        }
    }

    pub(super) fn drop_owed(&mut self, vault: VaultId, index: u64) {
        if let Some(row) = self.owed.remove(&(vault, index)) {
            self.views.note_owed(Goes, (vault, index), &row);
        }
    }

    /// Clears a vault's backlog and its records of left-out points.
    pub(super) fn forget_owed(&mut self, vault: VaultId) {
        let all: Vec<u64> = self.owed_after(vault, 0).map(|(index, _)| index).collect();
        for index in all {
            self.drop_owed(vault, index);
        }
        self.forget_left_out(vault);
    }

    /// Shrinks an overfull backlog: marks the replica that lags most for a resync, which needs no rows.
    fn compare_the_last(&mut self, vault: VaultId) {
        let Some(row) = self.stores.get(&vault) else { return };
        let others = row.taking().filter(|(number, _)| *number != row.main);
        let last = others.min_by_key(|(_, store)| store.level);
        let last = last.map(|(number, store)| match &store.standing {
            // Keep the reason, so that a new store still shows as new.
            ReplicaState::Doubted { why, .. } => (number, why.clone()),
            _ => (number, String::from("it is too far behind")),
        });
        if let Some((number, why)) = last {
            self.doubt(vault, number, &why);
            self.stores_changed(vault);
        }
    }

    pub(super) fn check_owed(&self, index: u64) -> Result<(), String> {
        for ((vault, entry), row) in self.owed.iter() {
            if *entry > index || !self.stores.contains(vault) {
                return Err(format!("entry {entry} is owed in vault {vault}, which has one store"));
            }
            if self.is_settled(*vault, (*entry, row)) {
                return Err(format!(
                    "all stores of vault {vault} have entry {entry}, and it is still owed"
                ));
            }
        }
        Ok(())
    }
}

/// Whether a store lacks something of a row.
pub(super) fn lacks((number, store): (u16, &Store), (index, row): (u64, &BacklogRow)) -> bool {
    (store.level < index || row.is_of_keys()) && !row.placed.whole_in.contains(&number)
}
