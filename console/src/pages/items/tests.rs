use tresor_vocabulary::values::ItemState;

use super::*;
use crate::testing::{Cluster, assert_harmless};

fn item(name: &str, state: &str) -> v1::Item {
    v1::Item {
        id: String::from("aa01"),
        spec: Some(v1::ItemSpec {
            name: name.to_owned(),
            vault: String::from("main"),
            policy: name.to_owned(),
            host: name.to_owned(),
            ..v1::ItemSpec::default()
        }),
        state: state.to_owned(),
        newest_point: String::from("bb02"),
        newest_time: String::from("2026-12-20T21:30:00Z"),
        last_failure: name.to_owned(),
        days: String::from("11111111111110"),
        bytes: Some(200 << 30),
        ..v1::Item::default()
    }
}

fn list(items: Vec<v1::Item>, found: u64) -> v1::ListItemsResponse {
    v1::ListItemsResponse {
        items,
        found,
        counts: Some(v1::ItemCounts {
            ok: 2406,
            failing: 9,
            late: 2,
            never: 1,
            unprotected: 31,
            ..v1::ItemCounts::default()
        }),
        ..v1::ListItemsResponse::default()
    }
}

async fn html(cluster: &Cluster, fields: &str) -> String {
    match show(cluster.ask(fields)).await.unwrap() {
        Reply::Page(html) => html,
        _ => panic!("it is a page"),
    }
}

#[tokio::test]
async fn items_that_are_not_safe_come_first_with_their_reason() {
    let cluster = Cluster::new().answers("ListItems", &list(vec![item("web", "failing")], 2449));
    let page = html(&cluster, "q=web&from=50").await;
    for part in [
        "2,449 items, unsafe ones first",
        "51 to 51 of 2,449",
        "13 of 14 days have a point",
        "200.0 GiB",
        "4 h ago",
        "/restore?point=bb02",
        "/item?name=web&amp;vault=main",
        "Not safe <span class=\"soft\">12</span>",
        "/items?q=web&amp;state=late",
        "All 2,449 found",
    ] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
    let asked: Vec<v1::ListItemsRequest> = cluster.asked("ListItems");
    assert_eq!(
        (asked[0].text.as_str(), asked[0].skip, asked[0].page_size),
        ("web", 50, 50)
    );
    assert_eq!(asked[0].order, "state");
}

#[tokio::test]
async fn a_page_of_fifty_rows_is_small() {
    let items = vec![item("a-name-that-is-rather-long.example.org", "failing"); 50];
    let cluster = Cluster::new().answers("ListItems", &list(items, 100_000));
    assert!(html(&cluster, "").await.len() < 100_000);
}

#[tokio::test]
async fn what_was_not_found_is_said() {
    let cluster = Cluster::new().answers("ListItems", &list(Vec::new(), 0));
    assert!(html(&cluster, "q=nothing").await.contains("No items match."));
}

#[test]
fn names_stay_text() {
    assert_harmless(|name| {
        let fields = Fields::parse(b"");
        let frame = crate::testing::frame();
        let page = Page {
            text: name.to_owned(),
            state: name.to_owned(),
            order: name.to_owned(),
            host: name.to_owned(),
            vault: name.to_owned(),
            any_host: String::from("/items"),
            any_vault: String::from("/items"),
            chips: chips(&fields, &v1::ItemCounts::default()),
            policies: vec![name.to_owned()],
            policy: name.to_owned(),
            headings: Vec::new(),
            rows: vec![row(&item(name, "failing"), &frame.clock)],
            said: String::new(),
            all: None,
            range: String::new(),
            back: String::new(),
            next: String::new(),
            protect_why: None,
            restore_why: Some(name.to_owned()),
            backup_why: None,
            change_why: None,
            frame,
        };
        page.render().unwrap()
    });
}

#[test]
fn a_long_error_is_cut_between_characters() {
    let long = v1::Item {
        last_failure: "ä".repeat(1000),
        ..v1::Item::default()
    };
    let why = brief_why(&long, ItemState::Failing, &crate::testing::frame().clock);
    assert_eq!(why.chars().count(), WHY_MAX + 1);
}
