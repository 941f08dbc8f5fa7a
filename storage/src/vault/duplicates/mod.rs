//! Finds other copies of a piece with the store and a key alone.
//!
//! A backup stores lost data again, but older recipes still name the old location. The chunk index knows the new one, until a disaster
//! takes the index. So a reader that misses a piece reads all index segments once, and then the footers of the packs that may have it.

mod table;

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use tokio::sync::OnceCell;

use super::{Cache, Vault, VaultError, names};
use crate::backend::BackendError;
use crate::error::{Error, Result};
use crate::ids::{ChunkId, Location, PackId};
use crate::pack::{Footer, read_footer};
use crate::tasks::finished;
use crate::verify::small;
use table::PackTable;

/// Concurrent reads of index segments, which have up to 16 MiB each.
const READS: usize = 4;
/// Cached footers. The chunks that one backup has stored again are in few packs.
const FOOTERS_KEPT: usize = 64;

pub(super) struct Duplicates {
    table: OnceCell<Arc<PackTable>>,
    footers: Cache<PackId, Arc<Footer>>,
}

impl Duplicates {
    pub(super) fn new() -> Self {
        Self {
            table: OnceCell::new(),
            footers: Cache::new(FOOTERS_KEPT),
        }
    }

    /// A search that finds nothing.
    pub(super) fn none() -> Self {
        Self {
            table: OnceCell::from(Arc::new(PackTable::new())),
            ..Self::new()
        }
    }

    /// All locations that footers give for a piece. Nothing has read the piece there.
    pub(super) async fn of(&self, vault: &Vault, id: ChunkId) -> Result<Vec<Location>> {
        let table = Arc::clone(self.table.get_or_try_init(|| read_segments(vault)).await?);
        let mut found = Vec::new();
        for pack in blocking(move || table.packs_with(id)).await? {
            let footer = self.footers.get(pack, |_| 1, || footer_or_empty(vault, pack)).await?;
            found.extend(footer.entries(pack).filter(|(other, _)| *other == id).map(|(_, at)| at));
        }
        Ok(found)
    }
}

async fn footer_or_empty(vault: &Vault, pack: PackId) -> Result<Arc<Footer>> {
    match read_footer(vault.backend.as_ref(), &vault.keyring, vault.id, pack, None).await {
        Ok((_, footer, _)) => Ok(Arc::new(footer)),
        Err(error) if is_of_object(&error) => Ok(Arc::default()),
        Err(error) => Err(error),
    }
}

/// ◆ An outage must fail the search. Otherwise garbage collection would delete a duplicate that it could not see.
pub(super) fn is_of_object(error: &Error) -> bool {
    match error {
        Error::While(_, cause) => is_of_object(cause),
        Error::Backend(cause) => error.is_lost() || cause.is_archived(),
        Error::Format(_) | Error::Key(_) => true,
        Error::Index(_) | Error::Vault(_) => false,
    }
}

async fn read_segments(vault: &Vault) -> Result<Arc<PackTable>> {
    let mut segments = Vec::new();
    vault
        .list_each(names::INDEX, |listed| {
            segments.extend(names::parse_index_segment(&listed.name));
        })
        .await?;
    segments.sort_unstable();
    segments.dedup();
    let read = |segment: PackId| async move {
        let name = names::index_segment(segment);
        vault
            .read_small(&name, small::LENGTH_MAX, |bytes| {
                small::open_segment(vault, &name, bytes)
            })
            .await
    };
    let mut reads = stream::iter(segments).map(read).buffered(READS);
    let mut table = PackTable::new();
    while let Some(entries) = reads.next().await {
        let entries = match entries {
            Err(error) if is_of_object(&error) => continue,
            entries => entries?,
        };
        let fill = move || {
            for entry in entries {
                let footer = Footer::decode(&entry.footer).unwrap_or_default();
                table.add(entry.pack, footer.entries(entry.pack).map(|(id, _)| id))?;
            }
            Ok(table)
        };
        table = blocking(fill).await?;
    }
    Ok(Arc::new(table))
}

async fn blocking<T: Send + 'static>(act: impl FnOnce() -> std::io::Result<T> + Send + 'static) -> Result<T> {
    let done = finished(tresor_runtime::spawn_blocking(act).await).ok_or(VaultError::Stopped)?;
    Ok(done.map_err(|error| BackendError::unavailable("search", "its index segments with a temporary file", error))?)
}
