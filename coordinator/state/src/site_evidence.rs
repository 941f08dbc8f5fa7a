//! Keeps the observations about recovery plans, and tells the standby what the primary has found.

use std::sync::LazyLock;

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_site::{Pairing, Preflight, PrimaryReport, Site, SiteEvidence, SiteObservation};
use tresor_vocabulary::ids::{ItemId, VaultId};

use super::State;
use super::observations::OBSERVATIONS_FORM;

#[doc(hidden)]
impl State {
    /// Whether all coordinators know the preflight. Until then, plans follow the released rules.
    pub fn has_preflight(&self) -> bool {
        self.clock.form >= OBSERVATIONS_FORM
    }

    pub fn site_evidence(&self, vault: VaultId) -> &SiteEvidence {
        static NONE: LazyLock<SiteEvidence> = LazyLock::new(SiteEvidence::default);
        self.site_evidence.get(&vault).unwrap_or(&NONE)
    }

    /// Whether an observation would change anything, and so needs a log entry.
    pub fn is_site_news(&self, vault: VaultId, observation: &SiteObservation) -> bool {
        self.evidence_after(vault, observation) != *self.site_evidence(vault)
    }

    fn evidence_after(&self, vault: VaultId, observation: &SiteObservation) -> SiteEvidence {
        let mut evidence = self.site_evidence(vault).clone();
        // A new key slot may have the name of an expired one.
        if let SiteObservation::Standby { slot, .. } = observation
            && evidence.pairings.get(slot) == Some(&Pairing::Expired)
            && let Some(keys) = self.vault_keys().get(&vault)
            && keys.listing.slots.iter().any(|listed| listed.name == *slot)
        {
            evidence.pairings.remove(slot);
        }
        evidence.note(observation, self.clock.now);
        evidence
    }

    /// What the hosts of the primary have found out about the last points.
    pub fn primary_preflight(&self, vault: VaultId) -> Preflight {
        let (Some(site), evidence) = (self.sites.get(&vault), self.site_evidence(vault)) else {
            return Preflight::default();
        };
        let mut problems = Vec::new();
        for (item, member) in &site.record.members {
            let obstacles = evidence.obstacles.get(item).into_iter().flatten();
            problems.extend(obstacles.map(|why| format!("a planned move of {} would fail: {why}", member.name)));
        }
        let hosts = site.hosts.iter().filter(|(name, _)| self.worker_named(name).is_some());
        let checked = hosts.map(|(_, host)| host.checked).min();
        Preflight::new(checked.filter(|_| !self.has_unchecked_source(vault, site)), &problems)
    }

    /// A worker of a released version checks no disks.
    pub(super) fn has_unchecked_source(&self, vault: VaultId, site: &Site) -> bool {
        let evidence = self.site_evidence(vault);
        let is_known = |item| evidence.obstacles.contains_key(item) || evidence.withdrawn.contains(item);
        !site.record.members.keys().all(is_known)
    }

    /// The report for the vault's catalogue.
    pub fn primary_report(&self, vault: VaultId) -> PrimaryReport {
        PrimaryReport {
            preflight: self.primary_preflight(vault),
            off_since: self.site_evidence(vault).off_since.clone(),
        }
    }

    /// Changes nothing at a released log version, whose members do not have the table.
    pub(super) fn change_evidence(&mut self, vault: VaultId, change: impl FnOnce(&mut SiteEvidence)) {
        let mut evidence = self.site_evidence(vault).clone();
        change(&mut evidence);
        if self.has_preflight() && evidence != *self.site_evidence(vault) {
            self.site_evidence.insert(vault, evidence);
        }
    }

    pub(super) fn note_site(&mut self, vault: VaultId, observation: &SiteObservation) -> Result<Reply, Refusal> {
        let site = self.sites.known("plan of vault", &vault)?.clone();
        let (noted, index) = (self.evidence_after(vault, observation), self.clock.applied);
        self.change_evidence(vault, |evidence| {
            *evidence = noted;
            let is_member = |item: &ItemId| site.record.members.contains_key(item);
            evidence.obstacles.retain(|item, _| is_member(item));
            evidence.starts.retain(|item, _| is_member(item));
        });
        let is_for_standby = matches!(observation, SiteObservation::Obstacles(_) | SiteObservation::Off(_));
        if is_for_standby && !self.is_standby(vault) && !site.is_moving() {
            // A new serial has the catalogue written at once. The hosts here need no further check.
            self.sites.change(&vault, |site| site.record.stamp.serial = index);
            self.catalogue_falls_behind(vault);
        }
        Ok(Reply::Done)
    }

    /// Has the hosts checked again. A new record asks the same of a standby that reports.
    pub(super) fn ask_for_check(&mut self, vault: VaultId, site: &mut Site) {
        site.recheck = self.clock.applied;
        let is_primary = !self.is_standby(vault) && self.check_not_fenced(vault).is_ok();
        let is_idle = site.active_run().is_none() && !site.is_moving();
        if is_primary && is_idle && self.site_evidence(vault).report().is_some() {
            self.publish(vault, site);
        }
    }

    pub(super) fn forget_standby(&mut self, vault: VaultId) -> Result<(), Refusal> {
        if self.is_standby(vault) || self.site_evidence(vault).report().is_none() {
            return Err(Refusal::held("no standby reports to this site"));
        }
        self.change_evidence(vault, |evidence| {
            if let Some(received) = &mut evidence.standby {
                received.is_forgotten = true;
            }
        });
        Ok(())
    }

    pub(super) fn forget_old_disks(&mut self, site: &mut Site, item: ItemId) -> Result<(), Refusal> {
        site.check_idle()?;
        if site.old_disks.keys().all(|(of, ..)| *of != item) {
            return Err(Refusal::held("this site has no old disks of the VM"));
        }
        site.old_disks.retain(|(of, ..), _| *of != item);
        site.recheck = self.clock.applied;
        Ok(())
    }
}
