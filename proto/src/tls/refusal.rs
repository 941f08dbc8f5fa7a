//! Extracts the cause of a failed TLS handshake from an error chain. Callers report it, and decide whether a retry can help.

use std::error::Error;
use std::fmt;
use std::io;

use rustls::{AlertDescription, CertificateError};

use super::verify::VerifyError;

/// Maximum number of error sources to follow, in case the chain has a cycle.
const DEPTH_MAX: usize = 32;

/// Why a handshake was refused.
#[derive(Debug, Clone, PartialEq)]
pub enum Refusal {
    /// The peer has no certificate from the pinned CA.
    Untrusted,
    /// The peer's certificate has expired, or the local clock is wrong.
    Expired,
    /// The peer's certificate is not valid yet, or the local clock is wrong.
    NotYetValid,
    /// The peer was removed from the cluster.
    PeerRemoved,
    /// The peer is not the expected node.
    Peer(VerifyError),
    /// The peer rejects us, because this node was removed.
    Removed,
    /// The peer rejects our certificate: it has expired, or is from another CA or cluster.
    CertificateRefused(AlertDescription),
    /// The two sides share no TLS version or parameters, or one speaks another protocol.
    Protocol,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Untrusted => "the other side has no certificate of this cluster's CA",
            Self::Expired => "the other side's certificate has expired, or this host's clock is ahead",
            Self::NotYetValid => "the other side's certificate is not valid yet, or this host's clock is behind",
            Self::PeerRemoved => "the other side was removed from the cluster",
            Self::Peer(error) => return error.fmt(f),
            Self::Removed => "this host was removed from the cluster",
            Self::CertificateRefused(_) => {
                "the other side refuses this host's certificate, which has expired or belongs to another cluster"
            }
            Self::Protocol => "the other side does not support TLS 1.3 as this cluster uses it",
        })
    }
}

/// Looks for a refusal in an error and its causes, as a channel returns them: `tonic::Status`, `tonic::transport::Error`, `io::Error`.
pub fn refusal(error: &(dyn Error + 'static)) -> Option<Refusal> {
    let mut next = Some(error);
    for _ in 0..DEPTH_MAX {
        let error = next?;
        if let Some(error) = error.downcast_ref::<rustls::Error>() {
            return of_rustls(error);
        }
        if let Some(error) = error.downcast_ref::<VerifyError>() {
            return of_verify(error);
        }
        // `io::Error::source` would skip the wrapped error, so use `get_ref`.
        next = match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

fn of_verify(error: &VerifyError) -> Option<Refusal> {
    match error {
        VerifyError::Chain(error) => of_rustls(error),
        error => Some(Refusal::Peer(error.clone())),
    }
}

fn of_rustls(error: &rustls::Error) -> Option<Refusal> {
    use AlertDescription as Alert;
    Some(match error {
        rustls::Error::InvalidCertificate(error) => match error {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => Refusal::Expired,
            CertificateError::Revoked => Refusal::PeerRemoved,
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => Refusal::NotYetValid,
            CertificateError::Other(other) => match other.0.downcast_ref::<VerifyError>() {
                Some(error) => return of_verify(error),
                None => Refusal::Untrusted,
            },
            _ => Refusal::Untrusted,
        },
        rustls::Error::AlertReceived(Alert::CertificateRevoked) => Refusal::Removed,
        rustls::Error::AlertReceived(
            alert @ (Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnknownCA
            // The CA has the same name but another key, so the signature is wrong.
            | Alert::DecryptError
            | Alert::AccessDenied),
        ) => Refusal::CertificateRefused(*alert),
        rustls::Error::AlertReceived(
            Alert::ProtocolVersion | Alert::HandshakeFailure | Alert::NoApplicationProtocol,
        )
        | rustls::Error::PeerIncompatible(_)
        | rustls::Error::InvalidMessage(_)
        | rustls::Error::NoApplicationProtocol => Refusal::Protocol,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("outer")]
    struct Outer(#[source] io::Error);

    #[test]
    fn a_refusal_is_found_under_what_wraps_it() {
        let wrapped = |error: rustls::Error| Outer(io::Error::new(io::ErrorKind::InvalidData, error));
        for (error, found) in [
            (CertificateError::UnknownIssuer.into(), Some(Refusal::Untrusted)),
            (CertificateError::Expired.into(), Some(Refusal::Expired)),
            (CertificateError::NotValidYet.into(), Some(Refusal::NotYetValid)),
            (
                rustls::Error::AlertReceived(AlertDescription::CertificateRevoked),
                Some(Refusal::Removed),
            ),
            (
                rustls::Error::AlertReceived(AlertDescription::UnknownCA),
                Some(Refusal::CertificateRefused(AlertDescription::UnknownCA)),
            ),
            (
                rustls::Error::AlertReceived(AlertDescription::ProtocolVersion),
                Some(Refusal::Protocol),
            ),
            (rustls::Error::DecryptError, None),
        ] {
            assert_eq!(refusal(&wrapped(error)), found);
        }
        let error = VerifyError::Role {
            found: crate::tls::testing::WORKER,
            expected: crate::tls::Role::Coordinator,
        };
        assert_eq!(refusal(&wrapped(error.clone().into())), Some(Refusal::Peer(error)));
        assert_eq!(refusal(&io::Error::from(io::ErrorKind::ConnectionRefused)), None);
    }
}
