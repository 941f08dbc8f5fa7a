//! The disks that a user has excluded from a VM's backups.
//!
//! A point records their names and sizes. A restored VM gets an empty disk for each, so that its other disks keep their order.
//! ◆ No point has the data of such a disk. So a restore never overwrites or detaches one that exists.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tresor_storage::FormatError;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::disk_record::{Consent, RecordedDisk, STAND_IN};
use tresor_vocabulary::exclusion::{AllExcluded, DiskNames, DiskPattern, Exclusion};
use tresor_vocabulary::human;
use tresor_worker_disk::sink::{self, SinkError, SinkSpec};
use tresor_worker_lease::port::RestoreWork;
use tresor_worker_lease::port::machine::MachineTarget;
use tresor_worker_pipeline::backup::attachments;
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::restore::PlacedDisk;

use super::attached::{DEFINITION, RUNNING};
use super::definition::target;
use super::domain::{Domain, DomainDisk, is_same_disk};
use super::hypervisor::{Hypervisor, HypervisorError};
use super::plan::{LeftOut, left_out};
use super::xml::Element;
use super::{LiveConfig, LiveError, disk_identity, vm_inspection};

const ATTACHMENT: &str = "excluded-disks.json";
/// The size of the empty disk if the hypervisor could not tell that of the original.
const UNKNOWN_SIZE: u64 = 1 << 30;

/// Points store this as JSON, so the names of its fields are part of the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExcludedDisk {
    pub name: String,
    /// Its place among the disks that the point would have had.
    pub position: usize,
    pub size: u64,
    pub sector_size: Option<u32>,
}

impl ExcludedDisk {
    /// The warning of a restore that gives the VM an empty disk instead.
    pub fn empty_warning(&self) -> String {
        format!(
            "disk {} was excluded, so the VM gets an empty, unencrypted disk of {}",
            self.name,
            human::size(self.size)
        )
    }

    /// Creates the empty disk under a name that no file in `folder` has.
    pub async fn create_empty(&self, folder: &Path) -> Result<PathBuf, SinkError> {
        let path = free_paths(folder).next().expect("a directory is finite");
        self.create_at(&path).await.map(|()| path)
    }

    pub(super) async fn create_at(&self, path: &Path) -> Result<(), SinkError> {
        sink::create(&SinkSpec::new(path, self.size)).await?.finish().await
    }
}

/// The names for empty disks that no file in `folder` has.
pub(super) fn free_paths(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let paths = (1..).map(|number: u64| folder.join(format!("{STAND_IN}{number}.qcow2")));
    paths.filter(|path| path.symlink_metadata().is_err())
}

/// The disks that a backup without patterns reads.
fn candidates(domain: &Domain) -> impl Iterator<Item = &DomainDisk> {
    domain
        .disks
        .iter()
        .filter(|disk| matches!(left_out(disk), None | Some(LeftOut::Excluded)))
}

fn names_of(disk: &DomainDisk) -> DiskNames {
    DiskNames {
        target: disk.target.clone(),
        serial: disk.serial.clone(),
        path: disk.image.clone().unwrap_or_default(),
    }
}

pub fn names(domain: &Domain) -> Vec<DiskNames> {
    candidates(domain).map(names_of).collect()
}

/// Marks the disks that the patterns match, and returns the warnings about the other patterns. A backup uses [`disk_identity::judge`] instead.
pub fn mark(domain: &mut Domain, patterns: &[DiskPattern]) -> Result<Vec<String>, AllExcluded> {
    let exclusion = Exclusion::of(patterns, &names(domain))?;
    for disk in &mut domain.disks {
        disk.is_excluded = exclusion.targets.contains(&disk.target);
    }
    let writable = disk_identity::writable(domain);
    Ok(DiskPattern::unused(
        patterns,
        &Vec::from_iter(writable.iter().map(RecordedDisk::names)),
    ))
}

/// Describes the marked disks of a VM.
pub(super) async fn describe(hypervisor: &dyn Hypervisor, domain: &Domain) -> Vec<ExcludedDisk> {
    if !domain.disks.iter().any(|disk| disk.is_excluded) {
        return Vec::new();
    }
    // A broken disk is a good reason to exclude it, and must not fail the backup.
    let sizes = hypervisor.sizes(domain.machine).await.unwrap_or_default();
    let excluded = candidates(domain).enumerate().filter(|(_, disk)| disk.is_excluded);
    Vec::from_iter(excluded.map(|(position, disk)| {
        ExcludedDisk {
            name: disk.target.clone(),
            position,
            size: sizes
                .get(&disk.target)
                .copied()
                .filter(|size| *size > 0)
                .unwrap_or(UNKNOWN_SIZE),
            sector_size: disk.sector_size,
        }
    }))
}

pub fn attachment(disks: &[ExcludedDisk]) -> Option<(String, Bytes)> {
    (!disks.is_empty()).then(|| (ATTACHMENT.to_owned(), serde_json::json!(disks).to_string().into()))
}

/// The disks that were excluded from a point.
pub async fn read(reader: &VaultReader, point: &Manifest) -> tresor_storage::Result<Vec<ExcludedDisk>> {
    let Some(file) = attachments::read(reader, point, ATTACHMENT).await? else {
        return Ok(Vec::new());
    };
    serde_json::from_slice(&file).map_err(|_| FormatError::Malformed("attachment", "has invalid excluded disks").into())
}

/// The excluded disks that a point's VM has on this host now.
#[derive(Debug, Default)]
pub struct ExistingDisks {
    /// The elements that a VM keeps if the restore replaces its definition.
    pub kept: Vec<Element>,
    pub warnings: Vec<String>,
}

/// What [`spare`] must know of a restore.
#[derive(Debug, Clone, Copy)]
pub struct Replacement<'r> {
    /// The present patterns of the point's item.
    pub patterns: &'r [DiskPattern],
    /// The VM that the restore defines.
    pub machine: Option<&'r MachineTarget>,
}

/// Calls [`spare`] for a job that replaces files. A user who names one disk gets that disk.
pub async fn spare_in_job(
    host: Option<&LiveConfig>,
    reader: &VaultReader,
    point: &Manifest,
    work: &RestoreWork,
    placed: &mut Vec<PlacedDisk<'_>>,
) -> Result<ExistingDisks, WorkerError> {
    if !(work.overwrite || work.in_place) || !work.disk.is_empty() {
        return Ok(ExistingDisks::default());
    }
    let restore = Replacement {
        patterns: &work.excluded_disks,
        machine: work.machine.as_ref(),
    };
    spare(
        host.and_then(|host| host.hypervisor.as_deref()),
        reader,
        point,
        restore,
        placed,
    )
    .await
}

/// The definition that a point's VM has on this host. A restore to files needs no libvirt, because it may be repairing this host.
async fn present_definition(
    hypervisor: Option<&dyn Hypervisor>,
    then: &Domain,
    restore: Replacement<'_>,
) -> Result<Option<Element>, LiveError> {
    let Some(hypervisor) = hypervisor else { return Ok(None) };
    match hypervisor.definition(then.machine).await {
        Err(error) if restore.machine.is_none() || matches!(error, HypervisorError::Gone { .. }) => Ok(None),
        definition => Ok(Some(definition?)),
    }
}

/// Takes the VM's excluded disks out of a restore that replaces files.
pub async fn spare(
    hypervisor: Option<&dyn Hypervisor>,
    reader: &VaultReader,
    point: &Manifest,
    restore: Replacement<'_>,
    placed: &mut Vec<PlacedDisk<'_>>,
) -> Result<ExistingDisks, WorkerError> {
    let has = |name: &str| point.attachments.iter().any(|file| file.name == name);
    if restore.patterns.is_empty() && !has(ATTACHMENT) || !has(RUNNING) && !has(DEFINITION) {
        return Ok(ExistingDisks::default());
    }
    let then = vm_inspection::definition(reader, point)
        .await
        .ok_or(LiveError::NoDefinition(point.point))?;
    let definition = present_definition(hypervisor, &then, restore).await?;
    // Without the VM, its images may still be where the point's definition has them.
    let now = definition
        .as_ref()
        .map_or_else(|| Ok(then.clone()), Domain::of)
        .map_err(LiveError::from)?;
    let recorded = read(reader, point).await?;
    let identities = disk_identity::of_point(reader, point, Some(&then)).await;
    // The point has a disk that only has the name of an excluded one, and the restore must write it.
    let mut unconfirmed = identities.under(restore.patterns).collect::<Vec<_>>();
    unconfirmed.retain(|(_, consent)| *consent == Consent::Unconfirmed);
    let is_matched = |disk: &DomainDisk| {
        let is_unconfirmed = |(known, _): &(&RecordedDisk, _)| known.names() == names_of(disk);
        restore.patterns.iter().any(|pattern| pattern.matches(&names_of(disk)))
            && !unconfirmed.iter().any(is_unconfirmed)
    };
    let is_excluded =
        |disk: &&DomainDisk| recorded.iter().any(|recorded| recorded.name == disk.target) || is_matched(disk);
    let redefines = definition.is_some() && restore.machine.is_some_and(|machine| machine.same_identity);
    // A new definition would lack a disk that is neither restored nor kept.
    let may_skip = redefines || restore.machine.is_none();

    let mut existing = ExistingDisks::default();
    for disk in candidates(&now).filter(is_excluded) {
        let has_its_path = |placed: &PlacedDisk<'_>| {
            disk.image
                .iter()
                .chain(&disk.below)
                .any(|image| is_same_file(image.as_ref(), &placed.target.path))
        };
        let replaces = |placed: &PlacedDisk<'_>| has_its_path(placed) || redefines && placed.disk.name == disk.target;
        let is_affected = redefines || placed.iter().any(replaces);
        // A point from before the exclusion has this very disk. Any other disk must not be left out of the restore.
        let was_this = then
            .disk(&disk.target)
            .is_some_and(|then| is_same_disk(then, disk) || is_matched(then));
        placed.retain(|placed| {
            !(may_skip && placed.disk.name == disk.target && (has_its_path(placed) || redefines && was_this))
        });
        if let Some(other) = placed.iter().find(|placed| replaces(placed)) {
            return Err(LiveError::ReplacesExcluded {
                restored: other.disk.name.clone(),
                excluded: disk.target.clone(),
            }
            .into());
        }
        existing
            .warnings
            .extend(is_affected.then(|| format!("disk {} is excluded, and stays as it is", disk.target)));
        let elements = definition
            .iter()
            .flat_map(|definition| definition.children("devices"))
            .flat_map(|devices| devices.children("disk"));
        existing.kept.extend(
            elements
                .filter(|element| redefines && target(element) == disk.target)
                .cloned(),
        );
    }
    match point.disks.first().filter(|_| placed.is_empty()) {
        Some(disk) => Err(LiveError::ReplacesExcluded {
            restored: disk.name.clone(),
            excluded: disk.name.clone(),
        }
        .into()),
        None => Ok(existing),
    }
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let [one, other] = [one, other].map(|path| path.metadata().ok().map(|found| (found.dev(), found.ino())));
    one.is_some() && one == other
}
