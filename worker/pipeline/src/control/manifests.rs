//! Reads manifests of points.

use bytes::Bytes;
use jiff::Timestamp;
use tresor_storage::bounds::SMALL_OBJECT_MAX;
use tresor_storage::manifest::{self, Manifest};
use tresor_storage::vault::{Vault, names};
use tresor_storage::{Error, ErrorContext as _, FormatError, Result};
use tresor_vocabulary::ids::{ItemId, PointId, hex};

/// Reads a manifest, and returns it with its BLAKE3 hash.
pub async fn read(vault: &Vault, name: &str) -> Result<(Manifest, [u8; 32])> {
    read_with(vault, name, |_| Ok(())).await
}

/// Reads a manifest whose hash passes `check`. If it fails in one store, the other stores are tried.
async fn read_with(
    vault: &Vault,
    name: &str,
    check: impl Fn(&[u8; 32]) -> Result<()> + Send + Sync,
) -> Result<(Manifest, [u8; 32])> {
    let open = |bytes: &Bytes| {
        let hash = manifest::hash(bytes);
        let manifest = match Manifest::open(&vault.keyring, &vault.ids, vault.profile, vault.id, name, bytes) {
            // A corrupt header may ask for keys that never existed. Only the hash tells that from a lost key revision.
            Err(error @ Error::Key(_)) => return check(&hash).and(Err(error)),
            opened => opened?,
        };
        check(&hash)?;
        Ok((manifest, hash))
    };
    let read = vault.read_small(name, SMALL_OBJECT_MAX, open).await;
    read.doing(|| format!("read {name}"))
}

/// Reads a point's committed manifest. Fails with [`FormatError::Mismatch`] if it was replaced.
pub async fn read_logged(vault: &Vault, item: ItemId, point: PointId, hash: &[u8; 32]) -> Result<Manifest> {
    let check = |found: &[u8; 32]| match found == hash {
        true => Ok(()),
        false => {
            let error = FormatError::Mismatch("BLAKE3 hash of the manifest", hex(hash), hex(found));
            Err(error).doing(|| String::from("read a manifest that was replaced"))
        }
    };
    Ok(read_with(vault, &names::point(item, point), check).await?.0)
}

/// Whether a point's timestamps parse. Retention must not guess them, or it might expire the point.
pub fn has_times(manifest: &Manifest) -> bool {
    let is_time = |text: &str| text.parse::<Timestamp>().is_ok();
    is_time(&manifest.time) && manifest.keep_until.as_deref().is_none_or(is_time)
}
