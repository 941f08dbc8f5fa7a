//! Serves `slots.proto` to other workers. The listener authenticates callers, and this module validates their requests.

use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use tonic::{Request, Response, Status};
use tresor_proto::v1;
use tresor_proto::v1::slots_server::Slots;

use super::owner::Owner;
use super::peer::{PeerError, SlotPeer as _};
use super::revoked::{Revoked, refused};
use super::wire::{self, ChangeOutcome, Malformed};

/// Bytes of a pack listing per message.
const PIECE: usize = 1 << 20;

#[derive(Clone)]
pub(super) struct SlotService {
    pub(super) owner: Owner,
    pub(super) callers: Revoked,
}

impl From<Malformed> for Status {
    fn from(error: Malformed) -> Self {
        refused("invalid", error.to_string())
    }
}

impl From<PeerError> for Status {
    fn from(error: PeerError) -> Self {
        let kind = match error {
            PeerError::Fenced(_) => "fenced",
            PeerError::Refused(_) => "invalid",
            PeerError::Failed(_) | PeerError::Unreachable(_) => "retry",
        };
        refused(kind, error.to_string())
    }
}

#[tonic::async_trait]
impl Slots for SlotService {
    async fn lookup(
        &self,
        request: Request<v1::SlotLookupRequest>,
    ) -> Result<Response<v1::SlotLookupResponse>, Status> {
        let (caller, message) = self.callers.check_who(request)?;
        let (vault, session) = wire::session_of(message.session)?;
        self.callers.check_index_user(caller, vault)?;
        let asked = wire::asked(message.ask)?;
        let answers = self.owner.lookup(vault, session, asked, message.claimant).await?;
        Ok(Response::new(wire::answers(&answers)))
    }

    async fn insert(&self, request: Request<v1::SlotInsertRequest>) -> Result<Response<v1::SlotChanged>, Status> {
        let (caller, message) = self.callers.check_who(request)?;
        let (vault, session) = wire::session_of(message.session)?;
        self.callers.check_index_user(caller, vault)?;
        let asked = wire::asked(message.ask)?;
        let locations = wire::locations_of(message.locations)?;
        let entries = wire::located(asked, locations)?;
        let changed = self.owner.insert(vault, session, entries, message.whole_at).await;
        Ok(Response::new(wire::changed(&changed?)))
    }

    async fn locate(
        &self,
        request: Request<v1::SlotLocateRequest>,
    ) -> Result<Response<v1::SlotLookupResponse>, Status> {
        let (caller, message) = self.callers.check_who(request)?;
        let vault = wire::vault_of(&message.vault)?;
        self.callers.check_index_user(caller, vault)?;
        let asked = wire::asked(message.ask)?;
        let cluster = tresor_storage::ids::ClusterId(message.cluster);
        let answers = self.owner.locate(vault, cluster, asked).await?;
        Ok(Response::new(wire::answers(&answers)))
    }

    /// A no-op that workers of earlier versions may call. Pack lists now retire packs, and moved chunks are inserted like new ones.
    async fn replace(&self, request: Request<v1::SlotReplaceRequest>) -> Result<Response<v1::SlotChanged>, Status> {
        let message = self.callers.check(request)?;
        let asked = wire::asked(message.ask)?;
        Ok(Response::new(wire::changed(&vec![
            ChangeOutcome::Otherwise;
            asked.len()
        ])))
    }

    async fn mark_lost(&self, request: Request<v1::SlotMarkLostRequest>) -> Result<Response<v1::SlotChanged>, Status> {
        let (caller, message) = self.callers.check_who(request)?;
        let vault = wire::vault_of(&message.vault)?;
        self.callers.check_index_user(caller, vault)?;
        let asked = wire::asked(message.ask)?;
        let locations = wire::locations_of(message.locations)?;
        let entries = wire::located(asked, locations)?;
        let cluster = tresor_storage::ids::ClusterId(message.cluster);
        let changed = self.owner.mark_lost(vault, cluster, entries).await?;
        Ok(Response::new(wire::changed(&changed)))
    }

    async fn add_damage(
        &self,
        request: Request<v1::SlotAddDamageRequest>,
    ) -> Result<Response<v1::SlotAddDamageResponse>, Status> {
        let (caller, message) = self.callers.check_who(request)?;
        let vault = wire::vault_of(&message.vault)?;
        self.callers.check_index_user(caller, vault)?;
        let damage = wire::damage_of(message.damage)?;
        let cluster = tresor_storage::ids::ClusterId(message.cluster);
        self.owner.add_damage(vault, cluster, damage).await?;
        Ok(Response::new(v1::SlotAddDamageResponse {}))
    }

    async fn damage(
        &self,
        request: Request<v1::SlotDamageRequest>,
    ) -> Result<Response<v1::SlotDamageResponse>, Status> {
        let (caller, message) = self.callers.check_who(request)?;
        let vault = wire::vault_of(&message.vault)?;
        self.callers.check_index_user(caller, vault)?;
        let cluster = tresor_storage::ids::ClusterId(message.cluster);
        let damage = self.owner.damage(vault, cluster).await?;
        Ok(Response::new(v1::SlotDamageResponse {
            damage: wire::damage(&damage),
        }))
    }

    async fn count(&self, request: Request<v1::SlotCountRequest>) -> Result<Response<v1::SlotCountResponse>, Status> {
        let (caller, message) = self.callers.check_who(request)?;
        let vault = wire::vault_of(&message.vault)?;
        self.callers.check_index_user(caller, vault)?;
        let cluster = tresor_storage::ids::ClusterId(message.cluster);
        let entries = self.owner.count(vault, cluster).await?;
        Ok(Response::new(v1::SlotCountResponse { entries }))
    }

    type PacksStream = BoxStream<'static, Result<v1::SlotPacksPiece, Status>>;

    async fn packs(&self, request: Request<v1::SlotPacksRequest>) -> Result<Response<Self::PacksStream>, Status> {
        let (caller, message) = self.callers.check_who(request)?;
        let vault = wire::vault_of(&message.vault)?;
        self.callers.check_index_user(caller, vault)?;
        let list = self.owner.packs(vault, message.wave).boxed().await?;
        let pieces = (0..list.len().div_ceil(PIECE)).map(move |piece| {
            let end = list.len().min((piece + 1) * PIECE);
            Ok(v1::SlotPacksPiece {
                bytes: list.slice(piece * PIECE..end),
            })
        });
        Ok(Response::new(stream::iter(pieces).boxed()))
    }
}
