//! Sends a Raft snapshot in pieces, on its own stream.

use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tresor_coordinator_raft::store::tables::View;
use tresor_coordinator_raft::store::{Outgoing, SnapshotEnd, StoreError};
use tresor_proto::v1;
use tresor_proto::v1::peer_client::PeerClient;

/// Pieces read ahead of the connection: with [`tresor_coordinator_raft::store::PIECE_BYTES`] a few MiB.
const AHEAD: usize = 4;

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("read the rows to send")]
    Read(#[from] StoreError),
    #[error("send a snapshot: {0}")]
    Send(String),
    #[error("the snapshot was not taken: {0}")]
    NotTaken(String),
}

/// Sends the snapshot that Raft's `message` announces. Returns when the receiver has verified it on disk, or has declined it.
/// After an error, Raft is told and retries with a new snapshot.
pub async fn send<V: View>(channel: Channel, message: Vec<u8>, mut outgoing: Outgoing<V>) -> Result<(), SnapshotError> {
    let (pieces, stream) = tresor_runtime::blocking_channel(AHEAD);
    // Reading waits for the disk, so it runs on its own thread. The thread ends with the stream.
    let reading = tresor_runtime::spawn_blocking(move || -> Result<(), StoreError> {
        let mut message = message;
        let mut number = 0;
        loop {
            let piece = outgoing.next_piece()?;
            let (rows, end) = match piece {
                Some(piece) => {
                    number = piece.number;
                    (piece.bytes, None)
                }
                None => (Vec::new(), outgoing.end().map(end_message)),
            };
            let last = end.is_some();
            let piece = v1::SnapshotPiece {
                message: std::mem::take(&mut message).into(),
                number,
                rows: rows.into(),
                end,
            };
            if !tresor_runtime::blocking_send(&pieces, piece) || last {
                return Ok(());
            }
        }
    });
    let answer = PeerClient::new(channel).snapshot(ReceiverStream::new(stream)).await;
    match reading.await {
        Ok(read) => read?,
        Err(_) => {
            return Err(SnapshotError::Send(String::from("the reading thread ended")));
        }
    }
    let answer = answer.map_err(|status| SnapshotError::Send(status.message().to_owned()))?;
    let v1::SnapshotResult { taken, why } = answer.into_inner();
    if taken {
        Ok(())
    } else {
        Err(SnapshotError::NotTaken(why))
    }
}

fn end_message(end: SnapshotEnd) -> v1::SnapshotEnd {
    v1::SnapshotEnd {
        pieces: end.pieces,
        rows: end.rows,
        digest: end.digest.to_vec().into(),
    }
}
