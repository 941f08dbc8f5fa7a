//! The reads of a vault whose pieces come from a [`PieceSource`].

use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;

use super::{VaultReader, check_chunk};
use crate::error::{Error, ErrorContext as _, FormatError, Result};
use crate::ids::{ChunkId, Location};
use crate::tasks::finished;
use crate::vault::VaultError;
use crate::vault::piece_source::{PieceKind, PieceSource, WantedPiece};

impl VaultReader {
    /// Whether its pieces come from another process. It then reads no frames and no packs.
    #[doc(hidden)]
    pub fn is_remote(&self) -> bool {
        self.vault.piece_source().is_some()
    }

    /// Reads one piece. As with a local read, the caller checks a leaf or node against its id.
    pub(in crate::vault) async fn remote_piece(&self, source: &dyn PieceSource, wanted: WantedPiece) -> Result<Bytes> {
        let read = || async {
            let found = source.read(&[wanted]).await?.pop();
            found.ok_or(FormatError::Malformed("answer of a gateway", "has no piece"))?
        };
        let piece = match wanted.kind {
            PieceKind::Chunk => {
                let checked = || async {
                    let chunk = read().await?;
                    check_chunk(&self.vault, wanted.id, &chunk)?;
                    Ok::<_, Error>(chunk)
                };
                self.remote_chunks.get(wanted.id, Bytes::len, checked).await
            }
            _ => read().await,
        };
        piece.doing(|| format!("read piece {}", wanted.id))
    }

    /// Reads and verifies chunks with one request. Leaves out those that it does not get; [`Self::chunk`] says why.
    #[doc(hidden)]
    pub async fn remote_chunks(
        &self,
        chunks: impl IntoIterator<Item = (ChunkId, Location)>,
    ) -> Result<HashMap<ChunkId, Bytes>> {
        let kind = PieceKind::Chunk;
        let mut wanted = Vec::from_iter(chunks.into_iter().map(|(id, hint)| WantedPiece { kind, id, hint }));
        wanted.sort_unstable_by_key(|wanted| (wanted.hint, wanted.id));
        wanted.dedup();
        let Some(source) = self.vault.piece_source().filter(|_| !wanted.is_empty()) else {
            return Ok(HashMap::new());
        };
        let (found, vault) = (source.read(&wanted).await?, Arc::clone(&self.vault));
        let checked = tresor_runtime::spawn_blocking(move || {
            let found = wanted.iter().zip(found);
            let chunks = found.filter_map(|(wanted, chunk)| Some((wanted.id, chunk.ok()?)));
            chunks
                .filter(|(id, chunk)| check_chunk(&vault, *id, chunk).is_ok())
                .collect()
        });
        Ok(finished(checked.await).ok_or(VaultError::Stopped)?)
    }

    /// As [`Self::remote_chunks`], into the reader's cache.
    #[doc(hidden)]
    pub async fn prefetch_remote(&self, chunks: &[(ChunkId, Location)]) -> Result<()> {
        let is_new = |(id, _): &(ChunkId, Location)| self.remote_chunks.peek(*id).is_none();
        let new = Vec::from_iter(chunks.iter().copied().filter(is_new));
        for (id, chunk) in self.remote_chunks(new).await? {
            // A slice would keep the whole response in memory.
            let copy = || ready(Ok::<_, Error>(Bytes::copy_from_slice(&chunk)));
            self.remote_chunks.get(id, Bytes::len, copy).await?;
        }
        Ok(())
    }

    /// Reads the leaf or node at exactly this location, because another copy may have other hints. The caller checks its id.
    #[doc(hidden)]
    pub async fn node_at(&self, id: ChunkId, hint: Location) -> Result<Bytes> {
        let kind = PieceKind::ExactNode;
        match self.vault.piece_source() {
            Some(source) => self.remote_piece(source.as_ref(), WantedPiece { kind, id, hint }).await,
            None => self.piece_at(kind.frame(), id, hint).await,
        }
    }
}
