//! Copies points, and moves items, into other vaults.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, CommandKind, JobSpec, Work};
use tresor_coordinator_state::extensions::Extension;
use tresor_coordinator_state::integrity::Risk;
use tresor_coordinator_state::owners::MoveSettings;
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_state::work::{BackupCopyJob, CopyPurpose};
use tresor_coordinator_view::backup_copies::{copy_job, move_job};
use tresor_coordinator_view::{fields, owner_change, resolve};
use tresor_proto::v1;
use tresor_vocabulary::ids::{JobId, VaultId};
use tresor_vocabulary::values::JobKind;

use super::points::point_named;
use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, made_before};
use crate::rpc::refused::{Answer, Refused};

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
        self.start_copying(caller, &message.idempotency_key, (JobKind::BackupCopy, None), build)
            .await
    }

    pub(crate) async fn start_item_move(&self, caller: &Caller, message: v1::StartItemMoveRequest) -> Answer<v1::Job> {
        let build = |state: &State| {
            let item = resolve::item(state, &message.name, &message.vault)?;
            let vault = resolve::vault(state, &message.to_vault)?;
            Ok((vault, move_job(state, item, vault)?))
        };
        // The retry of a finished move resolves no longer, and gets its cached answer below.
        let mut extension = None;
        if let Ok((vault, job)) = self.look(&build).await {
            extension = self
                .look(|state| self.settings_to_log(state, &message, (vault, &job)))
                .await?;
            self.set_waiver(caller, vault, Risk::UnreadMove(job.source, message.skip_read))
                .await?;
        }
        self.start_copying(caller, &message.idempotency_key, (JobKind::Move, extension), build)
            .await
    }

    pub(crate) async fn plan_item_move(
        &self,
        _: &Caller,
        message: v1::StartItemMoveRequest,
    ) -> Answer<v1::OwnerChange> {
        self.look(|state| {
            let item = resolve::item(state, &message.name, &message.vault)?;
            let target = (
                resolve::vault(state, &message.to_vault)?,
                &owner_change::move_settings(state, &message)?,
            );
            if state.items().get(&item).is_some_and(|row| row.spec.vault == target.0) {
                let rule = format!("must be another vault than {}", message.to_vault);
                return Err(Refused::invalid("to_vault", rule));
            }
            Ok(owner_change::of_move(state, item, target, self.now(state))?)
        })
        .await
    }

    /// Checks a move's change of owner. `None`: neither this move nor an earlier one of the item has settings.
    fn settings_to_log(
        &self,
        state: &State,
        message: &v1::StartItemMoveRequest,
        (vault, job): (VaultId, &BackupCopyJob),
    ) -> Answer<Option<Extension>> {
        let (settings, logged) = (
            owner_change::move_settings(state, message)?,
            state.settings_of_move(job.source),
        );
        let change = owner_change::of_move(state, job.source, (vault, &settings), self.now(state))?;
        if !change.refusal.is_empty() {
            return Err(Refused::held(change.refusal, change.hint));
        }
        if let Some(open) = same_job(state, job).filter(|_| settings != logged) {
            let why = format!("job {open} moves the item with other labels or another policy");
            return Err(Refused::held(
                why,
                format!("repeat its options, or run `tresor job cancel {open}` first"),
            ));
        }
        let is_plain = settings == MoveSettings::default() && logged == settings;
        Ok((!is_plain).then_some(Extension::Move(Tagged(settings))))
    }

    /// Queues the job. A client that repeats its request, as after a killed command, gets the job that is still open.
    async fn start_copying(
        &self,
        caller: &Caller,
        key: &[u8],
        (kind, extension): (JobKind, Option<Extension>),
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
        let command = |state: &State| {
            let (vault, job) = build(state)?;
            let work = Work::BackupCopy(job);
            self.check_keys(state, vault, &work)?;
            Ok(Command::Enqueue(JobSpec::at_once(vault, work, state.now())).extended(extension))
        };
        self.job_of(
            self.change(caller, CommandKind::Enqueue, &key, command).await?,
            kind.word(),
        )
    }
}

fn same_job(state: &State, asked: &BackupCopyJob) -> Option<JobId> {
    let id = state.open_backup(asked.item)?;
    let job = state.jobs().get(&id).filter(|job| !job.cancel_requested)?;
    (asked.purpose == CopyPurpose::Move || job.spec.work.backup_copy()? == asked).then_some(id)
}
