//! Slots of the index: how fast an owner answers other workers, and how long the slots of one that died are not whole.
//!
//! Of a vault with `TRESOR_BENCH_INDEX` entries (10 million by default; 100 million need 8 GB of disk in `TRESOR_BENCH_DIR` and 4 GB of memory) four
//! workers answer for a quarter each.
//!
//! - *Remote lookups*: one of them is asked over mutual TLS on the loopback interface, half of the ids known, first as fast as it answers, then half as often:
//!   the times of single batches then. They have 512 ids, 150 and 37: the most, the chunks of a segment, and a quarter of those. Asker and owner share all
//!   cores, and then have half of them each.
//! - *A dead owner*: its slots are granted to the three others, which make them from its checkpoints, from the segments of the packs that those lack
//!   (one in sixteen), and from one list of packs that one of them makes. All three do so at once on this machine, from a store in memory; the time
//!   until the last one is whole has no detection in it. Then one of them alone, as on a machine of its own.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::runtime::{Builder, Handle, Runtime};
use tresor_coordinator::security::Authority;
use tresor_proto::tls::{PeerName, Role, SharedIdentity};
use tresor_storage::backend::{Backend, Memory};
use tresor_storage::bounds::{INDEX_BATCH, INDEX_SEGMENT_PACKS_MAX};
use tresor_storage::chunk::Profile;
use tresor_storage::ids::{ChunkId, ClusterId, Location, PackId, PartId, Writer};
use tresor_storage::index::checkpoint;
use tresor_storage::index::rebuild::PackList;
use tresor_storage::index::rebuild::slots::rebuild_slots;
use tresor_storage::index::rocks::FILE_ENTRIES;
use tresor_storage::index::segment::IndexSegmentBuilder;
use tresor_storage::index::slot::{SLOTS, SlotSet, groups_in, slot_of};
use tresor_storage::index::{RebuiltEntry, RocksIndex, Stamp};
use tresor_storage::keys::Keyring;
use tresor_storage::pack::{FinishedPack, PackBuilder, PiecesBuilder};
use tresor_storage::seal::{FrameKind, ObjectKind, compress, seal_object};
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::ids::{SessionId, VaultId};
use tresor_worker::slots::measured::{BenchClient, BenchOwner};

/// As in the program.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CLUSTER: ClusterId = ClusterId(1);
const STAMP: Stamp = Stamp {
    vault: VaultId([1; 16]),
    cluster: CLUSTER,
    claim: 1,
};
/// Chunks of a pack of 32 MiB, about.
const PACK_CHUNKS: u64 = 2000;
/// Chunks of a segment of 4 MiB, about.
const SEGMENT_CHUNKS: usize = 150;
/// One pack in so many is in no checkpoint: half of what collects between two of them.
const LACKING: u64 = 16;
/// Owners of slots, one of which dies.
const OWNERS: u16 = 4;
/// Batches on their way to one owner.
const AHEAD: usize = 4;

fn id(n: u64) -> ChunkId {
    ChunkId(*blake3::hash(&n.to_le_bytes()).as_bytes())
}

fn pack_of(n: u64) -> PackId {
    let pack = n / PACK_CHUNKS;
    PackId {
        writer: Writer {
            cluster: CLUSTER,
            session: SessionId(pack / 256),
            part: PartId(pack / 256),
        },
        seq: (pack % 256) as u32,
    }
}

fn found(n: u64) -> RebuiltEntry {
    RebuiltEntry {
        id: id(n),
        location: Location {
            pack: pack_of(n),
            frame_offset: 96 + (n % PACK_CHUNKS / 16) as u32 * 230_000,
            frame_length: 225_000,
            place: (n % 16 * 7) as u32,
        },
        is_lost: false,
    }
}

/// Slots of one owner: neighbours, as the leader grants them.
fn slots_of(owner: u16) -> SlotSet {
    let share = SLOTS / OWNERS;
    (owner * share..(owner + 1) * share).collect()
}

/// What each survivor gets of the slots of one that died: neighbours, too.
fn shares_of(slots: &SlotSet) -> Vec<SlotSet> {
    let slots: Vec<u16> = slots.iter().collect();
    let share = slots.len().div_ceil(usize::from(OWNERS - 1));
    slots
        .chunks(share)
        .map(|share| share.iter().copied().collect())
        .collect()
}

/// Fills slots of a new database with the first `entries` entries that are theirs, in the order of ids.
async fn fill(index: &RocksIndex, slots: &SlotSet, entries: u64) {
    index.begin_slots(slots, 1).await.expect("the disk has space");
    let filling = index.filling(slots);
    let mut numbers: Vec<(u16, u64)> = (0..entries)
        .map(|n| (slot_of(&id(n)), n))
        .filter(|(slot, _)| slots.contains(*slot))
        .collect();
    numbers.sort_unstable();
    let mut rest = numbers.as_slice();
    while !rest.is_empty() {
        let last = rest[rest.len().min(FILE_ENTRIES) - 1].0;
        // Whole slots, so that their ids ascend from one batch to the next.
        let end = match rest.partition_point(|(slot, _)| *slot < last) {
            before if before > 0 && rest.len() > FILE_ENTRIES => before,
            _ => rest.partition_point(|(slot, _)| *slot <= last),
        };
        let (batch, after) = rest.split_at(end);
        rest = after;
        let mut batch: Vec<RebuiltEntry> = batch.iter().map(|(_, n)| found(*n)).collect();
        batch.sort_unstable_by_key(|found| found.id);
        filling.add_sorted(batch).await.expect("the disk has space");
    }
    let packs = (0..entries).step_by(PACK_CHUNKS as usize).map(pack_of).collect();
    filling.add_packs(packs).await.expect("the disk has space");
    filling.complete().await.expect("the disk has space");
}

/// A pack whose chunks are zeros under the names of `first..`: its footer is what counts.
fn real_pack(vault: &Vault, first: u64) -> FinishedPack {
    let mut builder = PackBuilder::new(&vault.keyring, vault.id, pack_of(first)).expect("keys are there");
    let numbers: Vec<u64> = (first..first + PACK_CHUNKS).collect();
    for frame in numbers.chunks(16) {
        let mut table = PiecesBuilder::new(FrameKind::Data);
        for _ in frame {
            table.add(4096);
        }
        let mut plain = table.table();
        plain.resize(plain.len() + frame.len() * 4096, 0);
        let ids: Vec<ChunkId> = frame.iter().map(|n| id(*n)).collect();
        builder
            .place(FrameKind::Data, &table, &ids, &compress(&plain, 1))
            .expect("it has room");
    }
    builder.finish().expect("keys are there")
}

/// Puts what the store has: names of packs, and segments of those that checkpoints lack.
async fn put_packs(vault: &Vault, entries: u64, covered: u64) {
    let put = |name: String, bytes: Bytes| async move {
        vault.backend.create(&name, &[bytes]).await.expect("memory has space");
    };
    for first in (0..covered).step_by(PACK_CHUNKS as usize) {
        put(names::pack(pack_of(first)), Bytes::from_static(b"!")).await;
    }
    let lacking: Vec<u64> = (covered..entries).step_by(PACK_CHUNKS as usize).collect();
    let of_writer = |first: &u64| pack_of(*first).writer;
    for of_one in lacking.chunk_by(|a, b| of_writer(a) == of_writer(b)) {
        for (number, packs) in of_one.chunks(INDEX_SEGMENT_PACKS_MAX * 7 / 8).enumerate() {
            let mut segment = IndexSegmentBuilder::default();
            for first in packs {
                let pack = real_pack(vault, *first);
                let object = Bytes::copy_from_slice(&pack.object);
                segment
                    .add(pack_of(*first), object.len() as u64, pack.footer_plain.clone())
                    .expect("it has room");
                put(pack.name, object).await;
            }
            let (writer, seq) = (of_writer(&packs[0]), number as u32);
            let name = names::index_segment(PackId { writer, seq });
            let plain = segment.finish();
            let sealed = seal_object(
                &vault.keyring,
                ObjectKind::Segment,
                vault.id,
                writer,
                seq,
                &name,
                &plain,
            );
            put(name, sealed.expect("keys are there")).await;
        }
    }
}

async fn write_checkpoints(vault: &Arc<Vault>, dead: &RocksIndex, slots: &SlotSet) -> u64 {
    let writer = Writer {
        cluster: CLUSTER,
        session: SessionId(1),
        part: PartId(1),
    };
    let mut bytes = 0;
    for (number, group) in groups_in(slots.groups()).enumerate() {
        let ours = SlotSet::of_group(group, slots.group(group));
        let written = checkpoint::write(vault, dead, group, &ours, writer, number as u32)
            .await
            .expect("memory has space");
        bytes += written.map_or(0, |written| written.bytes);
    }
    bytes
}

/// One survivor makes its share; answers how long it took, and what was read.
async fn survive(vault: Arc<Vault>, path: std::path::PathBuf, share: SlotSet, list: Vec<u8>) -> (Duration, u64, u64) {
    let index = RocksIndex::create(&path, STAMP).await.expect("the disk has space");
    let start = Instant::now();
    let list = PackList::decode(&list).expect("it was just encoded");
    index.begin_slots(&share, 2).await.expect("the disk has space");
    let filling = index.filling(&share);
    let report = rebuild_slots(&vault, &filling, &list, &|_| false, &|_| false, &mut |_| {})
        .await
        .expect("the store is whole");
    filling.complete().await.expect("the disk has space");
    assert!(report.read.findings.is_empty(), "{:?}", report.read.findings);
    assert_eq!(report.slots_bare, 0);
    (
        start.elapsed(),
        report.checkpoint_entries + report.read.entries,
        report.read.segments_read,
    )
}

fn identities() -> (SharedIdentity, SharedIdentity) {
    let now = jiff::Timestamp::now().as_second();
    let cluster = [9; 16];
    let authority = Authority::create(cluster, now).expect("there is randomness");
    let of = |id| {
        let name = PeerName {
            cluster,
            role: Role::Worker,
            id,
        };
        SharedIdentity::new(authority.identity(name, now).expect("the name is good"))
    };
    (of(1), of(2))
}

fn percentile(sorted: &[Duration], share: f64) -> f64 {
    if sorted.is_empty() {
        return f64::NAN;
    }
    let at = ((sorted.len() - 1) as f64 * share).round() as usize;
    sorted[at].as_secs_f64() * 1e3
}

/// Batches of so many ids of the owner's slots, every second one known.
fn questions(slots: &SlotSet, entries: u64, count: usize, size: usize) -> Vec<Vec<ChunkId>> {
    let mut random = 0x9e37_79b9_7f4a_7c15u64;
    let mut draw = |known: bool| loop {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        let id = id(random % entries + if known { 0 } else { entries });
        if slots.contains(slot_of(&id)) {
            return id;
        }
    };
    (0..count)
        .map(|_| (0..size).map(|at| draw(at % 2 == 0)).collect())
        .collect()
}

/// How many batches of a size are answered, and how fast when half as many are asked.
async fn at_loads(asking: &Arc<BenchClient>, slots: &SlotSet, entries: u64, size: usize) {
    const IDS: usize = 1 << 20;
    const BATCHES: usize = 8192;
    let batches = (IDS / size).min(BATCHES);
    let asked = Arc::new(questions(slots, entries, batches, size));
    let start = Instant::now();
    let askers: Vec<_> = (0..AHEAD)
        .map(|asker| {
            let (asking, asked) = (Arc::clone(asking), Arc::clone(&asked));
            tokio::spawn(async move {
                for ids in asked.iter().skip(asker).step_by(AHEAD) {
                    let known = asking.known(ids).await.expect("it answers");
                    assert_eq!(known, ids.len().div_ceil(2));
                }
            })
        })
        .collect();
    for asker in askers {
        asker.await.expect("no asker panics");
    }
    let full = batches as f64 / start.elapsed().as_secs_f64();
    eprintln!(
        "remote lookups of {size} ids: {:.0} batches a second, {:.0} ids a second, {AHEAD} at once",
        full,
        full * size as f64
    );
    // What the machine, the network and TLS take is seen by questions of one id at the same beat.
    let single = asked.iter().map(|ids| ids[..1].to_vec()).collect();
    for (what, asked) in [("", asked), (", of 1 id instead", Arc::new(single))] {
        let before = read_from_disk();
        let answers = paced(asking, &asked, Duration::from_secs_f64(2.0 / full)).await;
        let from_disk = (read_from_disk() - before) >> 10;
        let mut all: Vec<Duration> = answers.iter().map(|answer| answer.took).collect();
        let undisturbed = answers.iter().filter(|answer| !answer.is_disturbed);
        let mut undisturbed: Vec<Duration> = undisturbed.map(|answer| answer.took).collect();
        all.sort_unstable();
        undisturbed.sort_unstable();
        eprintln!(
            "  half as many{what}: {:.2} ms median, {:.2} ms p99, {:.2} ms worst; {:.2} ms p99 of the {:.0} % that were asked while the host took no core away; {from_disk} KiB from the disk",
            percentile(&all, 0.5),
            percentile(&all, 0.99),
            percentile(&all, 1.0),
            percentile(&undisturbed, 0.99),
            undisturbed.len() as f64 / all.len() as f64 * 100.0
        );
    }
}

struct Answered {
    /// From when it was due to be asked.
    took: Duration,
    /// Whether the host gave a core to others at about that time.
    is_disturbed: bool,
}

/// How long the host of a virtual machine gave its cores to others, in hundredths of a second; zero where the system does not say.
fn taken_away() -> u64 {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let all_cores = stat.lines().next().unwrap_or_default();
    let stolen = all_cores.split_whitespace().nth(8);
    stolen.and_then(|hundredths| hundredths.parse().ok()).unwrap_or(0)
}

/// Bytes that this process has read past the page cache.
fn read_from_disk() -> u64 {
    let io = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
    let bytes = io.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    bytes.and_then(|bytes| bytes.parse().ok()).unwrap_or(0)
}

/// Puts this thread before all others on its core, so that it is not late when they are busy; without the right to do so it may be late.
fn hurry() {
    let thread = std::fs::read_link("/proc/thread-self").expect("this is Linux");
    let number = thread.file_name().expect("it ends with the thread's number");
    let set = Command::new("chrt").args(["--fifo", "--pid", "1"]).arg(number).status();
    if !set.is_ok_and(|status| status.success()) {
        eprintln!("the beat may be late, and times with it: chrt needs root");
    }
}

/// Asks one batch at each beat, however many are on their way. Times are from the beat on, so that one that waits for another
/// counts its waiting. A thread of its own keeps the beat: the runtime's timers are of whole milliseconds.
async fn paced(asking: &Arc<BenchClient>, asked: &Arc<Vec<Vec<ChunkId>>>, pause: Duration) -> Vec<Answered> {
    /// After so long is looked whether the host took a core away.
    const LOOK: Duration = Duration::from_millis(50);
    let (runtime, asking, asked) = (Handle::current(), Arc::clone(asking), Arc::clone(asked));
    let beat = std::thread::spawn(move || {
        hurry();
        let start = Instant::now();
        let ask = |at: usize| {
            let due = start + pause * u32::try_from(at).expect("some thousands");
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let (asking, asked) = (Arc::clone(&asking), Arc::clone(&asked));
            runtime.spawn(async move {
                asking.known(&asked[at]).await.expect("it answers");
                due.elapsed()
            })
        };
        let places: Vec<usize> = (0..asked.len()).collect();
        let between_looks = (LOOK.as_secs_f64() / pause.as_secs_f64()).ceil() as usize;
        let look_after = |places: &[usize]| (places.iter().map(|at| ask(*at)).collect::<Vec<_>>(), taken_away());
        (
            taken_away(),
            places.chunks(between_looks).map(look_after).collect::<Vec<_>>(),
        )
    });
    let waiting = tokio::task::spawn_blocking(|| beat.join().expect("the beat does not panic")).await;
    let (mut before, parts) = waiting.expect("it does not panic");
    // The last of a part are answered during the next one.
    let ends: Vec<u64> = parts.iter().map(|(_, after)| *after).chain([taken_away()]).collect();
    let mut answers = Vec::new();
    for (number, (part, after)) in parts.into_iter().enumerate() {
        let is_disturbed = ends[number + 1] != before;
        for one in part {
            let took = one.await.expect("no asker panics");
            answers.push(Answered { took, is_disturbed });
        }
        before = after;
    }
    answers
}

/// The cores that this process may use.
fn usable_cores() -> Vec<usize> {
    let set = sched_getaffinity(None).expect("the system says so");
    (0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).collect()
}

fn set_of(cores: &[usize]) -> CpuSet {
    let mut set = CpuSet::new();
    cores.iter().for_each(|core| set.set(*core));
    set
}

/// Threads that run on these cores alone.
fn runtime_on(cores: &[usize]) -> Runtime {
    let set = set_of(cores);
    Builder::new_multi_thread()
        .worker_threads(cores.len())
        .enable_all()
        .on_thread_start(move || sched_setaffinity(None, &set).expect("these cores are there"))
        .build()
        .expect("threads can be started")
}

/// Asks an owner, which answers and is asked on these cores.
fn lookups(index: RocksIndex, folder: &Path, slots: &SlotSet, entries: u64, answers_on: &[usize], asks_on: &[usize]) {
    let (answers, asks) = identities();
    let (owner, asker) = (runtime_on(answers_on), runtime_on(asks_on));
    let start = BenchOwner::start(index, folder, slots, &answers);
    let answering = owner.block_on(start).expect("a port is free");
    // The thread that keeps the beat is started by this one, and belongs to the asker.
    sched_setaffinity(None, &set_of(asks_on)).expect("these cores are there");
    asker.block_on(async {
        let asking = Arc::new(answering.asked_by(&asks).expect("it has an address"));
        // What the asking takes, of a connection that is there.
        for ids in questions(slots, entries, 50, INDEX_BATCH) {
            asking.known(&ids).await.expect("it answers");
        }
        // What collects while a backup reads faster than the index answers; and what is asked at once otherwise: for the chunks of a segment, if there is one
        // owner, and if there are four.
        for size in [INDEX_BATCH, SEGMENT_CHUNKS, SEGMENT_CHUNKS / usize::from(OWNERS)] {
            at_loads(&asking, slots, entries, size).await;
        }
    });
    drop(asker);
    owner.block_on(answering.stop());
}

fn main() {
    let entries: u64 = std::env::var("TRESOR_BENCH_INDEX")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(10_000_000);
    let folder = std::env::var_os("TRESOR_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let folder = tempfile::TempDir::new_in(folder).expect("the folder can be written");
    let slots = slots_of(0);
    let covered = entries / LACKING * (LACKING - 1) / (PACK_CHUNKS * 256) * (PACK_CHUNKS * 256);
    let runtime = Runtime::new().expect("threads can be started");
    let dead = runtime.block_on(async {
        let backend: Arc<dyn Backend> = Arc::new(Memory::new());
        let vault = Arc::new(Vault::new(
            STAMP.vault,
            Profile::default(),
            backend,
            Keyring::generate(),
        ));
        let path = folder.path().join("dead");
        let dead = RocksIndex::create(&path, STAMP).await.expect("the disk has space");
        fill(&dead, &slots, covered).await;
        put_packs(&vault, entries, covered).await;
        let start = Instant::now();
        let bytes = write_checkpoints(&vault, &dead, &slots).await;
        eprintln!(
            "a quarter of {entries} entries; checkpoints of it: {} MiB in {:.1} s",
            bytes >> 20,
            start.elapsed().as_secs_f64()
        );

        let start = Instant::now();
        let list = PackList::list(&vault).await.expect("the store is whole").encode();
        eprintln!(
            "list of {} packs made in {:.0} ms, {} KiB to hand on",
            entries / PACK_CHUNKS,
            start.elapsed().as_secs_f64() * 1e3,
            list.len() >> 10
        );
        let shares = shares_of(&slots);
        let start = Instant::now();
        let survivors: Vec<_> = shares
            .iter()
            .enumerate()
            .map(|(number, share)| {
                let path = folder.path().join(format!("survivor-{number}"));
                tokio::spawn(survive(Arc::clone(&vault), path, share.clone(), list.clone()))
            })
            .collect();
        let mut made = 0;
        for survivor in survivors {
            let (took, entries, segments) = survivor.await.expect("no survivor panics");
            made += entries;
            eprintln!(
                "survivor: {entries} entries in {:.1} s, {segments} segments read",
                took.as_secs_f64()
            );
        }
        eprintln!(
            "three survivors on this machine: {made} entries whole after {:.1} s",
            start.elapsed().as_secs_f64()
        );
        let path = folder.path().join("alone");
        let (took, alone, _) = survive(Arc::clone(&vault), path, shares[0].clone(), list).await;
        eprintln!("one survivor alone: {alone} entries in {:.1} s", took.as_secs_f64());

        dead
    });
    drop(runtime);

    let cores = usable_cores();
    eprintln!("asker and owner share {} cores:", cores.len());
    lookups(dead.clone(), folder.path(), &slots, covered, &cores, &cores);
    if let (owners @ [_, ..], askers @ [_, ..]) = cores.split_at(cores.len() / 2) {
        eprintln!("each has {} of its own, as two machines have:", owners.len());
        lookups(dead, folder.path(), &slots, covered, owners, askers);
    }
}
