//! Replication messages to and from workers, for multi-store vaults.

use futures::{StreamExt as _, stream};
use prost::Message as _;
use tresor_coordinator_node::node::NodeError;
use tresor_coordinator_state::State;
use tresor_coordinator_state::backlog::BacklogRow;
use tresor_coordinator_state::command::{
    Command, CopyProgress, ObjectPlacement, PackName, PackRun, PartUpload, StoreSpec,
};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::stores::{ReplicaState, Store, Stores};
use tresor_proto::v1;
use tresor_vocabulary::ids::{Epoch, JobId, PointId, SessionId, VaultId, WorkerId};

use super::super::refused::{Answer, Refused};
use super::contents::{MessageStream, point_message};
use super::{AgentService, own_attempt, report_parsing};

/// A backlog response ends after the row that reaches this size. The largest row has about 2 MB.
const OWED_BYTES: usize = 1 << 20;

fn pack_name(pack: PackName) -> v1::PackName {
    v1::PackName {
        cluster: pack.cluster,
        session: pack.session.0,
        part: pack.part,
        pack: pack.pack,
    }
}

fn read_pack(pack: v1::PackName) -> PackName {
    PackName {
        cluster: pack.cluster,
        session: SessionId(pack.session),
        part: pack.part,
        pack: pack.pack,
    }
}

fn store_message(number: u16, store: &Store) -> v1::VaultStore {
    let standing = match store.standing {
        ReplicaState::Counts { .. } => "counts",
        ReplicaState::Doubted { .. } if store.heard.is_none() => "new",
        ReplicaState::Doubted { .. } => "doubted",
        ReplicaState::Drained => "drained",
        ReplicaState::Going => "going",
    };
    v1::VaultStore {
        number: number.into(),
        url: store.url.clone(),
        region: store.region.clone(),
        direct: !store.follows,
        standing: standing.to_owned(),
        away: store.away.is_some(),
        last: store.last.map(pack_name),
        has_parent: false,
        damage: store.damage.to_bytes().into(),
        since: store.stands_since(),
        // The code that grants the lease fills in the relays.
        relays: Vec::new(),
        needed: false,
    }
}

fn several(state: &State, vault: VaultId) -> Option<&Stores> {
    state.stores().get(&vault).filter(|row| !row.is_alone())
}

/// The stores of a vault that has or had several, for a lease. `parents` are a backup's parent points; `None` for other jobs.
///
/// ◆ Indexes may name packs that only a removed store had. So a writer also checks what the last remaining store has.
pub(super) fn of_lease(state: &State, vault: VaultId, parents: Option<&[PointId]>) -> Vec<v1::VaultStore> {
    let Some(row) = state.stores().get(&vault) else {
        return Vec::new();
    };
    let writing = row.writing();
    let least = parents.map_or(0, |_| usize::from(row.least));
    let parents = parents.unwrap_or_default();
    let message = |(number, store): (&u16, &Store)| v1::VaultStore {
        direct: writing.contains(number),
        needed: writing.iter().take(least).any(|needed| needed == number),
        has_parent: parents.iter().all(|parent| state.is_whole_in(vault, *number, *parent)),
        ..store_message(*number, store)
    };
    row.stores.iter().map(message).collect()
}

/// The stores of a multi-store vault, for its catalogue.
pub(super) fn of_catalogue(state: &State, vault: VaultId) -> Vec<v1::VaultStore> {
    let stores = several(state, vault).into_iter().flat_map(|row| &row.stores);
    let staying = stores.filter(|(_, store)| store.stays());
    staying.map(|(number, store)| store_message(*number, store)).collect()
}

/// The other stores that the catalogue names, for a vault that was taken over.
pub(super) fn inherited(stores: Vec<v1::VaultStore>) -> Vec<StoreSpec> {
    let read = |store: v1::VaultStore| StoreSpec {
        url: store.url,
        region: store.region,
        follows: !store.direct,
        replaces: None,
    };
    stores.into_iter().map(read).collect()
}

/// Parses a worker's report of which stores have its session's objects.
pub(super) fn placed(placed: &v1::Placed) -> Answer<ObjectPlacement> {
    let part = |part: &v1::PartPut| PartUpload {
        part: part.part,
        packs: part.packs,
        segments: part.segments,
    };
    let run = |run: &v1::PackRun| {
        let first = run.first.ok_or_else(|| Refused::invalid("relies", "must name packs"))?;
        Ok(PackRun {
            first: read_pack(first),
            count: run.count,
        })
    };
    Ok(ObjectPlacement {
        // Ignore numbers that are out of range for a store.
        whole_in: placed
            .whole_in
            .iter()
            .filter_map(|number| u16::try_from(*number).ok())
            .collect(),
        parts: placed.parts.iter().map(part).collect(),
        relies: placed.relies.iter().map(run).collect::<Answer<_>>()?,
    })
}

/// Parses a copy job's progress.
pub(super) fn copied(copied: &v1::Copied) -> Answer<CopyProgress> {
    Ok(CopyProgress {
        done: copied.done,
        level: copied.whole,
        passed: copied.passed,
        swept: copied.swept,
        is_compared: copied.compared,
        last: copied.last.map(read_pack),
        lost: report_parsing::damage(&copied.lost)?,
        harmed: report_parsing::points("harmed", &copied.harmed)?,
        mended: report_parsing::damage(&copied.mended)?,
    })
}

fn owed_row(state: &State, index: u64, row: &BacklogRow) -> v1::OwedRow {
    let part = |part: &PartUpload| v1::PartPut {
        part: part.part,
        packs: part.packs,
        segments: part.segments,
    };
    let run = |run: &PackRun| v1::PackRun {
        first: Some(pack_name(run.first)),
        count: run.count,
    };
    v1::OwedRow {
        index,
        cluster: row.cluster,
        session: row.session.0,
        // Skip points that were given up since, so that their manifests are not copied.
        points: row
            .points
            .iter()
            .filter_map(|point| point_message(state, *point))
            .collect(),
        placed: Some(v1::Placed {
            whole_in: row.placed.whole_in.iter().map(|number| (*number).into()).collect(),
            parts: row.placed.parts.iter().map(part).collect(),
            relies: row.placed.relies.iter().map(run).collect(),
        }),
        list: row.is_list,
    }
}

impl AgentService {
    /// The next backlog rows for a copy job's store. An empty response means that there are no more for now.
    pub(super) async fn owed(&self, worker: WorkerId, request: v1::OwedRequest) -> Answer<MessageStream<v1::OwedRows>> {
        let (job, epoch) = report_parsing::lease_id(request.id.as_ref())?;
        let handle = &self.services.handle;
        handle.barrier().await?;
        let rows = handle.read(|state| {
            let (row, attempt) = own_attempt(state, worker, job, epoch)?;
            let no_copy = || Refused::invalid("id", "is not the lease of a replication job");
            let target = row.copies_to().ok_or_else(no_copy)?;
            let mut bytes = 0;
            let mut rows = Vec::new();
            for (index, row) in state.owed_to_session(target, attempt.session, request.after) {
                let row = owed_row(state, index, &row);
                bytes += row.encoded_len();
                rows.push(row);
                if bytes >= OWED_BYTES {
                    break;
                }
            }
            Ok::<_, Refused>(rows)
        })?;
        Ok(stream::iter([Ok(v1::OwedRows { rows })]).boxed())
    }

    pub(super) async fn report_copied(
        &self,
        worker: WorkerId,
        request: v1::ReportCopiedRequest,
    ) -> Answer<v1::ReportCopiedResponse> {
        let (job, epoch) = report_parsing::lease_id(request.id.as_ref())?;
        let said = request.copied.unwrap_or_default();
        let copied = copied(&said)?;
        self.leave_out(worker, (job, epoch), &copied).await?;
        let command = Command::NoteCopied { job, epoch, copied };
        // No idempotency key is needed, because a retry changes nothing.
        let handle = &self.services.handle;
        handle.change(Actor::Worker(worker), None, command).await?;
        Ok(v1::ReportCopiedResponse {})
    }

    /// ◆ Records the points that a copy job skipped, before the log records the store's progress.
    pub(super) async fn leave_out(
        &self,
        worker: WorkerId,
        (job, epoch): (JobId, Epoch),
        copied: &CopyProgress,
    ) -> Answer<()> {
        if copied.harmed.is_empty() {
            return Ok(());
        }
        let handle = &self.services.handle;
        handle.barrier().await?;
        // If the lease has ended, the log rejects the report itself, or has it already.
        let Some(command) = handle.read(|state| state.leaving_out((job, epoch), copied)) else {
            return Ok(());
        };
        let form = command.form();
        match handle.change(Actor::Worker(worker), None, command).await {
            Err(NodeError::Refused(refusal)) if handle.read(|state| state.marks().form) < form => {
                tracing::warn!(%job, %refusal, "cannot note yet which points nobody could copy to a store");
                Ok(())
            }
            noted => Ok(noted.map(drop)?),
        }
    }

    pub(super) async fn doubt_store(
        &self,
        worker: WorkerId,
        request: v1::DoubtStoreRequest,
    ) -> Answer<v1::DoubtStoreResponse> {
        let store =
            u16::try_from(request.store).map_err(|_| Refused::invalid("store", "must be a number of a store"))?;
        let damage = report_parsing::damage(&request.damage)?;
        let handle = &self.services.handle;
        handle.barrier().await?;
        let (vault, _) = self.job_of(worker, request.id.as_ref())?;
        handle.read(|state| super::trust::check_opens(state, worker, vault))?;
        let why = report_parsing::cut(&request.why);
        tracing::warn!(%vault, store, why, "a worker found that a store may lack something");
        let command = Command::DoubtStore {
            vault,
            store,
            why,
            damage,
        };
        handle.change(Actor::Worker(worker), None, command).await?;
        Ok(v1::DoubtStoreResponse {})
    }
}
