//! An identity that can be renewed while connections use it.

use std::sync::{Arc, PoisonError, RwLock};

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::identity::{Identity, IdentityError};

/// The TLS identity of this process, shared by its acceptor and connectors. [`Self::replace`] affects only later handshakes.
#[derive(Debug, Clone)]
pub struct SharedIdentity {
    current: Arc<RwLock<Arc<Identity>>>,
}

impl SharedIdentity {
    /// Wraps the initial identity.
    pub fn new(identity: Identity) -> Self {
        Self {
            current: Arc::new(RwLock::new(Arc::new(identity))),
        }
    }

    /// The identity that handshakes use now.
    pub fn current(&self) -> Arc<Identity> {
        // The lock only guards copying or replacing a pointer, so poisoning is harmless.
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Installs a renewed identity. Persist it first, or a crash would bring back the old one.
    /// Rejects an identity of another node or CA, because acceptors and connectors were built for this one.
    pub fn replace(&self, identity: Identity) -> Result<(), IdentityError> {
        let current = self.current();
        if identity.name() != current.name() || identity.ca() != current.ca() {
            return Err(IdentityError::OtherNode {
                old: current.name(),
                new: identity.name(),
            });
        }
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(identity);
        Ok(())
    }
}

impl ResolvesServerCert for SharedIdentity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current().certified())
    }
}

impl ResolvesClientCert for SharedIdentity {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current().certified())
    }

    fn has_certs(&self) -> bool {
        true
    }

    fn only_raw_public_keys(&self) -> bool {
        false
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::tls::testing::{COORDINATOR, TestAuthority, WORKER};

    #[test]
    fn only_the_same_node_of_the_same_authority_is_a_renewal() {
        let authority = TestAuthority::new();
        let shared = SharedIdentity::new(authority.identity(WORKER));
        let clone = shared.clone();
        let renewed = authority.identity(WORKER);
        let fingerprint = renewed.certificate().fingerprint;
        shared.replace(renewed).unwrap();
        assert_eq!(clone.current().certificate().fingerprint, fingerprint);
        for other in [authority.identity(COORDINATOR), TestAuthority::new().identity(WORKER)] {
            assert!(matches!(shared.replace(other), Err(IdentityError::OtherNode { .. })));
        }
        assert_eq!(clone.current().certificate().fingerprint, fingerprint);
    }
}
