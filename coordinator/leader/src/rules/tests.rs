use std::collections::BTreeSet;

use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::testing::{Acts as _, MAIN, Story, item_spec};
use tresor_vocabulary::ids::{PolicyId, WorkerId};

use super::*;
use crate::inventory::PowerState;

const GOLD: PolicyId = PolicyId([1; 16]);
const WEB: MachineId = MachineId([0x51; 16]);

fn seen(name: &str) -> ReportedVm {
    ReportedVm {
        name: name.to_owned(),
        doing: PowerState::Running,
        bytes: 1 << 30,
        disks: 1,
        metadata: BTreeMap::from([(String::from("owner"), String::from("ann"))]),
        marked_by: BTreeSet::new(),
        missing_secret: None,
        copy: PowerState::Running.into(),
        restored_from: None,
        disk_names: Vec::new(),
    }
}

/// A cluster with the rules `some`, for `web-*` of ann, and `all`; its worker sees machines of these names.
fn story(names: &[(MachineId, &str)]) -> (Story, Presence) {
    let mut story = Story::new();
    story.does(Command::CreatePolicy {
        policy: GOLD,
        spec: tresor_coordinator_state::command::PolicySpec {
            name: String::from("gold"),
            ..Default::default()
        },
    });
    for (name, pattern, owner) in [("some", "web-*", Some("ann")), ("all", "*", None)] {
        let owner = owner.map(|owner: &str| (String::from("owner"), owner.to_owned()));
        let spec = RuleSpec {
            pattern: pattern.to_owned(),
            host: String::new(),
            metadata: owner.into_iter().collect(),
            policy: GOLD,
            vault: MAIN,
        };
        let name = name.to_owned();
        story.does(Command::AddRule { name, spec });
    }
    let mut presence = Presence::default();
    let machines = names.iter().map(|(machine, name)| (*machine, seen(name)));
    presence.note_machines(&story.state, story.worker, machines.collect());
    (story, presence)
}

/// Protects what is due; the names of the items.
fn protect(story: &mut Story, presence: &Presence) -> Vec<String> {
    let commands = due(&story.state, presence, story.now);
    let name = |command: &Command| match command {
        Command::ProtectMachine { spec, .. } => spec.name.clone(),
        other => panic!("{other:?}"),
    };
    let names = commands.iter().map(name).collect();
    for command in commands {
        story.does(command);
    }
    names
}

#[test]
fn patterns_match_as_in_a_shell() {
    for (pattern, name, does) in [
        ("web-*", "web-1", true),
        ("web-*", "web-", true),
        ("web-*", "my-web-1", false),
        ("*", "", true),
        ("*-db", "a-db-db", true),
        ("*a*b*", "xaxxbx", true),
        ("*a*b*", "xbxa", false),
        ("vm-??", "vm-07", true),
        ("vm-??", "vm-7", false),
        ("ü?", "üß", true),
        ("web", "web-1", false),
        ("", "web", false),
    ] {
        assert_eq!(fits(pattern, name), does, "{pattern} {name}");
    }
}

#[test]
fn the_first_rule_that_matches_counts() {
    let (story, _) = story(&[]);
    let rules = story.state.rules_in_order();
    let worker = story.state.workers().get(&story.worker).unwrap();
    let rule = |seen: &ReportedVm| matching(&rules, seen, worker).map(|(name, _)| name.to_owned());
    assert_eq!(rule(&seen("web-1")).as_deref(), Some("some"));
    assert_eq!(rule(&seen("db")).as_deref(), Some("all"));
    let nobodys = ReportedVm {
        metadata: BTreeMap::new(),
        ..seen("web-1")
    };
    assert_eq!(rule(&nobodys).as_deref(), Some("all"));
}

#[test]
fn a_new_machine_is_protected_once_and_not_after_a_person_has_unprotected_it() {
    let (mut story, presence) = story(&[(WEB, "web-1")]);
    assert_eq!(protect(&mut story, &presence), ["web-1"]);
    assert!(protect(&mut story, &presence).is_empty());
    let item = story.state.protected_machine(WEB).unwrap();
    assert_eq!(story.state.items().get(&item).unwrap().spec.policy, Some(GOLD));
    story.acts(Actor::Founder, Command::Unprotect { item });
    let worker = story.state.workers().get(&story.worker).unwrap();
    let standing = ProtectionStatus::of(&story.state, WEB, &seen("web-1"), worker);
    assert_eq!(standing, ProtectionStatus::Unprotected);
    assert!(protect(&mut story, &presence).is_empty());
}

#[test]
fn machines_of_one_name_get_items_of_their_own() {
    let other = MachineId([0x52; 16]);
    let (mut story, presence) = story(&[(WEB, "web"), (other, "web")]);
    let commands = due(&story.state, &presence, story.now);
    let replies: Vec<_> = commands
        .into_iter()
        .map(|command| story.acts(Actor::Cluster, command))
        .collect();
    assert_eq!(replies.len(), 2, "the log refuses the second name");
    assert_eq!(protect(&mut story, &presence), ["web-52525252"]);
    assert!(protect(&mut story, &presence).is_empty());

    let (mut story, presence) = self::story(&[(other, "web")]);
    let elsewhere = |name: &str| {
        let mut spec = item_spec(name, MAIN, None);
        spec.host = String::from("elsewhere");
        Command::Protect {
            item: tresor_coordinator_state::testing::item_id(name, MAIN),
            spec,
            also: false,
        }
    };
    story.does(elsewhere("web"));
    story.does(elsewhere("web-52525252"));
    assert_eq!(protect(&mut story, &presence), [format!("web-{other}")]);
}

#[test]
fn what_is_protected_by_its_files_is_not_protected_again() {
    let (mut story, presence) = story(&[(WEB, "web")]);
    let item = story.protect("web", None);
    assert!(protect(&mut story, &presence).is_empty());
    let worker: WorkerId = story.worker;
    let row = story.state.workers().get(&worker).unwrap().clone();
    assert_eq!(
        ProtectionStatus::of(&story.state, WEB, &seen("web"), &row),
        ProtectionStatus::Protected(item)
    );
    // Files of another host are another machine's.
    let mut spec = item_spec("web", MAIN, None);
    spec.host = String::from("elsewhere");
    let command = Command::UpdateItem { item, version: 0, spec };
    story.does(command);
    assert_eq!(protect(&mut story, &presence), ["web-51515151"]);
}

/// A leader that sees one VM, which was restored from `source`.
fn seeing_restored(story: &Story, name: &str, source: ItemId) -> Presence {
    let restored = ReportedVm {
        restored_from: Some(source),
        ..seen(name)
    };
    let mut presence = Presence::default();
    presence.note_machines(&story.state, story.worker, BTreeMap::from([(WEB, restored)]));
    presence
}

#[test]
fn only_the_rules_of_its_source_vault_protect_a_restored_vm() {
    let ((mut story, _), hr) = (story(&[]), VaultId([9; 16]));
    story.makes_vault(hr, "hr", story.worker);
    let source = story.protects("hr-web", hr, None);
    let unknown = seeing_restored(&story, "web-copy", ItemId([0xee; 16]));
    assert!(protect(&mut story, &unknown).is_empty());
    let presence = seeing_restored(&story, "web-copy", source);
    assert!(protect(&mut story, &presence).is_empty());

    let spec = RuleSpec {
        vault: hr,
        ..story.state.rules_in_order()[0].1.spec.clone()
    };
    story.does(Command::AddRule {
        name: String::from("hr"),
        spec,
    });
    assert_eq!(protect(&mut story, &presence), ["web-copy"]);
    let item = story.state.protected_machine(WEB).unwrap();
    assert_eq!(story.state.items().get(&item).unwrap().spec.vault, hr);
}

#[test]
fn a_restored_vm_keeps_its_labels_and_continues_no_item_of_its_name() {
    let (mut story, _) = story(&[]);
    let foreign = story.protect("shop-db", None);
    story.backs_up(foreign);
    story.does(Command::Unprotect { item: foreign });
    let (source, labels) = (
        ItemId([7; 16]),
        BTreeMap::from([(String::from("team"), String::from("hr"))]),
    );
    let spec = ItemSpec {
        labels: labels.clone(),
        ..item_spec("hr-web", MAIN, None)
    };
    story.does(Command::Protect {
        item: source,
        spec,
        also: false,
    });

    let presence = seeing_restored(&story, "shop-db", source);
    assert_eq!(protect(&mut story, &presence), ["shop-db-51515151"]);
    let item = story.state.protected_machine(WEB).unwrap();
    assert_ne!(item, foreign);
    assert_eq!(story.state.items().get(&item).unwrap().spec.labels, labels);
}
