//! Leases of work that is done apart: beside other jobs, without a permit, and mostly by processes that outlive the worker's.

use std::fmt;

use tresor_vocabulary::ids::{ItemId, PointId};

/// The point that such work reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PointRead {
    /// The point.
    pub point: PointId,
    /// Its item.
    pub item: ItemId,
    /// The BLAKE3 of its manifest.
    pub manifest: [u8; 32],
}

/// Disks to be served over NBD, until the job is cancelled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServeWork {
    /// What is served.
    pub of: PointRead,
    /// The disks' names; none: all.
    pub disks: Vec<String>,
    /// At a port of this host, for whoever has a certificate of the cluster. Else at a socket.
    pub over_tls: bool,
}

/// A point to be opened, for whoever shows a ticket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilesWork {
    /// What is opened.
    pub of: PointRead,
    /// By which a [ticket](tresor_proto::files_ticket) is known to be true.
    pub secret: TicketSecret,
}

/// A secret that no log shows.
#[derive(Clone, PartialEq, Eq)]
pub struct TicketSecret(pub [u8; 32]);

impl fmt::Debug for TicketSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketSecret")
    }
}
