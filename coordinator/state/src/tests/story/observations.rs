//! Locations of VMs, hosts of workers, and owners of holds, which came in log version 16.

use super::*;
use crate::access::{AccessChange, Scope, TokenAccess};
use crate::approvals::ApprovalChange;
use crate::locations::{Evidence, LocationChange, OtherCopy, StorageId, VmLocation};
use crate::observations::{HostIdentity, OBSERVATIONS_FORM, Observation};

const FLEET: VaultId = VaultId([21; 16]);
const VM: ItemId = ItemId([75; 16]);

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
