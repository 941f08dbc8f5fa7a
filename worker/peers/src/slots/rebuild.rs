//! Rebuilds the entries of newly granted slots from the store. It reads checkpoints, and the footers of packs that no checkpoint covers.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::time::Instant;
use tresor_proto::damage::Damage;
use tresor_storage::ids::Location;
use tresor_storage::index::ChunkIndex as _;
use tresor_storage::index::rebuild::slots::{SlotReport, rebuild_slots};
use tresor_storage::index::rebuild::{Finding, Loss, PackList};
use tresor_storage::index::rocks::SlotRebuild;
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{VaultId, WorkerId};
use tresor_worker_pipeline::damage::{frame_of, is_in};
use tresor_worker_pipeline::error::cause;
use tresor_worker_pipeline::index;

use super::keeper::{AGAIN, VaultSource};
use super::lists::Lists;
use super::map::SlotMap;
use super::owner::OwnedVault;
use super::peers::Peers;
use crate::vaults::SlotVault;

/// One rebuild of a vault's slots.
pub(super) struct SlotRebuildTask {
    pub(super) vault_id: VaultId,
    pub(super) vault: SlotVault,
    pub(super) owned: Arc<OwnedVault>,
    pub(super) damage: Arc<Damage>,
    /// ◆ Issued before any pack listing. If this owner later fails to keep a pack's entries, it can no longer mark the slots complete.
    pub(super) filling: SlotRebuild,
    pub(super) map: SlotMap,
    /// List the packs here: the grant's shared listing may predate packs whose entries this owner failed to keep.
    pub(super) lists_alone: bool,
    pub(super) me: WorkerId,
    pub(super) peers: Arc<Peers>,
    pub(super) lists: Arc<Lists>,
    pub(super) source: Arc<dyn VaultSource>,
    pub(super) main_url: String,
}

impl SlotRebuildTask {
    pub(super) async fn run(self) {
        let began = Instant::now();
        let mut wait = AGAIN;
        loop {
            match Box::pin(self.once()).await {
                Ok(report) => {
                    tracing::info!(
                        vault = %self.vault_id,
                        slots = self.filling.slots().len(),
                        entries = report.checkpoint_entries + report.read.entries,
                        checkpoints = report.checkpoints_read,
                        footers = report.read.footers_read,
                        took_ms = began.elapsed().as_millis(),
                        "slots of the index are complete"
                    );
                    return;
                }
                Err(error) => {
                    if let tresor_storage::Error::Index(error) = cause(&error) {
                        self.owned.cannot(error).await;
                    }
                    tracing::warn!(
                        vault = %self.vault_id,
                        error = chain(&error),
                        "cannot read slots of the index from the store yet; their missing chunks count as new"
                    );
                    tokio::time::sleep(wait).await;
                    wait = (wait * 2).min(AGAIN * 12);
                }
            }
        }
    }

    async fn once(&self) -> Result<SlotReport, tresor_storage::Error> {
        let vault = self.vault.limited();
        let list = self.list(&vault).await?;
        // Record these packs before their entries arrive, as with inserts. They belong to the latest sessions, so an older state
        // of the store would not have them. Sessions of different clusters have no order, and those of this cluster came last.
        let cluster = self.owned.cluster;
        let (mut ours, mut others) = (VecDeque::new(), VecDeque::new());
        for (pack, _) in list.iter() {
            let latest = if pack.writer.cluster == cluster {
                &mut ours
            } else {
                &mut others
            };
            latest.push_back(pack);
            if latest.len() > index::WITNESSES {
                latest.pop_front();
            }
        }
        let latest = if ours.is_empty() { others } else { ours };
        self.owned.index().witness(latest).await?;
        self.learn_damage().await?;
        let damaged = |at: &Location| self.damage.names(frame_of(at));
        let by = self.owned.index().list();
        let dead = |pack| index::is_gone(by.as_deref(), pack);
        let report = rebuild_slots(&vault, &self.filling, &list, &dead, &damaged, &mut |_| {}).await?;
        self.report_new_loss(&report.read.findings).await;
        self.filling.complete().await?;
        Ok(report)
    }

    /// Backups avoid the lost data from now on, but only a verify finds the points that already need them.
    async fn report_new_loss(&self, findings: &[Finding]) {
        let is_known = |object: &str| names::parse_pack(object).is_some_and(|pack| is_in(&self.damage, pack));
        let is_new = |finding: &&Finding| finding.loss != Loss::Nothing && !is_known(&finding.object);
        let Some(Finding { object, error, .. }) = findings.iter().find(is_new) else {
            return;
        };
        let loss = format!("{object}: {}", chain(error));
        if let Err(error) = self.source.report_loss(self.vault_id, &self.main_url, loss).await {
            // The daily check finds missing and truncated packs, too.
            tracing::warn!(vault = %self.vault_id, %error, "could not report the loss that a rebuild has met");
        }
    }

    /// Fetches the damage records of other owners, which no checkpoint contains and which disappear with their owner.
    /// The log has the verify results. So this adds only damage that rebuilds found, or that did not fit into the log.
    async fn learn_damage(&self) -> Result<(), tresor_storage::Error> {
        let cluster = self.owned.cluster;
        for owner in self.map.owners.iter().filter(|owner| owner.worker != self.me) {
            let Some(peer) = self.peers.of(owner) else { continue };
            match peer.damage(self.vault_id, cluster).await {
                Ok(noted) => {
                    for (pack, frame) in noted {
                        self.owned.index().add_damage(pack, frame).await?;
                    }
                }
                Err(error) => {
                    tracing::info!(worker = owner.name, %error, "could not get the list of damage from another worker");
                }
            }
        }
        Ok(())
    }

    /// Lists the vault's packs after the newest grant. One owner in that grant takes the listing and shares it with the others.
    async fn list(&self, vault: &Vault) -> Result<PackList, tresor_storage::Error> {
        let wave = self.map.version;
        let lister = self.map.lister(wave).filter(|_| !self.lists_alone);
        if let Some(lister) = lister.filter(|lister| lister.worker != self.me)
            && let Some(peer) = self.peers.of(lister)
        {
            match peer.packs(self.vault_id, wave).await {
                Ok(bytes) => match PackList::decode(&bytes) {
                    Ok(list) => return Ok(list),
                    Err(error) => {
                        tracing::warn!(worker = lister.name, %error, "cannot read a list of packs; listing them here");
                    }
                },
                Err(error) => {
                    tracing::info!(worker = lister.name, %error, "another worker has no list of packs; listing them here");
                }
            }
        }
        let making = self.lists.begin(self.vault_id, wave);
        let list = PackList::list(vault).await?;
        making.made(list.encode().into());
        Ok(list)
    }
}
