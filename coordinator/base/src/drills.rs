//! The rows of drills.

use serde::{Deserialize, Serialize};
use tresor_proto::drill::DrillResult;
use tresor_vocabulary::ids::{JobId, PointId, hex};

use crate::Time;
use crate::reply::Refusal;
use crate::texts::{check_count, check_line};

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
    /// The hash in the audit trail. It covers lines of text, so that an auditor can compute it from a report (`docs/drills.md`).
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
