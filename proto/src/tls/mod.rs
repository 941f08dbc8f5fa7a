//! Mutual TLS between the processes of a cluster.
//!
//! Every cluster has its own CA. A node (a coordinator or a worker) has a certificate from that CA with the node's name.
//! API clients have a token, and pin the CA. There is only TLS 1.3 with one provider (aws-lc-rs). The acceptor and
//! the connector are our own, because certificates must change without a restart, and a removed node must be refused at once.
//!
//! These rules hold:
//! 1. A client talks only to a server with a certificate of the expected CA, cluster and role. Addresses and DNS decide nothing ([`verify`]).
//! 2. A server asks for a certificate, but accepts clients without one. Every request carries a [`PeerInfo`] that says
//!    which kind of client it is. A certificate that is shown must be valid. Coordinators accept workers with an expired
//!    certificate only for its renewal ([`Acceptor::for_renewals`]).
//! 3. No session is resumed, because nobody would check the certificate again, its expiry or a removal.
//! 4. Idle and slow clients cost bounded memory and time, and block nobody ([`accept`]).
//! 5. A private key is only in a file that its owner alone can read, and in memory that is zeroised. No output contains it.
//!
//! Read `name` (names), `certificate` and `identity` (what a node has), `verify` (what is trusted), then `accept` and
//! `connect`. `contact` is the first contact by a fingerprint. `local` serves the same on a Unix socket, and `inside`
//! within one process. `upgrade` is for clients of other protocols than ours.

pub mod accept;
pub mod certificate;
pub mod connect;
pub mod connection;
pub mod contact;
mod files;
pub mod http2;
pub mod identity;
pub mod inside;
pub mod key;
pub mod local;
pub mod name;
mod pem;
pub mod refusal;
pub mod shared;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod testing;
pub mod upgrade;
pub mod verify;

use std::sync::{Arc, LazyLock};

use rustls::SupportedProtocolVersion;
use rustls::crypto::{CryptoProvider, aws_lc_rs};

pub use accept::{Acceptor, HandshakeBounds, Incoming};
pub use certificate::{CaCertificate, CertificateError, Fingerprint, PeerCertificate, Serial, Validity};
pub use connect::{ConnectError, Connector};
pub use connection::{Connection, PeerError, PeerInfo};
pub use contact::{Contact, first_contact};
pub use identity::{Identity, IdentityError};
pub use key::{KeyError, PrivateKey};
pub use name::{NameError, PeerName, Role};
pub use refusal::{Refusal, refusal};
pub use shared::SharedIdentity;
pub use upgrade::Upgrade;
pub use verify::{NothingRevoked, Revocations, Trust, VerifyError};

#[doc(hidden)]
pub use crate::released::tls::*;

const ALPN: &[u8] = b"h2";
/// TLS 1.3 only: every peer is our own program, so no older version is needed.
const VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// The only provider, with the post-quantum hybrid key exchange first. Vault keys travel here, and must stay secret as long as
/// backups are kept. So traffic recorded today must resist a later quantum computer.
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    Arc::new(CryptoProvider {
        kx_groups: vec![
            aws_lc_rs::kx_group::X25519MLKEM768,
            aws_lc_rs::kx_group::X25519,
            aws_lc_rs::kx_group::SECP256R1,
        ],
        ..aws_lc_rs::default_provider()
    })
});

fn provider() -> Arc<CryptoProvider> {
    Arc::clone(&PROVIDER)
}
