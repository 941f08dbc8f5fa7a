//! Keeps the calls and reports of workers within their trust.

use tresor_coordinator_leader::gateways::is_gateway;
use tresor_coordinator_state::State;
use tresor_coordinator_view::convert;
use tresor_coordinator_view::error::found;
use tresor_proto::protocol_level::GATEWAYS;
use tresor_proto::v1::{self, complete_request::Outcome};
use tresor_vocabulary::ids::{ItemId, VaultId, WorkerId};

use super::super::refused::{Answer, Refused};
use super::{AgentService, denied, report_parsing};

/// The workers that may make a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Callers {
    /// Its handler believes a source worker only about that worker's own host and leases.
    All,
    Trusted,
}

impl AgentService {
    pub(super) fn check_caller(&self, worker: WorkerId, callers: Callers) -> Answer<()> {
        match callers == Callers::Trusted && self.is_source(worker) {
            true => Err(denied(format!(
                "worker {worker} is a source worker, and may not do this"
            ))),
            false => Ok(()),
        }
    }

    pub(super) fn is_source(&self, worker: WorkerId) -> bool {
        self.services.handle.read(|state| state.is_source(worker))
    }

    /// ◆ An older worker would let a limited one change its index slots.
    pub(super) fn check_level(&self, level: u32) -> Answer<()> {
        match level < GATEWAYS && self.services.handle.read(State::limits_trust) {
            true => Err(Refused::held(
                "this cluster limits the trust of workers, and this version cannot enforce that",
                "upgrade the worker",
            )),
            false => Ok(()),
        }
    }

    /// Returns the worker whose attempt a report completes, and removes what the caller cannot know.
    ///
    /// ◆ Only a gateway reports a source worker's points, and the stores that have them.
    pub(super) fn completing_worker(&self, caller: WorkerId, request: &mut v1::CompleteRequest) -> Answer<WorkerId> {
        let (job, _) = report_parsing::lease_id(request.id.as_ref())?;
        let source = WorkerId(std::mem::take(&mut request.source));
        self.services.handle.read(|state| {
            if source != WorkerId(0) {
                let vault = found(state.jobs().get(&job), "job", job)?.spec.vault;
                return match state.is_source(source) && is_gateway(state, caller, vault) {
                    true => Ok(source),
                    false => Err(denied(format!("worker {caller} is no gateway of worker {source}"))),
                };
            }
            if state.is_source(caller) {
                if let Some(Outcome::Site(report)) = &mut request.outcome {
                    report.machines.retain(|vm| {
                        ItemId::from_slice(&vm.item).is_ok_and(|item| state.believes_source_on(job, item, vm.old_term))
                    });
                }
                confine(request).ok_or_else(|| {
                    let name = convert::worker_name(state, caller);
                    denied(format!(
                        "worker {name} is a source worker, so only a gateway reports what it stores"
                    ))
                })?;
            }
            Ok(caller)
        })
    }
}

/// Reduces a source worker's report to its own host. `None` if its result is about a vault.
fn confine(request: &mut v1::CompleteRequest) -> Option<()> {
    match request.outcome.as_mut()? {
        Outcome::Nothing(_) => {}
        Outcome::Site(report) => {
            (report.claimed, report.standby) = (None, None);
            report.stores.iter_mut().for_each(|store| store.record.clear());
        }
        Outcome::Point(_)
        | Outcome::Machines(_)
        | Outcome::Findings(_)
        | Outcome::Claimed(_)
        | Outcome::Swept(_)
        | Outcome::Copied(_)
        | Outcome::Slots(_)
        | Outcome::Batch(_) => return None,
    }
    request.placed = None;
    if let Some(counts) = &mut request.counts {
        counts.bytes_stored = 0;
    }
    if let Some(report) = &mut request.report {
        report.locks = None;
    }
    Some(())
}

pub(super) fn check_opens(state: &State, worker: WorkerId, vault: VaultId) -> Answer<()> {
    match state.trust(worker).opens(vault) {
        true => Ok(()),
        false => Err(denied(format!("worker {worker} is not trusted with this vault"))),
    }
}

/// What the owners of index slots need to refuse limited workers. `None` while all workers and join tokens have full trust.
pub(super) fn limited_workers(state: &State) -> Option<v1::LimitedWorkers> {
    let workers = state.limited_workers().map(|(worker, trust)| {
        let vaults = trust.vaults.iter().flatten().filter(|vault| trust.opens(**vault));
        v1::LimitedWorker {
            worker: worker.0,
            vaults: vaults.map(|vault| vault.0.to_vec().into()).collect(),
        }
    });
    state.limits_trust().then(|| v1::LimitedWorkers {
        workers: workers.collect(),
        newest: state.workers().iter().next_back().map_or(0, |(id, _)| id.0),
    })
}
