//! Replication is a frequent backup and the copy job. This module queues those backups, and expires their short points.

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_state::command::{Command, JobSpec, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::groups::TOGETHER_MAX;
use tresor_coordinator_state::rows::JobState;
use tresor_coordinator_state::site::{Action, Plan, SiteChange};
use tresor_coordinator_state::work::GroupBackupJob;
use tresor_coordinator_state::{BATCH_MAX, State};
use tresor_vocabulary::ids::{ItemId, JobId, PointId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::SiteView;
use super::choice::peer;

/// ◆ Whether retention must keep a point for site recovery. The link may be down for longer than any retention.
/// Giving up all that the other site has would leave it with nothing while it catches up.
pub(crate) fn is_needed(state: &State, vault: VaultId, item: ItemId, point: PointId) -> bool {
    let Some(site) = state
        .sites()
        .get(&vault)
        .filter(|site| site.record.plan.is_some() && holds(Rule::Keep))
    else {
        return false;
    };
    let is_drilled = state
        .item_drills(item)
        .and_then(|row| row.passed.as_ref())
        .is_some_and(|drill| drill.point == point);
    let is_released = site
        .run
        .iter()
        .chain(&site.drill)
        .filter(|run| run.is_active())
        .any(|run| {
            run.machines
                .get(&item)
                .and_then(|vm| vm.point)
                .is_some_and(|(id, _)| id == point)
        });
    is_drilled
        || is_released
        || peer(state, vault, site).is_some_and(|(number, store)| {
            store.is_in_doubt()
                || state
                    .points_of(item)
                    .find(|id| state.is_current(*id) && state.restores(vault, number, *id))
                    == Some(point)
        })
}

/// The VMs that have exceeded their time slice in a batch. Each gets its own jobs until one of those is fast again.
/// A new leader learns them anew, which delays their neighbours by one time slice.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SlowVms {
    items: BTreeSet<ItemId>,
    /// The jobs that ended before this time are counted.
    read_until: Option<Time>,
}

impl SlowVms {
    pub(super) fn update(&mut self, state: &State, vault: VaultId) {
        let since = self.read_until.replace(state.now()).unwrap_or(state.now());
        let mut ended = Vec::from_iter(state.ended_since(since.plus(-1)));
        ended.sort_unstable();
        for (at, id) in ended {
            let Some(job) = state
                .jobs()
                .get(&id)
                .filter(|job| job.spec.vault == vault && job.spec.is_replication())
            else {
                continue;
            };
            let took = job.attempts.last().map_or(0, |attempt| at.since(attempt.started));
            match (job.state, job.spec.work.items()) {
                // Only the VMs without a point are left in the job.
                (JobState::Cancelled, items) if !job.cancel_requested && !job.attempts.is_empty() => {
                    self.items.extend(items);
                }
                (JobState::Done { .. }, [item]) if took < GroupBackupJob::TIME_SLICE_MS.into() => {
                    self.items.remove(item);
                }
                _ => {}
            }
        }
    }
}

impl SiteView<'_> {
    /// Takes the slow VMs out of those that are due on a host, and returns the ones that get a job now. The oldest point goes first.
    fn take_slow(self, host: &str, due: &mut Vec<ItemId>) -> Vec<ItemId> {
        let Some(all) = self
            .presence
            .scans
            .slow
            .get(&self.vault)
            .filter(|_| self.state.has_preflight())
        else {
            return Vec::new();
        };
        let mut slow = Vec::from_iter(due.extract_if(.., |item| all.items.contains(item)));
        let is_busy = |item: &&ItemId| self.state.open_backup(**item).is_some() && self.host_of(**item) == Some(host);
        // These jobs hold no permit, so this bounds them. One more than the permits lets a VM pass one that needs hours.
        let most = self.worker(host).map_or(1, |worker| worker.facts.permits as usize + 1);
        slow.sort_by_key(|item| self.state.newest_point(*item).and_then(|id| self.state.rank(id)));
        slow.truncate(most.saturating_sub(all.items.iter().filter(is_busy).count()));
        slow
    }

    /// Cancels the queued jobs whose VMs no longer share a host. No worker could take them, so they would block the remaining VMs.
    pub(super) fn cancel_split_batches(self) -> impl Iterator<Item = Command> {
        let is_split = move |id: &JobId| {
            let job = self.state.jobs().get(id).filter(|job| job.spec.is_replication());
            let queued = job.filter(|job| matches!(job.state, JobState::Queued { .. }));
            let items = queued.into_iter().flat_map(|job| job.spec.work.items());
            let hosts = items.map(|item| self.source_of(*item).map(|(host, _)| host));
            BTreeSet::from_iter(hosts).len() > 1
        };
        let members = self.site.record.members.keys();
        let open = BTreeSet::from_iter(members.filter_map(|item| self.state.open_backup(*item)));
        open.into_iter().filter(is_split).map(|job| Command::Cancel { job })
    }

    /// One job for each host and tick, and one for each slow VM. A consistency group has its own jobs, which share a barrier.
    pub(super) fn replicate(self, plan: &Plan) -> Vec<Command> {
        let (state, site) = (self.state, self.site);
        if site.is_moving() || state.check_not_fenced(self.vault).is_err() {
            return Vec::new();
        }
        // A preflight does not wait for the next tick.
        let asked = self.run_at(Action::Replicate).map(|run| run.since).unwrap_or_default();
        let tick = Time(self.now.0 - self.now.0 % plan.every).max(asked);
        let peer = peer(state, self.vault, site);
        let is_due = |item: ItemId, needs_short: bool| {
            let points = || state.points_of(item).filter(|id| state.is_current(*id));
            let is_short = |id: &PointId| state.tag(*id).lineage.is_short;
            let last = points()
                .find(|id| !needs_short || is_short(id))
                .and_then(|id| state.rank(id));
            let failed = state.items().get(&item).and_then(|row| row.last_failure.as_ref());
            // After an outage all packs are copied before any point shows. So at most two points wait.
            let is_behind = || {
                peer.is_some_and(|(store, _)| {
                    points().filter(is_short).nth(1).is_some_and(|id| {
                        !state.is_whole_in(self.vault, store, id) && state.tag(id).lineage.term == site.term()
                    })
                })
            };
            last < Some((site.term(), tick)) && failed.is_none_or(|failed| failed.time < tick) && !is_behind()
        };
        let mut groups: BTreeMap<Option<usize>, Vec<ItemId>> = BTreeMap::new();
        for (item, member) in &site.record.members {
            let is_starting = site.active_run().is_some_and(|run| run.is_starting(member.step));
            if !is_starting && !self.is_withdrawn(*item) && state.items().get(item).is_some_and(|row| row.protected) {
                groups
                    .entry(
                        plan.group(member.step)
                            .filter(|group| group.is_together)
                            .map(|_| member.step),
                    )
                    .or_default()
                    .push(*item);
            }
        }
        let mut queued = Vec::new();
        for (step, mut items) in groups {
            let is_ready = |item: &ItemId| state.open_backup(*item).is_none() && is_due(*item, step.is_some());
            match step {
                None => items.retain(is_ready),
                Some(_)
                    if items
                        .iter()
                        .all(|item| is_ready(item) || self.source_of(*item).is_none()) => {}
                Some(_) => continue,
            }
            let hosts = super::by_host(
                items
                    .iter()
                    .filter_map(|item| Some((self.source_of(*item)?.0, *item, None))),
            );
            let mut jobs = Vec::new();
            for (host, machines) in hosts {
                let mut due = Vec::from_iter(machines.into_iter().map(|(item, _)| item));
                if step.is_none() || items.len() == 1 {
                    queued.extend(
                        self.take_slow(host, &mut due)
                            .into_iter()
                            .map(GroupBackupJob::of_slow_vm),
                    );
                }
                jobs.extend(due.chunks(TOGETHER_MAX).map(<[ItemId]>::to_vec));
            }
            let moment = step
                .filter(|_| items.len() > 1)
                .map_or(0, |_| (self.nonce() ^ u128::from_le_bytes(items[0].0) as u64).max(1));
            for items in &jobs {
                queued.push(GroupBackupJob {
                    items: items.clone(),
                    moment,
                    jobs: if moment == 0 { 1 } else { jobs.len() as u32 },
                    made: Vec::new(),
                });
            }
        }
        let enqueue = |job| {
            Command::Enqueue(JobSpec {
                priority: 1,
                ..JobSpec::at_once(self.vault, Work::Together(job), self.now)
            })
        };
        queued.into_iter().map(enqueue).collect()
    }

    pub(super) fn expire(self, plan: &Plan) -> Vec<Command> {
        let state = self.state;
        if state.marks().expiry_stopped.is_some() || state.check_not_fenced(self.vault).is_err() {
            return Vec::new();
        }
        let sets = [self.replicated().0, self.points(&Default::default()).0];
        let kept: BTreeSet<&PointId> = sets
            .iter()
            .flat_map(BTreeMap::values)
            .filter(|_| holds(Rule::Keep))
            .collect();
        let mut expired = Vec::new();
        for item in state.items_of(self.vault) {
            let old = state.points_up_to(item, self.now.plus(-plan.keep), PointId([255; 16]));
            let old = old.filter(|id| {
                state.tag(*id).lineage.is_short && !kept.contains(id) && !state.keeps_short(*id, self.now)
            });
            expired.extend(old.filter(|id| {
                state.newest_point(item) != Some(*id)
                    && !self.presence.is_read(*id)
                    && !state.has_detached_reader(*id)
                    && !is_needed(state, self.vault, item, *id)
            }));
        }
        expired
            .chunks(BATCH_MAX)
            .map(|some| self.change(SiteChange::Expire(some.to_vec())))
            .collect()
    }
}
