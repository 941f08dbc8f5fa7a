//! Writes packs: takes frames, and makes durable packs with index entries.
//!
//! Everything relies on this order. A pack is put durably, and its trailer is read back. Then the index gets its pieces, durably. Only then may others
//! hear that they are known. Index segments follow the packs that they list. Before the commit of a manifest, the caller calls [`PackWriter::finish`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::task::{JoinHandle, JoinSet};

use super::context::Vault;
use super::names;
use super::uploads::Uploads;
use crate::backend::BackendError;
use crate::bounds::PACKS_IN_FLIGHT;
use crate::buffers::Pool;
use crate::error::{Doing, Error, FormatError, Result};
use crate::ids::{ChunkId, Location, PackId, Writer};
use crate::index::segment::IndexSegmentBuilder;
use crate::index::{ChunkIndex, IndexSession};
use crate::pack::{FinishedPack, PACK_ROOM, PackBuilder, PiecesBuilder, Placed, TRAILER};
use crate::recipe::NodeSink;
use crate::seal::{Compressed, FrameKind, ObjectKind, compress, seal_object};
use crate::tasks::finished;
use crate::vault::VaultError;

/// What a session wrote.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Written {
    /// Packs put.
    pub packs: u64,
    /// Index segments put.
    pub index_segments: u64,
    /// Bytes of both.
    pub bytes: u64,
    /// Name of the last index segment.
    pub last_segment: Option<String>,
    /// Packs whose pieces the index did not accept. Later backups may store these pieces again. Nothing else is harmed.
    pub packs_not_indexed: u64,
    /// Ids of the packs that the index took.
    pub ids_indexed: u64,
}

/// How the store keeps up with a writer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backlog {
    /// As many packs are being put as may be at once: the next full one has to wait.
    pub is_behind: bool,
    /// How long the last pack took to become durable. Zero before the first one.
    pub put_time: Duration,
}

struct StoredPack {
    id: PackId,
    length: u64,
    footer_plain: Bytes,
    ids: Vec<ChunkId>,
    indexed: bool,
    took: Duration,
}

/// Writes the packs of one session's part.
pub struct PackWriter {
    vault: Arc<Vault>,
    index: Arc<dyn ChunkIndex>,
    session: IndexSession,
    writer: Writer,
    next_pack: u32,
    next_index_segment: u32,
    open: Option<PackBuilder>,
    /// Threads that encrypt batches of the open pack.
    sealing: JoinSet<()>,
    /// How many packs are put at once.
    puts_max: usize,
    /// Packs being filled or put.
    buffers: Arc<Pool<BytesMut>>,
    uploads: Arc<Uploads>,
    putting: FuturesUnordered<JoinHandle<Result<StoredPack>>>,
    index_segment: IndexSegmentBuilder,
    settled: Vec<ChunkId>,
    written: Written,
    put_time: Duration,
}

impl PackWriter {
    /// Begins writing as `writer`, whose part nobody else has.
    pub fn new(vault: Arc<Vault>, index: Arc<dyn ChunkIndex>, session: IndexSession, writer: Writer) -> Self {
        Self {
            vault,
            index,
            session,
            writer,
            next_pack: 0,
            next_index_segment: 0,
            open: None,
            sealing: JoinSet::new(),
            puts_max: PACKS_IN_FLIGHT,
            buffers: Pool::new(PACK_ROOM, PACKS_IN_FLIGHT + 1),
            uploads: Arc::default(),
            putting: FuturesUnordered::new(),
            index_segment: IndexSegmentBuilder::default(),
            settled: Vec::new(),
            written: Written::default(),
            put_time: Duration::ZERO,
        }
    }

    /// Puts one pack at a time while the next one is filled. This takes a third less memory, for whoever is in no hurry.
    #[must_use]
    pub fn one_by_one(self) -> Self {
        Self {
            puts_max: 1,
            buffers: Pool::new(PACK_ROOM, 2),
            ..self
        }
    }

    /// Lets running puts finish under `uploads` if the writer is dropped. Otherwise they end with the writer.
    #[must_use]
    pub fn with_uploads(mut self, uploads: Arc<Uploads>) -> Self {
        self.uploads = uploads;
        self
    }

    /// Who writes.
    pub fn writer(&self) -> Writer {
        self.writer
    }

    /// How the store keeps up.
    pub fn backlog(&self) -> Backlog {
        Backlog {
            is_behind: self.putting.len() >= self.puts_max,
            put_time: self.put_time,
        }
    }

    /// Places a frame in the open pack, which is put in the background when it is full. Waits while too many packs are being put.
    ///
    /// # Errors
    /// Those of packs put meanwhile.
    pub async fn place(
        &mut self,
        kind: FrameKind,
        table: &PiecesBuilder,
        ids: &[ChunkId],
        coded: &Compressed,
    ) -> Result<Placed> {
        if self.open.as_ref().is_some_and(|pack| pack.is_full_for(ids.len())) {
            self.close_pack().await?;
        }
        if self.open.is_none() {
            let id = PackId::new(self.writer, self.next_pack);
            let buffer = self.buffers.take();
            self.open = Some(PackBuilder::in_buffer(&self.vault.keyring, self.vault.id, id, buffer)?);
            self.next_pack += 1;
        }
        let pack = self.open.as_mut().expect("just opened");
        let placed = pack.place(kind, table, ids, coded)?;
        if let Some(batch) = pack.take_batch() {
            self.sealing.spawn_blocking(|| batch.seal());
        }
        Ok(placed)
    }

    /// Puts the pack that is being filled, in the background, however little is in it: others wait for what it holds.
    ///
    /// # Errors
    /// Those of packs put meanwhile.
    pub async fn put_pack(&mut self) -> Result<()> {
        self.close_pack().await
    }

    async fn close_pack(&mut self) -> Result<()> {
        if self.open.is_none() {
            return Ok(());
        }
        while self.backlog().is_behind {
            self.settle_one().await?;
        }
        while let Some(ended) = self.sealing.join_next().await {
            finished(ended).ok_or(VaultError::Stopped)?;
        }
        // Only now: if a caller gives up during these waits, the pack must stay, because leaves name its frames.
        let pack = self.open.take().expect("it was there before the waits").finish()?;
        let (vault, index, session) = (Arc::clone(&self.vault), Arc::clone(&self.index), self.session);
        let buffers = Arc::clone(&self.buffers);
        self.putting.push(
            self.uploads
                .spawn(async move { put_pack(&vault, index.as_ref(), session, pack, &buffers).await }),
        );
        Ok(())
    }

    async fn settle_one(&mut self) -> Result<()> {
        let ended = {
            let _waits = self.vault.copies().map(|copies| copies.wait());
            self.putting.next().await
        };
        match ended {
            Some(ended) => self.settle(ended_put(ended)?).await,
            None => Ok(()),
        }
    }

    async fn settle(&mut self, stored: StoredPack) -> Result<()> {
        self.put_time = stored.took;
        self.written.packs += 1;
        self.written.bytes += stored.length;
        self.written.packs_not_indexed += u64::from(!stored.indexed);
        if stored.indexed {
            self.written.ids_indexed += stored.ids.len() as u64;
        }
        self.settled.extend(stored.ids);
        if !self.index_segment.fits(stored.footer_plain.len()) {
            self.put_index_segment().await?;
        }
        self.index_segment.add(stored.id, stored.length, stored.footer_plain)?;
        Ok(())
    }

    /// Ids whose packs are durable and indexed since the last call: from now on the index answers for them.
    ///
    /// # Errors
    /// Those of packs put meanwhile.
    pub async fn take_settled(&mut self) -> Result<Vec<ChunkId>> {
        while let Some(Some(ended)) = self.putting.next().now_or_never() {
            self.settle(ended_put(ended)?).await?;
        }
        Ok(std::mem::take(&mut self.settled))
    }

    /// What was written so far, packs that are being put left out.
    pub fn written(&self) -> &Written {
        &self.written
    }

    async fn put_index_segment(&mut self) -> Result<()> {
        let index_segment = std::mem::take(&mut self.index_segment);
        if index_segment.is_empty() {
            return Ok(());
        }
        let name = names::index_segment(PackId::new(self.writer, self.next_index_segment));
        let vault = &self.vault;
        let sealed = seal_object(
            &vault.keyring,
            ObjectKind::Segment,
            vault.id,
            self.writer,
            self.next_index_segment,
            &name,
            &index_segment.finish(),
        )?;
        self.next_index_segment += 1;
        self.written.index_segments += 1;
        self.written.bytes += sealed.len() as u64;
        vault
            .backend
            .create(&name, &[sealed])
            .await
            .doing(|| format!("put index segment {name}"))?;
        self.written.last_segment = Some(name);
        Ok(())
    }

    /// Puts the rest, and waits for everything. When this returns, every frame is durable, and the index and the segments know it.
    ///
    /// # Errors
    /// The first thing that failed; nothing may then be committed.
    pub async fn finish(mut self) -> Result<Written> {
        self.close_pack().await?;
        while !self.putting.is_empty() {
            self.settle_one().await?;
        }
        // No pack follows, and the segment needs memory of its own.
        self.buffers = Pool::new(0, 0);
        self.put_index_segment().await?;
        Ok(self.written)
    }
}

/// What came of a put; a panic goes on in who waits for it.
fn ended_put(ended: std::result::Result<Result<StoredPack>, tokio::task::JoinError>) -> Result<StoredPack> {
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

async fn put_pack(
    vault: &Vault,
    index: &dyn ChunkIndex,
    session: IndexSession,
    pack: FinishedPack,
    buffers: &Arc<Pool<BytesMut>>,
) -> Result<StoredPack> {
    let doing = || format!("put pack {}", pack.id);
    let (length, begun) = (pack.object.len() as u64, Instant::now());
    // The next pack can use the buffer as soon as the store has released it.
    let object = buffers.share(pack.object);
    match vault.backend.create(&pack.name, &[object]).await {
        Ok(()) => {}
        Err(BackendError::Exists(name)) => return Err(VaultError::Collision(name)).doing(doing),
        Err(error) => return Err(error).doing(doing),
    }
    // This finds a store that lost or shortened what it acknowledged, before a manifest relies on it. Several stores have read theirs back already.
    if vault.copies().is_none() {
        let end = length - TRAILER as u64;
        let back = vault.backend.read_range(&pack.name, end..length).await.doing(doing)?;
        if back != pack.trailer.as_slice() {
            return Err(Error::from(FormatError::Checksum("pack as the store gives it back"))).doing(doing);
        }
    }
    let entries: Vec<(ChunkId, Location)> = pack.footer.entries(pack.id).collect();
    let indexed = match index.insert(session, &entries).await {
        Ok(()) => true,
        Err(error) => {
            tracing::warn!(pack = %pack.id, %error, "the index did not accept the entries of a pack");
            false
        }
    };
    let ids = entries.into_iter().map(|(id, _)| id).collect();
    Ok(StoredPack {
        id: pack.id,
        length,
        footer_plain: pack.footer_plain,
        ids,
        indexed,
        took: begun.elapsed(),
    })
}

#[async_trait]
impl NodeSink for PackWriter {
    async fn place_nodes(&mut self, nodes: &[(ChunkId, Vec<u8>)]) -> Result<Vec<Location>> {
        let mut table = PiecesBuilder::new(FrameKind::Recipe);
        let places: Vec<u32> = nodes.iter().map(|(_, bytes)| table.add(bytes.len())).collect();
        let mut plain = table.table();
        plain.reserve_exact(table.bytes());
        for (_, bytes) in nodes {
            plain.extend_from_slice(bytes);
        }
        let ids: Vec<ChunkId> = nodes.iter().map(|(id, _)| *id).collect();
        let placed = self
            .place(FrameKind::Recipe, &table, &ids, &compress(&plain, 3))
            .await?;
        Ok(places.into_iter().map(|place| placed.at(place)).collect())
    }
}
