//! Decides which certificates of stores to trust, and explains broken TLS connections.

use std::error::Error;
use std::fmt;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tresor_vocabulary::causes::sources;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

use crate::text;

/// Certificates that are trusted besides the system's.
#[derive(Debug, Clone, Default)]
pub(super) struct ExtraRoots(Vec<CertificateDer<'static>>);

impl ExtraRoots {
    /// Parses PEM in any text encoding, or one DER certificate, which is how Windows exports them.
    pub(super) fn read(bytes: Option<&[u8]>) -> Result<Self, String> {
        let Some(bytes) = bytes else { return Ok(Self::default()) };
        // This is the start of DER. No text begins with these bytes.
        if let [0x30, 0x80..=0xff, ..] = bytes {
            return Ok(Self(vec![CertificateDer::from(bytes.to_vec())]));
        }
        let wrong = |why: &dyn fmt::Display| format!("the certificates are not PEM: {why}");
        let text = text::decode_whole(bytes).map_err(|why| wrong(&why))?;
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
        let certificates = certificates.map_err(|why| wrong(&why))?;
        if certificates.is_empty() {
            tracing::warn!("the file with trusted certificates contains no certificate");
        }
        Ok(Self(certificates))
    }

    pub(super) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.0
    }

    /// Whether one of them may also be a server's certificate: a CA certificate with a subject alternative name.
    pub(super) fn has_server(&self) -> bool {
        self.0.iter().any(is_server)
    }

    /// Builds the TLS configuration for the case of [`Self::has_server`], because rustls rejects a CA certificate as a server's certificate.
    /// Fails if a certificate is invalid, or if the system has no root certificates.
    pub(super) fn connections(&self, with_system: bool) -> Result<ClientConfig, rustls::Error> {
        let provider = CryptoProvider::get_default()
            .map_or_else(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()), Arc::clone);
        let others: Arc<dyn ServerCertVerifier> = if with_system {
            let verifier =
                rustls_platform_verifier::Verifier::new_with_extra_roots(self.0.iter().cloned(), provider.clone())?;
            Arc::new(verifier)
        } else {
            let mut roots = RootCertStore::empty();
            for certificate in &self.0 {
                roots.add(certificate.clone())?;
            }
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
                .build()
                .map_err(|error| rustls::Error::General(error.to_string()))?
        };
        let verifier = Verifier {
            servers: self.0.iter().filter(|one| is_server(one)).cloned().collect(),
            others,
        };
        Ok(ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth())
    }
}

fn is_server(certificate: &CertificateDer<'_>) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| {
        let names = parsed.subject_alternative_name();
        parsed.is_ca() && names.is_ok_and(|names| names.is_some())
    })
}

/// Accepts a server that presents exactly one of `servers`, and leaves all other servers to `others`.
///
/// `openssl req -x509` makes a CA certificate, and people use it directly for a server. RFC 5280 lets a CA only sign with it, so rustls refuses it.
/// Accepting a certificate that the user trusts grants no new power: the holder of its key could issue a trusted certificate for any host.
/// The host name and the dates must still be right, and the handshake proves that the server has the key.
#[derive(Debug)]
struct Verifier {
    servers: Vec<CertificateDer<'static>>,
    others: Arc<dyn ServerCertVerifier>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if !self.servers.iter().any(|server| server.as_ref() == end_entity.as_ref()) {
            return self
                .others
                .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        }
        verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
        check_dates(end_entity, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.others.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.others.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.others.supported_verify_schemes()
    }
}

fn check_dates(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let (_, parsed) = parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).ok();
    let now = now.and_then(|now| ASN1Time::from_timestamp(now).ok());
    let now = now.ok_or(CertificateError::Expired)?;
    let validity = parsed.validity();
    if now < validity.not_before {
        Err(CertificateError::NotValidYet)
    } else if now > validity.not_after {
        Err(CertificateError::Expired)
    } else {
        Ok(())
    }
}

/// Finds the rustls error, if any, in an error chain.
pub(super) fn cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    sources(error).find_map(|error| {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        // `io::Error::source` skips the wrapped error, so use `get_ref`.
        let mut outer = error.downcast_ref::<io::Error>()?;
        loop {
            let inner = outer.get_ref()?;
            match inner.downcast_ref() {
                Some(found) => return Some(found),
                None => outer = inner.downcast_ref()?,
            }
        }
    })
}

/// Whether an error is permanent, such as an untrusted certificate or a server without TLS. Overload and broken links are transient.
pub(super) fn is_lasting(error: &rustls::Error) -> bool {
    use AlertDescription as Alert;
    match error {
        rustls::Error::AlertReceived(alert) => !matches!(
            alert,
            Alert::InternalError
                | Alert::UserCanceled
                | Alert::CloseNotify
                | Alert::UnexpectedMessage
                | Alert::BadRecordMac
                | Alert::DecryptionFailed
                | Alert::RecordOverflow
                | Alert::DecodeError
                | Alert::DecryptError
        ),
        rustls::Error::DecryptError | rustls::Error::HandshakeNotComplete => false,
        _ => true,
    }
}

/// Explains why a certificate was rejected, and how to fix it.
pub(super) fn describe(error: &rustls::Error, host: &str) -> Option<String> {
    let rustls::Error::InvalidCertificate(why) = error else {
        return None;
    };
    let host = host.trim_matches(['[', ']']);
    let kind = match host.parse::<IpAddr>() {
        Ok(_) => "IP",
        Err(_) => "DNS",
    };
    let made = format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -days 825 -keyout key.pem -out cert.pem -subj /CN={host} -addext subjectAltName={kind}:{host}"
    );
    match why {
        CertificateError::UnknownIssuer => Some(String::from(
            "this host does not trust its certificate; name the CA that made it in the store's ca_certificates_file",
        )),
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => Some(format!(
            "{error}; this command makes a certificate for the host: {made}"
        )),
        // This error comes from webpki, and only its text identifies it here.
        CertificateError::Other(other) if other.to_string().contains("CaUsedAsEndEntity") => Some(format!(
            "its certificate belongs to a CA; it works only if it contains the host's name, and the store's ca_certificates_file names it. This command makes such a certificate: {made}"
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_overloaded_server_says_passes_and_what_is_wrong_stays() {
        for (error, lasting) in [
            (rustls::Error::AlertReceived(AlertDescription::InternalError), false),
            (rustls::Error::DecryptError, false),
            (rustls::Error::AlertReceived(AlertDescription::HandshakeFailure), true),
            (rustls::Error::AlertReceived(AlertDescription::UnknownCA), true),
            (rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer), true),
        ] {
            let text = error.to_string();
            let wrapped = io::Error::new(io::ErrorKind::InvalidData, error);
            let wrapped = io::Error::other(wrapped);
            assert_eq!(cause(&wrapped).map(is_lasting), Some(lasting), "{text}");
        }
        assert!(cause(&io::Error::from(io::ErrorKind::InvalidData)).is_none());
    }

    #[test]
    fn certificates_are_read_as_windows_and_its_editors_save_them() {
        let der = [0x30, 0x82, 0, 0];
        let pem = "-----BEGIN CERTIFICATE-----\r\nMIIAAA==\r\n-----END CERTIFICATE-----\r\n";
        let utf16: Vec<u8> = [0xfeff]
            .into_iter()
            .chain(pem.encode_utf16())
            .flat_map(u16::to_le_bytes)
            .collect();
        for bytes in [&der[..], pem.as_bytes(), &utf16] {
            let trust = ExtraRoots::read(Some(bytes)).unwrap_or_default();
            assert_eq!(trust.certificates().len(), 1, "{bytes:?}");
        }
        assert!(ExtraRoots::read(Some(b"-----BEGIN CERTIFICATE-----\nxx\n")).is_err());
    }
}
