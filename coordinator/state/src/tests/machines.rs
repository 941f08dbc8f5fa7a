//! Items that are machines: found by their UUIDs, protected by rules, backed up together.

use tresor_vocabulary::ids::MachineId;

use super::*;
use crate::rules::RuleSpec;
use crate::work::{GroupBackupJob, MachineRestoreJob};

const WEB: MachineId = MachineId([0x51; 16]);
const DB: MachineId = MachineId([0x52; 16]);

fn machine(uuid: MachineId) -> MachineSpec {
    MachineSpec::new(VmLocator::Libvirt(uuid))
}

/// An item whose disks nobody names.
fn without_disks(name: &str) -> ItemSpec {
    ItemSpec {
        disks: Vec::new(),
        ..item_spec(name, VAULT)
    }
}

fn protect(number: u64, name: &str, uuid: MachineId) -> Command {
    Command::ProtectMachine {
        item: item_id(number),
        spec: without_disks(name),
        machine: machine(uuid),
        also: false,
    }
}

/// The machines `web-1` and `db-1`, items 1 and 2, beside the item `web` of every bench.
fn two() -> (Bench, WorkerId) {
    let (mut bench, worker) = Bench::ready();
    bench.does(protect(1, "web-1", WEB));
    bench.does(protect(2, "db-1", DB));
    (bench, worker)
}

fn made(bench: &Bench, item: u64, point: u64) -> MachinePoint {
    MachinePoint {
        item: item_id(item),
        point: committed(&bench.state, point_id(point)),
        note: PointNote::default(),
        read_all: false,
        lied: false,
    }
}

fn done(made: Vec<MachinePoint>) -> GroupBackupResult {
    GroupBackupResult {
        made,
        failed: Vec::new(),
        retry_at: None,
        counts: counts(10),
    }
}

fn together(items: &[u64]) -> JobSpec {
    JobSpec {
        work: Work::Together(GroupBackupJob {
            items: items.iter().map(|item| item_id(*item)).collect(),
            moment: 77,
            jobs: 2,
            made: Vec::new(),
        }),
        ..backup_of(ITEM)
    }
}

/// Backs `web-1` up; the point is made of what `change` leaves.
fn back_up(bench: &mut Bench, worker: WorkerId, point: u64, change: impl FnOnce(&mut MachinePoint)) {
    let leased = bench.start_backup(item_id(1), worker);
    let mut made = made(bench, 1, point);
    change(&mut made);
    bench.completes(leased, Outcome::Machines(done(vec![made])));
}

#[test]
fn only_a_machine_can_be_protected_without_naming_disks() {
    let (mut bench, _) = Bench::ready();
    let plain = Command::Protect {
        item: item_id(1),
        spec: without_disks("files"),
        also: false,
    };
    assert!(matches!(bench.refuses(PERSON, plain), Refusal::Invalid { field, .. } if field == "disks"));
    assert_eq!(bench.does(protect(1, "web-1", WEB)), Reply::Item(item_id(1)));
    // Programs of earlier versions change it without a word about the machine.
    bench.does(Command::UpdateItem {
        item: item_id(1),
        version: 0,
        spec: without_disks("web-one"),
    });
    assert_eq!(bench.state.protected_machine(WEB), Some(item_id(1)));
}

#[test]
fn an_item_of_files_becomes_a_machine_and_keeps_its_points_its_policy_and_its_disks() {
    let (mut bench, worker) = Bench::ready();
    bench.back_up(ITEM, worker, point_id(1));
    let before = bench.state.items().get(&ITEM).unwrap().clone();
    bench.does(Command::SetMachine {
        item: ITEM,
        version: before.version,
        spec: before.spec.clone(),
        machine: machine(WEB),
    });
    let after = bench.state.items().get(&ITEM).unwrap();
    assert_eq!((&after.spec, after.since), (&before.spec, before.since));
    assert_eq!(bench.state.newest_point(ITEM), Some(point_id(1)));
    assert!(
        bench.state.machines().get(&ITEM).unwrap().is_check_due(),
        "nobody has checked its record of changes"
    );
    // Protected by its files again it is none any more.
    bench.does(Command::Unprotect { item: ITEM });
    bench.protect(item_id(9), "web");
    assert!(!bench.state.machines().contains(&ITEM) && bench.state.items().get(&ITEM).unwrap().protected);
    bench.does(Command::Unprotect { item: ITEM });
    assert_eq!(bench.does(protect(9, "web", WEB)), Reply::Item(ITEM));
    assert_eq!(bench.state.items().get(&ITEM).unwrap().spec.disks, before.spec.disks);
}

#[test]
fn a_machine_goes_on_under_another_name_and_another_machine_does_not_under_its_name() {
    let (mut bench, worker) = two();
    back_up(&mut bench, worker, 1, |_| {});
    bench.does(Command::Unprotect { item: item_id(1) });
    let other = MachineId([0x53; 16]);
    assert_eq!(bench.does(protect(3, "web-1", other)), Reply::Item(item_id(3)));
    assert_eq!(bench.does(protect(4, "www", WEB)), Reply::Item(item_id(1)));
    assert_eq!(bench.state.items().get(&item_id(1)).unwrap().spec.name, "www");
}

#[test]
fn a_machine_is_protected_once_in_a_vault() {
    let (mut bench, _) = two();
    let again = bench.refuses(PERSON, protect(3, "web-2", WEB));
    assert!(
        again.to_string().contains("web-1") && again.to_string().contains("the same machine"),
        "{again}"
    );
}

#[test]
fn what_a_person_has_unprotected_no_rule_protects_again_and_a_person_does() {
    let (mut bench, _) = two();
    bench.does(Command::Unprotect { item: item_id(1) });
    assert!(bench.state.declined().contains(&WEB));
    assert!(matches!(
        bench.refuses(Actor::Cluster, protect(3, "web-1", WEB)),
        Refusal::Held { .. }
    ));
    bench.does(protect(3, "web-1", WEB));
    assert!(!bench.state.declined().contains(&WEB));
}

#[test]
fn a_machine_is_declined_by_its_files_too_and_after_their_item_is_forgotten() {
    let (mut bench, _) = Bench::ready();
    bench.does(Command::DeclineMachine {
        machine: WEB,
        item: ITEM,
    });
    bench.does(Command::Unprotect { item: ITEM });
    assert!(!bench.state.items().contains(&ITEM), "it had no points");
    assert!(matches!(
        bench.refuses(Actor::Cluster, protect(3, "web", WEB)),
        Refusal::Held { .. }
    ));
}

#[test]
fn no_rule_protects_a_machine_that_a_person_has_just_protected_in_another_vault() {
    let (mut bench, worker) = two();
    let archive = VaultId([8; 16]);
    bench.vault(archive, "archive", worker);
    let elsewhere = |number| Command::ProtectMachine {
        item: item_id(number),
        spec: ItemSpec {
            vault: archive,
            ..without_disks("web-1")
        },
        machine: machine(WEB),
        also: true,
    };
    assert!(matches!(
        bench.refuses(Actor::Cluster, elsewhere(3)),
        Refusal::Exists { .. }
    ));
    bench.does(elsewhere(3));
}

#[test]
fn a_job_of_several_machines_writes_and_a_deletion_lets_the_restore_of_a_machine_end() {
    let (mut bench, worker) = two();
    back_up(&mut bench, worker, 1, |_| {});
    let job = bench.queue(together(&[1, 2]));
    let leased = bench.lease(job, worker);
    let session = bench.state.sessions().get(&leased.session).unwrap();
    assert!(session.writes && session.pins == [point_id(1)]);
    bench.completes(
        leased,
        Outcome::Machines(done(vec![made(&bench, 1, 2), made(&bench, 2, 3)])),
    );
    for item in [ITEM, item_id(1), item_id(2)] {
        bench.does(Command::Unprotect { item });
    }
    let restore = JobSpec {
        work: Work::RestoreMachine(MachineRestoreJob {
            point: point_id(1),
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
                start: false,
            },
        }),
        ..backup_of(ITEM)
    };
    let job = bench.queue(restore);
    bench.lease(job, worker);
    bench.does(Command::Enqueue(JobSpec {
        work: Work::Delete,
        ..backup_of(ITEM)
    }));
    assert!(!bench.state.jobs().get(&job).unwrap().cancel_requested);
}

#[test]
fn the_newest_point_of_a_group_is_the_one_made_last_also_after_the_clock_went_back() {
    let (mut bench, worker) = two();
    let back_up = |bench: &mut Bench, points: [u64; 2]| {
        let job = bench.queue(together(&[1, 2]));
        let leased = bench.lease(job, worker);
        let made = vec![made(bench, 1, points[0]), made(bench, 2, points[1])];
        bench.completes(leased, Outcome::Machines(done(made)));
    };
    let right = bench.now.plus(HOUR);
    bench.pass(365 * DAY);
    back_up(&mut bench, [1, 2]);
    bench.now = right;
    bench.by(Actor::Cluster, Command::TurnClockBack { to: right });
    back_up(&mut bench, [3, 4]);
    let newest = [1, 2].map(|item| bench.state.newest_point(item_id(item)));
    assert_eq!(newest, [Some(point_id(3)), Some(point_id(4))]);
}

#[test]
fn checkpoints_are_forgotten_only_of_items_that_this_cluster_knows() {
    let (mut bench, _) = two();
    let useless = |bench: &Bench, item: u64| bench.state.may_forget_marks(WEB, item_id(item));
    assert!(!useless(&bench, 1), "the next backup reads against them");
    assert!(useless(&bench, 2), "that item is another machine");
    assert!(!useless(&bench, 5), "another cluster may have it");
    bench.does(Command::Unprotect { item: item_id(1) });
    assert!(!bench.state.items().contains(&item_id(1)) && useless(&bench, 1));
}

#[test]
fn every_so_many_points_all_is_read_and_always_after_a_wrong_record_until_a_person_trusts_it() {
    let (mut bench, worker) = two();
    let row = |bench: &Bench| bench.state.machines().get(&item_id(1)).unwrap().clone();
    assert!(row(&bench).is_check_due(), "the first one");
    back_up(&mut bench, worker, 1, |made| made.read_all = true);
    for point in 2..31 {
        assert!(!row(&bench).is_check_due(), "{point}");
        back_up(&mut bench, worker, point, |_| {});
    }
    assert!(row(&bench).is_check_due(), "the thirtieth after the first");
    back_up(&mut bench, worker, 31, |made| (made.read_all, made.lied) = (true, true));
    let since = row(&bench).distrusted;
    assert_eq!(since, Some(bench.now));
    back_up(&mut bench, worker, 32, |made| made.read_all = true);
    assert_eq!(row(&bench).distrusted, since);
    bench.does(Command::SetMachine {
        item: item_id(1),
        version: 0,
        spec: without_disks("web-1"),
        machine: machine(WEB),
    });
    assert_eq!(row(&bench).distrusted, None);
    assert!(row(&bench).is_check_due(), "it is checked once more");
}

#[test]
fn what_is_noted_of_a_point_goes_with_it() {
    let (mut bench, worker) = two();
    back_up(&mut bench, worker, 1, |made| {
        made.note.less = "the guest agent\ndoes not answer".into();
        made.note.more = format!("vdb is new\n\n{}\nvdc\0 is missing", "x".repeat(600)).into();
    });
    let more = bench.state.notes().get(&point_id(1)).unwrap().more.clone();
    let lines: Vec<&str> = more.lines().collect();
    assert_eq!((lines.len(), lines[0], lines[2]), (3, "vdb is new", "vdc is missing"));
    assert_eq!(lines[1].len(), 255);
    back_up(&mut bench, worker, 2, |_| {});
    assert_eq!(
        &*bench.state.notes().get(&point_id(1)).unwrap().less,
        "the guest agentdoes not answer"
    );
    assert_eq!(bench.state.notes().len(), 1, "of the other one there is nothing to say");
    bench.hide(&[point_id(1)], false);
    bench.pass(8 * DAY);
    bench.give_up(&[point_id(1)]);
    assert!(bench.state.notes().is_empty());
}

#[test]
fn machines_of_one_job_take_one_permit_and_each_gets_its_point() {
    let (mut bench, worker) = two();
    let job = bench.queue(together(&[1, 2]));
    assert_eq!(bench.state.open_backup(item_id(1)), Some(job));
    assert!(matches!(
        bench.refuses(PERSON, Command::Enqueue(backup_of(item_id(2)))),
        Refusal::Exists { .. }
    ));
    let leased = bench.lease(job, worker);
    assert_eq!(bench.state.leases_of(worker).count(), 1);
    let mut points = vec![made(&bench, 1, 1), made(&bench, 2, 2)];
    for point in &mut points {
        point.note.moment = 77;
    }
    bench.completes(leased, Outcome::Machines(done(points)));
    assert_eq!(bench.job_state(job), JobState::Done { point: None });
    for (item, point) in [(1, 1), (2, 2)] {
        assert_eq!(bench.state.newest_point(item_id(item)), Some(point_id(point)));
        assert_eq!(bench.state.notes().get(&point_id(point)).unwrap().moment, 77);
    }
}

#[test]
fn a_report_names_each_machine_of_its_job_once_and_no_moment_but_the_jobs() {
    let (mut bench, worker) = two();
    let job = bench.queue(together(&[1, 2]));
    let leased = bench.lease(job, worker);
    let (one, two) = (made(&bench, 1, 1), made(&bench, 2, 2));
    let mut elsewhen = two.clone();
    elsewhen.note.moment = 78;
    let same_point = MachinePoint {
        point: one.point.clone(),
        ..two.clone()
    };
    for wrong in [
        vec![],
        vec![one.clone()],
        vec![one.clone(), one.clone()],
        vec![one.clone(), made(&bench, 3, 3)],
        vec![one.clone(), same_point],
        vec![one.clone(), elsewhen],
    ] {
        let command = Bench::completion(leased, Outcome::Machines(done(wrong)));
        assert!(matches!(
            bench.refuses(Actor::Worker(worker), command),
            Refusal::Invalid { .. }
        ));
    }
    let plain = Bench::completion(leased, Outcome::Backup(one.point.clone()));
    assert!(matches!(
        bench.refuses(Actor::Worker(worker), plain),
        Refusal::Invalid { .. }
    ));
    bench.completes(leased, Outcome::Machines(done(vec![one, two])));
}

#[test]
fn a_job_goes_on_with_the_machines_that_failed_and_has_a_moment_of_its_own_then() {
    let (mut bench, worker) = two();
    let job = bench.queue(together(&[1, 2]));
    let leased = bench.lease(job, worker);
    let report = GroupBackupResult {
        failed: vec![(item_id(2), failure(failure::Kind::Full))],
        retry_at: Some(bench.now.plus(SECOND)),
        ..done(vec![made(&bench, 1, 1)])
    };
    bench.completes(leased, Outcome::Machines(report));
    assert_eq!(bench.state.newest_point(item_id(1)), Some(point_id(1)));
    let row = bench.state.jobs().get(&job).unwrap();
    let Work::Together(GroupBackupJob {
        items, moment, jobs, ..
    }) = &row.spec.work
    else {
        panic!("{row:?}")
    };
    assert_eq!((items.as_slice(), *jobs), ([item_id(2)].as_slice(), 1));
    assert_eq!(*moment, bench.index, "others may have met at the old one by now");
    assert_eq!(
        bench.state.open_backup(item_id(1)),
        None,
        "it can be backed up meanwhile"
    );

    bench.pass(SECOND);
    let leased = bench.lease(job, worker);
    let failed = Command::Fail {
        job,
        epoch: leased.epoch,
        failure: failure(failure::Kind::Full),
        retry_at: None,
    };
    bench.by(Actor::Worker(worker), failed);
    let failures = |item: u64| bench.state.items().get(&item_id(item)).unwrap().failures;
    assert_eq!((failures(1), failures(2)), (0, 1));
    let row = bench.state.jobs().get(&job).unwrap();
    assert_eq!(row.counts.bytes_stored, 10);
    let made: Vec<_> = row.spec.work.made().iter().map(|made| made.item).collect();
    assert_eq!(
        (made, row.spec.work.items()),
        (vec![item_id(1)], [item_id(2)].as_slice())
    );
    assert_eq!(row.spec.work.all_items(), [item_id(1), item_id(2)]);
}

#[test]
fn each_machine_of_a_job_was_backed_up_by_the_worker_that_made_its_point() {
    let (mut bench, first) = two();
    let second = bench.worker("w2", 4);
    let job = bench.queue(together(&[1, 2]));
    let made_by = |bench: &Bench| bench.state.backed_up(bench.state.jobs().get(&job).unwrap());
    let leased = bench.lease(job, first);
    assert!(made_by(&bench).is_empty());
    let report = GroupBackupResult {
        failed: vec![(item_id(2), failure(failure::Kind::Full))],
        retry_at: Some(bench.now.plus(SECOND)),
        ..done(vec![made(&bench, 1, 1)])
    };
    bench.completes(leased, Outcome::Machines(report));
    assert_eq!(made_by(&bench), [(item_id(1), first)], "whatever becomes of the job");
    // The other machine has moved.
    bench.pass(SECOND);
    let leased = bench.lease(job, second);
    let report = done(vec![made(&bench, 2, 2)]);
    bench.completes(leased, Outcome::Machines(report));
    assert_eq!(made_by(&bench), [(item_id(1), first), (item_id(2), second)]);
}

#[test]
fn machines_that_failed_for_good_each_keep_their_reason() {
    let (mut bench, worker) = two();
    bench.does(protect(3, "mail", MachineId([0x53; 16])));
    let job = bench.queue(together(&[1, 2, 3]));
    let leased = bench.lease(job, worker);
    let report = GroupBackupResult {
        failed: vec![
            (item_id(2), failure(failure::Kind::Full)),
            (item_id(3), failure(failure::Kind::Missing)),
        ],
        ..done(vec![made(&bench, 1, 1)])
    };
    bench.completes(leased, Outcome::Machines(report));
    assert_eq!(bench.job_state(job), JobState::Failed);
    for (item, kind) in [(2, failure::Kind::Full), (3, failure::Kind::Missing)] {
        let row = bench.state.items().get(&item_id(item)).unwrap();
        assert_eq!(row.last_failure.as_ref().unwrap().failure.kind, kind);
    }
}

#[test]
fn an_unprotected_machine_leaves_its_group_and_the_others_are_backed_up() {
    let (mut bench, worker) = two();
    let waiting = bench.queue(together(&[1, 2]));
    bench.does(Command::Unprotect { item: item_id(1) });
    assert_eq!(
        bench.state.jobs().get(&waiting).unwrap().spec.work.items(),
        [item_id(2)]
    );

    bench.does(protect(1, "web-1", WEB));
    bench.does(Command::Cancel { job: waiting });
    let running = bench.queue(together(&[1, 2]));
    let leased = bench.lease(running, worker);
    bench.does(Command::Unprotect { item: item_id(1) });
    assert!(!bench.state.jobs().get(&running).unwrap().cancel_requested);
    bench.by(
        Actor::Cluster,
        Command::ExpireLease {
            job: running,
            epoch: leased.epoch,
            retry_at: Some(bench.now),
        },
    );
    assert_eq!(
        bench.state.jobs().get(&running).unwrap().spec.work.items(),
        [item_id(2)]
    );
    assert!(!bench.state.items().contains(&item_id(1)), "it had no points");
}

#[test]
fn a_rule_keeps_its_policy_and_its_vault() {
    let (mut bench, _) = Bench::ready();
    bench.does(Command::Unprotect { item: ITEM });
    let spec = RuleSpec {
        pattern: String::from("web-*"),
        host: String::new(),
        metadata: BTreeMap::new(),
        policy: POLICY,
        vault: VAULT,
    };
    let add = |name: &str| Command::AddRule {
        name: name.to_owned(),
        spec: spec.clone(),
    };
    bench.does(add("second"));
    bench.does(add("first"));
    assert!(matches!(bench.refuses(PERSON, add("first")), Refusal::Exists { .. }));
    let order: Vec<&str> = bench.state.rules_in_order().into_iter().map(|(name, _)| name).collect();
    assert_eq!(order, ["second", "first"], "by when they were added");
    for command in [
        Command::RemovePolicy { policy: POLICY },
        Command::RemoveVault { vault: VAULT },
    ] {
        let refusal = bench.refuses(PERSON, command);
        assert!(refusal.to_string().contains("rule first"), "{refusal}");
    }
    for name in ["first", "second"] {
        let name = name.to_owned();
        bench.does(Command::RemoveRule { name });
    }
    bench.does(Command::RemovePolicy { policy: POLICY });
}

#[test]
fn a_policy_says_with_one_entry_that_its_machines_belong_together() {
    let (mut bench, _) = two();
    let set = |version, together| Command::SetTogether {
        policy: POLICY,
        version,
        spec: policy_spec("nightly"),
        together,
    };
    assert!(matches!(
        bench.refuses(PERSON, set(None, Some(GroupQuiesce::Freeze))),
        Refusal::Exists { .. }
    ));
    bench.does(set(Some(0), Some(GroupQuiesce::Freeze)));
    // Programs of earlier versions change the policy without a word about it.
    bench.does(Command::UpdatePolicy {
        policy: POLICY,
        version: 0,
        spec: policy_spec("nightly"),
    });
    let item = |bench: &Bench, id| bench.state.items().get(&id).unwrap().clone();
    assert_eq!(
        bench.state.group_of(item_id(1), &item(&bench, item_id(1))),
        Some(POLICY)
    );
    assert_eq!(
        bench.state.group_of(ITEM, &item(&bench, ITEM)),
        None,
        "it is no machine"
    );
    bench.does(set(Some(0), None));
    assert!(bench.state.together().is_empty());
}

#[test]
fn a_cluster_that_protects_no_machine_stays_at_its_form() {
    let old = Command::Protect {
        item: ITEM,
        spec: item_spec("web", VAULT),
        also: false,
    };
    assert_eq!((old.form(), Command::Enqueue(backup_of(ITEM)).form()), (1, 1));
    assert_eq!(protect(1, "web-1", WEB).form(), 5);
    assert_eq!(Command::Enqueue(together(&[1])).form(), 5);
}
