//! Vaults and who can open them.

use std::os::unix::fs::PermissionsExt as _;

use crate::common::node::{points, without_node};
use crate::common::{Ran, Site, files, noise};

#[test]
fn a_recovery_kit_opens_a_vault_when_the_home_is_lost() {
    let site = Site::new();
    let bytes = noise(1, 300_000);
    let image = site.file("web.img", &bytes);
    let store = format!("file://{}", site.text("store"));
    site.json(&["vault", "create", "far", "--store", &store, "--region", "eu"]);
    site.json(&["backup", &image, "--vault", "far"]);

    let silent = site.run(&["vault", "recovery-kit", "far"]);
    assert_eq!(silent.code, 2, "a secret went where nobody looks: {silent}");
    let kit = site.text("kit.txt");
    site.json(&["vault", "recovery-kit", "far", "--out", &kit]);
    assert_eq!(std::fs::metadata(&kit).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(
        site.run(&["vault", "recovery-kit", "far", "--out", &kit]).code,
        2,
        "a kit was overwritten"
    );

    std::fs::remove_dir_all(site.path("home")).unwrap();
    let target = site.text("back.img");
    site.json(&[
        "restore",
        "web",
        "--to",
        &target,
        "--store",
        &store,
        "--recovery-kit",
        &kit,
    ]);
    assert!(std::fs::read(&target).unwrap() == bytes);
    let refused = site.run(&["backup", &image, "--store", &store, "--recovery-kit", &kit]);
    assert_eq!(refused.code, 2, "{refused}");
    assert!(refused.stderr.contains("take-over"), "{refused}");

    let taken = site.json(&["vault", "take-over", "far", "--store", &store, "--recovery-kit", &kit]);
    assert!(taken["slot_made"].is_string(), "{taken}");
    let again = site.json(&["backup", &image, "--vault", "far"]);
    assert_eq!(again["bytes_new"], 0, "what the vault has was stored again: {again}");
    assert_eq!(
        site.json(&["point", "list", "--vault", "far"])["points"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
}

#[test]
fn key_slots_are_added_rotated_and_removed() {
    let site = Site::new();
    let image = site.file("web.img", noise(2, 100_000));
    site.json(&["backup", &image]);
    let (one, two) = (
        site.file("one", "first passphrase\n"),
        site.file("two", "second passphrase\n"),
    );
    site.json(&["vault", "key", "add", "people", "--new-passphrase-file", &one]);
    let list = |extra: &[&str]| site.run(&[&["point", "list"], extra].concat()).code;
    assert_eq!(list(&["--passphrase-file", &one]), 0);

    site.json(&["vault", "key", "rotate", "people", "--new-passphrase-file", &two]);
    assert_eq!(
        (list(&["--passphrase-file", &one]), list(&["--passphrase-file", &two])),
        (5, 0)
    );

    let key = files(&site.path("home/keys")).remove(0);
    let former = std::fs::read(&key).unwrap();
    let former_copy = site.file("former", &former);
    let rotated = site.json(&["vault", "key", "rotate", "--compromised"]);
    assert_eq!(rotated["revision"], 4, "{rotated}");
    assert!(std::fs::read(&key).unwrap() != former, "the key file is the former one");
    assert_eq!((list(&[]), list(&["--key-file", &former_copy])), (0, 5));
    assert_eq!(files(&site.path("home/keys")).len(), 1);

    let file = site.text("reader.key");
    site.json(&[
        "vault",
        "key",
        "add",
        "reader",
        "--new-key-file",
        &file,
        "--grant",
        "read",
    ]);
    let reading = ["--key-file", file.as_str()];
    assert_eq!(list(&reading), 0);
    assert_eq!(
        site.run(&[&["backup", &image], &reading[..]].concat()).code,
        5,
        "who may only read made a backup"
    );

    assert_eq!(
        site.run(&["vault", "key", "remove", "home"]).code,
        2,
        "the slot in use was removed"
    );
    let left = site.json(&["vault", "key", "remove", "people"]);
    let names: Vec<_> = left["slots"]
        .as_array()
        .unwrap()
        .iter()
        .map(|slot| slot["slot"].as_str().unwrap())
        .collect();
    assert_eq!(names, ["home", "reader"]);
    assert_eq!(list(&["--passphrase-file", &two]), 5);
    site.json(&["backup", &image]);
    let trail = site.json(&["audit", "list"]).to_string();
    for change in [
        "add key slot people",
        "rotate key slot people",
        "replace compromised key slot home",
        "remove key slot people",
    ] {
        assert!(trail.contains(&format!("vault main: {change}")), "{change}: {trail}");
    }
}

#[test]
fn a_new_key_file_that_did_not_get_its_name_gets_it_from_the_next_command() {
    let site = Site::new();
    let image = site.file("web.img", noise(2, 100_000));
    site.json(&["backup", &image]);
    let key = files(&site.path("home/keys")).remove(0);
    let former = std::fs::read(&key).unwrap();
    site.json(&["vault", "key", "rotate"]);
    // As if the command had been killed before it replaced the file.
    let new = key.with_extension("new");
    std::fs::rename(&key, &new).unwrap();
    std::fs::write(&key, &former).unwrap();
    assert_eq!(
        site.json(&["vault", "key", "list"])["revision"],
        2,
        "reading changes no file"
    );
    assert!(new.exists());
    site.json(&["backup", &image]);
    assert!(!new.exists() && std::fs::read(&key).unwrap() != former);
    // A file that the vault does not trust stays there for the next change.
    std::fs::write(&new, &former).unwrap();
    site.json(&["backup", &image]);
    site.json(&["vault", "key", "rotate"]);
    site.json(&["backup", &image]);
    assert_eq!(files(&site.path("home/keys")).len(), 1);
}

#[test]
fn a_vault_is_forgotten_and_found_again() {
    let site = Site::new();
    let image = site.file("web.img", noise(3, 100_000));
    site.json(&["backup", &image]);
    let url = site.json(&["vault", "list"])["vaults"][0]["url"]
        .as_str()
        .unwrap()
        .to_owned();
    let removed = site.json(&["vault", "remove", "main"]);
    assert_eq!(removed["data_deleted"], false);
    assert_eq!(site.json(&["vault", "list"])["vaults"].as_array().unwrap().len(), 0);
    site.json(&["vault", "take-over", "again", "--store", &url]);
    assert_eq!(
        site.json(&["point", "list", "--vault", "again"])["points"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

#[test]
fn a_recovery_kit_takes_a_vault_back_when_the_homes_key_file_opens_it_no_longer() {
    let site = Site::new();
    let image = site.file("web.img", noise(3, 100_000));
    let (kit, store) = (
        site.text("kit.txt"),
        format!("file://{}", site.text("home/stores/main")),
    );
    site.json(&["backup", &image]);
    site.json(&["vault", "recovery-kit", "main", "--out", &kit]);
    let key = files(&site.path("home/keys")).remove(0);
    let former = std::fs::read(&key).unwrap();
    site.json(&["vault", "key", "rotate"]);
    site.json(&["vault", "remove", "main"]);
    std::fs::write(&key, &former).unwrap();
    let taken = site.json(&["vault", "take-over", "main", "--store", &store, "--recovery-kit", &kit]);
    assert!(taken["slot_made"].is_string(), "{taken}");
    assert_eq!(site.json(&["backup", &image])["bytes_new"], 0);
    let keys: Vec<Vec<u8>> = files(&site.path("home/keys"))
        .iter()
        .map(|path| std::fs::read(path).unwrap())
        .collect();
    assert!(keys.len() == 2 && keys.contains(&former), "no key is deleted");
}

#[test]
fn a_first_use_that_was_cut_is_repeated() {
    let site = Site::new();
    let image = site.file("web.img", noise(3, 100_000));
    let name = site.path("home/vaults/main.toml");
    let id = || {
        let listed = site.json(&["vault", "list"]);
        listed["vaults"][0]["id"].as_str().unwrap().to_owned()
    };
    site.json(&["backup", &image]);
    let first = id();
    // Before the name and the claim were written down. The node is lost, too.
    std::fs::remove_file(&name).unwrap();
    std::fs::remove_file(site.path("home/writers").join(&first).join("claim")).unwrap();
    without_node(&site);
    site.json(&["backup", &image]);
    assert_eq!((id(), points(&site).len()), (first.clone(), 2));
    // Without its key it is nobody's to take.
    std::fs::remove_file(&name).unwrap();
    without_node(&site);
    std::fs::remove_file(site.path("home/keys").join(&first)).unwrap();
    let refused = site.run(&["backup", &image]);
    assert_eq!(refused.code, 3, "{refused}");
    assert!(refused.stderr.contains(&first), "{refused}");

    // Before the vault was whole: its key file and some objects are there, and no header.
    let site = Site::new();
    let image = site.file("web.img", noise(3, 100_000));
    site.json(&["vault", "create", "main"]);
    std::fs::remove_file(site.path("home/vaults/main.toml")).unwrap();
    std::fs::remove_file(site.path("home/stores/main/vault.pb")).unwrap();
    site.json(&["backup", &image]);
    assert_eq!(points(&site).len(), 1);
}

#[test]
fn a_vault_that_was_begun_with_a_key_file_is_not_finished_as_one_of_a_passphrase() {
    let site = Site::new();
    let word = site.file("word", "correct horse battery staple\n");
    site.json(&["vault", "create", "main"]);
    // As if the command had been killed before the vault got its name.
    std::fs::remove_file(site.path("home/vaults/main.toml")).unwrap();
    let create = ["vault", "create", "main", "--passphrase"];
    let mut command = site.command(&create);
    let refused = Ran::new(&create, command.env("TRESOR_PASSPHRASE_FILE", &word).output().unwrap());
    assert_eq!(refused.code, 1, "the passphrase would open nothing: {refused}");
    assert!(refused.stderr.contains("vault take-over"), "{refused}");
    let store = format!("file://{}", site.text("home/stores/main"));
    site.json(&["vault", "take-over", "main", "--store", &store]);
}

#[test]
fn no_vault_is_made_where_one_is_and_no_key_is_left_for_it() {
    let site = Site::new();
    let store = format!("file://{}", site.text("store"));
    site.json(&["vault", "create", "far", "--store", &store]);
    site.json(&["vault", "remove", "far"]);
    let refused = site.run(&["vault", "create", "near", "--store", &store]);
    assert_eq!(refused.code, 1, "{refused}");
    assert!(refused.stderr.contains("vault take-over"), "{refused}");
    assert_eq!(files(&site.path("home/keys")).len(), 1);
    assert_eq!(site.json(&["vault", "list"])["vaults"].as_array().unwrap().len(), 0);
}

#[test]
fn a_name_that_only_the_node_has_deletes_no_vault_of_the_home() {
    let site = Site::new();
    let image = site.file("web.img", noise(3, 100_000));
    site.json(&["backup", &image]);
    // Somebody gave the vault another name by hand.
    std::fs::rename(site.path("home/vaults/main.toml"), site.path("home/vaults/kept.toml")).unwrap();
    let refused = site.run(&["vault", "remove", "main", "--delete-data", "--yes", "main"]);
    assert_eq!(refused.code, 4, "{refused}");
    assert!(site.path("home/stores/main/vault.pb").exists());
}

#[test]
fn data_is_deleted_only_when_that_is_confirmed() {
    let site = Site::new();
    let image = site.file("web.img", noise(4, 100_000));
    site.json(&["backup", &image]);
    for args in [
        &["vault", "remove", "main", "--delete-data"][..],
        &["vault", "remove", "main", "--delete-data", "--yes", "mian"],
    ] {
        assert_eq!(site.run(args).code, 2);
    }
    site.json(&["point", "list"]);
    let removed = site.json(&["vault", "remove", "main", "--delete-data", "--yes", "main"]);
    assert!(removed["objects_deleted"].as_u64().unwrap() >= 5, "{removed}");
    let left = files(&site.path("home/stores/main"));
    assert!(left.is_empty(), "{left:?}");
    let trail = site.json(&["audit", "list"]);
    let entry = trail["entries"]
        .as_array()
        .unwrap()
        .iter()
        .find(|entry| entry["action"] == "data deleted")
        .unwrap();
    let object = format!("vault main: {} objects", removed["objects_deleted"]);
    assert!(
        entry["object"] == object.as_str() && entry["actor"].as_str().unwrap().starts_with("local user"),
        "{entry}"
    );
    assert_eq!(site.run(&["point", "list"]).code, 4);
    site.json(&["backup", &image]);
}

#[test]
fn the_index_is_built_anew_when_asked_and_when_it_is_lost() {
    let site = Site::new();
    let image = site.file("web.img", noise(5, 1 << 20));
    let first = site.json(&["backup", &image]);
    let rebuilt = site.json(&["vault", "rebuild"]);
    assert!(
        rebuilt["entries"].as_u64().unwrap() >= first["chunks_new"].as_u64().unwrap(),
        "{rebuilt}"
    );
    let indexes = site.path("home/node/worker/index");
    assert!(!files(&indexes).is_empty(), "that of the node was built");
    std::fs::remove_dir_all(indexes).unwrap();
    let other = site.json(&["backup", &image, "--item", "copy"]);
    assert_eq!(other["bytes_new"], 0, "{other}");
}

#[test]
fn a_vault_shows_what_it_is() {
    let site = Site::new();
    site.json(&["vault", "create", "cold", "--profile", "grain-64k"]);
    let shown = site.json(&["vault", "show", "cold"]);
    assert_eq!(
        (shown["profile"].as_str(), shown["points"].as_u64()),
        (Some("grain-64k"), Some(0))
    );
    assert_eq!(shown["keys"]["slots"][0]["kind"], "file");
    assert!(shown["holder"]["host"].is_string());
    let text = site.run(&["vault", "show", "cold"]);
    assert!(text.stdout.contains("grain-64k"), "{text}");
    assert_eq!(site.run(&["vault", "create", "cold"]).code, 1);
}

#[test]
fn names_and_checks_are_verified_without_a_key() {
    let site = Site::new();
    let image = site.file("web.img", noise(6, 100_000));
    site.json(&["backup", &image]);
    std::fs::rename(site.path("home/keys"), site.path("keys")).unwrap();
    for (level, code) in [("names", 0), ("checks", 0), ("contents", 5)] {
        let ran = site.run(&["vault", "verify", "main", "--level", level, "--json"]);
        assert_eq!(ran.code, code, "{level}: {ran}");
    }
}

#[test]
fn only_an_upgraded_vault_stores_single_grains() {
    let site = Site::new();
    let mut bytes = noise(1, 1 << 20);
    let mut night = || {
        bytes[5000] = bytes[5000].wrapping_add(1);
        site.json(&["backup", &site.file("db.img", &bytes)])["bytes_new"]
            .as_u64()
            .unwrap()
    };
    assert!((0..3).all(|_| night() > 4096));
    site.says(&["vault", "upgrade"], 2, &["--yes"]);
    assert_eq!(site.json(&["vault", "upgrade", "--yes"])["changed"], true);
    site.json(&["vault", "key", "rotate"]);
    assert_eq!(site.json(&["vault", "upgrade", "main"])["changed"], false);
    assert_eq!(site.json(&["vault", "show"])["format"], 2);
    night();
    assert_eq!(night(), 4096);
    site.json(&["vault", "verify", "--level", "all"]);
    site.json(&["restore", "db", "--to", &site.text("back.img")]);
    assert!(std::fs::read(site.path("back.img")).unwrap() == bytes);
}

#[test]
fn a_new_vault_has_the_chosen_format() {
    let site = Site::new();
    site.says(&["vault", "create", "main", "--format", "3"], 2, &["--format"]);
    site.json(&["vault", "create", "main"]);
    let store = format!("file://{}", site.text("db-store"));
    site.json(&["vault", "create", "db", "--format", "2", "--store", &store]);
    assert_eq!(site.json(&["vault", "show", "main"])["format"], 1);
    assert_eq!(site.json(&["vault", "show", "db"])["format"], 2);
}

#[test]
fn small_writes_bring_the_advice_of_format_2_once() {
    let site = Site::new();
    let is_advised = |bytes: &[u8]| {
        let ran = site.run(&["backup", &site.file("db.img", bytes)]);
        assert_eq!(ran.code, 0, "{ran}");
        ran.to_string().contains("vault format 2")
    };
    assert!(!is_advised(&noise(1, 20 << 20)));
    let mut bytes = noise(2, 20 << 20);
    assert!(!is_advised(&bytes), "all data are new");
    for expected in [true, false] {
        bytes
            .iter_mut()
            .step_by(41_000)
            .for_each(|byte| *byte = byte.wrapping_add(1));
        assert_eq!(is_advised(&bytes), expected);
    }
}
