//! Images whose names do not say what they are.

use std::process::Command;

use tresor_testkit::released::FIRST;

use crate::common::node::{Node, comes_back};
use crate::common::{Site, noise, program};

/// Runs `qemu-img` beside the home.
pub(crate) fn qemu_img(site: &Site, arguments: &[&str]) {
    let ran = Command::new("qemu-img")
        .args(arguments)
        .current_dir(site.path(""))
        .output()
        .unwrap();
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
}

/// A machine after an external snapshot by libvirt: what it writes from then on is in `web.snap1`.
fn snapshot(site: &Site) -> Vec<u8> {
    let bytes = noise(1, 1 << 20);
    site.file("right.raw", &bytes);
    qemu_img(site, &["convert", "-f", "raw", "-O", "qcow2", "right.raw", "web.qcow2"]);
    qemu_img(
        site,
        &[
            "create",
            "-q",
            "-f",
            "qcow2",
            "-b",
            "web.qcow2",
            "-F",
            "qcow2",
            "web.snap1",
        ],
    );
    bytes
}

#[test]
fn an_image_under_another_name_is_asked_about_until_somebody_says_what_it_is() {
    let site = Site::new();
    let bytes = snapshot(&site);
    let asked = site.run(&["backup", "web.snap1"]);
    assert_eq!(asked.code, 1, "{asked}");
    for part in [
        "begins like a qcow2 image",
        "--source-format qcow2",
        "--source-format raw",
    ] {
        assert!(asked.stderr.contains(part), "{part}: {asked}");
    }
    site.json(&["backup", "web.snap1", "--source-format", "qcow2"]);
    comes_back(&site, "web", &bytes);

    // Or it is said of the item, as the hint has it.
    let asked = site.run(&["item", "protect", "other", "web.snap1"]);
    assert!(
        asked.code == 1 && asked.stderr.contains("--source-format qcow2"),
        "{asked}"
    );
    let mixed = ["vda=web.snap1", "vdb=right.raw", "--source-format", "vda=qcow2"];
    site.json(&[&["item", "protect", "other"], &mixed[..]].concat());
    site.json(&["item", "protect", "other", "--source-format", "raw"]);
    site.json(&["item", "protect", "other", "--source-format", "vda=qcow2"]);
    let unknown = site.run(&["item", "protect", "other", "--source-format", "vdc=qcow2"]);
    assert!(unknown.code == 2 && unknown.stderr.contains("vda, vdb"), "{unknown}");
    let made = site.json(&["backup", "--item", "other"]);
    assert_eq!(made["disks"][0]["size"], 1 << 20, "{made}");
}

#[test]
#[ignore = "long tier"]
fn long_a_disk_that_the_first_release_stored_as_a_raw_one_stays_one() {
    let first = FIRST.program();
    let mut site = Site::new();
    snapshot(&site);
    site.program = first;
    site.json(&["backup", "web.snap1"]);
    site.program = program();
    let after = site.run(&["backup", "web.snap1"]);
    assert!(
        after.code == 0 && after.stderr.contains("begins like a qcow2 image"),
        "{after}"
    );
    comes_back(&site, "web", &std::fs::read(site.path("web.snap1")).unwrap());
}

#[test]
fn a_worker_that_runs_looks_at_disks_before_they_are_protected() {
    let site = Site::new();
    snapshot(&site);
    let node = Node::start(&site);
    site.json(&["backup", "right.raw"]);
    // As a program of another machine: the command does not look by itself.
    let target = format!("unix:{}", site.text("home/node/socket"));
    let disk = site.text("web.snap1");
    let protect = ["--cluster", &target, "item", "protect", "web", &disk];
    let asked = site.run(&protect);
    assert_eq!(asked.code, 1, "{asked}");
    assert!(asked.stderr.contains("begins like a qcow2 image"), "{asked}");
    let said = site.run(&[&protect[..], &["--source-format", "qcow2"]].concat());
    assert_eq!(said.code, 0, "{said}");
    node.stop();
}

#[test]
fn a_disk_is_restored_as_azure_takes_it_and_backed_up_from_there() {
    let site = Site::new();
    let bytes = noise(1, 1 << 20);
    let image = site.file("web.img", &bytes);
    site.json(&["backup", &image]);
    let target = site.text("azure.vhd");
    site.json(&["restore", "web", "--to", &target, "--format", "vhd-fixed"]);
    let written = std::fs::read(&target).unwrap();
    let (disk, footer) = written.split_at(1 << 20);
    assert!(disk == bytes && footer.starts_with(b"conectix") && footer.len() == 512);
    site.json(&["backup", &target]);
    comes_back(&site, "azure", &bytes);
}
