//! Sends source workers to gateways, and tells the gateways what each of them may read and write.

use tresor_coordinator_leader::gateways::{gateways, has_gateway, is_gateway};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{StoreRequirement, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::Job;
use tresor_coordinator_state::site::SiteTask;
use tresor_coordinator_state::trust::Distrust;
use tresor_coordinator_view::convert;
use tresor_coordinator_view::error::found;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::ids::{Epoch, JobId, PointId, VaultId, WorkerId};
use tresor_vocabulary::values::TrafficTask;

use super::super::refused::{Answer, Refused};
use super::{AgentService, denied, fenced, lease, report_parsing};

/// Other workers, with their addresses.
pub(super) fn addresses(state: &State, workers: Vec<WorkerId>) -> Vec<v1::Helper> {
    let address = |id: WorkerId| {
        let row = state.workers().get(&id)?;
        Some(v1::Helper {
            worker: id.0,
            name: row.name.clone(),
            serves: row.facts.serves.clone(),
        })
    };
    workers.into_iter().filter_map(address).collect()
}

/// The stores that the gateways of a job must reach.
pub(super) fn stores_needed_by(work: &Work) -> StoreRequirement {
    match work.writes_packs() {
        true => StoreRequirement::Written,
        false => StoreRequirement::Any,
    }
}

impl AgentService {
    /// Replaces the stores in a source worker's vault by its gateways.
    pub(super) fn route(
        &self,
        state: &State,
        vault: &mut v1::LeaseVault,
        needs: StoreRequirement,
        access: v1::GatewayAccess,
    ) {
        let seed = access.lease.map_or(access.look, |lease| lease.epoch);
        let now_ms = self.services.clock.monotonic_ms();
        let chosen = VaultId::from_slice(&vault.id)
            .map(|id| gateways(state, &self.services.known(), (id, needs), seed, now_ms))
            .unwrap_or_default();
        vault.stores.clear();
        vault.gateways = Some(v1::GatewayRoute {
            access: Some(access),
            gateways: addresses(state, chosen),
        });
    }

    /// Chooses the gateways of a lease again. Only a source worker that may use that lease at a gateway gets an answer.
    pub(super) async fn current_gateways(
        &self,
        source: WorkerId,
        request: v1::CurrentGatewaysRequest,
    ) -> Answer<v1::CurrentGatewaysResponse> {
        let (id, epoch) = report_parsing::lease_id(request.lease.as_ref())?;
        self.services.handle.barrier().await?;
        self.services.handle.read(|state| {
            if !state.is_source(source) {
                return Err(denied(format!("worker {source} is no source worker")));
            }
            grant_of_lease(state, source, (id, epoch), self.services.now(state))?;
            let job = &found(state.jobs().get(&id), "job", id)?.spec;
            let (needs, now_ms) = (stores_needed_by(&job.work), self.services.clock.monotonic_ms());
            let chosen = gateways(state, &self.services.known(), (job.vault, needs), epoch.0, now_ms);
            Ok(v1::CurrentGatewaysResponse {
                gateways: addresses(state, chosen),
            })
        })
    }

    /// Prepares a probe for its worker. A probe that exceeds the worker's trust is answered here instead.
    pub(super) fn routed_look(&self, worker: WorkerId, mut look: v1::Look) -> Option<v1::Look> {
        let refusal = self.services.handle.read(|state| {
            let mut why = distrust_of_look(state, worker, &look).map(|why| why.to_string());
            if let Some(vault) = look.vault.as_mut().filter(|_| state.is_source(worker)) {
                let access = v1::GatewayAccess {
                    lease: None,
                    look: look.id,
                };
                self.route(state, vault, StoreRequirement::Any, access);
                let now_ms = self.services.clock.monotonic_ms();
                let is_served = |id| has_gateway(state, &self.services.known(), (id, StoreRequirement::Any), now_ms);
                if !VaultId::from_slice(&vault.id).is_ok_and(is_served) {
                    why.get_or_insert_with(|| {
                        String::from("is a source worker, and no gateway of the vault is online")
                    });
                }
            }
            why.map(|why| format!("worker {} {why}", convert::worker_name(state, worker)))
        });
        let Some(message) = refusal else {
            return Some(look);
        };
        let answer = v1::ReportLookRequest {
            id: look.id,
            message,
            ..Default::default()
        };
        self.services.looks.report(worker, answer);
        None
    }

    pub(super) async fn source_grant(
        &self,
        gateway: WorkerId,
        request: v1::SourceGrantRequest,
    ) -> Answer<v1::SourceGrantResponse> {
        let (source, access) = (WorkerId(request.source), request.access.unwrap_or_default());
        self.services.handle.barrier().await?;
        let look = self.services.looks.running(source, access.look);
        let (id, wrapped, mut grant) = self.services.handle.read(|state| {
            if !state.is_source(source) {
                return Err(denied(format!("worker {source} is no source worker")));
            }
            let grant = match access.lease {
                Some(lease) => {
                    let lease = report_parsing::lease_id(Some(&lease))?;
                    grant_of_lease(state, source, lease, self.services.now(state))?
                }
                None => grant_of_look(state, source, look.as_ref())?,
            };
            let id = grant
                .vault
                .as_ref()
                .and_then(|vault| VaultId::from_slice(&vault.id).ok());
            let id = id.ok_or(Refused::Bug("a grant names no vault"))?;
            if !is_gateway(state, gateway, id) {
                return Err(denied(format!("worker {gateway} is no gateway of this vault")));
            }
            Ok((id, found(state.vaults().get(&id), "vault", id)?.spec.key.clone(), grant))
        })?;
        if let Some(vault) = &mut grant.vault {
            vault.key = self.unwrap(id, &wrapped)?;
            self.services.add_keys(vault);
        }
        Ok(grant)
    }
}

fn distrust_of_look(state: &State, worker: WorkerId, look: &v1::Look) -> Option<Distrust> {
    let vault = VaultId::from_slice(&look.vault.as_ref()?.id).ok()?;
    let point = look.restore.as_ref().map(|restore| PointId::from_slice(&restore.point));
    match point {
        _ if !state.trust(worker).covers(vault) => Some(Distrust::Vault),
        _ if !state.is_source(worker) => None,
        Some(Ok(point)) => state.is_withheld(point, worker).then_some(Distrust::UnconfirmedMove),
        _ => Some(Distrust::Work),
    }
}

/// The points among these that a source worker may read.
fn readable(state: &State, source: WorkerId, points: impl IntoIterator<Item = PointId>) -> Vec<v1::ComparedPoint> {
    let message = |id: PointId| {
        let point = state.points().get(&id).filter(|_| !state.is_withheld(id, source))?;
        Some(v1::ComparedPoint {
            point: id.0.to_vec().into(),
            item: point.item.0.to_vec().into(),
            manifest: point.manifest.to_vec().into(),
        })
    };
    points.into_iter().filter_map(message).collect()
}

fn reading(state: &State, source: WorkerId, vault: VaultId, point: PointId) -> Answer<v1::SourceGrantResponse> {
    let row = found(state.vaults().get(&vault), "vault", vault)?;
    Ok(v1::SourceGrantResponse {
        vault: Some(lease::vault_message(state, vault, row)),
        readable: readable(state, source, [point]),
        task: TrafficTask::Restore.into(),
        ..Default::default()
    })
}

fn grant_of_look(state: &State, source: WorkerId, look: Option<&v1::Look>) -> Answer<v1::SourceGrantResponse> {
    let allowed = look.filter(|look| distrust_of_look(state, source, look).is_none());
    let previewed = allowed.and_then(|look| {
        let vault = VaultId::from_slice(&look.vault.as_ref()?.id).ok()?;
        Some((vault, PointId::from_slice(&look.restore.as_ref()?.point).ok()?))
    });
    let (vault, point) = previewed.ok_or_else(|| fenced(format!("worker {source} has no such look")))?;
    reading(state, source, vault, point)
}

fn grant_of_lease(
    state: &State,
    source: WorkerId,
    (id, epoch): (JobId, Epoch),
    now: Time,
) -> Answer<v1::SourceGrantResponse> {
    let ended = || fenced(format!("job {id} does not run under this lease of worker {source}"));
    let job = state.jobs().get(&id).ok_or_else(ended)?;
    if let Some(why) = state.distrust(source, &job.spec) {
        return Err(denied(format!("worker {} {why}", convert::worker_name(state, source))));
    }
    let running = job.running();
    let Some(attempt) = running.filter(|attempt| attempt.epoch == epoch && attempt.worker == source) else {
        let point = detached_point(state, source, job).ok_or_else(ended)?;
        return reading(state, source, job.spec.vault, point);
    };
    // Only the holder of a lease counts its time.
    let message = lease::message(state, id, epoch, 0).map_err(|_| ended())?;
    let work = &job.spec.work;
    let pins = state.sessions().get(&attempt.session).into_iter();
    let pins = pins.flat_map(|session| session.pins.iter().copied());
    let of_site = work.site().into_iter().flat_map(|job| &job.machines);
    let points = pins
        .chain(of_site.filter_map(|(_, point)| *point))
        .chain(replica_points(state, job))
        .chain(work.rollback().and_then(|job| job.safety_point));
    let expected = message.work.as_ref().filter(|_| work.writes_packs());
    let session = expected.map(|expected| v1::GrantedSession {
        session: message.session,
        start_epoch: message.start_epoch,
        points: expected_points(expected, attempt.started),
        now_ms: now.0,
        quota: state.quota(job.spec.vault).map(|(quota, _)| quota),
    });
    let is_surveying = work.site().is_some_and(|job| job.task == SiteTask::Autostart);
    Ok(v1::SourceGrantResponse {
        connections: None,
        vault: message.vault,
        readable: readable(state, source, points),
        session,
        task: traffic_task(work).into(),
        surveyed_stores: match message.work {
            Some(Message::Site(work)) if is_surveying => work.stores,
            _ => Vec::new(),
        },
    })
}

/// The points that the warm replicas of a job's VMs have on its host. Without their manifests, each update would read whole disks.
fn replica_points(state: &State, job: &Job) -> Vec<PointId> {
    let (Some(task), Some(site)) = (job.spec.work.site(), state.sites().get(&job.spec.vault)) else {
        return Vec::new();
    };
    let replicas = task.machines.iter().filter_map(|(item, _)| site.replicas.get(item));
    let own = replicas.filter(|replica| replica.host == task.host);
    own.map(|replica| replica.point).collect()
}

/// The point that a detached process of this job may still read. Such a process outlives its lease, and a VM may run on it.
///
/// ◆ The worker reports its detached processes itself. So the log's own job must name both the worker and the point.
fn detached_point(state: &State, source: WorkerId, job: &Job) -> Option<PointId> {
    let work = &job.spec.work;
    let point = work.point().filter(|_| work.outlives_attempts())?;
    let is_its_host = work.host().and_then(|host| state.worker_named(host)) == Some(source);
    let is_read = state
        .detached_reads(source)
        .is_some_and(|points| points.contains(&point));
    (is_its_host && (!job.state.is_final() || is_read)).then_some(point)
}

fn traffic_task(work: &Work) -> TrafficTask {
    match work {
        Work::Drill(_) => TrafficTask::Drill,
        work if work.is_backup() => TrafficTask::Backup,
        _ => TrafficTask::Restore,
    }
}

/// What the manifests of a lease must say. The source worker has got the same message.
fn expected_points(work: &Message, started: Time) -> Vec<v1::ExpectedPoint> {
    let of_term = |term| {
        Some(v1::Lineage {
            term,
            ..Default::default()
        })
    };
    let of_backup = |work: &v1::BackupWork| v1::ExpectedPoint {
        item: work.item.clone(),
        item_name: work.item_name.clone(),
        parent: work.parent.clone(),
        parent_manifest: work.parent_manifest.clone(),
        keep_until: work.keep_until.clone(),
        lineage: work.lineage,
        since_ms: started.0,
    };
    match work {
        Message::Backup(first) | Message::Machines(first) => {
            std::iter::once(first).chain(&first.together).map(of_backup).collect()
        }
        Message::RestoreMachine(work) => Vec::from_iter(work.rollback.as_ref().map(|rollback| v1::ExpectedPoint {
            item: work.item.clone(),
            item_name: rollback.item_name.clone(),
            lineage: of_term(rollback.term),
            since_ms: started.0,
            ..Default::default()
        })),
        Message::Site(work) => Vec::from_iter(work.machines.iter().map(|vm| v1::ExpectedPoint {
            item: vm.item.clone(),
            item_name: vm.name.clone(),
            lineage: of_term(work.term),
            ..Default::default()
        })),
        _ => Vec::new(),
    }
}
