//! Decides whether a resync can cure what a store's verify has found beside packs.
//!
//! A resync leaves out each point that no store has whole, and its report starts the next verify.
//! If that verify asked for another resync, the two would repeat each other for as long as the point exists.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use tresor_storage::copy::NeededPacks;
use tresor_storage::ids::PackId;
use tresor_storage::vault::{Vault, names};
use tresor_storage::verify::Report;
use tresor_vocabulary::ids::PointId;
use tresor_worker_pipeline::control::manifests;

pub(super) enum ResyncNeed {
    /// Another store may have an object that this one lacks.
    Needed,
    /// Beside packs, the findings are only the manifests of so many points that no store has whole.
    Useless { lost_points: u64 },
}

/// `vault` reads from all stores. `report` has the damage that the repair from the other stores has left. `hashes` are the log's.
pub(super) async fn resync_need(
    vault: &Arc<Vault>,
    report: &Report,
    hashes: &BTreeMap<PointId, [u8; 32]>,
    spill: &Path,
) -> ResyncNeed {
    let damaged = BTreeSet::from_iter(report.marks.damage.iter().map(|(pack, _)| *pack));
    let mut lost_points = 0;
    for finding in &report.findings {
        if !finding.kind.is_damage() || names::parse_pack(&finding.object).is_some() {
            continue;
        }
        let Some((item, point)) = names::parse_point(&finding.object) else {
            return ResyncNeed::Needed;
        };
        let needed_packs = async {
            let manifest = match hashes.get(&point) {
                Some(hash) => manifests::read_logged(vault, item, point, hash).await?,
                None => manifests::read(vault, &finding.object).await?.0,
            };
            NeededPacks::new(Arc::clone(vault), spill).by(&manifest).await
        };
        if !is_lost(Box::pin(needed_packs).await, &damaged) {
            return ResyncNeed::Needed;
        }
        lost_points += 1;
    }
    ResyncNeed::Useless { lost_points }
}

/// ◆ An outage proves no loss. The resync then waits for the store that may have the point.
fn is_lost(needed_packs: tresor_storage::Result<Vec<PackId>>, damaged: &BTreeSet<PackId>) -> bool {
    match needed_packs {
        Ok(packs) => packs.iter().any(|pack| damaged.contains(pack)),
        Err(error) => error.is_lost(),
    }
}
