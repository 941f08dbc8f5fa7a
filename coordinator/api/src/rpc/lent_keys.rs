//! Keys that commands lend to the standalone node.
//!
//! Some vaults open only with a passphrase, so a command lends the node the key. The node keeps it in memory while the call stays open, and then
//! zeroizes it. The log never has such a key. While no command lends it, the vault's jobs wait ([`Presence::lacks_key`]).
//!
//! A command that changes a vault's keys also supplies the next revision. The node keeps that in memory until a worker has it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tresor_coordinator_leader::presence::Presence;
use tresor_proto::v1;
use tresor_vocabulary::ids::VaultId;
pub(crate) use tresor_vocabulary::key_manager::Secret;

/// All keys that are lent now. Several commands may lend the key of one vault.
pub(crate) struct LentKeys {
    lent: Mutex<Table>,
    presence: Arc<Mutex<Presence>>,
    news: Notify,
}

#[derive(Default)]
struct Table {
    keys: BTreeMap<(VaultId, u64), LentKey>,
    last: u64,
    /// The vaults whose keys a key manager lends.
    managed: BTreeSet<VaultId>,
    /// Revisions that jobs are about to write, by their names.
    next: BTreeMap<String, NextKeys>,
}

struct LentKey {
    key: Secret,
    /// For the job that makes the vault.
    passphrase: Option<v1::PassphraseSlot>,
}

/// The next revision of a vault's keys, and a secret that opens the vault now.
pub(crate) struct NextKeys {
    pub(crate) revision: Bytes,
    pub key: Secret,
}

/// A guard that ends the loan of a key when it is dropped.
pub(crate) struct KeyLoan {
    keys: Arc<LentKeys>,
    at: (VaultId, u64),
}

impl LentKeys {
    /// Creates an empty table, which keeps `presence` informed of the vaults with lent keys.
    pub(crate) fn new(presence: Arc<Mutex<Presence>>) -> Self {
        Self {
            lent: Mutex::default(),
            presence,
            news: Notify::new(),
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        // Poisoning is harmless: each update is a single step.
        self.lent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Holds a key until the returned guard is dropped. For a new vault, `passphrase` says how the key is derived from its passphrase.
    pub(crate) fn lend(
        self: &Arc<Self>,
        vault: VaultId,
        key: Secret,
        passphrase: Option<v1::PassphraseSlot>,
    ) -> KeyLoan {
        let at = {
            let mut table = self.table();
            table.last += 1;
            let at = (vault, table.last);
            table.keys.insert(at, LentKey { key, passphrase });
            self.tell(&table);
            at
        };
        self.news.notify_waiters();
        KeyLoan {
            keys: Arc::clone(self),
            at,
        }
    }

    /// Replaces a rotated secret in all current loans, so that `tresor node start` keeps working after a passphrase change.
    pub(crate) fn exchange(&self, vault: VaultId, old: &Secret, new: &Secret) {
        let mut table = self.table();
        for (_, lent) in table.keys.range_mut((vault, 0)..=(vault, u64::MAX)) {
            if lent.key == *old {
                *lent = LentKey {
                    key: new.clone(),
                    passphrase: None,
                };
            }
        }
    }

    /// A vault's lent key. The newest loan wins, because an older command may have opened the vault before its passphrase was changed.
    pub(crate) fn get(&self, vault: VaultId) -> Option<Secret> {
        let table = self.table();
        let mut keys = table.keys.range((vault, 0)..=(vault, u64::MAX));
        keys.next_back().map(|(_, lent)| lent.key.clone())
    }

    /// How the newest lent key is derived from a passphrase, if its command supplied that.
    pub(crate) fn passphrase(&self, vault: VaultId) -> Option<v1::PassphraseSlot> {
        let table = self.table();
        let mut keys = table.keys.range((vault, 0)..=(vault, u64::MAX));
        keys.next_back().and_then(|(_, lent)| lent.passphrase.clone())
    }

    /// Keeps a revision until [`Self::take_next`].
    pub(crate) fn keep_next(&self, name: &str, next: NextKeys) {
        self.table().next.insert(name.to_owned(), next);
    }

    /// Removes and returns the named revision, for the job that writes it.
    pub(crate) fn take_next(&self, name: &str) -> Option<NextKeys> {
        self.table().next.remove(name)
    }

    /// Resolves when another key is lent. No loan after this call is missed.
    pub(crate) fn news(&self) -> Notified<'_> {
        self.news.notified()
    }

    pub(crate) fn set_managed(&self, vaults: BTreeSet<VaultId>) {
        let mut table = self.table();
        let has_news = !vaults.is_subset(&table.managed);
        table.managed = vaults;
        self.tell(&table);
        if has_news {
            self.news.notify_waiters();
        }
    }

    fn tell(&self, table: &Table) {
        let vaults: BTreeSet<VaultId> = table.keys.keys().map(|(vault, _)| *vault).collect();
        let mut presence = self.presence.lock().unwrap_or_else(PoisonError::into_inner);
        presence.note_lent(&vaults | &table.managed);
    }
}

impl Drop for KeyLoan {
    fn drop(&mut self) {
        let mut table = self.keys.table();
        table.keys.remove(&self.at);
        self.keys.tell(&table);
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use zeroize::Zeroizing;

    use super::*;

    const VAULT: VaultId = VaultId([1; 16]);

    #[test]
    fn a_key_is_there_as_long_as_somebody_lends_it() {
        let presence = Arc::new(Mutex::new(Presence::of_one_command()));
        let keys = Arc::new(LentKeys::new(Arc::clone(&presence)));
        let first = keys.lend(VAULT, Zeroizing::new([1; 32]), None);
        let second = keys.lend(VAULT, Zeroizing::new([2; 32]), None);
        assert_eq!(*keys.get(VAULT).unwrap(), [2; 32]);
        drop(second);
        assert_eq!(*keys.get(VAULT).unwrap(), [1; 32]);
        assert!(keys.get(VaultId([2; 16])).is_none());
        assert_eq!(*presence.lock().unwrap().lent(), BTreeSet::from([VAULT]));
        drop(first);
        assert!(keys.get(VAULT).is_none());
        assert!(presence.lock().unwrap().lent().is_empty());
    }

    #[test]
    fn who_lends_a_key_that_was_changed_lends_the_new_one_from_then_on() {
        let keys = Arc::new(LentKeys::new(Arc::new(Mutex::new(Presence::of_one_process()))));
        let key = |byte| Zeroizing::new([byte; 32]);
        let _node = keys.lend(VAULT, key(1), None);
        let other = keys.lend(VAULT, key(7), None);
        keys.exchange(VAULT, &key(1), &key(2));
        assert_eq!(*keys.get(VAULT).unwrap(), [7; 32], "that of another key slot stays");
        drop(other);
        assert_eq!(*keys.get(VAULT).unwrap(), [2; 32]);
    }
}
