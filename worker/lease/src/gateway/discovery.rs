//! Finds the gateways of a lease again. An export can outlive all of them, and a restart can change their addresses.

use std::sync::Arc;

use async_trait::async_trait;
use tresor_proto::v1;

use crate::port::{Coordinator, LeaseId};

#[async_trait]
pub trait GatewayDiscovery: Send + Sync {
    /// The gateways that the lease would get now. Empty if that is unknown.
    async fn current_gateways(&self) -> Vec<v1::Helper>;
}

/// Asks the leader.
pub struct LeaderDiscovery {
    pub coordinator: Arc<dyn Coordinator>,
    pub lease: LeaseId,
}

#[async_trait]
impl GatewayDiscovery for LeaderDiscovery {
    async fn current_gateways(&self) -> Vec<v1::Helper> {
        let answer = self.coordinator.current_gateways(self.lease).await;
        answer.unwrap_or_else(|error| {
            tracing::debug!(%error, "could not ask for the current gateways");
            Vec::new()
        })
    }
}
