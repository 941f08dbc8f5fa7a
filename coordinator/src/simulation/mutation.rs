//! Faults that tests inject one at a time, to show that the simulation's checks find them.

use std::cell::Cell;

use tresor_coordinator_raft::store::faulty::SilentFault;
use tresor_vocabulary::rule::{Rule, without};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mutation {
    /// The disk, or the code that writes to it, breaks a promise.
    Disk(SilentFault),
    /// The production code skips a rule.
    Without(Rule),
}

thread_local! {
    static LIE: Cell<Option<SilentFault>> = const { Cell::new(None) };
}

/// The promise that disks break in this thread.
pub(super) fn disk_lie() -> Option<SilentFault> {
    LIE.get()
}

/// Runs something with a fault. `run` must not panic.
pub(super) fn with_mutation<T>(mutation: Mutation, run: impl FnOnce() -> T) -> T {
    match mutation {
        Mutation::Without(rule) => without(rule, run),
        Mutation::Disk(lie) => {
            LIE.set(Some(lie));
            let result = run();
            LIE.set(None);
            result
        }
    }
}
