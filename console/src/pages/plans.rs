//! Recovery plans: their readiness, and the runs that a person starts, follows and continues.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::values::{ConditionState, PlanRole, PlanState, RunKind, RunState};

use crate::ask::RequestContext;
use crate::frame::{Frame, Section};
use crate::labels::url;
use crate::reply::{PageError, Reply, page};

#[derive(Template)]
#[template(path = "plans.html")]
struct List {
    frame: Frame,
    plans: Vec<v1::RecoveryPlan>,
}

#[derive(Template)]
#[template(path = "plan.html")]
struct Page {
    frame: Frame,
    plan: v1::RecoveryPlan,
    /// The newest first.
    runs: Vec<v1::RecoveryRun>,
    is_idle: bool,
    /// The primary first.
    sites: [SiteCard; 2],
    /// What an unplanned failover to this site would do.
    preview: Option<v1::FailoverPreview>,
}

struct SiteCard {
    name: String,
    role: PlanRole,
    is_here: bool,
    conditions: Vec<v1::RecoveryCondition>,
}

fn site_cards(plan: &v1::RecoveryPlan) -> [SiteCard; 2] {
    let card = |name: &String, role| SiteCard {
        name: name.clone(),
        role,
        is_here: *name == plan.site,
        conditions: Vec::from_iter(
            plan.conditions
                .iter()
                .filter(|condition| condition.site == *name)
                .cloned(),
        ),
    };
    match plan.role().unwrap_or(PlanRole::Primary) {
        PlanRole::Standby => [
            card(&plan.other_site, PlanRole::Primary),
            card(&plan.site, PlanRole::Standby),
        ],
        role @ (PlanRole::Primary | PlanRole::Released) => {
            [card(&plan.site, role), card(&plan.other_site, PlanRole::Standby)]
        }
    }
}

/// The icon and tone of a condition.
fn condition_sign(state: Option<ConditionState>) -> (&'static str, &'static str) {
    match state {
        Some(ConditionState::True) => ("ok", "good"),
        Some(ConditionState::False) => ("failing", "bad"),
        Some(ConditionState::Unknown) | None => ("late", "warn"),
    }
}

/// The icon and tone of a plan's state.
fn plan_sign(state: Option<PlanState>) -> (&'static str, &'static str) {
    match state {
        Some(PlanState::Ready) => ("ok", "good"),
        Some(PlanState::NotReady) => ("failing", "bad"),
        Some(PlanState::Seeding) => ("late", "warn"),
        None => ("off", ""),
    }
}

/// The icon and tone of a step's state.
fn step_sign(state: Option<RunState>) -> (&'static str, &'static str) {
    match state {
        Some(RunState::Done | RunState::Committed) => ("ok", "good"),
        Some(RunState::Failed) => ("failing", "bad"),
        Some(RunState::Halted) => ("late", "warn"),
        Some(RunState::Running) => ("jobs", ""),
        Some(RunState::Waiting) => ("never", ""),
        Some(RunState::Skipped | RunState::Cancelled) | None => ("off", ""),
    }
}

fn span(ms: &u64) -> String {
    human::elapsed(ms / 1000 * 1000)
}

fn rpo(plan: &v1::RecoveryPlan) -> String {
    format!(
        "{} (goal {})",
        plan.rpo_ms.as_ref().map_or(String::from("no points"), span),
        span(&plan.rpo_goal_ms)
    )
}

pub(crate) async fn list(ask: RequestContext) -> Result<Reply, PageError> {
    let plans = ask.api.list_recovery_plans(Default::default()).await?.plans;
    page(&List {
        frame: ask.frame.titled("Recovery plans", Section::Recovery),
        plans,
    })
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let plan = ask
        .api
        .get_recovery_plan(v1::GetRecoveryPlanRequest {
            name: ask.fields.get("name").to_owned(),
        })
        .await?;
    let mut runs = Vec::from_iter(plan.run.iter().chain(&plan.drill).cloned());
    runs.sort_by_key(|run| std::cmp::Reverse(run.id));
    let is_idle = plan.run.as_ref().is_none_or(|run| !run.is_active());
    let mut preview = None;
    if is_idle && plan.role() == Some(PlanRole::Standby) {
        let failover = Some(v1::StartFailoverRequest {
            name: plan.vault_id.clone(),
            now: true,
            ..Default::default()
        });
        // The page must also open if a failover would be refused.
        preview = ask
            .api
            .preview_failover(v1::PreviewFailoverRequest { failover })
            .await
            .ok();
    }
    page(&Page {
        sites: site_cards(&plan),
        preview,
        frame: ask.frame.titled(&plan.name, Section::Recovery),
        plan,
        runs,
        is_idle,
    })
}

macro_rules! action {
    ($name:ident, $call:ident, |$ask:ident| $request:expr) => {
        pub(crate) async fn $name($ask: RequestContext) -> Result<Reply, PageError> {
            let mut request = $request;
            (request.idempotency_key, request.name) = ($ask.key()?, $ask.fields.get("name").to_owned());
            $ask.api.$call(request).await?;
            Ok(Reply::Go(url("/plan", &[("name", $ask.fields.get("name"))])))
        }
    };
}

action!(check, check_recovery_plan, |ask| v1::RecoveryPlanRequest::default());
action!(release, release_recovery_plan, |ask| v1::RecoveryPlanRequest::default());
action!(cancel, cancel_recovery_run, |ask| v1::RecoveryPlanRequest::default());
action!(commit, commit_failover, |ask| v1::RecoveryPlanRequest::default());
action!(drill, drill_recovery_plan, |ask| v1::DrillRecoveryPlanRequest::default(
));
action!(resume, continue_recovery_run, |ask| v1::ContinueRecoveryRunRequest {
    skip: ask.fields.is("skip", "1"),
    step: ask.fields.get("step").parse().ok(),
    ..Default::default()
});
action!(fail_over, start_failover, |ask| v1::StartFailoverRequest {
    now: ask.fields.is("now", "1"),
    fenced: ask.fields.is("fenced", "1"),
    start_all: ask.fields.is("start_all", "1"),
    at: ask.fields.get("at").to_owned(),
    ..Default::default()
});

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
