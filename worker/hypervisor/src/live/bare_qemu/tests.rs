#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;

use bytes::{Bytes, BytesMut};
use tresor_testkit::wait::limit;
use tresor_worker_disk::source::DiskSource as _;
use tresor_worker_nbd::{NbdClient, NbdOptions};

use super::*;
use crate::live::libvirt_xml;
use crate::live::plan::{DiskPlan, DiskReadMode, FullReadReason, Plan};
use crate::live::source;

const SIZE: u64 = 16 << 20;

#[test]
fn disks_are_named_after_their_devices_and_firmware_is_none() {
    let inserted = json!({ "node-name": "#block1", "file": "/vm/a.qcow2", "drv": "qcow2", "ro": false, "image": { "virtual-size": SIZE } });
    let found =
        |device: &str, qdev: Value| json!({ "device": device, "qdev": qdev, "removable": false, "inserted": inserted });
    let answer = [
        found("", json!("/machine/peripheral/vda/virtio-backend")),
        found("drive0", json!("/machine/peripheral-anon/device[2]/virtio-backend")),
        found("", json!("scsi_0")),
        found("ide0-hd0", json!("/machine/unattached/device[23]")),
        found("pflash0", json!("/machine/system.flash0")),
        found("floppy0", Value::Null),
        json!({ "device": "cd0", "qdev": "cd", "removable": true }),
    ];
    let layer = BlockGraph {
        devices: answer.into(),
        nodes: Vec::new(),
        graph: Value::Null,
    };
    let devices = layer.disks();
    let targets: Vec<&str> = devices.iter().map(|device| device.target.as_str()).collect();
    assert_eq!(targets, ["vda", "drive0", "scsi_0", "ide0-hd0"]);
    assert_eq!((devices[0].size, devices[0].is_read_only), (SIZE, false));
}

#[test]
fn a_job_is_known_by_its_socket_whoever_asks() {
    let ours = name::socket_name([1; 8]);
    let folder = Path::new("/run/web");
    let socket = folder.join(&ours).to_string_lossy().into_owned();
    assert_eq!(socket_of(folder, &format!("{ours}.vda")), Some(socket));
    assert_eq!(socket_of(folder, "mirror.vda"), None);
    assert_eq!(socket_of(folder, "mirror"), None);
    assert_eq!(
        state(&json!({ "status": "io-error" })),
        VmRunState::Paused(PauseReason::IoError)
    );
    assert_eq!(state(&json!({ "status": "shutdown" })), VmRunState::Off);
}

/// QEMU's block layer with one disk.
struct Daemon {
    folder: tempfile::TempDir,
    process: std::process::Child,
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Daemon {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let image = folder.path().join("a.qcow2");
        let made = Command::new("qemu-img")
            .args(["create", "-q", "-f", "qcow2", image.to_str().unwrap()])
            .arg(SIZE.to_string())
            .status();
        assert!(made.unwrap().success());
        let (mut second, theirs) = UnixStream::pair().unwrap();
        let process = Command::new("qemu-storage-daemon")
            .args([
                "--blockdev",
                &format!("driver=file,node-name=file,filename={}", image.display()),
            ])
            .args(["--blockdev", "driver=qcow2,node-name=disk,file=file"])
            .args(["--blockdev", "driver=raw,node-name=top,file=disk"])
            .arg("--chardev")
            .arg(format!(
                "socket,path={},server=on,wait=off,id=c",
                folder.path().join("qmp").display()
            ))
            .args(["--monitor", "chardev=c"])
            .args(["--chardev", "socket,fd=0,id=second", "--monitor", "chardev=second"])
            .stdin(OwnedFd::from(theirs))
            .spawn()
            .unwrap();
        // A client that connects while the daemon starts may lose bytes of its orders. It has started when its second monitor answers.
        second.write_all(br#"{"execute": "qmp_capabilities"}"#).unwrap();
        let mut said = BufReader::new(second).lines();
        assert!(said.any(|line| line.unwrap().contains("return")));
        Self { folder, process }
    }

    async fn connect(&self) -> Qmp {
        let socket = self.folder.path().join("qmp");
        let connected = tokio::time::timeout(limit(TASK_MAX), Qmp::connect(&socket));
        connected.await.unwrap().unwrap()
    }
}

fn plan() -> Plan {
    Plan {
        disks: vec![DiskPlan {
            target: String::from("vda"),
            reading: DiskReadMode::All {
                why: FullReadReason::First,
            },
        }],
        left_out: Vec::new(),
    }
}

/// The daemon has no devices, so the node `top` plays one.
fn played(orders: Vec<QmpCommand>) -> Vec<QmpCommand> {
    let played = |(command, arguments): QmpCommand| match command {
        "qom-set" => {
            let top = json!({ "driver": "raw", "node-name": "top", "file": arguments["value"] });
            ("blockdev-reopen", json!({ "options": [top] }))
        }
        _ => (command, arguments),
    };
    orders.into_iter().map(played).collect()
}

async fn look(qmp: &mut Qmp) -> BlockGraph {
    let mut layer = BlockGraph::look(qmp).await.unwrap();
    let root = layer.below("top").and_then(|root| layer.node(root)).unwrap().clone();
    layer.devices = vec![json!({ "device": "", "qdev": "vda", "removable": false, "inserted": root })];
    layer
}

/// The same with scratch files that are full after half a MiB.
fn cramped(orders: Vec<QmpCommand>) -> Vec<QmpCommand> {
    const ROOM: u64 = 512 << 10;
    let cramped = |(command, mut arguments): QmpCommand| {
        match command {
            "blockdev-create" if arguments["driver"] == "file" => arguments["size"] = json!(ROOM),
            "blockdev-add" if arguments["driver"] == "file" => {
                let file = json!({ "driver": "file", "filename": arguments["filename"] });
                let node = &arguments["node-name"];
                arguments = json!({ "driver": "raw", "size": ROOM, "node-name": node, "file": file });
            }
            _ => {}
        }
        (command, arguments)
    };
    orders.into_iter().map(cramped).collect()
}

/// Connects as the guest, which writes to its disk.
async fn guest(qmp: &mut Qmp, socket: &Path) -> NbdClient {
    let export = json!({ "type": "nbd", "id": "guest", "node-name": "top", "name": "guest", "writable": true });
    qmp.ask("block-export-add", export).await.unwrap();
    let options = NbdOptions {
        export: String::from("guest"),
        ..NbdOptions::default()
    };
    NbdClient::connect(socket, &options).await.unwrap()
}

/// Answers the files that nobody uses then.
async fn take_apart(qmp: &mut Qmp) -> Vec<PathBuf> {
    let exports = qmp.list("query-block-exports").await.unwrap();
    let (orders, files) = ending(&look(qmp).await, &exports);
    carry_out(qmp, played(orders)).await.unwrap();
    files
}

#[tokio::test]
async fn a_backup_shows_its_moment_and_leaves_nothing_behind() {
    let daemon = Daemon::new();
    let folder = daemon.folder.path();
    let mut qmp = daemon.connect().await;
    for (number, can_begin) in (1..).zip([true, true, false]) {
        let (plan, draw, mark) = (plan(), [number; 8], format!("backup {number}"));
        let socket = name::socket_path(folder, draw).unwrap();
        let backup = libvirt_xml::backup(&plan, MachineId([1; 16]), &socket, folder, draw);
        let disks = look(&mut qmp).await.disks();
        assert_eq!((disks[0].root.as_str(), disks[0].node.as_str()), ("disk", "disk"));
        let [first, mut then, exports] = beginning(&disks, &backup).unwrap();
        then.extend(exports);
        if !can_begin {
            then.insert(1, ("no-such-command", json!({})));
        }
        carry_out(&mut qmp, played(first)).await.unwrap();
        let begun = carry_out(&mut qmp, played(then)).await;
        assert_eq!(begun.is_ok(), can_begin, "{mark}: {begun:?}");
        let layer = look(&mut qmp).await;
        let nodes = layer.ours();
        assert!(nodes.iter().all(|(name, _)| name.len() < 32), "{nodes:?}");
        let known = socket_of(folder, nodes[0].0).unwrap();
        assert_eq!(Path::new(&known), socket, "whoever looks knows whose backup it is");
        let disk = &layer.disks()[0];
        assert_eq!(
            (disk.node.as_str(), disk.format.as_str()),
            ("disk", "qcow2"),
            "the filter is not the disk"
        );

        if can_begin {
            // The guest writes a number, and the backup shows what was there before.
            let guest = guest(&mut qmp, &socket).await;
            guest.write(0, vec![Bytes::from(vec![number; 4096])]).await.unwrap();
            let source = source::open(&socket, "vda", "").await.unwrap();
            let read = source.read(0, BytesMut::zeroed(4096)).await.unwrap();
            assert!(read.iter().all(|byte| *byte == number - 1), "{mark}");
            source::hang_up(&source).await;
            guest.disconnect().await;
        }
        for file in take_apart(&mut qmp).await {
            std::fs::remove_file(file).unwrap();
        }
        let layer = look(&mut qmp).await;
        assert_eq!(
            (layer.ours(), layer.disks()[0].root.as_str()),
            (Vec::new(), "disk"),
            "{mark}"
        );
        let files = std::fs::read_dir(folder).unwrap();
        let mut files = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        assert!(!files.any(|file| file.ends_with(".scratch")), "{mark}");
    }
}

#[tokio::test]
async fn a_full_scratch_file_ends_the_backup_and_fails_no_write_of_the_guest() {
    const WRITTEN: usize = 2 << 20;
    let daemon = Daemon::new();
    let folder = daemon.folder.path();
    let mut qmp = daemon.connect().await;
    let early = folder.join("early");
    let address = json!({ "type": "unix", "data": { "path": early } });
    qmp.ask("nbd-server-start", json!({ "addr": address })).await.unwrap();
    let before = guest(&mut qmp, &early).await;
    before.write(0, vec![Bytes::from(vec![1; WRITTEN])]).await.unwrap();
    before.disconnect().await;
    qmp.ask("nbd-server-stop", json!({})).await.unwrap();

    let (plan, draw) = (plan(), [1; 8]);
    let socket = name::socket_path(folder, draw).unwrap();
    let backup = libvirt_xml::backup(&plan, MachineId([1; 16]), &socket, folder, draw);
    let disks = look(&mut qmp).await.disks();
    let [first, then, exports] = beginning(&disks, &backup).unwrap();
    for orders in [cramped(first), then, exports] {
        carry_out(&mut qmp, played(orders)).await.unwrap();
    }
    let source = source::open(&socket, "vda", "").await.unwrap();
    let read = source.read(0, BytesMut::zeroed(4096)).await.unwrap();
    assert!(read.iter().all(|byte| *byte == 1));

    let after = guest(&mut qmp, &socket).await;
    after.write(0, vec![Bytes::from(vec![2; WRITTEN])]).await.unwrap();
    let read = after.read(WRITTEN as u64 - 4096, BytesMut::zeroed(4096)).await;
    assert!(read.unwrap().iter().all(|byte| *byte == 2));
    // Whoever reads on learns it, and gets nothing of another moment.
    for offset in [0, WRITTEN as u64 - 4096] {
        assert!(source.read(offset, BytesMut::zeroed(4096)).await.is_err(), "{offset}");
    }
    source::hang_up(&source).await;
    after.disconnect().await;
    take_apart(&mut qmp).await;
    let layer = look(&mut qmp).await;
    assert_eq!((layer.ours(), layer.disks()[0].root.as_str()), (Vec::new(), "disk"));
}
