//! Makes a new cluster from the remains of a lost one.
//!
//! The remains may be old, and lack entries that the lost cluster acknowledged later. So the new cluster trusts nothing
//! that a later entry may have changed:
//!
//! - It has another identity, another authority and other coordinators, so nobody can mistake one for the other.
//! - It claims every vault again, above all existing claims. Nobody works in a vault before that. Then the store
//!   refuses whoever still writes for the lost cluster, and unknown points in the vault are found again.
//! - Waiting and running jobs have ended, because their workers do not answer to this cluster.
//! - Tokens and workers are refused, because one of them may have been removed since. They get new tokens, and join again.
//! - Nothing expires until a person has looked, because a point may have been held since.
//! - Numbers continue [far above](GAP) the highest known one.
//!
//! This is not a log entry. It changes rows before there is a log, and nobody can ask a running cluster for it.

use std::collections::BTreeSet;

use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{JobId, MemberId, PointId, PolicyId, VaultId};

use super::audit::{Described, REFOUNDED};
use super::command::{ApiTokenSpec, Failure, JobSpec, MemberSpec, VaultOrigin, Work};
use super::entry::{Actor, Time};
use super::indexes::Change::Goes;
use super::indexes::Views;
use super::limits::LimitSubject;
use super::logs::Logs;
use super::reply::{Refusal, Reply};
use super::rows::{Cluster, JobState, Point, VaultState};
use super::texts::{check_blob, check_label, shortened};
use super::{FIRST_FORM, State};

/// How far above the newest entry that is known the log goes on: jobs, workers and coordinators have numbers of the log, and what the lost cluster numbered
/// later is not to be mistaken for something else. Some days of a large cluster.
pub(super) const GAP: u64 = 1 << 20;

/// Stands where the step of a clock would stand that stopped every expiry (`expiry_stopped` of the marks): no clock steps as far.
pub const FOUNDED_AGAIN: i64 = i64::MAX;

/// How a cluster begins again.
#[derive(Debug, Clone)]
pub struct Refounding {
    /// Drawn; in every certificate.
    pub cluster: [u8; 16],
    /// For people; none: as it was.
    pub name: Option<String>,
    /// The new authority's certificate, DER.
    pub ca_certificate: Vec<u8>,
    /// The new authority's key, wrapped by the cluster key.
    pub ca_key: Vec<u8>,
    /// The only coordinator. It gets a number of the log.
    pub member: MemberSpec,
    /// The first administrator's token.
    pub admin: Option<ApiTokenSpec>,
    /// The wall clock.
    pub now: Time,
    /// What it begins from, for the audit trail.
    pub from: String,
}

/// What begins again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refounded {
    /// The index of the log that the rows are of. The first entry comes after it.
    pub index: u64,
    /// The coordinator's number.
    pub member: MemberId,
    /// Vaults that are to be claimed.
    pub vaults: u64,
    /// Jobs that waited or ran.
    pub jobs: u64,
}

impl State {
    /// Makes the state of a cluster that begins again of these rows, in which everything up to `applied` is.
    ///
    /// # Errors
    /// `Refusal`: for names that cannot be, or rows that contradict themselves. Then the state is of no use.
    pub fn refound(&mut self, applied: u64, refounding: &Refounding) -> Result<Refounded, Refusal> {
        self.check_refounding(refounding)?;
        let index = applied.max(self.clock.applied).saturating_add(GAP);
        self.drop_what_hangs();
        self.rename_doubles();
        self.views = Views::of(self);
        self.clock.applied = index;
        // This is later than every moment of the lost cluster, so it shows which nodes joined which of the two.
        let now = Time(self.clock.now.0.saturating_add(1)).max(refounding.now);
        self.clock.now = now;
        // Hidden points can be shown again for the full time from now on, because nobody knows what happened to them since the rows were written.
        self.points.change_all(|point| point.hidden = point.hidden.map(|_| now));
        self.clock.form = self.clock.form.max(FIRST_FORM);
        self.clock.expiry_stopped = Some(FOUNDED_AGAIN);
        if self.audit.is_empty() {
            // A catalogue does not contain the audit trail, so a new one begins.
            (self.clock.audit_next, self.clock.audit_head) = (0, [0; 32]);
        }
        let jobs = self.end_jobs_of_lost();
        self.drop_sweeps_of_lost();
        self.drop_stores_of_lost();
        // They are on the disk of the old coordinator, and are not copied.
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
        if let Some(admin) = &refounding.admin {
            self.create_api_token(admin)?;
        }
        let member = self.begin_cluster(index, refounding);
        let vaults = self.claim_vaults_anew(index);
        self.clock.vaults = index;
        let what = Described::new(REFOUNDED, &refounding.from);
        self.remember(what, &Actor::Founder, &Reply::Done);
        self.marks.insert((), self.clock.clone());
        let checked = self.check_invariants(index);
        checked.map_err(|broken| Refusal::held(format!("the rows contradict themselves: {broken}")))?;
        Ok(Refounded {
            index,
            member,
            vaults,
            jobs,
        })
    }

    /// Says which cluster these rows are of, where they do not say so themselves, as those of catalogues.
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

    fn check_refounding(&self, refounding: &Refounding) -> Result<(), Refusal> {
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

    /// Rows whose other rows are missing, as where not all of a catalogue fitted. Points of an item that is not known are found again in their vault.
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
        let points = &self.points;
        self.machines.retain(|id, _| items.contains(id));
        self.hosts.retain(|id, _| items.contains(id));
        self.notes.retain(|id, _| points.contains(id));
        self.left_out.retain(|(_, id), _| points.contains(id));
        self.together.retain(|id, _| policies.contains(id));
        self.rules
            .retain(|_, rule| vaults.contains(&rule.spec.vault) && policies.contains(&rule.spec.policy));
    }

    /// Names that two catalogues give to different things: they were told at different times. The newer keeps its name.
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

    /// Ends what waited or ran. No session stays open.
    ///
    /// ◆ What is done apart waits instead, and keeps its point: its process goes on, and a machine may run on it. The next attempt finds the process, when its worker has
    /// joined again.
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
            let point = work.as_ref().filter(|work| work.is_apart()).and_then(Work::point);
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
        ended
    }

    /// Nodes of the cluster before the lost one, if there was one, are forgotten: what they did is long ended. Those of the lost one stay, because its jobs
    /// name them, and count against no bound of this one.
    fn forget_nodes_before_lost(&mut self) {
        let Some(begin) = self.cluster().map(|cluster| cluster.created) else {
            return;
        };
        self.workers.retain(|_, row| row.joined >= begin);
        self.members.retain(|_, row| row.joined >= begin);
    }

    /// Nodes of the lost cluster have certificates of its authority. Their names are free, so that they join anew as who they were: items name hosts.
    fn refuse_nodes_of_lost(&mut self) {
        self.workers.change_all(|worker| {
            worker.removed = true;
            worker.life = None;
        });
        self.views.worker_names.clear();
        self.members.change_all(|member| member.removed = true);
        self.certificates.clear();
        // Slots of the index belonged to lives of those workers.
        self.slots.clear();
        self.clock.slot_map = 0;
        // Nobody repeats a request of the lost cluster here.
        self.answers.clear();
        self.views.answers.clear();
    }

    fn begin_cluster(&mut self, index: u64, refounding: &Refounding) -> MemberId {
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

    /// Queues a claim for every vault that is not being forgotten. Their numbers end at `index`: all of them lie in the gap.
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
            if matches!(vault.state, VaultState::Removing | VaultState::Deleting { .. }) {
                continue;
            }
            vault.state = VaultState::Claiming;
            // This also counts for a vault that was still to be made. The lost cluster may have made it since, and written to it.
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

/// Makes another one of a name that is taken: as much of it as fits into 50 bytes, and the beginning of the id.
fn keep_apart(taken: &mut BTreeSet<String>, name: &mut String, id: &str) {
    if !taken.insert(name.clone()) {
        *name = format!("{}-{}", shortened(name, 41), shortened(id, 8));
        taken.insert(name.clone());
    }
}
