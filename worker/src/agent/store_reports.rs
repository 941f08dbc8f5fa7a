//! Reports this worker's findings about stores, so that they reach the cluster's verdict and do not stay in a local log.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tresor_proto::damage::Damage;
use tresor_proto::v1::{self, report_store_request::Finding};
use tresor_storage::backend::{Lifecycle, RefusalCause};
use tresor_storage::ids::ClusterId;
use tresor_storage::survey;
use tresor_storage::vault::claim::{ListedClaim, check_standing};
use tresor_storage::vault::{Vault, VaultError};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::ClaimState;
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::damage::of_packs;

use super::calls::{CallRetryPolicy, repeat};
use super::job_error::JobError;
use super::port::{CallError, Coordinator};
use super::vaults::{Meter, Vaults};
use super::work::vault_error;

/// A store that has not listed its claims within this time, including retries, counts as unreachable.
const CLAIMS_MAX: Duration = Duration::from_secs(20);

/// How long a failed attempt looks for stores that it misses. A missing mount or a refusal shows at once, and a slow store does not count.
const MISSED_MAX: Duration = Duration::from_secs(2);

/// Reports for one attempt.
#[derive(Clone)]
pub(crate) struct StoreReports {
    pub(super) coordinator: Arc<dyn Coordinator>,
    pub(super) vaults: Arc<Vaults>,
    pub(super) vault: VaultId,
    /// The URL of the main store.
    pub(super) url: String,
    pub(super) give_up: CancellationToken,
}

impl StoreReports {
    /// Returns once the log has recorded the finding.
    pub(super) async fn send(&self, url: &str, finding: Finding) -> Result<(), CallError> {
        let report = request(self.vault, url, finding);
        let call = || self.coordinator.report_store(&report);
        repeat("report on a store", CallRetryPolicy::WORKING, &self.give_up, call)
            .await
            .result
    }

    /// Tries once, and never fails a job. Older coordinators refuse the call, and the daily check repeats the finding.
    pub(super) async fn offer(&self, url: &str, finding: Finding) {
        if let Err(error) = self.coordinator.report_store(&request(self.vault, url, finding)).await {
            tracing::info!(%error, url, "could not report on a store");
        }
    }

    /// The numbers of those stores that show at once that this worker cannot find our claim there.
    pub(super) async fn without_claim(&self, ours: ListedClaim, stores: &[(u16, &str)]) -> Vec<u16> {
        let reads = stores.iter().map(|(number, url)| async move {
            let read = timeout(MISSED_MAX, read_claim(&self.vaults, self.vault, url, ours)).await;
            matches!(read, Ok((ClaimState::Lost | ClaimState::Away, _))).then_some(*number)
        });
        futures::future::join_all(reads).await.into_iter().flatten().collect()
    }

    /// Queries a store's lifecycle rules, and reports the complete result.
    pub(super) async fn survey(&self, url: &str) {
        let asked = async {
            match url.starts_with("file:") {
                true => Ok::<_, JobError>(Lifecycle::default()),
                false => Ok(survey::lifecycle(&self.vaults.opened_apart(url).await?).await?),
            }
        };
        match asked.await {
            Ok(seen) => self.offer(url, lifecycle(seen, true)).await,
            Err(error) => tracing::info!(error = chain(&error), url, "cannot ask a store for its lifecycle rules"),
        }
    }

    /// Reports lifecycle rules seen in the stores' responses, and the data loss that the attempt has worked around.
    pub(super) async fn flush(&self, vault: Option<&Vault>) {
        for (url, seen) in self.vaults.take_lifecycles(self.vault) {
            self.offer(&url, lifecycle(seen, false)).await;
        }
        if let Some(loss) = vault.and_then(Vault::take_loss) {
            self.offer(&self.url, Finding::Suspicion(loss)).await;
        }
    }

    /// ◆ Refuses a backup that met an archived pack in the vault's only store. The backup may rely on other archived packs that it never read.
    /// All archived packs are reported to the log, so the next attempt stores their data again.
    pub(super) async fn refuse_archived(
        &self,
        vault: &Vault,
        meter: &Meter,
        known: &Damage,
    ) -> Result<(), ControlError> {
        if !meter.has_met_archived() {
            return Ok(());
        }
        let suspicion = String::from("a backup met archived packs");
        self.offer(&self.url, Finding::Suspicion(suspicion)).await;
        if vault.copies().is_some_and(|copies| copies.members().len() > 1) {
            return Ok(());
        }
        let packs = survey::archived(vault.backend.as_ref(), true).await?;
        let (count, archived) = (packs.len(), of_packs(packs));
        if known.covers(&archived) {
            return Ok(());
        }
        self.offer(&self.url, Finding::Unreadable(archived.to_bytes().into()))
            .await;
        Err(ControlError::Refused {
            kind: Kind::Retry,
            why: format!(
                "{count} packs of the vault are archived, and the backup may rely on them; the next backup stores their data again"
            ),
            hint: RefusalCause::Archived.hint().to_owned(),
        })
    }
}

fn request(vault: VaultId, url: &str, finding: Finding) -> v1::ReportStoreRequest {
    v1::ReportStoreRequest {
        vault: vault.0.to_vec().into(),
        url: url.to_owned(),
        finding: Some(finding),
    }
}

fn lifecycle(seen: Lifecycle, is_complete: bool) -> Finding {
    Finding::Lifecycle(v1::StoreLifecycle {
        has_versions: seen.has_versions,
        expiry: seen.expiry.unwrap_or_default(),
        is_complete,
    })
}

/// The state of our claim in a store, and the reason unless it is ours.
pub(super) async fn read_claim(vaults: &Vaults, vault: VaultId, url: &str, ours: ListedClaim) -> (ClaimState, String) {
    let reading = async {
        let store = vaults.opened_for_claims(vault, url).await?;
        Ok::<_, JobError>(check_standing(store.backend.as_ref(), vault, ours).await?)
    };
    let read = timeout(CLAIMS_MAX, reading).await;
    match read.unwrap_or_else(|_| Err(JobError::Slow(url.to_owned()))) {
        Ok(()) => (ClaimState::Ours, String::new()),
        Err(error) => match vault_error(&error) {
            Some(VaultError::TakenOver(..)) => (ClaimState::TakenOver, chain(&error)),
            Some(VaultError::ClaimGone(..)) => (ClaimState::Lost, chain(&error)),
            _ => (ClaimState::Away, chain(&error)),
        },
    }
}

/// Reads the claims of a store for the leader, and reports the result if it has changed.
pub(super) async fn check_claim(coordinator: Arc<dyn Coordinator>, vaults: Arc<Vaults>, check: v1::ClaimCheck) {
    let Ok(vault) = VaultId::from_slice(&check.vault) else {
        return;
    };
    let ours = ListedClaim {
        number: check.number,
        cluster: ClusterId(check.cluster),
    };
    let (state, why) = read_claim(&vaults, vault, &check.url, ours).await;
    if ClaimState::of(&check.known) == Some(state) {
        return;
    }
    let access = v1::StoreAccess {
        state: state.into(),
        why,
        cluster: check.cluster,
    };
    if let Err(error) = coordinator
        .report_store(&request(vault, &check.url, Finding::Access(access)))
        .await
    {
        tracing::warn!(%error, url = check.url, %state, "could not report the claims of a store");
    }
}
