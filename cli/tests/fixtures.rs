//! Vaults and logs that earlier programs made.

use std::path::Path;
use std::process::Command;

use serde_json::json;
use tresor_coordinator::process::Folder;
use tresor_coordinator::state::entry::Entry;
use tresor_coordinator::state::{State, archive};
use tresor_coordinator::store::rocks::Rocks;
use tresor_coordinator::store::{EntryKind, Stamp, Store};
use tresor_testkit::released::{FIRST, FOURTH, Release, SECOND, THIRD};
use tresor_vocabulary::ids::MemberId;

use crate::common::Site;

/// Bytes without a pattern, by xorshift. Not to be changed: the fixtures hold them.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend(state.to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

/// The disk of a fixture's points, 1 and 2. Not to be changed: the fixtures hold these bytes.
fn disk(point: u64) -> Vec<u8> {
    let mut bytes = noise(point, 60_000);
    bytes.resize(5 << 20, 0);
    bytes.extend(noise(9, 30_000));
    bytes.resize(9 << 20, 0);
    bytes.extend(
        b"a line of a log, as there are many of them\n"
            .iter()
            .cycle()
            .take(16_384),
    );
    bytes.extend(noise(point + 1, 1536));
    bytes
}

/// A copy of a fixture's store, as a URL, and its recovery kit.
fn fixture(site: &Site, name: &str) -> (String, String) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name);
    let copied = Command::new("cp")
        .arg("-r")
        .args([&folder, &site.path("vault")])
        .status()
        .unwrap();
    assert!(copied.success());
    (
        format!("file://{}", site.text("vault/store")),
        site.text("vault/kit.txt"),
    )
}

#[test]
fn a_vault_of_version_1_restores_with_its_store_and_its_kit_alone() {
    let site = Site::new();
    let (store, kit) = fixture(&site, "vault-v1");
    let access = ["--store", &store, "--recovery-kit", &kit];
    let listed = site.json(&[&["point", "list"][..], &access].concat());
    let points: Vec<&str> = listed["points"]
        .as_array()
        .unwrap()
        .iter()
        .map(|point| point["point"].as_str().unwrap())
        .collect();
    let [newest, first] = points.as_slice() else {
        panic!("two points, the newest first: {listed}");
    };
    for (point, bytes) in [(first, disk(1)), (newest, disk(2))] {
        let target = site.text(&format!("{point}.raw"));
        site.json(&[&["restore", *point, "--to", target.as_str()][..], &access].concat());
        assert!(std::fs::read(&target).unwrap() == bytes, "point {point}");
    }
}

#[test]
fn a_vault_of_version_1_is_taken_over_verified_and_goes_on() {
    let site = Site::new();
    let (store, kit) = fixture(&site, "vault-v1");
    site.json(&["vault", "take-over", "main", "--store", &store, "--recovery-kit", &kit]);
    let verified = site.json(&["vault", "verify", "main", "--level", "all"]);
    assert_eq!(verified["findings"].as_array().map(Vec::len), Some(0), "{verified}");
    // The same disk again: cut, named and keyed as then, all of it is known.
    let path = site.file("vda.raw", disk(2));
    let again = site.json(&["backup", &path, "--item", "vm"]);
    assert_eq!(again["bytes_new"], 0, "{again}");
    let clone = site.json(&["backup", &path, "--item", "clone"]);
    assert_eq!(clone["bytes_new"], 0, "{clone}");
}

/// Three backups followed `vault upgrade`. The second changed a byte, and the third stored two more as a patch.
#[test]
fn a_vault_of_format_2_restores_its_patched_point() {
    let site = Site::new();
    let (store, kit) = fixture(&site, "vault-v2");
    let access = ["--store", &store, "--recovery-kit", &kit];
    let mut bytes = noise(1, 96 << 10);
    for at in [5000, 20_000, 70_000] {
        bytes[at] ^= 1;
    }
    site.json(&[&["vault", "verify", "--level", "all"][..], &access].concat());
    site.json(&[&["restore", "db", "--to", "back.raw"][..], &access].concat());
    assert!(std::fs::read(site.path("back.raw")).unwrap() == bytes);
}

/// A copy of what `tests/released/record-stored.sh` had a release make.
fn copy_stored(release: Release) -> Site {
    let site = Site::new();
    // Git keeps no modes, and key files must be private.
    let script = r#"cp -r "$0" "$1" && chmod -R go= "$1""#;
    let mut copy = Command::new("sh");
    let copied = copy
        .args(["-c", script])
        .args([release.path("stored"), site.path("stored")])
        .status();
    assert!(copied.unwrap().success());
    site
}

/// Verifies a stored store, and restores each point of a list of ids and hashes.
fn assert_restores(site: &Site, store: &str, key: [&str; 2], listed: &str) {
    let url = site.url(&format!("stored/{store}"));
    let verified = site.json(&[&["vault", "verify", "--level", "all", "--store", &url][..], &key].concat());
    assert_eq!(verified["findings"], json!([]), "{verified}");
    for (point, sha256) in listed.lines().map(|line| line.split_once(' ').unwrap()) {
        let restore = ["restore", point, "--to", "back.img", "--overwrite", "--store", &url];
        site.json(&[&restore[..], &key].concat());
        let sum = Command::new("sha256sum").arg(site.path("back.img")).output().unwrap();
        assert!(sum.stdout.starts_with(sha256.as_bytes()), "{point} of {store}");
    }
}

/// The items and points of all vaults of a release.
struct Totals {
    items: usize,
    points: usize,
}

fn open_stored(release: Release, stores: &[&str], totals: &Totals) {
    let site = copy_stored(release);
    let listed = release.read("stored/points.txt");
    let points: Vec<&str> = listed.lines().collect();
    assert!(points.len() >= 6, "{listed}");

    // Each store alone restores every point.
    let kit = ["--recovery-kit", "stored/kit.txt"];
    for store in stores {
        assert_restores(&site, store, kit, &listed);
    }

    // The log's folder and the backup of its state have all points.
    let recover = ["recover", "stored/coordinator", "--accept-loss", "--data", "recovered"];
    let key = "stored/coordinator/cluster.key";
    let restore = [
        "restore",
        "stored/cluster-backup",
        "--cluster-key",
        key,
        "--yes",
        "--data",
        "restored",
    ];
    for verb in [&recover[..], &restore] {
        let founded = site.json(&[&["cluster"], verb, &["--address", "localhost:7420"]].concat());
        let counts = json!([founded["items"], founded["points"], founded["is_whole"]]);
        assert_eq!(counts, json!([totals.items, totals.points, true]), "{founded}");
    }

    // This version takes the vault over, and finds its data.
    let url = site.url("stored/store");
    site.json(&[&["vault", "take-over", "main", "--store", &url][..], &kit].concat());
    assert_eq!(
        site.json(&["point", "list"])["points"].as_array().unwrap().len(),
        points.len()
    );
    let again = site.json(&["backup", "back.img", "--item", "clone"]);
    assert_eq!(again["bytes_new"], 0, "{again}");
}

#[test]
fn the_stored_vault_and_log_of_the_first_release_open_whole() {
    open_stored(FIRST, &["store"], &Totals { items: 1, points: 8 });
}

#[test]
fn the_stored_vault_and_log_of_the_second_release_open_whole() {
    assert!(SECOND.path("stored/store/moved").is_dir(), "the vault was swept");
    open_stored(SECOND, &["store", "second-store"], &Totals { items: 1, points: 6 });
}

#[test]
fn the_stored_vault_and_log_of_the_third_release_open_whole() {
    assert!(THIRD.path("stored/store/moved").is_dir(), "the vault was swept");
    open_stored(THIRD, &["store", "second-store"], &Totals { items: 4, points: 11 });
}

#[test]
fn the_stored_vault_and_log_of_the_fourth_release_open_whole() {
    assert!(FOURTH.path("stored/store/moved").is_dir(), "the vault was swept");
    open_stored(FOURTH, &["store", "second-store"], &Totals { items: 6, points: 12 });
}

#[test]
fn the_locked_vault_and_the_managed_key_of_the_third_release_open() {
    open_locked_vault_and_managed_key(THIRD);
}

#[test]
fn the_locked_vault_and_the_managed_key_of_the_fourth_release_open() {
    open_locked_vault_and_managed_key(FOURTH);
}

fn open_locked_vault_and_managed_key(release: Release) {
    let site = copy_stored(release);
    let kit = ["--recovery-kit", "stored/locked-kit.txt"];
    assert_restores(&site, "locked-store", kit, &release.read("stored/locked-points.txt"));
    // Tresor runs only root's programs.
    if tresor_testkit::needs::root() {
        site.file(
            "home/config.toml",
            format!("key_managers = {:?}", site.text("stored/key-managers")),
        );
        assert_restores(
            &site,
            "store",
            ["--key-manager", "test:backups"],
            &release.read("stored/points.txt"),
        );
    }
}

/// The state in a coordinator's directory, with all entries of its log applied.
fn state_of(directory: &Path) -> State {
    let name = Folder::new(directory).identity().unwrap().name();
    let stamp = Stamp {
        node: MemberId(name.id),
        cluster: name.cluster,
    };
    let store = Store::open(Rocks::open(&directory.join("raft")).unwrap(), stamp).unwrap();
    let loaded = store.read_rows(|rows| State::load(rows.map(|row| (row.table, row.key, row.value))));
    let mut state = loaded.unwrap().unwrap();
    for index in store.applied().index + 1..=store.last_index() {
        let entry = &store.entries(index, index + 1, usize::MAX).unwrap()[0];
        if entry.kind == EntryKind::Command && !entry.data.is_empty() {
            state.apply(index, &Entry::decode(&entry.data).unwrap());
        }
    }
    state
}

#[test]
fn the_state_of_the_third_release_keeps_its_key_manager_locks_tenant_and_plan() {
    assert_keeps_key_manager_locks_tenant_and_plan(THIRD);
}

#[test]
fn the_state_of_the_fourth_release_keeps_its_key_manager_locks_tenant_and_plan() {
    assert_keeps_key_manager_locks_tenant_and_plan(FOURTH);
}

fn assert_keeps_key_manager_locks_tenant_and_plan(release: Release) {
    let site = copy_stored(release);
    let (_, rows) = archive::read(&std::fs::read(site.path("stored/cluster-backup")).unwrap()).unwrap();
    let listed = release.read("stored/locked-points.txt");
    let locked = listed.split_once(' ').unwrap().0.parse().unwrap();
    for state in [State::load(rows).unwrap(), state_of(&site.path("stored/coordinator"))] {
        let id_of = |name: &str| {
            *state
                .vaults()
                .iter()
                .find(|(_, vault)| vault.spec.name == name)
                .unwrap()
                .0
        };
        let (main, shop) = (id_of("main"), id_of("shop"));
        let slots = &state.vault_keys().get(&main).unwrap().listing.slots;
        assert!(slots.iter().any(|slot| slot.manager == "test:backups"));
        assert_eq!(state.recovery_plan(main).unwrap().name, "shop");

        assert!(state.store_locks(shop, 0).unwrap().floor().is_some());
        let (_, until) = state.immutable_until(shop, locked).next().unwrap();
        assert!(until.to_string().starts_with("2099-12-31"), "{until}");

        let (token, _) = state
            .tokens()
            .iter()
            .find(|(_, token)| token.name == "shop-ci")
            .unwrap();
        assert_eq!(state.token_access(*token).unwrap().scope.vaults, [shop].into());
        assert_eq!(state.quota(shop).unwrap().0, 1 << 40);
    }
}

#[test]
fn the_fourth_release_keeps_its_backup_copy_and_its_excluded_disk() {
    let site = copy_stored(FOURTH);
    let listed = FOURTH.read("stored/archive-points.txt");
    assert_restores(
        &site,
        "archive-store",
        ["--recovery-kit", "stored/archive-kit.txt"],
        &listed,
    );

    let copy = listed.split_once(' ').unwrap().0.parse().unwrap();
    let (_, rows) = archive::read(&std::fs::read(site.path("stored/cluster-backup")).unwrap()).unwrap();
    for state in [State::load(rows).unwrap(), state_of(&site.path("stored/coordinator"))] {
        assert!(state.origin(copy).is_some());
        let rule = state.policies().iter().find_map(|(id, _)| state.copy_rule(*id));
        assert_eq!(rule.unwrap().retention, "yearly 7");
        let excluded = state.items().iter().flat_map(|(id, _)| state.excluded_disks(*id));
        assert_eq!(Vec::from_iter(excluded.map(ToString::to_string)), ["vdb"]);
    }
}

#[test]
fn a_takeover_finds_the_hold_in_an_overflow_object_of_the_fourth_release() {
    let site = copy_stored(FOURTH);
    let catalogues = site.path("stored/store/catalog");
    std::fs::remove_dir_all(&catalogues).unwrap();
    std::fs::rename(site.path("stored/overflow/catalog"), catalogues).unwrap();
    let url = site.url("stored/store");
    site.json(&[
        "vault",
        "take-over",
        "main",
        "--store",
        &url,
        "--recovery-kit",
        "stored/kit.txt",
    ]);
    let points = site.json(&["point", "list"]).to_string();
    assert!(points.contains("for the auditors"), "{points}");
}
