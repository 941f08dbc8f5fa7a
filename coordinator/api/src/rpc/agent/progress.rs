//! Writes the progress of long backups to the log, so that garbage collection spares their packs if they end without a point.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::observations::Observation;
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_state::unfinished_backups::AttemptProgress;
use tresor_vocabulary::ids::{Epoch, JobId, WorkerId};

use super::AgentService;

impl AgentService {
    /// `is_last` says that the attempt is about to end. A failure costs at most another upload, so it fails no call.
    pub(super) async fn record_progress(
        &self,
        worker: WorkerId,
        (job, epoch): (JobId, Epoch),
        progress: AttemptProgress,
        is_last: bool,
    ) {
        let is_due = |state: &State| {
            state.needs_progress((job, epoch), progress, is_last, self.services.now(state))
                && state.leases_of(worker).any(|held| held == job)
        };
        if self.services.handle.read(is_due) {
            let command = Command::Observe(Observation::Progress(job, epoch, Tagged(progress)));
            if let Err(error) = self.services.handle.change(Actor::Cluster, None, command).await {
                tracing::debug!(%job, %error, "could not record the progress of a backup");
            }
        }
    }
}
