//! Backup and restore from end to end, on raw files and a store in memory.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::disks::{SmallDisk, noise};
use async_trait::async_trait;
use tresor_storage::backend::{Backend, Memory};
use tresor_storage::bounds::SEGMENT;
use tresor_storage::chunk::Profile;
use tresor_storage::ids::ClusterId;
use tresor_storage::index::MemoryIndex;
use tresor_storage::keys::Keyring;
use tresor_storage::manifest::Manifest;
use tresor_storage::throttle::ThrottleChain;
use tresor_storage::vault::{Vault, VaultReader};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId, VaultId};
use tresor_worker::WorkerError;
use tresor_worker::backup::{self, BackupDisk, BackupOutcome, BackupRequest, Changes, Effort, Engine, Steering};
use tresor_worker::control::{Commit, Control, ControlError, OpenSession, Session};
use tresor_worker::extent::Extent;
use tresor_worker::restore::{self, DisksRequest, Existing, RestoreOutcome, RestoreRequest};
use tresor_worker::sink::{self, SinkError, SinkSpec};
use tresor_worker::source::{self, DiskFormat, SourceError, SourceSpec};
use tresor_worker::unfinished::UnfinishedDisks;

/// Says yes to everything.
#[derive(Default)]
struct Yes(AtomicU64);

#[async_trait]
impl Control for Yes {
    async fn open_session(&self, _: OpenSession) -> Result<Session, ControlError> {
        let session = SessionId(self.0.fetch_add(1, Ordering::Relaxed));
        Ok(Session {
            cluster: ClusterId(1),
            session,
            start_epoch: 0,
        })
    }

    async fn commit(&self, _: Commit) -> Result<(), ControlError> {
        Ok(())
    }

    async fn pins(&self) -> Vec<PointId> {
        Vec::new()
    }

    async fn close_session(&self, _: SessionId) {}
}

pub(crate) struct Bench {
    pub(crate) engine: Engine,
    pub(crate) store: Arc<Memory>,
    folder: tempfile::TempDir,
    item: ItemId,
}

impl Bench {
    pub(crate) fn new() -> Self {
        Self::with_keys(Keyring::generate())
    }

    fn with_keys(keyring: Keyring) -> Self {
        let store = Arc::new(Memory::new());
        let backend: Arc<dyn Backend> = Arc::clone(&store) as _;
        let vault = Arc::new(Vault::new(VaultId::random(), Profile::default(), backend, keyring));
        let index = Arc::new(MemoryIndex::new());
        let reader = Arc::new(VaultReader::new(Arc::clone(&vault), Some(Arc::clone(&index) as _)));
        let engine = Engine {
            vault,
            reader,
            index,
            control: Arc::new(Yes::default()),
            shares: None,
            helpers: Vec::new(),
            damage: Arc::default(),
            grain_cache: None,
        };
        Self {
            engine,
            store,
            folder: tempfile::tempdir().unwrap(),
            item: ItemId::random(),
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) async fn back_up(
        &self,
        disks: &[(&str, &Path)],
        parent: Option<&Manifest>,
        changes: Changes,
    ) -> BackupOutcome {
        let mut list = Vec::new();
        for (name, path) in disks {
            let source = source::open(&SourceSpec::new(*path)).await.unwrap();
            list.push(BackupDisk {
                follows: None,
                sector_size: None,
                name: (*name).to_owned(),
                source,
                changes: changes.clone(),
            });
        }
        self.try_back_up(list, parent).await.unwrap()
    }

    /// Backs up one disk that is read as somebody says, or as its name does.
    async fn back_up_as(
        &self,
        path: &Path,
        format: Option<DiskFormat>,
        parent: Option<&Manifest>,
    ) -> Result<BackupOutcome, WorkerError> {
        let spec = SourceSpec {
            format,
            ..SourceSpec::new(path)
        };
        let disk = BackupDisk {
            follows: None,
            sector_size: None,
            name: String::from("vda"),
            source: source::open(&spec).await.unwrap(),
            changes: Changes::Unknown,
        };
        self.try_back_up(vec![disk], parent).await
    }

    pub(crate) async fn try_back_up(
        &self,
        list: Vec<BackupDisk>,
        parent: Option<&Manifest>,
    ) -> Result<BackupOutcome, WorkerError> {
        let request = BackupRequest {
            point: PointId::random(),
            files: Vec::new(),
            when_read: None,
            item: self.item,
            item_name: String::from("vm"),
            disks: list,
            parent: parent.cloned(),
            time: String::from("2026-01-01T00:00:00Z"),
            keep_until: None,
            consistency: Consistency::Crash,
            consistency_reason: String::new(),
            allow_live: false,
            effort: Effort::default(),
            lineage: Default::default(),
        };
        backup::run(&self.engine, request, Steering::default()).await
    }

    pub(crate) async fn restore(&self, manifest: &Manifest, disk: usize, to: &Path, in_place: bool) -> RestoreOutcome {
        let root = manifest.disks[disk].root;
        let spec = SinkSpec::new(to, root.size);
        let sink = if in_place {
            sink::open_in_place(&spec).await
        } else {
            sink::create(&spec).await
        };
        let request = RestoreRequest {
            disk: manifest.disks[disk].name.clone(),
            root,
            sink: sink.unwrap(),
            in_place,
            allow_damage: false,
            merge_gap: restore::MERGE_GAP_LOCAL,
            cores: 2,
            side_by_side: 1,
            progress: Arc::default(),
            cancel: Default::default(),
        };
        restore::run(&self.engine.reader, request).await.unwrap()
    }

    /// Restores disks into a folder, as a command does.
    pub(crate) async fn restore_into(
        &self,
        folder: &Path,
        manifest: &Manifest,
        disks: &[&str],
        existing: Existing,
    ) -> Result<Vec<RestoreOutcome>, WorkerError> {
        let names: Vec<String> = disks.iter().map(|name| (*name).to_owned()).collect();
        let chosen = restore::choose_disks(manifest, &names).unwrap();
        let placed = restore::place_disks(chosen, folder, None);
        let unfinished = UnfinishedDisks::of(&self.path("home"));
        let request = DisksRequest {
            point: manifest,
            disks: &placed,
            unfinished: &unfinished,
            existing,
            allow_damage: false,
            merge_gap: restore::MERGE_GAP_LOCAL,
            cores: 2,
            pace: ThrottleChain::new(Arc::default(), []),
            progress: Arc::default(),
            cancel: Default::default(),
        };
        Box::pin(restore::run_disks(&self.engine.reader, &request, |_, restored| {
            restored
        }))
        .await
    }
}

/// Writes runs of pseudo-random and repeated grains, leaving holes between.
fn write_disk(path: &Path, size: u64, seed: u64) {
    let file = std::fs::File::create(path).unwrap();
    file.set_len(size).unwrap();
    let mut state = seed | 1;
    let mut next = move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    let mut at = 0;
    while at < size {
        let length = (next() % 700_000 + 1).min(size - at);
        match next() % 3 {
            0 => {}
            1 => {
                let value = (next() % 250) as u8;
                file.write_all_at(&vec![value; length as usize], at).unwrap();
            }
            _ => {
                let bytes: Vec<u8> = (0..length.div_ceil(8)).flat_map(|_| next().to_le_bytes()).collect();
                file.write_all_at(&bytes[..length as usize], at).unwrap();
            }
        }
        at += length;
    }
}

pub(crate) fn assert_equal(a: &Path, b: &Path) {
    assert!(
        std::fs::read(a).unwrap() == std::fs::read(b).unwrap(),
        "{} differs from {}",
        a.display(),
        b.display()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_of_any_size_come_back_byte_for_byte() {
    let bench = Bench::new();
    for (i, size) in [
        1,
        512,
        4096,
        4097,
        SEGMENT - 1,
        SEGMENT,
        SEGMENT + 512,
        5 * SEGMENT + 12_345,
        70 * SEGMENT,
    ]
    .into_iter()
    .enumerate()
    {
        let path = bench.path(&format!("disk{i}"));
        write_disk(&path, size, i as u64 + 99);
        let outcome = bench.back_up(&[("vda", &path)], None, Changes::Unknown).await;
        let target = bench.path(&format!("back{i}"));
        let restored = bench.restore(&outcome.manifest, 0, &target, false).await;
        assert_eq!(restored.damage, []);
        assert_equal(&path, &target);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unchanged_disk_costs_its_reading_one_manifest_and_no_lookup() {
    let bench = Bench::new();
    let path = bench.path("disk");
    write_disk(&path, 40 * SEGMENT + 777, 5);
    let first = bench.back_up(&[("vda", &path)], None, Changes::Unknown).await;
    let objects = bench.store.objects().len();
    let second = bench
        .back_up(&[("vda", &path)], Some(&first.manifest), Changes::Unknown)
        .await;
    assert_eq!(second.manifest.disks[0].root, first.manifest.disks[0].root);
    assert_eq!(second.counts.lookups, 0);
    assert_eq!(second.counts.bytes_read, first.counts.bytes_read);
    assert_eq!(bench.store.objects().len(), objects + 1, "only a manifest");
    let third = bench
        .back_up(&[("vda", &path)], Some(&first.manifest), Changes::Only(Vec::new()))
        .await;
    assert_eq!(third.manifest.disks[0].root, first.manifest.disks[0].root);
    assert_eq!(third.counts.bytes_read, 0, "nothing changed, nothing is read");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn known_changes_read_little_and_give_the_recipe_of_a_full_read() {
    let bench = Bench::new();
    let path = bench.path("disk");
    write_disk(&path, 30 * SEGMENT + 4096, 7);
    let first = bench.back_up(&[("vda", &path)], None, Changes::Unknown).await;
    let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
    let mut changes = Vec::new();
    for i in 0..20_u64 {
        let (offset, length) = (i * 5_555_555 + 1234, i * 1000 + 1);
        let value = if i % 3 == 0 { 0 } else { i as u8 };
        file.write_all_at(&vec![value; length as usize], offset).unwrap();
        changes.push(Extent { offset, length });
    }
    let read_all = bench
        .back_up(&[("vda", &path)], Some(&first.manifest), Changes::Unknown)
        .await;
    let read_changed = bench
        .back_up(&[("vda", &path)], Some(&first.manifest), Changes::Only(changes))
        .await;
    assert_eq!(
        read_changed.manifest.disks[0].root.id,
        read_all.manifest.disks[0].root.id
    );
    assert!(
        read_changed.counts.bytes_read < 20 * 400_000,
        "read {}",
        read_changed.counts.bytes_read
    );
    let target = bench.path("back");
    bench.restore(&read_changed.manifest, 0, &target, false).await;
    assert_equal(&path, &target);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_disks_are_stored_once_even_within_one_session() {
    let bench = Bench::new();
    let path = bench.path("disk");
    write_disk(&path, 20 * SEGMENT, 11);
    let one = bench.back_up(&[("a", &path)], None, Changes::Unknown).await;
    // The same keys: other keys would cut elsewhere.
    let clones = Bench::with_keys(bench.engine.vault.keyring.clone());
    let two = clones
        .back_up(&[("a", &path), ("b", &path)], None, Changes::Unknown)
        .await;
    assert_eq!(two.counts.bytes_new, one.counts.bytes_new);
    let target = clones.path("back");
    clones.restore(&two.manifest, 1, &target, false).await;
    assert_equal(&path, &target);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_does_not_fit_is_refused_before_it_writes() {
    const MIB: usize = 1 << 20;
    let bench = Bench::new();
    let Some(small) = SmallDisk::or_skipped(bench.path("small")) else {
        return;
    };
    // Both disks are larger than the file system, and the data of one fits.
    let sparse = |name: &str, data: usize| {
        let path = bench.path(name);
        let file = std::fs::File::create(&path).unwrap();
        file.set_len(64 * MIB as u64).unwrap();
        file.write_all_at(&noise(data as u64, data), 5 * MIB as u64).unwrap();
        path
    };
    let (little, much) = (sparse("little.raw", MIB), sparse("much.raw", 8 * MIB));
    let made = bench
        .back_up(&[("little", &little), ("much", &much)], None, Changes::Unknown)
        .await;
    let restore = |disks: &'static [&str], existing| bench.restore_into(&small.0, &made.manifest, disks, existing);
    let lacks = |restored: Result<Vec<RestoreOutcome>, WorkerError>| match restored {
        Err(WorkerError::Sink {
            source: SinkError::NoRoom { need, free, .. },
            ..
        }) => (need, free),
        other => panic!("{other:?}"),
    };

    let (need, free) = lacks(restore(&["little", "much"], Existing::Refuse).await);
    assert_eq!(need, 9 * MIB as u64);
    assert!((3 * MIB as u64..=4 * MIB as u64).contains(&free), "{free}");
    assert_eq!(std::fs::read_dir(&small.0).unwrap().count(), 0);
    restore(&["little"], Existing::Refuse).await.unwrap();
    assert_equal(&little, &small.0.join("little.raw"));

    // Written in place it has its room. One that replaces it needs more.
    std::fs::write(small.0.join("ballast"), noise(1, 5 * MIB / 2)).unwrap();
    let (need, free) = lacks(restore(&["little"], Existing::Overwrite).await);
    assert!(need == MIB as u64 && free < need, "{free}");
    restore(&["little"], Existing::InPlace).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_in_place_writes_only_what_differs() {
    let bench = Bench::new();
    let path = bench.path("disk");
    write_disk(&path, 20 * SEGMENT, 13);
    let outcome = bench.back_up(&[("vda", &path)], None, Changes::Unknown).await;
    let target = bench.path("target");
    std::fs::copy(&path, &target).unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(&target).unwrap();
    file.write_all_at(&[1; 5000], 3 * SEGMENT + 100).unwrap();
    file.write_all_at(&[2; 100], 9 * SEGMENT).unwrap();
    let restored = bench.restore(&outcome.manifest, 0, &target, true).await;
    assert_equal(&path, &target);
    assert!(restored.bytes_written <= 1 << 20, "wrote {}", restored.bytes_written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_a_disk_of_eight_tebibytes_only_what_is_there_is_read_and_written() {
    let bench = Bench::new();
    let (path, target) = (bench.path("disk"), bench.path("back"));
    let size = (8 << 40) + 512;
    let places = [0, SEGMENT + 4096, 4 << 40, (8 << 40) - 4096];
    let file = std::fs::File::create(&path).unwrap();
    file.set_len(size).unwrap();
    for (at, value) in places.into_iter().zip(1..) {
        file.write_all_at(&[value; 4096], at).unwrap();
    }
    let outcome = bench.back_up(&[("vda", &path)], None, Changes::Unknown).await;
    assert!(
        outcome.counts.bytes_read <= 4 * SEGMENT,
        "{}",
        outcome.counts.bytes_read
    );
    let restored = bench.restore(&outcome.manifest, 0, &target, false).await;
    assert!(restored.bytes_written <= 4 * SEGMENT, "{}", restored.bytes_written);
    let back = std::fs::File::open(&target).unwrap();
    assert_eq!(back.metadata().unwrap().len(), size);
    for (at, value) in places.into_iter().zip(1..) {
        let mut found = [0; 4096];
        back.read_exact_at(&mut found, at).unwrap();
        assert_eq!(found, [value; 4096], "at {at}");
    }
}

/// What QEMU would take for an image, of so many bytes.
fn like_an_image(length: usize) -> Vec<u8> {
    let mut bytes = crate::disks::noise(3, length);
    bytes[..8].copy_from_slice(b"QFI\xfb\0\0\0\x03");
    bytes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_looks_like_an_image_and_is_not_called_one_is_asked_about_before_it_is_stored() {
    let bench = Bench::new();
    let path = bench.path("web.snap1");
    std::fs::write(&path, like_an_image(1 << 20)).unwrap();
    let error = bench.back_up_as(&path, None, None).await.unwrap_err();
    let WorkerError::Source { source, .. } = error else {
        panic!("{error}")
    };
    assert!(matches!(source, SourceError::Undeclared { .. }), "{source}");
    assert!(source.hint().unwrap().contains("--source-format qcow2"), "{source:?}");

    // Who says that it is a raw disk is asked no more, also when it grows as images do.
    let said = bench.back_up_as(&path, Some(DiskFormat::Raw), None).await.unwrap();
    assert_eq!(said.warnings, [""; 0]);
    for length in [1 << 20, 2 << 20] {
        std::fs::write(&path, like_an_image(length)).unwrap();
        let next = bench.back_up_as(&path, None, Some(&said.manifest)).await.unwrap();
        assert!(
            next.warnings[0].contains("begins like a qcow2 image"),
            "{:?}",
            next.warnings
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_cannot_end_its_backups_by_a_header_and_an_image_above_its_disk_is_asked_about() {
    let bench = Bench::new();
    let path = bench.path("web.img");
    std::fs::write(&path, crate::disks::noise(4, 1 << 20)).unwrap();
    let before = bench.back_up_as(&path, None, None).await.unwrap();
    std::fs::write(&path, like_an_image(1 << 20)).unwrap();
    let next = bench.back_up_as(&path, None, Some(&before.manifest)).await.unwrap();
    assert_eq!(next.warnings.len(), 1, "{:?}", next.warnings);

    // As libvirt leaves it after a snapshot, when the item is told of the new file.
    let above = bench.path("web.snap1");
    std::fs::write(&above, like_an_image(200_000)).unwrap();
    let refused = bench.back_up_as(&above, None, Some(&before.manifest)).await;
    assert!(
        matches!(refused, Err(WorkerError::Source { .. })),
        "its base would be missing"
    );
}
