//! Forwards raft-rs's slog records to `tracing`.

use slog::{Drain, Level, Logger, OwnedKVList, Record, o};

pub(super) fn logger() -> Logger {
    Logger::root(ToTracing, o!())
}

/// Lowers info and debug records by one level. Events such as votes are only details here, and the core's caller logs role changes.
struct ToTracing;

impl Drain for ToTracing {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), slog::Never> {
        // Leave out the values. Formatting them costs time, and raft-rs puts what matters into the message.
        let message = record.msg();
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(target: "tresor::raft", "{message}"),
            Level::Warning => tracing::warn!(target: "tresor::raft", "{message}"),
            Level::Info => tracing::debug!(target: "tresor::raft", "{message}"),
            Level::Debug | Level::Trace => tracing::trace!(target: "tresor::raft", "{message}"),
        }
        Ok(())
    }
}
