//! Restores of disks and of whole VMs, and instant recovery.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_coordinator_base::texts::{check_label, check_labels, check_line, check_path};
use tresor_proto::stored_texts;
use tresor_proto::stored_texts::RestoreFormat;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{PointId, VaultId};
use tresor_vocabulary::provider::TARGET;
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::kind::pinned;
use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, Notice,
    StoreRequirement,
};
use crate::State;
use crate::audit::point_name;
use crate::damage::DAMAGE_FORM;
use crate::key_slots::KEYS_FORM;
use crate::machines::PROVIDERS_FORM;
use crate::observations::OBSERVATIONS_FORM;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RestoreJob {
    pub point: PointId,
    /// The name of the worker.
    pub host: String,
    pub target: RestoreTarget,
}

impl JobKind for RestoreJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Restore.word(),
            log_version: self.target.log_version(1),
            mode: Mode::Awaited,
            host: Some(&self.host),
            reach: StoreRequirement::Any,
            point: Some(self.point),
            writes_packs: false,
            notice: Some(Notice::RestoreFailed),
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        state.check_restore(self.point, &self.host, &self.target, spec)
    }

    fn audit_entry(&self, state: &State, _: VaultId) -> (AuditAction, String) {
        audit(state, self.point, &self.host, &self.target)
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        let Self { point, host, target } = self;
        format!("restores point {point} of {} to {host}:{}", names.item, target.path)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        Ok(Message::Restore(granted(
            grant,
            self.target.message(grant.state, self.point)?,
        )))
    }

    fn complete(&self, _: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        done.counts().map(AttemptEnding::Done)
    }
}

/// Restores all disks, and defines a VM with them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MachineRestoreJob {
    pub point: PointId,
    /// The name of the worker.
    pub host: String,
    pub target: RestoreTarget,
    pub machine: MachineTarget,
}

impl MachineRestoreJob {
    pub(super) fn message(&self, state: &State) -> Result<v1::RestoreWork, LeaseError> {
        Ok(v1::RestoreWork {
            machine: Some(self.machine.message()),
            ..self.target.message(state, self.point)?
        })
    }
}

impl JobKind for MachineRestoreJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Restore.word(),
            log_version: self.target.log_version(5),
            mode: Mode::Awaited,
            host: Some(&self.host),
            reach: StoreRequirement::Any,
            point: Some(self.point),
            writes_packs: false,
            notice: Some(Notice::RestoreFailed),
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        // A provider's own machine may be one disk, and still need maps.
        let mut target = self.target.clone();
        if state.has_damage_tables() && self.machine.name.is_empty() {
            target.disk.clear();
        }
        check_machine_target(&target, &self.machine)?;
        state.check_restore(self.point, &self.host, &self.target, spec)
    }

    fn audit_entry(&self, state: &State, _: VaultId) -> (AuditAction, String) {
        audit(state, self.point, &self.host, &self.target)
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        let Self { point, host, .. } = self;
        let (item, path, machine) = (&names.item, &self.target.path, (names.shorten)(&self.machine.name));
        if machine.is_empty() {
            return format!("restores point {point} of {item} to {host}:{path}");
        }
        format!("restores point {point} of {item} to {host}:{path}, and defines machine {machine} there")
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        Ok(Message::RestoreMachine(granted(grant, self.message(grant.state)?)))
    }

    fn complete(&self, _: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        done.counts().map(AttemptEnding::Done)
    }
}

/// Starts a VM from a point at once, and writes its disks while it runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct InstantRestoreJob {
    pub point: PointId,
    /// The name of the worker.
    pub host: String,
    pub target: RestoreTarget,
    pub machine: MachineTarget,
}

impl JobKind for InstantRestoreJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Restore.word(),
            log_version: self.target.log_version(8),
            mode: Mode::Detached,
            host: Some(&self.host),
            reach: StoreRequirement::Any,
            point: Some(self.point),
            writes_packs: false,
            notice: Some(Notice::RestoreFailed),
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        check_machine_target(&self.target, &self.machine)?;
        state.check_restore(self.point, &self.host, &self.target, spec)
    }

    fn audit_entry(&self, state: &State, _: VaultId) -> (AuditAction, String) {
        audit(state, self.point, &self.host, &self.target)
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        let Self { point, host, .. } = self;
        let (item, path, machine) = (&names.item, &self.target.path, (names.shorten)(&self.machine.name));
        format!(
            "starts machine {machine} on {host} from point {point} of {item}, and writes its disks to {path} while it runs"
        )
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        Ok(Message::StartMachine(v1::RestoreWork {
            machine: Some(self.machine.message()),
            ..self.target.message(grant.state, self.point)?
        }))
    }

    fn complete(&self, _: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        done.counts().map(AttemptEnding::Done)
    }
}

/// The VM that a restore defines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineTarget {
    pub name: String,
    /// Keeps the UUID and the MAC addresses of the point.
    pub same_identity: bool,
    /// Maps the point's networks to the host's. NICs on unmapped networks come up disconnected.
    pub networks: BTreeMap<String, String>,
    /// Starts the VM after the restore.
    pub start: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreTarget {
    /// The disk's name; empty: all disks.
    pub disk: String,
    /// A file for one disk, a directory for several.
    pub path: String,
    /// `raw`, `qcow2`, …; empty: by the extension.
    pub format: String,
    /// An existing target is replaced.
    pub overwrite: bool,
    /// An existing target is compared, and only what differs is written.
    pub in_place: bool,
}

impl MachineTarget {
    #[doc(hidden)]
    pub fn message(&self) -> v1::MachineTarget {
        v1::MachineTarget {
            name: self.name.clone(),
            same_identity: self.same_identity,
            networks: self.networks.clone(),
            start: self.start,
        }
    }
}

impl RestoreTarget {
    /// The suffix of `format` for `--decrypt`. Released logs have this struct, so it cannot get another field.
    pub const DECRYPT: &str = stored_texts::DECRYPT;

    /// The provider that creates the disks, if one does.
    pub fn provider(&self) -> Option<&str> {
        Some(self.path.strip_prefix(TARGET)?.split_once(':')?.0)
    }

    /// An older leader would take the suffix for a format.
    fn log_version(&self, otherwise: u16) -> u16 {
        let format = RestoreFormat::of(&self.format);
        if stored_texts::allows_backing(&self.format) {
            DAMAGE_FORM
        } else if format.allows_damage {
            OBSERVATIONS_FORM
        } else if format.decrypts {
            KEYS_FORM
        } else if self.path.starts_with(TARGET) {
            PROVIDERS_FORM
        } else {
            otherwise
        }
    }

    pub fn message(&self, state: &State, id: PointId) -> Result<v1::RestoreWork, LeaseError> {
        let (point, format) = (pinned(state, id)?, RestoreFormat::of(&self.format));
        Ok(v1::RestoreWork {
            point: id.0.to_vec().into(),
            item: point.item.0.to_vec().into(),
            manifest: point.manifest.to_vec().into(),
            disk: self.disk.clone(),
            path: self.path.clone(),
            format: format.name.to_owned(),
            decrypt: format.decrypts,
            allow_damage: format.allows_damage,
            allow_backing: stored_texts::allows_backing(&self.format),
            rollback: None,
            origin: self.provider().map(|_| v1::RestoreOrigin {
                owner: state.owner_at_manager(point.item).unwrap_or_default().to_owned(),
                item_name: state
                    .items
                    .get(&point.item)
                    .map(|row| row.spec.name.clone())
                    .unwrap_or_default(),
                hold: String::new(),
            }),
            is_repeated: false,
            overwrite: self.overwrite,
            in_place: self.in_place,
            machine: None,
            exclude_disks: DiskPattern::texts(state.excluded_disks(state.source_of(point.item).unwrap_or(point.item))),
        })
    }
}

fn granted(grant: &Grant<'_>, work: v1::RestoreWork) -> v1::RestoreWork {
    v1::RestoreWork {
        is_repeated: grant.state.is_restore_repeated(grant.session.job),
        origin: work.origin.map(|origin| v1::RestoreOrigin {
            hold: grant.state.hold_name(grant.session.job),
            ..origin
        }),
        ..work
    }
}

fn audit(state: &State, point: PointId, host: &str, target: &RestoreTarget) -> (AuditAction, String) {
    let object = format!("{} to {host}:{}", point_name(state, point), target.path);
    (AuditAction::StartRestore, object)
}

impl State {
    fn check_restore(&self, point: PointId, host: &str, target: &RestoreTarget, spec: &JobSpec) -> Result<(), Refusal> {
        self.check_reader(point, host, spec)?;
        check_path("path", &target.path)?;
        check_line("disk", &target.disk)?;
        check_line("format", &target.format)?;
        if target.overwrite && target.in_place {
            let rule = "does not go together with in_place; choose one";
            return Err(Refusal::invalid("overwrite", rule));
        }
        // Two restores to the same path would overwrite each other.
        match self.open_restore(host, &target.path) {
            Some(job) => {
                let beside = format!(": it restores to {host}:{}", target.path);
                Err(Refusal::exists_beside("job", job, beside))
            }
            None => Ok(()),
        }
    }
}

fn check_machine_target(target: &RestoreTarget, machine: &MachineTarget) -> Result<(), Refusal> {
    // Without a name, the provider creates the VM.
    if !machine.name.is_empty() || !target.path.starts_with(TARGET) {
        check_label("machine.name", &machine.name)?;
    }
    check_labels("machine.networks", &machine.networks)?;
    if !target.disk.is_empty() {
        return Err(Refusal::invalid(
            "disk",
            "does not go together with machine, which needs all disks",
        ));
    }
    Ok(())
}
