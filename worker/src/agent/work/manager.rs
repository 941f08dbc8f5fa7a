//! Asks the manager of a VM, through the leader and the worker that has the manager's provider.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tresor_proto::v1::{self, ManagerStep};
use tresor_vocabulary::ids::ItemId;
use tresor_vocabulary::manager::ExpectedDisk;
use tresor_worker_provider::protocol::ProviderError;

use crate::agent::job::Job;
use crate::agent::port::CallError;

/// The pause after a call that no leader has answered.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What a manager has said about a VM just now.
pub(super) struct Description {
    pub(super) provider: String,
    /// Why no job may work on the VM now; empty if one may.
    pub(super) busy: String,
    pub(super) expected: Vec<ExpectedDisk>,
    /// Empty unless this answers a hold for a backup.
    pub(super) record: bytes::Bytes,
}

pub(super) async fn ask(
    job: &Job,
    item: ItemId,
    step: ManagerStep,
    limit: Duration,
) -> Result<Description, ProviderError> {
    let asking = async {
        loop {
            match job.coordinator.ask_manager(job.lease.id, item, step).await {
                Ok(v1::AskManagerResponse {
                    provider,
                    answer: Some(answer),
                }) => return description(provider, answer),
                Ok(_) => {}
                Err(CallError::Unanswered(_)) => sleep(RETRY_PAUSE).await,
                Err(error) => return Err(ProviderError::retry(error.to_string())),
            }
        }
    };
    let late = || {
        ProviderError::retry(format!(
            "the VM's manager has not answered within {} s",
            limit.as_secs()
        ))
    };
    timeout(limit, asking).await.unwrap_or_else(|_| Err(late()))
}

fn description(provider: String, answer: v1::ManagerAnswer) -> Result<Description, ProviderError> {
    if let Some(v1::ManagerError { kind, message, hint }) = answer.error {
        return Err(ProviderError { kind, message, hint });
    }
    let machine = answer
        .machine
        .ok_or_else(|| ProviderError::retry("the answer of the VM's manager is empty"))?;
    Ok(Description {
        provider,
        busy: machine.busy,
        expected: machine.expected_disks.into_iter().map(Into::into).collect(),
        record: answer.record,
    })
}
