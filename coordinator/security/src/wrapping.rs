//! The cluster key, and the secrets that it encrypts for the log.
//!
//! The log is copied to every coordinator, to snapshots and to cluster backups. So its secrets, such as the CA key
//! and the vault keys, are encrypted with AES-256-GCM. The key is a file on each coordinator, and never in the log.
//! Each secret's purpose is authenticated as associated data, so that one secret cannot be swapped for another.
//!
//! The nonce has 96 random bits. A cluster encrypts few secrets in its life, far below the 2³² at which that would matter.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use tresor_vocabulary::durable;
use tresor_vocabulary::ids::{VaultId, hex, unhex};
use zeroize::Zeroizing;

/// Largest secret that can be wrapped, in bytes. The CA has about a thousand.
pub const SECRET_BYTES_MAX: usize = 64 << 10;
const TAG_BYTES: usize = 16;
/// The prefix of the key file's text.
const PREFIX: &str = "tresor_cluster_key_";
/// Largest accepted key file, in bytes. Ours have 93.
const FILE_BYTES_MAX: usize = 256;
/// The format version of [`Wrapped`].
const VERSION: u8 = 1;

#[derive(Debug, thiserror::Error)]
pub enum WrapError {
    #[error("{what} {path}")]
    File {
        /// `read`, `write`, …
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The key file exists. Replacing it would lose every secret wrapped under it.
    #[error("{0} exists already; Tresor never replaces a cluster key")]
    Exists(PathBuf),
    #[error("other users can read {path} (mode {mode:o}); change its mode to 600")]
    Exposed { path: PathBuf, mode: u32 },
    #[error("{0} is not a cluster key file, or is damaged")]
    Damaged(PathBuf),
    #[error("this secret needs cluster key {wanted}, but this coordinator has {have}")]
    OtherKey { wanted: KeyId, have: KeyId },
    #[error("this secret has format {0}, but this program reads only up to {VERSION}")]
    Version(u8),
    /// The key id matches, but authentication failed: the secret was modified, or has another purpose.
    #[error("this secret is damaged, or is not a {0}")]
    Sealed(Purpose),
    #[error("a secret of {0} bytes")]
    TooLong(usize),
    #[error("wrap a secret")]
    Provider,
    #[error("draw random numbers")]
    Random,
}

/// The purpose that a wrapped secret is bound to. Unwrapping with another purpose fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// The CA, with its private key.
    Authority,
    /// The platform key of a vault.
    VaultKey(VaultId),
    /// The destination and the credentials of a notification channel.
    Channel,
    /// The client secret of single sign-on.
    SignIn,
    /// The credentials of a connection to stores.
    Connection,
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Authority => f.write_str("ca-key"),
            Self::VaultKey(vault) => write!(f, "vault-key:{vault}"),
            Self::Channel => f.write_str("channel"),
            Self::SignIn => f.write_str("sign-in"),
            Self::Connection => f.write_str("connection"),
        }
    }
}

/// Identifies a cluster key without revealing anything about it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyId(pub [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

/// A wrapped secret, as the log stores it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wrapped {
    pub version: u8,
    pub key: KeyId,
    pub nonce: [u8; NONCE_LEN],
    /// The ciphertext, followed by the authentication tag.
    pub sealed: Vec<u8>,
}

impl fmt::Debug for Wrapped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wrapped")
            .field("key", &self.key)
            .field("bytes", &self.sealed.len())
            .finish_non_exhaustive()
    }
}

/// The cluster key: 256 random bits, the same on every coordinator.
#[derive(Clone)]
pub struct ClusterKey {
    bytes: Zeroizing<[u8; 32]>,
    id: KeyId,
}

impl ClusterKey {
    pub fn random() -> Result<Self, WrapError> {
        let mut bytes = Zeroizing::new([0; 32]);
        aws_lc_rs::rand::fill(bytes.as_mut()).map_err(|_| WrapError::Random)?;
        Ok(Self::from_bytes(&bytes))
    }

    /// Builds the key from the bytes that another coordinator sent when this one joined.
    pub fn from_bytes(bytes: &[u8; 32]) -> Self {
        let id = blake3::derive_key("tresor control v1 cluster key id", bytes);
        Self {
            bytes: Zeroizing::new(*bytes),
            id: KeyId(*id.first_chunk().expect("a hash has 32 bytes")),
        }
    }

    /// The raw key, only for the response to a joining coordinator. It travels over TLS, and is written to that coordinator's key file.
    pub fn expose(&self) -> &[u8; 32] {
        &self.bytes
    }

    /// Derives the key of a vault that this cluster creates. So a copy of the cluster key file opens every such vault, whatever else is lost.
    pub fn vault_key(&self, vault: VaultId) -> Zeroizing<[u8; 32]> {
        self.derive("tresor control v1 platform keys of vaults", &vault.0)
    }

    /// Derives the key that a rotation gives a vault in this key revision. So the cluster key still opens the vault without any log.
    pub fn rotated_vault_key(&self, vault: VaultId, revision: u32) -> Zeroizing<[u8; 32]> {
        self.derive(
            "tresor control v1 rotated platform keys of vaults",
            &[&vault.0[..], &revision.to_le_bytes()].concat(),
        )
    }

    pub fn id(&self) -> KeyId {
        self.id
    }

    pub fn load(path: &Path) -> Result<Self, WrapError> {
        let trouble = |source| WrapError::File {
            what: "read",
            path: path.to_owned(),
            source,
        };
        let file = File::open(path).map_err(trouble)?;
        let mode = file.metadata().map_err(trouble)?.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(WrapError::Exposed {
                path: path.to_owned(),
                mode,
            });
        }
        let bytes = durable::read(&file, FILE_BYTES_MAX).map_err(trouble)?;
        let text = bytes.as_ref().and_then(|bytes| std::str::from_utf8(bytes).ok());
        text.and_then(Self::from_text)
            .ok_or_else(|| WrapError::Damaged(path.to_owned()))
    }

    /// Writes the key file durably, with mode 0600. It never replaces an existing file, because the secrets wrapped under that key would be lost.
    pub fn create(&self, path: &Path) -> Result<(), WrapError> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let beside = path.with_file_name(format!(".{name}.new"));
        let text = self.to_text();
        let write = || {
            durable::write(&beside, text.as_bytes())?;
            let flags = rustix::fs::RenameFlags::NOREPLACE;
            rustix::fs::renameat_with(rustix::fs::CWD, &beside, rustix::fs::CWD, path, flags)?;
            durable::sync_folder_of(path)
        };
        write().map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => WrapError::Exists(path.to_owned()),
            _ => WrapError::File {
                what: "write",
                path: path.to_owned(),
                source,
            },
        })
    }

    fn to_text(&self) -> Zeroizing<String> {
        // Reserve everything at once, because a string that grows leaves copies that nobody clears.
        let mut text = Zeroizing::new(String::with_capacity(FILE_BYTES_MAX));
        text.push_str(PREFIX);
        text.push_str(&Zeroizing::new(hex(self.bytes.as_ref())));
        text.push('_');
        text.push_str(&hex(&self.checksum()));
        text.push('\n');
        text
    }

    fn from_text(text: &str) -> Option<Self> {
        let (key, sum) = text.trim_ascii().strip_prefix(PREFIX)?.split_once('_')?;
        let key = Self::from_bytes(&Zeroizing::new(unhex(key)?));
        (unhex(sum) == Some(key.checksum())).then_some(key)
    }

    fn checksum(&self) -> [u8; 4] {
        let sum = blake3::derive_key("tresor control v1 cluster key file", self.bytes.as_ref());
        *sum.first_chunk().expect("a hash has 32 bytes")
    }

    fn cipher(&self) -> Result<LessSafeKey, WrapError> {
        let key = Zeroizing::new(blake3::derive_key(
            "tresor control v1 wrapping key",
            self.bytes.as_ref(),
        ));
        let key = UnboundKey::new(&AES_256_GCM, key.as_ref()).map_err(|_| WrapError::Provider)?;
        Ok(LessSafeKey::new(key))
    }

    pub fn wrap(&self, purpose: Purpose, secret: &[u8]) -> Result<Wrapped, WrapError> {
        if secret.len() > SECRET_BYTES_MAX {
            return Err(WrapError::TooLong(secret.len()));
        }
        let mut nonce = [0; NONCE_LEN];
        aws_lc_rs::rand::fill(&mut nonce).map_err(|_| WrapError::Random)?;
        let mut sealed = Vec::with_capacity(secret.len() + TAG_BYTES);
        sealed.extend_from_slice(secret);
        let nonce_once = Nonce::assume_unique_for_key(nonce);
        self.cipher()?
            .seal_in_place_append_tag(nonce_once, Aad::from(associated(purpose)), &mut sealed)
            .map_err(|_| WrapError::Provider)?;
        Ok(Wrapped {
            version: VERSION,
            key: self.id,
            nonce,
            sealed,
        })
    }

    pub fn unwrap(&self, purpose: Purpose, wrapped: &Wrapped) -> Result<Zeroizing<Vec<u8>>, WrapError> {
        if wrapped.version != VERSION {
            return Err(WrapError::Version(wrapped.version));
        }
        if wrapped.key != self.id {
            return Err(WrapError::OtherKey {
                wanted: wrapped.key,
                have: self.id,
            });
        }
        if wrapped.sealed.len() > SECRET_BYTES_MAX + TAG_BYTES {
            return Err(WrapError::TooLong(wrapped.sealed.len()));
        }
        let mut bytes = Zeroizing::new(wrapped.sealed.clone());
        let nonce = Nonce::assume_unique_for_key(wrapped.nonce);
        let length = self
            .cipher()?
            .open_in_place(nonce, Aad::from(associated(purpose)), &mut bytes)
            .map_err(|_| WrapError::Sealed(purpose))?
            .len();
        bytes.truncate(length);
        Ok(bytes)
    }

    /// Wraps a secret, and encodes it as the log keeps it.
    pub fn wrap_for_log(&self, purpose: Purpose, secret: &[u8]) -> Result<Vec<u8>, WrapError> {
        let wrapped = self.wrap(purpose, secret)?;
        Ok(postcard::to_stdvec(&wrapped).expect("plain data, and memory can be had"))
    }

    /// Unwraps what [`Self::wrap_for_log`] made.
    pub fn unwrap_from_log(&self, purpose: Purpose, wrapped: &[u8]) -> Result<Zeroizing<Vec<u8>>, WrapError> {
        let wrapped = postcard::from_bytes(wrapped).map_err(|_| WrapError::Sealed(purpose))?;
        self.unwrap(purpose, &wrapped)
    }

    /// Derives 32 bytes that nobody without the cluster key can know. Every coordinator derives the same from the same context and input.
    pub fn derive(&self, context: &'static str, input: &[u8]) -> Zeroizing<[u8; 32]> {
        // Each context has its own key. So what follows from one means nothing in another, and cannot decrypt secrets.
        let key = Zeroizing::new(blake3::derive_key(context, self.bytes.as_ref()));
        Zeroizing::new(*blake3::keyed_hash(&key, input).as_bytes())
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClusterKey").field(&self.id).finish()
    }
}

fn associated(purpose: Purpose) -> Vec<u8> {
    format!("tresor control wrapped v{VERSION} {purpose}").into_bytes()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    const VAULT: Purpose = Purpose::VaultKey(VaultId([3; 16]));

    #[test]
    fn a_secret_is_unwrapped_by_its_key_for_its_purpose_only() {
        let key = ClusterKey::random().unwrap();
        for secret in [b"".as_slice(), b"secret", &vec![1; SECRET_BYTES_MAX]] {
            let wrapped = key.wrap(VAULT, secret).unwrap();
            assert_eq!(key.unwrap(VAULT, &wrapped).unwrap().as_slice(), secret);
            for other in [Purpose::Authority, Purpose::VaultKey(VaultId([4; 16]))] {
                assert!(matches!(key.unwrap(other, &wrapped), Err(WrapError::Sealed(_))));
            }
            let other = ClusterKey::random().unwrap();
            assert!(matches!(
                other.unwrap(VAULT, &wrapped),
                Err(WrapError::OtherKey { wanted, have }) if wanted == key.id() && have == other.id()
            ));
        }
        assert!(matches!(
            key.wrap(VAULT, &vec![1; SECRET_BYTES_MAX + 1]),
            Err(WrapError::TooLong(_))
        ));
    }

    #[test]
    fn every_changed_byte_of_what_is_wrapped_is_noticed() {
        let key = ClusterKey::random().unwrap();
        let wrapped = key.wrap(VAULT, b"secret").unwrap();
        let bytes = postcard::to_allocvec(&wrapped).unwrap();
        assert_eq!(postcard::from_bytes::<Wrapped>(&bytes).unwrap(), wrapped);
        for at in 0..bytes.len() {
            let mut wrong = bytes.clone();
            wrong[at] ^= 1;
            if let Ok(wrong) = postcard::from_bytes::<Wrapped>(&wrong) {
                assert!(key.unwrap(VAULT, &wrong).is_err(), "byte {at}");
            }
        }
    }

    #[test]
    fn what_the_log_keeps_opens_for_its_own_purpose_alone() {
        let key = ClusterKey::random().unwrap();
        let kept = key.wrap_for_log(VAULT, b"secret").unwrap();
        assert_eq!(key.unwrap_from_log(VAULT, &kept).unwrap().as_slice(), b"secret");
        for (purpose, bytes) in [(Purpose::Channel, kept.as_slice()), (VAULT, &kept[..4])] {
            let error = key.unwrap_from_log(purpose, bytes).unwrap_err();
            assert!(matches!(error, WrapError::Sealed(named) if named == purpose));
        }
    }

    #[test]
    fn one_secret_is_never_wrapped_the_same_way_twice() {
        let key = ClusterKey::random().unwrap();
        let (first, second) = (key.wrap(VAULT, b"secret").unwrap(), key.wrap(VAULT, b"secret").unwrap());
        assert_ne!(first.nonce, second.nonce);
        assert_ne!(first.sealed, second.sealed);
    }

    #[test]
    fn a_key_survives_its_file_and_its_hand_over() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.key");
        assert!(matches!(ClusterKey::load(&path), Err(WrapError::File { .. })));
        let key = ClusterKey::random().unwrap();
        key.create(&path).unwrap();
        assert_eq!(ClusterKey::load(&path).unwrap().expose(), key.expose());
        assert_eq!(ClusterKey::from_bytes(key.expose()).id(), key.id());
        let mode = std::fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, 0o600);
        let other = ClusterKey::random().unwrap();
        assert!(matches!(other.create(&path), Err(WrapError::Exists(_))));
        assert_eq!(ClusterKey::load(&path).unwrap().id(), key.id());
    }

    #[test]
    fn a_file_that_others_can_read_or_that_is_damaged_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.key");
        ClusterKey::random().unwrap().create(&path).unwrap();
        let whole = std::fs::read(&path).unwrap();
        for at in 0..whole.len() - 1 {
            let mut wrong = whole.clone();
            wrong[at] = if wrong[at] == b'0' { b'1' } else { b'0' };
            std::fs::write(&path, wrong).unwrap();
            assert!(
                matches!(ClusterKey::load(&path), Err(WrapError::Damaged(_))),
                "byte {at}"
            );
            std::fs::write(&path, &whole[..at]).unwrap();
            assert!(
                matches!(ClusterKey::load(&path), Err(WrapError::Damaged(_))),
                "cut at {at}"
            );
        }
        std::fs::write(&path, vec![b'x'; 1 << 20]).unwrap();
        assert!(matches!(ClusterKey::load(&path), Err(WrapError::Damaged(_))));
        std::fs::write(&path, &whole).unwrap();
        ClusterKey::load(&path).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o604)).unwrap();
        assert!(matches!(
            ClusterKey::load(&path),
            Err(WrapError::Exposed { mode: 0o604, .. })
        ));
    }

    #[test]
    fn no_text_has_the_key_or_a_secret() {
        let key = ClusterKey::random().unwrap();
        let wrapped = key.wrap(VAULT, key.expose()).unwrap();
        let error = key.unwrap(Purpose::Authority, &wrapped).unwrap_err();
        let texts = format!("{key:?} {key:#?} {wrapped:?} {} {error} {error:?}", key.id());
        assert!(texts.contains(&key.id().to_string()), "which one it is may be told");
        for part in key.expose().windows(4) {
            assert!(!texts.contains(&hex(part)) && !texts.contains(&format!("{part:?}")));
        }
        assert!(!key.expose().starts_with(&key.id().0));
    }
}
