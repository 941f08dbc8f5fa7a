//! Starts, shows, cancels and retries jobs.

use tresor_coordinator_leader::detached::who_ends;
use tresor_coordinator_leader::placement::provider_worker;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_security::Permission;
use tresor_coordinator_state::command::{Command, CommandKind as Kind, ItemSpec, RestoreTarget, Work};
use tresor_coordinator_state::entry::{IdempotencyKey, Time};
use tresor_coordinator_state::rows::{Attempt, Job, JobState};
use tresor_coordinator_state::work::RollbackJob;
use tresor_coordinator_state::work::{
    BackupJob, InstantRestoreJob, MachineRestoreJob, OfferJob, RestoreJob, VerifyJob,
};
use tresor_coordinator_state::{State, Subject};
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::own_target;
use tresor_coordinator_view::scope::has_job;
use tresor_coordinator_view::status::has_word;
use tresor_coordinator_view::{RequestError, convert, fields, machine, resolve};
use tresor_proto::stored_texts::RestoreFormat;
use tresor_proto::stored_texts::with_backing;
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, JobId, PointId, VaultId, WorkerId};
use tresor_vocabulary::level::Level;
use tresor_vocabulary::provider;
use tresor_vocabulary::values::AuditAction;

use super::items::vault_for;
use super::machines::ProtectMachineArgs;
use super::points::point_named;
use super::search::TEXT_MAX;
use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, changed, made_before};
use crate::rpc::page::Page;
use crate::rpc::permissions::Access;
use crate::rpc::refused::{Answer, Refused};

/// The default verify level, which checks everything except the decrypted contents.
const LEVEL_DEFAULT: Level = Level::Checks;
/// Maximum length of a host name, in bytes. This is the system's limit.
const HOST_BYTES_MAX: usize = 255;
/// Maximum absolute value of a priority.
const PRIORITY_MAX: i32 = 1000;
const DAY_MS: i64 = 24 * 3600 * 1000;

fn priority(field: &str, priority: i32) -> Answer<i32> {
    if priority.unsigned_abs() > PRIORITY_MAX.unsigned_abs() {
        return Err(Refused::invalid(
            field,
            format!("must be between -{PRIORITY_MAX} and {PRIORITY_MAX}"),
        ));
    }
    Ok(priority)
}

fn vault_of_item(state: &State, item: ItemId) -> Answer<VaultId> {
    Ok(found(state.items().get(&item), "item", item)?.spec.vault)
}

pub(super) fn vault_of_point(state: &State, point: PointId) -> Answer<VaultId> {
    vault_of_item(state, found(state.points().get(&point), "point", point)?.item)
}

pub(super) fn restore_target(message: &v1::StartRestoreRequest) -> Answer<RestoreTarget> {
    if message.start_now && message.machine.is_none() {
        return Err(Refused::invalid("start_now", "needs machine"));
    }
    if message.start_now && (message.overwrite || message.in_place) {
        return Err(Refused::invalid("start_now", "makes new disks, and replaces none"));
    }
    if message.allow_damage && (message.machine.is_some() || !message.provider.is_empty()) {
        return Err(Refused::invalid(
            "allow_damage",
            "restores disks to a path, and defines no VM",
        ));
    }
    if message.allow_backing && !message.in_place {
        return Err(Refused::invalid(
            "allow_backing",
            "needs in_place and a disk as the target",
        ));
    }
    let format = RestoreFormat {
        name: &fields::format("format", &message.format)?,
        decrypts: message.decrypt,
        allows_damage: message.allow_damage,
    }
    .to_string();
    Ok(RestoreTarget {
        disk: message.disk.clone(),
        path: if message.provider.is_empty() {
            fields::path("path", &message.path)?
        } else {
            provider_path(message)?
        },
        format: if message.allow_backing {
            with_backing(&format)
        } else {
            format
        },
        overwrite: message.overwrite,
        in_place: message.in_place,
    })
}

fn provider_path(message: &v1::StartRestoreRequest) -> Answer<String> {
    provider::split(&message.provider).map_err(|rule| Refused::invalid("provider", rule))?;
    if message.overwrite
        || message.in_place
        || message.start_now
        || !message.path.is_empty()
        || !message.format.is_empty()
    {
        return Err(Refused::invalid(
            "provider",
            "does not go together with path, format, overwrite, in_place and start_now",
        ));
    }
    Ok(format!("{}{}", provider::TARGET, message.provider))
}

/// The worker of a restore: the named one, or else any that has the provider.
pub(super) fn restore_worker(
    state: &State,
    (presence, now_ms): &(Presence, u64),
    message: &v1::StartRestoreRequest,
    point: PointId,
) -> Answer<WorkerId> {
    match provider::split(&message.provider) {
        Ok((name, _)) if message.host.is_empty() => {
            provider_worker(state, presence, (vault_of_point(state, point)?, name), *now_ms)
                .ok_or_else(|| Refused::held(format!("no worker can use provider {name} now"), "tresor provider list"))
        }
        _ => Ok(resolve::worker(state, &message.host)?),
    }
}

/// The open job that does exactly this restore.
fn same_restore(state: &State, work: &Work) -> Option<JobId> {
    let (_, host, target) = work.restore()?;
    let job = state.open_restore(host, &target.path)?;
    let row = state.jobs().get(&job)?;
    let is_same = match (row.spec.work.rollback(), work.rollback()) {
        (Some(open), Some(new)) => open.restore == new.restore,
        _ => row.spec.work == *work,
    };
    (is_same && !row.cancel_requested).then_some(job)
}

/// Whether a new job should replace an identical restore that waits to retry. The backoff may be half an hour, and a user who asks again
/// has fixed the cause.
///
/// ◆ A VM may be running on a detached job. So such a job is never replaced, and its next attempt comes within two minutes.
fn is_put_off(state: &State, job: JobId, now: Time) -> bool {
    let waits = |row: &Job| matches!(row.state, JobState::Queued { not_before } if not_before > now);
    let row = state.jobs().get(&job);
    row.is_some_and(|row| waits(row) && !row.attempts.is_empty() && !row.spec.work.is_detached())
}

impl Services {
    /// Queues a backup. With a spec, a missing item is created first.
    pub(crate) async fn start_backup(&self, caller: &Caller, message: v1::StartBackupRequest) -> Answer<v1::Job> {
        let key = fields::key(&message.idempotency_key)?;
        let priority = priority("priority", message.priority)?;
        if let Some(limit) = &message.limit {
            // Check this before making an item for the job.
            self.read_limit(limit)?;
        }
        if let Some(spec) = &message.spec {
            self.protect_for_backup(caller, key, &message, spec).await?;
        }
        let name = item_name(&message)?;
        let vault_name = match (&message.spec, message.vault.as_str()) {
            (Some(spec), "") => &spec.vault,
            _ => &message.vault,
        };
        let made = self
            .enqueue(caller, key, message.limit.as_ref(), priority, |state| {
                let item = resolve::protected_item(state, name, vault_name)?;
                let vault = vault_of_item(state, item)?;
                let keep_until = fields::future("keep_until", &message.keep_until, self.now(state))?;
                let backup = BackupJob { item, keep_until };
                if message.offer.is_empty() {
                    return Ok((vault, Work::Backup(backup)));
                }
                let (host, offer) = (
                    convert::worker_name(state, resolve::worker(state, &message.host)?),
                    message.offer.clone(),
                );
                Ok((vault, Work::Offered(OfferJob { backup, host, offer })))
            })
            .await?;
        self.job_of(made, "backup")
    }

    /// Creates a backup's item if it is missing. The item has no policy, so its points never expire.
    async fn protect_for_backup(
        &self,
        caller: &Caller,
        key: IdempotencyKey,
        message: &v1::StartBackupRequest,
        spec: &v1::ItemSpec,
    ) -> Answer<()> {
        let name = item_name(message)?;
        if !spec.name.is_empty() && spec.name != name {
            return Err(Refused::invalid("spec.name", "differs from the item's"));
        }
        if !message.vault.is_empty() && !spec.vault.is_empty() && spec.vault != message.vault {
            return Err(Refused::invalid("spec.vault", "differs from the vault's"));
        }
        let vault_name = match message.vault.as_str() {
            "" => &spec.vault,
            name => name,
        };
        let presence = self.presence();
        let is_there = self
            .look(|state| {
                // An earlier attempt created the item and the job. So do not protect the item again, whatever has happened to it.
                if made_before(state, Kind::Enqueue, &key).is_some() {
                    return Ok(true);
                }
                // Check this before making anything for the job.
                fields::future("keep_until", &message.keep_until, self.now(state))?;
                match resolve::protected_item(state, name, vault_name) {
                    Ok(item) => check_same(state, &presence, item, spec).map(|()| true),
                    Err(RequestError::Missing { what: "item", .. } | RequestError::Held { .. }) => Ok(false),
                    Err(error) => Err(error.into()),
                }
            })
            .await?;
        if is_there {
            return Ok(());
        }
        let spec = v1::ItemSpec {
            name: name.to_owned(),
            vault: vault_name.to_owned(),
            ..spec.clone()
        };
        if let Some(machine) = spec.machine.clone() {
            let asked = ProtectMachineArgs {
                // Two Proxmox clusters have the same VM ids, in different vaults.
                also: machine.offered,
                spec,
                machine,
                no_policy: true,
            };
            return self.protect_machine(caller, key, asked).await.map(drop);
        }
        self.look_at_disks(&spec).await?;
        let item = ItemId::random();
        self.change(caller, Kind::Protect, &key, |state| {
            let vault = vault_for(state, vault_name)?;
            Ok(Command::Protect {
                item,
                spec: convert::item_spec(state, &spec, vault)?,
                also: false,
            })
        })
        .await?;
        Ok(())
    }

    /// Settles a request's target, and returns whether it asks to roll its item's VM back.
    pub(super) async fn settle_rollback(&self, caller: &Caller, request: &mut v1::StartRestoreRequest) -> Answer<bool> {
        let is_in_place = request.in_place && request.machine.is_none();
        self.settle(caller, request).await?;
        Ok(is_in_place && request.machine.is_some())
    }

    pub(crate) async fn start_restore(&self, caller: &Caller, mut message: v1::StartRestoreRequest) -> Answer<v1::Job> {
        let key = fields::key(&message.idempotency_key)?;
        let is_rollback = self.settle_rollback(caller, &mut message).await?;
        let target = restore_target(&message)?;
        let machine = message.machine.clone().map(machine::target);
        let seen = (self.presence(), self.clock.monotonic_ms());
        let work = |state: &State| {
            let point = point_named(state, &message.point)?;
            let worker = restore_worker(state, &seen, &message, point)?;
            let host = convert::worker_name(state, worker);
            let target = target.clone();
            let work = match machine.clone() {
                Some(machine) if message.start_now => Work::StartMachine(InstantRestoreJob {
                    point,
                    host,
                    target,
                    machine,
                }),
                Some(machine) => {
                    let restore = MachineRestoreJob {
                        point,
                        host,
                        target,
                        machine,
                    };
                    match is_rollback && state.has_damage_tables() {
                        true => Work::Rollback(RollbackJob {
                            restore,
                            is_elsewhere: own_target::is_elsewhere(state, &seen.0, point, worker),
                            safety_point: None,
                        }),
                        false => Work::RestoreMachine(restore),
                    }
                }
                None => Work::Restore(RestoreJob { point, host, target }),
            };
            Ok::<_, Refused>((vault_of_point(state, point)?, work))
        };
        // A client that repeats a pending restore, such as after the command was killed, attaches to the existing job.
        let same = self.look(|state| match made_before(state, Kind::Enqueue, &key) {
            Some(_) => Ok(None),
            None => Ok(same_restore(state, &work(state)?.1)),
        });
        if let Some(job) = same.await?
            && !self.cancel_if_put_off(caller, job).await?
        {
            return self.job_now(job);
        }
        let made = self.enqueue(caller, key, message.limit.as_ref(), 0, work).await?;
        self.job_of(made, "restore")
    }

    /// Cancels a job that waits to retry, so that the same work can start at once. Returns whether it did.
    pub(super) async fn cancel_if_put_off(&self, caller: &Caller, job: JobId) -> Answer<bool> {
        // Block lease grants, so that no worker takes the job meanwhile.
        let _turn = self.turn.lock().await;
        if !self.handle.read(|state| is_put_off(state, job, self.now(state))) {
            return Ok(false);
        }
        self.handle
            .change_if_due(caller.actor.clone(), Command::Cancel { job })
            .await?;
        Ok(true)
    }

    /// Records a client-side restore in the audit trail.
    pub(crate) async fn note_restore(&self, caller: &Caller, message: v1::NoteRestoreRequest) -> Answer<v1::Empty> {
        let key = fields::key(&message.idempotency_key)?;
        let path = fields::path("path", &message.path)?;
        let host = fields::line("host", message.host, HOST_BYTES_MAX)?;
        self.change(caller, Kind::Note, &key, |state| {
            let point = point_named(state, &message.point)?;
            let damage = if message.allow_damage { ", damage allowed" } else { "" };
            let object = format!("point {point} to {host}:{path}{damage}");
            Ok(Command::audit_note(AuditAction::RestoreByCommand, object))
        })
        .await?;
        Ok(v1::Empty {})
    }

    pub(crate) async fn start_verify(&self, caller: &Caller, message: v1::StartVerifyRequest) -> Answer<v1::Job> {
        let key = fields::key(&message.idempotency_key)?;
        let level = match message.level.as_str() {
            "" => LEVEL_DEFAULT.word().to_owned(),
            level => fields::one_of("level", level, &Level::ALL.map(Level::word))?,
        };
        if message.point.is_empty() {
            let vault = self.look(|state| vault_for(state, &message.vault)).await?;
            let in_stores = Level::of(&level).unwrap_or(LEVEL_DEFAULT);
            if let Some(job) = self.verify_stores(caller, &key, vault, in_stores).await? {
                return Ok(job);
            }
        }
        let made = self
            .enqueue(caller, key, None, 0, |state| {
                let (vault, point) = match message.point.as_str() {
                    "" => (vault_for(state, &message.vault)?, None),
                    name => {
                        let point = point_named(state, name)?;
                        (vault_of_point(state, point)?, Some(point))
                    }
                };
                if !message.vault.is_empty() && resolve::vault(state, &message.vault)? != vault {
                    return Err(Refused::invalid("vault", "differs from the point's"));
                }
                Ok((vault, Work::Verify(VerifyJob { point, level })))
            })
            .await?;
        self.job_of(made, "verify")
    }

    pub(crate) async fn get_job(&self, _: &Caller, message: v1::GetJobRequest) -> Answer<v1::Job> {
        self.handle.barrier().await?;
        self.job_now(JobId(message.id))
    }

    pub(crate) fn job_now(&self, id: JobId) -> Answer<v1::Job> {
        let progress = self.known().progress(id).cloned();
        let (mut job, reported) = self.handle.read(|state| {
            let row = found(state.jobs().get(&id), "job", id)?;
            let is_done = matches!(row.state, JobState::Done { .. });
            let reports = |attempt: &&Attempt| is_done || attempt.failure.is_some();
            let reported = row.attempts.last().filter(reports).map(|attempt| attempt.epoch);
            Ok::<_, Refused>((convert::job(state, id, row, progress.as_ref()), reported))
        })?;
        let report = reported.and_then(|epoch| self.known().report(id, epoch));
        job.report = report.as_deref().cloned();
        Ok(job)
    }

    /// The job that a change created, if it is of `kind`. The check is needed because one change kind queues all kinds of jobs.
    pub(crate) fn job_of(&self, about: Subject, kind: &str) -> Answer<v1::Job> {
        let job = self.job_now(changed!(Job, about)?)?;
        match job.kind == kind {
            true => Ok(job),
            false => Err(Refused::OtherChange),
        }
    }

    /// Lists jobs, newest first.
    pub(crate) async fn list_jobs(
        &self,
        caller: &Caller,
        message: v1::ListJobsRequest,
    ) -> Answer<v1::ListJobsResponse> {
        let filters = [
            &message.item,
            &message.vault,
            &message.state,
            &message.text,
            &message.kind,
        ];
        let page = Page::<u64>::read("jobs", &filters, message.page_size, &message.page_token)?;
        if !message.state.is_empty() {
            fields::one_of("state", &message.state, &convert::JOB_STATES)?;
        }
        if message.text.len() > TEXT_MAX {
            return Err(Refused::invalid("text", format!("must have at most {TEXT_MAX} bytes")));
        }
        let (presence, scope) = (self.presence(), caller.scope.clone());
        self.look_long(move |services, state| -> Answer<v1::ListJobsResponse> {
            let of = resolve::named(&message.vault, |name| resolve::vault(state, name))?;
            let item = resolve::named(&message.item, |name| resolve::item(state, name, &message.vault))?;
            let words: Vec<String> = message.text.split_whitespace().map(str::to_lowercase).collect();
            let rows = state.jobs().range(..JobId(page.after.unwrap_or(u64::MAX))).rev();
            // Filter before paging, so that a search finds matches of any age.
            let rows = rows
                .filter(|(_, job)| job.spec.work.batch().is_none())
                .filter(|(_, job)| has_job(state, &scope, job) && (words.is_empty() || is_about(state, job, &words)));
            let (jobs, next_page_token) = page.fill(rows.map(|(id, job)| (id.0, (*id, job))), |_, (id, job)| {
                // An item's backup copies run in another vault.
                let passes = of.is_none_or(|of| job.spec.vault == of || item.is_some())
                    && item.is_none_or(|item| {
                        job.spec.work.all_items().contains(&item) || convert::item_of(state, job) == Some(item)
                    })
                    && (message.state.is_empty() || convert::job_state_text(job.state) == message.state)
                    && (message.kind.is_empty() || job.spec.work.profile().word == message.kind);
                passes.then(|| convert::job(state, id, job, presence.progress(id)))
            });
            let list = v1::ListJobsResponse {
                jobs,
                next_page_token,
                forgotten_before: fields::time_text(state.ended_forgotten_before()),
                ..v1::ListJobsResponse::default()
            };
            if !message.count {
                return Ok(list);
            }
            let is_own = |id: &JobId| {
                !state.is_batch(*id)
                    && (!scope.is_limited() || state.jobs().get(id).is_some_and(|job| has_job(state, &scope, job)))
            };
            let running = state.leases().filter(is_own).count() as u64;
            let ended = state.ended_since(services.now(state).plus(-DAY_MS));
            let is_failed = |id: &JobId| state.jobs().get(id).is_some_and(|job| job.state == JobState::Failed);
            Ok(v1::ListJobsResponse {
                running,
                queued: state.open_jobs().filter(is_own).count() as u64 - running,
                failed: ended.filter(|(_, id)| is_failed(id) && is_own(id)).count() as u64,
                ..list
            })
        })
        .await?
    }

    /// Cancels a job, now or when its worker is notified. Callers without `ManageJobs` may cancel only their own jobs.
    pub(crate) async fn cancel_job(&self, caller: &Caller, message: v1::CancelJobRequest) -> Answer<v1::Job> {
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        let made = self
            .change(caller, Kind::Cancel, &message.idempotency_key, |state| {
                let job = resolve::job(state, message.id)?;
                let is_own = state.jobs().get(&job).is_some_and(|row| row.by == caller.actor);
                if !is_own && !Access::With(Permission::ManageJobs).is_given_to(&caller.role) {
                    return Err(Refused::NotOwn {
                        job,
                        name: caller.name.clone(),
                        role: caller.role.clone(),
                    });
                }
                if let Some(worker) = who_ends(state, &presence, job, now_ms) {
                    let worker = convert::worker_name(state, worker);
                    return Err(Refused::held(
                        format!("job {job} is being cancelled; worker {worker} ends it when no VM needs it"),
                        "to give the VM up, remove it with its disks",
                    ));
                }
                Ok(Command::Cancel { job })
            })
            .await?;
        self.job_now(changed!(Job, made)?)
    }

    pub(crate) async fn retry_job(&self, caller: &Caller, message: v1::RetryJobRequest) -> Answer<v1::Job> {
        let made = self
            .change(caller, Kind::Retry, &message.idempotency_key, |state| {
                let job = resolve::job(state, message.id)?;
                Ok(Command::Retry { job })
            })
            .await?;
        self.job_now(changed!(Job, made)?)
    }
}

/// Whether each word matches the job's items, worker, host, vault or kind.
fn is_about(state: &State, job: &Job, words: &[String]) -> bool {
    let mut items = job.spec.work.all_items();
    items.extend(convert::item_of(state, job));
    let workers = job
        .attempts
        .last()
        .map(|attempt| convert::worker_name(state, attempt.worker));
    let mut texts: Vec<String> = items.iter().map(|item| convert::item_name(state, *item)).collect();
    texts.extend(workers);
    texts.extend(job.spec.work.host().map(str::to_owned));
    texts.push(convert::vault_name(state, job.spec.vault));
    texts.push(job.spec.work.profile().word.to_owned());
    words.iter().all(|word| texts.iter().any(|text| has_word(text, word)))
}

/// Rejects a backup whose spec differs from the existing item's. Otherwise the item's disks would be read instead of the requested ones.
fn check_same(state: &State, presence: &Presence, item: ItemId, asked: &v1::ItemSpec) -> Answer<()> {
    let known = &found(state.items().get(&item), "item", item)?.spec;
    let machine = asked.machine.as_ref();
    let machine = machine
        .map(|machine| machine::spec(state, presence, machine))
        .transpose()?;
    let asked = convert::item_spec(state, asked, known.vault)?;
    let rule = |what: &str| {
        format!(
            "{what} from the settings of item {}; change the item first, or leave this out",
            known.name
        )
    };
    let of_known = state.machines().get(&item).map(|row| &row.spec.at);
    if machine.is_some_and(|machine| Some(&machine.at) != of_known) {
        return Err(Refused::invalid("spec.machine", rule("differs")));
    }
    if !asked.disks.is_empty() && asked.disks != known.disks {
        return Err(Refused::invalid("spec.disks", rule("differ")));
    }
    if !asked.host.is_empty() && !known.host.is_empty() && asked.host != known.host {
        return Err(Refused::invalid("spec.host", rule("differs")));
    }
    let ways = |spec: &ItemSpec| (spec.allow_live, spec.allow_backing);
    if !asked.disks.is_empty() && ways(&asked) != ways(known) {
        return Err(Refused::invalid("spec.allow_live", rule("differs")));
    }
    Ok(())
}

/// The item name from the request, or else from its spec.
fn item_name(message: &v1::StartBackupRequest) -> Answer<&str> {
    let in_spec = message.spec.as_ref().map_or("", |spec| spec.name.as_str());
    match (message.item.as_str(), in_spec) {
        ("", "") => Err(Refused::invalid("item", "is missing")),
        ("", name) => Ok(name),
        (name, _) => Ok(name),
    }
}
