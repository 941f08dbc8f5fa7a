//! A vault: the names of its objects, its header, its writers, and how to open, write and read it.

mod cache;
pub mod claim;
mod context;
pub mod create;
mod duplicates;
pub mod header;
pub(crate) mod listing;
mod metadata_cache;
pub mod names;
pub mod naming;
mod parent;
#[doc(hidden)]
pub mod piece_server;
#[doc(hidden)]
pub mod piece_source;
mod reader;
pub mod revisions;
#[doc(hidden)]
pub mod spares;
#[cfg(test)]
pub(crate) mod test_store;
mod uploads;
mod writer;

pub(crate) use cache::Cache;
pub use context::Vault;
#[doc(hidden)]
pub use metadata_cache::{MetadataCache, MetadataKey};
pub use parent::ParentNodes;
pub use reader::{VaultReader, check_chunk, open_pieces, open_pieces_in};
pub use uploads::Uploads;
pub use writer::{PackWriteTotals, PackWriter, UploadPressure};

use tresor_vocabulary::failure::Kind;

#[doc(hidden)]
pub use crate::released::vault::*;

/// Why a vault cannot be used as asked.
#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    /// The store at this URL has no vault.
    #[error("there is no vault at {0}")]
    NoVault(String),
    /// The store has manifests or packs, but no header.
    #[error("the vault at {0} still has data, but its header vault.pb is gone")]
    HeaderGone(String),
    /// The store already has a vault: the URL and the vault's id.
    #[error("there is already a vault ({1}) at {0}")]
    VaultExists(String, String),
    /// Our claim was outranked while we worked: the new holder's host, and when it claimed.
    #[error("{0} took the vault over at {1}")]
    TakenOver(String, String),
    /// Our claim was deleted, or the store does not list it.
    #[error("the store no longer names us as the owner of the vault ({0})")]
    ClaimGone(String),
    /// A folder has more objects than its bound allows.
    #[error("more than {1} objects in {0}")]
    TooMany(&'static str, usize),
    /// The store cannot hold a vault: its URL and the reason.
    #[error("store {0} cannot hold a vault: {1}")]
    UnfitStore(String, String),
    /// The named point, item or disk does not exist.
    #[error("there is no {0} {1}")]
    NotThere(&'static str, String),
    /// A name has several matches; the last field lists them.
    #[error("{0} {1} is ambiguous: {2}")]
    Ambiguous(&'static str, String, String),
    /// An invalid name: its kind ("vault name", "item name", …), the name, and the rule that it breaks.
    #[error("{0} {1:?}: {2}")]
    Name(&'static str, String, &'static str),
    /// A put found an existing object with different bytes.
    #[error("object {0} exists with different content")]
    Collision(String),
    /// A local directory for temporary files failed: its path, the error kind, and the cause.
    #[error("the directory {0} does not keep temporary files")]
    Temporary(String, Kind, #[source] std::io::Error),
    /// A pack was still uploading when its backup ended.
    #[error("the backup ended before it had stored its last packs")]
    Stopped,
}

impl VaultError {
    /// The error for two URLs of a vault that refer to the same store.
    pub fn same_place(url: &str) -> Self {
        Self::UnfitStore(
            url.to_owned(),
            String::from("another store of the vault is the same place"),
        )
    }

    /// Classifies the error by its remedy.
    pub fn kind(&self) -> Kind {
        match self {
            Self::NoVault(..) | Self::HeaderGone(..) | Self::NotThere(..) => Kind::Missing,
            Self::VaultExists(..) | Self::UnfitStore(..) | Self::Ambiguous(..) | Self::Name(..) => Kind::Invalid,
            Self::TakenOver(..) | Self::ClaimGone(..) => Kind::Fenced,
            Self::TooMany(..) => Kind::Corrupt,
            Self::Collision(..) => Kind::Bug,
            Self::Temporary(_, kind, _) => *kind,
            Self::Stopped => Kind::Retry,
        }
    }
}
