//! Connects to other workers.

use std::sync::Arc;

use tonic::transport::Channel;
use tresor_proto::tls::{Connector, PeerName, Role, SharedIdentity, Trust};
use tresor_vocabulary::ids::WorkerId;

use crate::revoked::Revoked;

/// Connects over TLS with this worker's certificate, and verifies that the peer is the expected worker.
#[derive(Clone)]
pub struct TlsDial {
    pub identity: SharedIdentity,
    pub revoked: Revoked,
}

impl TlsDial {
    /// Returns `None` if the address is invalid.
    pub fn channel(&self, worker: WorkerId, serves: &str) -> Option<Channel> {
        let current = self.identity.current();
        let name = PeerName {
            cluster: current.name().cluster,
            role: Role::Worker,
            id: worker.0,
        };
        let trust = Trust::exactly(current.ca().clone(), name);
        let (identity, revoked) = (self.identity.clone(), Arc::new(self.revoked.clone()));
        match Connector::with_identity(vec![serves.to_owned()], trust, identity, revoked) {
            Ok(connector) => Some(connector.channel()),
            Err(error) => {
                tracing::warn!(%worker, address = serves, %error, "cannot reach a worker");
                None
            }
        }
    }
}
