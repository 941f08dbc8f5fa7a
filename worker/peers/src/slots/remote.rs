//! Asks another worker about its slots, over gRPC.

use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use tonic::transport::Channel;
use tonic::{Response, Status};
use tresor_proto::v1::slots_client::SlotsClient;
use tresor_proto::v1::{self, ErrorInfo};
use tresor_storage::ids::{ClusterId, Location};
use tresor_storage::index::IndexSession;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::VaultId;
use tresor_worker_lease::client::{self, request};
use tresor_worker_lease::port::CallError;

use super::peer::{Answers, Changes, Damaged, Entries, PeerError, SlotPeer};
use super::wire::{self, GrantedChunkId, Malformed};

/// Timeout for a lookup of 512 ids, a thousand times the usual latency. After it the caller stores the chunks as new.
const LOOKUP: Duration = Duration::from_secs(3);
/// Timeout for a change, which waits for the owner's disk.
const CHANGE: Duration = Duration::from_secs(10);
/// Timeout for each message of a finished pack listing.
const PIECE: Duration = Duration::from_secs(30);
/// Timeout for the owner to list the packs.
const LIST: Duration = Duration::from_secs(330);
/// Largest accepted pack listing: ten million packs of a million sessions.
const LIST_MAX: usize = 256 << 20;

pub(super) struct Remote {
    client: SlotsClient<Channel>,
}

impl Remote {
    pub(super) fn new(channel: Channel) -> Self {
        Self {
            client: SlotsClient::new(channel)
                .max_decoding_message_size(wire::MESSAGE_MAX)
                .max_encoding_message_size(wire::MESSAGE_MAX),
        }
    }
}

async fn answered<T>(
    deadline: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, PeerError> {
    match tokio::time::timeout(deadline, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(error_of(&status)),
        Err(_) => Err(PeerError::Unreachable(format!(
            "nothing within {} s",
            deadline.as_secs()
        ))),
    }
}

fn error_of(status: &Status) -> PeerError {
    let is_ours = ErrorInfo::of(status).is_some();
    match client::error_of(status) {
        CallError::Refused { kind, why, .. } => match kind {
            Kind::Fenced => PeerError::Fenced(why),
            Kind::Invalid => PeerError::Refused(why),
            _ => PeerError::Failed(why),
        },
        CallError::Unanswered(why) if !is_ours => PeerError::Unreachable(why),
        CallError::Unanswered(why) | CallError::Unreadable(why) | CallError::Moved(why) => PeerError::Failed(why),
    }
}

impl From<Malformed> for PeerError {
    fn from(error: Malformed) -> Self {
        Self::Failed(format!("its answer is invalid: {error}"))
    }
}

fn split(entries: &[(GrantedChunkId, Location)]) -> (Option<v1::SlotAsk>, Option<v1::Locations>) {
    let asked: Vec<GrantedChunkId> = entries.iter().map(|(asked, _)| *asked).collect();
    let locations = wire::locations(entries.iter().map(|(_, at)| at));
    (Some(wire::ask(&asked)), Some(locations))
}

#[async_trait]
impl SlotPeer for Remote {
    async fn lookup(&self, vault: VaultId, session: IndexSession, asked: Vec<GrantedChunkId>, holder: u64) -> Answers {
        let message = v1::SlotLookupRequest {
            session: Some(wire::session(vault, session)),
            ask: Some(wire::ask(&asked)),
            claimant: holder,
        };
        let mut client = self.client.clone();
        let answer = answered(LOOKUP, client.lookup(request(message, LOOKUP))).await?;
        Ok(wire::answers_of(answer, asked.len())?)
    }

    async fn insert(&self, vault: VaultId, session: IndexSession, entries: Entries, whole_at: u64) -> Changes {
        let (ask, locations) = split(&entries);
        let message = v1::SlotInsertRequest {
            session: Some(wire::session(vault, session)),
            ask,
            locations,
            whole_at,
        };
        let mut client = self.client.clone();
        let answer = answered(CHANGE, client.insert(request(message, CHANGE))).await?;
        Ok(wire::changed_of(&answer.kinds, entries.len())?)
    }

    async fn locate(&self, vault: VaultId, cluster: ClusterId, asked: Vec<GrantedChunkId>) -> Answers {
        let message = v1::SlotLocateRequest {
            vault: vault.0.to_vec().into(),
            cluster: cluster.0,
            ask: Some(wire::ask(&asked)),
        };
        let mut client = self.client.clone();
        let answer = answered(LOOKUP, client.locate(request(message, LOOKUP))).await?;
        Ok(wire::answers_of(answer, asked.len())?)
    }

    async fn mark_lost(&self, vault: VaultId, cluster: ClusterId, entries: Entries) -> Changes {
        let (ask, locations) = split(&entries);
        let message = v1::SlotMarkLostRequest {
            vault: vault.0.to_vec().into(),
            cluster: cluster.0,
            ask,
            locations,
        };
        let mut client = self.client.clone();
        let answer = answered(CHANGE, client.mark_lost(request(message, CHANGE))).await?;
        Ok(wire::changed_of(&answer.kinds, entries.len())?)
    }

    async fn add_damage(&self, vault: VaultId, cluster: ClusterId, damage: Damaged) -> Result<(), PeerError> {
        let message = v1::SlotAddDamageRequest {
            vault: vault.0.to_vec().into(),
            cluster: cluster.0,
            damage: wire::damage(&damage),
        };
        let mut client = self.client.clone();
        answered(CHANGE, client.add_damage(request(message, CHANGE))).await?;
        Ok(())
    }

    async fn damage(&self, vault: VaultId, cluster: ClusterId) -> Result<Damaged, PeerError> {
        let message = v1::SlotDamageRequest {
            vault: vault.0.to_vec().into(),
            cluster: cluster.0,
        };
        let mut client = self.client.clone();
        let answer = answered(LOOKUP, client.damage(request(message, LOOKUP))).await?;
        Ok(wire::damage_of(answer.damage)?)
    }

    async fn count(&self, vault: VaultId, cluster: ClusterId) -> Result<u64, PeerError> {
        let message = v1::SlotCountRequest {
            vault: vault.0.to_vec().into(),
            cluster: cluster.0,
        };
        let mut client = self.client.clone();
        Ok(answered(LOOKUP, client.count(request(message, LOOKUP))).await?.entries)
    }

    async fn packs(&self, vault: VaultId, wave: u64) -> Result<Bytes, PeerError> {
        let message = v1::SlotPacksRequest {
            vault: vault.0.to_vec().into(),
            wave,
            ..Default::default()
        };
        let mut client = self.client.clone();
        // The answer begins when the list is complete.
        let mut stream = answered(LIST, client.packs(message)).await?;
        let mut list = BytesMut::new();
        loop {
            match tokio::time::timeout(PIECE, stream.message()).await {
                Ok(Ok(Some(piece))) if list.len() + piece.bytes.len() <= LIST_MAX => {
                    list.extend_from_slice(&piece.bytes);
                }
                Ok(Ok(Some(_))) => return Err(Malformed("a list of packs without an end").into()),
                Ok(Ok(None)) => return Ok(list.freeze()),
                Ok(Err(status)) => return Err(error_of(&status)),
                Err(_) => {
                    return Err(PeerError::Unreachable(String::from("a list of packs stopped half way")));
                }
            }
        }
    }
}
