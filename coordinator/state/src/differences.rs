//! Old and new values for the audit trail. Pure.
//!
//! These texts enter the hash chain, so they may change only with a new log version.

use std::collections::BTreeMap;

use super::command::{ItemSpec, PolicySpec};
use super::limits::LimitRates;
use super::machines::MachineSpec;

pub(crate) type Settings = Vec<(&'static str, String)>;

/// Each setting that differs, as `; name: old -> new`.
pub(crate) fn differences(before: Settings, after: Settings) -> String {
    let shown = |value: &str| {
        if value.is_empty() {
            "(none)".into()
        } else {
            value.to_owned()
        }
    };
    let changed = before.into_iter().zip(after).filter(|(old, new)| old != new);
    changed
        .map(|((name, old), (_, new))| format!("; {name}: {} -> {}", shown(&old), shown(&new)))
        .collect()
}

fn seconds(ms: i64) -> String {
    format!("{} s", ms / 1000)
}

pub(crate) fn pairs(labels: &BTreeMap<String, String>) -> String {
    Vec::from_iter(labels.iter().map(|(key, value)| format!("{key}={value}"))).join(",")
}

pub(crate) fn of_policy(spec: &PolicySpec) -> Settings {
    vec![
        ("name", spec.name.clone()),
        ("schedule", spec.schedule.clone()),
        ("retention", spec.retention.clone()),
        ("zone", spec.zone.clone()),
        ("windows", spec.windows.join(", ")),
        ("jitter", seconds(spec.jitter)),
        ("priority", spec.priority.to_string()),
        ("late_after", seconds(spec.late_after)),
    ]
}

pub(crate) fn of_item(spec: &ItemSpec, policy: &str, machine: Option<&MachineSpec>) -> Settings {
    let disks = spec
        .disks
        .iter()
        .map(|disk| format!("{}={} {}", disk.name, disk.path, disk.format).trim().to_owned());
    let of_machine = |text: fn(&MachineSpec) -> String| machine.map(text).unwrap_or_default();
    vec![
        ("name", spec.name.clone()),
        ("policy", policy.to_owned()),
        ("host", spec.host.clone()),
        ("labels", pairs(&spec.labels)),
        ("worker_labels", pairs(&spec.worker_labels)),
        ("allow_live", spec.allow_live.to_string()),
        ("allow_backing", spec.allow_backing.to_string()),
        (
            "machine",
            of_machine(|spec| spec.at.id().map(|id| id.to_string()).unwrap_or_default()),
        ),
        ("freeze", of_machine(|spec| spec.hold.word().to_owned())),
        ("mounts", of_machine(|spec| spec.mounts.join(","))),
        (
            "hook",
            of_machine(|spec| spec.hook.as_ref().map(|hook| hook.name.clone()).unwrap_or_default()),
        ),
        ("read_all_every", of_machine(|spec| spec.read_all_every.to_string())),
        ("disks", Vec::from_iter(disks).join(",")),
    ]
}

pub(crate) fn of_limit(rates: LimitRates) -> Settings {
    let number = |number: Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
    vec![
        ("upload", number(rates.upload)),
        ("download", number(rates.download)),
        ("requests", number(rates.requests.map(u64::from))),
        ("concurrency", number(rates.concurrency.map(u64::from))),
    ]
}
