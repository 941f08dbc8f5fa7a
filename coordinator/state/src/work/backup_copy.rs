//! Copies a point into the job's vault. `backup_copies` has the rules.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_vocabulary::values::{self, AuditAction};

use super::backup::backup;
use super::kind::pinned;
use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, StoreRequirement,
    Work,
};
use crate::audit::{item_name, point_name, vault_name};
use crate::backup_copies::{CopyRole, ids};
use crate::command::Outcome;
use crate::entry::Time;
use crate::observations::OBSERVATIONS_FORM;
use crate::{ITEMS_MAX, State};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BackupCopyJob {
    /// The point to copy. A move goes on to the next one after each commit.
    pub point: PointId,
    pub source_vault: VaultId,
    /// The item whose history gets the copy. If the point is a copy itself, this is the source of its item.
    pub source: ItemId,
    /// The copy item.
    pub item: ItemId,
    pub keep_until: Option<Time>,
    pub purpose: CopyPurpose,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyPurpose {
    Policy,
    Manual,
    Move,
}

impl CopyPurpose {
    pub fn role(self) -> CopyRole {
        match self {
            Self::Policy | Self::Manual => CopyRole::Copies,
            Self::Move => CopyRole::MoveTarget,
        }
    }
}

impl BackupCopyJob {
    /// The job that copies a point into a vault. `None` if there is no such point.
    pub fn new(state: &State, point: PointId, vault: VaultId, purpose: CopyPurpose) -> Option<Self> {
        let row = state.points.get(&point)?;
        let source = state
            .source_of(row.item)
            .filter(|_| purpose != CopyPurpose::Move)
            .unwrap_or(row.item);
        Some(Self {
            point,
            source_vault: state.vault_of(row)?,
            source,
            item: state.copy_item_in(source, vault, purpose.role()),
            keep_until: None,
            purpose,
        })
    }
}

impl JobKind for BackupCopyJob {
    fn profile(&self) -> JobProfile<'_> {
        let kind = match self.purpose {
            CopyPurpose::Policy | CopyPurpose::Manual => values::JobKind::BackupCopy,
            CopyPurpose::Move => values::JobKind::Move,
        };
        JobProfile {
            word: kind.word(),
            log_version: OBSERVATIONS_FORM,
            mode: Mode::Maintenance,
            host: None,
            reach: StoreRequirement::Written,
            point: Some(self.point),
            writes_packs: true,
            notice: None,
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        let target = &state.lasting_vault(spec.vault)?.spec.name;
        state.readable_vault(self.source_vault)?;
        let point = state.points.known("point", &self.point)?;
        if self.source_vault == spec.vault {
            return Err(Refusal::invalid(
                "to_vault",
                format!("must be another vault than {target}"),
            ));
        }
        let current = Self::new(state, self.point, spec.vault, self.purpose);
        if current.is_none_or(|current| (current.source, current.item) != (self.source, self.item)) {
            return Err(Refusal::fenced("the item has moved meanwhile"));
        }
        if point.harmed {
            return Err(Refusal::held(format!(
                "point {} is damaged, so it cannot be copied",
                self.point
            )));
        }
        // ◆ As an ordinary copy, it would take the place of a point that the retention keeps.
        if state.tag(self.point).is_branch {
            return Err(Refusal::held(format!(
                "point {} is a branch point, which cannot be copied",
                self.point
            )));
        }
        if let Some(job) = state.open_backup(self.item) {
            return Err(Refusal::exists_beside(
                "job",
                job,
                format!(": it copies this item into vault {target}"),
            ));
        }
        match state.items.get(&self.item) {
            Some(item) if item.protected => {
                return Err(Refusal::exists_beside(
                    "item",
                    &item.spec.name,
                    format!(" in vault {target}"),
                ));
            }
            Some(_) => {}
            None => Refusal::check_room("items", state.items.len(), ITEMS_MAX)?,
        }
        match state.copy_in(self.point, self.item) {
            _ if self.purpose == CopyPurpose::Move => state.check_move(self.source, self.item, spec.vault),
            Some(copy) => Err(Refusal::exists_beside("copy", copy, format!(" in vault {target}"))),
            None => Ok(()),
        }
    }

    fn audit_entry(&self, state: &State, vault: VaultId) -> (AuditAction, String) {
        let (action, what) = match self.purpose {
            CopyPurpose::Policy | CopyPurpose::Manual => (AuditAction::StartBackupCopy, point_name(state, self.point)),
            CopyPurpose::Move => (AuditAction::MoveItem, item_name(state, self.source)),
        };
        (
            action,
            format!(
                "{what} from {} to {}",
                vault_name(state, self.source_vault),
                vault_name(state, vault)
            ),
        )
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        let JobSubjectNames { item, vault, .. } = names;
        match self.purpose {
            CopyPurpose::Policy | CopyPurpose::Manual => {
                format!("copies point {} of {item} into vault {vault}", self.point)
            }
            CopyPurpose::Move => format!("moves {item} with its points into vault {vault}"),
        }
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        let (state, origin) = (grant.state, pinned(grant.state, self.point)?);
        let mut target = backup(state, grant.session, self.item, 0)?;
        target.keep_until = origin
            .keep_until
            .max(self.keep_until)
            .map(|until| until.to_string())
            .unwrap_or_default();
        let parent = PointId::from_slice(&target.parent)
            .ok()
            .and_then(|parent| state.origin(parent));
        // Session numbers are unique only under one claim.
        let attempt = grant.session_id.0 ^ grant.vault.state.claim().map_or(0, |claim| claim.cluster);
        Ok(Message::BackupCopy(v1::BackupCopyWork {
            target: Some(target),
            point: self.point.0.to_vec().into(),
            item: origin.item.0.to_vec().into(),
            manifest: origin.manifest.to_vec().into(),
            copy: ids::copy_point(self.point, self.item, attempt).0.to_vec().into(),
            verify: self.purpose == CopyPurpose::Move,
            parent_verified: parent.is_some_and(|parent| parent.is_verified),
            earlier_copies: state
                .copies_to_read(self, grant)
                .iter()
                .map(|copy| copy.0.to_vec().into())
                .collect(),
        }))
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let Outcome::Backup(made) = done.outcome else {
            return Err(Completed::mismatch());
        };
        let is_move = self.purpose == CopyPurpose::Move;
        state.check_commit(done.index, done.vault, done.session, made)?;
        if is_move {
            state.check_move(self.source, self.item, done.vault)?;
            state.check_no_group_backup(self.source, self.point)?;
            if state.job(done.job)?.cancel_requested {
                return Err(Refusal::held("the move was cancelled"));
            }
        }
        state.commit_copy(done.vault, self, made)?;
        done.owe(state, vec![made.point], made.counts);
        state.catalogue_falls_behind(done.vault);
        if !is_move {
            return Ok(AttemptEnding::Point(made.counts, made.point));
        }
        let Some(point) = state.next_to_move(self.source, self.item) else {
            state.finish_move(self.source, self.item, done.vault);
            return Ok(AttemptEnding::Point(made.counts, made.point));
        };
        state.add_stored(done.vault, made.counts);
        state.change_job(done.job, |job| {
            job.spec.work = Work::BackupCopy(Self { point, ..self.clone() });
            // Only failures in a row count towards the retry limit.
            job.attempts_made = 0;
        });
        Ok(AttemptEnding::Again(made.counts))
    }
}
