//! Says what would hinder a failover now. An unplanned failover never waits for this.

use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::site::{MEMBERS_MAX, Plan, Progress, SiteTask, StepKind};
use tresor_vocabulary::human;
use tresor_vocabulary::key_manager::is_standby_slot;

use super::choice::peer;
use super::{SiteView, members};
use crate::inventory::PowerState;

#[derive(Debug, Default)]
pub struct Readiness {
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
    /// The standby site lacks a first point of some VM.
    pub is_seeding: bool,
    pub is_checking: bool,
    pub checked: Option<Time>,
    /// The age of the oldest point that a failover would use, milliseconds.
    pub rpo: Option<i64>,
    pub running: u32,
    pub duplicates: u32,
}

fn span(ms: i64) -> String {
    human::age(ms / 1000)
}

impl SiteView<'_> {
    pub fn readiness(self, plan: &Plan) -> Readiness {
        let (state, site) = (self.state, self.site);
        let (points, gaps) = self.replicated();
        let ages = points
            .values()
            .filter_map(|id| state.points().get(id))
            .map(|point| self.now.since(point.time));
        let mut found = Readiness {
            is_seeding: points.len() < site.record.members.len(),
            problems: gaps,
            rpo: ages
                .max()
                .map(|age| if site.record.release.is_some() { 0 } else { age }),
            ..Readiness::default()
        };
        if let Some(rpo) = found.rpo.filter(|rpo| *rpo > plan.rpo) {
            found
                .problems
                .push(format!("the RPO is {}, and its goal is {}", span(rpo), span(plan.rpo)));
        }
        if site.record.members.is_empty() {
            found.problems.push(String::from("the plan has no VM"));
        }
        if self.is_standby() {
            self.check_standby(plan, &mut found);
        } else {
            self.check_primary(plan, &mut found);
        }
        self.check_hosts(&mut found);
        for (item, member) in &site.record.members {
            let hosts: Vec<&str> = self
                .sightings(*item)
                .into_iter()
                .filter(|(_, power)| *power == PowerState::Running)
                .map(|(host, _)| host)
                .collect();
            found.running += u32::from(!hosts.is_empty());
            if hosts.len() > usize::from(!self.is_standby() && state.check_not_fenced(self.vault).is_ok()) {
                found.duplicates += 1;
                found.problems.push(format!(
                    "{} runs on {}, and another copy may run",
                    member.name,
                    hosts.join(" and ")
                ));
            }
        }
        found.warnings.extend(
            site.unfenced
                .iter()
                .filter(|host| state.worker_named(host).is_some())
                .map(|host| format!("host {host} is not fenced yet")),
        );
        for ((item, _, host), _) in site.old_disks.iter().filter(|(_, old)| !old.is_saved) {
            found.warnings.push(format!("only the old disks of {} on {host} have its last writes; keep them until this site, as the primary, has saved them", self.name(*item)));
        }
        match &site.drill {
            Some(drill) if drill.state == Progress::Failed => {
                found.problems.push(String::from("the last drill has failed"));
            }
            Some(drill) if drill.state == Progress::Done && drill.rto() > plan.rto => found.warnings.push(format!(
                "the last drill took {}, and the RTO goal is {}",
                span(drill.rto()),
                span(plan.rto)
            )),
            _ => {}
        }
        found
    }

    fn check_standby(self, plan: &Plan, found: &mut Readiness) {
        let (site, hosts) = (self.site, self.placement());
        if !plan.sites.contains(&site.name) {
            found
                .problems
                .push(format!("the plan does not name this site, {}", site.name));
        }
        for (item, member) in &site.record.members {
            if !hosts.contains_key(item) {
                found.problems.push(format!(
                    "no host with libvirt and the step's label can run {}",
                    member.name
                ));
            } else if plan.group(member.step).is_some_and(|group| group.has_replicas)
                && !site.replicas.contains_key(item)
            {
                found.warnings.push(format!(
                    "{} has no replica yet, and would start from the store",
                    member.name
                ));
            }
        }
        let hooks = plan
            .steps
            .iter()
            .filter(|step| matches!(step.kind, StepKind::Hook { .. }) && self.hook_host(Some(step)).is_none());
        found
            .problems
            .extend(hooks.map(|step| format!("no worker can {}", step.kind)));
        found.problems.extend(site.replica_problems.values().flatten().cloned());
        if self
            .state
            .protections(self.vault)
            .is_some_and(|row| row.inherited_delay.is_some())
        {
            found.warnings.push(String::from("the primary site has the two-person rule, and this site has only its delay; name two people here with `tresor approval require`"));
        }
        if site
            .drill_passed
            .is_none_or(|(_, version)| version != site.record.version)
        {
            found.warnings.push(format!(
                "version {} of the plan has passed no drill",
                site.record.version
            ));
        }
    }

    fn check_primary(self, plan: &Plan, found: &mut Readiness) {
        let (state, site) = (self.state, self.site);
        if peer(state, self.vault, site).is_none() {
            found.problems = vec![format!(
                "no store of site {} is in the vault; a lost one rejoins when it answers",
                site.other_site().unwrap_or_default()
            )];
        }
        found
            .problems
            .extend(state.check_not_fenced(self.vault).err().map(|fence| fence.to_string()));
        if members(state, self.vault, plan).len() > MEMBERS_MAX {
            found.problems.push(format!(
                "the plan names more than {MEMBERS_MAX} VMs, so it takes no new ones"
            ));
        }
        let slots = state
            .vault_keys()
            .get(&self.vault)
            .map_or(&[][..], |keys| &keys.listing.slots);
        // After a failover, this site may itself have the standby's slot.
        let is_first_primary = site.record.forks.is_empty() && !self.presence.is_of_home();
        if is_first_primary && !slots.iter().any(|slot| is_standby_slot(&slot.name)) {
            let cure = match state.managed_keys(self.vault) {
                Some(_) => "tresor vault key add standby --key-manager NAME:KEY",
                None => "tresor vault export-key VAULT FILE",
            };
            found.warnings.push(format!("the standby site has no key slot of its own, so a key rotation here would lock it out; run `{cure}`, and import that key there"));
        }
        let outside = state.items_of(self.vault).filter(|id| {
            !site.record.members.contains_key(id) && state.items().get(id).is_some_and(|item| item.protected)
        });
        found.warnings.extend(outside.take(20).map(|item| {
            format!(
                "item {} is in no step, and gets no backups after a failover",
                self.name(item)
            )
        }));
    }

    fn check_hosts(self, found: &mut Readiness) {
        let site = self.site;
        for (job, _) in self
            .reads()
            .into_iter()
            .take(1)
            .chain(self.inspections())
            .filter(|(job, _)| self.worker(&job.host).is_some())
        {
            let last = site.jobs.get(&job.slot());
            let is_fresh = job.task == SiteTask::Read && site.read.is_some_and(|read| read.0 > site.recheck);
            found.is_checking |=
                !is_fresh && (self.is_due(&job, i64::MAX) || last.is_some_and(|last| self.state.is_open(last.job)));
            match (job.task, site.hosts.get(&job.host)) {
                (SiteTask::Read, _) => {}
                (_, None) => found.problems.push(format!("host {} is not checked yet", job.host)),
                (_, Some(host)) => {
                    let named = |text: &String| format!("{}: {text}", job.host);
                    found.problems.extend(host.result.problems.iter().map(named));
                    found.warnings.extend(host.result.warnings.iter().map(named));
                    found.checked = found.checked.into_iter().chain([host.checked]).min();
                }
            }
        }
        for ((task, _), last) in site
            .jobs
            .iter()
            .filter(|(_, last)| last.job.0 > site.recheck && self.now.since(last.at) < 2 * super::HOUR)
        {
            found.problems.extend(
                self.failure(last.job)
                    .map(|why| format!("job {} ({}) has failed: {why}", last.job, task.word())),
            );
        }
    }
}
