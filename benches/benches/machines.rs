//! What a backup of a running machine reads after a part of a large disk has changed.
//!
//! `cargo bench -p tresor-benches --bench machines` has `qemu-storage-daemon` play the machine, with a disk of 100 GiB. `TRESOR_BENCH_DIR` names the folder for its
//! image; `TRESOR_BENCH_DATA` (2) says how many GiB of it have data, because they are in memory, too. Answers are rows of a table.

#![expect(clippy::print_stdout, reason = "the answers are this program's output")]

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};
use tresor_benches::vault::engine;
use tresor_storage::backend::Memory;
use tresor_storage::bounds::SEGMENT;
use tresor_storage::manifest::Manifest;
use tresor_storage::recipe::{NodeSource, Tree};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_worker::backup::{self, BackupDisk, BackupOutcome, BackupRequest, Changes, Effort, Engine, Steering};
use tresor_worker::extent::{align, length};
use tresor_worker::live::source;
use tresor_worker::nbd::{NbdClient, NbdOptions};

const SIZE: u64 = 100 << 30;
/// The copy of a bitmap that a job exports.
const SINCE: &str = "since";
/// What changes between two backups at most, in pieces that lie apart.
const CHANGED: u64 = SIZE / 100;
const PIECE: u64 = 4 << 20;
const PAUSE: Duration = Duration::from_millis(5);

/// Where one of so many pieces lies.
fn place(piece: u64, pieces: u64) -> u64 {
    piece * (SIZE / pieces) / PIECE * PIECE
}

/// A machine with one disk.
struct Machine {
    folder: tempfile::TempDir,
    daemon: Child,
    monitor: BufReader<UnixStream>,
    guest: Arc<NbdClient>,
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.daemon.kill();
        let _ = self.daemon.wait();
    }
}

fn create(image: &Path, backing: Option<&Path>) {
    let mut command = Command::new("qemu-img");
    command.args(["create", "-q", "-f", "qcow2"]);
    if let Some(backing) = backing {
        command.args(["-F", "qcow2", "-u", "-b"]).arg(backing);
    }
    let made = command.arg(image).arg(SIZE.to_string()).status();
    assert!(made.expect("qemu-img is there").success());
}

impl Machine {
    async fn new() -> Self {
        let place = std::env::var_os("TRESOR_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
        let folder = tempfile::TempDir::new_in(place).expect("the folder can be written");
        let image = folder.path().join("vda");
        create(&image, None);
        // A client that connects while the daemon starts may lose bytes of its orders.
        let (stream, theirs) = UnixStream::pair().expect("the system has sockets");
        let daemon = Command::new("qemu-storage-daemon")
            .arg("--blockdev")
            .arg(format!("driver=file,node-name=file,filename={}", image.display()))
            .args(["--blockdev", "driver=qcow2,node-name=disk,file=file"])
            .args(["--blockdev", "driver=raw,node-name=top,file=disk"])
            .args(["--chardev", "socket,fd=0,id=c", "--monitor", "chardev=c"])
            .stdin(OwnedFd::from(theirs))
            .spawn()
            .expect("qemu-storage-daemon is there");
        let mut monitor = BufReader::new(stream);
        ask(&mut monitor, "qmp_capabilities", &json!({}));
        let socket = folder.path().join("nbd");
        let address = json!({ "type": "unix", "data": { "path": socket } });
        ask(&mut monitor, "nbd-server-start", &json!({ "addr": address }));
        let export = json!({ "type": "nbd", "id": "guest", "node-name": "top", "name": "guest", "writable": true });
        ask(&mut monitor, "block-export-add", &export);
        let options = NbdOptions {
            export: String::from("guest"),
            ..NbdOptions::default()
        };
        let guest = NbdClient::connect(&socket, &options)
            .await
            .expect("the guest has a disk");
        Self {
            folder,
            daemon,
            monitor,
            guest: Arc::new(guest),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn ask(&mut self, command: &str, arguments: &Value) -> Value {
        ask(&mut self.monitor, command, arguments)
    }

    /// Writes so many bytes that do not compress, in pieces all over the disk.
    async fn fill(&self, bytes: u64, seed: u64) {
        let pieces = bytes / PIECE;
        for piece in 0..pieces {
            let offset = place(piece, pieces);
            let mut data = vec![0; PIECE as usize];
            let mut hasher = blake3::Hasher::new();
            hasher.update(&seed.to_le_bytes()).update(&piece.to_le_bytes());
            hasher.finalize_xof().fill(&mut data);
            let written = self.guest.write(offset, vec![Bytes::from(data)]).await;
            written.expect("the guest writes");
        }
    }

    /// A backup job, as libvirt begins it.
    fn begin(&mut self, mark: &str, since: Option<&str>) {
        create(&self.path("scratch"), Some(&self.path("vda")));
        let file = json!({ "driver": "file", "filename": self.path("scratch") });
        let node = json!({ "driver": "qcow2", "node-name": "scratch", "backing": "disk", "file": file });
        self.ask("blockdev-add", &node);
        let action = |kind: &str, data: Value| json!({ "type": kind, "data": data });
        let mark = json!({ "node": "disk", "name": mark, "persistent": true });
        let mut actions = vec![action("block-dirty-bitmap-add", mark)];
        let mut export = json!({ "type": "nbd", "id": "vda", "node-name": "scratch", "name": "vda" });
        if let Some(since) = since {
            let copy = json!({ "node": "scratch", "name": SINCE, "disabled": true });
            let bitmaps = json!([{ "node": "disk", "name": since }]);
            let merge = json!({ "node": "scratch", "target": SINCE, "bitmaps": bitmaps });
            actions.push(action("block-dirty-bitmap-add", copy));
            actions.push(action("block-dirty-bitmap-merge", merge));
            export["bitmaps"] = json!([SINCE]);
        }
        let job = json!({ "job-id": "job", "device": "disk", "target": "scratch", "sync": "none" });
        actions.push(action("blockdev-backup", job));
        self.ask("transaction", &json!({ "actions": actions }));
        self.ask("block-export-add", &export);
    }

    fn end(&mut self) {
        self.ask("block-export-del", &json!({ "id": "vda", "mode": "hard" }));
        self.ask("block-job-cancel", &json!({ "device": "job" }));
        while self.ask("query-block-jobs", &json!({})) != json!([])
            || self
                .ask("query-block-exports", &json!({}))
                .as_array()
                .map_or(0, Vec::len)
                > 1
        {
            std::thread::sleep(PAUSE);
        }
        self.ask("blockdev-del", &json!({ "node-name": "scratch" }));
        std::fs::remove_file(self.path("scratch")).expect("the scratch file is there");
    }

    /// Backs the disk up, and says what that took.
    async fn back_up(&mut self, engine: &Engine, mark: &str, parent: Option<(&str, &Manifest)>) -> BackupOutcome {
        self.begin(mark, parent.map(|(since, _)| since));
        let begun = Instant::now();
        let source = source::open(&self.path("nbd"), "vda", "vda").await;
        let source = Arc::new(source.expect("the job has an export"));
        let changes = match parent {
            None => Changes::Unknown,
            Some((_, parent)) => {
                let nodes: Arc<dyn NodeSource> = Arc::clone(&engine.reader) as _;
                let tree = Tree::new(parent.disks[0].root, engine.vault.ids.clone(), nodes);
                let recorded = source::read_bitmap(&self.path("nbd"), "vda", SINCE).await;
                let recorded = recorded.expect("the job has a record of changes");
                let changed = source::changes(&recorded, source.as_ref(), &tree).await;
                Changes::Only(changed.ok().flatten().expect("disk and parent can be read").extents)
            }
        };
        let named = match &changes {
            Changes::Unknown => SIZE,
            Changes::Only(changes) => length(&align(changes, SEGMENT, SIZE)),
        };
        let request = BackupRequest {
            point: PointId::random(),
            files: Vec::new(),
            when_read: None,
            item: ItemId([1; 16]),
            item_name: String::from("web"),
            disks: vec![BackupDisk {
                follows: None,
                sector_size: None,
                name: String::from("vda"),
                source: Arc::clone(&source) as _,
                changes,
            }],
            parent: parent.map(|(_, parent)| parent.clone()),
            time: String::from("2026-01-01T00:00:00Z"),
            keep_until: None,
            consistency: Consistency::Crash,
            consistency_reason: String::new(),
            allow_live: false,
            effort: Effort::default(),
            lineage: Default::default(),
        };
        let made = Box::pin(backup::run(engine, request, Steering::default())).await;
        let made = made.expect("the backup is made");
        source::hang_up(&source).await;
        let (read, took) = (made.counts.bytes_read, begun.elapsed());
        self.end();
        assert!(read <= named, "{read} bytes were read, and only {named} were named");
        println!(
            "| {mark} | {} MiB read, {} MiB named | {:.1} s |",
            read >> 20,
            named >> 20,
            took.as_secs_f64()
        );
        made
    }
}

/// QMP, as the daemon speaks it.
fn ask(monitor: &mut BufReader<UnixStream>, command: &str, arguments: &Value) -> Value {
    let order = json!({ "execute": command, "arguments": arguments });
    writeln!(monitor.get_mut(), "{order}").expect("the daemon hears");
    loop {
        let mut line = String::new();
        assert!(
            monitor.read_line(&mut line).expect("the daemon answers") > 0,
            "the daemon has gone"
        );
        let mut answer: Value = serde_json::from_str(&line).expect("the daemon speaks JSON");
        assert!(answer.get("error").is_none(), "{command}: {answer}");
        if answer.get("return").is_some() {
            return answer["return"].take();
        }
    }
}

#[tokio::main]
async fn main() {
    let data: u64 =
        std::env::var("TRESOR_BENCH_DATA").map_or(2, |gib| gib.parse().expect("TRESOR_BENCH_DATA is a number"));
    let engine = engine(Arc::new(Memory::new()));
    let mut machine = Machine::new().await;
    println!("| backup | bytes | time |\n|---|---|---|");
    machine.fill(data << 30, 1).await;
    let mut parent = machine.back_up(&engine, "the first", None).await.manifest;
    let mut since = "the first";
    for (seed, (mark, bytes)) in (2..).zip([
        ("nothing changed", 0),
        ("0.1 % changed", CHANGED / 10),
        ("1 % changed", CHANGED),
    ]) {
        if bytes > 0 {
            machine.fill(bytes, seed).await;
        }
        let made = machine.back_up(&engine, mark, Some((since, &parent))).await;
        (parent, since) = (made.manifest, mark);
    }
}
