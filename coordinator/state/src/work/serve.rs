//! Exports a point's disks over NBD, until somebody cancels the job.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_coordinator_base::texts::{check_batch, check_label};
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::ids::{PointId, VaultId};
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::kind::pinned;
use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, StoreRequirement,
};
use crate::State;
use crate::audit::point_name;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServeJob {
    pub point: PointId,
    /// The name of the worker.
    pub host: String,
    /// Empty: all disks.
    pub disks: Vec<String>,
    /// `tls` for a port of the host, or empty for a socket there.
    pub listen: String,
}

impl JobKind for ServeJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Serve.word(),
            log_version: 8,
            mode: Mode::Export,
            host: Some(&self.host),
            reach: StoreRequirement::Any,
            point: Some(self.point),
            writes_packs: false,
            notice: None,
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        check_batch("disks", &self.disks)?;
        self.disks.iter().try_for_each(|disk| check_label("disks", disk))?;
        if !["", "tls"].contains(&self.listen.as_str()) {
            return Err(Refusal::invalid("listen", "is tls, or empty"));
        }
        state.check_reader(self.point, &self.host, spec)
    }

    fn audit_entry(&self, state: &State, _: VaultId) -> (AuditAction, String) {
        let what = format!("{} on {}", point_name(state, self.point), self.host);
        (AuditAction::ServePoint, what)
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        format!("serves point {} of {} on {}", self.point, names.item, self.host)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        let row = pinned(grant.state, self.point)?;
        Ok(Message::Serve(v1::ServeWork {
            point: self.point.0.to_vec().into(),
            item: row.item.0.to_vec().into(),
            manifest: row.manifest.to_vec().into(),
            disks: self.disks.clone(),
            listen: self.listen.clone(),
        }))
    }

    fn complete(&self, _: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        done.counts().map(AttemptEnding::Done)
    }
}
