//! Finds the manifests that a store lacks because no store has their points whole. A resync leaves these out, so they are no fault of the store.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use tresor_storage::copy::NeededPacks;
use tresor_storage::ids::PackId;
use tresor_storage::vault::{Vault, names};
use tresor_storage::verify::Report;
use tresor_vocabulary::ids::PointId;
use tresor_worker_pipeline::control::manifests;

/// `vault` reads from all stores. `report` has the damage that the repair from the other stores has left. `hashes` are the log's.
pub(super) async fn lost_manifests(
    vault: &Arc<Vault>,
    report: &Report,
    hashes: &BTreeMap<PointId, [u8; 32]>,
    spill: &Path,
) -> BTreeSet<String> {
    let damaged = BTreeSet::from_iter(report.marks.damage.iter().map(|(pack, _)| *pack));
    let mut lost = BTreeSet::new();
    for finding in &report.findings {
        let Some((item, point)) = names::parse_point(&finding.object).filter(|_| finding.kind.is_damage()) else {
            continue;
        };
        let needed_packs = async {
            let manifest = match hashes.get(&point) {
                Some(hash) => manifests::read_logged(vault, item, point, hash).await?,
                None => manifests::read(vault, &finding.object).await?.0,
            };
            NeededPacks::new(Arc::clone(vault), spill).by(&manifest).await
        };
        if is_lost(Box::pin(needed_packs).await, &damaged) {
            lost.insert(finding.object.clone());
        }
    }
    lost
}

/// ◆ An outage proves no loss. The unreachable store may have the point.
fn is_lost(needed_packs: tresor_storage::Result<Vec<PackId>>, damaged: &BTreeSet<PackId>) -> bool {
    match needed_packs {
        Ok(packs) => packs.iter().any(|pack| damaged.contains(pack)),
        Err(error) => error.is_lost(),
    }
}
