//! What each verb sends, and what it answers with.

use serde_json::{Value, json};
use tresor_proto::v1::*;

use super::here::Here;

fn text(text: &str) -> String {
    text.to_owned()
}

/// Labels, one pair.
fn label(key: &str, value: &str) -> std::collections::BTreeMap<String, String> {
    [(text(key), text(value))].into()
}

fn item(name: &str) -> Item {
    Item {
        spec: Some(ItemSpec {
            name: text(name),
            vault: text("main"),
            policy: text("daily"),
            ..Default::default()
        }),
        ..Default::default()
    }
}

#[test]
fn an_item_is_protected_with_its_disks_host_policy_and_labels() {
    let here = Here::new();
    here.on::<ProtectItemRequest, _>(item("web-03"));
    let shown = here.json(&[
        "item",
        "protect",
        "web-03",
        "vda=kvm-7:/vm/web.qcow2",
        "kvm-7:/vm/data.img",
        "--policy",
        "daily",
        "--label",
        "tier=gold",
        "--worker-label",
        "site=a",
        "--vault",
        "main",
        "--source-format",
        "raw",
        "--allow-live",
        "--also",
    ]);
    assert_eq!(shown["item"], "web-03");
    let request = here.only::<ProtectItemRequest>();
    assert_eq!(request.idempotency_key.len(), 16);
    let disk = |name: &str, path: &str| AdminDisk {
        name: text(name),
        path: text(path),
        format: text("raw"),
    };
    let spec = ItemSpec {
        name: text("web-03"),
        vault: text("main"),
        policy: text("daily"),
        host: text("kvm-7"),
        worker_labels: label("site", "a"),
        labels: label("tier", "gold"),
        disks: vec![disk("vda", "/vm/web.qcow2"), disk("data", "/vm/data.img")],
        allow_live: true,
        allow_backing: false,
        machine: None,
    };
    assert_eq!((request.spec, request.also), (Some(spec), true));
}

#[test]
fn an_item_that_becomes_a_machine_keeps_what_nobody_mentions() {
    let here = Here::new();
    let mut known = item("web");
    known.protected = true;
    let spec = known.spec.as_mut().unwrap();
    spec.host = text("kvm-7");
    spec.labels = label("tier", "gold");
    spec.disks = vec![AdminDisk {
        name: text("web"),
        path: text("/vm/web.qcow2"),
        format: text(""),
    }];
    let machine = MachineSpec {
        name: text("web"),
        host: text("kvm-8"),
        freeze: text("suspend"),
        ..Default::default()
    };
    let expected = ItemSpec {
        host: text(""),
        machine: Some(machine.clone()),
        ..spec.clone()
    };
    here.on::<GetItemRequest, _>(known.clone());
    here.on::<ProtectItemRequest, _>(known.clone());
    here.json(&[
        "item",
        "protect",
        "web",
        "--machine",
        "kvm-8:web",
        "--freeze",
        "suspend",
    ]);
    assert_eq!(here.only::<ProtectItemRequest>().spec, Some(expected.clone()));

    let here = Here::new();
    known.spec = Some(ItemSpec {
        machine: Some(MachineSpec {
            hook: text("db"),
            ..machine.clone()
        }),
        ..expected.clone()
    });
    here.on::<GetItemRequest, _>(known.clone());
    here.on::<ProtectItemRequest, _>(known.clone());
    here.json(&["item", "protect", "web", "--machine", "kvm-9:web"]);
    let protected = here.only::<ProtectItemRequest>().spec.unwrap().machine.unwrap();
    assert_eq!(
        (
            protected.host.as_str(),
            protected.hook.as_str(),
            protected.freeze.as_str()
        ),
        ("kvm-9", "db", "suspend")
    );
    let ran = here.run(&["item", "protect", "web", "--machine", "web", "--worker", "kvm-9"]);
    assert_eq!(ran.code, 2, "{ran}");
    let ran = here.run(&["backup", "--machine", "4dea22b3-1d52-d8f3-2516-782e98ab3fa0"]);
    assert!(ran.code == 2 && ran.stderr.contains("--item NAME"), "{ran}");
}

#[test]
fn a_bare_path_is_of_this_host_if_a_worker_runs_here() {
    let here = Here::new();
    let worker = |host: &str, name: &str| Worker {
        host: text(host),
        name: text(name),
        ..Default::default()
    };
    let workers = |workers: Vec<Worker>| ListWorkersResponse {
        workers,
        ..Default::default()
    };
    here.on::<ListWorkersRequest, _>(workers(vec![worker("elsewhere", "kvm-1")]));
    here.on::<ListWorkersRequest, _>(workers(vec![worker(&tresor_worker::home::host_name(), "kvm-2")]));
    here.refuse::<GetPolicyRequest, Policy>("missing", "", "there is no policy default");
    here.on::<ProtectItemRequest, _>(item("web"));
    let ran = here.run(&["item", "protect", "web", "web.img"]);
    assert_eq!(ran.code, 2, "{ran}");
    assert!(ran.stderr.contains("--worker HOST"), "{ran}");
    here.json(&["item", "protect", "web", "web.img"]);
    let spec = here.only::<ProtectItemRequest>().spec.unwrap();
    assert_eq!(
        (spec.host.as_str(), &spec.disks[0].path),
        ("kvm-2", &here.site.text("web.img"))
    );
}

#[test]
fn an_item_that_is_there_is_changed_where_it_was_said_and_protected_again() {
    let here = Here::new();
    let mut known = item("web");
    known.protected = true;
    let spec = known.spec.as_mut().unwrap();
    spec.host = text("kvm-7");
    spec.labels = label("tier", "gold");
    here.on::<GetItemRequest, _>(known.clone());
    here.on::<UpdateItemRequest, _>(known.clone());
    here.json(&["item", "protect", "web", "--policy", "hourly", "--label", "site=a"]);
    let mut expected = known.spec.clone().unwrap();
    expected.policy = text("hourly");
    expected.labels.insert(text("site"), text("a"));
    let request = here.only::<UpdateItemRequest>();
    assert_eq!(
        (request.name.as_str(), request.vault.as_str(), request.spec),
        ("web", "main", Some(expected))
    );

    let here = Here::new();
    known.protected = false;
    here.on::<GetItemRequest, _>(known.clone());
    here.on::<ProtectItemRequest, _>(known.clone());
    here.json(&["item", "protect", "web"]);
    assert_eq!(here.only::<ProtectItemRequest>().spec, known.spec);

    let here = Here::new();
    here.refuse::<GetItemRequest, Item>("missing", "", "there is no item web");
    let ran = here.run(&["item", "protect", "web"]);
    assert!(ran.code == 2 && ran.stderr.contains("name its disks"), "{ran}");
}

#[test]
fn the_policy_that_nobody_named_is_told_in_plain_words_before_it_is_given() {
    let here = Here::new();
    here.on::<GetPolicyRequest, _>(Policy {
        words: vec![text("A backup is made every day at 02:30.")],
        ..Default::default()
    });
    here.refuse::<ProtectItemRequest, Item>("full", "", "there are too many items");
    let ran = here.run(&["item", "protect", "web", "kvm-7:/vm/web.img"]);
    assert_eq!(ran.code, 8, "{ran}");
    assert!(
        ran.stderr.contains("gets the policy default") && ran.stderr.contains("every day at 02:30"),
        "said although it was not applied in the end: {ran}"
    );
    assert_eq!(here.only::<ProtectItemRequest>().spec.unwrap().policy, "default");

    // Where there is none, none is given.
    let here = Here::new();
    here.refuse::<GetPolicyRequest, Policy>("missing", "", "there is no policy default");
    here.on::<ProtectItemRequest, _>(item("web"));
    let ran = here.run(&["item", "protect", "web", "kvm-7:/vm/web.img"]);
    assert!(ran.code == 0 && !ran.stderr.contains("gets the policy"), "{ran}");
    assert_eq!(here.only::<ProtectItemRequest>().spec.unwrap().policy, "");
}

#[test]
fn an_item_can_decline_the_default_policy() {
    let here = Here::new();
    here.on::<GetPolicyRequest, _>(Policy::default());
    here.on::<ProtectItemRequest, _>(item("web"));
    here.json(&["item", "protect", "web", "kvm-7:/vm/web.img", "--no-policy"]);
    let request = here.only::<ProtectItemRequest>();
    assert!(request.no_policy && request.spec.unwrap().policy.is_empty());
}

#[test]
fn an_item_is_renamed_with_all_else_it_has_and_unprotected_when_confirmed() {
    let here = Here::new();
    here.on::<GetItemRequest, _>(item("web"));
    here.on::<UpdateItemRequest, _>(item("shop"));
    here.on::<UnprotectItemRequest, _>(item("shop"));
    here.json(&["item", "rename", "web", "shop"]);
    let request = here.only::<UpdateItemRequest>();
    assert_eq!((request.name.as_str(), request.spec), ("web", item("shop").spec));

    let ran = here.run(&["item", "unprotect", "shop"]);
    assert_eq!(ran.code, 2, "{ran}");
    assert!(
        here.coordinator.script.asked::<UnprotectItemRequest>().is_empty(),
        "nobody confirmed it"
    );
    here.json(&["item", "unprotect", "shop", "--yes"]);
    assert_eq!(here.only::<UnprotectItemRequest>().name, "shop");
}

fn point(id: &str) -> Point {
    Point {
        id: text(id),
        item_name: text("web"),
        ..Default::default()
    }
}

#[test]
fn points_are_all_found_before_any_is_changed() {
    let here = Here::new();
    here.on::<GetPointRequest, _>(point("aa"));
    here.on::<RemovePointRequest, _>(point("aa"));
    let shown = here.json(&["point", "remove", "web", "aa"]);
    assert_eq!(shown["points"].as_array().unwrap().len(), 1);
    assert_eq!(
        here.only::<RemovePointRequest>().name,
        "aa",
        "the newest is removed once, not the one before it"
    );

    let here = Here::new();
    here.on::<GetPointRequest, _>(point("aa"));
    here.refuse::<GetPointRequest, Point>("missing", "name", "there is no point bb");
    let ran = here.run(&["point", "remove", "aa", "bb"]);
    assert_eq!(ran.code, 4, "{ran}");
    assert!(here.coordinator.script.asked::<RemovePointRequest>().is_empty());
}

#[test]
fn points_are_given_up_when_confirmed_and_nobody_is_told_how_to_undelete_them() {
    let here = Here::new();
    let removed = Point {
        hidden_at: text("2026-03-10T12:00:00Z"),
        undo_until: text("2026-03-17T12:00:00Z"),
        ..point("aa")
    };
    here.on::<GetPointRequest, _>(removed.clone());
    here.on::<RemovePointRequest, _>(removed);
    here.on::<ListPointsRequest, _>(ListPointsResponse::default());
    let ran = here.run(&["point", "remove", "aa", "--forget"]);
    assert_eq!(ran.code, 2, "{ran}");
    assert!(here.coordinator.script.asked::<RemovePointRequest>().is_empty());
    let ran = here.run(&["point", "remove", "aa", "--forget", "--yes"]);
    assert!(
        ran.stdout.contains("is given up") && !ran.stdout.contains("undelete"),
        "{ran}"
    );
    assert!(here.only::<RemovePointRequest>().forget);
}

#[test]
fn a_cycle_is_awaited_and_its_failure_has_the_exit_code_of_its_job() {
    let here = Here::new();
    let vault = |sweep: Option<Sweep>| Vault {
        id: text("ab"),
        name: text("main"),
        sweep,
        ..Default::default()
    };
    let runs = Sweep {
        step: text("alone"),
        cycle: 7,
        job: 8,
        ..Default::default()
    };
    let job = Job {
        id: 8,
        kind: text("sweep"),
        state: text("failed"),
        attempts: vec![Attempt {
            worker: text("kvm-2"),
            failure: text("a recipe is damaged"),
            kind: text("corrupt"),
            ..Default::default()
        }],
        ..Default::default()
    };
    let failed = Sweep {
        error: text("job 8 failed: a recipe is damaged"),
        ..Default::default()
    };
    here.on::<SweepVaultRequest, _>(runs.clone());
    for sweep in [None, None, Some(runs), Some(failed)] {
        here.on::<GetVaultRequest, _>(vault(sweep));
    }
    here.on::<GetJobRequest, _>(job);
    let ran = here.run(&["vault", "sweep", "main", "--now", "--yes"]);
    assert!(ran.code == 3 && ran.stderr.contains("a recipe is damaged"), "{ran}");
    let request = here.only::<SweepVaultRequest>();
    assert_eq!((request.name.as_str(), request.action.as_str()), ("ab", "now"));
}

#[test]
fn points_are_held_with_a_reason_released_and_undeleted() {
    let here = Here::new();
    here.on::<GetPointRequest, _>(point("aa"));
    here.on::<HoldPointRequest, _>(point("aa"));
    here.on::<ReleasePointRequest, _>(point("aa"));
    here.on::<UndeletePointRequest, _>(point("aa"));
    here.refuse::<GetItemRequest, Item>("missing", "", "there is no such item");
    here.json(&["point", "hold", "web@2026-03-10", "--reason", "audit"]);
    here.json(&["point", "release", "aa"]);
    here.json(&["point", "undelete", "aa"]);
    let hold = here.only::<HoldPointRequest>();
    assert_eq!((hold.name.as_str(), hold.reason.as_str()), ("aa", "audit"));
    assert_eq!(here.only::<ReleasePointRequest>().name, "aa");
    assert_eq!(here.only::<UndeletePointRequest>().name, "aa");
    assert_eq!(
        here.coordinator.script.asked::<GetPointRequest>()[0].1.name,
        "web@2026-03-10T23:59:59.999999999Z",
        "a time without a zone is this machine's"
    );
}

#[test]
fn points_are_listed_and_shown_by_the_cluster() {
    let here = Here::new();
    here.on::<ListPointsRequest, _>(ListPointsResponse {
        points: vec![point("aa")],
        ..Default::default()
    });
    here.on::<GetPointRequest, _>(point("aa"));
    let shown = here.json(&["point", "list", "web", "--all", "--vault", "two"]);
    assert_eq!(
        (&shown["points"][0]["point"], &shown["more"]),
        (&json!("aa"), &json!(false))
    );
    assert_eq!(here.json(&["point", "show", "web"])["held"], Value::Null);
    let request = here.only::<ListPointsRequest>();
    assert_eq!(
        (request.item.as_str(), request.vault.as_str(), request.hidden),
        ("web", "two", true)
    );
}

#[test]
fn nodes_are_drained_removed_and_led() {
    let here = Here::new();
    here.on::<DrainWorkerRequest, _>(Worker::default());
    here.on::<RemoveWorkerRequest, _>(Empty {});
    here.on::<RemoveCoordinatorRequest, _>(Empty {});
    here.on::<TransferLeaderRequest, _>(Empty {});
    here.on::<ListCoordinatorsRequest, _>(ListCoordinatorsResponse {
        coordinators: vec![Coordinator {
            name: text("c1"),
            ..Default::default()
        }],
    });
    here.on::<ConfirmClockRequest, _>(Empty {});
    here.json(&["worker", "drain", "kvm-7"]);
    here.json(&["worker", "undrain", "kvm-7"]);
    let drains: Vec<bool> = here
        .coordinator
        .script
        .asked::<DrainWorkerRequest>()
        .iter()
        .map(|(_, r)| r.drained)
        .collect();
    assert_eq!(drains, [true, false]);
    // With jobs and slots it is waited for.
    here.on::<DrainWorkerRequest, _>(Worker {
        name: text("kvm-7"),
        running: 1,
        slots: 300,
        ..Default::default()
    });
    here.on::<GetWorkerRequest, _>(Worker {
        name: text("kvm-7"),
        state: text("drained"),
        items: Some(4),
        ..Default::default()
    });
    here.json(&["worker", "drain", "kvm-7"]);
    let ran = here.run(&["worker", "drain", "kvm-7", "--wait"]);
    assert!(
        ran.code == 0 && ran.stderr.contains("300 slots") && ran.stdout.contains("has finished"),
        "{ran}"
    );
    assert_eq!(here.json(&["worker", "show", "kvm-7"])["items"], 4);
    assert_eq!(here.run(&["worker", "remove", "kvm-7"]).code, 2);
    here.json(&["worker", "remove", "kvm-7", "--yes"]);
    let removed = here.only::<RemoveWorkerRequest>();
    assert_eq!((removed.name.as_str(), removed.force), ("kvm-7", false));
    assert_eq!(here.run(&["coordinator", "remove", "c3"]).code, 2);
    here.json(&["coordinator", "remove", "c3", "--yes"]);
    assert_eq!(here.only::<RemoveCoordinatorRequest>().name, "c3");
    here.json(&["coordinator", "transfer", "--to", "c2"]);
    assert_eq!(here.only::<TransferLeaderRequest>().to, "c2");
    assert_eq!(
        here.json(&["coordinator", "list"])["coordinators"][0]["coordinator"],
        "c1"
    );
    let ran = here.run(&["cluster", "confirm-clock"]);
    assert!(ran.code == 2 && ran.stderr.contains("c1"), "{ran}");
    here.json(&["cluster", "confirm-clock", "--yes"]);
    assert_eq!(here.coordinator.script.asked::<ConfirmClockRequest>().len(), 1);
}

#[test]
fn the_status_of_a_cluster_has_warnings_as_that_of_a_home() {
    let here = Here::new();
    here.on::<GetStatusRequest, _>(StatusReport {
        cluster_name: text("prod"),
        items: 2,
        protected: 1,
        attention: vec![text("coordinator c2 does not answer")],
        ..Default::default()
    });
    here.on::<WhoAmIRequest, _>(WhoAmIResponse {
        name: text("alice"),
        role: text("operator"),
        cluster_name: text("prod"),
        ..Default::default()
    });
    let shown = here.json(&["status"]);
    assert_eq!(shown["warnings"], json!(["coordinator c2 does not answer"]));
    assert_eq!((&shown["items"], &shown["protected"]), (&json!(2), &json!(1)));
    let shown = here.json(&["cluster", "status"]);
    assert_eq!(
        (&shown["cluster"], &shown["me"]["role"]),
        (&json!("prod"), &json!("operator"))
    );
}

#[test]
fn why_a_thing_is_so_and_who_did_it() {
    let here = Here::new();
    here.on::<ExplainRequest, _>(ExplainResponse {
        what: text("job 812 waits"),
        because: vec![text("No worker reaches kvm-7.")],
        ..Default::default()
    });
    here.on::<ListAuditRequest, _>(ListAuditResponse {
        entries: vec![AuditEntry {
            seq: 7,
            actor: text("alice"),
            hash: vec![0xab].into(),
            ..Default::default()
        }],
        ..Default::default()
    });
    let verified = |whole| VerifyAuditResponse {
        whole,
        ..Default::default()
    };
    here.on::<VerifyAuditRequest, _>(verified(true));
    here.on::<VerifyAuditRequest, _>(verified(false));
    assert_eq!(
        here.json(&["explain", "job", "812"])["because"][0],
        "No worker reaches kvm-7."
    );
    let request = here.only::<ExplainRequest>();
    assert_eq!((request.kind.as_str(), request.name.as_str()), ("job", "812"));
    let shown = here.json(&["audit", "list", "alice"]);
    assert_eq!(
        (&shown["entries"][0]["seq"], &shown["entries"][0]["hash"]),
        (&json!(7), &json!("ab"))
    );
    assert_eq!(here.only::<ListAuditRequest>().contains, "alice");
    assert_eq!(here.json(&["audit", "verify"])["whole"], true);
    assert_eq!(here.run(&["audit", "verify"]).code, 3, "a broken trail is damage");
}

#[test]
fn what_a_worker_has_to_reach_is_listed_with_stores_where_the_settings_say() {
    let here = Here::new();
    let table = "[stores.\"s3://backup\"]\nendpoint = \"https://minio.x.org:9000\"\n";
    here.site.file("home/config.toml", table);
    here.on::<ListCoordinatorsRequest, _>(ListCoordinatorsResponse {
        coordinators: vec![Coordinator {
            name: text("c1"),
            address: text("c1.x.org:7420"),
            ..Default::default()
        }],
    });
    let worker = |name: &str, stores: &[&str]| Worker {
        name: text(name),
        serves: format!("{name}.x.org:7422"),
        stores: stores.iter().map(|url| text(url)).collect(),
        ..Default::default()
    };
    here.on::<ListWorkersRequest, _>(ListWorkersResponse {
        workers: vec![worker("kvm-7", &["s3://backup"]), worker("kvm-8", &[])],
        ..Default::default()
    });
    let vault = |name: &str, url: &str| Vault {
        name: text(name),
        url: text(url),
        ..Default::default()
    };
    here.on::<ListVaultsRequest, _>(ListVaultsResponse {
        vaults: vec![
            vault("main", "s3://backup/main"),
            vault("far", "s3://far"),
            vault("near", "file:///srv/near"),
        ],
        ..Default::default()
    });
    let main = json!({"vault": "main", "url": "s3://backup/main", "address": "minio.x.org:9000"});
    let far = json!({"vault": "far", "url": "s3://far", "address": "*.amazonaws.com:443"});
    let all = here.json(&["worker", "endpoints"]);
    assert_eq!(all["coordinators"], json!([{"name": "c1", "address": "c1.x.org:7420"}]));
    assert_eq!(all["workers"].as_array().unwrap().len(), 2);
    assert_eq!(all["stores"], json!([main, far]));
    let of_one = here.json(&["worker", "endpoints", "kvm-7"]);
    assert_eq!(
        of_one["workers"],
        json!([{"name": "kvm-8", "address": "kvm-8.x.org:7422"}])
    );
    assert_eq!(of_one["stores"], json!([main]));
    assert_eq!(here.run(&["worker", "endpoints", "kvm-9"]).code, 2);
}
