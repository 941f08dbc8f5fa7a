//! Chooses the point and the host of each VM.

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_state::State;
use tresor_coordinator_state::rows::Worker;
use tresor_coordinator_state::site::{FailoverFlags, PlanStep, RunKind, RunMachine, RunOptions, Site};
use tresor_coordinator_state::stores::Store;
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::SiteView;
use super::readiness::span;
use crate::inventory::PowerState;

/// The memory that a VM or host counts with until a readiness check has measured it.
const UNKNOWN_MEMORY: u64 = 1 << 30;

/// Why a run can start or release no VMs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChoiceError {
    #[error("the plan has no VM")]
    NoVm,
    #[error("{}", Vec::from_iter(.0.iter().map(Gap::to_string)).join("; "))]
    Gaps(Vec<Gap>),
}

/// One thing that a run lacks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Gap {
    /// A VM or a group lacks a fitting point.
    #[error("{0}")]
    Points(String),
    #[error("the other site's store is unreachable or not in sync")]
    PeerBehind,
    #[error("no host has {0}")]
    NoHostHas(String),
    #[error("no host can run {0}")]
    NoHostFits(String),
    #[error("the released point of {0} is gone")]
    ReleasedPointGone(String),
    #[error("the failover did not start {0}, but host {1} has it; save what that copy has written, and undefine it")]
    UnknownCopy(String, String),
}

impl ChoiceError {
    /// Whether a VM lacks a host. The next report of a worker may change that.
    pub fn lacks_host(&self) -> bool {
        let is_of_host = |gap: &Gap| match gap {
            Gap::NoHostHas(_) | Gap::NoHostFits(_) => true,
            Gap::Points(_) | Gap::PeerBehind | Gap::ReleasedPointGone(_) | Gap::UnknownCopy(..) => false,
        };
        matches!(self, Self::Gaps(gaps) if gaps.iter().any(is_of_host))
    }
}

/// The other site's store.
pub(super) fn peer<'s>(state: &'s State, vault: VaultId, site: &Site) -> Option<(u16, &'s Store)> {
    state
        .stores()
        .get(&vault)?
        .taking()
        .find(|(_, store)| Some(store.region.as_str()) == site.other_site())
}

/// What to do with a consistency group whose last common instant is too old.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OldInstant {
    /// Choose it, and report a gap.
    Report,
    /// A person has chosen it.
    Accept,
    /// Choose a later instant, without the VMs that hold the group back.
    Skip,
}

/// The newest points among the `usable` ones, and what is wrong with that set.
fn newest_set(
    state: &State,
    site: &Site,
    usable: &dyn Fn(PointId) -> bool,
    old_instant: OldInstant,
) -> (BTreeMap<ItemId, PointId>, Vec<String>) {
    let (mut chosen, mut gaps) = (BTreeMap::new(), Vec::new());
    let points = |item: ItemId| {
        state.points_of(item).filter(|id| {
            state
                .points()
                .get(id)
                .is_some_and(|row| !row.harmed && row.hidden.is_none())
                && usable(*id)
        })
    };
    for (step, group) in site.record.plan.iter().flat_map(|plan| plan.groups()) {
        let mut items = Vec::new();
        for (item, member) in site.record.members.iter().filter(|(_, member)| member.step == step) {
            // A point of the present term ends the search, because none can have a higher one.
            let newest = points(*item)
                .next()
                .filter(|id| state.tag(*id).lineage.term >= site.term());
            match newest.or_else(|| points(*item).max_by_key(|id| state.rank(*id))) {
                Some(point) => {
                    chosen.insert(*item, point);
                    items.push(*item);
                }
                None => gaps.push(format!(
                    "{} has no undamaged point of the required time and consistency",
                    member.name
                )),
            }
        }
        if !group.is_together || items.len() < 2 || !holds(Rule::Moment) {
            continue;
        }
        // ◆ A copy may have stopped between two manifests, so the newest points may be of different instants.
        let moment = |id: PointId| state.tag(id).lineage.moment;
        let of_one_instant = |items: &[ItemId]| {
            let mut moments = points(*items.first()?).map(moment).filter(|moment| *moment != 0);
            moments.find_map(|wanted| {
                items
                    .iter()
                    .map(|item| Some((*item, points(*item).find(|id| moment(*id) == wanted)?)))
                    .collect::<Option<Vec<_>>>()
            })
        };
        let patterns = group.patterns.join(", ");
        let Some(whole) = of_one_instant(&items) else {
            gaps.push(format!("the VMs {patterns} have no points of one instant"));
            continue;
        };
        // The lag counts from the group's newest point, because all points age alike after a fire.
        let time = |id: PointId| state.rank(id).unwrap_or_default().1;
        let newest = items.iter().map(|item| time(chosen[item])).max().unwrap_or_default();
        let is_late = |id: PointId| site.plan().is_ok_and(|plan| newest.since(time(id)) > plan.rpo);
        if !is_late(whole[0].1) || old_instant == OldInstant::Accept {
            chosen.extend(whole);
            continue;
        }
        let (late, current): (Vec<ItemId>, Vec<ItemId>) = items.iter().partition(|item| is_late(chosen[item]));
        let names = Vec::from_iter(late.iter().map(|item| site.record.members[item].name.as_str()));
        gaps.push(format!(
            "the last common instant of {patterns} is {} older than their newest point, because {} has no later point",
            span(newest.since(time(whole[0].1))),
            if names.is_empty() {
                String::from("the whole group")
            } else {
                names.join(" and ")
            }
        ));
        match old_instant {
            OldInstant::Skip => chosen.extend(
                of_one_instant(&current)
                    .filter(|rest| !is_late(rest[0].1))
                    .unwrap_or_default(),
            ),
            OldInstant::Report | OldInstant::Accept => chosen.extend(whole),
        }
    }
    (chosen, gaps)
}

impl<'s> SiteView<'s> {
    /// The last points of the other site's release, if a failover with these options uses them.
    pub(super) fn released_points(self, options: &RunOptions) -> Option<&'s BTreeMap<ItemId, PointId>> {
        let (state, site) = (self.state, self.site);
        let release = if self.is_standby() {
            site.record.release.as_ref()
        } else {
            Some(&site.released)
        };
        let is_default = options.at.is_none() && options.consistency.is_none();
        let is_newest = |(item, point): (&ItemId, &PointId)| {
            state.points().contains(point)
                && state.newest_point(*item).and_then(|id| state.rank(id)) <= state.rank(*point)
        };
        release.filter(|release| {
            !release.is_empty() && is_default && (options.is_planned || release.iter().all(is_newest))
        })
    }

    /// The points that a failover with these options would use here.
    pub fn points(self, options: &RunOptions) -> (BTreeMap<ItemId, PointId>, Vec<String>) {
        self.points_with(options, self.evidence().flags_of(options.nonce))
    }

    fn points_with(self, options: &RunOptions, flags: FailoverFlags) -> (BTreeMap<ItemId, PointId>, Vec<String>) {
        let (state, site) = (self.state, self.site);
        if let Some(release) = self.released_points(options) {
            return (release.clone(), Vec::new());
        }
        // Before its commit, a failover may be repeated with a point that it passed over.
        let passed_over = |id: PointId, item| {
            !self.is_standby()
                && options.at.is_some()
                && site
                    .record
                    .forks
                    .get(item)
                    .and_then(|forks| forks.last())
                    .is_some_and(|fork| fork.rank.0 == state.tag(id).lineage.term)
        };
        let usable = |id| {
            state.points().get(&id).is_some_and(|row| {
                (state.is_current(id) || passed_over(id, &row.item))
                    && options.at.is_none_or(|at| row.time <= at)
                    && options.consistency.is_none_or(|least| row.consistency >= least)
            })
        };
        let old_instant = match (flags.uses_common_instant, options.accepts_gaps) {
            (true, _) => OldInstant::Accept,
            (false, true) => OldInstant::Skip,
            (false, false) => OldInstant::Report,
        };
        newest_set(state, site, &usable, old_instant)
    }

    /// The points that the standby site has, as far as this site knows.
    pub fn replicated(self) -> (BTreeMap<ItemId, PointId>, Vec<String>) {
        if self.is_standby() {
            return self.points(&RunOptions::default());
        }
        let (state, peer) = (self.state, peer(self.state, self.vault, self.site));
        let is_there =
            |id| state.is_current(id) && peer.is_some_and(|(store, _)| state.restores(self.vault, store, id));
        newest_set(state, self.site, &is_there, OldInstant::Report)
    }

    pub(super) fn has_label(self, step: &PlanStep, worker: &Worker) -> bool {
        step.hosts
            .get(&self.site.name)
            .is_none_or(|(key, value)| worker.facts.labels.get(key) == Some(value))
    }

    /// Hooks always run on the first fitting worker, so that readiness checks the right host.
    pub(super) fn hook_host(self, step: Option<&PlanStep>) -> Option<&'s str> {
        self.workers()
            .find(|(_, worker)| step.is_none_or(|step| self.has_label(step, worker)))
            .map(|(_, worker)| worker.name.as_str())
    }

    /// Gives each VM the host of its replica, or its former host, or else the fitting host whose memory is least used.
    pub fn placement(self) -> BTreeMap<ItemId, &'s str> {
        let site = self.site;
        let hypervisors: BTreeSet<_> = self.presence.machines().workers().collect();
        let hosts = self
            .workers()
            .filter(|(id, _)| hypervisors.contains(id) || self.presence.is_of_home());
        let size = |worker: &Worker| {
            site.hosts
                .get(&worker.name)
                .map(|host| host.result.memory)
                .filter(|memory| *memory > 0)
        };
        let largest = site
            .hosts
            .values()
            .map(|host| host.result.memory)
            .fold(UNKNOWN_MEMORY, u64::max);
        let mut hosts: Vec<_> = hosts
            .map(|(_, worker)| (worker, 0, size(worker).unwrap_or(largest).div_ceil(UNKNOWN_MEMORY)))
            .collect();
        let mut members: Vec<_> = site.record.members.iter().collect();
        members.sort_by_key(|(item, _)| !site.replicas.contains_key(item));
        let place = |(item, member): (&ItemId, &tresor_coordinator_state::site::Member)| {
            let step = site.record.plan.as_ref()?.steps.get(member.step)?;
            let (memory, replica) = (
                site.memory.get(item).copied().unwrap_or(UNKNOWN_MEMORY),
                site.replicas.get(item).map(|replica| &replica.host),
            );
            // A failover starts the VM where the standby has checked it.
            let checked = self.evidence().starts.get(item).filter(|_| !self.is_standby());
            // Its former host has the devices that no point has.
            let copies = site
                .old_disks
                .range((*item, 0, String::new())..(*item, u64::MAX, String::new()));
            let former = copies.map(|((.., host), _)| host).next_back();
            let preferred = replica.or(checked.map(|found| &found.host)).or(former);
            let fitting = hosts
                .iter_mut()
                .filter(|(worker, ..)| replica == Some(&worker.name) || self.has_label(step, worker));
            let (worker, used, _) =
                fitting.min_by_key(|(worker, used, size)| (preferred != Some(&worker.name), (used + memory) / size))?;
            *used += memory;
            let worker: &'s Worker = worker;
            Some((*item, worker.name.as_str()))
        };
        members.into_iter().filter_map(place).collect()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `choose_machines`")]
    pub fn choose(self, kind: RunKind, options: &RunOptions) -> Result<BTreeMap<ItemId, RunMachine>, String> {
        self.choose_machines(kind, options).map_err(|error| error.to_string())
    }

    /// The VMs of a run, or what keeps it from starting them.
    pub fn choose_machines(
        self,
        kind: RunKind,
        options: &RunOptions,
    ) -> Result<BTreeMap<ItemId, RunMachine>, ChoiceError> {
        let (machines, gaps) = self.machines_and_gaps(kind, options, self.evidence().flags_of(options.nonce));
        match (gaps.is_empty(), machines.is_empty()) {
            (true, true) => Err(ChoiceError::NoVm),
            (false, none) if none || !options.accepts_gaps => Err(ChoiceError::Gaps(gaps)),
            _ => Ok(machines),
        }
    }

    pub(super) fn machines_and_gaps(
        self,
        kind: RunKind,
        options: &RunOptions,
        flags: FailoverFlags,
    ) -> (BTreeMap<ItemId, RunMachine>, Vec<Gap>) {
        let (state, site) = (self.state, self.site);
        let stays = kind == RunKind::Release || options.uses_old_disks;
        let ((points, gaps), hosts) = if stays {
            Default::default()
        } else {
            (self.points_with(options, flags), self.placement())
        };
        let mut gaps = Vec::from_iter(gaps.into_iter().map(Gap::Points));
        if kind == RunKind::Release
            && !peer(state, self.vault, site).is_some_and(|(number, store)| {
                store.is_present()
                    && store.failing.is_none()
                    && state
                        .condition(self.vault, number)
                        .is_none_or(|known| known.fault.is_none())
            })
        {
            gaps.push(Gap::PeerBehind);
        }
        let mut machines = BTreeMap::new();
        for (&item, member) in &site.record.members {
            let reversal = site
                .active_run()
                .filter(|run| kind == RunKind::Release && run.goes_back());
            let came = reversal.and_then(|run| run.machines.get(&item));
            if let Some(came) = came.filter(|_| self.is_withdrawn(item)) {
                match self.host_of(item) {
                    None => _ = machines.insert(item, came.clone()),
                    Some(host) => gaps.push(Gap::UnknownCopy(member.name.clone(), host.to_owned())),
                }
                continue;
            }
            let seen = self.source_of(item);
            let old = site
                .old_disks
                .keys()
                .rfind(|(of, ..)| *of == item)
                .filter(|_| options.uses_old_disks);
            let newest_until = |term| {
                let points = state.points_of(item).filter(|id| state.tag(*id).lineage.term <= term);
                points.max_by_key(|id| state.rank(*id))
            };
            let (host, point) = match (stays, old) {
                (false, _) if !points.contains_key(&item) => continue,
                (false, _) => (hosts.get(&item).copied(), points.get(&item).copied()),
                // The new term continues the old disks, so all points of the other site become branch points.
                (true, Some((_, term, host))) if seen.is_none_or(|(at, _)| at == host) => {
                    (Some(host.as_str()), newest_until((*term).min(site.last_term)))
                }
                (true, _) if options.uses_old_disks => (seen.map(|(host, _)| host), newest_until(site.last_term)),
                (true, _) => (seen.map(|(host, _)| host), None),
            };
            let Some(host) = host else {
                let gap = if stays { Gap::NoHostHas } else { Gap::NoHostFits };
                gaps.push(gap(member.name.clone()));
                continue;
            };
            let point = point.and_then(|id| Some((id, state.points().get(&id)?.time)));
            if point.is_none() && !stays {
                gaps.push(Gap::ReleasedPointGone(member.name.clone()));
                continue;
            }
            let stays_off = match kind {
                // A VM that has failed here is meant to run again at the other site.
                RunKind::Release => {
                    seen.is_some_and(|(_, power)| power == PowerState::Off) && came.is_none_or(|came| came.stays_off)
                }
                RunKind::Failover => self.stays_off(item, options, flags),
                RunKind::Restart | RunKind::Drill => false,
            };
            machines.insert(
                item,
                RunMachine {
                    step: member.step,
                    host: host.to_owned(),
                    point,
                    stays_off,
                    ..RunMachine::default()
                },
            );
        }
        (machines, gaps)
    }
}
