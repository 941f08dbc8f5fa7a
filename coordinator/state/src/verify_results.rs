//! A vault's verify results: the newest result of each level, and the points that it found damaged.
//!
//! ◆ A less thorough verify says nothing about the errors of an earlier one: a check of all names finds no damage
//! inside the objects. So an error stays until a verify that is at least as thorough no longer finds it.
//!
//! The [damage table](crate::damage) says where the damage is.

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::ids::{JobId, PointId, SessionId, VaultId};
use tresor_vocabulary::level::Level;

pub use super::rows::VerifyRecord;

use super::State;
use super::command::{VerifyOutcome, Work};
use super::conditions::StoreFinding;
use super::damage::{Event, Reading, Verified};
use super::entry::Time;
use super::rows::VerifySummary;
use super::scrub::Scrub;
use super::stores::StoreTask;
use crate::work::{Completed, VerifyJob};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VerifyHistory {
    /// Verifies of the whole vault, the newest last. One that a later verify covers is dropped, so each level appears at most once.
    pub looks: Vec<VerifyRecord>,
    /// The data that no store has intact, according to the damage table.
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
    /// The one of several stores that it read.
    pub(super) store: Option<u16>,
    pub(super) reading: Option<&'a Reading>,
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
        self.stores_of(id)
            .into_iter()
            .map(|(number, _)| self.store_read_at(id, number))
            .min()?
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
            Some((found, is_all)) => {
                let verified = Verified {
                    store: said.store,
                    began: session,
                    found,
                    is_all: is_all && saw_all && point.is_none(),
                    reading: said.reading,
                };
                self.record_damage(vault, Event::Verified(verified))
            }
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
        // ◆ The verify has not seen a point that was committed while it ran, and that backup did not know of this damage.
        if is_new && self.has_damage_tables() && self.has_backups_since_start(vault, id) {
            let why = "a verify found damage there while backups made new points";
            let _ = self.suspect_store(vault, said.store.unwrap_or_else(|| self.main_store(vault)), why);
        }
        let verified = VerifySummary {
            at: self.clock.now,
            job: id,
            findings: harmful(findings, said.reading),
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

    /// Whether a backup has succeeded in the vault since a job's first attempt began.
    fn has_backups_since_start(&self, vault: VaultId, job: JobId) -> bool {
        let Some(first) = self.jobs.get(&job).and_then(|job| job.attempts.first()) else {
            return false;
        };
        let mut items = self.items_of(vault).filter_map(|item| self.items.get(&item));
        items.any(|item| item.last_success > Some(first.started))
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
        reading: Option<&Reading>,
    ) {
        let level = match task {
            StoreTask::Verify(level) => Some(level),
            _ => None,
        };
        let now = self.clock.now;
        let findings = found.findings;
        let verified = |is_all| {
            Event::Verified(Verified {
                store: Some(number),
                began: session,
                found: &found.damage,
                is_all,
                reading,
            })
        };
        if self.has_damage_tables() && self.store(vault, number).is_err() {
            // The store was removed meanwhile, so its damage is not the vault's.
            return self.change_job(id, |job| job.findings = findings);
        }
        if !self.has_other_store(vault, number) {
            let said = VerifyFindings {
                harmed: &found.harmed,
                is_all: found.is_all,
                findings,
                damage: Some((&found.damage, found.damage_is_all)),
                store: Some(number),
                reading,
            };
            if let Some(level) = level {
                self.take_findings(index, (id, session), (vault, None, level), &said);
            } else if self.record_damage(vault, verified(false)) || !found.harmed.is_empty() {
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
        let reads_all = level == Some(Level::All);
        if reading.is_some() && reads_all && found.is_all {
            self.clear_harm_in(vault, number, session, &found.harmed);
        }
        let has_resync_failed = reading.is_some_and(|reading| self.has_resync_left(vault, number, reading));
        self.report_damage(vault, verified(found.damage_is_all && reads_all && !is_resumed));
        self.change_store(vault, number, |store| {
            store.unread = None;
            let Some(level) = level else {
                store.tested = Some(now);
                return;
            };

            store.looks.retain(|before| !level.covers(before.level));
            let verified = VerifySummary {
                at: now,
                job: id,
                findings: harmful(findings, reading),
            };
            store.looks.push(VerifyRecord { level, verified });
        });
        if let Some(reading) = reading {
            self.mark_if_lost(vault, number, found, reading);
        }
        // Only a resync brings objects other than packs.
        let needs_resync = found.damage.is_empty() && harmful(findings, reading) > 0 && !has_resync_failed;
        if needs_resync || findings > 0 && !self.has_damage_tables() {
            // Another store is trusted, so this is never refused.
            let why = "a verify found that something is wrong there";
            let _ = self.doubt_store(vault, number, why, &found.damage);
        }
    }

    /// Whether the first verify after a store's resync finds only objects that were known to be damaged there before it.
    ///
    /// Another resync would leave them, too, and ask for this verify again. The store stays faulty, and its next verify may have it resynced.
    fn has_resync_left(&self, id: VaultId, number: u16, reading: &Reading) -> bool {
        let Ok((_, store)) = self.store(id, number) else {
            return false;
        };
        let resynced = store.stands_since();
        let is_first = store.looks.iter().all(|look| look.verified.job.0 < resynced);
        // While no other store is in sync, a verify is recorded for the vault. Only the entries show that it came after the resync.
        let known = self
            .damage_table(id)
            .objects(|entry| entry.store == number && entry.index < resynced);
        let objects = &reading.missing_objects | &reading.corrupt_objects;
        is_first && !objects.is_empty() && objects.is_subset(&known)
    }

    /// Clears the damage flag of the points that a full verify has found intact in one of several stores.
    fn clear_harm_in(&mut self, id: VaultId, number: u16, began: SessionId, harmed_there: &[PointId]) {
        // ◆ The verify has not seen a point that the store lacks, or lacked when it began.
        let is_current = self
            .store(id, number)
            .is_ok_and(|(_, store)| store.stands_since() < began.0)
            && self.vaults.get(&id).is_some_and(|row| row.findings < began.0);
        let flagged = self.views.harmed_in.get(&id).into_iter().flatten().copied();
        let is_intact =
            |state: &Self, point| is_current && state.is_whole_in(id, number, point) && !harmed_there.contains(&point);
        let still_harmed = Vec::from_iter(flagged.filter(|point| !is_intact(self, *point)));
        self.clear_harm(id, None, &still_harmed);
        // The verify also expects the points that a copy job has left out. A later backup may have stored their data again.
        self.forget_left_out_if(id, number, is_intact);
    }

    /// ◆ Flags the points that no store can restore, so that retention keeps an intact one instead.
    fn mark_if_lost(&mut self, id: VaultId, number: u16, found: &VerifyOutcome, reading: &Reading) {
        let (health, objects) = (self.health(id), &reading.missing_objects | &reading.corrupt_objects);
        let unflagged = Vec::from_iter(
            found
                .harmed
                .iter()
                .copied()
                .filter(|point| self.points.get(point).is_some_and(|row| !row.harmed)),
        );
        if unflagged.is_empty()
            || health.lost.intersection(&found.damage).is_empty() && health.lost_objects.is_disjoint(&objects)
        {
            return;
        }
        if health.lost.covers(&found.damage) && health.lost_objects.is_superset(&objects) {
            self.note_findings(self.clock.applied, id, &unflagged);
            return;
        }
        // Another store may have a part of it. The verify of a point reads from all stores.
        for point in unflagged {
            let why = format!("point {point} may need data that no store has intact");
            let _ = self.note_store(id, number, &StoreFinding::Suspicion(why, Some(point)));
        }
    }

    /// Records what the verify of a whole store has read. Call this before its findings are applied.
    pub(super) fn note_read(&mut self, done: &Completed<'_>, number: u16, level: Level, bytes: u64) {
        let (id, began, reading) = (
            done.vault,
            self.first_session(done.job, done.session),
            done.outcome.reading(),
        );
        if !self.store_numbers(id).contains(&number) {
            return;
        }
        let share = self.scrub_share(id, number, done.started);
        self.change_store_integrity(id, number, |store| {
            store.reread_after = store.reread_after.filter(|index| *index > began.0 || !level.resolves());
            if level.reads() {
                store.scrub = Scrub::restarted(done.started);
            } else if reading.is_some_and(|reading| reading.is_scrubbed) {
                store.scrub = store.scrub.after(share, bytes);
            } else {
                store.scrub.until.get_or_insert(Time(share.from_ms));
            }
        });
        let Some(reading) = reading else { return };
        let (_, known) = self.damage_table(id).to_read(number);
        let misses_more = !reading.missing_objects.is_subset(&known);
        if misses_more && number == self.main_store(id) {
            self.note_rollback(id);
        }
        // The damaged object may be the only catalogue with the newest holds.
        if !reading.corrupt_objects.is_subset(&known) {
            self.publish_protections(id);
        }
        // Only a verify of all recipes rebuilds derived objects.
        if !level.resolves() && (misses_more || !reading.corrupt_objects.is_subset(&known)) {
            self.request_reread(id, number);
        }
    }

    /// Makes the last remaining store's verify results those of the vault.
    pub(super) fn take_last_store(&mut self, id: VaultId, looks: Vec<VerifyRecord>) {
        let newest = looks.last().map(|look| look.verified);
        self.vaults.change(&id, |vault| vault.verified = newest);
        self.change_examined(id, |row| row.looks = looks);
        // A replica's interval does not apply to an only store, so the default scrub does.
        let number = self.main_store(id);
        let is_turned_off = self.store(id, number).is_ok_and(|(_, store)| store.read_every == 0);
        self.change_store_integrity(id, number, |store| store.has_own_interval = is_turned_off);
    }

    pub(super) fn change_examined(&mut self, vault: VaultId, change: impl FnOnce(&mut VerifyHistory)) {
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

/// The findings that change the verdict. Those that affect no point only warn.
fn harmful(findings: u64, reading: Option<&Reading>) -> u64 {
    findings.saturating_sub(reading.map_or(0, |reading| reading.harmless))
}
