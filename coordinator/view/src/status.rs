//! The status: is everything protected, what runs, and which problems need an operator?

mod attention;
mod causes;
mod census;
mod duplicates;
mod history;
mod managers;
mod space;
mod stores;
mod unfinished;
pub(crate) mod warnings;

use std::collections::BTreeSet;

use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::Item;
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, JobId};

use super::compliance::{ComplianceEvaluator, ItemCompliance};
use super::convert;
use super::drills::unproven_because;
use super::error::shown;

pub use census::{Census, ItemStateFilter, Order, Search, has_labels, has_word};

/// Limit of items, jobs or workers in each list, so that a report stays below two megabytes. The counts include all.
pub(crate) const NAMED_MAX: usize = 1000;
/// The report warns of a greater clock skew from the leader, milliseconds.
pub const CLOCK_MS: i64 = 60 * 1000;

#[derive(Debug, Clone, Copy)]
pub struct ClusterView<'s> {
    pub state: &'s State,
    pub plans: &'s Plans,
    pub presence: &'s Presence,
    pub now: Time,
    /// The current time on the clock of [`Presence`].
    pub now_ms: u64,
    /// Coordinators, as the leader knows them.
    pub coordinators: &'s [v1::Coordinator],
}

#[derive(Debug, Default)]
struct Items {
    all: u64,
    protected: u64,
    unscheduled: Notes,
    never: Notes,
    late: Notes,
    failing: Notes,
    needs_drill: Notes,
    at_risk: Notes,
    /// Items whose newest point is damaged.
    harmed: Notes,
    /// Items whose disks are on a host without a worker.
    unreachable: Notes,
}

/// Counts all items of a category, and names the first `NAMED_MAX`.
#[derive(Debug, Default)]
struct Notes {
    count: u64,
    named: Vec<v1::ItemNote>,
}

impl Notes {
    fn add(&mut self, note: impl FnOnce() -> v1::ItemNote) {
        self.count += 1;
        if self.named.len() < NAMED_MAX {
            self.named.push(note());
        }
    }
}

impl Census {
    /// Builds the report. A brief one lists no items, jobs, workers, coordinators or vaults.
    pub fn report(&self, seen: ClusterView<'_>, is_brief: bool) -> v1::StatusReport {
        let state = seen.state;
        let has_job = |id: &JobId| {
            state
                .jobs()
                .get(id)
                .is_some_and(|job| job.spec.work.batch().is_none() && crate::scope::has_job(state, &self.scope, job))
        };
        let (queued, verdict) = match self.scope.is_limited() {
            true => (
                state.open_jobs().filter(has_job).count() - state.leases().filter(has_job).count(),
                super::verdict::of_scope(state, &self.scope, &self.counts()),
            ),
            false => (
                state.whole_jobs_count().1,
                super::verdict::of_cluster(state, &self.counts()),
            ),
        };
        let report = v1::StatusReport {
            time: seen.now.to_string(),
            cluster_name: state.cluster().map(|cluster| cluster.name.clone()).unwrap_or_default(),
            items: self.items.all,
            protected: self.items.protected,
            attention: self.attention.clone(),
            queued: queued as u64,
            verdict: Some(verdict),
            counts: Some(self.counts()),
            causes: self.causes.clone(),
            nights: self.history.nights().to_vec(),
            silent: self.silent,
            new_machines: self.new_machines,
            tonight: Some(self.tonight.clone()),
            ..v1::StatusReport::default()
        };
        if is_brief {
            return report;
        }
        v1::StatusReport {
            unscheduled: self.items.unscheduled.named.clone(),
            never: self.items.never.named.clone(),
            late: self.items.late.named.clone(),
            needs_drill: self.items.needs_drill.named.clone(),
            failing: self.items.failing.named.clone(),
            at_risk: self.items.at_risk.named.clone(),
            running: running(seen, has_job),
            workers: match &self.holdings {
                Some(holdings) => workers(seen)
                    .into_iter()
                    .filter_map(|worker| holdings.worker(worker))
                    .collect(),
                None => workers(seen),
            },
            coordinators: seen
                .coordinators
                .iter()
                .filter(|_| self.holdings.is_none())
                .cloned()
                .collect(),
            vaults: self.vaults(seen),
            ..report
        }
    }

    fn vaults(&self, seen: ClusterView<'_>) -> Vec<v1::Vault> {
        let vaults = seen.state.vaults_by_name().take(NAMED_MAX);
        let vaults = vaults.filter_map(|(_, id)| {
            let whole = convert::vault(seen.state, seen.presence, id, seen.state.vaults().get(&id)?);
            match &self.holdings {
                Some(holdings) => holdings.has_vault(id).then(|| holdings.vault(&self.scope, id, whole)),
                None => Some(whole),
            }
        });
        vaults.collect()
    }
}

fn workers(seen: ClusterView<'_>) -> Vec<v1::Worker> {
    let ClusterView { state, presence, .. } = seen;
    let (slots, reach) = (
        convert::SlotCounts::new(state),
        convert::ItemsByHost::new(state, presence),
    );
    let workers = state.workers_by_name().take(NAMED_MAX);
    let workers = workers.filter_map(|(_, id)| {
        let row = state.workers().get(&id)?;
        Some(v1::Worker {
            items: Some(reach.of(id, row)),
            ..convert::worker(state, presence, &slots, id, row, seen.now_ms)
        })
    });
    workers.collect()
}

fn running(seen: ClusterView<'_>, is_shown: impl Fn(&JobId) -> bool) -> Vec<v1::Job> {
    let jobs = seen.state.leases().filter(is_shown).take(NAMED_MAX);
    let mut jobs: Vec<JobId> = jobs.collect();
    jobs.sort_unstable();
    jobs.into_iter()
        .filter_map(|id| {
            let row = seen.state.jobs().get(&id)?;
            Some(convert::job(seen.state, id, row, seen.presence.progress(id)))
        })
        .collect()
}

impl Items {
    /// `hosts` are the hosts that have a worker.
    fn note(
        &mut self,
        seen: ClusterView<'_>,
        (board, hosts): (&ComplianceEvaluator<'_>, &BTreeSet<&str>),
        (id, item): (ItemId, &Item),
        standing: &ItemCompliance,
    ) {
        let state = seen.state;
        self.all += 1;
        let note = |why: String| note(state, id, item, standing, why);
        let newest = standing.newest.and_then(|(point, _)| state.points().get(&point));
        let is_damaged = newest.is_some_and(|point| point.harmed);
        if is_damaged {
            self.harmed.add(|| note(String::from("its newest point is damaged")));
        }
        if !item.protected {
            return;
        }
        self.protected += 1;
        if standing.unscheduled {
            // This may be the item's only row, which must not look harmless.
            let damage = if is_damaged {
                "its newest point is damaged, and "
            } else {
                ""
            };
            self.unscheduled
                .add(|| note(format!("{damage}{}", unscheduled_because(state, item))));
        }
        if standing.newest.is_none() {
            self.never.add(|| note(never_because(state, id, item, standing)));
        }
        if let Some(since) = standing.late_since {
            self.late.add(|| note(board.late_because(state, item, since)));
        }
        if standing.failing {
            self.failing.add(|| note(failing_because(item)));
        }
        if standing.needs_drill {
            self.needs_drill
                .add(|| note(unproven_because(state, id, item, seen.now)));
        }
        if standing.risks().next().is_some() {
            self.at_risk.add(|| note(at_risk_because(state, item, standing)));
        }
        let host = item.spec.host.as_str();
        if !host.is_empty() && !hosts.contains(host) {
            let why = || format!("its disks are on {host}, where no worker runs");
            self.unreachable.add(|| note(why()));
        }
    }
}

fn note(state: &State, id: ItemId, item: &Item, standing: &ItemCompliance, why: String) -> v1::ItemNote {
    v1::ItemNote {
        item: id.to_string(),
        name: item.spec.name.clone(),
        vault: convert::vault_name(state, item.spec.vault),
        why,
        newest: standing.newest.map(|(_, time)| time.to_string()).unwrap_or_default(),
        zone: convert::zone_of(state, Some(id)),
    }
}

pub(super) fn unscheduled_because(state: &State, item: &Item) -> String {
    match item.spec.policy.and_then(|policy| state.policies().get(&policy)) {
        None => String::from("it has no policy, so it is backed up only when somebody asks"),
        Some(policy) if policy.spec.schedule.is_empty() => {
            format!("policy {} has no schedule", policy.spec.name)
        }
        Some(policy) => format!("the schedule of policy {} has an error", policy.spec.name),
    }
}

pub(super) fn never_because(state: &State, id: ItemId, item: &Item, standing: &ItemCompliance) -> String {
    let open = state.open_backup(id);
    let running = open.and_then(|job| state.jobs().get(&job)?.running().map(|_| job));
    let next = match (running, open, standing.next_due) {
        (Some(job), ..) => format!("job {job} is making the first one"),
        (_, Some(job), _) => format!("job {job} will make the first one"),
        (.., Some(due)) => format!("the first one is due at {due}"),
        _ => String::from("no backup is due"),
    };
    let had = state.points_of(id).next().is_some();
    match had {
        true => format!("all its points were removed; {next}"),
        false => format!("protected since {}; {next}", item.since),
    }
}

/// The reasons of an item's risks, and the cure of the first.
pub(super) fn at_risk_because(state: &State, item: &Item, standing: &ItemCompliance) -> String {
    let risks = Vec::from_iter(
        standing
            .risks()
            .map(|risk| crate::conditions::message(state, item, risk)),
    );
    let reasons = Vec::from_iter(risks.iter().map(|risk| risk.why.as_str())).join("; ");
    format!("{reasons}. {}", risks.first().map_or("", |risk| &risk.cure))
}

pub(super) fn failing_because(item: &Item) -> String {
    let Some(failed) = &item.last_failure else {
        return format!("{} jobs failed in a row", item.failures);
    };
    let hint = match failed.failure.hint.as_str() {
        "" => String::new(),
        hint => format!(" ({})", shown(hint)),
    };
    let count = match item.failures {
        1 => String::from("the last job failed"),
        failures => format!("{failures} jobs failed in a row, the last"),
    };
    format!(
        "{count} at {} (job {}): {}{hint}",
        failed.time,
        failed.job,
        shown(&failed.failure.message)
    )
}

#[cfg(any(test, feature = "testing"))]
pub fn report(seen: ClusterView<'_>) -> v1::StatusReport {
    Census::of(seen, &Default::default(), &jiff::tz::TimeZone::UTC, None).report(seen, false)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
