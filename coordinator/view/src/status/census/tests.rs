use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::testing::{Acts as _, MAIN, Story, item_id, item_spec};

use super::*;

fn protect(story: &mut Story, name: &str, host: &str, labels: &[(&str, &str)]) -> ItemId {
    let item = item_id(name, MAIN);
    let mut spec = item_spec(name, MAIN, None);
    spec.host = host.to_owned();
    let labels = labels
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    spec.labels = labels.collect();
    story.does(Command::Protect { item, spec, also: true });
    item
}

fn story() -> Story {
    let mut story = Story::new();
    story.adds_worker("kvm-14");
    let old = protect(&mut story, "Billing DB", "kvm-14", &[("tier", "Gold")]);
    story.backs_up(old);
    story.advance(3_600_000);
    let new = protect(&mut story, "mail", "w1", &[]);
    story.backs_up(new);
    protect(&mut story, "ämter", "", &[("tier", "silver")]);
    story
}

fn search<'m>(text: &'m str, labels: &'m BTreeMap<String, String>) -> Search<'m> {
    Search {
        text,
        host: "",
        vault: None,
        policy: None,
        labels,
        wanted: ItemStateFilter::All,
        order: Order::Name,
    }
}

/// The names that are found, and how many items have no schedule.
fn found(story: &Story, search: &Search<'_>) -> (Vec<String>, u64) {
    let mut plans = Plans::default();
    plans.refresh(&story.state);
    let presence = Presence::default();
    let seen = ClusterView {
        state: &story.state,
        plans: &plans,
        presence: &presence,
        now: story.now,
        now_ms: 0,
        coordinators: &[],
    };
    let census = Census::of(seen, &Default::default(), &TimeZone::UTC, None);
    let found = census.find(&story.state, &presence, search);
    let name = |item: &ItemId| story.state.items().get(item).unwrap().spec.name.clone();
    (found.items.iter().map(name).collect(), found.counts.no_schedule)
}

#[test]
fn words_are_found_in_names_hosts_and_labels_in_any_case() {
    let (story, labels) = (story(), BTreeMap::new());
    for (text, expected) in [
        ("", vec!["Billing DB", "mail", "ämter"]),
        ("billing", vec!["Billing DB"]),
        ("DB KVM-14", vec!["Billing DB"]),
        ("tier=gold", vec!["Billing DB"]),
        ("tier", vec!["Billing DB", "ämter"]),
        ("ÄMTER", vec!["ämter"]),
        ("billing mail", vec![]),
    ] {
        assert_eq!(found(&story, &search(text, &labels)).0, expected, "{text}");
    }
}

#[test]
fn a_host_is_found_by_each_of_its_names() {
    let (story, labels) = (story(), BTreeMap::new());
    let search = Search {
        host: "kvm-14",
        ..search("", &labels)
    };
    assert_eq!(found(&story, &search), (vec![String::from("Billing DB")], 1));
}

#[test]
fn lists_are_ordered_and_counts_are_those_of_all_states() {
    let (mut story, labels) = (story(), BTreeMap::new());
    let mail = item_id("mail", MAIN);
    story.fails(mail);
    let by = |order| Search {
        order,
        ..search("", &labels)
    };
    assert_eq!(found(&story, &by(Order::State)).0, ["mail", "ämter", "Billing DB"]);
    assert_eq!(found(&story, &by(Order::Age)).0, ["ämter", "Billing DB", "mail"]);
    assert_eq!(found(&story, &by(Order::Size)).0, ["Billing DB", "mail", "ämter"]);
    let unsafe_ones = Search {
        wanted: ItemStateFilter::NotSafe,
        ..by(Order::Name)
    };
    assert_eq!(
        found(&story, &unsafe_ones),
        (vec![String::from("mail"), String::from("ämter")], 1)
    );
}

#[test]
fn orders_and_states_are_read_by_their_names() {
    assert!(Order::NAMES.iter().all(|name| Order::read(name).is_some()));
    assert_eq!(Order::read("colour"), None);
    assert_eq!(ItemStateFilter::read("not safe"), Some(ItemStateFilter::NotSafe));
    assert_eq!(
        ItemStateFilter::read("no-schedule"),
        Some(ItemStateFilter::Only(ItemState::NoSchedule))
    );
    assert_eq!(ItemStateFilter::read("fine"), None);
}
