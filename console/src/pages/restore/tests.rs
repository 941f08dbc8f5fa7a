use super::*;
use crate::testing::{Cluster, assert_harmless, drawn};

const KEY: &str = "key=000102030405060708090a0b0c0d0e0f";

fn point(name: &str) -> v1::Point {
    v1::Point {
        id: String::from("b1"),
        item: String::from("a1"),
        item_name: name.to_owned(),
        vault: String::from("main"),
        time: String::from("2026-12-20T21:30:00Z"),
        ..v1::Point::default()
    }
}

fn item(name: &str, is_machine: bool) -> v1::Item {
    let disk = |disk: &str| v1::AdminDisk {
        name: disk.to_owned(),
        path: format!("/vm/{disk}.img"),
        format: String::new(),
    };
    v1::Item {
        id: String::from("a1"),
        newest_point: String::from("b1"),
        spec: Some(v1::ItemSpec {
            name: name.to_owned(),
            vault: String::from("main"),
            host: String::from("kvm-14"),
            disks: match is_machine {
                true => Vec::new(),
                false => vec![disk("root"), disk(name)],
            },
            machine: is_machine.then(v1::MachineSpec::default),
            ..v1::ItemSpec::default()
        }),
        ..v1::Item::default()
    }
}

fn worker(name: &str, state: &str, running: u32) -> v1::Worker {
    v1::Worker {
        name: name.to_owned(),
        state: state.to_owned(),
        running,
        ..v1::Worker::default()
    }
}

fn cluster(name: &str, is_machine: bool) -> Cluster {
    let workers = v1::ListWorkersResponse {
        workers: vec![
            worker("kvm-07", "ready", 1),
            worker("kvm-09", "ready", 5),
            worker("kvm-14", "silent", 0),
        ],
        ..v1::ListWorkersResponse::default()
    };
    Cluster::new()
        .answers("GetPoint", &point(name))
        .answers("GetItem", &item(name, is_machine))
        .answers("ListWorkers", &workers)
}

fn planned(exists: bool) -> v1::RestorePlan {
    v1::RestorePlan {
        disks: vec![v1::DiskPlan {
            name: String::from("root"),
            size: 40 << 30,
            path: String::from("/vm/web/root.raw"),
            exists,
            bytes_fetched: 22 << 30,
            ..v1::DiskPlan::default()
        }],
        seconds: 250,
        ..v1::RestorePlan::default()
    }
}

fn html(reply: Result<Reply, PageError>) -> String {
    match reply.unwrap() {
        Reply::Page(html) => html,
        _ => panic!("it is a page"),
    }
}

#[tokio::test]
async fn two_clicks_restore_a_machine_of_a_dead_host_elsewhere() {
    let cluster = cluster("web", true).answers(
        "StartRestore",
        &v1::Job {
            id: 7,
            ..v1::Job::default()
        },
    );
    let page = html(show(cluster.ask("point=b1")).await);
    for part in [
        "Restore to kvm-07",
        "the newest, 4 h ago",
        "kvm-14, offline",
        "Changes to web after 20 Dec 22:30",
        "/files?point=b1",
        "data-plan-now",
    ] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
    assert!(
        cluster.asked::<v1::StartRestoreRequest>("PlanRestore").is_empty(),
        "the page does not wait"
    );
    let reply = start(cluster.ask(&format!("{KEY}&point=b1"))).await.unwrap();
    assert!(matches!(reply, Reply::Go(to) if to == "/job?id=7"));
    let asked: Vec<v1::StartRestoreRequest> = cluster.asked("StartRestore");
    assert_eq!((asked[0].host.as_str(), asked[0].point.as_str()), ("kvm-07", "b1"));
    let machine = asked[0].machine.clone().unwrap();
    assert_eq!(
        (machine.name.as_str(), machine.start, machine.same_identity),
        ("web", false, false)
    );
}

#[tokio::test]
async fn a_plan_says_what_is_read_written_and_replaced() {
    let cluster = cluster("web", false);
    let cluster = cluster.answers("PlanRestore", &planned(false));
    let page = html(plan(cluster.ask("point=b1")).await);
    for part in [
        "data-part=\"plan\"",
        "22.0 GiB from vault main",
        "1 new file on kvm-07:",
        "/vm/web/root.raw",
        "Nothing. The names are unused, and there is enough space.",
        "about 4 min",
        "tresor restore web --to kvm-07:/vm/web/",
    ] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
    let cluster = cluster.answers("PlanRestore", &planned(true));
    let page = html(plan(cluster.ask("point=b1&where=over")).await);
    // One for each of its disks.
    assert!(
        page.contains("2 disks, 80.0 GiB. Their current contents are lost"),
        "{page}"
    );
    assert!(page.contains("Replace 2 disks on kvm-14"));
}

#[tokio::test]
async fn a_plan_that_is_refused_has_no_button() {
    let cluster = cluster("web", false);
    let cluster = cluster.refuses("PlanRestore", Kind::Fenced, "worker kvm-07 did not say in time");
    let page = html(plan(cluster.ask("point=b1")).await);
    assert!(
        page.contains("did not say in time") && !page.contains("<button class=\"b main\">"),
        "{page}"
    );
    let page = html(plan(cluster.ask("point=b1&networks=lan")).await);
    assert!(page.contains("has no ="), "{page}");
}

#[tokio::test]
async fn nothing_is_replaced_before_its_name_was_typed() {
    let cluster = cluster("web", false);
    let form = format!("{KEY}&point=b1&where=over");
    for typed in ["", "&sure=", "&sure=web-2"] {
        let refused = start(cluster.ask(&format!("{form}{typed}"))).await;
        assert!(matches!(refused, Err(PageError::Refused { .. })), "{typed}");
    }
    assert!(cluster.asked::<v1::StartRestoreRequest>("StartRestore").is_empty());
    assert!(start(cluster.ask(&format!("{form}&sure=+web+"))).await.is_ok());
    let asked: Vec<v1::StartRestoreRequest> = cluster.asked("StartRestore");
    assert!(asked.len() == 2 && asked.iter().all(|request| request.in_place && request.host == "kvm-14"));
    assert_ne!(asked[0].idempotency_key, asked[1].idempotency_key);
}

#[tokio::test]
async fn whoever_restores_a_damaged_point_hears_of_a_whole_one() {
    let damaged = v1::Point {
        harmed: true,
        ..point("web")
    };
    let whole = v1::Point {
        id: String::from("b0"),
        ..point("web")
    };
    let points = v1::ListPointsResponse {
        points: vec![damaged.clone(), whole],
        ..v1::ListPointsResponse::default()
    };
    let cluster = cluster("web", false)
        .answers("GetPoint", &damaged)
        .answers("ListPoints", &points);
    let page = html(show(cluster.ask("point=b1")).await);
    for part in ["This point is damaged", "/restore?point=b0"] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
}

#[tokio::test]
async fn nobody_guesses_whose_disks_are_replaced() {
    let mut anywhere = item("web", false);
    anywhere.spec.as_mut().unwrap().host = String::new();
    let cluster = cluster("web", false).answers("GetItem", &anywhere);
    let form = format!("{KEY}&point=b1&where=over&sure=web");
    assert!(matches!(
        start(cluster.ask(&form)).await,
        Err(PageError::Refused { .. })
    ));
    assert!(cluster.asked::<v1::StartRestoreRequest>("StartRestore").is_empty());
    let page = html(plan(cluster.ask("point=b1&where=over")).await);
    assert!(page.contains("the current host of the item"), "{page}");
    // The only host has them.
    let one = v1::ListWorkersResponse {
        workers: vec![worker("here", "ready", 0)],
        ..v1::ListWorkersResponse::default()
    };
    let cluster = cluster.answers("ListWorkers", &one);
    assert!(start(cluster.ask(&form)).await.is_ok());
    let asked: Vec<v1::StartRestoreRequest> = cluster.asked("StartRestore");
    assert!(asked.len() == 2 && asked.iter().all(|request| request.host == "here"));
}

#[tokio::test]
async fn a_new_machine_beside_the_old_one_has_a_name_and_a_folder_of_its_own() {
    let there = v1::ListWorkersResponse {
        workers: vec![worker("kvm-07", "ready", 0), worker("kvm-14", "ready", 3)],
        ..v1::ListWorkersResponse::default()
    };
    let cluster = cluster("web", true).answers("ListWorkers", &there);
    let page = html(show(cluster.ask("point=b1")).await);
    for part in ["Restore to kvm-14", "value=\"web-restored\"", "/images/web-restored/"] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
}

#[test]
fn names_stay_text() {
    for is_machine in [true, false] {
        assert_harmless(|name| {
            drawn(async {
                let mut planned = planned(true);
                planned.refused = name.to_owned();
                planned.warnings = vec![name.to_owned()];
                let cluster = cluster(name, is_machine).answers("PlanRestore", &planned);
                show(cluster.ask("point=b1&look=1")).await
            })
        });
    }
}
