//! Exports disks of recovery points over NBD, to VMs, copy tools and users.
//!
//! `disk` serves reads. It prefetches sequentially (`read_ahead`) and along the VM's last boot (`trace`). [`process`] is the export process.
//! It gets its `orders` from a worker, and outlives that worker. `client` is the worker's end, and `worker_requests` has the process's requests to the worker.

pub mod client;
mod disk;
mod in_process;
pub mod orders;
pub mod process;
mod read_ahead;
mod trace;
pub mod worker_requests;

use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tresor_storage::index::ChunkIndex;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::{Vault, VaultReader};
use tresor_worker_nbd::server::{Export, Exported, Server, ServerLimits};
use tresor_worker_pipeline::restore::choose_disks;

use disk::ServedDisk;
pub use in_process::InProcessExport;
use worker_requests::WorkerRequests;

#[doc(hidden)]
pub use crate::released::served::*;

/// Cache size for a point's decoded frames. A boot of Debian takes half of it.
const ROOM: usize = 256 << 20;
/// The cache size when this process starts all clients itself.
const OWN_ROOM: usize = 128 << 20;

/// An exported disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    pub name: String,
    pub size: u64,
    /// An NBD URI.
    pub address: String,
}

/// Where clients connect.
#[derive(Debug, Clone, Copy)]
pub enum ExportEndpoint<'a> {
    Socket(&'a Path),
    /// A host name or IP address, and a port for TLS connections.
    Port(&'a str, u16),
}

impl ExportEndpoint<'_> {
    /// The NBD URI of a disk, which QEMU and libnbd understand.
    fn address(&self, disk: &str) -> String {
        let disk = escaped(disk.as_bytes());
        match self {
            Self::Socket(path) => {
                let path = escaped(path.as_os_str().as_encoded_bytes());
                format!("nbd+unix:///{disk}?socket={path}")
            }
            Self::Port(host, port) if host.contains(':') => format!("nbds://[{host}]:{port}/{disk}"),
            Self::Port(host, port) => format!("nbds://{host}:{port}/{disk}"),
        }
    }
}

/// Percent-encodes a part of a URI.
fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for byte in bytes {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' | b'/' => text.push(char::from(*byte)),
            _ => text.push_str(&format!("%{byte:02X}")),
        }
    }
    text
}

/// Describes the exports of the named disks of a point, or of all. Fails if the point has no such disk.
pub fn served(point: &Manifest, names: &[String], at: ExportEndpoint<'_>) -> tresor_storage::Result<Vec<Served>> {
    let disks = choose_disks(point, names)?.into_iter();
    let served = disks.map(|disk| Served {
        name: disk.name.clone(),
        size: disk.root.size,
        address: at.address(&disk.name),
    });
    Ok(served.collect())
}

/// A reader for random access. With `worker_requests`, a worker locates the pieces that no hint or redirect reaches.
fn reader(vault: &Arc<Vault>, asking: Option<&Arc<WorkerRequests>>) -> Arc<VaultReader> {
    let index: Option<Arc<dyn ChunkIndex>> = asking.map(|asking| Arc::clone(asking) as _);
    Arc::new(VaultReader::with_room(Arc::clone(vault), index, ROOM))
}

/// Opens the disks that [`served`] selects. The directory `traces` holds boot traces, and need not exist.
async fn open(
    vault: &Arc<Vault>,
    point: &Manifest,
    names: &[String],
    traces: &Path,
    asking: Option<&Arc<WorkerRequests>>,
) -> tresor_storage::Result<(Server, Vec<Arc<ServedDisk>>)> {
    let reader = reader(vault, asking);
    // List the redirects now. Otherwise a client would wait while each moved piece is first tried at its old location.
    reader.moves().list().await;
    let (mut exports, mut disks) = (Vec::new(), Vec::new());
    for disk in choose_disks(point, names)? {
        let trace = trace::path(traces, point.item, &disk.name);
        let served = ServedDisk::new(Arc::clone(&reader), disk.root, Some(trace), asking.cloned());
        let served = Arc::new(served.await);
        exports.push(Export::new(disk.name.clone(), Arc::clone(&served) as _));
        disks.push(served);
    }
    Ok((Server::new(exports, ServerLimits::default()), disks))
}

/// Saves the boot traces of disks whose export ends.
async fn close(disks: &[Arc<ServedDisk>]) {
    for disk in disks {
        disk.close().await;
    }
}

/// All disks of a point, in order, for clients that this process starts itself. Reads block while the store is offline.
pub async fn disks(reader: &VaultReader, point: &Manifest) -> Vec<Arc<dyn Exported>> {
    let reader = Arc::new(reader.another_with_room(OWN_ROOM));
    let mut disks: Vec<Arc<dyn Exported>> = Vec::with_capacity(point.disks.len());
    for disk in &point.disks {
        let mut served = ServedDisk::new(Arc::clone(&reader), disk.root, None, None).await;
        served.sector_size = disk.sector_size;
        disks.push(Arc::new(served));
    }
    disks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_uris_whatever_is_in_names() {
        let socket = ExportEndpoint::Socket(Path::new("/run/a b/s?"));
        assert_eq!(socket.address("vda"), "nbd+unix:///vda?socket=/run/a%20b/s%3F");
        assert_eq!(
            ExportEndpoint::Port("kvm-7", 10809).address("C: ä"),
            "nbds://kvm-7:10809/C%3A%20%C3%A4"
        );
        assert_eq!(ExportEndpoint::Port("::1", 5).address("a"), "nbds://[::1]:5/a");
    }
}
