//! One stream to one member.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tresor_coordinator_state::entry::LOG_VERSION;
use tresor_proto::v1::RaftMessage;
use tresor_proto::v1::peer_client::PeerClient;
use tresor_vocabulary::pauses::{Backoff, BackoffBounds};

use crate::node::disk_space::DiskSpace;

/// Messages handed to the connection and not yet sent.
const IN_FLIGHT_MAX: usize = 256;
/// Backoff after a broken stream. The first pause is below an election timeout. The longest bounds the delay until a returning member is reached.
const PAUSES: BackoffBounds = BackoffBounds {
    first: Duration::from_millis(100),
    longest: Duration::from_secs(3),
};
/// A stream that lasts this long resets the backoff.
const GOOD: Duration = Duration::from_secs(5);

/// Sends the messages from `waiting` until `stop`. Messages that arrive while no stream is open are dropped.
pub(super) async fn run(
    dial: impl Fn() -> Option<Channel> + Send,
    own_disk: impl Fn() -> DiskSpace + Send,
    mut waiting: mpsc::Receiver<Bytes>,
    stop: CancellationToken,
) {
    let mut backoff = Backoff::new(PAUSES);
    loop {
        let begun = Instant::now();
        if let Some(channel) = dial() {
            let (stream, messages) = mpsc::channel(IN_FLIGHT_MAX);
            let mut client = PeerClient::new(channel);
            let mut call = Box::pin(client.messages(ReceiverStream::new(messages)));
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    ended = &mut call => {
                        if let Err(status) = ended {
                            tracing::debug!(code = ?status.code(), message = status.message(), "a stream to a coordinator broke");
                        }
                        break;
                    }
                    message = waiting.recv() => {
                        let Some(message) = message else { return };
                        let wall_ms = jiff::Timestamp::now().as_millisecond();
                        let DiskSpace { free: disk_free, size: disk_size } = own_disk();
                        let message = RaftMessage { message, wall_ms, form: u32::from(LOG_VERSION), disk_free, disk_size };
                        // The queue is full, because the other side is slower. Raft sends the message again.
                        let _ = stream.try_send(message);
                    }
                }
            }
        }
        if begun.elapsed() >= GOOD {
            backoff.reset();
        }
        let rest = tokio::time::sleep(backoff.pause());
        tokio::pin!(rest);
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = &mut rest => break,
                message = waiting.recv() => if message.is_none() { return },
            }
        }
    }
}
