//! One machine: from nothing to a restored disk, by clicks alone.

use std::path::Path;

use tresor_tests::browser::Browser;
use tresor_tests::random::Random;
use tresor_worker::home::host_name;

use super::{Console, assert_usable, first_of, protect, prove};
use crate::processes::program::{Process, Ran, command, until};

/// A name that is markup, a command and a formula, and turns around what follows.
const HOSTILE: &str = "=<img src=x onerror=alert(1)>'\";$(id) \u{202e}exe";

fn tresor(home: &Path, args: &[&str]) -> Ran {
    let ran = Ran::new(args, command(home, None, args).output().unwrap());
    assert_eq!(ran.code, 0, "{ran}");
    ran
}

#[test]
fn a_disk_is_protected_backed_up_and_restored_by_clicks() {
    let Some(mut browser) = Browser::start_or_skipped() else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let (home, disk) = (folder.path().join("home"), folder.path().join("web.img"));
    let bytes = Random::seeded(23).bytes(3 << 20);
    std::fs::write(&disk, &bytes).unwrap();
    let console = Console::start(&home, (&[], &[]), &folder.path().join("console.log"));
    let daily = [
        "policy",
        "create",
        "daily",
        "--schedule",
        "daily 02:00",
        "--retention",
        "last 3",
        "--yes",
    ];
    tresor(&home, &daily);

    browser.open(&console.link);
    browser.reads("Nothing is protected yet");
    browser.reads("Schedules do not run");
    assert!(!browser.address().contains("key="), "the key stays in the address");
    protect(&mut browser, &format!("{}:{}", host_name(), disk.display()), "daily");
    browser.click("Back up now");
    browser.reads("new of 3.0 MiB");
    // Whoever goes back and presses the same button again wants a new backup, and not to see the old one.
    let first = browser.address();
    browser.back();
    browser.click("Back up now");
    until("another backup begins", || {
        let now = browser.address();
        (now.contains("/job?") && now != first).then_some(())
    });
    browser.reads("new of 3.0 MiB");
    browser.click("Overview");
    browser.reads("Your item is safe");

    browser.click("Items");
    browser.click("Restore…");
    browser.reads("Nothing. The names are unused, and there is enough space.");
    let to = folder.path().join("back");
    browser.fill("Directory", to.to_str().unwrap());
    browser.click(&format!("Restore to {}", host_name()));
    browser.reads("3.0 MiB of disk");
    let restored = std::fs::read_dir(&to).unwrap().next().unwrap().unwrap().path();
    assert!(
        std::fs::read(restored).unwrap() == bytes,
        "the disk came back otherwise"
    );

    // Nobody replaces a disk by mistake, and who means it can.
    std::fs::write(&disk, vec![0; bytes.len()]).unwrap();
    browser.click("Items");
    browser.click("Restore…");
    browser.click("Overwrite the original disks");
    browser.reads("Replace 1 disk");
    let is_off = "document.querySelector('[data-part=plan] .b').disabled";
    assert_eq!(browser.eval(is_off), true);
    browser.fill("to replace it", "web");
    browser.click("Replace 1 disk");
    browser.reads("3.0 MiB of disk");
    assert!(std::fs::read(&disk).unwrap() == bytes, "the disk was not replaced");

    prove(&mut browser, &["protect", "web"]);
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "long tier"]
fn long_whatever_a_thing_is_called_it_is_text_and_every_page_can_be_used() {
    let Some(mut browser) = Browser::start_or_skipped() else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let (home, disk) = (folder.path().join("home"), folder.path().join("disk.img"));
    std::fs::write(&disk, Random::seeded(24).bytes(1 << 20)).unwrap();
    let disk = format!("vda={}", disk.display());
    tresor(&home, &["backup", &disk, "--item", HOSTILE]);
    let console = Console::start(&home, (&[], &[]), &folder.path().join("console.log"));
    browser.open(&console.link);

    let job = first_of(&mut browser, &console, "/jobs");
    let item = first_of(&mut browser, &console, "/items");
    browser.reads("=<img src=x onerror=alert(1)>");
    browser.open(&console.at(&item));
    browser.reads("=<img src=x onerror=alert(1)>");
    let restore = browser.eval("document.querySelector('main a[href^=\"/restore\"]').getAttribute('href')");
    let pages = [
        "/",
        "/items",
        &item,
        "/protect",
        restore.as_str().unwrap(),
        "/jobs",
        &job,
        "/plans",
        "/policies",
        "/vaults",
        "/vault?name=main",
        "/cluster",
        "/audit",
        "/reports",
        "/find?q=a",
    ];
    assert_usable(&mut browser, &console, &pages);
}

#[test]
#[ignore = "long tier"]
fn long_a_node_that_starts_takes_over_from_the_console() {
    let Some(mut browser) = Browser::start_or_skipped() else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let home = folder.path().join("home");
    let console = Console::start(&home, (&[], &[]), &folder.path().join("console.log"));
    browser.open(&console.link);
    browser.reads("Schedules do not run");
    let log = folder.path().join("node.log");
    let node = Process::start(command(&home, None, &["node", "start"]), &log);
    until("the node runs", || {
        let said = std::fs::read_to_string(&log).ok()?;
        said.contains("the node of home").then_some(())
    });
    browser.open(&console.at("/"));
    browser.reads("Overview");
    assert!(!browser.text().contains("Schedules do not run"), "{}", browser.text());

    // And the console is the node again when that one ends.
    node.kill();
    browser.open(&console.at("/"));
    browser.reads("Schedules do not run");
}
