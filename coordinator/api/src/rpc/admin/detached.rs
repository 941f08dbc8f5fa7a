//! Starts detached jobs: NBD exports, and points opened for file-level restore.

use std::collections::BTreeSet;

use tresor_coordinator_leader::placement;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Work;
use tresor_coordinator_state::rows::Worker;
use tresor_coordinator_state::work::{FilesJob, ServeJob};
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::{convert, fields, resolve};
use tresor_proto::v1;
use tresor_vocabulary::ids::{JobId, PointId, VaultId, WorkerId};

use super::jobs::vault_of_point;
use super::points::point_named;
use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, changed};
use crate::rpc::refused::{Answer, Refused};
use crate::rpc::tickets;

/// Allowed values of `listen` for an NBD export.
const LISTENS: [&str; 1] = ["tls"];

impl Services {
    /// Exports a point's disks until the job is cancelled.
    pub(crate) async fn start_serve(&self, caller: &Caller, message: v1::StartServeRequest) -> Answer<v1::Job> {
        let key = fields::key(&message.idempotency_key)?;
        if !message.listen.is_empty() {
            fields::one_of("listen", &message.listen, &LISTENS)?;
        }
        let made = self
            .enqueue(caller, key, None, 0, |state| {
                let point = point_named(state, &message.point)?;
                let worker = resolve::worker(state, &message.host)?;
                let work = Work::Serve(ServeJob {
                    point,
                    host: convert::worker_name(state, worker),
                    disks: message.disks,
                    listen: message.listen,
                });
                Ok((vault_of_point(state, point)?, work))
            })
            .await?;
        self.job_of(made, "serve")
    }

    /// Issues a ticket for a point's files. A worker opens the point, unless it is already open.
    pub(crate) async fn open_files(&self, caller: &Caller, message: v1::OpenFilesRequest) -> Answer<v1::FilesOpened> {
        let key = fields::key(&message.idempotency_key)?;
        let there = self
            .look(|state| {
                let point = point_named(state, &message.point)?;
                let worker = resolve::named(&message.host, |name| resolve::worker(state, name))?;
                Ok(opened(state, point, worker))
            })
            .await?;
        let job = match there {
            Some(job) => job,
            None => {
                let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
                let able = self.looks.file_workers();
                let made = self
                    .enqueue(caller, key, None, 0, |state| {
                        let point = point_named(state, &message.point)?;
                        let vault = vault_of_point(state, point)?;
                        let worker = match resolve::named(&message.host, |name| resolve::worker(state, name))? {
                            Some(worker) => worker,
                            None => idlest(state, &presence, &able, vault, now_ms).ok_or_else(|| {
                                let why = "no worker can read files of the point now";
                                Refused::held(
                                    why,
                                    "install the package tresor-files-image on a worker that others reach",
                                )
                            })?,
                        };
                        let host = convert::worker_name(state, worker);
                        Ok((vault, Work::Files(FilesJob { point, host })))
                    })
                    .await?;
                changed!(Job, made)?
            }
        };
        let job_message = self.job_now(job)?;
        self.handle.read(|state| {
            let row = found(state.jobs().get(&job), "job", job)?;
            let Work::Files(FilesJob { point, host }) = &row.spec.work else {
                return Err(Refused::OtherChange);
            };
            let worker = resolve::worker(state, host)?;
            let address = state.workers().get(&worker).map(|row| row.facts.serves.clone());
            let address = address.filter(|address| !address.is_empty()).ok_or_else(|| {
                let why = format!("worker {host} has no address at which it hands files over");
                Refused::held(why, "start it with --serve-address HOST:PORT")
            })?;
            let cluster = found(state.cluster(), "cluster", "")?;
            Ok(v1::FilesOpened {
                job: Some(job_message),
                ticket: tickets::issue(&self.key, job, *point, caller, self.now(state)).into(),
                address,
                worker: host.clone(),
                worker_id: worker.0,
                authority: cluster.ca_certificate.clone().into(),
                cluster: cluster.id.to_vec().into(),
            })
        })
    }
}

/// The queued or running job that opens the point, on `worker` if given.
fn opened(state: &State, point: PointId, worker: Option<WorkerId>) -> Option<JobId> {
    let mut jobs = state.open_jobs();
    jobs.find(|job| {
        let row = state.jobs().get(job).filter(|row| !row.cancel_requested);
        row.is_some_and(|row| match &row.spec.work {
            Work::Files(FilesJob { point: of, host }) => {
                *of == point && worker.is_none_or(|worker| state.worker_named(host) == Some(worker))
            }
            _ => false,
        })
    })
}

/// The workers in `able` that can serve files now. Access to a vault's stores is not checked.
pub(super) fn fit<'s>(
    state: &'s State,
    presence: &Presence,
    able: &BTreeSet<WorkerId>,
    now_ms: u64,
) -> impl Iterator<Item = (WorkerId, &'s Worker)> {
    let rows = able.iter().filter_map(|id| Some((*id, state.workers().get(id)?)));
    rows.filter(move |(id, row)| {
        !row.removed
            && !row.drained
            && row.facts.jobs
            && !row.facts.serves.is_empty()
            && presence.is_present(state, *id, now_ms)
    })
}

/// The least loaded worker that can serve a vault's files.
fn idlest(
    state: &State,
    presence: &Presence,
    able: &BTreeSet<WorkerId>,
    vault: VaultId,
    now_ms: u64,
) -> Option<WorkerId> {
    let readers = vault_readers(state, presence, able, vault, now_ms);
    readers.into_iter().min_by_key(|id| (state.leases_of(*id).count(), *id))
}

/// The workers among `able` that can read a vault now. A source worker gets foreign points only if a user names it.
pub(super) fn vault_readers(
    state: &State,
    presence: &Presence,
    able: &BTreeSet<WorkerId>,
    vault: VaultId,
    now_ms: u64,
) -> BTreeSet<WorkerId> {
    let reaching = fit(state, presence, able, now_ms).filter(|(id, _)| !state.is_source(*id));
    let reaching = reaching.filter(|(_, row)| placement::unreached_store(state, row, vault).is_none());
    reaching.map(|(id, _)| id).collect()
}
