//! The listening side: TLS below tonic's server.
//!
//! Handshakes run concurrently, each with a timeout, and established connections do not wait for them. If too many run at once,
//! the oldest is aborted after a grace period. So clients that connect and send nothing only evict each other.
//! A thousand workers that reconnect at once are served as fast as the cores allow.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::UnixTime;
use rustls::server::NoServerSessionStorage;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, Sleep};
use tokio_rustls::TlsAcceptor;
use tokio_stream::Stream;
use tresor_runtime::net::{self, Listener};

use super::certificate::PeerCertificate;
use super::connection::{Connection, PeerInfo};
use super::refusal::{Refusal, refusal};
use super::shared::SharedIdentity;
use super::verify::{ClientVerifier, ExpiredCertPolicy, Revocations, VerifyError};
use super::{ALPN, VERSIONS, provider};

#[doc(hidden)]
pub use crate::released::tls_accept::*;

/// The handshake timeout. A handshake needs two round trips and a millisecond of CPU, so this allows for links that lose every other packet.
const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// The grace period before a handshake can be evicted. A second is five times the latency around the world.
const HANDSHAKE_PATIENCE: Duration = Duration::from_secs(1);
/// Most concurrent handshakes. Each holds some tens of KiB, about 10 MiB in total, and far fewer saturate the cores.
const HANDSHAKES_MAX: usize = 256;
/// Most open connections: 10,000 workers with two each, plus API clients.
const CONNECTIONS_MAX: usize = 32 << 10;
/// Most connections without a valid certificate. Anybody can open those, so this limit reserves capacity for nodes.
const ANONYMOUS_MAX: usize = 2 << 10;
const _: () = assert!(ANONYMOUS_MAX + HANDSHAKES_MAX < CONNECTIONS_MAX);
/// The pause after `accept` fails. The system is out of file descriptors or memory, so an immediate retry would only burn a core.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A listener's limits on handshakes and connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandshakeBounds {
    /// The handshake timeout.
    pub time: Duration,
    /// The grace period before a handshake can be evicted, when too many run.
    pub patience: Duration,
    /// Most concurrent handshakes.
    pub concurrent: usize,
    /// Most open connections. Further ones are closed before the handshake.
    pub connections: usize,
    /// Most connections without a valid certificate. Further ones are closed after the handshake.
    pub anonymous: usize,
}

impl Default for HandshakeBounds {
    fn default() -> Self {
        Self {
            time: HANDSHAKE_TIME,
            patience: HANDSHAKE_PATIENCE,
            concurrent: HANDSHAKES_MAX,
            connections: CONNECTIONS_MAX,
            anonymous: ANONYMOUS_MAX,
        }
    }
}

/// Accepts TLS connections with this node's identity.
#[derive(Clone)]
pub struct Acceptor {
    tls: TlsAcceptor,
    bounds: HandshakeBounds,
}

impl Acceptor {
    /// Creates an acceptor that checks `revocations` in every handshake.
    pub fn new(identity: &SharedIdentity, revocations: Arc<dyn Revocations>) -> Result<Self, VerifyError> {
        Self::with(identity, revocations, ExpiredCertPolicy::Refused)
    }

    /// As [`Self::new`], for a server that renews certificates. A worker with an expired certificate gets a connection, because it cannot prove
    /// its key in another way. Before each call, the server asks [`PeerInfo::check`], which refuses such a worker, except for its renewal.
    pub fn for_renewals(identity: &SharedIdentity, revocations: Arc<dyn Revocations>) -> Result<Self, VerifyError> {
        Self::with(identity, revocations, ExpiredCertPolicy::WorkersLetIn)
    }

    fn with(
        identity: &SharedIdentity,
        revocations: Arc<dyn Revocations>,
        ended: ExpiredCertPolicy,
    ) -> Result<Self, VerifyError> {
        let mut config = config(identity, revocations, ended)?;
        config.alpn_protocols = vec![ALPN.to_vec()];
        Ok(Self {
            tls: TlsAcceptor::from(Arc::new(config)),
            bounds: HandshakeBounds::default(),
        })
    }

    /// Replaces the default limits.
    #[must_use]
    pub fn with_bounds(self, bounds: HandshakeBounds) -> Self {
        Self { bounds, ..self }
    }

    /// The incoming connections, for `serve_with_incoming`. This stream never ends and never fails. It logs errors of single
    /// connections. If the system cannot accept, it tries again a moment later. Dropping it ends the running handshakes.
    pub fn incoming(&self, listener: TcpListener) -> Incoming {
        self.incoming_from(listener.into())
    }

    /// As [`Self::incoming`], for a listener that may be simulated.
    #[doc(hidden)]
    pub fn incoming_from(&self, listener: Listener) -> Incoming {
        Incoming {
            acceptor: self.clone(),
            listener,
            handshakes: JoinSet::new(),
            running: VecDeque::new(),
            room: semaphore(self.bounds.connections),
            room_anonymous: semaphore(self.bounds.anonymous),
            is_full: false,
            pause: None,
        }
    }

    /// Runs one connection's handshake, with the timeout. Connection limits are not checked here.
    async fn accept(&self, stream: net::Stream, address: SocketAddr) -> io::Result<Connection> {
        let stream = tokio::time::timeout(self.bounds.time, self.tls.accept(stream))
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no handshake in time"))??;
        let (_, session) = stream.get_ref();
        let certificate = session
            .peer_certificates()
            .and_then(<[_]>::first)
            .map(|der| PeerCertificate::from_der(der))
            .transpose()
            .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
        Ok(Connection::new(stream, PeerInfo::Remote { address, certificate }))
    }
}

/// A node's TLS server configuration, without an ALPN protocol.
pub(super) fn config(
    identity: &SharedIdentity,
    revocations: Arc<dyn Revocations>,
    ended: ExpiredCertPolicy,
) -> Result<ServerConfig, VerifyError> {
    let current = identity.current();
    let verifier = ClientVerifier::new(current.ca(), current.name().cluster, revocations, ended)?;
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)
        .map_err(VerifyError::Chain)?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::new(identity.clone()));
    // A resumed session would bring the certificate of its first handshake, and nobody would check it again.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

fn semaphore(permits: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS)))
}

/// See [`Acceptor::incoming`].
pub struct Incoming {
    acceptor: Acceptor,
    listener: Listener,
    handshakes: JoinSet<Option<Connection>>,
    /// The start time of each handshake, oldest first. Finished ones are removed when the limit is reached.
    running: VecDeque<(Instant, AbortHandle)>,
    room: Arc<Semaphore>,
    room_anonymous: Arc<Semaphore>,
    is_full: bool,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Incoming {
    /// Frees a slot for one more handshake, or returns when to try again.
    fn make_room(&mut self, now: Instant) -> Result<(), Instant> {
        let bounds = self.acceptor.bounds;
        if self.running.len() < bounds.concurrent {
            return Ok(());
        }
        self.running.retain(|(_, handshake)| !handshake.is_finished());
        if self.running.len() < bounds.concurrent {
            return Ok(());
        }
        match self.running.front() {
            Some((since, _)) if now < *since + bounds.patience => Err(*since + bounds.patience),
            _ => {
                if let Some((_, oldest)) = self.running.pop_front() {
                    tracing::debug!("too many handshakes: the oldest is given up");
                    oldest.abort();
                }
                Ok(())
            }
        }
    }

    fn begin(&mut self, stream: net::Stream, address: SocketAddr, now: Instant) {
        let Ok(permit) = Arc::clone(&self.room).try_acquire_owned() else {
            // Log only the first rejection, so that a connection flood cannot flood the log, too.
            if !std::mem::replace(&mut self.is_full, true) {
                tracing::warn!(
                    connections_max = self.acceptor.bounds.connections,
                    "too many connections: new ones are closed"
                );
            }
            return;
        };
        self.is_full = false;
        let acceptor = self.acceptor.clone();
        let room_anonymous = Arc::clone(&self.room_anonymous);
        let handshake = self.handshakes.spawn(async move {
            let mut connection = match acceptor.accept(stream, address).await {
                Ok(connection) => connection,
                Err(error) => {
                    match refusal(&error) {
                        // This is a port scan, or a client of another protocol.
                        None | Some(Refusal::Protocol) => tracing::debug!(%address, %error, "handshake failed"),
                        Some(refusal) => tracing::info!(%address, %refusal, "handshake refused"),
                    }
                    return None;
                }
            };
            connection.hold(permit);
            let wall = i64::try_from(UnixTime::now().as_secs()).unwrap_or(i64::MAX);
            if !connection.peer().is_node(wall) {
                let Ok(permit) = room_anonymous.try_acquire_owned() else {
                    tracing::debug!(%address, "too many connections without a good certificate: this one is closed");
                    return None;
                };
                connection.hold(permit);
            }
            Some(connection)
        });
        self.running.push_back((now, handshake));
    }
}

impl Stream for Incoming {
    type Item = io::Result<Connection>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Connection>>> {
        let this = self.get_mut();
        loop {
            match this.handshakes.poll_join_next(cx) {
                Poll::Ready(Some(Ok(Some(connection)))) => return Poll::Ready(Some(Ok(connection))),
                // The handshake failed, or was aborted.
                Poll::Ready(Some(_)) => continue,
                Poll::Ready(None) | Poll::Pending => {}
            }
            if let Some(pause) = &mut this.pause {
                ready!(pause.as_mut().poll(cx));
                this.pause = None;
            }
            let now = Instant::now();
            if let Err(until) = this.make_room(now) {
                this.pause = Some(Box::pin(tokio::time::sleep_until(until)));
                continue;
            }
            match ready!(this.listener.poll_accept(cx)) {
                Ok((stream, address)) => this.begin(stream, address, now),
                Err(error) => {
                    tracing::warn!(%error, "could not accept a connection");
                    this.pause = Some(Box::pin(tokio::time::sleep(ACCEPT_PAUSE)));
                }
            }
        }
    }
}
