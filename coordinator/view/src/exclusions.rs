//! Checks the excluded disks of a request against the disks that workers report. Pure.

use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, MachineSpec};
use tresor_coordinator_state::extensions::Extension;
use tresor_proto::v1;
use tresor_vocabulary::disk_record::{Consent, DiskRecord, RecordedDisk};
use tresor_vocabulary::exclusion::{AllExcluded, DiskPattern, Exclusion, PATTERNS_MAX};
use tresor_vocabulary::ids::ItemId;

use crate::disk_coverage;
use crate::error::{RequestError, shown};

const FIELD: &str = "exclude_disks";

pub fn patterns(texts: &[String]) -> Result<Vec<DiskPattern>, RequestError> {
    if texts.len() > PATTERNS_MAX {
        return Err(RequestError::invalid(
            FIELD,
            format!("must have at most {PATTERNS_MAX} patterns"),
        ));
    }
    let parse = |text: &String| {
        text.parse()
            .map_err(|rule| RequestError::invalid(FIELD, format!("{}: {rule}", shown(text))))
    };
    texts.iter().map(parse).collect()
}

/// Adds the patterns of `asked` to a command that protects or changes a VM. Other commands stay as they are.
pub fn extend(
    state: &State,
    presence: &Presence,
    command: Command,
    asked: Option<&v1::MachineSpec>,
) -> Result<Command, RequestError> {
    let (Command::ProtectMachine { machine, .. } | Command::SetMachine { machine, .. }, Some(asked)) =
        (&command, asked)
    else {
        return Ok(command);
    };
    let patterns = patterns(&asked.exclude_disks)?;
    if patterns == state.kept_exclusions(&command) {
        return Ok(command);
    }
    applied(presence, machine, &patterns).map_err(|error| RequestError::invalid(FIELD, error.to_string()))?;
    Ok(command.extended(Some(Extension::ExcludedDisks(patterns))))
}

/// The disks that an item's next backup would leave out by consent, and the warnings about its disks.
pub fn of_item(state: &State, presence: &Presence, item: ItemId) -> Exclusion {
    let patterns = state.excluded_disks(item);
    let seen = state
        .machines()
        .get(&item)
        .and_then(|row| presence.machines().place(row.spec.at.id()?));
    let seen = seen.map_or(&[][..], |(_, seen)| &seen.disk_names);
    let none = DiskRecord::default();
    let record = state.disk_record(item).unwrap_or(&none);
    // A worker reports only the disks that a backup can read. Without a report, the last backup knows best.
    let recorded = record.disks.iter().filter(|disk| disk.is_unreadable || seen.is_empty());
    let disks = Vec::from_iter(seen.iter().map(RecordedDisk::of).chain(recorded.cloned()));
    let mut exclusion = Exclusion::default();
    match record.next(disks, patterns) {
        Ok(next) if next.disks.is_empty() => {}
        Ok(next) => {
            let excluded = next.disks.iter().filter(|disk| disk.consent == Consent::Given);
            exclusion.targets = excluded.map(|disk| disk.target.clone()).collect();
            exclusion.warnings = next.unused_patterns();
        }
        Err(error) => exclusion.warnings.push(error.to_string()),
    }
    let findings = disk_coverage::findings(state, item).into_iter();
    exclusion
        .warnings
        .extend(findings.map(|finding| finding.text(state, item)));
    exclusion
}

/// Without a report about the VM's disks, only its backups can check the patterns.
fn applied(presence: &Presence, machine: &MachineSpec, patterns: &[DiskPattern]) -> Result<Exclusion, AllExcluded> {
    match machine.at.id().and_then(|id| presence.machines().place(id)) {
        Some((_, seen)) if !seen.disk_names.is_empty() => Exclusion::of(patterns, &seen.disk_names),
        _ => Ok(Exclusion::default()),
    }
}
