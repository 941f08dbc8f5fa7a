//! The service for other coordinators.
//!
//! The gate admits only coordinators of this cluster. `from` is the member id in the certificate, whatever a message claims.

use std::sync::atomic::{AtomicU64, Ordering};

use tonic::{Request, Response, Status, Streaming};
use tresor_coordinator_node::node::Handle;
use tresor_coordinator_node::node::disk_space::DiskSpace;
use tresor_coordinator_node::node::driver::SenderInfo;
use tresor_coordinator_node::node::inbox::{Inbox, SnapshotStep};
use tresor_coordinator_node::node::log_versions::FORM_UNSAID;
use tresor_coordinator_raft::store::{SnapshotEnd, SnapshotPiece};
use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Actor;
use tresor_proto::v1;
use tresor_proto::v1::peer_server::Peer;
use tresor_vocabulary::ids::MemberId;

use super::caller::Caller;

#[derive(Debug)]
pub struct PeerService {
    inbox: Inbox,
    handle: Handle,
    calls: AtomicU64,
}

impl PeerService {
    /// Delivers incoming messages to `inbox`, and uses `handle` to detect removed members.
    pub fn new(inbox: Inbox, handle: Handle) -> Self {
        Self {
            inbox,
            handle,
            calls: AtomicU64::new(1),
        }
    }

    async fn receive(&self, from: MemberId, mut pieces: Streaming<v1::SnapshotPiece>) -> Result<(), String> {
        let call = self.calls.fetch_add(1, Ordering::Relaxed);
        let mut begun = false;
        loop {
            let piece = match pieces.message().await {
                Ok(Some(piece)) => piece,
                Ok(None) => return Err(String::from("the stream ended before the snapshot did")),
                Err(status) => return Err(format!("the stream broke: {}", status.message())),
            };
            if !begun {
                begun = true;
                let message = piece.message;
                self.inbox.step(call, SnapshotStep::Begin { from, message }).await?;
            }
            match piece.end {
                None => {
                    let piece = SnapshotPiece {
                        number: piece.number,
                        bytes: piece.rows.to_vec(),
                    };
                    self.inbox.step(call, SnapshotStep::Piece(piece)).await?;
                }
                Some(end) => {
                    let digest =
                        <[u8; 32]>::try_from(end.digest.as_ref()).map_err(|_| String::from("a digest has 32 bytes"))?;
                    let end = SnapshotEnd {
                        pieces: end.pieces,
                        rows: end.rows,
                        digest,
                    };
                    return self.inbox.step(call, SnapshotStep::End(end)).await;
                }
            }
        }
    }
}

fn member<T>(request: &Request<T>) -> Result<MemberId, Status> {
    match request.extensions().get::<Caller>().map(|caller| &caller.actor) {
        Some(Actor::Member(id)) => Ok(*id),
        _ => Err(Status::permission_denied("only coordinators call each other here")),
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn messages(
        &self,
        request: Request<Streaming<v1::RaftMessage>>,
    ) -> Result<Response<v1::MessagesEnd>, Status> {
        let from = member(&request)?;
        let mut messages = request.into_inner();
        while let Some(message) = messages.message().await? {
            // The certificate was checked only when the connection opened, so check for removal on each message.
            let is_removed = |state: &State| state.members().get(&from).is_some_and(|row| row.removed);
            if self.handle.read(is_removed) {
                return Err(Status::permission_denied("this coordinator was removed"));
            }
            let clock_ms = message.wall_ms.saturating_sub(jiff::Timestamp::now().as_millisecond());
            let (free, size) = (message.disk_free, message.disk_size);
            self.handle.disks().note(from, DiskSpace { free, size });
            let form = u16::try_from(message.form).unwrap_or(u16::MAX).max(FORM_UNSAID);
            self.inbox.message(from, message.message, SenderInfo { clock_ms, form });
        }
        Ok(Response::new(v1::MessagesEnd {}))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotPiece>>,
    ) -> Result<Response<v1::SnapshotResult>, Status> {
        let from = member(&request)?;
        let result = self.receive(from, request.into_inner()).await;
        if let Err(why) = &result {
            tracing::warn!(%from, why, "a snapshot was not taken");
        }
        Ok(Response::new(v1::SnapshotResult {
            taken: result.is_ok(),
            why: result.err().unwrap_or_default(),
        }))
    }
}
