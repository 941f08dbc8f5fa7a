//! Finds the owner of a slot: this process, or another worker over a channel that stays open.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;
use tresor_proto::v1;
use tresor_storage::ids::ClusterId;
use tresor_vocabulary::ids::{VaultId, WorkerId};
use tresor_worker_host::blocking::lock;
pub(crate) use tresor_worker_lease::dial::TlsDial;

use super::map::SlotOwner;
use super::owner::Owner;
use super::peer::{PeerError, SlotPeer};
use super::remote::Remote;

/// Backoff after an owner did not answer; its ids count as new meanwhile. It doubles with each failure, up to the length of a lease.
const SUSPENDED: Duration = Duration::from_secs(3);
const SUSPENDED_MAX: Duration = Duration::from_secs(30);

/// Timeout for a probe, which needs no disk.
const PROBE: Duration = Duration::from_secs(2);

/// Connects to other workers.
pub trait Dial: Send + Sync + 'static {
    /// Returns `None` if the owner's address is invalid.
    fn dial(&self, owner: &SlotOwner) -> Option<Arc<dyn SlotPeer>>;
}

impl Dial for TlsDial {
    fn dial(&self, owner: &SlotOwner) -> Option<Arc<dyn SlotPeer>> {
        Some(Arc::new(Remote::new(self.channel(owner.worker, &owner.serves)?)))
    }
}

/// Probes a peer. No vault has this id, so every version answers without work. A refusal is an answer, too.
pub(super) async fn answers(peer: &dyn SlotPeer) -> bool {
    let call = peer.count(VaultId([0; 16]), ClusterId(0));
    !matches!(
        tokio::time::timeout(PROBE, call).await,
        Err(_) | Ok(Err(PeerError::Unreachable(_)))
    )
}

struct CachedPeer {
    serves: String,
    peer: Arc<dyn SlotPeer>,
    suspended: Option<Instant>,
    /// Consecutive suspensions.
    failures: u32,
}

/// A worker that has not answered since a call failed.
#[derive(Clone)]
struct SilentPeer {
    serves: String,
    peer: Arc<dyn SlotPeer>,
    since: Instant,
}

pub struct Peers {
    me: WorkerId,
    own: Owner,
    dial: Box<dyn Dial>,
    known: Mutex<HashMap<WorkerId, CachedPeer>>,
    /// These stay after they have lost their slots. Otherwise the leader would give the slots back to a worker that nobody reaches.
    silent: Mutex<HashMap<WorkerId, SilentPeer>>,
}

impl Peers {
    pub fn new(me: WorkerId, own: Owner, dial: Box<dyn Dial>) -> Self {
        Self {
            me,
            own,
            dial,
            known: Mutex::default(),
            silent: Mutex::default(),
        }
    }

    /// The peer for an owner, or `None` while it is suspended.
    pub fn of(&self, owner: &SlotOwner) -> Option<Arc<dyn SlotPeer>> {
        if owner.worker == self.me {
            return Some(Arc::new(self.own.clone()));
        }
        let mut known = lock(&self.known);
        if let Some(peer) = known.get_mut(&owner.worker).filter(|peer| peer.serves == owner.serves) {
            if peer.suspended.is_some_and(|until| Instant::now() < until) {
                return None;
            }
            return Some(Arc::clone(&peer.peer));
        }
        let peer = self.dial.dial(owner)?;
        known.insert(
            owner.worker,
            CachedPeer {
                serves: owner.serves.clone(),
                peer: Arc::clone(&peer),
                suspended: None,
                failures: 0,
            },
        );
        Some(peer)
    }

    /// Suspends an owner that did not answer a call, which began at `called`. Returns false if it is unknown or already suspended.
    pub(crate) fn suspend(&self, worker: WorkerId, called: Instant) -> bool {
        let now = Instant::now();
        match lock(&self.known).get_mut(&worker) {
            Some(peer) => {
                if peer.suspended.is_some_and(|until| now < until) {
                    // The failed call began before the suspension.
                    return false;
                }
                let time = SUSPENDED * 1_u32.checked_shl(peer.failures.min(8)).unwrap_or(1);
                peer.suspended = Some(now + time.min(SUSPENDED_MAX));
                peer.failures = peer.failures.saturating_add(1);
                lock(&self.silent).entry(worker).or_insert_with(|| SilentPeer {
                    serves: peer.serves.clone(),
                    peer: Arc::clone(&peer.peer),
                    since: called,
                });
                true
            }
            None => false,
        }
    }

    pub(crate) fn resume(&self, worker: WorkerId) {
        if let Some(peer) = lock(&self.known).get_mut(&worker) {
            peer.suspended = None;
            peer.failures = 0;
        }
        self.stop_probing(worker);
    }

    pub(crate) fn stop_probing(&self, worker: WorkerId) {
        lock(&self.silent).remove(&worker);
    }

    /// How long the peer that fell silent last has been silent. `None` if all peers answer.
    pub(crate) fn shortest_silence(&self) -> Option<Duration> {
        lock(&self.silent).values().map(|silent| silent.since.elapsed()).min()
    }

    /// Probes the silent peers, and returns those that still do not answer.
    pub(crate) async fn probe_silent(&self) -> Vec<v1::SilentPeer> {
        let probes = lock(&self.silent)
            .clone()
            .into_iter()
            .map(|(worker, silent)| async move {
                if answers(silent.peer.as_ref()).await {
                    self.stop_probing(worker);
                    return None;
                }
                Some(v1::SilentPeer {
                    worker: worker.0,
                    silent_ms: u64::try_from(silent.since.elapsed().as_millis()).unwrap_or(u64::MAX),
                    serves: silent.serves,
                })
            });
        futures::future::join_all(probes).await.into_iter().flatten().collect()
    }

    /// Drops the channels to workers that no longer own slots.
    pub fn keep(&self, owners: &[SlotOwner]) {
        lock(&self.known).retain(|worker, _| owners.iter().any(|owner| owner.worker == *worker));
    }
}
