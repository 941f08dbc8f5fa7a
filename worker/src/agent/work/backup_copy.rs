//! Copies a point of the lease's source vault into the lease's own vault.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use tresor_proto::v1;
use tresor_proto::v1::report_store_request::Finding;
use tresor_storage::backend::uncached;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::{Vault, VaultReader};
use tresor_storage::verify::{self, Options, Progress, Scope, Target};
use tresor_storage::{ErrorContext as _, FormatError};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};
use tresor_vocabulary::level::Level;
use tresor_vocabulary::lineage::Lineage;
use tresor_worker_host::blocking::lock;
use tresor_worker_pipeline::backup::{self, BackupRequest, Steering, point_copy, point_source};
use tresor_worker_pipeline::control::manifests::read_logged;
use tresor_worker_pipeline::control::{Commit, Control, ControlError, OpenSession, Session};
use tresor_worker_pipeline::damage;
use tresor_worker_pipeline::error::WorkerError;

use super::backup::{log, open_engine};
use super::{AttemptSuccess, JobProfile, Mode};
use crate::agent::damage_reports;
use crate::agent::job::{INDEX_PATIENCE, Job};
use crate::agent::job_error::JobError;
use crate::agent::port::LeaseVault;
use crate::agent::progress::Stage;
use crate::agent::wire::backup_work;

pub(super) const PROFILE: JobProfile = JobProfile::new("backup copy", Mode::Fenced);

pub(super) async fn run(job: &Job, work: &v1::BackupCopyWork) -> Result<AttemptSuccess, JobError> {
    let source = job.lease.source.as_deref().ok_or_else(|| invalid("source vault"))?;
    let copied = Box::pin(copy(job, source, work)).await;
    // The log blames a failure on the job's own vault. The readers' reports name no missing pack and no manifest.
    if let Err(JobError::CopySource {
        kind: Kind::Corrupt,
        why,
        ..
    }) = &copied
    {
        let suspicion = Finding::Suspicion(format!("a backup copy could not read its source: {why}"));
        damage_reports::reports_on(job, source)
            .offer(&source.url, suspicion)
            .await;
    }
    copied
}

async fn copy(job: &Job, source: &LeaseVault, work: &v1::BackupCopyWork) -> Result<AttemptSuccess, JobError> {
    let target = backup_work(work.target.clone().unwrap_or_default()).map_err(JobError::Lease)?;
    let id = PointId::from_slice(&work.copy).map_err(|_| invalid("id for the copy"))?;
    let (mut engine, parent, _vault) = Box::pin(open_engine(job, &target)).await?;

    Box::pin(read_earlier_copies(job, &engine.vault, target.item, work)).await?;
    let opening = job.vaults.open_with(
        (job.lease.id.job, super::traffic_task(&job.lease.work)),
        source,
        Vec::new(),
        &job.activity.other_meter,
    );
    let opened = Box::pin(job.unless_stopped(opening))
        .await
        .map_err(|error| JobError::CopySource {
            vault: source.name.clone(),
            kind: error.kind(),
            why: chain(&error),
        })?;
    let index = job.index_for_reading(&opened, INDEX_PATIENCE).await;
    let reader = Arc::new(VaultReader::with_room(
        Arc::clone(&opened.vault),
        index,
        point_copy::SOURCE_CACHE_BYTES,
    ));
    let preparing = async {
        reader.moves().list().await;
        let origin = read_origin(source, &opened.vault, work).await?;
        point_copy::request(&reader, &origin, id, &engine.reader, parent)
            .await
            .map_err(|error| match error {
                WorkerError::Storage(error) => source_error(source, &error),
                error => error.into(),
            })
    };
    let request = job.unless_stopped(Box::pin(preparing)).await;
    if request.is_err() {
        damage_reports::send_of(job, source, &opened.vault).await;
    }
    let request = request?;
    let request = BackupRequest {
        item: target.item,
        item_name: target.item_name,
        keep_until: target.keep_until,
        // The term is the target's. Copies of one consistency group still share their instant.
        lineage: Lineage {
            moment: request.lineage.moment,
            ..target.lineage
        },
        effort: job.effort,
        ..request
    };

    let failure = Arc::new(Mutex::new(None));
    if work.verify {
        engine.control = Arc::new(VerifyingControl {
            control: engine.control,
            vault: Arc::clone(&engine.vault),
            request: request.clone(),
            is_parent_verified: work.parent_verified,
            failure: Arc::clone(&failure),
        });
    }
    job.enter(Stage::Reading);
    let steering = Steering {
        progress: job.activity.count(),
        cancel: job.stop.token(),
    };
    let outcome = backup::run(&engine, request, steering).await;
    damage_reports::send_of(job, source, &opened.vault).await;
    let outcome = outcome.map_err(|error| {
        let error = lock(&failure).take().unwrap_or(error);
        match point_source::read_error(&error) {
            Some(error) => source_error(source, error),
            None => error.into(),
        }
    })?;
    log(&outcome);
    Ok(AttemptSuccess::Committed)
}

/// ◆ Fails unless the earlier copies of a move are still intact. Their originals may be given up with this attempt's commit.
async fn read_earlier_copies(
    job: &Job,
    vault: &Arc<Vault>,
    item: ItemId,
    work: &v1::BackupCopyWork,
) -> Result<(), JobError> {
    if work.earlier_copies.is_empty() {
        return Ok(());
    }
    job.enter(Stage::Verifying);
    let copies = work
        .earlier_copies
        .iter()
        .map(|copy| PointId::from_slice(copy).map(|copy| (item, copy)));
    let options = Options {
        scope: Scope::Item(item),
        expected: copies
            .collect::<Result<_, _>>()
            .map_err(|_| invalid("id of an earlier copy"))?,
        ..Options::default()
    };
    let (target, progress) = (Target::opened(Arc::clone(vault), None), Progress::default());
    let report = job
        .unless_stopped(Box::pin(verify::run_confirmed(
            &target,
            Level::All,
            &options,
            &progress,
        )))
        .await?;
    super::verify::check(&report)?;
    let harmed = report.harmed();
    let Some((_, copy)) = options
        .expected
        .iter()
        .find(|(_, copy)| harmed.contains(copy) || report.findings_more > 0)
    else {
        return Ok(());
    };
    // The failure starts a verify, which reads these packs and marks the copies. The next move then makes them again.
    job.reports()
        .offer(
            &job.lease.vault.url,
            Finding::Unreadable(damage::found(&report.marks).to_bytes().into()),
        )
        .await;
    let damaged = Err(FormatError::Malformed(
        "backup copy",
        "is damaged, so all originals stay",
    ));
    Ok(damaged.doing(|| format!("read the earlier copy {copy}"))?)
}

async fn read_origin(source: &LeaseVault, vault: &Vault, work: &v1::BackupCopyWork) -> Result<Manifest, JobError> {
    let item = ItemId::from_slice(&work.item).map_err(|_| invalid("item"))?;
    let point = PointId::from_slice(&work.point).map_err(|_| invalid("point"))?;
    let hash = work.manifest[..].try_into().map_err(|_| invalid("manifest hash"))?;
    read_logged(vault, item, point, &hash)
        .await
        .map_err(|error| source_error(source, &error))
}

fn invalid(what: &str) -> JobError {
    JobError::Lease(format!("it has no valid {what}"))
}

fn source_error(source: &LeaseVault, error: &tresor_storage::Error) -> JobError {
    JobError::CopySource {
        vault: source.name.clone(),
        kind: if error.is_lost() { Kind::Corrupt } else { error.kind() },
        why: chain(error),
    }
}

/// ◆ Commits a copy only after it was read back from the store. A move removes the original on this evidence.
struct VerifyingControl {
    control: Arc<dyn Control>,
    vault: Arc<Vault>,
    request: BackupRequest,
    is_parent_verified: bool,
    /// Why the verification failed. The pipeline sees only a refusal, which makes it delete the manifest.
    failure: Arc<Mutex<Option<WorkerError>>>,
}

impl VerifyingControl {
    async fn verify(&self, commit: &Commit) -> Result<(), WorkerError> {
        let copy = read_logged(&self.vault, commit.item, commit.point, &commit.manifest_hash).await?;
        // A new reader has no cached frames. It has no index either, like a restore with only the store and a key.
        let reader = Arc::new(VaultReader::new(Arc::clone(&self.vault), None));
        uncached(point_copy::verify(
            &self.request,
            &reader,
            &copy,
            self.is_parent_verified,
        ))
        .await
    }
}

#[async_trait]
impl Control for VerifyingControl {
    async fn open_session(&self, request: OpenSession) -> Result<Session, ControlError> {
        self.control.open_session(request).await
    }

    async fn commit(&self, commit: Commit) -> Result<(), ControlError> {
        let Err(error) = self.verify(&commit).await else {
            return self.control.commit(commit).await;
        };
        let refusal = ControlError::Refused {
            kind: error.kind(),
            why: chain(&error),
            hint: String::new(),
        };
        *lock(&self.failure) = Some(error);
        Err(refusal)
    }

    async fn has(&self, point: PointId) -> Result<bool, ControlError> {
        self.control.has(point).await
    }

    fn allows_rewrites(&self) -> bool {
        self.control.allows_rewrites()
    }

    async fn pins(&self) -> Vec<PointId> {
        self.control.pins().await
    }

    async fn close_session(&self, session: SessionId) {
        self.control.close_session(session).await;
    }
}
