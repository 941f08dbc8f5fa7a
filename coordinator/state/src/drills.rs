//! Drills: their schedules, the settings of items, and the evidence that each item can be recovered.

pub use tresor_coordinator_base::drills::*;
use tresor_proto::drill::DrillResult;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PolicyId};

use super::State;
use super::audit::{AuditDescription, point_name};
use super::command::Work;
use super::entry::{Actor, Time};
use super::policies::check_windows;
use super::reply::{Refusal, Reply};
use super::rows::Job;
use super::texts::{LONG_LINE_MAX, check_count, check_long_line};
use super::work::DrillJob;

/// The log version that introduced drills.
pub const DRILLS_FORM: u16 = 13;
/// How long a guest has for its checks by default, milliseconds.
const TIMEOUT_MS: i64 = 10 * 60 * 1000;

pub(super) fn check_schedule(schedule: &DrillSchedule) -> Result<(), Refusal> {
    check_windows(&schedule.windows)?;
    schedule.checks.validate()
}

impl State {
    pub fn policy_drills(&self, policy: PolicyId) -> Option<&PolicyDrills> {
        self.policy_drills.get(&policy)
    }

    pub fn has_drill_schedules(&self) -> bool {
        !self.policy_drills.is_empty()
    }

    pub fn item_drills(&self, item: ItemId) -> Option<&ItemDrills> {
        self.item_drills.get(&item)
    }

    /// Queued and running drills.
    pub fn open_drills(&self) -> impl Iterator<Item = (JobId, &Job, &DrillJob)> {
        self.views.drill_of.values().filter_map(|id| {
            let job = self.jobs.get(id)?;
            let Work::Drill(drill) = &job.spec.work else {
                return None;
            };
            Some((*id, job, drill))
        })
    }

    pub fn open_drill(&self, item: ItemId) -> Option<JobId> {
        self.views.drill_of.get(&item).copied()
    }

    /// A drill's checks and their timeout, after inheritance.
    pub(super) fn checks_of(&self, drill: &DrillJob) -> (Vec<String>, i64) {
        let policy = self
            .items
            .get(&drill.item)
            .and_then(|item| self.policy_drills(item.spec.policy?));
        let of_item = self.item_drills(drill.item).map(|row| &row.checks);
        let levels = [Some(&drill.checks), of_item, policy.map(|row| &row.schedule.checks)];
        let levels = || levels.into_iter().flatten();
        let checks = levels().map(|level| &level.checks).find(|checks| !checks.is_empty());
        let timeout = levels().find_map(|level| level.timeout);
        (checks.cloned().unwrap_or_default(), timeout.unwrap_or(TIMEOUT_MS))
    }

    pub(super) fn set_policy_drills(&mut self, policy: PolicyId, schedule: Option<&DrillSchedule>) {
        let before = self.policy_drills.remove(&policy);
        if let Some(schedule) = schedule.cloned() {
            let before = before.filter(|before| before.schedule.every <= schedule.every);
            let since = before.map_or(self.clock.now, |before| before.since);
            self.policy_drills.insert(policy, PolicyDrills { schedule, since });
        }
    }

    pub(super) fn set_item_drills(
        &mut self,
        item: ItemId,
        checks: &DrillChecks,
        is_exempt: bool,
    ) -> Result<Reply, Refusal> {
        let vault = self.items.known("item", &item)?.spec.vault;
        checks.validate()?;
        self.catalogue_falls_behind(vault);
        self.change_drills(item, |row| (row.checks, row.is_exempt) = (checks.clone(), is_exempt));
        Ok(Reply::Done)
    }

    pub(super) fn change_drills(&mut self, item: ItemId, change: impl FnOnce(&mut ItemDrills)) {
        let mut row = self.item_drills.remove(&item).unwrap_or_default();
        change(&mut row);
        self.item_drills.insert(item, row);
    }

    /// Only a valid lease records a result. Without it the point may have lost its pin, and garbage collection could look like damage.
    pub(super) fn record_drill(
        &mut self,
        actor: &Actor,
        (id, epoch): (JobId, Epoch),
        report: &DrillReport,
    ) -> Result<Reply, Refusal> {
        let (job, attempt) = self.attempt(id, epoch)?;
        Self::check_speaker(actor, attempt)?;
        let Work::Drill(drill) = &job.spec.work else {
            return Err(Refusal::invalid("id", "is of a job that is no drill"));
        };
        check_count("checks", report.checks.len(), CHECKS_MAX + 1)?;
        let texts = [
            &report.reason,
            &report.machine,
            &report.screenshot,
            &report.screenshot_hash,
        ];
        for text in texts.into_iter().chain(report.checks.iter().map(|(check, _)| check)) {
            check_long_line("report", text, LONG_LINE_MAX)?;
        }
        let point = self.points.known("point", &drill.point)?;
        // A retry may come days after the job's creation, and that pause is no part of a recovery.
        let waited = if job.attempts.len() == 1 {
            attempt.started.since(job.created)
        } else {
            0
        };
        let record = Box::new(DrillRecord {
            job: id,
            time: self.clock.now,
            point: drill.point,
            point_time: point.time,
            manifest: point.manifest,
            worker: drill.host.clone(),
            report: DrillReport {
                recovery_ms: match report.result {
                    DrillResult::Passed => report.recovery_ms.saturating_add(waited.unsigned_abs()),
                    _ => 0,
                },
                ..report.clone()
            },
        });
        let object = format!(
            "{}, job {id}, record {}: {}",
            report.result.word(),
            record.hash(),
            point_name(self, drill.point)
        );
        let is_of_newest = self.newest_point(drill.item) == Some(drill.point);
        self.change_drills(drill.item, |row| row.note(record, is_of_newest));
        self.remember(AuditDescription::new("record drill", &object), actor, &Reply::Done);
        Ok(Reply::Done)
    }

    /// Drops records from a clock that was ahead. They would hide overdue drills, and their hashes forbid another date.
    pub(super) fn turn_drills_back(&mut self, to: Time) {
        self.policy_drills.change_all(|row| row.since = row.since.min(to));
        self.item_drills.change_all(|row| {
            row.queued = row.queued.min(Some(to));
            for record in [&mut row.last, &mut row.passed, &mut row.failed] {
                record.take_if(|record| record.time > to);
            }
        });
    }

    pub(super) fn check_drills(&self) -> Result<(), String> {
        let is_whole = self.item_drills.iter().all(|(item, _)| self.items.contains(item))
            && self
                .policy_drills
                .iter()
                .all(|(policy, _)| self.policies.contains(policy));
        is_whole
            .then_some(())
            .ok_or_else(|| String::from("drills belong to an item or policy that is gone"))
    }
}
