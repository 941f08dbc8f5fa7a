//! The logs of attempts, as their workers reported them.
//!
//! Their bytes are only on disk. The logs of a hundred thousand jobs would need more memory than the rest of the state. Log entries
//! bring them to every member, and snapshots pass them on. Memory has only their sizes. So [`State::take_changes`] returns them and
//! [`State::load`] takes them, but no other list of rows has them. A backup of the cluster's state goes without them.
//!
//! A log is deleted with its attempt: when the job is forgotten, or when it has more attempts than are remembered. The
//! oldest also go if all together exceed [`LOGS_BYTES_MAX`] or [`LOGS_MAX`]. An attempt's number is that of its lease's
//! entry, so the lowest number is the oldest.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::{Epoch, JobId};

use super::State;
use super::entry::Actor;
use super::error::LoadError;
use super::reply::{Refusal, Reply};
use super::table::{RowChange, RowKey as _, encode_row, read_row};

/// The number of their table. It is none of those in memory.
pub(crate) const LOGS_TABLE: u8 = 19;
/// Largest stored log of an attempt. Compressed, it has some hundred lines. A log entry carries it, beside the entries that decide.
pub const LOG_BYTES_MAX: usize = 16 << 10;
/// What all logs may take: sixty thousand of a usual size of 2 KiB. A snapshot carries them, and a start reads past them.
pub const LOGS_BYTES_MAX: u64 = 128 << 20;
/// How many there may be: 30 bytes of memory each.
pub const LOGS_MAX: usize = 200_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LogRow {
    /// Whose attempt.
    job: JobId,
    /// As its worker encoded it.
    log: Vec<u8>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Logs {
    sizes: BTreeMap<Epoch, u32>,
    /// All of them.
    bytes: u64,
    /// What was not collected yet.
    changes: BTreeMap<Epoch, Option<Vec<u8>>>,
}

/// What was not collected yet is no part of the value.
impl PartialEq for Logs {
    fn eq(&self, other: &Self) -> bool {
        self.sizes == other.sizes
    }
}

impl Logs {
    fn put(&mut self, epoch: Epoch, row: &LogRow) {
        self.note(epoch, row.log.len());
        self.changes.insert(epoch, Some(encode_row(row)));
    }

    fn note(&mut self, epoch: Epoch, bytes: usize) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let before = self.sizes.insert(epoch, bytes).unwrap_or(0);
        self.bytes = self.bytes - u64::from(before) + u64::from(bytes);
    }

    fn remove(&mut self, epoch: Epoch) {
        if let Some(bytes) = self.sizes.remove(&epoch) {
            self.bytes -= u64::from(bytes);
            self.changes.insert(epoch, None);
        }
    }

    pub(super) fn collect_changes(&mut self, changes: &mut Vec<RowChange>) {
        for (epoch, value) in std::mem::take(&mut self.changes) {
            changes.push(RowChange {
                table: LOGS_TABLE,
                key: epoch.to_bytes(),
                value,
            });
        }
    }

    pub(super) fn load(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let (epoch, row) = read_row::<_, LogRow>(LOGS_TABLE, key, value)?;
        self.note(epoch, row.log.len());
        Ok(())
    }
}

/// Where the log of an attempt stands among the rows of a member: table and key.
pub fn place(epoch: Epoch) -> (u8, Vec<u8>) {
    (LOGS_TABLE, epoch.to_bytes())
}

/// The log of a row that was found at [`place`], as its worker encoded it.
pub fn log_of(epoch: Epoch, row: &[u8]) -> Result<Vec<u8>, LoadError> {
    let (_, row) = read_row::<Epoch, LogRow>(LOGS_TABLE, &epoch.to_bytes(), row)?;
    Ok(row.log)
}

impl State {
    /// Whether the log of an attempt is kept.
    pub fn has_log(&self, epoch: Epoch) -> bool {
        self.logs.sizes.contains_key(&epoch)
    }

    /// The oldest attempt whose log is kept.
    pub fn oldest_log(&self) -> Option<Epoch> {
        self.logs.sizes.keys().next().copied()
    }

    /// How many logs are kept, and how many bytes they have.
    pub fn logs_count(&self) -> (usize, u64) {
        (self.logs.sizes.len(), self.logs.bytes)
    }

    /// Keeps what a worker logged of an attempt of its own. The attempt may have ended; then how does not matter.
    pub(super) fn keep_log(&mut self, actor: &Actor, id: JobId, epoch: Epoch, log: &[u8]) -> Result<Reply, Refusal> {
        let job = self.job(id)?;
        let Some(attempt) = job.attempts.iter().find(|attempt| attempt.epoch == epoch) else {
            return Err(Refusal::missing("attempt", epoch));
        };
        Self::check_speaker(actor, attempt)?;
        if log.is_empty() || log.len() > LOG_BYTES_MAX {
            let rule = format!("has between 1 and {LOG_BYTES_MAX} bytes");
            return Err(Refusal::invalid("log", rule));
        }
        let row = LogRow {
            job: id,
            log: log.to_vec(),
        };
        self.logs.put(epoch, &row);
        while (self.logs.bytes > LOGS_BYTES_MAX || self.logs.sizes.len() > LOGS_MAX)
            && let Some(oldest) = self.oldest_log()
        {
            self.logs.remove(oldest);
        }
        Ok(Reply::Done)
    }

    pub(super) fn drop_log(&mut self, epoch: Epoch) {
        self.logs.remove(epoch);
    }

    pub(super) fn check_logs(&self) -> Result<(), String> {
        let sum: u64 = self.logs.sizes.values().map(|bytes| u64::from(*bytes)).sum();
        if sum != self.logs.bytes {
            return Err(format!("logs have {sum} bytes, and {} are counted", self.logs.bytes));
        }
        let kept = self.logs.sizes.len();
        if sum > LOGS_BYTES_MAX || kept > LOGS_MAX {
            return Err(format!("{kept} logs with {sum} bytes are kept"));
        }
        let attempts = self.jobs.values().flat_map(|job| &job.attempts);
        let known = attempts.filter(|attempt| self.has_log(attempt.epoch)).count();
        if known != kept {
            return Err(format!("{kept} logs are kept, and {known} attempts have one"));
        }
        Ok(())
    }
}
