//! No small object is a single point of failure.

use super::{CHECK, Fault, SWEEP, VERIFY, assert_restores_alone, copy_folder, first_in, home, take_over};
use crate::common::files;
use crate::stores::{assert_restores, back_up};

#[test]
fn the_only_store_survives_damage_to_its_header_keys_or_spare() {
    let site = home(&["a"]);
    let point = back_up(&site, 1);
    for fault in [Fault::FlippedBit, Fault::BadSector, Fault::Loss] {
        for object in [
            site.path("a/vault.pb"),
            first_in(&site, "a/keys"),
            first_in(&site, "a/spares"),
        ] {
            let intact = std::fs::read(&object).unwrap();
            fault.inject(&site, &object, 90);
            assert_restores_alone(&site, "a", &point);
            assert_restores(&site, &point, &[]);
            site.json(&VERIFY);
            assert!(std::fs::read(&object).unwrap() == intact);
        }
    }
    site.says(&CHECK, 0, &[]);
}

#[test]
fn a_takeover_and_its_key_change_keep_what_only_the_spare_has() {
    let site = home(&["a"]);
    let point = back_up(&site, 1);
    for folder in [None, Some("a/keys"), Some("a/cluster")] {
        for fault in [Fault::FlippedBit, Fault::BadSector] {
            let object = folder.map_or(site.path("a/vault.pb"), |folder| {
                files(&site.path(folder)).pop().unwrap()
            });
            fault.inject(&site, &object, 50);
            let taken = take_over(&site, "a");
            assert_eq!(taken.code, 0, "{taken}");
            assert_restores_alone(&site, "a", &point);
        }
    }
}

#[test]
fn a_spare_never_brings_a_removed_key_back() {
    let site = home(&["a"]);
    back_up(&site, 1);
    site.json(&["vault", "key", "add", "guest", "--new-key-file", "guest.key"]);
    let as_guest = ["point", "list", "--store", &site.url("a"), "--key-file", "guest.key"];
    site.json(&as_guest);
    let old_spare = first_in(&site, "a/spares");
    copy_folder(&site, "a/spares", "old-spares");
    site.json(&["vault", "key", "remove", "guest"]);
    assert!(!old_spare.exists());

    Fault::FlippedBit.inject(&site, &first_in(&site, "a/keys"), 50);
    assert_ne!(site.run(&as_guest).code, 0);
    // A store that undoes the deletion does not help either.
    copy_folder(&site, "old-spares", "a/spares");
    assert_ne!(site.run(&as_guest).code, 0);
}

#[test]
fn damage_to_a_derived_object_only_warns_and_the_printed_cure_ends_it() {
    let site = home(&["a"]);
    back_up(&site, 1);
    site.json(&SWEEP);
    for folder in ["a/index", "a/lists", "a/catalog"] {
        Fault::FlippedBit.inject(&site, &files(&site.path(folder)).pop().unwrap(), 50);
        site.says(&VERIFY, 0, &["damaged"]);
        site.says(&CHECK, 0, &[]);
        site.json(&SWEEP);
        site.json(&VERIFY);
        let status = site.says(&CHECK, 0, &[]);
        assert!(!status.stdout.contains("damage"), "{status}");
    }
}

#[test]
fn a_seed_takes_damaged_keys_and_header_from_their_spare() {
    let site = home(&["a"]);
    let point = back_up(&site, 1);
    Fault::FlippedBit.inject(&site, &site.path("a/vault.pb"), 50);
    Fault::FlippedBit.inject(&site, &first_in(&site, "a/keys"), 50);
    site.json(&["vault", "seed", &site.url("a"), &site.url("b")]);
    assert_restores_alone(&site, "b", &point);
}

#[test]
fn a_takeover_outranks_a_claim_that_only_the_other_store_still_has() {
    let site = home(&["a", "b"]);
    back_up(&site, 1);
    Fault::Loss.inject(&site, &first_in(&site, "b/cluster"), 50);
    assert_eq!(take_over(&site, "b").code, 0);
    let claim = first_in(&site, "b/cluster");
    assert!(claim.to_string_lossy().contains("/0000000000000002-"), "{claim:?}");
    assert_restores_alone(&site, "a", &back_up(&site, 2));
}

#[test]
fn a_takeover_repairs_the_damaged_header_of_a_replica() {
    let site = home(&["a", "b"]);
    let point = back_up(&site, 1);
    site.json(&VERIFY);
    Fault::BadSector.inject(&site, &site.path("b/vault.pb"), 50);
    assert_eq!(take_over(&site, "a").code, 0);
    site.json(&SWEEP);
    assert_restores_alone(&site, "b", &point);
}

#[test]
fn garbage_collection_goes_on_without_a_corrupt_redirect() {
    let site = home(&["a"]);
    let points = [1, 2, 3, 4].map(|seed| back_up(&site, seed));
    site.json(&SWEEP);
    Fault::FlippedBit.inject(&site, &first_in(&site, "a/moved"), 50);
    site.json(&VERIFY);
    for seed in 5..8 {
        back_up(&site, seed);
        site.json(&SWEEP);
    }
    site.says(&CHECK, 0, &[]);
    for point in &points {
        assert_restores_alone(&site, "a", point);
    }
}

#[test]
fn a_verify_writes_the_holds_of_a_damaged_catalogue_again() {
    let site = home(&["a"]);
    let (point, _) = back_up(&site, 1);
    site.json(&["point", "hold", &point, "--reason", "audit"]);
    Fault::FlippedBit.inject(&site, &files(&site.path("a/catalog")).pop().unwrap(), 50);
    site.json(&VERIFY);
    assert_eq!(take_over(&site, "a").code, 0);
    site.says(&["point", "remove", &point], 6, &["audit"]);
}
