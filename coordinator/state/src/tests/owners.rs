//! The two-person rule follows a VM or its disks into another vault.

use super::*;
use crate::damage::DAMAGE_FORM;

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
