//! The listener, with optional TLS and certificate reloading.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

/// Concurrent handshakes. Further connections wait in the kernel's backlog.
const HANDSHAKES_MAX: usize = 64;
const HANDSHAKE: Duration = Duration::from_secs(10);
/// How often the certificate files are reloaded, so that a renewal needs no restart.
const LOOK: Duration = Duration::from_secs(60);

/// The console's TLS certificate chain and key, reloaded periodically from their files.
#[derive(Debug)]
pub struct Certificate {
    chain: PathBuf,
    key: PathBuf,
    read: Mutex<(Instant, Arc<CertifiedKey>)>,
}

fn read(chain: &Path, key: &Path) -> io::Result<CertifiedKey> {
    let wrong = |path: &Path, why: &dyn std::fmt::Display| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{}: {why}", path.display()))
    };
    let chain_bytes =
        fs::read(chain).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", chain.display())))?;
    let key_bytes =
        fs::read(key).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", key.display())))?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&chain_bytes).collect();
    let certificates = certificates.map_err(|error| wrong(chain, &error))?;
    let secret = PrivateKeyDer::from_pem_slice(&key_bytes).map_err(|error| wrong(key, &error))?;
    let certified = CertifiedKey::from_der(certificates, secret, &default_provider());
    certified.map_err(|error| wrong(chain, &error))
}

impl Certificate {
    /// Reads a PEM chain and its key. Fails if a file is unreadable, or the key does not match.
    pub fn open(chain: PathBuf, key: PathBuf) -> io::Result<Self> {
        let certified = read(&chain, &key)?;
        Ok(Self {
            chain,
            key,
            read: Mutex::new((Instant::now(), Arc::new(certified))),
        })
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // Ignoring poison is safe, because the pair is replaced as a whole.
        let mut known = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        if known.0.elapsed() > LOOK {
            known.0 = Instant::now();
            match read(&self.chain, &self.key) {
                Ok(renewed) => known.1 = Arc::new(renewed),
                Err(error) => {
                    tracing::warn!(%error, "cannot read the certificate again, so the console keeps the old one");
                }
            }
        }
        Some(Arc::clone(&known.1))
    }
}

/// A plain or TLS connection.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send {}
impl<S: AsyncRead + AsyncWrite + Send> Stream for S {}

/// An accepted connection and its peer address.
type AcceptedStream = (Pin<Box<dyn Stream>>, SocketAddr);

pub(crate) struct Browsers {
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    handshakes: JoinSet<Option<AcceptedStream>>,
}

impl Browsers {
    pub(crate) fn new(listener: TcpListener, certificate: Option<Certificate>) -> io::Result<Self> {
        let tls = match certificate {
            None => None,
            Some(certificate) => {
                let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
                let builder = builder
                    .with_safe_default_protocol_versions()
                    .map_err(io::Error::other)?;
                let config = builder.with_no_client_auth().with_cert_resolver(Arc::new(certificate));
                Some(TlsAcceptor::from(Arc::new(config)))
            }
        };
        Ok(Self {
            listener,
            tls,
            handshakes: JoinSet::new(),
        })
    }
}

async fn greet(tls: Option<TlsAcceptor>, stream: TcpStream, from: SocketAddr) -> Option<AcceptedStream> {
    let stream: Pin<Box<dyn Stream>> = match tls {
        None => Box::pin(stream),
        // Scanners and old browsers fail here, which is not worth logging.
        Some(tls) => Box::pin(timeout(HANDSHAKE, tls.accept(stream)).await.ok()?.ok()?),
    };
    Some((stream, from))
}

impl Listener for Browsers {
    type Io = Pin<Box<dyn Stream>>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            let has_room = self.handshakes.len() < HANDSHAKES_MAX;
            tokio::select! {
                Some(greeted) = self.handshakes.join_next() => {
                    if let Ok(Some(greeted)) = greeted {
                        return greeted;
                    }
                }
                // axum's listener backs off and retries when `accept` fails.
                (stream, from) = Listener::accept(&mut self.listener), if has_room => {
                    self.handshakes.spawn(greet(self.tls.clone(), stream, from));
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Peer(pub(crate) SocketAddr);

impl Connected<IncomingStream<'_, Browsers>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Browsers>) -> Self {
        Self(*stream.remote_addr())
    }
}
