//! Handles workers' VM inventory reports, and the barrier for consistency groups.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tresor_coordinator_leader::group_barrier::{BarrierAction, BarrierStep, Group, MEET_MS};
use tresor_coordinator_leader::inventory::{PowerState, ReportedVm};
use tresor_coordinator_node::node::NodeError;
use tresor_coordinator_state::command::Work;
use tresor_coordinator_state::work::GroupBackupJob;
use tresor_proto::v1;
use tresor_vocabulary::exclusion::DiskNames;
use tresor_vocabulary::ids::{ItemId, MachineId, WorkerId};

use super::super::refused::{Answer, Refused};
use super::{AgentService, own_attempt, report_parsing};

/// Maximum VMs in one worker's report, which is more than any host runs.
const MACHINES_MAX: usize = 10_000;
/// Maximum metadata entries and dirty bitmaps that are kept per VM.
const METADATA_MAX: usize = 64;
const MARKS_MAX: usize = 256;
/// How long a call waits for the other jobs of a group. The worker then retries.
const WAIT_MAX: Duration = Duration::from_secs(25);
/// The barrier's poll interval. It is short, because guests are frozen meanwhile.
const LOOK: Duration = Duration::from_millis(10);

/// A part of the list could make it seem that all disks are excluded, so a long list is dropped.
fn disk_names(disks: &[v1::SeenDisk]) -> Vec<DiskNames> {
    const DISKS_MAX: usize = 128;
    let names = |disk: &v1::SeenDisk| DiskNames {
        target: report_parsing::cut(&disk.target),
        serial: report_parsing::cut(&disk.serial),
        path: report_parsing::cut(&disk.path),
    };
    disks.iter().filter(|_| disks.len() <= DISKS_MAX).map(names).collect()
}

/// Parses a reported VM. Oversized values are truncated, so that one odd VM does not fail the whole report.
pub(super) fn seen(message: &v1::SeenMachine) -> Answer<(MachineId, ReportedVm)> {
    let machine = MachineId(report_parsing::fixed("machines.uuid", &message.uuid)?);
    let name = match report_parsing::cut(&message.name) {
        name if name.is_empty() => machine.to_string(),
        name => name,
    };
    let metadata = message.metadata.iter().take(METADATA_MAX);
    let marks = message.marked_by.iter().take(MARKS_MAX);
    let doing = PowerState::ALL
        .into_iter()
        .find(|doing| doing.word() == message.state)
        .unwrap_or(PowerState::Off);
    let seen = ReportedVm {
        name,
        doing,
        copy: message
            .copy
            .as_ref()
            .map_or_else(|| doing.into(), super::observations::vm_copy),
        restored_from: ItemId::from_slice(&message.restored_from).ok(),
        bytes: message.bytes,
        disks: message.disks,
        disk_names: disk_names(&message.disk_names),
        metadata: metadata
            .map(|(key, value)| (report_parsing::cut(key), report_parsing::cut(value)))
            .collect(),
        missing_secret: message.missing_secret.as_deref().map(report_parsing::cut),
        marked_by: marks
            .map(|item| report_parsing::fixed("machines.marked_by", item).map(ItemId))
            .collect::<Result<_, _>>()?,
    };
    Ok((machine, seen))
}

fn reached(word: &str) -> Answer<BarrierStep> {
    BarrierStep::of(word).ok_or_else(|| Refused::invalid("reached", "must be ready, held, begun, released or loose"))
}

fn next_word(next: Option<BarrierAction>) -> &'static str {
    next.map_or("", BarrierAction::word)
}

impl AgentService {
    /// Records a worker's VM inventory, and returns the obsolete dirty bitmaps.
    pub(super) async fn report_machines(
        &self,
        worker: WorkerId,
        request: v1::ReportMachinesRequest,
    ) -> Answer<v1::ReportMachinesResponse> {
        let v1::ReportMachinesRequest {
            life,
            machines,
            drill_memory,
            inventory,
        } = request;
        let life = report_parsing::life(&life)?;
        if machines.len() > MACHINES_MAX {
            let rule = format!("must be {MACHINES_MAX} at most");
            return Err(Refused::invalid("machines", rule));
        }
        let machines = machines.iter().map(seen);
        let mut machines: BTreeMap<MachineId, ReportedVm> = machines.collect::<Result<_, _>>()?;
        // ◆ An older worker on the same host reports the VMs of drills.
        machines.retain(|machine, _| !tresor_proto::drill::is_drill(*machine));
        // ◆ A stale state would declare bitmaps obsolete that the current state needs.
        self.services.handle.barrier().await?;
        self.check_life(worker, life)?;
        // ◆ The cluster may forget an ephemeral worker while its VMs still run, so none of them counts.
        if self.services.handle.read(|state| state.is_ephemeral(worker)) {
            return Ok(v1::ReportMachinesResponse::default());
        }
        self.services.known().drills.memory.insert(worker, drill_memory);
        // Lock the state before the presence table, as the node's task does.
        let forget = self.services.handle.read(|state| {
            let marks = machines.iter().flat_map(|(machine, seen)| {
                let useless = seen.marked_by.iter();
                let useless = useless.filter(move |item| state.may_forget_marks(*machine, **item));
                useless.map(move |item| v1::Mark {
                    machine: machine.0.to_vec().into(),
                    item: item.0.to_vec().into(),
                })
            });
            let forget = marks.collect();
            self.services.known().note_machines(state, worker, machines.clone());
            if let Some(inventory) = inventory {
                self.services.resources.note_host(state, worker, inventory);
            }
            forget
        });
        self.record_locations(worker).await?;
        Ok(v1::ReportMachinesResponse { forget })
    }

    /// The group barrier: responds to a job once all jobs of its group have reached the same phase.
    pub(super) async fn gather(&self, worker: WorkerId, request: v1::GatherRequest) -> Answer<v1::GatherResponse> {
        let life = report_parsing::life(&request.life)?;
        let lease = report_parsing::lease_id(request.lease.as_ref())?;
        let reached = reached(&request.reached)?;
        let until = Instant::now() + WAIT_MAX;
        self.services.handle.barrier().await?;
        loop {
            self.check_lead()?;
            self.check_life(worker, life)?;
            let group = self.services.handle.read(|state| {
                let (job, _) = own_attempt(state, worker, lease.0, lease.1)?;
                let Work::Together(GroupBackupJob { moment, jobs, .. }) = job.spec.work else {
                    return Err(Refused::invalid("lease", "is not of a group"));
                };
                Ok(Group {
                    moment,
                    jobs,
                    is_late: self.services.now(state).since(job.created) >= MEET_MS,
                })
            })?;
            let now = self.services.clock.monotonic_ms();
            let next = self.services.known().moments.gather(group, lease, reached, now);
            if next.is_some() || Instant::now() >= until {
                let next = next_word(next).to_owned();
                return Ok(v1::GatherResponse { next });
            }
            tokio::select! {
                () = tokio::time::sleep(LOOK) => {}
                () = self.stopping.cancelled() => return Err(NodeError::Stopping.into()),
            }
        }
    }
}
