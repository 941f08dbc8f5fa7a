//! A vault's verify results: the newest result of each level, and the known damage.
//!
//! ◆ A less thorough verify says nothing about the errors of an earlier one: a check of all names finds no damage
//! inside the objects. So an error stays until a verify that is at least as thorough no longer finds it.
//!
//! Each lease tells its backup where the damage is, because an index forgets it, and a rebuilt index takes damaged
//! frames for intact. Only a verify of the whole vault at the level [`Level::All`] removes a span from the list.

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::ids::{JobId, PointId, SessionId, VaultId};
use tresor_vocabulary::level::Level;

pub use super::rows::VerifyRecord;

use super::State;
use super::command::{VerifyOutcome, Work};
use super::entry::Time;
use super::rows::VerifySummary;
use super::stores::{Store, StoreTask, Stores};
use crate::work::VerifyJob;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VerifyHistory {
    /// Verifies of the whole vault, the newest last. One that a later verify covers is dropped, so each level appears at most once.
    pub looks: Vec<VerifyRecord>,
    /// Damage that no later verify has found repaired.
    pub damage: Damage,
}

/// The final report of a verify.
pub(super) struct VerifyFindings<'a> {
    pub(super) harmed: &'a [PointId],
    /// Whether `harmed` is complete.
    pub(super) is_all: bool,
    pub(super) findings: u64,
    /// The damage, and whether that list is complete. Entries of log version 1 have none.
    pub(super) damage: Option<(&'a Damage, bool)>,
}

impl State {
    /// Verifies of the whole vault, the newest last, without those that a later one covers.
    pub fn looks(&self, id: VaultId) -> Vec<VerifyRecord> {
        match self.examined.get(&id) {
            Some(row) if !row.looks.is_empty() => row.looks.clone(),
            _ => self.look_before(id).into_iter().collect(),
        }
    }

    /// The newest verify of the whole vault, or of one store, whose errors no later verify has cleared.
    pub fn found_wrong(&self, id: VaultId) -> Option<VerifySummary> {
        let looks: Vec<VerifyRecord> = match self.stores.get(&id).filter(|row| !row.is_alone()) {
            Some(row) => {
                let staying = row.stores.values().filter(|store| store.stays());
                // While only one store is trusted, its verifies are recorded as the vault's.
                let of_vault = row
                    .others(row.main)
                    .next()
                    .map_or_else(|| self.looks(id), |_| Vec::new());
                staying.flat_map(|store| store.looks.clone()).chain(of_vault).collect()
            }
            None => self.looks(id),
        };
        let wrong = looks.iter().map(|look| look.verified);
        let wrong = wrong.filter(|verified| verified.findings > 0);
        wrong.max_by_key(|verified| verified.at)
    }

    /// When the vault was last read in full. With several stores, the oldest of their times.
    pub fn read_whole_at(&self, id: VaultId) -> Option<Time> {
        if let Some(row) = self.stores.get(&id).filter(|row| !row.is_alone()) {
            let staying = row.stores.values().filter(|store| store.stays());
            let read: Option<Vec<Time>> = staying.map(Store::read_at).collect();
            return read?.into_iter().min();
        }
        let looks = self.looks(id);
        let newest = looks.iter().rev().find(|look| look.level.reads());
        newest.map(|look| look.verified.at)
    }

    /// When the whole vault was last verified, at any level. With several stores, the oldest of their times.
    pub fn verified_at(&self, id: VaultId) -> Option<Time> {
        let newest = |looks: &[VerifyRecord]| looks.last().map(|look| look.verified.at);
        match self.stores.get(&id).filter(|row| !row.is_alone()) {
            Some(row) => row.taking().map(|(_, store)| newest(&store.looks)).min()?,
            None => newest(&self.looks(id)),
        }
    }

    pub fn known_damage(&self, id: VaultId) -> Damage {
        self.examined.get(&id).map(|row| row.damage.clone()).unwrap_or_default()
    }

    /// Whether the vault has damage that no store could repair. Evicted packs do not count, because no point needs them.
    #[doc(hidden)]
    pub fn has_lost_data(&self, id: VaultId) -> bool {
        !self.evicted(id).covers(&self.known_damage(id))
    }

    /// The newest verify, from entries of log version 1. It has its job's level, or the most thorough level if the job was dropped.
    fn look_before(&self, id: VaultId) -> Option<VerifyRecord> {
        let verified = self.vaults.get(&id)?.verified?;
        let level = match self.jobs.get(&verified.job).map(|job| &job.spec.work) {
            Some(Work::Verify(VerifyJob { level, .. })) => Level::of(level),
            _ => None,
        };
        Some(VerifyRecord {
            level: level.unwrap_or(Level::All),
            verified,
        })
    }

    /// Applies the result of a verify job that ran in `session`.
    pub(super) fn take_findings(
        &mut self,
        index: u64,
        (id, session): (JobId, SessionId),
        (vault, point, level): (VaultId, Option<PointId>, Level),
        said: &VerifyFindings<'_>,
    ) {
        // ◆ Only a verify at the level `All` can clear damage, and only if no damage was reported since it began.
        let found_since = self.vaults.get(&vault).is_none_or(|row| row.findings > session.0);
        let saw_all = level == Level::All && !found_since;
        if said.is_all && saw_all {
            self.clear_harm(vault, point, said.harmed);
        }
        let is_new = match said.damage {
            Some((damage, is_all)) => self.note_damage(vault, damage, is_all && saw_all && point.is_none()),
            None => false,
        };
        if is_new || !said.harmed.is_empty() {
            self.note_findings(index, vault, said.harmed);
        }
        if let Some(point) = point.filter(|point| said.harmed.contains(point)) {
            self.suspect_neighbours(vault, point);
        }
        let findings = said.findings;
        self.clear_suspicion((vault, None), session, |suspected| match point {
            Some(_) => suspected == point && level.reads(),
            None => suspected.is_none() || level.reads(),
        });
        self.change_job(id, |job| job.findings = findings);
        if point.is_some() {
            return;
        }
        let verified = VerifySummary {
            at: self.clock.now,
            job: id,
            findings,
        };
        // Entries of log version 1 create no row, because coordinators of that version have no such table.
        if said.damage.is_some() || self.examined.contains(&vault) {
            let mut looks = self.looks(vault);
            looks.retain(|look| !level.covers(look.level));
            looks.push(VerifyRecord { level, verified });
            self.change_examined(vault, |row| row.looks = looks);
        }
        if let Some(row) = self.vaults.get_mut(&vault) {
            row.verified = Some(verified);
        }
    }

    /// Applies the result of a verify of one replica.
    ///
    /// Damage there affects no point while another store is intact. A copy job repairs it, and reports data that is intact nowhere.
    pub(super) fn take_store_findings(
        &mut self,
        index: u64,
        (id, session): (JobId, SessionId),
        (vault, number, task): (VaultId, u16, StoreTask),
        found: &VerifyOutcome,
    ) {
        let level = match task {
            StoreTask::Verify(level) => Some(level),
            _ => None,
        };
        let now = self.clock.now;
        let findings = found.findings;
        let has_others = |row: &Stores| row.others(number).next().is_some();
        if !self.stores.get(&vault).is_some_and(has_others) {
            let said = VerifyFindings {
                harmed: &found.harmed,
                is_all: found.is_all,
                findings,
                damage: Some((&found.damage, found.damage_is_all)),
            };
            if let Some(level) = level {
                self.take_findings(index, (id, session), (vault, None, level), &said);
            } else if self.note_damage(vault, &found.damage, false) || !found.harmed.is_empty() {
                self.note_findings(index, vault, &found.harmed);
            }
            return;
        }
        self.change_job(id, |job| job.findings = findings);
        if let Some(level) = level {
            self.clear_suspicion((vault, Some(number)), session, |point| point.is_none() || level.reads());
        }
        // ◆ Readers may have reported damage in packs that an earlier attempt had found intact.
        let attempt = self.jobs.get(&id).and_then(|job| job.attempts.last());
        let is_resumed = attempt.is_some_and(|attempt| attempt.session != session);
        self.change_store(vault, number, |store| {
            store.unread = None;
            let Some(level) = level else {
                store.tested = Some(now);
                return;
            };
            if found.damage_is_all && level == Level::All && !is_resumed {
                store.damage = found.damage.clone();
            }
            store.looks.retain(|before| !level.covers(before.level));
            let verified = VerifySummary {
                at: now,
                job: id,
                findings,
            };
            store.looks.push(VerifyRecord { level, verified });
        });
        if findings > 0 {
            // Another store is trusted, so this is never refused.
            let why = "a verify found that something is wrong there";
            let _ = self.doubt_store(vault, number, why, &found.damage);
        }
    }

    /// Makes the last remaining store's verify results those of the vault.
    pub(super) fn take_last_store(&mut self, id: VaultId, looks: Vec<VerifyRecord>, damage: &Damage) {
        let newest = looks.last().map(|look| look.verified);
        self.vaults.change(&id, |vault| vault.verified = newest);
        self.change_examined(id, |row| row.looks = looks);
        self.lose(id, damage);
    }

    /// Records damage that no store can repair.
    pub(super) fn lose(&mut self, id: VaultId, damage: &Damage) {
        if self.note_damage(id, damage, false) {
            self.note_findings(self.clock.applied, id, &[]);
        }
    }

    /// Saves where damage was found. If it `is_all`, this replaces what was known. Returns whether some of it is new,
    /// because sessions may have relied on it.
    pub(super) fn note_damage(&mut self, vault: VaultId, found: &Damage, is_all: bool) -> bool {
        let before = self.known_damage(vault);
        let now: Damage = match is_all {
            // ◆ Evicted packs stay intact until the worker deletes them, so a verify must not clear them.
            true => found
                .spans()
                .iter()
                .chain(self.evicted(vault).spans())
                .copied()
                .collect(),
            false => before.with(found),
        };
        let is_new = !before.covers(&now);
        if now != before {
            self.change_examined(vault, |row| row.damage = now);
            // This makes the owners of index slots fetch the damage again.
            self.clock.vaults = self.clock.applied;
            self.catalogue_falls_behind(vault);
        }
        is_new
    }

    /// Drops the damage in deleted packs. ◆ Only spans that exactly match those the worker received are dropped: others may have grown since.
    pub(super) fn forget_damage(&mut self, vault: VaultId, gone: &Damage) {
        let known = self.known_damage(vault);
        let left = known.spans().iter().filter(|span| !gone.spans().contains(span));
        let left: Damage = left.copied().collect();
        if left != known {
            self.change_examined(vault, |row| row.damage = left);
            self.clock.vaults = self.clock.applied;
            self.catalogue_falls_behind(vault);
        }
    }

    fn change_examined(&mut self, vault: VaultId, change: impl FnOnce(&mut VerifyHistory)) {
        let mut row = self.examined.get(&vault).cloned().unwrap_or_default();
        change(&mut row);
        self.examined.insert(vault, row);
    }

    pub(super) fn check_examined(&self) -> Result<(), String> {
        for (id, row) in self.examined.iter() {
            if !self.vaults.contains(id) {
                return Err(format!("vault {id} was verified, and is gone"));
            }
            let covered = |(at, look): (usize, &VerifyRecord)| {
                row.looks[at + 1..].iter().any(|later| later.level.covers(look.level))
            };
            if row.looks.iter().enumerate().any(covered) {
                return Err(format!("of vault {id} more is remembered than counts: {:?}", row.looks));
            }
        }
        Ok(())
    }
}
