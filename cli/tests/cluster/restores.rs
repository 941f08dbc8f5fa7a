//! Restores of a cluster are planned, and go to several places at once.

use serde_json::json;
use tresor_proto::v1::*;

use super::here::Here;

fn text(text: &str) -> String {
    text.to_owned()
}

fn point(item: &str) -> Point {
    Point {
        id: text(item),
        item_name: text(item),
        time: text("2026-03-10T12:00:00Z"),
        ..Default::default()
    }
}

fn begun(id: u64) -> Job {
    Job {
        id,
        kind: text("restore"),
        vault: text("main"),
        state: text("done"),
        ..Default::default()
    }
}

#[test]
fn a_worker_says_what_a_restore_would_do() {
    let here = Here::new();
    here.on::<GetPointRequest, _>(point("web"));
    here.on::<StartRestoreRequest, _>(RestorePlan {
        disks: vec![DiskPlan {
            name: text("vda"),
            path: text("/vm/web.raw"),
            exists: true,
            way: text("in place"),
            ..Default::default()
        }],
        seconds: 90,
        refused: text("a machine uses it"),
        ..Default::default()
    });
    let args = ["restore", "web", "--to", "kvm-7:/vm/web.raw", "--in-place", "--dry-run"];
    let planned = here.json(&args);
    assert_eq!(
        (&planned["dry_run"], &planned["seconds"], &planned["refused"]),
        (&json!(true), &json!(90), &json!("a machine uses it"))
    );
    let shown = here.run(&args).stdout;
    assert!(
        shown.contains("cannot boot until it is complete") && shown.contains("1 min 30 s"),
        "{shown}"
    );
    let asked = here.coordinator.script.asked::<StartRestoreRequest>();
    assert!(
        asked
            .iter()
            .all(|(_, request)| request.in_place && request.host == "kvm-7")
    );
}

#[test]
fn each_of_several_items_gets_a_folder_and_one_that_cannot_be_restored_stops_no_other() {
    let here = Here::new();
    for item in ["web", "db", "mail"] {
        here.on::<GetPointRequest, _>(point(item));
    }
    here.on::<StartRestoreRequest, _>(begun(1));
    here.refuse::<StartRestoreRequest, Job>("invalid", "path", "something is there");
    here.on::<StartRestoreRequest, _>(begun(3));
    here.refuse::<GetItemRequest, Item>("missing", "", "there is no such item");
    let ran = here.run(&["restore", "web", "db", "mail", "--to", "kvm-7:/back", "--json"]);
    assert_eq!(ran.code, 1, "{ran}");
    let shown = ran.value();
    assert_eq!(shown["jobs"].as_array().unwrap().len(), 2);
    assert_eq!(shown["refused"][0]["item"], "db");
    let asked = here.coordinator.script.asked::<StartRestoreRequest>();
    let paths: Vec<&str> = asked.iter().map(|(_, request)| request.path.as_str()).collect();
    assert_eq!(paths, ["/back/web/", "/back/db/", "/back/mail/"]);
}

#[test]
fn several_restores_are_planned_together() {
    let here = Here::new();
    // Each is asked for by its name, and then for its plan.
    for item in ["web", "db", "web", "db"] {
        here.on::<GetPointRequest, _>(point(item));
    }
    let plan = |bytes_needed: u64| RestorePlan {
        disks: vec![DiskPlan {
            name: text("vda"),
            way: text("new"),
            bytes_needed,
            bytes_free: Some(100 << 30),
            ..Default::default()
        }],
        ..Default::default()
    };
    here.on::<StartRestoreRequest, _>(plan(60 << 30));
    here.on::<StartRestoreRequest, _>(plan(50 << 30));
    let planned = here.json(&["restore", "web", "db", "--to", "kvm-7:/back", "--dry-run"]);
    let items: Vec<_> = planned["plans"]
        .as_array()
        .unwrap()
        .iter()
        .map(|plan| &plan["item"])
        .collect();
    assert_eq!(items, ["web", "db"]);
    let warning = planned["warning"].as_str().unwrap();
    assert!(warning.contains("110.0 GiB together"), "{planned}");
}

/// An item of a vault with a point. Its machine is at a host, if a worker sees it.
fn item(name: &str, vault: &str, machine_at: &str) -> Item {
    Item {
        id: format!("{vault}-{name}"),
        spec: Some(ItemSpec {
            name: text(name),
            vault: text(vault),
            machine: Some(MachineSpec {
                uuid: text(name),
                ..Default::default()
            }),
            ..Default::default()
        }),
        newest_point: text("newest"),
        machine_at: text(machine_at),
        ..Default::default()
    }
}

fn list(items: Vec<Item>) -> ListItemsResponse {
    ListItemsResponse {
        items,
        ..Default::default()
    }
}

/// The points of an item, the newest first. Some are damaged.
fn points(points: &[(&str, &str, bool)]) -> ListPointsResponse {
    let point = |(id, time, harmed): &(&str, &str, bool)| Point {
        id: text(id),
        time: text(time),
        harmed: *harmed,
        ..Default::default()
    };
    ListPointsResponse {
        points: points.iter().map(point).collect(),
        ..Default::default()
    }
}

/// The points that were restored.
fn restored(here: &Here) -> Vec<String> {
    let asked = here.coordinator.script.asked::<StartRestoreRequest>();
    asked.into_iter().map(|(_, request)| request.point).collect()
}

const EARLY: &str = "2026-03-09T12:00:00Z";
const LATE: &str = "2026-03-10T12:00:00Z";
const ALL_OF: [&str; 5] = ["restore", "--all-of", "kvm-1", "--machine", "kvm-7"];

#[test]
fn all_items_of_a_host_come_back_also_those_whose_host_only_an_old_backup_tells() {
    let here = Here::new();
    let of_host = Item {
        spec: Some(ItemSpec {
            name: text("files"),
            host: text("kvm-1"),
            ..Default::default()
        }),
        ..item("files", "main", "")
    };
    let noted = |host: &str| Item {
        last_host: text(host),
        ..item("forgotten", "main", "")
    };
    let moved = Item {
        id: text("moved"),
        ..noted("kvm-1")
    };
    let never = Item {
        newest_point: String::new(),
        ..item("never", "main", "kvm-1")
    };
    here.on::<ListItemsRequest, _>(list(vec![
        of_host,
        item("seen", "main", "kvm-1"),
        item("lost", "main", ""),
        noted("kvm-1"),
        moved,
        item("elsewhere", "main", "kvm-2"),
        never,
    ]));
    here.on::<ListWorkersRequest, _>(ListWorkersResponse::default());
    let backup = |item: &str, worker: &str| Job {
        kind: text("backup"),
        item_id: text(item),
        attempts: vec![Attempt {
            worker: text(worker),
            ..Default::default()
        }],
        ..begun(7)
    };
    here.on::<ListJobsRequest, _>(ListJobsResponse {
        jobs: vec![backup("moved", "kvm-2"), backup("main-lost", "kvm-1")],
        ..Default::default()
    });
    for id in ["p1", "p2", "p3", "p4"] {
        here.on::<ListPointsRequest, _>(points(&[(id, LATE, false)]));
    }
    here.on::<StartRestoreRequest, _>(begun(8));
    let shown = here.json(&ALL_OF);
    assert_eq!((&shown["unknown"], &shown["passed_over"]), (&json!([]), &json!([])));
    let asked = here.coordinator.script.asked::<StartRestoreRequest>();
    let asked: Vec<_> = asked
        .into_iter()
        .map(|(_, request)| (request.point, request.host, request.path, request.machine.unwrap().name))
        .collect();
    let expected = ["files", "seen", "lost", "forgotten"]
        .into_iter()
        .zip(["p1", "p2", "p3", "p4"]);
    let expected: Vec<_> = expected
        .map(|(name, point)| {
            let path = format!("/var/lib/libvirt/images/{name}/");
            (text(point), text("kvm-7"), path, text(name))
        })
        .collect();
    assert_eq!(asked, expected);
}

#[test]
fn whoever_restores_a_host_hears_which_items_may_have_been_there() {
    let here = Here::new();
    here.on::<ListItemsRequest, _>(list(vec![item("web", "main", "kvm-1"), item("adopted", "main", "")]));
    here.on::<ListWorkersRequest, _>(ListWorkersResponse::default());
    here.on::<ListJobsRequest, _>(ListJobsResponse::default());
    here.on::<ListPointsRequest, _>(points(&[("p1", LATE, false)]));
    here.on::<StartRestoreRequest, _>(begun(8));
    assert_eq!(here.json(&ALL_OF)["unknown"], json!(["adopted"]));
    let ran = here.run(&ALL_OF);
    assert!(
        ran.stderr
            .contains("nobody knows on which host these items were: adopted"),
        "{ran}"
    );
    let nothing = here.run(&["restore", "--all-of", "kvm-9", "--machine", "kvm-7"]);
    assert!(nothing.code != 0 && nothing.stderr.contains("adopted"), "{nothing}");
}

#[test]
fn a_damaged_point_is_passed_over_and_said_so() {
    let here = Here::new();
    let items = ["web", "db"].map(|name| item(name, "main", "kvm-1"));
    here.on::<ListItemsRequest, _>(list(items.into()));
    here.on::<ListWorkersRequest, _>(ListWorkersResponse::default());
    here.on::<ListPointsRequest, _>(points(&[("p2", LATE, true), ("p1", EARLY, false)]));
    here.on::<ListPointsRequest, _>(points(&[("p3", LATE, true)]));
    here.on::<StartRestoreRequest, _>(begun(8));
    let ran = here.run(&[&ALL_OF[..], &["--json"]].concat());
    assert_eq!(ran.code, 1, "one item cannot be restored: {ran}");
    let shown = ran.value();
    assert_eq!(restored(&here), ["p1"]);
    let damaged = |item: &str, point: &str| json!({ "item": item, "vault": "main", "point": point, "time": LATE, "why": "damaged" });
    assert_eq!(shown["passed_over"], json!([damaged("web", "p2"), damaged("db", "p3")]));
    assert_eq!(shown["refused"][0]["item"], "db");
    assert!(ran.stderr.contains("newer points are damaged"), "{ran}");
}

#[test]
fn a_machine_whose_points_are_damaged_in_one_vault_comes_back_from_another() {
    let here = Here::new();
    let items = ["archive", "main"].map(|vault| item("web", vault, "kvm-1"));
    here.on::<ListItemsRequest, _>(list(items.into()));
    here.on::<ListWorkersRequest, _>(ListWorkersResponse::default());
    here.on::<ListPointsRequest, _>(points(&[("spoiled", LATE, true)]));
    here.on::<ListPointsRequest, _>(points(&[("whole", EARLY, false)]));
    here.on::<StartRestoreRequest, _>(begun(8));
    let shown = here.json(&ALL_OF);
    assert_eq!(restored(&here), ["whole"]);
    assert_eq!(
        (&shown["refused"], &shown["passed_over"][0]["point"]),
        (&json!([]), &json!("spoiled"))
    );
}

#[test]
fn a_machine_in_two_vaults_comes_back_once_or_from_the_vault_that_is_named() {
    let here = Here::new();
    let items = ["archive", "main"].map(|vault| item("web", vault, "kvm-1"));
    here.on::<ListItemsRequest, _>(list(items.into()));
    here.on::<ListWorkersRequest, _>(ListWorkersResponse::default());
    here.on::<ListPointsRequest, _>(points(&[("old", EARLY, false)]));
    here.on::<ListPointsRequest, _>(points(&[("new", LATE, false)]));
    here.on::<StartRestoreRequest, _>(begun(8));
    let shown = here.json(&ALL_OF);
    assert_eq!(restored(&here), ["new"]);
    let passed_over = &shown["passed_over"][0];
    assert_eq!(
        (&passed_over["point"], &passed_over["why"]),
        (&json!("old"), &json!("older_than_in_another_vault"))
    );
    here.json(&[&["--vault", "archive"], &ALL_OF[..]].concat());
    let asked = here.coordinator.script.asked::<ListItemsRequest>();
    let vaults: Vec<&str> = asked.iter().map(|(_, request)| request.vault.as_str()).collect();
    assert_eq!(vaults, ["", "archive"]);
}

#[test]
fn several_instant_restores_end_when_their_vms_have_crashed() {
    let here = Here::new();
    for (id, item) in [(1, "web"), (2, "db")] {
        here.on::<GetPointRequest, _>(point(item));
        here.on::<StartRestoreRequest, _>(Job {
            state: text("running"),
            stage: text(tresor_proto::stored_texts::VM_DOWN),
            ..begun(id)
        });
    }
    here.refuse::<GetItemRequest, Item>("missing", "", "there is no such item");
    let ran = here.run(&["restore", "web", "db", "--machine", "kvm-7", "--start-now"]);
    assert_eq!(ran.code, 1, "{ran}");
    for job in ["job 1", "job 2"] {
        assert!(
            ran.stderr
                .lines()
                .any(|line| line.starts_with("error:") && line.contains(job)),
            "{ran}"
        );
    }
}

#[test]
fn an_instant_restore_warns_that_it_is_not_throttled() {
    for (start, warns) in [("--start-now", true), ("--start", false)] {
        let here = Here::new();
        here.on::<GetPointRequest, _>(point("web"));
        here.on::<StartRestoreRequest, _>(begun(1));
        let restore = [
            "restore",
            "web",
            "--machine",
            "kvm-7:web-2",
            "--to",
            "/vm/web-2",
            "--detach",
        ];
        let ran = here.run(&[&restore[..], &["--limit-download", "1MB/s", start]].concat());
        assert_eq!(ran.code, 0, "{ran}");
        assert_eq!(ran.stderr.contains("--limit-download does not apply"), warns, "{ran}");
    }
}

#[test]
fn a_comparison_ends_at_once_if_no_worker_reaches_the_store() {
    let here = Here::new();
    here.on::<GetPointRequest, _>(point("web"));
    let unreachable = ErrorInfo {
        kind: text("retry"),
        cause: text("vault_unreadable"),
        ..Default::default()
    };
    let answer = Err(unreachable.into_status("the store does not answer"));
    here.coordinator.script.answer::<DiffPointsRequest, PointDiff>(answer);
    let ran = here.run(&["point", "diff", "web", "web"]);
    assert_eq!(ran.code, 7, "{ran}");
    assert_eq!(here.coordinator.script.asked::<DiffPointsRequest>().len(), 1);
}
