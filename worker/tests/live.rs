//! Disks that a guest writes to, read at one moment through real exports. `qemu-storage-daemon` has QEMU's whole block layer with its dirty bitmaps, and a writable
//! export plays the guest.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use serde_json::{Value, json};
use tresor_storage::bounds::SEGMENT;
use tresor_storage::manifest::Manifest;
use tresor_storage::recipe::{NodeSource, Tree};
use tresor_worker::backup::{BackupDisk, BackupOutcome, Changes};
use tresor_worker::extent::{self, Extent};
use tresor_worker::live::source::{self, read_bitmap};
use tresor_worker::nbd::{NbdClient, NbdOptions};
use tresor_worker::source::DiskSource;
use tresor_worker::source::NbdSource;

use crate::disks::{eventually, noise, run, text};
use crate::pipeline::Bench;

const SIZE: u64 = 12 * SEGMENT;
/// The copy of a bitmap that a job exports.
const SINCE: &str = "since";

/// QMP, as the daemon speaks it.
struct Monitor(BufReader<UnixStream>);

impl Monitor {
    fn try_ask(&mut self, command: &str, arguments: &Value) -> Result<Value, String> {
        let order = json!({ "execute": command, "arguments": arguments });
        // In one piece: QEMU obeys before it has the end of the line. After `quit` nobody is there to take that.
        self.0.get_mut().write_all(format!("{order}\n").as_bytes()).unwrap();
        loop {
            let mut line = String::new();
            assert!(self.0.read_line(&mut line).unwrap() > 0, "the daemon has gone");
            let mut answer: Value = serde_json::from_str(&line).unwrap();
            if let Some(error) = answer.get("error") {
                return Err(error["desc"].to_string());
            }
            if answer.get("return").is_some() {
                return Ok(answer["return"].take());
            }
        }
    }

    fn ask(&mut self, command: &str, arguments: &Value) -> Value {
        let answer = self.try_ask(command, arguments);
        answer.unwrap_or_else(|error| panic!("{command}: {error}"))
    }
}

/// A machine with one disk that goes on writing.
struct Machine {
    folder: tempfile::TempDir,
    daemon: Child,
    monitor: Monitor,
    guest: NbdClient,
    /// What the guest has on its disk.
    bytes: Vec<u8>,
    jobs: u32,
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.daemon.kill();
        let _ = self.daemon.wait();
    }
}

impl Machine {
    async fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let image = folder.path().join("disk.qcow2");
        run(
            "qemu-img",
            &["create", "-q", "-f", "qcow2", text(&image), &SIZE.to_string()],
        );
        Self::start(folder, vec![0; SIZE as usize]).await
    }

    async fn start(folder: tempfile::TempDir, bytes: Vec<u8>) -> Self {
        let at = |name: &str| folder.path().join(name);
        let _ = std::fs::remove_file(at("nbd"));
        // A client that connects while the daemon starts may lose bytes of its orders.
        let (stream, theirs) = UnixStream::pair().unwrap();
        let node = |options: String| ["--blockdev".to_owned(), options];
        let file = format!(
            "driver=file,node-name=file,filename={},discard=unmap",
            at("disk.qcow2").display()
        );
        let daemon = Command::new("qemu-storage-daemon")
            .args(node(file))
            .args(node(String::from(
                "driver=qcow2,node-name=disk,file=file,discard=unmap",
            )))
            .args(node(String::from("driver=raw,node-name=top,file=disk,discard=unmap")))
            .args(["--chardev", "socket,fd=0,id=c", "--monitor", "chardev=c"])
            .stdin(OwnedFd::from(theirs))
            .spawn()
            .unwrap();
        let mut monitor = Monitor(BufReader::new(stream));
        monitor.ask("qmp_capabilities", &json!({}));
        let path = at("nbd");
        monitor.ask(
            "nbd-server-start",
            &json!({ "addr": { "type": "unix", "data": { "path": text(&path) } } }),
        );
        monitor.ask(
            "block-export-add",
            &json!({ "type": "nbd", "id": "guest", "node-name": "top", "name": "guest", "writable": true }),
        );
        let options = NbdOptions {
            export: String::from("guest"),
            ..NbdOptions::default()
        };
        let guest = NbdClient::connect(&path, &options).await.unwrap();
        Self {
            folder,
            daemon,
            monitor,
            guest,
            bytes,
            jobs: 0,
        }
    }

    fn socket(&self) -> PathBuf {
        self.folder.path().join("nbd")
    }

    async fn write(&mut self, offset: u64, data: Vec<u8>) {
        let at = offset as usize;
        self.bytes[at..at + data.len()].copy_from_slice(&data);
        self.guest.write(offset, vec![Bytes::from(data)]).await.unwrap();
    }

    /// Begins what libvirt calls a pull backup: a new bitmap, and an export of this moment, with the changes since an older bitmap.
    fn begin(&mut self, mark: &str, since: Option<&str>) {
        self.jobs += 1;
        let node = format!("scratch{}", self.jobs);
        let (scratch, image) = (self.folder.path().join(&node), self.folder.path().join("disk.qcow2"));
        let size = self.bytes.len().to_string();
        let create = ["create", "-q", "-f", "qcow2", "-b", text(&image), "-F", "qcow2", "-u"];
        run("qemu-img", &[&create[..], &[text(&scratch), &size]].concat());
        self.monitor.ask(
            "blockdev-add",
            &json!({ "driver": "qcow2", "node-name": node, "backing": "disk", "file": { "driver": "file", "filename": text(&scratch) } }),
        );
        let action = |kind: &str, data: Value| json!({ "type": kind, "data": data });
        let mut actions = vec![action(
            "block-dirty-bitmap-add",
            json!({ "node": "disk", "name": mark, "persistent": true }),
        )];
        if let Some(since) = since {
            let bitmaps = json!([{ "node": "disk", "name": since }]);
            actions.push(action(
                "block-dirty-bitmap-add",
                json!({ "node": node, "name": SINCE, "disabled": true }),
            ));
            actions.push(action(
                "block-dirty-bitmap-merge",
                json!({ "node": node, "target": SINCE, "bitmaps": bitmaps }),
            ));
        }
        actions.push(action(
            "blockdev-backup",
            json!({ "job-id": "job", "device": "disk", "target": node, "sync": "none" }),
        ));
        self.monitor.ask("transaction", &json!({ "actions": actions }));
        let mut export = json!({ "type": "nbd", "id": "vda", "node-name": node, "name": "vda" });
        if since.is_some() {
            export["bitmaps"] = json!([SINCE]);
        }
        self.monitor.ask("block-export-add", &export);
    }

    /// The disk of the job, and what its bitmap names.
    async fn source(&self, tells_changes: bool) -> (NbdSource, Vec<Extent>) {
        let recorded = match tells_changes {
            true => read_bitmap(&self.socket(), "vda", SINCE).await.unwrap(),
            false => Vec::new(),
        };
        (
            source::open(&self.socket(), "vda", "/vm/web.qcow2").await.unwrap(),
            recorded,
        )
    }

    /// Ends the job. An export that somebody is connected to cannot be removed so.
    fn end(&mut self) {
        let monitor = &mut self.monitor;
        eventually("nobody is connected to the export", || {
            monitor.try_ask("block-export-del", &json!({ "id": "vda" })).is_ok()
        });
        monitor.ask("block-job-cancel", &json!({ "device": "job" }));
        eventually("the job ends", || {
            monitor.ask("query-block-jobs", &json!({})) == json!([])
        });
        let node = format!("scratch{}", self.jobs);
        self.monitor.ask("blockdev-del", &json!({ "node-name": node }));
    }

    /// Powers it off, which writes the bitmaps; does something with the image, and powers it on.
    async fn off(mut self, meanwhile: impl FnOnce(&str)) -> Self {
        self.guest.disconnect().await;
        self.monitor.ask("quit", &json!({}));
        self.daemon.wait().unwrap();
        meanwhile(text(&self.folder.path().join("disk.qcow2")));
        let folder = std::mem::replace(&mut self.folder, tempfile::tempdir().unwrap());
        let bytes = std::mem::take(&mut self.bytes);
        Self::start(folder, bytes).await
    }

    /// Gives its disk another size while it is off. What the guest has then is read, whatever QEMU made of the last cluster.
    async fn resized(self, size: u64) -> Self {
        let shrink: &[&str] = if size < self.bytes.len() as u64 {
            &["--shrink"]
        } else {
            &[]
        };
        let mut machine = self
            .off(|image| {
                let resize = ["resize", "-q", "-f", "qcow2"];
                run("qemu-img", &[&resize[..], shrink, &[image, &size.to_string()]].concat());
            })
            .await;
        let now = machine.guest.read(0, BytesMut::zeroed(size as usize)).await.unwrap();
        machine.bytes = now.to_vec();
        machine
    }
}

/// Backs up what the export shows, by its changes where there is a parent.
async fn back_up(
    bench: &Bench,
    (source, recorded): (NbdSource, Vec<Extent>),
    parent: Option<&Manifest>,
) -> (BackupOutcome, Changes) {
    let changes = match parent {
        Some(parent) => {
            let nodes: Arc<dyn NodeSource> = Arc::clone(&bench.engine.reader) as _;
            let tree = Tree::new(parent.disks[0].root, bench.engine.vault.ids.clone(), nodes);
            let changed = Box::pin(source::changes(&recorded, &source, &tree)).await;
            Changes::Only(changed.unwrap().unwrap().extents)
        }
        None => Changes::Unknown,
    };
    let source = Arc::new(source);
    let disk = BackupDisk {
        follows: None,
        sector_size: None,
        name: String::from("vda"),
        source: Arc::clone(&source) as Arc<dyn DiskSource>,
        changes: changes.clone(),
    };
    let outcome = Box::pin(bench.try_back_up(vec![disk], parent)).await.unwrap();
    source::hang_up(&source).await;
    (outcome, changes)
}

async fn assert_has(bench: &Bench, point: &Manifest, bytes: &[u8], name: &str) {
    let target = bench.path(name);
    bench.restore(point, 0, &target, false).await;
    assert!(
        std::fs::read(&target).unwrap() == bytes,
        "{name} is not the disk of that moment"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_point_has_the_disk_of_one_moment_and_the_next_one_reads_only_what_changed() {
    let bench = Bench::new();
    let mut machine = Machine::new().await;
    machine.write(0, noise(1, 5 * SEGMENT as usize)).await;
    machine.write(8 * SEGMENT, noise(2, SEGMENT as usize)).await;

    machine.begin("first", None);
    let source = machine.source(false).await;
    let moment = machine.bytes.clone();
    // The guest goes on before anything is read.
    machine.write(SEGMENT + 4096, noise(3, 70_000)).await;
    let (first, _) = back_up(&bench, source, None).await;
    machine.end();
    assert_has(&bench, &first.manifest, &moment, "first").await;

    machine.write(3 * SEGMENT + 100, noise(4, 10)).await;
    machine.begin("second", Some("first"));
    let source = machine.source(true).await;
    let moment = machine.bytes.clone();
    machine.write(2 * SEGMENT, noise(5, 4096)).await;
    let (second, changes) = back_up(&bench, source, Some(&first.manifest)).await;
    machine.end();
    assert_has(&bench, &second.manifest, &moment, "second").await;
    let Changes::Only(changes) = changes else {
        panic!("{changes:?}");
    };
    // Two places were written, and the last segment with clean data is always looked at.
    let wide = extent::align(&changes, SEGMENT, SIZE);
    assert_eq!(
        wide,
        [SEGMENT, 3 * SEGMENT, 8 * SEGMENT].map(|at| Extent::new(at, SEGMENT))
    );
    assert!(second.counts.bytes_read <= extent::length(&wide), "{:?}", second.counts);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_bitmap_hides_after_shrinking_and_growing_is_backed_up_all_the_same() {
    let bench = Bench::new();
    let mut machine = Machine::new().await;
    machine.write(0, noise(1, SIZE as usize)).await;
    machine.begin("first", None);
    let source = machine.source(false).await;
    let (first, _) = back_up(&bench, source, None).await;
    machine.end();

    // Not at a cluster's end, so that one of them is lost in part.
    let smallest = 6 * SEGMENT + 5 * 65_536 + 512;
    let mut machine = machine.resized(smallest).await.resized(SIZE).await;
    assert!(
        machine.bytes[7 * SEGMENT as usize..].iter().all(|byte| *byte == 0),
        "it is lost"
    );
    machine.write(9 * SEGMENT, noise(2, 4096)).await;

    machine.begin("second", Some("first"));
    let source = machine.source(true).await;
    let (second, changes) = back_up(&bench, source, Some(&first.manifest)).await;
    machine.end();
    assert_has(&bench, &second.manifest, &machine.bytes, "second").await;
    assert_eq!(changes, Changes::Only(vec![Extent::between(6 * SEGMENT, SIZE)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_of_another_size_is_read_from_the_smaller_end_on() {
    let bench = Bench::new();
    let mut machine = Machine::new().await;
    machine.write(0, noise(1, SIZE as usize)).await;
    machine.begin("first", None);
    let source = machine.source(false).await;
    let (mut parent, _) = back_up(&bench, source, None).await;
    machine.end();

    let sizes = [SIZE + 3 * SEGMENT + 512, 7 * SEGMENT + 4096];
    for ((mark, since), size) in [("second", "first"), ("third", "second")].into_iter().zip(sizes) {
        machine = machine.resized(size).await;
        machine.write(100, noise(size, 10)).await;
        machine.begin(mark, Some(since));
        let source = machine.source(true).await;
        let (made, _) = back_up(&bench, source, Some(&parent.manifest)).await;
        machine.end();
        assert_has(&bench, &made.manifest, &machine.bytes, mark).await;
        // The write, the last data, and the segment in which the smaller disk ends.
        assert!(made.counts.bytes_read <= 3 * SEGMENT, "{mark}: {:?}", made.counts);
        parent = made;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_whose_export_has_no_bitmap_is_not_taken_for_unchanged() {
    let mut machine = Machine::new().await;
    machine.begin("first", None);
    assert!(read_bitmap(&machine.socket(), "vda", SINCE).await.is_err());
    machine.end();
}
