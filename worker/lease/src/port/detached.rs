//! Leases for detached work. It runs beside other jobs, needs no permit, and mostly runs in processes that outlive the worker.

use std::fmt;

use tresor_vocabulary::ids::{ItemId, PointId};

/// The point that detached work reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PointRead {
    pub point: PointId,
    pub item: ItemId,
    /// The BLAKE3 hash of the manifest.
    pub manifest: [u8; 32],
}

/// An NBD export of disks, which lasts until the job is cancelled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServeWork {
    pub of: PointRead,
    /// Disk names; empty means all.
    pub disks: Vec<String>,
    /// Listen on a TCP port for clients with a certificate of the cluster. Otherwise listen on a Unix socket.
    pub over_tls: bool,
}

/// A point to open for file-level restore by clients with a ticket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilesWork {
    pub of: PointRead,
    /// Authenticates [tickets](tresor_proto::files_ticket).
    pub secret: TicketSecret,
}

/// Redacted in `Debug` output, so that it is never logged.
#[derive(Clone, PartialEq, Eq)]
pub struct TicketSecret(pub [u8; 32]);

impl fmt::Debug for TicketSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketSecret")
    }
}
