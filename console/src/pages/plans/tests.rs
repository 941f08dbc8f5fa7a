use tresor_vocabulary::failure::Kind;

use super::*;
use crate::frame::CurrentUser;
use crate::testing::{Cluster, assert_harmless, drawn};

const FORM: &str = "key=000102030405060708090a0b0c0d0e0f&name=0e0e";

/// A ready plan at its standby site.
fn standby(name: &str) -> v1::RecoveryPlan {
    v1::RecoveryPlan {
        name: name.to_owned(),
        vault_id: String::from("0e0e"),
        site: String::from("b"),
        other_site: String::from("a"),
        role: String::from("standby"),
        state: String::from("ready"),
        steps: vec![format!("start {name}")],
        machines: vec![v1::RecoveryMachine {
            name: name.to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// The same plan with a failover that has halted at its second step.
fn halted(name: &str, skippable: bool) -> v1::RecoveryPlan {
    let step = |state: &str| v1::RecoveryStep {
        what: format!("start {name}"),
        state: state.to_owned(),
        note: format!("{name} does not answer"),
        skippable,
        ..Default::default()
    };
    v1::RecoveryPlan {
        run: Some(v1::RecoveryRun {
            kind: String::from("failover"),
            state: String::from("halted"),
            started: String::from("2026-12-21T02:10:00Z"),
            steps: vec![step("done"), step("halted")],
            ..Default::default()
        }),
        ..standby(name)
    }
}

fn listed(plans: Vec<v1::RecoveryPlan>) -> String {
    let answer = v1::ListRecoveryPlansResponse { plans };
    drawn(async { list(Cluster::new().answers("ListRecoveryPlans", &answer).ask("")).await })
}

fn shown(plan: &v1::RecoveryPlan) -> String {
    drawn(async { show(Cluster::new().answers("GetRecoveryPlan", plan).ask("name=0e0e")).await })
}

fn leads_to_the_plan(reply: Result<Reply, PageError>) -> bool {
    matches!(reply.unwrap(), Reply::Go(to) if to == "/plan?name=0e0e")
}

#[test]
fn the_list_links_each_plan_or_says_how_to_make_one() {
    assert!(listed(Vec::new()).contains("href=\"/plan/new\""));
    let html = listed(vec![halted("shop", true)]);
    for text in [r#"<a href="/plan?name=0e0e">shop</a>"#, "no points", "Failover: halted"] {
        assert!(html.contains(text), "{text}: {html}");
    }
}

#[test]
fn only_an_idle_standby_offers_a_failover() {
    let html = shown(&standby("shop"));
    assert!(html.contains("/plan/failover") && !html.contains("/plan/release"));
    assert!(html.contains(r#"name="fenced" value="1" required"#), "{html}");
    let html = shown(&v1::RecoveryPlan {
        role: String::from("primary"),
        ..standby("shop")
    });
    assert!(html.contains("/plan/release") && !html.contains("/plan/failover"));
    assert!(!shown(&halted("shop", true)).contains("/plan/failover"));
}

#[test]
fn a_halted_step_shows_its_cause_and_offers_a_skip_only_if_that_is_allowed() {
    for skippable in [false, true] {
        let html = shown(&halted("shop", skippable));
        assert!(html.contains("shop does not answer") && html.contains(r#"name="step" value="1""#));
        assert_eq!(html.contains(r#"name="skip""#), skippable, "{html}");
    }
}

#[test]
fn an_operator_sees_why_the_failover_button_is_disabled() {
    let html = drawn(async {
        let cluster = Cluster::new().answers("GetRecoveryPlan", &standby("shop"));
        let mut ask = cluster.ask("name=0e0e");
        ask.frame.who = CurrentUser::of(&v1::WhoAmIResponse {
            role: String::from("operator"),
            denied: vec![v1::Denied {
                method: String::from("StartFailover"),
                holders: String::from("admin"),
            }],
            ..Default::default()
        });
        show(ask).await
    });
    let button = r#"disabled title="your role is operator, and this needs admin">Fail over now"#;
    assert!(html.contains(button), "{html}");
}

#[test]
fn the_page_shows_both_sites_with_their_evidence_and_what_a_failover_would_do() {
    let mut plan = standby("shop");
    plan.machines[0].rpo_ms = Some(17_000);
    plan.conditions = vec![v1::RecoveryCondition {
        site: String::from("a"),
        state: String::from("false"),
        problems: vec![String::from("run `tresor status`")],
        ..Default::default()
    }];
    let preview = v1::FailoverPreview {
        machines: vec![v1::RecoveryRunMachine {
            lost_ms: 41_500,
            lacks: vec![String::from("disk vdb is missing")],
            ..Default::default()
        }],
        ..Default::default()
    };
    let html = drawn(async {
        let cluster = Cluster::new().answers("GetRecoveryPlan", &plan);
        show(cluster.answers("PreviewFailover", &preview).ask("name=0e0e")).await
    });
    let parts = [
        "Site a: primary",
        "<code>tresor status</code>",
        "replicates to site b",
        "Site b: standby",
        ">17",
        "disk vdb is missing",
        "up to 42",
    ];
    let places = parts.map(|part| html.find(part).unwrap_or_else(|| panic!("{part}: {html}")));
    assert!(places.is_sorted(), "{html}");
}

#[test]
fn names_and_notes_are_escaped() {
    assert_harmless(|name| listed(vec![standby(name)]));
    assert_harmless(|name| shown(&halted(name, true)));
}

#[tokio::test]
async fn a_failover_is_planned_unless_the_form_says_otherwise() {
    let cluster = Cluster::new();
    for more in ["", "&now=1&fenced=1&at=2026-12-21T02:00Z"] {
        let reply = fail_over(cluster.ask(&format!("{FORM}{more}"))).await;
        assert!(leads_to_the_plan(reply));
    }
    let asked: Vec<v1::StartFailoverRequest> = cluster.asked("StartFailover");
    let choices = Vec::from_iter(asked.iter().map(|one| (&*one.name, one.now, one.fenced, &*one.at)));
    assert_eq!(
        choices,
        [("0e0e", false, false, ""), ("0e0e", true, true, "2026-12-21T02:00Z")]
    );
    assert_ne!(asked[0].idempotency_key, asked[1].idempotency_key);
}

#[tokio::test]
async fn continuing_names_the_step_that_the_page_showed() {
    let cluster = Cluster::new();
    for more in ["&step=1", "&step=1&skip=1"] {
        assert!(leads_to_the_plan(resume(cluster.ask(&format!("{FORM}{more}"))).await));
    }
    let asked: Vec<v1::ContinueRecoveryRunRequest> = cluster.asked("ContinueRecoveryRun");
    let choices = Vec::from_iter(asked.iter().map(|one| (one.step, one.skip)));
    assert_eq!(choices, [(Some(1), false), (Some(1), true)]);

    let cluster = cluster.refuses("ContinueRecoveryRun", Kind::Fenced, "the run has gone on");
    assert!(resume(cluster.ask(FORM)).await.is_err());
}

#[test]
fn a_plan_that_no_standby_has_checked_is_not_shown_as_ready() {
    let mut plan = v1::RecoveryPlan {
        role: PlanRole::Primary.into(),
        state: PlanState::Ready.into(),
        ..Default::default()
    };
    assert!(listed(vec![plan.clone()]).contains("no standby has checked it"));
    plan.conditions.push(v1::RecoveryCondition {
        kind: PlanConditionKind::Start.into(),
        evidence_at: String::from("2026-12-21T01:31:00Z"),
        ..Default::default()
    });
    assert_eq!(readiness(&plan).0, "ready");
}
