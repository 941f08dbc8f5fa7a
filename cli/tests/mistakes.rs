//! What people do who do not know the program yet, and what they are told: the cause once, in their words, and what helps.

use std::process::{Command, Stdio};

use crate::common::node::without_node;
use crate::common::{Ran, Site, files, noise};

/// The call fails with that code, and its error says each of these.
fn told(ran: &Ran, code: i32, says: &[&str]) {
    assert_eq!(ran.code, code, "{ran}");
    for part in says {
        assert!(ran.stderr.contains(part), "{part:?}: {ran}");
    }
    assert!(!ran.stderr.contains("somebody else"), "{ran}");
}

/// Types the command that a hint names, or the same one once more with the option that the hint names.
fn type_hint(site: &Site, args: &[&str], told: &Ran) -> Ran {
    let marked: Vec<&str> = told.stderr.split('`').skip(1).step_by(2).collect();
    let named = marked.iter().find(|part| part.starts_with("tresor "));
    let command: &str = &match named {
        Some(command) => (*command).to_owned(),
        None => format!("tresor '{}' {}", args.join("' '"), marked[0]),
    };
    let program = site.program.parent().unwrap().display();
    let typed = Command::new("/bin/sh")
        .args(["-c", command])
        .current_dir(site.path(""))
        .stdin(Stdio::null())
        .env_clear()
        .env("PATH", format!("{program}:{}", std::env::var("PATH").unwrap()))
        .env("HOME", site.path(""))
        .env("TRESOR_HOME", site.path("home"))
        .output();
    Ran::new(&["by the hint:", command], typed.unwrap())
}

#[test]
fn commands_in_hints_work_as_they_are_typed_also_for_names_with_blanks() {
    let site = Site::new();
    let image = site.file("vm1/Windows 10.img", noise(1, 50_000));
    let other = site.file("vm2/Windows 10.img", noise(2, 50_000));
    site.json(&["backup", &image]);
    site.json(&["policy", "create", "gold", "--retention", "last 3", "--yes"]);
    for (args, code) in [
        (&["restore", "Windows 10@2020-01-01", "--to", "back.img"][..], 4),
        (&["backup", &other], 2),
        (&["item", "protect", "Windows 10", &other, "--policy", "gold"], 6),
    ] {
        let told = site.run(args);
        assert_eq!(told.code, code, "{told}");
        let typed = type_hint(&site, args, &told);
        assert_eq!(typed.code, 0, "{told}\n{typed}");
    }
    let item = site.json(&["item", "show", "Windows 10"]);
    assert_eq!(item["policy"], "gold", "{item}");
}

#[test]
fn a_new_home_has_empty_lists() {
    let site = Site::new();
    for (verb, rows) in [
        ("item", "items"),
        ("job", "jobs"),
        ("policy", "policies"),
        ("limit", "limits"),
        ("notify", "channels"),
        ("audit", "entries"),
    ] {
        let listed = site.json(&[verb, "list"]);
        assert_eq!(listed[rows].as_array().unwrap().len(), 0, "{listed}");
    }
    assert!(!site.path("home").exists(), "nothing is made to be looked at");
    let ran = site.run(&["item", "list"]);
    assert!(ran.stdout.contains("tresor item protect"), "{ran}");

    // Who has logged in to a cluster may mean that one.
    site.file("home/clusters/prod/cluster.toml", "");
    told(&site.run(&["item", "list"]), 2, &["a login for prod", "--cluster NAME"]);
    std::fs::remove_dir_all(site.path("home/clusters")).unwrap();

    // So may items of a vault that no node holds.
    let word = site.file("word", "correct horse\n");
    site.json(&["vault", "create", "locked", "--passphrase", "--passphrase-file", &word]);
    without_node(&site);
    told(&site.run(&["item", "list"]), 2, &["this home has no node"]);
}

#[test]
fn a_failure_is_told_once() {
    let site = Site::new();
    let image = site.file("web.img", noise(1, 50_000));
    site.json(&["backup", &image]);
    let ran = site.run(&["restore", "web", "--to", &image]);
    told(&ran, 1, &["error: could not restore web", "hint: use --overwrite"]);
    assert_eq!(ran.stderr.matches("exists").count(), 1, "{ran}");
    let nowhere = site.run(&["restore", "web", "--to", &site.text("none/web.img")]);
    told(&nowhere, 4, &["none does not exist", "hint: make the directory"]);
    // Who wants to know more hears how the job went, too.
    let ran = site.run(&["-v", "restore", "web", "--to", &image]);
    assert!(ran.stderr.contains("attempt failed"), "{ran}");

    let point = files(&site.path("home/stores/main/points")).remove(0);
    std::fs::remove_file(&point).unwrap();
    std::fs::write(&point, "broken").unwrap();
    let ran = site.run(&["vault", "show"]);
    assert_eq!(ran.stderr.matches("cannot be read").count(), 1, "{ran}");
}

#[test]
fn an_item_that_is_protected_already_says_how_it_is_changed() {
    let site = Site::new();
    let image = site.file("web.img", noise(1, 50_000));
    let other = site.file("other.img", noise(2, 50_000));
    let job = site.json(&["backup", &image])["job"].to_string();
    let zone = ["--zone", "Asia/Tokyo", "--yes"];
    let nightly = [&["policy", "create", "nightly", "--schedule", "daily 02:00"][..], &zone].concat();
    let ran = site.run(&nightly);
    assert!(ran.stderr.contains("T02:00:00+09:00\n"), "{ran}");

    let again = site.run(&["item", "protect", "web", &image, "--policy", "nightly"]);
    let change = "tresor item protect web --policy nightly";
    told(&again, 6, &["item web is already protected in vault main", change]);
    let another = site.run(&["item", "protect", "web", &other, "--policy", "nightly"]);
    told(&another, 6, &["tresor item unprotect web"]);

    let changed = site.run(&change.split(' ').skip(1).collect::<Vec<_>>());
    assert_eq!(changed.code, 0, "{changed}");
    // People read the policy's clocks, and programs UTC.
    assert!(changed.stdout.contains("T02:00:00+09:00"), "{changed}");
    let shown = site.json(&["item", "show", "web"]);
    assert!(shown["next_due"].as_str().unwrap().ends_with("T17:00:00Z"), "{shown}");
    for args in [
        &["item", "list"][..],
        &["item", "show", "web"],
        &["explain", "item", "web"],
    ] {
        let ran = site.run(args);
        assert!(ran.stdout.contains("T02:00:00+09:00"), "{ran}");
    }
    let target = site.text("back.img");
    for args in [
        &["point", "show", "web"][..],
        &["point", "list"],
        &["job", "show", &job, "--log"],
        &["restore", "web", "--to", &target, "--dry-run"],
    ] {
        let ran = site.run(args);
        assert!(ran.stdout.contains("+09:00"), "{ran}");
    }
}

#[test]
fn an_item_without_a_disk_makes_no_home_and_one_with_a_disk_that_is_not_there_is_warned_of() {
    let site = Site::new();
    told(
        &site.run(&["item", "protect", "web"]),
        2,
        &["no item web yet", "tresor item protect web /PATH"],
    );
    assert!(files(&site.path("")).is_empty(), "something was made for it");
    let missing = site.run(&["item", "protect", "web", &site.text("web.img")]);
    assert_eq!(missing.code, 0, "{missing}");
    assert!(missing.stderr.contains("web.img does not exist"), "{missing}");
}

#[test]
fn what_is_no_disk_leaves_no_item_that_fails_and_no_home() {
    let site = Site::new();
    let empty = site.file("empty.img", "");
    for (path, why) in [
        (site.text("").as_str(), "neither a file nor a block device"),
        ("/dev/null", "neither a file nor a block device"),
        (&empty, "is empty"),
    ] {
        told(&site.run(&["backup", path]), 1, &[why]);
    }
    told(&site.run(&["backup", "iscsi://host/web"]), 2, &["is a URL"]);
    let image = site.file("web.img", noise(1, 50_000));
    let other = site.run(&["--vault", "other", "backup", &image]);
    told(&other, 4, &["no vault other", "tresor vault create"]);
    assert!(!site.path("home").exists());
}

#[test]
fn what_is_only_for_joining_says_so() {
    let site = Site::new();
    for (process, option) in [
        ("coordinator", ["--name", "c2"]),
        ("coordinator", ["--address", "c2:7420"]),
        ("worker", ["--token-file", "token"]),
    ] {
        let ran = site.run(&[&[process, "start"][..], &option].concat());
        let says = format!("{} is only for joining a cluster", option[0]);
        told(&ran, 2, &[&says, "--join HOST:PORT"]);
    }
    let ran = site.run(&[
        "coordinator",
        "start",
        "--http",
        "127.0.0.1:0",
        "--listen",
        "127.0.0.1:0",
    ]);
    told(&ran, 1, &["there is no coordinator in", "tresor cluster init"]);
}

#[test]
fn a_time_before_the_first_point_is_named_as_it_was_typed() {
    let site = Site::new();
    let image = site.file("web.img", noise(1, 50_000));
    site.json(&["backup", &image]);
    let ran = site.run(&["restore", "web@2020-01-01", "--to", &site.text("old.img")]);
    told(
        &ran,
        4,
        &["web has no point from 2020-01-01 or earlier", "tresor point list web"],
    );
}

#[test]
fn the_time_that_a_list_shows_selects_its_point() {
    let site = Site::new();
    let made = site.json(&["backup", &site.file("web.img", noise(1, 50_000))]);
    let listed = site.run(&["point", "list"]).stdout;
    let time = listed.lines().nth(1).unwrap().split(' ').next().unwrap();
    let (point, target) = (format!("web@{time}"), site.text("back.img"));
    assert_eq!(site.json(&["point", "show", &point])["point"], made["point"]);
    assert_eq!(site.json(&["restore", &point, "--to", &target])["point"], made["point"]);
}

#[test]
fn oversized_input_is_neither_read_nor_repeated_in_full() {
    let site = Site::new();
    let huge = site.file("huge", "");
    std::fs::File::options()
        .write(true)
        .open(&huge)
        .unwrap()
        .set_len(1 << 40)
        .unwrap();
    site.json(&["backup", &site.file("web.img", [1; 512])]);
    let (key, new) = (site.text("home/node/coordinator/cluster.key"), site.text("new"));
    let restore = [
        "--home",
        &new,
        "cluster",
        "restore",
        &huge,
        "--cluster-key",
        &key,
        "--address",
        "127.0.0.1:1",
    ];
    let restore = site.run(&restore);
    assert!(
        restore.code != 0 && restore.stderr.contains(&huge) && !restore.stderr.contains("memory"),
        "{restore}"
    );
    let long = site.run(&["vault", "show", &"x".repeat(50_000)]);
    assert!(long.code != 0 && long.stderr.len() < 2000, "{}", long.stderr.len());
}
