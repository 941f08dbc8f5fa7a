//! The default scrub of a home without a running node.

use super::{CHECK, Fault, first_in, home, set_day};
use crate::common::{Site, noise};
use crate::stores::back_up;

/// Backs another disk up. The second command confirms the step of the clock.
fn work_on(site: &Site, day: u64) {
    set_day(site, day);
    for _ in 0..2 {
        site.json(&["backup", &site.file("other.img", noise(9, 4096)), "--vault", "main"]);
    }
}

#[test]
fn a_directory_is_read_whole_in_thirty_days() {
    let site = home(&["a"]);
    back_up(&site, 1);
    Fault::FlippedBit.inject(&site, &first_in(&site, "a/packs"), 10);
    for day in [10, 20, 30] {
        work_on(&site, day);
    }
    site.says(&CHECK, 3, &["1 recovery point is damaged"]);
}

#[test]
fn the_vault_shows_how_much_was_read_and_since_when() {
    let site = home(&["a"]);
    back_up(&site, 1);
    work_on(&site, 7);
    site.says(
        &["vault", "show", "main"],
        0,
        &["25.0", "% of the packs", "never read whole"],
    );
    work_on(&site, 30);
    assert!(site.json(&["vault", "show", "main"])["scrubs"][0]["read_at"].is_string());
    site.says(&CHECK, 0, &[]);
}

#[test]
fn an_explicit_interval_turns_the_scrub_of_packs_off() {
    let site = home(&["a"]);
    back_up(&site, 1);
    site.json(&["vault", "store", "set", "main", "0", "--read-every", "0d"]);
    Fault::FlippedBit.inject(&site, &first_in(&site, "a/packs"), 10);
    work_on(&site, 30);
    site.says(
        &["vault", "show", "main"],
        0,
        &["it reads no packs", "no damage is known"],
    );
}

/// A home whose only point has a recipe that is intact in the cache, and rotten in the store.
fn home_with_a_rotten_recipe() -> Site {
    let site = home(&["a"]);
    back_up(&site, 1);
    site.json(&["vault", "store", "set", "main", "0", "--read-every", "0d"]);
    let pack = first_in(&site, "a/packs");
    let mut bytes = std::fs::read(&pack).unwrap();
    // The ninth byte of a frame's header is its kind, and 2 means a recipe.
    let is_recipe = |header: &[u8]| header.starts_with(b"TFRM") && header[8] == 2;
    let frame = bytes.windows(9).position(is_recipe).unwrap();
    bytes[frame + 40] ^= 1;
    std::fs::write(&pack, bytes).unwrap();
    site.json(&["vault", "sweep", "main", "--dry-run"]);
    site
}

#[test]
fn the_scrub_reads_the_newest_recipes_within_a_week() {
    let site = home_with_a_rotten_recipe();
    work_on(&site, 7);
    site.says(&CHECK, 3, &["1 recovery point is damaged"]);
}

#[test]
fn the_scrub_reads_the_recipes_that_garbage_collection_takes_from_its_cache() {
    let site = home_with_a_rotten_recipe();
    back_up(&site, 2);
    for day in [10, 20, 30] {
        work_on(&site, day);
    }
    site.says(&CHECK, 3, &["1 recovery point is damaged"]);
}

#[test]
fn a_replica_is_read_and_repaired_within_its_interval() {
    let site = home(&["a", "b"]);
    back_up(&site, 1);
    site.json(&["vault", "store", "set", "main", "1", "--read-every", "3d"]);
    let pack = first_in(&site, "b/packs");
    let intact = std::fs::read(&pack).unwrap();
    Fault::FlippedBit.inject(&site, &pack, 10);
    work_on(&site, 3);
    assert!(std::fs::read(&pack).unwrap() == intact);
}

#[test]
fn the_target_of_a_backup_copy_is_scrubbed_too() {
    let site = home(&["a"]);
    back_up(&site, 1);
    site.json(&["vault", "create", "archive", "--store", &site.url("archive")]);
    site.json(&["point", "copy", "web", "--to", "archive"]);
    Fault::FlippedBit.inject(&site, &first_in(&site, "archive/packs"), 10);
    work_on(&site, 30);
    site.says(&CHECK, 3, &["of vault archive is damaged"]);
}
