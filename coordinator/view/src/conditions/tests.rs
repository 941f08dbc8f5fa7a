use jiff::tz::TimeZone;
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::access::{AccessChange, Scope};
use tresor_coordinator_state::command::{Command, Fault, JobSpec, StoreFinding, StoreSpec, Work};
use tresor_coordinator_state::entry::{Actor, LOG_VERSION};
use tresor_coordinator_state::key_slots::{KeyChange, SlotSecret};
use tresor_coordinator_state::observations::Observation;
use tresor_coordinator_state::protections::Carried;
use tresor_coordinator_state::testing::{Acts as _, MAIN, Story, item_spec};
use tresor_coordinator_state::work::VerifyJob;
use tresor_proto::v1;
use tresor_vocabulary::lock::LockPolicy;
use tresor_vocabulary::values::CauseKind;

use super::*;
use crate::compliance::ComplianceEvaluator;
use crate::status::{Census, ClusterView};

const DAY: i64 = 24 * 3600 * 1000;

/// An item of a tenant, with one point and no schedule.
fn backed_up() -> (Story, ItemId) {
    let mut story = Story::new();
    for to in story.state.marks().form + 1..=LOG_VERSION {
        story.acts(Actor::Cluster, Command::RaiseVersion { to });
    }
    let item = story.protect("web", None);
    let mut spec = item_spec("web", MAIN, None);
    spec.labels.insert("team".into(), "shop".into());
    story.does(Command::UpdateItem { item, version: 0, spec });
    story.backs_up(item);
    story.advance(1000);
    (story, item)
}

fn report(story: &Story, presence: &Presence, is_tenant: bool) -> v1::StatusReport {
    let labels = [("team".into(), "shop".into())]
        .into_iter()
        .filter(|_| is_tenant)
        .collect();
    let seen = ClusterView {
        state: &story.state,
        plans: &Plans::default(),
        presence,
        now: story.now,
        now_ms: 0,
        coordinators: &[],
    };
    Census::of(
        seen,
        &Scope {
            labels,
            ..Scope::default()
        },
        &TimeZone::UTC,
        None,
    )
    .report(seen, false)
}

/// The reasons of the item's false and unknown conditions. The admin and the tenant must get the verdict that follows from them.
fn unmet(story: &Story, item: ItemId) -> Vec<Reason> {
    let (plans, row) = (Plans::default(), story.state.items().get(&item).unwrap());
    let all = ComplianceEvaluator::new(&story.state, &plans, story.now)
        .item(&story.state, item, row)
        .conditions;
    for condition in all.iter() {
        assert_eq!(
            message(&story.state, row, condition).cure.is_empty(),
            condition.is_true()
        );
    }
    let reasons = Vec::from_iter(all.unmet().map(|condition| condition.reason));
    for is_tenant in [false, true] {
        let report = report(story, &Presence::default(), is_tenant);
        assert_eq!(report.verdict.unwrap().is_safe(), reasons.is_empty(), "{reasons:?}");
        assert!(reasons.is_empty() || report.causes.iter().any(|cause| cause.state != "warning"));
    }
    reasons
}

#[test]
fn an_item_without_a_schedule_needs_a_point_of_any_age() {
    let (mut story, item) = backed_up();
    story.advance(200 * DAY);
    assert_eq!(unmet(&story, item), []);
    story.does(Command::HidePoints {
        points: story.state.points_of(item).collect(),
        by_retention: false,
    });
    assert_eq!(unmet(&story, item), [Reason::NoPoint]);
}

#[test]
fn a_tenant_learns_that_the_store_is_lost_but_not_where_it_is() {
    let (mut story, item) = backed_up();
    let finding = StoreFinding::Access(Some((Fault::Lost, "no claim in s3://secret".into())));
    story.does(Command::NoteStore {
        vault: MAIN,
        store: 0,
        finding,
    });
    assert_eq!(unmet(&story, item), [Reason::StoreLost]);
    let said = format!("{:?}", report(&story, &Presence::default(), true));
    assert!(
        said.contains("no longer has the vault") && !said.contains("://"),
        "{said}"
    );
}

#[test]
fn evidence_ages_only_while_a_scheduled_verify_waits() {
    let (mut story, item) = backed_up();
    let work = Work::Verify(VerifyJob {
        point: None,
        level: "names".into(),
    });
    story.acts(
        Actor::Cluster,
        Command::Enqueue(JobSpec::at_once(MAIN, work, story.now)),
    );
    assert_eq!(unmet(&story, item), []);
    story.advance(DAY + 60_000);
    assert_eq!(unmet(&story, item), [Reason::VerifyOverdue]);
    assert!(
        report(&story, &Presence::of_one_command(), false)
            .verdict
            .unwrap()
            .is_safe()
    );
}

#[test]
fn other_disks_need_a_point_of_their_own() {
    let (mut story, item) = backed_up();
    let mut spec = story.state.items().get(&item).unwrap().spec.clone();
    spec.disks[0].path.push_str(".new");
    story.does(Command::UpdateItem { item, version: 0, spec });
    assert_eq!(unmet(&story, item), [Reason::SourceChanged]);
    story.backs_up(item);
    assert_eq!(unmet(&story, item), []);
}

#[test]
fn a_vault_that_no_key_manager_opens_is_not_safe() {
    let (mut story, item) = backed_up();
    let secret = SlotSecret {
        id: [1; 16],
        manager: "transit:key".into(),
        wrapped: vec![1],
        pending_since: None,
    };
    story.does(Command::Keys {
        vault: MAIN,
        change: KeyChange::Import(vec![secret]),
    });
    // A new leader has not asked the key manager yet.
    assert_eq!(unmet(&story, item), []);
    story.does(Command::Keys {
        vault: MAIN,
        change: KeyChange::Lock(true),
    });
    assert_eq!(unmet(&story, item), [Reason::KeyLocked]);
}

#[test]
fn a_new_replica_is_unknown_until_it_is_in_sync() {
    let (mut story, item) = backed_up();
    let spec = StoreSpec {
        url: "s3://second/main".into(),
        region: String::new(),
        follows: true,
        replaces: None,
    };
    story.does(Command::AddStore { vault: MAIN, spec });
    assert_eq!(unmet(&story, item), [Reason::ReplicaResyncing]);
}

#[test]
fn the_locks_of_a_former_store_end_only_by_a_users_word() {
    let (mut story, item) = backed_up();
    let lock = Carried::StoreLock(
        "s3://former/main".into(),
        LockPolicy {
            period: 86_400,
            is_governance: false,
        },
    );
    story.acts(
        Actor::Cluster,
        Command::Observe(Observation::Inherited(MAIN, vec![lock])),
    );
    assert_eq!(unmet(&story, item), [Reason::LocksMissing]);
    story.does(Command::SetLock {
        vault: MAIN,
        store: 0,
        policy: None,
    });
    assert_eq!(unmet(&story, item), []);
}

#[test]
fn a_quota_warns_early_and_is_a_cause_of_its_own() {
    let (mut story, item) = backed_up();
    for _ in 0..3 {
        story.backs_up(item);
    }
    let used = story.state.vaults().get(&MAIN).unwrap().bytes_stored;
    assert!(used >= 10);
    for (quota, causes, reasons) in [
        (2 * used, 0, &[][..]),
        (used + 1, 1, &[]),
        (used, 1, &[Reason::QuotaReached]),
    ] {
        story.does(Command::Access(AccessChange::Quota(MAIN, Some(quota))));
        assert_eq!(unmet(&story, item), reasons);
        let report = report(&story, &Presence::default(), true);
        let found = report
            .causes
            .iter()
            .filter(|cause| cause.kind() == Some(CauseKind::Quota));
        assert_eq!((found.count(), report.attention.len()), (causes, causes));
    }
}
