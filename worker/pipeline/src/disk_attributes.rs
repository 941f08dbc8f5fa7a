//! Carries the attributes of disks from a backup to its restores, in an attachment that older versions ignore.

use std::collections::BTreeMap;

use bytes::Bytes;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_storage::{FormatError, Result};
use tresor_vocabulary::causes::chain;
use tresor_worker_disk::sink::DiskSink;
use tresor_worker_disk::source::DiskAttributes;

use crate::backup::{BackupDisk, attachments};
use crate::restore::PlacedDisk;

const ATTACHMENT: &str = "disk-attributes.json";

type ByDisk = BTreeMap<String, DiskAttributes>;

/// The attachment's name and content, if any disk states attributes.
pub(crate) fn attachment(disks: &[BackupDisk]) -> Option<(String, Bytes)> {
    let stated: ByDisk = disks
        .iter()
        .map(|disk| (disk.name.clone(), disk.source.attributes()))
        .filter(|(_, attributes)| *attributes != DiskAttributes::default())
        .collect();
    (!stated.is_empty()).then(|| (ATTACHMENT.to_owned(), serde_json::json!(stated).to_string().into()))
}

/// Gives a new target its disk's attributes. A loss does not stop the restore, and gives a warning.
pub(crate) async fn restore(
    reader: &VaultReader,
    point: &Manifest,
    placed: &PlacedDisk<'_>,
    sink: &dyn DiskSink,
) -> Option<String> {
    let (name, path) = (&placed.disk.name, placed.target.path.display());
    let attributes = match read(reader, point).await {
        Ok(stated) => *stated.get(name)?,
        Err(error) => {
            let why = chain(&error);
            return Some(format!(
                "could not read the physical sector size and the id of disk {name}: {why}"
            ));
        }
    };
    if sink.set_attributes(attributes) {
        return None;
    }
    let logical = placed.disk.sector_size.unwrap_or(512);
    let size = attributes.physical_sector_size.filter(|size| *size > logical)?;
    Some(format!(
        "disk {name} has physical sectors of {size} bytes, which {path} does not record; give its VM that physical sector size"
    ))
}

async fn read(reader: &VaultReader, point: &Manifest) -> Result<ByDisk> {
    let Some(file) = attachments::read(reader, point, ATTACHMENT).await? else {
        return Ok(ByDisk::new());
    };
    serde_json::from_slice(&file).map_err(|_| FormatError::Malformed("attachment", "has invalid attributes").into())
}
