//! The console's self-signed certificate.
//!
//! It is no CA, and has nothing to do with the cluster's CA. So a browser that trusts it trusts only this console.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tresor_cli_base::app::App;
use tresor_cli_base::error::CliError;
use tresor_console::Certificate;
use tresor_proto::tls::Fingerprint;
use tresor_vocabulary::durable;
use tresor_worker::home::host_name;
use zeroize::Zeroizing;

/// People compare the fingerprint once, so it must not change by itself.
const VALID_YEARS: i32 = 10;

/// One file has the certificate and its key, so that no crash leaves only one of them.
fn file(home: &Path) -> PathBuf {
    home.join("console.pem")
}

/// The SHA-256 of the certificate in a console's home, as browsers show it.
pub(crate) fn fingerprint(home: &Path) -> Option<Fingerprint> {
    let certificate = CertificateDer::from_pem_file(file(home)).ok()?;
    Some(Fingerprint::of(&certificate))
}

/// Opens the home's certificate, and creates it first if there is none.
pub(super) fn open(app: &App, listen: Option<&str>) -> Result<Certificate, CliError> {
    let home = &app.settings.home.value;
    let path = file(home);
    if !path.exists() {
        let address = listen.and_then(|listen| listen.parse::<SocketAddr>().ok());
        let address = address.map(|address| address.ip()).filter(|ip| !ip.is_unspecified());
        let names = [host_name(), String::from("localhost")]
            .into_iter()
            .chain(address.map(|ip| ip.to_string()));
        let year = i32::from(app.now.to_zoned(jiff::tz::TimeZone::UTC).year());
        let text = create(names.collect(), year).map_err(io::Error::other);
        let written =
            text.and_then(|text| durable::make_folder(home).and_then(|()| durable::replace(&path, text.as_bytes())));
        written.map_err(CliError::file("create", &path))?;
    }
    let certificate = Certificate::open(path.clone(), path.clone()).map_err(CliError::file("use", &path))?;
    if let Some(fingerprint) = fingerprint(home) {
        app.screen.note(&format!(
            "the SHA-256 fingerprint of its self-signed certificate is {fingerprint}"
        ));
    }
    Ok(certificate)
}

fn create(names: Vec<String>, year: i32) -> Result<Zeroizing<String>, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, "Tresor console");
    params.is_ca = IsCa::ExplicitNoCa;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.not_before = rcgen::date_time_ymd(year - 1, 12, 1);
    params.not_after = rcgen::date_time_ymd(year + VALID_YEARS, 12, 31);
    let key = KeyPair::generate()?;
    Ok(Zeroizing::new(params.self_signed(&key)?.pem() + &key.serialize_pem()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_certificate_serves_a_console_and_is_no_ca() {
        let home = tempfile::tempdir().expect("there is space");
        let text = create(vec![String::from("backup"), String::from("192.0.2.7")], 2027).expect("the names are valid");
        std::fs::write(file(home.path()), text.as_bytes()).expect("there is space");
        Certificate::open(file(home.path()), file(home.path())).expect("the key fits the certificate");
        let certificate = CertificateDer::from_pem_file(file(home.path())).expect("it was written");
        assert_eq!(fingerprint(home.path()), Some(Fingerprint::of(&certificate)));
        // TLS refuses the certificate of a CA as that of a server.
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate.clone()).expect("it parses");
        let now = rustls::pki_types::UnixTime::since_unix_epoch(std::time::Duration::from_secs(1_800_000_000));
        let algorithms = rustls::crypto::aws_lc_rs::default_provider()
            .signature_verification_algorithms
            .all;
        let parsed = rustls::server::ParsedCertificate::try_from(&certificate).expect("it parses");
        rustls::client::verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, algorithms)
            .expect("it is valid");
    }
}
