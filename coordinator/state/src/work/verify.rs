//! Verifies a point or a whole vault.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_coordinator_base::texts::check_batch;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::ids::{PointId, VaultId};
use tresor_vocabulary::level::Level;
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::kind::pinned;
use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, Notice,
    StoreRequirement,
};
use crate::State;
use crate::audit::{point_name, vault_name};
use crate::command::Outcome;
use crate::verify_results::VerifyFindings;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VerifyJob {
    /// None: the whole vault.
    pub point: Option<PointId>,
    /// The word of a [`Level`].
    pub level: String,
}

impl JobKind for VerifyJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Verify.word(),
            log_version: 1,
            mode: Mode::Maintenance,
            host: None,
            reach: StoreRequirement::Any,
            point: self.point,
            writes_packs: false,
            notice: Some(Notice::VerifyFailed),
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        if Level::of(&self.level).is_none() {
            let rule = "is one of names, checks, contents, recipes, all";
            return Err(Refusal::invalid("level", rule));
        }
        self.point.map_or(Ok(()), |point| state.check_point_in(point, spec))
    }

    fn audit_entry(&self, state: &State, vault: VaultId) -> (AuditAction, String) {
        let what = self
            .point
            .map_or_else(|| vault_name(state, vault), |point| point_name(state, point));
        (AuditAction::StartVerify, format!("{what}, {}", self.level))
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        match self.point {
            Some(point) => format!("verifies the {} of point {point} of {}", self.level, names.item),
            None => format!("verifies the {} of vault {}", self.level, names.vault),
        }
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        let row = self.point.map(|point| pinned(grant.state, point)).transpose()?;
        Ok(Message::Verify(v1::VerifyWork {
            point: self.point.map(|point| point.0.to_vec()).unwrap_or_default().into(),
            level: self.level.clone(),
            item: row.map(|row| row.item.0.to_vec()).unwrap_or_default().into(),
            manifest: row.map(|row| row.manifest.to_vec()).unwrap_or_default().into(),
        }))
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let (counts, said) = match done.outcome {
            Outcome::Verified {
                counts,
                harmed,
                findings,
                is_all,
            } => (
                *counts,
                VerifyFindings {
                    harmed,
                    is_all: *is_all,
                    findings: *findings,
                    damage: None,
                    store: None,
                    reading: None,
                },
            ),
            Outcome::Examined(found) | Outcome::Inspected(found, _) => (
                found.counts,
                VerifyFindings {
                    harmed: &found.harmed,
                    is_all: found.is_all,
                    findings: found.findings,
                    damage: Some((&found.damage, found.damage_is_all)),
                    store: None,
                    reading: done.outcome.reading(),
                },
            ),
            _ => return Err(Completed::mismatch()),
        };
        check_batch("harmed", said.harmed)?;
        // `admit` checked the level. An unknown one would prove the least.
        let level = Level::of(&self.level).unwrap_or(Level::Names);
        if let (None, [only]) = (self.point, &state.store_numbers(done.vault)[..]) {
            state.note_read(done, *only, level, counts.bytes_read);
        }
        state.take_findings(
            done.index,
            (done.job, state.first_session(done.job, done.session)),
            (done.vault, self.point, level),
            &said,
        );
        Ok(AttemptEnding::Done(counts))
    }
}
