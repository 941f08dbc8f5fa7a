//! Reads chunks, leaves and nodes through a gateway.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tresor_proto::v1;
use tresor_storage::ids::Location;
use tresor_storage::seal::{Codec, decompress};
use tresor_storage::tasks::finished;
use tresor_storage::throttle::{Direction, ThrottleChain};
use tresor_storage::vault::piece_source::{PIECES_BYTES_MAX, PieceSource, WantedPiece};
use tresor_storage::vault::{VaultError, names};
use tresor_storage::{FormatError, Result};

use super::client::{Client, Gateways, backend_error, traced};
use super::wire;

const MALFORMED: FormatError = FormatError::Malformed("answer of a gateway", "does not have the wanted pieces");

pub(super) struct GatewayPieces {
    pub(super) gateways: Arc<Gateways>,
    pub(super) pace: ThrottleChain,
}

/// The bytes of all found pieces.
async fn plain_data(answer: &v1::GatewayPieces) -> Result<Bytes> {
    let length: u64 = answer.pieces.iter().map(|piece| u64::from(piece.length)).sum();
    let data = answer.data.clone();
    match answer.is_compressed {
        _ if length > PIECES_BYTES_MAX as u64 => Err(MALFORMED.into()),
        false if data.len() as u64 == length => Ok(data),
        false => Err(MALFORMED.into()),
        true => {
            let plain =
                tresor_runtime::spawn_blocking(move || decompress(Codec::Zstd, &data, length as u32, Vec::new()));
            Ok(finished(plain.await).ok_or(VaultError::Stopped)??.into())
        }
    }
}

#[async_trait]
impl PieceSource for GatewayPieces {
    async fn read(&self, wanted: &[WantedPiece]) -> Result<Vec<Result<Bytes>>> {
        let read = |mut client: Client| {
            let message = v1::GatewayPiecesRequest {
                access: self.gateways.access(),
                pieces: wanted.iter().map(wire::wanted).collect(),
            };
            async move { client.pieces(traced(message)).await }
        };
        let answer = self.gateways.call(read).await;
        let answer = answer.map_err(|error| backend_error("read", names::PACKS, error))?;
        self.pace.take(Direction::Download, answer.data.len()).await;
        if answer.pieces.len() != wanted.len() {
            return Err(MALFORMED.into());
        }
        let mut data = plain_data(&answer).await?;
        let pieces = wanted.iter().zip(&answer.pieces).map(|(wanted, found)| {
            let piece = data.split_to(found.length as usize);
            wire::check_state(found.state, || names::pack(wanted.hint.pack))?;
            Ok(piece)
        });
        Ok(pieces.collect())
    }

    async fn places_now(&self, hints: &[Location]) -> Option<Vec<Location>> {
        let relocate = |mut client: Client| {
            let message = v1::GatewayRelocateRequest {
                access: self.gateways.access(),
                hints: hints.iter().copied().map(wire::location).collect(),
            };
            async move { client.relocate(traced(message)).await }
        };
        // The old hints stay valid, and the backup's next call meets the same error.
        let places = self.gateways.call(relocate).await.ok()?.locations;
        (places.len() == hints.len()).then(|| places.into_iter().map(wire::location_of).collect())
    }
}
