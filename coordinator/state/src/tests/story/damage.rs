//! Damage tables, scrubs, missing points, former protections and protocol levels, which came in log version 17.

use tresor_vocabulary::disk_record::DiskRecord;

use super::*;
use crate::access::AccessChange;
use crate::accounting::{MissingPoint, Unaccounted};
use crate::damage::{DAMAGE_FORM, Reading};
use crate::disk_records::DiskRecords;
use crate::extensions::Extension;
use crate::integrity::Risk;
use crate::managed::ManagedChange;
use crate::observations::Observation;
use crate::tagged::Tagged;
use crate::tests::verify_results::{damage as frames, found};
use crate::work::RollbackJob;

pub(in super::super) fn damage() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = observations();
    bench.log = Some(Vec::new());
    bench.by(Actor::Cluster, Command::RaiseVersion { to: DAMAGE_FORM });
    let (vault, worker) = (VaultId([117; 16]), bench.worker("scrubber", 1));
    bench.by(Actor::Cluster, Command::Observe(Observation::ProtocolLevel(worker, 1)));
    bench.vault(vault, "rotting", worker);
    for finding in [
        StoreFinding::Corrupt(frames(&[1, 2])),
        StoreFinding::RolledBack("lists/1".into()),
    ] {
        bench.by(
            Actor::Worker(worker),
            Command::NoteStore {
                vault,
                store: 0,
                finding,
            },
        );
    }
    let job = bench.queue(JobSpec {
        vault,
        ..verify_of(None)
    });
    let leased = bench.lease(job, worker);
    let reading = Reading {
        examined: frames(&[1]),
        corrupt_objects: ["index/1".into()].into(),
        ..Reading::default()
    };
    bench.completes(
        leased,
        Outcome::Inspected(found(&[3], false), Box::new(Tagged(reading))),
    );
    bench.does(Command::AcceptRisk {
        vault,
        risk: Risk::UnreadSurvivor(0, true),
    });
    let points = vec![MissingPoint {
        point: PointId([117; 16]),
        held: Some("lawsuit".into()),
        protections: Vec::new(),
    }];
    bench.by(
        Actor::Cluster,
        Command::Observe(Observation::Unaccounted(
            vault,
            Tagged(Unaccounted {
                points,
                ..Unaccounted::default()
            }),
        )),
    );
    remove_with_unwritten_hold(&mut bench, worker);
    roll_back(&mut bench, vault, worker);
    price_and_use(&mut bench, vault);
    super::sites::observe_start_plan(&mut bench);
    store_without_point_and_restore_many(&mut bench, worker);
    limit_trust_and_move(&mut bench);
    bench.does(Command::SetZone(String::from("Asia/Tokyo")));
    (bench.log.take().unwrap(), bench)
}

fn price_and_use(bench: &mut Bench, vault: VaultId) {
    use tresor_vocabulary::costs::{BilledTraffic, Money};
    use tresor_vocabulary::values::TrafficTask;

    use crate::costs::{StorePricing, VaultTraffic};

    let pricing = Some(Tagged(StorePricing {
        prices: "storage=0.023,download=0.09".parse().unwrap(),
        maintenance_budget: Some(Money(5)),
    }));
    bench.does(Command::SetPrices {
        vault,
        store: 0,
        pricing,
    });
    let (mut traffic, url) = (VaultTraffic::default(), bench.state.store_url(vault, 0).unwrap());
    let used = BilledTraffic {
        downloaded: 1,
        uploaded: 2,
        reads: 3,
        writes: 4,
    };
    traffic.add(url, TrafficTask::Verify, used);
    bench.by(
        Actor::Cluster,
        Command::Observe(Observation::Traffic(vault, Tagged(traffic))),
    );
}

fn store_without_point_and_restore_many(bench: &mut Bench, worker: WorkerId) {
    use crate::mass_restores::{HostRoom, Hosts, MassChange, MassOptions, Needs, PlannedItem};
    use crate::unfinished_backups::AttemptProgress;

    let (vault, item, point) = (VaultId([121; 16]), ItemId([121; 16]), PointId([121; 16]));
    bench.vault(vault, "many", worker);
    bench.does(Command::Protect {
        item,
        spec: crate::testing::item_spec("large", vault, None),
        also: true,
    });
    let back_up = |bench: &mut Bench| {
        let work = Work::Backup(crate::work::BackupJob { item, keep_until: None });
        let job = bench.queue(JobSpec::at_once(vault, work, bench.now));
        bench.lease(job, worker)
    };
    let first = back_up(bench);
    let made = CommittedPoint {
        time: bench.now,
        ..committed(&bench.state, point)
    };
    bench.commit(first, made).unwrap();
    let second = back_up(bench);
    let progress = Tagged(AttemptProgress {
        done: 1,
        total: 2,
        stored: 3,
    });
    bench.by(
        Actor::Cluster,
        Command::Observe(Observation::Progress(second.job, second.epoch, progress)),
    );

    let host = bench.state.workers().get(&worker).unwrap().name.clone();
    let room = HostRoom {
        space: Some(4),
        memory: None,
    };
    let hosts = Tagged(Hosts::from([(host.clone(), room)]));
    let planned = |name: &str, host| PlannedItem {
        item,
        name: name.to_owned(),
        point: Some(point),
        is_disks_only: true,
        priority: 5,
        needs: Needs::default(),
        host,
        is_bound: false,
    };
    let items = vec![
        planned("large", Ok(host.clone())),
        planned("other", Err(String::from("no room"))),
    ];
    let options = Tagged(MassOptions {
        folder: String::from("/srv/many"),
        ..MassOptions::default()
    });
    let id = bench.made(
        Actor::Founder,
        Command::MassRestore(MassChange::Start(options, hosts.clone(), items)),
    );
    for change in [
        MassChange::Move(id, vec![(0, host.clone())]),
        MassChange::QueueNext(id),
        MassChange::Retry(id, hosts, vec![(1, host)]),
        MassChange::Cancel(id),
        MassChange::Unpin(id),
    ] {
        bench.does(Command::MassRestore(change));
    }
}

fn limit_trust_and_move(bench: &mut Bench) {
    use crate::owners::MoveSettings;
    use crate::trust::Trust;
    use crate::work::{BackupCopyJob, CopyPurpose};

    let (vault, item, point) = (VaultId([122; 16]), ItemId([122; 16]), PointId([122; 16]));
    let gateway = bench.worker("gateway", 1);
    bench.vault(vault, "guarded", gateway);
    bench.does(crate::tests::trust::connect("s3://guarded"));
    bench.source("old-host");
    let source = bench.source("new-host");
    let token = Command::CreateJoinToken(JoinTokenSpec {
        token: TokenId([122; 16]),
        role: String::from("worker"),
        hash: [122; 32],
        expires: bench.now.plus(DAY),
        uses: 1,
    });
    let trust = Trust {
        is_source: true,
        vaults: Some([vault].into()),
    };
    bench.does(token.extended(Some(Extension::Trust(Tagged(trust)))));
    bench.protect_vm(item, vault);
    bench.report_vm(item, "old-host");
    bench.report_vm(item, "new-host");
    let moved = Tagged(bench.state.unconfirmed_move(item).unwrap().clone());
    bench.by(Actor::Cluster, Command::Observe(Observation::Migrated(item, moved)));
    let join = ManagedChange::Join {
        provider: String::from("cloud"),
        machine: String::from("7"),
        name: String::from("web.shop"),
        owner: String::from("shop"),
    };
    let shelve = ManagedChange::Retire {
        why: String::from("shelved"),
    };
    let changes = [join, shelve, ManagedChange::Resume].map(|change| (item, Tagged(change)));
    bench.by(Actor::Cluster, Command::Observe(Observation::Managed(changes.into())));
    bench.report_vm(item, "old-host");
    let job = bench.queue(JobSpec {
        vault,
        ..backup_of(item)
    });
    let leased = bench.lease(job, bench.state.worker_named("old-host").unwrap());
    let made = CommittedPoint {
        time: bench.now,
        ..committed(&bench.state, point)
    };
    bench.commit(leased, made).unwrap();
    assert!(bench.state.is_unconfirmed(point) && !bench.state.may_inherit(point, source));

    let target = VaultId([121; 16]);
    let work = Work::BackupCopy(BackupCopyJob::new(&bench.state, point, target, CopyPurpose::Move).unwrap());
    let settings = MoveSettings {
        labels: Some([(String::from("team"), String::from("shop"))].into()),
        ..MoveSettings::default()
    };
    let queue = Command::Enqueue(JobSpec::at_once(target, work, bench.now));
    bench.does(queue.extended(Some(Extension::Move(Tagged(settings)))));
}

fn remove_with_unwritten_hold(bench: &mut Bench, worker: WorkerId) {
    let (vault, point) = (VaultId([118; 16]), PointId([118; 16]));
    bench.vault(vault, "removed", worker);
    let points = vec![AdoptedPoint {
        point,
        item: item_id(118),
        item_name: String::from("archive"),
        time: bench.now,
        keep_until: None,
        manifest: [8; 32],
        consistency: Consistency::Crash,
        hidden: None,
    }];
    bench.does(Command::AdoptPoints { vault, points });
    let reason = String::from("lawsuit");
    bench.does(Command::Hold { point, reason });
    bench.does(Command::Access(AccessChange::Quota(vault, Some(1 << 30))));
    bench.does(Command::RemoveVault { vault });
}

/// A safety point counts as no backup, and the second attempt of its job learns of it.
fn roll_back(bench: &mut Bench, vault: VaultId, worker: WorkerId) {
    let (item, point, safety) = (item_id(119), point_id(1190), point_id(1191));
    let findings_seen = bench.state.vaults().get(&vault).unwrap().findings;
    let made = |state: &State, point| {
        Outcome::Backup(CommittedPoint {
            findings_seen,
            ..committed(state, point)
        })
    };
    let spec = item_spec("rolled-back", vault);
    bench.does(Command::ProtectMachine {
        item,
        spec: ItemSpec {
            disks: Vec::new(),
            ..spec
        },
        machine: MachineSpec::new(VmLocator::Libvirt(MachineId([119; 16]))),
        also: true,
    });
    let job = bench.queue(JobSpec {
        vault,
        ..backup_of(item)
    });
    let leased = bench.lease(job, worker);
    let outcome = made(&bench.state, point);
    let record = DiskRecord {
        patterns: vec![String::from("vdb")],
        ..DiskRecord::default()
    };
    let disks = Extension::Disks(DiskRecords(vec![(item, Tagged(record))]));
    bench.by(
        Actor::Worker(worker),
        Bench::completion(leased, outcome).extended(Some(disks)),
    );
    let backed_up = bench.state.items().get(&item).unwrap().last_success;
    bench.pass(1000);

    let restore = MachineRestoreJob {
        point,
        host: String::from("scrubber"),
        target: restore_of(point, "", "/images/web/").work.restore().unwrap().2.clone(),
        machine: MachineTarget {
            name: String::from("web"),
            same_identity: true,
            networks: BTreeMap::new(),
            start: false,
        },
    };
    let work = Work::Rollback(RollbackJob {
        restore,
        is_elsewhere: false,
        safety_point: None,
    });
    let job = bench.queue(JobSpec {
        vault,
        work,
        ..backup_of(item)
    });
    let leased = bench.lease(job, worker);
    bench.completes(leased, made(&bench.state, safety));
    assert!(!bench.is_visible(safety) && bench.state.newest_point(item) == Some(point));
    assert_eq!(bench.state.items().get(&item).unwrap().last_success, backed_up);
    let work = &bench.state.jobs().get(&job).unwrap().spec.work;
    assert!(work.rollback().unwrap().safety_point == Some(safety) && !work.writes_packs());
    let leased = bench.lease(job, worker);
    bench.completes(leased, Outcome::Done { counts: counts(0) });
}
