//! Verifies peers: webpki checks the chain against the cluster's CA, and this module checks the name in the certificate.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, OtherError, RootCertStore, SignatureScheme};
use tresor_vocabulary::ids::hex;

use super::certificate::{CaCertificate, CertificateError, Fingerprint, PeerCertificate};
use super::name::{PeerName, Role};
use super::provider;

/// Why a peer failed verification.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum VerifyError {
    /// The pinned CA did not issue the certificate, or the certificate is not valid now.
    #[error("check the certificate against the cluster's CA")]
    Chain(#[source] rustls::Error),
    /// The certificate is not a node certificate.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The node belongs to another cluster.
    #[error("{found} belongs to another cluster than {}", hex(expected))]
    Cluster {
        /// The name in the peer's certificate.
        found: PeerName,
        /// The cluster that was expected.
        expected: [u8; 16],
    },
    /// The node has another role.
    #[error("{} answers, but a {expected} should", found.short())]
    Role {
        /// The name in the peer's certificate.
        found: PeerName,
        /// The expected role.
        expected: Role,
    },
    /// The node has the right role but another id.
    #[error("{} answers, but number {expected} should", found.short())]
    Id {
        /// The name in the peer's certificate.
        found: PeerName,
        /// The expected node id.
        expected: u64,
    },
    /// The node was removed from the cluster, or this certificate was revoked.
    #[error("the certificate of {} is revoked", .0.short())]
    Revoked(PeerName),
    /// No certificate in the chain has the pinned fingerprint.
    #[error("the other side has no certificate from the CA with fingerprint {expected}")]
    Fingerprint {
        /// The pinned CA fingerprint.
        expected: Fingerprint,
    },
}

impl From<VerifyError> for rustls::Error {
    fn from(error: VerifyError) -> Self {
        // This error selects the TLS alert for the peer. `certificate_revoked` tells a removed node what happened.
        Self::InvalidCertificate(match error {
            VerifyError::Chain(error) => return error,
            VerifyError::Certificate(CertificateError::Encoding(_)) => rustls::CertificateError::BadEncoding,
            VerifyError::Revoked(_) => rustls::CertificateError::Revoked,
            error => rustls::CertificateError::Other(OtherError(Arc::new(error))),
        })
    }
}

/// The revocation list. It is checked during handshakes and on every request, so it must be fast and must not block.
pub trait Revocations: Send + Sync + 'static {
    /// Whether this certificate, or its holder, is refused from now on.
    fn is_revoked(&self, peer: &PeerCertificate) -> bool;
}

/// An empty revocation list, for processes that lack the real one: a worker's own listener, or a client program.
#[derive(Debug, Clone, Copy, Default)]
pub struct NothingRevoked;

impl Revocations for NothingRevoked {
    fn is_revoked(&self, _peer: &PeerCertificate) -> bool {
        false
    }
}

/// The peer that a client expects. Peers are identified by name, because addresses change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trust {
    /// The pinned CA.
    pub ca: CaCertificate,
    /// The expected cluster id.
    pub cluster: [u8; 16],
    /// The expected role.
    pub role: Role,
    /// The expected node id, if it matters: a Raft message is for one member.
    pub id: Option<u64>,
}

impl Trust {
    /// Trusts any coordinator of a cluster.
    pub fn any_coordinator(ca: CaCertificate, cluster: [u8; 16]) -> Self {
        Self {
            ca,
            cluster,
            role: Role::Coordinator,
            id: None,
        }
    }

    /// Trusts exactly one node.
    pub fn exactly(ca: CaCertificate, name: PeerName) -> Self {
        Self {
            ca,
            cluster: name.cluster,
            role: name.role,
            id: Some(name.id),
        }
    }

    /// Checks the cluster, role and id in a peer's name.
    pub fn check_name(&self, found: PeerName) -> Result<(), VerifyError> {
        match (self.cluster, self.role, self.id) {
            (expected, _, _) if found.cluster != expected => Err(VerifyError::Cluster { found, expected }),
            (_, expected, _) if found.role != expected => Err(VerifyError::Role { found, expected }),
            (_, _, Some(expected)) if found.id != expected => Err(VerifyError::Id { found, expected }),
            _ => Ok(()),
        }
    }
}

/// Checks that `ca` issued this certificate for server use, and that it is valid now. There are no intermediate CAs.
pub(crate) fn check_chain(leaf: &CertificateDer<'_>, ca: &CaCertificate, now: UnixTime) -> Result<(), VerifyError> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.der().clone()).map_err(VerifyError::Chain)?;
    let parsed = ParsedCertificate::try_from(leaf).map_err(VerifyError::Chain)?;
    let algorithms = provider().signature_verification_algorithms.all;
    rustls::client::verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, algorithms)
        .map_err(VerifyError::Chain)
}

fn refuse_tls12() -> rustls::Error {
    // Unreachable: no configuration offers TLS 1.2.
    rustls::Error::General("TLS 1.2 is not spoken here".into())
}

/// Finds the CA with the pinned fingerprint in a chain, and verifies the coordinator's certificate against it.
pub(crate) fn check_first_contact(
    leaf: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    pinned: Fingerprint,
    now: UnixTime,
) -> Result<(CaCertificate, PeerCertificate), VerifyError> {
    let ca = others
        .iter()
        .find(|der| Fingerprint::of(der) == pinned)
        .ok_or(VerifyError::Fingerprint { expected: pinned })?;
    let ca = CaCertificate::from_der(ca)?;
    check_chain(leaf, &ca, now)?;
    let peer = PeerCertificate::from_der(leaf)?;
    Trust::any_coordinator(ca.clone(), peer.name.cluster).check_name(peer.name)?;
    Ok((ca, peer))
}

/// Verifies a server's certificate on the client side.
pub(crate) enum ServerVerifier {
    /// The client knows the cluster and its CA.
    Known(Trust, Arc<dyn Revocations>),
    /// The client knows only the CA's fingerprint.
    FirstContact(Fingerprint),
}

impl fmt::Debug for ServerVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServerVerifier")
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self {
            Self::Known(trust, revocations) => {
                check_chain(end_entity, &trust.ca, now)?;
                let peer = PeerCertificate::from_der(end_entity).map_err(VerifyError::from)?;
                trust.check_name(peer.name)?;
                if revocations.is_revoked(&peer) {
                    return Err(VerifyError::Revoked(peer.name).into());
                }
            }
            Self::FirstContact(pinned) => {
                check_first_contact(end_entity, intermediates, *pinned, now)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(refuse_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &provider().signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// How a server treats client certificates outside their validity period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExpiredCertPolicy {
    Refused,
    /// Accepts expired worker certificates, for renewal. The handshake still proves that the client has the worker's private key now.
    /// In TLS 1.3 the client signs this handshake's transcript, so a replay fails, and no session is resumed.
    /// Expired coordinator certificates are refused, because coordinators hold the CA and renew their own.
    WorkersLetIn,
}

/// Verifies client certificates. A client may present none, but not an invalid one.
pub(crate) struct ClientVerifier {
    chain: Arc<dyn ClientCertVerifier>,
    cluster: [u8; 16],
    revocations: Arc<dyn Revocations>,
    ended: ExpiredCertPolicy,
}

impl ClientVerifier {
    pub(crate) fn new(
        ca: &CaCertificate,
        cluster: [u8; 16],
        revocations: Arc<dyn Revocations>,
        ended: ExpiredCertPolicy,
    ) -> Result<Self, VerifyError> {
        let mut roots = RootCertStore::empty();
        roots.add(ca.der().clone()).map_err(VerifyError::Chain)?;
        let chain = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider())
            .allow_unauthenticated()
            .build()
            .map_err(|e| VerifyError::Chain(rustls::Error::General(e.to_string())))?;
        Ok(Self {
            chain,
            cluster,
            revocations,
            ended,
        })
    }

    /// Checks the chain at `now`. A tolerated expired worker certificate is checked at its `not_before`, so all other checks still apply.
    fn check_chain(&self, leaf: &CertificateDer<'_>, now: UnixTime) -> Result<ClientCertVerified, rustls::Error> {
        let refused = match self.chain.verify_client_cert(leaf, &[], now) {
            Err(error) if self.ended == ExpiredCertPolicy::WorkersLetIn && is_of_another_time(&error) => error,
            checked => return checked,
        };
        match PeerCertificate::from_der(leaf) {
            Ok(peer) if peer.name.role == Role::Worker => {
                let first = u64::try_from(peer.validity.not_before).unwrap_or(0);
                let first = UnixTime::since_unix_epoch(Duration::from_secs(first));
                self.chain.verify_client_cert(leaf, &[], first)
            }
            _ => Err(refused),
        }
    }
}

/// Whether a certificate was refused only because it has expired or is not valid yet.
fn is_of_another_time(error: &rustls::Error) -> bool {
    use rustls::CertificateError as Certificate;
    matches!(
        error,
        rustls::Error::InvalidCertificate(
            Certificate::Expired
                | Certificate::ExpiredContext { .. }
                | Certificate::NotValidYet
                | Certificate::NotValidYetContext { .. }
        )
    )
}

impl fmt::Debug for ClientVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClientVerifier").field(&hex(&self.cluster)).finish()
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.chain.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.check_chain(end_entity, now)?;
        let peer = PeerCertificate::from_der(end_entity).map_err(VerifyError::from)?;
        let (found, expected) = (peer.name, self.cluster);
        if found.cluster != expected {
            return Err(VerifyError::Cluster { found, expected }.into());
        }
        if self.revocations.is_revoked(&peer) {
            return Err(VerifyError::Revoked(found).into());
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(refuse_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::tls::Identity;
    use crate::tls::testing::{CLUSTER, COORDINATOR, TestAuthority, WORKER};

    fn at(seconds: u64) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(seconds))
    }

    const NOW: u64 = 1_750_000_000;

    #[test]
    fn a_name_must_be_of_the_cluster_the_role_and_the_number() {
        let ca = TestAuthority::new().ca();
        let any = Trust::any_coordinator(ca.clone(), CLUSTER);
        let second = PeerName { id: 2, ..COORDINATOR };
        assert_eq!(any.check_name(COORDINATOR), Ok(()));
        assert_eq!(any.check_name(second), Ok(()));
        assert!(matches!(any.check_name(WORKER), Err(VerifyError::Role { .. })));
        let elsewhere = PeerName {
            cluster: [9; 16],
            ..COORDINATOR
        };
        assert!(matches!(any.check_name(elsewhere), Err(VerifyError::Cluster { .. })));
        let first = Trust::exactly(ca, COORDINATOR);
        assert_eq!(first.check_name(COORDINATOR), Ok(()));
        assert_eq!(
            first.check_name(second).unwrap_err().to_string(),
            "coordinator 2 answers, but number 1 should"
        );
    }

    #[test]
    fn first_contact_believes_the_fingerprint_and_not_the_chain() {
        let (authority, impostor) = (TestAuthority::new(), TestAuthority::new());
        let ours = authority.identity(COORDINATOR);
        let theirs = impostor.identity(COORDINATOR);
        let pinned = authority.ca().fingerprint();
        let check = |leaf: &Identity, others: &[&CaCertificate]| {
            let others: Vec<_> = others.iter().map(|ca| ca.der().clone()).collect();
            check_first_contact(leaf.certificate_der(), &others, pinned, at(NOW))
        };
        let (ca, peer) = check(&ours, &[&authority.ca()]).unwrap();
        assert_eq!((ca, peer.name), (authority.ca(), COORDINATOR));
        assert_eq!(check(&ours, &[]), Err(VerifyError::Fingerprint { expected: pinned }));
        assert_eq!(
            check(&theirs, &[&impostor.ca()]),
            Err(VerifyError::Fingerprint { expected: pinned })
        );
        // The peer presents the right CA, but that CA did not issue its certificate.
        assert!(matches!(
            check(&theirs, &[&impostor.ca(), &authority.ca()]),
            Err(VerifyError::Chain(_))
        ));
        let worker = authority.identity(WORKER);
        assert!(matches!(
            check(&worker, &[&authority.ca()]),
            Err(VerifyError::Role { .. })
        ));
    }

    #[test]
    fn first_contact_takes_no_node_for_an_authority() {
        let authority = TestAuthority::new();
        let node = authority.identity(WORKER);
        let leaf = authority.identity(COORDINATOR);
        let checked = check_first_contact(
            leaf.certificate_der(),
            &[node.certificate_der().clone()],
            node.certificate().fingerprint,
            at(NOW),
        );
        assert!(matches!(
            checked,
            Err(VerifyError::Certificate(CertificateError::NoAuthority(_)))
        ));
    }

    #[test]
    fn a_chain_holds_only_in_its_time() {
        let authority = TestAuthority::new();
        let identity = authority.identity(COORDINATOR);
        let validity = identity.validity();
        let check = |now| check_chain(identity.certificate_der(), &authority.ca(), now);
        assert_eq!(check(at(NOW)), Ok(()));
        let after = u64::try_from(validity.not_after).unwrap() + 1;
        assert!(matches!(check(at(after)), Err(VerifyError::Chain(_))));
        let before = u64::try_from(validity.not_before).unwrap() - 1;
        assert!(matches!(check(at(before)), Err(VerifyError::Chain(_))));
    }
}
