//! Connects to a cluster: over a local node's Unix socket, or by TLS to coordinators. TLS trusts only the cluster's CA, and requests carry a token.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::timeout;
use tonic::Status;
use tonic::service::Interceptor;
use tonic::transport::Channel;
use tresor_proto::tls::{
    self, CaCertificate, ConnectError, Connector, Fingerprint, NothingRevoked, SharedIdentity, Trust,
};
use tresor_proto::token::ApiToken;
use tresor_proto::trace;
use tresor_vocabulary::address::{ADDRESSES_MAX, Address};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{hex, unhex};

use super::retry_budget::RetryBudget;
use super::{Cluster, ClusterError, SavedLogin};
use crate::config::address::list;
use crate::error::CliError;
use crate::screen::Screen;

/// The node of this home. Another process may start to run it between two calls.
#[async_trait(?Send)]
pub trait HomeNode: Send + Sync {
    /// A channel to the process that runs the node now. The channel reconnects if the connection breaks.
    fn channel(&self) -> Channel;

    /// Rediscovers which process runs the node, for instance after an unanswered call. Returns whether this process has taken it over.
    /// Fails if no process runs the node, and this process cannot run it either.
    async fn look_again(&self) -> Result<bool, CliError>;
}

pub(super) enum ClusterTransport {
    /// The Unix socket of a local node. File permissions control access, so no token is needed.
    Socket(PathBuf),
    Home(Arc<dyn HomeNode>),
    Members {
        /// The coordinators' addresses, and the CA to trust.
        connector: Connector,
        /// The addresses as the user gave them.
        given: Vec<String>,
        /// The addresses that the cluster has last reported.
        learned: Mutex<Vec<String>>,
        /// `None` for a team console, whose calls each carry the signed-in user's token.
        token: Option<ApiToken>,
    },
}

#[derive(Clone)]
pub(crate) struct Bearer(Option<ApiToken>);

impl Bearer {
    pub(super) fn into_token(self) -> Option<ApiToken> {
        self.0
    }
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        if let Some(token) = &self.0 {
            token.attach(request.metadata_mut());
        }
        trace::carry_in(&mut request);
        Ok(request)
    }
}

impl ClusterTransport {
    /// A channel that connects lazily, and reconnects if the connection breaks.
    pub(super) fn channel(&self) -> Channel {
        match self {
            Self::Socket(path) => tls::local::channel(path),
            Self::Home(node) => node.channel(),
            Self::Members { connector, .. } => connector.channel(),
        }
    }

    pub(super) fn bearer(&self) -> Bearer {
        match self {
            Self::Socket(_) | Self::Home(_) => Bearer(None),
            Self::Members { token, .. } => Bearer(token.clone()),
        }
    }

    /// The addresses of all known coordinators.
    fn addresses(&self) -> Vec<String> {
        let Self::Members { given, learned, .. } = self else {
            return Vec::new();
        };
        let learned = learned.lock().unwrap_or_else(PoisonError::into_inner);
        let further = learned.iter().filter(|address| !given.contains(address));
        given.iter().chain(further).cloned().collect()
    }

    /// Tries these coordinators, too, from now on. The connected one stays the first choice.
    pub(super) fn learn(&self, coordinators: &[Address]) {
        let Self::Members { connector, learned, .. } = self else {
            return;
        };
        let new = Vec::from_iter(coordinators.iter().map(Address::to_string));
        let old = std::mem::replace(
            &mut *learned.lock().unwrap_or_else(PoisonError::into_inner),
            new.clone(),
        );
        if let Some(connected) = connector.connected_to().filter(|_| old != new) {
            self.turn(&connected);
        }
    }

    /// Switches to the leader if its address is known, else to another coordinator.
    pub(super) fn turn(&self, leader: &str) {
        let Self::Members { connector, .. } = self else {
            return;
        };
        let addresses = self.addresses();
        let known = leader.parse::<Address>().is_ok();
        let others = addresses.iter().filter(|address| *address != leader).cloned();
        // An address from the cluster gets no more trust than a configured one: TLS still checks the certificate.
        let turned = known && {
            let all: Vec<String> = std::iter::once(leader.to_owned())
                .chain(others)
                .take(ADDRESSES_MAX)
                .collect();
            connector.set_addresses(all).is_ok()
        };
        if !turned {
            connector.skip();
        }
    }

    /// Names the coordinators whose port takes no connection, as the end of a message. Without a quorum, no coordinator can tell this.
    pub(super) async fn down(&self) -> String {
        let addresses = self.addresses();
        let probes = addresses.iter().map(|address| async move {
            let connected = timeout(Duration::from_secs(1), tokio::net::TcpStream::connect(address)).await;
            (!matches!(connected, Ok(Ok(_)))).then_some(address.as_str())
        });
        let down = Vec::from_iter(futures::future::join_all(probes).await.into_iter().flatten());
        match down.len() {
            0 => String::new(),
            some => format!(
                "; {some} of {} known coordinators cannot be reached: {}",
                addresses.len(),
                down.join(", ")
            ),
        }
    }

    pub(super) fn connected_to(&self) -> Option<Address> {
        match self {
            Self::Socket(_) | Self::Home(_) => None,
            Self::Members { connector, .. } => connector.connected_to()?.parse().ok(),
        }
    }

    /// The error for a call that failed because an untrusted server answered at this address.
    pub(super) fn untrusted(&self, status: &Status) -> Option<ClusterError> {
        let Self::Members { given, .. } = self else {
            return None;
        };
        let refusal = tls::refusal(status)?;
        Some(ClusterError::Untrusted {
            address: given.join(","),
            why: refusal.to_string(),
        })
    }
}

pub struct ClusterIdentity {
    /// The CA certificate, PEM.
    pub ca: String,
    /// The cluster id, 32 hexadecimal digits.
    pub cluster: String,
}

/// Contacts a cluster of which only the CA fingerprint is known. Sends no secret. Fails if no server has a certificate from that CA.
/// Retries for up to `patience` while no server answers, because a user may log in right after starting the first coordinator.
pub async fn meet(
    addresses: &[Address],
    pinned: Fingerprint,
    patience: Duration,
    screen: &Screen,
) -> Result<ClusterIdentity, ClusterError> {
    let texts: Vec<String> = addresses.iter().map(Address::to_string).collect();
    let name = list(addresses);
    let mut patience = RetryBudget::new(patience, &name, screen);
    loop {
        let contact = timeout(patience.of_one_try(), tls::first_contact(&texts, pinned)).await;
        let error = match contact {
            Ok(Ok(contact)) => {
                return Ok(ClusterIdentity {
                    ca: contact.ca.to_pem(),
                    cluster: hex(&contact.server.name.cluster),
                });
            }
            Ok(Err(error)) => of_connect(&error, &name),
            Err(_) => ClusterError::Unreachable {
                cluster: name.clone(),
                why: String::from("no answer in time"),
            },
        };
        let ClusterError::Unreachable { why, .. } = &error else {
            return Err(error);
        };
        if !patience.wait(why).await {
            return Err(error);
        }
    }
}

fn of_connect(error: &ConnectError, address: &str) -> ClusterError {
    match tls::refusal(error) {
        Some(refusal) => ClusterError::Untrusted {
            address: address.to_owned(),
            why: refusal.to_string(),
        },
        None => ClusterError::Unreachable {
            cluster: address.to_owned(),
            why: chain(error),
        },
    }
}

impl Cluster {
    pub(crate) fn at_socket(path: &Path, patience: Duration, screen: &Screen) -> Self {
        let name = format!("unix:{}", path.display());
        Self::new(name, ClusterTransport::Socket(path.to_owned()), patience, screen)
    }

    pub fn of_home(node: Arc<dyn HomeNode>, patience: Duration, screen: &Screen) -> Self {
        Self::new(
            String::from("of this home"),
            ClusterTransport::Home(node),
            patience,
            screen,
        )
    }

    pub fn kept(kept: &SavedLogin, patience: Duration, screen: &Screen) -> Result<Self, ClusterError> {
        let met = ClusterIdentity {
            ca: kept.ca.clone(),
            cluster: kept.cluster.clone(),
        };
        Self::members(&kept.name, &met, &kept.tried(), Some(&kept.token), patience, screen)
    }

    /// A client with a coordinator's certificate, which may only ask for [`Self::root_token`].
    pub fn as_coordinator(
        addresses: &[Address],
        identity: SharedIdentity,
        patience: Duration,
        screen: &Screen,
    ) -> Result<Self, ClusterError> {
        let (name, own) = (list(addresses), identity.current());
        let given = Vec::from_iter(addresses.iter().map(Address::to_string));
        let trust = Trust::any_coordinator(own.ca().clone(), own.name().cluster);
        let connector = Connector::with_identity(given.clone(), trust, identity, Arc::new(NothingRevoked))
            .map_err(|error| of_connect(&error, &name))?;
        let way = ClusterTransport::Members {
            connector,
            given,
            learned: Mutex::default(),
            token: None,
        };
        Ok(Self::new(name, way, patience, screen))
    }

    /// A client for a cluster whose CA and id are known. Only a console can use it without a token.
    pub fn members(
        name: &str,
        met: &ClusterIdentity,
        addresses: &[Address],
        token: Option<&ApiToken>,
        patience: Duration,
        screen: &Screen,
    ) -> Result<Self, ClusterError> {
        let damaged = |why: String| ClusterError::Damaged {
            path: name.to_owned(),
            why,
        };
        let ca = CaCertificate::from_pem(&met.ca).map_err(|error| damaged(format!("has no usable CA: {error}")))?;
        let cluster = unhex(&met.cluster).ok_or_else(|| damaged(String::from("has no cluster id")))?;
        let addresses: Vec<String> = addresses.iter().map(Address::to_string).collect();
        let connector = Connector::new(addresses.clone(), Trust::any_coordinator(ca, cluster))
            .map_err(|error| damaged(format!("cannot be used: {}", chain(&error))))?;
        let way = ClusterTransport::Members {
            connector,
            given: addresses,
            learned: Mutex::default(),
            token: token.cloned(),
        };
        Ok(Self::new(name.to_owned(), way, patience, screen))
    }
}
