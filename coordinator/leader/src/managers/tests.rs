use tresor_coordinator_state::command::{Command, PolicySpec, RuleSpec, VmLocator};
use tresor_coordinator_state::damage::DAMAGE_FORM;
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::extensions::Extension;
use tresor_coordinator_state::rules::RuleOptions;
use tresor_coordinator_state::testing::{Acts as _, MAIN, Story};
use tresor_vocabulary::ids::PolicyId;
use tresor_vocabulary::manager::OWNER_KEY;

use super::tags::TagProblem;
use super::*;
use crate::inventory::PowerState;
use crate::providers::PROVIDER_KEY;

const SHORT: PolicyId = PolicyId([1; 16]);
const LONG: PolicyId = PolicyId([2; 16]);
const WEB: MachineId = MachineId([0x51; 16]);

fn server(id: MachineId, tag: &str) -> ManagedMachine {
    ManagedMachine {
        provider: "cloud".into(),
        id: id.to_string(),
        spec: MachineSpec::new(VmLocator::Libvirt(id)),
        seen: ReportedVm {
            name: "web.shop".into(),
            doing: PowerState::Running,
            bytes: 0,
            disks: 1,
            metadata: [(PROVIDER_KEY.into(), "cloud".into())].into(),
            marked_by: [].into(),
            missing_secret: None,
            copy: PowerState::Running.into(),
            restored_from: None,
            disk_names: Vec::new(),
        },
        absence: None,
        host: "w1".into(),
        owner: "shop-id".into(),
        tag: tag.into(),
        busy: String::new(),
        expected: Vec::new(),
        excluded: Vec::new(),
    }
}

fn absent(why: Retirement) -> ManagedMachine {
    ManagedMachine {
        absence: Some(why),
        ..server(WEB, "long")
    }
}

/// A cluster whose rule offers the policies `short` and `long` to the machines of `cloud`.
struct Cloud {
    story: Story,
    presence: Presence,
}

impl Cloud {
    fn new() -> Self {
        let mut story = Story::new();
        for to in story.state.marks().form + 1..=DAMAGE_FORM {
            story.does(Command::RaiseVersion { to });
        }
        for (policy, name, retention) in [(SHORT, "short", "daily 2"), (LONG, "long", "daily 30")] {
            let spec = PolicySpec {
                name: name.into(),
                retention: retention.into(),
                ..Default::default()
            };
            story.does(Command::CreatePolicy { policy, spec });
        }
        let spec = RuleSpec {
            pattern: "*".into(),
            host: String::new(),
            metadata: [(PROVIDER_KEY.into(), "cloud".into())].into(),
            policy: SHORT,
            vault: MAIN,
        };
        let options = RuleOptions {
            offered_policies: vec![SHORT, LONG],
            awaits_tenant: true,
            ..Default::default()
        };
        let name = String::from("cloud");
        story.does(Command::AddRule { name, spec }.extended(Some(Extension::Rule(options))));
        let mut presence = Presence::default();
        presence.note_providers(story.worker, [("cloud".into(), String::new())].into());
        Self { story, presence }
    }

    /// The item of `web.shop`, with one point.
    fn with_item(tag: &str) -> (Self, ItemId) {
        let mut cloud = Self::new();
        cloud.list(vec![server(WEB, tag)]);
        let item = cloud.story.state.protected_machine(WEB).unwrap();
        cloud.story.backs_up(item);
        (cloud, item)
    }

    fn note(&mut self, page: ListingPage) -> bool {
        let Story { state, worker, now, .. } = &self.story;
        self.presence
            .manager_listing("cloud")
            .note(state, *worker, page, (*now, 0))
    }

    /// Reports all machines, and applies what is due until nothing is.
    fn list(&mut self, machines: Vec<ManagedMachine>) {
        self.note(ListingPage {
            is_first: true,
            machines,
            ..Default::default()
        });
        for _ in 0..10 {
            let mut commands = crate::rules::due(&self.story.state, &self.presence, self.story.now);
            commands.extend(due(&self.story.state, &mut self.presence, 0));
            if commands.is_empty() {
                return;
            }
            commands.into_iter().for_each(|command| drop(self.story.does(command)));
        }
        panic!("the leader never stops proposing");
    }

    fn standing(&self, item: ItemId) -> (bool, Option<Retirement>, PolicyId, usize) {
        let state = &self.story.state;
        let row = state.items().get(&item).unwrap();
        let points = state.points_of(item).count();
        (row.protected, state.retired(item), row.spec.policy.unwrap(), points)
    }

    fn problem(&self) -> Option<TagProblem> {
        let state = &self.story.state;
        tags::problem(
            state,
            &state.rules_in_order(),
            WEB,
            self.presence.machines().managed(WEB).unwrap(),
        )
    }
}

#[test]
fn only_a_tag_with_an_offered_policy_protects_a_server() {
    let mut cloud = Cloud::new();
    let not_offered = TagProblem::NotOffered {
        tag: "gold".into(),
        offered: vec!["short".into(), "long".into()],
    };
    for (tag, problem) in [("", None), ("gold", Some(not_offered))] {
        cloud.list(vec![server(WEB, tag)]);
        assert_eq!(
            (cloud.story.state.protected_machine(WEB), cloud.problem()),
            (None, problem)
        );
    }
    cloud.list(vec![server(WEB, "long")]);
    let item = cloud.story.state.protected_machine(WEB).unwrap();
    let spec = &cloud.story.state.items().get(&item).unwrap().spec;
    assert_eq!((&*spec.name, spec.policy), ("web.shop", Some(LONG)));
    assert_eq!(spec.labels, [(OWNER_KEY.into(), "shop-id".into())].into());
    assert_eq!(cloud.story.state.owner_at_manager(item), Some("shop-id"));
}

#[test]
fn no_sequence_of_tags_shortens_the_retention() {
    let (mut cloud, item) = Cloud::with_item("short");
    cloud.list(vec![server(WEB, "long")]);
    assert_eq!(cloud.standing(item), (true, None, LONG, 1));
    cloud.list(vec![server(WEB, "short")]);
    assert_eq!(cloud.standing(item), (true, None, LONG, 1));
    assert_eq!(cloud.problem(), Some(TagProblem::Shortens("short".into())));
    cloud.list(vec![server(WEB, "")]);
    assert_eq!(cloud.standing(item), (false, Some(Retirement::Untagged), LONG, 1));
    cloud.list(vec![server(WEB, "short")]);
    assert_eq!(cloud.standing(item), (true, None, LONG, 1));
}

#[test]
fn only_the_managers_word_retires_an_item() {
    let (mut cloud, item) = Cloud::with_item("long");
    cloud.list(Vec::new());
    assert_eq!(cloud.standing(item), (true, None, LONG, 1));
    let listing = &cloud.presence.machines().managers["cloud"];
    assert_eq!(listing.missing(&cloud.story.state, "cloud"), [WEB.to_string()]);

    cloud.list(vec![absent(Retirement::Shelved)]);
    assert_eq!(cloud.standing(item), (false, Some(Retirement::Shelved), LONG, 1));
    cloud.list(vec![server(WEB, "long")]);
    assert_eq!(cloud.standing(item), (true, None, LONG, 1));
    cloud.list(vec![absent(Retirement::Deleted)]);
    assert_eq!(cloud.standing(item), (false, Some(Retirement::Deleted), LONG, 1));

    // A new server of that name gets none of its points.
    let new = MachineId([0x52; 16]);
    cloud.list(vec![server(new, "long")]);
    assert_ne!(cloud.story.state.protected_machine(new).unwrap(), item);
}

#[test]
fn an_item_that_a_user_has_unprotected_never_resumes() {
    let (mut cloud, item) = Cloud::with_item("long");
    cloud.list(vec![absent(Retirement::Shelved)]);
    cloud.story.acts(Actor::Founder, Command::Unprotect { item });
    cloud.list(vec![server(WEB, "long")]);
    assert_eq!(cloud.standing(item), (false, None, LONG, 1));
}

#[test]
fn an_outdated_listing_holds_up_no_backup() {
    let (mut cloud, item) = Cloud::with_item("long");
    let busy = ManagedMachine {
        busy: "it migrates".into(),
        ..server(WEB, "long")
    };
    let why = |cloud: &Cloud| why_busy(&cloud.story.state, &cloud.presence, item).map(str::to_owned);
    cloud.list(vec![busy.clone()]);
    assert_eq!(why(&cloud).unwrap(), "it migrates");
    cloud.note(ListingPage {
        error: "Nova does not answer".into(),
        ..Default::default()
    });
    assert_eq!(why(&cloud), None);
    cloud.list(vec![busy]);
    assert!(due(&cloud.story.state, &mut cloud.presence, OUTDATED_MS + 1).is_empty());
    assert_eq!(why(&cloud), None);
}

#[test]
fn a_new_leader_asks_for_all_machines_and_keeps_the_old_list_until_it_has_them() {
    let mut cloud = Cloud::new();
    assert!(!cloud.note(ListingPage::default()));
    cloud.list(vec![server(WEB, "")]);
    cloud.note(ListingPage {
        is_first: true,
        has_more: true,
        ..Default::default()
    });
    assert!(cloud.presence.machines().managed(WEB).is_some());
    assert!(cloud.note(ListingPage::default()));
    assert!(cloud.presence.machines().managed(WEB).is_none());
}

#[test]
fn only_the_holds_of_this_clusters_ended_jobs_are_over() {
    let (mut cloud, item) = Cloud::with_item("long");
    let (job, worker) = (cloud.story.queues(item, MAIN), cloud.story.worker);
    let hold = cloud.story.state.hold_name(job);
    assert!(cloud.story.state.is_hold_over(&hold));
    cloud.story.leases(job, worker);
    assert!(!cloud.story.state.is_hold_over(&hold));
    assert!(!cloud.story.state.is_hold_over("another-cluster-1"));
}
