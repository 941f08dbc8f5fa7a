//! Keeps a [`DiskRecord`] in the points of a VM, so that an exclusion follows its disk and no disk leaves the backups unnoticed.

use bytes::Bytes;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::disk_record::{Consent, DiskRecord, RecordedDisk};
use tresor_vocabulary::exclusion::{AllExcluded, DiskPattern};
use tresor_worker_pipeline::backup::attachments;

use super::domain::{Domain, DomainDisk, Medium};
use super::excluded;
use super::hypervisor::Hypervisor;

const ATTACHMENT: &str = "disks.json";

/// The disks whose writes outlast the VM's run.
pub fn writable(domain: &Domain) -> Vec<RecordedDisk> {
    let is_writable = |disk: &&DomainDisk| disk.medium != Medium::Removable && !disk.is_read_only && !disk.is_transient;
    let record = |disk: &DomainDisk| {
        Some(RecordedDisk {
            target: disk.target.clone(),
            serial: disk.serial.clone(),
            image: disk.image.clone()?,
            below: disk.below.clone(),
            is_unreadable: disk.is_shared || disk.medium == Medium::HostDevice,
            ..RecordedDisk::default()
        })
    };
    domain.disks.iter().filter(is_writable).filter_map(record).collect()
}

/// Marks the disks that a backup leaves out by consent, and returns the record for its point.
pub async fn judge(
    hypervisor: &dyn Hypervisor,
    domain: &mut Domain,
    patterns: &[DiskPattern],
    last: &DiskRecord,
) -> Result<DiskRecord, AllExcluded> {
    let mut disks = writable(domain);
    // Only the identity of an excluded disk needs its size.
    if !patterns.is_empty() {
        let sizes = hypervisor.sizes(domain.machine).await.unwrap_or_default();
        for disk in &mut disks {
            disk.size = sizes.get(&disk.target).copied().unwrap_or(0);
        }
    }
    let record = last.next(disks, patterns)?;
    let excluded = record.excluded();
    for disk in &mut domain.disks {
        disk.is_excluded = excluded.contains(&disk.target);
    }
    Ok(record)
}

pub fn attachment(record: &DiskRecord) -> (String, Bytes) {
    (ATTACHMENT.to_owned(), serde_json::json!(record).to_string().into())
}

/// Returns the record among a new point's files. It leaves them unless the next backup needs it, which spares that backup a request.
pub fn take_unless_needed(files: &mut Vec<(String, Bytes)>) -> DiskRecord {
    let file = files.iter().find(|(name, _)| name == ATTACHMENT);
    let record: DiskRecord = file
        .and_then(|(_, file)| serde_json::from_slice(file).ok())
        .unwrap_or_default();
    files.retain(|(name, _)| name != ATTACHMENT || record.is_needed());
    record
}

/// The record that a point has, if it is readable.
pub async fn stored(reader: &VaultReader, point: &Manifest) -> Option<DiskRecord> {
    serde_json::from_slice(&attachments::read(reader, point, ATTACHMENT).await.ok()??).ok()
}

/// The record of a point that has none. It has no patterns, so the item's patterns bind to the disks that they match today.
pub async fn derived(reader: &VaultReader, point: &Manifest, definition: Option<&Domain>) -> DiskRecord {
    let excluded = excluded::read(reader, point).await.unwrap_or_default();
    let stored = point
        .disks
        .iter()
        .map(|disk| (&disk.name, disk.root.size, Consent::None));
    let named = stored.chain(excluded.iter().map(|disk| (&disk.name, disk.size, Consent::Given)));
    let defined = definition.map(writable).unwrap_or_default();
    let mut disks = Vec::new();
    for (target, size, consent) in named {
        let known = defined.iter().find(|disk| disk.target == *target).cloned();
        disks.push(RecordedDisk {
            target: target.clone(),
            size,
            consent,
            ..known.unwrap_or_default()
        });
    }
    let unreadable = defined.into_iter().filter(|disk| disk.is_unreadable);
    disks.extend(unreadable.map(|disk| RecordedDisk {
        consent: Consent::Implied,
        ..disk
    }));
    DiskRecord {
        disks,
        ..DiskRecord::default()
    }
}

pub async fn of_point(reader: &VaultReader, point: &Manifest, definition: Option<&Domain>) -> DiskRecord {
    match stored(reader, point).await {
        Some(record) => record,
        None => derived(reader, point, definition).await,
    }
}
