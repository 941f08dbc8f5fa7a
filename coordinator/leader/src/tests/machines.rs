//! Machines begin where they are, and those that belong together at one moment.

use tresor_coordinator_state::command::{GroupQuiesce, MachineSpec, VmLocator};
use tresor_coordinator_state::groups::TOGETHER_MAX;
use tresor_coordinator_state::testing::item_spec;
use tresor_coordinator_state::work::{BackupJob, GroupBackupJob};
use tresor_vocabulary::ids::MachineId;

use super::*;
use crate::inventory::{PowerState, ReportedVm, SETTLED_MS};
use crate::pass::due_groups;

impl World {
    /// With a policy whose machines belong together.
    fn together() -> Self {
        let mut world = Self::new();
        let spec = world.state.policies().get(&POLICY).unwrap().spec.clone();
        world.done(Command::SetTogether {
            policy: POLICY,
            version: Some(0),
            spec,
            together: Some(GroupQuiesce::Freeze),
        });
        world
    }

    /// Protects a machine, whose number its UUID has, too.
    fn machine(&mut self, number: u8, vault: VaultId) -> ItemId {
        let item = ItemId([number; 16]);
        self.done(Command::ProtectMachine {
            item,
            spec: ItemSpec {
                disks: Vec::new(),
                ..item_spec(&format!("vm-{number}"), vault, Some(POLICY))
            },
            machine: MachineSpec::new(VmLocator::Libvirt(MachineId([number; 16]))),
            also: false,
        });
        item
    }

    /// Has a worker see these machines, and no others.
    fn sees(&mut self, worker: WorkerId, numbers: impl IntoIterator<Item = u8>) {
        let seen = |number: u8| ReportedVm {
            name: format!("vm-{number}"),
            doing: PowerState::Running,
            bytes: 1 << 30,
            disks: 1,
            metadata: BTreeMap::new(),
            marked_by: BTreeSet::new(),
            missing_secret: None,
            copy: PowerState::Running.into(),
            restored_from: None,
            disk_names: Vec::new(),
        };
        let machines = numbers
            .into_iter()
            .map(|number| (MachineId([number; 16]), seen(number)));
        self.presence.note_machines(&self.state, worker, machines.collect());
    }

    fn groups_at(&self, now_ms: u64) -> Vec<Command> {
        due_groups(&self.state, &self.presence, &self.plans, self.now, now_ms)
    }

    fn groups(&self) -> Vec<Command> {
        self.groups_at(SETTLED_MS)
    }
}

fn works(commands: &[Command]) -> Vec<Work> {
    let work = |command: &Command| match command {
        Command::Enqueue(job) => job.work.clone(),
        other => panic!("{other:?}"),
    };
    commands.iter().map(work).collect()
}

#[test]
fn the_backup_of_a_machine_begins_where_it_is_now() {
    let mut world = World::new();
    let [one, other] = ["w1", "w2"].map(|name| world.ready_worker(name));
    let item = world.machine(10, VAULT);
    let job = world.backup(item, VAULT);
    assert_eq!((world.choose(one, 0), world.choose(other, 0)), (None, None));
    let Some(WaitReason::NoWorker(workers)) = world.explain(job) else {
        panic!("{:?}", world.explain(job));
    };
    assert!(
        workers.iter().all(|(_, unfit)| *unfit == Unfit::Machine),
        "nobody has told of it: {workers:?}"
    );
    world.sees(one, [10]);
    assert_eq!((world.choose(one, 0), world.choose(other, 0)), (Some(job), None));
    world.sees(other, [10]);
    assert_eq!((world.choose(one, 0), world.choose(other, 0)), (None, Some(job)));
    world.sees(other, []);
    assert_eq!((world.choose(one, 0), world.choose(other, 0)), (Some(job), None));
}

#[test]
fn the_worker_of_a_home_is_asked_for_every_machine() {
    let mut world = World::new();
    world.presence = Presence::of_one_process();
    let worker = world.ready_worker("w1");
    let item = world.machine(10, VAULT);
    let job = world.backup(item, VAULT);
    assert_eq!(world.choose(worker, 0), Some(job));
}

#[test]
fn machines_of_a_host_are_one_job_and_all_jobs_of_a_group_share_a_moment() {
    let mut world = World::together();
    let [one, other] = ["w1", "w2"].map(|name| world.ready_worker(name));
    let items: Vec<ItemId> = (10..14).map(|number| world.machine(number, VAULT)).collect();
    world.sees(one, [10, 11]);
    world.sees(other, [12]);
    world.now = at("2026-03-03T01:59:59Z");
    assert_eq!(world.groups(), []);
    world.now = at("2026-03-03T02:00:00Z");
    assert_eq!(world.due(), [], "none of them goes by itself");
    assert_eq!(
        world.groups_at(SETTLED_MS - 1),
        [],
        "another worker may still tell of the last one"
    );
    let due = world.groups();
    let works = works(&due);
    let [
        Work::Together(GroupBackupJob {
            items: here,
            moment,
            jobs: 2,
            ..
        }),
        Work::Together(GroupBackupJob {
            items: there,
            moment: same,
            jobs: 2,
            ..
        }),
        Work::Backup(BackupJob { item: unseen, .. }),
    ] = works.as_slice()
    else {
        panic!("{works:?}");
    };
    assert_eq!(
        (here.as_slice(), there.as_slice(), *unseen),
        (&items[..2], &items[2..3], items[3])
    );
    assert_eq!(moment, same);
    assert_eq!(world.all(due), 3);
    assert_eq!(world.groups(), [], "they wait already");
}

#[test]
fn each_occurrence_has_a_moment_of_its_own() {
    let mut world = World::together();
    let worker = world.ready_worker("w1");
    for number in 10..12 {
        world.machine(number, VAULT);
    }
    world.sees(worker, 10..12);
    let mut moments = BTreeSet::new();
    for now in ["2026-03-03T02:00:00Z", "2026-03-03T02:00:01Z", "2026-03-04T02:00:00Z"] {
        world.now = at(now);
        let works = works(&world.groups());
        let [Work::Together(GroupBackupJob { moment, jobs: 1, .. })] = works.as_slice() else {
            panic!("{works:?}");
        };
        moments.insert(*moment);
    }
    assert_eq!(moments.len(), 3);
    assert!(!moments.contains(&0), "that says: none");
}

#[test]
fn a_machine_whose_last_backup_still_runs_is_not_waited_for() {
    let mut world = World::together();
    let worker = world.ready_worker("w1");
    let items: Vec<ItemId> = (10..13).map(|number| world.machine(number, VAULT)).collect();
    world.sees(worker, 10..13);
    let slow = world.backup(items[2], VAULT);
    world.lease(slow, worker);
    world.now = at("2026-03-03T02:00:00Z");
    let due = world.groups();
    let begun = works(&due);
    assert!(
        matches!(begun.as_slice(), [Work::Together(GroupBackupJob { items: of, .. })] if *of == items[..2]),
        "{begun:?}"
    );
    world.all(due);
    let epoch = world.state.jobs().get(&slow).unwrap().running().unwrap().epoch;
    world.done(Command::ExpireLease {
        job: slow,
        epoch,
        retry_at: None,
    });
    let late = works(&world.groups());
    assert!(
        matches!(late.as_slice(), [Work::Backup(BackupJob { item, .. })] if *item == items[2]),
        "{late:?}"
    );
}

#[test]
fn a_host_with_many_machines_gets_several_jobs_of_one_group() {
    let mut world = World::together();
    let worker = world.ready_worker("w1");
    let numbers = 10..12 + TOGETHER_MAX as u8;
    for number in numbers.clone() {
        world.machine(number, VAULT);
    }
    world.sees(worker, numbers);
    world.now = at("2026-03-03T02:00:00Z");
    let due = world.groups();
    let sizes: Vec<usize> = works(&due).iter().map(|work| work.items().len()).collect();
    assert_eq!(sizes, [TOGETHER_MAX, 2]);
    assert_eq!(world.all(due), 2);
}

#[test]
fn a_qemu_without_libvirt_belongs_to_the_group_of_its_host() {
    let mut world = World::together();
    let worker = world.ready_worker("w1");
    let seen = world.machine(10, VAULT);
    world.sees(worker, [10]);
    let bare = ItemId([11; 16]);
    world.done(Command::ProtectMachine {
        item: bare,
        spec: ItemSpec {
            host: String::from("w1"),
            disks: Vec::new(),
            ..item_spec("vm-11", VAULT, Some(POLICY))
        },
        machine: MachineSpec::new(VmLocator::Qmp(String::from("/run/vm-11.qmp"))),
        also: false,
    });
    world.now = at("2026-03-03T02:00:00Z");
    let works = works(&world.groups());
    assert!(
        matches!(works.as_slice(), [Work::Together(GroupBackupJob { items, jobs: 1, .. })] if *items == [seen, bare]),
        "{works:?}"
    );
}

#[test]
fn all_machines_of_a_home_are_one_job_whether_its_worker_has_told_of_them_or_not() {
    let mut world = World::together();
    world.presence = Presence::of_one_process();
    let worker = world.ready_worker("w1");
    let both = [10, 11].map(|number| world.machine(number, VAULT));
    world.sees(worker, [10]);
    world.now = at("2026-03-03T02:00:00Z");
    let works = works(&world.groups());
    assert!(
        matches!(works.as_slice(), [Work::Together(GroupBackupJob { items, jobs: 1, .. })] if *items == both),
        "{works:?}"
    );
}

#[test]
fn a_machine_is_not_where_a_removed_worker_saw_it() {
    let mut world = World::new();
    let [gone, other] = ["w1", "w2"].map(|name| world.ready_worker(name));
    let item = world.machine(10, VAULT);
    let job = world.backup(item, VAULT);
    world.sees(other, [10]);
    world.sees(gone, [10]);
    assert_eq!(world.choose(other, 0), None);
    world.done(Command::RemoveWorker { worker: gone });
    // It tells what it told before.
    world.sees(other, [10]);
    assert_eq!(world.choose(other, 0), Some(job));
}

#[test]
fn only_workers_with_the_provider_take_its_jobs_and_a_running_job_keeps_its_mark() {
    let mut world = World::new();
    let [one, other] = ["w1", "w2"].map(|name| world.ready_worker(name));
    let item = ItemId([10; 16]);
    let machine = MachineSpec::new(VmLocator::Provider(String::from("ceph:vms/db")));
    world.done(Command::ProtectMachine {
        item,
        spec: ItemSpec {
            host: String::new(),
            ..item_spec("db", VAULT, None)
        },
        machine,
        also: false,
    });
    let job = world.backup(item, VAULT);
    for (worker, error) in [(one, ""), (other, "invalid settings")] {
        world
            .presence
            .note_providers(worker, [(String::from("ceph"), error.to_owned())].into());
    }
    let file = world.item(11, VAULT, None);
    let later = world.backup(file, VAULT);
    assert_eq!((world.choose(one, 0), world.choose(other, 0)), (Some(job), Some(later)));

    let is_obsolete = |world: &World, item| {
        crate::providers::is_obsolete(&world.state, &tresor_vocabulary::provider::mark(item, PointId([1; 16])))
    };
    assert!(!is_obsolete(&world, item), "another cluster may have made it");
    let epoch = world.lease(job, one);
    world.done(Command::ExpireLease {
        job,
        epoch,
        retry_at: Some(world.now),
    });
    assert!(is_obsolete(&world, item) && !is_obsolete(&world, ItemId([99; 16])));
    world.lease(job, one);
    assert!(!is_obsolete(&world, item));
}
