//! Machines that run: found by their names, protected by people and by rules.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use tresor_coordinator_leader::inventory::{PowerState, ReportedVm, SETTLED_MS};
use tresor_coordinator_state::command::{Command, PolicySpec, Work};
use tresor_coordinator_state::entry::LOG_VERSION;
use tresor_coordinator_state::work::MachineRestoreJob;
use tresor_coordinator_view::policy::built_in;
use tresor_vocabulary::ids::{JobId, MachineId, PolicyId};

const WEB: MachineId = MachineId([0x51; 16]);
const DB: MachineId = MachineId([0x52; 16]);

impl Cluster {
    /// Has a worker see these machines, and no others.
    pub(super) fn sees(&self, worker: WorkerId, machines: &[(MachineId, &str)]) {
        let seen = |name: &str| ReportedVm {
            name: name.to_owned(),
            doing: PowerState::Running,
            bytes: 1 << 30,
            disks: 2,
            metadata: BTreeMap::new(),
            marked_by: BTreeSet::new(),
            missing_secret: None,
            copy: PowerState::Running.into(),
            restored_from: None,
            disk_names: Vec::new(),
        };
        let machines = machines.iter().map(|(machine, name)| (*machine, seen(name)));
        let machines = machines.collect();
        self.node.read(|state| {
            let mut presence = self.presence.lock().unwrap();
            presence.note_machines(state, worker, machines);
        });
    }

    /// Name, standing and rule of each machine that is listed.
    async fn lists(&self, standing: &str) -> Vec<[String; 3]> {
        let request = v1::ListMachinesRequest {
            standing: standing.to_owned(),
            ..v1::ListMachinesRequest::default()
        };
        let listed = call!(self, list_machines, request).unwrap().machines;
        let listed = listed
            .into_iter()
            .map(|machine| [machine.name, machine.standing, machine.rule]);
        listed.collect()
    }
}

pub(super) fn on(host: &str, name: &str) -> v1::MachineSpec {
    v1::MachineSpec {
        name: name.to_owned(),
        host: host.to_owned(),
        ..v1::MachineSpec::default()
    }
}

fn by_uuid(machine: MachineId) -> v1::MachineSpec {
    v1::MachineSpec {
        uuid: machine.to_string(),
        ..v1::MachineSpec::default()
    }
}

pub(super) fn protect(number: u8, item: &str, machine: v1::MachineSpec) -> v1::ProtectItemRequest {
    v1::ProtectItemRequest {
        idempotency_key: key(number),
        spec: Some(v1::ItemSpec {
            name: item.to_owned(),
            machine: Some(machine),
            ..v1::ItemSpec::default()
        }),
        ..v1::ProtectItemRequest::default()
    }
}

fn add_rule(number: u8, name: &str) -> v1::AddRuleRequest {
    v1::AddRuleRequest {
        idempotency_key: key(number),
        rule: Some(v1::Rule {
            name: name.to_owned(),
            pattern: String::from("web-*"),
            policy: String::from("gold"),
            ..v1::Rule::default()
        }),
    }
}

#[tokio::test]
async fn a_machine_is_found_by_its_name_and_where_two_have_it_by_its_host() {
    let mut cluster = Cluster::start();
    let other = cluster.node.adds_worker("w2");
    cluster.sees(cluster.worker, &[(WEB, "web")]);
    cluster.sees(other, &[(DB, "web")]);
    refused(
        call!(cluster, protect_item, protect(1, "web", on("", "mail"))),
        "missing",
    );
    let two = refused(
        call!(cluster, protect_item, protect(1, "web", on("", "web"))),
        "invalid",
    );
    assert!(
        two.message().contains("on w1") && two.message().contains("on w2"),
        "{two}"
    );
    let made = call!(cluster, protect_item, protect(1, "web", on("w1", "web"))).unwrap();
    assert_eq!(made.machine_at, "w1");
    let kept = made.spec.clone().unwrap().machine.unwrap();
    assert_eq!(kept.uuid, WEB.to_string());
    assert_eq!((kept.freeze.as_str(), kept.read_all_every), ("agent", 30));
    let again = call!(cluster, protect_item, protect(1, "web", on("w1", "web"))).unwrap();
    assert_eq!(again, made);
    let taken = refused(
        call!(cluster, protect_item, protect(2, "web", on("w2", "web"))),
        "fenced",
    );
    assert_eq!(taken.message(), "item web exists already in vault main");
}

#[tokio::test]
async fn an_item_of_files_becomes_a_machine_and_old_programs_leave_it_one() {
    let mut cluster = Cluster::start();
    let web = cluster.node.protects("web", MAIN, None);
    let point = cluster.node.makes_point(web, MAIN, cluster.worker);
    let made = call!(cluster, protect_item, protect(1, "web", by_uuid(WEB))).unwrap();
    assert_eq!((made.id, made.newest_point), (web.to_string(), point.to_string()));
    let kept = made.spec.unwrap();
    assert_eq!(
        kept.disks[0].path, "/srv/web.qcow2",
        "by its path the disk finds itself in earlier points"
    );
    let update = |number, machine| v1::UpdateItemRequest {
        idempotency_key: key(number),
        name: String::from("web"),
        spec: Some(v1::ItemSpec {
            machine,
            ..kept.clone()
        }),
        ..v1::UpdateItemRequest::default()
    };
    let machine = |item: v1::Item| item.spec.unwrap().machine.unwrap();
    let by_old = call!(cluster, update_item, update(2, None)).unwrap();
    assert_eq!(Some(machine(by_old)), kept.machine);
    let suspended = v1::MachineSpec {
        freeze: String::from("suspend"),
        ..by_uuid(WEB)
    };
    for _ in 0..2 {
        let changed = call!(cluster, update_item, update(3, Some(suspended.clone()))).unwrap();
        assert_eq!(machine(changed).freeze, "suspend");
    }
}

#[tokio::test]
async fn what_is_wrong_with_a_machine_is_named() {
    let cluster = Cluster::start();
    let with = |number, change: &dyn Fn(&mut v1::MachineSpec)| {
        let mut machine = by_uuid(WEB);
        machine.hook = String::from("database");
        change(&mut machine);
        protect(number, "web", machine)
    };
    let text = String::from;
    refused_for(
        call!(cluster, protect_item, with(1, &|m| m.uuid = text("web"))),
        "spec.machine.uuid",
    );
    refused_for(
        call!(cluster, protect_item, with(1, &|m| m.uuid = text(""))),
        "spec.machine",
    );
    refused_for(
        call!(cluster, protect_item, with(1, &|m| m.freeze = text("hard"))),
        "spec.machine.freeze",
    );
    refused_for(
        call!(cluster, protect_item, with(1, &|m| m.qmp = text("qmp.sock"))),
        "spec.machine.qmp",
    );
    refused_for(
        call!(cluster, protect_item, with(2, &|m| m.hook = text("../sh"))),
        "machine.hook",
    );
    refused_for(
        call!(cluster, protect_item, with(3, &|m| m.hook_limit = text("1h"))),
        "machine.hook_limit",
    );
    refused_for(
        call!(cluster, protect_item, with(4, &|m| m.mounts = vec![text("")])),
        "machine.mounts",
    );
}

#[tokio::test]
async fn machines_are_listed_with_how_they_stand_and_the_rule_that_protects_them() {
    let mut cluster = Cluster::start();
    cluster.node.does(Command::CreatePolicy {
        policy: PolicyId([1; 16]),
        spec: PolicySpec {
            name: String::from("gold"),
            ..built_in("UTC")
        },
    });
    let rule = call!(cluster, add_rule, add_rule(1, "front")).unwrap();
    assert_eq!((rule.vault.as_str(), rule.policy.as_str()), ("main", "gold"));
    assert_eq!(call!(cluster, add_rule, add_rule(1, "front")).unwrap(), rule);
    refused(call!(cluster, add_rule, add_rule(2, "front")), "fenced");

    cluster.sees(cluster.worker, &[(WEB, "web-1"), (DB, "db")]);
    assert_eq!(cluster.lists("").await, [["db", "new", ""], ["web-1", "new", "front"]]);
    call!(cluster, protect_item, protect(3, "db", on("", "db"))).unwrap();
    call!(cluster, protect_item, protect(4, "www", on("", "web-1"))).unwrap();
    let unprotect = v1::UnprotectItemRequest {
        idempotency_key: key(5),
        name: String::from("www"),
        ..v1::UnprotectItemRequest::default()
    };
    call!(cluster, unprotect_item, unprotect).unwrap();
    assert_eq!(
        cluster.lists("").await,
        [["db", "protected", ""], ["web-1", "unprotected", ""]]
    );

    cluster.sees(cluster.worker, &[(WEB, "web-1")]);
    assert!(
        cluster.lists("gone").await.is_empty(),
        "another worker may still tell of it"
    );
    cluster.node.advance(i64::try_from(SETTLED_MS).unwrap());
    assert_eq!(cluster.lists("gone").await, [["db", "gone", ""]]);
    let wrong = v1::ListMachinesRequest {
        standing: String::from("lost"),
        ..v1::ListMachinesRequest::default()
    };
    refused_for(call!(cluster, list_machines, wrong), "standing");

    let remove = |number| v1::RemoveRuleRequest {
        idempotency_key: key(number),
        name: String::from("front"),
    };
    call!(cluster, remove_rule, remove(6)).unwrap();
    refused(call!(cluster, remove_rule, remove(7)), "missing");
    let left = call!(cluster, list_rules, v1::ListRulesRequest {}).unwrap();
    assert!(left.rules.is_empty());
}

#[tokio::test]
async fn whoever_unprotects_the_files_of_a_machine_wants_no_rule_to_protect_the_machine() {
    let mut cluster = Cluster::start();
    // Rules are nothing new to this cluster.
    for to in 1..=LOG_VERSION {
        cluster.node.does(Command::RaiseVersion { to });
    }
    cluster.node.protects("web", MAIN, None);
    cluster.sees(cluster.worker, &[(WEB, "web"), (DB, "db")]);
    assert_eq!(cluster.lists("").await, [["db", "new", ""], ["web", "protected", ""]]);
    let unprotect = v1::UnprotectItemRequest {
        idempotency_key: key(1),
        name: String::from("web"),
        ..v1::UnprotectItemRequest::default()
    };
    for _ in 0..2 {
        call!(cluster, unprotect_item, unprotect.clone()).unwrap();
    }
    assert_eq!(
        cluster.lists("").await,
        [["db", "new", ""], ["web", "unprotected", ""]],
        "the item had no points, and is forgotten"
    );
}

#[tokio::test]
async fn a_policy_holds_its_machines_together_until_somebody_says_otherwise() {
    let cluster = Cluster::start();
    let spec = |together: &str| v1::PolicySpec {
        name: String::from("gold"),
        schedule: String::from("daily 02:00"),
        retention: String::from("last 3"),
        together: together.to_owned(),
        ..v1::PolicySpec::default()
    };
    let create = |together| v1::CreatePolicyRequest {
        idempotency_key: key(1),
        spec: Some(spec(together)),
    };
    refused_for(call!(cluster, create_policy, create("hard")), "spec.together");
    let made = call!(cluster, create_policy, create("freeze")).unwrap();
    assert_eq!(made.spec.unwrap().together, "freeze");
    assert!(
        made.words.iter().any(|words| words.contains("one moment")),
        "{:?}",
        made.words
    );
    // Programs of earlier versions say nothing of it.
    for (number, asked, kept) in [
        (2, "", "freeze"),
        (3, "suspend", "suspend"),
        (4, "none", ""),
        (5, "", ""),
    ] {
        let update = v1::UpdatePolicyRequest {
            update_mask: Vec::new(),
            idempotency_key: key(number),
            name: String::from("gold"),
            version: 0,
            spec: Some(spec(asked)),
        };
        let changed = call!(cluster, update_policy, update).unwrap();
        assert_eq!(changed.spec.unwrap().together, kept, "{asked}");
    }
}

#[tokio::test]
async fn a_restore_makes_a_machine_of_all_disks_of_a_point() {
    let mut cluster = Cluster::start();
    let web = cluster.node.protects("web", MAIN, None);
    cluster.node.makes_point(web, MAIN, cluster.worker);
    let restore = |number, disk: &str| v1::StartRestoreRequest {
        idempotency_key: key(number),
        point: String::from("web"),
        disk: disk.to_owned(),
        host: String::from("w1"),
        path: String::from("/srv/restored"),
        machine: Some(v1::MachineTarget {
            name: String::from("web-again"),
            start: true,
            ..v1::MachineTarget::default()
        }),
        ..v1::StartRestoreRequest::default()
    };
    refused_for(call!(cluster, start_restore, restore(1, "vda")), "disk");
    let job = call!(cluster, start_restore, restore(2, "")).unwrap();
    assert_eq!(
        (job.kind.as_str(), job.target.as_str()),
        ("restore", "w1:/srv/restored")
    );
    let work = cluster
        .node
        .read(|state| state.jobs().get(&JobId(job.id)).unwrap().spec.work.clone());
    let Work::RestoreMachine(MachineRestoreJob { machine, .. }) = work else {
        panic!("{work:?}");
    };
    assert_eq!(
        (machine.name.as_str(), machine.start, machine.same_identity),
        ("web-again", true, false)
    );
}

#[tokio::test]
async fn pruning_keeps_a_vm_whose_own_name_a_rule_matches() {
    let cluster = Cluster::start();
    cluster.sees(cluster.worker, &[(WEB, "web-prod"), (DB, "db-test")]);
    call!(cluster, protect_item, protect(1, "renamed", by_uuid(WEB))).unwrap();
    call!(cluster, protect_item, protect(2, "db-prod", by_uuid(DB))).unwrap();
    let request = v1::PreviewConfigRequest {
        toml: "[[policy]]\nname = 'gold'\n[[rule]]\nname = 'prod'\npattern = '*-prod'\npolicy = 'gold'".into(),
        prune: true,
        ..Default::default()
    };
    let changes = call!(cluster, preview_config, request).unwrap().changes;
    let items = changes.iter().filter(|change| change.kind == "item");
    assert_eq!(
        Vec::from_iter(items.map(|change| &*change.name)),
        ["db-prod in vault main"]
    );
}

#[tokio::test]
async fn a_restorer_does_not_replace_the_vm_of_an_unprotected_item() {
    let mut cluster = Cluster::start();
    cluster.sees(cluster.worker, &[(WEB, "web")]);
    let item = call!(cluster, protect_item, protect(1, "web", by_uuid(WEB)))
        .unwrap()
        .id
        .parse()
        .unwrap();
    cluster.node.makes_point(item, MAIN, cluster.worker);
    let mut restorer = alice();
    restorer.scope.own_disks_only = true;
    let mut request = v1::StartRestoreRequest {
        point: "web".into(),
        overwrite: true,
        machine: Some(v1::MachineTarget {
            name: "web".into(),
            same_identity: true,
            ..Default::default()
        }),
        ..Default::default()
    };
    cluster.service.services.settle(&restorer, &mut request).await.unwrap();
    cluster.node.does(Command::Unprotect { item });
    let refused = cluster
        .service
        .services
        .settle(&restorer, &mut request)
        .await
        .unwrap_err();
    assert!(refused.to_string().contains("own disks"), "{refused}");
}
