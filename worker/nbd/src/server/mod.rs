//! A read-only NBD server for disks of recovery points.
//!
//! `wire` has the encoding, `negotiation` selects an export, and `session` answers requests. Clients are untrusted: each has bounded memory and time.
//! No client can harm another. A network connection counts as a client only after it has shown a certificate (`unauthenticated`).

mod negotiation;
mod session;
#[cfg(test)]
mod tests;
mod unauthenticated;
mod wire;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;
use tresor_proto::tls::Upgrade;
use tresor_storage::bounds::SEGMENT;
use tresor_vocabulary::causes::chain;
use tresor_worker_host::blocking::lock;

use negotiation::NegotiationOutcome;
use unauthenticated::{PoolEntry, UnauthenticatedPool};

/// Most damaged segments of an export that are logged.
const TOLD_MAX: usize = 1000;
/// Pause after a failed `accept`, which means that the system is out of file descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Socket send buffer for a local client. A larger one needs fewer context switches.
const SEND_BUFFER: usize = 1 << 20;

pub type ExportError = Box<dyn std::error::Error + Send + Sync>;

/// A part of a read's result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    /// Literal bytes, which may be zeros.
    Data(Bytes),
    /// This many zeros.
    Hole(u64),
}

/// An extent that is all hole or all data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stretch {
    pub length: u64,
    /// It reads as zeros, and nothing is stored for it.
    pub is_hole: bool,
}

/// A disk as clients read it.
#[async_trait]
pub trait Exported: Send + Sync + 'static {
    /// The size in bytes, which never changes.
    fn size(&self) -> u64;

    /// Bytes of a logical sector as its guest sees it, if known.
    fn sector_size(&self) -> Option<u32> {
        None
    }

    /// Reads exactly `length` bytes. The range lies within the disk.
    async fn read(&self, offset: u64, length: u64) -> Result<Vec<Piece>, ExportError>;

    /// Which parts of a range have data.
    async fn stretches(&self, range: Range<u64>) -> Result<Vec<Stretch>, ExportError>;
}

pub struct Export {
    name: String,
    disk: Arc<dyn Exported>,
    /// Unreadable segments that were already logged.
    told: Mutex<BTreeSet<u64>>,
}

impl Export {
    pub fn new(name: impl Into<String>, disk: Arc<dyn Exported>) -> Self {
        Self {
            name: name.into(),
            disk,
            told: Mutex::default(),
        }
    }

    /// Logs a read error once per segment, because a guest keeps retrying.
    fn complains(&self, offset: u64, error: &ExportError) {
        let mut told = lock(&self.told);
        if told.len() < TOLD_MAX && told.insert(offset / SEGMENT) {
            tracing::error!(
                disk = self.name,
                offset,
                error = chain(&**error),
                "cannot read a part of the backup; its client gets an I/O error"
            );
        }
    }
}

pub enum Listener {
    /// Local clients. Anyone who may open the socket may read the disks.
    Unix(UnixListener),
    /// Remote clients, which show a certificate of the cluster.
    Tls(TcpListener, Upgrade),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerLimits {
    /// Concurrent clients. Further connections are closed at once.
    pub clients: usize,
    /// Network connections that have not shown a certificate yet. A further one evicts one of them.
    pub newcomers: usize,
    /// Concurrent requests per client.
    pub requests: usize,
    /// Bytes in flight per client. A larger read waits until it is the only one.
    pub bytes: u32,
    /// Timeout for choosing an export. Afterwards there is no timeout: the client may run a VM on a host that stalls for a while.
    pub handshake_time: Duration,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            clients: 32,
            // Each may hold some tens of KiB.
            newcomers: 256,
            requests: 64,
            bytes: 32 << 20,
            handshake_time: Duration::from_secs(15),
        }
    }
}

#[derive(Clone)]
pub struct Server {
    exports: Arc<Vec<Export>>,
    limits: ServerLimits,
    room: Arc<Semaphore>,
    newcomers: Arc<UnauthenticatedPool>,
}

impl Server {
    pub fn new(exports: Vec<Export>, limits: ServerLimits) -> Self {
        Self {
            exports: Arc::new(exports),
            limits,
            room: Arc::new(Semaphore::new(limits.clients)),
            newcomers: Arc::new(UnauthenticatedPool::new(limits.newcomers)),
        }
    }

    /// The number of connected clients, without connections that have not shown a certificate yet.
    pub fn clients(&self) -> usize {
        self.limits.clients - self.room.available_permits()
    }

    /// Accepts clients until `stop`, and then disconnects them all.
    pub async fn run(&self, listener: Listener, stop: CancellationToken) {
        let mut sessions = JoinSet::new();
        loop {
            while sessions.try_join_next().is_some() {}
            let accepted = tokio::select! {
                accepted = self.accept(&listener, &stop, &mut sessions) => accepted,
                () = stop.cancelled() => return,
            };
            if let Err(error) = accepted {
                tracing::warn!(%error, "could not accept an NBD client");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }

    async fn accept(
        &self,
        listener: &Listener,
        stop: &CancellationToken,
        sessions: &mut JoinSet<()>,
    ) -> io::Result<()> {
        let (server, stop) = (self.clone(), stop.clone());
        match listener {
            Listener::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                // Best effort: the system caps the size, and the socket works without it.
                let _ = rustix::net::sockopt::set_socket_send_buffer_size(&stream, SEND_BUFFER);
                if let Some(permit) = self.admit() {
                    let session = async move {
                        let _permit = permit;
                        server.session(stream, &stop).await
                    };
                    sessions.spawn(ended(session).in_current_span());
                }
            }
            Listener::Tls(listener, upgrade) => {
                let (stream, address) = listener.accept().await?;
                let (upgrade, place) = (upgrade.clone(), self.newcomers.enter(address.ip()));
                // Best effort: the socket works without these options.
                let _ = stream.set_nodelay(true);
                let _ = rustix::net::sockopt::set_socket_keepalive(&stream, true);
                let session = async move { server.session_over_tls(stream, &upgrade, place, &stop).await };
                let span = tracing::info_span!("nbd", %address);
                sessions.spawn(ended(session).instrument(span));
            }
        }
        Ok(())
    }

    fn admit(&self) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.room).try_acquire_owned();
        if permit.is_err() {
            tracing::warn!(
                clients_max = self.limits.clients,
                "too many NBD clients: a new one is refused"
            );
        }
        permit.ok()
    }

    /// Serves one client that the caller has admitted.
    pub async fn session<S>(&self, mut stream: S, stop: &CancellationToken) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let agreed = self
            .in_time(session::negotiate(&mut stream, &self.exports, false))
            .await?;
        self.answer(stream, agreed, stop).await
    }

    async fn session_over_tls(
        &self,
        mut stream: TcpStream,
        upgrade: &Upgrade,
        place: PoolEntry,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        let handshake = self.in_time(async {
            match session::negotiate(&mut stream, &self.exports, true).await? {
                NegotiationOutcome::StartTls => Ok(Some(upgrade.accept(stream).await?)),
                _ => Ok(None),
            }
        });
        let encrypted = tokio::select! {
            // A finished handshake wins over a simultaneous eviction.
            biased;
            encrypted = handshake => encrypted?,
            () = place.lost() => {
                tracing::debug!("a connection without a certificate makes room for another one");
                return Ok(());
            }
        };
        let Some(mut stream) = encrypted else { return Ok(()) };
        // ◆ Take a client permit only after authentication, so that outsiders cannot use up the permits of cluster members.
        drop(place);
        let Some(_permit) = self.admit() else { return Ok(()) };
        let agreed = self
            .in_time(session::negotiate_again(&mut stream, &self.exports))
            .await?;
        self.answer(stream, agreed, stop).await
    }

    async fn in_time<T>(&self, handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let done = tokio::time::timeout(self.limits.handshake_time, handshake).await;
        done.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn answer<S>(&self, stream: S, agreed: NegotiationOutcome, stop: &CancellationToken) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let NegotiationOutcome::Export(chosen) = agreed else {
            return Ok(());
        };
        tracing::debug!(disk = self.exports[chosen.export].name, "an NBD client reads a disk");
        session::serve(stream, &self.exports, chosen, self.limits, stop).await
    }
}

async fn ended(session: impl Future<Output = io::Result<()>>) {
    if let Err(error) = session.await {
        tracing::info!(error = chain(&error), "an NBD client was disconnected");
    }
}

/// Feeds bytes to every parser of client messages, and then to a whole negotiation. For fuzzing only.
#[doc(hidden)]
pub fn parse_foreign(bytes: &[u8]) {
    let _ = wire::client_flags(bytes);
    let _ = wire::export(bytes);
    let _ = wire::contexts(bytes, true);
    let _ = wire::contexts(bytes, false);
    let _ = wire::request(bytes);
    let exports = [
        Export::new("a", Arc::new(EmptyDisk)),
        Export::new("b", Arc::new(EmptyDisk)),
    ];
    let mut negotiation = negotiation::Negotiation::new(&exports, false, true);
    let mut rest = bytes;
    while let Ok((number, option, length)) = wire::option(rest) {
        let said = &rest[wire::OPTION_LENGTH..];
        let Some((data, later)) = said.split_at_checked(length as usize) else {
            return;
        };
        let mut answer = Vec::new();
        if !matches!(negotiation.answer((number, option), data, &mut answer), Ok(None)) {
            return;
        }
        rest = later;
    }
}

/// An empty disk.
struct EmptyDisk;

#[async_trait]
impl Exported for EmptyDisk {
    fn size(&self) -> u64 {
        0
    }

    async fn read(&self, _: u64, _: u64) -> Result<Vec<Piece>, ExportError> {
        Ok(Vec::new())
    }

    async fn stretches(&self, _: Range<u64>) -> Result<Vec<Stretch>, ExportError> {
        Ok(Vec::new())
    }
}
