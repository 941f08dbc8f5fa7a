//! Restores that are interrupted, and continue their partial files.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use tresor_storage::backend::Backend;
use tresor_storage::backend::faulty::{CallKind, Fault, Faulty, Rule};
use tresor_storage::manifest::Manifest;
use tresor_storage::throttle::ThrottleChain;
use tresor_storage::vault::{VaultReader, names};
use tresor_testkit::wait::until_async;
use tresor_worker::WorkerError;
use tresor_worker::backup::Changes;
use tresor_worker::restore::{self, DisksRequest, Existing, RestoreOutcome, Resumption};
use tresor_worker::sink::{DiskAccess, SinkError};
use tresor_worker::unfinished::UnfinishedDisks;

use crate::disks::noise;
use crate::pipeline::Bench;

const MIB: usize = 1 << 20;
/// Three packs. The disk ends with a hole.
const DATA: usize = 72 * MIB;

struct Interrupted {
    bench: Bench,
    disk: Vec<u8>,
    point: Manifest,
}

#[derive(Clone, Copy, Default)]
struct Attempt {
    /// What the store does with the reads of the second pack.
    fault: Option<Fault>,
    allow_damage: bool,
    is_cancelled: bool,
    is_repeated: bool,
}

const OUTAGE: Attempt = Attempt {
    fault: Some(Fault::Unavailable),
    allow_damage: false,
    is_cancelled: false,
    is_repeated: false,
};

impl Interrupted {
    async fn new() -> Self {
        let bench = Bench::new();
        let mut disk = noise(1, DATA);
        disk.resize(DATA + 5 * MIB + 512, 0);
        let source = bench.path("source.raw");
        std::fs::write(&source, &disk).unwrap();
        std::fs::create_dir_all(bench.path("home")).unwrap();
        std::fs::create_dir_all(bench.path("to")).unwrap();
        let made = bench.back_up(&[("vda", &source)], None, Changes::Unknown).await;
        Self {
            bench,
            disk,
            point: made.manifest,
        }
    }

    fn list(&self) -> UnfinishedDisks {
        UnfinishedDisks::of(&self.bench.path("home"))
    }

    fn files(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.bench.path("to")).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    async fn restore(&self, name: &str, attempt: Attempt) -> Result<RestoreOutcome, WorkerError> {
        let mut packs = Vec::from_iter(
            self.bench
                .store
                .objects()
                .keys()
                .filter_map(|name| names::parse_pack(name)),
        );
        packs.sort_unstable();
        let mut store = Faulty::new(Arc::clone(&self.bench.store), 1);
        if let Some(fault) = attempt.fault {
            store = store.rule(Rule::always(fault).on(CallKind::Read).below(&names::pack(packs[1])));
        }
        let vault = self.bench.engine.vault.in_store(Arc::new(store) as Arc<dyn Backend>);
        let reader = Arc::new(VaultReader::new(Arc::new(vault), None));
        let placed = restore::place_disks(
            self.point.disks.iter().collect(),
            &self.bench.path("to").join(name),
            None,
        );
        let request = DisksRequest {
            point: &self.point,
            disks: &placed,
            unfinished: &self.list(),
            existing: Existing::Refuse,
            allow_damage: attempt.allow_damage,
            merge_gap: restore::MERGE_GAP_LOCAL,
            cores: 2,
            pace: ThrottleChain::new(Arc::default(), []),
            progress: Arc::default(),
            cancel: Default::default(),
        };
        let resumption = Resumption {
            is_cancelled: &|| attempt.is_cancelled,
            is_repeated: attempt.is_repeated,
        };
        let how = (&[DiskAccess::default()][..], Some(resumption));
        let restored = Box::pin(restore::run_disks_with(
            &reader,
            &request,
            how,
            Vec::new(),
            |_, done| done,
        ))
        .await;
        restored.map(|mut outcomes| outcomes.remove(0))
    }

    /// Leaves a partial file that has the first and the last pack, as a kill would. Returns its path.
    async fn interrupt(&self, name: &str) -> PathBuf {
        let hanging = Attempt {
            fault: Some(Fault::Hang),
            ..Attempt::default()
        };
        let mut restore = Box::pin(self.restore(name, hanging));
        let has_a_pack = || self.files().iter().any(|file| space_of(file) >= 24 * MIB as u64);
        tokio::select! {
            ended = &mut restore => panic!("the restore has ended: {ended:?}"),
            () = until_async("a pack is written", has_a_pack) => {}
        }
        drop(restore);
        // Writes that were running still hold the file, and so does a QEMU that is being killed.
        let is_free = |file: &Path| {
            Command::new("qemu-img")
                .arg("info")
                .arg(file)
                .output()
                .unwrap()
                .status
                .success()
        };
        let is_left = || {
            self.list()
                .partial_files()
                .first()
                .is_some_and(|left| is_free(&left.path))
        };
        until_async("the partial file has no writer", is_left).await;
        let left = self.list().partial_files().remove(0);
        assert_eq!(left.target, self.bench.path("to").join(name));
        assert_eq!(self.files(), std::slice::from_ref(&left.path));
        left.path
    }

    fn assert_restored(&self, name: &str) {
        let target = self.bench.path("to").join(name);
        assert_eq!(self.files(), std::slice::from_ref(&target));
        assert_eq!(self.list().partial_files(), []);
        let format = name.rsplit('.').next().unwrap();
        let mut compare = Command::new("qemu-img");
        compare
            .args(["compare", "-f", "raw", "-F", format])
            .arg(self.bench.path("source.raw"))
            .arg(&target);
        assert!(compare.output().unwrap().status.success(), "{name} differs");
        if format != "raw" {
            assert!(
                Command::new("qemu-img")
                    .arg("check")
                    .arg(&target)
                    .output()
                    .unwrap()
                    .status
                    .success()
            );
        }
        std::fs::remove_file(target).unwrap();
    }
}

fn space_of(file: &Path) -> u64 {
    std::fs::metadata(file).map_or(0, |found| std::os::unix::fs::MetadataExt::blocks(&found) * 512)
}

fn overwrite(file: &Path, offset: usize, length: usize) {
    let file = std::fs::File::options().write(true).open(file).unwrap();
    file.write_all_at(&vec![0xee; length], offset as u64).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_continues_its_partial_file_and_compares_what_is_there() {
    let story = Interrupted::new().await;
    for name in ["web.raw", "web.qcow2", "web.vmdk"] {
        let partial = story.interrupt(name).await;
        // The disk has rotted meanwhile: within the data, and beyond them.
        overwrite(&partial, 3 * MIB + 100, 10);
        overwrite(&partial, DATA + MIB, 10);
        let outcome = story.restore(name, Attempt::default()).await.unwrap();
        assert!(outcome.bytes_equal >= 12 * MIB as u64, "{name}: {outcome:?}");
        assert!(outcome.bytes_fetched <= (DATA - 10 * MIB) as u64, "{name}: {outcome:?}");
        story.assert_restored(name);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partial_file_outlasts_an_outage_but_no_cancel() {
    let story = Interrupted::new().await;
    let partial = story.interrupt("web.raw").await;
    story.restore("web.raw", OUTAGE).await.unwrap_err();
    assert_eq!(story.files(), [partial]);
    let cancelled = Attempt {
        is_cancelled: true,
        ..OUTAGE
    };
    story.restore("web.raw", cancelled).await.unwrap_err();
    assert!(story.files().is_empty() && !story.list().has_partial_files());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_ranges_are_zeros_whatever_the_partial_file_had_there() {
    let story = Interrupted::new().await;
    overwrite(&story.interrupt("web.raw").await, 40 * MIB, 8 * MIB);
    let damaged = Attempt {
        fault: Some(Fault::NotFound),
        allow_damage: true,
        ..Attempt::default()
    };
    let outcome = story.restore("web.raw", damaged).await.unwrap();
    let mut expected = story.disk.clone();
    for damage in &outcome.damage {
        expected[damage.offset as usize..][..damage.length as usize].fill(0);
    }
    assert!(expected[40 * MIB..48 * MIB].iter().all(|byte| *byte == 0));
    assert!(std::fs::read(story.bench.path("to/web.raw")).unwrap() == expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_repeated_attempt_accepts_an_existing_file_and_only_an_equal_one() {
    let story = Interrupted::new().await;
    story.restore("web.raw", Attempt::default()).await.unwrap();
    let repeated = Attempt {
        is_repeated: true,
        ..Attempt::default()
    };
    let is_refused = |result| {
        matches!(
            result,
            Err(WorkerError::Sink {
                source: SinkError::Exists(_),
                ..
            })
        )
    };
    assert!(is_refused(story.restore("web.raw", Attempt::default()).await));
    assert_eq!(story.restore("web.raw", repeated).await.unwrap().bytes_fetched, 0);
    let target = story.bench.path("to/web.raw");
    overwrite(&target, DATA + 5 * MIB, 1);
    assert!(is_refused(story.restore("web.raw", repeated).await));
    assert_eq!(std::fs::read(&target).unwrap()[DATA + 5 * MIB], 0xee);
}
