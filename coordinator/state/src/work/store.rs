//! Replicates to, verifies or empties one store of a vault that has several.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_coordinator_base::texts::check_batch;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, StoreRequirement,
};
use crate::State;
use crate::audit::store_name;
use crate::command::{Outcome, StoreTask};
use crate::conditions::CONDITIONS_FORM;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StoreJob {
    pub store: u16,
    pub task: StoreTask,
}

impl JobKind for StoreJob {
    fn profile(&self) -> JobProfile<'_> {
        let (kind, log_version) = match self.task {
            StoreTask::Copy => (values::JobKind::Copy, 7),
            StoreTask::Verify(_) | StoreTask::Test => (values::JobKind::Verify, 7),
            StoreTask::Check => (values::JobKind::Verify, CONDITIONS_FORM),
            StoreTask::FullCheck => (values::JobKind::Verify, crate::damage::DAMAGE_FORM),
            StoreTask::Empty => (values::JobKind::Delete, 7),
        };
        JobProfile {
            word: kind.word(),
            log_version,
            mode: Mode::Maintenance,
            host: None,
            reach: StoreRequirement::One(self.store, self.task),
            point: None,
            writes_packs: false,
            notice: None,
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        state.check_store_task(spec.vault, self.store, self.task)
    }

    fn audit_entry(&self, state: &State, vault: VaultId) -> (AuditAction, String) {
        let action = match self.task {
            StoreTask::Copy => AuditAction::CopyToStore,
            StoreTask::Verify(_) | StoreTask::Test | StoreTask::Check | StoreTask::FullCheck => {
                AuditAction::VerifyStore
            }
            StoreTask::Empty => AuditAction::DeleteDataOfStore,
        };
        (action, store_name(state, vault, self.store))
    }

    fn describe(&self, state: &State, names: &JobSubjectNames) -> String {
        let row = state
            .stores
            .get(&names.vault_id)
            .and_then(|row| row.stores.get(&self.store));
        let url = (names.shorten)(row.map_or("?", |store| &store.url));
        let does = match self.task {
            StoreTask::Copy => "copies what is missing to",
            StoreTask::Verify(_) => "verifies",
            StoreTask::Test => "tests whether a point can be restored from",
            StoreTask::Empty => "deletes the data in",
            StoreTask::Check | StoreTask::FullCheck => "checks which points can be restored from",
        };
        format!("{does} store {url} of vault {}", names.vault)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        store_work(grant.state, grant.vault_id, self.store, self.task).map(Message::Store)
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let (vault, store) = (done.vault, self.store);
        Ok(AttemptEnding::Done(match (done.outcome, self.task) {
            (Outcome::Copied { counts, copied }, StoreTask::Copy) => {
                state.take_copied(done.index, (vault, store), done.session, copied)?;
                state.change_store_integrity(vault, store, |row| {
                    row.repair_after = row.repair_after.filter(|index| *index > done.session.0);
                });
                let read = done.placed.map_or(&[][..], |placed| &placed.whole_in);
                state.note_keyed((vault, store), done.session, read);
                *counts
            }
            (Outcome::Examined(found) | Outcome::Inspected(found, _), StoreTask::Verify(_) | StoreTask::Test) => {
                check_batch("harmed", &found.harmed)?;
                if let StoreTask::Verify(level) = self.task {
                    state.note_read(done, store, level, found.counts.bytes_read);
                }
                state.take_store_findings(
                    done.index,
                    (done.job, state.first_session(done.job, done.session)),
                    (vault, store, self.task),
                    found,
                    done.outcome.reading(),
                );
                found.counts
            }
            (Outcome::Examined(found), StoreTask::Check | StoreTask::FullCheck) => {
                check_batch("harmed", &found.harmed)?;
                let surprises = found
                    .harmed
                    .iter()
                    .filter(|point| state.is_believed_in(vault, store, **point));
                let findings = surprises.count() as u64 + u64::from(!found.is_all);
                state.change_job(done.job, |job| job.findings = findings);
                found.counts
            }
            (Outcome::Done { counts }, StoreTask::Empty) => {
                state.forget_store(vault, store);
                *counts
            }
            _ => return Err(Completed::mismatch()),
        }))
    }
}

fn store_work(state: &State, vault: VaultId, number: u16, task: StoreTask) -> Result<v1::StoreWork, LeaseError> {
    let row = state.stores().get(&vault).and_then(|row| row.stores.get(&number));
    let row = row.ok_or(LeaseError::Missing("the store"))?;
    let (task, level) = match task {
        StoreTask::Copy => (values::StoreTask::Copy, ""),
        StoreTask::Verify(level) => (values::StoreTask::Verify, level.word()),
        StoreTask::Test => (values::StoreTask::Test, ""),
        StoreTask::Empty => (values::StoreTask::Empty, ""),
        StoreTask::Check | StoreTask::FullCheck => (values::StoreTask::Check, ""),
    };
    let superseded = state.sites.get(&vault).and_then(|site| site.record.superseded());
    Ok(v1::StoreWork {
        store: number.into(),
        task: task.into(),
        level: level.to_owned(),
        done: row.done,
        whole: row.level,
        passed: row.passed,
        swept: row.swept,
        keeps: state.keeps_all(vault),
        superseded_term: superseded.unwrap_or_default().0,
        superseded_before: superseded.unwrap_or_default().1.0,
    })
}
