//! Recovery plans: their readiness, and the runs that a person starts, follows and continues.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::values::{
    ConditionState, PlanConditionKind, PlanRole, PlanState, RunKind, RunState, VaultState,
};

use super::confirmation::Confirmation;
use crate::ask::RequestContext;
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::labels::url;
use crate::pickers::LIST_MAX;
use crate::reply::{PageError, Reply, page};

#[derive(Template)]
#[template(path = "plans.html")]
struct List {
    frame: Frame,
    plans: Vec<v1::RecoveryPlan>,
    /// The standby vaults whose plan has not arrived.
    waiting: Vec<v1::Vault>,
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

impl Page {
    fn command(&self, verb: &str) -> CommandLine {
        CommandLine::new("tresor recovery")
            .argument(verb)
            .argument(&self.plan.name)
    }

    fn is_primary(&self) -> bool {
        self.plan.role() == Some(PlanRole::Primary)
    }

    fn is_paired(&self) -> bool {
        is_paired(&self.plan)
    }

    /// The standby's test failovers are unknown here. So the next steps end with the first change after the pairing.
    fn is_new(&self) -> bool {
        self.is_primary() && self.plan.drill_passed_at.is_empty() && (!self.is_paired() || self.plan.version == 1)
    }

    fn has_failed_drill(&self) -> bool {
        self.plan
            .drill
            .as_ref()
            .is_some_and(|drill| drill.state() == Some(RunState::Failed))
    }

    fn edit_url(&self) -> String {
        url("/plan/edit", &[("vault", &self.plan.vault)])
    }
}

/// Whether a standby has ever reported on this plan.
fn is_paired(plan: &v1::RecoveryPlan) -> bool {
    let is_report = |condition: &v1::RecoveryCondition| {
        condition.kind() == Some(PlanConditionKind::Start) && !condition.evidence_at.is_empty()
    };
    plan.role() != Some(PlanRole::Primary) || plan.conditions.iter().any(is_report)
}

/// The label of a plan's state, with its icon and tone. The cluster also calls a plan for a bare host ready.
fn readiness(plan: &v1::RecoveryPlan) -> (&str, (&'static str, &'static str)) {
    match plan.state() {
        Some(PlanState::Ready) if !is_paired(plan) => ("replicated, but no standby has checked it", ("late", "warn")),
        state => (&plan.state, plan_sign(state)),
    }
}

/// The title of a run.
fn run_name(run: &v1::RecoveryRun) -> String {
    match run.kind() {
        Some(RunKind::Drill) => String::from("Test failover"),
        Some(RunKind::Release) => String::from("Handover"),
        Some(RunKind::Failover) => String::from("Failover"),
        _ => run.kind.clone(),
    }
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
    // A link may know only the plan's vault.
    let vault = ask.text("vault");
    if let Some(plan) = plans
        .iter()
        .find(|plan| !vault.is_empty() && [&plan.vault, &plan.vault_id].contains(&&vault))
    {
        return Ok(Reply::Go(url("/plan", &[("name", &plan.vault_id)])));
    }
    let request = v1::ListVaultsRequest {
        page_size: LIST_MAX,
        ..Default::default()
    };
    let mut waiting = ask.optional("ListVaults", ask.api.list_vaults(request)).await.vaults;
    waiting.retain(|vault| {
        vault.state() == Some(VaultState::Standby) && plans.iter().all(|plan| plan.vault_id != vault.id)
    });
    page(&List {
        frame: ask.frame.titled("Recovery plans", Section::Recovery),
        plans,
        waiting,
    })
}

async fn fetch_plan(ask: &RequestContext) -> Result<v1::RecoveryPlan, PageError> {
    ask.api
        .get_recovery_plan(v1::GetRecoveryPlanRequest { name: ask.text("name") })
        .await
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let plan = fetch_plan(&ask).await?;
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

/// The beginning of a page that asks about a change of this plan. The user must type its name.
fn about(plan: &v1::RecoveryPlan, action: &'static str) -> Confirmation {
    Confirmation {
        section: Section::Recovery,
        action,
        fields: vec![("name", plan.vault_id.clone())],
        typed: plan.name.clone(),
        back: url("/plan", &[("name", &plan.vault_id)]),
        ..Confirmation::default()
    }
}

pub(crate) async fn ask_removal(ask: RequestContext) -> Result<Reply, PageError> {
    let plan = fetch_plan(&ask).await?;
    let confirmation = Confirmation {
        title: format!("Remove plan {}", plan.name),
        paragraphs: vec![
            format!(
                "The replication ends, and site {} can no longer start these VMs in a failover.",
                plan.other_site
            ),
            String::from("The VMs keep running, and their policies protect them."),
        ],
        button: String::from("Remove the plan"),
        command: CommandLine::new("tresor recovery remove")
            .argument(&plan.name)
            .to_string(),
        ..about(&plan, "/plan/remove")
    };
    confirmation.show(ask)
}

pub(crate) async fn remove(ask: RequestContext) -> Result<Reply, PageError> {
    let (idempotency_key, plan) = (ask.key()?, fetch_plan(&ask).await?);
    ask.check_typed(&plan.name)?;
    let name = plan.vault_id;
    ask.api
        .remove_recovery_plan(v1::RecoveryPlanRequest { idempotency_key, name })
        .await?;
    Ok(Reply::Go(String::from("/plans")))
}

pub(crate) async fn ask_forget_standby(ask: RequestContext) -> Result<Reply, PageError> {
    let plan = fetch_plan(&ask).await?;
    let confirmation = Confirmation {
        title: format!("Forget the standby of plan {}", plan.name),
        paragraphs: vec![
            format!(
                "The plan no longer expects reports from site {}. Nothing then checks that its VMs can start there.",
                plan.other_site
            ),
            String::from(
                "The replication goes on, and the standby's key stays valid. Its next report undoes this change.",
            ),
        ],
        button: String::from("Forget the standby"),
        command: CommandLine::new("tresor recovery forget")
            .argument(&plan.name)
            .flag("standby", true)
            .to_string(),
        ..about(&plan, "/plan/forget-standby")
    };
    confirmation.show(ask)
}

pub(crate) async fn forget_standby(ask: RequestContext) -> Result<Reply, PageError> {
    let (idempotency_key, plan) = (ask.key()?, fetch_plan(&ask).await?);
    ask.check_typed(&plan.name)?;
    let request = v1::ForgetRecoveryPartRequest {
        idempotency_key,
        name: plan.vault_id.clone(),
        standby: true,
        ..Default::default()
    };
    ask.api.forget_recovery_part(request).await?;
    Ok(Reply::Go(url("/plan", &[("name", &plan.vault_id)])))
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
