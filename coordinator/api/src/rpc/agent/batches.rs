//! Lets a divided job queue its batches, and collect their results.

use tresor_coordinator_leader::placement::batches::{helpers, is_limited};
use tresor_coordinator_node::node::NodeError;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::divisions::{Batch, DivisionChange, PAYLOAD_BYTES_MAX};
use tresor_coordinator_state::entry::Actor;
use tresor_proto::v1;
use tresor_vocabulary::ids::{JobId, WorkerId};

use super::super::refused::Answer;
use super::{AgentService, own_attempt, report_parsing};

/// A response has no further result beyond this size. The next one has the rest.
const RESULT_BYTES: usize = 2 << 20;

impl AgentService {
    pub(super) async fn exchange_batches(
        &self,
        worker: WorkerId,
        request: v1::ExchangeBatchesRequest,
    ) -> Answer<v1::ExchangeBatchesResponse> {
        let (job, epoch) = report_parsing::lease_id(request.id.as_ref())?;
        let handle = &self.services.handle;
        handle.barrier().await?;
        let changes =
            handle.read(|state| own_attempt(state, worker, job, epoch).map(|_| changes(state, job, &request)))?;
        let mut is_refused = false;
        for change in changes {
            // No idempotency key is needed, because a retry changes nothing.
            match handle
                .change(Actor::Worker(worker), None, Command::Divide { job, epoch, change })
                .await
            {
                // The status shows what is missing, and the job does that itself. A coordinator may still have an older version.
                Err(NodeError::Refused(refusal)) => {
                    tracing::debug!(%job, %refusal, "the log refused to divide a job");
                    is_refused = true;
                    break;
                }
                applied => drop(applied?),
            }
        }
        let now_ms = self.services.clock.monotonic_ms();
        Ok(handle.read(|state| {
            let recorded = state.division(job).filter(|_| request.read_checkpoint);
            v1::ExchangeBatchesResponse {
                helpers: match is_refused {
                    true => 0,
                    false => helpers(state, &self.services.known(), job, now_ms) as u32,
                },
                checkpoint: recorded.map(|row| row.checkpoint.clone().into()).unwrap_or_default(),
                ..batches(state, job)
            }
        }))
    }
}

fn changes(state: &State, job: JobId, request: &v1::ExchangeBatchesRequest) -> Vec<DivisionChange> {
    // A new limit also ends the batches that are running.
    let is_limited = is_limited(state, job);
    let goes =
        |(id, batch): &(u64, &Batch)| request.remove.contains(id) || is_limited && matches!(batch, Batch::Open(_));
    let remove = Vec::from_iter(state.batches_of(job).filter(goes).map(|(id, _)| id));
    let checkpoint = request.checkpoint.as_deref().map(<[u8]>::to_vec);
    let settle = (!remove.is_empty() || checkpoint.is_some()).then_some(DivisionChange::Settle { remove, checkpoint });
    let added = request
        .add
        .iter()
        .filter(|task| !is_limited && task.bytes.len() <= PAYLOAD_BYTES_MAX);
    let added = added.map(|task| DivisionChange::Add {
        id: task.id,
        task: task.bytes.to_vec(),
    });
    settle.into_iter().chain(added).collect()
}

fn batches(state: &State, job: JobId) -> v1::ExchangeBatchesResponse {
    let (mut response, mut bytes) = (v1::ExchangeBatchesResponse::default(), 0);
    for (id, batch) in state.batches_of(job) {
        match batch {
            Batch::Done(result) if bytes < RESULT_BYTES => {
                bytes += result.len();
                response.done.push(v1::BatchPayload {
                    id,
                    bytes: result.clone().into(),
                });
            }
            Batch::Open(job) if state.jobs().get(job).is_some_and(|job| job.running().is_none()) => {
                response.queued.push(id);
            }
            Batch::Done(_) | Batch::Open(_) => response.running.push(id),
        }
    }
    response
}
