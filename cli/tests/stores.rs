//! A home whose vault has several stores: each restores alone, and any may burn.

use serde_json::{Value, json};
use tresor_testkit::released::FIRST;

use crate::common::node::Node;
use crate::common::{Site, files, noise, program};

pub(crate) fn back_up(site: &Site, seed: u64) -> (String, Vec<u8>) {
    let bytes = noise(seed, 400_000);
    let image = site.file("web.img", &bytes);
    let made = site.json(&["backup", &image]);
    (made["point"].as_str().unwrap().to_owned(), bytes)
}

/// What the vault's stores lack, by their numbers.
fn behind(site: &Site) -> Vec<(Value, Value)> {
    let listed = site.json(&["vault", "store", "list", "main"]);
    let stores = listed["stores"].as_array().unwrap().iter();
    stores
        .map(|store| (store["state"].clone(), store["behind_points"].clone()))
        .collect()
}

pub(crate) fn assert_restores(site: &Site, (point, bytes): &(String, Vec<u8>), options: &[&str]) {
    let copy = site.text("back.img");
    site.json(&[&["restore", point, "--to", &copy, "--overwrite"], options].concat());
    assert!(std::fs::read(&copy).unwrap() == *bytes, "{options:?}");
}

#[test]
fn a_vault_outlives_the_store_in_which_it_was_made() {
    let site = Site::new();
    let first = back_up(&site, 1);
    let url = format!("file://{}", site.text("second"));

    let unsaid = site.run(&["vault", "store", "add", "main", &url]);
    assert!(unsaid.code == 2 && unsaid.stderr.contains("--yes"), "{unsaid}");
    let added = site.json(&["vault", "store", "add", "main", &url, "--yes"]);
    assert_eq!(added["stores"][1]["url"], json!(url));
    let second = back_up(&site, 2);
    let whole = (json!("whole"), json!(0));
    assert_eq!(behind(&site), [whole.clone(), whole]);
    // Who has nothing but this store and the key needs no home.
    let key = site.json(&["vault", "show", "main"])["id"].as_str().unwrap().to_owned();
    let key = site.text(&format!("home/keys/{key}"));
    assert_restores(&site, &first, &["--store", &url, "--key-file", &key]);

    std::fs::remove_dir_all(site.path("home/stores/main")).unwrap();
    for point in [&first, &second] {
        assert_restores(&site, point, &[]);
    }
    site.json(&["vault", "store", "remove", "main", "0", "--lost", "--yes"]);
    let third = back_up(&site, 3);
    for point in [&first, &second, &third] {
        assert_restores(&site, point, &[]);
    }
}

#[test]
fn a_store_that_follows_takes_the_backups_while_the_main_one_is_gone() {
    let site = Site::new();
    let first = back_up(&site, 1);
    let url = format!("file://{}", site.text("second"));
    site.json(&["vault", "store", "add", "main", &url, "--role", "follows", "--yes"]);
    std::fs::rename(site.path("home/stores/main"), site.path("away")).unwrap();
    let points = [first, back_up(&site, 2), back_up(&site, 3)];
    for point in &points {
        assert_restores(&site, point, &[]);
    }
    std::fs::rename(site.path("away"), site.path("home/stores/main")).unwrap();
    back_up(&site, 4);
    let whole = (json!("whole"), json!(0));
    assert_eq!(behind(&site), [whole.clone(), whole]);
}

#[test]
fn a_fail_over_to_a_store_that_is_gone_fails_and_keeps_no_backup_waiting() {
    let site = Site::new();
    back_up(&site, 1);
    let url = format!("file://{}", site.text("second"));
    site.json(&["vault", "store", "add", "main", &url, "--role", "follows", "--yes"]);
    std::fs::rename(site.path("second"), site.path("away")).unwrap();
    back_up(&site, 2);
    let fail_over = ["vault", "fail-over", "main", "--to", &url];
    let refused = site.run(&fail_over);
    assert_ne!(refused.code, 0, "{refused}");
    back_up(&site, 3);
    std::fs::rename(site.path("away"), site.path("second")).unwrap();
    let turned = site.json(&fail_over);
    let roles = turned["stores"].as_array().unwrap().iter().map(|store| &store["role"]);
    assert_eq!(roles.collect::<Vec<_>>(), ["follows", "direct"]);
    back_up(&site, 4);
}

#[test]
fn where_two_stores_have_to_have_each_backup_none_begins_with_one() {
    let site = Site::new();
    back_up(&site, 1);
    let url = format!("file://{}", site.text("second"));
    site.json(&["vault", "store", "add", "main", &url, "--role", "follows", "--yes"]);
    let two = ["vault", "store", "set", "main", "--least", "2"];
    let refused = site.run(&two);
    assert!(refused.stderr.contains("backups would write to 1"), "{refused}");
    site.json(&["vault", "store", "set", "main", "1", "--role", "direct"]);
    site.json(&two);
    back_up(&site, 2);
    std::fs::rename(site.path("second"), site.path("away")).unwrap();
    let image = site.text("web.img");
    for _ in 0..3 {
        let failed = site.run(&["backup", &image]);
        assert_ne!(failed.code, 0, "{failed}");
    }
    assert_eq!(site.json(&["point", "list"])["points"].as_array().unwrap().len(), 2);
    std::fs::rename(site.path("away"), site.path("second")).unwrap();
    back_up(&site, 3);
}

#[test]
fn a_store_takes_the_place_of_the_only_one_and_the_home_follows() {
    let site = Site::new();
    let first = back_up(&site, 1);
    let url = format!("file://{}", site.text("second"));
    let entry = site.path("home/vaults/main.toml");
    let before = std::fs::read(&entry).unwrap();
    let replaced = site.json(&["vault", "store", "replace", "main", "0", &url, "--yes"]);
    assert_eq!(
        replaced["stores"],
        json!([]),
        "a vault with one store lists none: {replaced}"
    );
    std::fs::remove_dir_all(site.path("home/stores/main")).unwrap();
    assert_restores(&site, &first, &[]);
    let kit = site.text("kit");
    site.json(&["vault", "recovery-kit", "main", "--out", &kit]);
    assert!(std::fs::read_to_string(kit).unwrap().contains(&url));

    // As if the command had been killed before the home noted the new store.
    std::fs::write(&entry, &before).unwrap();
    let second = back_up(&site, 2);
    assert_eq!(site.json(&["vault", "list"])["vaults"][0]["url"], json!(url));
    // The same, and then somebody moves the home.
    std::fs::write(&entry, &before).unwrap();
    std::fs::rename(site.path("home"), site.path("moved")).unwrap();
    let moved = site.text("moved");
    let taken = site.json(&["--home", &moved, "node", "take-over"]);
    assert_eq!(taken["vaults"], json!(["main"]));
    for point in [&first, &second] {
        assert_restores(&site, point, &["--home", &moved]);
    }
}

#[test]
#[ignore = "long tier"]
fn long_a_vault_of_the_first_release_outlives_its_store_too() {
    let first = FIRST.program();
    let mut site = Site::new();
    site.program = first;
    let before = [back_up(&site, 1), back_up(&site, 2)];
    site.program = program();
    let url = format!("file://{}", site.text("second"));
    site.json(&["vault", "store", "add", "main", &url, "--yes"]);
    let after = back_up(&site, 3);
    std::fs::remove_dir_all(site.path("home/stores/main")).unwrap();
    for point in before.iter().chain([&after]) {
        assert_restores(&site, point, &[]);
    }
}

#[test]
fn a_store_to_which_nothing_can_be_copied_does_not_stay() {
    let site = Site::new();
    back_up(&site, 1);
    let taken = site.file("taken", b"a file, and no folder");
    let ran = site.run(&["vault", "store", "add", "main", &format!("file://{taken}"), "--yes"]);
    assert_ne!(ran.code, 0, "{ran}");
    assert_eq!(site.json(&["vault", "store", "list", "main"])["stores"], json!([]));
}

#[test]
fn a_vault_travels_on_a_disk() {
    let site = Site::new();
    let made = back_up(&site, 1);
    let (from, to) = (site.text("home/stores/main"), site.text("disk"));
    let urls = [&from, &to].map(|path| format!("file://{path}"));
    let copied = site.json(&["vault", "seed", &urls[0], &urls[1]]);
    assert!(copied["bytes"].as_u64().unwrap() > 400_000, "{copied}");
    assert_eq!(site.json(&["vault", "seed", &urls[0], &urls[1]])["objects"], 0);
    let key = site.json(&["vault", "show", "main"])["id"].as_str().unwrap().to_owned();
    let key = site.text(&format!("home/keys/{key}"));
    assert_restores(&site, &made, &["--store", &urls[1], "--key-file", &key]);
}

#[test]
fn a_verify_reads_all_stores_and_mends_one_from_another() {
    let site = Site::new();
    back_up(&site, 1);
    let url = format!("file://{}", site.text("second"));
    site.json(&["vault", "store", "add", "main", &url, "--yes"]);
    for folder in ["second/packs", "home/stores/main/packs"] {
        let pack = &files(&site.path(folder))[0];
        let whole = std::fs::read(pack).unwrap();
        let mut damaged = whole.clone();
        damaged[whole.len() / 2] ^= 1;
        // Nobody may write to the file itself.
        std::fs::remove_file(pack).unwrap();
        std::fs::write(pack, damaged).unwrap();
        let verified = site.json(&["vault", "verify", "main"]);
        assert_eq!(verified["stores"].as_array().unwrap().len(), 2);
        assert_eq!(verified["stores"][1]["url"], url.as_str());
        assert!(std::fs::read(pack).unwrap() == whole, "{folder}: {verified}");
    }
}

#[test]
fn a_kit_names_all_stores_of_a_new_vault() {
    let site = Site::new();
    let urls = ["one", "two"].map(|name| format!("file://{}", site.text(name)));
    site.json(&["vault", "create", "far", "--store", &urls[0], "--store", &urls[1]]);
    let kit = site.text("kit");
    site.json(&["vault", "recovery-kit", "far", "--out", &kit]);
    let text = std::fs::read_to_string(kit).unwrap();
    assert!(urls.iter().all(|url| text.contains(url.as_str())), "{text}");
}

#[test]
fn a_backup_with_a_passphrase_fills_all_stores_because_the_node_has_no_key_later() {
    let site = Site::new();
    let word = site.file("word", "correct horse battery");
    let with = |args: &[&str]| site.json(&[args, &["--passphrase-file", &word]].concat());
    with(&["vault", "create", "main", "--passphrase"]);
    let url = format!("file://{}", site.text("second"));
    with(&["vault", "store", "add", "main", &url, "--role", "follows"]);
    let node = Node::start(&site);
    with(&["backup", &site.file("web.img", noise(1, 400_000))]);
    let whole = (json!("whole"), json!(0));
    assert_eq!(behind(&site), [whole.clone(), whole]);
    node.stop();
}

#[test]
fn a_store_that_was_away_when_a_key_was_removed_is_named_until_it_has_the_new_keys() {
    let site = Site::new();
    let point = back_up(&site, 1);
    let url = format!("file://{}", site.text("second"));
    site.json(&["vault", "store", "add", "main", &url, "--yes"]);
    let people = site.text("people.key");
    site.json(&["vault", "key", "add", "people", "--new-key-file", &people]);
    let with_people = ["--store", &url, "--key-file", &people];
    assert_restores(&site, &point, &with_people);
    let old_keys = || site.json(&["vault", "store", "list", "main"])["stores"][1]["old_keys_since"].clone();
    assert_eq!(old_keys(), Value::Null);

    std::fs::rename(site.path("second"), site.path("away")).unwrap();
    let removed = site.run(&["vault", "key", "remove", "people"]);
    let warning = format!("store {url} does not have the new keys yet, so removed keys still open it");
    assert!(removed.code == 0 && removed.stderr.contains(&warning), "{removed}");
    std::fs::rename(site.path("away"), site.path("second")).unwrap();
    assert!(old_keys().is_string());
    let status = site.json(&["status"]).to_string();
    assert!(status.contains("removed keys still open it"), "{status}");
    assert_restores(&site, &point, &with_people);

    back_up(&site, 2);
    assert_eq!(old_keys(), Value::Null);
    let copy = site.text("back.img");
    let refused = site.run(&[&["restore", &point.0, "--to", &copy, "--overwrite"], &with_people[..]].concat());
    assert_eq!(refused.code, 5, "{refused}");
}
