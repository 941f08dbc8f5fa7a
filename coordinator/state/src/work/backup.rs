//! Backups of one item, and of a consistency group.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{ItemId, VaultId};
use tresor_vocabulary::lineage::Lineage;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, StoreRequirement,
};
use crate::State;
use crate::audit::item_name;
use crate::command::{DiskSpec, GroupQuiesce, Outcome, VmLocator};
use crate::entry::Time;
use crate::machines::Machine;
use crate::rows::Session;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BackupJob {
    pub item: ItemId,
    /// Keeps the point until then, even if retention would expire it.
    pub keep_until: Option<Time>,
}

impl JobKind for BackupJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Backup.word(),
            log_version: 1,
            mode: Mode::Background,
            host: None,
            reach: StoreRequirement::Written,
            point: None,
            writes_packs: true,
            notice: None,
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        state.check_backup(self.item, spec)
    }

    fn audit_entry(&self, state: &State, _: VaultId) -> (AuditAction, String) {
        (AuditAction::StartBackup, item_name(state, self.item))
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        format!("backs up {} into vault {}", names.item, names.vault)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        let mut work = backup(grant.state, grant.session, self.item, 0)?;
        work.keep_until = self.keep_until.map(|until| until.to_string()).unwrap_or_default();
        Ok(match work.machine {
            Some(_) => Message::Machines(work),
            None => Message::Backup(work),
        })
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let Outcome::Backup(point) = done.outcome else {
            return complete_machines(state, done, true);
        };
        state.check_commit(done.index, done.vault, done.session, point)?;
        state.commit_point(self.item, self.keep_until, done.started, point);
        done.owe(state, vec![point.point], point.counts);
        state.catalogue_falls_behind(done.vault);
        Ok(AttemptEnding::Point(point.counts, point.point))
    }
}

/// Backs up the VMs of a consistency group that are on one host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GroupBackupJob {
    pub items: Vec<ItemId>,
    /// The number that all jobs of the group share.
    pub moment: u64,
    /// How many jobs the group has. 0: the job replicates one slow VM.
    pub jobs: u32,
    /// The VMs that got their points in earlier attempts. They have left `items`.
    pub made: Vec<MemberBackupCounts>,
}

#[doc(hidden)]
impl GroupBackupJob {
    /// How long the VMs of a batch wait for the disks of one of them. An RPO may exceed its interval by 15 s in all.
    pub const TIME_SLICE_MS: u32 = 4000;

    /// The job of a VM that has exceeded its time slice. It starts on a free permit but does not hold it, so the other VMs go on.
    pub fn of_slow_vm(item: ItemId) -> Self {
        Self {
            items: vec![item],
            moment: 0,
            jobs: 0,
            made: Vec::new(),
        }
    }

    pub fn is_of_slow_vm(&self) -> bool {
        self.jobs == 0
    }

    /// Whether the VMs of a replication job share it only to save log entries and requests.
    fn is_batch(&self) -> bool {
        self.moment == 0 && !self.is_of_slow_vm()
    }
}

impl JobKind for GroupBackupJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Backup.word(),
            log_version: 5,
            mode: Mode::Background,
            host: None,
            reach: StoreRequirement::Written,
            point: None,
            writes_packs: true,
            notice: None,
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        state.check_together(&self.items, spec)
    }

    fn audit_entry(&self, state: &State, _: VaultId) -> (AuditAction, String) {
        let items: Vec<String> = self.items.iter().map(|item| item_name(state, *item)).collect();
        (AuditAction::StartBackup, items.join(", "))
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        format!("backs up {} into vault {}", names.item, names.vault)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        let works = self
            .items
            .iter()
            .map(|item| backup(grant.state, grant.session, *item, self.moment));
        let mut works = works.collect::<Result<Vec<_>, _>>()?;
        let is_sliced =
            self.is_batch() && grant.state.has_preflight() && grant.state.replicates(grant.session.job).is_some();
        for machine in works.iter_mut().filter_map(|work| work.machine.as_mut()) {
            machine.time_slice_ms = if is_sliced { Self::TIME_SLICE_MS } else { 0 };
            machine.slow = self.is_of_slow_vm();
        }
        let mut works = works.into_iter();
        let first = works.next().ok_or(LeaseError::Missing("every machine"))?;
        Ok(Message::Machines(v1::BackupWork {
            together: works.collect(),
            ..first
        }))
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        complete_machines(state, done, false)
    }
}

/// The byte counts of one VM's point in a group backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberBackupCounts {
    pub item: ItemId,
    /// The size of the VM's disks.
    pub bytes_logical: u64,
    /// Excludes holes.
    pub bytes_read: u64,
    /// Bytes that deduplication did not find in the vault.
    pub bytes_new: u64,
    /// Bytes uploaded to the store.
    pub bytes_stored: u64,
}

fn complete_machines(state: &mut State, done: &Completed<'_>, is_one: bool) -> Result<AttemptEnding, Refusal> {
    let Outcome::Machines(machines) = done.outcome else {
        return Err(Completed::mismatch());
    };
    state.check_machines_done(done.index, (done.vault, done.session), done.work, machines)?;
    let is_short = state.replicates(done.job).is_some();
    state.take_machines(done.work, (done.started, done.epoch), machines, is_short);
    let points = machines.made.iter().map(|made| made.point.point).collect();
    done.owe(state, points, machines.counts);
    state.note_made(done.job, machines);
    state.catalogue_falls_behind(done.vault);
    if !machines.failed.is_empty() {
        state.add_stored(done.vault, machines.counts);
        state.go_on_with_failed(done.job, machines);
        return Ok(AttemptEnding::Settled);
    }
    Ok(match machines.made.first() {
        Some(made) if is_one => AttemptEnding::Point(machines.counts, made.point.point),
        _ => AttemptEnding::Done(machines.counts),
    })
}

impl State {
    /// The plan for which a job makes short points.
    pub fn replicates(&self, job: tresor_vocabulary::ids::JobId) -> Option<&tresor_coordinator_site::Plan> {
        self.recovery_plan(self.jobs.get(&job).filter(|job| job.spec.is_replication())?.spec.vault)
    }

    pub(crate) fn check_backup(&self, id: ItemId, spec: &JobSpec) -> Result<(), Refusal> {
        let item = self.items.known("item", &id)?;
        if item.spec.vault != spec.vault {
            let rule = format!("item {} is in another vault", item.spec.name);
            return Err(Refusal::invalid("vault", rule));
        }
        if !item.protected {
            return Err(Refusal::held(format!("item {} is not protected", item.spec.name)));
        }
        if let Some(job) = self.open_backup(id) {
            let beside = format!(": it backs up {}", item.spec.name);
            return Err(Refusal::exists_beside("job", job, beside));
        }
        // ◆ A scheduled time becomes a job only once, whichever leader saw that it was due.
        let is_old = matches!((spec.occurrence, item.last_occurrence), (Some(due), Some(last)) if due <= last);
        let is_old = is_old && holds(Rule::Occurrence);
        if is_old {
            return Err(Refusal::fenced(
                "this occurrence of the schedule has become a job already",
            ));
        }
        Ok(())
    }
}

/// Builds the lease message for one item. `moment` identifies its consistency group's snapshot; 0: no group.
pub(super) fn backup(state: &State, session: &Session, id: ItemId, moment: u64) -> Result<v1::BackupWork, LeaseError> {
    let item = state.items().get(&id).ok_or(LeaseError::Missing("the item"))?;
    // The session pins each item's parent. The backup may inherit only from that point, even if a newer one exists by now.
    let mut parent = None;
    for pin in &session.pins {
        let point = state
            .points()
            .get(pin)
            .ok_or(LeaseError::Missing("the pinned parent"))?;
        if point.item == id {
            parent = Some((pin, point));
        }
    }
    let point = parent.map(|(_, point)| point);
    let together = item.spec.policy.and_then(|policy| state.together().get(&policy));
    let mut together = together.filter(|_| moment != 0).copied();
    let (plan, mut row) = (state.replicates(session.job), state.machines().get(&id).cloned());
    if let Some((plan, row)) = plan.zip(row.as_mut()) {
        // Only the first point of each period freezes the guest. Each short point checks a slice, and none reads everything.
        let is_first = |every: i64| point.is_none_or(|point| point.time.0 / every < state.now().0 / every);
        if !plan.application_every.is_some_and(is_first) {
            (row.spec.hold, row.spec.hook) = (crate::command::QuiesceMode::Nothing, None);
        }
        (row.since_full, row.spec.read_all_every) = (0, u32::MAX);
        together = (moment != 0).then_some(GroupQuiesce::Freeze);
    }
    let lineage = Lineage {
        term: state.term_of(id),
        moment: 0,
        is_short: plan.is_some(),
    };
    Ok(v1::BackupWork {
        item: id.0.to_vec().into(),
        item_name: item.spec.name.clone(),
        disks: item.spec.disks.iter().map(disk).collect(),
        parent: parent.map(|(id, _)| id.0.to_vec()).unwrap_or_default().into(),
        parent_manifest: point.map(|point| point.manifest.to_vec()).unwrap_or_default().into(),
        parent_harmed: point.is_some_and(|point| point.harmed),
        keep_until: String::new(),
        allow_live: item.spec.allow_live,
        allow_backing: item.spec.allow_backing,
        helpers: Vec::new(),
        machine: row.map(|row| v1::MachineWork {
            exclude_disks: DiskPattern::texts(state.excluded_disks(id)),
            ..machine(&row, together, moment)
        }),
        lineage: tresor_proto::site::lineage_message(lineage),
        together: Vec::new(),
    })
}

fn machine(row: &Machine, together: Option<GroupQuiesce>, moment: u64) -> v1::MachineWork {
    let spec = &row.spec;
    let hook = spec.hook.as_ref();
    let mut located = v1::MachineWork::default();
    match &spec.at {
        VmLocator::Libvirt(machine) => located.uuid = machine.0.to_vec().into(),
        VmLocator::Qmp(socket) => located.qmp.clone_from(socket),
        VmLocator::Provider(text) => located.provider.clone_from(text),
        VmLocator::Offered => located.offer = Some(String::new()),
    }
    let read_all = match row.distrusted {
        Some(_) => "distrusted",
        None if row.is_check_due() => "due",
        None => "",
    };
    v1::MachineWork {
        freeze: together
            .map_or(spec.hold, |together| together.hold(spec.hold))
            .word()
            .to_owned(),
        mounts: spec.mounts.clone(),
        hook: hook.map(|hook| hook.name.clone()).unwrap_or_default(),
        hook_may_fail: hook.is_some_and(|hook| hook.may_fail),
        hook_limit_ms: hook.map_or(0, |hook| hook.limit_ms),
        read_all: read_all.to_owned(),
        moment,
        ..located
    }
}

fn disk(disk: &DiskSpec) -> v1::Disk {
    v1::Disk {
        name: disk.name.clone(),
        path: disk.path.clone(),
        format: disk.format.clone(),
    }
}
