//! How many cores would a first backup use?
//!
//! `cargo bench -p tresor-benches --bench cores` takes a minute. `TRESOR_BENCH_DISK` names a raw disk to back up. Without it, one of 1 GiB is made in `TRESOR_BENCH_DIR`.
//!
//! Cores cut, name and compress, and other threads read, encrypt and write. Three steps cannot be shared: one puts chunks in order, one fills packs, and one hashes them.
//! They run side by side, so the longest one limits the backup. Here the thread that fills packs also runs all other tasks, which the product spreads over threads.
//! The last lines are an estimate from this counted work. They assume that steps overlap fully, and that disk and store are fast enough.

#![expect(clippy::print_stdout, reason = "the answers are this program's output")]

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::runtime::Builder;
use tresor_benches::vault::{back_up_with, engine};
use tresor_storage::backend::FileBackend;
use tresor_worker::backup::{Effort, Steering};
use tresor_worker::progress::{ProgressSnapshot, Stage};

/// As in the program.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const MIB: usize = 1 << 20;
const SIZE: usize = 1 << 30;
/// Machines that this one is compared with.
const MORE: [f64; 3] = [4.0, 16.0, 64.0];

/// Writes a disk without holes, that compresses to about half.
fn fill(path: &Path) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut disk = File::create(path).expect("the folder can be written");
    let (mut random, mut piece) = (vec![0; MIB / 2], Vec::with_capacity(MIB));
    for at in (0..SIZE).step_by(MIB) {
        let mut seed = blake3::Hasher::new();
        seed.update(&at.to_le_bytes());
        seed.finalize_xof().fill(&mut random);
        piece.clear();
        let digits = random.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        piece.extend(digits.map(|digit| DIGITS[usize::from(digit)]));
        disk.write_all(&piece).expect("there is space");
    }
}

/// Seconds that a thread or a whole process has worked so far.
fn worked(of: &str) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{of}/stat")).expect("the system counts");
    // The name in parentheses may hold anything. User and system time are the 12th and 13th field behind it.
    let (_, fields) = stat.rsplit_once(") ").expect("it has a name");
    let ticks = fields.split(' ').skip(11).take(2);
    let ticks = ticks.map(|ticks| ticks.parse::<u64>().expect("it is a number"));
    ticks.sum::<u64>() as f64 / rustix::param::clock_ticks_per_second() as f64
}

/// What a backup took, in seconds.
struct Took {
    time: f64,
    /// Of all threads.
    work: f64,
    /// Of the thread that puts segments in order and chunks into frames.
    ordering: f64,
    /// Of the thread that fills packs, and runs all other tasks.
    packing: f64,
    progress: ProgressSnapshot,
}

impl Took {
    /// How many segments or frames were in a stage on average.
    fn within(&self, stage: Stage) -> f64 {
        self.progress.stage_micros[stage as usize] as f64 / 1e6 / self.time
    }
}

/// Seconds that one thread takes to hash so many bytes of packs. It gets them in pieces that begin anywhere.
fn hashing(bytes: u64) -> f64 {
    let (piece, mut hash, begun) = (vec![1; MIB + 12_345], blake3::Hasher::new(), Instant::now());
    while hash.count() < bytes {
        hash.update(&piece);
    }
    std::hint::black_box(hash.finalize());
    begun.elapsed().as_secs_f64()
}

/// Lets this thread run on the first cores of `all`, and on no others. Threads that it starts inherit that.
fn keep_to(cores: usize, all: &CpuSet) {
    let mut some = CpuSet::new();
    for core in (0..CpuSet::MAX_CPU).filter(|core| all.is_set(*core)).take(cores) {
        some.set(core);
    }
    sched_setaffinity(None, &some).expect("the process may use these cores");
}

fn back_up(disk: &Path, cores: usize) -> Took {
    // A store in memory would copy each pack in a thread that is counted.
    let store = tempfile::TempDir::new_in(place()).expect("the folder can be written");
    let backend = FileBackend::open(store.path(), true).expect("the folder can be written");
    let engine = engine(Arc::new(backend));
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("the system gives threads");
    let effort = Effort {
        cores,
        compression_level: Some(Effort::QUICK),
    };
    let steering = Steering::default();
    let (begun, work, ordering) = (Instant::now(), worked("self"), worked("thread-self"));
    runtime.block_on(Box::pin(back_up_with(&engine, disk, effort, steering.clone())));
    let packing = runtime.block_on(runtime.spawn(async { worked("thread-self") }));
    Took {
        time: begun.elapsed().as_secs_f64(),
        work: worked("self") - work,
        ordering: worked("thread-self") - ordering,
        packing: packing.expect("the system counts"),
        progress: steering.progress.snapshot(),
    }
}

/// Where the disk and the stores are made.
fn place() -> PathBuf {
    std::env::var_os("TRESOR_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into)
}

fn main() {
    let folder = tempfile::TempDir::new_in(place()).expect("the folder can be written");
    let disk = std::env::var_os("TRESOR_BENCH_DISK").map_or_else(
        || {
            let path = folder.path().join("disk.raw");
            fill(&path);
            path
        },
        PathBuf::from,
    );
    // So the disk is in memory for all of them.
    back_up(&disk, 1);

    let here = std::thread::available_parallelism().map_or(1, usize::from);
    let all = sched_getaffinity(None).expect("the system tells the cores");
    let runs = [1, here].map(|cores| {
        keep_to(cores, &all);
        (cores, back_up(&disk, cores))
    });
    println!("| cores | takes | work of all threads | of these at work |\n|---|---|---|---|");
    for (cores, Took { time, work, .. }) in &runs {
        println!("| {cores} | {time:.2} s | {work:.2} s | {:.2} |", work / time);
    }
    println!(
        "\nSo many wait on average:\n\n| cores | segments for the disk | for a core | for the index | the packer for a frame | for its own work or the store |"
    );
    println!("|---|---|---|---|---|---|");
    for (cores, took) in &runs {
        let stages = [Stage::Read, Stage::Cut, Stage::Lookup, Stage::Compress, Stage::Pack];
        let waiting = stages.map(|stage| format!("{:.2}", took.within(stage)));
        println!("| {cores} | {} |", waiting.join(" | "));
    }
    let [_, (_, took)] = runs;
    let (work, ordering, packing) = (took.work, took.ordering, took.packing);
    let hashing = hashing(took.progress.bytes_stored);
    println!(
        "\nOrdering takes {ordering:.2} s of this work, packing at most {packing:.2} s, and hashing {hashing:.2} s. So a backup has work for:\n"
    );
    println!("| of so many cores | |\n|---|---|");
    for cores in MORE {
        let time = ordering.max(packing).max(hashing).max(work / cores);
        println!("| {cores} | {:.1} |", work / time);
    }
}
