//! Reads manifests that the log does not know, so that they can be adopted as points.

use tresor_storage::catalogue::Catalogue;
use tresor_storage::ids::Writer;
use tresor_storage::{Error, Result};
use tresor_vocabulary::causes::chain;
use tresor_worker_lease::port::AdoptedPoint;
use tresor_worker_pipeline::control::catalogue::is_damage;
use tresor_worker_pipeline::control::manifests::{self, has_times};

use tresor_storage::vault::Vault;

/// The result of reading a manifest.
pub enum ManifestProbe {
    Point(Box<AdoptedPoint>, Writer),
    /// The manifest is damaged, or its times are unreadable.
    Unreadable,
    /// The manifest was deleted after it was listed.
    Gone,
}

/// Reads one manifest, and adds its point's state from the catalogue. Damage is only logged, so that the other points are still found.
/// Fails on store errors and with [`Kind::Unsupported`](tresor_vocabulary::failure::Kind::Unsupported).
pub async fn read(vault: &Vault, catalogue: &Catalogue, name: String) -> Result<ManifestProbe, Error> {
    let (manifest, hash) = match manifests::read(vault, &name).await {
        Ok((manifest, hash)) if has_times(&manifest) => (manifest, hash),
        Ok(_) => {
            tracing::warn!(
                object = name,
                "cannot read the times of a point, so the cluster will not list it"
            );
            return Ok(ManifestProbe::Unreadable);
        }
        Err(error) if error.is_missing() => return Ok(ManifestProbe::Gone),
        Err(error) if is_damage(&error) => {
            tracing::warn!(
                object = name,
                error = chain(&error),
                "cannot read a point, so the cluster will not list it"
            );
            return Ok(ManifestProbe::Unreadable);
        }
        Err(error) => return Err(error),
    };
    let point = AdoptedPoint {
        point: manifest.point,
        item: manifest.item,
        hidden_at: tresor_worker_pipeline::home::removed_at(catalogue, &manifest),
        item_name: manifest.item_name,
        time: manifest.time,
        keep_until: manifest.keep_until,
        manifest: hash,
        consistency: manifest.consistency,
        held: catalogue.held.get(&manifest.point).cloned(),
        session: None,
        lineage: manifest.lineage,
    };
    Ok(ManifestProbe::Point(Box::new(point), manifest.writer))
}
