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
    let cluster = cluster(items);
    let page = html(show(cluster.ask("all=1&host=kvm-14")).await);
    for part in [
        "Restore 3 items of kvm-14",
        "no recovery point of crm-new",
        "3 new VMs on 2 hosts",
        "data-part=\"to-a2\">kvm-09<",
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
    let cluster = cluster(vec![item("a1", "db")])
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
    let cluster = cluster(vec![item("a1", "web"), item("a2", "web")]);
    start(cluster.ask(&format!("{KEY}&all=1&to=kvm-09&folder=/vm/")))
        .await
        .unwrap();
    let asked: Vec<v1::StartRestoreRequest> = cluster.asked("StartRestore");
    let mut paths: Vec<&str> = asked.iter().map(|request| request.path.as_str()).collect();
    paths.sort_unstable();
    assert_eq!(paths, ["/vm/a2234567-web/", "/vm/web/"]);
}

#[tokio::test]
async fn the_most_important_policy_goes_first_and_the_form_remembers_who_has_room() {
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
    let cluster = cluster(vec![item("a1", "db"), erp]).answers("ListPolicies", &policies);
    let form = format!("{KEY}&all=1&on=100+kvm-21");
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
async fn hosts_that_do_not_take_the_items_get_none() {
    let refused = v1::RestorePlan {
        refused: String::from("this host has no libvirt"),
        ..v1::RestorePlan::default()
    };
    let items = || vec![item("a1", "db"), item("a2", "web")];
    let page = html(plan(cluster(items()).ask("all=1&on=100+gone")).await);
    assert!(page.contains("value=\"? kvm-07\"") && !page.contains("gone"), "{page}");
    // Where all refuse, the page says why.
    let nowhere = cluster(items()).answers("PlanRestore", &refused);
    let page = html(plan(nowhere.ask("all=1")).await);
    assert!(
        page.contains("this host has no libvirt") && page.contains("? kvm-09"),
        "{page}"
    );
}

#[tokio::test]
async fn the_plan_adds_up_what_workers_say() {
    let planned = v1::RestorePlan {
        disks: vec![v1::DiskPlan {
            bytes_fetched: 10 << 30,
            ..v1::DiskPlan::default()
        }],
        seconds: 300,
        ..v1::RestorePlan::default()
    };
    let many = (0..20)
        .map(|at| item(&format!("a{at}"), &format!("web-{at}")))
        .collect();
    let cluster = cluster(many).answers("PlanRestore", &planned);
    let page = html(plan(cluster.ask("all=1")).await);
    // Each of two hosts has four of the eight, and they take 20 minutes. All take 50.
    for part in [
        "80.0 GiB",
        "Workers checked 8 of 20.",
        "about 50 min",
        "Restore 20 items",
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
