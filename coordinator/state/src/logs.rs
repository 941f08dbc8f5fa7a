//! The logs of attempts, as their workers reported them.
//!
//! Their bytes are only on disk. The logs of a hundred thousand jobs would need more memory than the rest of the state. Log entries
//! replicate them to every member, and snapshots include them. Memory has only their sizes. So [`State::take_changes`] returns them and
//! [`State::load`] takes them, but no other list of rows has them. A backup of the cluster's state omits them.
//!
//! A log is deleted with its attempt: when the job is forgotten, or when it has more attempts than are remembered. The
//! oldest also go if all together exceed [`LOGS_BYTES_MAX`] or [`LOGS_MAX`]. An attempt's number is that of its lease's
//! entry, so the lowest number is the oldest.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::error::LoadError;
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::table::{RowChange, RowKey as _, encode_row, read_row};
use tresor_vocabulary::ids::{Epoch, JobId};

use super::State;
use super::entry::Actor;

/// The table number of job logs. No in-memory table has it.
pub(crate) const LOGS_TABLE: u8 = 19;
/// The largest stored log of an attempt: some hundred lines, compressed. It travels in the replicated log, beside the entries that change state.
pub const LOG_BYTES_MAX: usize = 16 << 10;
/// The total size of all logs: sixty thousand of the usual 2 KiB. Snapshots carry them, and startup reads through them.
pub const LOGS_BYTES_MAX: u64 = 128 << 20;
/// The most logs. Each takes 30 bytes of memory.
pub const LOGS_MAX: usize = 200_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LogRow {
    job: JobId,
    /// As its worker encoded it.
    log: Vec<u8>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Logs {
    sizes: BTreeMap<Epoch, u32>,
    /// The sum of `sizes`.
    bytes: u64,
    /// Changes that are not collected yet.
    changes: BTreeMap<Epoch, Option<Vec<u8>>>,
}

/// Ignores uncollected changes.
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

/// The table and key of an attempt's log.
pub fn place(epoch: Epoch) -> (u8, Vec<u8>) {
    (LOGS_TABLE, epoch.to_bytes())
}

/// Extracts the worker's encoded log from the row at [`place`].
pub fn log_of(epoch: Epoch, row: &[u8]) -> Result<Vec<u8>, LoadError> {
    let (_, row) = read_row::<Epoch, LogRow>(LOGS_TABLE, &epoch.to_bytes(), row)?;
    Ok(row.log)
}

impl State {
    pub fn has_log(&self, epoch: Epoch) -> bool {
        self.logs.sizes.contains_key(&epoch)
    }

    /// The oldest attempt whose log is kept.
    pub fn oldest_log(&self) -> Option<Epoch> {
        self.logs.sizes.keys().next().copied()
    }

    /// The number of stored logs, and their total bytes.
    pub fn logs_count(&self) -> (usize, u64) {
        (self.logs.sizes.len(), self.logs.bytes)
    }

    /// Stores the log of one of the worker's own attempts. The attempt may have ended, with any result.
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
