//! The story goes on with key managers, which came in log version 15.

use super::*;
use crate::key_slots::{KeyChange, ListedSlot, SlotListing, SlotSecret};
use crate::work::{KeysJob, OfferJob};

const SAFE: VaultId = VaultId([16; 16]);

fn secret(number: u8, pending_since: Option<Time>) -> SlotSecret {
    SlotSecret {
        id: [number; 16],
        manager: String::from("transit:backups"),
        wrapped: vec![number],
        pending_since,
    }
}

fn command(change: KeyChange) -> Command {
    Command::Keys { vault: SAFE, change }
}

fn held(bench: &Bench) -> Vec<u8> {
    bench
        .state
        .vault_keys()
        .get(&SAFE)
        .unwrap()
        .secrets
        .iter()
        .map(|secret| secret.id[0])
        .collect()
}

/// Runs a key job that may bring a new secret, and that finds the slot of `found`.
fn rotate(bench: &mut Bench, worker: WorkerId, new: Option<u8>, found: u8) {
    let work = KeysJob {
        revision: String::from("change"),
        what: String::from("rotate"),
        key: Vec::new(),
    };
    let (before, pending) = (held(bench), Vec::from_iter(new.map(|new| secret(new, Some(bench.now)))));
    let job = JobId(bench.made(PERSON, command(KeyChange::Job(work, pending))));
    let leased = bench.lease(job, worker);
    assert_eq!(
        held(bench),
        [Vec::from_iter(new), before].concat(),
        "either revision must open"
    );
    let slot = ListedSlot {
        name: String::from("key-manager"),
        grant: String::from("full"),
        secret: Some([found; 16]),
        ..ListedSlot::default()
    };
    bench.completes(
        leased,
        Outcome::Slots(SlotListing {
            revision: found.into(),
            slots: vec![slot],
            ..SlotListing::default()
        }),
    );
}

pub(in super::super) fn keys() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = sites();
    bench.log = Some(Vec::new());
    let worker = bench.worker("keys", 1);
    bench.vault(SAFE, "safe", worker);
    bench.does(command(KeyChange::Import(vec![secret(1, None)])));
    rotate(&mut bench, worker, Some(2), 2);
    assert_eq!(held(&bench), [2]);
    assert!(bench.state.lacks_second_key(SAFE));
    bench.does(command(KeyChange::AllowSingle));
    assert!(!bench.state.lacks_second_key(SAFE));
    bench.does(command(KeyChange::Lock(true)));
    let (vault, secret) = (VaultId([17; 16]), secret(9, None));
    let change = KeyChange::AddVault {
        spec: Box::new(vault_spec(vault, "managed")),
        is_standby: true,
        secret,
    };
    bench.does(Command::Keys { vault, change });
    providers(&mut bench, worker);
    super::tenants::tenants(&mut bench);
    super::intruder::intruder(&mut bench);
    (bench.log.take().unwrap(), bench)
}

/// Providers and offers came in the same log version.
fn providers(bench: &mut Bench, worker: WorkerId) {
    let vault = VaultId([18; 16]);
    bench.vault(vault, "platforms", worker);
    for (number, at) in [
        (71, VmLocator::Provider(String::from("ceph:vms/db"))),
        (72, VmLocator::Offered),
    ] {
        let spec = crate::testing::item_spec(&format!("vm-{number}"), vault, None);
        bench.does(Command::ProtectMachine {
            item: ItemId([number; 16]),
            spec,
            machine: MachineSpec::new(at),
            also: false,
        });
    }
    let backup = BackupJob {
        item: ItemId([72; 16]),
        keep_until: None,
    };
    let work = Work::Offered(OfferJob {
        backup,
        host: String::from("keys"),
        offer: String::from("proxmox-72"),
    });
    bench.does(Command::Enqueue(JobSpec::at_once(vault, work, bench.now)));
}

#[test]
fn the_secret_of_a_killed_rotation_stays_for_its_late_write_and_a_rolled_back_store_drops_none() {
    let (_, mut bench) = keys();
    bench.by(
        Actor::Cluster,
        Command::Approval(crate::approvals::ApprovalChange::Require(None)),
    );
    let worker = bench.state.worker_named("keys").unwrap();
    for (new, found, kept) in [(Some(3), 2, &[3, 2][..]), (None, 1, &[3, 2]), (None, 3, &[3])] {
        rotate(&mut bench, worker, new, found);
        assert_eq!(held(&bench), kept);
    }
}

#[test]
fn a_replaced_secret_stays_while_a_store_has_the_old_revision() {
    let (_, bench) = keys();
    let mut keys = bench.state.vault_keys().get(&SAFE).unwrap().clone();
    let listing = keys.listing.clone();
    keys.add(&secret(1, None));
    for (hours, is_lagging, kept) in [(0, true, 2), (2, true, 2), (4, false, 1)] {
        keys.settle(&listing, is_lagging, bench.now.plus(hours * 3_600_000));
        assert_eq!((keys.secrets.len(), keys.current().count()), (kept, 1));
    }
}
