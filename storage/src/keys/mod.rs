//! The keys of a vault ([`Keyring`]): how they are encrypted (`revision`, `slot`), and how people keep them (`kit`, `file`).
//!
//! From the bottom: `wrap` encrypts one key with another, and `recipient` derives a key-encryption key for a public key. `unlock` has the
//! credentials. `slot` has one holder's keys, and `revision` all slots with MACs. `opening` selects the current revision, and drafts the next.

mod file;
mod keyring;
mod kit;
mod opening;
mod recipient;
mod revision;
mod slot;
mod unlock;
mod wrap;

pub use file::{KeyFile, create_secret};
pub use keyring::{Generation, GenerationKeys, Key, Keyring};
pub use kit::RecoveryKit;
pub use opening::{
    Change, Draft, IgnoredRevision, OpenedKeys, RevisionObject, Stamp, first_revision, managed_secrets,
    names_slot_kind, open_revisions, standby_secrets,
};
pub use revision::{ObjectHash, Revision};
pub(crate) use revision::{check_format, named_header};
pub use slot::{Grant, KeySlotInfo, KeySlotKind, NewKeySlot, SLOT_NAME_MAX};
pub use unlock::{ManagedSecret, PASSPHRASE_MAX, PASSPHRASE_MIN, PassphraseCost, StretchedPassphrase, Unlock};

use tresor_vocabulary::failure::Kind;

use crate::error::FormatError;

#[doc(hidden)]
pub use crate::released::keys::*;

/// Why keys could not be opened or changed.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The credential ("the passphrase", "key file …", "the recovery kit") opens no slot of any valid revision of the vault.
    #[error("{0} does not open vault {1}")]
    Wrong(String, String),
    /// No key exists for a vault. Contains the vault and what is missing.
    #[error("no key for vault {0}: {1}")]
    None(String, String),
    /// A key manager did not unwrap the secret. Contains its message.
    #[error("{0}")]
    Manager(String),
    /// The key ring lacks a key that the operation needs.
    #[error("this key does not allow to {0}")]
    NotAllowed(&'static str),
    /// The key file or kit cannot be read, and why.
    #[error("{0}: {1}")]
    File(String, String),
    /// The secret opens only a slot that the newest revision no longer has. Contains the slot, and that revision.
    #[error("{0} no longer opens vault {1}: revision {3} of its keys lacks the key slot {2:?}")]
    Removed(&'static str, String, String, u32),
    /// No key revision is readable, or one that must not be skipped is unreadable. Contains the vault and that object's name.
    #[error("cannot use {1} of vault {0}")]
    Revisions(String, String, #[source] FormatError),
    /// The header in the store is not the one that the keys were made for.
    #[error("the header of vault {0} was replaced or damaged, because it does not fit the keys")]
    Header(String),
    /// A key file is never overwritten.
    #[error("{0} exists already, and Tresor does not overwrite key files")]
    Exists(String),
    /// An I/O error on a key file. Contains the operation ("read", "create", …) and the path.
    #[error("could not {0} {1}")]
    Io(&'static str, String, #[source] std::io::Error),
    /// A change of key slots is invalid, such as a duplicate or unknown name, or removing the last slot.
    #[error("{0}")]
    Slot(String),
}

impl KeyError {
    /// Classifies the error by its remedy.
    pub fn kind(&self) -> Kind {
        match self {
            // A file without a key is a wrong key, whatever else it is. The vault is not damaged.
            Self::Wrong(..)
            | Self::Manager(..)
            | Self::None(..)
            | Self::NotAllowed(..)
            | Self::Removed(..)
            | Self::File(..) => Kind::Denied,
            Self::Header(..) => Kind::Corrupt,
            Self::Revisions(_, _, source) => source.kind(),
            // The error concerns a local file, not a store.
            Self::Io(_, _, source) => Kind::of_system(source).unwrap_or(Kind::Invalid),
            Self::Slot(..) | Self::Exists(..) => Kind::Invalid,
        }
    }
}
