//! Stores that deny objects, or go back in time.

use serde_json::json;

use super::{
    CHECK, Fault, SWEEP, VERIFY, assert_restores_alone, copy_folder, end_wrong_answers, first_in, home, take_over,
};
use crate::common::node::{Node, points, until};
use crate::common::{Site, files, noise};
use crate::stores::back_up;

/// A store that denies the manifest of this held point.
fn without_held_point() -> (Site, (String, Vec<u8>)) {
    let site = home(&["a"]);
    let held = back_up(&site, 1);
    let manifest = first_in(&site, "a/points");
    back_up(&site, 2);
    site.json(&["point", "hold", &held.0, "--reason", "audit"]);
    Fault::WrongAbsence.inject(&site, &manifest, 0);
    (site, held)
}

#[test]
fn a_point_that_a_takeover_has_missed_returns_with_its_data_and_its_hold() {
    let (site, held) = without_held_point();
    assert_eq!(take_over(&site, "a").code, 0);
    let status = site.run(&CHECK);
    assert!(
        status.code != 0 && status.stdout.contains("tresor vault accept-loss main"),
        "{status}"
    );
    site.says(&SWEEP, 6, &["nothing is deleted"]);
    site.json(&["restore", "web", "--to", "newest.img"]);

    end_wrong_answers(&site);
    site.json(&VERIFY);
    site.json(&SWEEP);
    site.says(&["point", "remove", &held.0], 6, &["audit"]);
    assert_restores_alone(&site, "a", &held);
    site.says(&CHECK, 0, &[]);
}

#[test]
fn garbage_collection_runs_once_the_named_loss_is_accepted() {
    let (site, held) = without_held_point();
    assert_eq!(take_over(&site, "a").code, 0);
    site.says(&["vault", "accept-loss", "main"], 2, &[&held.0, "--yes"]);
    assert_eq!(
        site.json(&["vault", "accept-loss", "main", "--yes"])["points"],
        json!([held.0])
    );
    site.json(&SWEEP);
    assert_eq!(files(&site.path("a/packs")).len(), 1);
    site.says(&CHECK, 0, &[]);
    site.says(&["vault", "accept-loss", "main", "--yes"], 6, &["misses nothing"]);
}

#[test]
fn a_seed_names_what_its_source_has_denied() {
    let (site, held) = without_held_point();
    let seed = ["vault", "seed", &site.url("a"), &site.url("b")];
    site.says(&seed, 3, &[&held.0]);
    end_wrong_answers(&site);
    site.json(&seed);
    assert_restores_alone(&site, "b", &held);
}

#[test]
fn backups_restore_after_a_rollback_of_the_only_store_beneath_a_running_worker() {
    let site = home(&["a"]);
    let _node = Node::start(&site);
    back_up(&site, 1);
    copy_folder(&site, "a", "older");
    let vanished = back_up(&site, 2);
    copy_folder(&site, "older", "a");
    let clone = site.json(&["backup", &site.file("clone.img", &vanished.1)]);
    assert_restores_alone(&site, "a", &(clone["point"].as_str().unwrap().to_owned(), vanished.1));
    assert_restores_alone(&site, "a", &back_up(&site, 2));
    until("the vanished point is marked", || {
        points(&site)
            .iter()
            .any(|point| point["point"] == vanished.0 && point["harmed"] == true)
    });
}

#[test]
fn chunks_that_were_stored_again_repair_an_older_point_for_the_kit_too() {
    let site = home(&["a"]);
    let mut disk = noise(1, 400_000);
    let first = site.json(&["backup", &site.file("web.img", &disk)]);
    let only_chunks = first_in(&site, "a/packs");
    disk.extend(noise(2, 100_000));
    let second = site.json(&["backup", &site.file("web.img", &disk)]);
    site.json(&["point", "remove", first["point"].as_str().unwrap(), "--forget", "--yes"]);
    Fault::Loss.inject(&site, &only_chunks, 0);
    site.says(&VERIFY, 3, &[]);
    let third = site.json(&["backup", "web.img"]);
    site.run(&VERIFY);
    site.says(&CHECK, 0, &[]);

    let point = (second["point"].as_str().unwrap().to_owned(), disk);
    assert_restores_alone(&site, "a", &point);
    site.json(&["point", "remove", third["point"].as_str().unwrap(), "--forget", "--yes"]);
    site.json(&SWEEP);
    assert_restores_alone(&site, "a", &point);
    site.says(&VERIFY, 0, &[]);
}

#[test]
fn no_command_waits_for_an_inherited_garbage_collection_that_may_not_delete() {
    let site = home(&["a"]);
    back_up(&site, 1);
    site.json(&SWEEP);
    Fault::Loss.inject(&site, &first_in(&site, "a/points"), 0);
    assert_eq!(take_over(&site, "a").code, 0);
    back_up(&site, 2);
    site.says(&SWEEP, 6, &["nothing is deleted"]);
    assert!(site.run(&["vault", "sweep", "main"]).stderr.contains("accept-loss"));
}

fn deny_all_in(site: &Site, folder: &str) {
    for object in files(&site.path(folder)) {
        Fault::WrongAbsence.inject(site, &object, 0);
    }
}

#[test]
fn a_takeover_that_sees_no_catalogue_deletes_nothing_and_a_verify_brings_the_holds_back() {
    let site = home(&["a"]);
    let (point, _) = back_up(&site, 1);
    site.json(&["point", "hold", &point, "--reason", "audit"]);
    deny_all_in(&site, "a/catalog");
    let taken = take_over(&site, "a");
    assert!(taken.stderr.contains("may have lost points or holds"), "{taken}");
    site.says(&SWEEP, 6, &["nothing is deleted"]);
    site.says(
        &["point", "remove", &point, "--forget", "--yes"],
        6,
        &["nothing is deleted"],
    );
    site.says(
        &["vault", "remove", "main", "--delete-data", "--yes", "main"],
        6,
        &["nothing is deleted"],
    );

    back_up(&site, 2);
    end_wrong_answers(&site);
    site.json(&["vault", "verify", "main"]);
    site.json(&["vault", "accept-loss", "main", "--yes"]);
    site.says(&["point", "remove", &point], 6, &["audit"]);
    site.says(&CHECK, 0, &[]);
}

#[test]
fn a_takeover_that_sees_no_catalogue_does_not_rely_on_deleted_packs() {
    let site = home(&["a"]);
    let (forgotten, _) = back_up(&site, 1);
    back_up(&site, 2);
    site.json(&["point", "remove", &forgotten, "--forget", "--yes"]);
    let segment = first_in(&site, "a/index");
    let entries = std::fs::read(&segment).unwrap();
    site.json(&SWEEP);
    // A session's segment stays as long as one of its packs does. This session had only one.
    site.file(segment.strip_prefix(site.path("")).unwrap().to_str().unwrap(), entries);
    deny_all_in(&site, "a/catalog");
    assert_eq!(take_over(&site, "a").code, 0);
    assert_restores_alone(&site, "a", &back_up(&site, 1));
}

#[test]
fn a_kit_and_a_seed_name_the_points_that_an_empty_listing_omits() {
    let site = home(&["a"]);
    let point = back_up(&site, 1);
    // The end of a hold writes the catalogue that a backup leaves for later.
    site.json(&["point", "hold", &point.0, "--reason", "audit"]);
    site.json(&["point", "release", &point.0]);
    let list = ["point", "list", "--store", &site.url("a"), "--recovery-kit", "kit"];
    assert!(!site.run(&list).stderr.contains("warning"));
    deny_all_in(&site, "a/points");
    site.says(&list, 0, &["does not list 1 point", &point.0]);
    let seed = ["vault", "seed", &site.url("a"), &site.url("b")];
    site.says(&seed, 3, &[&point.0]);
    end_wrong_answers(&site);
    site.json(&seed);
    assert_restores_alone(&site, "b", &point);
}
