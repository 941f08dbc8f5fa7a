//! Shares pack listings. After a wave of grants, one owner lists the store and the others fetch the result, however many slots moved.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tresor_vocabulary::ids::VaultId;

/// How long to wait for another worker's list. Ten million packs take some minutes. After that the worker lists them itself.
const PATIENCE: Duration = Duration::from_secs(300);

/// How long a caller waits for a listing to start.
const BEGINS: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
enum List {
    Making,
    Made(Bytes),
}

/// The newest list of each vault.
#[derive(Debug)]
pub struct Lists {
    lists: watch::Sender<BTreeMap<VaultId, (u64, List)>>,
    begins: Duration,
}

impl Default for Lists {
    fn default() -> Self {
        Self {
            lists: watch::Sender::new(BTreeMap::new()),
            begins: BEGINS,
        }
    }
}

/// A listing in progress. Dropping it unfinished releases its waiters.
pub struct PendingListing<'a> {
    lists: &'a Lists,
    vault: VaultId,
    wave: u64,
    is_made: bool,
}

impl Lists {
    /// Announces that the listing for a wave has started.
    pub fn begin(&self, vault: VaultId, wave: u64) -> PendingListing<'_> {
        self.lists.send_modify(|lists| {
            lists.insert(vault, (wave, List::Making));
        });
        PendingListing {
            lists: self,
            vault,
            wave,
            is_made: false,
        }
    }

    pub fn forget(&self, vault: VaultId) {
        self.lists.send_modify(|lists| {
            lists.remove(&vault);
        });
    }

    /// The listing of this wave or a later one. None if nobody makes one.
    pub async fn wait(&self, vault: VaultId, wave: u64) -> Option<Bytes> {
        let mut lists = self.lists.subscribe();
        // The worker that makes the list may hear of the grant at another time than the worker that asks.
        let begun = lists.wait_for(|lists| lists.get(&vault).is_some_and(|(of, _)| *of >= wave));
        tokio::time::timeout(self.begins, begun).await.ok()?.ok()?;
        let made = lists.wait_for(|lists| !matches!(lists.get(&vault), Some((_, List::Making))));
        let lists = tokio::time::timeout(PATIENCE, made).await.ok()?.ok()?;
        match lists.get(&vault) {
            Some((of, List::Made(bytes))) if *of >= wave => Some(bytes.clone()),
            _ => None,
        }
    }
}

impl PendingListing<'_> {
    pub fn made(mut self, bytes: Bytes) {
        self.is_made = true;
        let (vault, wave) = (self.vault, self.wave);
        self.lists.lists.send_modify(|lists| {
            lists.insert(vault, (wave, List::Made(bytes)));
        });
    }
}

impl Drop for PendingListing<'_> {
    fn drop(&mut self) {
        if self.is_made {
            return;
        }
        let (vault, wave) = (self.vault, self.wave);
        self.lists.lists.send_modify(|lists| {
            if matches!(lists.get(&vault), Some((of, List::Making)) if *of == wave) {
                lists.remove(&vault);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VAULT: VaultId = VaultId([1; 16]);

    #[tokio::test(start_paused = true)]
    async fn who_asks_waits_for_the_list_that_is_being_made() {
        let lists = std::sync::Arc::new(Lists {
            begins: Duration::from_millis(10),
            ..Lists::default()
        });
        let making = lists.begin(VAULT, 5);
        let waiting = tokio::spawn({
            let lists = std::sync::Arc::clone(&lists);
            async move { lists.wait(VAULT, 5).await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        making.made(Bytes::from_static(b"list"));
        assert_eq!(waiting.await.ok().flatten().as_deref(), Some(&b"list"[..]));
        assert!(lists.wait(VAULT, 6).await.is_none(), "an older list is none");
        assert!(lists.wait(VAULT, 4).await.is_some(), "a later one is as good");
    }

    #[tokio::test]
    async fn nobody_waits_for_a_list_that_was_given_up() {
        let lists = Lists {
            begins: Duration::from_millis(10),
            ..Lists::default()
        };
        assert!(lists.wait(VAULT, 1).await.is_none());
        drop(lists.begin(VAULT, 1));
        assert!(lists.wait(VAULT, 1).await.is_none());
    }
}
