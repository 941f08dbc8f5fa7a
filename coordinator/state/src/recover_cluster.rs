//! Disaster recovery of the control plane: builds a new cluster from the salvaged rows of a lost one.
//!
//! The rows may be old, and lack entries that the lost cluster acknowledged later. So the new cluster trusts nothing
//! that a later entry may have changed:
//!
//! - It has a new id, a new CA and new coordinators, so nobody can mistake one cluster for the other.
//! - It claims every vault again, above all existing claims, before any other job runs there. The claim fences
//!   remaining writers of the lost cluster, and unknown points in the vault are rediscovered.
//! - Queued and running jobs are ended, because their workers do not report to this cluster.
//! - Tokens and workers are refused, because one of them may have been removed since. They get new tokens, and join again.
//! - Nothing expires until a user confirms, because a point may have been put under legal hold since.
//! - Numbers continue [far above](GAP) the highest known one.
//!
//! This is not a log entry. It changes rows before there is a log, and a running cluster does not offer it.

use std::collections::BTreeSet;

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_blob, check_label, shortened};
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{JobId, MemberId, PointId, PolicyId, VaultId};
use tresor_vocabulary::values::AuditAction;

use super::audit::AuditDescription;
use super::command::{ApiTokenSpec, Failure, JobSpec, MemberSpec, VaultOrigin, Work};
use super::entry::{Actor, Time};
use super::indexes::Change::Goes;
use super::indexes::SecondaryIndexes;
use super::limits::LimitSubject;
use super::logs::Logs;
use super::rows::{Cluster, JobState, Point, VaultState};
use super::{FIRST_FORM, State};

/// How far the new log starts above the newest known index: some days of a large cluster. Jobs, workers and coordinators
/// are numbered by log index, and new ids must not collide with those that the lost cluster assigned later.
pub(super) const GAP: u64 = 1 << 20;

/// The sentinel in `expiry_stopped` after a cluster recovery. No real clock step is this large.
pub const FOUNDED_AGAIN: i64 = i64::MAX;

/// The parameters of a cluster recovery.
#[derive(Debug, Clone)]
pub struct RecoverySpec {
    /// The new random cluster id, which is in every certificate.
    pub cluster: [u8; 16],
    /// `None` keeps the old name.
    pub name: Option<String>,
    /// The new CA certificate, DER.
    pub ca_certificate: Vec<u8>,
    /// The new CA key, wrapped by the cluster key.
    pub ca_key: Vec<u8>,
    /// The only coordinator. Its id is a log index.
    pub member: MemberSpec,
    /// The first administrator's token.
    pub admin: Option<ApiTokenSpec>,
    /// The wall clock.
    pub now: Time,
    /// The source of the rows, for the audit trail.
    pub from: String,
}

/// The result of a cluster recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryResult {
    /// The log index of the recovered rows. The first entry comes after it.
    pub index: u64,
    pub member: MemberId,
    /// Vaults that are to be claimed.
    pub vaults: u64,
    /// The number of open jobs that were cancelled.
    pub jobs: u64,
}

impl State {
    /// Turns these rows, which include all entries up to `applied`, into the state of a recovered cluster.
    /// Refuses invalid names and inconsistent rows. After a refusal, the state must be discarded.
    pub fn refound(&mut self, applied: u64, refounding: &RecoverySpec) -> Result<RecoveryResult, Refusal> {
        self.check_refounding(refounding)?;
        let index = applied.max(self.clock.applied).saturating_add(GAP);
        self.drop_what_hangs();
        self.doubt_locations();
        self.rename_doubles();
        self.views = SecondaryIndexes::of(self);
        self.clock.applied = index;
        // This is later than every time in the lost cluster, so a node's join time shows which cluster it joined.
        let now = Time(self.clock.now.0.saturating_add(1)).max(refounding.now);
        self.clock.now = now;
        // Soft-deleted points get the full undelete period again, because their history since the rows were written is unknown.
        self.points.change_all(|point| point.hidden = point.hidden.map(|_| now));
        self.clock.form = self.clock.form.max(FIRST_FORM);
        // Catalogues have different ages, and the log version may come from an older one.
        if !self.damage.is_empty()
            || !self.unaccounted.is_empty()
            || !self.disk_records.is_empty()
            || !self.managed.is_empty()
            || !self.prices.is_empty()
            || !self.vm_moves.is_empty()
            || !self.unconfirmed_points.is_empty()
        {
            self.clock.form = self.clock.form.max(crate::damage::DAMAGE_FORM);
        }
        self.clock.expiry_stopped = Some(FOUNDED_AGAIN);
        if self.audit.is_empty() {
            // A catalogue does not contain the audit trail, so a new one begins.
            (self.clock.audit_next, self.clock.audit_head) = (0, [0; 32]);
            self.clock_events.clear();
        }
        let jobs = self.end_jobs_of_lost();
        // The lost cluster may have taken them further. Its sessions have the name of another cluster, too.
        for id in Vec::from_iter(self.mass_restores.iter().map(|(id, _)| *id)) {
            self.forget_mass_restore(id);
        }
        self.unfinished_backups.clear();
        self.drop_sweeps_of_lost();
        self.drop_stores_of_lost();
        // Job logs are on the old coordinator's disk, and are not copied.
        self.logs = Logs::default();
        self.forget_nodes_before_lost();
        self.refuse_nodes_of_lost();
        // No worker and no job of the lost cluster goes on. Limits of stores and hosts stay.
        self.limits
            .retain(|subject, _| matches!(subject, LimitSubject::Store(_) | LimitSubject::Host(_)));
        // Forget what was reported, and send no messages of the lost cluster. The channels stay if the key that encrypts them exists.
        self.told.clear();
        self.outbox.clear();
        self.tokens.change_all(|token| token.revoked = true);
        self.visits.clear();
        // A group may have lost its role since, like a token.
        self.grants.clear();
        self.provider.clear();
        // Nobody could approve the join tokens. Each vault brings the rule's delay back with its claim.
        self.protections.change_all(|row| row.inherited_delay = None);
        self.approvals.clear();
        self.manual.clear();
        // ◆ The lost cluster may have shortened its locks since these rows were written.
        self.locks
            .change_all(|rows| rows.values_mut().for_each(|row| row.restart((index, now))));
        if let Some(admin) = &refounding.admin {
            self.create_api_token(admin)?;
        }
        let member = self.begin_cluster(index, refounding);
        let vaults = self.claim_vaults_anew(index);
        self.clock.vaults = index;
        let what = AuditDescription::new(AuditAction::FoundClusterAgain, &refounding.from);
        self.remember(what, &Actor::Founder, &Reply::Done);
        self.marks.insert((), self.clock.clone());
        let checked = self.check_invariants(index);
        checked.map_err(|broken| Refusal::held(format!("the rows contradict themselves: {broken}")))?;
        Ok(RecoveryResult {
            index,
            member,
            vaults,
            jobs,
        })
    }

    /// The log index of the rows from which this cluster was recovered, until a user has confirmed its clock.
    #[doc(hidden)]
    pub fn recovered_from(&self) -> Option<u64> {
        let created = self
            .cluster()
            .filter(|_| self.clock.expiry_stopped == Some(FOUNDED_AGAIN))?
            .created;
        let (founder, _) = self.members.iter().find(|(_, member)| member.joined >= created)?;
        founder.0.checked_sub(GAP)
    }

    /// Sets the cluster's id and name, for rows that lack them, such as those from catalogues.
    pub fn call(&mut self, cluster: [u8; 16], name: &str) {
        let row = Cluster {
            id: cluster,
            name: name.to_owned(),
            ca_certificate: Vec::new(),
            ca_key: Vec::new(),
            created: self.clock.now,
        };
        self.cluster.insert((), row);
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn give_key(&mut self, vault: VaultId, key: Vec<u8>) {
        if let Some(vault) = self.vaults.get_mut(&vault) {
            vault.spec.key = key;
        }
    }

    fn check_refounding(&self, refounding: &RecoverySpec) -> Result<(), Refusal> {
        if let Some(name) = &refounding.name {
            check_label("name", name)?;
        }
        if refounding.name.is_none() && self.cluster.is_empty() {
            return Err(Refusal::invalid("name", "is unknown; give the name of the cluster"));
        }
        check_label("member.name", &refounding.member.name)?;
        check_label("member.address", &refounding.member.address)?;
        check_blob("ca_certificate", &refounding.ca_certificate)?;
        check_blob("ca_key", &refounding.ca_key)
    }

    /// Drops rows with dangling references, as from a truncated catalogue. Points of an unknown item are rediscovered in their vault.
    fn drop_what_hangs(&mut self) {
        let (vaults, policies) = (&self.vaults, &self.policies);
        self.items.retain(|_, item| vaults.contains(&item.spec.vault));
        let known = |policy: &PolicyId| policies.contains(policy);
        self.items
            .change_all(|item| item.spec.policy = item.spec.policy.filter(known));
        let (items, given_up) = (&self.items, &self.given_up);
        // One catalogue may be older than another one that says that the point was given up.
        let stays = |id: &PointId, point: &Point| items.contains(&point.item) && !given_up.contains(id);
        self.points.retain(stays);
        self.examined.retain(|id, _| vaults.contains(id));
        self.conditions.retain(|id, _| vaults.contains(id));
        self.damage.retain(|id, _| vaults.contains(id));
        self.integrity.retain(|id, _| vaults.contains(id));
        self.unaccounted.retain(|id, _| vaults.contains(id));
        let points = &self.points;
        self.machines.retain(|id, _| items.contains(id));
        self.hosts.retain(|id, _| items.contains(id));
        self.source_changes.retain(|id, _| items.contains(id));
        self.protections.retain(|id, _| vaults.contains(id));
        self.item_drills.retain(|id, _| items.contains(id));
        self.storage_classes.retain(|id, _| vaults.contains(id));
        self.prices.retain(|id, _| vaults.contains(id));
        self.traffic.retain(|(id, _), _| vaults.contains(id));
        self.sites.retain(|id, _| vaults.contains(id));
        self.site_evidence.retain(|id, _| vaults.contains(id));
        self.start_plans.clear();
        self.vault_keys.retain(|id, _| vaults.contains(id));
        self.vault_keys.change_all(|keys| keys.is_listed = false);
        // ◆ The lost cluster may have taken its run further.
        let now = self.clock.now;
        self.sites.change_all(|site| site.halt(now));
        self.tags.retain(|id, _| points.contains(id) || given_up.contains(id));
        self.notes.retain(|id, _| points.contains(id));
        self.hold_owners.retain(|id, _| points.contains(id));
        self.unconfirmed_points.retain(|id, _| points.contains(id));
        self.left_out.retain(|(_, id), _| points.contains(id));
        self.together.retain(|id, _| policies.contains(id));
        self.policy_drills.retain(|id, _| policies.contains(id));
        // ◆ A copy rule outlives its target vault. So its points wait, and the verdict asks for another target.
        self.policy_copies.retain(|id, _| policies.contains(id));
        self.copy_links
            .retain(|id, _| items.get(id).is_some_and(|item| !item.protected));
        self.pending_copies.retain(|id, _| items.contains(id));
        self.origins.retain(|id, _| points.contains(id));
        self.rules
            .retain(|_, rule| vaults.contains(&rule.spec.vault) && policies.contains(&rule.spec.policy));
        self.rule_options.retain(|name, _| self.rules.contains(name));
        self.rule_options
            .change_all(|options| options.offered_policies.retain(known));
        self.exclusions.retain(|id, _| self.machines.contains(id));
        self.disk_records.retain(|id, _| self.machines.contains(id));
        self.managed.retain(|id, _| self.machines.contains(id));
    }

    /// Resolves name conflicts between catalogues that were written at different times. The newer object keeps its name.
    fn rename_doubles(&mut self) {
        let policies = self.policies.iter().map(|(id, row)| (row.version, *id));
        let mut taken = BTreeSet::new();
        for (_, id) in policies.collect::<BTreeSet<_>>().into_iter().rev() {
            self.policies
                .change(&id, |row| keep_apart(&mut taken, &mut row.spec.name, &id.to_string()));
        }
        let vaults = self.vaults.iter().map(|(id, row)| (row.changed, *id));
        let mut taken = BTreeSet::new();
        for (_, id) in vaults.collect::<BTreeSet<_>>().into_iter().rev() {
            self.vaults
                .change(&id, |row| keep_apart(&mut taken, &mut row.spec.name, &id.to_string()));
        }
    }

    /// Cancels queued and running jobs, and closes all sessions.
    ///
    /// ◆ A detached job is requeued instead, and keeps its point: its process survives, and a VM may run on it.
    /// The next attempt finds the process after its worker has rejoined.
    fn end_jobs_of_lost(&mut self) -> u64 {
        let now = self.clock.now;
        let pins: Vec<PointId> = self
            .sessions
            .values()
            .flat_map(|session| session.pins.clone())
            .collect();
        self.sessions.clear();
        for point in pins {
            self.views.note_pin(Goes, point);
        }
        let open: Vec<JobId> = self.open_jobs().collect();
        let mut ended = 0;
        for job in &open {
            self.change_job(*job, |job| {
                if let (JobState::Leased, Some(attempt)) = (job.state, job.attempts.last_mut()) {
                    attempt.ended = Some(now);
                    attempt.failure = Some(Failure {
                        kind: failure::Kind::Lost,
                        message: String::from("the cluster was lost while it ran"),
                        hint: String::new(),
                    });
                }
            });
            let work = self.jobs.get(job).map(|job| job.spec.work.clone());
            let point = work
                .as_ref()
                .filter(|work| work.outlives_attempts())
                .and_then(Work::point);
            if point.is_some_and(|point| self.points.contains(&point)) {
                self.change_job(*job, |job| job.state = JobState::Queued { not_before: now });
                continue;
            }
            ended += 1;
            self.end_job(*job, JobState::Cancelled);
            for item in work.iter().flat_map(Work::items) {
                self.drop_item_if_empty(*item);
            }
        }
        // These copies have not failed, so they need no pause.
        self.pending_copies.retain(|_, _| false);
        ended
    }

    /// Forgets the nodes of any cluster before the lost one, whose jobs ended long ago. The lost cluster's nodes stay,
    /// because its jobs name them, and count against no bound of this one.
    fn forget_nodes_before_lost(&mut self) {
        let Some(begin) = self.cluster().map(|cluster| cluster.created) else {
            return;
        };
        self.workers.retain(|_, row| row.joined >= begin);
        self.members.retain(|_, row| row.joined >= begin);
    }

    /// Removes the lost cluster's nodes, whose certificates are from its CA. This frees their names for rejoining, because items name hosts.
    fn refuse_nodes_of_lost(&mut self) {
        self.workers.change_all(|worker| {
            worker.removed = true;
            worker.life = None;
        });
        self.views.worker_names.clear();
        self.members.change_all(|member| member.removed = true);
        self.certificates.clear();
        self.worker_hosts.clear();
        self.protocol_levels.clear();
        self.worker_trusts.clear();
        self.token_trusts.clear();
        self.ephemeral.clear();
        self.detached_reads.clear();
        // Index slots belonged to incarnations of those workers.
        self.slots.clear();
        self.clock.slot_map = 0;
        // No client retries a request of the lost cluster here.
        self.answers.clear();
        self.views.answers.clear();
    }

    fn begin_cluster(&mut self, index: u64, refounding: &RecoverySpec) -> MemberId {
        let before = self.cluster().map(|cluster| cluster.name.clone());
        let row = Cluster {
            id: refounding.cluster,
            name: refounding.name.clone().or(before).unwrap_or_default(),
            ca_certificate: refounding.ca_certificate.clone(),
            ca_key: refounding.ca_key.clone(),
            created: self.clock.now,
        };
        self.cluster.insert((), row);
        self.enter_member(index, &refounding.member)
    }

    /// Queues a claim job for every vault that is not being removed. The job ids count down from `index`, so all lie in the gap.
    fn claim_vaults_anew(&mut self, index: u64) -> u64 {
        let now = self.clock.now;
        let vaults: Vec<VaultId> = self.vaults.iter().map(|(id, _)| *id).collect();
        let mut claimed = 0;
        for id in vaults {
            let Some(vault) = self.vaults.get_mut(&id) else {
                continue;
            };
            // The lost cluster wrote the newest catalogue.
            vault.catalogue = None;
            vault.changed = index;
            if matches!(
                vault.state,
                VaultState::Removing | VaultState::Deleting { .. } | VaultState::Standby
            ) {
                continue;
            }
            vault.state = VaultState::Claiming;
            // This includes a vault that was not created yet. The lost cluster may have created it since, and written to it.
            vault.spec.origin = VaultOrigin::TakeOver;
            self.queue(
                index - claimed,
                &Actor::Founder,
                &JobSpec::at_once(id, Work::Claim, now),
            );
            claimed += 1;
        }
        claimed
    }
}

/// Makes a taken name unique: truncates it and appends the start of the id, within 50 bytes.
fn keep_apart(taken: &mut BTreeSet<String>, name: &mut String, id: &str) {
    if !taken.insert(name.clone()) {
        *name = format!("{}-{}", shortened(name, 41), shortened(id, 8));
        taken.insert(name.clone());
    }
}
