//! The client side: connects to the first of several addresses whose server proves its identity.

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::Channel;
use tresor_runtime::net::{Connect, Stream};
use tresor_vocabulary::address::{ADDRESSES_MAX, Address};
use tresor_vocabulary::causes::chain;

use super::shared::SharedIdentity;
use super::verify::{NothingRevoked, Revocations, ServerVerifier, Trust};
use super::{ALPN, VERSIONS, http2, provider};

/// The timeout per address, for TCP and TLS together. A host that is down does not answer at all, and delays the next address this long.
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// A placeholder server name for TLS. It is neither sent nor verified.
const SERVER_NAME: &str = "tresor.invalid";

/// Why connecting failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// No address was given.
    #[error("no address to connect to")]
    NoAddress,
    /// The list of addresses exceeds its limit.
    #[error("{count} addresses are too many; the most is {ADDRESSES_MAX}")]
    TooMany {
        /// The number of addresses given.
        count: usize,
    },
    /// An address is not of the form `host:port`.
    #[error("{text:?} is not an address like host:7420 or [::1]:7420")]
    Address {
        /// The input, truncated.
        text: String,
    },
    /// The TLS configuration is invalid.
    #[error("prepare TLS")]
    Tls(#[source] rustls::Error),
    /// The TCP connection failed.
    #[error("connect to {address}")]
    Tcp {
        /// The address that was tried.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The TLS handshake failed, for example because one side rejected the other's certificate.
    #[error("exchange certificates with {address}")]
    Handshake {
        /// The address that was tried.
        address: String,
        /// The TLS error; [`super::refusal()`] classifies it.
        source: io::Error,
    },
    /// Connecting to this address timed out.
    #[error("{0} did not answer within {seconds} s", seconds = CONNECT_TIME.as_secs())]
    TimedOut(String),
    /// All of several addresses failed.
    #[error("none of {} addresses worked ({others})", count)]
    All {
        /// How many were tried.
        count: usize,
        /// The errors of all but the last address, truncated.
        others: String,
        /// The last error.
        #[source]
        last: Box<ConnectError>,
    },
}

pub(crate) fn check_addresses(addresses: &[String]) -> Result<(), ConnectError> {
    match addresses.len() {
        0 => Err(ConnectError::NoAddress),
        count if count > ADDRESSES_MAX => Err(ConnectError::TooMany { count }),
        _ => addresses.iter().try_for_each(|text| match text.parse::<Address>() {
            Ok(_) => Ok(()),
            Err(error) => Err(ConnectError::Address { text: error.text }),
        }),
    }
}

/// A client's configuration: TLS 1.3, no session resumption, no SNI.
pub(crate) fn client_config(
    verifier: ServerVerifier,
    identity: Option<SharedIdentity>,
) -> Result<ClientConfig, ConnectError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)
        .map_err(ConnectError::Tls)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(identity)),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Ok(config)
}

pub(crate) async fn connect_one<S: Connect>(tls: &TlsConnector, address: &str) -> Result<TlsStream<S>, ConnectError> {
    let connect = async {
        let stream = S::open(address).await.map_err(|source| ConnectError::Tcp {
            address: address.to_owned(),
            source,
        })?;
        let name = ServerName::try_from(SERVER_NAME).expect("the constant is a DNS name");
        tls.connect(name, stream)
            .await
            .map_err(|source| ConnectError::Handshake {
                address: address.to_owned(),
                source,
            })
    };
    let connected = tokio::time::timeout(CONNECT_TIME, connect).await;
    connected.unwrap_or_else(|_| Err(ConnectError::TimedOut(address.to_owned())))
}

pub(crate) fn join_errors(mut errors: Vec<ConnectError>) -> ConnectError {
    let count = errors.len();
    let Some(last) = errors.pop() else {
        return ConnectError::NoAddress;
    };
    if errors.is_empty() {
        return last;
    }
    let others = errors.iter().map(|error| chain(error)).collect::<Vec<_>>().join("; ");
    ConnectError::All {
        count,
        others: others.chars().take(600).collect(),
        last: Box::new(last),
    }
}

/// Creates channels to one peer, or to any of several equivalent ones. Cheap to clone; clones share the addresses.
#[derive(Clone)]
pub struct Connector {
    inner: Arc<Inner>,
}

struct Inner {
    tls: TlsConnector,
    trust: Trust,
    addresses: Mutex<Addresses>,
}

/// The addresses, rotated so that the preferred one comes first.
struct Addresses {
    turned: Vec<String>,
    connected: Option<String>,
}

impl Connector {
    /// Creates a connector for an API client, which has no certificate and sends a token with each request.
    pub fn new(addresses: Vec<String>, trust: Trust) -> Result<Self, ConnectError> {
        Self::with(addresses, trust, None, Arc::new(NothingRevoked))
    }

    /// Creates a connector for a node. After a renewal, new connections use the new certificate.
    pub fn with_identity(
        addresses: Vec<String>,
        trust: Trust,
        identity: SharedIdentity,
        revocations: Arc<dyn Revocations>,
    ) -> Result<Self, ConnectError> {
        Self::with(addresses, trust, Some(identity), revocations)
    }

    fn with(
        addresses: Vec<String>,
        trust: Trust,
        identity: Option<SharedIdentity>,
        revocations: Arc<dyn Revocations>,
    ) -> Result<Self, ConnectError> {
        check_addresses(&addresses)?;
        let config = client_config(ServerVerifier::Known(trust.clone(), revocations), identity)?;
        Ok(Self {
            inner: Arc::new(Inner {
                tls: TlsConnector::from(Arc::new(config)),
                trust,
                addresses: Mutex::new(Addresses {
                    turned: addresses,
                    connected: None,
                }),
            }),
        })
    }

    /// A channel that connects at its first use, and again if the connection is lost. It first tries the address that answered
    /// last, then the others in their order. If none answers, the call fails after all were tried, so nothing waits for ever.
    ///
    /// Calls have no default timeout, because some wait on purpose. Set one for each call.
    pub fn channel(&self) -> Channel {
        let inner = Arc::clone(&self.inner);
        http2::endpoint("http://tresor").connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let inner = Arc::clone(&inner);
            async move { inner.connect::<Stream>().await.map(TokioIo::new) }
        }))
    }

    /// Connects immediately, for protocols other than HTTP/2 or to test the connection.
    pub async fn connect(&self) -> Result<TlsStream<TcpStream>, ConnectError> {
        self.inner.connect().await
    }

    /// Replaces the addresses for future connections. On an error, the old list stays.
    pub fn set_addresses(&self, addresses: Vec<String>) -> Result<(), ConnectError> {
        check_addresses(&addresses)?;
        self.inner.lock().turned = addresses;
        Ok(())
    }

    /// Tries the next address first from now on, because this server answers but cannot help, for instance a
    /// coordinator without a leader. Existing channels keep their connection, so ask for a new channel.
    pub fn skip(&self) {
        self.inner.lock().turned.rotate_left(1);
    }

    /// The addresses, in the order in which they are tried.
    pub fn addresses(&self) -> Vec<String> {
        self.inner.lock().turned.clone()
    }

    /// The address that answered last.
    pub fn connected_to(&self) -> Option<String> {
        self.inner.lock().connected.clone()
    }

    /// The servers that this connector accepts.
    pub fn trust(&self) -> &Trust {
        &self.inner.trust
    }
}

impl Inner {
    fn lock(&self) -> std::sync::MutexGuard<'_, Addresses> {
        // Strings are replaced completely under this lock, so no panic leaves them half written.
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn connect<S: Connect>(&self) -> Result<TlsStream<S>, ConnectError> {
        let addresses = self.lock().turned.clone();
        let mut errors = Vec::new();
        for address in addresses {
            match connect_one(&self.tls, &address).await {
                Ok(stream) => {
                    let mut addresses = self.lock();
                    // The list may have changed meanwhile.
                    if let Some(at) = addresses.turned.iter().position(|other| *other == address) {
                        addresses.turned.rotate_left(at);
                    }
                    addresses.connected = Some(address);
                    return Ok(stream);
                }
                Err(error) => errors.push(error),
            }
        }
        Err(join_errors(errors))
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector")
            .field("trust", &self.inner.trust)
            .field("addresses", &self.inner.lock().turned)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::tls::testing::{CLUSTER, TestAuthority};

    #[test]
    fn a_list_has_some_addresses_and_nothing_else() {
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        check_addresses(&texts(&["localhost:1", "[::1]:7420"])).unwrap();
        let wrong = check_addresses(&texts(&["localhost:1", "http://host:1"]));
        assert!(matches!(wrong, Err(ConnectError::Address { text }) if text == "http://host:1"));
        assert!(matches!(check_addresses(&[]), Err(ConnectError::NoAddress)));
        let many = vec![String::from("host:1"); ADDRESSES_MAX + 1];
        assert!(matches!(
            check_addresses(&many),
            Err(ConnectError::TooMany { count: 33 })
        ));
    }

    #[test]
    fn a_refused_list_of_addresses_changes_nothing() {
        let trust = Trust::any_coordinator(TestAuthority::new().ca(), CLUSTER);
        let connector = Connector::new(vec!["a:1".into(), "b:2".into()], trust).unwrap();
        connector.set_addresses(vec!["nonsense".into()]).unwrap_err();
        assert_eq!(connector.inner.lock().turned, ["a:1", "b:2"]);
        connector.skip();
        assert_eq!(connector.inner.lock().turned, ["b:2", "a:1"]);
    }

    #[tokio::test]
    async fn what_was_wrong_with_every_address_is_said() {
        // A port that was free a moment ago: nobody listens there.
        let port = || {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            listener.local_addr().unwrap().to_string()
        };
        let (first, second) = (port(), port());
        let trust = Trust::any_coordinator(TestAuthority::new().ca(), CLUSTER);
        let connector = Connector::new(vec![first.clone(), second.clone()], trust).unwrap();
        let error = connector.connect().await.unwrap_err();
        let text = chain(&error);
        assert!(text.contains(&first) && text.contains(&second), "{text}");
        assert_eq!(connector.connected_to(), None);
    }
}
