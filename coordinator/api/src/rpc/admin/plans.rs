//! Previews a restore without starting it.

use std::collections::BTreeSet;

use tresor_coordinator_leader::presence::LastHeartbeat;
use tresor_coordinator_state::command::Work;
use tresor_coordinator_state::work::InstantRestoreJob;
use tresor_coordinator_state::work::{MachineRestoreJob, RollbackJob};
use tresor_coordinator_view::convert;
use tresor_coordinator_view::error::{found, shown};
use tresor_coordinator_view::own_target;
use tresor_coordinator_view::resolve;
use tresor_proto::v1;
use tresor_vocabulary::ids::{VaultId, WorkerId};

use super::jobs::{restore_target, restore_worker, vault_of_point};
use super::points::point_named;
use crate::rpc::agent::lease;
use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::host_probe::PLAN_PATIENCE;
use crate::rpc::refused::{Answer, Refused};

impl Services {
    /// Asks the worker that would run the restore for its plan.
    pub(crate) async fn plan_restore(
        &self,
        caller: &Caller,
        mut message: v1::StartRestoreRequest,
    ) -> Answer<v1::RestorePlan> {
        let is_rollback = self.settle_rollback(caller, &mut message).await?;
        let named = message.point.clone();
        let target = restore_target(&message)?;
        let machine = message.machine.clone();
        let seen = (self.presence(), self.clock.monotonic_ms());
        let (worker, host, look, wrapped, vault) = self
            .look(|state| {
                let point = point_named(state, &message.point)?;
                let worker = restore_worker(state, &seen, &message, point)?;
                let (presence, now_ms) = &seen;
                let is_silent = |heard: LastHeartbeat| now_ms.saturating_sub(heard.at) >= presence.timing().silent_ms;
                if !presence.is_of_home() && presence.heard(worker).is_some_and(is_silent) {
                    let host = convert::worker_name(state, worker);
                    return Err(Refused::held(
                        format!("worker {host} is offline"),
                        "choose another host, or wait for it",
                    ));
                }
                let id = vault_of_point(state, point)?;
                self.check_unlocked(state, id)?;
                let vault = found(state.vaults().get(&id), "vault", id)?;
                let host = convert::worker_name(state, worker);
                let restore = match machine.clone() {
                    Some(machine) if is_rollback && state.has_damage_tables() => {
                        let (host, target, machine) = (
                            host.clone(),
                            target.clone(),
                            tresor_coordinator_view::machine::target(machine),
                        );
                        let restore = MachineRestoreJob {
                            point,
                            host,
                            target,
                            machine,
                        };
                        RollbackJob {
                            restore,
                            is_elsewhere: own_target::is_elsewhere(state, presence, point, worker),
                            safety_point: None,
                        }
                        .message(state, id)
                    }
                    _ => target.message(state, point),
                };
                let restore = restore.map_err(|_| Refused::missing("point", &message.point))?;
                let look = v1::Look {
                    restore: Some(v1::RestoreWork { machine, ..restore }),
                    vault: Some(lease::vault_message(state, id, vault)),
                    start_now: message.start_now,
                    ..Default::default()
                };
                Ok((worker, host, look, vault.spec.key.clone(), id))
            })
            .await?;
        let mut plan = self.ask_for_plan((worker, &host), look, (vault, &wrapped)).await?;
        self.handle.read(|state| {
            let failures = tresor_coordinator_view::keys::failures(state, &self.known(), vault);
            if state.managed_keys(vault).is_some() && plan.key_access.is_empty() || !failures.is_empty() {
                plan.key_access = String::from(if failures.is_empty() { "OK" } else { "WARNING" });
            }
            plan.warnings.extend(failures.iter().map(ToString::to_string));
            let point = super::points::point_named(state, &named).ok();
            plan.warnings
                .extend(point.and_then(|point| tresor_coordinator_view::intruder::suspect_point(state, point)));
        });
        // Limits do not throttle an instant recovery.
        let limit = message.limit.filter(|_| !message.start_now);
        Ok(within(plan, limit.and_then(|limit| limit.download)))
    }

    /// Asks the worker of one restore of a mass restore for its plan.
    pub(super) async fn preview_work(&self, work: &Work, is_brief: bool) -> Answer<v1::RestorePlan> {
        let (point, host, target) = work.restore().ok_or(Refused::Bug("a mass restore has other work"))?;
        let machine = match work {
            Work::RestoreMachine(MachineRestoreJob { machine, .. })
            | Work::StartMachine(InstantRestoreJob { machine, .. }) => Some(machine.message()),
            _ => None,
        };
        let (worker, look, id, wrapped) = self.handle.read(|state| {
            let id = vault_of_point(state, point)?;
            let vault = found(state.vaults().get(&id), "vault", id)?;
            let restore = target
                .message(state, point)
                .map_err(|_| Refused::missing("point", point))?;
            let look = v1::Look {
                restore: Some(v1::RestoreWork { machine, ..restore }),
                vault: Some(lease::vault_message(state, id, vault)),
                start_now: work.is_detached(),
                is_brief,
                ..Default::default()
            };
            Ok::<_, Refused>((resolve::worker(state, host)?, look, id, vault.spec.key.clone()))
        })?;
        self.ask_for_plan((worker, host), look, (id, &wrapped)).await
    }

    /// Adds the vault's key to a look, and waits for the worker's answer.
    async fn ask_for_plan(
        &self,
        (worker, host): (WorkerId, &str),
        mut look: v1::Look,
        (vault, wrapped): (VaultId, &[u8]),
    ) -> Answer<v1::RestorePlan> {
        let key = self.any_key(vault, wrapped)?;
        if let Some(vault) = &mut look.vault {
            vault.key = key;
            self.add_keys(vault);
        }
        let answer = self
            .looks
            .ask_once_able(&BTreeSet::from([worker]), look, PLAN_PATIENCE)
            .await;
        let answer = answer.ok_or_else(|| {
            let why = format!("worker {host} did not say in time what it would do");
            Refused::held(why, format!("tresor worker show {host}"))
        })?;
        answer
            .plan
            .ok_or_else(|| Refused::held(shown(&answer.message), shown(&answer.hint)))
    }
}

/// Adjusts the estimated duration to the job's own download limit, in bytes per second.
fn within(mut plan: v1::RestorePlan, download: Option<u64>) -> v1::RestorePlan {
    if let Some(rate) = download.filter(|rate| *rate > 0) {
        let fetched: u64 = plan.disks.iter().map(|disk| disk.bytes_fetched).sum();
        plan.seconds = plan.seconds.max(fetched.div_ceil(rate));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_takes_as_long_as_its_limit_needs() {
        let seconds = |download| {
            let disk = v1::DiskPlan {
                bytes_fetched: 3001,
                ..Default::default()
            };
            let plan = v1::RestorePlan {
                disks: vec![disk],
                seconds: 2,
                ..Default::default()
            };
            within(plan, download).seconds
        };
        assert_eq!([None, Some(1_000_000), Some(1000)].map(seconds), [2, 2, 4]);
    }
}
