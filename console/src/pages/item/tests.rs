use tresor_vocabulary::values::ItemState;

use super::*;
use crate::pages::job_display::tests::running;
use crate::testing::{Cluster, assert_harmless, drawn};

fn item(name: &str) -> v1::Item {
    v1::Item {
        id: String::from("a1"),
        spec: Some(v1::ItemSpec {
            name: name.to_owned(),
            vault: String::from("main"),
            policy: name.to_owned(),
            host: name.to_owned(),
            labels: [(String::from("tier"), name.to_owned())].into(),
            disks: vec![v1::AdminDisk {
                name: name.to_owned(),
                path: name.to_owned(),
                format: String::from("qcow2"),
            }],
            ..v1::ItemSpec::default()
        }),
        protected: true,
        state: String::from("failing"),
        newest_point: String::from("b1"),
        newest_time: String::from("2026-12-20T21:30:00Z"),
        points: 2,
        ..v1::Item::default()
    }
}

fn point(id: &str, time: &str, name: &str) -> v1::Point {
    v1::Point {
        id: id.to_owned(),
        item_name: name.to_owned(),
        vault: String::from("main"),
        time: time.to_owned(),
        consistency: String::from("crash"),
        ..v1::Point::default()
    }
}

fn points(name: &str) -> v1::ListPointsResponse {
    let held = v1::Point {
        held: name.to_owned(),
        ..point("b2", "2026-09-28T20:30:00Z", name)
    };
    v1::ListPointsResponse {
        points: vec![point("b1", "2026-12-20T21:30:00Z", name), held],
        ..v1::ListPointsResponse::default()
    }
}

fn cluster(name: &str) -> Cluster {
    let failed = v1::Job {
        state: String::from("failed"),
        ended: String::from("2026-12-21T01:31:00Z"),
        why: format!("{name} stopped answering"),
        ..running(name)
    };
    let jobs = v1::ListJobsResponse {
        jobs: vec![failed],
        ..v1::ListJobsResponse::default()
    };
    let explained = v1::ExplainResponse {
        because: vec![format!("{name} has not answered since 2026-12-21T01:31:00Z.")],
        ..v1::ExplainResponse::default()
    };
    Cluster::new()
        .answers("GetItem", &item(name))
        .answers("ListPoints", &points(name))
        .answers("ListJobs", &jobs)
        .answers("Explain", &explained)
}

async fn html(cluster: &Cluster, fields: &str) -> String {
    match show(cluster.ask(fields)).await.unwrap() {
        Reply::Page(html) => html,
        _ => panic!("it is a page"),
    }
}

#[tokio::test]
async fn an_item_that_is_not_safe_says_why_and_what_would_be_lost() {
    let page = html(&cluster("web"), "name=web&vault=main").await;
    for part in [
        "Not safe: its last backup failed",
        "web has not answered since 02:31.",
        "You can restore the point of 20 Dec 22:30. The changes of the 4 h 42 min since then would be lost.",
        "Sunday 20 December 2026, 22:30",
        "The newest, 4 h ago.",
        "/restore?point=b1",
        "2 recovery points",
        "02:31: no point, web stopped answering",
        "tresor backup --item web",
    ] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
}

#[tokio::test]
async fn a_damaged_item_is_not_safe_and_its_newest_point_is_not_offered() {
    let item = v1::Item {
        newest_time: String::from("2026-12-20T21:30:00Z"),
        ..Default::default()
    };
    let because = [String::from("Its newest point is damaged.")];
    let alarm = alarm(&item, ItemState::Damaged, &because, &cluster("web").ask("")).unwrap();
    assert!(alarm.title.starts_with("Not safe") && alarm.way_out.is_empty());
}

#[tokio::test]
async fn another_point_can_be_chosen_and_all_are_in_a_table() {
    let cluster = cluster("web");
    let page = html(&cluster, "name=web&point=b2").await;
    assert!(
        page.contains("/restore?point=b2") && page.contains("Legal hold: web"),
        "{page}"
    );
    assert!(page.contains("action=\"/point/release\"") && !page.contains("action=\"/point/remove\""));
    assert!(!page.contains("Monday 28 September 2026, 22:30</a>"));
    let table = html(&cluster, "name=web&list=1").await;
    assert!(table.contains("Monday 28 September 2026, 22:30</a>"));
    // The cluster is asked for one that is older than the thousand.
    let older = point("c9", "2019-01-01T00:00:00Z", "web");
    let cluster = cluster.answers("GetPoint", &older);
    assert!(
        html(&cluster, "name=web&point=c9")
            .await
            .contains("Tuesday 1 January 2019")
    );
}

#[tokio::test]
async fn a_name_that_two_items_have_leads_to_both() {
    let cluster = Cluster::new().refuses("GetItem", tresor_vocabulary::failure::Kind::Invalid, "it is ambiguous");
    let reply = show(cluster.ask("name=web")).await.unwrap();
    assert!(matches!(reply, Reply::Go(to) if to == "/items?q=web"));
}

#[tokio::test]
async fn whoever_ends_a_protection_reads_what_becomes_of_the_points() {
    let removes = "still prunes its points";
    for (protected, policy) in [(true, "gold"), (true, ""), (false, "gold"), (false, "")] {
        let mut known = item("web");
        known.protected = protected;
        known.spec.as_mut().unwrap().policy = policy.to_owned();
        let cluster = cluster("web").answers("GetItem", &known);
        let page = html(&cluster, "name=web&vault=main").await;
        assert_eq!(page.contains(removes), !policy.is_empty(), "{page}");
        assert_eq!(page.contains("stay until you remove them"), policy.is_empty());
    }
}

#[tokio::test]
async fn an_item_is_protected_again_as_it_was() {
    let cluster = cluster("web").answers("ProtectItem", &item("web"));
    let ask = cluster.ask("key=000102030405060708090a0b0c0d0e0f&item=a1");
    assert!(matches!(protect(ask).await, Ok(Reply::Go(_))));
    let asked: Vec<v1::ProtectItemRequest> = cluster.asked("ProtectItem");
    assert_eq!((asked[0].spec.clone(), asked[0].no_policy), (item("web").spec, false));
}

#[test]
fn names_stay_text() {
    assert_harmless(|name| {
        drawn(async {
            let fields = url("", &[("name", name), ("vault", "main"), ("list", "1")]);
            show(cluster(name).ask(fields.trim_start_matches('?'))).await
        })
    });
}

#[test]
fn spans_are_told_as_somebody_would() {
    let told = |minutes| span(SignedDuration::from_mins(minutes));
    assert_eq!([told(5), told(282), told(4000)], ["5 min", "4 h 42 min", "2 days"]);
}
