//! The invariants that hold after every entry.
//!
//! 1. A job runs if and only if its newest attempt has no end and its session is open, under the attempt's epoch.
//! 2. A session belongs to a running job; no two sessions belong to one job.
//! 3. A completed backup job has made exactly one point, and no point was made by two jobs.
//! 4. Every pinned point exists, as do each point's item, each item's vault and policy, and each open job's vault.
//!    A vault that is being removed has no open job. It protects nothing, and neither does one whose data are being deleted.
//! 5. An item has at most one open backup.
//! 6. A point is in the table or given up, not both.
//! 7. Epochs, sessions and jobs have numbers no greater than the index of the last entry.
//! 8. The secondary indexes equal a fresh rebuild from the rows. No table exceeds its bound.
//! 9. A limit on a job or a worker refers to an open job, or to a worker that is not removed.
//! 10. A slot's owner is a serving worker that is not removed. The slot's grant lies between its `since` and the newest grant.
//! 11. A queued message belongs to an existing channel, and no channel's queue exceeds its bound.
//! 12. A stored job log belongs to an attempt in the history, and the logs are within their bounds.
//! 13. Verify results belong to an existing vault, and none is superseded by a later verify.
//! 14. Certificates are recorded only for workers that are not removed.
//! 15. VM settings, rules, notes and consistency groups refer to existing items, policies, vaults and points.
//! 16. Pack lists and purge requests belong to an existing vault. An active garbage collection run is newer than all ended ones.
//! 17. A vault's main store has the URL in the vault's row. A backlog row belongs to a vault with several stores, and at least one lacks it.
//! 18. A browser's sign-in refers to an existing token.
//! 19. A left-out point exists, and so does its store, in a vault with several stores.
//! 20. Drill schedules and records belong to existing policies and items.
//! 21. A site's row belongs to an existing vault, and each standby has one. A tag belongs to a point that exists or is given up.
//! 22. Only an open job is divided. Each of its batches has a result, or an open job.
//! 23. A copy item exists, and is not protected. Origins and copy rules belong to existing points and policies.

use std::collections::{BTreeMap, BTreeSet};

use tresor_vocabulary::ids::{PointId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::channels::{CHANNELS_MAX, WAITING_MAX};
use super::indexes::SecondaryIndexes;
use super::limits::LIMITS_MAX;
use super::rows::{JobState, Vault, VaultState};
use super::rules::RULES_MAX;
use super::sign_ins::VISITS_MAX;
use super::sweep_runs::FORGOTTEN_MAX;
use super::{
    ANSWERS_MAX, AUDIT_MAX, ENDED_JOBS_MAX, GIVEN_UP_MAX, ITEMS_MAX, NODES_MAX, OPEN_JOBS_MAX, POINTS_MAX, SLOTS,
    State, TOKENS_MAX, VAULTS_MAX, WORKERS_MAX,
};

/// Up to this many rows, the invariants are checked after every entry. Above that, the interval grows with the row count.
#[cfg(debug_assertions)]
const CHECKED_ALWAYS: usize = 200;

impl State {
    #[cfg(debug_assertions)]
    pub(super) fn assert_invariants(&self, index: u64) {
        // Slots change rarely and all at once. So they do not count as rows here, and a grant triggers a check.
        let rows = self.rows_count() - self.slots.len();
        let granted = self.clock.slot_map == index;
        let due = rows <= CHECKED_ALWAYS || granted || index.is_multiple_of((rows * 8) as u64);
        if due && let Err(broken) = self.check_invariants(index) {
            panic!("after entry {index}: {broken}");
        }
    }

    /// Checks all invariants in one pass over the rows, and describes the first violation.
    pub fn check_invariants(&self, index: u64) -> Result<(), String> {
        self.check_divisions()?;
        let mut made = BTreeSet::new();
        let mut backups = BTreeSet::new();
        for (id, job) in self.jobs.iter() {
            let (state, vault, newest) = (job.state, job.spec.vault, job.attempts.last());
            let runs = state == JobState::Leased;
            let open = newest.is_some_and(|attempt| attempt.ended.is_none());
            if runs != open {
                return Err(format!("job {id} is {state:?}, and its newest attempt {newest:?}"));
            }
            if let (true, Some(attempt)) = (runs, newest) {
                match self.sessions.get(&attempt.session) {
                    Some(session) if session.job == *id && session.epoch == attempt.epoch => {}
                    other => return Err(format!("job {id} runs, and its session is {other:?}")),
                }
            }
            if state.is_final() != job.ended.is_some() {
                return Err(format!("job {id} is {state:?} and ended at {:?}", job.ended));
            }
            if let JobState::Done { point } = state {
                let backs_up = job.spec.work.backup().is_some() || job.spec.work.backup_copy().is_some();
                if backs_up != point.is_some() || point.is_some_and(|point| !made.insert(point)) {
                    return Err(format!("job {id} is done and made {point:?}"));
                }
            }
            let mut open = job.spec.work.items().iter().filter(|_| !state.is_final());
            if let Some(item) = open.find(|item| !backups.insert(**item)) {
                return Err(format!("item {item} has two open backups"));
            }
            let is_going = |vault: &Vault| vault.state == VaultState::Removing;
            if !state.is_final() && self.vaults.get(&vault).is_none_or(is_going) {
                return Err(format!("job {id} is open, and its vault {vault} is gone or going"));
            }
            let is_kept = !state.is_final() && job.spec.work.is_detached();
            let kept = job.spec.work.point().filter(|_| is_kept);
            if let Some(point) = kept.filter(|point| !self.points.contains(point) && holds(Rule::Pin)) {
                return Err(format!("job {id} is open, and its point {point} is gone"));
            }
            if id.0 > index || newest.is_some_and(|attempt| attempt.epoch.0 > index) {
                return Err(format!("job {id} has a number that no entry gave"));
            }
        }
        let mut jobs = BTreeSet::new();
        for (id, session) in self.sessions.iter() {
            let job = session.job;
            let runs = self.jobs.get(&job).and_then(|job| job.running());
            if id.0 > index || session.epoch.0 > index {
                return Err(format!("session {id} has a number that no entry gave"));
            }
            if runs.is_none_or(|attempt| attempt.session != *id) || !jobs.insert(job) {
                return Err(format!("session {id} belongs to job {job}, which does not run it"));
            }
            let gone = session.pins.iter().find(|point| !self.points.contains(point));
            if let Some(point) = gone.filter(|_| holds(Rule::Pin)) {
                return Err(format!("session {id} pins {point}, which is gone"));
            }
        }
        for (id, point) in self.points.iter() {
            if !self.items.contains(&point.item) {
                return Err(format!("point {id} is of item {}, which is gone", point.item));
            }
            if self.given_up.contains(id) {
                return Err(format!("point {id} is there and given up"));
            }
        }
        for (id, item) in self.items.iter() {
            let Some(vault) = self.vaults.get(&item.spec.vault) else {
                return Err(format!("item {id} is in vault {}, which is gone", item.spec.vault));
            };
            if item.protected && matches!(vault.state, VaultState::Removing | VaultState::Deleting { .. }) {
                return Err(format!("item {id} is protected in a vault that is being removed"));
            }
            if item.spec.policy.is_some_and(|policy| !self.policies.contains(&policy)) {
                return Err(format!("item {id} has policy {:?}, which is gone", item.spec.policy));
            }
        }
        self.check_slot_rows()?;
        for (subject, _) in self.limits.iter() {
            if self.check_limit_subject(subject).is_err() {
                return Err(format!("there is a limit of {subject}, which is over"));
            }
        }
        let mut waiting: BTreeMap<&str, usize> = BTreeMap::new();
        for (number, parcel) in self.outbox.iter() {
            let channel = &parcel.channel;
            if !self.channels.contains(channel) {
                return Err(format!("message {number} is of channel {channel}, which is gone"));
            }
            *waiting.entry(channel).or_default() += 1;
        }
        if let Some((channel, count)) = waiting.into_iter().find(|(_, count)| *count > WAITING_MAX) {
            return Err(format!("{count} messages wait for channel {channel}"));
        }
        let bounds = [
            ("points", self.points.len(), POINTS_MAX as usize),
            ("points that are given up", self.given_up.len(), GIVEN_UP_MAX),
            ("items", self.items.len(), ITEMS_MAX as usize),
            ("open jobs", self.views.open.len(), OPEN_JOBS_MAX as usize),
            ("ended jobs", self.views.ended.len(), ENDED_JOBS_MAX),
            ("vaults", self.vaults.len(), VAULTS_MAX as usize),
            ("policies", self.policies.len(), VAULTS_MAX as usize),
            // After a cluster recovery, the lost cluster's nodes stay beside the new ones.
            ("workers", self.workers.len(), 2 * WORKERS_MAX as usize),
            ("coordinators", self.members.len(), 2 * NODES_MAX as usize),
            ("tokens", self.tokens.len(), TOKENS_MAX as usize),
            ("browsers that are signed in", self.visits.len(), VISITS_MAX as usize),
            ("audit entries", self.audit.len(), AUDIT_MAX),
            ("answers", self.answers.len(), ANSWERS_MAX),
            ("slots", self.slots.len(), usize::from(SLOTS)),
            ("limits", self.limits.len(), LIMITS_MAX),
            ("channels", self.channels.len(), CHANNELS_MAX),
            ("rules", self.rules.len(), RULES_MAX),
            ("unprotected machines", self.declined.len(), ITEMS_MAX as usize),
            ("requests to forget points", self.forgotten.len(), FORGOTTEN_MAX),
        ];
        if let Some((what, there, max)) = bounds.into_iter().find(|(_, there, max)| there > max) {
            return Err(format!("there are {there} {what}, and {max} fit"));
        }
        self.check_logs()?;
        self.check_examined()?;
        self.check_damage()?;
        self.check_certificates()?;
        self.check_machines()?;
        self.check_rules()?;
        self.check_groups()?;
        self.check_sweeps(index)?;
        self.check_stores(index)?;
        self.check_owed(index)?;
        self.check_deleted()?;
        self.check_visits()?;
        self.check_hosts()?;
        self.check_drills()?;
        self.check_backup_copies()?;
        self.check_left_out()?;
        let lacks_site = |id: &VaultId| self.is_standby(*id) && !self.sites.contains(id);
        if self.sites.iter().any(|(id, _)| !self.vaults.contains(id))
            || self.vaults.iter().any(|(id, _)| lacks_site(id))
        {
            return Err(String::from("a site has no vault, or a standby has no site"));
        }
        let is_gone = |id: &PointId| !self.points.contains(id) && !self.given_up.contains(id);
        if let Some((id, _)) = self.tags.iter().find(|(id, _)| is_gone(id)) {
            return Err(format!("point {id} has a tag, and is gone"));
        }
        if self.marks.get(&()).is_some_and(|marks| *marks != self.clock) {
            return Err(String::from("the clock and its row differ"));
        }
        if SecondaryIndexes::of(self) != self.views {
            let why = "what is computed from the rows is not as if computed anew";
            return Err(why.to_owned());
        }
        self.verify_audit().map_err(|e| e.to_string())
    }
}
