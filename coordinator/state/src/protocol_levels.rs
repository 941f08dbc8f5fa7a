//! The [protocol level](tresor_proto::protocol_level) of each worker. It is in the log, so a new leader also knows the offline workers.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_vocabulary::ids::WorkerId;

use crate::State;
use crate::tagged::Tagged;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WorkerProtocol {
    level: u32,
}

impl State {
    #[doc(hidden)]
    pub fn protocol_level(&self, worker: WorkerId) -> u32 {
        self.protocol_levels.get(&worker).map_or(0, |row| row.level)
    }

    #[doc(hidden)]
    pub fn any_worker_reaches(&self, level: u32) -> bool {
        self.protocol_levels.values().any(|row| row.level >= level)
    }

    /// Offline workers count. One that has joined and never run does not.
    #[doc(hidden)]
    pub fn all_workers_reach(&self, level: u32) -> bool {
        let mut workers = self.workers.iter().filter(|(_, row)| row.life.is_some());
        self.any_worker_reaches(level) && workers.all(|(id, _)| self.protocol_level(*id) >= level)
    }

    pub(crate) fn note_protocol_level(&mut self, worker: WorkerId, level: u32) -> Result<Reply, Refusal> {
        self.present_worker(worker)?;
        self.protocol_levels.insert(worker, Tagged(WorkerProtocol { level }));
        Ok(Reply::Done)
    }
}
