//! Opens a worker's own index of a vault, which it uses while no worker owns index slots.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tracing::Instrument as _;
use tresor_proto::damage::Damage;
use tresor_storage::index::{ActivePackList, IndexError, Stamp};
use tresor_storage::tasks::finished;
use tresor_storage::vault::Vault;
use tresor_storage::vault::claim::ListedClaim;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::VaultId;
use tresor_worker_host::blocking::blocking;
use tresor_worker_lease::job_error::JobError;
use tresor_worker_pipeline::control::catalogue::is_damage;
use tresor_worker_pipeline::control::lists::KnownList;
use tresor_worker_pipeline::error::cause;
use tresor_worker_pipeline::index::{self, LocalIndex, OpenError};

use super::{JobVault, SharedIndex, Vaults};

/// Retries for opening an index that the last job of an earlier claim has just released.
const LOCK_TRIES: u32 = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

impl Vaults {
    fn index_path(&self, vault: VaultId) -> PathBuf {
        self.folder.join(vault.to_string())
    }

    /// Opens the vault's index under the cluster's claim, and rebuilds it from the store if it cannot be trusted.
    /// The work continues if the job ends, so that the next job can use the result.
    ///
    /// Fails with [`JobError::IndexBusy`] while jobs of an earlier claim use the index.
    pub async fn index(&self, vault: &JobVault, claim: ListedClaim) -> Result<Arc<LocalIndex>, JobError> {
        let shared = Arc::clone(&vault.entry.index).lock_owned().await;
        let (stamp, path) = (index::stamp(vault.vault.id, claim), self.index_path(vault.vault.id));
        let (vault, damage, newest) = (Arc::clone(&vault.vault), Arc::clone(&vault.damage), vault.lists.newest);
        let opening = async move {
            let index = Box::pin(open_index(shared, &path, stamp, &vault, (&damage, newest))).await?;
            index.follow_if_readable(&vault, newest).await;
            Ok(index)
        };
        let opening = tokio::spawn(opening.in_current_span());
        finished(opening.await).unwrap_or(Err(JobError::Worker(
            tresor_worker_pipeline::error::WorkerError::Interrupted,
        )))
    }

    /// The vault's index, if it is usable without a rebuild. For readers, to whom a rebuild is not worth its cost.
    pub async fn index_if_kept(&self, vault: &JobVault, claim: ListedClaim) -> Option<Arc<LocalIndex>> {
        // Do not wait for a rebuild.
        let mut shared = Arc::clone(&vault.entry.index).try_lock_owned().ok()?;
        let stamp = index::stamp(vault.vault.id, claim);
        if let Some((_, index)) = shared.open.as_ref().filter(|(of, _)| *of == stamp) {
            return Some(Arc::clone(index));
        }
        if shared.open.is_some() {
            return None;
        }
        let opening = async {
            let list = read_list(&vault.vault, vault.lists.newest).await?;
            index::open_if_kept(&self.index_path(vault.vault.id), stamp, &vault.vault, list).await
        };
        match opening.await {
            Ok(kept) => {
                let index = Arc::new(kept?);
                shared.open = Some((stamp, Arc::clone(&index)));
                shared.idle_since = None;
                Some(index)
            }
            Err(error) => {
                tracing::warn!(vault = %vault.vault.id, %error, "could not open the index, so this job does not use it");
                None
            }
        }
    }
}

async fn open_index(
    mut shared: tokio::sync::OwnedMutexGuard<SharedIndex>,
    path: &Path,
    stamp: Stamp,
    vault: &Arc<Vault>,
    (damage, list): (&Arc<Damage>, Option<KnownList>),
) -> Result<Arc<LocalIndex>, JobError> {
    shared.idle_since = None;
    if let Some((of, index)) = &shared.open {
        if *of == stamp {
            return Ok(Arc::clone(index));
        }
        if Arc::strong_count(index) > 1 {
            return Err(JobError::IndexBusy);
        }
    }
    let former = shared.open.take();
    blocking(move || drop(former)).await;
    let list = read_list(vault, list).await?;
    let mut tries = 0;
    loop {
        tries += 1;
        match index::open(path, stamp, vault, (damage, list.clone()), None, &mut |_| {}).await {
            Ok((index, state)) => {
                tracing::debug!(vault = %vault.id, ?state, "opened the index");
                let index = Arc::new(index);
                shared.open = Some((stamp, Arc::clone(&index)));
                return Ok(index);
            }
            // A call of a finished job may hold the lock a little longer.
            Err(error) if is_locked(&error) && tries < LOCK_TRIES => tokio::time::sleep(LOCK_PAUSE).await,
            Err(error) if is_locked(&error) => return Err(JobError::IndexBusy),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Reads the pack list for an index. If it is lost or unreachable, the index answers `new` to sessions that know of that list.
pub(crate) async fn read_list(
    vault: &Vault,
    list: Option<KnownList>,
) -> tresor_storage::Result<Option<Arc<ActivePackList>>> {
    let Some(list) = list else { return Ok(None) };
    match list.read(vault).await {
        Ok(list) => Ok(Some(list)),
        Err(error) if is_damage(&error) || error.is_unseen() => {
            tracing::error!(vault = %vault.id, error = chain(&error), "cannot read the newest list of packs, so known chunks are stored again");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

fn is_locked(error: &OpenError) -> bool {
    matches!(error, OpenError::Storage(error) if matches!(cause(error), tresor_storage::Error::Index(IndexError::Locked)))
}
