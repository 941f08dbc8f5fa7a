//! Locations of VMs, hosts of workers, and owners of holds, which came in log version 16.

use super::*;
use crate::access::{AccessChange, Scope, TokenAccess};
use crate::approvals::ApprovalChange;
use crate::locations::{Evidence, LocationChange, OtherCopy, StorageId, VmLocation};
use crate::observations::{HostIdentity, OBSERVATIONS_FORM, Observation};
use crate::protections::Carried;

const FLEET: VaultId = VaultId([21; 16]);
const VM: ItemId = ItemId([75; 16]);

/// An ephemeral worker joins, and is removed.
fn ephemeral_worker(bench: &mut Bench) {
    let worker = WorkerId(bench.made(
        Actor::Cluster,
        Command::AddEphemeralWorker(WorkerSpec {
            name: String::from("spot-1"),
            token: None,
        }),
    ));
    bench.by(Actor::Cluster, Command::RemoveWorker { worker });
}

/// A verify has a checkpoint, a queued batch, and the result of another one.
fn divided_verify(bench: &mut Bench) {
    let worker = bench.worker("verifier", 2);
    let job = bench.queue(JobSpec {
        vault: FLEET,
        ..verify_of(None)
    });
    let leased = bench.lease(job, worker);
    let [batch, ..] = [1, 2, 3].map(|id| bench.queue_batch(leased, id));
    let helping = bench.lease(batch, worker);
    bench.completes(helping, Outcome::Batch(counts(0), vec![9]));
    bench.by(Actor::Worker(worker), crate::tests::divisions::settle(leased, &[3], 5));
}

fn ran_on(worker: &str) -> Observation {
    let after = VmLocation {
        storage: Some(StorageId([3; 16])),
        outdated: [(String::from("old"), OtherCopy::Running)].into(),
        ..VmLocation::new(worker, Evidence::Ran)
    };
    Observation::Locations(vec![LocationChange {
        item: VM,
        before: None,
        after,
    }])
}

/// A new token that is limited to the items of a team.
fn tenant(bench: &mut Bench, number: u8, team: &str) -> Actor {
    let token = TokenId([number; 16]);
    let spec = ApiTokenSpec {
        token,
        name: format!("{team}-{number}"),
        role: "operator".into(),
        hash: [number; 32],
        expires: None,
    };
    let scope = Scope {
        labels: [("team".into(), team.into())].into(),
        own_disks_only: true,
        ..Scope::default()
    };
    bench.does(Command::Access(AccessChange::Token(
        spec,
        TokenAccess { scope, person: None },
    )));
    Actor::Token(token)
}

fn hold() -> Command {
    Command::Hold {
        point: point_id(7500),
        reason: "audit".into(),
    }
}

pub(in super::super) fn observations() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = keys();
    bench.log = Some(Vec::new());
    bench.by(Actor::Cluster, Command::Approval(ApprovalChange::Require(None)));
    for to in bench.state.marks().form + 1..=OBSERVATIONS_FORM {
        bench.by(Actor::Cluster, Command::RaiseVersion { to });
    }
    let worker = bench.worker("fleet", 1);
    bench.vault(FLEET, "fleet", worker);
    bench.does(Command::ProtectMachine {
        item: VM,
        spec: item_spec("moving", FLEET),
        machine: MachineSpec::new(VmLocator::Libvirt(MachineId([75; 16]))),
        also: false,
    });
    let job = bench.queue(JobSpec {
        vault: FLEET,
        ..backup_of(VM)
    });
    let leased = bench.lease(job, worker);
    let point = committed(&bench.state, point_id(7500));
    bench.completes(leased, Outcome::Backup(point));
    let host = |name: &str| HostIdentity {
        name: name.into(),
        machine_id: "4d".into(),
        boot_id: "b0".into(),
    };
    for observation in [
        ran_on("keys"),
        Observation::WorkerHost(worker, host("fleet")),
        Observation::WorkerClone(worker, host("clone")),
        Observation::DetachedReads(worker, [point_id(7500)].into()),
        Observation::Restored(VM, vec![MachineId([76; 16]), MachineId([78; 16])], Scope::default()),
        Observation::RestoredGone(vec![MachineId([78; 16])]),
    ] {
        bench.by(Actor::Cluster, Command::Observe(observation));
    }
    bench.does(Command::LocateItem {
        item: VM,
        worker: "fleet".into(),
    });
    let shop = tenant(&mut bench, 0xd0, "shop");
    bench.by(shop, hold());
    let policy = tresor_vocabulary::lock::LockPolicy {
        period: 86_400,
        is_governance: false,
    };
    let until = bench.now.plus(400 * 86_400_000);
    let inherited = vec![
        Carried::StoreLock("s3://former/fleet".into(), policy),
        Carried::Quota(1 << 40),
        Carried::PointLock(point_id(7500), "s3://former/fleet".into(), until),
        Carried::KeepUntil(point_id(7500), until.plus(1000)),
        Carried::SuspectMark(ItemId([0; 16]), Box::default()),
        Carried::TwoPersonRule(None),
    ];
    bench.by(
        Actor::Cluster,
        Command::Observe(Observation::Inherited(FLEET, inherited)),
    );
    bench.by(
        Actor::Cluster,
        Command::Observe(Observation::LockProof(FLEET, 0, Some("packs/1".into()))),
    );
    ephemeral_worker(&mut bench);
    divided_verify(&mut bench);
    super::sites::observe_plan(&mut bench);
    let item = ItemId([79; 16]);
    let mut spec = item_spec("moved-disk", FLEET);
    bench.does(Command::Protect {
        item,
        spec: spec.clone(),
        also: false,
    });
    let job = bench.queue(JobSpec {
        vault: FLEET,
        ..backup_of(item)
    });
    let leased = bench.lease(job, worker);
    let point = committed(&bench.state, point_id(7900));
    bench.completes(leased, Outcome::Backup(point));
    spec.disks[0].path.push_str(".new");
    bench.does(Command::UpdateItem { item, version: 0, spec });
    super::backup_copies::copy_and_exclude(&mut bench);
    (bench.log.take().unwrap(), bench)
}

#[test]
fn a_tenant_changes_only_the_holds_of_its_team() {
    let (_, mut bench) = observations();
    let (colleague, other) = (tenant(&mut bench, 0xd1, "shop"), tenant(&mut bench, 0xd2, "hr"));
    let release = Command::Release { point: point_id(7500) };
    bench.refuses(other, release.clone());
    bench.by(colleague.clone(), release.clone());
    bench.by(colleague.clone(), hold());
    // The admin takes the hold over, also with the same reason.
    bench.does(hold());
    for command in [hold(), release.clone()] {
        assert!(matches!(bench.refuses(colleague.clone(), command), Refusal::Denied(_)));
    }
    bench.does(release);
}

#[test]
fn a_late_observation_does_not_undo_the_operators_word_and_another_vm_has_no_location() {
    let (_, mut bench) = observations();
    bench.by(Actor::Cluster, Command::Observe(ran_on("keys")));
    assert_eq!(bench.state.location(VM).unwrap().worker, "fleet");
    bench.does(Command::SetMachine {
        item: VM,
        version: 0,
        spec: item_spec("moving", FLEET),
        machine: MachineSpec::new(VmLocator::Libvirt(MachineId([77; 16]))),
    });
    assert_eq!(bench.state.location(VM), None);
}

#[test]
fn an_inherited_rule_guards_the_points_of_its_vault_and_leaves_the_cluster_free() {
    let (_, mut bench) = observations();
    let inherit = |delay| Command::Observe(Observation::Inherited(FLEET, vec![Carried::TwoPersonRule(delay)]));
    bench.by(Actor::Cluster, inherit(Some(86_400_000)));
    // Only a standby follows the end of a rule.
    bench.by(Actor::Cluster, inherit(None));
    assert_eq!(
        bench.state.carried(FLEET, &[])[0],
        Carried::TwoPersonRule(Some(86_400_000))
    );

    let user = Actor::Local { uid: 1000 };
    let forget = Command::ForgetPoints {
        vault: FLEET,
        points: vec![point_id(7900)],
    };
    let end = Command::Approval(ApprovalChange::Require(None));
    for command in [forget.clone(), end.clone()] {
        assert!(matches!(
            bench.refuses(user.clone(), command),
            Refusal::NeedsApproval { .. }
        ));
    }
    bench.by(
        user.clone(),
        Command::LocateItem {
            item: VM,
            worker: "fleet".into(),
        },
    );

    bench.now = bench.now.plus(86_400_000 + 60_000);
    bench.by(user.clone(), end);
    assert!(bench.state.approvals().is_none() && !bench.state.has_inherited_rule());
    bench.by(user, forget);
}

#[test]
fn an_inherited_lock_replaces_only_a_weaker_one_and_promises_nothing_unseen() {
    let (_, mut bench) = observations();
    let url = bench.state.store_url(FLEET, 0).unwrap().to_owned();
    let lock = |days: i64| {
        let policy = tresor_vocabulary::lock::LockPolicy {
            period: days * 86_400,
            is_governance: false,
        };
        Carried::StoreLock(url.clone(), policy)
    };
    let point_lock = Carried::PointLock(point_id(7900), url.clone(), bench.now.plus(400 * 86_400_000));
    let records = vec![lock(7), lock(365), lock(30), point_lock];
    bench.by(Actor::Cluster, Command::Observe(Observation::Inherited(FLEET, records)));
    assert_eq!(bench.state.pending_lock(FLEET, &url).unwrap().period, 365 * 86_400);
    assert!(bench.state.check_not_locked(point_id(7900)).is_err());
    assert_eq!(bench.state.immutable_until(FLEET, point_id(7900)).count(), 0);
}
