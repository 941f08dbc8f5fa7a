//! Homes that the releases made, and what their users do next with this version.
//!
//! A home knows its machine, and its certificates end. So each test lets a release's program make one.

use std::net::TcpListener;

use serde_json::{Value, json};
use tresor_testkit::released::{FIRST, FOURTH, Release, SECOND, THIRD};

use crate::common::node::{Node, comes_back};
use crate::common::{Site, files, noise, program};

const REASON: &str = "for the auditors";

/// The disk of item `web`. Its end is different at each time.
fn disk_at(time: usize) -> Vec<u8> {
    [noise(1, 2 << 20), noise(100 + time as u64, 300_000)].concat()
}

/// More than a backup has to store when only the end of the disk is different.
const END_MAX: u64 = 1 << 20;

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// The points of item `web` in a list, sorted: two of them may be of one second.
fn of_web(listed: &Value) -> Vec<String> {
    let points = listed["points"].as_array().unwrap().iter();
    let mut points: Vec<String> = points
        .filter(|point| point["item"] == "web")
        .map(|point| text(&point["point"]))
        .collect();
    points.sort();
    points
}

fn sorted(points: &[&String]) -> Vec<String> {
    let mut points: Vec<String> = points.iter().map(|point| (*point).clone()).collect();
    points.sort();
    points
}

#[test]
#[ignore = "long tier"]
fn long_a_home_of_the_first_release_goes_on_with_all_that_it_had() {
    upgrade_home(FIRST);
}

#[test]
#[ignore = "long tier"]
fn long_a_home_of_the_second_release_goes_on_with_all_that_it_had() {
    upgrade_home(SECOND);
}

#[test]
#[ignore = "long tier"]
fn long_a_home_of_the_third_release_goes_on_with_all_that_it_had() {
    upgrade_home(THIRD);
}

#[test]
#[ignore = "long tier"]
fn long_a_home_of_the_fourth_release_goes_on_with_all_that_it_had() {
    upgrade_home(FOURTH);
}

#[test]
#[ignore = "long tier"]
fn long_the_releases_before_format_2_refuse_an_upgraded_vault() {
    let mut site = Site::new();
    let (store, kit) = (site.url("store"), site.text("kit.txt"));
    site.json(&["vault", "create", "main", "--store", &store]);
    site.json(&["vault", "recovery-kit", "--out", &kit]);
    site.json(&["vault", "upgrade", "--yes"]);
    std::fs::remove_dir_all(site.path("home")).unwrap();
    for release in [FIRST, SECOND] {
        site.program = release.program();
        let ran = site.run(&["vault", "take-over", "main", "--store", &store, "--recovery-kit", &kit]);
        assert!(ran.code != 0 && ran.stderr.contains("version"), "{ran}");
    }
}

fn upgrade_home(release: Release) {
    let released = release.program();
    let mut site = Site::new();
    let back_up = |site: &Site, time: usize| {
        site.file("web.img", disk_at(time));
        site.json(&["backup", "--item", "web"])
    };
    site.program = released;
    let node = Node::start(&site);
    let nightly = ["policy", "create", "nightly", "--schedule", "daily 02:00", "--yes"];
    site.json(&[&nightly[..], &["--retention", "last 30"]].concat());
    let image = site.text("web.img");
    let protect = ["item", "protect", "web", &image, "--policy", "nightly"];
    site.json(&[&protect[..], &["--label", "tier=gold"]].concat());
    if release == SECOND {
        // This release starts garbage collection if the test machine's disk is nearly full. That condemns the small packs, which ends their reuse.
        site.json(&["vault", "sweep", "main", "--pause"]);
    }
    let mut made: Vec<String> = (0..3).map(|time| text(&back_up(&site, time)["point"])).collect();
    site.json(&["point", "hold", &made[0], "--reason", REASON]);
    site.json(&["point", "remove", &made[1]]);
    let pair = [("a", noise(7, 200_000)), ("b", noise(8, 100_000))];
    let files = pair
        .each_ref()
        .map(|(name, bytes)| site.file(&format!("{name}.img"), bytes));
    site.json(&["backup", "--item", "pair", &files[0], &files[1]]);
    // No worker may do this job, so it waits.
    site.json(&[
        "item",
        "protect",
        "far",
        "/nowhere/far.img",
        "--worker-label",
        "on=moon",
    ]);
    let waits = site.json(&["backup", "--item", "far", "--detach"])["job"].to_string();
    site.json(&["limit", "set", "store", "main", "--concurrency", "7"]);
    // Nothing happens that this channel would be told of.
    let hook = TcpListener::bind("127.0.0.1:0").unwrap();
    let hook_url = format!("http://{}/", hook.local_addr().unwrap());
    site.json(&["notify", "add", "ops", "--webhook", &hook_url]);
    let spare = site.text("spare.key");
    site.json(&["vault", "key", "add", "spare", "--new-key-file", &spare]);
    // The node is killed, as when its machine is switched off.
    drop(node);

    site.program = program();
    let listed = site.json(&["point", "list"]);
    assert_eq!(of_web(&listed), sorted(&[&made[0], &made[2]]), "{listed}");
    let node = Node::start(&site);
    let item = site.json(&["item", "show", "web"]);
    assert_eq!(
        (&item["policy"], &item["labels"], &item["state"]),
        (&json!("nightly"), &json!({"tier": "gold"}), &json!("ok"))
    );
    assert_eq!(site.json(&["status"])["node"]["protected"], 3);
    assert_eq!(site.json(&["policy", "show", "nightly"])["retention"], "last 30");
    let why = site.json(&["explain", "point", &made[0]]).to_string();
    assert!(why.contains(REASON), "{why}");
    let why = site.json(&["explain", "item", "web"]).to_string();
    assert!(why.contains("nightly"), "{why}");
    assert_eq!(site.json(&["limit", "list"])["limits"][0]["now"]["concurrency"], 7);
    assert_eq!(site.json(&["notify", "list"])["channels"][0]["name"], "ops");
    assert_eq!(site.json(&["job", "cancel", &waits])["state"], "cancelled");

    // The index and the points of that version save what they saved before.
    let next = back_up(&site, 3);
    let new = next["bytes_new"].as_u64().unwrap();
    assert!((1..END_MAX).contains(&new), "{next}");
    made.push(text(&next["point"]));
    let clone = site.file("clone.img", disk_at(2));
    assert_eq!(site.json(&["backup", &clone])["bytes_new"], 0);
    let verified = site.json(&["vault", "verify", "--level", "all"]);
    assert_eq!(verified["findings"], json!([]), "{verified}");

    site.json(&["point", "undelete", &made[1]]);
    let copy = site.text("copy.img");
    for (time, point) in made.iter().enumerate() {
        site.json(&["restore", point, "--to", &copy, "--overwrite"]);
        assert!(std::fs::read(&copy).unwrap() == disk_at(time), "point {time}");
    }
    site.json(&["restore", "pair", "--to", &site.text("pair")]);
    for (name, bytes) in &pair {
        let restored = std::fs::read(site.path(&format!("pair/{name}.raw"))).unwrap();
        assert!(restored == *bytes, "disk {name} of the pair");
    }

    let refused = site.run(&["point", "remove", &made[0]]);
    assert_eq!(refused.code, 6, "{refused}");
    site.json(&["point", "release", &made[0]]);
    site.json(&["point", "remove", &made[0]]);
    site.json(&["point", "hold", &made[3], "--reason", REASON]);
    assert_eq!(site.json(&["audit", "verify"])["whole"], true);
    node.stop();

    // A command is the node by itself, and the vault opens without the home.
    comes_back(&site, "web", &disk_at(3));
    let store = format!("file://{}", site.text("home/stores/main"));
    let restore = ["restore", &made[1], "--to", &copy, "--overwrite"];
    site.json(&[&restore[..], &["--store", &store, "--key-file", &spare]].concat());
    assert!(std::fs::read(&copy).unwrap() == disk_at(1));
}

#[test]
#[ignore = "long tier"]
fn long_a_vault_of_the_first_release_that_only_a_passphrase_opens_goes_on() {
    upgrade_vault_with_passphrase(FIRST);
}

#[test]
#[ignore = "long tier"]
fn long_a_vault_of_the_second_release_that_only_a_passphrase_opens_goes_on() {
    upgrade_vault_with_passphrase(SECOND);
}

#[test]
#[ignore = "long tier"]
fn long_a_vault_of_the_third_release_that_only_a_passphrase_opens_goes_on() {
    upgrade_vault_with_passphrase(THIRD);
}

#[test]
#[ignore = "long tier"]
fn long_a_vault_of_the_fourth_release_that_only_a_passphrase_opens_goes_on() {
    upgrade_vault_with_passphrase(FOURTH);
}

fn upgrade_vault_with_passphrase(release: Release) {
    let released = release.program();
    let mut site = Site::new();
    let word = site.file("word", "correct horse battery staple\n");
    let with = |site: &Site, args: &[&str]| site.json(&[args, &["--passphrase-file", &word]].concat());
    let back_up = |site: &Site, time: usize| {
        let image = site.file("web.img", disk_at(time));
        with(site, &["backup", &image])
    };
    site.program = released;
    with(&site, &["vault", "create", "main", "--passphrase"]);
    let mut made: Vec<String> = (0..2).map(|time| text(&back_up(&site, time)["point"])).collect();
    with(&site, &["point", "hold", &made[0], "--reason", REASON]);
    with(&site, &["point", "remove", &made[1]]);

    site.program = program();
    let listed = with(&site, &["point", "list"]);
    assert_eq!(of_web(&listed), sorted(&[&made[0]]), "{listed}");
    let next = back_up(&site, 2);
    let new = next["bytes_new"].as_u64().unwrap();
    assert!((1..END_MAX).contains(&new), "{next}");
    made.push(text(&next["point"]));
    with(&site, &["point", "undelete", &made[1]]);
    let copy = site.text("copy.img");
    for (time, point) in made.iter().enumerate() {
        with(&site, &["restore", point, "--to", &copy, "--overwrite"]);
        assert!(std::fs::read(&copy).unwrap() == disk_at(time), "point {time}");
    }
    let verified = with(&site, &["vault", "verify", "--level", "all"]);
    assert_eq!(verified["findings"], json!([]), "{verified}");

    let refused = site.run(&["point", "remove", &made[0], "--passphrase-file", &word]);
    assert_eq!(refused.code, 6, "{refused}");
    assert!(refused.stderr.contains(REASON), "{refused}");
    with(&site, &["point", "release", &made[0]]);
    with(&site, &["point", "remove", &made[0]]);
    let status = with(&site, &["status"]);
    assert_eq!(status["vaults"][0]["items"][0]["points"], 2, "{status}");
}

/// That program counts the fence as a claim above its own, and follows hints into packs that are gone.
#[test]
#[ignore = "long tier"]
fn long_the_first_release_only_reads_a_vault_whose_space_is_freed_and_only_what_was_not_moved() {
    let first = FIRST.program();
    let mut site = Site::new();
    site.program.clone_from(&first);
    // Nearly a whole pack: nothing of it moves.
    let large = noise(50, 30 << 20);
    let image = site.file("large.img", &large);
    let stays = text(&site.json(&["backup", &image])["point"]);
    let mut made = Vec::new();
    for time in 0..7 {
        let bytes = noise(100 + time, 300_000);
        let image = site.file("web.img", &bytes);
        made.push((text(&site.json(&["backup", &image])["point"]), bytes));
    }
    let spare = site.text("spare.key");
    site.json(&["vault", "key", "add", "spare", "--new-key-file", &spare]);

    site.program = program();
    for (point, _) in made.drain(..2) {
        site.json(&["point", "remove", &point, "--forget", "--yes"]);
    }
    let sweep = ["vault", "sweep", "main", "--now", "--yes"];
    site.json(&sweep);
    let copy = site.text("copy.img");
    made.push((stays.clone(), large.clone()));
    for (point, bytes) in &made {
        site.json(&["restore", point, "--to", &copy, "--overwrite"]);
        assert!(std::fs::read(&copy).unwrap() == *bytes, "{point}");
    }

    let mut other = Site::new();
    other.program = first;
    let store = format!("file://{}", site.text("home/stores/main"));
    let vault = ["--store", store.as_str(), "--key-file", spare.as_str()];
    let restore = |point: &str| other.run(&[&["restore", point, "--to", &copy, "--overwrite"], &vault[..]].concat());
    let restored = restore(&stays);
    assert_eq!(restored.code, 0, "{restored}");
    assert!(std::fs::read(&copy).unwrap() == large);
    for (point, _) in made.iter().filter(|(point, _)| *point != stays) {
        let refused = restore(point);
        assert!(refused.code != 0 && refused.stderr.contains("pack"), "{refused}");
    }
    let claims = || files(&site.path("home/stores/main/cluster"));
    let before = claims();
    let taken = other.run(&[&["vault", "take-over", "main"], &vault[..]].concat());
    assert_ne!(taken.code, 0, "{taken}");
    assert_eq!(claims(), before);

    let next = site.json(&["backup", &site.text("web.img")]);
    assert_eq!(next["bytes_new"], 0, "{next}");
    site.json(&sweep);
}

#[test]
#[ignore = "long tier"]
fn long_a_swept_vault_in_two_stores_of_the_second_release_goes_on_and_outlives_its_main_store() {
    upgrade_swept_vault(SECOND);
}

#[test]
#[ignore = "long tier"]
fn long_a_swept_vault_in_two_stores_of_the_third_release_goes_on_and_outlives_its_main_store() {
    upgrade_swept_vault(THIRD);
}

#[test]
#[ignore = "long tier"]
fn long_a_swept_vault_in_two_stores_of_the_fourth_release_goes_on_and_outlives_its_main_store() {
    upgrade_swept_vault(FOURTH);
}

fn upgrade_swept_vault(release: Release) {
    let mut site = Site::new();
    let back_up = |site: &Site, seed: u64| {
        let bytes = noise(seed, 300_000);
        let image = site.file("web.img", &bytes);
        (text(&site.json(&["backup", &image])["point"]), bytes)
    };
    let forget_two = |site: &Site, made: &mut Vec<(String, Vec<u8>)>| {
        for (point, _) in made.drain(..2) {
            site.json(&["point", "remove", &point, "--forget", "--yes"]);
        }
        site.json(&["vault", "sweep", "main", "--now", "--yes"]);
    };
    site.program = release.program();
    let mut made: Vec<_> = (0..8).map(|seed| back_up(&site, seed)).collect();
    site.json(&["vault", "store", "add", "main", &site.url("second"), "--yes"]);
    forget_two(&site, &mut made);
    for store in ["home/stores/main", "second"] {
        assert!(!files(&site.path(store).join("moved")).is_empty(), "{store}");
    }

    site.program = program();
    let image = site.text("web.img");
    assert_eq!(site.json(&["backup", &image, "--item", "clone"])["bytes_new"], 0);
    made.push(back_up(&site, 8));
    forget_two(&site, &mut made);
    let verified = site.json(&["vault", "verify", "--level", "all"]);
    for store in 0..2 {
        assert_eq!(verified["stores"][store]["findings"], json!([]), "{verified}");
    }
    let points: Vec<&String> = made.iter().map(|(point, _)| point).collect();
    assert_eq!(of_web(&site.json(&["point", "list"])), sorted(&points));
    std::fs::remove_dir_all(site.path("home/stores/main")).unwrap();
    let copy = site.text("copy.img");
    for (point, bytes) in &made {
        site.json(&["restore", point, "--to", &copy, "--overwrite"]);
        assert!(std::fs::read(&copy).unwrap() == *bytes, "{point}");
    }
}
