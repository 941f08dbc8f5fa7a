//! The block devices and RBD images of replicas. They follow a VM's points as image files do, with their layers in a directory.
//!
//! ◆ Tresor writes only to a volume that it has created, or to bytes that a point has. A volume has no lock across hosts, and no reliable stamp.
//! So each update of a released volume first reads what it will overwrite, and the first one reads everything.

use std::path::PathBuf;
use std::sync::Arc;

use tresor_storage::manifest::ManifestDisk;
use tresor_storage::recipe::Root;
use tresor_storage::vault::VaultReader;
use tresor_worker_disk::sink::{DiskAccess, SinkSpec};
use tresor_worker_disk::source::DiskFormat;
use tresor_worker_host::extent::Extent;
use tresor_worker_hypervisor::live::domain;
use tresor_worker_hypervisor::live::host_resources::{Pool, PoolKind};
use tresor_worker_hypervisor::live::volumes::Volume;
use tresor_worker_hypervisor::live::xml::Element;
use tresor_worker_pipeline::restore::changed_clusters;

use crate::notes::{Image, VolumeNote};
use crate::{Result, SiteHost, Vm, fail, mapping, replica};

fn access(volume: &Volume) -> DiskAccess {
    DiskAccess {
        rbd: volume.rbd.clone(),
        ..DiskAccess::default()
    }
}

fn spec(image: &Image) -> SinkSpec {
    SinkSpec {
        format: Some(image.format()),
        ..SinkSpec::new(&image.path, image.size)
    }
}

impl SiteHost<'_> {
    /// Adds to an image how a definition names it. Returns false for a volume without a lasting id, which cannot be a replica.
    pub(crate) async fn note_source(&self, vm: &Vm, image: &mut Image, source: &Element) -> Result<bool> {
        let is_file = image.path.is_file();
        if is_file && source.attribute("type") == Some("file") {
            return Ok(true);
        }
        image.source = Some(source.to_string());
        if let Some(volume) = Volume::of(&self.config, vm.uuid, source, &image.path).await? {
            let name = blake3::hash(volume.id.as_bytes()).to_hex();
            image.stamp = volume.stamp;
            image.volume = Some(VolumeNote {
                id: volume.id,
                is_shareable: volume.is_shareable,
                layer: self
                    .default_root()
                    .join(format!("{}-{}.tresor-layer", vm.item, &name[..8])),
                created: None,
            });
        }
        Ok(is_file || image.volume.is_some())
    }

    /// The volume of an image as it is now. `None` for a file. ◆ Fails if its name leads to another volume.
    pub(crate) async fn volume_of(&self, vm: &Vm, image: &Image) -> Result<Option<Volume>> {
        let (Some(note), Some(source)) = (&image.volume, image.source()) else {
            return Ok(None);
        };
        match Volume::of(&self.config, vm.uuid, &source, &image.path).await? {
            Some(volume) if volume.id == note.id => Ok(Some(volume)),
            Some(_) => fail(format!("{} is another volume now", image.name())),
            None => fail(format!("the host no longer has {}", image.name())),
        }
    }

    /// What an update to `new` must write. `changed` is the difference from `old`, the point that the volume should have.
    /// `None`: somebody has written to a released volume, so it may have the only copy of some data.
    pub(crate) async fn volume_difference(
        &self,
        (image, volume): (&Image, &Volume),
        reader: &Arc<VaultReader>,
        old: Option<(Root, Vec<Extent>)>,
        new: Root,
    ) -> Result<Option<Vec<Extent>>> {
        self.check_unused(&image.path).await?;
        let disk = access(volume).open_source(&spec(image)).await?;
        let (all, is_ours) = (
            [Extent::new(0, new.size)],
            image.volume.as_ref().is_some_and(|note| note.created.is_some()),
        );
        if disk.size() != new.size {
            return Ok(None);
        }
        if let Some((old, changed)) = old {
            let is_known = image.stamp.is_some() && image.stamp == volume.stamp;
            if changed_clusters(disk.as_ref(), reader, old, if is_known { &changed } else { &all })
                .await?
                .is_empty()
            {
                return Ok(Some(changed));
            }
        }
        let changed = changed_clusters(disk.as_ref(), reader, new, &all).await?;
        Ok(Some(changed).filter(|changed| is_ours || changed.is_empty()))
    }

    /// Creates a volume with a disk of a point. An earlier attempt may have left one of that name.
    pub(crate) async fn seed_volume(
        &self,
        vm: &Vm,
        pool: &Pool,
        id: u64,
        reader: &Arc<VaultReader>,
        disk: &ManifestDisk,
    ) -> Result<Image> {
        let (hypervisor, size) = (&self.config.hypervisor, disk.root.size);
        let name = mapping::new_volume(vm, (&disk.name, size), id);
        hypervisor.create_volume(&pool.name, &name, size).await?;
        let source = pool.disk(&name);
        let path = match pool.kind {
            PoolKind::Rbd => PathBuf::from(domain::image(&source).unwrap_or_default()),
            _ => hypervisor.volume(&pool.name, &name).await?,
        };
        self.check_unused(&path).await?;
        let mut image = Image::new(path, DiskFormat::Raw, size);
        self.note_source(vm, &mut image, &source).await?;
        let Some(volume) = self.volume_of(vm, &image).await? else {
            return fail(format!("{} has no lasting id", image.path.display()));
        };
        if volume.size != size {
            hypervisor.delete_volume(&pool.name, &name).await?;
            return fail(format!(
                "pool {} makes a volume of {} bytes for disk {}, which has {size}; the guest would see another size",
                pool.name, volume.size, disk.name
            ));
        }
        // A new thick volume has the old data of others. This sink does not count as zeroed, so the restore zeroes the holes.
        replica::fill(access(&volume).open_in_place(&spec(&image)).await?, reader, disk).await?;
        image.stamp = self.volume_of(vm, &image).await?.and_then(|volume| volume.stamp);
        if let Some(note) = &mut image.volume {
            note.created = Some((pool.name.clone(), name));
        }
        Ok(image)
    }

    /// Deletes a volume that its replica has created, and returns whether it did. ◆ One that anybody else has written stays.
    pub(crate) async fn delete_volume(&self, vm: &Vm, image: &Image) -> Result<bool> {
        let Some((pool, name)) = image.volume.as_ref().and_then(|note| note.created.as_ref()) else {
            return Ok(false);
        };
        let now = self.volume_of(vm, image).await.ok().flatten();
        let is_unchanged = image.stamp.is_some() && now.is_some_and(|volume| volume.stamp == image.stamp);
        if !is_unchanged || self.check_unused(&image.path).await.is_err() {
            return Ok(false);
        }
        self.config.hypervisor.delete_volume(pool, name).await?;
        Ok(true)
    }
}
