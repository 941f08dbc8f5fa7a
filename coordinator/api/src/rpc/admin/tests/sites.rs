use tresor_coordinator_state::command::{Command, ItemSpec, MachineSpec, StoreSpec, VmLocator};
use tresor_coordinator_state::testing::item_spec;
use tresor_vocabulary::ids::{ItemId, MachineId};

use super::*;
use crate::rpc::permissions;

const PLAN: &str = r#"name = "shop"
vault = "main"
sites = ["a", "b"]
every = "5m"

[[step]]
start = ["db-*"]
"#;

/// A cluster whose vault has the VM `db-1`, and a store at site `b`.
fn primary() -> Cluster {
    let mut cluster = Cluster::start();
    cluster.node.does(Command::AddStore {
        vault: MAIN,
        spec: StoreSpec {
            url: String::from("s3://b/main"),
            region: String::from("b"),
            follows: true,
            replaces: None,
        },
    });
    cluster.node.does(Command::ProtectMachine {
        item: ItemId([1; 16]),
        spec: ItemSpec {
            disks: Vec::new(),
            ..item_spec("db-1", MAIN, None)
        },
        machine: MachineSpec::new(VmLocator::Libvirt(MachineId([1; 16]))),
        also: false,
    });
    cluster
}

fn applies(number: u8, toml: &str) -> v1::ApplyRecoveryPlanRequest {
    v1::ApplyRecoveryPlanRequest {
        idempotency_key: key(number),
        toml: toml.to_owned(),
        ..Default::default()
    }
}

async fn plan(cluster: &Cluster) -> Result<v1::RecoveryPlan, Status> {
    let name = String::from("shop");
    call!(cluster, get_recovery_plan, v1::GetRecoveryPlanRequest { name })
}

#[tokio::test]
async fn a_dry_run_explains_a_plan_and_only_a_changed_plan_gets_a_new_version() {
    let cluster = primary();
    let dry = v1::ApplyRecoveryPlanRequest {
        dry_run: true,
        ..applies(1, PLAN)
    };
    let changes = call!(cluster, apply_recovery_plan, dry).unwrap().changes.join("\n");
    assert!(changes.contains("autostart: db-1"), "{changes}");
    refused(plan(&cluster).await, "missing");

    let faster = PLAN.replace("5m", "1m");
    for (number, toml, version, is_changed) in [(2, PLAN, 1, true), (3, PLAN, 1, false), (4, faster.as_str(), 2, true)]
    {
        let applied = call!(cluster, apply_recovery_plan, applies(number, toml)).unwrap();
        assert_eq!((applied.version, !applied.changes.is_empty()), (version, is_changed));
    }
    let shown = plan(&cluster).await.unwrap();
    assert_eq!((&*shown.site, &*shown.role, shown.every_ms), ("a", "primary", 60_000));
    assert_eq!(Vec::from_iter(shown.files.into_values()), [PLAN, faster.as_str()]);
}

#[tokio::test]
async fn a_bad_plan_names_its_line_and_changes_nothing() {
    let cluster = primary();
    call!(cluster, apply_recovery_plan, applies(1, PLAN)).unwrap();
    let (before, entries) = (plan(&cluster).await.unwrap(), cluster.node.entries().len());
    for (good, bad, line) in [
        ("shop", "other", "line 2"),
        (r#""a", "b""#, r#""b", "a""#, "line 3"),
        ("5m", "5s", "line 4"),
        ("db-*", "web-*", "line 7"),
    ] {
        let request = applies(2, &PLAN.replace(good, bad));
        refused_for(call!(cluster, apply_recovery_plan, request), line);
    }
    assert_eq!(cluster.node.entries().len(), entries);
    assert_eq!(plan(&cluster).await.unwrap(), before);
}

#[tokio::test]
async fn a_store_says_when_its_first_copy_starts() {
    let mut cluster = Cluster::start();
    let spec = StoreSpec {
        url: String::from("s3://b/main"),
        region: String::from("b"),
        follows: true,
        replaces: None,
    };
    let at = tresor_coordinator_state::entry::Time(4_102_444_800_000);
    cluster.node.does(Command::AddStoreAt { vault: MAIN, spec, at });
    let name = String::from("main");
    let store = &call!(cluster, get_vault, v1::GetVaultRequest { name }).unwrap().stores[1];
    assert!(store.why.starts_with("the copy starts at 2100-01-01"), "{store:?}");
}

#[tokio::test]
async fn a_plan_is_refused_while_an_older_worker_runs() {
    let cluster = primary();
    cluster.presence.lock().unwrap().without_checks.insert(cluster.worker);
    let status = refused(call!(cluster, apply_recovery_plan, applies(1, PLAN)), "fenced");
    assert!(status.message().contains("w1 runs an older version"), "{status:?}");
    refused(plan(&cluster).await, "missing");
}

#[test]
fn an_operator_may_check_drill_and_continue_and_all_other_changes_need_an_administrator() {
    let roles = ["admin", "operator", "restorer", "auditor", "read-only"];
    let (admin, operator, all) = (&roles[..1], &roles[..2], &roles[..]);
    for (method, expected) in [
        ("GetRecoveryPlan", all),
        ("ListRecoveryPlans", all),
        ("PreviewFailover", all),
        ("ForgetRecoveryPart", admin),
        ("CheckRecoveryPlan", operator),
        ("DrillRecoveryPlan", operator),
        ("ContinueRecoveryRun", operator),
        ("AddStandby", admin),
        ("ExportVaultKey", admin),
        ("ApplyRecoveryPlan", admin),
        ("RemoveRecoveryPlan", admin),
        ("ReleaseRecoveryPlan", admin),
        ("StartFailover", admin),
        ("CancelRecoveryRun", admin),
        ("CommitFailover", admin),
        ("AdoptReplica", admin),
    ] {
        let (_, access) = permissions::row(&format!("/tresor.v1.Admin/{method}")).unwrap();
        let allowed = Vec::from_iter(roles.into_iter().filter(|role| access.is_given_to(role)));
        assert_eq!(allowed, expected, "{method}");
    }
}
