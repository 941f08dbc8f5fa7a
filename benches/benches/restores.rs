//! How long do restores take that write little or nothing?
//!
//! `cargo bench -p tresor-benches --bench restores` takes some minutes. `TRESOR_BENCH_DIR` names the folder for a disk of 2 GiB without holes, and for one with 20,000
//! files. Its file system should be on a real disk, since the page cache is emptied before each measurement. Files are listed only where their image is installed.

#![expect(clippy::print_stdout, reason = "the answers are this program's output")]

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::TryStreamExt as _;
use rustix::fs::{Advice, fadvise};
use tokio_util::sync::CancellationToken;
use tresor_benches::measure::median;
use tresor_benches::vault::{back_up, engine};
use tresor_storage::backend::Memory;
use tresor_storage::manifest::Manifest;
use tresor_storage::throttle::ThrottleChain;
use tresor_storage::vault::VaultReader;
use tresor_worker::WorkerError;
use tresor_worker::backup::Effort;
use tresor_worker::guest_files::{GuestPath, OpenPoint, Tree, image};
use tresor_worker::progress::Progress;
use tresor_worker::restore::{DisksRequest, Existing, choose_disks, place_disks, run_disks};
use tresor_worker::unfinished::UnfinishedDisks;

const MIB: usize = 1 << 20;
const SIZE: usize = 2 << 30;
/// Measurements are taken in turns, so often, and the medians count: the speed of a disk drifts.
const ROUNDS: usize = 5;
/// Bytes of the disk that are changed before the last restore.
const SPOILED: usize = 120 * MIB;
const FILES: usize = 20_000;

/// Writes data without end, of which half compresses.
fn fill(file: &File, from: usize, to: usize, seed: u8) {
    let mut piece = vec![0; MIB];
    for at in (from..to).step_by(MIB) {
        let mut random = blake3::Hasher::new();
        random.update(&[seed]).update(&at.to_le_bytes());
        random.finalize_xof().fill(&mut piece[..MIB / 2]);
        file.write_all_at(&piece, at as u64).expect("there is space");
    }
}

/// Has the system forget what it has read of a file.
fn forget(path: &Path) {
    let file = File::open(path).expect("it is there");
    file.sync_all().expect("it is written");
    fadvise(&file, 0, None, Advice::DontNeed).expect("the system forgets it");
}

fn read(path: &Path) -> Duration {
    forget(path);
    let (file, begun) = (File::open(path).expect("it is there"), Instant::now());
    let mut piece = vec![0; MIB];
    for at in (0..SIZE).step_by(MIB) {
        file.read_exact_at(&mut piece, at as u64).expect("it can be read");
    }
    begun.elapsed()
}

async fn restore(reader: &Arc<VaultReader>, point: &Manifest, path: &Path, unfinished: &UnfinishedDisks) -> Duration {
    forget(path);
    let begun = Instant::now();
    let disks = choose_disks(point, &[]).expect("the point has disks");
    let request = DisksRequest {
        point,
        disks: &place_disks(disks, path, None),
        unfinished,
        existing: Existing::InPlace,
        allow_damage: false,
        merge_gap: 0,
        cores: Effort::default().cores,
        pace: ThrottleChain::default(),
        progress: Arc::new(Progress::default()),
        cancel: CancellationToken::new(),
    };
    let restored = run_disks(reader, &request, |_, done| done);
    let restored: Result<_, WorkerError> = Box::pin(restored).await;
    restored.expect("the disk is restored");
    begun.elapsed()
}

fn row(what: &str, took: Duration) {
    println!("| {what} | {:.2} s |", took.as_secs_f64());
}

/// Lists a folder of a machine, from its backup.
async fn list(folder: &Path) {
    let image = match image() {
        Ok(image) => image,
        Err(error) => return println!("| files of a machine | not measured: {error} |"),
    };
    let (tree, disk) = (folder.join("tree"), folder.join("files.raw"));
    for number in 0..FILES {
        let name = tree.join(format!("{}/{number}", number % 100));
        std::fs::create_dir_all(name.parent().expect("it has one")).expect("the folder can be written");
        std::fs::write(name, number.to_string()).expect("the folder can be written");
    }
    let mut mke2fs = Command::new("mke2fs");
    mke2fs.env("PATH", "/usr/sbin:/sbin:/usr/bin:/bin");
    mke2fs.args(["-q", "-t", "ext4", "-N", "40000", "-d"]);
    let made = mke2fs.arg(&tree).arg(&disk).arg("400M").status();
    assert!(made.is_ok_and(|made| made.success()), "mke2fs makes a disk");
    let engine = engine(Arc::new(Memory::new()));
    let point = back_up(&engine, &disk).await;

    let begun = Instant::now();
    let opened = OpenPoint::open(&engine.reader, &point, &image, &Vec::new()).await;
    let opened = opened.expect("the image reads it");
    let disk = Tree::Volume(point.disks[0].name.clone());
    let root = GuestPath::parse(b"/").expect("it is a path");
    let listed = opened.list(&disk, &root).await.expect("it is there");
    let listed: Vec<_> = listed.try_collect().await.expect("it can be read");
    assert!(!listed.is_empty());
    row("the first list of files", begun.elapsed());
    let begun = Instant::now();
    let found = opened.find(b"19999").await.expect("it can be searched");
    let found: Vec<_> = found.try_collect().await.expect("it can be read");
    assert_eq!(found.len(), 1);
    row("one of 20,000 files is found", begun.elapsed());
}

#[tokio::main]
async fn main() {
    let place = std::env::var_os("TRESOR_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let folder = tempfile::TempDir::new_in(place).expect("the folder can be written");
    let path = folder.path().join("disk.raw");
    let disk = File::create(&path).expect("the folder can be written");
    fill(&disk, 0, SIZE, 1);
    let engine = engine(Arc::new(Memory::new()));
    let point = back_up(&engine, &path).await;
    let unfinished = UnfinishedDisks::of(folder.path());

    println!("| | takes |\n|---|---|");
    let (mut reading, mut nothing) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        reading.push(read(&path));
        nothing.push(restore(&engine.reader, &point, &path, &unfinished).await);
    }
    let (reading, nothing) = (median(reading), median(nothing));
    row("reading a disk", reading);
    row("restoring it in place when nothing has changed", nothing);
    let ratio = nothing.as_secs_f64() / reading.as_secs_f64();
    println!("| the second by the first | {ratio:.2} |");
    fill(&disk, SIZE / 2, SIZE / 2 + SPOILED, 2);
    let some = restore(&engine.reader, &point, &path, &unfinished).await;
    row("the same when 120 MiB have changed", some);
    list(folder.path()).await;
}
