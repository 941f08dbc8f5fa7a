//! The stages from segments to durable packs: the frame builder and the packer. Both a backup and a helper's range use them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;
use tresor_proto::damage::Damage;
use tresor_storage::ids::{PartId, Writer};
use tresor_storage::index::{ChunkIndex, IndexSession};
use tresor_storage::recipe::{LeafSink, Tree};
use tresor_storage::tasks::finished;
use tresor_storage::vault::{PackWriteTotals, PackWriter, ParentNodes, Uploads, Vault, VaultReader};
use tresor_vocabulary::counts::Counts;
use tresor_worker_disk::source::ReadStability;

use super::damage::KnownDamage;
use super::frames::{Frames, queue};
use super::packer::Packer;
use super::read::{Lane, ReadError, read_disks};
use super::segment::DiskContext;
use super::segment_buffers::BufferPool;
use super::{BackupDisk, Effort, Steering};
use crate::cores::Cores;
use crate::error::WorkerError;

/// A writer id for a session, with a random part id so that its pack names are unique.
pub fn writer_of(session: IndexSession) -> Writer {
    Writer {
        cluster: session.cluster,
        session: session.session,
        part: PartId::random(),
    }
}

pub(super) struct WritePipeline<'a> {
    vault: &'a Arc<Vault>,
    reader: &'a Arc<VaultReader>,
    index: &'a Arc<dyn ChunkIndex>,
    steering: &'a Steering,
    session: IndexSession,
    pub(super) writer: Writer,
    effort: Effort,
    allow_live: bool,
    pub(super) damage: Arc<KnownDamage>,
    cached_nodes: Arc<ParentNodes>,
    cores: Arc<Cores>,
    buffers: Arc<BufferPool>,
}

impl<'a> WritePipeline<'a> {
    pub(super) async fn new(
        (reader, index, damage): (&'a Arc<VaultReader>, &'a Arc<dyn ChunkIndex>, &Arc<Damage>),
        steering: &'a Steering,
        session: IndexSession,
        effort: Effort,
        allow_live: bool,
    ) -> Result<Self, WorkerError> {
        Ok(Self {
            vault: reader.vault(),
            reader,
            index,
            steering,
            session,
            writer: writer_of(session),
            effort,
            allow_live,
            damage: Arc::new(KnownDamage::gather(index.as_ref(), damage).await),
            cached_nodes: Arc::new(ParentNodes::through_cache(reader)),
            cores: Arc::new(Cores::new(effort.cores)?),
            buffers: Arc::default(),
        })
    }

    pub(super) fn context(
        &self,
        disk: &BackupDisk,
        parent: Option<Arc<Tree>>,
        grain_cache: Option<super::grain_cache::GrainCache>,
        rewrites: Option<super::rewrite::RewriteBudget>,
    ) -> Result<Arc<DiskContext>, WorkerError> {
        let vault = self.vault;
        // Around known damage, each read of the store is worth its cost.
        let cached_parent = parent.as_ref().filter(|_| self.damage.is_empty());
        let cached_parent =
            cached_parent.map(|tree| Tree::new(*tree.root(), vault.ids.clone(), Arc::clone(&self.cached_nodes) as _));
        Ok(Arc::new(DiskContext {
            vault: Arc::clone(vault),
            reader: Arc::clone(self.reader),
            index: Arc::clone(self.index),
            session: self.session,
            cutter: vault.cutter()?,
            prints: vault.fingerprinter()?,
            source: Arc::clone(&disk.source),
            disk: disk.name.clone(),
            parent,
            cached_parent,
            grain_cache,
            rewrites,
            damage: Arc::clone(&self.damage),
            defers: !self.allow_live,
            was_unchanged: AtomicBool::new(false),
            slightly_changed: AtomicU64::new(0),
            cores: Arc::clone(&self.cores),
            buffers: Arc::clone(&self.buffers),
            progress: Arc::clone(&self.steering.progress),
        }))
    }

    /// Reads all lanes. `leaves` has one sink per lane, in the same order. On success, all output is durable.
    pub(super) async fn run<L: LeafSink>(
        &self,
        lanes: &[Lane],
        leaves: Vec<L>,
        uploads: &Arc<Uploads>,
        counts: &mut Counts,
    ) -> Result<(Vec<L::Made>, PackWriteTotals), WorkerError> {
        let (to_packer, from_frames) = mpsc::channel(queue(self.effort.cores));
        #[expect(
            clippy::disallowed_methods,
            reason = "one list a pack, packs come of frames only, and who sends frames takes the lists before it sends more"
        )]
        let (settled_in, settled_out) = mpsc::unbounded_channel();
        let mut frames = Frames::new(
            to_packer,
            settled_out,
            Arc::clone(&self.cores),
            self.effort,
            Arc::clone(&self.steering.progress),
        );
        let pack_writer = PackWriter::new(
            Arc::clone(self.vault),
            Arc::clone(self.index),
            self.session,
            self.writer,
        );
        let packer = Packer::new(
            pack_writer.with_uploads(Arc::clone(uploads)),
            leaves,
            Arc::clone(&self.steering.progress),
            settled_in,
            (Arc::clone(&frames.coded_buffers), frames.backlog.clone()),
        );
        // Dropping this future stops the tasks. So after an error or a cancellation, only running pack uploads continue.
        let packer = AbortOnDropHandle::new(tokio::spawn(packer.run(from_frames).in_current_span()));
        let read = read_disks(lanes, self.effort.cores, &mut frames, counts).await;
        counts.chunks_new += frames.chunks_new;
        counts.chunks_known += frames.chunks_known;
        counts.bytes_new += frames.bytes_new;
        drop(frames);
        match read {
            Err(ReadError::Worker(error)) => return Err(*error),
            // The packer's own error is returned below.
            Ok(()) | Err(ReadError::PackerGone) => {}
        }
        finished(packer.await).unwrap_or(Err(WorkerError::Interrupted))
    }

    /// Checks after the last read that the disk is unchanged. Returns true if it changed and `allow_live` permits that.
    pub(super) async fn check_steady(&self, context: &DiskContext) -> Result<bool, WorkerError> {
        let finished = context.source.finish().await;
        match finished.map_err(|source| context.source_error(source))? {
            ReadStability::Steady => Ok(false),
            ReadStability::Changed { .. } if self.allow_live => Ok(true),
            ReadStability::Changed { why } => Err(WorkerError::Changed {
                disk: context.disk.clone(),
                why,
            }),
        }
    }
}
