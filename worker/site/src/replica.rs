//! Warm replicas: local images that follow a VM's newest point.
//!
//! ◆ A replica changes only through layers. Each disk's difference goes into a synced qcow2 layer, and one rename of the notes switches all disks.
//! Only then are the layers merged. A killed merge leaves a mixed image, but its layer still covers every mixed cluster.
//! So the notes always name disks that hold exactly one point.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_proto::site::{SiteOperation, SiteTask};
use tresor_proto::stored_texts::as_shareable;
use tresor_proto::v1;
use tresor_storage::bounds::SEGMENT;
use tresor_storage::manifest::{Manifest, ManifestDisk};
use tresor_storage::recipe::{Root, Tree, diff};
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::durable;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::random_bytes;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_disk::qemu::{self, Access, Node, QemuExport};
use tresor_worker_disk::sink::{self, DiskSink, SinkSpec};
use tresor_worker_disk::source::{self, DiskFormat, DiskSource, SourceSpec};
use tresor_worker_host::blocking::blocking;
use tresor_worker_host::extent::{self, Extent};
use tresor_worker_hypervisor::live::volumes::{self, Volume};
use tresor_worker_hypervisor::live::{define, encryption, secrets};
use tresor_worker_pipeline::path_guard::{self, Write};
use tresor_worker_pipeline::point_disk::{Piece, PointDisk};
use tresor_worker_pipeline::restore::CLUSTER;
use tresor_worker_pipeline::{files, restore};

use crate::mapping::Target;
use crate::notes::{Image, Locked, Replica, stamp};
use crate::{Result, SiteError, SiteHost, Vm, at, fail, mapping};
use tresor_worker_disk::nfs;

fn tree(reader: &Arc<VaultReader>, root: Root) -> Tree {
    Tree::new(root, reader.vault().ids.clone(), Arc::clone(reader) as _)
}

/// Reads a whole disk, and returns the clusters in which it differs from a point.
pub(crate) async fn compare(disk: &dyn DiskSource, reader: &Arc<VaultReader>, root: Root) -> Result<Vec<Extent>> {
    if disk.size() != root.size {
        return fail(format!(
            "{} has {} bytes, and the point's disk has {}",
            disk.description().path.display(),
            disk.size(),
            root.size
        ));
    }
    Ok(restore::changed_clusters(disk, reader, root, &[Extent::new(0, root.size)]).await?)
}

/// The clusters in which a disk differs from an earlier point's, if both recipes are readable.
async fn changed_since(
    before: Option<&Manifest>,
    reader: &Arc<VaultReader>,
    disk: &ManifestDisk,
) -> Result<Option<(Root, Vec<Extent>)>> {
    let Some(old) = before.and_then(|before| before.disks.iter().find(|old| old.name == disk.name)) else {
        return Ok(None);
    };
    let ranges = diff(&tree(reader, old.root), &tree(reader, disk.root)).await?;
    let ranges = Vec::from_iter(ranges.into_iter().map(|(offset, length)| Extent::new(offset, length)));
    Ok(Some((old.root, extent::align(&ranges, CLUSTER, disk.root.size))))
}

/// `None` if a point is gone for good. A store that is only silent must not cost a full comparison, or a VM its way home.
fn unless_gone<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == Kind::Retry => Err(error),
        result => Ok(result.ok()),
    }
}

pub(crate) async fn sync(path: PathBuf) -> Result<()> {
    blocking(move || {
        let sync = || {
            File::open(&path)?
                .sync_all()
                .and_then(|()| durable::sync_folder_of(&path))
        };
        nfs::as_owner(&path, sync).map_err(at(&path))
    })
    .await
}

async fn open_layer(image: &Image, volume: Option<&Volume>) -> Result<QemuExport> {
    let layer = image.layer();
    files::remove(&layer)?;
    let create = || File::options().write(true).create_new(true).mode(0o600).open(&layer);
    nfs::as_owner(&layer, create).map_err(at(&layer))?;
    if let Some(rbd) = volume.and_then(|volume| volume.rbd.as_ref()) {
        return Ok(rbd.create_layer(&layer, image.size).await?);
    }
    let secret = image.secret()?;
    let base = Node {
        is_device: volume.is_some(),
        ..Node::file(&image.path, image.format()).with_secret(secret.as_ref())
    };
    qemu::create_layer(&layer, &base, image.size).await?;
    let target = if holds(Rule::Layer) {
        Node {
            secret,
            backing: Some(Box::new(base)),
            ..Node::file(&layer, DiskFormat::Qcow2)
        }
    } else {
        base
    };
    Ok(QemuExport::open(&target, Access::Fill).await?)
}

async fn write_layer(image: &Image, volume: Option<&Volume>, point: &PointDisk, changed: &[Extent]) -> Result<()> {
    let export = &open_layer(image, volume).await?;
    let parts: Vec<Extent> = changed
        .iter()
        .flat_map(|all| {
            (all.offset..all.end())
                .step_by(SEGMENT as usize)
                .map(|at| Extent::new(at, SEGMENT).clip(*all))
        })
        .collect();
    let write = |part: Extent| async move {
        let mut offset = part.offset;
        for piece in point.read(offset, part.length).await? {
            offset += match piece {
                Piece::Data(bytes) => {
                    let length = bytes.len() as u64;
                    export.client.write(offset, vec![bytes]).await.map(|()| length)?
                }
                Piece::Hole(length) => export.client.zero(Extent::new(offset, length)).await.map(|()| length)?,
            };
        }
        Ok::<_, SiteError>(())
    };
    let written = stream::iter(parts)
        .map(write)
        .buffer_unordered(4)
        .try_collect::<()>()
        .await;
    export.client.flush().await?;
    export.close().await?;
    written?;
    sync(image.layer()).await
}

async fn seed(path: PathBuf, secret: Option<PathBuf>, reader: &Arc<VaultReader>, disk: &ManifestDisk) -> Result<Image> {
    path_guard::check_target(&path, Write::Replace)?;
    define::make_folder(durable::folder_of(&path))?;
    let sink = sink::create(&SinkSpec {
        format: Some(DiskFormat::Qcow2),
        overwrite: true,
        durable: true,
        secret: secrets::load(secret.as_deref())?,
        ..SinkSpec::new(&path, disk.root.size)
    })
    .await?;
    fill(sink, reader, disk).await?;
    Ok(Image {
        secret,
        ..Image::new(path, DiskFormat::Qcow2, disk.root.size)
    })
}

pub(crate) async fn fill(sink: Arc<dyn DiskSink>, reader: &Arc<VaultReader>, disk: &ManifestDisk) -> Result<()> {
    let request = restore::RestoreRequest {
        disk: disk.name.clone(),
        root: disk.root,
        sink,
        in_place: false,
        allow_damage: false,
        merge_gap: CLUSTER,
        cores: 2,
        side_by_side: 1,
        progress: Arc::default(),
        cancel: Default::default(),
    };
    Box::pin(restore::run(reader, request)).await?;
    Ok(())
}

fn layered(locked: &mut Locked) -> Vec<&mut Image> {
    let images = locked
        .notes
        .replica
        .iter_mut()
        .flat_map(|replica| replica.images.values_mut());
    images.filter(|image| image.has_layer).collect()
}

impl Image {
    /// Whether it can go on as the replica of a disk. A file of ours gives way once a mapping names a pool.
    pub(crate) fn fits(&self, disk: &ManifestDisk, target: &Target) -> bool {
        let gives_way = target.pool.is_some() && mapping::is_ours(durable::folder_of(&self.path));
        self.size == disk.root.size && (self.volume.is_some() || self.path.exists() && !gives_way)
    }

    fn reported_name(&self) -> String {
        match self.volume.as_ref().is_some_and(|volume| volume.is_shareable) {
            true => as_shareable(&self.name()),
            false => self.name(),
        }
    }

    fn is_released_volume(&self) -> bool {
        self.volume.as_ref().is_some_and(|volume| volume.created.is_none())
    }
}

impl Replica {
    pub(crate) fn report(&self, vm: &Vm) -> v1::SiteMachineReport {
        v1::SiteMachineReport {
            replica: self.point.map(|(point, _)| point.0.to_vec().into()).unwrap_or_default(),
            paths: self.images.values().map(Image::reported_name).collect(),
            ..vm.report()
        }
    }
}

impl SiteHost<'_> {
    /// Merges the layers that the notes name. Each image is synced before the notes forget its layer.
    async fn merge(&self, vm: &Vm, locked: &mut Locked) -> Result<()> {
        let mut layers = Vec::new();
        for image in layered(locked) {
            let (layer, volume) = (image.layer(), self.volume_of(vm, image).await?);
            let is_there = layer.exists() && (volume.is_some() || image.path.exists());
            match volume.as_ref().and_then(|volume| volume.rbd.as_ref()) {
                _ if !is_there => {}
                Some(rbd) => {
                    rbd.check_writable(image.size).await?;
                    rbd.merge_layer(&layer).await?;
                }
                None => {
                    qemu::merge_layer(&layer, image.secret()?.as_ref()).await?;
                    sync(image.path.clone()).await?;
                }
            }
            let now = self
                .volume_of(vm, image)
                .await?
                .map_or_else(|| stamp(&image.path), |volume| volume.stamp);
            (image.has_layer, image.stamp) = (false, image.stamp.as_ref().and(now).filter(|_| is_there));
            layers.push(layer);
        }
        if !layers.is_empty() {
            locked.save()?;
        }
        Ok(layers.iter().try_for_each(|layer| files::remove(layer))?)
    }

    /// Updates the replicas one after another, or adopts existing images.
    pub async fn replicate(&self, vms: &[Vm], reader: &Arc<VaultReader>, report: &mut v1::SiteReport) -> Result<()> {
        let SiteOperation::Replicate { adopt } = self.work.operation(SiteTask::Replicate) else {
            return fail("the lease does not fit its task");
        };
        for vm in vms {
            let updating = async {
                let (mut locked, point) = (self.lock(vm.item).await?, vm.manifest(reader).await?);
                if !adopt.is_empty() {
                    locked.notes.replica = Some(self.adopt(&point, &adopt).await?);
                }
                self.update(vm, &mut locked, reader, &point).await
            };
            match Box::pin(updating).await {
                Ok(replica) => report.machines.push(replica.report(vm)),
                Err(error) if !adopt.is_empty() => return Err(error),
                Err(error) => report
                    .problems
                    .push(format!("the replica of {} is behind: {}", vm.name, error.0)),
            }
        }
        Ok(())
    }

    async fn adopt(&self, point: &Manifest, paths: &[String]) -> Result<Replica> {
        let names: Vec<&str> = point.disks.iter().map(|disk| disk.name.as_str()).collect();
        if names.len() != paths.len() {
            return fail(format!(
                "name one image for each disk, in this order: {}",
                names.join(", ")
            ));
        }
        let mut replica = Replica::default();
        for (disk, path) in point.disks.iter().zip(paths) {
            let (format, path) = (
                SourceSpec::new(path).format(),
                Path::new(path).canonicalize().map_err(at(Path::new(path)))?,
            );
            if !matches!(format, DiskFormat::Raw | DiskFormat::Qcow2) || !path.is_file() {
                return fail(format!("{} is no raw or qcow2 file", path.display()));
            }
            path_guard::check_target(&path, Write::InPlace)?;
            // ◆ The disks of a fenced VM may have the only copy of its last writes.
            let is_same = |other: &Path| other.canonicalize().is_ok_and(|other| other == path);
            for item in self.known_items() {
                let notes = crate::notes::read(self.worker, item)?;
                let replicas = notes
                    .replica
                    .iter()
                    .filter(|_| item != point.item)
                    .flat_map(|replica| replica.images.values());
                if notes
                    .copies
                    .values()
                    .flat_map(|copy| &copy.paths)
                    .map(Path::new)
                    .chain(replicas.map(|image| &*image.path))
                    .any(is_same)
                {
                    return fail(format!(
                        "{} belongs to a fenced VM or to a replica; adopt a copy of it",
                        path.display()
                    ));
                }
            }
            if replica.images.values().any(|image| image.path == path) {
                return fail(format!("{} is named twice", path.display()));
            }
            replica.images.insert(
                disk.name.clone(),
                Image {
                    stamp: None,
                    ..Image::new(path, format, disk.root.size)
                },
            );
        }
        Ok(replica)
    }

    /// ◆ libvirt must not know a replica. An image in any definition may be a VM's live disk.
    pub(crate) async fn check_unused(&self, image: &Path) -> Result<()> {
        match volumes::user_of(self.config.hypervisor.as_ref(), &[image], None).await? {
            Some((name, image)) => fail(format!("VM {name} uses {}", image.display())),
            None => Ok(()),
        }
    }

    /// Brings the replica to a point, which may also be an earlier one.
    pub(crate) async fn update(
        &self,
        vm: &Vm,
        locked: &mut Locked,
        reader: &Arc<VaultReader>,
        point: &Manifest,
    ) -> Result<Replica> {
        let updated = self.write_and_merge(vm, locked, reader, point).await;
        if updated.is_err() {
            // A failed layer may have filled the disk that a start from the store needs. ◆ One that the saved notes name is a part of its disk.
            let images = crate::notes::read(self.worker, vm.item)?
                .replica
                .unwrap_or_default()
                .images;
            for image in images.values().filter(|image| !image.has_layer) {
                files::remove(&image.layer())?;
            }
        }
        updated
    }

    async fn write_and_merge(
        &self,
        vm: &Vm,
        locked: &mut Locked,
        reader: &Arc<VaultReader>,
        point: &Manifest,
    ) -> Result<Replica> {
        // An earlier merge was interrupted, so the file's times say nothing about other writers.
        for image in layered(locked) {
            self.check_unused(&image.path).await?;
            image.stamp = None;
        }
        self.merge(vm, locked).await?;
        let old = locked.notes.replica.get_or_insert_default();
        let has_new_id = old.id == 0;
        if has_new_id {
            old.id = u64::from_le_bytes(random_bytes());
        }
        let old = old.clone();
        // Each retry must find the images and volumes that this attempt creates. Adopted images count only once they are a point.
        if old.images.is_empty() || has_new_id && old.point.is_some() {
            locked.save()?;
        }
        let before = Vm {
            point: old.point,
            ..vm.clone()
        };
        let before = unless_gone(before.manifest(reader).await)?;
        let domain = match point.attachments.is_empty() {
            true => None,
            false => Some(define::definition(reader, point).await?.1),
        };
        let layout = self.layout(reader, point, domain.as_ref()).await?;
        let mut new = Replica {
            point: vm.point,
            images: Default::default(),
            ..old.clone()
        };
        for disk in &point.disks {
            let (target, present) = (layout.of(&disk.name), old.images.get(&disk.name));
            let mut image = None;
            if let Some(present) = present.filter(|image| image.fits(disk, target)) {
                image = self
                    .follow(vm, (present, target), before.as_ref(), reader, disk)
                    .await?;
            }
            let image = match (image, &target.pool) {
                (Some(image), _) => image,
                (None, Some(pool)) => self.seed_volume(vm, pool, old.id, reader, disk).await?,
                (None, None) => {
                    let path = layout.new_image(vm, &disk.name, old.id);
                    let is_taken = present.is_some_and(|image| image.path == path && path.exists());
                    let path = if is_taken { path.with_extension("2.qcow2") } else { path };
                    let secret = domain
                        .as_ref()
                        .is_some_and(|domain| encryption::was_decrypted(point, domain, &disk.name))
                        .then(|| self.config.host.secrets.create_image_file(&path));
                    seed(path, secret.transpose()?, reader, disk).await?
                }
            };
            if let Some(left) = present.filter(|old| old.is_released_volume() && old.path != image.path) {
                let why = if left.size == image.size {
                    "may have newer data"
                } else {
                    "has another size"
                };
                new.leftovers
                    .push(format!("its old disk {} {why}, so it stays as it is", left.name()));
            }
            new.images.insert(disk.name.clone(), image);
        }
        locked.notes.replica = Some(new.clone());
        locked.save()?;
        self.merge(vm, locked).await?;
        for image in old
            .images
            .values()
            .filter(|image| new.images.values().all(|kept| kept.path != image.path))
        {
            if image.is_unchanged() && mapping::is_ours(durable::folder_of(&image.path)) {
                files::remove(&image.path)?;
            }
            self.delete_volume(vm, image).await?;
        }
        Ok(new)
    }

    /// Writes the layer that brings an image to a disk of a point. `None` if the image must stay as it is.
    async fn follow(
        &self,
        vm: &Vm,
        (image, target): (&Image, &Target),
        before: Option<&Manifest>,
        reader: &Arc<VaultReader>,
        disk: &ManifestDisk,
    ) -> Result<Option<Image>> {
        let (volume, known) = (
            self.volume_of(vm, image).await?,
            unless_gone(changed_since(before, reader, disk).await)?.flatten(),
        );
        let changed = match (&volume, known) {
            // ◆ Both sites see this volume, and the VM runs on it.
            (Some(volume), _) if volume.id == target.original_id => {
                return fail(format!("the other site uses {}, too", image.name()));
            }
            (Some(volume), known) => {
                self.volume_difference((image, volume), reader, known, disk.root)
                    .await?
            }
            (None, Some((_, changed))) if image.is_unchanged() => Some(changed),
            (None, _) => Some(self.compare_file(image, reader, disk).await?),
        };
        let Some(changed) = changed else { return Ok(None) };
        if !changed.is_empty() {
            write_layer(
                image,
                volume.as_ref(),
                &PointDisk::new(Arc::clone(reader), disk.root),
                &changed,
            )
            .await?;
        }
        Ok(Some(Image {
            has_layer: !changed.is_empty(),
            stamp: volume.map_or_else(|| stamp(&image.path), |volume| volume.stamp),
            ..image.clone()
        }))
    }

    async fn compare_file(&self, image: &Image, reader: &Arc<VaultReader>, disk: &ManifestDisk) -> Result<Vec<Extent>> {
        self.check_unused(&image.path).await?;
        tracing::info!(image = %image.path.display(), "comparing a whole replica");
        let source = source::open_encrypted(
            &SourceSpec {
                format: Some(image.format()),
                ..SourceSpec::new(&image.path)
            },
            vec![image.secret()?],
        )
        .await?;
        compare(source.as_ref(), reader, disk.root).await
    }

    /// Forgets a replica. ◆ An image that anybody else has changed is never deleted.
    pub(crate) async fn discard(&self, vm: &Vm, delete_images: bool) -> Result<v1::SiteMachineReport> {
        let mut locked = self.lock(vm.item).await?;
        self.merge(vm, &mut locked).await?;
        for image in locked.notes.replica.take().unwrap_or_default().images.into_values() {
            files::remove(&image.layer())?;
            if delete_images && image.is_unchanged() && self.check_unused(&image.path).await.is_ok() {
                files::remove(&image.path)?;
                let _ = image
                    .path
                    .parent()
                    .filter(|folder| mapping::is_ours(folder))
                    .map(|folder| nfs::as_owner(durable::folder_of(folder), || std::fs::remove_dir(folder)));
            } else if !(delete_images && self.delete_volume(vm, &image).await?) {
                tracing::info!(image = %image.path.display(), "the image of a former replica stays");
            }
        }
        locked.save().map(|()| vm.report())
    }
}
