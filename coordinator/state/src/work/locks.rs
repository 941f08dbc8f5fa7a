//! Extends, proves or repairs the locks of one store, and purges its old versions.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, StoreRequirement,
    Work,
};
use crate::State;
use crate::audit::{point_name, store_name};
use crate::command::Outcome;
use crate::locks::{Extension, LOCKS_FORM, LockTask};
use crate::rows::JobState;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LocksJob {
    pub store: u16,
    pub task: LockTask,
}

/// Whether a key job has run during this attempt. It deletes the revision that the attempt has opened.
fn has_key_job(state: &State, done: &Completed<'_>) -> bool {
    let jobs = state
        .ended_since(done.started)
        .map(|(_, job)| job)
        .chain(state.open_jobs());
    jobs.filter_map(|job| state.jobs.get(&job))
        .any(|job| job.spec.vault == done.vault && matches!(job.spec.work, Work::Keys(_)))
}

/// Whether a job has locked a point in this store during this attempt.
fn has_locked_point(state: &State, done: &Completed<'_>, store: u16) -> bool {
    let mut jobs = state
        .ended_since(done.started)
        .filter_map(|(_, job)| state.jobs.get(&job))
        .filter(|job| matches!(job.state, JobState::Done { .. }));
    jobs.any(|job| match &job.spec.work {
        Work::Locks(work) => {
            job.spec.vault == done.vault && work.store == store && matches!(work.task, LockTask::Lock(..))
        }
        _ => false,
    })
}

impl JobKind for LocksJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Locks.word(),
            log_version: LOCKS_FORM,
            mode: Mode::Maintenance,
            host: None,
            reach: StoreRequirement::Versions(self.store),
            point: if let LockTask::Lock(point, _) | LockTask::Prove(Some(point)) = self.task {
                Some(point)
            } else {
                None
            },
            writes_packs: false,
            notice: None,
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        state.store_url(spec.vault, self.store)?;
        let row = state
            .store_locks(spec.vault, self.store)
            .filter(|row| row.policy.is_some());
        let writes =
            |work: &Work| work.writes_packs() || matches!(work, Work::Store(_) | Work::Keys(_) | Work::Batch(_));
        match (self.task, row) {
            (LockTask::Lock(..) | LockTask::Round(1..), None) => Err(Refusal::held("the store has no locks")),
            (LockTask::Lock(point, _), _) if state.points.known("point", &point)?.hidden.is_some() => {
                Err(Refusal::held("the point is removed; undelete it first"))
            }
            // ◆ An older lease puts unlocked objects, which the round's listing would miss.
            (LockTask::Round(1..), Some(row)) if holds(Rule::LockRound) => {
                let mut older = state
                    .sessions
                    .iter()
                    .filter(|(id, session)| id.0 < row.since.0 && session.vault == spec.vault);
                let older =
                    older.find(|(_, session)| state.jobs.get(&session.job).is_some_and(|job| writes(&job.spec.work)));
                older.map_or(Ok(()), |(_, session)| {
                    Err(Refusal::held(format!(
                        "the first round starts when job {} has ended",
                        session.job
                    )))
                })
            }
            _ => Ok(()),
        }
    }

    fn audit_entry(&self, state: &State, vault: VaultId) -> (AuditAction, String) {
        let store = store_name(state, vault, self.store);
        match self.task {
            LockTask::Lock(point, until) => (
                AuditAction::LockPoint,
                format!("{} until {until} in {store}", point_name(state, point)),
            ),
            LockTask::Round(_) => (AuditAction::MaintainVersions, store),
            LockTask::Repair => (AuditAction::RepairVersions, store),
            LockTask::Probe(_) | LockTask::Prove(_) => (AuditAction::CheckLocks, store),
        }
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        let does = match self.task {
            LockTask::Round(0) => "purges old versions",
            LockTask::Round(_) | LockTask::Lock(..) => "extends locks",
            _ => "checks locks",
        };
        format!("{does} in a store of vault {}", names.vault)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        let (state, vault) = (grant.state, grant.vault_id);
        let (list, is_behind) = state.applied_list(vault, self.store);
        let behind = is_behind && holds(Rule::LockList);
        let policy = state.store_locks(vault, self.store).and_then(|row| row.policy);
        let (task, shares, until, governance) = match self.task {
            LockTask::Probe(policy) => (values::LockTask::Probe, 0, policy.period, policy.is_governance),
            LockTask::Round(shares) => (values::LockTask::Round, shares.into(), 0, false),
            LockTask::Prove(_) => (values::LockTask::Prove, 0, 0, false),
            LockTask::Repair => (values::LockTask::Repair, 0, 0, false),
            LockTask::Lock(_, until) => (
                values::LockTask::Lock,
                0,
                until.0 / 1000,
                policy.is_none_or(|policy| policy.is_governance),
            ),
        };
        let owed = state
            .owed_to(vault, self.store, 0)
            .flat_map(|(_, row)| &row.points)
            .take(crate::BATCH_MAX);
        Ok(Message::Locks(v1::LocksWork {
            // If the store was removed meanwhile, the worker fails the job.
            url: state.store_url(vault, self.store).unwrap_or_default().to_owned(),
            task: task.into(),
            list: list.filter(|_| !behind).map(|list| v1::ListName {
                cluster: list.name.cluster,
                begin: list.name.begin,
                session: list.name.session.0,
                ..Default::default()
            }),
            point: self
                .profile()
                .point
                .map(|point| point.0.to_vec().into())
                .unwrap_or_default(),
            pending: owed
                .filter(|point| !state.is_whole_in(vault, self.store, **point))
                .map(|point| point.0.to_vec().into())
                .collect(),

            shares,
            behind,
            until,
            governance,
            bytes_stored: state.stored_in(vault),
        }))
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let Outcome::Locks(counts, result) = done.outcome else {
            return Err(Completed::mismatch());
        };
        let url = state.store_url(done.vault, self.store)?.to_owned();
        let has_doubts = state.has_damage_tables() && state.doubts_point_locks(done.vault);
        let row = state.store_locks(done.vault, self.store);
        let precedes_doubt = has_doubts && row.is_some_and(|row| done.session.0 < row.since.0);
        if let LockTask::Lock(point, until) = self.task {
            // ◆ A rollback may have taken the locks that this attempt has set.
            if precedes_doubt {
                return Ok(AttemptEnding::Again(*counts));
            }
            state.disown_doubted_locks(done.vault, self.store, until);
            state.note_header_lock(done.vault, &url, until);
            state.lock_point(point, url, until);
            state.publish_protections(done.vault);
        } else if self.profile().point.is_none() {
            // Deletions that began during the job look foreign to it. Without key or list, it finds only some foreign ones.
            let (list, is_behind) = state.applied_list(done.vault, self.store);
            let is_overtaken = list.is_some_and(|list| list.counted > done.session.0)
                || state.precedes_eviction(done.vault, done.session)
                || result.foreign == 1 && result.first_foreign.starts_with("keys/") && has_key_job(state, done);
            let pending = state.pending_lock(done.vault, &url);
            let has_raced = state.has_damage_tables() && has_locked_point(state, done, self.store);
            state.change_locks(done.vault, url, |row| {
                let before = std::mem::replace(&mut row.last, result.clone());
                // The job may have read the header before a point lock, or before a rollback.
                if has_raced {
                    row.last.header_until = row.last.header_until.max(before.header_until);
                }
                if precedes_doubt {
                    row.last.header_until = row.last.header_until.min(before.header_until);
                }
                if is_overtaken || result.foreign == 0 && (is_behind || !result.is_keyed) {
                    (row.last.foreign, row.last.first_foreign) = (before.foreign, before.first_foreign);
                }
                if let LockTask::Probe(policy) = self.task {
                    row.probed = Some(policy);
                }
                if let LockTask::Round(shares) = self.task
                    && done.job.0 > row.since.0
                {
                    row.purged = done.session.0;
                    row.extend(
                        shares,
                        Extension {
                            at: done.started,
                            until: result.until,
                        },
                    );
                }
            });
            if pending.is_some_and(|policy| self.task == LockTask::Probe(policy)) {
                // A standby refuses this, and keeps the lock pending.
                let _ = state.set_lock(done.vault, self.store, pending);
            }
        }
        Ok(AttemptEnding::Done(*counts))
    }
}
