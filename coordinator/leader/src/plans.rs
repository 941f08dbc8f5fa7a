//! Compiled policies. Each version of a policy is compiled once.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use tresor_coordinator_schedule::window::OpenHours;
use tresor_coordinator_schedule::{
    Calendar, CalendarError, CompiledCalendar, Retention, RetentionError, Schedule, Windows,
};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::PolicySpec;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{Item, Policy};
use tresor_vocabulary::ids::{ItemId, PolicyId};
use tresor_vocabulary::zone;

use super::limits::LimitPlans;

/// Why a policy is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// Schedule, zone, windows or jitter.
    #[error(transparent)]
    Calendar(#[from] CalendarError),
    #[error(transparent)]
    Retention(#[from] RetentionError),
    #[error("jitter: must be 0 or more")]
    Jitter,
}

impl PlanError {
    /// The field of the policy that is wrong.
    pub fn field(&self) -> &'static str {
        match self {
            Self::Calendar(CalendarError::Schedule(_)) => "schedule",
            Self::Calendar(CalendarError::Windows(_)) => "windows",
            Self::Calendar(CalendarError::Zone(_)) => "zone",
            Self::Retention(_) => "retention",
            Self::Calendar(CalendarError::Jitter { .. }) | Self::Jitter => "jitter",
        }
    }
}

/// A compiled policy.
#[derive(Debug, Clone)]
pub struct Plan {
    /// None if the policy has no schedule.
    pub calendar: Option<CompiledCalendar>,
    /// None keeps all points.
    pub retention: Option<Retention>,
    /// The time zone that defines its days and weeks.
    pub zone: TimeZone,
    /// When drills may start. None: always.
    drill_hours: Option<OpenHours>,
    /// The retention of backup copies.
    pub(crate) copy_retention: Option<Retention>,
}

impl Plan {
    /// Compiles a policy. `every` intervals count from `anchor`.
    pub fn of(spec: &PolicySpec, anchor: Time) -> Result<Self, PlanError> {
        let zone = zone::find(&spec.zone).map_err(CalendarError::from)?;
        let calendar = calendar(spec)?
            .map(|calendar| calendar.compile(anchor.timestamp()))
            .transpose()?;
        let retention = match spec.retention.trim() {
            "" => None,
            text => Some(text.parse::<Retention>()?),
        };
        Ok(Self {
            calendar,
            retention,
            zone,
            drill_hours: None,
            copy_retention: None,
        })
    }

    /// The first time from `at` on at which a drill may start.
    pub(crate) fn next_drill_start(&self, at: Time) -> Option<Time> {
        match &self.drill_hours {
            Some(hours) => hours.next_open(&self.zone, at.timestamp()).map(Time::from),
            None => Some(at),
        }
    }
}

/// The calendar of a policy. None if it has no schedule.
pub fn calendar(spec: &PolicySpec) -> Result<Option<Calendar>, PlanError> {
    let text = spec.schedule.trim();
    if text.is_empty() {
        return Ok(None);
    }
    let schedule: Schedule = text.parse().map_err(CalendarError::Schedule)?;
    let windows: Option<Windows> = match spec.windows.as_slice() {
        [] => None,
        windows => Some(windows.join("; ").parse().map_err(CalendarError::Windows)?),
    };
    let jitter = u64::try_from(spec.jitter).map_err(|_| PlanError::Jitter)?;
    Ok(Some(Calendar {
        schedule,
        zone: spec.zone.clone(),
        jitter: std::time::Duration::from_millis(jitter),
        windows,
    }))
}

/// The plans of all policies and limits, each compiled when its version is first met.
#[derive(Debug, Clone, Default)]
pub struct Plans {
    of: BTreeMap<PolicyId, (u64, Result<Plan, PlanError>)>,
    limits: LimitPlans,
}

impl Plans {
    /// Compiles new and changed policies and limits, and drops removed ones.
    pub fn refresh(&mut self, state: &State) {
        self.limits.refresh(state);
        self.of.retain(|id, _| state.policies().contains(id));
        for (id, policy) in state.policies().iter() {
            if self.of.get(id).is_none_or(|(version, _)| *version != policy.version) {
                self.of.insert(*id, (policy.version, Self::compile(state, *id, policy)));
            }
        }
    }

    fn compile(state: &State, id: PolicyId, policy: &Policy) -> Result<Plan, PlanError> {
        // The windows of drills were validated, and must never stop backups.
        let windows = state
            .policy_drills(id)
            .map(|row| &row.schedule.windows)
            .filter(|windows| !windows.is_empty());
        let drill_hours = windows.and_then(|windows| OpenHours::new(&windows.join("; ").parse().ok()?).ok());
        let copy_retention = state.copy_rule(id).and_then(|rule| rule.retention.parse().ok());
        let plan = Plan::of(&policy.spec, policy.since).map(|plan| Plan {
            drill_hours,
            copy_retention,
            ..plan
        });
        if let Err(error) = &plan {
            // The policy was validated when set, but a newer time zone database may lack the zone.
            tracing::error!(policy = policy.spec.name, %error, "a policy has errors");
        }
        plan
    }

    pub fn limits(&self) -> &LimitPlans {
        &self.limits
    }

    /// The retention of an item's points, with its time zone. `None` keeps everything: the item has no policy, or an unreadable one.
    #[doc(hidden)]
    pub fn retention_of(&self, state: &State, id: ItemId, item: &Item) -> Option<(&Retention, &TimeZone)> {
        let copying = state.copying_policy(id);
        let plan = self.get(copying.or(item.spec.policy)?)?.ok()?;
        let retention = if copying.is_some() {
            &plan.copy_retention
        } else {
            &plan.retention
        };
        Some((retention.as_ref()?, &plan.zone))
    }

    /// A policy's plan, or the error if it no longer compiles.
    pub fn get(&self, id: PolicyId) -> Option<Result<&Plan, &PlanError>> {
        self.of.get(&id).map(|(_, plan)| plan.as_ref())
    }
}
