//! Reads pieces of a vault by their hints. If a pack was garbage collected, follows the redirects in `moved/`, and then asks the index.
//! Its last resort is a search of the store for duplicates.

mod remote;

use std::collections::BTreeSet;
use std::future::ready;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{BoxFuture, join_all, try_join};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;

use super::cache::Cache;
use super::context::Vault;
use super::duplicates::{Duplicates, is_of_object};
use super::piece_source::{PieceKind, WantedPiece};
use crate::backend::{Backend, BackendError};
use crate::bounds::{FRAME_CHUNKS_PLAIN_MAX, FRAME_PLAIN_TARGET, READ_REQUEST_MAX, RECIPE_NODE_MAX};
use crate::buffers::Pool;
use crate::error::{Error, ErrorContext, FormatError, Result};
use crate::ids::{ChunkId, Location, PackId};
use crate::index::ChunkIndex;
use crate::pack::{PackKeys, Pieces};
use crate::recipe::{NodeSource, Part};
use crate::seal::{FRAME_HEADER, FRAME_OVERHEAD, FrameHeader, FrameKind, OBJECT_HEADER};
use crate::sweep::RelocationResolver;
use crate::vault::names;

/// Size of the cache of decrypted frames. A frame holds many leaves, and they are read in order.
const FRAMES_KEPT_BYTES: usize = 16 << 20;
/// Frames with this much plaintext are decrypted into pooled buffers, because filling fresh memory takes five times as long.
/// Smaller frames would hold more memory than the cache counts for them.
const LARGE_FRAME: u32 = (FRAME_PLAIN_TARGET / 2) as u32;
/// The size of a pooled buffer; it fits nearly all large frames.
const FRAME_BUFFER: usize = FRAME_PLAIN_TARGET + 4096;
/// Idle buffers that the pool keeps.
const FRAME_BUFFERS: usize = 4;
/// Size of the cache of pack keys, in packs.
const PACK_KEYS_KEPT: usize = 4096;
const _: () = assert!(RECIPE_NODE_MAX < FRAMES_KEPT_BYTES);
/// A read that starts within this offset also fetches the pack's header, because a second request costs more than these bytes.
const HEADER_NEAR: u64 = 64 << 10;

/// Reads chunks and recipe nodes. All returned data is verified by authentication tag and content id.
pub struct VaultReader {
    vault: Arc<Vault>,
    index: Option<Arc<dyn ChunkIndex>>,
    moves: Arc<RelocationResolver>,
    frames: Cache<(PackId, u32), Arc<Pieces>>,
    /// Takes the place of `frames` in a remote reader.
    remote_chunks: Cache<ChunkId, Bytes>,
    buffers: Arc<Pool<Vec<u8>>>,
    keys: Cache<PackId, Arc<PackKeys>>,
    duplicates: Arc<Duplicates>,
    /// Packs whose lost pieces a duplicate has replaced.
    replaced: Mutex<BTreeSet<PackId>>,
}

impl VaultReader {
    /// Creates a reader. Without an index, it uses only the store.
    pub fn new(vault: Arc<Vault>, index: Option<Arc<dyn ChunkIndex>>) -> Self {
        Self::with_room(vault, index, FRAMES_KEPT_BYTES)
    }

    /// As [`Self::new`], with a frame cache of `frames` bytes. Random access to a disk needs a larger cache.
    pub fn with_room(vault: Arc<Vault>, index: Option<Arc<dyn ChunkIndex>>, frames: usize) -> Self {
        let moves = Arc::new(RelocationResolver::by_pack_list(Arc::clone(&vault)));
        Self {
            vault,
            index,
            moves,
            frames: Cache::new(frames.max(FRAMES_KEPT_BYTES)),
            remote_chunks: Cache::new(frames.max(FRAMES_KEPT_BYTES)),
            buffers: Pool::new(FRAME_BUFFER, FRAME_BUFFERS),
            keys: Cache::new(PACK_KEYS_KEPT),
            duplicates: Arc::new(Duplicates::new()),
            replaced: Mutex::default(),
        }
    }

    /// Another reader of the same vault, with its own frame cache of `frames` bytes.
    #[must_use]
    pub fn another_with_room(&self, frames: usize) -> Self {
        Self {
            duplicates: Arc::clone(&self.duplicates),
            ..Self::with_room(Arc::clone(&self.vault), self.index.clone(), frames).led_by(Arc::clone(&self.moves))
        }
    }

    /// Turns the search for duplicates off. Simulations check with such a reader that no point depends on a lucky duplicate.
    #[doc(hidden)]
    #[must_use]
    pub fn without_search(self) -> Self {
        Self {
            duplicates: Arc::new(Duplicates::none()),
            ..self
        }
    }

    /// Shares an existing cache of moved pieces' locations.
    #[must_use]
    pub fn led_by(self, moves: Arc<RelocationResolver>) -> Self {
        Self { moves, ..self }
    }

    /// The vault that it reads.
    pub fn vault(&self) -> &Arc<Vault> {
        &self.vault
    }

    /// The new locations of pieces from garbage-collected packs.
    pub fn moves(&self) -> &Arc<RelocationResolver> {
        &self.moves
    }

    /// The keys of a pack; the first call costs one small read. Fails if the header belongs to another pack.
    pub async fn pack_keys(&self, pack: PackId) -> Result<Arc<PackKeys>> {
        let vault = &self.vault;
        let read = |backend: Arc<dyn Backend>| async move {
            PackKeys::read(backend.as_ref(), &vault.keyring, vault.id, pack).await
        };
        let fetch = || async {
            let keys = vault.read_sound((pack, None), 0, read).await;
            keys.map(Arc::new).doing(|| format!("read header of pack {pack}"))
        };
        self.keys.get(pack, |_| 1, fetch).await
    }

    /// Reads a byte range of a pack, with the pack's keys. If the keys are not cached and the range starts near the header, one request gets both.
    pub async fn part(&self, pack: PackId, part: Range<u64>) -> Result<(Arc<PackKeys>, Bytes)> {
        let read = self.part_in(self.vault.backend.as_ref(), pack, part.clone()).await;
        if read.as_ref().is_err_and(Error::is_bad_sector) {
            self.report_bad_frames(pack, part).await;
        }
        read
    }

    /// Reads each frame in a range alone, which reports the damaged ones. A long read may meet a bad sector in data that it only skips.
    fn report_bad_frames(&self, pack: PackId, range: Range<u64>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // These reads report their own damage, and the caller's read fails or succeeds by itself.
            let frames = match try_join(self.pack_keys(pack), self.vault.footer(pack, None)).await {
                Ok((_, (_, footer, _))) => {
                    Vec::from_iter(footer.frames.iter().map(|frame| (frame.offset, frame.length)))
                }
                Err(error) if error.is_lost() => self.frames_by_headers(pack, range.end).await,
                Err(_) => return,
            };
            for (frame_offset, frame_length) in frames {
                let at = Location {
                    pack,
                    frame_offset,
                    frame_length,
                    place: 0,
                };
                if range.contains(&u64::from(frame_offset))
                    && self.check_frame(at).await.is_err_and(|error| error.is_bad_sector())
                {
                    self.vault.note_passed_damage(pack, Some(frame_offset));
                }
            }
        })
    }

    /// The offsets and lengths of the frames that start before `end`, for a pack without a footer. Stops at a damaged header, and reports it.
    ///
    /// A report of the whole pack would be simpler. But a verify would narrow it, and the next reader would report it as new, for ever.
    async fn frames_by_headers(&self, pack: PackId, end: u64) -> Vec<(u32, u32)> {
        let (mut frames, mut offset) = (Vec::new(), OBJECT_HEADER as u64);
        while offset < end {
            let read = async {
                let range = offset..offset + FRAME_HEADER as u64;
                let bytes = self.vault.backend.read_range(&names::pack(pack), range).await?;
                Ok::<_, Error>(FrameHeader::parse_fields(&bytes)?.length())
            };
            match read.await {
                Ok(length) => {
                    frames.push((offset as u32, length as u32));
                    offset += length as u64;
                }
                Err(error) => {
                    if error.kind() == Kind::Corrupt {
                        self.vault.note_passed_damage(pack, Some(offset as u32));
                    }
                    break;
                }
            }
        }
        frames
    }

    async fn part_in(&self, backend: &dyn Backend, pack: PackId, part: Range<u64>) -> Result<(Arc<PackKeys>, Bytes)> {
        let (vault, name) = (&self.vault, names::pack(pack));
        let doing = || format!("read pack {pack}");
        if part.start > HEADER_NEAR || part.end > READ_REQUEST_MAX {
            let read = async { backend.read_range(&name, part).await.doing(doing) };
            return try_join(self.pack_keys(pack), read).await;
        }
        if let Some(keys) = self.keys.peek(pack) {
            return Ok((keys, backend.read_range(&name, part).await.doing(doing)?));
        }
        // No other caller waits on this read. If this store does not answer, the next one is asked for the same range.
        let bytes = match backend.read_range(&name, 0..part.end).await {
            // The bad sector may lie before the range.
            Err(BackendError::Unreadable(..)) => {
                let keys = self.pack_keys(pack).await?;
                self.report_bad_frames(pack, 0..part.start).await;
                return Ok((keys, backend.read_range(&name, part).await.doing(doing)?));
            }
            read => read.doing(doing)?,
        };
        let keys = PackKeys::from_header(&vault.keyring, vault.id, pack, &bytes).doing(doing)?;
        let fetched = || ready(Ok::<_, Error>(Arc::new(keys)));
        let keys = self.keys.get(pack, |_| 1, fetched).await?;
        Ok((keys, bytes.slice(part.start as usize..)))
    }

    /// The decrypted frame at a location, from the cache if possible.
    pub async fn frame(&self, kind: FrameKind, at: Location) -> Result<Arc<Pieces>> {
        let fetch = || async {
            if at.frame_length as usize > FRAME_CHUNKS_PLAIN_MAX + FRAME_OVERHEAD {
                return Err(FormatError::too_large("frame", at.frame_length, FRAME_CHUNKS_PLAIN_MAX).into());
            }
            if kind == FrameKind::Recipe
                && let Some(pieces) = self.cached_recipes(at).await
            {
                return Ok(Arc::new(pieces));
            }
            let (start, length) = (u64::from(at.frame_offset), u64::from(at.frame_length));
            let read = |backend: Arc<dyn Backend>| async move {
                let part = self.part_in(backend.as_ref(), at.pack, start..start + length);
                let (keys, bytes) = part.await?;
                let opened = match FrameHeader::parse(&bytes)?.plain_length {
                    ..LARGE_FRAME => open_pieces(&keys, kind, &bytes),
                    _ => open_pieces_in(&keys, kind, &bytes, &self.buffers),
                };
                if kind == FrameKind::Recipe && opened.is_ok() {
                    self.vault
                        .cache_read(&names::pack(at.pack), at.frame_offset, &bytes)
                        .await;
                }
                opened.map(Arc::new)
            };
            let place = (at.pack, Some(at.frame_offset));
            self.vault.read_sound(place, length, read).await
        };
        let frame = self.frames.get((at.pack, at.frame_offset), |p| p.bytes(), fetch).await;
        frame.doing(|| format!("read frame at {} of pack {}", at.frame_offset, at.pack))
    }

    /// A recipe frame from the worker's cache. After any error the caller reads the store, which reports it.
    async fn cached_recipes(&self, at: Location) -> Option<Pieces> {
        let cached = self.vault.cached_frame(at.pack, at.frame_offset).await?;
        let keys = self.pack_keys(at.pack).await.ok()?;
        open_pieces(&keys, FrameKind::Recipe, &cached)
            .ok()
            .filter(|_| cached.len() == at.frame_length as usize)
    }

    /// Reads and authenticates a frame of any kind, without the frame cache.
    #[doc(hidden)]
    pub async fn check_frame(&self, at: Location) -> Result<()> {
        FormatError::check_bound("frame", at.frame_length, FRAME_CHUNKS_PLAIN_MAX + FRAME_OVERHEAD)?;
        let (start, length) = (u64::from(at.frame_offset), u64::from(at.frame_length));
        let read = |backend: Arc<dyn Backend>| async move {
            let (keys, bytes) = self.part_in(backend.as_ref(), at.pack, start..start + length).await?;
            open_pieces(&keys, FrameHeader::parse(&bytes)?.kind, &bytes).map(drop)
        };
        let checked = self
            .vault
            .read_sound((at.pack, Some(at.frame_offset)), length, read)
            .await;
        checked.doing(|| format!("read frame at {} of pack {}", at.frame_offset, at.pack))
    }

    /// Prefetches the frames of these leaves or nodes into the cache, concurrently. Errors are ignored; the later read meets them again.
    pub async fn read_ahead(&self, hints: impl IntoIterator<Item = Location>) {
        if self.is_remote() {
            return;
        }
        let reads = hints.into_iter().map(|hint| async move {
            let at = match self.moves.has_moved(hint.pack) {
                true => self.moves.resolve(hint).await?,
                false => hint,
            };
            self.frame(FrameKind::Recipe, at).await
        });
        join_all(reads).await;
    }

    /// Reads a chunk, and verifies it against its id.
    ///
    /// # Errors
    /// When neither the hint nor `moved/` nor the index leads to it. An unreachable index does not count as damage.
    pub async fn chunk(&self, id: ChunkId, hint: Location) -> Result<Bytes> {
        self.piece(FrameKind::Data, id, hint, true).await
    }

    /// Reads a part of a chunk, and verifies the whole chunk.
    pub async fn chunk_part(&self, part: Part) -> Result<Bytes> {
        let chunk = self.chunk(part.id, part.hint).await?;
        let range = part.within(chunk.len()).doing(|| format!("read chunk {}", part.id))?;
        Ok(chunk.slice(range))
    }

    /// Reads a node or leaf by its hint or `moved/`. Never uses another copy, because that may contain other hints.
    pub(super) async fn same_node(&self, id: ChunkId, hint: Location) -> Result<Bytes> {
        self.piece(FrameKind::Recipe, id, hint, false).await
    }

    pub(crate) async fn piece_at(&self, kind: FrameKind, id: ChunkId, at: Location) -> Result<Bytes> {
        let piece = self.frame(kind, at).await?.at(at.place)?;
        if kind == FrameKind::Data {
            check_chunk(&self.vault, id, &piece)?;
        }
        Ok(piece)
    }

    async fn piece(&self, kind: FrameKind, id: ChunkId, hint: Location, may_find: bool) -> Result<Bytes> {
        if let Some(source) = self.vault.piece_source() {
            let kind = match (kind, may_find) {
                (FrameKind::Data, _) => PieceKind::Chunk,
                (_, true) => PieceKind::Node,
                (_, false) => PieceKind::SameNode,
            };
            return Box::pin(self.remote_piece(source.as_ref(), WantedPiece { kind, id, hint })).await;
        }
        // This pack is deleted, or soon will be.
        if self.moves.has_moved(hint.pack) {
            let moved = async { self.piece_at(kind, id, self.moves.resolve(hint).await?).await };
            match moved.await {
                Err(error) if may_be_elsewhere(&error) => {}
                read => return read,
            }
        }
        let mut lost = match self.piece_at(kind, id, hint).await {
            Err(error) if may_be_elsewhere(&error) => error,
            read => return read,
        };
        let (mut at, mut tried) = (hint, BTreeSet::from([hint]));
        loop {
            let next = match self.moves.next(at).await {
                // A damaged object in `moved/` gives no redirect.
                Err(error) if may_be_elsewhere(&error) => {
                    lost = weightier(lost, error);
                    None
                }
                next => next?,
            };
            let Some(next) = next.filter(|next| tried.insert(*next)) else {
                break;
            };
            // Other packs were moved, too. Knowing which avoids a failed request for each of their pieces.
            self.moves.list().await;
            match self.piece_at(kind, id, next).await {
                Err(error) if may_be_elsewhere(&error) => lost = weightier(lost, error),
                read => return read,
            }
            at = next;
        }
        let other = if may_find { self.find(id).await? } else { None };
        if let Some(other) = other.filter(|other| tried.insert(*other)) {
            match self.piece_at(kind, id, other).await {
                Err(error) => lost = weightier(error, lost),
                read => return read,
            }
        }
        if !may_find || !lost.is_lost() {
            return Err(lost);
        }
        let duplicate = self.duplicate(kind, id, at, &|other| !tried.contains(other)).await?;
        duplicate.map(|(_, piece)| piece).ok_or(lost)
    }

    /// The locations of a piece according to the store's index segments and footers.
    pub(crate) fn duplicates(&self, id: ChunkId) -> BoxFuture<'_, Result<Vec<Location>>> {
        Box::pin(self.duplicates.of(&self.vault, id))
    }

    /// Reads a usable duplicate of the piece that is `lost` at a location.
    pub(crate) async fn duplicate(
        &self,
        kind: FrameKind,
        id: ChunkId,
        lost: Location,
        is_usable: &(dyn Fn(&Location) -> bool + Sync),
    ) -> Result<Option<(Location, Bytes)>> {
        for at in self.duplicates(id).await? {
            if at == lost || !is_usable(&at) {
                continue;
            }
            match self.piece_at(kind, id, at).await {
                Ok(piece) => {
                    self.replaced
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .insert(lost.pack);
                    return Ok(Some((at, piece)));
                }
                // ◆ Other points may need this frame, and a verify reports only the errors that it sees.
                Err(error) if error.kind() == Kind::Corrupt => self.report_if_corrupt(at).await,
                Err(error) if is_of_object(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Reads a frame a second time, because one wrong answer is no damage.
    async fn report_if_corrupt(&self, at: Location) {
        let checked = Box::pin(self.check_frame(at)).await;
        if checked.is_err_and(|error| error.kind() == Kind::Corrupt) {
            self.vault.note_passed_damage(at.pack, Some(at.frame_offset));
        }
    }

    pub(crate) fn replaced_packs(&self) -> BTreeSet<PackId> {
        self.replaced.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Looks a piece up in the index. ◆ Fails if the index may answer later. Until then, the piece must not count as lost.
    async fn find(&self, id: ChunkId) -> Result<Option<Location>> {
        let Some(index) = &self.index else { return Ok(None) };
        match index.locate(&[id]).await {
            Ok(found) => Ok(found.into_iter().next().flatten()),
            // The index will never answer; it has to be rebuilt.
            Err(error) if matches!(error.kind(), Kind::Corrupt | Kind::Fenced) => {
                tracing::warn!(error = chain(&error), "cannot look for a piece in the index");
                Ok(None)
            }
            Err(error) => Err(error).doing(|| format!("find {id}, which is not where the vault says")),
        }
    }
}

/// Whether another location may have the piece. An unreachable store is no reason to give up before all locations were tried.
fn may_be_elsewhere(error: &Error) -> bool {
    error.is_lost() || error.is_unseen()
}

/// Chooses the error to report: the first, unless only the second says that an unreachable store or index may have the piece.
fn weightier(first: Error, second: Error) -> Error {
    match second.is_unseen() && !first.is_unseen() {
        true => second,
        false => first,
    }
}

/// Decrypts a frame of pieces, and checks that it is of this kind.
pub fn open_pieces(keys: &PackKeys, kind: FrameKind, frame: &[u8]) -> Result<Pieces> {
    let (header, plain) = keys.seal.open(frame)?;
    checked_pieces(kind, frame, header, plain.into())
}

/// As [`open_pieces`], with the plaintext in a buffer of the pool, to which it returns when the last piece is dropped.
pub fn open_pieces_in(keys: &PackKeys, kind: FrameKind, frame: &[u8], pool: &Arc<Pool<Vec<u8>>>) -> Result<Pieces> {
    let (header, plain) = keys.seal.open_into(frame, pool.take())?;
    checked_pieces(kind, frame, header, pool.share(plain))
}

fn checked_pieces(kind: FrameKind, frame: &[u8], header: FrameHeader, plain: Bytes) -> Result<Pieces> {
    if header.kind != kind || header.length() != frame.len() {
        return Err(FormatError::Malformed("frame", "is of another kind or length than its location says").into());
    }
    Ok(Pieces::parse(kind, plain)?)
}

/// Verifies a chunk against its id; fails with [`FormatError::Mismatch`].
pub fn check_chunk(vault: &Vault, id: ChunkId, plain: &[u8]) -> Result<(), FormatError> {
    FormatError::check_same("name of chunk", &id, &vault.ids.chunk(plain))
}

#[async_trait]
impl NodeSource for VaultReader {
    async fn node(&self, id: ChunkId, hint: Location) -> Result<Bytes> {
        self.piece(FrameKind::Recipe, id, hint, true).await
    }
}
