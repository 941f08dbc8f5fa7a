//! The steps that a release runs before it stops any VM. They judge the conditions of `readiness`, on evidence that is newer than the step.

use tresor_coordinator_state::site::{Run, RunKind, Stamp};
use tresor_proto::site::SiteOperation;
use tresor_vocabulary::values::PlanConditionKind;

use super::choice::peer;
use super::runs::{Pending, wait_for};
use super::{MINUTE, SiteView, exclusions};

/// How long the standby has for its report. It reads its store at least once a minute, and then checks its hosts.
const REPORT_TIMEOUT: i64 = 5 * MINUTE;

fn fail_with(problems: &[String]) -> Result<(), Pending> {
    match problems {
        [] => Ok(()),
        _ => Err(Pending::Failed(problems.join("; "))),
    }
}

impl SiteView<'_> {
    pub(super) fn preflight_here(self, run: &Run) -> Result<(), Pending> {
        let found = self.readiness(&run.plan);
        wait_for(!found.is_checking, "the checks of the hosts")?;
        self.check_releasable(run)?;
        let unaccepted = exclusions::unaccepted(self.state, &run.plan, self.site.record.members.keys().copied());
        fail_with(&Vec::from_iter(unaccepted.into_iter().map(|(_, problem)| problem)))?;
        fail_with(&found.condition(PlanConditionKind::LastPoints).problems)
    }

    /// Each VM needs its host, and the other site's store must be in sync. After a failover, that store first rejoins the vault.
    fn check_releasable(self, run: &Run) -> Result<(), Pending> {
        let is_resyncing = peer(self.state, self.vault, self.site)
            .is_some_and(|(_, store)| !store.counts() && store.failing.is_none() && store.away.is_none());
        wait_for(!is_resyncing, "the resync of the other site's store")?;
        match self.choose_machines(RunKind::Release, &run.options) {
            Ok(_) => Ok(()),
            Err(error) => Err(self.after_grace(run, error.to_string())),
        }
    }

    /// Replication makes these points. They prove that the hosts, the key, both stores and the link work now.
    pub(super) fn await_fresh_points(self, run: &Run) -> Result<(), Pending> {
        self.check_releasable(run)?;
        let (state, peer) = (self.state, peer(self.state, self.vault, self.site));
        let (mut waiting, mut failed) = (Vec::new(), Vec::new());
        for (&item, member) in self
            .site
            .record
            .members
            .iter()
            .filter(|(item, _)| !self.is_withdrawn(**item))
        {
            let current = state.points_of(item).filter(|id| state.is_current(*id));
            let fresh =
                Vec::from_iter(current.take_while(|id| state.rank(*id).is_some_and(|(_, time)| time >= run.since)));
            let is_copied = |id: &_| peer.is_some_and(|(store, _)| state.restores(self.vault, store, *id));
            let row = state.items().get(&item).filter(|row| row.protected);
            match row.map(|row| row.last_failure.as_ref()) {
                _ if fresh.iter().any(is_copied) => {}
                None => failed.push(format!("{} is no longer protected", member.name)),
                Some(Some(last)) if last.time >= run.since && fresh.is_empty() => {
                    failed.push(format!("{}: {}", member.name, last.failure.message));
                }
                Some(_) => waiting.push(member.name.as_str()),
            }
        }
        fail_with(&failed)?;
        wait_for(waiting.is_empty(), &format!("a copied point of {}", waiting.join(", ")))
    }

    /// The step began with a new record, after the fresh points were whole in the other store. So a report on that record has checked them.
    pub(super) fn preflight_there(self, run: &Run) -> Result<(), Pending> {
        let site = self.site.other_site().unwrap_or_default();
        let has_read = self.site.read.is_some_and(|read| read.0 > self.site.recheck);
        wait_for(has_read, "a read of the other site's store")?;
        let Some(received) = self.evidence().report() else {
            return fail_with(&self.standby_condition().problems);
        };
        let claim = self.state.vaults().get(&self.vault).and_then(|row| row.state.claim());
        let asked = Stamp {
            claim: claim.map_or(0, |claim| claim.n),
            ..self.site.record.stamp
        };
        if received.report.answers(asked) {
            if received.report.is_seeding {
                return fail_with(&[self.unreadable_points()]);
            }
            let problems = received.report.preflight.problems.iter();
            return fail_with(&Vec::from_iter(
                problems.map(|why| format!("site {site} reports: {why}")),
            ));
        }
        if self.now.since(run.since) >= REPORT_TIMEOUT {
            return fail_with(&[format!(
                "site {site} has not answered; `tresor recovery check` there says why"
            )]);
        }
        // The other store may have missed the first catalogue.
        if !self.is_confirmed() && self.now.since(run.since) >= MINUTE / 4 {
            self.once(run, SiteOperation::Record, self.any_worker())?;
        }
        wait_for(false, &format!("the report of site {site}"))
    }
}
