//! Handles a slot database that its running owner recreated, because it was damaged, outdated or missing.
//!
//! ◆ Later commits rely on the database's old answers. So the log grants the slots to the same worker again, and rejects commits that rely on
//! the former grants. The slots' data is no longer continuous.

use tresor_coordinator_node::node::NodeError;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::reply::Refusal;
use tresor_proto::v1;
use tresor_vocabulary::ids::WorkerId;

use super::super::refused::{Answer, Refused};
use super::{AgentService, report_parsing};

/// Attempts at the grant. The leader may make another grant in between, at most every two seconds.
const TRIES: usize = 5;

impl AgentService {
    /// Grants again all slots that this incarnation of the worker owned in the given map version.
    pub(super) async fn renew_slots(
        &self,
        worker: WorkerId,
        request: v1::RenewSlotsRequest,
    ) -> Answer<v1::RenewSlotsResponse> {
        let life = report_parsing::life(&request.life)?;
        let handle = &self.services.handle;
        for _ in 0..TRIES {
            handle.barrier().await?;
            self.check_life(worker, life)?;
            let (seen, grants) = handle.read(|state| {
                let had = state.slots().iter().filter(|(_, slot)| {
                    let is_its_own = slot.worker == worker && slot.life == life;
                    is_its_own && slot.owner_epoch <= request.version
                });
                let grants: Vec<_> = had.map(|(number, _)| (*number, worker)).collect();
                (state.marks().slot_map, grants)
            });
            if grants.is_empty() {
                return Ok(v1::RenewSlotsResponse {});
            }
            let command = Command::GrantSlots { seen, grants };
            match handle.change(Actor::Cluster, None, command).await {
                Ok(_) => return Ok(v1::RenewSlotsResponse {}),
                Err(NodeError::Refused(Refusal::Fenced(_))) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(Refused::Busy("slots are granted to others all the time"))
    }
}
