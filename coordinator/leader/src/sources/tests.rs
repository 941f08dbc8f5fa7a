use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_state::command::{Command, MachineSpec, VmLocator};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::observations::Observation;
use tresor_coordinator_state::testing::{Acts as _, LIFE, MAIN, Story, item_spec};
use tresor_vocabulary::ids::MachineId;

use super::Activity::{Active, Defined, Migrated, Stopped, Unspecified};
use super::*;
use crate::inventory::{ReportedVm, SETTLED_MS};
use crate::placement::choose;
use crate::plans::Plans;
use crate::timing::Timing;

const VM: MachineId = MachineId([0x51; 16]);
const ITEM: ItemId = ItemId([0x52; 16]);
const OLD_DISKS: StorageId = StorageId([1; 16]);
const NEW_DISKS: StorageId = StorageId([2; 16]);

/// A leader with one protected VM, and the workers `h1` to `h3`.
struct Leader {
    story: Story,
    presence: Presence,
    now_ms: u64,
}

impl Leader {
    fn new() -> Self {
        let mut story = Story::new();
        story.adds_worker("h1");
        story.adds_worker("h2");
        story.adds_worker("h3");
        story.does(Command::ProtectMachine {
            item: ITEM,
            spec: item_spec("web", MAIN, None),
            machine: MachineSpec::new(VmLocator::Libvirt(VM)),
            also: false,
        });
        Self {
            story,
            presence: Presence::default(),
            now_ms: 0,
        }
    }

    /// The VM runs on `h1`.
    fn running() -> Self {
        let mut leader = Self::new();
        leader.reports("h1", Active, OLD_DISKS);
        leader
    }

    /// The VM has migrated to `h2`, and runs there.
    fn migrated(disks: StorageId) -> Self {
        let mut leader = Self::running();
        leader.reports("h2", Active, disks);
        leader.reports("h1", Migrated, OLD_DISKS);
        assert_eq!(leader.source().unwrap(), "h2");
        leader
    }

    fn id(&self, host: &str) -> WorkerId {
        self.story.state.worker_named(host).unwrap()
    }

    fn restart(&mut self) {
        self.presence = Presence::of_new_leader(self.now_ms, 0, Timing::default());
    }

    fn reports(&mut self, host: &str, activity: Activity, storage: StorageId) {
        let seen = ReportedVm {
            name: String::from("web"),
            doing: if activity == Active {
                PowerState::Running
            } else {
                PowerState::Off
            },
            bytes: 1,
            disks: 1,
            metadata: BTreeMap::new(),
            marked_by: BTreeSet::new(),
            missing_secret: None,
            copy: VmCopy {
                activity,
                storage: Some(storage),
            },
            restored_from: None,
            disk_names: Vec::new(),
        };
        self.lists(host, BTreeMap::from([(VM, seen)]));
    }

    fn lists(&mut self, host: &str, machines: BTreeMap<MachineId, ReportedVm>) {
        let worker = self.id(host);
        self.presence.hear(worker, LIFE, 0, self.now_ms);
        self.presence.note_machines(&self.story.state, worker, machines);
        self.record(after_report(&self.story.state, &self.presence, worker, self.now_ms));
    }

    fn record(&mut self, changes: Vec<LocationChange>) {
        if !changes.is_empty() {
            self.story.does(Command::Observe(Observation::Locations(changes)));
        }
    }

    fn copies(&self) -> VmCopies<'_> {
        VmCopies::of(&self.story.state, &self.presence, ITEM)
    }

    fn source(&self) -> Result<&str, SourceProblem> {
        let worker = self.copies().source()?;
        Ok(&self.story.state.workers().get(&worker).unwrap().name)
    }

    fn backs_up(&mut self, host: &str) -> Result<(), SourceProblem> {
        let change = self.copies().before_backup(self.id(host), self.now_ms);
        self.record(Vec::from_iter(change));
        self.copies().confirm(self.id(host))
    }

    fn locate(&mut self, host: &str) {
        self.story.does(Command::LocateItem {
            item: ITEM,
            worker: host.to_owned(),
        });
    }
}

#[test]
fn a_new_leader_gives_the_backup_of_a_stopped_vm_to_the_host_where_it_last_ran() {
    let mut leader = Leader::migrated(NEW_DISKS);
    leader.restart();
    leader.reports("h2", Defined, NEW_DISKS);
    leader.reports("h1", Defined, OLD_DISKS);
    let job = leader.story.queues(ITEM, MAIN);
    let Story { state, now, .. } = &leader.story;
    let next = |host| choose(state, &leader.presence, &Plans::default(), leader.id(host), *now, 0);
    assert_eq!((next("h1"), next("h2")), (None, Some(job)));
    assert_eq!(leader.copies().other_copies(), [(leader.id("h1"), Defined)]);
}

#[test]
fn backups_wait_for_an_offline_host_until_the_operator_names_another() {
    for disks in [NEW_DISKS, OLD_DISKS] {
        let mut leader = Leader::migrated(disks);
        leader.restart();
        leader.now_ms += 100 * SETTLED_MS;
        leader.reports("h1", Migrated, OLD_DISKS);
        assert_eq!(leader.backs_up("h1"), Err(SourceProblem::Elsewhere("h2".into())));
        leader.locate("h1");
        assert_eq!(leader.backs_up("h1"), Ok(()));
        leader.reports("h2", Active, disks);
        assert_eq!(leader.source().unwrap(), "h2", "the VM runs there after all");
    }
}

#[test]
fn a_migration_to_a_host_without_a_worker_is_remembered_when_libvirt_forgets_it() {
    let mut leader = Leader::running();
    leader.reports("h1", Migrated, OLD_DISKS);
    leader.restart();
    leader.reports("h1", Defined, OLD_DISKS);
    for (activity, disks) in [(Defined, OLD_DISKS), (Stopped, NEW_DISKS)] {
        leader.reports("h2", activity, disks);
        assert_eq!(leader.source(), Err(SourceProblem::MigratedAway("h1".into())));
    }
    leader.reports("h2", Active, NEW_DISKS);
    assert_eq!(leader.backs_up("h2"), Ok(()));
}

#[test]
fn moves_on_shared_storage_need_no_command() {
    let mut leader = Leader::running();
    leader.reports("h1", Migrated, OLD_DISKS);
    leader.reports("h2", Stopped, OLD_DISKS);
    assert_eq!(leader.backs_up("h2"), Ok(()), "it was stopped before any report");
    assert!(leader.copies().other_copies().is_empty());
    leader.lists("h2", BTreeMap::new());
    leader.reports("h1", Migrated, OLD_DISKS);
    assert_eq!(leader.backs_up("h1"), Ok(()), "only the old definition is left");
}

#[test]
fn the_abandoned_copy_does_not_count_when_the_vm_is_deleted() {
    let mut leader = Leader::migrated(NEW_DISKS);
    leader.lists("h2", BTreeMap::new());
    leader.reports("h1", Defined, OLD_DISKS);
    assert_eq!(leader.backs_up("h1"), Err(SourceProblem::Elsewhere("h2".into())));
}

#[test]
fn the_target_of_a_failed_migration_never_counts() {
    let mut leader = Leader::running();
    leader.reports("h1", Unspecified, OLD_DISKS);
    leader.reports("h2", Unspecified, NEW_DISKS);
    leader.reports("h1", Stopped, OLD_DISKS);
    leader.reports("h2", Defined, NEW_DISKS);
    assert_eq!(leader.source().unwrap(), "h1");
}

#[test]
fn an_old_copy_that_starts_does_not_displace_the_running_vm_under_any_leader() {
    let mut leader = Leader::migrated(NEW_DISKS);
    for _ in 0..2 {
        leader.reports("h1", Active, OLD_DISKS);
        assert_eq!(leader.backs_up("h1"), Err(SourceProblem::Elsewhere("h2".into())));
        leader.restart();
    }
    leader.now_ms += SETTLED_MS;
    leader.reports("h1", Active, OLD_DISKS);
    assert_eq!(leader.backs_up("h1"), Ok(()), "the other host is lost");
}

#[test]
fn two_stopped_copies_without_evidence_need_the_operators_word() {
    let mut never_seen = Leader::new();
    never_seen.reports("h1", Defined, OLD_DISKS);
    assert_eq!(never_seen.backs_up("h1"), Ok(()));
    let mut rebooted = Leader::running();
    rebooted.reports("h1", Defined, OLD_DISKS);
    for (mut leader, activity) in [(never_seen, Defined), (rebooted, Stopped)] {
        leader.reports("h2", activity, NEW_DISKS);
        leader.restart();
        leader.reports("h1", Defined, OLD_DISKS);
        assert_eq!(leader.source(), Err(SourceProblem::Ambiguous("h1".into())));
        leader.reports("h2", activity, NEW_DISKS);
        leader.locate("h2");
        assert_eq!(leader.backs_up("h2"), Ok(()));
    }
}

#[test]
fn after_an_upgrade_the_host_of_the_last_backup_counts() {
    let mut leader = Leader::new();
    let h2 = leader.id("h2");
    leader.story.makes_point(ITEM, MAIN, h2);
    leader.reports("h1", Defined, OLD_DISKS);
    assert_eq!(leader.backs_up("h1"), Err(SourceProblem::Elsewhere("h2".into())));
}

#[test]
fn an_unchanged_report_costs_no_log_entry() {
    let mut leader = Leader::migrated(OLD_DISKS);
    leader.reports("h2", Stopped, OLD_DISKS);
    let applied = leader.story.state.marks().applied;
    leader.reports("h1", Migrated, OLD_DISKS);
    leader.reports("h2", Stopped, OLD_DISKS);
    assert_eq!(leader.backs_up("h2"), Ok(()));
    assert_eq!(leader.story.state.marks().applied, applied);
}

#[test]
fn a_copy_that_ran_beside_the_vm_never_takes_over() {
    let mut leader = Leader::migrated(NEW_DISKS);
    leader.reports("h1", Active, OLD_DISKS);
    leader.reports("h2", Active, NEW_DISKS);
    leader.restart();
    leader.now_ms += SETTLED_MS;
    leader.reports("h1", Active, OLD_DISKS);
    assert_eq!(leader.backs_up("h1"), Err(SourceProblem::Elsewhere("h2".into())));
    leader.reports("h2", Stopped, NEW_DISKS);
    assert_eq!(leader.backs_up("h2"), Ok(()));
}

#[test]
fn the_last_report_of_a_dead_host_blocks_no_backup() {
    let mut leader = Leader::running();
    leader.now_ms += SETTLED_MS;
    leader.reports("h2", Active, OLD_DISKS);
    leader.reports("h2", Stopped, OLD_DISKS);
    assert_eq!(leader.backs_up("h2"), Ok(()));
}

#[test]
fn a_known_old_copy_is_no_rival_after_a_reboot() {
    let mut leader = Leader::running();
    leader.reports("h1", Stopped, OLD_DISKS);
    leader.reports("h2", Active, NEW_DISKS);
    leader.reports("h2", Defined, NEW_DISKS);
    assert_eq!(leader.backs_up("h2"), Ok(()));
}

#[test]
fn the_operators_word_ends_with_the_next_migration() {
    let mut leader = Leader::new();
    leader.locate("h1");
    leader.reports("h1", Defined, OLD_DISKS);
    leader.reports("h1", Migrated, OLD_DISKS);
    assert_eq!(leader.backs_up("h1"), Err(SourceProblem::MigratedAway("h1".into())));
}

#[test]
fn a_recovered_cluster_reads_a_stopped_copy_only_when_its_workers_are_back() {
    let mut leader = Leader::new();
    leader.story.does(Command::StopExpiry { step: FOUNDED_AGAIN });
    leader.reports("h1", Defined, OLD_DISKS);
    assert_eq!(leader.backs_up("h1"), Err(SourceProblem::Unconfirmed));
    leader.story.acts(Actor::Founder, Command::ConfirmClock);
    assert_eq!(leader.backs_up("h1"), Ok(()));
}

#[test]
fn a_third_host_on_the_old_storage_does_not_take_over_from_a_migrated_vm() {
    let mut leader = Leader::running();
    leader.reports("h3", Stopped, OLD_DISKS);
    leader.reports("h1", Active, OLD_DISKS);
    leader.reports("h1", Migrated, OLD_DISKS);
    assert_eq!(leader.backs_up("h3"), Err(SourceProblem::MigratedAway("h1".into())));
    leader.reports("h2", Active, NEW_DISKS);
    assert_eq!(leader.backs_up("h2"), Ok(()));
}

#[test]
fn a_mere_definition_takes_over_only_from_a_vm_that_was_seen_to_stop() {
    for (last_seen, expected) in [(Active, Err(SourceProblem::Elsewhere("h1".into()))), (Stopped, Ok(()))] {
        let mut leader = Leader::running();
        leader.reports("h3", Defined, OLD_DISKS);
        leader.reports("h1", last_seen, OLD_DISKS);
        leader.restart();
        leader.reports("h3", Defined, OLD_DISKS);
        leader.lists("h1", BTreeMap::new());
        assert_eq!(leader.backs_up("h3"), expected);
    }
}

#[test]
fn a_copy_that_has_run_between_two_reports_disputes_the_stopped_vm() {
    let mut leader = Leader::running();
    leader.reports("h2", Stopped, NEW_DISKS);
    leader.reports("h1", Active, OLD_DISKS);
    leader.reports("h1", Stopped, OLD_DISKS);
    assert_eq!(leader.backs_up("h1"), Ok(()), "that run was before the VM's");
    leader.reports("h2", Defined, NEW_DISKS);
    leader.reports("h2", Stopped, NEW_DISKS);
    assert_eq!(leader.backs_up("h1"), Err(SourceProblem::Ambiguous("h1".into())));
}

#[test]
fn one_late_report_of_the_old_host_does_not_make_the_migrated_vm_a_second_copy() {
    for (late_reports, expected) in [(1, Ok(())), (2, Err(SourceProblem::MigratedAway("h1".into())))] {
        let mut leader = Leader::running();
        leader.reports("h2", Active, NEW_DISKS);
        for _ in 0..late_reports {
            leader.reports("h1", Active, OLD_DISKS);
        }
        leader.reports("h1", Migrated, OLD_DISKS);
        assert_eq!(leader.backs_up("h2"), expected);
    }
}

#[test]
fn a_late_report_does_not_block_a_migration_that_undefines_its_source() {
    let mut leader = Leader::running();
    leader.reports("h2", Active, NEW_DISKS);
    leader.reports("h1", Active, OLD_DISKS);
    leader.lists("h1", BTreeMap::new());
    assert_eq!(leader.backs_up("h2"), Ok(()));
}
