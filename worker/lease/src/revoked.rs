//! Decides who may call. The listener recognises the cluster's workers by their certificates. This module refuses
//! workers that the cluster has removed, before their certificates end.

use std::collections::HashSet;
use std::sync::{Arc, PoisonError, RwLock};

use tonic::{Request, Status};
use tresor_proto::tls::{PeerCertificate, PeerInfo, Revocations, Role};
use tresor_proto::v1::ErrorInfo;
use tresor_vocabulary::ids::WorkerId;

/// Who is refused. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Revoked(Arc<RwLock<HashSet<u64>>>);

impl Revoked {
    /// Refuses these from now on. A removal is for good, so what was refused before stays.
    pub fn add(&self, workers: impl IntoIterator<Item = u64>) {
        // A panic elsewhere cannot leave a set half written.
        let mut revoked = self.0.write().unwrap_or_else(PoisonError::into_inner);
        revoked.extend(workers);
    }

    /// All of them, in order.
    pub fn all(&self) -> Vec<u64> {
        let revoked = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let mut all: Vec<u64> = revoked.iter().copied().collect();
        all.sort_unstable();
        all
    }

    /// The message of a worker of the cluster; nobody else has a say here.
    pub fn check<T>(&self, request: Request<T>) -> Result<T, Status> {
        Ok(self.check_who(request)?.1)
    }

    /// As [`Self::check`], with who it is.
    pub fn check_who<T>(&self, request: Request<T>) -> Result<(WorkerId, T), Status> {
        let peer = PeerInfo::of(&request).and_then(PeerInfo::name);
        let worker = peer.filter(|name| name.role == Role::Worker);
        let stands =
            PeerInfo::of(&request).is_some_and(|peer| peer.check(self, jiff::Timestamp::now().as_second()).is_ok());
        if let Some(worker) = worker.filter(|_| stands) {
            return Ok((WorkerId(worker.id), request.into_inner()));
        }
        Err(refused("denied", "only workers of the cluster may do this"))
    }
}

impl Revocations for Revoked {
    fn is_revoked(&self, peer: &PeerCertificate) -> bool {
        let revoked = self.0.read().unwrap_or_else(PoisonError::into_inner);
        peer.name.role == Role::Worker && revoked.contains(&peer.name.id)
    }
}

/// What another worker is told. It decides by the kind.
pub fn refused(kind: &str, why: impl Into<String>) -> Status {
    ErrorInfo {
        kind: kind.to_owned(),
        ..Default::default()
    }
    .into_status(why)
}
