//! Boots a point in a lab, and checks the guest. The result arrives before the job ends ([`crate::drills`]), because the VM may be kept.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::ids::{ItemId, JobId, PointId, VaultId};
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::kind::pinned;
use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, Notice,
    StoreRequirement,
};
use crate::State;
use crate::audit::{item_name, point_name};
use crate::drills::{DRILLS_FORM, DrillChecks};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DrillJob {
    pub item: ItemId,
    pub point: PointId,
    /// The name of the worker.
    pub host: String,
    pub checks: DrillChecks,
    /// How long the VM stays after its checks, milliseconds.
    pub keep: i64,
    /// The drill whose lab the VM joins; none: it gets its own.
    pub lab: Option<JobId>,
}

impl DrillJob {
    /// A drill with the item's own settings.
    pub fn new(item: ItemId, point: PointId, host: &str) -> Self {
        Self {
            item,
            point,
            host: host.to_owned(),
            checks: DrillChecks::default(),
            keep: 0,
            lab: None,
        }
    }

    /// The worker that runs the lab, if that is another one.
    fn lab_worker(&self, state: &State) -> Option<v1::Helper> {
        let name = state
            .jobs
            .get(&self.lab?)?
            .spec
            .work
            .host()
            .filter(|name| *name != self.host)?;
        let worker = state.worker_named(name)?;
        Some(v1::Helper {
            worker: worker.0,
            name: name.to_owned(),
            serves: state.workers.get(&worker)?.facts.serves.clone(),
        })
    }
}

impl JobKind for DrillJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Drill.word(),
            log_version: DRILLS_FORM,
            // A drill takes no permit, so no backup or restore waits for it.
            mode: Mode::Detached,
            host: Some(&self.host),
            reach: StoreRequirement::Any,
            point: Some(self.point),
            writes_packs: false,
            notice: Some(Notice::DrillFailed),
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        state.check_reader(self.point, &self.host, spec)?;
        self.checks.validate()?;
        if state.points.known("point", &self.point)?.item != self.item {
            return Err(Refusal::invalid("point", "belongs to another item"));
        }
        if let Some(job) = state.open_drill(self.item) {
            let item = item_name(state, self.item);
            return Err(Refusal::held(format!(
                "job {job} already drills {item}; `tresor job cancel {job}` ends it"
            )));
        }
        if let Some(lab) = self.lab
            && !state
                .open_drills()
                .any(|(id, job, drill)| id == lab && job.running().is_some() && drill.lab.is_none())
        {
            return Err(Refusal::invalid(
                "lab",
                format!("job {lab} is no running drill with a lab of its own"),
            ));
        }
        match self.lab_worker(state).filter(|worker| worker.serves.is_empty()) {
            Some(worker) => Err(Refusal::invalid(
                "lab",
                format!("its worker {} accepts no connections from other workers", worker.name),
            )),
            None => Ok(()),
        }
    }

    fn audit_entry(&self, state: &State, _: VaultId) -> (AuditAction, String) {
        (
            AuditAction::StartDrill,
            format!("{} on {}", point_name(state, self.point), self.host),
        )
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        format!("drills point {} of {} on {}", self.point, names.item, self.host)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        let state = grant.state;
        let (checks, timeout) = state.checks_of(self);
        let passed = state.item_drills(self.item).and_then(|row| row.passed.as_ref());
        Ok(Message::Drill(v1::DrillWork {
            point: self.point.0.to_vec().into(),
            item: self.item.0.to_vec().into(),
            manifest: pinned(state, self.point)?.manifest.to_vec().into(),
            checks,
            timeout_ms: timeout.unsigned_abs(),
            keep_ms: self.keep.unsigned_abs(),
            passed: passed
                .iter()
                .flat_map(|record| &record.report.checks)
                .map(|(check, _)| check.clone())
                .collect(),
            lab: self.lab.unwrap_or(grant.session.job).0,
            lab_worker: self.lab_worker(state),
            gateways: state
                .recovery_plan(grant.vault_id)
                .map(|plan| plan.gateways.clone())
                .unwrap_or_default(),
            ..Default::default()
        }))
    }

    fn complete(&self, _: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        done.counts().map(AttemptEnding::Done)
    }
}
