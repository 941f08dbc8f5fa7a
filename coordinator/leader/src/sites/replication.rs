//! Replication is a frequent backup and the copy job. This module queues those backups, and expires their short points.

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_state::command::{Command, JobSpec, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::groups::TOGETHER_MAX;
use tresor_coordinator_state::site::{Plan, SiteChange};
use tresor_coordinator_state::work::GroupBackupJob;
use tresor_coordinator_state::{BATCH_MAX, State};
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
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

impl SiteView<'_> {
    /// One job for each host and tick. A consistency group has its own jobs, which share a barrier.
    pub(super) fn replicate(self, plan: &Plan) -> Vec<Command> {
        let (state, site) = (self.state, self.site);
        if site.is_moving() || state.check_not_fenced(self.vault).is_err() {
            return Vec::new();
        }
        let (tick, peer) = (
            Time(self.now.0 - self.now.0 % plan.every),
            peer(state, self.vault, site),
        );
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
            if !is_starting && state.items().get(item).is_some_and(|row| row.protected) {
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
        let mut commands = Vec::new();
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
            let jobs: Vec<_> = hosts
                .values()
                .flat_map(|machines| machines.chunks(TOGETHER_MAX))
                .collect();
            let moment = step
                .filter(|_| items.len() > 1)
                .map_or(0, |_| (self.nonce() ^ u128::from_le_bytes(items[0].0) as u64).max(1));
            for machines in &jobs {
                let job = GroupBackupJob {
                    items: machines.iter().map(|(item, _)| *item).collect(),
                    moment,
                    jobs: if moment == 0 { 1 } else { jobs.len() as u32 },
                    made: Vec::new(),
                };
                commands.push(Command::Enqueue(JobSpec {
                    priority: 1,
                    ..JobSpec::at_once(self.vault, Work::Together(job), self.now)
                }));
            }
        }
        commands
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
