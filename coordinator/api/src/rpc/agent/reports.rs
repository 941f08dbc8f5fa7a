//! Handles the end of an attempt, and the results that a worker reports during it.
//!
//! A worker retries a report until it gets a response. The idempotency key is derived from the worker, the lease and the whole report, so a
//! retry gets the same response. If the worker revises its report after a rejection, the log decides again.

use prost::Message;
use tresor_coordinator_leader::capabilities::Capabilities;
use tresor_coordinator_leader::retries;
use tresor_coordinator_node::node::NodeError;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{AdoptedPoint, Command, Completion, Outcome, StoreTask, SweepPart, Work};
use tresor_coordinator_state::disk_records::DiskRecords;
use tresor_coordinator_state::entry::{Actor, IdempotencyKey, Time};
use tresor_coordinator_state::extensions::Extension;
use tresor_coordinator_state::locks::LockResult;
use tresor_coordinator_state::reply::Reply;
use tresor_coordinator_state::signal::Sample;
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_state::work::{StoreJob, SweepJob};
use tresor_proto::{attempt_log, v1};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::disk_record::DiskRecord;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, SessionId, VaultId, WorkerId};

use super::super::refused::{Answer, Refused, fenced};
use super::{ASKED, AgentService, own_attempt, report_parsing, stores};

/// Points that one entry of the log adopts.
const ADOPT_AN_ENTRY: usize = 500;
/// Bounds the record of one VM's disks. A hundred disks with long paths fit.
const DISK_RECORD_BYTES_MAX: usize = 64 << 10;

/// What a job may report from a vault's manifests.
#[derive(Debug, Clone, Copy)]
enum AdoptionScope {
    /// Points that the log may not know, and any of the log's points that the vault has lost.
    All,
    /// Points that the log may not know, and which of those the vault has lost.
    Points,
    /// The creation times of points.
    Dates,
    /// Only the manifests that the job deleted.
    Nothing,
    /// Deletions in a former main store, which are ignored. That store's next copy job reports them again.
    Formerly,
    /// For one of several stores: points that the log may not know, which are in the main store now, and the manifests deleted from this store.
    Store(u16),
}

/// A report's idempotency key, derived from the worker, lease and content.
fn report_key(what: &str, worker: WorkerId, (job, epoch): (JobId, Epoch), content: &[u8]) -> IdempotencyKey {
    let mut hasher = blake3::Hasher::new_derive_key("tresor control v1 report of an attempt");
    hasher.update(&(what.len() as u64).to_le_bytes());
    hasher.update(what.as_bytes());
    for number in [worker.0, job.0, epoch.0] {
        hasher.update(&number.to_le_bytes());
    }
    hasher.update(content);
    *hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes")
}

fn lock_result(report: &v1::LocksReport) -> LockResult {
    LockResult {
        until: Time(report.until.saturating_mul(1000)),
        header_until: Time(report.header_until.saturating_mul(1000)),
        bytes_retained: report.bytes_retained,
        foreign: report.foreign,
        first_foreign: report_parsing::cut(&report.first_foreign),
        is_keyed: report.keyed,
    }
}

/// Estimates the stored bytes without rewritten segments. Those would raise the usual size of a backup, and so hide a large change.
fn take_stored_for_changes(counts: &mut Counts) -> u64 {
    let rewritten = std::mem::take(&mut counts.bytes_rewritten).min(counts.bytes_new);
    let share = u128::from(counts.bytes_stored) * u128::from(rewritten) / u128::from(counts.bytes_new.max(1));
    counts.bytes_stored - u64::try_from(share).unwrap_or(0)
}

/// Takes the signal's numbers out of the counts, where the log does not store them. Older workers report none.
fn take_samples(outcome: &mut Outcome) -> Vec<(PointId, Sample)> {
    let take = |counts: &mut Counts| Sample {
        data: std::mem::take(&mut counts.bytes_data),
        stored: take_stored_for_changes(counts),
        scrambled: std::mem::take(&mut counts.bytes_scrambled),
    };
    let points = match outcome {
        Outcome::Backup(point) => vec![point],
        Outcome::Machines(done) => {
            take(&mut done.counts);
            done.made.iter_mut().map(|made| &mut made.point).collect()
        }
        _ => Vec::new(),
    };
    points
        .into_iter()
        .map(|made| (made.point, take(&mut made.counts)))
        .filter(|(_, sample)| sample.data > 0)
        .collect()
}

/// The reported records that the log does not have yet. They commit with their points, so no verdict sees a point without its record.
fn new_disk_records(
    state: &State,
    reported: impl IntoIterator<Item = (String, String)>,
    backed_up: &[ItemId],
) -> Option<Extension> {
    let parse = |(item, text): (String, String)| {
        let record = serde_json::from_str(&text)
            .ok()
            .filter(|_| text.len() <= DISK_RECORD_BYTES_MAX)?;
        Some((item.parse().ok()?, Tagged(record)))
    };
    let mut records = Vec::from_iter(reported.into_iter().filter_map(parse));
    // ◆ A worker of an earlier version reports no record. The manager's word on an older point must not count for its point.
    for item in backed_up {
        if let Some(old) = state.disk_record(*item).filter(|record| record.manager.is_some())
            && records.iter().all(|(reported, _)| reported != item)
        {
            records.push((
                *item,
                Tagged(DiskRecord {
                    manager: None,
                    ..old.clone()
                }),
            ));
        }
    }
    records.retain(|(item, record)| state.is_new_disk_record(*item, record));
    (!records.is_empty()).then_some(Extension::Disks(DiskRecords(records)))
}

impl AgentService {
    pub(super) async fn report_drill(
        &self,
        worker: WorkerId,
        request: v1::ReportDrillRequest,
    ) -> Answer<v1::ReportDrillResponse> {
        let (job, epoch) = report_parsing::lease_id(request.id.as_ref())?;
        let key = report_key("drill", worker, (job, epoch), &request.encode_to_vec());
        let report = report_parsing::drill(&request.report.unwrap_or_default());
        let command = Command::RecordDrill { job, epoch, report };
        self.services
            .handle
            .change(Actor::Worker(worker), Some(key), command)
            .await?;
        Ok(v1::ReportDrillResponse {})
    }

    pub(super) async fn complete(
        &self,
        caller: WorkerId,
        mut request: v1::CompleteRequest,
    ) -> Answer<v1::CompleteResponse> {
        let worker = self.completing_worker(caller, &mut request)?;
        let content = request.encode_to_vec();
        if let Some(v1::complete_request::Outcome::Findings(findings)) = &request.outcome
            && findings.count > 0
        {
            let (job, what) = (request.id.map(|id| id.job), findings.what.join("; "));
            tracing::warn!(target: ASKED, job, count = findings.count, what, "a verify found damage");
        }
        if let Some(v1::complete_request::Outcome::Claimed(claimed)) = &request.outcome
            && claimed.points_unreadable > 0
        {
            let job = request.id.map(|id| id.job);
            tracing::warn!(
                job,
                points = claimed.points_unreadable,
                "cannot read some points of a vault that was taken over"
            );
        }
        if let Some(v1::complete_request::Outcome::Site(found)) = &request.outcome {
            let lease = report_parsing::lease_id(request.id.as_ref())?;
            self.record_site_findings(worker, lease, found).await?;
        }
        let mut report = request.report.clone();
        let disk_records = report.as_mut().map(|report| std::mem::take(&mut report.disk_records));
        let placed = request.placed.as_ref().map(stores::placed).transpose()?;
        let (mut completion, harmed) = report_parsing::completion(request)?;
        let lease = (completion.job, completion.epoch);
        // A group's job also completes if all of its VMs have failed.
        let has_point = !matches!(&completion.outcome, Outcome::Machines(done) if done.made.is_empty());
        let backed_up = match &completion.outcome {
            Outcome::Machines(done) => Vec::from_iter(done.made.iter().map(|made| made.item)),
            _ => Vec::new(),
        };
        let backup = self.running_backup(worker, lease).filter(|_| has_point);
        if let Some(report) = report.as_ref().filter(|report| !report.created_machine.is_empty()) {
            self.record_restored(worker, lease, &report.created_machine).await?;
        }
        if let Some(locks) = report.as_ref().and_then(|report| report.locks.as_ref()) {
            self.record_proof(worker, lease, locks).await?;
        }
        if let Outcome::Copied { copied, .. } = &completion.outcome {
            self.leave_out(worker, lease, copied).await?;
        }
        if let Outcome::Machines(done) = &mut completion.outcome {
            // The first failure decides how the job ends. A VM that has only left its batch must not count as failed.
            done.failed
                .sort_by_key(|(_, failure)| failure.kind != failure::Kind::Cancelled);
            let kinds = done.failed.iter().map(|(_, failure)| failure.kind);
            if kinds.clone().any(|kind| kind == failure::Kind::Full) {
                self.note_full(worker, lease.0);
            }
            // One VM's failure must not end the retries for the other VMs.
            done.retry_at = self.services.handle.read(|state| {
                let now = self.services.now(state);
                kinds
                    .filter_map(|kind| retries::retry_at(state, lease.0, kind, now))
                    .min()
            });
        }
        if let (Outcome::Done { counts }, Some(locks)) = (
            &completion.outcome,
            report.as_ref().and_then(|report| report.locks.as_ref()),
        ) {
            completion.outcome = Outcome::Locks(*counts, lock_result(locks));
        }
        let samples = take_samples(&mut completion.outcome);
        if !samples.is_empty() || self.services.handle.read(State::has_locks) {
            self.services.track_protections().await;
        }
        if let (Some(backup), Some(placed)) = (backup, &placed) {
            self.note_unwritten_stores(backup, &placed.whole_in);
        }
        if let Some(placed) = placed {
            let outcome = Box::new(completion.outcome);
            completion.outcome = Outcome::Placed { outcome, placed };
        }
        if !samples.is_empty() && self.services.known().behind(Capabilities::ALL).next().is_none() {
            completion.outcome = Outcome::Measured(Box::new(completion.outcome), samples);
        }
        if let Some(report) = report {
            // Store this before the log marks the job as done, because waiting clients fetch it at once. Reports of rejected attempts are never read.
            self.services.known().note_report(lease.0, lease.1, report);
        }
        let key = report_key("complete", worker, lease, &content);
        let disks = self
            .services
            .handle
            .read(|state| new_disk_records(state, disk_records.unwrap_or_default(), &backed_up));
        self.end(worker, key, completion, disks).await?;
        if let Some(backup) = backup {
            self.note_backup_done(backup);
        }
        // Report these after the commit. Otherwise the log would refuse the commit, because the session has not seen these findings.
        let handle = &self.services.handle;
        let vault = handle.read(|state| state.jobs().get(&lease.0).map(|job| job.spec.vault));
        let Some(vault) = vault else {
            return Ok(v1::CompleteResponse {});
        };
        for (number, some) in harmed.chunks(report_parsing::HARMED_AN_ENTRY).enumerate() {
            let key = report_key(&format!("harmed {number}"), worker, lease, &content);
            let command = Command::ReportFindings {
                vault,
                harmed: some.to_vec(),
            };
            handle.change(Actor::Worker(worker), Some(key), command).await?;
        }
        Ok(v1::CompleteResponse {})
    }

    /// A job's vault. `None` for a per-store job, which reports that store's condition itself.
    fn vault_of(&self, job: JobId) -> Option<VaultId> {
        self.services.handle.read(|state| {
            let job = state.jobs().get(&job)?;
            (!matches!(job.spec.work, Work::Store(_) | Work::Site(_) | Work::Batch(_))).then_some(job.spec.vault)
        })
    }

    /// Records that the job's store is full, so that garbage collection may free space. For a source worker, its gateway reports that.
    fn note_full(&self, worker: WorkerId, job: JobId) {
        let is_trusted = |vault: &VaultId| self.services.handle.read(|state| state.trust(worker).opens(*vault));
        if let Some(vault) = self.vault_of(job).filter(is_trusted) {
            let now_ms = self.services.clock.monotonic_ms();
            self.services.known().rooms.note_refused(vault, now_ms);
        }
    }

    /// Records that a job got no response, or was refused. If the vault has several stores, the leader finds out whether one of them was the cause.
    fn note_unanswered(&self, job: JobId) {
        if let Some(vault) = self.vault_of(job) {
            let now_ms = self.services.clock.monotonic_ms();
            self.services.known().note_unanswered(vault, now_ms);
        }
    }

    /// Completes an attempt. While a coordinator has an older version, the log may reject the damage locations, so this retries without them.
    /// A takeover never completes without the vault's pack list.
    async fn end(
        &self,
        worker: WorkerId,
        key: IdempotencyKey,
        completion: Completion,
        disks: Option<Extension>,
    ) -> Result<(), NodeError> {
        let handle = &self.services.handle;
        let by = Actor::Worker(worker);
        let command = Command::Complete(completion.clone()).extended(disks);
        let form = command.form();
        let refusal = match handle.change(by.clone(), Some(key), command).await {
            // Fall back only if the log version is too old. Any other rejection comes after the log has the new version.
            Err(NodeError::Refused(refusal)) if handle.read(|state| state.marks().form) < form => refusal,
            done => return done.map(drop),
        };
        let outcome = completion.outcome.clone().in_first_form();
        if outcome == completion.outcome {
            return Err(NodeError::Refused(refusal));
        }
        tracing::warn!(
            job = %completion.job,
            %refusal,
            "cannot store the damaged places of a vault yet; verify it again when every coordinator has the new version"
        );
        let command = Command::Complete(Completion { outcome, ..completion });
        handle.change(by, Some(key), command).await.map(drop)
    }

    pub(super) async fn fail(&self, worker: WorkerId, request: v1::FailRequest) -> Answer<v1::FailResponse> {
        let (job, epoch) = report_parsing::lease_id(request.id.as_ref())?;
        let key = report_key("fail", worker, (job, epoch), &request.encode_to_vec());
        let mut failure = report_parsing::failure(&request);
        let handle = &self.services.handle;
        let of_machine = request.report.as_ref().is_some_and(|report| report.of_machine);
        if failure.kind == failure::Kind::Full && !of_machine {
            self.note_full(worker, job);
        }
        let progress = tresor_coordinator_state::unfinished_backups::AttemptProgress {
            done: request.bytes_done,
            total: request.bytes_total,
            stored: request.bytes_stored,
        };
        self.record_progress(worker, (job, epoch), progress, true).await;
        if let Some(backup) = self.running_backup(worker, (job, epoch)) {
            self.note_backup_failed(backup, &failure, of_machine);
        }
        // A deleted bucket or a revoked permission shows up as one of these errors in the middle of a job.
        let may_be_store = matches!(
            failure.kind,
            failure::Kind::Retry | failure::Kind::Missing | failure::Kind::Denied | failure::Kind::Invalid
        );
        let mut is_disputed = false;
        if may_be_store && !of_machine {
            self.note_unanswered(job);
            let missed = request.report.as_ref().map_or(&[][..], |report| &report.missed_stores);
            is_disputed = !self.is_source(worker) && self.dispute_stores(worker, (job, epoch), missed);
        }
        if is_disputed {
            self.defer_suspicion(worker, job, &failure);
        } else if handle.read(|state| own_attempt(state, worker, job, epoch).is_ok()) {
            match of_machine {
                true => self.suspect_source(job, &failure).await,
                false => self.suspect_store(worker, job, &failure).await,
            }
        }
        // A per-command node retries no backup. The command would cancel the retry, and then neither the item nor a report would show the failure.
        let is_backup = handle.read(|state| {
            state
                .jobs()
                .get(&job)
                .is_some_and(|row| !row.spec.work.items().is_empty())
        });
        let is_last = is_backup && failure.kind != failure::Kind::Lost && self.services.known().is_of_one_command();
        let is_copy = |state: &State| {
            let work = state.jobs().get(&job).map(|row| &row.spec.work);
            matches!(
                work,
                Some(Work::Store(StoreJob {
                    task: StoreTask::Copy,
                    ..
                }))
            )
        };
        let retry_at = match failure.kind {
            // The log holds every other failure of a copy against its store, which would make all items unsafe.
            _ if is_disputed && handle.read(is_copy) => {
                failure.kind = failure::Kind::Lost;
                handle.read(|state| retries::retry_at(state, job, failure::Kind::Retry, self.services.now(state)))
            }
            failure::Kind::Cancelled => None,
            _ if is_last => None,
            kind => {
                handle.read(|state| retries::retry_reported(state, job, kind, of_machine, self.services.now(state)))
            }
        };
        let divided = handle.read(|state| Some(state.jobs().get(&job)?.spec.work.batch()?.of));
        if let Some(divided) = divided {
            // The history will not have this job.
            if failure.kind != failure::Kind::Cancelled {
                tracing::warn!(job = %divided, %worker, why = failure.message, "a batch has failed, and goes back to its job");
            }
        } else if let Some(report) = request.report {
            // As in `complete`, store this first, because waiting clients fetch it as soon as the log has the failure.
            self.services.known().note_report(job, epoch, report);
        }
        let command = Command::Fail {
            job,
            epoch,
            failure,
            retry_at,
        };
        handle.change(Actor::Worker(worker), Some(key), command).await?;
        Ok(v1::FailResponse {})
    }

    pub(super) async fn report_log(
        &self,
        worker: WorkerId,
        request: v1::ReportLogRequest,
    ) -> Answer<v1::ReportLogResponse> {
        let (job, epoch) = report_parsing::lease_id(request.id.as_ref())?;
        // Reject a log that could not be decoded later.
        attempt_log::decode(&request.log).map_err(|error| Refused::invalid("log", error.to_string()))?;
        // Each log costs an entry, and nobody reads those of thousands of successes.
        if self.services.handle.read(|state| state.is_routine(job)) {
            return Ok(v1::ReportLogResponse {});
        }
        let command = Command::KeepLog {
            job,
            epoch,
            log: request.log.to_vec(),
        };
        // No idempotency key is needed, because a retry writes the same row.
        let handle = &self.services.handle;
        handle.change(Actor::Worker(worker), None, command).await?;
        Ok(v1::ReportLogResponse {})
    }

    pub(super) async fn adopt_points(
        &self,
        worker: WorkerId,
        request: v1::AdoptPointsRequest,
    ) -> Answer<v1::AdoptPointsResponse> {
        if !request.protections.is_empty() || !request.former_state.is_empty() {
            self.inherit(worker, &request).await?;
            return Ok(v1::AdoptPointsResponse::default());
        }
        let content = request.encode_to_vec();
        let lease = report_parsing::lease_id(request.id.as_ref())?;
        let held = report_parsing::held(&request.points)?;
        let deleted = report_parsing::deleted(&request.deleted)?;
        let makers: Vec<_> = request.points.iter().map(|point| SessionId(point.session)).collect();
        let lineages: std::collections::BTreeMap<PointId, _> = request
            .points
            .iter()
            .filter_map(|point| Some((PointId::from_slice(&point.point).ok()?, point.lineage?)))
            .collect();
        let points = report_parsing::adopted(request.points)?;
        let handle = &self.services.handle;
        handle.barrier().await?;
        let (vault, finds, found_by) = handle.read(|state| {
            let (row, attempt) = own_attempt(state, worker, lease.0, lease.1)?;
            let vault = state.vaults().get(&row.spec.vault);
            let has_other_main = state.is_of_former_main(row.spec.vault, attempt.session);
            let finds = match row.spec.work {
                Work::Claim if vault.is_some_and(|vault| !vault.is_made_by_claim()) => AdoptionScope::All,
                // ◆ A manifest that the log does not know becomes a point, and the garbage collection run restarts.
                Work::Sweep(SweepJob {
                    part: SweepPart::Alone | SweepPart::Names,
                    ..
                }) => AdoptionScope::Points,
                Work::Site(_) if state.is_standby(row.spec.vault) => AdoptionScope::All,
                Work::Catalogue => AdoptionScope::Dates,
                // A verify looks for the points that a takeover has missed.
                _ if super::integrity::verified_store(state, row) == Some(state.main_store(row.spec.vault)) => {
                    AdoptionScope::Points
                }
                Work::Sweep(SweepJob {
                    part: SweepPart::Delete,
                    ..
                }) => match state.stores().get(&row.spec.vault) {
                    Some(_) if has_other_main => AdoptionScope::Formerly,
                    Some(stores) => AdoptionScope::Store(stores.main),
                    None => AdoptionScope::Nothing,
                },
                Work::Store(StoreJob {
                    store,
                    task: StoreTask::Copy,
                }) => AdoptionScope::Store(store),
                _ => return Err(Refused::invalid("id", "is not the lease of a job that finds points")),
            };
            // ◆ These points are in the former main store. The log would assume that the current one has them, and allow removing their only copy.
            // The next attempt copies them to the current main store first.
            let needs_same_main = matches!(finds, AdoptionScope::Points | AdoptionScope::Store(_));
            if has_other_main && !points.is_empty() && needs_same_main {
                return Err(fenced(String::from(
                    "the vault has another main store since the job began",
                )));
            }
            // The main store may change before the entries apply, so the log checks it again.
            let found_by = (needs_same_main && state.has_damage_tables()).then_some(attempt.session);
            Ok((row.spec.vault, finds, found_by))
        })?;
        match finds {
            AdoptionScope::All | AdoptionScope::Points | AdoptionScope::Store(_) => {}
            AdoptionScope::Formerly => return Ok(v1::AdoptPointsResponse::default()),
            AdoptionScope::Dates => {
                let adopted = self.date(vault, &points).await?;
                return Ok(v1::AdoptPointsResponse { adopted });
            }
            AdoptionScope::Nothing => {
                let points = deleted;
                // No idempotency key is needed, because a retry finds the points already dropped.
                let command = Command::DropGivenUp { vault, points };
                handle.change(Actor::Worker(worker), None, command).await?;
                return Ok(v1::AdoptPointsResponse::default());
            }
        }
        let mut adopted = 0;
        let chunks = points.chunks(ADOPT_AN_ENTRY).zip(makers.chunks(ADOPT_AN_ENTRY));
        for (number, (some, makers)) in chunks.enumerate() {
            let points: Vec<AdoptedPoint> = handle.read(|state| {
                let over = some.iter().zip(makers);
                let over = over.filter(|(found, maker)| !state.may_commit(**maker, found.item));
                over.map(|(found, _)| found.clone()).collect()
            });
            if points.is_empty() {
                continue;
            }
            let key = report_key(&format!("adopt {number}"), worker, lease, &content);
            let is_tagged = lineages.values().any(|lineage| lineage.term > 0)
                || handle.read(|state| state.sites().contains(&vault));
            let tagged = |found: AdoptedPoint| {
                let lineage = lineages.get(&found.point).copied();
                (found, lineage.unwrap_or_default().into())
            };
            let command = match is_tagged {
                true => Command::AdoptTagged {
                    vault,
                    points: points.into_iter().map(tagged).collect(),
                },
                false => Command::AdoptPoints { vault, points },
            };
            let command = command.extended(found_by.map(Extension::FoundBy));
            let applied = handle.change(Actor::Worker(worker), Some(key), command).await?;
            if let Reply::Changed(count) = applied.reply {
                adopted += count;
            }
        }
        let made = points.iter().zip(&makers).map(|(found, maker)| (found.point, *maker));
        self.doubt_adopted(vault, made.collect()).await?;
        self.hold(vault, held).await?;
        if !deleted.is_empty() {
            let points = deleted;
            let command = if let AdoptionScope::Store(store) = finds {
                Command::NoteDeleted { vault, store, points }
            } else {
                if !handle.read(|state| state.is_standby(vault)) {
                    tracing::warn!(%vault, points = points.len(), "the manifests of some points are not in the vault any more, or do not count, so the cluster forgets them");
                }
                Command::LosePoints { vault, points }
            };
            // No idempotency key is needed, because a retry finds the points already dropped.
            handle.change(Actor::Worker(worker), None, command).await?;
        }
        Ok(v1::AdoptPointsResponse { adopted })
    }

    /// Corrects point dates in the log from their manifests. An empty `found` means that all requested points have been compared.
    async fn date(&self, vault: VaultId, found: &[AdoptedPoint]) -> Answer<u64> {
        let handle = &self.services.handle;
        let command = if found.is_empty() {
            State::dates_compared(vault)
        } else {
            let made: Vec<_> = found.iter().map(|point| (point.point, point.time)).collect();
            let points = handle.read(|state| state.dates_of(vault, &made));
            if points.is_empty() {
                return Ok(0);
            }
            tracing::warn!(%vault, points = points.len(), "corrected the dates of points from their manifests");
            Command::DatePoints { points }
        };
        // No idempotency key is needed, because a retry finds the dates already corrected.
        match handle.change(Actor::Cluster, None, command).await?.reply {
            Reply::Changed(count) => Ok(count),
            _ => Ok(0),
        }
    }

    /// Restores legal holds that the newest catalogue has but the log lacks, because they postdate the log's initial state. Each gets its own
    /// audited entry. A hold that was since released is restored, too: a user can release it again, whereas a missing hold could lose data.
    async fn hold(&self, vault: VaultId, held: Vec<(PointId, String)>) -> Answer<()> {
        let handle = &self.services.handle;
        // Act as this coordinator, because the audit trail omits the cluster's automatic actions.
        let by = Actor::Member(handle.me());
        let unknown = |(point, _): &(PointId, String)| {
            handle.read(|state| {
                let row = state.points().get(point).filter(|row| row.held.is_none());
                let item = row.and_then(|row| state.items().get(&row.item));
                item.is_some_and(|item| item.spec.vault == vault)
            })
        };
        for (point, reason) in held.into_iter().filter(unknown) {
            match handle.change(by.clone(), None, Command::Hold { point, reason }).await {
                Ok(_) => {
                    tracing::info!(%point, "holding a point again, because the vault's catalogue lists it as held");
                }
                Err(NodeError::Refused(refusal)) => tracing::warn!(%point, %refusal, "could not hold a point again"),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewritten_segments_are_no_change_for_the_ransomware_signal() {
        let mut counts = Counts {
            bytes_new: 1000,
            bytes_rewritten: 900,
            bytes_stored: 500,
            ..Counts::default()
        };
        assert_eq!(take_stored_for_changes(&mut counts), 50);
        assert_eq!((counts.bytes_stored, counts.bytes_rewritten), (500, 0));
        assert_eq!(take_stored_for_changes(&mut Counts::default()), 0);
    }
}
