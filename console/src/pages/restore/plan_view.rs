//! Turns a restore plan into display text. Pure.

use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::values::DeviceFate;

use super::restore_form::{RestoreMode, command, is_machine};
use crate::clock::Clock;
use crate::labels::many;
use crate::pages::items::host_of;
use crate::reply::PageError;

/// The lines of the plan. The template omits empty ones, which are not known yet.
#[derive(Debug, Default)]
pub(in crate::pages) struct RestorePlanView {
    /// A worker has inspected the target.
    pub(super) is_looked: bool,
    pub(super) is_damaged: bool,
    pub(super) reads: String,
    pub(super) writes: String,
    pub(super) files: Vec<String>,
    /// The existing data that the restore overwrites.
    pub(super) replaces: String,
    pub(super) loses: String,
    /// The devices of the VM that are mapped or dropped.
    pub(super) devices: Vec<String>,
    pub(super) takes: String,
    pub(super) then: String,
    pub(super) refused: String,
    pub(super) hint: String,
    pub(super) warnings: Vec<String>,
    pub(super) key_access: String,
    pub(super) button: String,
    pub(super) commands: Vec<String>,
}

#[derive(Clone, Copy)]
pub(super) struct PreviewInput<'r> {
    pub(super) way: RestoreMode,
    pub(super) point: &'r v1::Point,
    pub(super) item: &'r v1::Item,
    pub(super) requests: &'r [v1::StartRestoreRequest],
}

/// Merges the plans of several disks.
pub(super) fn joined(plans: Vec<v1::RestorePlan>) -> v1::RestorePlan {
    plans.into_iter().fold(v1::RestorePlan::default(), |mut all, plan| {
        all.disks.extend(plan.disks);
        all.devices.extend(plan.devices);
        all.networks.extend(plan.networks);
        all.rolls_back |= plan.rolls_back;
        all.seconds += plan.seconds;
        all.warnings.extend(plan.warnings);
        // A warning outranks `OK`.
        all.key_access = std::mem::take(&mut all.key_access).max(plan.key_access);
        if all.refused.is_empty() {
            (all.refused, all.hint) = (plan.refused, plan.hint);
        }
        all
    })
}

/// Turns a refusal into a plan that shows it. Other errors pass through.
pub(in crate::pages) fn refusal(trouble: PageError) -> Result<v1::RestorePlan, PageError> {
    let (refused, hint) = match trouble {
        PageError::Refused { message, hint, .. } => (message, hint),
        PageError::Missing(message) => (message, String::new()),
        trouble => return Err(trouble),
    };
    Ok(v1::RestorePlan {
        refused,
        hint,
        ..v1::RestorePlan::default()
    })
}

/// `about 4 min`
pub(in crate::pages) fn about(seconds: u64) -> String {
    let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
    format!("about {}", human::age(seconds.max(60)))
}

fn device_change(plan: &v1::DevicePlan) -> Option<String> {
    (plan.fate() != Some(DeviceFate::Same)).then(|| format!("{} is {}: {}", plan.device, plan.fate, plan.detail))
}

fn writes(of: PreviewInput<'_>, host: &str, disks: &[v1::DiskPlan]) -> String {
    match (of.way, disks.len()) {
        (RestoreMode::Over, 0) => format!("Into its own disks on {host}"),
        (RestoreMode::Over, some) => format!("Into {} on {host}", many(some as u64, "disk")),
        (RestoreMode::Managed, _) => format!("New volumes in {host}"),
        (_, 0) => format!("New files on {host}"),
        (_, some) => format!("{} on {host}:", many(some as u64, "new file")),
    }
}

fn then(of: PreviewInput<'_>, host: &str) -> String {
    let name = of.item.spec.as_ref().map_or("", |spec| spec.name.as_str());
    let target = of.requests.first().and_then(|request| request.machine.as_ref());
    match (of.way, target) {
        (RestoreMode::Over, _) => format!("Start {name} again when the job is done."),
        (RestoreMode::Managed, _) => format!("{host} starts a new server at once. A single volume is not attached."),
        (_, None) => String::from("The new files are not attached to any VM."),
        (_, Some(target)) => {
            let start = match (target.start, of.requests.iter().any(|request| request.start_now)) {
                (true, true) => "Instant recovery: the VM starts at once.",
                (true, false) => "The VM starts after the restore.",
                (false, _) => "The VM is not started.",
            };
            match (target.same_identity, host_of(of.item)) {
                (true, "") => format!("{start} It keeps the MAC addresses of the original VM, which must stay off."),
                (true, old) => {
                    format!("{start} It keeps the MAC addresses of the original VM on {old}, which must stay off.")
                }
                (false, _) => format!("{start} It gets new MAC addresses on {host}, so both VMs can run."),
            }
        }
    }
}

/// `plan` is none until a worker has inspected the target.
pub(super) fn sketch(of: PreviewInput<'_>, plan: Option<&v1::RestorePlan>, clock: &Clock) -> RestorePlanView {
    let spec = of.item.spec.clone().unwrap_or_default();
    let host = match of.way {
        RestoreMode::Managed => &of.item.manager,
        _ => of.requests.first().map_or("", |request| request.host.as_str()),
    };
    let disks = plan.map_or(&[][..], |plan| plan.disks.as_slice());
    let sum = |part: fn(&v1::DiskPlan) -> u64| -> u64 { disks.iter().map(part).sum() };
    let there: Vec<&v1::DiskPlan> = disks.iter().filter(|disk| disk.exists).collect();
    let there_bytes: u64 = there.iter().map(|disk| disk.size).sum();
    let is_over = of.way == RestoreMode::Over;
    let time = clock.short(&of.point.time);
    let name = match of.item.newest_point == of.point.id {
        true => spec.name.as_str(),
        false => of.point.id.as_str(),
    };
    RestorePlanView {
        is_looked: plan.is_some(),
        is_damaged: of.point.harmed,
        reads: match disks {
            [] => String::new(),
            _ => format!(
                "{} from vault {}",
                human::size(sum(|disk| disk.bytes_fetched)),
                spec.vault
            ),
        },
        writes: writes(of, host, disks),
        files: disks
            .iter()
            .filter(|_| of.way != RestoreMode::Managed)
            .map(|disk| disk.path.clone())
            .collect(),
        devices: plan
            .iter()
            .flat_map(|plan| &plan.devices)
            .filter_map(device_change)
            .collect(),
        replaces: match there.len() {
            some if plan.is_some_and(|plan| plan.rolls_back) => format!(
                "{}, {}. A safety point keeps their current contents for 7 days. The VM keeps its definition.",
                many(some as u64, "disk"),
                human::size(there_bytes)
            ),
            0 if is_over => format!("The current contents of the disks of {}.", spec.name),
            0 => String::new(),
            some => format!(
                "{}, {}. Their current contents are lost, unless a recovery point has them.",
                many(some as u64, "disk"),
                human::size(there_bytes)
            ),
        },
        loses: format!("Changes to {} after {time}", spec.name),
        takes: match plan.map_or(0, |plan| plan.seconds) {
            0 => String::new(),
            seconds => about(seconds),
        },
        then: then(of, host),
        refused: plan.map(|plan| clock.sentence(&plan.refused)).unwrap_or_default(),
        hint: match plan.map_or("", |plan| &plan.hint) {
            // The page has no such option.
            hint if hint.contains("--overwrite") => String::from("choose another directory or name"),
            hint => hint.to_owned(),
        },
        key_access: plan.map(|plan| plan.key_access.clone()).unwrap_or_default(),
        warnings: plan.map_or_else(Vec::new, |plan| {
            plan.warnings.iter().map(|warning| clock.sentence(warning)).collect()
        }),
        button: match (is_over, is_machine(of.item)) {
            (true, true) => format!("Replace {} on {host}", spec.name),
            (true, false) => format!("Replace {} on {host}", many(of.requests.len() as u64, "disk")),
            (false, _) => format!("Restore to {host}"),
        },
        commands: of.requests.iter().map(|request| command(request, name)).collect(),
    }
}
