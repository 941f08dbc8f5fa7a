//! Checks a vault's stores for an attempt that writes points: when it begins, and before it commits.
//!
//! A trusted worker runs these checks for its own attempts. A gateway runs them for those of source workers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::{join_all, try_join4};
use tresor_proto::damage::Damage;
use tresor_proto::v1::report_store_request::Finding;
use tresor_storage::backend::BackendError;
use tresor_storage::catalogue::CatalogueId;
use tresor_storage::ids::PackId;
use tresor_storage::vault::claim::ListedClaim;
use tresor_storage::vault::spares::lists_revision_since;
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::control::catalogue::list_unsorted;
use tresor_worker_pipeline::control::lists::{LogLists, was_let_go};
use tresor_worker_pipeline::control::stores::{check_all_claims, is_there, set_back};

use super::calls::{CallRetryPolicy, repeat};
use super::port::{CallError, LeaseId, LeaseVault};
use super::store_reports::StoreReports;
use super::vaults::{JobVault, Meter};

pub(super) struct StoreChecks {
    vault: Arc<Vault>,
    /// The name of the key revision that has opened the vault.
    key_revision: String,
    claim: ListedClaim,
    lease: LeaseId,
    session: SessionId,
    reports: StoreReports,
    /// The known damage, according to the lease.
    damage: Arc<Damage>,
    /// The vault's pack lists as the log knew them when it granted the lease.
    lists: LogLists,
    /// The newest pack of each store of a replicated vault, according to the log.
    newest: Vec<(u16, PackId)>,
    /// The manifest of the vault's newest point, according to the log.
    newest_manifest: Option<String>,
    distrusts_index: Arc<AtomicBool>,
    meter: Meter,
}

impl StoreChecks {
    pub(super) fn new(
        (told, vault): (&LeaseVault, &JobVault),
        claim: ListedClaim,
        (lease, session): (LeaseId, SessionId),
        reports: StoreReports,
    ) -> Self {
        let newest = told.stores.iter().filter_map(|store| Some((store.number, store.last?)));
        Self {
            vault: Arc::clone(&vault.vault),
            key_revision: vault.keys.revision.object_name(),
            claim,
            lease,
            session,
            reports,
            damage: Arc::clone(&vault.damage),
            lists: vault.lists.clone(),
            newest: newest.collect(),
            newest_manifest: told.integrity.as_ref().and_then(|told| {
                Some(names::point(
                    ItemId::from_slice(&told.newest_item).ok()?,
                    PointId::from_slice(&told.newest_point).ok()?,
                ))
            }),
            distrusts_index: Arc::clone(&vault.distrusts_index),
            meter: vault.meter(),
        }
    }

    /// Reports what the attempt has seen of the stores, and refuses a point that may rely on archived packs.
    pub(super) async fn report_findings(&self) -> Result<(), ControlError> {
        self.reports.flush(Some(&self.vault)).await;
        self.reports
            .refuse_archived(&self.vault, &self.meter, &self.damage)
            .await
    }

    pub(super) async fn check_claim(&self) -> Result<(), ControlError> {
        check_all_claims(&self.vault, self.claim).await
    }

    /// ◆ A log that was rolled back reuses lease numbers. Then one of our catalogues is newer than this lease, or the log lacks one of our pack
    /// lists. In both cases the attempt writes nothing. A catalogue that another lease wrote after this one was granted looks the same, but the
    /// next attempt gets a higher number.
    ///
    /// Call this once, when the attempt begins, because later objects normally come from later leases. The claims are checked concurrently,
    /// because the store may have high latency.
    pub(super) async fn check_log(&self) -> Result<(), ControlError> {
        let session = self.session;
        let catalogues = async {
            let (listed, _) = list_unsorted(&self.vault).await?;
            self.check_catalogues(&listed)
        };
        let lists = self.lists.check(&self.vault, self.claim.cluster, session);
        let lost = async { Ok(self.lost_witness().await) };
        let ((), (), (), lost) = try_join4(catalogues, lists, self.check_claim(), lost).await?;
        let lost_pack = self.check_stores().await?;
        Box::pin(self.leave_stores_without_keys()).await?;
        // The pack stays lost until the store gets a newer one, so it is reported once.
        let lost_pack = lost_pack.filter(|_| holds(Rule::Witness) && !self.distrusts_index.load(Ordering::Relaxed));
        if let Some(object) = lost.or(lost_pack.map(names::pack)) {
            self.distrusts_index.store(true, Ordering::Relaxed);
            // ◆ This attempt's point will be the next witness, so the log must know first.
            let told = self.reports.send(&self.reports.url, Finding::RolledBack(object)).await;
            told.map_err(|error| ControlError::Unanswered(error.to_string()))?;
        }
        Ok(())
    }

    /// ◆ Looks for the newest manifest and the newest pack list. A vault without them was rolled back, and its index names packs that are gone.
    async fn lost_witness(&self) -> Option<String> {
        let manifest = self.newest_manifest.clone().filter(|_| holds(Rule::Witness))?;
        // A lost list stays lost until the next one, so it is reported once.
        let list = self
            .lists
            .newest
            .filter(|list| list.counted > 0 && !self.distrusts_index.load(Ordering::Relaxed));
        let store = self.vault.backend.as_ref();
        let look = |name: String| async move {
            // One answer proves nothing. An outage fails the attempt's other requests.
            for _ in 0..2 {
                if is_there(store, &name).await.unwrap_or(true) {
                    return None;
                }
            }
            Some(name)
        };
        let witnesses = [Some(manifest), list.map(|list| names::list(list.id))];
        join_all(Vec::from_iter(witnesses.into_iter().flatten().map(look)))
            .await
            .into_iter()
            .flatten()
            .next()
    }

    fn check_catalogues(&self, listed: &[CatalogueId]) -> Result<(), ControlError> {
        let ours = listed.iter().filter(|id| id.cluster == self.claim.cluster);
        let session = self.session;
        if let Some(later) = ours.max_by_key(|id| id.index).filter(|id| id.index > session.0) {
            return Err(ControlError::OldLog {
                there: later.object_name(),
                ours: session,
            });
        }
        Ok(())
    }

    /// ◆ Checks that each store still has its newest known pack. A store that was rolled back lacks more than that pack, so nothing in it counts
    /// as complete. The next attempt then writes to the other stores.
    ///
    /// ◆ If no other store is in sync, the attempt goes on, and this returns the lost pack. The index then names other lost packs, too.
    async fn check_stores(&self) -> Result<Option<PackId>, ControlError> {
        let Some(copies) = self.vault.copies().filter(|_| holds(Rule::Newest)) else {
            return Ok(None);
        };
        let mut lost = None;
        for (store, pack) in set_back(copies, &self.newest).await {
            let Some(member) = copies.member(store) else { continue };
            let there = self.vault.in_store(Arc::clone(&member.backend));
            if was_let_go(&self.vault, &there, self.lists.newest, pack).await? {
                continue;
            }
            let error = ControlError::SetBack { store, pack };
            let (why, nowhere) = (error.to_string(), Damage::default());
            let told = repeat(
                "report a store that was set back",
                CallRetryPolicy::WORKING,
                &self.reports.give_up,
                || self.reports.coordinator.doubt_store(self.lease, store, &why, &nowhere),
            );
            match told.await.result {
                Ok(()) => return Err(error),
                // No other store is in sync, so this one is the best available.
                Err(CallError::Refused { why, .. }) => {
                    tracing::error!(%error, why, "going on with this store");
                    lost = Some(pack);
                }
                Err(error) => return Err(ControlError::Unanswered(error.to_string())),
            }
        }
        Ok(lost)
    }

    /// ◆ After a change of keys that has missed a store, that store could not open what this attempt encrypts. A copy job brings keys and data.
    pub(super) async fn leave_stores_without_keys(&self) -> Result<(), ControlError> {
        // Every revision has the first generation.
        let Some(copies) = self.vault.copies().filter(|_| self.vault.keyring.generations.len() > 1) else {
            return Ok(());
        };
        let name = &self.key_revision;
        let answers = copies.each(|member| async move {
            let store = member.backend.as_ref();
            Ok(is_there(store, name).await? || lists_revision_since(store, name).await?)
        });
        let lacking = Vec::from_iter(answers.await.into_iter().filter(|(_, has_keys)| !has_keys));
        if lacking.is_empty() {
            return Ok(());
        }
        for (store, _) in lacking {
            copies.leave(store, &BackendError::NotFound(name.clone()).into());
        }
        // If too few stores remain, the attempt must fail before it freezes a guest.
        self.check_claim().await
    }
}
