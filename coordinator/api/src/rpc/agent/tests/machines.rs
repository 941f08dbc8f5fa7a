//! Machines as workers tell of them, their backups, and how the jobs of a group wait for each other.

use std::collections::BTreeMap;

use super::*;
use tresor_coordinator_leader::group_barrier::GroupBarriers;
use tresor_coordinator_state::command::{MachineSpec, MachineTarget, VmLocator};
use tresor_coordinator_state::testing::{START, item_id, item_spec};
use tresor_coordinator_state::work::{BackupJob, GroupBackupJob, MachineRestoreJob};
use tresor_vocabulary::ids::MachineId;

const WEB: MachineId = MachineId([0x51; 16]);
const DB: MachineId = MachineId([0x52; 16]);

fn seen(machine: MachineId, marked_by: &[ItemId]) -> v1::SeenMachine {
    v1::SeenMachine {
        uuid: machine.0.to_vec().into(),
        name: String::from("vm"),
        state: String::from("running"),
        marked_by: marked_by.iter().map(|item| item.0.to_vec().into()).collect(),
        ..v1::SeenMachine::default()
    }
}

/// The end of a lease of machines. Each gets the point of its number; one without a number failed.
fn machines_made(lease: &v1::Lease, machines: &[(ItemId, Option<u8>)]) -> v1::CompleteRequest {
    let mut done = v1::MachinesMade::default();
    for (item, point) in machines {
        let item = item.0.to_vec().into();
        match point.map(|point| made(lease, point).outcome) {
            Some(Some(Outcome::Point(point))) => done.made.push(v1::MachineMade {
                item,
                point: Some(point),
                less: String::from("the guest agent does not answer"),
                read_all: true,
                ..v1::MachineMade::default()
            }),
            _ => done.failed.push(v1::MachineFailed {
                item,
                kind: String::from("retry"),
                message: String::from("somebody else backs it up"),
                hint: String::new(),
            }),
        }
    }
    v1::CompleteRequest {
        outcome: Some(Outcome::Machines(done)),
        ..made(lease, 0)
    }
}

fn backup_work(lease: &v1::Lease) -> v1::BackupWork {
    match &lease.work {
        Some(WorkMessage::Machines(work)) => work.clone(),
        other => panic!("{other:?}"),
    }
}

impl Story {
    fn adds_machine(&mut self, name: &str, machine: MachineId) -> ItemId {
        let item = item_id(name, MAIN);
        let mut spec = item_spec(name, MAIN, None);
        spec.disks.clear();
        self.node.does(Command::ProtectMachine {
            item,
            spec,
            machine: MachineSpec::new(VmLocator::Libvirt(machine)),
            also: false,
        });
        item
    }

    /// Has a worker tell of all its machines; the checkpoints that it may forget.
    async fn sees(&self, worker: WorkerId, machines: Vec<v1::SeenMachine>) -> Vec<v1::Mark> {
        let request = v1::ReportMachinesRequest {
            inventory: None,
            drill_memory: 0,
            life: LIFE.to_vec().into(),
            machines,
        };
        let answer = Agent::report_machines(&self.service, self.by(worker, request)).await;
        answer.unwrap().into_inner().forget
    }

    async fn gathers(&self, worker: WorkerId, lease: &v1::Lease, reached: &str) -> Result<String, Status> {
        let request = v1::GatherRequest {
            life: LIFE.to_vec().into(),
            lease: lease.id,
            reached: reached.to_owned(),
        };
        let answer = Agent::gather(&self.service, self.by(worker, request)).await;
        answer.map(|answer| answer.into_inner().next)
    }
}

#[tokio::test]
async fn a_machine_is_backed_up_by_the_worker_that_tells_of_it() {
    let mut story = Story::with_vault().await;
    let item = story.adds_machine("web", WEB);
    story.enqueue(Work::Backup(BackupJob { item, keep_until: None }));
    assert_eq!(story.next(story.w1).await.unwrap(), None);
    assert!(story.sees(story.w2, vec![seen(WEB, &[item])]).await.is_empty());
    assert_eq!(story.next(story.w1).await.unwrap(), None);
    let lease = story.next(story.w2).await.unwrap().unwrap();
    let work = backup_work(&lease);
    let machine = work.machine.unwrap();
    assert_eq!(machine.uuid.as_ref(), WEB.0);
    assert_eq!(
        (machine.freeze.as_str(), machine.read_all.as_str(), machine.moment),
        ("agent", "due", 0)
    );
    assert!(work.disks.is_empty() && work.together.is_empty());

    let report = machines_made(&lease, &[(item, Some(1))]);
    story.complete(story.w2, report).await.unwrap();
    let (newest, less) = story.node.read(|state| {
        let newest = state.newest_point(item).unwrap();
        (newest, state.notes().get(&newest).unwrap().less.clone())
    });
    assert_eq!((newest, &*less), (PointId([1; 16]), "the guest agent does not answer"));

    // Its next backup reads what changed since that point.
    story.enqueue(Work::Backup(BackupJob { item, keep_until: None }));
    let work = backup_work(&story.next(story.w2).await.unwrap().unwrap());
    assert_eq!(work.parent.as_ref(), [1; 16]);
    assert_eq!(work.machine.unwrap().read_all, "");
}

#[tokio::test]
async fn a_restore_that_defines_a_machine_is_work_that_earlier_workers_refuse() {
    let mut story = Story::with_vault().await;
    let point = story.point("web", 1).await;
    story.enqueue(Work::RestoreMachine(MachineRestoreJob {
        point,
        host: String::from("w1"),
        target: RestoreTarget {
            disk: String::new(),
            path: String::from("/restored"),
            format: String::new(),
            overwrite: false,
            in_place: false,
        },
        machine: MachineTarget {
            name: String::from("web-again"),
            same_identity: false,
            networks: BTreeMap::new(),
            start: true,
        },
    }));
    let lease = story.next(story.w1).await.unwrap().unwrap();
    let Some(WorkMessage::RestoreMachine(work)) = lease.work else {
        panic!("{lease:?}");
    };
    assert_eq!(work.path, "/restored");
    assert!(work.machine.is_some_and(|machine| machine.start));
}

#[tokio::test]
async fn a_worker_hears_which_checkpoints_no_backup_needs_any_more() {
    let mut story = Story::with_vault().await;
    let (web, db) = (story.adds_machine("web", WEB), story.adds_machine("db", DB));
    let of_others = ItemId([9; 16]);
    let machines = || vec![seen(WEB, &[web, of_others]), seen(DB, &[db])];
    assert!(story.sees(story.w1, machines()).await.is_empty());
    story.node.does(Command::Unprotect { item: db });
    let forget = v1::Mark {
        machine: DB.0.to_vec().into(),
        item: db.0.to_vec().into(),
    };
    assert_eq!(story.sees(story.w1, machines()).await, [forget]);
}

#[tokio::test]
async fn machines_of_one_job_go_on_without_those_that_have_their_points() {
    let mut story = Story::with_vault().await;
    let (web, db) = (story.adds_machine("web", WEB), story.adds_machine("db", DB));
    story.sees(story.w1, vec![seen(WEB, &[]), seen(DB, &[])]).await;
    story.enqueue(Work::Together(GroupBackupJob {
        items: vec![web, db],
        moment: 77,
        jobs: 1,
        made: Vec::new(),
    }));
    let lease = story.next(story.w1).await.unwrap().unwrap();
    let first = backup_work(&lease);
    assert_eq!((first.item.as_ref(), first.machine.unwrap().moment), (&web.0[..], 77));
    let others: Vec<&[u8]> = first.together.iter().map(|work| work.item.as_ref()).collect();
    assert_eq!(others, [&db.0[..]]);

    let report = machines_made(&lease, &[(web, Some(1)), (db, None)]);
    story.complete(story.w1, report.clone()).await.unwrap();
    let job = story.job(&lease);
    assert_eq!(job.spec.work.items(), [db]);
    assert!(
        matches!(job.state, JobState::Queued { not_before } if not_before > job.attempts[0].ended.unwrap()),
        "{job:?}"
    );
    // The worker lost the answer, and has to hear the same again: else it would throw its new checkpoints away.
    story.complete(story.w1, report).await.unwrap();
    assert_eq!(story.job(&lease), job);
}

#[tokio::test]
async fn workers_of_a_group_wait_for_each_other_at_each_step() {
    let mut story = Story::with_vault().await;
    // Jobs are made now by the machine's clock, too.
    let behind = jiff::Timestamp::now().as_millisecond() - START.0;
    story.node.advance(behind.max(0));
    story.service.services.presence.lock().unwrap().moments = GroupBarriers::of_new_leader(0);
    let mut leases = Vec::new();
    for (name, machine, worker) in [("web", WEB, story.w1), ("db", DB, story.w2)] {
        let item = story.adds_machine(name, machine);
        story.sees(worker, vec![seen(machine, &[])]).await;
        story.enqueue(Work::Together(GroupBackupJob {
            items: vec![item],
            moment: 77,
            jobs: 2,
            made: Vec::new(),
        }));
        leases.push(story.next(worker).await.unwrap().unwrap());
    }
    for (reached, next) in [
        ("ready", "hold"),
        ("held", "begin"),
        ("begun", "release"),
        ("released", "together"),
    ] {
        let (one, other) = tokio::join!(
            story.gathers(story.w1, &leases[0], reached),
            story.gathers(story.w2, &leases[1], reached)
        );
        assert_eq!((one.unwrap().as_str(), other.unwrap().as_str()), (next, next));
    }
    assert_eq!(kind(story.gathers(story.w1, &leases[0], "away").await), "invalid");
    assert_eq!(kind(story.gathers(story.w1, &leases[1], "held").await), "denied");
    let alone = story.backup("files").await;
    assert_eq!(kind(story.gathers(story.w1, &alone, "ready").await), "invalid");
}

#[tokio::test]
async fn the_vm_of_a_drill_enters_no_inventory() {
    let story = Story::with_vault().await;
    let drill = tresor_proto::drill::mark_as_drill(WEB);
    story.sees(story.w1, vec![seen(WEB, &[]), seen(drill, &[])]).await;
    assert!(story.service.services.presence().machines().on(story.w1).eq([WEB]));
}

#[tokio::test]
async fn a_backup_that_finds_its_vm_migrated_is_refused_before_the_next_discovery() {
    use v1::vm_copy::Activity;
    let mut story = Story::with_vault().await;
    let item = story.adds_machine("web", WEB);
    story.sees(story.w1, vec![seen(WEB, &[])]).await;
    assert_eq!(
        story.node.read(|state| state.location(item).unwrap().worker.clone()),
        "w1"
    );
    story.enqueue(Work::Backup(BackupJob { item, keep_until: None }));
    let lease = story.next(story.w1).await.unwrap().unwrap();
    // The last one is the same copy after a restart of libvirt.
    for (activity, may_read) in [
        (Activity::Stopped, true),
        (Activity::Migrated, false),
        (Activity::Defined, false),
    ] {
        let request = v1::ConfirmSourceRequest {
            lease: lease.id,
            item: item.0.to_vec().into(),
            copy: Some(v1::VmCopy {
                activity: activity.into(),
                ..Default::default()
            }),
        };
        let answer = Agent::confirm_source(&story.service, story.by(story.w1, request)).await;
        assert_eq!(
            answer.unwrap().into_inner().refusal.is_empty(),
            may_read,
            "{activity:?}"
        );
    }
}

#[tokio::test]
async fn pickers_get_what_hosts_offer_what_a_vault_uses_and_what_its_standby_has() {
    let mut story = Story::with_vault().await;
    story.adds_machine("web", WEB);
    let pools = |names: &[&str]| v1::HostResources {
        pools: names.iter().map(|name| (*name).to_owned()).collect(),
        ..Default::default()
    };
    let uses = [(WEB, "fast"), (DB, "slow")].map(|(machine, pool)| v1::ResourceUse {
        machines: vec![machine.0.to_vec().into()],
        resources: Some(pools(&[pool])),
    });
    let request = v1::ReportMachinesRequest {
        inventory: Some(v1::HostInventory {
            offered: Some(pools(&["slow", "fast", "slow", "line\nbreak"])),
            uses: uses.into(),
        }),
        life: LIFE.to_vec().into(),
        machines: vec![seen(WEB, &[]), seen(DB, &[])],
        ..Default::default()
    };
    assert_eq!(story.next(story.w1).await.unwrap(), None);
    Agent::report_machines(&story.service, story.by(story.w1, request))
        .await
        .unwrap();
    let services = &story.service.services;
    services
        .resources
        .note_standby(MAIN, r#"{"hosts": {"pools": ["far"]}}"#);
    // The report of an earlier version has no hosts.
    services.resources.note_standby(MAIN, "{}");

    let caller = story.by(story.w1, ()).extensions().get::<Caller>().unwrap().clone();
    let request = v1::GetSiteResourcesRequest {
        vault: String::from("main"),
        ..Default::default()
    };
    let found = services.get_site_resources(&caller, request).await.unwrap();
    let lists = [found.offered, found.used, found.other_site].map(|resources| resources.unwrap().pools);
    assert_eq!(lists, [vec!["fast", "slow"], vec!["fast"], vec!["far"]]);
    let status = services.get_status(&caller, Default::default()).await.unwrap();
    assert_eq!(status.new_machines, 1);
}
