//! One backup from its session to its commit.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::future::try_join;
use tresor_storage::ErrorContext;
use tresor_storage::bounds::SEGMENT;
use tresor_storage::manifest::{Manifest, ManifestDisk};
use tresor_storage::recipe::{NodeSource, Tree, TreeBuilder};
use tresor_storage::vault::{ParentNodes, Uploads};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::PointId;
use tresor_worker_disk::source::SourceKind;

use super::damage::KnownDamage;
use super::grain_cache::GrainCache;
use super::helpers::{HelpedDisk, HelperTasks, RangeOrder};
use super::plan::usable_changes;
use super::ranges::Ranges;
use super::read::Lane;
use super::revalidate::{self, NewDisk, RevalidationContext};
use super::rewrite::RewriteBudget;
use super::write_pipeline::{WritePipeline, writer_of};
use super::{
    BackupDisk, BackupOutcome, BackupRequest, Engine, Steering, attachments, format_advice, undeclared, unfinished,
};
use crate::control::stores::put_manifest;
use crate::control::{Commit, ControlError, OpenSession, Session};
use crate::disk_attributes;
use crate::error::WorkerError;

/// How long a failed backup waits for running pack uploads, so that the next one can reuse them.
pub(super) const LAST_PACKS: Duration = Duration::from_secs(5);

/// How often an attempt revalidates moved index slots before it gives up. The leader delays planned moves for a session that was refused twice.
const MOVES_MAX: u32 = 8;

/// Runs a backup. On success the point is durable and committed.
/// An error or a cancellation leaves at most garbage, and the next attempt reuses the uploaded packs.
pub async fn run(engine: &Engine, request: BackupRequest, steering: Steering) -> Result<BackupOutcome, WorkerError> {
    // Boxed, so that this crate compiles it, and not each crate that awaits it.
    #[inline(never)]
    fn boxed(
        engine: &Engine,
        request: BackupRequest,
        steering: Steering,
    ) -> BoxFuture<'_, Result<BackupOutcome, WorkerError>> {
        Box::pin(run_in_session(engine, request, steering))
    }
    boxed(engine, request, steering).await
}

async fn run_in_session(
    engine: &Engine,
    request: BackupRequest,
    steering: Steering,
) -> Result<BackupOutcome, WorkerError> {
    let pins = request.parent.iter().map(|parent| parent.point).collect();
    let session = engine.control.open_session(OpenSession { pins, writes: true }).await?;
    let number = session.session;
    let uploads = Arc::new(Uploads::default());
    let made = tokio::select! {
        made = make(engine, request, &steering, session, &uploads) => made,
        () = steering.cancel.cancelled() => Err(WorkerError::Interrupted),
    };
    uploads.settle(LAST_PACKS).await;
    engine.control.close_session(number).await;
    made
}

/// The parent's disk that precedes `disk`. It is matched by `follows` or by name, unless both points have only one disk.
pub(super) fn parents_disk<'a>(
    parent: &'a Manifest,
    all: &[BackupDisk],
    disk: &BackupDisk,
) -> Option<&'a ManifestDisk> {
    let name = disk.follows.as_ref().unwrap_or(&disk.name);
    match (parent.disks.as_slice(), all.len()) {
        ([only], 1) => Some(only),
        (disks, _) => disks.iter().find(|known| known.name == *name),
    }
}

async fn make(
    engine: &Engine,
    mut request: BackupRequest,
    steering: &Steering,
    session: Session,
    uploads: &Arc<Uploads>,
) -> Result<BackupOutcome, WorkerError> {
    let mut warnings = undeclared::check(engine, &request).await?;
    let vault = &engine.vault;
    let line = WritePipeline::new(
        (&engine.reader, &engine.index, &engine.damage),
        steering,
        session,
        request.effort,
        request.allow_live,
    )
    .await?;
    let nodes: Arc<dyn NodeSource> = Arc::new(ParentNodes::new(Arc::clone(&engine.reader)));
    let mut lanes = Vec::with_capacity(request.disks.len());
    let (mut recipes, mut helped, mut looks) = (Vec::new(), Vec::new(), Vec::new());
    for disk in &request.disks {
        let look = unfinished::look(&vault.ids, disk);
        let parents = request.parent.as_ref();
        let root = parents.and_then(|parent| parents_disk(parent, &request.disks, disk));
        let root = root.map(|disk| disk.root);
        let parent = root.map(|root| Arc::new(Tree::new(root, vault.ids.clone(), Arc::clone(&nodes))));
        let changes = usable_changes(&disk.changes, parent.is_some()).map(Arc::from);
        let size = disk.source.size();
        let relied_on = parent.clone().filter(|_| line.damage.is_empty());
        recipes.push(TreeBuilder::new(vault.ids.clone(), vault.profile, size, relied_on));
        // If the changes are known, there is little to read.
        let helpers = if changes.is_some() { 0 } else { engine.helpers.len() };
        let ranges = Arc::new(Ranges::of_disk(size.div_ceil(SEGMENT), helpers));
        helped.push(HelpedDisk {
            order: RangeOrder {
                disk: disk.name.clone(),
                size,
                parent: root,
                segments: 0..0,
            },
            ranges: Arc::clone(&ranges),
            look: look.clone(),
        });
        let cache = engine.grain_cache.as_ref().filter(|_| vault.keyring.is_upgraded);
        let cache = cache.map(|path| GrainCache::new(path, &vault.ids, request.item, &disk.name));
        let rewrites = parent.clone().zip(parents).filter(|_| engine.control.allows_rewrites());
        let rewrites = rewrites.and_then(|(tree, point)| RewriteBudget::new(tree, &point.time, &request.time));
        lanes.push(Lane {
            context: line.context(disk, parent, cache, rewrites)?,
            changes,
            ranges,
            look: Some(look.clone()),
        });
        looks.push(look);
    }
    steering
        .progress
        .set_total(request.disks.iter().map(|d| d.source.size()).sum());
    let helping = HelperTasks::begin(&engine.helpers, helped, &steering.progress);
    let mut counts = Counts::default();
    // Run concurrently, so that a hung disk does not block the others.
    let looking = unfinished::refuse(&request.disks, looks);
    let reading = Box::pin(line.run(&lanes, recipes, uploads, &mut counts));
    let ((), (roots, written)) = try_join(looking, reading).await?;
    counts.bytes_stored = written.bytes;
    counts.packs = written.packs;
    let (by_others, mut live) = helping.finish();
    counts += by_others;
    // Zero would mean a worker without the ransomware signal.
    counts.bytes_data = counts.bytes_data.max(1);
    for lane in &lanes {
        live |= line.check_steady(&lane.context).await?;
        let segments = lane.context.rewrites.as_ref().map_or(0, RewriteBudget::used);
        if segments > 0 {
            tracing::info!(disk = %lane.context.disk, segments, "stored fragmented segments again, to keep restores fast");
        }
    }
    if let Some(when_read) = &request.when_read {
        request.files.extend(when_read.all_read().await?);
    }
    request.files.extend(disk_attributes::attachment(&request.disks));
    let new_disks: Vec<NewDisk> = lanes
        .iter()
        .zip(&roots)
        .map(|(lane, root)| NewDisk {
            root: *root,
            parent: lane.context.parent.clone().filter(|_| lane.context.is_undamaged()),
        })
        .collect();
    let moves = SlotMoveContext {
        engine,
        session,
        disks: &new_disks,
        damage: &line.damage,
        compression_level: request.effort.level_of_few(),
    };
    moves.settle(&mut counts).await?;
    let attachments = attachments::put(&moves, &request, uploads, &mut counts).await?;
    let disks = request.disks.iter().zip(roots).map(|(disk, root)| ManifestDisk {
        name: disk.name.clone(),
        root,
        source_kind: kind_name(disk.source.description().kind).to_owned(),
        source_format: disk.source.description().format.to_string(),
        sector_size: disk.sector_size.or(disk.source.sector_size()),
    });
    let manifest = Manifest {
        lineage: request.lineage,
        vault: vault.id,
        item: request.item,
        item_name: request.item_name.clone(),
        point: request.point,
        writer: line.writer,
        parent: request.parent.as_ref().map(|parent| parent.point),
        time: request.time.clone(),
        keep_until: request.keep_until.clone(),
        consistency: request.consistency,
        consistency_reason: request.consistency_reason.clone(),
        live,
        disks: disks.collect(),
        attachments,
        bytes_read: counts.bytes_read,
        bytes_new: counts.bytes_new,
        bytes_stored: counts.bytes_stored,
    };
    // A repair also stores chunks with their old bounds.
    if let Some(cache) = engine
        .grain_cache
        .as_ref()
        .filter(|_| !vault.keyring.is_upgraded && line.damage.is_empty())
    {
        let bytes = lanes
            .iter()
            .map(|lane| lane.context.slightly_changed.load(Ordering::Relaxed))
            .sum();
        warnings.extend(format_advice::once(cache, vault.id, bytes, counts.bytes_new).await);
    }
    commit(&moves, &manifest, &mut counts, &warnings).await?;
    Ok(BackupOutcome {
        manifest,
        counts,
        warnings,
    })
}

/// The context for revalidating index slots that have changed owners.
pub(super) struct SlotMoveContext<'a> {
    pub(super) engine: &'a Engine,
    pub(super) session: Session,
    disks: &'a [NewDisk],
    pub(super) damage: &'a KnownDamage,
    pub(super) compression_level: i32,
}

impl SlotMoveContext<'_> {
    /// Waits for pending inserts and revalidates moved slots, until no slot has moved.
    async fn settle(&self, counts: &mut Counts) -> Result<(), WorkerError> {
        let Some(shares) = &self.engine.shares else {
            return Ok(());
        };
        for _ in 0..MOVES_MAX {
            shares.settle().await;
            let moved = shares.moved();
            if moved.is_empty() {
                break;
            }
            tracing::info!(
                slots = moved.len(),
                "slots of the index have moved; looking up their ids again"
            );
            shares.ask_again(&moved);
            let with = RevalidationContext {
                vault: &self.engine.vault,
                reader: &self.engine.reader,
                index: &self.engine.index,
                shares,
                damage: self.damage,
                session: self.session,
                writer: writer_of(self.session),
                compression_level: self.compression_level,
                moved,
            };
            counts.bytes_stored += revalidate::run(&with, self.disks).await?.bytes;
        }
        Ok(())
    }
}

/// Uploads the manifest, then commits the point. The packer has already made everything that the manifest refers to durable.
async fn commit(
    moves: &SlotMoveContext<'_>,
    manifest: &Manifest,
    counts: &mut Counts,
    warnings: &[String],
) -> Result<(), WorkerError> {
    let SlotMoveContext { engine, session, .. } = moves;
    let name = manifest.object_name();
    let sealed = manifest.seal(&engine.vault.keyring)?;
    put_manifest(&engine.vault, &name, &sealed)
        .await
        .doing(|| format!("put manifest of point {}", manifest.point))?;
    counts.bytes_stored += sealed.len() as u64;
    counts.bytes_logical = manifest.disks.iter().map(|disk| disk.root.size).sum();
    let commit = Commit {
        session: session.session,
        item: manifest.item,
        point: manifest.point,
        manifest_hash: tresor_storage::manifest::hash(&sealed),
        time: manifest.time.clone(),
        consistency: manifest.consistency,
        disks: manifest.disks.clone(),
        live: manifest.live,
        warnings: warnings.to_vec(),
        counts: *counts,
    };
    let mut rounds = 0;
    let committed = loop {
        match engine.control.commit(commit.clone()).await {
            Err(error @ ControlError::Moved(_)) if rounds < MOVES_MAX => {
                rounds += 1;
                if let Some(shares) = &engine.shares {
                    shares.news().await;
                }
                if let Err(failed) = moves.settle(counts).await {
                    // The log has refused the commit, and it will not be retried.
                    tracing::warn!(error = %failed, "could not look up the ids of moved slots again");
                    break Err(error);
                }
            }
            committed => break committed,
        }
    };
    match committed {
        Ok(()) => Ok(()),
        Err(error) if error.is_refusal() => {
            // The refusal is final. A reader without the log would trust the manifest, so delete it.
            withdraw(engine, &name, &sealed, manifest.point).await;
            Err(error.into())
        }
        // The commit may have succeeded. So the manifest, which is complete, stays.
        Err(error) => Err(error.into()),
    }
}

/// Deletes the manifest of a refused point, unless the log has the point.
///
/// ◆ The lease may have expired, so garbage collection may find the manifest right now and adopt the point. Check the log before and after
/// the deletion, and write the manifest again if the log has the point. If the log does not answer, garbage collection decides later.
async fn withdraw(engine: &Engine, name: &str, sealed: &Bytes, point: PointId) {
    if may_count(engine, point).await {
        return;
    }
    if let Err(error) = engine.vault.backend.delete(name).await {
        tracing::warn!(object = name, %error, "could not delete the manifest of a refused point");
        return;
    }
    if may_count(engine, point).await
        && let Err(error) = put_manifest(&engine.vault, name, sealed).await
    {
        tracing::error!(object = name, %error, "could not put the manifest of a point back that counts");
    }
}

/// Whether the log has a refused point after all, or does not answer.
async fn may_count(engine: &Engine, point: PointId) -> bool {
    engine.control.has(point).await.unwrap_or_else(|error| {
        tracing::warn!(%point, %error, "cannot ask whether a refused point counts, so its manifest stays");
        true
    })
}

pub(super) fn kind_name(kind: SourceKind) -> &'static str {
    match kind {
        SourceKind::File => "file",
        SourceKind::BlockDevice => "block device",
        SourceKind::Nbd => "nbd",
    }
}
