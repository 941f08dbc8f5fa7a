//! One entry of the log: the caller, the time, the idempotency key and the command.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::error::EntryError;

pub use tresor_coordinator_base::{Actor, Time};

use super::command::Command;

#[doc(hidden)]
pub use crate::released::entry::*;

/// The newest readable log version. An entry is written in the oldest version that supports its command ([`Command::form`]), so that older
/// members can read it. Before a leader writes a new version, the log must record that every member supports it ([`Command::RaiseVersion`]).
pub const LOG_VERSION: u16 = 17;

/// A key that a client repeats with every retry of a change, so that the change is applied once. It is random, so clients do not collide.
pub type IdempotencyKey = [u8; 16];

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The leader's stamp. The state's clock is the greatest it has seen.
    pub now: Time,
    pub actor: Actor,
    /// Set for changes that a client may retry.
    pub key: Option<IdempotencyKey>,
    pub command: Command,
}

impl Entry {
    pub fn encode(&self) -> Vec<u8> {
        let form = self.command.form().to_le_bytes().to_vec();
        postcard::to_extend(self, form).expect("entries are plain data and memory can be had")
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, EntryError> {
        let damaged = |why: &str| EntryError::Damaged(why.to_owned());
        let (form, rest) = bytes.split_first_chunk().ok_or_else(|| damaged("too short"))?;
        let form = u16::from_le_bytes(*form);
        if form == 0 || form > LOG_VERSION {
            return Err(EntryError::Form {
                form,
                known: LOG_VERSION,
            });
        }
        let (entry, left) = postcard::take_from_bytes(rest).map_err(|e| damaged(&e.to_string()))?;
        if left.is_empty() {
            Ok(entry)
        } else {
            Err(damaged("bytes follow it"))
        }
    }
}
