//! An accepted connection, and the identity at its other end.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tonic::transport::server::Connected;

use super::certificate::PeerCertificate;
use super::name::PeerName;
use super::verify::Revocations;

/// The peer of a connection. Every request that tonic hands to a service has it among its extensions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerInfo {
    /// A TLS client on the network.
    Remote {
        /// The source address. No decision depends on it.
        address: SocketAddr,
        /// The verified client certificate. API clients have none, and send a token with each request.
        certificate: Option<PeerCertificate>,
    },
    /// A client on this host's Unix socket.
    Local {
        /// The user id, as the kernel reports it.
        uid: u32,
    },
    /// A client within this process: the worker of a standalone node.
    Inside {
        /// The worker's id.
        worker: u64,
    },
}

/// Why a peer is refused after a successful handshake.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The node was removed from the cluster after the handshake.
    #[error("{} was removed from the cluster", name.short())]
    Revoked {
        /// The removed node.
        name: PeerName,
    },
    /// The certificate is not valid now. It expired since the connection was made, or the connection was accepted only for the renewal.
    #[error("the certificate of {} has expired, or is not valid yet; connect again with a renewed one", name.short())]
    OutOfTime {
        /// The node that the certificate names.
        name: PeerName,
    },
}

impl PeerInfo {
    /// Reads it from a request's extensions. It is missing only if the request did not come through our listeners.
    pub fn of<T>(request: &tonic::Request<T>) -> Option<&Self> {
        request.extensions().get::<Self>()
    }

    /// The client certificate, if one was presented.
    pub fn certificate(&self) -> Option<&PeerCertificate> {
        match self {
            Self::Remote { certificate, .. } => certificate.as_ref(),
            Self::Local { .. } | Self::Inside { .. } => None,
        }
    }

    /// The node's name, if the peer presented a certificate.
    pub fn name(&self) -> Option<PeerName> {
        self.certificate().map(|certificate| certificate.name)
    }

    /// Whether the client showed a certificate that is valid now. Other clients have the limits of those without a certificate.
    pub fn is_node(&self, now: i64) -> bool {
        self.certificate()
            .is_some_and(|certificate| certificate.validity.contains(now))
    }

    /// Repeats the check of the handshake for each request, because a connection can outlive its client's membership. A
    /// client without a certificate passes, and its token decides.
    pub fn check(&self, revocations: &dyn Revocations, now: i64) -> Result<(), PeerError> {
        let Some(certificate) = self.certificate() else {
            return Ok(());
        };
        let name = certificate.name;
        if revocations.is_revoked(certificate) {
            return Err(PeerError::Revoked { name });
        }
        if !certificate.validity.contains(now) {
            return Err(PeerError::OutOfTime { name });
        }
        Ok(())
    }
}

/// An accepted connection with its peer's identity, for tonic's server.
pub struct Connection {
    stream: Pin<Box<dyn Stream>>,
    peer: PeerInfo,
    /// The listener's connection permits, held until the connection is dropped.
    permits: Vec<OwnedSemaphorePermit>,
}

/// TLS, or a Unix socket.
trait Stream: AsyncRead + AsyncWrite + Send {}
impl<S: AsyncRead + AsyncWrite + Send> Stream for S {}

impl Connection {
    /// Wraps a stream whose peer the caller has already identified.
    pub(crate) fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static, peer: PeerInfo) -> Self {
        Self {
            stream: Box::pin(stream),
            peer,
            permits: Vec::new(),
        }
    }

    pub(crate) fn hold(&mut self, permit: OwnedSemaphorePermit) {
        self.permits.push(permit);
    }

    /// The identity of the client.
    pub fn peer(&self) -> &PeerInfo {
        &self.peer
    }
}

impl Connected for Connection {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::testing::{TestAuthority, WORKER};
    use crate::tls::verify::NothingRevoked;

    struct Removed(u64);

    impl Revocations for Removed {
        fn is_revoked(&self, peer: &PeerCertificate) -> bool {
            peer.name.id == self.0
        }
    }

    #[test]
    fn a_peer_is_asked_about_again_with_each_request() {
        let certificate = TestAuthority::new().identity(WORKER).certificate().clone();
        let (first, end) = (certificate.validity.not_before, certificate.validity.not_after);
        let peer = PeerInfo::Remote {
            address: "127.0.0.1:1".parse().expect("an address"),
            certificate: Some(certificate),
        };
        assert_eq!(peer.name(), Some(WORKER));
        assert_eq!(peer.check(&NothingRevoked, end), Ok(()));
        for out in [first - 1, end + 1] {
            assert_eq!(
                peer.check(&NothingRevoked, out),
                Err(PeerError::OutOfTime { name: WORKER })
            );
            assert!(!peer.is_node(out));
        }
        assert_eq!(
            peer.check(&Removed(WORKER.id), end),
            Err(PeerError::Revoked { name: WORKER })
        );
        assert_eq!(peer.check(&Removed(WORKER.id + 1), first), Ok(()));
        assert!(peer.is_node(first) && peer.is_node(end));
        let local = PeerInfo::Local { uid: 0 };
        assert_eq!(local.check(&Removed(0), i64::MAX), Ok(()));
        assert_eq!(local.name(), None);
    }
}
