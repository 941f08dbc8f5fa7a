//! Rolls a stopped VM back: one attempt makes a safety point of its present disks, and the next one writes into them.
//!
//! ◆ The log has the safety point before any disk changes. That point is soft-deleted from its start.
//! So it stays for seven days, is never a default point or a parent, and expires no other point.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_vocabulary::values::AuditAction;

use super::kind::pinned;
use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, MachineRestoreJob, Work,
};
use crate::State;
use crate::command::Outcome;
use crate::damage::DAMAGE_FORM;
use crate::groups::PointNote;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RollbackJob {
    /// The restore to new images that the worker does if it cannot write into the present disks.
    pub restore: MachineRestoreJob,
    /// Another host ran the VM, or had run it last, when the job was queued.
    pub is_elsewhere: bool,
    pub safety_point: Option<PointId>,
}

impl RollbackJob {
    /// Why the log allows no write into the VM's present disks now.
    fn obstacle(&self, state: &State, vault: VaultId, item: ItemId) -> Option<String> {
        // ◆ Hosts may share the disks, and a block device has no lock across hosts.
        if self.is_elsewhere
            || state
                .location(item)
                .is_some_and(|location| location.worker != self.restore.host)
        {
            return Some(String::from("another host runs the VM, or has run it last"));
        }
        if let Some(id) = self.safety_point {
            let is_intact = state.points.get(&id).is_some_and(|point| !point.harmed);
            return (!is_intact).then(|| format!("safety point {id} is damaged or gone"));
        }
        if !state.items.get(&item).is_some_and(|row| row.protected) {
            return Some(String::from(
                "a backup copy, or an item that is not protected, gets no safety point",
            ));
        }
        if state.quota(vault).is_some_and(|(quota, used)| used >= quota) {
            return Some(String::from(
                "the vault has reached its quota, so it takes no safety point",
            ));
        }
        let writable = state.lasting_vault(vault).and_then(|_| state.check_not_fenced(vault));
        writable
            .err()
            .map(|refusal| format!("the vault takes no safety point: {refusal}"))
    }

    /// The work of the next attempt, and of a dry run.
    pub fn message(&self, state: &State, vault: VaultId) -> Result<v1::RestoreWork, LeaseError> {
        let item = pinned(state, self.restore.point)?.item;
        let safety = self
            .safety_point
            .and_then(|id| Some((id.0.to_vec(), state.points.get(&id)?.manifest.to_vec())));
        let (safety_point, safety_manifest) = safety.unwrap_or_default();
        let rollback = v1::Rollback {
            item_name: state
                .items
                .get(&item)
                .map(|row| row.spec.name.clone())
                .unwrap_or_default(),
            safety_point: safety_point.into(),
            safety_manifest: safety_manifest.into(),
            obstacle: self.obstacle(state, vault, item).unwrap_or_default(),
            term: state.term_of(item),
            is_managed: state.managed(item).is_some(),
        };
        Ok(v1::RestoreWork {
            rollback: Some(rollback),
            ..self.restore.message(state)?
        })
    }
}

impl JobKind for RollbackJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            log_version: DAMAGE_FORM,
            writes_packs: self.safety_point.is_none(),
            ..self.restore.profile()
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        self.restore.admit(state, spec)
    }

    fn audit_entry(&self, state: &State, _: VaultId) -> (AuditAction, String) {
        let MachineRestoreJob { point, host, .. } = &self.restore;
        let point = crate::audit::point_name(state, *point);
        (
            AuditAction::StartRestore,
            format!("{point} into its VM's disks on {host}"),
        )
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        let MachineRestoreJob { point, host, .. } = &self.restore;
        format!("rolls {} on {host} back to point {point}", names.item)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        self.message(grant.state, grant.vault_id).map(Message::RestoreMachine)
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let (Outcome::Backup(made), None) = (done.outcome, self.safety_point) else {
            return self.restore.complete(state, done);
        };
        let item = state.points.known("point", &self.restore.point)?.item;
        state.check_commit(done.index, done.vault, done.session, made)?;
        state.enter_committed(item, None, done.started, made);
        let now = state.clock.now;
        state.change_point(made.point, |point| point.hidden = Some(now));
        let note = PointNote {
            more: format!(
                "a safety point: the VM as it was before its rollback in job {}",
                done.job
            )
            .into(),
            ..PointNote::default()
        };
        state.notes.insert(made.point, note);
        done.owe(state, vec![made.point], made.counts);
        state.add_stored(done.vault, made.counts);
        // ◆ Without the catalogue, a new owner of the vault would take this for the newest point.
        state.publish_protections(done.vault);
        state.change_job(done.job, |job| {
            if let Work::Rollback(rollback) = &mut job.spec.work {
                rollback.safety_point = Some(made.point);
            }
        });
        Ok(AttemptEnding::Again(made.counts))
    }
}
