//! When the standby writes a report, and what each site concludes from the other one's.

use tresor_coordinator_state::site::{Action, Preflight, SiteTask, StandbyReport};
use tresor_coordinator_state::work::SiteJob;
use tresor_proto::site::SiteOperation;
use tresor_vocabulary::values::PlanConditionKind;

use super::readiness::{PlanCondition, span};
use super::{SECOND, SiteView};

/// The heartbeats between two reports without news, and between two reads of them: five minutes.
const REPORT_BEATS: i64 = 30;

impl SiteView<'_> {
    /// The job that writes the standby's report: at once if it has news. A node that ends with its command could not keep reporting.
    pub(super) fn reports(self) -> Option<(SiteJob, i64)> {
        if !self.inspects_hosts() || !self.state.has_preflight() || self.presence.is_of_one_command() {
            return None;
        }
        let found = self.readiness(self.site.record.plan.as_ref()?);
        // After a restart, the hosts have yet to say that they have libvirt.
        let start = found.condition(PlanConditionKind::Start);
        if found.is_checking || !start.problems.is_empty() && !self.presence.knows_machines(self.now_ms) {
            return None;
        }
        let report = StandbyReport {
            stamp: self.site.record.stamp,
            version: self.site.record.version,
            written: self.now,
            is_seeding: found.is_seeding,
            preflight: Preflight::new(start.evidence, &start.problems),
        };
        let says_the_same = |last: &StandbyReport| {
            last.preflight.problems == report.preflight.problems && last.is_seeding == report.is_seeding
        };
        let pause = match self.last_report() {
            Some(last) if last.stamp != report.stamp => 0,
            Some(last) if says_the_same(&last) => REPORT_BEATS * self.beat(),
            _ => self.beat(),
        };
        let content = report.encode();
        Some((
            self.job_for(SiteOperation::Report { content }, self.any_worker()?, Vec::new()),
            pause,
        ))
    }

    fn last_report(self) -> Option<StandbyReport> {
        let last = self.site.jobs.get(&(SiteTask::Report, String::new()))?;
        match self.state.jobs().get(&last.job)?.spec.work.site()?.operation() {
            SiteOperation::Report { content } => StandbyReport::decode(&content),
            _ => None,
        }
    }

    /// The time between the primary's reads of the standby's report.
    pub(super) fn report_pause(self) -> i64 {
        if self.run_at(Action::CheckStandby).is_some() {
            SECOND
        } else if self.awaits_report() {
            self.beat()
        } else if self.evidence().deadlines().next().is_some() || !self.standby_condition().problems.is_empty() {
            3 * self.beat()
        } else {
            REPORT_BEATS * self.beat()
        }
    }

    /// Whether a standby that reports has yet to answer the newest record.
    #[doc(hidden)]
    pub fn awaits_report(self) -> bool {
        let received = self.evidence().report().filter(|received| !received.is_stale(self.now));
        let is_behind = received.is_some_and(|received| received.report.stamp.serial < self.site.record.stamp.serial);
        self.has_unchecked_version() || is_behind && self.is_primary() && !self.site.is_moving()
    }

    /// Whether a standby that reports has yet to check this version of the plan, in this term.
    fn has_unchecked_version(self) -> bool {
        let received = self.evidence().report().filter(|received| !received.is_stale(self.now));
        let checked = received.map(|received| (received.report.stamp.term, received.report.version));
        !self.is_standby() && checked.is_some_and(|checked| checked != (self.site.term(), self.site.record.version))
    }

    /// At the primary: whether the standby could start the VMs.
    pub(super) fn standby_condition(self) -> PlanCondition {
        let (kind, site) = (PlanConditionKind::Start, self.site.other_site().unwrap_or_default());
        let Some(received) = self.evidence().report() else {
            let unconfirmed = self.evidence().pairings.keys();
            let problems = unconfirmed.map(|slot| format!("site {site} has not confirmed key slot {slot}"));
            return PlanCondition::unknown(kind, None, problems.collect());
        };
        let doubt = if received.is_stale(self.now) {
            let plan = self.site.plan().map_or("", |plan| &plan.name);
            format!(
                "site {site} has not reported for {}; if it is gone for good, run `tresor recovery forget {plan} --standby`",
                span(self.now.since(received.at))
            )
        } else if self.has_unchecked_version() {
            format!("site {site} has not checked the plan since its last change")
        } else if received.report.is_seeding && received.report.preflight.problems.is_empty() {
            self.unreadable_points()
        } else {
            let mut condition = self.reported(kind, &received.report.preflight);
            condition.evidence = condition.evidence.map(|checked| checked.min(received.at));
            return condition;
        };
        PlanCondition::unknown(kind, Some(received.at), vec![doubt])
    }

    /// The problem of a standby that lacks a point of some VM, and so could not check that VM.
    pub(super) fn unreadable_points(self) -> String {
        let site = self.site.other_site().unwrap_or_default();
        format!("site {site} cannot read a point of each VM; `tresor recovery check` there names them")
    }

    /// At the standby: whether the primary could make the last points.
    pub(super) fn primary_condition(self) -> PlanCondition {
        let preflight = self.evidence().primary.clone().unwrap_or_default();
        self.reported(PlanConditionKind::LastPoints, &preflight)
    }

    fn reported(self, kind: PlanConditionKind, preflight: &Preflight) -> PlanCondition {
        let site = self.site.other_site().unwrap_or_default();
        let problems = preflight
            .problems
            .iter()
            .map(|why| format!("site {site} reports: {why}"));
        PlanCondition::new(kind, preflight.checked, problems.collect())
    }
}
