//! Sets the object locks of stores and points, and starts their jobs.

use tresor_coordinator_leader::capabilities::{Capabilities, unready};
use tresor_coordinator_leader::locks::open_round;
use tresor_coordinator_state::command::{Command, CommandKind as Kind, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::locks::{LockTask, StoreLocks};
use tresor_coordinator_state::work::LocksJob;
use tresor_coordinator_state::{State, Subject};
use tresor_coordinator_view::{fields, intruder, resolve};
use tresor_proto::v1;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::lock::LockPolicy;
use tresor_vocabulary::values::{LockCheck, LockMode};

use super::jobs::vault_of_point;
use super::points::point_named;
use super::sweeps::check_ready;
use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::refused::{Answer, Refused};

const YEAR_MS: i64 = 366 * 24 * 3600 * 1000;

fn policy(period: &str, mode: &str) -> Answer<LockPolicy> {
    let ms = fields::span("period", period)?.filter(|ms| (1000..=10 * YEAR_MS).contains(ms));
    Ok(LockPolicy {
        period: ms.ok_or_else(|| Refused::invalid("period", "must be a span from a second to ten years"))? / 1000,
        is_governance: match LockMode::of(mode) {
            Some(mode) => mode == LockMode::Governance,
            None if mode.is_empty() => false,
            None => return Err(fields::not_one_of("mode", mode, &LockMode::WORDS).into()),
        },
    })
}

impl Services {
    fn bucket(&self, state: &State, vault: VaultId, name: &str) -> Answer<u16> {
        let store = resolve::store(state, vault, name)?;
        if state.store_url(vault, store)?.starts_with("file:") {
            return Err(Refused::invalid("store", "is a directory, and only a bucket has locks"));
        }
        if !Capabilities::used(state).keys {
            check_ready(
                &unready(state, &self.known(), Capabilities::ALL, self.clock.monotonic_ms()),
                "lock objects",
            )?;
        }
        Ok(store)
    }

    pub(crate) async fn set_lock(&self, caller: &Caller, message: v1::SetLockRequest) -> Answer<v1::Vault> {
        let policy = (message.period != "off")
            .then(|| policy(&message.period, &message.mode))
            .transpose()?;
        let find = |state: &State| {
            let vault = resolve::vault(state, &message.vault)?;
            // A directory has no locks to end. But the command also ends those that a former store has left pending.
            let ends_pending = policy.is_none() && state.pending_locks(vault).next().is_some();
            let store = if ends_pending {
                resolve::store(state, vault, &message.store)?
            } else {
                self.bucket(state, vault, &message.store)?
            };
            Ok((vault, store))
        };
        let (vault, store) = self.look(find).await?;
        if !message.dry_run {
            self.change(caller, Kind::SetLock, &message.idempotency_key, |_| {
                Ok(Command::SetLock { vault, store, policy })
            })
            .await?;
        }
        let mut answer = self
            .get_vault(caller, v1::GetVaultRequest { name: message.vault })
            .await?;
        if message.dry_run {
            let row = StoreLocks {
                policy,
                ..Default::default()
            };
            answer.locks = vec![
                self.look(|state| Ok(intruder::store_locks((store, state.store_url(vault, store)?, &row))))
                    .await?,
            ];
        }
        Ok(answer)
    }

    pub(crate) async fn check_locks(&self, caller: &Caller, message: v1::CheckLocksRequest) -> Answer<v1::Job> {
        let key = fields::key(&message.idempotency_key)?;
        let build = |state: &State| {
            let vault = resolve::vault(state, &message.vault)?;
            let store = self.bucket(state, vault, &message.store)?;
            let point = resolve::named(&message.point, |name| point_named(state, name))?;
            if let Some(point) = point
                && vault_of_point(state, point)? != vault
            {
                return Err(Refused::invalid("point", "is in another vault"));
            }
            let check = message
                .task()
                .ok_or_else(|| fields::not_one_of("task", &message.task, &LockCheck::WORDS))?;
            let task = match check {
                LockCheck::Probe => LockTask::Probe(policy(&message.period, &message.mode)?),
                LockCheck::Round => LockTask::Round(
                    state
                        .store_locks(vault, store)
                        .map_or(0, |row| row.due(self.now(state), false, 0)),
                ),
                LockCheck::Purge => LockTask::Round(0),
                LockCheck::Prove => LockTask::Prove(point),
                LockCheck::Repair => LockTask::Repair,
            };
            // The leader may have been faster.
            let is_current = |job: &tresor_vocabulary::ids::JobId| {
                state.store_locks(vault, store).is_some_and(|row| job.0 > row.since.0)
            };
            let open = open_round(state, vault, store).filter(|job| check == LockCheck::Round && is_current(job));
            Ok((vault, Work::Locks(LocksJob { store, task }), open))
        };
        let job = match self.look(build).await? {
            (.., Some(open)) => Subject::Job(open),
            (vault, work, None) => self.enqueue(caller, key, None, 0, |_| Ok((vault, work))).await?,
        };
        self.job_of(job, "locks")
    }

    pub(crate) async fn lock_point(&self, caller: &Caller, message: v1::LockPointRequest) -> Answer<v1::Job> {
        let build = |state: &State| {
            let (point, now) = (point_named(state, &message.point)?, self.now(state));
            let until = fields::future("until", &message.until, now)?.filter(|until| until.since(now) < 99 * YEAR_MS);
            let until = until.ok_or_else(|| Refused::invalid("until", "must be a time within 99 years"))?;
            let (vault, task) = (
                vault_of_point(state, point)?,
                LockTask::Lock(point, Time(until.0 / 1000 * 1000)),
            );
            Ok((
                vault,
                Work::Locks(LocksJob {
                    store: self.bucket(state, vault, &message.store)?,
                    task,
                }),
            ))
        };
        self.job_of(
            self.enqueue(caller, fields::key(&message.idempotency_key)?, None, 0, build)
                .await?,
            "locks",
        )
    }
}
