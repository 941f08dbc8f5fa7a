//! Serves disks of recovery points over NBD, to machines, copies and people.
//!
//! `disk` is what clients read. It fetches what they will read next (`ahead`), and what a machine has read at its last boot (`trace`). [`process`] is the program
//! that serves for a worker, as it is ordered (`orders`), and goes on without it. `client` is the worker's end. What the process cannot know it asks the worker (`asking`).

mod ahead;
pub mod asking;
pub mod client;
mod disk;
mod here;
pub mod orders;
pub mod process;
mod trace;

use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tresor_storage::index::ChunkIndex;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::{Vault, VaultReader};

use crate::nbd::server::{Export, Exported, Server, ServerLimits};
use crate::restore::choose_disks;
use asking::Asking;
use disk::ServedDisk;
pub use here::Here;

/// Memory for opened frames of a point. A boot of Debian takes half of it.
const ROOM: usize = 256 << 20;
/// The same where this process is the only one who connects clients.
const OWN_ROOM: usize = 128 << 20;

/// A disk that clients can read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    /// Its name in the point.
    pub name: String,
    /// Its bytes.
    pub size: u64,
    /// Where clients find it, as an NBD URI.
    pub address: String,
}

/// Where clients connect.
#[derive(Debug, Clone, Copy)]
pub enum At<'a> {
    /// A Unix socket of this host.
    Socket(&'a Path),
    /// A port for connections with TLS, of a host that may have a name or a number.
    Port(&'a str, u16),
}

impl At<'_> {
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

/// Text for a part of a URI.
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

/// What clients find where the disks of a point are served: those that are named, or all.
///
/// # Errors
/// When the point has no disk of such a name.
pub fn served(point: &Manifest, names: &[String], at: At<'_>) -> tresor_storage::Result<Vec<Served>> {
    let disks = choose_disks(point, names)?.into_iter();
    let served = disks.map(|disk| Served {
        name: disk.name.clone(),
        size: disk.root.size,
        address: at.address(&disk.name),
    });
    Ok(served.collect())
}

/// Reads a vault here and there. With `asking`, a worker is asked where pieces are that nothing in the vault leads to.
fn reader(vault: &Arc<Vault>, asking: Option<&Arc<Asking>>) -> Arc<VaultReader> {
    let index: Option<Arc<dyn ChunkIndex>> = asking.map(|asking| Arc::clone(asking) as _);
    Arc::new(VaultReader::with_room(Arc::clone(vault), index, ROOM))
}

/// Opens disks of a point for clients. The folder `traces` has what machines read when they boot, and need not be there.
///
/// # Errors
/// As for [`served`].
async fn open(
    vault: &Arc<Vault>,
    point: &Manifest,
    names: &[String],
    traces: &Path,
    asking: Option<&Arc<Asking>>,
) -> tresor_storage::Result<(Server, Vec<Arc<ServedDisk>>)> {
    let reader = reader(vault, asking);
    // A client would wait for each piece that is looked for where it was.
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

/// Keeps what machines have read of disks that are served no more.
async fn close(disks: &[Arc<ServedDisk>]) {
    for disk in disks {
        disk.close().await;
    }
}

/// All disks of a point, in their order, for clients that this process starts itself. They wait while the store is away.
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
        let socket = At::Socket(Path::new("/run/a b/s?"));
        assert_eq!(socket.address("vda"), "nbd+unix:///vda?socket=/run/a%20b/s%3F");
        assert_eq!(
            At::Port("kvm-7", 10809).address("C: ä"),
            "nbds://kvm-7:10809/C%3A%20%C3%A4"
        );
        assert_eq!(At::Port("::1", 5).address("a"), "nbds://[::1]:5/a");
    }
}
