//! Disks rot beneath a home's stores. The oracle is a restore from one store and the recovery kit alone.

mod absence;
mod exports;
mod matrix;
mod scrub;
mod small_objects;
mod survivors;

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::common::{Ran, Site, files, noise};
use crate::stores::{assert_restores, back_up};

const VERIFY: [&str; 5] = ["vault", "verify", "main", "--level", "all"];
const CHECK: [&str; 2] = ["status", "--check"];

const SWEEP: [&str; 5] = ["vault", "sweep", "main", "--now", "--yes"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    FlippedBit,
    BadSector,
    Truncation,
    Loss,
    /// One read returns a wrong bit.
    WrongBytes,
    /// Listings and reads deny the object until [`end_wrong_answers`].
    WrongAbsence,
}

/// The faults that no listing shows.
const HIDDEN_FAULTS: [Fault; 2] = [Fault::FlippedBit, Fault::BadSector];

impl Fault {
    fn inject(self, site: &Site, object: &Path, percent: usize) {
        eprintln!("{self:?} at {percent} % of {}", object.display());
        let mut bytes = std::fs::read(object).unwrap();
        let offset = bytes.len() * percent / 100;
        match self {
            Self::FlippedBit => bytes[offset] ^= 1,
            Self::Truncation => bytes.truncate(offset),
            Self::Loss => return std::fs::remove_file(object).unwrap(),
            Self::WrongAbsence => {
                let name = object.strip_prefix(site.path("")).unwrap();
                site.file(&format!("absent/{}", name.display()), bytes);
                return std::fs::remove_file(object).unwrap();
            }
            Self::BadSector | Self::WrongBytes => {
                let inode = object.metadata().unwrap().ino();
                let suffix = if self == Self::WrongBytes { ".once" } else { "" };
                let note = site.file(&format!("bad/{inode}{suffix}"), offset.to_string());
                // The second link keeps the inode from being reused after a repair.
                return std::fs::hard_link(object, format!("{note}.link")).unwrap();
            }
        }
        std::fs::write(object, bytes).unwrap();
    }
}

fn end_wrong_answers(site: &Site) {
    let within = |folder| {
        if site.path(folder).exists() {
            files(&site.path(folder))
        } else {
            Vec::new()
        }
    };
    for note in within("bad")
        .iter()
        .filter(|note| note.extension().is_some_and(|end| end == "once"))
    {
        std::fs::remove_file(note).unwrap();
    }
    for hidden in within("absent") {
        let name = hidden.strip_prefix(site.path("absent")).unwrap().to_str().unwrap();
        if !site.path(name).exists() {
            site.file(name, std::fs::read(&hidden).unwrap());
        }
        std::fs::remove_file(hidden).unwrap();
    }
}

/// Sets the clock of all later commands forward.
fn set_day(site: &Site, day: u64) {
    site.file("ahead", format!("{}\n", day * 24 * 3600));
}

/// Replaces a folder with the copy of another.
fn copy_folder(site: &Site, from: &str, to: &str) {
    // A running worker holds the folder itself open.
    std::fs::create_dir_all(site.path(to)).unwrap();
    for file in files(&site.path(to)) {
        std::fs::remove_file(file).unwrap();
    }
    let copied = Command::new("cp")
        .args(["-aT", &site.text(from), &site.text(to)])
        .status();
    assert!(copied.unwrap().success());
}

/// Loses the home, and takes the vault over with the kit.
fn take_over(site: &Site, store: &str) -> Ran {
    std::fs::remove_dir_all(site.path("home")).unwrap();
    site.run(&[
        "vault",
        "take-over",
        "main",
        "--store",
        &site.url(store),
        "--recovery-kit",
        "kit",
    ])
}

/// A home with these directories as stores, whose program meets injected bad sectors.
fn home(stores: &[&str]) -> Site {
    let mut site = Site::new();
    let (source, library) = (
        site.file("bad.c", include_str!("common/bad_sectors.c")),
        site.text("bad.so"),
    );
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", "-o", &library, &source])
        .status();
    assert!(compiled.unwrap().success());
    let (notes, program) = (site.text("bad"), site.program.display());
    let (clock, ahead) = (site.clock_library(), site.text("ahead"));
    set_day(&site, 0);
    let script = format!(
        "#!/bin/sh\nread -r ahead <'{ahead}'\nTEST_CLOCK_AHEAD=$ahead LD_PRELOAD='{library} {clock}'  TEST_BAD_SECTORS='{notes}' exec '{program}' \"$@\"\n"
    );
    site.program = site.file("tresor", script).into();
    std::fs::set_permissions(&site.program, std::fs::Permissions::from_mode(0o755)).unwrap();

    let options = Vec::from_iter(stores.iter().map(|store| format!("--store={}", site.url(store))));
    let mut create = vec!["vault", "create", "main"];
    create.extend(options.iter().map(String::as_str));
    site.json(&create);
    site.json(&["vault", "recovery-kit", "main", "--out", "kit"]);
    site
}

fn first_in(site: &Site, folder: &str) -> PathBuf {
    files(&site.path(folder)).remove(0)
}

fn assert_restores_alone(site: &Site, store: &str, point: &(String, Vec<u8>)) {
    assert_restores(site, point, &["--store", &site.url(store), "--recovery-kit", "kit"]);
}

#[test]
fn a_bad_sector_in_the_only_store_is_damage_and_the_next_point_restores() {
    for finder in [&VERIFY[..], &["restore", "web", "--to", "failed.img"]] {
        let site = home(&["a"]);
        back_up(&site, 1);
        Fault::BadSector.inject(&site, &first_in(&site, "a/packs"), 50);
        site.says(finder, 3, &["damaged"]);
        assert_ne!(site.run(&CHECK).code, 0);
        assert_restores_alone(&site, "a", &back_up(&site, 1));
    }
}

#[test]
fn a_bad_sector_costs_only_its_frame() {
    let site = home(&["a"]);
    let disk = noise(1, 12 << 20);
    site.json(&["backup", &site.file("web.img", &disk)]);
    Fault::BadSector.inject(&site, &first_in(&site, "a/packs"), 10);
    site.says(&["restore", "web", "--to", "rest.img", "--allow-damage"], 3, &[]);
    assert!(std::fs::read(site.path("rest.img")).unwrap()[5 << 20..] == disk[5 << 20..]);
}

#[test]
fn a_pack_is_assembled_from_two_stores_with_different_bad_sectors() {
    let site = home(&["a", "b"]);
    let disk = noise(1, 8 << 20);
    let made = site.json(&["backup", &site.file("web.img", &disk)]);
    Fault::BadSector.inject(&site, &first_in(&site, "a/packs"), 10);
    Fault::BadSector.inject(&site, &first_in(&site, "b/packs"), 90);
    site.says(&VERIFY, 0, &["repaired"]);
    let point = (made["point"].as_str().unwrap().to_owned(), disk);
    assert_restores_alone(&site, "a", &point);
    assert_restores_alone(&site, "b", &point);
}

#[test]
fn a_disk_that_reads_nothing_has_an_outage_and_no_damage() {
    let site = home(&["a"]);
    back_up(&site, 1);
    for object in files(&site.path("a")) {
        Fault::BadSector.inject(&site, &object, 0);
    }
    let failed = site.run(&["restore", "web", "--to", "failed.img"]);
    assert!(![0, 3].contains(&failed.code), "{failed}");
    std::fs::remove_dir_all(site.path("bad")).unwrap();
    site.says(&CHECK, 0, &[]);
}

fn assert_verify_repairs(fault: Fault) {
    let site = home(&["a", "b"]);
    let point = back_up(&site, 1);
    for store in ["a", "b"] {
        let objects = ["keys", "packs", "index", "points"].map(|folder| first_in(&site, &format!("{store}/{folder}")));
        for object in objects.into_iter().chain([site.path(store).join("vault.pb")]) {
            fault.inject(&site, &object, 90);
            site.says(&VERIFY, 0, &["repaired 1 damaged object"]);
            assert_restores_alone(&site, store, &point);
        }
    }
    site.says(&CHECK, 0, &[]);
}

#[test]
fn a_verify_repairs_a_flipped_bit_in_each_object_of_a_point() {
    assert_verify_repairs(Fault::FlippedBit);
}

#[test]
fn a_verify_repairs_a_bad_sector_in_each_object_of_a_point() {
    assert_verify_repairs(Fault::BadSector);
}

#[test]
fn a_verify_repairs_a_truncation_of_each_object_of_a_point() {
    assert_verify_repairs(Fault::Truncation);
}

#[test]
fn a_store_is_not_emptied_while_the_other_one_has_unknown_corruption() {
    for fault in HIDDEN_FAULTS {
        let site = home(&["a", "b"]);
        let point = back_up(&site, 1);
        fault.inject(&site, &first_in(&site, "a/packs"), 10);
        let remove = ["vault", "store", "remove", "main", "1", "--delete-data", "--yes"];
        site.says(&remove, 1, &["an intact copy of packs/"]);
        assert_restores_alone(&site, "b", &point);
        assert_ne!(site.run(&CHECK).code, 0);

        site.json(&["vault", "store", "fill", "main", "1"]);
        // Without a running node, the next backup starts the resync.
        back_up(&site, 2);
        site.says(&VERIFY, 0, &[]);
        site.says(&remove, 0, &["its data are deleted"]);
        assert_restores_alone(&site, "a", &point);
    }
}

#[test]
fn corruption_that_garbage_collection_meets_changes_the_verdict() {
    for (fault, stores, verdict) in [
        (Fault::FlippedBit, &["a"][..], "1 recovery point is damaged"),
        (Fault::BadSector, &["a"], "1 recovery point is damaged"),
        (Fault::FlippedBit, &["a", "b"], "damage"),
    ] {
        let site = home(stores);
        back_up(&site, 1);
        for store in stores {
            fault.inject(&site, &first_in(&site, &format!("{store}/packs")), 10);
        }
        // Four small packs are repacked together.
        for seed in 2..5 {
            site.json(&["backup", &site.file("other.img", noise(seed, 4096))]);
        }
        site.json(&["vault", "sweep", "main", "--now", "--yes"]);
        assert_ne!(site.run(&CHECK).code, 0);
        // Without a running node, the next backup starts the verify.
        site.json(&["backup", "other.img"]);
        site.says(&CHECK, 3, &[verdict]);
        assert_restores_alone(&site, "a", &back_up(&site, 1));
    }
}

#[test]
fn a_repair_reports_the_damage_in_its_source() {
    for fault in HIDDEN_FAULTS {
        let site = home(&["a", "b"]);
        let point = back_up(&site, 1);
        fault.inject(&site, &first_in(&site, "a/packs"), 10);
        let pack = std::fs::File::options()
            .write(true)
            .open(first_in(&site, "b/packs"))
            .unwrap();
        pack.set_len(pack.metadata().unwrap().len() - 10).unwrap();
        site.says(&["vault", "store", "verify", "main", "1"], 0, &["repaired"]);
        let remove = ["vault", "store", "remove", "main", "1", "--yes"];
        site.says(&remove, 6, &["damaged"]);
        site.says(&VERIFY, 0, &[]);
        site.says(&remove, 0, &[]);
        assert_restores_alone(&site, "a", &point);
    }
}

#[test]
fn the_next_point_restores_after_a_replica_and_its_source_have_lost_the_same_pack_header() {
    let site = home(&["a", "b"]);
    back_up(&site, 1);
    site.json(&["vault", "store", "set", "main", "1", "--role", "follows"]);
    for folder in ["a/packs", "b/packs"] {
        Fault::FlippedBit.inject(&site, &first_in(&site, folder), 0);
    }
    site.says(&["vault", "store", "verify", "main", "1"], 3, &[]);
    assert_restores_alone(&site, "a", &back_up(&site, 1));
}

#[test]
fn a_removal_keeps_the_only_intact_header_or_trailer_of_a_pack() {
    for is_header in [true, false] {
        let site = home(&["a", "b"]);
        back_up(&site, 1);
        let (staying, leaving) = (first_in(&site, "a/packs"), first_in(&site, "b/packs"));
        let intact = std::fs::read(&staying).unwrap();
        let mut corrupt = intact.clone();
        corrupt[if is_header { 60 } else { intact.len() - 20 }] ^= 1;
        std::fs::write(&staying, corrupt).unwrap();
        let remove = ["vault", "store", "remove", "main", "1", "--delete-data", "--yes"];
        assert_ne!(site.run(&remove).code, 0);
        assert!(std::fs::read(leaving).unwrap() == intact);
        if is_header {
            site.says(&remove, 0, &["its data are deleted"]);
            assert!(std::fs::read(staying).unwrap() == intact);
        }
    }
}

#[test]
fn a_backup_copy_names_the_vault_that_is_corrupt() {
    let site = home(&["a"]);
    back_up(&site, 1);
    site.json(&["vault", "create", "archive"]);
    Fault::FlippedBit.inject(&site, &first_in(&site, "a/packs"), 10);
    site.says(&["point", "copy", "web", "--to", "archive"], 1, &["vault verify main"]);
}
