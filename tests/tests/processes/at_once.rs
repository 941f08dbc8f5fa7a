//! A real guest starts on a served recovery point, under a real libvirt. The process that serves the point and QEMU are killed meanwhile, and nothing is lost.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};
use tresor_testkit::wait::Wait;

use super::host::{BOOT_MAX, Host, IMAGES, RESTORING, said, until_the_host};

/// Megabytes that must be moved into the new disk.
const DATA: &str = "150";

/// Has a guest run a command of its BusyBox, and waits for its end.
fn run_inside(host: &Host, machine: &str, words: &[&str]) {
    let ask = |order: Value| -> Value {
        let answer = host.virsh(&["qemu-agent-command", machine, &order.to_string()]);
        serde_json::from_str::<Value>(&answer).unwrap()["return"].take()
    };
    let order = json!({ "path": "/bin/busybox", "arg": words });
    let begun = ask(json!({ "execute": "guest-exec", "arguments": order }));
    let status = json!({ "execute": "guest-exec-status", "arguments": { "pid": begun["pid"] } });
    until_the_host("a command of the guest ends", || {
        let now = ask(status.clone());
        (now["exited"] == true).then(|| assert_eq!(now["exitcode"], 0, "{words:?}: {now}"))
    });
}

/// A file of the guest, in a raw disk that was restored or copied.
fn file_of(disk: &Path, file: &str) -> Vec<u8> {
    let copy = disk.with_extension("file");
    said(
        Command::new("debugfs")
            .args(["-R", &format!("dump {file} {}", copy.display())])
            .arg(disk),
    );
    std::fs::read(copy).unwrap()
}

#[test]
#[ignore = "long tier"]
fn long_a_real_guest_starts_before_its_disks_are_there() {
    let Some(host) = Host::or_skipped() else {
        return;
    };
    host.start_guest();
    let data = format!("count={DATA}");
    run_inside(
        &host,
        "web",
        &["dd", "if=/dev/urandom", "of=/mnt/vda/data", "bs=1M", &data],
    );
    run_inside(&host, "web", &["sync"]);
    let (point, _) = host.back_up(["--machine", "web"]);
    host.virsh(&["destroy", "web"]);

    let folder = format!("{IMAGES}/web-2");
    let words = ["restore", &point, "--machine", "web-2", "--to", &folder, "--start-now"];
    let mut restoring = host.tresor(RESTORING, &words);
    let mut restoring = restoring.stdout(Stdio::null()).spawn().unwrap();
    let server = ["worker", "serve"];
    let first = until_the_host("the point is served", || host.running(&server).first().copied());
    until_the_host("the machine runs", || {
        let machines = host.virsh(&["list", "--name"]);
        machines.contains("web-2").then_some(())
    });
    kill(first, Signal::SIGKILL).unwrap();
    host.until_it_answers("web-2");
    host.virsh(&["destroy", "web-2"]);
    host.virsh(&["start", "web-2"]);
    host.until_it_answers("web-2");

    assert!(
        restoring.wait().unwrap().success(),
        "the command ends when the disks are complete"
    );
    until_the_host("nobody serves the point", || {
        host.running(&server).is_empty().then_some(())
    });
    let definition = host.virsh(&["dumpxml", "web-2", "--inactive"]);
    assert!(!definition.contains("nbd"), "{definition}");
    // So its file systems are whole without their journals.
    host.virsh(&["domfsfreeze", "web-2"]);
    host.virsh(&["destroy", "web-2"]);
    let counted = |disk: &Path| -> u64 {
        let count = file_of(disk, "/count");
        String::from_utf8(count).unwrap().trim().parse().unwrap()
    };
    let before = host.restore(&point, "vda");
    let after = host.path(&folder).join("vda.raw");
    let image = after.with_extension("qcow2");
    said(
        Command::new("qemu-img")
            .args(["convert", "-f", "qcow2", "-O", "raw"])
            .args([&image, &after]),
    );
    assert!(
        file_of(&after, "/data") == file_of(&before, "/data"),
        "the guest has other data"
    );
    assert!(counted(&after) > counted(&before), "the guest has gone on");

    let words = ["restore", &point, "--machine", "web-3", "--start-now"];
    let mut restoring = host.tresor(RESTORING, &words);
    let mut restoring = restoring.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let export = until_the_host("the point is served", || host.running(&server).first().copied());
    // A paused export keeps the disks incomplete until the VM is gone.
    let image = host.path(&format!("{IMAGES}/web-3/vda.qcow2"));
    let wait = Wait::within(BOOT_MAX).every(Duration::from_millis(5));
    while !image.metadata().is_ok_and(|image| image.len() > 20 << 20) {
        wait.block("its disks are being filled");
    }
    kill(export, Signal::SIGSTOP).unwrap();
    host.virsh(&["destroy", "web-3"]);
    kill(export, Signal::SIGCONT).unwrap();
    until_the_host("the command has ended", || restoring.try_wait().unwrap());
    let ended = restoring.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&ended.stderr);
    assert!(
        ended.status.code() == Some(1) && text.contains("has crashed or was stopped"),
        "{ended:?}"
    );
    assert_eq!(host.running(&server).len(), 1, "the VM can still be started");
}
