//! Warns of the properties that restored disks lose: their encryption and their sector size.

use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;
use tresor_worker_pipeline::backup::attachments;
use tresor_worker_pipeline::restore::{Existing, PlacedDisk, spec_of};

use super::attached::RUNNING;
use super::domain::Domain;
use super::encryption::was_decrypted;

/// Warnings about restored disks. `defines_machine` says that the restore also defines their VM, which preserves the sector size.
pub async fn losses(
    reader: &VaultReader,
    point: &Manifest,
    (disks, existing): (&[PlacedDisk<'_>], Existing),
    defines_machine: bool,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let domain = match attachments::read(reader, point, RUNNING).await {
        Ok(file) => file.and_then(|file| Domain::parse(&String::from_utf8_lossy(&file)).ok()),
        Err(error) => {
            warnings.push(format!(
                "cannot tell whether the disks were encrypted: {}",
                chain(&error)
            ));
            None
        }
    };
    if !defines_machine {
        let excluded = super::excluded::read(reader, point).await.unwrap_or_default();
        warnings.extend(
            excluded
                .iter()
                .map(|disk| format!("the point does not have disk {}, which was excluded", disk.name)),
        );
    }
    for placed in disks {
        let (name, path) = (&placed.disk.name, placed.target.path.display());
        let defined = domain.as_ref().and_then(|domain| domain.disk(name));
        if defined.is_some_and(|disk| disk.is_encrypted) && placed.secret.is_none() {
            warnings.push(match domain.as_ref().is_some_and(|domain| was_decrypted(point, domain, name)) {
                true if defines_machine => format!("disk {name} was encrypted on its host, but {path} is not encrypted"),
                true => format!("disk {name} was encrypted on its host, but {path} is not encrypted; a VM opens it only without <encryption>"),
                // Earlier versions read the image of a stopped VM without decrypting it.
                false => format!(
                    "the point has disk {name} as a LUKS container; a VM needs it as a raw image, with its <encryption> element and its secret"
                ),
            });
        }
        if placed.secret.is_some()
            && !defines_machine
            && defined.is_some_and(|disk| disk.secrets.first() == Some(&None))
        {
            warnings.push(format!(
                "{path} has the secret of the backing image of disk {name}; a VM opens it only with that <encryption>"
            ));
        }
        let is_new = !(placed.exists && existing == Existing::InPlace);
        let is_kept = defines_machine || (is_new && spec_of(placed, false).has_wide_sectors());
        if let Some(size) = placed.disk.sector_size.filter(|size| *size != 512 && !is_kept) {
            warnings.push(format!(
                "disk {name} has sectors of {size} bytes, which {path} does not record; give its VM that logical sector size"
            ));
        }
    }
    warnings
}
