//! Writes packs: takes frames, and makes durable packs with index entries.
//!
//! Everything relies on this order. A pack is written durably, and its trailer is read back. Then its pieces are indexed durably. Only then may
//! others learn that they are stored. Index segments follow the packs that they list. Call [`PackWriter::finish`] before committing a manifest.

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
use crate::bounds::{PACK_TARGET, PACKS_IN_FLIGHT};
use crate::buffers::Pool;
use crate::error::{Error, ErrorContext, FormatError, Result};
use crate::ids::{ChunkId, Location, PackId, Writer};
use crate::index::segment::IndexSegmentBuilder;
use crate::index::{ChunkIndex, IndexSession};
use crate::pack::{FinishedPack, PACK_ROOM, PackBuilder, PiecesBuilder, PlacedFrame, TRAILER};
use crate::recipe::NodeSink;
use crate::seal::{Compressed, FrameKind, ObjectKind, compress, seal_object};
use crate::tasks::finished;
use crate::vault::VaultError;

/// Totals of a session's writes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PackWriteTotals {
    /// Packs uploaded.
    pub packs: u64,
    /// Index segments uploaded.
    pub index_segments: u64,
    /// Bytes of both.
    pub bytes: u64,
    /// Name of the last index segment.
    pub last_segment: Option<String>,
    /// Packs whose pieces the index did not accept. The only effect is that later backups may store these pieces again.
    pub packs_not_indexed: u64,
    /// The number of piece ids that the index accepted.
    pub ids_indexed: u64,
}

/// How the store keeps up with a writer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UploadPressure {
    /// All upload slots are busy, so the next full pack has to wait.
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

/// How long a writer waits for an upload to free a buffer, before it allocates its last one. A fast store then needs a third less memory.
const BUFFER_WAIT: Duration = Duration::from_millis(200);

/// A pack of this length waits for the main buffer, while the budget for such waits lasts.
const SPARE_MAX: usize = PACK_TARGET / 3;
/// That budget begins with this time, and grows by a share of the writer's age.
const SPARE_WAIT: Duration = Duration::from_millis(100);
const SPARE_WAIT_SHARE: f64 = 0.05;

/// The time that a writer may lose to keep its spare buffer small.
struct WaitBudget {
    begun: tokio::time::Instant,
    spent: Duration,
}

impl WaitBudget {
    fn left(&self) -> Duration {
        (SPARE_WAIT + self.begun.elapsed().mul_f64(SPARE_WAIT_SHARE)).saturating_sub(self.spent)
    }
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
    /// The limit on concurrent uploads.
    puts_max: usize,
    /// Buffers for packs being filled or uploaded.
    buffers: Arc<Pool<BytesMut>>,
    /// Set once [`BUFFER_WAIT`] has expired.
    has_last_buffer: bool,
    /// The open pack began during an upload, so it is not in the buffer of the pack before it.
    is_in_spare_buffer: bool,
    /// `None` once the store has proven too slow.
    spare_wait: Option<WaitBudget>,
    uploads: Arc<Uploads>,
    putting: FuturesUnordered<JoinHandle<Result<StoredPack>>>,
    index_segment: IndexSegmentBuilder,
    settled: Vec<ChunkId>,
    written: PackWriteTotals,
    put_time: Duration,
}

impl PackWriter {
    /// Starts writing as `writer`, whose part id must be unique.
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
            has_last_buffer: false,
            is_in_spare_buffer: false,
            spare_wait: Some(WaitBudget {
                begun: tokio::time::Instant::now(),
                spent: Duration::ZERO,
            }),
            uploads: Arc::default(),
            putting: FuturesUnordered::new(),
            index_segment: IndexSegmentBuilder::default(),
            settled: Vec::new(),
            written: PackWriteTotals::default(),
            put_time: Duration::ZERO,
        }
    }

    /// Uploads one pack at a time while the next is filled. This is slower, but takes a third less memory.
    #[must_use]
    pub fn one_by_one(self) -> Self {
        Self {
            puts_max: 1,
            buffers: Pool::new(PACK_ROOM, 2),
            ..self
        }
    }

    /// Lets running uploads finish under `uploads` if the writer is dropped. Otherwise they are cancelled with the writer.
    #[must_use]
    pub fn with_uploads(mut self, uploads: Arc<Uploads>) -> Self {
        self.uploads = uploads;
        self
    }

    /// The writer id in the names of its packs.
    pub fn writer(&self) -> Writer {
        self.writer
    }

    /// How the store keeps up.
    pub fn backlog(&self) -> UploadPressure {
        UploadPressure {
            is_behind: self.putting.len() >= self.puts_max,
            put_time: self.put_time,
        }
    }

    /// Adds a frame to the open pack, which is uploaded in the background when full. Waits while too many uploads run, and reports their errors.
    pub async fn place(
        &mut self,
        kind: FrameKind,
        table: &PiecesBuilder,
        ids: &[ChunkId],
        coded: &Compressed,
    ) -> Result<PlacedFrame> {
        if self.open.as_ref().is_some_and(|pack| pack.is_full_for(ids.len())) {
            self.close_pack().await?;
        }
        if self.open.is_none() {
            if self.putting.len() >= PACKS_IN_FLIGHT && !self.has_last_buffer {
                match tokio::time::timeout(BUFFER_WAIT, self.next_put()).await {
                    Ok(Some(stored)) => self.settle(stored?).await?,
                    _ => self.has_last_buffer = true,
                }
            }
            let id = PackId::new(self.writer, self.next_pack);
            let buffer = self.buffers.take();
            self.open = Some(PackBuilder::in_buffer(&self.vault.keyring, self.vault.id, id, buffer)?);
            self.next_pack += 1;
            self.is_in_spare_buffer = !self.putting.is_empty();
        }
        self.leave_spare_buffer().await?;
        let pack = self.open.as_mut().expect("just opened");
        let placed = pack.place(kind, table, ids, coded)?;
        if let Some(batch) = pack.take_batch() {
            match tresor_runtime::is_simulated() {
                true => self.sealing.spawn(async { batch.seal() }),
                false => self.sealing.spawn_blocking(|| batch.seal()),
            };
        }
        Ok(placed)
    }

    /// Moves a young pack into the buffer that the last upload has freed.
    ///
    /// Only written pages take memory. So with a fast store, the spare buffer takes a third of its size.
    /// A slower store soon exhausts the budget, and the writer then fills whole buffers during uploads.
    async fn leave_spare_buffer(&mut self) -> Result<()> {
        let Some(left) = self
            .spare_wait
            .as_ref()
            .filter(|_| self.is_in_spare_buffer)
            .map(WaitBudget::left)
        else {
            return Ok(());
        };
        if self.open.as_ref().is_some_and(|pack| pack.length() >= SPARE_MAX) {
            let begun = tokio::time::Instant::now();
            let ended = tokio::time::timeout(left, self.next_put()).await;
            self.spare_wait.take_if(|budget| {
                budget.spent += begun.elapsed();
                ended.is_err()
            });
            if let Ok(Some(stored)) = ended {
                self.settle(stored?).await?;
            }
        }
        // The store releases its buffer before the pack is indexed.
        if let Some(freed) = self.buffers.take_idle() {
            self.is_in_spare_buffer = false;
            self.all_sealed().await?;
            let pack = self.open.as_mut().expect("the caller has opened it");
            self.buffers.give(pack.move_to(freed));
        }
        Ok(())
    }

    async fn all_sealed(&mut self) -> Result<()> {
        while let Some(ended) = self.sealing.join_next().await {
            finished(ended).ok_or(VaultError::Stopped)?;
        }
        Ok(())
    }

    /// Starts uploading the open pack, however small, because others wait for its pieces. Reports errors of earlier uploads.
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
        self.all_sealed().await?;
        // Take the pack only now. If the caller cancels during the waits above, the pack must stay, because leaves reference its frames.
        let pack = self.open.take().expect("it was there before the waits").finish()?;
        let (vault, index, session) = (Arc::clone(&self.vault), Arc::clone(&self.index), self.session);
        let buffers = Arc::clone(&self.buffers);
        self.putting.push(
            self.uploads
                .spawn(async move { put_pack(&vault, index.as_ref(), session, pack, &buffers).await }),
        );
        Ok(())
    }

    /// Waits for an upload to end. The time counts against a late store's delay budget.
    async fn next_put(&mut self) -> Option<Result<StoredPack>> {
        let _waits = self.vault.copies().map(|copies| copies.wait());
        self.putting.next().await.map(ended_put)
    }

    async fn settle_one(&mut self) -> Result<()> {
        match self.next_put().await {
            Some(stored) => self.settle(stored?).await,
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

    /// Takes the ids whose packs became durable and indexed since the last call. Reports errors of finished uploads.
    pub async fn take_settled(&mut self) -> Result<Vec<ChunkId>> {
        while let Some(Some(ended)) = self.putting.next().now_or_never() {
            self.settle(ended_put(ended)?).await?;
        }
        Ok(std::mem::take(&mut self.settled))
    }

    /// The totals so far, without packs that are still uploading.
    pub fn written(&self) -> &PackWriteTotals {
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

    /// Uploads the rest, and waits for all uploads. When this returns, every frame is durable, and the index and the index segments know it.
    ///
    /// # Errors
    /// The first failure; nothing may then be committed.
    pub async fn finish(mut self) -> Result<PackWriteTotals> {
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

/// The result of an upload task; resumes its panic in the caller.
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
    vault.cache_recipes(&pack.name, &pack.footer, &pack.object).await;
    // The next pack can use the buffer as soon as the store has released it.
    let object = buffers.share(pack.object);
    match vault.backend.create(&pack.name, &[object]).await {
        Ok(()) => {}
        Err(BackendError::Exists(name)) => return Err(VaultError::Collision(name)).doing(doing),
        Err(error) => return Err(error).doing(doing),
    }
    // Detect a store that lost or truncated an acknowledged write, before a manifest relies on it.
    // A replica set or a gateway has already read back.
    if vault.copies().is_none() && vault.piece_source().is_none() {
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

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_vocabulary::ids::{SessionId, VaultId};

    use super::*;
    use crate::backend::Memory;
    use crate::backend::faulty::{Fault, Faulty, Rule};
    use crate::chunk::Profile;
    use crate::ids::{ClusterId, PartId};
    use crate::index::MemoryIndex;
    use crate::keys::Keyring;

    fn writer(delay: Duration) -> PackWriter {
        let store = Faulty::new(Memory::new(), 0).rule(Rule::always(Fault::Slow(delay)));
        let vault = Vault::new(
            VaultId([1; 16]),
            Profile::default(),
            Arc::new(store),
            Keyring::generate(),
        );
        let session = IndexSession {
            cluster: ClusterId(1),
            session: SessionId(1),
            start_epoch: 0,
        };
        let writer = Writer::new(session.cluster, session.session, PartId(1));
        PackWriter::new(Arc::new(vault), Arc::new(MemoryIndex::new()), session, writer)
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_slow_store_fills_the_spare_buffer() {
        const FRAME: usize = 40 << 10;
        let mut noise = vec![0; FRAME];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        for (delay, fills) in [(SPARE_WAIT / 4, false), (SPARE_WAIT * 4, true)] {
            let (mut packs, begun) = (writer(delay), tokio::time::Instant::now());
            packs.place_nodes(&[(ChunkId([0; 32]), vec![0])]).await.unwrap();
            packs.put_pack().await.unwrap();
            for number in 1..=SPARE_MAX / FRAME + 3 {
                packs
                    .place_nodes(&[(ChunkId([number as u8; 32]), noise.clone())])
                    .await
                    .unwrap();
            }
            assert_eq!(packs.putting.len(), usize::from(fills));
            assert!(begun.elapsed() < SPARE_WAIT * 2, "a slow store costs one wait");
            // A store in memory keeps the buffer for as long as it has the object.
            let first = names::pack(PackId::new(packs.writer, 0));
            if !fills {
                packs.vault.backend.delete(&first).await.unwrap();
            }
            packs.place_nodes(&[(ChunkId([0; 32]), vec![0])]).await.unwrap();
            assert_eq!(packs.is_in_spare_buffer, fills);
            assert_eq!(Box::pin(packs.finish()).await.unwrap().packs, 2);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_slow_store_needs_a_third_buffer() {
        for (delay, buffers) in [(BUFFER_WAIT / 4, 2), (BUFFER_WAIT * 4, 3)] {
            let mut packs = writer(delay);
            let mut most = 0;
            for number in 0..6 {
                packs
                    .place_nodes(&[(ChunkId([number; 32]), vec![number])])
                    .await
                    .unwrap();
                most = most.max(packs.putting.len() + 1);
                packs.put_pack().await.unwrap();
            }
            assert_eq!((most, Box::pin(packs.finish()).await.unwrap().packs), (buffers, 6));
        }
    }
}
