//! A restore keeps its cores and its target busy, however few requests bring its data.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tresor_storage::bounds::{GRAIN, SEGMENT};
use tresor_testkit::wait::HANG;
use tresor_tests::disk::{Disk, MemorySink};
use tresor_tests::vault::Stage;
use tresor_worker::extent::Extent;
use tresor_worker::restore::{self, MERGE_GAP_LOCAL, RestoreRequest};
use tresor_worker::sink::{DiskSink, SinkError};

/// A target whose writes wait until so many have begun.
struct Crowded {
    disk: Arc<MemorySink>,
    begun: watch::Sender<usize>,
    wanted: usize,
}

#[async_trait]
impl DiskSink for Crowded {
    fn size(&self) -> u64 {
        self.disk.size()
    }

    fn is_zeroed(&self) -> bool {
        self.disk.is_zeroed()
    }

    async fn write(&self, offset: u64, data: Vec<Bytes>) -> Result<(), SinkError> {
        self.begun.send_modify(|begun| *begun += 1);
        let mut begun = self.begun.subscribe();
        begun.wait_for(|begun| *begun >= self.wanted).await.map(drop).unwrap();
        self.disk.write(offset, data).await
    }

    async fn zero(&self, extent: Extent) -> Result<(), SinkError> {
        self.disk.zero(extent).await
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SinkError> {
        self.disk.read(offset, buffer).await
    }

    async fn sync(&self) -> Result<(), SinkError> {
        self.disk.sync().await
    }

    async fn finish(&self) -> Result<(), SinkError> {
        self.disk.finish().await
    }

    async fn abandon(&self) {
        self.disk.abandon().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_request_has_work_for_sixteen_cores() {
    const CORES: usize = 16;
    let stage = Stage::new().await;
    // No two grains are equal, and all of them compress into one request.
    let mut disk = Disk::empty(12 * SEGMENT as usize);
    for (number, grain) in (1_u32..).zip(disk.bytes.chunks_mut(GRAIN as usize)) {
        grain[..4].copy_from_slice(&number.to_le_bytes());
    }
    let point = stage.back_up(&[("vda", &disk)], None).await.unwrap();
    let root = point.manifest.disks[0].root;
    let target = MemorySink::new(root.size);
    let request = RestoreRequest {
        disk: String::from("vda"),
        root,
        sink: Arc::new(Crowded {
            disk: Arc::clone(&target),
            begun: watch::Sender::new(0),
            wanted: CORES,
        }),
        in_place: false,
        allow_damage: false,
        merge_gap: MERGE_GAP_LOCAL,
        cores: CORES,
        side_by_side: 1,
        progress: Arc::default(),
        cancel: CancellationToken::new(),
    };
    let reader = stage.reader_without_index();
    let restored = tokio::time::timeout(HANG, Box::pin(restore::run(&reader, request))).await;
    let outcome = restored.expect("each core has frames of its own").unwrap();
    assert_eq!(outcome.requests, 1);
    assert!(target.bytes() == disk.bytes);
}

#[tokio::test]
async fn disks_share_decoded_frames_and_a_stalled_one_delays_no_other() {
    let stage = Stage::new().await;
    let mut disk = Disk::empty(12 * SEGMENT as usize);
    for (number, grain) in (1_u32..).zip(disk.bytes.chunks_mut(GRAIN as usize)) {
        grain[..4].copy_from_slice(&number.to_le_bytes());
    }
    let point = stage
        .back_up(&[("a", &disk), ("b", &disk)], None)
        .await
        .unwrap()
        .manifest;
    let folder = tempfile::tempdir().unwrap();
    let targets = [0, 1].map(|_| MemorySink::new(12 * SEGMENT));
    let stalled = Arc::new(Crowded {
        disk: Arc::clone(&targets[0]),
        begun: watch::Sender::new(0),
        wanted: 1000,
    });
    let request = restore::DisksRequest {
        point: &point,
        disks: &restore::place_disks(restore::choose_disks(&point, &[]).unwrap(), folder.path(), None),
        unfinished: &tresor_worker::unfinished::UnfinishedDisks::of(folder.path()),
        existing: restore::Existing::Refuse,
        allow_damage: false,
        merge_gap: MERGE_GAP_LOCAL,
        cores: 2,
        pace: Default::default(),
        progress: Arc::default(),
        cancel: CancellationToken::new(),
    };
    // The first disk's writes end only after the second disk is complete.
    let release = |_: &str, outcome| {
        stalled.begun.send_replace(stalled.wanted);
        outcome
    };
    let (reader, sinks) = (stage.reader(), vec![stalled.clone() as _, targets[1].clone() as _]);
    let restored = Box::pin(restore::run_disks_into(&reader, &request, sinks, release));
    let outcomes = tokio::time::timeout(HANG, restored).await.unwrap().unwrap();
    for (target, outcome) in targets.iter().zip(outcomes) {
        assert!(target.bytes() == disk.bytes);
        assert_eq!(outcome.bytes_written, 12 * SEGMENT);
    }
}
