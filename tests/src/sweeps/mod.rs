//! Vaults whose space is freed, for stories that are told step by step.
//!
//! Backups, restores and cycles are the real ones, and each log has the production state. Only the messages between coordinators and workers are left out.
//! Everything runs in one thread. So a test can take a rule out ([`tresor_vocabulary::rule::without`]), and see what is lost then.
//!
//! Read `cluster` (a cluster that holds the vault, and its backups), then `cycle` (what its leader and its workers do to free space). `log` keeps the state, and
//! `late` has what comes late. `takeover` lets another cluster take the vault. `stores` has the copies of a vault that lies in several places, and `faults` what goes
//! wrong there. `copy_target` is a second vault, for backup copies.
//! `mixed` draws stories from a seed that combine all of this with locks, keys, tenants and approvals.

mod bucket;
mod cluster;
mod copy_target;
mod cycle;
mod faults;
mod helpers;
mod late;
mod lease;
mod locked;
mod log;
mod mixed;
mod stores;
mod takeover;

pub use cluster::{Backup, Cluster, Ground, How, INDEXES};
pub use copy_target::{CopyAttempt, CopyTarget};
pub use cycle::{Due, Part, STILL, Slow, TRIES};
pub use faults::Trouble;
pub use late::{Gate, Late, LateStore};
pub use locked::{Locked, PERIOD_DAYS};
pub use log::{Kept, Log, Refused};
pub use mixed::MixedLife;
pub use stores::{ALL_ROWS, Copying};
