//! The rows of single sign-on, limited roles and quotas.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::VaultId;

use crate::admission::ApiTokenSpec;
use crate::reply::Refusal;
use crate::specs::ItemSpec;
use crate::texts::{check_count, check_labels};

pub const GROUPS_MAX: u64 = 2000;

/// A person's valid sign-ins. One more revokes the oldest, so that nobody can fill the table of tokens.
pub const SIGN_INS_MAX: usize = 20;

/// What a role is limited to. A token without a row has no limits, and may overwrite any disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Scope {
    /// Empty means all vaults. A removed vault's id stays, so that the limit never widens.
    pub vaults: BTreeSet<VaultId>,
    pub labels: BTreeMap<String, String>,
    /// A restore may overwrite only the disks of its own item.
    pub own_disks_only: bool,
}

impl Scope {
    pub fn is_limited(&self) -> bool {
        !self.vaults.is_empty() || !self.labels.is_empty()
    }

    /// Whether the scope allows items of this vault.
    pub fn allows_vault(&self, vault: VaultId) -> bool {
        self.vaults.is_empty() || self.vaults.contains(&vault)
    }

    /// Whether the scope covers the vault with all its items.
    pub fn owns_vault(&self, vault: VaultId) -> bool {
        self.labels.is_empty() && self.allows_vault(vault)
    }

    pub fn has_item(&self, item: &ItemSpec) -> bool {
        self.allows_vault(item.vault)
            && self
                .labels
                .iter()
                .all(|(key, value)| item.labels.get(key) == Some(value))
    }

    pub fn check(&self, role: &str) -> Result<(), Refusal> {
        check_count("scope.vaults", self.vaults.len(), 1000)?;
        check_labels("scope.labels", &self.labels)?;
        match role == "admin" && *self != Self::default() {
            true => Err(Refusal::invalid("scope", "an admin cannot be limited")),
            false => Ok(()),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provider {
    pub issuer: String,
    pub client_id: String,
    pub groups_claim: String,
    pub scopes: Vec<String>,
    pub ca_certificates: String,
    /// The client secret, wrapped by the cluster key. A public client's is empty.
    pub secret: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub role: String,
    pub scope: Scope,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenAccess {
    pub scope: Scope,
    /// The provider's subject, if single sign-on made the token.
    pub person: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    pub bytes: u64,
    /// The bytes of all packs, as the newest garbage collection found them.
    pub listed: u64,
    /// The vault's total of uploads at that time.
    pub uploaded: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum AccessChange {
    Token(ApiTokenSpec, TokenAccess),
    Provider(Option<Provider>),
    Group(String, Option<Grant>),
    Quota(VaultId, Option<u64>),
}
