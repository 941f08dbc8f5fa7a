//! Drives recovery plans. Pure: the state has all progress, so a new leader simply goes on.
//!
//! `runs` advances failovers, releases and drills. `replication` makes and expires short points.
//! `periodic` queues all other jobs, `choice` picks points and hosts, and `readiness` says what would hinder a failover.
//! `preflight` holds a release until both sites are ready, and `reports` tells the other site. `preview` describes what a run does to each VM.

mod choice;
#[doc(hidden)]
pub mod exclusions;
mod periodic;
mod power;
mod preflight;
mod preview;
mod readiness;
mod replication;
mod reports;
mod runs;
mod steps;
mod volumes;
mod warnings;

use std::collections::BTreeMap;

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, Failure, JobSpec, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{VaultState, Worker};
use tresor_coordinator_state::site::{Action, Plan, Run, Site, SiteChange, SiteEvidence, SiteTask, StepSlot};
use tresor_coordinator_state::work::SiteJob;
use tresor_proto::protocol_level;
use tresor_proto::site::SiteOperation;
use tresor_vocabulary::ids::{ItemId, PointId, VaultId, WorkerId};

use crate::Presence;
use crate::inventory::PowerState;
use crate::placement::{machine_of, unreached_store};
use crate::sources::{VmCopies, awaits_fence};

pub use choice::{ChoiceError, Gap};
#[doc(hidden)]
pub use readiness::PlanCondition;
pub use readiness::Readiness;
pub(crate) use replication::is_needed;

const SECOND: i64 = 1000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;

type Machines = Vec<(ItemId, Option<PointId>)>;

/// When the leader last scanned each plan, in monotonic milliseconds. Runs advance in every pass.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scans {
    upkeep: BTreeMap<VaultId, u64>,
    expiry: BTreeMap<VaultId, u64>,
    slow: BTreeMap<VaultId, replication::SlowVms>,
    /// Since when this leader has seen VMs off.
    seen_off: BTreeMap<VaultId, BTreeMap<ItemId, Time>>,
}

/// One plan as the leader sees it now.
#[derive(Clone, Copy)]
pub struct SiteView<'s> {
    pub state: &'s State,
    pub presence: &'s Presence,
    pub vault: VaultId,
    pub site: &'s Site,
    pub now: Time,
    pub now_ms: u64,
}

/// The next commands of all plans.
pub fn due(state: &State, presence: &mut Presence, now: Time, now_ms: u64) -> Vec<Command> {
    let mut commands = Vec::new();
    for (&vault, site) in state.sites().iter() {
        let is_due = |scans: &mut BTreeMap<VaultId, u64>, pause: i64| {
            let is_due = scans.get(&vault).is_none_or(|at| now_ms >= at + pause.unsigned_abs());
            if is_due {
                scans.insert(vault, now_ms);
            }
            is_due
        };
        // A scan takes time for each VM, so large plans get fewer.
        let scans = is_due(&mut presence.scans.upkeep, 2 * site.record.members.len() as i64);
        let expires = scans && is_due(&mut presence.scans.expiry, 5 * MINUTE);
        if presence.lacks_key(state, vault) {
            continue;
        }
        if scans {
            presence.scans.slow.entry(vault).or_default().update(state, vault);
        }
        let mut seen_off = presence.scans.seen_off.remove(&vault).unwrap_or_default();
        let view = SiteView {
            state,
            presence,
            vault,
            site,
            now,
            now_ms,
        };
        commands.extend(view.catalogue());
        commands.extend(site.run.iter().chain(&site.drill).flat_map(|run| view.advance(run)));
        if scans {
            commands.extend(view.periodic());
            commands.extend(view.track_power(&mut seen_off));
        }
        let replicates = !presence.is_of_one_command() || view.run_at(Action::Replicate).is_some();
        if let Some(plan) = site
            .record
            .plan
            .as_ref()
            .filter(|_| scans && view.is_primary() && replicates)
        {
            commands.extend(view.cancel_split_batches());
            commands.extend(view.replicate(plan));
            if expires {
                commands.extend(view.expire(plan));
            }
        }
        presence.scans.seen_off.insert(vault, seen_off);
    }
    commands
}

/// The protected libvirt VMs of a vault that a plan names, each with the first step that does.
pub fn members(state: &State, vault: VaultId, plan: &Plan) -> BTreeMap<ItemId, usize> {
    let member = |id| {
        let item = state.items().get(&id).filter(|item| item.protected)?;
        machine_of(state, id)?;
        let (step, _) = plan.groups().find(|(_, group)| {
            group
                .patterns
                .iter()
                .any(|pattern| crate::rules::fits(pattern, &item.spec.name))
        })?;
        Some((id, step))
    };
    state.items_of(vault).filter_map(member).collect()
}

fn by_host<'h>(machines: impl Iterator<Item = (&'h str, ItemId, Option<PointId>)>) -> BTreeMap<&'h str, Machines> {
    let mut hosts: BTreeMap<&str, Machines> = BTreeMap::new();
    machines.for_each(|(host, item, point)| hosts.entry(host).or_default().push((item, point)));
    hosts
}

impl<'s> SiteView<'s> {
    pub fn is_standby(self) -> bool {
        self.state.is_standby(self.vault)
    }

    /// A recovered cluster is neither primary nor standby until it has its claim.
    fn is_primary(self) -> bool {
        self.state
            .vaults()
            .get(&self.vault)
            .is_some_and(|row| matches!(row.state, VaultState::Ready(_)))
    }

    fn evidence(self) -> &'s SiteEvidence {
        self.state.site_evidence(self.vault)
    }

    /// The run, if it is running this action now.
    fn run_at(self, action: Action) -> Option<&'s Run> {
        self.site.run.as_ref().filter(|run| run.is_at(action))
    }

    /// Whether the open run takes a failover back, or cancels that, and the VM has not run here.
    fn is_withdrawn(self, item: ItemId) -> bool {
        self.site.active_run().is_some() && self.evidence().withdrawn.contains(&item)
    }

    /// The heartbeat interval, ten seconds. Short pauses are multiples of it.
    fn beat(self) -> i64 {
        self.presence.timing().beat_ms as i64
    }

    pub fn name(self, item: ItemId) -> &'s str {
        let member = self.site.record.members.get(&item).map(|member| &member.name);
        member
            .or_else(|| Some(&self.state.items().get(&item)?.spec.name))
            .map_or("?", String::as_str)
    }

    /// The live hosts here that have a VM, the one that runs it first.
    pub fn sightings(self, item: ItemId) -> Vec<(&'s str, PowerState)> {
        let uuid = self
            .site
            .record
            .members
            .get(&item)
            .map(|member| member.uuid)
            .or_else(|| machine_of(self.state, item));
        let seen = uuid
            .into_iter()
            .flat_map(|uuid| self.presence.machines().sightings(uuid));
        let seen = seen.filter(|(worker, _)| self.presence.is_present(self.state, *worker, self.now_ms));
        seen.filter_map(|(worker, power)| Some((self.state.workers().get(&worker)?.name.as_str(), power)))
            .collect()
    }

    /// ◆ The live host with a VM's current disks. A release of an abandoned copy would leave the real VM running.
    fn source_of(self, item: ItemId) -> Option<(&'s str, PowerState)> {
        let copies = VmCopies::of(self.state, self.presence, item);
        let location = self.state.location(item);
        self.sightings(item)
            .into_iter()
            .find(|(host, power)| match awaits_fence(self.state, item, host) {
                true => *power != PowerState::Off || location.is_none_or(|location| location.worker == *host),
                false => self.state.worker_named(host).is_some_and(|id| !copies.rules_out(id)),
            })
    }

    fn host_of(self, item: ItemId) -> Option<&'s str> {
        self.sightings(item).first().map(|(host, _)| *host)
    }

    fn is_usable(self, id: WorkerId, worker: &Worker) -> bool {
        !worker.removed
            && !worker.drained
            && worker.facts.jobs
            && !self.state.is_ephemeral(id)
            && self.presence.is_present(self.state, id, self.now_ms)
            && !self.presence.without_checks.contains(&id)
            && unreached_store(self.state, worker, self.vault).is_none()
    }

    fn worker(self, name: &str) -> Option<&'s Worker> {
        let id = self.state.worker_named(name)?;
        self.state
            .workers()
            .get(&id)
            .filter(|worker| self.is_usable(id, worker))
    }

    /// Whether a host's worker rehearses starts, and skips the checks that nothing has changed for.
    fn rehearses(self, host: &str) -> bool {
        let level = self.state.worker_named(host).map(|id| self.state.protocol_level(id));
        level.is_some_and(|level| level >= protocol_level::REHEARSALS)
    }

    fn workers(self) -> impl Iterator<Item = (WorkerId, &'s Worker)> {
        self.state
            .workers()
            .iter()
            .map(|(id, row)| (*id, row))
            .filter(move |(id, row)| self.is_usable(*id, row))
    }

    /// A worker for a task of the whole site, if possible one that reaches all stores. The choice rotates, so one broken host blocks nothing.
    fn any_worker(self) -> Option<&'s str> {
        let stores = self.state.regions(self.vault);
        let (able, others): (Vec<_>, Vec<_>) = self
            .workers()
            .filter(|(id, _)| !self.state.is_source(*id))
            .partition(|(_, worker)| stores.keys().all(|url| crate::placement::reaches_store(worker, url)));
        let workers = if able.is_empty() { others } else { able };
        Some(&workers[(self.nonce() as usize).checked_rem(workers.len())?].1.name)
    }

    /// A number that differs between clusters and between log positions.
    fn nonce(self) -> u64 {
        let cluster = self.state.cluster().map(|cluster| cluster.id).unwrap_or_default();
        let hash = blake3::Hasher::new()
            .update(&cluster)
            .update(&self.state.marks().applied.to_le_bytes())
            .finalize();
        u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }

    #[doc(hidden)]
    #[deprecated(note = "use `job_for`")]
    pub fn job(self, task: SiteTask, host: &str, machines: Machines) -> SiteJob {
        let job = self.job_for(SiteOperation::Read, host, machines);
        SiteJob { task, ..job }
    }

    pub fn job_for(self, operation: SiteOperation, host: &str, machines: Machines) -> SiteJob {
        let (task, force, arguments) = operation.encode();
        SiteJob {
            task,
            host: host.to_owned(),
            term: self.site.term(),
            machines,
            arguments,
            timeout: 0,
            force,
            nonce: 0,
            lab: 0,
        }
    }

    fn queue(self, work: Work, step: Option<StepSlot>) -> Command {
        Command::QueueForSite {
            spec: JobSpec {
                priority: i32::MAX,
                ..JobSpec::at_once(self.vault, work, self.now)
            },
            step,
        }
    }

    fn change(self, change: SiteChange) -> Command {
        Command::Site {
            vault: self.vault,
            change,
        }
    }

    /// Why a job's last attempt failed.
    fn failure(self, id: tresor_vocabulary::ids::JobId) -> Option<&'s str> {
        Some(&self.last_failure(id)?.message)
    }

    /// The job's own failure, or else that of its last attempt.
    fn last_failure(self, id: tresor_vocabulary::ids::JobId) -> Option<&'s Failure> {
        let job = self.state.jobs().get(&id)?;
        job.failure.as_ref().or_else(|| job.attempts.last()?.failure.as_ref())
    }

    fn is_recorded(self) -> bool {
        self.state
            .vaults()
            .get(&self.vault)
            .and_then(|row| row.catalogue)
            .is_some_and(|(_, session)| session.0 > self.site.record.stamp.serial)
    }

    /// Writes a changed record at once.
    fn catalogue(self) -> Option<Command> {
        let is_due = self.run_at(Action::Record).is_none()
            && self.is_primary()
            && !self.is_recorded()
            && self.state.open_upkeep(self.vault, false).is_none();
        let has_failed = || {
            self.state
                .ended_since(self.now.plus(-10 * SECOND))
                .filter_map(|(_, id)| self.state.jobs().get(&id))
                .any(|job| {
                    job.spec.vault == self.vault
                        && job.spec.work == Work::Catalogue
                        && job.state == tresor_coordinator_state::rows::JobState::Failed
                })
        };
        (is_due && !has_failed()).then(|| {
            Command::Enqueue(JobSpec {
                priority: i32::MAX,
                ..JobSpec::at_once(self.vault, Work::Catalogue, self.now)
            })
        })
    }

    /// The open starts, whose VMs still read from the store.
    pub fn streaming(self) -> usize {
        self.open_jobs().filter(|job| job.task == SiteTask::Start).count()
    }

    fn open_jobs(self) -> impl Iterator<Item = &'s SiteJob> {
        let jobs = self.state.open_jobs().filter_map(move |id| self.state.jobs().get(&id));
        jobs.filter(move |job| job.spec.vault == self.vault)
            .filter_map(|job| job.spec.work.site())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
