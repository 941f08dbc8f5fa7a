//! The queue of a divided job's batches, which the coordinator keeps.

use std::sync::Arc;

use async_trait::async_trait;
use tresor_proto::v1;
use tresor_storage::batches::{BatchQueue, BatchState, Divider, QueueChange, QueueStatus};

use super::attempt_client::AttemptClient;

impl AttemptClient {
    pub(crate) fn divider(&self) -> Divider {
        Divider::new(Arc::new(self.clone()))
    }
}

#[async_trait]
impl BatchQueue for AttemptClient {
    /// One try, because the job works on meanwhile. A released coordinator does not know the call.
    async fn exchange(&self, change: QueueChange) -> Option<QueueStatus> {
        let request = v1::ExchangeBatchesRequest {
            id: Some(v1::LeaseId {
                job: self.lease.job.0,
                epoch: self.lease.epoch.0,
            }),
            add: change
                .add
                .into_iter()
                .map(|(id, bytes)| v1::BatchPayload { id, bytes })
                .collect(),
            remove: change.remove,
            checkpoint: change.checkpoint,
            read_checkpoint: change.reads_checkpoint,
        };
        let call = || self.coordinator.exchange_batches(request.clone());
        let response = match request.read_checkpoint {
            // Without its checkpoint the job would begin again, so this call outlasts an election.
            true => self.ask("read the job's progress", call).await.ok()?,
            false => call()
                .await
                .inspect_err(|error| tracing::debug!(%error, "could not exchange batches"))
                .ok()?,
        };
        let queued = response.queued.into_iter().map(|id| (id, BatchState::Queued));
        let running = response.running.into_iter().map(|id| (id, BatchState::Running));
        let done = response
            .done
            .into_iter()
            .map(|done| (done.id, BatchState::Done(done.bytes)));
        Some(QueueStatus {
            helpers: response.helpers as usize,
            batches: queued.chain(running).chain(done).collect(),
            checkpoint: response.checkpoint,
        })
    }
}
