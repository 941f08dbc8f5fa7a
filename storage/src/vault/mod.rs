//! A vault: the names of its objects, its header, its writers, and how to open, write and read it.

mod cache;
pub mod claim;
mod context;
pub mod create;
pub mod header;
pub mod names;
pub mod naming;
mod parent;
mod reader;
pub mod revisions;
#[cfg(test)]
pub(crate) mod test_store;
mod uploads;
mod writer;

pub(crate) use cache::Cache;
pub use context::Vault;
pub use parent::ParentNodes;
pub use reader::{VaultReader, check_chunk, open_pieces, open_pieces_in};
pub use uploads::Uploads;
pub use writer::{Backlog, PackWriter, Written};

use tresor_vocabulary::failure::Kind;

/// Why a vault cannot be used as asked.
#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    /// There is no vault at that place.
    #[error("there is no vault at {0}")]
    NoVault(String),
    /// That place has manifests or packs, but no header.
    #[error("the vault at {0} still has data, but its header vault.pb is gone")]
    HeaderGone(String),
    /// There is one already in that store; its id.
    #[error("there is already a vault ({1}) at {0}")]
    VaultExists(String, String),
    /// Our claim was outranked while we worked: the new holder's host, and when it claimed.
    #[error("{0} took the vault over at {1}")]
    TakenOver(String, String),
    /// Our claim is not there any more, or the store does not list it.
    #[error("the store no longer lists our claim {0} on the vault")]
    ClaimGone(String),
    /// More objects in a folder than there can be.
    #[error("more than {1} objects in {0}")]
    TooMany(&'static str, usize),
    /// The store cannot hold a vault: what it did.
    #[error("store {0} cannot hold a vault: {1}")]
    UnfitStore(String, String),
    /// A thing of a vault ("point", "item", "disk") was named that is not there.
    #[error("there is no {0} {1}")]
    NotThere(&'static str, String),
    /// More than one thing answers to a name, and what does.
    #[error("{0} {1} is ambiguous: {2}")]
    Ambiguous(&'static str, String, String),
    /// A name ("vault name", "item name", …) against the rules, and the rule that it breaks.
    #[error("{0} {1:?}: {2}")]
    Name(&'static str, String, &'static str),
    /// A put was answered "exists" by an object with other bytes.
    #[error("object {0} exists with different content")]
    Collision(String),
    /// A folder of this machine for files that are soon deleted: which, what helps, and why.
    #[error("the folder {0} does not keep temporary files")]
    Temporary(String, Kind, #[source] std::io::Error),
    /// A pack was on its way when its backup ended.
    #[error("the backup ended before it had stored its last packs")]
    Stopped,
}

impl VaultError {
    /// Two URLs of a vault lead to one place.
    pub fn same_place(url: &str) -> Self {
        Self::UnfitStore(
            url.to_owned(),
            String::from("another store of the vault is the same place"),
        )
    }

    /// What helps.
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
