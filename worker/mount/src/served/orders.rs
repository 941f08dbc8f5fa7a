//! The startup message from a worker to its export process.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};

/// Sent once, over a socket. Its secret is never written to a disk or a log.
#[derive(Serialize, Deserialize)]
pub struct Orders {
    /// The process's control socket, in a directory of its own.
    pub words: PathBuf,
    pub vault: VaultId,
    pub access: Access,
    pub item: ItemId,
    pub point: PointId,
    /// The BLAKE3 of its manifest.
    pub manifest: [u8; 32],
    /// The names of the disks. Empty: all.
    pub disks: Vec<String>,
    /// The directory of boot traces.
    pub traces: PathBuf,
    pub listen: Listen,
}

/// The stores and the secret that open a vault.
#[derive(Clone, Serialize, Deserialize)]
pub struct Access {
    /// The numbers and URLs of its stores, in the order in which they are tried.
    pub stores: Vec<(u16, String)>,
    /// The number of the main store.
    pub main: u16,
    /// The secret of one of its key slots.
    pub secret: [u8; 32],
    /// The cluster's connections to these stores.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub connections: Vec<v1::SecretConnection>,
    /// Set on a source worker, whose process opens none of the stores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<Route>,
}

/// The gateways of an export, and the lease that they know it by. They serve its point after that lease has ended, too.
#[derive(Clone, Serialize, Deserialize)]
pub struct Route {
    job: u64,
    epoch: u64,
    gateways: Vec<WireGateway>,
    /// The directory with the worker's identity.
    pub(super) identity: PathBuf,
}

/// The id, name and address of a gateway.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WireGateway(u64, String, String);

impl From<v1::Helper> for WireGateway {
    fn from(gateway: v1::Helper) -> Self {
        Self(gateway.worker, gateway.name, gateway.serves)
    }
}

impl WireGateway {
    pub(super) fn message(&self) -> v1::Helper {
        let Self(worker, name, serves) = self.clone();
        v1::Helper { worker, name, serves }
    }
}

impl Route {
    pub fn of(route: &v1::GatewayRoute, identity: PathBuf) -> Self {
        let lease = route.access.and_then(|access| access.lease).unwrap_or_default();
        let gateways = route.gateways.iter().cloned();
        Self {
            job: lease.job,
            epoch: lease.epoch,
            gateways: gateways.map(WireGateway::from).collect(),
            identity,
        }
    }

    pub(super) fn message(&self) -> v1::GatewayRoute {
        let (job, epoch) = (self.job, self.epoch);
        v1::GatewayRoute {
            access: Some(v1::GatewayAccess {
                lease: Some(v1::LeaseId { job, epoch }),
                look: 0,
            }),
            gateways: self.gateways.iter().map(WireGateway::message).collect(),
        }
    }
}

impl Access {
    /// The URL of the main store, for messages.
    pub fn url(&self) -> &str {
        let main = self.stores.iter().find(|(number, _)| *number == self.main);
        main.map_or("", |(_, url)| url)
    }
}

/// Where clients connect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listen {
    /// A Unix socket. Members of `group` may connect, too.
    Socket { path: PathBuf, group: Option<u32> },
    /// A TCP port. Clients reach this host as `host`, and show a certificate of the cluster.
    Tls {
        host: String,
        /// The directory with the worker's identity, which is renewed in place.
        identity: PathBuf,
    },
}

impl Listen {
    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls { .. })
    }
}

/// The process's reply: the exported disks, or why it cannot start.
pub type Answer = Result<Vec<super::Served>, String>;
