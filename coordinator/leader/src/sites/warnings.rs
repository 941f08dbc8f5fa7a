//! What an operator should know about a plan, although it hinders no failover.

use tresor_coordinator_state::site::{Pairing, Plan, Progress, SiteTask};
use tresor_vocabulary::human;
use tresor_vocabulary::ids::ItemId;
use tresor_vocabulary::key_manager::is_standby_slot;

use super::SiteView;
use super::readiness::span;

/// The most items that one warning names.
const NAMED_MAX: usize = 20;

fn listed(names: &[&str]) -> String {
    let more = names.len().checked_sub(NAMED_MAX).filter(|more| *more > 0);
    let first = names[..names.len().min(NAMED_MAX)].join(", ");
    first + &more.map(|more| format!(" and {more} more")).unwrap_or_default()
}

impl<'s> SiteView<'s> {
    /// The VMs of the plan that the last failover did not move.
    #[doc(hidden)]
    pub fn left_behind(self, plan: &Plan) -> Vec<&'s str> {
        let (site, record) = (self.site, &self.site.record);
        if !self.is_standby() {
            let is_backed_up = |item: ItemId| {
                let newest = self.state.newest_point(item).and_then(|id| self.state.rank(id));
                newest.is_some_and(|(term, _)| term == site.term())
            };
            let is_back = |name: &&str| {
                record
                    .members
                    .iter()
                    .any(|(item, vm)| vm.name == *name && is_backed_up(*item))
            };
            let names = self.evidence().left_behind.iter().map(String::as_str);
            return names.filter(|name| !is_back(name)).collect();
        }
        let has_moved = |item: &ItemId| {
            let mut forks = record.forks.get(item).into_iter().flatten();
            record.members.contains_key(item) || forks.any(|fork| fork.term > site.last_term)
        };
        let is_named = |name: &&str| {
            let mut patterns = plan.groups().flat_map(|(_, group)| &group.patterns);
            patterns.any(|pattern| crate::rules::fits(pattern, name))
        };
        let stayed = site.fenced.union(&site.suspended).filter(|item| !has_moved(item));
        let vms = stayed.filter(|item| crate::placement::machine_of(self.state, **item).is_some());
        vms.map(|item| self.name(*item)).filter(is_named).collect()
    }

    /// Describes a finished release that no failover has taken up, as far as this site knows.
    #[doc(hidden)]
    pub fn open_release(self) -> Option<String> {
        let site = self.site;
        let standby = if self.is_standby() {
            &site.name
        } else {
            site.other_site()?
        };
        (site.record.release.is_some() && site.active_run().is_none())
            .then(|| format!("is released, and its VMs are shut down until site {standby} starts its failover"))
    }

    pub(super) fn warnings(self, plan: &Plan) -> Vec<String> {
        let site = self.site;
        let mut warnings = match self.is_standby() {
            true => self.standby_warnings(plan),
            false => self.primary_warnings(),
        };
        warnings.extend(self.open_release().map(|state| format!("the plan {state}")));
        let left = self.left_behind(plan);
        if !left.is_empty() {
            let at = if self.is_standby() {
                &site.name
            } else {
                site.other_site().unwrap_or_default()
            };
            warnings.push(format!(
                "the failover left these VMs behind at site {at}, without backups: {}",
                listed(&left)
            ));
        }
        let unfenced = site
            .unfenced
            .iter()
            .filter(|host| self.state.worker_named(host).is_some());
        warnings.extend(unfenced.map(|host| format!("host {host} is not fenced yet")));
        for ((item, _, host), _) in site.old_disks.iter().filter(|(_, old)| !old.is_saved) {
            let (plan, name) = (&plan.name, self.name(*item));
            warnings.push(format!(
                "only the old disks of {name} on {host} have its last writes; keep them until this site, as the primary, has saved them. \
                 If they are lost, run `tresor recovery forget {plan} --old-disks {name}`"
            ));
        }
        warnings.extend(self.failed_jobs(&[SiteTask::Save, SiteTask::Report]));
        if let Some(drill) = site
            .drill
            .as_ref()
            .filter(|drill| drill.state == Progress::Done && drill.rto() > plan.rto)
        {
            warnings.push(format!(
                "the last drill took {}, and the RTO goal is {}",
                span(drill.rto()),
                span(plan.rto)
            ));
        }
        warnings
    }

    fn standby_warnings(self, plan: &Plan) -> Vec<String> {
        let (site, mut warnings) = (self.site, Vec::new());
        for (item, member) in &site.record.members {
            if plan.group(member.step).is_some_and(|group| group.has_replicas) && !site.replicas.contains_key(item) {
                warnings.push(format!(
                    "{} has no replica yet, and would start from the store",
                    member.name
                ));
            }
        }
        if self
            .state
            .protections(self.vault)
            .is_some_and(|row| row.inherited_delay.is_some())
        {
            warnings.push(String::from(
                "the primary site has the two-person rule, and this site has only its delay; name two people here with `tresor approval require`",
            ));
        }
        if site
            .drill_passed
            .is_none_or(|(_, version)| version != site.record.version)
        {
            warnings.push(format!(
                "version {} of the plan has passed no drill",
                site.record.version
            ));
        }
        warnings
    }

    fn primary_warnings(self) -> Vec<String> {
        let (state, site, mut warnings) = (self.state, self.site, Vec::new());
        warnings.extend(self.evidence().pairings.iter().map(|(slot, pairing)| match pairing {
            Pairing::ConfirmBy(deadline) => format!(
                "key slot {slot} will be removed unless a report of the standby confirms it before {}",
                human::time(deadline.timestamp())
            ),
            Pairing::Expired => format!(
                "key slot {slot} was removed, because no report confirmed it in time; `tresor vault export-key` makes a new one"
            ),
        }));
        let slots = state
            .vault_keys()
            .get(&self.vault)
            .map_or(&[][..], |keys| &keys.listing.slots);
        // After a failover, this site may itself have the standby's slot.
        let is_first_primary = site.record.forks.is_empty() && !site.is_moving() && !self.presence.is_of_home();
        if is_first_primary && !slots.iter().any(|slot| is_standby_slot(&slot.name)) {
            let cure = match state.managed_keys(self.vault) {
                Some(_) => "tresor vault key add standby --key-manager NAME:KEY",
                None => "tresor vault export-key VAULT FILE",
            };
            warnings.push(format!(
                "the standby site has no key slot of its own, so a key rotation here would lock it out. Give it a pairing code from the console, or run `{cure}` and import that key there"
            ));
        }
        let outside = state.items_of(self.vault).filter(|id| {
            !site.record.members.contains_key(id) && state.items().get(id).is_some_and(|item| item.protected)
        });
        let outside = Vec::from_iter(outside.map(|item| self.name(item)));
        if !outside.is_empty() {
            warnings.push(format!(
                "these items are in no step, and get no backups after a failover: {}",
                listed(&outside)
            ));
        }
        warnings
    }
}
