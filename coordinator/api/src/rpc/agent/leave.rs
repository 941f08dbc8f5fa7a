//! Lets a stopping worker hand its index slots over.

use tresor_coordinator_leader::departures;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::Actor;
use tresor_proto::v1;
use tresor_vocabulary::ids::WorkerId;

use super::super::refused::Answer;
use super::{AgentService, report_parsing};

impl AgentService {
    /// The leader's next pass moves the slots. The worker repeats the call, so a new leader learns of it, too.
    pub(super) async fn leave(&self, worker: WorkerId, request: v1::LeaveRequest) -> Answer<v1::LeaveResponse> {
        let life = report_parsing::life(&request.life)?;
        let handle = &self.services.handle;
        handle.barrier().await?;
        self.check_life(worker, life)?;
        let now_ms = self.services.clock.monotonic_ms();
        let (may_exit, is_ephemeral) = handle.read(|state| {
            let mut presence = self.services.known();
            presence.note_leaving(worker, life);
            (
                departures::may_exit(state, &presence, worker, now_ms),
                state.is_ephemeral(worker),
            )
        });
        if may_exit && is_ephemeral {
            handle
                .change(Actor::Cluster, None, Command::RemoveWorker { worker })
                .await?;
        }
        Ok(v1::LeaveResponse { may_exit })
    }
}
