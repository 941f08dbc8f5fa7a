//! Recovery plans, and the changes between primary and standby. [`tresor_coordinator_site`] has the rows.

use std::collections::BTreeMap;

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_count, check_name, shortened};
use tresor_coordinator_site::{MEMBERS_MAX, Member, Plan, Progress, Record, Site, SiteChange, SiteEvidence};
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{ItemId, JobId, PolicyId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values::AuditAction;

use super::State;
use super::audit::{AuditDescription, vault_name};
use super::command::{GroupQuiesce, MachineSpec, PolicySpec, VaultSpec};
use super::entry::Actor;
use super::machines::Machine;
use super::rows::VaultState;
use crate::backup_copies::CopyRule;
use crate::command::ItemSpec;

type Settings = (
    BTreeMap<String, String>,
    MachineSpec,
    Option<(PolicySpec, Option<GroupQuiesce>)>,
);

impl State {
    pub fn sites(&self) -> &super::Table<VaultId, Site> {
        &self.sites
    }

    pub fn recovery_plan(&self, vault: VaultId) -> Option<&Plan> {
        self.sites.get(&vault)?.record.plan.as_ref()
    }

    pub fn is_standby(&self, vault: VaultId) -> bool {
        self.vaults
            .get(&vault)
            .is_some_and(|row| row.state == VaultState::Standby)
    }

    /// The regions of all stores, by URL, including those that have yet to rejoin.
    pub fn regions(&self, vault: VaultId) -> BTreeMap<String, String> {
        let detached = self.sites.get(&vault).map(|site| site.detached.clone());
        let mut all = detached.unwrap_or_default();
        let stores = self.stores.get(&vault).into_iter().flat_map(|row| row.taking());
        let main = self.vaults.get(&vault).map(|row| (&row.spec.url, &row.spec.region));
        let stores = stores.map(|(_, store)| (&store.url, &store.region)).chain(main);
        all.extend(stores.map(|(url, region)| (url.clone(), region.clone())));
        all
    }

    /// The record for the vault's catalogue.
    pub fn site_record(&self, vault: VaultId) -> Option<Record> {
        let mut record = self.sites.get(&vault)?.record.clone();
        record.stamp.claim = self.vaults.get(&vault)?.state.claim()?.n;
        record.stores = self.regions(vault);
        Some(record)
    }

    /// Describes items for the other site.
    pub fn members_of(&self, steps: &BTreeMap<ItemId, usize>) -> BTreeMap<ItemId, Member> {
        let member = |(id, &step): (&ItemId, &usize)| {
            let (item, machine) = (&self.items.get(id)?.spec, &self.machines.get(id)?.spec);
            let policy = |id| Some((&self.policies.get(&id)?.spec, self.together.get(&id)));
            let settings = (&item.labels, machine, item.policy.and_then(policy));
            let mut settings = postcard::to_extend(&settings, Vec::new()).ok()?;
            // Earlier versions ignore the bytes that follow their settings.
            let (excluded, copies) = (self.excluded_disks(*id), item.policy.and_then(|id| self.copy_rule(id)));
            if !excluded.is_empty() || copies.is_some() {
                settings = postcard::to_extend(&(excluded, copies), settings).ok()?;
            }
            let exempt = self.exempt_exclusions(*id);
            if !exempt.is_empty() {
                settings = postcard::to_extend(&exempt, settings).ok()?;
            }
            Some((
                *id,
                Member {
                    name: item.name.clone(),
                    uuid: machine.at.id()?,
                    step,
                    settings,
                },
            ))
        };
        steps.iter().filter_map(member).collect()
    }

    pub(super) fn add_standby(&mut self, index: u64, spec: &VaultSpec) -> Result<Reply, Refusal> {
        self.enter_vault(index, spec, VaultState::Standby)?;
        let site = Site {
            name: spec.region.clone(),
            ..Site::default()
        };
        self.sites.insert(spec.vault, site);
        Ok(Reply::Done)
    }

    pub(super) fn change_site(&mut self, vault: VaultId, change: &SiteChange) -> Result<Reply, Refusal> {
        self.readable_vault(vault)?;
        let mut site = self.sites.get(&vault).cloned().unwrap_or_default();
        let plan = match change {
            SiteChange::Apply(plan, _) => Plan::clone(plan),
            _ => site.plan()?.clone(),
        };
        match change {
            SiteChange::Apply(_, steps) | SiteChange::Members(steps) => {
                self.set_plan(vault, &mut site, Some(plan), steps)?;
            }
            SiteChange::Remove => self.set_plan(vault, &mut site, None, &BTreeMap::new())?,
            SiteChange::Check => self.ask_for_check(vault, &mut site),
            SiteChange::Expire(points) => self.expire_short(vault, &mut site, points)?,
            SiteChange::ForgetOldDisks(item) => self.forget_old_disks(&mut site, *item)?,
            SiteChange::ForgetStandby => self.forget_standby(vault)?,
            _ => self.change_run(vault, &mut site, change)?,
        }
        self.sites.insert(vault, site);
        Ok(Reply::Done)
    }

    fn set_plan(
        &mut self,
        vault: VaultId,
        site: &mut Site,
        plan: Option<Plan>,
        steps: &BTreeMap<ItemId, usize>,
    ) -> Result<(), Refusal> {
        let mut region = self.lasting_vault(vault)?.spec.region.clone();
        site.check_idle()?;
        if site.record.release.is_some() {
            return Err(Refusal::held("the plan is released; cancel the release first"));
        }
        check_count("start", steps.len(), MEMBERS_MAX)?;
        plan.iter().try_for_each(|plan| check_name(&plan.name))?;
        let mut record = site.record.clone();
        if record.plan.is_none() {
            let regions = Vec::from_iter(self.regions(vault).into_values());
            let mut sites = plan.iter().flat_map(|plan| &plan.sites);
            if let Some(own) = sites.find(|site| region.is_empty() && !regions.contains(site)) {
                region.clone_from(own);
                self.vaults.change(&vault, |row| row.spec.region.clone_from(own));
                let main = self.stores.get(&vault).map_or(0, |row| row.main);
                self.change_store(vault, main, |store| store.region.clone_from(own));
            }
            (site.name, record.primary) = (region.clone(), region.clone());
        }
        record.stamp.term = steps.keys().map(|item| self.term_of(*item)).fold(site.term(), u64::max);
        record.version += u64::from(record.plan != plan);
        (record.plan, record.members) = (plan, self.members_of(steps));
        site.set_record(record, (self.clock.applied, self.clock.now));
        if site.record.plan.is_none() {
            self.commit(site);
            self.end_drill(site);
        }
        self.publish(vault, site);
        Ok(())
    }

    /// Has the record written to the catalogue at once.
    pub(super) fn publish(&mut self, vault: VaultId, site: &mut Site) {
        (site.record.stamp.serial, site.recheck) = (self.clock.applied, self.clock.applied);
        self.catalogue_falls_behind(vault);
    }

    pub(super) fn audit_site(&mut self, vault: VaultId, action: AuditAction, what: &str) {
        let what = AuditDescription::new(action, &format!("{}: {what}", vault_name(self, vault)));
        self.remember(what, &Actor::Cluster, &Reply::Done);
    }

    /// Takes the record that `job` has read, if it is newer. ◆ A primary yields only to a higher term, never to a claim alone.
    pub(super) fn accept_record(&mut self, vault: VaultId, site: &mut Site, record: &Record, job: JobId) {
        match self.is_standby(vault) {
            true if record.stamp > site.record.stamp => {}
            false if record.stamp.term > site.term() && holds(Rule::Term) => self.demote(vault, site, record, job),
            _ => return,
        }
        if let (Some(plan), Some(row), "") = (&record.plan, self.vaults.get_mut(&vault), site.name.as_str()) {
            let other = &plan.sites[1 - plan.side(&record.primary)];
            site.name.clone_from(record.stores.get(&row.spec.url).unwrap_or(other));
            row.spec.region.clone_from(&site.name);
        }
        if record.primary == site.name {
            // ◆ This cluster was restored from an old backup, and the VMs here are the live ones.
            site.fenced.clear();
        }
        site.set_record(record.clone(), (self.clock.applied, self.clock.now));
        record.forks.keys().for_each(|item| self.mark_branches(record, *item));
    }

    /// Makes this site the standby. It keeps its points and its own store, and forgets all that only a writer needs.
    fn demote(&mut self, vault: VaultId, site: &mut Site, record: &Record, reader: JobId) {
        let is_over = |id: &JobId| {
            let job = self.jobs.get(id).filter(|job| job.spec.vault == vault && *id != reader);
            job.is_some_and(|job| {
                let work = &job.spec.work;
                work.point().is_none() || work.site().is_some() || work.backup_copy().is_some()
            })
        };
        for job in self.open_jobs().filter(is_over).collect::<Vec<_>>() {
            self.abort(job);
        }
        self.commit(site);
        if let Some(run) = site.run.as_mut().filter(|run| run.is_active()) {
            run.end(
                if site.record.release.is_some() && run.kind == super::site::RunKind::Release {
                    Progress::Done
                } else {
                    Progress::Cancelled
                },
                self.clock.now,
            );
        }
        let mut moved = record.forks.clone();
        moved.retain(|_, forks| forks.iter().any(|fork| fork.term > site.term()));
        site.fenced = moved.keys().chain(record.members.keys()).copied().collect();
        site.unfenced.append(&mut site.used);
        site.last_term = site.term();
        for id in self.items_of(vault).collect::<Vec<_>>() {
            if self.set_protected(id, false) && !site.fenced.contains(&id) {
                site.suspended.insert(id);
            }
        }
        let own = self.regions(vault).into_iter().find(|(_, region)| *region == site.name);
        self.vaults.change(&vault, |row| {
            row.state = VaultState::Standby;
            if let Some(own) = own.filter(|_| row.spec.region != site.name) {
                (row.spec.url, row.spec.region) = own;
            }
        });
        self.forget_writer_rows(vault);
        self.change_evidence(vault, SiteEvidence::become_standby);
        // ◆ The other site may have started from a point that this one has given up since.
        for point in self.given_up.iter().map(|(id, _)| *id).collect::<Vec<_>>() {
            self.forget_given_up(vault, point);
        }
        (site.seen, site.detached, site.hosts, site.jobs) = Default::default();
        let what = format!("site {} has term {}", record.primary, record.stamp.term);
        self.audit_site(vault, AuditAction::BecomeStandby, &what);
    }

    /// Returns whether the item has changed.
    pub(super) fn set_protected(&mut self, id: ItemId, protected: bool) -> bool {
        let Some(mut item) = self.items.get(&id).filter(|item| item.protected != protected).cloned() else {
            return false;
        };
        (item.protected, item.since, item.version) = (protected, self.clock.now, self.clock.applied);
        (item.failures, item.last_failure) = (0, None);
        self.set_item(id, item);
        true
    }

    /// The patterns of a plan's VM that the plan must accept. A standby has them only in the record of the other site.
    #[doc(hidden)]
    pub fn exclusions_to_accept(&self, item: ItemId) -> Vec<DiskPattern> {
        let of_other_site = || {
            let vault = Some(self.items.get(&item)?.spec.vault).filter(|vault| self.is_standby(*vault))?;
            let member = self.sites.get(&vault)?.record.members.get(&item)?;
            let (_, rest) = postcard::take_from_bytes::<Settings>(&member.settings).ok()?;
            let later = postcard::take_from_bytes::<(Vec<DiskPattern>, Option<CopyRule>)>(rest);
            let ((patterns, _), rest) = later.unwrap_or_default();
            Some((patterns, postcard::from_bytes(rest).unwrap_or_default()))
        };
        let own = || (self.excluded_disks(item).to_vec(), self.exempt_exclusions(item));
        let (mut patterns, exempt) = of_other_site().unwrap_or_else(own);
        patterns.retain(|pattern| !exempt.contains(pattern));
        patterns
    }

    /// Protects a VM with the settings that it had at the other site.
    pub(super) fn import(&mut self, id: ItemId, member: &Member) {
        let settings = postcard::take_from_bytes::<Settings>(&member.settings).ok();
        let Some((mut item, ((labels, machine, policy), rest))) = self.items.get(&id).cloned().zip(settings) else {
            return;
        };
        let later = postcard::from_bytes::<(Vec<DiskPattern>, Option<CopyRule>)>(rest).ok();
        let (excluded, copies) = later.filter(|_| self.tracks_protections()).unwrap_or_default();
        (item.spec.name, item.spec.labels) = (member.name.clone(), labels);
        item.spec.policy = policy.and_then(|(spec, together)| self.import_policy(spec, together));
        if let Some((policy, rule)) = item.spec.policy.zip(copies) {
            self.import_copy_rule(policy, &rule);
        }
        self.set_item(id, item);
        self.set_protected(id, true);
        self.put_machine(
            id,
            Some(Machine {
                since_full: 0,
                ..Machine::new(&machine)
            }),
        );
        self.set_excluded_disks(id, &excluded);
    }

    /// ◆ This site may lack the target vault. Then due points wait for the failback, and the verdict asks for another target.
    fn import_copy_rule(&mut self, policy: PolicyId, rule: &CopyRule) {
        let is_local = |item: &ItemSpec| item.policy == Some(policy) && !self.sites.contains(&item.vault);
        if self.copy_rule(policy).is_none() && !self.items.values().any(|item| is_local(&item.spec)) {
            self.set_copy_rule(policy, Some(rule));
        }
    }

    /// ◆ A policy here may have the same name and a shorter retention. So only one with equal settings is used.
    fn import_policy(&mut self, mut spec: PolicySpec, together: Option<GroupQuiesce>) -> Option<PolicyId> {
        let hash = blake3::hash(&postcard::to_extend(&(&spec, together), Vec::new()).ok()?);
        let (name, suffix) = (spec.name.clone(), format!("-{}", &hash.to_hex()[..6]));
        let original = name.rsplit_once('-').map_or(&*name, |(original, _)| original);
        let longer = shortened(&name, 43) + &suffix;
        for known in [&name, original, &longer] {
            known.clone_into(&mut spec.name);
            let is_equal = |id: &PolicyId| {
                self.policies.get(id).is_some_and(|row| row.spec == spec) && self.together.get(id) == together.as_ref()
            };
            if let Some(id) = self.policy_named(known).filter(is_equal) {
                return Some(id);
            }
        }
        spec.name = if self.policy_named(&name).is_some() {
            longer
        } else {
            name
        };
        let id = blake3::keyed_hash(hash.as_bytes(), &self.clock.applied.to_le_bytes());
        let id = PolicyId(*id.as_bytes().first_chunk()?);
        self.set_together(self.clock.applied, id, None, &spec, together).ok()?;

        Some(id)
    }
}
