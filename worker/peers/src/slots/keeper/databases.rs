//! Opens and closes the databases of claimed vaults, and tracks which incarnation (`Life`) of the worker they belong to.
//!
//! ◆ While a vault is not open, or its database rejects writes, inserts are answered as not kept.
//! Before that, the worker records the gap for the next process: in the slots' rows, or by marking the whole database as doubtful.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use tokio::time::Instant;
use tresor_storage::index::IndexError;
use tresor_storage::vault::claim::ListedClaim;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::VaultId;
use tresor_worker_host::blocking::blocking;
use tresor_worker_lease::job_error::JobError;
use tresor_worker_lease::port::store::LeaseStoreState;
use tresor_worker_lease::port::{LeaseVault, Life};
use tresor_worker_pipeline::index::{self, SlotsState};

use super::{AGAIN, Keeper, KeeperError, OPENING, OPENING_AT_ONCE, OpenSlotDatabase, UPKEEP, stays_after};
use crate::slots::checkpoints::Checkpoints;
use crate::slots::owner::OwnedVault;
use crate::vaults::{SlotVault, read_list};

/// A claimed vault, and the result of opening its store.
type OpenedStore = (LeaseVault, ListedClaim, Result<SlotVault, JobError>);

/// What decides the stores that an opened vault reads and writes.
#[derive(PartialEq, Eq)]
pub(super) struct StoreLayout {
    pub(super) main_url: String,
    members: Vec<StoreRole>,
}

#[derive(PartialEq, Eq)]
struct StoreRole {
    url: String,
    standing: LeaseStoreState,
    is_direct: bool,
    is_away: bool,
}

impl StoreLayout {
    fn of(lease: &LeaseVault) -> Self {
        let members = lease.stores.iter().map(|store| StoreRole {
            url: store.url.clone(),
            standing: store.standing,
            is_direct: store.is_direct,
            is_away: store.is_away,
        });
        Self {
            main_url: lease.url.clone(),
            members: members.collect(),
        }
    }
}

fn damage() -> IndexError {
    let why = String::from("it is damaged");
    IndexError::Stale(why)
}

fn no_space() -> IndexError {
    IndexError::database("write", Kind::Full, "there is hardly any space left")
}

impl Keeper {
    /// Opens the databases of claimed vaults, and closes the others. The inner result reports a vault that could not be opened.
    pub(super) async fn open_vaults(
        &mut self,
        life: Life,
        version: u64,
    ) -> Result<Result<(), KeeperError>, KeeperError> {
        let listed = self.context.vaults.claimed(life).await.map_err(KeeperError::Vaults)?;
        let claimed: BTreeMap<VaultId, LeaseVault> = listed.vaults.into_iter().map(|vault| (vault.id, vault)).collect();
        let is_gone = |id: &VaultId, open: &OpenSlotDatabase| {
            let claim = claimed.get(id).and_then(|vault| vault.claim);
            claim.is_none_or(|claim| claim.cluster != open.stamp.cluster || claim.number != open.stamp.claim)
        };
        let gone: Vec<VaultId> = self
            .open
            .iter()
            .filter(|(id, open)| is_gone(id, open))
            .map(|(id, _)| *id)
            .collect();
        for id in gone {
            if let Some(mut open) = self.open.remove(&id) {
                if let Some(rebuild) = open.rebuild.take() {
                    rebuild.end().await;
                }
                if listed.beyond.contains(&id) && !open.lacks_from_here_on().await {
                    self.unnoted.insert(id);
                }
                self.close(id, open).await;
            }
            self.anew.remove(&id);
        }
        let mut unkept = listed.beyond;
        let mut failed = None;
        for (id, lease) in &claimed {
            if let Some(open) = self.open.get_mut(id) {
                open.damage = Arc::clone(&lease.damage);
            }
        }
        if let Err(error) = self.reopen_stores(&claimed).await {
            failed = Some(error);
        }
        if let Err(error) = self.follow_lists(&claimed).await {
            failed = Some(error);
        }
        let mut unopened = Vec::new();
        for (lease, claim, vault) in self.open_stores(claimed).await {
            let opened = match vault.inspect_err(|_| unopened.push(lease.id)) {
                Ok(vault) => self.open_vault(&lease, claim, vault, version).await,
                Err(error) => Err(error),
            };
            if let Err(source) = opened {
                let id = lease.id;
                unkept.insert(id);
                failed = Some(KeeperError::Open { vault: id, source });
            }
        }
        self.reopen = failed.is_some().then(|| Instant::now() + self.reopen_wait);
        self.reopen_wait = if failed.is_some() {
            (self.reopen_wait * 2).min(UPKEEP)
        } else {
            AGAIN
        };
        self.context.owner.set_unopened(unopened);
        self.unkept = unkept;
        self.tell_unkept().await;
        Ok(failed.map_or(Ok(()), Err))
    }

    /// Opens the stores of idle vaults that are needed again.
    /// Also reopens vaults with a new key generation. Otherwise the index could not read new segments, and would write with the old keys.
    /// The same holds for other stores: the index would miss the next pack list, and write checkpoints into a store that has left.
    async fn reopen_stores(&mut self, claimed: &BTreeMap<VaultId, LeaseVault>) -> Result<(), KeeperError> {
        let wanted = self.open.iter().filter_map(|(id, open)| {
            let lease = claimed.get(id)?;
            let is_wanted = match &open.vault {
                Some(vault) => {
                    lease.keys.generation > vault.vault.keyring.newest().0 || open.layout != StoreLayout::of(lease)
                }
                None => open.lacks_store() || open.owned.index().lacks_list(lease.lists.newest),
            };
            is_wanted.then(|| lease.clone())
        });
        let mut done = Ok(());
        for (lease, opened) in self.open_all(wanted.collect()).await {
            match (opened, self.open.get_mut(&lease.id)) {
                (Ok(vault), Some(open)) => (open.vault, open.layout) = (Some(vault), StoreLayout::of(&lease)),
                (Ok(_), None) => {}
                (Err(source), _) => {
                    done = Err(KeeperError::Open {
                        vault: lease.id,
                        source,
                    });
                }
            }
        }
        done
    }

    /// Updates open databases to the newest pack lists. A database whose list cannot be read keeps the previous one.
    async fn follow_lists(&self, claimed: &BTreeMap<VaultId, LeaseVault>) -> Result<(), KeeperError> {
        let following = self.open.iter().filter_map(|(id, open)| {
            let lease = claimed.get(id)?;
            let Some(SlotVault { vault, .. }) = &open.vault else {
                open.owned.index().forget_if_counted(lease.lists.newest?);
                return None;
            };
            let (owned, vault) = (Arc::clone(&open.owned), Arc::clone(vault));
            let (id, newest, url) = (*id, lease.lists.newest, lease.url.clone());
            Some(async move {
                let followed = tokio::time::timeout(OPENING, owned.index().follow(&vault, newest)).await;
                let source = match followed {
                    Ok(Ok(())) => return Ok(()),
                    Ok(Err(error)) => JobError::from(error),
                    Err(_) => JobError::Slow(url),
                };
                Err(KeeperError::List { vault: id, source })
            })
        });
        let following: Vec<_> = following.collect();
        let followed: Vec<Result<(), KeeperError>> = stream::iter(following).buffered(OPENING_AT_ONCE).collect().await;
        followed.into_iter().collect()
    }

    /// Opens the stores of claimed vaults whose databases are not open.
    async fn open_stores(&self, claimed: BTreeMap<VaultId, LeaseVault>) -> Vec<OpenedStore> {
        let wanted = claimed
            .into_values()
            .filter(|lease| lease.claim.is_some() && !self.open.contains_key(&lease.id));
        let opened = self.open_all(wanted.collect()).await.into_iter();
        opened
            .filter_map(|(lease, opened)| lease.claim.map(|claim| (lease, claim, opened)))
            .collect()
    }

    async fn open_all(&self, leases: Vec<LeaseVault>) -> Vec<(LeaseVault, Result<SlotVault, JobError>)> {
        let opening = leases.into_iter().map(|lease| {
            let vaults = Arc::clone(&self.context.vaults);
            async move {
                let opened = tokio::time::timeout(OPENING, vaults.open(&lease)).await;
                let opened = opened.unwrap_or_else(|_| Err(JobError::Slow(lease.url.clone())));
                (lease, opened)
            }
        });
        let opening: Vec<_> = opening.collect();
        stream::iter(opening).buffered(OPENING_AT_ONCE).collect().await
    }

    /// Closes damaged databases. They are recreated when next opened, and their slots are rebuilt after that.
    /// Until then this worker answers that it holds nothing. A recently recreated database stays closed for a while.
    pub(super) async fn close_damaged(&mut self) {
        let now = Instant::now();
        let damaged = self.open.iter().filter(|(_, open)| open.owned.is_damaged());
        let damaged: Vec<VaultId> = damaged.map(|(id, _)| *id).collect();
        for id in damaged {
            let last = self.damaged.get(&id).copied();
            let is_early = last.is_some_and(|(last, stays)| now.duration_since(last) < stays);
            // Record the damage first, or the next process would open the database as it is.
            if is_early || !self.open[&id].owned.cannot(&damage()).await {
                if !self.open[&id].is_shut {
                    self.shut(id, &damage()).await;
                }
                continue;
            }
            tracing::warn!(vault = %id, "the index of slots is damaged; building it again");
            let before = last.map(|(_, stays)| stays);
            self.damaged.insert(id, (now, stays_after(before)));
            if let Some(open) = self.open.remove(&id) {
                self.close(id, open).await;
            }
            self.vaults_seen = None;
        }
    }

    async fn open_vault(
        &mut self,
        lease: &LeaseVault,
        claim: ListedClaim,
        vault: SlotVault,
        version: u64,
    ) -> Result<(), JobError> {
        let id = lease.id;
        let stamp = index::stamp(id, claim);
        let path = self.path(id);
        // Trust only a database from the last incarnation. One from an earlier incarnation is a stale copy.
        let used_by = self.opened.get(&id).copied().unwrap_or(self.left_by);
        let list = read_list(&vault.vault, lease.lists.newest).await?;
        let opening = index::open_slots(&path, stamp, &vault.vault, list, used_by.map(|life| life.0));
        let (index, state) = Box::pin(opening).await?;
        let lists_alone = self.unkept.contains(&id);
        if lists_alone {
            // Do this before the database is assigned to this incarnation.
            index.refill().await.map_err(tresor_storage::Error::from)?;
        }
        let mut names = used_by.filter(|_| state == SlotsState::Kept);
        if state == SlotsState::Anew {
            self.anew.insert(id, version);
        } else if let Some(life) = self.life {
            if let Err(error) = index.rocks().set_life(life.0).await {
                // The database may already name this incarnation, and it misses the inserts that arrive meanwhile.
                if !index.note_lack(&error).await {
                    self.unnoted.insert(id);
                }
                drop(index);
                if state == SlotsState::First {
                    index::forget_first(&path).await;
                }
                return Err(tresor_storage::Error::from(error).into());
            }
            names = Some(life);
        }
        let owned = Arc::new(OwnedVault::new(index, claim.cluster));
        self.opened.insert(id, names);
        self.unnoted.remove(&id);
        self.open.insert(
            id,
            OpenSlotDatabase {
                owned,
                vault: Some(vault),
                layout: StoreLayout::of(lease),
                damage: Arc::clone(&lease.damage),
                stamp,
                lists_alone,
                is_shut: false,
                is_stuck: false,
                rebuild: None,
                checkpoints: Arc::new(tokio::sync::Mutex::new(Checkpoints::new(claim.cluster))),
                writing: None,
                rows_at_checkpoint: 0,
                uses_seen: 0,
            },
        );
        Ok(())
    }

    fn path(&self, id: VaultId) -> PathBuf {
        self.context.folder.join(id.to_string())
    }

    /// Tells the owner which vaults cannot store entries.
    ///
    /// ◆ When such a vault works again, call this after its slots are marked incomplete, and before its packs are listed.
    pub(super) async fn tell_unkept(&self) {
        let closed = self.unkept.iter().map(|id| (*id, !self.unnoted.contains(id)));
        let mut unkept: BTreeMap<VaultId, bool> = closed.collect();
        for (id, open) in self.open.iter().filter(|(_, open)| open.is_shut) {
            unkept.insert(*id, open.owned.index().is_lack_noted().await);
        }
        self.context.owner.set_unkept(unkept);
    }

    /// Stops answering from a failed database, until [`Self::refill`] or until it is recreated. No caller waits: inserts are answered as not kept.
    pub(super) async fn shut(&mut self, id: VaultId, error: &IndexError) {
        let open = self.open.get_mut(&id).expect("it was just asked");
        open.owned.cannot(error).await;
        open.is_shut = true;
        if let Some(rebuild) = open.rebuild.take() {
            rebuild.end().await;
        }
        self.context.owner.close(id);
        self.tell_unkept().await;
    }

    /// Records that this incarnation uses the databases: first in each database, then in the file beside them.
    pub(super) async fn adopt(&mut self, life: Life) {
        if self.life == Some(life) {
            return;
        }
        let used: Vec<VaultId> = self.answering().map(|(id, _)| id).collect();
        for id in used {
            match self.open[&id].owned.index().rocks().set_life(life.0).await {
                Ok(()) => {
                    self.opened.insert(id, Some(life));
                }
                Err(error) => self.shut(id, &error).await,
            }
        }
        self.life = Some(life);
        self.note_life().await;
    }

    /// ◆ If this write fails, the next process reports an earlier incarnation as the databases' last user.
    /// The log then restarts all slots, and treats each database as a stale copy. That costs reading the store, so the write is retried later.
    pub(super) async fn note_life(&self) {
        let kept = Arc::clone(&self.context.kept);
        let Some(life) = self.life.filter(|life| kept.life() != Some(*life)) else {
            return;
        };
        if let Err(error) = blocking(move || kept.set(life)).await {
            tracing::warn!(%error, "after a restart, this worker will read its share of the index from the store");
        }
    }

    /// Refills databases that rejected writes, if they accept them again. Damaged ones wait until they may be recreated.
    pub(super) async fn refill(&mut self) {
        let life = self.life;
        for (id, open) in &mut self.open {
            let owned = Arc::clone(&open.owned);
            let index = owned.index();
            if owned.is_damaged() || !index.lacks().await {
                continue;
            }
            if !index.has_space().await {
                // The little free space would fill up again at once. It may be enough to record the gap now.
                owned.cannot(&no_space()).await;
                open.is_stuck = false;
                continue;
            }
            if let Some(rebuild) = open.rebuild.take() {
                // The rebuild's listing may predate the missing entries, so it must not mark the slots complete.
                rebuild.end().await;
            }
            let again = async {
                // A recreated database belongs to no incarnation yet.
                if let Some(life) = life.filter(|_| !self.anew.contains_key(id)) {
                    index.rocks().set_life(life.0).await?;
                    self.opened.insert(*id, Some(life));
                }
                index.refill().await
            };
            match again.await {
                Ok(()) => (open.lists_alone, open.is_shut, open.is_stuck) = (true, false, false),
                Err(error) => {
                    tracing::warn!(vault = %id, %error, "the index of slots still accepts no entries");
                    owned.cannot(&error).await;
                    // RocksDB continues by itself after a full disk, but after no other error.
                    if std::mem::replace(&mut open.is_stuck, true) {
                        owned.give_up();
                    }
                }
            }
        }
    }

    pub(super) async fn close(&self, id: VaultId, open: OpenSlotDatabase) {
        self.context.owner.close(id);
        self.context.lists.forget(id);
        if let Some(rebuild) = open.rebuild {
            rebuild.end().await;
        }
        if let Some(writing) = open.writing {
            writing.abort();
            let _ = writing.await;
        }
        // Closing a database writes to the disk. A running call keeps the database until it ends.
        blocking(move || drop(open.owned)).await;
    }
}

impl OpenSlotDatabase {
    /// Records that packs may be missing from now on. Returns whether that succeeded.
    async fn lacks_from_here_on(&self) -> bool {
        if self.owned.is_damaged() {
            // The database stays marked as doubtful, so it will be recreated.
            return self.owned.cannot(&damage()).await;
        }
        match self.owned.index().refill().await {
            Ok(()) => true,
            Err(error) => self.owned.cannot(&error).await,
        }
    }
}
