//! A node's identity: a directory with its certificate, its private key, and its cluster's CA certificate.
//!
//! ```text
//! node.crt   the certificate (PEM)
//! node.key   its private key (PKCS#8, PEM, 0600)
//! ca.crt     the certificate of the authority (PEM)
//! ```

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;
use tresor_vocabulary::durable;
use zeroize::Zeroizing;

use super::certificate::{self, CaCertificate, CertificateError, Fingerprint, PeerCertificate, Validity};
use super::files::{self, Step};
use super::key::{KeyError, PrivateKey};
use super::name::PeerName;
use super::pem;
use super::verify::{self, VerifyError};

const CERTIFICATE: &str = "node.crt";
const KEY: &str = "node.key";
const CA: &str = "ca.crt";

/// Why an identity cannot be built, loaded or saved.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file could not be read or written.
    #[error("{what} {path}")]
    File {
        /// `read`, `write`, …
        what: &'static str,
        /// The file or directory of the failed operation.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Only some of the three files exist.
    #[error("{path} is missing, although the other files of this host's identity exist")]
    Incomplete {
        /// The missing file.
        path: PathBuf,
    },
    /// The private key file is accessible to other users.
    #[error("other users can read {path} (mode {mode:o}); change its mode to 600, and renew it if anybody has read it")]
    Exposed {
        /// The key file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// A file cannot be parsed.
    #[error("{path} is damaged: {why}")]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// The parser's error.
        why: String,
    },
    /// The node certificate or the CA certificate is invalid.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The private key cannot be generated, parsed or used.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The private key does not match the certificate.
    #[error("the private key does not belong to the certificate of {name}")]
    OtherKey {
        /// The node that the certificate names.
        name: PeerName,
    },
    /// The certificate does not chain to this CA.
    #[error("the certificate of {name} does not come from the CA with fingerprint {ca}")]
    OtherAuthority {
        /// The node that the certificate names.
        name: PeerName,
        /// The expected CA's fingerprint.
        ca: Fingerprint,
        /// Why the chain verification failed.
        source: Box<VerifyError>,
    },
    /// The replacement identity belongs to another node.
    #[error("the identity of {new} cannot replace that of {old}")]
    OtherNode {
        /// The node of the current identity.
        old: PeerName,
        /// The node of the replacement.
        new: PeerName,
    },
}

/// A node's certificate, private key and CA, checked to belong together. It may have expired, so that its holder can report that and renew it.
pub struct Identity {
    certificate: PeerCertificate,
    certificate_der: CertificateDer<'static>,
    key: Zeroizing<Vec<u8>>,
    ca: CaCertificate,
    certified: Arc<CertifiedKey>,
}

impl Identity {
    /// Combines a private key, the certificate issued for it, and the CA, and checks that they match.
    pub fn new(key: &PrivateKey, certificate: &[u8], ca: CaCertificate) -> Result<Self, IdentityError> {
        let read = PeerCertificate::from_der(certificate)?;
        let der = CertificateDer::from(certificate.to_vec());
        let since = UnixTime::since_unix_epoch(Duration::from_secs(
            u64::try_from(read.validity.not_before).unwrap_or(0),
        ));
        if let Err(source) = verify::check_chain(&der, &ca, since) {
            return Err(IdentityError::OtherAuthority {
                name: read.name,
                ca: ca.fingerprint(),
                source: Box::new(source),
            });
        }
        // Send the CA certificate, too. A client that knows only its fingerprint looks for it in the chain.
        let certified = CertifiedKey::new(vec![der.clone(), ca.der().clone()], key.signing_key()?);
        if certified.keys_match().is_err() {
            return Err(IdentityError::OtherKey { name: read.name });
        }
        Ok(Self {
            certificate: read,
            certificate_der: der,
            key: key.to_pkcs8()?,
            ca,
            certified: Arc::new(certified),
        })
    }

    /// Loads the identity from a directory, and finishes an interrupted replacement. `None` means that the node has not joined.
    pub fn load(folder: &Path) -> Result<Option<Self>, IdentityError> {
        let in_place = IdentityFiles::read(folder, &[|name: &str| folder.join(name)])?;
        // The `.new` files matter only if the current identity is not usable.
        let trouble = match in_place.identity() {
            Ok(Some(identity)) => return Ok(Some(identity)),
            Ok(None) => None,
            Err(e @ IdentityError::Exposed { .. }) => return Err(e),
            Err(e) => Some(e),
        };
        let pending: Vec<_> = [CERTIFICATE, KEY, CA]
            .into_iter()
            .filter(|name| files::beside(folder, name).exists())
            .collect();
        // Try the `.new` name first, because another process may rename the files meanwhile.
        let newest: [&dyn Fn(&str) -> PathBuf; 2] = [&|name: &str| files::beside(folder, name), &|name: &str| {
            folder.join(name)
        }];
        match IdentityFiles::read(folder, &newest).and_then(|set| set.identity()) {
            Ok(Some(identity)) => {
                let renames = pending.into_iter().map(|name| Step::Rename { name });
                for step in renames.chain([Step::Sync]) {
                    files::run(&step, folder).map_err(|(path, source)| IdentityError::File {
                        what: "rename",
                        path,
                        source,
                    })?;
                }
                Ok(Some(identity))
            }
            // The `.new` files do not form an identity either, so report the state of the current files.
            _ => trouble.map_or(Ok(None), Err),
        }
    }

    /// Saves the identity to a directory, replacing any other. A crash leaves either the old identity or the new one.
    pub fn save(&self, folder: &Path) -> Result<(), IdentityError> {
        let file = |what| move |(path, source)| IdentityError::File { what, path, source };
        durable::make_folder(folder).map_err(|source| file("make the directory")((folder.to_owned(), source)))?;
        self.with_steps(|steps| {
            steps
                .iter()
                .try_for_each(|step| files::run(step, folder))
                .map_err(file("write"))
        })
    }

    fn with_steps<T>(&self, run: impl FnOnce(&[Step<'_>]) -> T) -> T {
        let certificate = certificate::to_pem(&self.certificate_der);
        let key = pem::encode(pem::PRIVATE_KEY, &self.key);
        let ca = self.ca.to_pem();
        run(&files::replacing(&[
            (CA, ca.as_bytes()),
            (KEY, key.as_bytes()),
            (CERTIFICATE, certificate.as_bytes()),
        ]))
    }

    /// The node's name, from its certificate.
    pub fn name(&self) -> PeerName {
        self.certificate.name
    }

    /// The parsed node certificate.
    pub fn certificate(&self) -> &PeerCertificate {
        &self.certificate
    }

    /// The DER-encoded node certificate.
    pub fn certificate_der(&self) -> &CertificateDer<'static> {
        &self.certificate_der
    }

    /// The CA that issued the certificate.
    pub fn ca(&self) -> &CaCertificate {
        &self.ca
    }

    /// The certificate's validity period. [`Validity::is_renewal_due`] says when to renew.
    pub fn validity(&self) -> Validity {
        self.certificate.validity
    }

    pub(crate) fn certified(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.certified)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity")
            .field("certificate", &self.certificate)
            .field("ca", &self.ca)
            .finish_non_exhaustive()
    }
}

/// Three files as they were found, which may or may not make an identity.
struct IdentityFiles {
    folder: PathBuf,
    files: [Option<files::IdentityFile>; 3],
}

impl IdentityFiles {
    const NAMES: [&str; 3] = [CERTIFICATE, KEY, CA];

    /// Reads each file from the first candidate path that exists.
    fn read(folder: &Path, places: &[impl Fn(&str) -> PathBuf]) -> Result<Self, IdentityError> {
        let mut found = [None, None, None];
        for (found, name) in found.iter_mut().zip(Self::NAMES) {
            for place in places {
                let path = place(name);
                *found = files::read(&path).map_err(|source| IdentityError::File {
                    what: "read",
                    path,
                    source,
                })?;
                if found.is_some() {
                    break;
                }
            }
        }
        Ok(Self {
            folder: folder.to_owned(),
            files: found,
        })
    }

    fn identity(&self) -> Result<Option<Identity>, IdentityError> {
        let path = |name| self.folder.join(name);
        let missing = Self::NAMES
            .into_iter()
            .zip(&self.files)
            .find_map(|(name, found)| found.is_none().then_some(name));
        let [Some(certificate), Some(key), Some(ca)] = &self.files else {
            let name = missing.filter(|_| self.files.iter().any(Option::is_some));
            return name.map_or(Ok(None), |name| Err(IdentityError::Incomplete { path: path(name) }));
        };
        if key.mode & 0o077 != 0 {
            return Err(IdentityError::Exposed {
                path: path(KEY),
                mode: key.mode,
            });
        }
        let damaged = |name, why: &dyn fmt::Display| IdentityError::Damaged {
            path: path(name),
            why: why.to_string(),
        };
        let text = |name, found: &files::IdentityFile| match &found.text {
            Some(text) => Ok(text.clone()),
            None => Err(damaged(name, &"it is no text, or too long")),
        };
        let certificate = certificate::from_pem(&text(CERTIFICATE, certificate)?)
            .and_then(|der| PeerCertificate::from_der(&der).map(|_| der))
            .map_err(|e| damaged(CERTIFICATE, &e))?;
        let key = pem::decode(pem::PRIVATE_KEY, &text(KEY, key)?)
            .ok_or(KeyError::Encoding)
            .and_then(|der| PrivateKey::from_pkcs8(&der))
            .map_err(|e| damaged(KEY, &e))?;
        let ca = CaCertificate::from_pem(&text(CA, ca)?).map_err(|e| damaged(CA, &e))?;
        Identity::new(&key, &certificate, ca).map(Some)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::tls::testing::{COORDINATOR, TestAuthority, WORKER};
    use std::os::unix::fs::PermissionsExt as _;
    use tresor_vocabulary::ids::hex;

    fn fingerprint(identity: Option<&Identity>) -> Option<Fingerprint> {
        identity.map(|identity| identity.certificate().fingerprint)
    }

    #[test]
    fn an_identity_survives_its_folder() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("identity");
        assert!(Identity::load(&folder).unwrap().is_none());
        let identity = TestAuthority::new().identity(WORKER);
        identity.save(&folder).unwrap();
        let loaded = Identity::load(&folder).unwrap().unwrap();
        assert_eq!(loaded.certificate(), identity.certificate());
        assert_eq!(loaded.ca(), identity.ca());
        assert_eq!(loaded.key, identity.key);
        let mode = |name| std::fs::metadata(folder.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(KEY), 0o600);
        assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 3);
    }

    #[test]
    fn an_identity_can_be_loaded_while_another_process_saves_it() {
        let authority = TestAuthority::new();
        let identity = authority.identity(WORKER);
        for _ in 0..100 {
            let dir = tempfile::tempdir().unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| identity.save(dir.path()).unwrap());
                while Identity::load(dir.path()).unwrap().is_none() {}
            });
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 3);
        }
    }

    #[test]
    fn a_cut_anywhere_leaves_the_old_identity_or_the_new_one() {
        let authority = TestAuthority::new();
        let (old, renewed) = (authority.identity(WORKER), authority.identity(WORKER));
        // Joined again, elsewhere.
        let other = TestAuthority::new().identity(COORDINATOR);
        for (before, after) in [(None, &old), (Some(&old), &renewed), (Some(&old), &other)] {
            let count = after.with_steps(|steps| steps.len());
            let mut seen = Vec::new();
            for cut in 0..=count {
                let dir = tempfile::tempdir().unwrap();
                if let Some(before) = before {
                    before.save(dir.path()).unwrap();
                }
                after.with_steps(|steps| {
                    for step in &steps[..cut] {
                        files::run(step, dir.path()).unwrap();
                    }
                });
                let found = Identity::load(dir.path()).unwrap();
                let found = fingerprint(found.as_ref());
                assert!(
                    found == fingerprint(before) || found == fingerprint(Some(after)),
                    "cut after {cut} of {count} steps"
                );
                // The next process finds the same.
                let again = Identity::load(dir.path()).unwrap();
                assert_eq!(fingerprint(again.as_ref()), found);
                seen.push(found);
            }
            assert_eq!(seen[0], fingerprint(before));
            assert_eq!(seen[count], fingerprint(Some(after)));
            assert!(
                seen.windows(2).filter(|pair| pair[0] != pair[1]).count() == 1,
                "never back again"
            );
        }
    }

    #[test]
    fn what_lies_beside_a_whole_identity_is_left_alone() {
        let authority = TestAuthority::new();
        let dir = tempfile::tempdir().unwrap();
        let identity = authority.identity(WORKER);
        identity.save(dir.path()).unwrap();
        std::fs::write(files::beside(dir.path(), KEY), "half a k").unwrap();
        let loaded = Identity::load(dir.path()).unwrap();
        assert_eq!(fingerprint(loaded.as_ref()), fingerprint(Some(&identity)));
    }

    #[test]
    fn broken_files_are_named() {
        let authority = TestAuthority::new();
        let identity = authority.identity(WORKER);
        let load = |change: &dyn Fn(&Path)| {
            let dir = tempfile::tempdir().unwrap();
            identity.save(dir.path()).unwrap();
            change(dir.path());
            Identity::load(dir.path()).unwrap_err()
        };
        let ends = |path: &Path, name| path.file_name().unwrap() == name;
        for name in IdentityFiles::NAMES {
            assert!(matches!(
                load(&|dir| std::fs::remove_file(dir.join(name)).unwrap()),
                IdentityError::Incomplete { path } if ends(&path, name)
            ));
            assert!(matches!(
                load(&|dir| std::fs::write(dir.join(name), "").unwrap()),
                IdentityError::Damaged { path, .. } if ends(&path, name)
            ));
        }
        assert!(matches!(
            load(&|dir| std::fs::set_permissions(dir.join(KEY), std::fs::Permissions::from_mode(0o640)).unwrap()),
            IdentityError::Exposed { mode: 0o640, .. }
        ));
        let stranger = TestAuthority::new().identity(WORKER);
        assert!(matches!(
            load(&|dir| std::fs::write(dir.join(CA), stranger.ca().to_pem()).unwrap()),
            IdentityError::OtherAuthority { name: WORKER, .. }
        ));
        let key = pem::encode(pem::PRIVATE_KEY, &stranger.key);
        assert!(matches!(
            load(&|dir| std::fs::write(dir.join(KEY), key.as_bytes()).unwrap()),
            IdentityError::OtherKey { name: WORKER }
        ));
    }

    #[test]
    fn no_text_has_the_private_key() {
        let authority = TestAuthority::new();
        let identity = authority.identity(WORKER);
        let dir = tempfile::tempdir().unwrap();
        identity.save(dir.path()).unwrap();
        let key = pem::encode(pem::PRIVATE_KEY, &identity.key);
        std::fs::write(dir.path().join(CERTIFICATE), key.as_bytes()).unwrap();
        let error = Identity::load(dir.path()).unwrap_err();
        let texts = format!(
            "{identity:?} {identity:#?} {:?} {error:?} {error}",
            identity.certified()
        );
        let scalar = PrivateKey::from_pkcs8(&identity.key).unwrap().scalar();
        for part in scalar.windows(4) {
            assert!(!texts.contains(&hex(part)) && !texts.contains(&format!("{part:?}")));
        }
        for line in key.lines().filter(|line| !line.starts_with('-')) {
            assert!(!texts.contains(line));
        }
    }
}
