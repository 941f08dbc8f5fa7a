//! A command that gives up one copy for another reads the survivor first.

use super::{Fault, assert_restores_alone, first_in, home};
use crate::stores::{assert_restores, back_up};

#[test]
fn a_move_reads_the_copies_that_an_interrupted_move_has_verified() {
    let site = home(&["a"]);
    let first = back_up(&site, 1);
    let first_pack = first_in(&site, "a/packs");
    back_up(&site, 2);
    site.json(&["vault", "create", "archive", "--store", &site.url("archive")]);
    // The absence of the second point's pack ends the move after its first point.
    let packs = crate::common::files(&site.path("a/packs"));
    Fault::WrongAbsence.inject(&site, packs.iter().find(|pack| **pack != first_pack).unwrap(), 0);
    let move_item = ["item", "move", "web", "--to", "archive", "--yes"];
    assert_ne!(site.run(&move_item).code, 0);
    super::end_wrong_answers(&site);
    site.json(&super::VERIFY);

    Fault::FlippedBit.inject(&site, &first_in(&site, "archive/packs"), 10);
    assert_ne!(site.run(&move_item).code, 0);
    assert_restores(&site, &first, &[]);

    site.run(&["vault", "verify", "archive", "--level", "all"]);
    site.json(&move_item);
    let moved = site.json(&["point", "list", "--vault", "archive"]);
    let oldest = moved["points"]
        .as_array()
        .unwrap()
        .iter()
        .rfind(|point| point["harmed"] == false)
        .unwrap();
    assert_restores(
        &site,
        &(oldest["point"].as_str().unwrap().to_owned(), first.1),
        &["--vault", "archive"],
    );
}

#[test]
fn a_move_names_the_replicas_that_it_leaves_behind() {
    let site = home(&["a", "b"]);
    back_up(&site, 1);
    site.json(&["vault", "create", "archive"]);
    site.says(
        &["item", "move", "web", "--to", "archive", "--yes"],
        0,
        &["vault main has 2 stores, and vault archive has only 1"],
    );
}

#[test]
fn a_removal_reads_the_survivor_unless_the_user_waives_that() {
    let site = home(&["a", "b"]);
    let point = back_up(&site, 1);
    site.json(&super::VERIFY);
    Fault::FlippedBit.inject(&site, &first_in(&site, "a/packs"), 10);
    let remove = ["vault", "store", "remove", "main", "1", "--yes"];
    site.says(&remove, 6, &[]);
    site.json(&super::VERIFY);
    assert_restores_alone(&site, "a", &point);

    Fault::FlippedBit.inject(&site, &first_in(&site, "a/packs"), 10);
    site.json(&[&remove[..], &["--skip-read"]].concat());
    site.says(&["audit", "list"], 0, &["waive read"]);
}

#[test]
fn a_point_that_a_later_backup_has_healed_counts_in_both_stores_again() {
    let site = home(&["a", "b"]);
    back_up(&site, 1);
    for packs in ["a/packs", "b/packs"] {
        Fault::Loss.inject(&site, &first_in(&site, packs), 0);
    }
    for _ in 0..3 {
        site.run(&["backup", &site.file("other.img", b"other")]);
    }
    site.says(&super::VERIFY, 3, &["1 recovery point damaged"]);
    back_up(&site, 1);
    site.says(&super::VERIFY, 3, &["0 recovery points damaged"]);
    site.says(&super::CHECK, 0, &[]);
}

#[test]
fn a_restore_reports_the_bad_sector_that_a_replica_hides() {
    let site = home(&["a", "b"]);
    let point = back_up(&site, 1);
    Fault::BadSector.inject(&site, &first_in(&site, "a/packs"), 10);
    assert_restores(&site, &point, &[]);
    site.says(&super::CHECK, 1, &["has damage"]);
    back_up(&site, 2);
    super::assert_restores_alone(&site, "a", &point);
    site.says(&super::CHECK, 0, &[]);
}

#[test]
fn a_restore_reports_the_corrupt_manifest_that_a_replica_hides() {
    let site = home(&["a", "b"]);
    let point = back_up(&site, 1);
    site.json(&super::VERIFY);
    Fault::FlippedBit.inject(&site, &first_in(&site, "a/points"), 50);
    assert_restores(&site, &point, &[]);
    site.says(&super::CHECK, 1, &["corrupt there"]);
    back_up(&site, 2);
    super::assert_restores_alone(&site, "a", &point);
    site.says(&super::CHECK, 0, &[]);
}

#[test]
fn a_backup_copy_reports_the_pack_that_its_source_has_lost() {
    let site = home(&["a"]);
    back_up(&site, 1);
    site.json(&["vault", "create", "archive"]);
    Fault::Loss.inject(&site, &first_in(&site, "a/packs"), 0);
    site.says(&["point", "copy", "web", "--to", "archive"], 1, &["vault verify main"]);
    let status = site.run(&super::CHECK);
    assert!(
        status.code != 0 && status.stdout.contains("could not read its source"),
        "{status}"
    );
}

#[test]
fn a_point_counts_again_once_its_manifest_has_returned_to_one_store() {
    for store in ["a", "b"] {
        let site = home(&["a", "b"]);
        let point = back_up(&site, 1);
        let manifest = first_in(&site, &format!("{store}/points"));
        let intact = std::fs::read(&manifest).unwrap();
        for folder in ["a/points", "b/points"] {
            Fault::Loss.inject(&site, &first_in(&site, folder), 0);
        }
        site.says(&super::VERIFY, 3, &["1 recovery point damaged"]);
        std::fs::create_dir_all(manifest.parent().unwrap()).unwrap();
        std::fs::write(manifest, intact).unwrap();
        site.run(&super::VERIFY);
        if site.json(&["point", "show", &point.0])["harmed"] == true {
            site.says(&super::CHECK, 3, &["Give up no point before"]);
        }
        // Without a running node, the next backup starts the resync.
        back_up(&site, 2);
        site.run(&super::VERIFY);
        assert_eq!(site.json(&["point", "show", &point.0])["harmed"], false, "in {store}");
    }
}

#[test]
fn a_restore_reports_the_missing_pack_that_a_replica_hides() {
    let site = home(&["a", "b"]);
    let point = back_up(&site, 1);
    Fault::Loss.inject(&site, &first_in(&site, "a/packs"), 0);
    assert_restores(&site, &point, &[]);
    site.says(&super::CHECK, 1, &["a job missed packs/"]);
    site.json(&super::VERIFY);
    super::assert_restores_alone(&site, "a", &point);
    site.says(&super::CHECK, 0, &[]);
}

#[test]
fn the_cure_names_the_leaving_store_that_still_restores_a_damaged_point() {
    let site = home(&["a", "b"]);
    let point = back_up(&site, 1);
    Fault::FlippedBit.inject(&site, &first_in(&site, "a/packs"), 30);
    back_up(&site, 2);
    site.says(
        &["vault", "store", "remove", "main", "1", "--delete-data", "--yes"],
        1,
        &[],
    );
    back_up(&site, 2);
    site.says(&super::VERIFY, 3, &["1 recovery point damaged"]);
    site.says(
        &super::CHECK,
        3,
        &["Give up no point yet", "tresor vault store fill main 1"],
    );

    site.json(&["vault", "store", "fill", "main", "1"]);
    back_up(&site, 2);
    site.run(&super::VERIFY);
    super::assert_restores_alone(&site, "a", &point);
}
