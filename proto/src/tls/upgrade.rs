//! Upgrades an open connection to TLS (STARTTLS) for third-party clients. NBD requests the upgrade with an option.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::accept::config;
use super::shared::SharedIdentity;
use super::verify::{ExpiredCertPolicy, Revocations, VerifyError};

/// Accepts TLS upgrades with this node's identity.
#[derive(Clone)]
pub struct Upgrade(TlsAcceptor);

impl Upgrade {
    /// Builds the acceptor. Every handshake checks `revocations`.
    pub fn new(identity: &SharedIdentity, revocations: Arc<dyn Revocations>) -> Result<Self, VerifyError> {
        let config = config(identity, revocations, ExpiredCertPolicy::Refused)?;
        Ok(Self(TlsAcceptor::from(Arc::new(config))))
    }

    /// Runs the handshake, without a timeout. Fails if the client presents no certificate of the cluster, its only authentication.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<TlsStream<S>> {
        let stream = self.0.accept(stream).await?;
        match stream.get_ref().1.peer_certificates() {
            Some([_, ..]) => Ok(stream),
            _ => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "the client shows no certificate of this cluster",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use rustls::pki_types::ServerName;
    use rustls::{ClientConfig, RootCertStore};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::tls::testing::{TestAuthority, WORKER};
    use crate::tls::verify::{NothingRevoked, ServerVerifier, Trust};
    use crate::tls::{VERSIONS, provider};

    /// A third-party client, which offers no ALPN protocol.
    fn client(authority: &TestAuthority, shows: Option<&TestAuthority>) -> TlsConnector {
        let trust = Trust::exactly(authority.ca(), WORKER);
        let builder = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(VERSIONS)
            .unwrap()
            .with_root_certificates(RootCertStore::empty());
        let mut config = match shows {
            Some(of) => {
                let (certificate, key) = of.certificate(WORKER, &|_| {});
                let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key.to_pkcs8().unwrap().to_vec());
                builder
                    .with_client_auth_cert(vec![certificate.into()], key.into())
                    .unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        let verifier = ServerVerifier::Known(trust, Arc::new(NothingRevoked));
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        TlsConnector::from(Arc::new(config))
    }

    #[tokio::test]
    async fn only_who_shows_a_certificate_of_the_cluster_is_heard() {
        let (authority, stranger) = (TestAuthority::new(), TestAuthority::new());
        let identity = SharedIdentity::new(authority.identity(WORKER));
        let upgrade = Upgrade::new(&identity, Arc::new(NothingRevoked)).unwrap();
        for (shows, is_heard) in [(Some(&authority), true), (Some(&stranger), false), (None, false)] {
            let (near, far) = tokio::io::duplex(64 << 10);
            let connects = async {
                let name = ServerName::try_from("any.example").unwrap();
                let mut stream = client(&authority, shows).connect(name, near).await?;
                stream.write_all(b"hello").await?;
                // A rejection arrives after the client's side of the handshake has finished.
                stream.read_u8().await
            };
            let accepts = async {
                let mut stream = upgrade.accept(far).await?;
                let mut said = [0; 5];
                stream.read_exact(&mut said).await?;
                stream.write_all(b"!").await?;
                stream.flush().await?;
                Ok::<_, io::Error>(said)
            };
            let (connected, accepted) = tokio::join!(connects, accepts);
            assert_eq!(accepted.is_ok(), is_heard, "{accepted:?}");
            assert_eq!(connected.is_ok(), is_heard);
        }
    }
}
