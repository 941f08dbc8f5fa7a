//! How long do clients of a served recovery point wait?
//!
//! `cargo bench -p tresor-benches --bench serve` takes about five minutes, and needs `nbdcopy` (Debian: `libnbd-bin`). `TRESOR_BENCH_DIR` names the folder for a disk of
//! 3 GiB, of which a quarter has data. `nbdcopy` reads it, and writes it to a new file as a restore does. Both wait until that is on the disk. `TRESOR_BENCH_DISK` names a real disk for that,
//! such as one of `make disks SET=full`: the made one hardly compresses, and reading it costs little beside the copy. The reads of a boot are those of Debian 12 in QEMU,
//! in a tenth of the time that they took there (`boot.reads`: milliseconds, offset, length). Answers are rows of a table.

#![expect(clippy::print_stdout, reason = "the answers are this program's output")]

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::stream::BoxStream;
use tokio_util::sync::CancellationToken;
use tresor_benches::measure::median;
use tresor_benches::vault::{back_up, engine};
use tresor_storage::backend::{Backend, BackendError, ListedObject, Memory};
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::{Vault, VaultReader};
use tresor_worker::backup::Effort;
use tresor_worker::nbd::{NbdClient, NbdOptions};
use tresor_worker::progress::Progress;
use tresor_worker::restore::{self, RestoreRequest};
use tresor_worker::served::InProcessExport;
use tresor_worker::sink::{self, SinkSpec};

const SIZE: u64 = 3 << 30;
const PART: u64 = 64 << 10;
const MIB: u64 = 1 << 20;
/// How long a request to a store far away takes.
const FAR: Duration = Duration::from_millis(50);
/// A boot is noted for so long.
const NOTED: Duration = Duration::from_secs(181);
/// Copies and restores, in turns.
const ROUNDS: usize = 5;
const BOOT: &str = include_str!("boot.reads");

/// A store whose answers take time.
struct Distant(Arc<dyn Backend>);

#[async_trait]
impl Backend for Distant {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.0.create(name, buffers).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        tokio::time::sleep(FAR).await;
        self.0.read(name, max).await
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        tokio::time::sleep(FAR).await;
        self.0.read_range(name, range).await
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        tokio::time::sleep(FAR).await;
        self.0.length(name).await
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        self.0.list(prefix)
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        self.0.delete(name).await
    }
}

/// When the machine reads, and what.
fn boot() -> Vec<(Duration, u64, usize)> {
    let number = |text: &str| text.parse::<u64>().expect("the file has numbers");
    let read = |line: &str| {
        let mut words = line.split(' ').map(number);
        let mut next = || words.next().expect("each line has three numbers");
        (Duration::from_millis(next() / 10), next(), next() as usize)
    };
    BOOT.lines().map(read).collect()
}

/// Writes data to all that the boot reads, and to a quarter of the disk.
fn fill(path: &Path) {
    let file = File::create(path).expect("the folder can be written");
    file.set_len(SIZE).expect("a file can have holes");
    let quarter = (0..SIZE / (4 * MIB)).map(|part| part * 4 * MIB..part * 4 * MIB + MIB);
    let read = boot().into_iter().map(|(_, offset, length)| {
        let end = (offset + length as u64).next_multiple_of(PART).min(SIZE);
        offset / PART * PART..end
    });
    for range in quarter.chain(read) {
        let mut data = vec![0; (range.end - range.start) as usize];
        // Half of it compresses.
        let half = data.len() / 2;
        blake3::Hasher::new()
            .update(&range.start.to_le_bytes())
            .finalize_xof()
            .fill(&mut data[..half]);
        file.write_all_at(&data, range.start).expect("there is space");
    }
}

/// A point that is served, with a client.
struct Served {
    client: NbdClient,
    socket: PathBuf,
    stop: CancellationToken,
    serving: tokio::task::JoinHandle<()>,
}

impl Served {
    async fn new(vault: &Arc<Vault>, point: &Manifest, folder: &Path) -> Self {
        let socket = folder.join("nbd");
        let here = InProcessExport::open(vault, point, &[], Some(&socket), &folder.join("traces")).await;
        let (here, stop) = (here.expect("the point is there"), CancellationToken::new());
        let until = stop.clone();
        let serving = tokio::spawn(async move { here.serve(None, until).await.expect("it serves") });
        let options = NbdOptions {
            export: String::from("vda"),
            ..NbdOptions::default()
        };
        let client = NbdClient::connect(&socket, &options).await;
        Self {
            client: client.expect("the socket is there"),
            socket,
            stop,
            serving,
        }
    }

    async fn read(&self, offset: u64, length: usize) -> Duration {
        let begun = Instant::now();
        let read = self.client.read(offset, BytesMut::zeroed(length)).await;
        read.expect("the disk can be read");
        begun.elapsed()
    }

    /// How long the machine waits for its reads, all together.
    async fn boot(&self) -> Duration {
        let (begun, mut waited) = (Instant::now(), Duration::ZERO);
        for (at, offset, length) in boot() {
            // It thinks as long as it did, however long it has waited.
            let thinks = (at + waited).saturating_sub(begun.elapsed());
            tokio::time::sleep(thinks).await;
            waited += self.read(offset, length).await;
        }
        waited
    }

    /// How long another program takes to read all of the disk, and to write it to a file if one is named.
    async fn copy(&self, to: Option<&Path>) -> Duration {
        let begun = Instant::now();
        let address = format!("nbd+unix:///vda?socket={}", self.socket.display());
        let to = to.unwrap_or(Path::new("null:"));
        let copying = tokio::process::Command::new("nbdcopy")
            .args(["--flush", &address])
            .arg(to)
            .status();
        assert!(copying.await.expect("nbdcopy is installed").success());
        begun.elapsed()
    }

    async fn end(self) {
        self.stop.cancel();
        self.serving.await.expect("it ends");
    }
}

fn row(what: &str, took: Duration) {
    println!("| {what} | {:.3} s |", took.as_secs_f64());
}

async fn restore(vault: &Arc<Vault>, point: &Manifest, to: PathBuf) -> Duration {
    let begun = Instant::now();
    let spec = SinkSpec::new(to, point.disks[0].root.size);
    let request = RestoreRequest {
        disk: String::from("vda"),
        root: point.disks[0].root,
        sink: sink::create(&spec).await.expect("the folder can be written"),
        in_place: false,
        allow_damage: false,
        merge_gap: 0,
        cores: Effort::default().cores,
        side_by_side: 1,
        progress: Arc::new(Progress::default()),
        cancel: CancellationToken::new(),
    };
    let reader = Arc::new(VaultReader::new(Arc::clone(vault), None));
    let restored = Box::pin(restore::run(&reader, request)).await;
    restored.expect("the disk is restored");
    begun.elapsed()
}

/// Compares reads and copies over NBD with restores.
async fn copies(vault: &Arc<Vault>, point: &Manifest, folder: &Path) {
    let (mut reads, mut copies, mut restores) = (Vec::new(), Vec::new(), Vec::new());
    let back = folder.join("back.raw");
    for _ in 0..ROUNDS {
        // Nothing is in the server's memory yet.
        let served = Served::new(vault, point, folder).await;
        reads.push(served.copy(None).await);
        served.end().await;
        let served = Served::new(vault, point, folder).await;
        copies.push(served.copy(Some(&back)).await);
        served.end().await;
        std::fs::remove_file(&back).expect("it was written");
        restores.push(restore(vault, point, back.clone()).await);
        std::fs::remove_file(&back).expect("it was written");
    }
    let (read, copied, restored) = (median(reads), median(copies), median(restores));
    row("all of the disk, read by nbdcopy", read);
    row("copied by nbdcopy to a new file", copied);
    row("restored to a new file", restored);
    for (what, took) in [("read", read), ("copied", copied)] {
        let ratio = restored.as_secs_f64() / took.as_secs_f64();
        println!("| speed when {what}, over that of the restore | {ratio:.2} |");
    }
}

#[tokio::main]
async fn main() {
    let place = std::env::var_os("TRESOR_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let folder = tempfile::TempDir::new_in(place).expect("the folder can be written");
    let disk = folder.path().join("disk.raw");
    fill(&disk);
    let store: Arc<dyn Backend> = Arc::new(Memory::new());
    let engine = engine(Arc::clone(&store));
    let point = back_up(&engine, &disk).await;
    std::fs::remove_file(&disk).expect("it was there");
    let vault = &engine.vault;
    println!("| a client of a served point | waits |\n|---|---|");

    let served = Served::new(vault, &point, folder.path()).await;
    row("first read, store on this host", served.read(MIB, 4096).await);
    served.end().await;

    let copied = match std::env::var_os("TRESOR_BENCH_DISK") {
        Some(disk) => back_up(&engine, Path::new(&disk)).await,
        None => point.clone(),
    };
    copies(vault, &copied, folder.path()).await;

    let far: Arc<dyn Backend> = Arc::new(Distant(store));
    let far = Arc::new(Vault::new(vault.id, vault.profile, far, vault.keyring.clone()));
    // Nobody has noted yet what a boot reads.
    let _ = std::fs::remove_dir_all(folder.path().join("traces"));
    let served = Served::new(&far, &point, folder.path()).await;
    let begun = Instant::now();
    row("a boot, store 50 ms away", served.boot().await);
    tokio::time::sleep(NOTED.saturating_sub(begun.elapsed())).await;
    served.read(0, 512).await;
    // What was noted is written meanwhile.
    tokio::time::sleep(Duration::from_secs(1)).await;
    served.end().await;
    let served = Served::new(&far, &point, folder.path()).await;
    row("the next boot", served.boot().await);
    served.end().await;
}
