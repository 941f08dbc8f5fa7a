//! Helpers to print a cluster's responses. An empty string on the wire means a missing value, which is null in `--json`.

use std::collections::BTreeMap;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_proto::v1::ServedDisk;
use tresor_worker::served::Served;

pub use tresor_coordinator::view::fields::some;

/// What to do about a schedule in a home without a running node.
pub const RUN_SCHEDULES: &str =
    "keep `tresor node start` or the service tresor-node running, or start the backups from cron";

/// Labels in the form that people type: `site=a,tier=gold`.
pub fn labels(labels: &BTreeMap<String, String>) -> String {
    let texts: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    texts.join(",")
}

/// An exported disk and its address.
#[derive(Debug, Serialize)]
pub(crate) struct ServedOutput {
    pub name: String,
    pub size: u64,
    pub address: String,
}

impl From<ServedDisk> for ServedOutput {
    fn from(disk: ServedDisk) -> Self {
        Self {
            name: disk.name,
            size: disk.size,
            address: disk.address,
        }
    }
}

impl From<Served> for ServedOutput {
    fn from(disk: Served) -> Self {
        Self {
            name: disk.name,
            size: disk.size,
            address: disk.address,
        }
    }
}

/// A suffix that says whether a VM's disk was read incrementally or in full, and why. Empty for other disks.
pub fn how_read(read: Option<&str>) -> String {
    match read {
        None => String::new(),
        Some(read @ "changes") => format!(" ({read})"),
        Some(why) => format!(" (all of it: {why})"),
    }
}

/// Prints a note if the list is not complete.
pub(crate) fn note_more(app: &App, more: bool, rows: usize) {
    if more {
        app.screen
            .note(&format!("showing only the first {rows}; --limit 0 shows all"));
    }
}

/// A line for a device that a plan maps or drops.
pub(crate) fn device_change(plan: &tresor_proto::v1::DevicePlan) -> Option<String> {
    let line = tresor_vocabulary::human::plain(&format!("{} is {}: {}", plan.device, plan.fate, plan.detail));
    (plan.fate() != Some(tresor_vocabulary::values::DeviceFate::Same)).then_some(line)
}
