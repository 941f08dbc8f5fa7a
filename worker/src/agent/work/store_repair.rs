//! Repairs one store from the vault's other stores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tresor_storage::backend::Backend;
use tresor_storage::copy::{CopyOutcome, Sources, mend, mend_object};
use tresor_storage::ids::PackId;
use tresor_storage::vault::{Vault, names};
use tresor_storage::verify::Finding;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::PointId;
use tresor_worker_pipeline::control::stores::is_there;

use super::critical_objects::CriticalObjects;
use crate::agent::job_error::JobError;

/// Replaces a store's damaged objects with intact copies.
pub(super) struct StoreRepairer<'a> {
    pub(super) sources: Sources<'a>,
    pub(super) target: &'a dyn Backend,
    pub(super) hashes: &'a BTreeMap<PointId, [u8; 32]>,
    pub(super) critical: &'a CriticalObjects,
}

impl StoreRepairer<'_> {
    /// Returns the findings that could not be repaired, and the number of objects that were replaced.
    pub(super) async fn mend(&self, findings: Vec<Finding>) -> Result<(Vec<Finding>, u64), JobError> {
        let (mut left, mut mended) = (Vec::new(), 0);
        for finding in findings {
            if !finding.kind.is_damage() {
                left.push(finding);
                continue;
            }
            match self.replace(&finding.object).await {
                Some(CopyOutcome::Put(_)) => mended += 1,
                Some(CopyOutcome::There) => {}
                _ => left.push(finding),
            }
        }
        if mended > 0 {
            tracing::warn!(objects = mended, "repaired damaged objects of a store from another one");
        }
        Ok((left, mended))
    }

    async fn replace(&self, name: &str) -> Option<CopyOutcome> {
        // ◆ If a manifest or a pack's redirect is missing, the store may also lack the data behind it. Copying only that object would publish a
        // point that the store cannot restore. So the store gets a resync, which copies everything in the right order.
        let needs_more = names::parse_point(name).is_some() || names::parse_moved(name).is_some();
        if needs_more && !is_there(self.target, name).await.unwrap_or(false) {
            return None;
        }
        let mended = match names::parse_pack(name) {
            Some(pack) => mend(&self.sources, self.target, pack).await,
            None => {
                let point = names::parse_point(name).map(|(_, point)| point);
                let hash = point.and_then(|point| self.hashes.get(&point)).copied();
                mend_object(&self.sources, self.target, name, hash.or(self.critical.hash(name))).await
            }
        };
        match mended {
            Ok(outcome) => Some(outcome),
            Err(error) => {
                tracing::warn!(
                    object = name,
                    error = chain(&error),
                    "could not repair a damaged object"
                );
                None
            }
        }
    }
}

/// Reads the other stores' copies of damaged packs. The vault collects their corruption, and the job reports it.
///
/// ◆ A repair may have assembled the pack from several damaged copies. The repaired store then has the only intact one, and must not be removed.
pub(super) async fn check_other_copies(vault: &Vault, others: &[Arc<dyn Backend>], packs: &BTreeSet<PackId>) {
    for other in others {
        let there = vault.in_store(Arc::clone(other));
        for pack in packs {
            if let Err(error) = there.check_pack(*pack).await
                && !error.is_lost()
            {
                tracing::warn!(%pack, error = chain(&error), "cannot check another store's copy of a damaged pack");
                break;
            }
        }
    }
}
