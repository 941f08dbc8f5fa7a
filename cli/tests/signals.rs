//! Ctrl-C ends a job cleanly.

use std::os::unix::fs::MetadataExt as _;
use std::process::{Command, Stdio};

use crate::common::{Ran, Site, files, noise};

#[test]
#[ignore = "long tier"]
fn long_an_interrupted_backup_ends_with_130_and_the_next_one_uses_what_it_stored() {
    let site = Site::new();
    let bytes = noise(1, 192 << 20);
    let image = site.file("web.img", &bytes);
    let small = site.file("small.img", &bytes[..50_000]);
    site.json(&["backup", &small]);
    let packs = || files(&site.path("home/stores/main/packs")).len();
    let before = packs();

    let args = ["backup", &image, "--json"];
    let mut child = site
        .command(&args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    while packs() == before && child.try_wait().unwrap().is_none() {
        std::thread::yield_now();
    }
    let sent = Command::new("kill")
        .args(["-INT", &child.id().to_string()])
        .status()
        .unwrap();
    assert!(sent.success());
    let ran = Ran::new(&args, child.wait_with_output().unwrap());
    assert_eq!(ran.code, 130, "{ran}");
    assert_eq!(ran.value()["error"]["kind"], "interrupted", "{ran}");
    assert!(ran.stderr.contains("stopping"), "{ran}");

    assert_eq!(
        site.json(&["point", "list"])["points"].as_array().unwrap().len(),
        1,
        "an interrupted backup made a point"
    );
    assert!(packs() > before, "nothing was stored before the signal");
    let made = site.json(&["backup", &image]);
    assert!(
        made["bytes_new"].as_u64().unwrap() < bytes.len() as u64,
        "what was stored was stored again: {made}"
    );
    let target = site.text("back.img");
    site.json(&["restore", "web", "--to", &target]);
    assert!(std::fs::read(&target).unwrap() == bytes);
    assert_eq!(
        site.json(&["vault", "verify", "--level", "all"])["findings"]
            .as_array()
            .unwrap()
            .len(),
        0
    );
}

#[test]
#[ignore = "long tier"]
fn long_a_restore_of_patches_resumes_after_sigterm_and_leaves_nothing_after_ctrl_c() {
    let site = Site::new();
    site.json(&[
        "vault",
        "create",
        "main",
        "--store",
        &site.url("store"),
        "--format",
        "2",
    ]);
    let mut bytes = noise(1, 64 << 20);
    for night in 0..3 {
        for segment in bytes.chunks_mut(4 << 20) {
            segment[night << 18..][..4096].fill(7);
        }
        site.json(&["backup", &site.file("web.img", &bytes)]);
    }
    std::fs::create_dir(site.path("to")).unwrap();
    let target = site.text("to/back.img");
    let left_after = |signal: &str| {
        let args = ["restore", "web", "--to", &target, "--limit-download", "4MiB/s"];
        let mut child = site.command(&args).stderr(Stdio::null()).spawn().unwrap();
        let has_data = |file: &std::path::PathBuf| file.metadata().is_ok_and(|found| found.blocks() * 512 > 16 << 20);
        while !files(&site.path("to")).iter().any(has_data) {
            assert!(child.try_wait().unwrap().is_none());
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        let sent = Command::new("kill").args([signal, &child.id().to_string()]).status();
        assert!(sent.unwrap().success() && !child.wait().unwrap().success());
        files(&site.path("to")).len()
    };
    assert_eq!(left_after("-INT"), 0);
    assert_eq!(left_after("-TERM"), 1);
    let restored = site.json(&["restore", "web", "--to", &target]);
    assert!(
        restored["disks"][0]["bytes_equal"].as_u64().unwrap() >= 8 << 20,
        "{restored}"
    );
    assert!(std::fs::read(&target).unwrap() == bytes);
    assert_eq!(files(&site.path("to")).len(), 1);
}
