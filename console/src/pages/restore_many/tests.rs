use super::*;
use crate::labels::url;
use crate::testing::{Cluster, assert_harmless, drawn};

const KEY: &str = "key=000102030405060708090a0b0c0d0e0f";

fn item(id: &str, name: &str) -> v1::Item {
    v1::Item {
        id: id.to_owned(),
        newest_point: format!("{id}234567890"),
        newest_time: String::from("2026-12-20T21:30:00Z"),
        state: String::from("failing"),
        spec: Some(v1::ItemSpec {
            name: name.to_owned(),
            vault: String::from("main"),
            host: String::from("kvm-14"),
            machine: Some(v1::MachineSpec::default()),
            ..v1::ItemSpec::default()
        }),
        ..v1::Item::default()
    }
}

fn cluster(items: Vec<v1::Item>) -> Cluster {
    let worker = |name: &str, state: &str| v1::Worker {
        name: name.to_owned(),
        state: state.to_owned(),
        ..v1::Worker::default()
    };
    let workers = v1::ListWorkersResponse {
        workers: vec![
            worker("backup-1", "ready"),
            worker("kvm-07", "ready"),
            worker("kvm-09", "ready"),
            worker("kvm-14", "silent"),
        ],
        ..v1::ListWorkersResponse::default()
    };
    let machine = |worker: &str| v1::Machine {
        worker: worker.to_owned(),
        ..v1::Machine::default()
    };
    let machines = v1::ListMachinesResponse {
        machines: vec![machine("kvm-07"), machine("kvm-09")],
        ..v1::ListMachinesResponse::default()
    };
    let list = v1::ListItemsResponse {
        items,
        ..v1::ListItemsResponse::default()
    };
    Cluster::new()
        .answers("ListItems", &list)
        .answers("ListWorkers", &workers)
        .answers("ListMachines", &machines)
}

/// A cluster whose coordinators have no mass restores yet.
fn older_cluster(items: Vec<v1::Item>) -> Cluster {
    cluster(items).refuses("StartMassRestore", Kind::Unsupported, "upgrade first")
}

fn html(reply: Result<Reply, PageError>) -> String {
    match reply.unwrap() {
        Reply::Page(html) => html,
        _ => panic!("it is a page"),
    }
}

#[tokio::test]
async fn all_machines_of_a_dead_host_come_back_where_others_run() {
    let unprotected = v1::Item {
        newest_point: String::new(),
        ..item("a4", "crm-new")
    };
    let items = vec![item("a1", "db"), item("a2", "web"), item("a3", "web"), unprotected];
    let cluster = older_cluster(items);
    let page = html(show(cluster.ask("all=1&host=kvm-14")).await);
    for part in [
        "Restore 3 items of kvm-14",
        "no recovery point of crm-new",
        "3 new VMs on 2 hosts",
    ] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
    let begun = start(cluster.ask(&format!("{KEY}&all=1&host=kvm-14"))).await.unwrap();
    assert!(matches!(begun, Reply::Go(to) if to == "/jobs"));
    let asked: Vec<v1::StartRestoreRequest> = cluster.asked("StartRestore");
    let mut told: Vec<String> = asked
        .iter()
        .map(|request| {
            let machine = request.machine.clone().unwrap_or_default().name;
            format!("{machine} on {}: {}", request.host, request.path)
        })
        .collect();
    told.sort_unstable();
    assert_eq!(
        told,
        [
            "db on kvm-07: /var/lib/libvirt/images/db/",
            "web on kvm-07: /var/lib/libvirt/images/web/",
            "web on kvm-09: /var/lib/libvirt/images/web/",
        ]
    );
}

#[tokio::test]
async fn a_damaged_point_gives_way_to_an_older_one() {
    let point = |id: &str, harmed| v1::Point {
        id: id.to_owned(),
        time: String::from("2026-12-18T21:30:00Z"),
        harmed,
        ..v1::Point::default()
    };
    let list = |points| v1::ListPointsResponse {
        points,
        ..v1::ListPointsResponse::default()
    };
    let cluster = older_cluster(vec![item("a1", "db")])
        .answers("GetPoint", &point("b9", true))
        .answers("ListPoints", &list(vec![point("b9", true), point("b8", false)]));
    let page = html(show(cluster.ask("all=1")).await);
    assert!(
        page.contains("Its newest point is damaged") && page.contains("18 Dec 22:30"),
        "{page}"
    );
    start(cluster.ask(&format!("{KEY}&all=1"))).await.unwrap();
    let asked: Vec<v1::StartRestoreRequest> = cluster.asked("StartRestore");
    assert_eq!(asked[0].point, "b8");
    // Where no other is whole, the page says so.
    let cluster = cluster.answers("ListPoints", &list(vec![point("b9", true)]));
    let page = html(show(cluster.ask("all=1")).await);
    assert!(page.contains("no recovery point of db that can be restored"), "{page}");
}

#[tokio::test]
async fn two_items_of_one_name_get_folders_of_their_own_on_one_host() {
    let cluster = older_cluster(vec![item("a1", "web"), item("a2", "web")]);
    start(cluster.ask(&format!("{KEY}&all=1&to=kvm-09&folder=/vm/")))
        .await
        .unwrap();
    let asked: Vec<v1::StartRestoreRequest> = cluster.asked("StartRestore");
    let mut paths: Vec<&str> = asked.iter().map(|request| request.path.as_str()).collect();
    paths.sort_unstable();
    assert_eq!(paths, ["/vm/a2234567-web/", "/vm/web/"]);
}

#[tokio::test]
async fn the_most_important_policy_goes_first() {
    let mut erp = item("a2", "erp");
    erp.spec.as_mut().unwrap().policy = String::from("gold");
    let gold = v1::Policy {
        spec: Some(v1::PolicySpec {
            name: String::from("gold"),
            priority: 5,
            ..v1::PolicySpec::default()
        }),
        ..v1::Policy::default()
    };
    let policies = v1::ListPoliciesResponse {
        policies: vec![gold],
        ..v1::ListPoliciesResponse::default()
    };
    let cluster = older_cluster(vec![item("a1", "db"), erp]).answers("ListPolicies", &policies);
    let form = format!("{KEY}&all=1&to=kvm-21");
    start(cluster.ask(&form)).await.unwrap();
    let asked: Vec<v1::StartRestoreRequest> = cluster.asked("StartRestore");
    let told: Vec<(&str, &str)> = asked
        .iter()
        .map(|request| (request.path.as_str(), request.host.as_str()))
        .collect();
    let folder = |name: &str| format!("/var/lib/libvirt/images/{name}/");
    let (first, second) = (folder("erp"), folder("db"));
    assert_eq!(told, [(first.as_str(), "kvm-21"), (second.as_str(), "kvm-21")]);
}

#[tokio::test]
async fn one_mass_restore_takes_all_items_to_the_other_hypervisors() {
    let started = v1::MassRestore {
        id: 7,
        ..v1::MassRestore::default()
    };
    let cluster = cluster(vec![item("a1", "db"), item("a2", "web")]).answers("StartMassRestore", &started);
    let form = format!("{KEY}&all=1&host=kvm-14&at=2026-12-19T12:00&clean=1");
    let begun = start(cluster.ask(&form)).await.unwrap();
    assert!(matches!(begun, Reply::Go(to) if to == mass_restore_url(7)));
    let asked = cluster.asked::<v1::MassRestoreRequest>("StartMassRestore").remove(0);
    assert_eq!(asked.items, ["a1", "a2"]);
    assert_eq!(asked.hosts, ["kvm-07", "kvm-09"]);
    assert!(
        asked.last_clean && asked.at.starts_with("2026-12-19T11:00:59"),
        "{asked:?}"
    );
    assert_eq!(asked.restore.unwrap().path, IMAGES);
    assert!(cluster.asked::<v1::StartRestoreRequest>("StartRestore").is_empty());
}

#[tokio::test]
async fn the_plan_has_each_place_and_obstacle_and_the_totals() {
    let planned = |id: &str, host: &str, why: &str| v1::MassRestoreItem {
        item_id: id.to_owned(),
        host: host.to_owned(),
        why: why.to_owned(),
        ..v1::MassRestoreItem::default()
    };
    let preview = v1::MassRestore {
        items: vec![
            planned("a1", "", "this host has no libvirt"),
            planned("a2", "kvm-09", ""),
        ],
        bytes_fetched: 80 << 30,
        seconds: 3000,
        unchecked: 1,
        ..v1::MassRestore::default()
    };
    let cluster = cluster(vec![item("a1", "db"), item("a2", "web")]).answers("PlanMassRestore", &preview);
    let page = html(plan(cluster.ask("all=1")).await);
    for part in [
        "80.0 GiB",
        "Workers checked 1 of 2.",
        "about 50 min",
        "Restore 2 items",
        "this host has no libvirt",
        "data-part=\"to-a2\">kvm-09<",
    ] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
    let nothing = html(plan(cluster.ask("host=kvm-14")).await);
    assert!(nothing.contains("no item is selected") && nothing.contains("disabled"));
}

#[tokio::test]
async fn a_thousand_items_fit_on_a_page_and_are_still_those_that_were_seen() {
    let many: Vec<v1::Item> = (0..1000)
        .map(|at| item(&format!("a{at}"), &format!("web-{at}")))
        .collect();
    let cluster = cluster(many);
    let page = html(show(cluster.ask("all=1")).await);
    assert!(page.contains("And 900 more.") && page.len() < 100_000, "{}", page.len());
    let other = start(cluster.ask(&format!("{KEY}&all=1&of=00"))).await;
    assert!(matches!(other, Err(PageError::Refused { .. })));
}

#[test]
fn names_stay_text() {
    assert_harmless(|name| {
        let fields = url("", &[("all", "1"), ("host", name)]);
        drawn(async {
            let cluster = cluster(vec![item("a1", name)]);
            show(cluster.ask(fields.trim_start_matches('?'))).await
        })
    });
}
