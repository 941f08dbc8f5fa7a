//! Returns the workers' logs of a job's attempts. The logs are only on disk, or still on their workers.
//! If one is missing, the response says what is known instead.

use tresor_coordinator_leader::presence::LastProgress;
use tresor_coordinator_state::logs;
use tresor_coordinator_view::convert;
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::explain::why_no_log;
use tresor_proto::{attempt_log, v1};
use tresor_vocabulary::ids::{Epoch, JobId, WorkerId};

use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::host_probe::DISKS_PATIENCE;
use crate::rpc::refused::{Answer, Refused};

/// An attempt from the state, with the explanation to give if its log is missing.
struct AttemptLogInfo {
    epoch: Epoch,
    message: v1::Attempt,
    has_log: bool,
    /// Set while the attempt runs.
    runs_on: Option<WorkerId>,
    why_none: String,
}

impl Services {
    /// Returns the logs of a job's retained attempts.
    pub(crate) async fn get_job_log(&self, _: &Caller, message: v1::GetJobLogRequest) -> Answer<v1::JobLog> {
        let id = JobId(message.id);
        self.handle.barrier().await?;
        let presence = self.presence();
        let now_ms = self.clock.monotonic_ms();
        let (found, zone) = self.handle.read(|state| {
            let job = found(state.jobs().get(&id), "job", id)?;
            let now = self.now(state);
            let first = usize::try_from(job.attempts_made)
                .unwrap_or(usize::MAX)
                .saturating_sub(job.attempts.len());
            let attempts = job.attempts.iter().enumerate().map(|(place, attempt)| {
                let heard = presence.last_heard(id, attempt.epoch);
                let heard = heard.map(|heard| (now.plus(-ago(now_ms, &heard)), heard));
                AttemptLogInfo {
                    epoch: attempt.epoch,
                    message: convert::attempt_message(state, first + place + 1, attempt),
                    has_log: state.has_log(attempt.epoch),
                    runs_on: attempt.ended.is_none().then_some(attempt.worker),
                    why_none: why_no_log(state, attempt, heard, now),
                }
            });
            let zone = convert::zone_of_job(state, job);
            Ok::<_, Refused>((attempts.collect::<Vec<_>>(), zone))
        })?;
        let with_log = found.iter().filter(|attempt| attempt.has_log);
        let places = with_log.map(|attempt| logs::place(attempt.epoch)).collect::<Vec<_>>();
        // A log may have been deleted meanwhile, because the oldest logs are evicted.
        let mut rows = self.handle.rows(places).await?.into_iter();
        let mut running = match found.last().and_then(|last| Some((last.epoch, last.runs_on?))) {
            Some((epoch, worker)) => self.running_log(id, epoch, worker).await,
            None => None,
        };
        let attempts = found.into_iter().map(|found| {
            let row = if found.has_log { rows.next().flatten() } else { None };
            let read = row.map(|row| {
                let packed = logs::log_of(found.epoch, &row).map_err(|error| error.to_string())?;
                attempt_log::decode(&packed).map_err(|error| format!("the stored log {error}"))
            });
            let (log, why_none) = match read {
                Some(Ok(log)) => (Some(log), String::new()),
                Some(Err(why)) => (None, format!("cannot read the log: {why}")),
                None => match running.take_if(|_| found.runs_on.is_some()) {
                    Some(log) => (Some(log), String::new()),
                    None => (None, found.why_none),
                },
            };
            v1::JobAttemptLog {
                attempt: Some(found.message),
                log,
                why_none,
            }
        });
        Ok(v1::JobLog {
            id: id.0,
            attempts: attempts.collect(),
            zone,
        })
    }

    /// Asks a worker for the log of its running attempt. Workers of earlier versions answer without one.
    async fn running_log(&self, job: JobId, epoch: Epoch, worker: WorkerId) -> Option<v1::AttemptLog> {
        let look = v1::Look {
            log_of: Some(v1::LeaseId {
                job: job.0,
                epoch: epoch.0,
            }),
            ..Default::default()
        };
        let answer = self.looks.ask(&[worker].into(), look, DISKS_PATIENCE).await?;
        attempt_log::decode(&answer.log).ok().filter(|_| !answer.log.is_empty())
    }
}

/// Milliseconds since `heard`.
fn ago(now_ms: u64, heard: &LastProgress) -> i64 {
    i64::try_from(now_ms.saturating_sub(heard.at)).unwrap_or(i64::MAX)
}
