//! Mass restores and their previews as text.

use jiff::Timestamp;
use tresor_proto::v1::{MassRestore, MassRestoreItem};
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::values::JobState;

fn size(bytes: u64) -> String {
    if bytes == 0 { String::new() } else { human::size(bytes) }
}

fn counts(of: &MassRestore) -> String {
    let counts = [
        (of.done, JobState::Done),
        (of.running, JobState::Running),
        (of.queued, JobState::Queued),
        (of.failed, JobState::Failed),
        (of.cancelled, JobState::Cancelled),
    ];
    let texts = counts.iter().filter(|(count, _)| *count > 0);
    Vec::from_iter(texts.map(|(count, state)| format!("{count} {}", state.word()))).join(", ")
}

/// One line about a mass restore, with the command that repeats its failed items.
pub(crate) fn standing(of: &MassRestore) -> String {
    let text = format!("mass restore {}: {}", of.id, counts(of));
    match of.failed + of.cancelled {
        0 => text,
        _ => format!("{text}; `tresor mass-restore retry {}` repeats the rest", of.id),
    }
}

fn note(item: &MassRestoreItem) -> String {
    match (
        item.bytes_done.saturating_mul(100).checked_div(item.bytes_total),
        item.why.as_str(),
    ) {
        (Some(percent), "") => format!("{percent} %"),
        (Some(percent), why) => format!("{percent} %; retrying: {why}"),
        (None, why) => why.to_owned(),
    }
}

pub(crate) fn text(of: &MassRestore) -> String {
    let mut table = Table::new(&["ITEM", ">PRIORITY", "POINT OF", "HOST", ">JOB", "STATE", "NOTE"]);
    for item in &of.items {
        table.row([
            item.name.clone(),
            item.priority.to_string(),
            human::in_zone(&item.time, &item.zone),
            item.host.clone(),
            if item.job == 0 {
                String::new()
            } else {
                item.job.to_string()
            },
            item.state.clone(),
            note(item),
        ]);
    }
    format!("{}\n{}", table.render().trim_end(), standing(of))
}

/// The totals of a preview.
pub(crate) fn totals(of: &MassRestore) -> String {
    let ready = of.items.iter().filter(|item| item.state() == Some(JobState::Queued));
    let hosts = std::collections::BTreeSet::from_iter(ready.clone().map(|item| &item.host));
    let obstacles = match of.failed {
        0 => String::new(),
        failed => format!("; {failed} cannot be restored as asked"),
    };
    format!(
        "together: {} to {}, with {} to download and {} to write, in about {}{obstacles}",
        human::many(ready.clone().count(), "item"),
        human::many(hosts.len(), "host"),
        human::size(ready.clone().map(|item| item.bytes_fetched).sum()),
        human::size(ready.map(|item| item.bytes_needed).sum()),
        human::elapsed(of.seconds.max(1).saturating_mul(1000)),
    )
}

pub(crate) fn preview(of: &MassRestore) -> String {
    let headings = [
        "ITEM",
        ">PRIORITY",
        "POINT",
        "OF",
        "TO",
        ">DOWNLOAD",
        ">SPACE",
        ">MEMORY",
        "OBSTACLE",
    ];
    let mut table = Table::new(&headings);
    for item in &of.items {
        table.row([
            item.name.clone(),
            item.priority.to_string(),
            item.point.chars().take(8).collect(),
            human::in_zone(&item.time, &item.zone),
            if item.host.is_empty() {
                String::new()
            } else {
                format!("{}:{}", item.host, item.path)
            },
            size(item.bytes_fetched),
            size(item.bytes_needed),
            size(item.memory),
            item.why.clone(),
        ]);
    }
    format!("{}\n{}", table.render().trim_end(), totals(of))
}

pub(super) fn list(all: &[MassRestore], now: Timestamp) -> String {
    if all.is_empty() {
        return String::from("no mass restores");
    }
    let mut table = Table::new(&[">NUMBER", "AGE", "TO", "STATE", "ITEMS"]);
    for one in all {
        table.row([
            one.id.to_string(),
            human::ago(&one.created, now),
            format!("{}:{}", one.hosts.join(","), one.path),
            one.state.clone(),
            counts(one),
        ]);
    }
    table.render()
}
