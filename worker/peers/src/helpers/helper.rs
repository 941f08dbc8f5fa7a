//! Asks another worker to read ranges, over gRPC.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tonic::Status;
use tonic::transport::Channel;
use tresor_proto::trace;
use tresor_proto::v1::part_piece::Piece;
use tresor_proto::v1::parts_client::PartsClient;
use tresor_proto::v1::{self, ErrorInfo};
use tresor_storage::backend::Copies;
use tresor_storage::ids::ClusterId;
use tresor_vocabulary::ids::{JobId, SessionId};
use tresor_worker_host::progress::Progress;
use tresor_worker_lease::port::LeaseId;
use tresor_worker_lease::wire::some_id;
use tresor_worker_lease::wire::store::placed_of;
use tresor_worker_pipeline::backup::{Helper, HelperError, RangeOrder, RangeResult};
use tresor_worker_pipeline::limits::Limits;

use super::wire;
use crate::slots::{Routed, wire as slots};

/// Timeout between a helper's messages. It reports progress every two seconds.
const SILENCE: Duration = Duration::from_secs(30);
/// Timeout for the first answer. It comes at once, but a connection may have to be made.
const FIRST: Duration = Duration::from_secs(15);

/// The context shared by all ranges of a backup.
pub struct HelperContext {
    pub lease: LeaseId,
    pub limits: Arc<Limits>,
    /// Collects the slot grants on which the commit relies.
    pub routed: Routed,
    /// Tracks which stores have the session's objects, in a vault with several stores.
    pub copies: Option<Arc<Copies>>,
    pub writer: (ClusterId, SessionId),
}

impl HelperContext {
    /// Records where a helper has written for the session.
    fn join(&self, placed: Option<&v1::Placed>) -> Result<(), HelperError> {
        let Some(copies) = &self.copies else { return Ok(()) };
        let placed = placed.ok_or_else(|| failed("it does not say in which stores its packs are"))?;
        copies.join(&placed_of(placed, self.writer).map_err(failed)?);
        Ok(())
    }
}

pub struct RemoteHelper {
    name: String,
    client: PartsClient<Channel>,
    ask: Arc<HelperContext>,
}

impl RemoteHelper {
    pub fn new(name: String, channel: Channel, ask: Arc<HelperContext>) -> Self {
        let client = PartsClient::new(channel).max_decoding_message_size(slots::MESSAGE_MAX);
        Self { name, client, ask }
    }
}

fn error_of(status: &Status) -> HelperError {
    match ErrorInfo::of(status) {
        Some(info) if info.kind == "busy" => HelperError::Busy,
        _ => HelperError::Failed(status.message().to_owned()),
    }
}

fn failed(why: impl Into<String>) -> HelperError {
    HelperError::Failed(why.into())
}

/// A helper's progress in a range. It is subtracted if the range fails, because the next reader of the range reports it again.
struct RangeProgressGuard<'p> {
    progress: &'p Progress,
    bytes: u64,
}

impl RangeProgressGuard<'_> {
    fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.progress.add_done(bytes);
    }

    /// Marks the whole range as done, so that drop subtracts nothing.
    fn end(mut self, length: u64) {
        self.progress.add_done(length.saturating_sub(self.bytes));
        self.bytes = 0;
    }
}

impl Drop for RangeProgressGuard<'_> {
    fn drop(&mut self) {
        self.progress.take_back(self.bytes);
    }
}

/// A job's own limit applies only on the job's worker. While such a limit exists, that worker reads alone and takes back the helpers' ranges.
async fn unless_limited<T>(
    limits: &Limits,
    job: JobId,
    reading: impl Future<Output = Result<T, HelperError>>,
) -> Result<T, HelperError> {
    tokio::select! {
        biased;
        () = limits.job_is_limited(job) => Err(HelperError::Busy),
        read = reading => read,
    }
}

#[async_trait]
impl Helper for RemoteHelper {
    fn name(&self) -> &str {
        &self.name
    }

    async fn read(&self, order: RangeOrder, progress: Arc<Progress>) -> Result<RangeResult, HelperError> {
        let reading = Box::pin(self.ask_for(order, progress));
        unless_limited(&self.ask.limits, self.ask.lease.job, reading).await
    }
}

impl RemoteHelper {
    async fn ask_for(&self, order: RangeOrder, progress: Arc<Progress>) -> Result<RangeResult, HelperError> {
        let ask = &self.ask;
        let message = v1::PartReadRequest {
            lease: some_id(ask.lease),
            disk: order.disk,
            size: order.size,
            parent: order.parent.map(wire::parent),
            first: order.segments.start,
            count: order.segments.end - order.segments.start,
        };
        let mut client = self.client.clone();
        let mut request = tonic::Request::new(message);
        trace::carry_in(&mut request);
        let mut pieces = match tokio::time::timeout(FIRST, client.read(request)).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(error_of(&status)),
            Err(_) => return Err(failed("no answer")),
        };
        let mut leaves = Vec::new();
        let mut done = RangeProgressGuard {
            progress: &progress,
            bytes: 0,
        };
        loop {
            let piece = match tokio::time::timeout(SILENCE, pieces.message()).await {
                Ok(Ok(Some(piece))) => piece.piece,
                Ok(Ok(None)) => return Err(failed("its answer was interrupted")),
                Ok(Err(status)) => return Err(error_of(&status)),
                Err(_) => return Err(failed(format!("it has sent nothing for {} s", SILENCE.as_secs()))),
            };
            match piece {
                Some(Piece::Progress(more)) => {
                    done.add(more.bytes_done);
                    progress.add_read(more.bytes_read);
                    progress.add_new(more.bytes_new);
                    progress.add_stored(more.bytes_stored);
                }
                Some(Piece::Leaves(more)) => {
                    leaves.extend(wire::leaves_of(more).map_err(|error| failed(error.to_string()))?);
                    if leaves.len() as u64 > order.segments.end - order.segments.start {
                        return Err(failed("more segments than were asked for"));
                    }
                }
                Some(Piece::End(end)) => {
                    let (counts, live, stands) = wire::end_of(&end).map_err(|error| failed(error.to_string()))?;
                    ask.join(end.placed.as_ref())?;
                    ask.routed.take_over(&stands).await;
                    let length = order.size.min(order.segments.end * tresor_storage::bounds::SEGMENT)
                        - order.segments.start * tresor_storage::bounds::SEGMENT;
                    done.end(length);
                    return Ok(RangeResult { leaves, counts, live });
                }
                None => return Err(failed("its answer is invalid")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep, timeout};
    use tresor_storage::throttle::Rates;

    use super::*;
    use tresor_worker_pipeline::limits::LimitsUpdate;

    #[test]
    fn what_is_done_of_a_range_that_comes_back_is_not_counted_twice() {
        let progress = Progress::default();
        let mut done = RangeProgressGuard {
            progress: &progress,
            bytes: 0,
        };
        done.add(5);
        done.add(7);
        assert_eq!(progress.snapshot().bytes_done, 12);
        drop(done);
        assert_eq!(progress.snapshot().bytes_done, 0);
        let made = RangeProgressGuard {
            progress: &progress,
            bytes: 0,
        };
        made.end(9);
        assert_eq!(progress.snapshot().bytes_done, 9);
    }

    #[tokio::test(start_paused = true)]
    async fn others_read_for_a_job_only_while_it_has_no_limit_of_its_own() {
        let limits = Limits::new(Instant::now());
        let second = Duration::from_secs(1);
        let read = |takes| {
            let reading = async move {
                sleep(takes).await;
                Ok(())
            };
            unless_limited(&limits, JobId(7), reading)
        };
        assert_eq!(read(second).await, Ok(()));
        let telling = async {
            sleep(second).await;
            let rates = Rates {
                upload: Some(1000),
                ..Rates::NONE
            };
            limits.take(LimitsUpdate {
                rates: [(String::from("job 7"), rates)].into(),
                ..LimitsUpdate::default()
            });
        };
        let (read_half, ()) = tokio::join!(timeout(2 * second, read(60 * second)), telling);
        assert_eq!(read_half, Ok(Err(HelperError::Busy)));
        assert_eq!(read(Duration::ZERO).await, Err(HelperError::Busy));
        limits.take(LimitsUpdate::default());
        assert_eq!(read(second).await, Ok(()));
    }
}
