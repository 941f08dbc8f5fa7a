//! What verifies have found in a vault: the newest result of each level, and the damaged places.
//!
//! ◆ A less thorough verify says nothing about the findings of an earlier one: a check of all names finds no damage
//! inside the objects. So a finding stays until a verify that looks at least as closely no longer finds it.
//!
//! Each lease tells its backup where the damage is. An index forgets it, and an index made from the store takes damaged
//! frames for good. Only a verify of the whole vault at the level [`Level::All`] removes a place from the list.

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::ids::{JobId, PointId, SessionId, VaultId};
use tresor_vocabulary::level::Level;

use super::State;
use super::command::{Examination, Work};
use super::entry::Time;
use super::rows::Verified;
use super::stores::{Store, StoreTask, Stores};
use crate::work::VerifyJob;

/// A verify of all of a vault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Look {
    /// How closely it looked.
    pub level: Level,
    /// What it said.
    pub verified: Verified,
}

/// What verifies have said of a vault.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Examined {
    /// Verifies of all of it, the newest last. One that a later one covers is not among them, so there is at most one of each level.
    pub looks: Vec<Look>,
    /// Where damage was found, and nothing has found it mended since.
    pub damage: Damage,
}

/// What a verify says at its end.
pub(super) struct Said<'a> {
    pub(super) harmed: &'a [PointId],
    /// Whether those are all.
    pub(super) is_all: bool,
    pub(super) findings: u64,
    /// Where damage is, and whether that is all of it. Entries of the first form do not say.
    pub(super) damage: Option<(&'a Damage, bool)>,
}

impl State {
    /// Verifies of all of a vault, the newest last, without those that a later one covers.
    pub fn looks(&self, id: VaultId) -> Vec<Look> {
        match self.examined.get(&id) {
            Some(row) if !row.looks.is_empty() => row.looks.clone(),
            _ => self.look_before(id).into_iter().collect(),
        }
    }

    /// The newest verify of all of a vault, or of one of its stores, that found something wrong which none since has found mended.
    pub fn found_wrong(&self, id: VaultId) -> Option<Verified> {
        let looks: Vec<Look> = match self.stores.get(&id).filter(|row| !row.is_alone()) {
            Some(row) => {
                let staying = row.stores.values().filter(|store| store.stays());
                // While only one store counts, its verifies are noted as those of the vault.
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

    /// When a verify that read all of a vault ended last. Of several stores, the one that was read first counts.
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

    /// When a verify of all of a vault ended last, at any level. Of several stores, the one that was verified first counts.
    pub fn verified_at(&self, id: VaultId) -> Option<Time> {
        let newest = |looks: &[Look]| looks.last().map(|look| look.verified.at);
        match self.stores.get(&id).filter(|row| !row.is_alone()) {
            Some(row) => row.taking().map(|(_, store)| newest(&store.looks)).min()?,
            None => newest(&self.looks(id)),
        }
    }

    /// Where damage is known in a vault.
    pub fn known_damage(&self, id: VaultId) -> Damage {
        self.examined.get(&id).map(|row| row.damage.clone()).unwrap_or_default()
    }

    /// The newest verify, from entries of the first form. It has its job's level, or the closest level if the job is forgotten.
    fn look_before(&self, id: VaultId) -> Option<Look> {
        let verified = self.vaults.get(&id)?.verified?;
        let level = match self.jobs.get(&verified.job).map(|job| &job.spec.work) {
            Some(Work::Verify(VerifyJob { level, .. })) => Level::of(level),
            _ => None,
        };
        Some(Look {
            level: level.unwrap_or(Level::All),
            verified,
        })
    }

    /// Takes what the verify of a job has found, under the session that it ran in.
    pub(super) fn take_findings(
        &mut self,
        index: u64,
        (id, session): (JobId, SessionId),
        (vault, point, level): (VaultId, Option<PointId>, Level),
        said: &Said<'_>,
    ) {
        // ◆ Only a verify that looked at everything can say that nothing is wrong. It says nothing about damage that was found since it began.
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
        let findings = said.findings;
        self.clear_suspicion((vault, None), session, |suspected| match point {
            Some(_) => suspected == point && level.reads(),
            None => suspected.is_none() || level.reads(),
        });
        self.change_job(id, |job| job.findings = findings);
        if point.is_some() {
            return;
        }
        let verified = Verified {
            at: self.clock.now,
            job: id,
            findings,
        };
        // Entries of the first form make no row, because members of that version have no such table.
        if said.damage.is_some() || self.examined.contains(&vault) {
            let mut looks = self.looks(vault);
            looks.retain(|look| !level.covers(look.level));
            looks.push(Look { level, verified });
            self.change_examined(vault, |row| row.looks = looks);
        }
        if let Some(row) = self.vaults.get_mut(&vault) {
            row.verified = Some(verified);
        }
    }

    /// Takes what was found in one of several stores.
    ///
    /// What is wrong there harms no point as long as another store is whole. A copy job mends it, and says what no store has whole.
    pub(super) fn take_store_findings(
        &mut self,
        index: u64,
        (id, session): (JobId, SessionId),
        (vault, number, task): (VaultId, u16, StoreTask),
        found: &Examination,
    ) {
        let level = match task {
            StoreTask::Verify(level) => Some(level),
            _ => None,
        };
        let now = self.clock.now;
        let findings = found.findings;
        let has_others = |row: &Stores| row.others(number).next().is_some();
        if !self.stores.get(&vault).is_some_and(has_others) {
            let said = Said {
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
        self.change_store(vault, number, |store| {
            store.unread = None;
            let Some(level) = level else {
                store.tested = Some(now);
                return;
            };
            if found.damage_is_all && level == Level::All {
                store.damage = found.damage.clone();
            }
            store.looks.retain(|before| !level.covers(before.level));
            let verified = Verified {
                at: now,
                job: id,
                findings,
            };
            store.looks.push(Look { level, verified });
        });
        if findings > 0 {
            // Another store is whole, so this is never refused.
            let why = "a verify found that something is wrong there";
            let _ = self.doubt_store(vault, number, why, &found.damage);
        }
    }

    /// A vault has one store again. What is known of that one is known of the vault.
    pub(super) fn take_last_store(&mut self, id: VaultId, looks: Vec<Look>, damage: &Damage) {
        let newest = looks.last().map(|look| look.verified);
        self.vaults.change(&id, |vault| vault.verified = newest);
        self.change_examined(id, |row| row.looks = looks);
        self.lose(id, damage);
    }

    /// No store has something whole any more.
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
            // ◆ The packs of an eviction are whole until its worker deletes them.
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
            // The owners of index slots ask for it again.
            self.clock.vaults = self.clock.applied;
            self.catalogue_falls_behind(vault);
        }
        is_new
    }

    /// Damage in packs that are gone harms nothing any more. ◆ Only spans exactly as the worker was told: others may have grown since.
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

    fn change_examined(&mut self, vault: VaultId, change: impl FnOnce(&mut Examined)) {
        let mut row = self.examined.get(&vault).cloned().unwrap_or_default();
        change(&mut row);
        self.examined.insert(vault, row);
    }

    pub(super) fn check_examined(&self) -> Result<(), String> {
        for (id, row) in self.examined.iter() {
            if !self.vaults.contains(id) {
                return Err(format!("vault {id} was verified, and is gone"));
            }
            let covered =
                |(at, look): (usize, &Look)| row.looks[at + 1..].iter().any(|later| later.level.covers(look.level));
            if row.looks.iter().enumerate().any(covered) {
                return Err(format!("of vault {id} more is remembered than counts: {:?}", row.looks));
            }
        }
        Ok(())
    }
}
