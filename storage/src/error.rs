//! Errors of this crate. Each has a kind that names the remedy, a chain that names the objects involved, and one hint.

use crate::backend::BackendError;
use crate::index::IndexError;
use crate::keys::KeyError;
use crate::vault::VaultError;

#[doc(hidden)]
pub use crate::released::error::*;
// A released version had this path.
#[doc(hidden)]
pub use tresor_vocabulary::failure::Kind;

/// Bytes that violate the format. The caller adds the object's name ([`ErrorContext::doing`]).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The input is too short: the structure, the bytes needed, and the bytes present.
    #[error("{0} is incomplete: it has {2} bytes and needs {1}")]
    Truncated(&'static str, u64, u64),
    /// The magic bytes are wrong.
    #[error("{0} begins with foreign or overwritten bytes")]
    Magic(&'static str),
    /// A version, kind, codec or profile that this program does not know: the field and its value.
    #[error("this version does not know {0} {1}")]
    Unsupported(&'static str, u64),
    /// A checksum differs.
    #[error("{0} has a wrong checksum")]
    Checksum(&'static str),
    /// The structure belongs to another object: the field, its expected value, and its actual value.
    #[error("{0} is {2}, but should be {1}")]
    Mismatch(&'static str, String, String),
    /// A bound of the format is exceeded: the field, its value, and the bound.
    #[error("{0} is {1}, but the limit is {2}")]
    TooLarge(&'static str, u64, u64),
    /// The authentication tag is wrong: the bytes were altered or moved, or the key is wrong.
    #[error("{0} fails authentication")]
    Authentication(&'static str),
    /// A structure is inconsistent: its name, and the reason.
    #[error("{0}: {1}")]
    Malformed(&'static str, &'static str),
}

/// Converts a length, count or version for an error, saturating.
fn number(value: impl TryInto<u64>) -> u64 {
    value.try_into().unwrap_or(u64::MAX)
}

impl FormatError {
    pub(crate) fn array<const N: usize>(what: &'static str, bytes: &[u8], why: &'static str) -> Result<[u8; N], Self> {
        bytes.try_into().map_err(|_| Self::Malformed(what, why))
    }

    pub(crate) fn truncated(what: &'static str, need: impl TryInto<u64>, have: impl TryInto<u64>) -> Self {
        Self::Truncated(what, number(need), number(have))
    }

    pub(crate) fn unsupported(what: &'static str, value: impl Into<u64>) -> Self {
        Self::Unsupported(what, value.into())
    }

    pub(crate) fn too_large(what: &'static str, value: impl TryInto<u64>, max: impl TryInto<u64>) -> Self {
        Self::TooLarge(what, number(value), number(max))
    }

    pub(crate) fn check_bound(
        what: &'static str,
        value: impl TryInto<u64>,
        max: impl TryInto<u64>,
    ) -> Result<(), Self> {
        let (value, max) = (number(value), number(max));
        match value > max {
            true => Err(Self::TooLarge(what, value, max)),
            false => Ok(()),
        }
    }

    pub(crate) fn check_version<V: Copy + PartialEq + Into<u64>>(
        what: &'static str,
        found: V,
        known: V,
    ) -> Result<(), Self> {
        match found == known {
            true => Ok(()),
            false => Err(Self::unsupported(what, found)),
        }
    }

    pub(crate) fn check_same<T: PartialEq + ToString>(what: &'static str, expected: &T, found: &T) -> Result<(), Self> {
        match found == expected {
            true => Ok(()),
            false => Err(Self::Mismatch(what, expected.to_string(), found.to_string())),
        }
    }

    /// Classifies the error by its remedy.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Unsupported(..) => Kind::Unsupported,
            _ => Kind::Corrupt,
        }
    }
}

/// Any error of this crate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A store operation failed.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// Bytes violate the format.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// A key operation failed.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The chunk index failed.
    #[error(transparent)]
    Index(#[from] IndexError),
    /// An error that concerns the vault as a whole.
    #[error(transparent)]
    Vault(#[from] VaultError),
    /// Adds the failed operation as context: `read footer of pack …`.
    #[error("{0}")]
    While(String, #[source] Box<Error>),
}

/// Results of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// Classifies the error by its remedy.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Backend(e) => e.kind(),
            Self::Format(e) => e.kind(),
            Self::Key(e) => e.kind(),
            Self::Index(e) => e.kind(),
            Self::Vault(e) => e.kind(),
            Self::While(_, source) => source.kind(),
        }
    }

    /// Whether the data is missing or corrupt in this location. Another copy may help.
    pub fn is_lost(&self) -> bool {
        matches!(self.kind(), Kind::Missing | Kind::Corrupt)
    }

    /// Whether the store's disk cannot read some of the bytes that were asked for.
    pub(crate) fn is_bad_sector(&self) -> bool {
        match self {
            Self::Backend(BackendError::Unreadable(..)) => true,
            Self::While(_, source) => source.is_bad_sector(),
            _ => false,
        }
    }

    /// Whether an unreachable store may have the data that the others lack, or an unreachable index may know its location.
    pub fn is_unseen(&self) -> bool {
        match self {
            Self::Backend(BackendError::Unseen(..)) => true,
            Self::Index(error) => error.kind() == Kind::Retry,
            Self::While(_, source) => source.is_unseen(),
            _ => false,
        }
    }

    /// Returns a remedy for the user, if the cause says more than the kind.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::Backend(error) => error.reason().map(crate::backend::RefusalCause::hint),
            Self::Vault(VaultError::HeaderGone(..)) => Some(
                "copy vault.pb and keys/ back from another store of the vault, or from old versions in the bucket, and remove any expiry rule; do not make a new vault there",
            ),
            Self::While(_, source) => source.hint(),
            _ => None,
        }
    }

    /// Whether the error's kind is `Missing`.
    pub fn is_missing(&self) -> bool {
        self.kind() == Kind::Missing
    }
}

/// Adds the failed operation to an error, as context.
pub trait ErrorContext<T> {
    /// Wraps the error in [`Error::While`].
    fn doing(self, what: impl FnOnce() -> String) -> Result<T>;
}

impl<T, E: Into<Error>> ErrorContext<T> for std::result::Result<T, E> {
    fn doing(self, what: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|e| Error::While(what(), Box::new(e.into())))
    }
}
