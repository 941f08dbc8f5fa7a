//! Collects the traffic that workers report, and writes it to the log in batches.
//!
//! An entry for each job would double the log. A change of the leader loses the last minute, which is acceptable for statistics.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::costs::VaultTraffic;
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::observations::Observation;
use tresor_coordinator_state::tagged::Tagged;
use tresor_proto::v1;
use tresor_vocabulary::costs::BilledTraffic;
use tresor_vocabulary::ids::{VaultId, WorkerId};

use super::super::refused::Answer;
use super::AgentService;

/// How long a vault's traffic waits while further jobs run there.
const BATCH_MS: u64 = 60_000;

/// The traffic that is not in the log yet, by vault, with the monotonic time of its first report.
#[derive(Clone, Default)]
pub(super) struct PendingTraffic(Arc<Mutex<BTreeMap<VaultId, (u64, VaultTraffic)>>>);

impl PendingTraffic {
    /// Adds a report, and takes the batches that are due. The last job of a vault always ends its batch.
    fn add(&self, state: &State, reported: &[v1::ReportedTraffic], now_ms: u64) -> Vec<(VaultId, VaultTraffic)> {
        let mut pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for one in reported.iter().filter(|_| state.has_damage_tables()) {
            let vault = VaultId::from_slice(&one.vault).ok();
            let vault = vault.filter(|vault| state.urls_of(*vault).any(|url| url == one.url));
            // A later version may know more tasks.
            if let Some((vault, task)) = vault.zip(one.task()) {
                let traffic = BilledTraffic {
                    downloaded: one.downloaded,
                    uploaded: one.uploaded,
                    reads: one.reads,
                    writes: one.writes,
                };
                let (_, batch) = pending.entry(vault).or_insert((now_ms, VaultTraffic::default()));
                batch.add(&one.url, task, traffic);
            }
        }
        let is_due = |vault: &VaultId, (since, _): &mut (u64, VaultTraffic)| {
            state.running_in(*vault) == 0 || now_ms >= *since + BATCH_MS
        };
        let due = pending.extract_if(.., is_due);
        due.map(|(vault, (_, batch))| (vault, batch)).collect()
    }
}

impl AgentService {
    pub(super) async fn report_traffic(
        &self,
        worker: WorkerId,
        mut request: v1::ReportTrafficRequest,
    ) -> Answer<v1::ReportTrafficResponse> {
        let (handle, now_ms) = (&self.services.handle, self.services.clock.monotonic_ms());
        handle.read(|state| {
            let is_trusted = |vault| state.trust(worker).opens(vault);
            let traffic = &mut request.traffic;
            traffic.retain(|one| VaultId::from_slice(&one.vault).is_ok_and(is_trusted));
        });
        for (vault, traffic) in handle.read(|state| self.traffic.add(state, &request.traffic, now_ms)) {
            let command = Command::Observe(Observation::Traffic(vault, Tagged(traffic)));
            if let Err(error) = handle.change(Actor::Cluster, None, command).await {
                tracing::debug!(%vault, %error, "could not record the traffic of a vault");
            }
        }
        Ok(v1::ReportTrafficResponse {})
    }
}
