//! The part of a VM's backup that its manager has a say in.
//!
//! 1. ◆ No backup begins while the manager works on the VM, and a running one gives way. libvirt has only one job for each VM.
//! 2. ◆ A point counts as complete only if the manager has listed the same disks before and after its instant.
//! 3. ◆ A manager that does not answer costs no backup. The leader checks that point later.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;
use tresor_proto::v1::ManagerStep;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::disk_record::{DiskRecord, ManagerCheck};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::ItemId;
use tresor_worker_hypervisor::live::job::LiveJob;
use tresor_worker_hypervisor::live::{LiveError, disk_identity, manager as managers};
use tresor_worker_pipeline::backup::attachments;
use tresor_worker_provider::trust::MANAGER_RECORD;

use crate::agent::job::Job;
use crate::agent::work::manager::{Description, ask};

/// How long a backup waits for its manager before its instant. Many backups may begin at once.
const HOLD_MAX: Duration = Duration::from_secs(120);
/// How long it waits after its instant, while the guest's writes fill the scratch files.
const CONFIRM_MAX: Duration = Duration::from_secs(45);
const WATCH_PAUSE: Duration = Duration::from_secs(2);

pub(super) struct ManagedBackup {
    item: ItemId,
    /// `None` if the manager has not answered.
    before: Option<Description>,
    /// Set once the manager has listed the same disks after the instant.
    is_confirmed: OnceLock<()>,
    /// Why the backup has given way, or `None` once its disks are read. ◆ Only the first counts, so no commit is interrupted.
    ending: OnceLock<Option<String>>,
    /// Stops the backup when it gives way.
    pub(super) cancel: CancellationToken,
}

fn giving_way(why: &str) -> LiveError {
    LiveError::Provider {
        kind: Kind::Retry,
        message: format!("the backup gives way to the VM's manager: {why}"),
        hint: String::from("the backup is repeated by itself"),
    }
}

impl ManagedBackup {
    pub(super) async fn hold(job: &Job, item: ItemId) -> Result<Self, LiveError> {
        let before = match ask(job, item, ManagerStep::HoldForBackup, HOLD_MAX).await {
            Ok(before) if !before.busy.is_empty() => return Err(giving_way(&before.busy)),
            Ok(before) => Some(before),
            Err(error) => {
                tracing::warn!(why = error.message, "the backup goes on without the VM's manager");
                None
            }
        };
        Ok(Self {
            item,
            before,
            is_confirmed: OnceLock::new(),
            ending: OnceLock::new(),
            cancel: job.stop.token().child_token(),
        })
    }

    /// Asks the manager again, now that the backup has its instant.
    pub(super) async fn confirm(&self, job: &Job, live: &LiveJob) {
        let Some(before) = &self.before else { return };
        let asking = ask(job, self.item, ManagerStep::Describe, CONFIRM_MAX);
        match self.cancel.run_until_cancelled(asking).await {
            Some(Ok(after)) if !after.busy.is_empty() => self.give_way(live, &after.busy).await,
            Some(Ok(after)) if after.expected != before.expected => self.give_way(live, "its disks have changed").await,
            Some(Ok(_)) => drop(self.is_confirmed.set(())),
            Some(Err(error)) => tracing::warn!(why = error.message, "the VM's manager has not confirmed its disks"),
            None => {}
        }
    }

    /// Ends the backup job as soon as the manager works on the VM. This never returns.
    pub(super) async fn watch(&self, job: &Job, live: &LiveJob) -> std::convert::Infallible {
        while self.ending.get().is_none() {
            tokio::time::sleep(WATCH_PAUSE).await;
            if let Ok(now) = ask(job, self.item, ManagerStep::Watch, CONFIRM_MAX).await
                && !now.busy.is_empty()
            {
                self.give_way(live, &now.busy).await;
            }
        }
        std::future::pending().await
    }

    async fn give_way(&self, live: &LiveJob, why: &str) {
        if self.ending.set(Some(why.to_owned())).is_ok() {
            self.cancel.cancel();
            live.attended.end().await;
        }
    }

    /// Call this when all disks are read. Returns `false` if the backup has given way before, so that later reads may be wrong.
    pub(super) fn finish_reading(&self) -> bool {
        self.ending.get_or_init(|| None).is_none()
    }

    /// The error of a backup that has given way.
    pub(super) fn error(&self) -> Option<LiveError> {
        self.ending.get()?.as_deref().map(giving_way)
    }

    /// Adds the manager's word to a point's record and files. Returns a warning if that word is missing.
    pub(super) async fn amend(
        &self,
        (record, files): (&mut DiskRecord, &mut Vec<(String, Bytes)>),
        reader: &VaultReader,
        parent: Option<&Manifest>,
    ) -> Result<Option<String>, LiveError> {
        // ◆ People rescue a broken VM, so they would restore this point next.
        if record.disks.iter().any(|disk| managers::is_rescue_image(&disk.image)) {
            return Err(giving_way("it is in rescue mode"));
        }
        if let Some(disk) = self
            .before
            .as_ref()
            .and_then(|before| record.unexpected_volume(&before.expected))
        {
            return Err(LiveError::Provider {
                kind: Kind::Missing,
                message: format!(
                    "the host defines disk {}, which the VM's manager does not list",
                    disk.label()
                ),
                hint: String::from("let the manager start the VM anew"),
            });
        }
        record.manager = Some(ManagerCheck::Pending);
        if let Some(before) = self.before.as_ref().filter(|_| self.is_confirmed.get().is_some()) {
            record.check(&before.provider, &before.expected);
        }
        let own = disk_identity::attachment(record);
        files.retain(|(name, _)| *name != own.0);
        files.push(own);
        let fresh = self.before.as_ref().map(|before| before.record.clone());
        if let Some(fresh) = fresh.filter(|record| !record.is_empty()) {
            files.push((MANAGER_RECORD.to_owned(), fresh));
            return Ok(None);
        }
        let inherited = match parent {
            Some(parent) => attachments::read(reader, parent, MANAGER_RECORD).await.ok().flatten(),
            None => None,
        };
        let has = if inherited.is_some() {
            "an older record"
        } else {
            "no record"
        };
        files.extend(inherited.map(|record| (MANAGER_RECORD.to_owned(), record.into())));
        Ok(Some(format!(
            "the VM's manager has not answered, so the point has {has} of its settings there"
        )))
    }
}
