//! The first contact with a cluster. Only its CA's fingerprint is known, from a join token or `tresor login`.

use std::io;
use std::sync::Arc;

use rustls::pki_types::UnixTime;
use tokio_rustls::TlsConnector;
use tresor_runtime::net::Stream;

use super::certificate::{CaCertificate, Fingerprint, PeerCertificate};
use super::connect::{self, ConnectError};
use super::verify::{self, ServerVerifier, Trust};

/// The certificates learned in the first handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contact {
    /// The CA certificate, to be stored and pinned from now on.
    pub ca: CaCertificate,
    /// The certificate of the coordinator that answered. It also names the cluster.
    pub server: PeerCertificate,
}

impl Contact {
    /// What to trust from now on: any coordinator of this cluster.
    pub fn trust(&self) -> Trust {
        Trust::any_coordinator(self.ca.clone(), self.server.name.cluster)
    }
}

/// Does a handshake with the first address whose certificate chains to the CA with that fingerprint, and closes
/// the connection. It sends no secret. The token is sent later, with a [`super::Connector`] that accepts only the
/// returned CA. [`super::refusal()`] tells a wrong fingerprint from an unreachable host.
pub async fn first_contact(addresses: &[String], pinned: Fingerprint) -> Result<Contact, ConnectError> {
    connect::check_addresses(addresses)?;
    let config = connect::client_config(ServerVerifier::FirstContact(pinned), None)?;
    let tls = TlsConnector::from(Arc::new(config));
    let mut errors = Vec::new();
    for address in addresses {
        let stream = match connect::connect_one::<Stream>(&tls, address).await {
            Ok(stream) => stream,
            Err(error) => {
                errors.push(error);
                continue;
            }
        };
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        // The verifier has just done the same, but cannot return its result.
        let checked = match chain.split_first() {
            Some((leaf, others)) => verify::check_first_contact(leaf, others, pinned, UnixTime::now()),
            None => Err(verify::VerifyError::Fingerprint { expected: pinned }),
        };
        match checked {
            Ok((ca, server)) => return Ok(Contact { ca, server }),
            Err(error) => errors.push(ConnectError::Handshake {
                address: address.clone(),
                source: io::Error::new(io::ErrorKind::InvalidData, error),
            }),
        }
    }
    // Sort refusals last, so that one becomes the reported cause. Retrying does not help with an untrusted server.
    errors.sort_by_key(|error| super::refusal(error).is_some());
    Err(connect::join_errors(errors))
}
