//! One VM's end of a lab: the connections of its cards, and its requests for checks.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tresor_proto::v1::{LabCheck, LabFrame, LabJoin, LabReply, lab_message::Body};

use super::{Link, QUEUE, read_packet, write_packet};
use crate::DrillError;

/// QEMU connects its cards while it starts, so this only ends a hang.
const CONNECT_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Member {
    to_lab: mpsc::Sender<Body>,
    replies: Mutex<mpsc::Receiver<LabReply>>,
    /// The frames for each card that is not connected yet.
    cards: std::vec::IntoIter<mpsc::Receiver<LabFrame>>,
    ended: CancellationToken,
    tasks: JoinSet<()>,
}

impl Member {
    pub(crate) async fn join(Link { to_lab, mut from_lab }: Link, join: LabJoin) -> Result<Self, DrillError> {
        let (to_cards, cards): (Vec<_>, Vec<_>) = join.cards.iter().map(|_| mpsc::channel(QUEUE)).unzip();
        let ((to_replies, replies), ended, mut tasks) = (mpsc::channel(1), CancellationToken::new(), JoinSet::new());
        let guard = ended.clone().drop_guard();
        tasks.spawn(async move {
            let _guard = guard;
            while let Some(body) = from_lab.recv().await {
                match body {
                    Body::Frame(frame) => drop(to_cards.get(frame.card as usize).map(|card| card.try_send(frame))),
                    Body::Reply(reply) => drop(to_replies.try_send(reply)),
                    _ => {}
                }
            }
        });
        let member = Self {
            to_lab,
            replies: Mutex::new(replies),
            cards: cards.into_iter(),
            ended,
            tasks,
        };
        member.request(Body::Join(join)).await?;
        Ok(member)
    }

    /// Passes the frames of the next card.
    pub(crate) fn connect(&mut self, card: u32, stream: TcpStream) {
        let mut frames = self.cards.next().expect("each card has joined");
        let ((reader, mut writer), to_lab) = (stream.into_split(), self.to_lab.clone());
        self.tasks.spawn(async move {
            let mut reader = BufReader::new(reader);
            while let Ok(data) = read_packet(&mut reader).await {
                let _ = to_lab
                    .send(Body::Frame(LabFrame {
                        card,
                        data: data.into(),
                    }))
                    .await;
            }
        });
        self.tasks.spawn(async move {
            while let Some(frame) = frames.recv().await
                && write_packet(&mut writer, &frame.data).await.is_ok()
            {}
        });
    }

    /// Tries a check once. Returns why the guest failed it.
    pub(crate) async fn check(&self, check: LabCheck) -> Result<Option<String>, DrillError> {
        self.request(Body::Check(check)).await
    }

    async fn request(&self, body: Body) -> Result<Option<String>, DrillError> {
        let mut replies = self.replies.lock().await;
        // If the lab has ended, so have the replies.
        let _ = self.to_lab.send(body).await;
        match replies.recv().await {
            Some(reply) if reply.error.is_empty() => Ok(tresor_proto::some(reply.failure)),
            Some(reply) => Err(DrillError::Unproven(reply.error)),
            None => Err(self.ended().await),
        }
    }

    pub(crate) async fn ended(&self) -> DrillError {
        self.ended.cancelled().await;
        DrillError::Unproven(String::from("the lab has ended"))
    }
}

/// The loopback port to which QEMU connects one card.
pub(crate) struct CardPort {
    listener: TcpListener,
    pub(crate) port: u16,
}

impl CardPort {
    pub(crate) async fn open() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        Ok(Self {
            port: listener.local_addr()?.port(),
            listener,
        })
    }

    /// Takes one connection from one of these users, and closes the port. Any other local user could read and inject frames.
    pub(crate) async fn accept(self, users: &[u32]) -> io::Result<TcpStream> {
        let accepting = async {
            loop {
                let (stream, peer) = self.listener.accept().await?;
                let mut user = None;
                // The kernel may skip a row while other sockets open and close.
                for _ in 0..5 {
                    let table = tokio::fs::read_to_string("/proc/self/net/tcp").await?;
                    user = owner(&table, peer, stream.local_addr()?);
                    if user.is_some() {
                        break;
                    }
                }
                if user.is_some_and(|user| users.contains(&user)) {
                    stream.set_nodelay(true)?;
                    return Ok(stream);
                }
                tracing::warn!(
                    user,
                    "refused a connection to a card's port, because it is not from QEMU's user"
                );
            }
        };
        tokio::time::timeout(CONNECT_MAX, accepting).await?
    }
}

/// The user of an established connection, from the kernel's table. Closing sockets show root, so they do not count.
fn owner(table: &str, from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let text = |address| match address {
        SocketAddr::V4(address) => Some(format!(
            "{:08X}:{:04X}",
            u32::from_ne_bytes(address.ip().octets()),
            address.port()
        )),
        SocketAddr::V6(_) => None,
    };
    let row = format!(" {} {} 01 ", text(from)?, text(to)?);
    table
        .lines()
        .find(|line| line.contains(&row))?
        .split_whitespace()
        .nth(7)?
        .parse()
        .ok()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn a_card_port_takes_only_the_user_of_qemu() {
        let me = rustix::process::geteuid().as_raw();
        for (users, is_taken) in [([me], true), ([me + 1], false)] {
            let card = CardPort::open().await.unwrap();
            let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, card.port)).await.unwrap();
            let was_taken = tokio::select! {
                taken = card.accept(&users) => taken.is_ok(),
                _closed = client.read_u8() => false,
            };
            assert_eq!(was_taken, is_taken);
        }
    }
}
