//! `tresor setup` and `tresor doctor`, for a host with the package and systemd.
//!
//! ```text
//! choices ▸ plan (pure, with drop_ins) ▸ apply        system is the real host behind the plan's port
//! ```
//! Both commands compute the same plan. `setup` applies its steps, and `doctor` reports each as a fault.
//! On such a host, `redirect` points other commands to its service.

mod apply;
mod choices;
mod console_access;
pub(super) mod coordinator_checks;
mod default_target;
pub(super) mod doctor;
mod drop_ins;
mod plan;
pub(crate) mod redirect;
pub(crate) mod root_login;
pub(super) mod setup;
pub(super) mod stale_mounts;
mod step;
mod system;
#[cfg(test)]
mod tests;
mod unit;

/// The user of all services.
const USER: &str = "tresor";
/// Their home.
const HOME: &str = "/var/lib/tresor";
