//! Single sign-on, limited roles and quotas.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::admission::ApiTokenSpec;
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::table::Table;
use tresor_coordinator_base::texts::{check_count, check_label, check_labels};
use tresor_vocabulary::ids::{TokenId, VaultId};
use tresor_vocabulary::values::{AuditAction, Role};

use super::State;
use super::audit::vault_name;
use super::command::ItemSpec;
use super::differences::pairs;
use super::observations::OBSERVATIONS_FORM;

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
        self.has_items_with(item.vault, &item.labels)
    }

    #[doc(hidden)]
    pub fn has_items_with(&self, vault: VaultId, labels: &BTreeMap<String, String>) -> bool {
        self.allows_vault(vault) && self.labels.iter().all(|(key, value)| labels.get(key) == Some(value))
    }

    pub fn check(&self, role: &str) -> Result<(), Refusal> {
        check_count("scope.vaults", self.vaults.len(), 1000)?;
        check_labels("scope.labels", &self.labels)?;
        match Role::of(role) == Some(Role::Admin) && *self != Self::default() {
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
    /// 0: the vault has no quota. The row then only tracks the use, for a later quota.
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

impl State {
    pub fn token_access(&self, token: TokenId) -> Option<&TokenAccess> {
        self.token_access.get(&token)
    }

    pub fn sign_in_provider(&self) -> Option<&Provider> {
        self.provider.get(&())
    }

    pub fn grants(&self) -> &Table<String, Grant> {
        &self.grants
    }

    /// A vault's quota and its use, in bytes. The use is that of the newest pack list, plus all later uploads.
    pub fn quota(&self, vault: VaultId) -> Option<(u64, u64)> {
        let quota = self.quotas.get(&vault).filter(|quota| quota.bytes > 0)?;
        let uploaded = self.vaults.get(&vault)?.bytes_stored;
        Some((
            quota.bytes,
            quota.listed.saturating_add(uploaded.saturating_sub(quota.uploaded)),
        ))
    }

    pub(super) fn recount_quota(&mut self, vault: VaultId, listed: u64) {
        let uploaded = self.vaults.get(&vault).map_or(0, |row| row.bytes_stored);
        let bytes = self.quotas.get(&vault).map_or(0, |quota| quota.bytes);
        self.store_quota(
            vault,
            Quota {
                bytes,
                listed,
                uploaded,
            },
        );
    }

    /// Members of older log versions would read a row without a quota as a quota of no bytes.
    fn store_quota(&mut self, vault: VaultId, quota: Quota) {
        if quota.bytes > 0 || self.clock.form >= OBSERVATIONS_FORM {
            self.quotas.insert(vault, quota);
        }
    }

    /// Revokes the valid sign-ins of one person or of all, except for the `kept` newest.
    fn revoke_sign_ins(&mut self, person: Option<&str>, kept: usize) {
        let is_meant = |access: &TokenAccess| {
            access
                .person
                .as_deref()
                .is_some_and(|of| person.is_none_or(|person| person == of))
        };
        let ids = self.token_access.iter().filter(|(_, access)| is_meant(access));
        let rows = ids.filter_map(|(id, _)| {
            Some((
                self.tokens.get(id).filter(|row| row.is_good(self.clock.now))?.created,
                *id,
            ))
        });
        let mut rows = Vec::from_iter(rows);
        rows.sort_unstable();
        for (_, id) in rows.into_iter().rev().skip(kept) {
            self.tokens.change(&id, |token| token.revoked = true);
        }
    }

    pub(super) fn change_access(&mut self, change: &AccessChange) -> Result<Reply, Refusal> {
        match change {
            AccessChange::Token(spec, access) => {
                access.scope.check(&spec.role)?;
                self.create_api_token(spec)?;
                if let Some(person) = &access.person {
                    self.revoke_sign_ins(Some(person), SIGN_INS_MAX - 1);
                }
                self.token_access.insert(spec.token, access.clone());
            }
            AccessChange::Provider(provider) => {
                self.provider.clear();
                provider
                    .iter()
                    .for_each(|provider| _ = self.provider.insert((), provider.clone()));
                self.revoke_sign_ins(None, 0);
            }
            AccessChange::Group(group, Some(grant)) => {
                check_label("group", group)?;
                grant.scope.check(&grant.role)?;
                Refusal::check_room(
                    "groups",
                    self.grants.len() - usize::from(self.grants.contains(group)),
                    GROUPS_MAX,
                )?;
                // A token keeps the rights of its sign-in, so a right ends only with the tokens.
                if self
                    .grants
                    .insert(group.clone(), grant.clone())
                    .is_some_and(|before| before != *grant)
                {
                    self.revoke_sign_ins(None, 0);
                }
            }
            AccessChange::Group(group, None) => {
                self.grants
                    .remove(group)
                    .ok_or_else(|| Refusal::missing("group", group))?;
                self.revoke_sign_ins(None, 0);
            }
            AccessChange::Quota(vault, bytes) => {
                let uploaded = self.vaults.known("vault", vault)?.bytes_stored;
                let list = self.sweeps.get(vault).and_then(|row| row.list.as_ref());
                let listed = list.map_or(uploaded, |list| list.said.stored);
                let quota = self.quotas.remove(vault).unwrap_or(Quota {
                    bytes: 0,
                    listed,
                    uploaded,
                });
                let bytes = bytes.unwrap_or(0);
                self.store_quota(*vault, Quota { bytes, ..quota });
                self.catalogue_falls_behind(*vault);
            }
        }
        Ok(Reply::Done)
    }

    pub(super) fn audit_access(&self, change: &AccessChange) -> (AuditAction, String) {
        let rights = |role: &str, scope: &Scope| {
            let vaults = String::from_iter(
                scope
                    .vaults
                    .iter()
                    .map(|vault| format!(", {}", vault_name(self, *vault))),
            );
            let own = if scope.own_disks_only { ", own disks only" } else { "" };
            format!("{role}{vaults}{own}, {}", pairs(&scope.labels))
                .trim_end_matches([',', ' '])
                .to_owned()
        };
        let grant = |grant: Option<&Grant>| grant.map_or("no role".into(), |grant| rights(&grant.role, &grant.scope));
        let provider =
            |of: Option<&Provider>| of.map_or("off".into(), |of| format!("{} as {}", of.issuer, of.client_id));
        let quota = |bytes: Option<u64>| bytes.map_or("none".into(), |bytes| format!("{bytes} bytes"));
        match change {
            AccessChange::Token(spec, access) => {
                let token = format!("{} ({}), {}", spec.name, rights(&spec.role, &access.scope), spec.token);
                match &access.person {
                    Some(subject) => (AuditAction::SingleSignOn, format!("{token}, subject {subject}")),
                    None => (AuditAction::CreateToken, token),
                }
            }
            AccessChange::Provider(new) => (
                AuditAction::SetSignIn,
                format!("{} -> {}", provider(self.sign_in_provider()), provider(new.as_ref())),
            ),
            AccessChange::Group(group, new) => (
                AuditAction::AllowGroup,
                format!("{group}: {} -> {}", grant(self.grants.get(group)), grant(new.as_ref())),
            ),
            AccessChange::Quota(vault, new) => {
                let old = self.quota(*vault).map(|(bytes, _)| bytes);
                (
                    AuditAction::SetQuota,
                    format!("{}: {} -> {}", vault_name(self, *vault), quota(old), quota(*new)),
                )
            }
        }
    }
}
