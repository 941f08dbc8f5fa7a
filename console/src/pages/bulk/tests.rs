use super::*;
use crate::testing::{Cluster, assert_harmless, frame};

const KEY: &str = "key=000102030405060708090a0b0c0d0e0f";

fn item(id: &str, name: &str) -> v1::Item {
    v1::Item {
        id: id.to_owned(),
        version: 7,
        spec: Some(v1::ItemSpec {
            name: name.to_owned(),
            vault: String::from("main"),
            policy: String::from("gold"),
            host: String::from("kvm-1"),
            ..v1::ItemSpec::default()
        }),
        ..v1::Item::default()
    }
}

fn found(items: &[v1::Item]) -> v1::ListItemsResponse {
    v1::ListItemsResponse {
        items: items.to_vec(),
        ..v1::ListItemsResponse::default()
    }
}

fn went(reply: Reply) -> String {
    match reply {
        Reply::Go(to) => to,
        Reply::Page(html) | Reply::Secret(html) => panic!("{html}"),
        Reply::File { .. } => panic!("it is no file"),
    }
}

#[tokio::test]
async fn all_that_were_found_are_backed_up_each_with_its_own_key() {
    let all = found(&[item("a1", "web"), item("a2", "db")]);
    let job = v1::Job {
        id: 7,
        ..v1::Job::default()
    };
    let cluster = Cluster::new().answers("ListItems", &all).answers("StartBackup", &job);
    let fields = format!("{KEY}&all=1&state=late");
    assert_eq!(went(back_up(cluster.ask(&fields)).await.unwrap()), "/jobs");
    let lists: Vec<v1::ListItemsRequest> = cluster.asked("ListItems");
    assert_eq!(lists[0].state, "late");
    let asked: Vec<v1::StartBackupRequest> = cluster.asked("StartBackup");
    let mut names: Vec<&str> = asked.iter().map(|request| request.item.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["a1", "a2"]);
    assert_ne!(asked[0].idempotency_key, asked[1].idempotency_key);
    // The same form again is the same change.
    back_up(cluster.ask(&fields)).await.unwrap();
    let again: Vec<v1::StartBackupRequest> = cluster.asked("StartBackup");
    let key_of = |requests: &[v1::StartBackupRequest]| {
        let first = requests.iter().find(|request| request.item == "a1").unwrap();
        first.idempotency_key.clone()
    };
    assert_eq!(key_of(&again[2..]), key_of(&again[..2]));
}

#[tokio::test]
async fn whoever_is_refused_is_named_and_nothing_is_done_without_a_choice() {
    let cluster = Cluster::new().answers("GetItem", &item("a1", "web")).refuses(
        "StartBackup",
        Kind::Invalid,
        "item web is not protected",
    );
    let reply = back_up(cluster.ask(&format!("{KEY}&item=a1"))).await.unwrap();
    let Reply::Page(html) = reply else {
        panic!("somebody was refused");
    };
    assert!(
        html.contains("web was refused") && html.contains("item web is not protected"),
        "{html}"
    );
    let nothing = back_up(cluster.ask(KEY)).await;
    assert!(matches!(nothing, Err(PageError::Refused { .. })));
}

#[tokio::test]
async fn a_policy_changes_and_all_else_of_an_item_stays() {
    let web = item("a1", "web");
    let cluster = Cluster::new().answers("GetItem", &web).answers("UpdateItem", &web);
    let fields = format!("{KEY}&item=a1&to=nightly");
    let to = went(change_policy(cluster.ask(&fields)).await.unwrap());
    assert_eq!(to, "/item?name=web&vault=main");
    let asked: Vec<v1::UpdateItemRequest> = cluster.asked("UpdateItem");
    let spec = asked[0].spec.clone().unwrap();
    assert_eq!(
        (spec.policy.as_str(), spec.host.as_str(), asked[0].version),
        ("nightly", "kvm-1", 7)
    );
}

#[tokio::test]
async fn items_that_nobody_saw_are_not_changed() {
    let seen = digest(["a1"]);
    let now = found(&[item("a1", "web"), item("a2", "db")]);
    let cluster = Cluster::new().answers("ListItems", &now);
    let changed = change_policy(cluster.ask(&format!("{KEY}&all=1&of={seen}&to=gold"))).await;
    assert!(matches!(changed, Err(PageError::Refused { .. })));
    assert!(cluster.asked::<v1::UpdateItemRequest>("UpdateItem").is_empty());
}

#[tokio::test]
async fn the_question_says_what_each_policy_does() {
    let gold = v1::Policy {
        spec: Some(v1::PolicySpec {
            name: String::from("gold"),
            ..v1::PolicySpec::default()
        }),
        words: vec![String::from("Backs up every 4 hours.")],
        ..v1::Policy::default()
    };
    let policies = v1::ListPoliciesResponse {
        policies: vec![gold],
        ..v1::ListPoliciesResponse::default()
    };
    let cluster = Cluster::new()
        .answers("ListItems", &found(&[item("a1", "web")]))
        .answers("ListPolicies", &policies);
    let Reply::Page(html) = ask_policy(cluster.ask("all=1&policy=gold")).await.unwrap() else {
        panic!("it is a page");
    };
    let of = digest(["a1"]);
    for part in ["Change the policy of 1 item", "Backs up every 4 hours.", of.as_str()] {
        assert!(html.contains(part), "{part}");
    }
}

#[test]
fn names_stay_text() {
    assert_harmless(|name| {
        let refusal = Refusal {
            name: name.to_owned(),
            url: url("/item", &[("name", name)]),
            why: name.to_owned(),
            hint: name.to_owned(),
        };
        match outcome(frame(), name.to_owned(), vec![refusal], String::from("/jobs")).unwrap() {
            Reply::Page(html) => html,
            _ => panic!("it is a page"),
        }
    });
    assert_harmless(|name| {
        let page = PolicyPage {
            frame: frame(),
            fields: vec![("q", name.to_owned())],
            items: String::from("1 item"),
            named: vec![(name.to_owned(), url("/item", &[("name", name)]))],
            more: None,
            policies: vec![(name.to_owned(), name.to_owned())],
            back: url("/items", &[("q", name)]),
        };
        page.render().unwrap()
    });
}
