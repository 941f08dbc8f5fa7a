//! Finds the packs of the points that have a lock of their own.
//!
//! ◆ Those packs stay where they are. A copy would get only the store's ordinary lock, and the locked original would lose its name.

use std::collections::BTreeSet;
use std::sync::Arc;

use tresor_storage::Error;
use tresor_storage::copy::NeededPacks;
use tresor_storage::ids::PackId;
use tresor_storage::vault::names;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_lease::port::sweep::SweepWork;
use tresor_worker_pipeline::control::manifests;

use super::SweepEngine;

/// A point that is damaged protects no pack here. The marks still keep all of its data that they can reach.
pub(super) async fn packs(engine: &SweepEngine, work: &SweepWork) -> Result<BTreeSet<PackId>, Error> {
    let (mut needed, mut packs) = (
        NeededPacks::new(Arc::clone(&engine.vault), &engine.spill),
        BTreeSet::new(),
    );
    for (item, point) in work.locked.iter().filter(|_| holds(Rule::LockedPacks)) {
        let walk = async {
            let (manifest, _) = manifests::read(&engine.vault, &names::point(*item, *point)).await?;
            needed.by(&manifest).await
        };
        match Box::pin(walk).await {
            Ok(own) => packs.extend(own),
            Err(error) if error.is_lost() => {
                tracing::warn!(%point, error = chain(&error), "cannot find the packs of a locked point");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(packs)
}
