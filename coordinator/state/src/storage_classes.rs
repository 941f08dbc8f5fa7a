//! The storage classes in which a vault's stores keep their packs.

use std::collections::BTreeMap;

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::storage_class::StorageClass;

use crate::State;

/// By the store's URL, because a new owner numbers the stores anew.
pub(crate) type StorageClasses = BTreeMap<String, StorageClass>;

impl State {
    /// The names of the classes of a vault's present stores, by URL.
    #[doc(hidden)]
    pub fn storage_class_names(&self, vault: VaultId) -> BTreeMap<String, String> {
        let named = |url: &str| Some((url.to_owned(), self.storage_class(vault, url)?.name().to_owned()));
        self.urls_of(vault).filter_map(named).collect()
    }

    #[doc(hidden)]
    pub fn storage_class(&self, vault: VaultId, url: &str) -> Option<StorageClass> {
        self.storage_classes.get(&vault)?.get(url).copied()
    }

    pub(crate) fn set_storage_class(
        &mut self,
        vault: VaultId,
        store: u16,
        class: Option<StorageClass>,
    ) -> Result<Reply, Refusal> {
        self.lasting_vault(vault)?;
        let url = self.store_url(vault, store)?.to_owned();
        let old_default = self.default_min_age(vault);
        let mut classes = self.storage_classes.remove(&vault).unwrap_or_default();
        classes.retain(|known, _| *known != url && self.urls_of(vault).any(|present| present == known));
        classes.extend(class.map(|class| (url, class)));
        self.storage_classes.insert(vault, classes);
        self.update_min_age(vault, old_default);
        // This makes helpers fetch the vault again.
        self.clock.vaults = self.clock.applied;
        self.publish_protections(vault);
        Ok(Reply::Done)
    }

    pub(crate) fn forget_storage_class(&mut self, vault: VaultId, store: u16) {
        if self
            .store_url(vault, store)
            .is_ok_and(|url| self.storage_class(vault, url).is_some())
        {
            _ = self.set_storage_class(vault, store, None);
        }
    }

    pub(crate) fn inherit_storage_class(&mut self, vault: VaultId, url: &str, class: StorageClass) {
        let mut classes = self.storage_classes.remove(&vault).unwrap_or_default();
        classes.insert(url.to_owned(), class);
        self.storage_classes.insert(vault, classes);
    }

    /// Garbage collection spares packs for the longest billed duration, unless a user has replaced the old default.
    pub(crate) fn update_min_age(&mut self, vault: VaultId, old_default: i64) {
        let default = self.default_min_age(vault);
        if default != old_default && self.sweeps.get(&vault).map_or(0, |row| row.min_age) == old_default {
            _ = self.set_sweeping(vault, None, Some(default));
        }
    }

    fn default_min_age(&self, vault: VaultId) -> i64 {
        let classes = self.storage_classes.get(&vault).into_iter().flat_map(BTreeMap::values);
        classes.map(|class| class.billed_ms()).max().unwrap_or(0)
    }
}
