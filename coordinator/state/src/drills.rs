//! Drills: their schedules, the settings of items, and the evidence that each item can be recovered.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{LONG_LINE_MAX, check_count, check_line, check_long_line};
use tresor_proto::drill::DrillResult;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, PolicyId, hex};
use tresor_vocabulary::values::AuditAction;

use super::State;
use super::audit::{AuditDescription, point_name};
use super::command::Work;
use super::entry::{Actor, Time};
use super::policies::check_windows;
use super::rows::Job;
use super::work::DrillJob;

pub const CHECKS_MAX: usize = 16;

/// Empty fields are inherited: a drill's from its item, and an item's from its policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillChecks {
    /// The texts of [`tresor_proto::drill::Check`]. The proposer has validated them.
    pub checks: Vec<String>,
    /// Milliseconds.
    pub timeout: Option<i64>,
}

impl DrillChecks {
    pub fn validate(&self) -> Result<(), Refusal> {
        check_count("checks", self.checks.len(), CHECKS_MAX)?;
        self.checks.iter().try_for_each(|check| check_line("checks", check))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillSchedule {
    /// Milliseconds.
    pub every: i64,
    /// When drills may start; none: always.
    pub windows: Vec<String>,
    pub checks: DrillChecks,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyDrills {
    pub schedule: DrillSchedule,
    /// When drills were turned on or became more frequent. No item is overdue for the time before.
    pub since: Time,
}

/// What a worker observed. The message `DrillReport` describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillReport {
    pub result: DrillResult,
    pub reason: String,
    pub checks: Vec<(String, DrillResult)>,
    pub recovery_ms: u64,
    pub memory: u64,
    pub machine: String,
    pub screenshot: String,
    pub screenshot_hash: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillRecord {
    pub job: JobId,
    pub time: Time,
    pub point: PointId,
    pub point_time: Time,
    pub manifest: [u8; 32],
    pub worker: String,
    pub report: DrillReport,
}

impl DrillRecord {
    /// The hash in the audit trail. It covers lines of text, so that an auditor can compute it from a report (`docs/guides/drills.md`).
    pub fn hash(&self) -> String {
        let report = &self.report;
        let fields = [
            self.job.to_string(),
            self.time.to_string(),
            self.point.to_string(),
            self.point_time.to_string(),
            hex(&self.manifest),
            self.worker.clone(),
            report.result.word().to_owned(),
            report.reason.clone(),
            report.recovery_ms.to_string(),
            report.screenshot_hash.clone(),
        ];
        let checks = report
            .checks
            .iter()
            .map(|(check, result)| format!("{check} {}", result.word()));
        let text: String = fields.into_iter().chain(checks).map(|line| line + "\n").collect();
        blake3::hash(text.as_bytes()).to_string()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemDrills {
    pub checks: DrillChecks,
    pub is_exempt: bool,
    /// When the newest drill was queued. It may have ended without a result.
    pub queued: Option<Time>,
    pub last: Option<Box<DrillRecord>>,
    /// The last pass of the newest point that has passed.
    pub passed: Option<Box<DrillRecord>>,
    /// A failure that no pass of the same or a newer point has followed.
    pub failed: Option<Box<DrillRecord>>,
}

impl ItemDrills {
    /// A drill of an old point says nothing about newer points. So its pass clears no newer failure, and its failure hides no newer pass.
    pub fn note(&mut self, record: Box<DrillRecord>, is_of_newest: bool) {
        let supersedes = |known: &Option<Box<DrillRecord>>| {
            is_of_newest || known.as_ref().is_none_or(|known| known.point_time <= record.point_time)
        };
        match (record.report.result, supersedes(&self.passed), supersedes(&self.failed)) {
            (DrillResult::Passed, true, clears) => {
                self.passed = Some(record.clone());
                self.failed.take_if(|_| clears);
            }
            (DrillResult::Failed, true, true) => self.failed = Some(record.clone()),
            _ => {}
        }
        self.last = Some(record);
    }

    pub fn settings(&self) -> Option<Self> {
        let settings = Self {
            checks: self.checks.clone(),
            is_exempt: self.is_exempt,
            ..Self::default()
        };
        (settings != Self::default()).then_some(settings)
    }

    pub fn of_job(&self, job: JobId) -> Option<&DrillRecord> {
        let records = [&self.last, &self.passed, &self.failed].into_iter();
        records.filter_map(Option::as_deref).find(|record| record.job == job)
    }
}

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
        self.remember(
            AuditDescription::new(AuditAction::RecordDrill, &object),
            actor,
            &Reply::Done,
        );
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
