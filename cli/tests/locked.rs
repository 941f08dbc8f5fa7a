//! Vaults that only a passphrase opens: the home's node works in them while a command lends it the key.

use std::path::PathBuf;
use std::process::Stdio;

use tresor_storage::keys::{KeyError, Unlock};
use tresor_vocabulary::ids::{VaultId, hex};
use tresor_worker::home::{Home, StoreConfigs, UnlockSource, VaultSelector, open_for_reading};
use zeroize::Zeroizing;

use crate::common::node::{Node, claims, jobs, without_node};
use crate::common::{Site, disk, files, noise};

/// A site whose vault `main` only a passphrase opens. Returns what names the passphrase.
fn locked(site: &Site) -> [String; 2] {
    let word = [
        String::from("--passphrase-file"),
        site.file("word", "correct horse battery staple\n"),
    ];
    site.json(&["vault", "create", "main", "--passphrase", &word[0], &word[1]]);
    word
}

#[test]
fn its_node_backs_up_while_a_command_lends_the_key_and_by_itself_when_it_is_started_with_the_passphrase() {
    let site = Site::new();
    let bytes = disk(1);
    let image = site.file("web.img", &bytes);
    let [option, word] = locked(&site);
    let made = site.json(&["backup", &image, &option, &word]);
    assert!(made["job"].is_u64() && made["consistency"] == "crash", "{made}");
    let target = site.text("back.img");
    site.json(&["restore", "web", "--to", &target, &option, &word]);
    assert!(std::fs::read(&target).unwrap() == bytes);

    let node = Node::start_in(&site, &[("TRESOR_PASSPHRASE_FILE", &word)]);
    let made = site.json(&["backup", &image]);
    assert_eq!(made["bytes_new"], 0, "nobody had to type it again: {made}");
    let job = site.json(&["backup", "--item", "web", "--detach"])["job"].to_string();
    assert_eq!(site.json(&["job", "watch", &job])["state"], "done");
    node.stop();
}

#[test]
fn a_job_without_the_passphrase_says_what_it_waits_for_and_runs_with_the_next_command_that_has_it() {
    let site = Site::new();
    let image = site.file("web.img", noise(1, 300_000));
    let [option, word] = locked(&site);
    site.json(&["backup", &image, &option, &word]);
    std::fs::rename(&image, site.path("away")).unwrap();
    let failed = site.run(&["backup", "--item", "web", &option, &word]);
    assert_ne!(failed.code, 0, "{failed}");
    std::fs::rename(site.path("away"), &image).unwrap();
    let is_left = |job: &serde_json::Value| job["kind"] == "backup" && job["state"] != "done";
    let job = jobs(&site).into_iter().find(is_left).unwrap()["job"].to_string();

    let node = Node::start(&site);
    site.json(&["job", "retry", &job]);
    let why = site.json(&["explain", "job", &job]).to_string();
    assert!(why.contains("only a passphrase opens its vault"), "{why}");
    let warnings = site.json(&["status"])["warnings"].to_string();
    assert!(warnings.contains("wait for its passphrase"), "{warnings}");
    site.json(&["backup", &image, &option, &word]);
    assert_eq!(site.json(&["job", "show", &job])["state"], "done");
    node.stop();
}

/// What a passphrase comes to: the secret that commands lend the node.
fn secret_of(site: &Site, passphrase: &str) -> [u8; 32] {
    struct Typed(Zeroizing<String>);
    impl UnlockSource for Typed {
        fn explicit(&self, _: VaultId) -> Result<Vec<Unlock>, KeyError> {
            Ok(vec![Unlock::Passphrase(self.0.clone())])
        }
        fn passphrase(&self, _: &str) -> Result<Vec<Zeroizing<String>>, KeyError> {
            Ok(Vec::new())
        }
    }
    let home = Home::open(&site.path("home"), "test").unwrap();
    let (typed, stores) = (Typed(Zeroizing::new(passphrase.to_owned())), StoreConfigs::default());
    let opening = open_for_reading(Some(&home), VaultSelector::Named("main"), &typed, &stores);
    let opened = tokio::runtime::Runtime::new().unwrap().block_on(opening).unwrap();
    *opened.keys.secret().expose()
}

#[test]
fn no_file_and_no_log_gets_the_key_that_the_node_is_lent() {
    let site = Site::new();
    let image = site.file("web.img", noise(1, 300_000));
    let [option, word] = locked(&site);
    let logged = site.run(&["-vvv", "backup", &image, &option, &word]);
    assert_eq!(logged.code, 0, "{logged}");
    let node = Node::start_in(&site, &[("TRESOR_PASSPHRASE_FILE", &word), ("TRESOR_LOG", "trace")]);
    site.json(&["backup", &image]);
    node.stop();

    let secret = secret_of(&site, "correct horse battery staple");
    let digits = hex(&secret);
    assert!(!logged.stderr.contains(&digits), "{logged}");
    let has_it = |path: &PathBuf| {
        let bytes = std::fs::read(path).unwrap();
        bytes.windows(32).any(|part| part == secret) || bytes.windows(64).any(|part| part == digits.as_bytes())
    };
    let written = files(&site.path("")).into_iter().filter(|path| path.is_file());
    let found: Vec<PathBuf> = written.filter(has_it).collect();
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn its_node_changes_its_passphrase_and_keeps_no_copy_of_its_wrapped_keys() {
    let site = Site::new();
    let image = site.file("web.img", noise(1, 300_000));
    let [option, word] = locked(&site);
    site.json(&["backup", &image, &option, &word]);
    let new = site.file("new", "another horse battery staple\n");
    let rotate = ["vault", "key", "rotate", "--new-passphrase-file", &new, &option, &word];
    assert_eq!(site.json(&rotate)["revision"], 2);
    let refused = site.run(&["backup", &image, &option, &word]);
    assert_eq!(refused.code, 5, "{refused}");
    site.json(&["backup", &image, &option, &new]);
    let trail = site.json(&["audit", "list"]).to_string();
    assert!(trail.contains("vault main: rotate key slot passphrase"), "{trail}");

    // Whoever has a removed passphrase and an old revision has the keys.
    let [revision] = files(&site.path("home/stores/main/keys")).try_into().unwrap();
    let revision = std::fs::read(&revision).unwrap();
    let part = &revision[revision.len() / 2..][..32];
    let has_it = |path: &PathBuf| std::fs::read(path).unwrap().windows(32).any(|bytes| bytes == part);
    let written = files(&site.path("home/node")).into_iter().filter(|path| path.is_file());
    let found: Vec<PathBuf> = written.filter(has_it).collect();
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn a_node_that_runs_goes_on_after_its_passphrase_was_changed() {
    let site = Site::new();
    let image = site.file("web.img", noise(1, 300_000));
    let [option, word] = locked(&site);
    let node = Node::start_in(&site, &[("TRESOR_PASSPHRASE_FILE", &word)]);
    site.json(&["backup", &image]);
    let new = site.file("new", "another horse battery staple\n");
    let rotate = ["vault", "key", "rotate", "--new-passphrase-file", &new, &option, &word];
    let rotated = site.run(&rotate);
    assert!(rotated.code == 0 && rotated.stderr.contains("node start"), "{rotated}");
    // Nobody but the node lends a key now.
    let job = site.json(&["backup", "--item", "web", "--detach"])["job"].to_string();
    assert_eq!(site.json(&["job", "watch", &job])["state"], "done");
    node.stop();
    std::fs::copy(&new, &word).unwrap();
    let node = Node::start_in(&site, &[("TRESOR_PASSPHRASE_FILE", &word)]);
    site.json(&["backup", &image]);
    node.stop();
}

#[test]
fn another_home_takes_it_over_and_its_node_has_the_key_only_in_memory() {
    let site = Site::new();
    let image = site.file("web.img", noise(1, 300_000));
    let [option, word] = locked(&site);
    let point = site.json(&["backup", &image, &option, &word])["point"].clone();
    let secret = secret_of(&site, "correct horse battery staple");
    let (store, other) = (format!("file://{}", site.text("home/stores/main")), site.text("other"));
    let run = |args: &[&str]| site.run(&[&["--home", &other, "--json", &option, &word], args].concat());
    let before = claims(&site);
    let taken = run(&["vault", "take-over", "main", "--store", &store]);
    assert_eq!(taken.code, 0, "{taken}");
    assert_eq!(
        (claims(&site), taken.value()["claim"].as_u64()),
        (before + 1, Some(before as u64 + 1))
    );
    assert!(taken.value()["from"]["host"].is_string(), "{taken}");
    let made = run(&["backup", &image]);
    assert_eq!(made.value()["bytes_new"], 0, "{made}");
    let listed = run(&["point", "list"]).value();
    let points = listed["points"].as_array().unwrap();
    assert!(
        points.len() == 2 && points.iter().any(|listed| listed["point"] == point),
        "{listed}"
    );
    let refused = site.run(&["backup", &image, &option, &word]);
    assert_eq!(refused.code, 6, "{refused}");

    let has_it = |path: &PathBuf| std::fs::read(path).unwrap().windows(32).any(|part| part == secret);
    let written = files(&site.path("other")).into_iter().filter(|path| path.is_file());
    let found: Vec<PathBuf> = written.filter(has_it).collect();
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn vaults_with_different_passphrases_are_claimed_one_after_the_other_when_their_home_was_moved() {
    let site = Site::new();
    let image = site.file("web.img", noise(1, 300_000));
    let words = ["one", "two"].map(|name| site.file(name, format!("correct horse {name}\n")));
    let run = |home: &str, args: &[&str], word: &str| {
        let home = site.text(home);
        site.run(&[&["--json", "--home", &home, "--passphrase-file", word], args].concat())
    };
    let vaults = [("first", &words[0]), ("second", &words[1])];
    for (vault, word) in vaults {
        let made = run("home", &["vault", "create", vault, "--passphrase"], word);
        assert_eq!(made.code, 0, "{made}");
        let made = run("home", &["backup", &image, "--vault", vault], word);
        assert_eq!(made.code, 0, "{made}");
    }
    let wrong = run("home", &["backup", &image, "--vault", "first"], &words[1]);
    assert_eq!(wrong.code, 5, "{wrong}");

    std::fs::rename(site.path("home"), site.path("moved")).unwrap();
    let begun = run("moved", &["node", "take-over"], &words[0]);
    assert_eq!(begun.code, 5, "nobody has the other passphrase: {begun}");
    let taken = run("moved", &["node", "take-over"], &words[1]);
    assert_eq!(taken.code, 0, "{taken}");
    assert_eq!(taken.value()["vaults"], serde_json::json!(["second"]), "{taken}");
    for (vault, word) in vaults {
        let made = run("moved", &["backup", &image, "--vault", vault], word);
        assert_eq!(made.code, 0, "{made}");
    }
}

#[test]
fn a_key_file_that_is_put_into_the_home_takes_the_place_of_the_passphrase() {
    let site = Site::new();
    let image = site.file("web.img", noise(1, 300_000));
    let [option, word] = locked(&site);
    site.json(&["backup", &image, &option, &word]);
    let spare = site.text("spare.key");
    site.json(&["vault", "key", "add", "spare", "--new-key-file", &spare, &option, &word]);
    let id = site.json(&["vault", "list"])["vaults"][0]["id"]
        .as_str()
        .unwrap()
        .to_owned();
    std::fs::copy(&spare, site.path("home/keys").join(id)).unwrap();
    site.json(&["backup", &image]);
    let node = Node::start(&site);
    let job = site.json(&["backup", "--item", "web", "--detach"])["job"].to_string();
    assert_eq!(site.json(&["job", "watch", &job])["state"], "done");
    node.stop();
}

#[test]
fn a_hold_keeps_a_point_of_a_vault_that_only_a_passphrase_opens() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    let [option, word] = locked(&site);
    let with = |args: &[&str]| site.run(&[args, &["--json", &option, &word]].concat());
    assert_eq!(with(&["backup", &image]).code, 0);
    let held = with(&["point", "hold", "web", "--reason", "for the auditors"]);
    assert_eq!(held.code, 0, "{held}");
    let refused = with(&["point", "remove", "web"]);
    assert_eq!(refused.code, 6, "{refused}");
    assert!(refused.stderr.contains("for the auditors"), "{refused}");
    let shown = with(&["point", "show", "web"]);
    assert_eq!(shown.value()["held"], "for the auditors", "{shown}");
    assert_eq!(with(&["point", "release", "web"]).code, 0);
    let removed = with(&["point", "remove", "web"]);
    assert_eq!(removed.code, 0, "{removed}");
    let listed = with(&["point", "list"]);
    assert_eq!(
        listed.value()["points"],
        serde_json::json!([]),
        "the vault says so, too"
    );
    assert!(files(&site.path("home/keys")).is_empty(), "no key lies here");
}

#[test]
fn a_home_whose_vault_had_no_node_gets_one_with_all_its_points_however_often_that_is_cut() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    let [option, word] = locked(&site);
    let point = site.json(&["backup", &image, &option, &word])["point"].clone();
    let held = ["point", "hold", "web", "--reason", "for the auditors", &option, &word];
    site.json(&held);
    without_node(&site);
    let listed = || {
        site.json(&["point", "list", &option, &word])["points"]
            .as_array()
            .unwrap()
            .clone()
    };
    assert_eq!(listed().len(), 1, "read without a node");
    let backup = ["backup", &image, &option, &word];
    let is_made = || site.path("home/node/coordinator/raft").exists();
    let before = claims(&site);
    let has_claimed = || claims(&site) > before;
    for is_far in [&is_made as &dyn Fn() -> bool, &has_claimed] {
        let mut child = site
            .command(&backup)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        while !is_far() && child.try_wait().unwrap().is_none() {
            std::thread::yield_now();
        }
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!listed().is_empty(), "whatever the node has, the vault can be read");
    }
    site.json(&backup);
    let points = listed();
    let first = points.iter().find(|listed| listed["point"] == point).unwrap();
    assert_eq!(first["held"], "for the auditors", "{first}");
    let refused = site.run(&["point", "remove", point.as_str().unwrap(), &option, &word]);
    assert_eq!(refused.code, 6, "the node knows it, too: {refused}");
    assert_eq!(site.run(&["item", "list"]).code, 0);
}

#[test]
fn a_home_that_only_passphrases_open_has_schedules_and_says_what_they_wait_for() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    let [option, word] = locked(&site);
    site.json(&["policy", "create", "nightly", "--schedule", "daily 02:00", "--yes"]);
    let protected = site.run(&["item", "protect", "web", &image, "--policy", "nightly", &option, &word]);
    assert_eq!(protected.code, 0, "{protected}");
    assert!(protected.stderr.contains("--passphrase-file"), "{protected}");
}
