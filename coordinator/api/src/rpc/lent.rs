//! Keys that commands lend to the node of their home.
//!
//! Some vaults of a home open only with a passphrase. The command that knows it lends the node the key. The node keeps the key in memory while the command holds
//! its call open, and wipes it then. The log never has such a key. While no command lends it, jobs of the vault wait ([`Presence::lacks_key`]).
//!
//! A command that changes the keys of a vault also brings their next revision. The node keeps it in memory until a worker has it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tresor_proto::v1;
use tresor_vocabulary::ids::VaultId;
use zeroize::Zeroizing;

use crate::lead::presence::Presence;

/// The secret of a key slot.
pub(crate) type Secret = Zeroizing<[u8; 32]>;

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

/// A key is lent until this is dropped.
pub(crate) struct Lent {
    keys: Arc<LentKeys>,
    at: (VaultId, u64),
}

impl LentKeys {
    /// None yet. `presence` is told of vaults whose keys are here.
    pub(crate) fn new(presence: Arc<Mutex<Presence>>) -> Self {
        Self {
            lent: Mutex::default(),
            presence,
            news: Notify::new(),
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        // Every change of it is one step.
        self.lent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a key for as long as the answer lives. Of a vault that is about to be made, also how the key follows from its passphrase.
    pub(crate) fn lend(self: &Arc<Self>, vault: VaultId, key: Secret, passphrase: Option<v1::PassphraseSlot>) -> Lent {
        let at = {
            let mut table = self.table();
            table.last += 1;
            let at = (vault, table.last);
            table.keys.insert(at, LentKey { key, passphrase });
            self.tell(&table);
            at
        };
        self.news.notify_waiters();
        Lent {
            keys: Arc::clone(self),
            at,
        }
    }

    /// A key slot has another secret now. So whoever lends the old one lends the new one, until they end: `tresor node start` goes on with a new passphrase.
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

    /// The key of a vault, if somebody lends it. Of several the newest counts: an older command may have opened the vault before its passphrase was changed.
    pub(crate) fn get(&self, vault: VaultId) -> Option<Secret> {
        let table = self.table();
        let mut keys = table.keys.range((vault, 0)..=(vault, u64::MAX));
        keys.next_back().map(|(_, lent)| lent.key.clone())
    }

    /// How that key follows from a passphrase, if its command said so.
    pub(crate) fn passphrase(&self, vault: VaultId) -> Option<v1::PassphraseSlot> {
        let table = self.table();
        let mut keys = table.keys.range((vault, 0)..=(vault, u64::MAX));
        keys.next_back().and_then(|(_, lent)| lent.passphrase.clone())
    }

    /// Keeps a revision until [`Self::take_next`].
    pub(crate) fn keep_next(&self, name: &str, next: NextKeys) {
        self.table().next.insert(name.to_owned(), next);
    }

    /// The revision of that name, for the one who writes it. Nobody gets it twice.
    pub(crate) fn take_next(&self, name: &str) -> Option<NextKeys> {
        self.table().next.remove(name)
    }

    /// Comes when another key is lent; of what comes after this call nothing is missed.
    pub(crate) fn news(&self) -> Notified<'_> {
        self.news.notified()
    }

    fn tell(&self, table: &Table) {
        let vaults: BTreeSet<VaultId> = table.keys.keys().map(|(vault, _)| *vault).collect();
        let mut presence = self.presence.lock().unwrap_or_else(PoisonError::into_inner);
        presence.note_lent(vaults);
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let mut table = self.keys.table();
        table.keys.remove(&self.at);
        self.keys.tell(&table);
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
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
