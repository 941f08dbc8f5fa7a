//! Backup copies, moves, storage classes, excluded disks and the offers for tenants, which came in log version 16.

use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::storage_class::StorageClass;

use super::*;
use crate::access::Scope;
use crate::approvals::{ApprovalChange, ApprovalRule};
use crate::backup_copies::{CopyRule, ids};
use crate::extensions::Extension;
use crate::rules::RuleOptions;
use crate::work::{BackupCopyJob, CopyPurpose};

const NEAR: VaultId = VaultId([31; 16]);
const FAR: VaultId = VaultId([32; 16]);
const THIRD: VaultId = VaultId([33; 16]);
const COPYING: PolicyId = PolicyId([34; 16]);
const DB: ItemId = ItemId([35; 16]);

fn points() -> [PointId; 2] {
    [8001, 8002].map(point_id)
}

fn copies(retention: &str) -> Extension {
    Extension::Copies(Some(CopyRule {
        vault: FAR,
        retention: retention.into(),
    }))
}

fn patterns(texts: &[&str]) -> Vec<DiskPattern> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

fn specs() -> (ItemSpec, MachineSpec) {
    let spec = ItemSpec {
        policy: Some(COPYING),
        ..item_spec("ledger", NEAR)
    };
    (spec, MachineSpec::new(VmLocator::Libvirt(MachineId([35; 16]))))
}

impl Bench {
    fn copy_job(&self, point: PointId, vault: VaultId, purpose: CopyPurpose) -> JobSpec {
        let job = BackupCopyJob::new(&self.state, point, vault, purpose).unwrap();
        JobSpec::at_once(vault, Work::BackupCopy(job), self.now)
    }

    /// Runs one attempt of a job, and returns its copy.
    fn commit_copy(&mut self, job: JobId) -> PointId {
        let leased = self.lease(job, self.state.worker_named("copier").unwrap());
        let work = self.state.jobs().get(&job).unwrap().spec.work.backup_copy().unwrap();
        let copy = ids::copy_point(work.point, work.item, leased.session.0);
        self.completes(leased, Outcome::Backup(committed(&self.state, copy)));
        copy
    }
}

/// A VM with two points, whose policy copies into another vault.
fn protect_with_copies(bench: &mut Bench) {
    let worker = bench.worker("copier", 2);
    for (vault, name) in [(NEAR, "near"), (FAR, "far"), (THIRD, "third")] {
        bench.vault(vault, name, worker);
    }
    bench.does(
        Command::CreatePolicy {
            policy: COPYING,
            spec: policy_spec("copying"),
        }
        .extended(Some(copies("monthly 12"))),
    );
    let (spec, machine) = specs();
    let excluded = Extension::ExcludedDisks(patterns(&["vdb", "serial:S*", "path:/scratch/*"]));
    bench.does(
        Command::ProtectMachine {
            item: DB,
            spec,
            machine,
            also: false,
        }
        .extended(Some(excluded)),
    );
    for point in points() {
        let job = bench.queue(JobSpec {
            vault: NEAR,
            ..backup_of(DB)
        });
        let leased = bench.lease(job, worker);
        bench.completes(leased, Outcome::Backup(committed(&bench.state, point)));
        bench.pass(SECOND);
    }
}

pub(super) fn copy_and_exclude(bench: &mut Bench) {
    protect_with_copies(bench);
    bench.does(Command::SetStorageClass {
        vault: FAR,
        store: 0,
        class: Some(StorageClass::S3GlacierIr),
    });
    for (vault, purpose) in [(FAR, CopyPurpose::Manual), (THIRD, CopyPurpose::Move)] {
        let job = bench.queue(bench.copy_job(points()[0], vault, purpose));
        bench.commit_copy(job);
    }
    bench.queue(bench.copy_job(points()[1], FAR, CopyPurpose::Policy));

    let labels = BTreeMap::from([("team".into(), "shop".into())]);
    let options = RuleOptions {
        excluded_disks: patterns(&["vdz"]),
        labels: labels.clone(),
        offered_policies: vec![COPYING],
        offered_receivers: vec!["*.example.org".into()],
        awaits_tenant: true,
    };
    let spec = RuleSpec {
        pattern: "shop-*".into(),
        host: String::new(),
        metadata: BTreeMap::new(),
        policy: COPYING,
        vault: NEAR,
    };
    bench.does(
        Command::AddRule {
            name: "shop".into(),
            spec,
        }
        .extended(Some(Extension::Rule(options))),
    );
    let owner = Extension::ChannelOwner(Scope {
        labels,
        ..Scope::default()
    });
    bench.does(Command::AddChannel(crate::tests::channels::webhook("shop")).extended(Some(owner)));
}

fn with_copies() -> Bench {
    let mut bench = Bench::founded();
    protect_with_copies(&mut bench);
    bench
}

#[test]
fn a_copy_has_the_time_of_its_origin_and_is_made_once() {
    let (mut bench, [origin, _]) = (with_copies(), points());
    bench.pass(40 * DAY);
    let spec = bench.copy_job(origin, FAR, CopyPurpose::Manual);
    let job = bench.queue(spec.clone());
    let copy = bench.commit_copy(job);
    let [before, after] = [origin, copy].map(|id| bench.state.points().get(&id).unwrap());
    assert_eq!(before.time, after.time);
    assert_ne!(before.item, after.item);
    assert_eq!(bench.state.origin(copy).unwrap().point, origin);
    bench.refuses(PERSON, Command::Enqueue(spec));
}

#[test]
fn an_item_of_the_same_name_does_not_continue_the_copies() {
    let mut bench = with_copies();
    let job = bench.queue(bench.copy_job(points()[0], FAR, CopyPurpose::Manual));
    let copy = bench.commit_copy(job);
    let spec = ItemSpec {
        policy: None,
        ..item_spec("ledger", FAR)
    };
    bench.does(Command::Protect {
        item: ITEM,
        spec,
        also: true,
    });
    let copy_item = bench.state.points().get(&copy).unwrap().item;
    assert!(bench.state.items().contains(&ITEM) && !bench.state.items().get(&copy_item).unwrap().protected);
}

#[test]
fn a_move_removes_nothing_before_its_last_copy_and_leaves_held_points() {
    let (mut bench, [held, free]) = (with_copies(), points());
    let job = bench.queue(bench.copy_job(held, THIRD, CopyPurpose::Move));
    let first = bench.commit_copy(job);
    assert!(bench.is_visible(held) && bench.state.items().get(&DB).unwrap().protected);

    bench.does(Command::Hold {
        point: held,
        reason: "audit".into(),
    });
    let second = bench.commit_copy(job);
    assert_eq!(
        [held, free, first, second].map(|id| bench.is_visible(id)),
        [true, false, true, true]
    );
    let copy = bench.state.points().get(&first).unwrap();
    assert!(copy.held.is_some());
    assert_eq!(
        [DB, copy.item].map(|id| bench.state.items().get(&id).unwrap().protected),
        [false, true]
    );
    assert_eq!(bench.state.excluded_disks(copy.item).len(), 3);
}

#[test]
fn one_person_can_neither_exclude_a_disk_nor_weaken_copies_nor_move_an_item() {
    let mut bench = with_copies();
    let rule = ApprovalRule {
        people: Default::default(),
        delay: Some(DAY),
    };
    bench.by(Actor::Cluster, Command::Approval(ApprovalChange::Require(Some(rule))));
    let edit = |extension| {
        Command::UpdatePolicy {
            policy: COPYING,
            version: 0,
            spec: policy_spec("copying"),
        }
        .extended(Some(extension))
    };
    let exclude = |texts: &[&str]| {
        let (spec, machine) = specs();
        Command::SetMachine {
            item: DB,
            version: 0,
            spec,
            machine,
        }
        .extended(Some(Extension::ExcludedDisks(patterns(texts))))
    };
    let moving = Command::Enqueue(bench.copy_job(points()[0], THIRD, CopyPurpose::Move));
    for command in [
        edit(copies("monthly 2")),
        edit(Extension::Copies(None)),
        exclude(&["vda"]),
        moving,
    ] {
        assert!(matches!(bench.refuses(PERSON, command), Refusal::NeedsApproval { .. }));
    }
    bench.does(edit(copies("monthly 24")));
    bench.does(exclude(&["vdb"]));
}

#[test]
fn a_storage_class_sets_the_minimum_age_unless_a_user_has_set_it() {
    let mut bench = with_copies();
    let set = |bench: &mut Bench, class| {
        bench.does(Command::SetStorageClass {
            vault: FAR,
            store: 0,
            class,
        });
        bench.state.sweeps().get(&FAR).unwrap().min_age / DAY
    };
    assert_eq!(set(&mut bench, Some(StorageClass::S3GlacierIr)), 90);
    assert_eq!(set(&mut bench, None), 0);
    bench.does(Command::SetSweeping {
        vault: FAR,
        paused: None,
        min_age: Some(5 * DAY),
    });
    assert_eq!(set(&mut bench, Some(StorageClass::S3StandardIa)), 5);
}

#[test]
fn neither_a_forgotten_point_nor_a_late_backup_outlives_a_move() {
    let (mut bench, [forgotten, _]) = (with_copies(), points());
    let job = bench.queue(bench.copy_job(forgotten, THIRD, CopyPurpose::Move));
    let copy = bench.commit_copy(job);
    bench.does(Command::ForgetPoints {
        vault: NEAR,
        points: vec![forgotten],
    });
    let backup = bench.queue(JobSpec {
        vault: NEAR,
        ..backup_of(DB)
    });
    let late = bench.lease(backup, bench.state.worker_named("copier").unwrap());
    bench.commit_copy(job);
    assert!(!bench.is_visible(copy));
    bench.commit(late, committed(&bench.state, point_id(8003))).unwrap_err();
}
