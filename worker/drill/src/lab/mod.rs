//! The lab: a private network from which no frame reaches a host or production.
//!
//! A lab is one [`process`] in its own namespaces, whose only connection is a socket to the worker's `hub`. Each VM is a `member`, which
//! passes the frames of its cards to that hub. Members on other hosts use the workers' mutual TLS (`remote`).

mod addressing;
pub(crate) mod hub;
pub(crate) mod member;
pub mod process;
pub(crate) mod remote;
mod tap;

use std::io;

use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tresor_proto::v1::{LabCard, LabJoin, LabMessage, LabReply, lab_message::Body};

pub use hub::Labs;

/// Messages in each queue. A full queue drops frames, as a switch does, so a paused VM blocks nobody.
const QUEUE: usize = 256;
/// QEMU's largest frame has 68 KiB.
const PACKET_MAX: usize = 128 << 10;

/// A member's connection to a hub.
pub(crate) struct Link {
    to_lab: mpsc::Sender<Body>,
    from_lab: mpsc::Receiver<Body>,
}

/// Starts a lab with one network card and no VM, to test that this host can.
#[doc(hidden)]
pub async fn probe(config: &crate::DrillConfig) -> Result<(), String> {
    let join = LabJoin {
        cards: vec![LabCard {
            mac: String::from("52:54:00:00:00:01"),
            network: String::from("probe"),
        }],
        ..LabJoin::default()
    };
    let replied = async {
        let mut lab = config.labs.start().await?;
        write_message(&mut lab, &message(0, Body::Join(join))).await?;
        loop {
            if let Some(Body::Reply(reply)) = read_message(&mut lab).await?.body {
                return Ok::<_, io::Error>(reply);
            }
        }
    };
    match replied.await {
        Ok(reply) if reply.error.is_empty() => Ok(()),
        Ok(reply) => Err(reply.error),
        Err(error) => Err(format!("the lab does not answer: {error}")),
    }
}

/// Reads a big-endian length and that many bytes. QEMU's socket backend frames its packets in this way.
async fn read_packet(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = from.read_u32().await? as usize;
    if length > PACKET_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut packet = vec![0; length];
    from.read_exact(&mut packet).await?;
    Ok(packet)
}

async fn write_packet(to: &mut (impl AsyncWrite + Unpin), packet: &[u8]) -> io::Result<()> {
    to.write_all(&[&(packet.len() as u32).to_be_bytes(), packet].concat())
        .await
}

/// Reads a message from the socket between a hub and its lab. Not cancel safe.
pub async fn read_message(from: &mut (impl AsyncRead + Unpin)) -> io::Result<LabMessage> {
    Ok(LabMessage::decode(read_packet(from).await?.as_slice())?)
}

pub async fn write_message(to: &mut (impl AsyncWrite + Unpin), message: &LabMessage) -> io::Result<()> {
    write_packet(to, &message.encode_to_vec()).await
}

/// Writes a queue to a socket, until either ends.
async fn write_all(mut to: impl AsyncWrite + Unpin, mut queue: mpsc::Receiver<LabMessage>) {
    while let Some(message) = queue.recv().await
        && write_message(&mut to, &message).await.is_ok()
    {}
}

fn message(member: u32, body: Body) -> LabMessage {
    LabMessage {
        member,
        body: Some(body),
    }
}

/// A reply with the guest's failure, if any, or with the lab's own error.
fn reply(result: Result<Option<String>, String>) -> Body {
    Body::Reply(match result {
        Ok(failure) => LabReply {
            failure: failure.unwrap_or_default(),
            error: String::new(),
        },
        Err(error) => LabReply {
            failure: String::new(),
            error,
        },
    })
}
