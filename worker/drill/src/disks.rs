//! The point's disks for a drill's VM. Their reads tell damage and a silent store from a guest that does not boot.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_worker_nbd::server::{Export, ExportError, Exported, Piece, Server, ServerLimits, Stretch};

use crate::DrillError;
use crate::definition::{Firmware, HEAD};

/// A read that waits longer may be the reason why the guest misses its checks.
const STALL: Duration = Duration::from_secs(15);

/// What went wrong with the reads of a drill.
#[derive(Debug, Default)]
pub(crate) struct ReadFaults {
    /// The first read that failed.
    pub(crate) error: OnceLock<DrillError>,
    pub(crate) has_stalled: AtomicBool,
}

pub(crate) struct Disk {
    name: String,
    disk: Arc<dyn Exported>,
    faults: Arc<ReadFaults>,
}

pub(crate) async fn open(reader: &VaultReader, point: &Manifest, faults: &Arc<ReadFaults>) -> Vec<Disk> {
    let disks = tresor_worker_mount::served::disks(reader, point)
        .await
        .into_iter()
        .zip(&point.disks);
    disks
        .map(|(disk, of)| Disk {
            name: of.name.clone(),
            disk,
            faults: Arc::clone(faults),
        })
        .collect()
}

/// The first disk that some firmware can boot.
pub(crate) async fn bootable(disks: &[Disk], wanted: &[Firmware]) -> Result<Option<(usize, Firmware)>, DrillError> {
    for (number, disk) in disks.iter().enumerate().filter(|(_, disk)| disk.size() > 0) {
        let pieces = disk.read(0, HEAD.min(disk.size())).await;
        let mut head = Vec::new();
        for piece in pieces.map_err(|error| disk.fault(0, &error))? {
            match piece {
                Piece::Data(data) => head.extend_from_slice(&data),
                Piece::Hole(length) => head.resize(head.len() + length as usize, 0),
            }
        }
        if let Some(firmware) = Firmware::of(&head).filter(|firmware| wanted.contains(firmware)) {
            return Ok(Some((number, firmware)));
        }
    }
    Ok(None)
}

/// Serves the disks, each under its target, to processes of these users.
pub(crate) async fn serve(listener: UnixListener, disks: Vec<(String, impl Exported)>, users: Vec<u32>) {
    let exports = disks
        .into_iter()
        .map(|(target, disk)| Export::new(target, Arc::new(disk)));
    let server = Server::new(exports.collect(), ServerLimits::default());
    let mut sessions = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        if stream.peer_cred().is_ok_and(|peer| users.contains(&peer.uid())) {
            let server = server.clone();
            sessions.spawn(async move { server.session(stream, &CancellationToken::new()).await });
        }
    }
    sessions.join_all().await;
}

impl Disk {
    /// The export retries all errors but damage and formats that this version does not know.
    fn fault(&self, offset: u64, error: &ExportError) -> DrillError {
        let what = format!("disk {} at byte {offset}: {}", self.name, chain(&**error));
        match error.downcast_ref().map(tresor_storage::Error::kind) {
            Some(Kind::Unsupported) => DrillError::Unproven(what),
            _ => DrillError::Damaged(what),
        }
    }
}

#[async_trait]
impl Exported for Disk {
    fn size(&self) -> u64 {
        self.disk.size()
    }

    async fn read(&self, offset: u64, length: u64) -> Result<Vec<Piece>, ExportError> {
        let mut reading = self.disk.read(offset, length);
        let read = match tokio::time::timeout(STALL, &mut reading).await {
            Ok(read) => read,
            Err(_) => {
                self.faults.has_stalled.store(true, Ordering::Relaxed);
                reading.await
            }
        };
        read.inspect_err(|error| {
            self.faults.error.get_or_init(|| self.fault(offset, error));
        })
    }

    async fn stretches(&self, range: Range<u64>) -> Result<Vec<Stretch>, ExportError> {
        self.disk.stretches(range).await
    }
}
