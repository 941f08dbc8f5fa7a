//! Authorises calls between workers. The listener authenticates the cluster's workers by their certificates.
//! This module refuses removed workers whose certificates have not expired yet, and keeps limited workers from the index.

use std::collections::HashSet;
use std::sync::{Arc, PoisonError, RwLock};

use tonic::{Request, Status};
use tresor_proto::tls::{PeerCertificate, PeerInfo, Revocations, Role};
use tresor_proto::v1::{self, ErrorInfo};
use tresor_vocabulary::ids::{VaultId, WorkerId};

/// The workers that the cluster has removed or limited. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Revoked {
    removed: Arc<RwLock<HashSet<u64>>>,
    /// `None` while all workers have full trust.
    limited: Arc<RwLock<Option<v1::LimitedWorkers>>>,
}

impl Revoked {
    /// Refuses these workers from now on. A removal is permanent, so earlier entries stay.
    pub fn add(&self, workers: impl IntoIterator<Item = u64>) {
        // A panic elsewhere cannot leave a set half written.
        let mut revoked = self.removed.write().unwrap_or_else(PoisonError::into_inner);
        revoked.extend(workers);
    }

    /// Returns the ids in ascending order.
    pub fn all(&self) -> Vec<u64> {
        let revoked = self.removed.read().unwrap_or_else(PoisonError::into_inner);
        let mut all: Vec<u64> = revoked.iter().copied().collect();
        all.sort_unstable();
        all
    }

    /// Replaces the list of workers without full trust.
    pub fn limit(&self, limited: Option<v1::LimitedWorkers>) {
        *self.limited.write().unwrap_or_else(PoisonError::into_inner) = limited;
    }

    /// The workers without full trust in all vaults.
    pub fn limited(&self) -> Vec<u64> {
        let limited = self.limited.read().unwrap_or_else(PoisonError::into_inner);
        limited
            .iter()
            .flat_map(|all| &all.workers)
            .map(|one| one.worker)
            .collect()
    }

    /// ◆ Refuses a worker that is not trusted with a vault's index. It could make all backups rely on data that do not exist.
    pub fn check_index_user(&self, worker: WorkerId, vault: VaultId) -> Result<(), Status> {
        let limited = self.limited.read().unwrap_or_else(PoisonError::into_inner);
        let Some(limited) = &*limited else { return Ok(()) };
        if worker.0 > limited.newest {
            return Err(refused("retry", "this worker does not know the caller's trust yet"));
        }
        match limited.workers.iter().find(|one| one.worker == worker.0) {
            Some(one) if !one.vaults.iter().any(|trusted| *trusted == vault.0[..]) => Err(refused(
                "denied",
                "the caller is not trusted with the index of this vault",
            )),
            _ => Ok(()),
        }
    }

    /// Returns the message if the caller is a worker of the cluster, and refuses all other callers.
    pub fn check<T>(&self, request: Request<T>) -> Result<T, Status> {
        Ok(self.check_who(request)?.1)
    }

    /// Like [`Self::check`], but also returns the caller.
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
        let revoked = self.removed.read().unwrap_or_else(PoisonError::into_inner);
        peer.name.role == Role::Worker && revoked.contains(&peer.name.id)
    }
}

/// An error status for another worker, which acts on `kind`.
pub fn refused(kind: &str, why: impl Into<String>) -> Status {
    ErrorInfo {
        kind: kind.to_owned(),
        ..Default::default()
    }
    .into_status(why)
}
