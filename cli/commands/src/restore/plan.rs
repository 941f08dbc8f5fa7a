//! The output of `tresor restore --dry-run`, in standalone mode and in a cluster.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{DevicePlan, DiskPlan, RestorePlan};
use tresor_vocabulary::human;
use tresor_vocabulary::values::RestoreWay;

use crate::output::{device_change, some};

#[derive(Serialize)]
struct DiskPreview {
    name: String,
    path: String,
    format: String,
    size: u64,
    exists: bool,
    bytes_data: u64,
    bytes_fetched: u64,
    requests: u64,
    packs: u64,
    /// `new`, `replace`, `clone` or `in place`.
    way: String,
    bytes_needed: u64,
    /// None if the file system does not report it.
    bytes_free: Option<u64>,
    /// None if the worker runs an earlier version.
    bytes_written: Option<u64>,
}

#[derive(Serialize)]
pub(super) struct PreviewOutput {
    #[serde(skip)]
    time: String,
    #[serde(skip)]
    starts_now: bool,
    point: String,
    item: String,
    dry_run: bool,
    disks: Vec<DiskPreview>,
    /// The estimated duration, if known.
    seconds: Option<u64>,
    /// Why the restore would be refused.
    refused: Option<String>,
    hint: Option<String>,
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_access: Option<String>,
    /// The restore would write into the VM's present disks, after a safety point.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    rolls_back: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    devices: Vec<DevicePlan>,
}

/// The point that a plan restores.
pub(super) struct PlanSubject {
    pub(super) point: String,
    pub(super) item: String,
    /// The point's creation time, in the zone of its policy.
    pub(super) time: String,
    /// Instant recovery: the VM runs before its disks are fully restored.
    pub(super) starts_now: bool,
}

fn disk(disk: DiskPlan) -> DiskPreview {
    DiskPreview {
        name: disk.name,
        path: disk.path,
        format: disk.format,
        size: disk.size,
        exists: disk.exists,
        bytes_data: disk.bytes_data,
        bytes_fetched: disk.bytes_fetched,
        requests: disk.requests,
        packs: disk.packs,
        way: disk.way,
        bytes_needed: disk.bytes_needed,
        bytes_free: disk.bytes_free,
        bytes_written: disk.bytes_written,
    }
}

pub(super) fn answer(app: &App, of: PlanSubject, plan: RestorePlan) -> Answer {
    let shown = PreviewOutput::new(of, plan);
    app.screen.answer(&shown, || shown.text())
}

impl PreviewOutput {
    pub(super) fn new(of: PlanSubject, plan: RestorePlan) -> Self {
        Self {
            time: of.time,
            starts_now: of.starts_now,
            point: of.point,
            item: of.item,
            dry_run: true,
            disks: plan.disks.into_iter().map(disk).collect(),
            seconds: Some(plan.seconds).filter(|seconds| *seconds > 0),
            refused: some(plan.refused),
            hint: some(plan.hint),
            warnings: plan.warnings,
            key_access: some(plan.key_access),
            rolls_back: plan.rolls_back,
            devices: plan.devices,
        }
    }

    pub(super) fn text(&self) -> String {
        let mut text = format!(
            "would restore {} as of {} (point {}):",
            human::plain(&self.item),
            self.time,
            self.point
        );
        for disk in &self.disks {
            let way = RestoreWay::of(&disk.way);
            let there = match (disk.exists, way) {
                (false, _) => "",
                (true, Some(RestoreWay::Clone)) => ", which exists; it is whole until a changed clone takes its place",
                (true, Some(RestoreWay::InPlace)) => ", which exists; it cannot boot until it is complete",
                (true, _) => ", which exists",
            };
            let is_in_place = way.is_some_and(RestoreWay::writes_differences);
            let writes = disk.bytes_written.filter(|_| is_in_place);
            let writes = writes.map(|bytes| format!("; about {} to write", human::size(bytes)));
            let fetches = match disk.requests {
                0 => String::from("to fetch at most"),
                requests => format!(
                    "in {} from {}",
                    human::many(requests as usize, "request"),
                    human::many(disk.packs as usize, "pack")
                ),
            };
            text.push_str(&format!(
                "\n{} ({}, {} of data) as {} to {}{there}: {} {fetches}{}",
                human::plain(&disk.name),
                human::size(disk.size),
                human::size(disk.bytes_data),
                disk.format,
                human::plain(&disk.path),
                human::size(disk.bytes_fetched),
                writes.unwrap_or_default(),
            ));
        }
        if self.rolls_back {
            text.push_str(
                "\nthe VM would keep its definition, and its disks would first get a safety point for 7 days",
            );
        }
        let changed = Vec::from_iter(self.devices.iter().filter_map(device_change));
        text.extend(changed.iter().map(|line| format!("\n{line}")));
        if !self.devices.is_empty() {
            text.push_str(&format!(
                "\nunchanged: {}",
                human::many(self.devices.len() - changed.len(), "device")
            ));
        }
        if let Some(seconds) = self.seconds {
            let took = human::elapsed(seconds * 1000);
            text.push_str(&match self.starts_now {
                true => {
                    format!("\nthe VM would start at once, and its disks would be complete after about {took}")
                }
                false => format!("\nit would take about {took}"),
            });
        }
        if let Some(refused) = &self.refused {
            text.push_str(&format!("\nit would be refused: {}", human::plain(refused)));
            if let Some(hint) = &self.hint {
                text.push_str(&format!("\nhint: {}", human::plain(hint)));
            }
        }
        if let Some(access) = &self.key_access {
            text.push_str(&format!("\nkey access: {}", human::plain(access)));
        }
        for warning in &self.warnings {
            text.push_str(&format!("\n{}", human::plain(warning)));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown() -> PreviewOutput {
        PreviewOutput {
            time: String::from("2026-03-10T12:00:00Z"),
            starts_now: false,
            point: "ab".repeat(16),
            item: String::from("web-03"),
            dry_run: true,
            key_access: None,
            rolls_back: false,
            devices: Vec::new(),
            disks: vec![DiskPreview {
                name: String::from("vda"),
                path: String::from("/t/vda.qcow2"),
                format: String::from("qcow2"),
                size: 20 << 30,
                exists: true,
                bytes_data: 3 << 30,
                bytes_fetched: 1 << 30,
                requests: 1234,
                packs: 33,
                way: String::from("replace"),
                bytes_needed: 3 << 30,
                bytes_free: None,
                bytes_written: Some(3 << 30),
            }],
            seconds: None,
            refused: None,
            hint: None,
            warnings: Vec::new(),
        }
    }

    #[test]
    fn the_text_of_a_dry_run() {
        insta::assert_snapshot!(shown().text(), @"
        would restore web-03 as of 2026-03-10T12:00:00Z (point abababababababababababababababab):
        vda (20.0 GiB, 3.0 GiB of data) as qcow2 to /t/vda.qcow2, which exists: 1.0 GiB in 1 234 requests from 33 packs
        ");
    }

    #[test]
    fn a_restore_in_place_says_how_much_it_writes() {
        let mut shown = shown();
        shown.disks[0].way = String::from("in place");
        shown.disks[0].bytes_written = Some(5 << 20);
        let text = shown.text();
        assert!(text.contains("it cannot boot until it is complete"), "{text}");
        assert!(text.ends_with("from 33 packs; about 5.0 MiB to write"), "{text}");
    }

    #[test]
    fn a_restore_that_would_not_begin_says_so() {
        let shown = PreviewOutput {
            seconds: Some(61),
            refused: Some(String::from(
                "disk vda: /t/vda.qcow2 is in use: a QEMU process writes to it",
            )),
            hint: Some(String::from("stop the VM")),
            warnings: vec![String::from("something is lost")],
            ..shown()
        };
        let text = shown.text();
        let last: Vec<&str> = text.lines().skip(2).collect();
        assert_eq!(
            last,
            [
                "it would take about 1 min 01 s",
                "it would be refused: disk vda: /t/vda.qcow2 is in use: a QEMU process writes to it",
                "hint: stop the VM",
                "something is lost"
            ]
        );
    }
}
