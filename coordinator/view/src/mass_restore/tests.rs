use std::collections::BTreeMap;

use tresor_coordinator_leader::limits::LimitPlans;
use tresor_coordinator_state::access::{AccessChange, Grant, Scope};
use tresor_coordinator_state::command::{
    Command, CommittedPoint, GroupBackupResult, GroupQuiesce, ItemSpec, JobSpec, MachinePoint, MachineSpec, Outcome,
    PointNote, PolicySpec, VmLocator, Work,
};
use tresor_coordinator_state::damage::DAMAGE_FORM;
use tresor_coordinator_state::limits::{LimitRates, LimitRule, LimitSubject};
use tresor_coordinator_state::mass_restores::Needs;
use tresor_coordinator_state::signal::Sample;
use tresor_coordinator_state::testing::{Acts as _, MAIN, Story, item_id, item_spec};
use tresor_coordinator_state::work::{BackupJob, GroupBackupJob};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, JobId, MachineId, PointId, PolicyId};

use super::*;

const DAY: i64 = 24 * 3600 * 1000;
const GOLD: PolicyId = PolicyId([1; 16]);

fn story_with_gold(together: Option<GroupQuiesce>) -> Story {
    let mut story = Story::new();
    for to in story.state.marks().form + 1..=DAMAGE_FORM {
        story.does(Command::RaiseVersion { to });
    }
    story.does(Command::SetTogether {
        policy: GOLD,
        version: None,
        spec: PolicySpec {
            name: String::from("gold"),
            zone: String::from("UTC"),
            retention: String::from("last 9"),
            priority: 5,
            ..PolicySpec::default()
        },
        together,
    });
    story
}

fn everything() -> v1::MassRestoreRequest {
    v1::MassRestoreRequest {
        all: true,
        ..Default::default()
    }
}

fn chosen(story: &Story, request: &v1::MassRestoreRequest) -> Vec<(String, Option<PointId>)> {
    let items = select(&story.state, request).unwrap().items.into_iter();
    items.map(|item| (item.name, item.point.ok())).collect()
}

fn points(story: &Story, request: &v1::MassRestoreRequest) -> Vec<Option<PointId>> {
    chosen(story, request).into_iter().map(|(_, point)| point).collect()
}

fn committed(story: &Story, job: JobId, number: u64) -> CommittedPoint {
    CommittedPoint {
        point: PointId(u128::from(job.0 << 8 | number).to_le_bytes()),
        time: story.now,
        manifest: [4; 32],
        consistency: Consistency::Crash,
        slots: Vec::new(),
        slot_map: 0,
        slots_missing: Vec::new(),
        findings_seen: 0,
        counts: Default::default(),
    }
}

#[test]
fn the_most_important_items_come_first_as_of_one_time_and_none_is_left_out() {
    let mut story = story_with_gold(None);
    let (app, web) = (story.protect("app", None), story.protect("web", Some(GOLD)));
    let old_web = story.backs_up(web);
    let at = story.now.plus(1000).to_string();
    story.advance(DAY);
    let (new_app, new_web) = (story.backs_up(app), story.backs_up(web));
    let newest = [("web".into(), Some(new_web)), ("app".into(), Some(new_app))];
    assert_eq!(chosen(&story, &everything()), newest);
    let earlier = v1::MassRestoreRequest { at, ..everything() };
    assert_eq!(points(&story, &earlier), [Some(old_web), None]);
}

#[test]
fn labels_and_tenants_choose_items() {
    let mut story = story_with_gold(None);
    let labels = BTreeMap::from([(String::from("team"), String::from("shop"))]);
    story.protect("other", None);
    story.does(Command::Protect {
        item: item_id("web", MAIN),
        spec: ItemSpec {
            labels: labels.clone(),
            ..item_spec("web", MAIN, None)
        },
        also: true,
    });
    let grant = Grant {
        role: String::from("restorer"),
        scope: Scope {
            labels: labels.clone(),
            ..Scope::default()
        },
    };
    story.does(Command::Access(AccessChange::Group(String::from("shop"), Some(grant))));
    let of_tenant = |tenant: &str| v1::MassRestoreRequest {
        tenant: tenant.to_owned(),
        ..everything()
    };
    let by_label = v1::MassRestoreRequest {
        labels: labels.into_iter().collect(),
        ..everything()
    };
    assert_eq!(chosen(&story, &by_label), [("web".into(), None)]);
    assert_eq!(chosen(&story, &of_tenant("shop")), [("web".into(), None)]);
    assert!(select(&story.state, &of_tenant("nobody")).is_err());
}

#[test]
fn an_item_with_a_suspect_change_gets_its_last_clean_point() {
    let mut story = story_with_gold(None);
    let item = story.protect("web", Some(GOLD));
    let mut night = |scrambled: u64| {
        story.advance(DAY);
        let work = Work::Backup(BackupJob { item, keep_until: None });
        let job = JobId(story.makes(Command::Enqueue(JobSpec::at_once(MAIN, work, story.now))));
        let made = committed(&story, job, 0);
        let point = made.point;
        let sample = Sample {
            data: 400 << 20,
            stored: (2 + scrambled) << 20,
            scrambled: scrambled << 20,
        };
        let outcome = Outcome::Measured(Box::new(Outcome::Backup(made)), vec![(point, sample)]);
        story.ends_well(job, story.worker, outcome);
        point
    };
    let clean = (0..7).map(|_| night(0)).collect::<Vec<_>>().pop();
    let encrypted = night(300);
    let last_clean = v1::MassRestoreRequest {
        last_clean: true,
        ..everything()
    };
    assert_eq!(points(&story, &last_clean), [clean]);
    assert_eq!(points(&story, &everything()), [Some(encrypted)]);
    assert_eq!(select(&story.state, &everything()).unwrap().warnings.len(), 1);
}

/// Backs the items up at one instant.
fn back_up_together(story: &mut Story, items: &[ItemId], moment: u64) -> Vec<Option<PointId>> {
    story.advance(DAY);
    let work = Work::Together(GroupBackupJob {
        items: items.to_vec(),
        moment,
        jobs: 1,
        made: Vec::new(),
    });
    let job = JobId(story.makes(Command::Enqueue(JobSpec::at_once(MAIN, work, story.now))));
    let made = Vec::from_iter(items.iter().zip(0..).map(|(item, number)| MachinePoint {
        item: *item,
        point: committed(story, job, number),
        note: PointNote {
            moment,
            ..PointNote::default()
        },
        read_all: false,
        lied: false,
    }));
    let points = made.iter().map(|made| Some(made.point.point)).collect();
    let result = GroupBackupResult {
        made,
        failed: Vec::new(),
        retry_at: None,
        counts: Default::default(),
    };
    story.ends_well(job, story.worker, Outcome::Machines(result));
    points
}

#[test]
fn a_consistency_group_goes_back_to_its_last_common_instant() {
    let mut story = story_with_gold(Some(GroupQuiesce::Freeze));
    let items = [("db", 1), ("web", 2)].map(|(name, uuid)| {
        story.does(Command::ProtectMachine {
            item: item_id(name, MAIN),
            spec: item_spec(name, MAIN, Some(GOLD)),
            machine: MachineSpec::new(VmLocator::Libvirt(MachineId([uuid; 16]))),
            also: true,
        });
        item_id(name, MAIN)
    });
    back_up_together(&mut story, &items, 1);
    let common = back_up_together(&mut story, &items, 2);
    assert!(select(&story.state, &everything()).unwrap().warnings.is_empty());
    story.advance(DAY);
    story.backs_up(items[1]);
    assert_eq!(points(&story, &everything()), common);
    let warnings = select(&story.state, &everything()).unwrap().warnings;
    assert!(warnings[0].contains("its last common instant"), "{warnings:?}");
}

#[test]
fn the_slowest_link_or_the_limit_of_the_store_decides_the_forecast() {
    let mut story = story_with_gold(None);
    story.adds_worker("w2");
    let item = story.protect("web", None);
    let point = story.backs_up(item);
    let items = ["w1", "w1", "w2"].map(|host| MassItem {
        point: Some(point),
        host: host.to_owned(),
        needs: Needs {
            download: 100_000,
            ..Needs::default()
        },
        ..MassItem::default()
    });
    let links = BTreeMap::from([(String::from("w1"), 10_000), (String::from("w2"), 2000)]);
    let forecast = |story: &Story| {
        let mut limits = LimitPlans::default();
        limits.refresh(&story.state);
        let now = (&limits, story.now.timestamp());
        seconds(&story.state, now, &MassOptions::default(), &items.each_ref(), &links)
    };
    assert_eq!(forecast(&story), 51);
    story.does(Command::SetLimit {
        subject: LimitSubject::Store(story.state.vaults().get(&MAIN).unwrap().spec.url.clone()),
        rule: LimitRule {
            windows: Vec::new(),
            zone: String::from("UTC"),
            rates: LimitRates {
                download: Some(1000),
                ..LimitRates::default()
            },
        },
    });
    assert_eq!(forecast(&story), 300);
}
