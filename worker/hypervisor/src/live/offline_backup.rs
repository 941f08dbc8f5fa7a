//! Backs up a stopped VM by reading its image files. No freeze is needed, but starting the VM meanwhile fails the backup.
//!
//! ◆ The point must hold the disks as the guest would see them. The backup refuses a definition with a layer that Tresor cannot apply.
//!
//! A bitmap in an image records the writes of QEMU's tools. Without one, a disk is unchanged if none of its files was modified since the parent.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tresor_vocabulary::causes::chain;
use tresor_worker_disk::qemu::{Node, QemuError, QemuExport, Secret, contents};
use tresor_worker_disk::source::{
    self, DATA_FILE, DiskFormat, DiskSource, ENCRYPTED, SourceError, SourceKind, SourceSpec,
};
use tresor_worker_host::blocking::blocking;
use tresor_worker_host::extent::Extent;

use tresor_vocabulary::disk_record::DiskRecord;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::MachineId;

use super::attached::{STAMPS, VmAttachments};
use super::bitmap_cleanup::{self, Cleanup};
use super::disk_identity;
use super::domain::{Domain, DomainDisk};
use super::hypervisor::VmRunState;
use super::job::{LiveDisk, LiveJob, TrackedChanges, VmBackupContext, VmBackupSpec};
use super::plan::{CurrentVmState, DiskReadMode, FullReadReason, left_out, plan};
use super::snapshot::NetworkDisks;
use super::vm_inspection::Parent;
use super::xml::Element;
use super::{LiveError, MachineConfig, name, saved};

pub struct OfflineDisk {
    pub source: Arc<dyn DiskSource>,
    pub path: PathBuf,
    /// Its backing images that can hold bitmaps.
    below: Vec<PathBuf>,
    /// A line that differs after any write to one of its files.
    pub stamp: Option<String>,
}

pub async fn open(
    config: &MachineConfig,
    wanted: VmBackupSpec<'_>,
    network: &dyn NetworkDisks,
) -> Result<LiveJob, LiveError> {
    open_after(config, wanted, network, &DiskRecord::default()).await
}

/// As [`open`], for a VM whose last point had these disks.
#[doc(hidden)]
pub async fn open_after(
    config: &MachineConfig,
    wanted: VmBackupSpec<'_>,
    network: &dyn NetworkDisks,
    last: &DiskRecord,
) -> Result<LiveJob, LiveError> {
    let (hypervisor, machine) = (config.hypervisor.as_ref(), wanted.machine);
    let mut cleanup = Cleanup::default();
    cleanup.checkpoints(hypervisor, machine).await?;
    cleanup.log(machine);
    // A saved machine resumes with the disks that it had then, also with hot-plugged ones.
    let is_saved = hypervisor.saved().await?.contains(&machine);
    let definition = match is_saved {
        true => saved::definition(hypervisor, machine).await?,
        false => hypervisor.domain(machine).await?,
    };
    let mut domain = Domain::of(&definition)?;
    let identities = disk_identity::judge(hypervisor, &mut domain, &wanted.work.excluded_disks, last).await?;
    let warnings = identities.unused_patterns();
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let now = CurrentVmState {
        item: wanted.item,
        domain,
        all: wanted.work.read_all.filter(|why| *why == FullReadReason::Distrusted),
    };
    let mut opened = BTreeMap::new();
    let mut records = BTreeMap::new();
    let mut snapshots = Vec::new();
    let elements: Vec<_> = definition
        .children("devices")
        .flat_map(|devices| devices.children("disk"))
        .collect();
    for (disk, element) in now.domain.disks.iter().zip(elements) {
        if left_out(disk).is_some() {
            continue;
        }
        if is_plain_raw(disk)
            && let Some(mut remote) = network.open(element).await?
        {
            snapshots.append(&mut remote.snapshots);
            let (source, path) = (
                remote.disks.remove(0).source,
                disk.image.clone().unwrap_or_default().into(),
            );
            opened.insert(
                disk.target.clone(),
                OfflineDisk {
                    source,
                    path,
                    below: Vec::new(),
                    stamp: None,
                },
            );
            continue;
        }
        // ◆ Open the disk before reading its changes. The source reports any write after the open, so no change escapes both.
        let one = open_disk(config, machine, disk).await?;
        if let Some(parent) = wanted.parent.filter(|_| now.all.is_none()) {
            let bitmap = name::bitmap(wanted.item, parent.marked());
            let record = record(parent, &bitmap, (&now.domain, disk), &one).await;
            records.extend(record.map(|record| (disk.target.clone(), record)));
        }
        opened.insert(disk.target.clone(), one);
    }
    // ◆ The snapshots share one instant only if the VM has stayed off.
    if !snapshots.is_empty() && hypervisor.state(machine).await? != VmRunState::Off {
        return Err(LiveError::Started);
    }
    let before = wanted
        .parent
        .map(|parent| parent.before(records.keys().cloned().collect()));
    let plan = plan(&now, before.as_ref());
    let stamps: String = opened
        .values()
        .filter_map(|one| one.stamp.as_ref())
        .map(|stamp| format!("{stamp}\n"))
        .collect();
    let mut disks = Vec::with_capacity(plan.disks.len());
    for planned in &plan.disks {
        let Some(OfflineDisk { source, path, .. }) = opened.remove(&planned.target) else {
            continue;
        };
        disks.push(LiveDisk {
            name: planned.target.clone(),
            source,
            record: match &planned.reading {
                DiskReadMode::Changes { .. } => records.remove(&planned.target).ok_or(FullReadReason::BitmapGone),
                DiskReadMode::All { why } => Err(*why),
            },
            image: path.to_string_lossy().into_owned(),
            sector_size: now.domain.disk(&planned.target).and_then(|disk| disk.sector_size),
        });
    }
    if disks.is_empty() {
        return Err(LiveError::NoDisks(now.domain.name));
    }
    let mut attached = VmAttachments::read(config, &now.domain, &definition, &plan.left_out).await;
    attached.add(STAMPS, stamps);
    attached.files.push(disk_identity::attachment(&identities));
    let less = match is_saved {
        true => "the VM was saved, and the point does not have its memory",
        false => "the VM was off, and nothing tells how it had ended",
    };
    Ok(LiveJob {
        about: Some(VmBackupContext::of(config, &wanted)),
        snapshots,
        is_off: true,
        warnings,
        left_out: plan.left_out,
        ..LiveJob::without_job(disks, attached, less)
    })
}

#[doc(hidden)]
pub fn is_plain_raw(disk: &DomainDisk) -> bool {
    matches!(&*disk.format, "" | "raw") && disk.below.is_empty() && !disk.is_encrypted && !disk.is_sliced
}

/// As [`open_disk`], and also for an RBD image. ◆ It takes no snapshot, so the caller must compare the disk again, or know that nobody starts the VM.
#[doc(hidden)]
pub async fn open_disk_or_rbd(
    config: &MachineConfig,
    machine: MachineId,
    (element, disk): (&Element, &DomainDisk),
) -> Result<OfflineDisk, LiveError> {
    match super::volumes::rbd_image(config, machine, element).await? {
        Some(image) if is_plain_raw(disk) => Ok(OfflineDisk {
            source: image.source().await.map_err(|source| open_error(disk, source))?,
            path: image.path(),
            below: Vec::new(),
            stamp: None,
        }),
        _ => open_disk(config, machine, disk).await,
    }
}

fn only_running(disk: &DomainDisk, why: impl Into<String>) -> LiveError {
    LiveError::OnlyRunning {
        disk: disk.target.clone(),
        why: why.into(),
    }
}

fn open_error(disk: &DomainDisk, source: SourceError) -> LiveError {
    match source {
        SourceError::Unsupported {
            why: why @ (ENCRYPTED | DATA_FILE),
            ..
        }
        | SourceError::Reference { why, .. } => only_running(disk, why),
        source => LiveError::Export {
            disk: disk.target.clone(),
            source,
        },
    }
}

/// Finds a disk's image, and the secret of each of its layers.
pub(super) async fn locate(
    config: &MachineConfig,
    machine: MachineId,
    disk: &DomainDisk,
) -> Result<(SourceSpec, Vec<Option<Secret>>), LiveError> {
    let spec = spec(disk, bitmap_cleanup::file(config.hypervisor.as_ref(), disk).await?)?;
    let mut secrets = vec![None; disk.secrets.len()];
    for (secret, name) in secrets.iter_mut().zip(&disk.secrets) {
        let Some(name) = name else { continue };
        let value = super::secrets::find(config, machine, name).await;
        let value =
            value.map_err(|why| only_running(disk, format!("it is encrypted, and its secret is missing: {why}")))?;
        *secret = Some(Secret::new(&value).map_err(LiveError::Secret)?);
    }
    Ok((spec, secrets))
}

async fn check_chain(config: &MachineConfig, top: &Node, disk: &DomainDisk) -> Result<(), LiveError> {
    let mut named = Vec::with_capacity(disk.below.len());
    for image in &disk.below {
        named.push(bitmap_cleanup::resolve(config.hypervisor.as_ref(), image).await?);
    }
    match is_defined_chain(top, disk, &named) {
        true => Ok(()),
        false => Err(only_running(
            disk,
            "its definition names other backing images than its image does",
        )),
    }
}

/// Our own reader opens the other formats, and QEMU gives them no backing images.
fn has_chain(spec: &SourceSpec) -> bool {
    !matches!(spec.format(), DiskFormat::Vhd | DiskFormat::VhdFixed | DiskFormat::Vhdx)
}

/// Checks that [`open_disk`] would succeed after the VM's shutdown. It reads only headers, so the VM may run.
#[doc(hidden)]
pub async fn check_disk(config: &MachineConfig, machine: MachineId, disk: &DomainDisk) -> Result<(), LiveError> {
    let (spec, secrets) = locate(config, machine, disk).await?;
    if !has_chain(&spec) {
        return Ok(());
    }
    let images = blocking(move || source::examine_encrypted(&spec.path, spec.format(), true, true, &secrets)).await;
    match images.map_err(|source| open_error(disk, source)) {
        Ok(images) => check_chain(config, &images.node, disk).await,
        // The tables of an image need not be consistent while QEMU writes it.
        Err(LiveError::Export { source, .. }) if !matches!(source.kind(), Kind::Missing | Kind::Denied) => Ok(()),
        Err(error) => Err(error),
    }
}

pub async fn open_disk(
    config: &MachineConfig,
    machine: MachineId,
    disk: &DomainDisk,
) -> Result<OfflineDisk, LiveError> {
    let (spec, secrets) = locate(config, machine, disk).await?;
    let failed = |source| open_error(disk, source);
    let source = source::open_encrypted(&spec, secrets.clone()).await.map_err(failed)?;
    let (mut stamp, mut below) = (None, Vec::new());
    if has_chain(&spec) {
        let (path, format) = (spec.path.clone(), spec.format());
        let images = blocking(move || source::examine_encrypted(&path, format, false, true, &secrets)).await;
        let images = images.map_err(failed)?;
        check_chain(config, &images.node, disk).await?;
        let backing = std::iter::successors(images.node.backing.as_deref(), |node| node.backing.as_deref());
        below.extend(
            backing
                .filter(|node| node.format == DiskFormat::Qcow2)
                .map(|node| node.path.clone()),
        );
        let files: Option<Vec<String>> = images.files.iter().map(|file| file.stamp()).collect();
        // ◆ The same files hold another disk once the definition decrypts them.
        let luks = if disk.is_encrypted { "+luks" } else { "" };
        stamp = files.map(|files| format!("{} {format}{luks} {}", disk.target, files.join(" ")));
    }
    Ok(OfflineDisk {
        source,
        path: spec.path,
        below,
        stamp,
    })
}

/// Whether the image headers name the chain that QEMU would open. The definition's `<backingStore>` overrides them; `named` has its paths.
fn is_defined_chain(top: &Node, disk: &DomainDisk, named: &[PathBuf]) -> bool {
    let mut below = std::iter::successors(top.backing.as_deref(), |node| node.backing.as_deref());
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let are_same = named.iter().zip(&disk.formats_below).all(|(path, format)| {
        let node = below.next();
        node.is_some_and(|node| real(&node.path) == real(path) && node.format.qemu_name() == format)
    });
    are_same && !(disk.is_chain_closed && below.next().is_some())
}

/// Whether the top image alone has tracked all changes since a point.
///
/// ◆ At each snapshot, libvirt continues the bitmap in the new overlay, and earlier writes stay in the backing image's bitmap.
/// Only a live backup merges the parts. So here the top image must be the one in which the bitmap began.
fn has_whole_record(before: &DomainDisk, now: &DomainDisk) -> bool {
    before.image.is_some() && before.image == now.image
}

/// A disk's known changes since the parent point.
async fn record(
    parent: Parent<'_>,
    bitmap: &str,
    (domain, disk): (&Domain, &DomainDisk),
    opened: &OfflineDisk,
) -> Option<TrackedChanges> {
    let before = parent.domain.and_then(|domain| domain.disk(&disk.target))?;
    if disk.format == "qcow2" && has_whole_record(before, disk) && parent.recorded(domain).contains(&disk) {
        match read_bitmap(opened, bitmap).await {
            Ok(changed) if !has_part_below(opened, bitmap).await => return Some(TrackedChanges::Bitmap(changed)),
            Ok(_) => {}
            Err(error) => tracing::debug!(
                disk = disk.target,
                error = chain(&error),
                "the image has no whole bitmap"
            ),
        }
    }
    let stamp = opened.stamp.as_deref()?;
    parent
        .stamps
        .lines()
        .any(|line| line == stamp)
        .then_some(TrackedChanges::Untouched)
}

/// ◆ The top image's name does not prove that the bitmap began there. A commit and a new snapshot of the same name leave its first part below.
async fn has_part_below(opened: &OfflineDisk, bitmap: &str) -> bool {
    for image in &opened.below {
        if !contents(image)
            .await
            .is_ok_and(|found| found.bitmaps.iter().all(|name| name != bitmap))
        {
            return true;
        }
    }
    false
}

/// QEMU refuses a bitmap that it did not finish writing.
async fn read_bitmap(opened: &OfflineDisk, bitmap: &str) -> Result<Vec<Extent>, QemuError> {
    let image = Node {
        is_device: opened.source.description().kind == SourceKind::BlockDevice,
        ..Node::file(&opened.path, DiskFormat::Qcow2)
    };
    let context = name::context(bitmap);
    let export = QemuExport::open_marked(&image, (bitmap, context.clone())).await?;
    let marked = export
        .client
        .marked(&context, Extent::new(0, export.client.size()))
        .await;
    marked.map_err(|source| QemuError::Nbd { source })
}

fn spec(disk: &DomainDisk, path: PathBuf) -> Result<SourceSpec, LiveError> {
    let format = match disk.format.as_str() {
        // libvirt's default.
        "" => Ok(DiskFormat::Raw),
        name => name.parse(),
    };
    let why = match format {
        _ if path.to_string_lossy().starts_with("rbd:") => {
            "it is no plain raw image, or no provider of this worker names its Ceph monitors"
        }
        _ if !path.is_absolute() => "it is on a server",
        _ if disk.is_encrypted && disk.secrets.iter().all(Option::is_none) => {
            "it is encrypted, and only QEMU has its secret"
        }
        _ if disk.is_sliced => "the guest sees only a slice of its image",
        Err(_) => "only QEMU reads images of its format",
        Ok(format) => {
            return Ok(SourceSpec {
                path,
                format: Some(format),
                allow_live: false,
                allow_backing: true,
            });
        }
    };
    Err(only_running(disk, why))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::live::domain::is_same_disk;
    use crate::live::domain::tests::RUNNING;

    #[test]
    fn above_a_snapshot_the_record_is_not_whole() {
        let web = Domain::parse(RUNNING).unwrap().disks[0].clone();
        let snapshot = DomainDisk {
            image: Some(String::from("/vm/web.snap2")),
            below: [&["/vm/web.snap1".to_owned()], &web.below[..]].concat(),
            ..web.clone()
        };
        assert!(is_same_disk(&web, &snapshot) && !has_whole_record(&web, &snapshot));
        assert!(is_same_disk(&snapshot, &web) && !has_whole_record(&snapshot, &web));
        assert!(has_whole_record(&web, &web));
    }

    #[test]
    fn an_image_is_read_in_the_format_of_the_definition_and_one_on_a_server_is_not() {
        let domain = Domain::parse(RUNNING).unwrap();
        let spec_of = |target: &str| {
            let disk = domain.disk(target).unwrap();
            spec(disk, PathBuf::from(disk.image.as_ref().unwrap()))
        };
        let web = spec_of("vda").unwrap();
        assert_eq!(
            (web.path, web.format),
            ("/vm/web.snap1".into(), Some(DiskFormat::Qcow2))
        );
        assert_eq!(spec_of("vdb").unwrap().format, Some(DiskFormat::Raw));
        assert!(matches!(spec_of("vdc"), Err(LiveError::OnlyRunning { disk, .. }) if disk == "vdc"));
    }

    #[test]
    fn a_disk_that_qemu_decrypts_or_slices_is_refused() {
        let source = "<source dev='/dev/vg/data'/>";
        for (inside, why) in [
            (format!("{source}<encryption format='luks'/>"), "encrypted"),
            (
                source.replace("/>", "><encryption format='luks'/></source>"),
                "encrypted",
            ),
            (source.replace("/>", "><slices/></source>"), "slice"),
        ] {
            let domain = Domain::parse(&RUNNING.replace(source, &inside)).unwrap();
            let error = spec(&domain.disks[1], "/dev/vg/data".into()).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
            assert!(error.hint().unwrap().starts_with("start the VM"));
        }
    }

    #[test]
    fn the_headers_must_name_the_backing_images_of_the_definition() {
        let chain = |below: &[(&str, DiskFormat)]| {
            let layers = [("/top", DiskFormat::Qcow2)].iter().chain(below).rev();
            let top = layers.fold(None, |backing: Option<Node>, (path, format)| {
                let backing = backing.map(Box::new);
                Some(Node {
                    backing,
                    ..Node::file(Path::new(path), *format)
                })
            });
            top.unwrap()
        };
        let mut disk = Domain::parse(RUNNING).unwrap().disks.remove(0);
        disk.formats_below = vec![String::from("qcow2")];
        let (base, more) = (("/base", DiskFormat::Qcow2), ("/more", DiskFormat::Raw));
        for (headers, is_closed, is_same) in [
            (&[base][..], true, true),
            (&[base, more], false, true),
            (&[base, more], true, false),
            (&[], false, false),
            (&[("/base", DiskFormat::Raw)], true, false),
            (&[("/other", DiskFormat::Qcow2)], true, false),
        ] {
            disk.is_chain_closed = is_closed;
            assert_eq!(
                is_defined_chain(&chain(headers), &disk, &["/base".into()]),
                is_same,
                "{headers:?}"
            );
        }
    }
}
