//! Garbage collection runs (`SweepRun` in the code): which one is active in a vault, its progress, and which pack list is in effect.
//!
//! The leader decides when a run starts and how many jobs share it. Workers report each part. The log validates and records the steps:
//!
//! ```text
//! BeginSweep ─► names ─► marks ─► moves ─► list ─► CountList ─► delete ─► the cycle is over
//!               └────── or one job: alone ─────┘
//! ```
//! A pack list takes effect through a separate entry. ◆ Sessions that open later name that list, so no older index answers them.
//! Sessions with lower numbers than that entry opened before its packs were condemned, so the deletion waits for them.

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::check_batch;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{JobId, PointId, SessionId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values::AuditAction;

use super::audit::{AuditDescription, points_names};
use super::command::{Failure, Work};
use super::damage::Event;
use super::entry::Actor;
use super::indexes::Change::{Comes, Goes};
use super::observations::OBSERVATIONS_FORM;
use super::rows::{GivenUp, JobFailure, JobState, VaultState};
use super::sweeps::{
    ListName, ListRow, PackListSummary, PurgeRequest, SWEEP_PARTS_MAX, Sweep, SweepKind, SweepPart, SweepPartResult,
    SweepRun, SweepSpec,
};
use super::{GIVEN_UP_MAX, State};
use crate::work::SweepJob;

/// The most batches of condemned packs that may await deletion.
const STRIKES_MAX: usize = 1024;
/// The most purge requests whose data are not deleted yet.
pub(super) const FORGOTTEN_MAX: usize = 10_000;
/// The upper bound of `min_age`, milliseconds.
const MIN_AGE_MAX: i64 = 10 * 366 * 24 * 3600 * 1000;

impl State {
    /// Whether garbage collection has ever started in this cluster. If so, workers that do not support pack lists get no jobs.
    pub fn knows_lists(&self) -> bool {
        let has_begun = |row: &Sweep| row.newest_cycle() > 0 || row.list.is_some();
        self.sweeps.values().any(has_begun)
    }

    /// The number of the vault's pack list, which its sessions carry. 0: there is no list, so every pack is good.
    pub(super) fn list_number(&self, id: VaultId) -> u64 {
        let list = self.sweeps.get(&id).and_then(|row| row.list.as_ref());
        list.map_or(0, |list| list.number)
    }

    fn change_sweep(&mut self, id: VaultId, change: impl FnOnce(&mut Sweep)) {
        let mut row = self.sweeps.get(&id).cloned().unwrap_or_default();
        change(&mut row);
        self.sweeps.insert(id, row);
    }

    fn running_cycle(&self, id: VaultId, begin: u64) -> Result<&SweepRun, Refusal> {
        let cycle = self.sweeps.get(&id).and_then(|row| row.cycle.as_ref());
        let cycle = cycle.filter(|cycle| cycle.begin == begin);
        cycle.ok_or_else(|| Refusal::fenced(format!("cycle {begin} is over")))
    }

    /// A vault's open sessions that upload packs, with their jobs, oldest first. A pack that was condemned later is kept until they end.
    pub fn writing_in(&self, id: VaultId) -> impl Iterator<Item = (SessionId, JobId)> + '_ {
        let sessions = self.sessions.iter().filter(move |(_, session)| session.vault == id);
        let writing = sessions.filter(move |(_, session)| {
            let job = self.jobs.get(&session.job);
            job.is_some_and(|job| job.spec.work.writes_packs())
        });
        writing.map(|(session, row)| (*session, row.job))
    }

    pub(super) fn begin_sweep(&mut self, index: u64, id: VaultId, spec: &SweepSpec) -> Result<Reply, Refusal> {
        let vault = self.vaults.known("vault", &id)?;
        let name = &vault.spec.name;
        if !matches!(vault.state, VaultState::Ready(_)) {
            return Err(Refusal::held(format!("vault {name} is not ready")));
        }
        self.check_accounted(id)?;
        let row = self.sweeps.get(&id);
        if let Some(cycle) = row.and_then(|row| row.cycle.as_ref()) {
            let is_paused = row.is_some_and(|row| row.is_paused);
            if spec.kind == SweepKind::Now && !is_paused && self.may_expedite(cycle) {
                return Ok(self.expedite(id, cycle.clone(), spec));
            }
            let beside = format!(": it frees space in vault {name}");
            return Err(Refusal::exists_beside("cycle", cycle.begin, beside));
        }
        if spec.kind != SweepKind::Dry && row.is_some_and(|row| row.is_paused) {
            let why = format!("nobody frees space in vault {name} until it is resumed");
            return Err(Refusal::held(why));
        }
        if spec.marks.max(spec.moves) > SWEEP_PARTS_MAX {
            let rule = format!("must be at most {SWEEP_PARTS_MAX}");
            return Err(Refusal::invalid("parts", rule));
        }
        if spec.reuses_marks && row.is_none_or(|row| row.marks.is_none()) {
            return Err(Refusal::held("the marks of the cycle before do not count any more"));
        }
        if spec.kind == SweepKind::Daily {
            // The leader trusted the clock when it decided which condemned packs are old enough.
            self.check_expiry()?;
        }
        self.enter_cycle(index, id, spec);
        Ok(Reply::Made(index))
    }

    /// Whether a request for space may take over a run that a full store has blocked.
    ///
    /// ◆ The run must have made its list itself. A former owner's list may name moved data, whose new packs an eviction would take for unused.
    fn may_expedite(&self, cycle: &SweepRun) -> bool {
        let is_full = |failed: &JobFailure| failed.failure.kind == failure::Kind::Full;
        let has_own_list = cycle.has_counted && !cycle.done.is_empty();
        self.clock.form >= OBSERVATIONS_FORM && has_own_list && cycle.failed.as_ref().is_some_and(is_full)
    }

    /// Waives a run's grace period, so that it can evict packs. Its list is in effect, so no new run can replace it.
    fn expedite(&mut self, id: VaultId, mut cycle: SweepRun, requested: &SweepSpec) -> Reply {
        let begin = cycle.begin;
        cycle.spec = SweepSpec {
            reuses_marks: cycle.spec.reuses_marks,
            ..*requested
        };
        // The marks are older than the request, so a new run follows.
        cycle.is_void = true;
        cycle.failed = None;
        self.change_sweep(id, |row| row.cycle = Some(cycle));
        Reply::Made(begin)
    }

    fn enter_cycle(&mut self, index: u64, id: VaultId, spec: &SweepSpec) {
        self.give_unfinished_up(id, spec);
        let marks = self.sweeps.get(&id).and_then(|row| row.marks.clone());
        let cycle = SweepRun {
            begin: index,
            begun: self.clock.now,
            spec: *spec,
            open: self.writing_in(id).map(|(session, _)| session).collect(),
            marks: marks.filter(|_| spec.reuses_marks),
            done: Vec::new(),
            listed: None,
            has_counted: false,
            is_void: false,
            is_behind: false,
            failed: None,
        };
        self.change_sweep(id, |row| {
            row.note_begun(index, cycle.begun);
            row.cycle = Some(cycle);
        });
    }

    /// Ends a run without a pack list. A run whose marks missed something restarts at once, unless it has failed.
    pub(super) fn end_sweep(&mut self, index: u64, id: VaultId, begin: u64, why: &str) -> Result<Reply, Refusal> {
        let cycle = self.running_cycle(id, begin)?;
        if cycle.has_counted {
            return Err(Refusal::held("the list of this cycle counts, so its packs are deleted"));
        }
        let anew = SweepSpec {
            reuses_marks: false,
            ..cycle.spec
        };
        let is_void = cycle.is_void;
        self.cancel_parts(id);
        let now = self.clock.now;
        self.change_sweep(id, |row| row.end(now, why, !why.is_empty()));
        if is_void && why.is_empty() {
            self.enter_cycle(index, id, &anew);
        }
        Ok(Reply::Done)
    }

    /// The run to start right after one has deleted; `None` waits for the next scheduled run.
    ///
    /// A user who requested a run expects its condemned packs to be deleted, too. A run in a full store moved nothing, and now has space to.
    fn next_cycle(&self, id: VaultId) -> Option<SweepSpec> {
        let row = self.sweeps.get(&id).filter(|row| !row.is_paused)?;
        let (cycle, list) = (row.cycle.as_ref()?, row.list.as_ref()?);
        let spec = cycle.spec;
        let has_struck = list.said.struck.iter().any(|struck| struck.at == list.counted);
        let reuses_marks = row.marks.is_some() && self.given_up_in(id) == 0;
        let kind = SweepKind::Again;
        let is_outdated = self.clock.form >= OBSERVATIONS_FORM && (cycle.is_void || !self.evicted(id).is_empty());
        match spec.kind {
            // The list is older than the request, or than an eviction.
            SweepKind::Now if is_outdated => Some(SweepSpec {
                reuses_marks: false,
                ..spec
            }),
            SweepKind::Now if has_struck => Some(SweepSpec {
                kind,
                reuses_marks,
                ..spec
            }),
            _ if spec.is_urgent && !list.said.struck.is_empty() => Some(SweepSpec {
                kind,
                reuses_marks,
                is_urgent: false,
                ..spec
            }),
            _ => None,
        }
    }

    /// A vault's queued or running garbage collection jobs.
    pub(super) fn open_parts(&self, id: VaultId) -> Vec<JobId> {
        let parts = (id, SweepPart::Alone)..=(id, SweepPart::Delete);
        self.views.parts_of.range(parts).map(|(_, job)| *job).collect()
    }

    fn cancel_parts(&mut self, id: VaultId) {
        for job in self.open_parts(id) {
            // Cancelling a queued or running job cannot fail.
            let _ = self.cancel(job);
        }
    }

    pub(super) fn check_part(&self, id: VaultId, begin: u64, part: SweepPart) -> Result<(), Refusal> {
        self.check_accounted(id)?;
        self.running_cycle(id, begin)?;
        if !self.sweeps.get(&id).is_some_and(|row| row.due().contains(&part)) {
            return Err(Refusal::held(format!("{} of cycle {begin} is not due", part.word())));
        }
        // ◆ A store deletes only when it has everything that was committed before the pack list.
        if part == SweepPart::Delete && self.main_lacks(id) {
            let why = "the main store of the vault does not have everything yet";
            return Err(Refusal::held(why));
        }
        match self.open_part(id, part) {
            Some(job) => Err(Refusal::exists("job", job)),
            None => Ok(()),
        }
    }

    /// Applies a worker's result for one part of a run.
    pub(super) fn take_part(
        &mut self,
        index: u64,
        session: SessionId,
        id: VaultId,
        (begin, part): (u64, SweepPart),
        swept: &SweepPartResult,
    ) -> Result<(), Refusal> {
        let cycle = self.running_cycle(id, begin)?;
        let is_dry = cycle.spec.kind == SweepKind::Dry;
        let marked = cycle.marks.as_ref().map_or(begin, |marks| marks.begin);
        let is_void = cycle.is_void;
        let now = self.clock.now;
        let claim = match self.vaults.get(&id).map(|vault| vault.state) {
            Some(VaultState::Ready(claim)) => claim,
            _ => return Err(Refusal::fenced("the vault has no claim")),
        };
        match (part, &swept.list, &swept.freed) {
            (SweepPart::Alone | SweepPart::List, Some(said), None) => {
                if said.struck.len() > STRIKES_MAX {
                    return Err(Refusal::invalid("struck", format!("must be at most {STRIKES_MAX}")));
                }
                let list = ListRow {
                    name: ListName {
                        cluster: claim.cluster,
                        begin,
                        session,
                    },
                    number: index,
                    counted: 0,
                    at: now,
                    said: said.clone(),
                };
                self.change_sweep(id, |row| {
                    if is_dry {
                        row.tried = Some((now, list.said));
                        row.end(now, "", false);
                    } else if let Some(cycle) = &mut row.cycle {
                        cycle.note_done(part, session);
                        cycle.listed = Some(list).filter(|_| !is_void);
                    }
                });
                // Indexes load the list now, so that they have it when it takes effect.
                self.clock.vaults = index;
            }
            (SweepPart::Names | SweepPart::Mark { .. } | SweepPart::Move { .. }, None, None) => {
                self.change_sweep(id, |row| {
                    if let Some(cycle) = &mut row.cycle {
                        cycle.note_done(part, session);
                    }
                });
            }
            // The job found points that the log did not know, so the run restarts.
            (SweepPart::Alone, None, None) if is_void => {}
            (SweepPart::Delete, None, Some(freed)) if self.is_of_former_main(id, session) => {
                // The job deleted in the former main store. The current one still has these packs.
                self.change_sweep(id, |row| row.bytes_freed = row.bytes_freed.saturating_add(freed.bytes));
            }
            (SweepPart::Delete, None, Some(freed)) => {
                self.note_forgotten_gone(id, marked);
                self.record_damage(id, Event::Deleted(&freed.damage));
                self.note_moved(id);
                let next = self.next_cycle(id);
                self.change_sweep(id, |row| {
                    row.bytes_freed = row.bytes_freed.saturating_add(freed.bytes);
                    row.end(now, "", false);
                });
                if let Some(next) = next {
                    self.enter_cycle(index, id, &next);
                }
            }
            // ◆ The list's packs are still there, so no purge is complete.
            (SweepPart::Delete, None, None) if self.has_damage_tables() => {
                let why = "its pack list or its record of moves is lost, so the next run deletes its packs";
                self.change_sweep(id, |row| row.end(now, why, true));
            }
            _ => return Err(Refusal::invalid("outcome", "is not what this part makes")),
        }
        Ok(())
    }

    /// Audits the completion of purge requests that were made before the marks.
    fn note_forgotten_gone(&mut self, id: VaultId, marked: u64) {
        let list = self.sweeps.get(&id).and_then(|row| row.list.as_ref());
        let left = list.map_or(0, |list| list.said.forgotten);
        let end = if left == 0 { marked } else { marked.min(left) };
        match self.stores.contains(&id) {
            true => self.note_swept(id, end),
            false => self.drop_forgotten(id, end),
        }
    }

    /// Completes and audits the purge requests before entry `end`, whose data are gone.
    pub(super) fn drop_forgotten(&mut self, id: VaultId, end: u64) {
        let gone = self.forgotten.range(..end).filter(|(_, row)| row.vault == id);
        let gone: Vec<u64> = gone.map(|(entry, _)| *entry).collect();
        for entry in gone {
            if let Some(row) = self.forgotten.remove(&entry) {
                let versioned = self.stores_with(id, |lifecycle| lifecycle.has_versions);
                let what = match versioned.is_empty() {
                    true => AuditDescription::new(AuditAction::DataOfPointsDeleted, &row.what),
                    false => {
                        let what = format!("old versions stay in {}: {}", versioned.join(", "), row.what);
                        AuditDescription::new(AuditAction::DataOfPointsMarkedAsDeleted, &what)
                    }
                };
                self.remember(what, &row.by, &Reply::Done);
            }
        }
    }

    pub(super) fn count_list(&mut self, index: u64, id: VaultId, begin: u64) -> Result<Reply, Refusal> {
        let cycle = self.running_cycle(id, begin)?;
        let list = cycle.listed.clone();
        let mut list = list.ok_or_else(|| Refusal::held(format!("cycle {begin} has no list that can count")))?;
        self.check_no_doubt(id)?;
        let marks = cycle.kept_marks(&list.said);
        let now = self.clock.now;
        (list.counted, list.at) = (index, now);
        self.recount_quota(id, list.said.stored);
        for strike in list.said.struck.iter_mut().filter(|strike| strike.at == 0) {
            strike.at = index;
        }
        let dates_all_strikes = self.has_damage_tables();
        self.change_sweep(id, |row| {
            // A run that went by an earlier list brings back condemnations that the log has dropped. Their grace period begins again.
            for strike in list.said.struck.iter().filter(|_| dates_all_strikes) {
                if strike.at != index && row.strikes.iter().all(|(entry, _)| *entry != strike.at) {
                    row.strikes.push((strike.at, now));
                }
            }
            let is_left = |entry: u64| list.said.struck.iter().any(|strike| strike.at == entry);
            row.strikes.push((index, now));
            row.strikes.retain(|(entry, _)| is_left(*entry));
            row.marks = marks;
            if let Some(cycle) = &mut row.cycle {
                cycle.listed = None;
                cycle.has_counted = true;
            }
            row.list = Some(list);
        });
        self.owe_list(id);
        self.record_damage(id, Event::EvictionEnded);
        self.clock.vaults = index;
        self.catalogue_falls_behind(id);
        Ok(Reply::Done)
    }

    pub(super) fn set_sweeping(
        &mut self,
        id: VaultId,
        paused: Option<bool>,
        min_age: Option<i64>,
    ) -> Result<Reply, Refusal> {
        self.lasting_vault(id)?;
        if min_age.is_some_and(|age| !(0..=MIN_AGE_MAX).contains(&age)) {
            return Err(Refusal::invalid("min_age", "must be between 0 and ten years"));
        }
        let index = self.clock.applied;
        self.change_sweep(id, |row| {
            row.min_age = min_age.unwrap_or(row.min_age);
            if row.is_paused && paused == Some(false) {
                row.resumed = index;
                if let Some(cycle) = &mut row.cycle {
                    cycle.failed = None;
                }
            }
            row.is_paused = paused.unwrap_or(row.is_paused);
        });
        self.catalogue_falls_behind(id);
        let cycle = self.sweeps.get(&id).and_then(|row| row.cycle.as_ref());
        if paused == Some(true) && cycle.is_some_and(|cycle| cycle.spec.kind != SweepKind::Dry) {
            self.cancel_parts(id);
        }
        Ok(Reply::Done)
    }

    /// Gives points up without an undelete period, because a user wants their data purged soon.
    pub(super) fn forget_points(
        &mut self,
        index: u64,
        actor: &Actor,
        id: VaultId,
        points: &[PointId],
    ) -> Result<Reply, Refusal> {
        check_batch("points", points)?;
        if points.is_empty() {
            return Err(Refusal::invalid("points", "must name one at least"));
        }
        self.lasting_vault(id)?;
        // ◆ The takeover may have missed a hold of these points.
        self.check_accounted(id)?;
        for point in points {
            let row = self.points.known("point", point)?;
            if self.vault_of(row) != Some(id) {
                return Err(Refusal::invalid("vault", format!("point {point} is in another vault")));
            }
            if let Some(reason) = &row.held {
                let why = format!("point {point} is held ({reason}); release it first");
                return Err(Refusal::held(why));
            }
            self.check_not_locked(*point)?;
            // ◆ As in [`Self::give_up_points`].
            if self.is_pinned(*point) {
                return Err(Refusal::held(
                    self.mass_pin_text(*point)
                        .unwrap_or_else(|| format!("a job uses point {point}; wait, or cancel it")),
                ));
            }
        }
        let all = self.given_up.len() + points.len();
        Refusal::check_room("points that are given up", all.saturating_sub(1), GIVEN_UP_MAX as u64)?;
        Refusal::check_room("requests to forget points", self.forgotten.len(), FORGOTTEN_MAX as u64)?;
        let row = PurgeRequest {
            vault: id,
            points: points.to_vec(),
            what: points_names(self, points),
            by: actor.clone(),
            at: self.clock.now,
        };
        for point in points {
            self.withdraw_from_move(*point);
            self.give_up(*point);
        }
        self.forgotten.insert(index, row);
        Ok(Reply::Changed(points.len() as u64))
    }

    /// Gives a point up, if it is there.
    pub(super) fn give_up(&mut self, id: PointId) {
        let Some(point) = self.points.get(&id) else {
            return;
        };
        let (item, at, was_removed) = (point.item, self.clock.now, point.hidden.is_some());
        if let Some(vault) = self.vault_of(point) {
            self.given_up.insert(id, GivenUp { vault, item, at });
            self.views.note_given_up(Comes, vault);
            self.catalogue_falls_behind(vault);
        }
        if was_removed {
            self.withdraw_from_move(id);
        }
        self.drop_point(id);
        self.drop_item_if_empty(item);
    }

    /// Forgets given-up points. ◆ Their manifests are deleted, so they cannot be rediscovered.
    pub(super) fn drop_given_up(&mut self, id: VaultId, points: &[PointId]) -> Result<Reply, Refusal> {
        check_batch("points", points)?;
        if let Some(main) = self.stores.get(&id).map(|row| row.main) {
            // The sender knows only one store: the main one.
            return self.note_deleted(id, main, points);
        }
        let dropped = points.iter().filter(|point| self.forget_given_up(id, **point));
        Ok(Reply::Changed(dropped.count() as u64))
    }

    pub(super) fn forget_given_up(&mut self, id: VaultId, point: PointId) -> bool {
        let is_there = self.given_up.get(&point).is_some_and(|row| row.vault == id);
        if is_there {
            self.given_up.remove(&point);
            self.deleted.remove(&point);
            self.tags.remove(&point);
            self.views.note_given_up(Goes, id);
        }
        is_there
    }

    /// ◆ Invalidates the active run, because its marks missed something found since its start: unknown points, or damage.
    pub(super) fn void_cycle(&mut self, id: VaultId) {
        let cycle = self.sweeps.get(&id).and_then(|row| row.cycle.as_ref());
        if cycle.is_some_and(|cycle| !cycle.has_counted && !cycle.is_void) {
            self.change_sweep(id, |row| {
                if let Some(cycle) = &mut row.cycle {
                    cycle.is_void = true;
                    cycle.listed = None;
                }
            });
        }
    }

    /// ◆ A point was added, or damage was found, so no later run may reuse the existing marks.
    pub(super) fn marks_fall_behind(&mut self, id: VaultId) {
        let Some(row) = self.sweeps.get(&id) else {
            return;
        };
        let is_news = row.marks.is_some() || row.cycle.as_ref().is_some_and(|cycle| !cycle.is_behind);
        if is_news && holds(Rule::Reuse) {
            self.change_sweep(id, |row| {
                row.marks = None;
                if let Some(cycle) = &mut row.cycle {
                    cycle.is_behind = true;
                }
            });
        }
    }

    /// Records why a part failed or was cancelled.
    pub(super) fn note_part_failed(&mut self, job: JobId) {
        let Some(row) = self.jobs.get(&job) else {
            return;
        };
        let Work::Sweep(SweepJob { begin, .. }) = row.spec.work else {
            return;
        };
        let vault = row.spec.vault;
        let is_of_pause = |sweep: &Sweep| row.state == JobState::Cancelled && job.0 < sweep.resumed;
        if self.running_cycle(vault, begin).is_err() || self.sweeps.get(&vault).is_some_and(is_of_pause) {
            return;
        }
        let newest = row.attempts.last().and_then(|attempt| attempt.failure.clone());
        let cancelled = || Failure {
            kind: failure::Kind::Cancelled,
            message: format!("job {job} was cancelled"),
            hint: String::new(),
        };
        let failed = JobFailure {
            time: self.clock.now,
            failure: newest
                .filter(|_| row.state == JobState::Failed)
                .unwrap_or_else(cancelled),
            job,
        };
        self.change_sweep(vault, |row| {
            if let Some(cycle) = &mut row.cycle {
                cycle.failed = Some(failed);
            }
        });
    }

    /// Resets garbage collection after a vault gets a new claim. ◆ The previous holder may have started to delete by the pack list
    /// in the newest catalogue. So that list takes effect here, and the deletion is repeated.
    pub(super) fn sweep_under_claim(&mut self, id: VaultId, list: Option<ListName>) {
        if list.is_none() && !self.sweeps.contains(&id) {
            return;
        }
        self.cancel_parts(id);
        let (index, now) = (self.clock.applied, self.clock.now);
        // These requests are keyed by indexes of another log, which mean nothing here.
        self.forgotten.retain(|_, row| row.vault != id);
        self.change_sweep(id, |row| {
            row.end(now, "", false);
            row.marks = None;
            row.strikes = list.iter().map(|_| (index, now)).collect();
            row.list = list.map(|name| ListRow {
                name,
                number: index,
                counted: index,
                at: now,
                said: PackListSummary::default(),
            });
            row.cycle = list.map(|_| SweepRun {
                begin: index,
                begun: now,
                spec: SweepSpec::default(),
                open: Vec::new(),
                marks: None,
                done: Vec::new(),
                listed: None,
                has_counted: true,
                is_void: false,
                is_behind: true,
                failed: None,
            });
        });
    }

    /// Drops a lost cluster's pack lists, which are unknown until its vaults are claimed again. User settings stay.
    pub(super) fn drop_sweeps_of_lost(&mut self) {
        let vaults = &self.vaults;
        self.sweeps.retain(|id, _| vaults.contains(id));
        self.sweeps.change_all(|row| {
            *row = Sweep {
                known: row.newest_cycle(),
                is_paused: row.is_paused,
                min_age: row.min_age,
                bytes_freed: row.bytes_freed,
                ..Sweep::default()
            };
        });
        self.forgotten.clear();
    }

    /// Ends a vault's active run, if it has one.
    pub(super) fn drop_cycle(&mut self, id: VaultId) {
        let now = self.clock.now;
        if self.sweeps.get(&id).is_some_and(|row| row.cycle.is_some()) {
            self.change_sweep(id, |row| row.end(now, "", false));
        }
    }

    pub(super) fn check_sweeps(&self, index: u64) -> Result<(), String> {
        for (id, row) in self.sweeps.iter() {
            if !self.vaults.contains(id) {
                return Err(format!("vault {id} has a list of packs, and is gone"));
            }
            let newest = row.newest_cycle();
            if newest > index || newest < row.known || self.list_number(*id) > index {
                return Err(format!("vault {id} has a cycle with a number that no entry gave"));
            }
        }
        match self.forgotten.iter().find(|(_, row)| !self.vaults.contains(&row.vault)) {
            Some((entry, _)) => Err(format!("entry {entry} forgot points of a vault that is gone")),
            None => Ok(()),
        }
    }
}
