//! A home with a node: the process that serves it, commands that are it for a moment, and what becomes of jobs when either ends.

use std::process::{Command, Stdio};
use std::time::Duration;

use crate::common::node::{Node, claims, comes_back, jobs, points, signal, until, without_node};
use crate::common::{Ran, Site, disk, files, noise};
use serde_json::Value;

#[test]
fn a_home_goes_over_to_its_node_and_works_on_with_it_and_without() {
    let site = Site::new();
    let bytes = disk(1);
    let image = site.file("web.img", &bytes);
    let before = site.json(&["backup", &image]);
    without_node(&site);
    assert_eq!(points(&site).len(), 1, "a look needs no node and makes none");
    assert!(!site.path("home/node").exists());

    let node = Node::start(&site);
    assert_eq!(points(&site).len(), 1, "the points of the home are the node's");
    let made = site.json(&["backup", &image]);
    assert!(made["job"].as_u64().is_some(), "{made}");
    assert_eq!(made["item_id"], before["item_id"], "one item, before and after");
    assert_eq!(
        made["bytes_new"], 0,
        "what the home stored is known to the node: {made}"
    );
    comes_back(&site, "web", &bytes);
    node.stop();

    // Now a command is the node for as long as it takes.
    let made = site.json(&["backup", &image]);
    assert!(made["job"].as_u64().is_some(), "{made}");
    assert_eq!(points(&site).len(), 3);
    comes_back(&site, "web", &bytes);
    let verified = site.run(&["--json", "vault", "verify", "--level", "all"]);
    assert_eq!(verified.code, 0, "{verified}");
    // What works on a vault by itself goes on to: the home writes under its node's claim.
    site.json(&["vault", "create", "second"]);
    assert_eq!(site.json(&["vault", "list"])["vaults"].as_array().unwrap().len(), 2);
    let kit = site.run(&["vault", "recovery-kit", "main", "--out", &site.text("kit.txt")]);
    assert_eq!(kit.code, 0, "{kit}");
    let audit = site.run(&["audit", "verify"]);
    assert_eq!(audit.code, 0, "{audit}");
}

#[test]
fn another_home_that_had_the_vault_is_refused_once_the_node_has_it() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    site.json(&["backup", &image]);
    without_node(&site);
    // A copy of the home as it was: it looks like the original, and holds an older claim.
    let copied = Command::new("cp")
        .arg("-a")
        .args([site.path("home"), site.path("older")])
        .status();
    assert!(copied.unwrap().success());
    Node::start(&site).stop();
    std::fs::remove_dir_all(site.path("home/node")).unwrap();
    std::fs::remove_dir_all(site.path("home/writers")).unwrap();
    std::fs::rename(site.path("older/writers"), site.path("home/writers")).unwrap();
    let refused = site.run(&["--json", "backup", &image]);
    assert_eq!(refused.value()["error"]["kind"], "fenced", "{refused}");
}

#[test]
fn schedules_run_while_the_node_does_and_commands_begin_nothing_by_themselves() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    let quick = [
        "policy",
        "create",
        "quick",
        "--schedule",
        "every 30s",
        "--retention",
        "last 3",
        "--yes",
    ];
    let made = site.run(&quick);
    assert_eq!(made.code, 0, "{made}");
    assert!(made.stderr.contains("this home now has a node"), "{made}");
    site.json(&["item", "protect", "web", &image, "--policy", "quick"]);
    assert!(points(&site).is_empty(), "protecting makes no point");
    let library = site.clock_library();
    let later = [("LD_PRELOAD", library.as_str()), ("TEST_CLOCK_AHEAD", "31")];
    // A command that does make points, so that what is due would be begun if it were looked at.
    let other = site.file("other.img", noise(2, 64 << 20));
    let made = site.command(&["backup", &other]).envs(later).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    let items: Vec<Value> = points(&site).iter().map(|point| point["item"].clone()).collect();
    assert_eq!(items, ["other"], "the schedule of web is due, and nobody asked for it");
    let node = Node::start_in(&site, &later);
    until("the schedule made a point", || {
        points(&site).iter().any(|point| point["item"] == "web")
    });
    // The next occurrence may have a job already.
    let first = jobs(&site).into_iter().rfind(|job| job["item"] == "web").unwrap();
    assert_eq!(first["state"], "done", "{first}");
    node.stop();
}

#[test]
#[ignore = "long tier"]
fn long_a_backup_that_is_interrupted_is_cancelled_and_the_next_one_uses_what_it_stored() {
    let site = Site::new();
    let bytes = noise(1, 192 << 20);
    let image = site.file("web.img", &bytes);
    let small = site.file("small.img", &bytes[..50_000]);
    site.json(&["backup", &small]);
    Node::start(&site).stop();
    let packs = || files(&site.path("home/stores/main/packs")).len();
    let before = packs();
    let args = ["backup", &image, "--json"];
    let mut command = site.command(&args);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    while packs() == before && child.try_wait().unwrap().is_none() {
        std::thread::yield_now();
    }
    signal("-INT", &child);
    let ran = Ran::new(&args, child.wait_with_output().unwrap());
    assert_eq!(ran.code, 130, "{ran}");
    let job = jobs(&site).remove(0);
    assert_eq!(job["state"], "cancelled", "{job}");
    let made = site.json(&["backup", &image]);
    assert!(made["bytes_new"].as_u64().unwrap() < bytes.len() as u64, "{made}");
    comes_back(&site, "web", &bytes);
}

#[test]
#[ignore = "long tier"]
fn long_a_command_that_is_killed_leaves_its_job_to_the_next_one_and_one_point_comes_of_it() {
    let site = Site::new();
    let bytes = noise(1, 192 << 20);
    let image = site.file("web.img", &bytes);
    let small = site.file("small.img", &bytes[..50_000]);
    site.json(&["backup", &small]);
    Node::start(&site).stop();
    let packs = || files(&site.path("home/stores/main/packs")).len();
    let before = packs();
    let mut child = site
        .command(&["backup", &image])
        .stderr(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    while packs() == before && child.try_wait().unwrap().is_none() {
        std::thread::yield_now();
    }
    child.kill().unwrap();
    assert!(!child.wait().unwrap().success());
    let made = site.json(&["backup", &image]);
    assert_eq!(
        points(&site).iter().filter(|point| point["item"] == "web").count(),
        1,
        "{made}"
    );
    comes_back(&site, "web", &bytes);
}

#[test]
fn an_attempt_that_fails_is_told_at_once_where_nobody_would_try_again() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    site.json(&["backup", &image]);
    Node::start(&site).stop();
    std::fs::remove_dir_all(site.path("home/stores/main/spares")).unwrap();
    std::fs::rename(site.path("home/stores/main/vault.pb"), site.path("away")).unwrap();
    let wait = tresor_testkit::wait::Wait::within(Duration::from_secs(60));
    let failed = site.run(&["--json", "backup", &image]);
    assert_ne!(failed.code, 0, "{failed}");
    wait.check(&failed);
    std::fs::rename(site.path("away"), site.path("home/stores/main/vault.pb")).unwrap();
    assert!(
        jobs(&site).iter().all(|job| job["state"] != "queued"),
        "nothing waits that nobody will do"
    );
    site.json(&["backup", &image]);
}

#[test]
fn a_restore_that_a_command_makes_by_itself_is_in_the_audit_trail() {
    let site = Site::new();
    let bytes = disk(1);
    let image = site.file("web.img", &bytes);
    site.json(&["backup", &image]);
    let target = site.text("back.img");
    let ran = site.run(&["restore", "web", "--to", &target, "--allow-damage"]);
    assert_eq!(ran.code, 0, "{ran}");
    assert!(!ran.stderr.contains("warning"), "{ran}");
    let trail = site.json(&["audit", "list"]).to_string();
    assert!(
        trail.contains("restore by command") && trail.contains("damage allowed"),
        "{trail}"
    );
    let previewed = site.run(&["restore", "web", "--to", &target, "--dry-run"]);
    assert_eq!(previewed.code, 0, "{previewed}");
    let trail = site.json(&["audit", "list"]).to_string();
    assert_eq!(trail.matches("restore by command").count(), 1, "{trail}");
}

#[test]
fn what_a_verify_with_a_named_key_finds_the_next_backup_stores_again() {
    let site = Site::new();
    let bytes = noise(1, 3 << 20);
    let image = site.file("web.img", &bytes);
    site.json(&["backup", &image]);
    let pack = files(&site.path("home/stores/main/packs")).remove(0);
    let mut damaged = std::fs::read(&pack).unwrap();
    let middle = damaged.len() / 2;
    damaged[middle..middle + 64].fill(0);
    std::fs::write(&pack, damaged).unwrap();
    let key = files(&site.path("home/keys")).remove(0);
    let found = site.run(&["vault", "verify", "--level", "all", "--key-file", key.to_str().unwrap()]);
    assert_eq!(found.code, 3, "{found}");
    assert!(
        found.stderr.contains("the next backup stores lost data again"),
        "{found}"
    );
    let made = site.json(&["backup", &image]);
    assert!(
        made["job"].as_u64().is_some() && made["bytes_new"].as_u64().unwrap() > 0,
        "{made}"
    );
    comes_back(&site, "web", &bytes);
}

#[test]
fn a_disk_that_is_broken_is_no_damage_of_a_vault() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    site.json(&["backup", &image]);
    let broken = site.file("broken.qcow2", noise(1, 1 << 20));
    let failed = site.run(&["--json", "backup", &broken]);
    assert!(failed.stdout.contains("could not read disk"), "{failed}");
    assert_eq!(failed.code, 1, "{failed}");
}

#[test]
fn a_home_that_was_copied_with_its_node_is_refused() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    site.json(&["backup", &image]);
    Node::start(&site).stop();
    let copied = Command::new("cp")
        .arg("-a")
        .args([site.path("home"), site.path("copy")])
        .status();
    assert!(copied.unwrap().success());
    let copy = site.text("copy");
    for verb in [vec!["backup", &image], vec!["item", "list"], vec!["node", "start"]] {
        let refused = site.run(&[&["--home", &copy, "--json"], &verb[..]].concat());
        assert_eq!(refused.code, 2, "{refused}");
        assert!(refused.stdout.contains("was moved or copied"), "{refused}");
    }
    // Reading needs no node.
    let read = site.run(&["--home", &copy, "--json", "point", "list"]);
    assert_eq!(read.code, 0, "{read}");
    assert!(read.stderr.contains("was moved or copied"), "{read}");
    site.json(&["backup", &image]);
}

#[test]
fn a_home_that_was_moved_goes_on_with_its_policies_and_a_copy_elsewhere_is_refused() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    let store = format!("file://{}", site.text("store"));
    site.json(&["vault", "create", "main", "--store", &store]);
    site.json(&["vault", "create", "second"]);
    for vault in ["main", "second"] {
        site.json(&["backup", &image, "--vault", vault]);
    }
    site.json(&["policy", "create", "nightly", "--schedule", "daily 02:00", "--yes"]);
    std::fs::rename(site.path("home"), site.path("moved")).unwrap();
    let copied = Command::new("cp")
        .arg("-a")
        .args([site.path("moved"), site.path("home")])
        .status();
    assert!(copied.unwrap().success());
    let moved = site.text("moved");
    let here = |args: &[&str]| site.run(&[&["--home", &moved, "--json"], args].concat());
    let refused = here(&["backup", &image]);
    assert_eq!(refused.code, 2, "{refused}");
    assert!(refused.stderr.contains("tresor node take-over"), "{refused}");

    let taken = here(&["node", "take-over"]);
    assert_eq!(taken.code, 0, "{taken}");
    assert_eq!(
        taken.value()["vaults"],
        serde_json::json!(["main", "second"]),
        "{taken}"
    );
    assert!(here(&["policy", "list"]).stdout.contains("nightly"));
    for vault in ["main", "second"] {
        let made = here(&["backup", &image, "--vault", vault]);
        assert_eq!(made.code, 0, "{made}");
        let points = here(&["point", "list", "--vault", vault]).value();
        assert_eq!(points["points"].as_array().unwrap().len(), 2, "{points}");
    }
    // The copy is where its node was made, and writes to one store with the home that was moved.
    let fenced = site.run(&["--json", "backup", &image, "--vault", "main"]);
    assert_eq!(fenced.value()["error"]["kind"], "fenced", "{fenced}");
    let again = here(&["node", "take-over"]);
    assert_eq!(again.value()["vaults"], serde_json::json!([]), "{again}");
}

#[test]
fn a_take_over_that_is_killed_is_begun_again() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    site.json(&["backup", &image]);
    std::fs::rename(site.path("home"), site.path("moved")).unwrap();
    let moved = site.text("moved");
    let claims = || files(&site.path("moved/stores/main/cluster")).len();
    let before = claims();
    let mut child = site
        .command(&["--home", &moved, "node", "take-over"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    // The claim is put, and the log may not know it yet.
    while claims() == before && child.try_wait().unwrap().is_none() {
        std::thread::yield_now();
    }
    child.kill().unwrap();
    child.wait().unwrap();
    for args in [&["node", "take-over"][..], &["backup", &image]] {
        let ran = site.run(&[&["--home", &moved, "--json"], args].concat());
        assert_eq!(ran.code, 0, "{ran}");
        assert!(!ran.stderr.contains("somebody else has taken over vault"), "{ran}");
    }
}

#[test]
fn disks_of_two_machines_with_one_file_name_do_not_become_one_item() {
    let site = Site::new();
    let word = site.file("word", "correct horse battery staple\n");
    let (one, two) = (site.file("vm1/disk.img", disk(1)), site.file("vm2/disk.img", disk(2)));
    site.json(&["backup", &one]);
    let made = site.run(&["vault", "create", "locked", "--passphrase", "--passphrase-file", &word]);
    assert_eq!(made.code, 0, "{made}");
    // In a vault with a key file, and in one that only a passphrase opens.
    for options in [&[][..], &["--vault", "locked", "--passphrase-file", &word]] {
        let back_up = |args: &[&str]| site.run(&[&["--json", "backup"], args, options].concat());
        assert_eq!(back_up(&[&one]).code, 0);
        let refused = back_up(&[&two]);
        assert_eq!(refused.code, 2, "{refused}");
        assert!(
            refused.stdout.contains(&one) && refused.stdout.contains(&two),
            "{refused}"
        );
        assert_eq!(back_up(&["vm2/../vm1/disk.img"]).code, 0, "the same file");
        assert_eq!(back_up(&[&two, "--item", "other"]).code, 0);
        // Whoever names the item means it: a snapshot has another path each day.
        assert_eq!(back_up(&[&two, "--item", "disk"]).code, 0);
        // A disk that has moved goes on as the same item, with a note.
        let three = site.file("vm3/disk.img", disk(3));
        std::fs::rename(&two, site.path("vm2/away")).unwrap();
        let moved = back_up(&[&three]);
        assert!(moved.code == 0 && moved.stderr.contains(&two), "{moved}");
        std::fs::rename(site.path("vm2/away"), &two).unwrap();
        assert_eq!(back_up(&[&one, "--item", "disk"]).code, 0);
    }
}

#[test]
fn the_first_backup_makes_the_node_and_its_vault_has_one_claim() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    let made = site.run(&["--json", "backup", &image]);
    assert_eq!(made.code, 0, "{made}");
    assert!(made.value()["job"].as_u64().is_some(), "{made}");
    assert!(!made.stderr.contains("node"), "nobody asked for one: {made}");
    assert_eq!(claims(&site), 1, "the node goes on under the claim of its making");
    site.json(&["vault", "create", "second"]);
    site.json(&["backup", &image, "--vault", "second"]);
    assert_eq!(files(&site.path("home/stores/second/cluster")).len(), 1);
    comes_back(&site, "web", &disk(1));
    let second = site.json(&["point", "show", "web", "--vault", "second"]);
    assert_eq!(
        second["vault"], "second",
        "an item's name is that of the vault which is meant"
    );
    // Another node must not take the vault for new: it has points.
    without_node(&site);
    site.json(&["backup", &image]);
    assert_eq!(claims(&site), 2);
    assert_eq!(points(&site).len(), 2, "of the vault that was meant");
    let second = site.json(&["point", "list", "--vault", "second"]);
    assert_eq!(second["points"].as_array().unwrap().len(), 1, "read without the node");
}

#[test]
fn a_backup_by_a_node_for_a_moment_is_seven_entries_of_its_log() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    // The first ones found the node, enter the vault and put its first catalogue.
    site.json(&["backup", &image]);
    site.json(&["backup", &image]);
    // A job is named by its entry.
    let job = || site.json(&["backup", &image])["job"].as_u64().unwrap();
    let before = job();
    assert_eq!(job() - before, 7, "term, life, job, lease, end, log, traffic");
}

#[test]
fn the_homes_key_is_rotated_under_its_node_which_goes_on_with_the_new_one() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    site.json(&["backup", &image]);
    site.json(&["vault", "key", "rotate", "--compromised"]);
    site.json(&["backup", &image]);
    let node = Node::start(&site);
    site.json(&["backup", &image]);
    site.json(&["vault", "key", "rotate"]);
    site.json(&["backup", &image]);
    let verified = site.run(&["vault", "verify", "--level", "all"]);
    assert_eq!(verified.code, 0, "{verified}");
    node.stop();
    let taken = site.run(&["vault", "take-over", "main"]);
    assert_eq!(taken.code, 2, "the node would be fenced out of its own vault: {taken}");
}

#[test]
fn getting_data_back_does_not_need_the_node() {
    let site = Site::new();
    let bytes = disk(1);
    let image = site.file("web.img", &bytes);
    site.json(&["backup", &image]);
    for file in files(&site.path("home/node/coordinator/raft")) {
        std::fs::write(file, b"damaged").unwrap();
    }
    let failed = site.run(&["backup", &image]);
    assert_ne!(failed.code, 0, "{failed}");
    comes_back(&site, "web", &bytes);
    assert_eq!(points(&site).len(), 1);
    let verified = site.run(&["vault", "verify", "--level", "all"]);
    assert_eq!(verified.code, 0, "{verified}");
    assert!(verified.stderr.contains("without the node"), "{verified}");
}

#[test]
fn a_home_that_looks_makes_no_node() {
    let site = Site::new();
    for args in [&["status"][..], &["vault", "list"], &["config", "show"]] {
        assert_eq!(site.run(args).code, 0);
    }
    assert_eq!(site.run(&["point", "list"]).code, 4);
    assert_eq!(site.run(&["backup", &site.text("none.img")]).code, 4);
    assert!(!site.path("home/node").exists());
}

/// Begins a restore and kills it while it writes. True if the target was finished before that.
fn kill_restore(site: &Site, args: &[&str], target: &str, disk: &[u8]) -> bool {
    let mut child = site
        .command(args)
        .stderr(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    until("the restore runs", || {
        let names = std::fs::read_dir(site.path("")).unwrap();
        let mut names = names.map(|entry| entry.unwrap().file_name());
        names.any(|name| name.to_string_lossy().contains(target)) || child.try_wait().unwrap().is_some()
    });
    child.kill().unwrap();
    let has_ended = child.wait().unwrap().success();
    // A kill may also come after the target has its name, and before the command ends. The target is complete then.
    let path = site.path(target);
    if path.exists() && path.extension().is_some_and(|format| format == "img") {
        assert!(
            std::fs::read(&path).unwrap() == disk,
            "a killed restore left half a disk"
        );
    }
    has_ended || path.exists()
}

#[test]
fn a_restore_that_was_killed_can_be_asked_for_again_at_once() {
    let site = Site::new();
    let bytes = noise(1, 96 << 20);
    let image = site.file("web.img", &bytes);
    site.json(&["backup", &image]);
    Node::start(&site).stop();
    for name in ["back.img", "back.qcow2"] {
        let target = site.text(name);
        let restore = ["restore", "web", "--to", &target];
        if kill_restore(&site, &restore, name, &bytes) {
            std::fs::remove_file(&target).unwrap();
        }
        let again = site.run(&restore);
        assert_eq!(again.code, 0, "{again}");
        let left = std::fs::read_dir(site.path("")).unwrap();
        let left = left.filter(|entry| {
            entry
                .as_ref()
                .unwrap()
                .file_name()
                .to_string_lossy()
                .contains(".tresor-")
        });
        assert_eq!(left.count(), 0, "the killed one left a file as large as its disk");
    }
    assert!(std::fs::read(site.path("back.img")).unwrap() == bytes);
}

#[test]
fn a_restore_that_was_left_behind_is_not_done_by_a_later_command() {
    let site = Site::new();
    let bytes = noise(1, 96 << 20);
    let image = site.file("web.img", &bytes);
    site.json(&["backup", &image]);
    Node::start(&site).stop();
    let target = site.text("back.img");
    let is_done = kill_restore(&site, &["restore", "web", "--to", &target], "back.img", &bytes);
    site.json(&["backup", &image]);
    assert_eq!(
        std::path::Path::new(&target).exists(),
        is_done,
        "nobody asked for it any more"
    );
    let restore = jobs(&site).into_iter().find(|job| job["kind"] == "restore").unwrap();
    assert!(is_done || restore["state"] == "cancelled", "{restore}");
}

#[test]
fn a_backup_leaves_its_numbers_for_prometheus_with_a_node_too() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    site.json(&["backup", &image]);
    Node::start(&site).stop();
    let file = site.text("backup.prom");
    site.json(&["backup", &image, "--metrics-file", &file]);
    assert!(
        std::fs::read_to_string(&file)
            .unwrap()
            .contains("tresor_backup_last_success_timestamp_seconds")
    );
    let text = std::fs::read_to_string(&file).unwrap();
    for line in [
        "tresor_backup_read_bytes ",
        "tresor_backup_requests{operation=\"put\"} ",
    ] {
        let value = text.lines().find_map(|at| at.strip_prefix(line)).unwrap();
        assert!(value.parse::<f64>().unwrap() > 0.0, "{line}: {text}");
    }

    // Of one that failed too: what it asked of the store is paid for.
    std::fs::write(&image, noise(9, 40_000)).unwrap();
    let broken = site.file("broken.qcow2", noise(1, 1 << 20));
    let failed = site.run(&[
        "backup",
        &format!("vda={image}"),
        &format!("vdb={broken}"),
        "--item",
        "two",
        "--metrics-file",
        &file,
    ]);
    assert_eq!(failed.code, 1, "{failed}");
    let text = std::fs::read_to_string(&file).unwrap();
    let value = |line: &str| -> f64 {
        text.lines()
            .find_map(|at| at.strip_prefix(line))
            .unwrap()
            .parse()
            .unwrap()
    };
    assert_eq!(value("tresor_backup_exit_code "), 1.0, "{text}");
    assert!(value("tresor_backup_requests{operation=\"get\"} ") > 0.0, "{text}");
}

#[test]
fn a_schedule_that_nothing_runs_is_named_when_its_item_is_protected() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    site.json(&["policy", "create", "nightly", "--schedule", "daily 02:00", "--yes"]);
    let protect = ["item", "protect", "web", &image, "--policy", "nightly"];
    site.says(&protect, 0, &["nothing runs this schedule"]);
    site.json(&["backup", "--item", "web"]);
    site.says(&["status", "--check"], 0, &["nothing runs the schedules"]);
    site.says(&["explain", "item", "web"], 0, &["Nothing runs its schedule"]);

    let _node = Node::start(&site);
    let ran = site.says(&["status"], 0, &[]);
    assert!(!ran.stderr.contains("nothing runs"), "{ran}");
    let other = site.file("db.img", disk(2));
    let ran = site.says(&["item", "protect", "db", &other, "--policy", "nightly"], 0, &[]);
    assert!(!ran.stderr.contains("nothing runs"), "{ran}");
}
