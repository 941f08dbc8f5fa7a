//! The pickers of the policy editor, and the policy that they describe. Pure.

use tresor_proto::v1;

use crate::ask::Fields;
use crate::pickers::{ChecksPicker, RetentionPicker, SchedulePicker, Select, WindowPicker};

/// In a request, this interval ends a policy's drills.
const OFF: &str = "off";

pub(super) struct PolicyForm {
    pub(super) schedule: SchedulePicker,
    pub(super) zone: Select,
    pub(super) retention: RetentionPicker,
    pub(super) drill_every: Select,
    /// The intervals for which the further drill settings appear.
    pub(super) drill_intervals: Vec<String>,
    pub(super) had_drills: bool,
    pub(super) drill_windows: WindowPicker,
    pub(super) drill_checks: ChecksPicker,
    pub(super) drill_timeout: Select,
    pub(super) copy_to: Select,
    pub(super) copy_retention: RetentionPicker,
    pub(super) windows: WindowPicker,
    pub(super) jitter: Select,
    pub(super) late_after: Select,
    pub(super) together: Select,
    /// The policy uses a setting that the form folds away.
    pub(super) has_rare_settings: bool,
}

/// The drill schedule, if the policy has drills.
pub(super) fn drills_of(spec: &v1::PolicySpec) -> Option<&v1::DrillSchedule> {
    spec.drills
        .as_ref()
        .filter(|drills| !matches!(drills.every.as_str(), "" | OFF))
}

impl PolicyForm {
    /// `had_drills`: the saved policy has drills.
    pub(super) fn new(spec: &v1::PolicySpec, vaults: &[String], had_drills: bool) -> Self {
        const DRILL_INTERVALS: [&str; 5] = ["1d", "7d", "14d", "30d", "90d"];
        let drills = drills_of(spec).cloned().unwrap_or_default();
        let (checks, copies) = (
            drills.checks.unwrap_or_default(),
            spec.copies.clone().unwrap_or_default(),
        );
        let groups = [
            ("none", "None: back up each VM separately"),
            ("freeze", "Freeze the file systems of all VMs"),
            ("suspend", "Pause all VMs"),
        ];
        Self {
            schedule: SchedulePicker::new(("Schedule", "schedule"), "On demand only", &spec.schedule),
            zone: Select::new("Time zone", "zone", &spec.zone).zones(),
            retention: RetentionPicker::new(("Points to keep", "retention"), &spec.retention),
            drill_every: Select::new("Drill each VM every", "drill_every", &drills.every)
                .option("", "No scheduled drills")
                .spans(&DRILL_INTERVALS)
                .help("A drill boots the newest point in an isolated network. Without a passed drill, the VM is not safe."),
            drill_intervals: DRILL_INTERVALS.map(str::to_owned).into_iter().chain(tresor_proto::some(drills.every)).collect(),
            had_drills,
            drill_windows: WindowPicker::new(("Drills may start", "drill_windows"), &drills.windows),
            drill_checks: ChecksPicker::new("drill_checks", &checks.checks),
            drill_timeout: Select::new("Time to pass the checks", "drill_timeout", checks.timeout)
                .option("", "The usual time")
                .spans(&["5m", "10m", "30m", "1h"]),
            has_rare_settings: !copies.vault.is_empty() || !spec.windows.is_empty() || !matches!(spec.together.as_str(), "" | "none"),
            copy_to: Select::new("Backup copies in vault", "copy_to", copies.vault).option("", "No backup copies").names(vaults),
            copy_retention: RetentionPicker::new(("Backup copies to keep", "copy_retention"), &copies.retention),
            windows: WindowPicker::new(("Backups may start", "windows"), &spec.windows),
            jitter: Select::new("Spread the starts over", "jitter", &spec.jitter)
                .option("", "No spread")
                .spans(&["10m", "30m", "1h", "2h", "4h"]),
            late_after: Select::new("A backup is late after", "late_after", &spec.late_after)
                .option("", "A missed run")
                .spans(&["2h", "6h", "26h", "2d", "8d", "32d"]),
            together: Select::new("Consistency group", "together", &spec.together).options(groups),
        }
    }
}

fn read_drills(fields: &Fields) -> Option<v1::DrillSchedule> {
    match fields.text("drill_every") {
        // A request without a schedule changes none, and an older cluster knows none.
        every if every.is_empty() => fields.is("had_drills", "1").then(|| v1::DrillSchedule {
            every: OFF.to_owned(),
            ..Default::default()
        }),
        every => Some(v1::DrillSchedule {
            every,
            windows: WindowPicker::read(fields, "drill_windows"),
            checks: Some(v1::DrillChecks {
                checks: ChecksPicker::read(fields, "drill_checks"),
                timeout: fields.text("drill_timeout"),
            }),
        }),
    }
}

pub(super) fn read(fields: &Fields) -> v1::PolicySpec {
    let copy_to = fields.text("copy_to");
    v1::PolicySpec {
        name: fields.text("called"),
        schedule: SchedulePicker::read(fields, "schedule"),
        zone: fields.text("zone"),
        windows: WindowPicker::read(fields, "windows"),
        jitter: fields.text("jitter"),
        retention: RetentionPicker::read(fields, "retention"),
        priority: fields.text("priority").parse().unwrap_or_default(),
        late_after: fields.text("late_after"),
        together: fields.text("together"),
        drills: read_drills(fields),
        copies: fields.has("copy_to").then(|| v1::BackupCopies {
            retention: match copy_to.is_empty() {
                true => String::new(),
                false => RetentionPicker::read(fields, "copy_retention"),
            },
            vault: copy_to,
        }),
    }
}
