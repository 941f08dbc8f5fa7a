//! Copies points, and moves items, into other vaults.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{CommandKind, Work};
use tresor_coordinator_state::integrity::Risk;
use tresor_coordinator_state::work::{BackupCopyJob, CopyPurpose};
use tresor_coordinator_view::backup_copies::{copy_job, move_job};
use tresor_coordinator_view::{fields, resolve};
use tresor_proto::v1;
use tresor_vocabulary::ids::{JobId, VaultId};
use tresor_vocabulary::values::JobKind;

use super::points::point_named;
use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, made_before};
use crate::rpc::refused::Answer;

impl Services {
    pub(crate) async fn start_backup_copy(
        &self,
        caller: &Caller,
        message: v1::StartBackupCopyRequest,
    ) -> Answer<v1::Job> {
        let plans = self.plans();
        let build = |state: &State| {
            let (point, now) = (point_named(state, &message.point)?, self.now(state));
            let vault = resolve::vault(state, &message.to_vault)?;
            let keep_until = fields::future("keep_until", &message.keep_until, now)?;
            Ok((vault, copy_job(state, &plans, point, vault, keep_until, now)?))
        };
        self.start_copying(caller, &message.idempotency_key, JobKind::BackupCopy, build)
            .await
    }

    pub(crate) async fn start_item_move(&self, caller: &Caller, message: v1::StartItemMoveRequest) -> Answer<v1::Job> {
        let build = |state: &State| {
            let item = resolve::item(state, &message.name, &message.vault)?;
            let vault = resolve::vault(state, &message.to_vault)?;
            Ok((vault, move_job(state, item, vault)?))
        };
        // The retry of a finished move resolves no longer, and gets its cached answer below.
        if let Ok((vault, job)) = self.look(&build).await {
            self.set_waiver(caller, vault, Risk::UnreadMove(job.source, message.skip_read))
                .await?;
        }
        self.start_copying(caller, &message.idempotency_key, JobKind::Move, build)
            .await
    }

    /// Queues the job. A client that repeats its request, as after a killed command, gets the job that is still open.
    async fn start_copying(
        &self,
        caller: &Caller,
        key: &[u8],
        kind: JobKind,
        build: impl Fn(&State) -> Answer<(VaultId, BackupCopyJob)>,
    ) -> Answer<v1::Job> {
        let key = fields::key(key)?;
        let open = self.look(|state| match made_before(state, CommandKind::Enqueue, &key) {
            Some(_) => Ok(None),
            None => Ok(same_job(state, &build(state)?.1)),
        });
        if let Some(job) = open.await?
            && !self.cancel_if_put_off(caller, job).await?
        {
            return self.job_now(job);
        }
        let work = |state: &State| build(state).map(|(vault, job)| (vault, Work::BackupCopy(job)));
        self.job_of(self.enqueue(caller, key, None, 0, work).await?, kind.word())
    }
}

fn same_job(state: &State, asked: &BackupCopyJob) -> Option<JobId> {
    let id = state.open_backup(asked.item)?;
    let job = state.jobs().get(&id).filter(|job| !job.cancel_requested)?;
    (asked.purpose == CopyPurpose::Move || job.spec.work.backup_copy()? == asked).then_some(id)
}
