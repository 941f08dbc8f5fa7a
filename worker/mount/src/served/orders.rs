//! What a worker tells the process that serves a point for it.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};

/// Said once, over a socket. The secret in it is never on a disk, and in no log.
#[derive(Serialize, Deserialize)]
pub struct Orders {
    /// The socket at which the process listens to its worker, in a folder of its own.
    pub words: PathBuf,
    pub vault: VaultId,
    pub access: Access,
    pub item: ItemId,
    pub point: PointId,
    /// The BLAKE3 of its manifest.
    pub manifest: [u8; 32],
    /// The names of the disks; none: all.
    pub disks: Vec<String>,
    /// What machines read when they boot.
    pub traces: PathBuf,
    pub listen: Listen,
}

/// How a vault is opened.
#[derive(Clone, Serialize, Deserialize)]
pub struct Access {
    /// The numbers and URLs of its stores, in the order in which they are asked.
    pub stores: Vec<(u16, String)>,
    /// The number of the main one.
    pub main: u16,
    /// The secret of one of its key slots.
    pub secret: [u8; 32],
}

impl Access {
    /// The URL of the main store, for people.
    pub fn url(&self) -> &str {
        let main = self.stores.iter().find(|(number, _)| *number == self.main);
        main.map_or("", |(_, url)| url)
    }
}

/// Where clients connect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listen {
    /// At this socket. With a group, its members may connect, too.
    Socket { path: PathBuf, group: Option<u32> },
    /// At a port of this host, which others call so. They show a certificate of the cluster.
    Tls {
        host: String,
        /// The folder with the worker's identity, which is renewed there.
        identity: PathBuf,
    },
}

impl Listen {
    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls { .. })
    }
}

/// What the process answers: where the disks are, or why it does not begin.
pub type Answer = Result<Vec<super::Served>, String>;
