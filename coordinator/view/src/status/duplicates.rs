//! Warns of VMs that several hosts define, and of worker identities that several hosts use.

use std::collections::BTreeSet;

use tresor_coordinator_leader::registration;
use tresor_coordinator_leader::sources::{Activity, SourceProblem, VmCopies};
use tresor_coordinator_state::observations::OBSERVATIONS_FORM;
use tresor_vocabulary::ids::WorkerId;

use super::ClusterView;
use super::attention::{NAMED_MAX, listed};
use crate::convert::worker_name;
use crate::machine::source_cure;
use crate::status::warnings::Warnings;

pub(super) fn vms(seen: ClusterView<'_>, said: &mut Warnings) {
    let ClusterView { state, presence, .. } = seen;
    let (mut urgent, mut leftovers) = (Vec::new(), Vec::new());
    let mut unchecked = BTreeSet::new();
    for (id, _) in state.machines().iter() {
        let item = state
            .items()
            .get(id)
            .filter(|item| item.protected && !state.is_standby(item.spec.vault));
        let Some(name) = item.map(|item| &item.spec.name) else {
            continue;
        };
        if let Some(moved) = state.unconfirmed_move(*id) {
            let to = &moved.to;
            urgent.push(format!(
                "Source worker {to} reports that VM {name} has moved there. Its earlier points neither expire nor reach that host. If that is right: tresor item locate {name} --worker {to}"
            ));
        }
        let copies = VmCopies::of(state, presence, *id);
        let source = match copies.source() {
            Ok(source) => source,
            Err(SourceProblem::Unseen) => continue,
            // That host may not have reported to this leader yet.
            Err(SourceProblem::Elsewhere(_)) if !presence.knows_machines(seen.now_ms) => continue,
            Err(problem) => {
                urgent.push(format!(
                    "VM {name} is not backed up, because {problem}. To go on, {}",
                    source_cure(presence, name, &problem)
                ));
                continue;
            }
        };
        if is_outdated(seen, source) {
            unchecked.insert(worker_name(state, source));
        }
        for (other, activity) in copies.other_copies() {
            if !presence.is_present(state, other, seen.now_ms) {
                continue;
            }
            let (source, other) = (worker_name(state, source), worker_name(state, other));
            match activity {
                Activity::Active => urgent.push(format!(
                    "Both {source} and {other} report that they run VM {name}. Backups read it on {source}. Unless it has just migrated, stop the wrong copy"
                )),
                Activity::Defined | Activity::Stopped | Activity::Migrated => leftovers.push(format!("{name} on {other}")),
                Activity::Unspecified => {}
            }
        }
    }
    append_some(said, urgent, "VMs have no certain source: tresor item discover");
    if !unchecked.is_empty() {
        said.push(format!(
            "These workers run an older version, and may back up the old disks of a VM that has just migrated: {}. Upgrade them",
            listed(unchecked.iter().map(String::as_str))
        ));
    }
    if !leftovers.is_empty() {
        said.push(format!(
            "Backups ignore these second copies of VMs, whose disks may be outdated: {}. Undefine them, so that nobody starts them",
            listed(leftovers.iter().map(String::as_str))
        ));
    }
}

/// Whether a worker's backups read a VM without asking the leader. Workers of such a version report no host either.
fn is_outdated(seen: ClusterView<'_>, worker: WorkerId) -> bool {
    let records_hosts = seen.state.marks().form >= OBSERVATIONS_FORM && !seen.presence.is_of_home();
    records_hosts && seen.state.worker_host(worker).is_none()
}

pub(super) fn workers(seen: ClusterView<'_>, said: &mut Warnings) {
    let warnings = BTreeSet::from_iter(registration::duplicates(seen.presence, seen.now_ms)).into_iter().filter_map(|(worker, other)| {
        let row = seen.state.workers().get(&worker).filter(|row| !row.removed)?;
        Some(format!(
            "Worker {} belongs to host {}, so a second process with its identity on host {other} is refused. Check which of them is the clone; the refused process logs what to do",
            row.name, row.facts.host
        ))
    });
    append_some(
        said,
        warnings.collect(),
        "hosts use the identity of another host's worker",
    );
}

/// Appends the first warnings, and counts the others in a sentence that ends with `rest`.
fn append_some(said: &mut Warnings, warnings: Vec<String>, rest: &str) {
    let more = warnings.len().saturating_sub(NAMED_MAX);
    said.extend(warnings.into_iter().take(NAMED_MAX));
    if more > 0 {
        said.push(format!("{more} more {rest}"));
    }
}
