//! Sends Raft messages to the other members. Each member has a stream that reconnects by itself, and the node never blocks on it.
//!
//! A message that cannot be sent at once is dropped. Raft resends what matters, and a delayed message would be
//! stale. So a dead or slow member costs a bounded queue, and a connection attempt every few seconds.

mod outgoing;
mod snapshots;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tresor_vocabulary::ids::MemberId;

use crate::node::disk_space::DiskSpaces;

pub use snapshots::send as send_snapshot;

/// Most messages queued for one member: more than a leader has in flight.
const QUEUE_MAX: usize = 1024;

/// Opens a channel to a member at an address. The channel presents this coordinator's certificate and accepts only that member.
pub type Dial = Arc<dyn Fn(MemberId, &str) -> Option<Channel> + Send + Sync>;

struct Peer {
    address: String,
    queue: mpsc::Sender<Bytes>,
    stop: CancellationToken,
}

pub(crate) struct Peers {
    dial: Dial,
    runtime: tokio::runtime::Handle,
    peers: BTreeMap<MemberId, Peer>,
    me: MemberId,
    disks: DiskSpaces,
}

impl Peers {
    /// Starts without streams. They will run on `runtime`.
    pub(crate) fn new(dial: Dial, runtime: tokio::runtime::Handle, (me, disks): (MemberId, DiskSpaces)) -> Self {
        Self {
            dial,
            runtime,
            peers: BTreeMap::new(),
            me,
            disks,
        }
    }

    /// Opens a stream to each of these members, and closes all other streams.
    pub(crate) fn set_members<'a>(&mut self, members: impl IntoIterator<Item = (MemberId, &'a str)>) {
        let wanted: BTreeMap<MemberId, &str> = members.into_iter().collect();
        self.peers.retain(|id, peer| {
            let stays = wanted.get(id).is_some_and(|address| *address == peer.address);
            if !stays {
                peer.stop.cancel();
            }
            stays
        });
        for (id, address) in wanted {
            if self.peers.contains_key(&id) {
                continue;
            }
            let (queue, waiting) = mpsc::channel(QUEUE_MAX);
            let stop = CancellationToken::new();
            let dial = Arc::clone(&self.dial);
            let to = address.to_owned();
            let (me, disks) = (self.me, self.disks.clone());
            self.runtime.spawn(outgoing::run(
                move || dial(id, &to),
                move || disks.of(me),
                waiting,
                stop.clone(),
            ));
            let peer = Peer {
                address: address.to_owned(),
                queue,
                stop,
            };
            self.peers.insert(id, peer);
        }
    }

    /// Queues a message, or drops it. Returns whether it was queued.
    pub(crate) fn send(&self, to: MemberId, message: Vec<u8>) -> bool {
        self.peers
            .get(&to)
            .is_some_and(|peer| peer.queue.try_send(message.into()).is_ok())
    }

    /// Opens a separate channel to a member, so that a large snapshot does not delay heartbeats.
    pub(crate) fn channel(&self, to: MemberId) -> Option<Channel> {
        let peer = self.peers.get(&to)?;
        // A channel connects on the runtime that created it, and the caller's runtime has only timers, no I/O.
        let _network = self.runtime.enter();
        (self.dial)(to, &peer.address)
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        for peer in self.peers.values() {
            peer.stop.cancel();
        }
    }
}
