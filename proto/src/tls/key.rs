//! The private key of a node or a CA: ECDSA on P-256.
//!
//! It is P-256 and not Ed25519, because people examine a TLS port with whatever tool they have. Not all browsers,
//! proxies and FIPS builds know Ed25519 certificates. Signing takes some tens of microseconds with both.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use rcgen::{CertificateParams, DistinguishedName, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use zeroize::Zeroizing;

/// Why an operation on a private key failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The bytes are not a P-256 key in PKCS#8.
    #[error("not a private key on P-256 in PKCS#8")]
    Encoding,
    /// The crypto provider could not generate a key.
    #[error("make a private key")]
    Generate,
    /// The CSR could not be signed.
    #[error("sign a certificate request")]
    Sign,
}

/// A private key. It stays with its creator, who sends only [`Self::request`].
pub struct PrivateKey {
    pair: EcdsaKeyPair,
}

impl PrivateKey {
    /// Generates a random P-256 key.
    pub fn generate() -> Result<Self, KeyError> {
        EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING)
            .map(|pair| Self { pair })
            .map_err(|_| KeyError::Generate)
    }

    /// Parses a key from PKCS#8 DER.
    pub fn from_pkcs8(bytes: &[u8]) -> Result<Self, KeyError> {
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, bytes)
            .map(|pair| Self { pair })
            .map_err(|_| KeyError::Encoding)
    }

    /// Encodes the secret key as PKCS#8 DER, for storage.
    pub fn to_pkcs8(&self) -> Result<Zeroizing<Vec<u8>>, KeyError> {
        let document = self.pair.to_pkcs8v1().map_err(|_| KeyError::Encoding)?;
        Ok(Zeroizing::new(document.as_ref().to_vec()))
    }

    /// A CSR (PKCS#10, DER): the public key, signed as proof of possession. Its subject is empty, because the coordinator assigns the name.
    pub fn request(&self) -> Result<Vec<u8>, KeyError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(self).map_err(|_| KeyError::Sign)?;
        Ok(request.der().to_vec())
    }

    /// The public key (SubjectPublicKeyInfo, DER).
    pub fn public_key(&self) -> Result<Vec<u8>, KeyError> {
        let der = self.pair.public_key().as_der().map_err(|_| KeyError::Encoding)?;
        Ok(der.as_ref().to_vec())
    }

    /// The secret scalar, which must not appear in any output.
    #[cfg(test)]
    pub(crate) fn scalar(&self) -> Vec<u8> {
        use aws_lc_rs::encoding::AsBigEndian as _;
        self.pair
            .private_key()
            .as_be_bytes()
            .expect("it has one")
            .as_ref()
            .to_vec()
    }

    pub(crate) fn signing_key(&self) -> Result<Arc<dyn rustls::sign::SigningKey>, KeyError> {
        let der = self.to_pkcs8()?;
        // This borrows the bytes, which are cleared with `der`. aws-lc clears its own copy when the key is dropped.
        let der = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(der.as_slice()));
        rustls::crypto::aws_lc_rs::sign::any_ecdsa_type(&der).map_err(|_| KeyError::Encoding)
    }
}

impl PublicKeyData for PrivateKey {
    fn der_bytes(&self) -> &[u8] {
        self.pair.public_key().as_ref()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for PrivateKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature = self
            .pair
            .sign(&SystemRandom::new(), message)
            .map_err(|_| rcgen::Error::RemoteKeyError)?;
        Ok(signature.as_ref().to_vec())
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(..)")
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tresor_vocabulary::ids::hex;

    #[test]
    fn a_key_survives_its_bytes_and_shows_them_nowhere() {
        let key = PrivateKey::generate().unwrap();
        let bytes = key.to_pkcs8().unwrap();
        let again = PrivateKey::from_pkcs8(&bytes).unwrap();
        assert_eq!(key.public_key().unwrap(), again.public_key().unwrap());
        assert_eq!(key.public_key().unwrap(), key.subject_public_key_info());
        let text = format!("{key:?} {:?}", key.signing_key().unwrap());
        let scalar = key.scalar();
        assert!(
            bytes.windows(32).any(|part| part == scalar),
            "what is looked for is the secret"
        );
        for part in scalar.windows(4) {
            assert!(!text.contains(&hex(part)) && !text.contains(&format!("{part:?}")));
        }
        assert_eq!(PrivateKey::from_pkcs8(&bytes[1..]).unwrap_err(), KeyError::Encoding);
    }

    #[test]
    fn a_request_names_nobody() {
        let key = PrivateKey::generate().unwrap();
        let request = key.request().unwrap();
        let request = rcgen::CertificateSigningRequestParams::from_der(&request.as_slice().into()).unwrap();
        assert_eq!(request.params.distinguished_name, DistinguishedName::new());
        assert_eq!(request.params.subject_alt_names, []);
        assert_eq!(request.public_key.der_bytes(), key.der_bytes());
    }
}
