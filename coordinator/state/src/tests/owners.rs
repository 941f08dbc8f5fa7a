//! The two-person rule follows a VM or its disks to another item.

use super::*;
use crate::damage::DAMAGE_FORM;
use crate::extensions::Extension;
use crate::owners::MoveSettings;
use crate::tagged::Tagged;
use crate::work::{BackupCopyJob, CopyPurpose};

const OTHER: VaultId = VaultId([0x78; 16]);

/// Protects the disks of the item `web` in the other vault.
fn protect_elsewhere(name: &str) -> Command {
    Command::Protect {
        item: item_id(9),
        spec: ItemSpec {
            name: name.to_owned(),
            ..item_spec("web", OTHER)
        },
        also: true,
    }
}

fn two_vaults(version: u16) -> Bench {
    let (mut bench, worker) = Bench::with_points(1);
    bench.raise_version(version);
    bench.vault(OTHER, "test", worker);
    bench
}

#[test]
fn the_same_disks_in_another_vault_need_an_approval_in_either_order() {
    let unprotect = || Command::Unprotect { item: ITEM };
    let mut bench = two_vaults(DAMAGE_FORM);
    assert!(!bench.is_guarded(unprotect()) && !bench.is_guarded(protect_elsewhere("web")));
    bench.does(unprotect());
    assert!(bench.is_guarded(protect_elsewhere("web")) && bench.is_guarded(protect_elsewhere("renamed")));

    let mut bench = two_vaults(DAMAGE_FORM);
    bench.does(protect_elsewhere("web"));
    assert!(bench.is_guarded(unprotect()));
    assert!(!bench.is_guarded(Command::Unprotect { item: item_id(9) }));
}

#[test]
fn the_same_disks_under_another_name_need_it_in_one_vault_too() {
    let protect_as = |name: &str| Command::Protect {
        item: item_id(9),
        spec: ItemSpec {
            name: name.to_owned(),
            ..item_spec("web", VAULT)
        },
        also: true,
    };
    let mut bench = two_vaults(DAMAGE_FORM);
    bench.does(Command::Unprotect { item: ITEM });
    assert!(bench.is_guarded(protect_as("renamed")) && !bench.is_guarded(protect_as("web")));

    let mut bench = two_vaults(DAMAGE_FORM);
    bench.does(protect_as("second"));
    assert!(bench.is_guarded(Command::Unprotect { item: ITEM }));
}

#[test]
fn another_spelling_of_a_path_names_the_same_disk() {
    let mut bench = two_vaults(DAMAGE_FORM);
    bench.does(Command::Unprotect { item: ITEM });
    for prefix in ["/.", "/", "/bin/.."] {
        let (item, mut spec) = (item_id(9), item_spec("web", OTHER));
        spec.disks.iter_mut().for_each(|disk| disk.path.insert_str(0, prefix));
        assert!(
            bench.is_guarded(Command::Protect { item, spec, also: true }),
            "{prefix}"
        );
    }
}

#[test]
fn an_item_without_a_host_shares_its_path_with_every_host() {
    let mut bench = two_vaults(DAMAGE_FORM);
    let on = |host: &str, name: &str| {
        let mut spec = item_spec(name, VAULT);
        spec.host = host.to_owned();
        spec.disks
            .iter_mut()
            .for_each(|disk| disk.path = format!("/{name}.img"));
        spec
    };
    for (item, spec) in [(item_id(8), on("kvm-1", "bound")), (item_id(9), on("", "unbound"))] {
        bench.does(Command::Protect {
            item,
            spec,
            also: false,
        });
    }
    let twin = |host, name| bench.state.parallel_protection(None, &on(host, name), None);
    assert_eq!((twin("", "bound"), twin("kvm-2", "bound")), (Some(item_id(8)), None));
    assert_eq!(twin("kvm-2", "unbound"), Some(item_id(9)));
}

#[test]
fn offered_vms_are_the_same_only_if_their_names_are() {
    let mut bench = two_vaults(DAMAGE_FORM);
    let machine = MachineSpec::new(VmLocator::Offered);
    let named = |name| ItemSpec {
        disks: Vec::new(),
        ..item_spec(name, VAULT)
    };
    bench.does(Command::ProtectMachine {
        item: item_id(9),
        spec: named("first"),
        machine: machine.clone(),
        also: false,
    });
    let twin = |name| bench.state.parallel_protection(None, &named(name), Some(&machine));
    assert_eq!((twin("first"), twin("second")), (Some(item_id(9)), None));
}

#[test]
fn an_item_that_changes_to_those_disks_needs_it_too() {
    let mut bench = two_vaults(DAMAGE_FORM);
    let item = item_id(9);
    let (spec, also) = (item_spec("decoy", OTHER), true);
    bench.does(Command::Protect { item, spec, also });
    bench.does(Command::Unprotect { item: ITEM });
    let spec = ItemSpec {
        disks: item_spec("web", OTHER).disks,
        ..item_spec("decoy", OTHER)
    };
    assert!(bench.is_guarded(Command::UpdateItem { item, version: 0, spec }));
}

#[test]
fn entries_of_released_log_versions_replay_as_they_did() {
    let mut bench = two_vaults(DAMAGE_FORM - 1);
    bench.does(Command::Unprotect { item: ITEM });
    assert!(!bench.is_guarded(protect_elsewhere("web")));
}

#[test]
fn the_policy_of_a_move_stays_while_it_is_open_and_blocks_no_later_move() {
    let (mut bench, policy) = (two_vaults(DAMAGE_FORM), PolicyId([0x32; 16]));
    let spec = policy_spec("thin");
    bench.does(Command::CreatePolicy { policy, spec });
    let work = BackupCopyJob::new(&bench.state, point_id(1), OTHER, CopyPurpose::Move).unwrap();
    let queue = Command::Enqueue(JobSpec::at_once(OTHER, Work::BackupCopy(work), bench.now));
    let settings = MoveSettings {
        changes_policy: true,
        policy: Some(policy),
        ..MoveSettings::default()
    };
    let job = JobId(bench.made(PERSON, queue.clone().extended(Some(Extension::Move(Tagged(settings))))));
    bench.refuses(PERSON, Command::RemovePolicy { policy });
    bench.does(Command::Cancel { job });
    bench.does(Command::RemovePolicy { policy });
    bench.does(queue);
}
