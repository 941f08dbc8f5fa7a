//! Typed access to the fields that carry a closed set, such as `job.state()`. The build generates the accessors from the `.proto` files.
//!
//! An accessor returns `None` for an empty field, and for a word of a later version. The rules here say what such a word counts as.

use tresor_vocabulary::values::{self, JobState, RunState, StoreState, Verdict};

use crate::v1;

type Words = fn() -> Vec<&'static str>;

include!(concat!(env!("OUT_DIR"), "/values.rs"));

/// The words of a field with a closed set, such as `tresor.v1.Job.state`.
pub fn words_of(field: &str) -> Option<Vec<&'static str>> {
    FIELDS.iter().find(|(name, _)| *name == field).map(|(_, words)| words())
}

#[doc(hidden)]
impl v1::Job {
    /// Whether the job is known to have ended.
    pub fn has_ended(&self) -> bool {
        self.state().is_some_and(JobState::has_ended)
    }

    /// Whether the job is known to wait or to run.
    pub fn is_open(&self) -> bool {
        self.state().is_some_and(|state| !state.has_ended())
    }
}

#[doc(hidden)]
impl v1::Verdict {
    /// An unknown verdict is not safe.
    pub fn is_safe(&self) -> bool {
        self.state() == Some(Verdict::Safe)
    }
}

#[doc(hidden)]
impl v1::Store {
    /// Whether the store stays in its vault.
    pub fn stays(&self) -> bool {
        self.state() != Some(StoreState::BeingDeleted)
    }
}

#[doc(hidden)]
impl v1::RecoveryRun {
    /// Whether the run is running or halted.
    pub fn is_active(&self) -> bool {
        self.state().is_some_and(RunState::is_active)
    }

    /// Whether the run is a planned start of VMs that has stopped before its end.
    pub fn is_unfinished_move(&self) -> bool {
        self.planned
            && matches!(self.kind(), Some(values::RunKind::Failover | values::RunKind::Restart))
            && matches!(self.state(), Some(RunState::Halted | RunState::Cancelled))
    }

    /// Whether the run is done or committed.
    pub fn has_completed(&self) -> bool {
        self.state().is_some_and(RunState::has_completed)
    }
}
