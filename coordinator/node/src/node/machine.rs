//! Adapts the state to Raft's state machine interface.

use std::sync::{Arc, PoisonError, RwLock};

use tresor_coordinator_raft::raft::{Applied, Machine};
use tresor_coordinator_raft::store::Row;
use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Entry;
use tresor_coordinator_state::error::{EntryError, LoadError};
use tresor_coordinator_state::reply::Reply;

/// The state behind a lock, so that other threads can read it while entries are applied. Only the node's task writes.
#[derive(Debug, Default)]
pub struct StateMachine {
    state: Arc<RwLock<State>>,
}

/// A fatal error, which stops this member.
#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    #[error(transparent)]
    Entry(#[from] EntryError),
    #[error(transparent)]
    Load(#[from] LoadError),
}

impl StateMachine {
    pub fn shared(&self) -> Arc<RwLock<State>> {
        Arc::clone(&self.state)
    }
}

impl Machine for StateMachine {
    type Reply = Reply;
    type Error = MachineError;

    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Applied<Reply>, MachineError> {
        let entry = Entry::decode(entry)?;
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        let reply = state.apply(index, &entry);
        let rows = state.take_changes();
        Ok(Applied { reply, rows })
    }

    fn load(rows: &mut dyn Iterator<Item = Row>) -> Result<Self, MachineError> {
        let state = State::load(rows.map(|row| (row.table, row.key, row.value)))?;
        Ok(Self {
            state: Arc::new(RwLock::new(state)),
        })
    }
}
