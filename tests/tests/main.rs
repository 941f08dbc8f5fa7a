//! Tests of the whole system: stories, faults, models and guards.
#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod in_process;
mod processes;

mod ageing;
mod alerts;
mod cached_disks;
mod cluster;
mod counted;
mod damage_matrix;
mod deferred;
mod deploy;
mod drills;
mod examples;
mod fuzz_smoke;
mod guest_files;
mod machines;
mod model;
mod patches;
mod plans;
mod point_copies;
mod point_disk;
mod power_cuts;
mod recovery;
#[doc(hidden)]
mod released;
mod restore_flow;
mod serve;
mod side_by_side;
mod sites;
mod sweeps;
mod verify_levels;
