//! What a second store costs a backup, and how fast packs are copied from one store to another.
//!
//! `cargo bench -p tresor-benches --bench stores` takes some minutes. `TRESOR_BENCH_DIR` names the folder for a disk of 2 GiB and for two stores. Its file system should
//! be on a real disk. Backups go to stores that only remember how long packs are, so that these are never the limit.

#![expect(clippy::print_stdout, reason = "the answers are this program's output")]

use std::collections::HashMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use tresor_benches::measure::median;
use tresor_benches::vault::{back_up, engine, engine_in};
use tresor_storage::backend::{Backend, BackendError, ListedObject, Memory, StoreConfig, open};
use tresor_storage::bounds::PACK_MAX;
use tresor_storage::copy::{CopyOutcome, Sources};
use tresor_storage::ids::PackId;
use tresor_storage::pack::TRAILER;
use tresor_storage::vault::names;
use tresor_worker::backup::Engine;

const MIB: usize = 1 << 20;
const SIZE: usize = 2 << 30;
const ROUNDS: usize = 3;
/// Packs on their way at the same time, as in a copy job.
const PACKS: usize = 4;

/// A store that takes packs at once, and keeps only their ends. Writers read these back.
#[derive(Default)]
struct Quick {
    rest: Memory,
    /// Length and end.
    packs: Mutex<HashMap<String, (u64, Bytes)>>,
}

impl Quick {
    fn packs(&self) -> MutexGuard<'_, HashMap<String, (u64, Bytes)>> {
        self.packs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pack(&self, name: &str) -> Result<(u64, Bytes), BackendError> {
        let pack = self.packs().get(name).cloned();
        pack.ok_or_else(|| BackendError::NotFound(name.to_owned()))
    }
}

#[async_trait]
impl Backend for Quick {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        let ([object], true) = (buffers, name.starts_with(names::PACKS)) else {
            return self.rest.create(name, buffers).await;
        };
        let end = Bytes::copy_from_slice(&object[object.len().saturating_sub(TRAILER)..]);
        self.packs().insert(name.to_owned(), (object.len() as u64, end));
        Ok(())
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        self.rest.read(name, max).await
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        if !name.starts_with(names::PACKS) {
            return self.rest.read_range(name, range).await;
        }
        let (length, end) = self.pack(name)?;
        match range == (length - end.len() as u64..length) {
            true => Ok(end),
            false => Err(BackendError::Range(name.to_owned(), range.end)),
        }
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        match name.starts_with(names::PACKS) {
            true => Ok(self.pack(name)?.0),
            false => self.rest.length(name).await,
        }
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        self.rest.list(prefix)
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        self.rest.delete(name).await
    }
}

/// Writes a disk without holes, of which half compresses.
fn fill(path: &Path) {
    let disk = File::create(path).expect("the folder can be written");
    let mut piece = vec![0; MIB];
    for at in (0..SIZE).step_by(MIB) {
        let mut random = blake3::Hasher::new();
        random.update(&at.to_le_bytes());
        random.finalize_xof().fill(&mut piece[..MIB / 2]);
        disk.write_all_at(&piece, at as u64).expect("there is space");
    }
    disk.sync_all().expect("it is written");
}

/// The most memory that this process has had, MiB.
fn memory() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = peak.and_then(|peak| peak.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kib.unwrap_or(0) >> 10
}

fn row(what: &str, took: Duration) {
    println!("| {what} | {:.2} s |", took.as_secs_f64());
}

fn ratio(what: &str, took: Duration, by: Duration) {
    println!("| {what} | {:.2} |", took.as_secs_f64() / by.as_secs_f64());
}

fn quick() -> Arc<dyn Backend> {
    Arc::new(Quick::default())
}

/// How long the quickest of some backups takes, each into a vault of its own.
async fn backs_up(disk: &Path, vault: impl Fn() -> Engine) -> Duration {
    let mut best = Duration::MAX;
    for _ in 0..ROUNDS {
        let begun = Instant::now();
        back_up(&vault(), disk).await;
        best = best.min(begun.elapsed());
    }
    best
}

/// Does something with all packs, and says how long that took.
async fn each<R>(packs: &[PackId], act: impl Fn(PackId) -> R) -> Duration
where
    R: Future<Output = ()>,
{
    let begun = Instant::now();
    let mut acts = futures::stream::iter(packs.iter().copied().map(act)).buffer_unordered(PACKS);
    while acts.next().await.is_some() {}
    begun.elapsed()
}

fn store(folder: &Path, name: &str) -> Arc<dyn Backend> {
    let config = StoreConfig {
        create_root: true,
        ..StoreConfig::default()
    };
    let url = format!("file://{}", folder.join(name).display());
    open(&url, &config).expect("the folder can be written").backend
}

/// Compares a copy with what the stores alone can do. Both are on one disk, so the packs are read from memory: else reads and writes would share its speed.
async fn copies(folder: &Path, disk: &Path) {
    let from = store(folder, "from");
    let engine = engine(Arc::clone(&from));
    back_up(&engine, disk).await;
    let listed: Vec<ListedObject> = from.list(names::PACKS).try_collect().await.expect("it can be listed");
    let packs: Vec<PackId> = listed
        .iter()
        .filter_map(|listed| names::parse_pack(&listed.name))
        .collect();

    let reading = each(&packs, |pack| {
        let from = &from;
        async move {
            let read = from.read(&names::pack(pack), PACK_MAX).await;
            read.expect("it can be read");
        }
    })
    .await;
    row("reading all packs", reading);

    let one = from
        .read(&names::pack(packs[0]), PACK_MAX)
        .await
        .expect("it can be read");
    let stores = [from];
    let sources = Sources {
        vault: engine.vault.id,
        stores: &stores,
    };
    let (mut writes, mut copies) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        let alone = store(folder, &format!("alone-{round}"));
        let writing = each(&packs, |pack| {
            let (alone, one) = (&alone, std::slice::from_ref(&one));
            async move { alone.create(&names::pack(pack), one).await.expect("it can be written") }
        });
        writes.push(writing.await);
        let to = store(folder, &format!("to-{round}"));
        let copying = each(&packs, |pack| {
            let (sources, to) = (&sources, to.as_ref());
            async move {
                let copied = sources.pack(to, pack).await.expect("it can be copied");
                assert!(matches!(copied, CopyOutcome::Put(_)));
            }
        });
        copies.push(copying.await);
    }
    let (writing, copying) = (median(writes), median(copies));
    row("writing as many", writing);
    row("copying them", copying);
    ratio("the slower side by the copy", reading.max(writing), copying);
}

#[tokio::main]
async fn main() {
    let place = std::env::var_os("TRESOR_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let folder = tempfile::TempDir::new_in(place).expect("the folder can be written");
    let disk = folder.path().join("disk.raw");
    fill(&disk);

    println!("| | |\n|---|---|");
    let one = backs_up(&disk, || engine(quick())).await;
    row("a backup into one store", one);
    println!("| the most memory until then | {} MiB |", memory());
    let two = backs_up(&disk, || engine_in([quick(), quick()])).await;
    row("a backup into two stores", two);
    println!("| the most memory until then | {} MiB |", memory());
    ratio("the second by the first", two, one);
    copies(folder.path(), &disk).await;
}
