//! Streams state to workers: a vault's points, and the contents of its catalogue.

use std::collections::BTreeMap;
use std::ops::Bound;

use futures::{Stream, StreamExt as _, stream};
use tonic::Status;
use tresor_coordinator_leader::gateways::is_gateway;
use tresor_coordinator_node::node::Handle;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, StoreTask, SweepPart, Work};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::work::{StoreJob, SweepJob};
use tresor_coordinator_view::catalogue::{Catalogue, Encoder, HeldPoint, HiddenPoint};
use tresor_coordinator_view::error::found;
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, PointId, VaultId, WorkerId};

pub(super) use super::super::context::MessageStream;
use super::super::refused::{Answer, Refused};
use super::lease::list_name;
use super::{AgentService, denied, fenced, own_attempt, report_parsing, stores};

/// Points per stream message: about 0.1 MB at 80 bytes each.
const POINTS_A_MESSAGE: usize = 1000;
/// Items and points that one batch scans. That takes a few milliseconds, during which no log entry can be applied.
const LOOK: usize = 10_000;
/// Bytes of a catalogue's state in a message.
const PIECE_BYTES: usize = 256 << 10;
/// Soft-deleted points per message: about 0.25 MB at 70 bytes each.
const HIDDEN_A_MESSAGE: usize = 4000;

impl AgentService {
    /// Streams the catalogue contents for a lease's vault.
    pub(super) async fn catalogue(
        &self,
        worker: WorkerId,
        request: v1::CatalogueRequest,
    ) -> Answer<MessageStream<v1::CataloguePiece>> {
        let (job, epoch) = report_parsing::lease_id(request.id.as_ref())?;
        let handle = &self.services.handle;
        handle.barrier().await?;
        let (vault, index, compares_dates) = handle.read(|state| {
            let (row, attempt) = own_attempt(state, worker, job, epoch)?;
            let compares_dates = match row.spec.work {
                Work::Catalogue => true,
                Work::Site(_) => false,
                // Before any deletion, the store's catalogue must name the pack list that the deletion follows.
                Work::Sweep(SweepJob {
                    part: SweepPart::Delete,
                    ..
                }) => false,
                _ => return Err(Refused::invalid("id", "is not the lease of a catalogue")),
            };
            Ok((row.spec.vault, attempt.session.0, compares_dates))
        })?;
        let undated = if compares_dates {
            self.undated(vault).await
        } else {
            Vec::new()
        };
        let mut encoder = Encoder::new(vault);
        while !handle.read(|state| encoder.step(state)) {
            // Other requests need the state, too.
            tokio::task::yield_now().await;
        }
        let catalogue = found(handle.read(|state| encoder.finish(state, index)), "vault", vault)?;
        self.services.known().note_catalogue(vault, catalogue.is_whole);
        if !catalogue.is_whole {
            tracing::warn!(%vault, "the catalogue of a vault has no room for everything; the rest is in its manifests");
        }
        let (list, stores) = handle.read(|state| {
            let list = state.sweeps().get(&vault).and_then(|row| row.list.as_ref());
            (list.map(list_name), stores::of_catalogue(state, vault))
        });
        let messages = undated_messages(undated).chain(catalogue_messages(catalogue, list, stores));
        let record = handle
            .read(|state| Some((state.site_record(vault)?, state.primary_report(vault))))
            .map(|(record, report)| v1::CataloguePiece {
                site_record: report.encode_after(&record).into(),
                term: record.plan.map_or(0, |_| record.stamp.term),
                ..Default::default()
            });
        Ok(stream::iter(messages.chain(record).map(Ok)).boxed())
    }

    /// Points of a vault whose dates are to be compared with their manifests.
    async fn undated(&self, vault: VaultId) -> Vec<v1::AgentPoint> {
        let handle = &self.services.handle;
        let undated = handle.read(|state| {
            let undated = state.undated(vault).into_iter();
            undated
                .filter_map(|point| point_message(state, point))
                .collect::<Vec<_>>()
        });
        if undated.is_empty() {
            return undated;
        }
        // Probe with an empty command. The log rejects dates while a coordinator has the older version, so reading manifests would be wasted.
        let nothing = Command::DatePoints { points: Vec::new() };
        match handle.change(Actor::Cluster, None, nothing).await {
            Ok(_) => undated,
            Err(error) => {
                tracing::warn!(%vault, %error, points = undated.len(), "could not compare the dates of points with their manifests yet");
                Vec::new()
            }
        }
    }

    /// Points of the vault of a lease: all, those of some items, or one.
    pub(super) async fn points(
        &self,
        worker: WorkerId,
        request: v1::AgentPointsRequest,
    ) -> Answer<MessageStream<v1::AgentPoints>> {
        let handle = self.services.handle.clone();
        handle.barrier().await?;
        let (vault, work) = self.job_of(worker, request.id.as_ref())?;
        if request.point.is_empty() {
            handle.read(|state| super::trust::check_opens(state, worker, vault))?;
            let share = ItemPartition {
                vault,
                number: request.number,
                parts: request.parts,
                shown_in: match work {
                    Work::Store(StoreJob { store, .. }) => Some(store),
                    Work::Sweep(SweepJob {
                        part: SweepPart::Delete,
                        ..
                    }) => handle.read(|state| state.stores().get(&vault).map(|row| row.main)),
                    _ => None,
                },
                whole_in: match work {
                    Work::Store(StoreJob {
                        store,
                        task: StoreTask::Verify(_) | StoreTask::Test,
                    }) => Some(store),
                    // The log knows no points of a store that needs a resync. So the check looks for all points.
                    Work::Store(StoreJob {
                        store,
                        task: StoreTask::Check | StoreTask::FullCheck,
                    }) => handle.read(|state| {
                        state
                            .stores()
                            .get(&vault)?
                            .stores
                            .get(&store)?
                            .counts()
                            .then_some(store)
                    }),
                    _ => None,
                },
                is_tested: matches!(
                    work,
                    Work::Store(StoreJob {
                        task: StoreTask::Test,
                        ..
                    })
                ),
            };
            let points = all_points(handle.clone(), share);
            return Ok(match request.given_up {
                // Given-up points come last, so that a point that is given up concurrently is in at least one of the two lists.
                true => points.chain(all_given_up(handle, share)).boxed(),
                false => points.boxed(),
            });
        }
        let id = PointId::from_slice(&request.point).map_err(|_| Refused::invalid("point", "must have 16 bytes"))?;
        let found = handle.read(|state| {
            let item = state.points().get(&id).map(|point| point.item);
            let of = item
                .and_then(|item| state.items().get(&item))
                .map(|item| item.spec.vault);
            point_message(state, id).filter(|_| of == Some(vault))
        });
        let message = v1::AgentPoints {
            points: found.into_iter().collect(),
        };
        Ok(stream::iter([Ok(message)]).boxed())
    }

    /// The vault and work of a lease that this worker holds or once held. A gateway acts for the source workers of its vaults.
    pub(super) fn job_of(&self, worker: WorkerId, id: Option<&v1::LeaseId>) -> Answer<(VaultId, Work)> {
        let (job, epoch) = report_parsing::lease_id(id)?;
        self.services.handle.read(|state| {
            let row = found(state.jobs().get(&job), "job", job)?;
            let attempt = row.attempts.iter().find(|attempt| attempt.epoch == epoch);
            let acts_for =
                |holder| holder == worker || state.is_source(holder) && is_gateway(state, worker, row.spec.vault);
            match attempt {
                Some(attempt) if acts_for(attempt.worker) => Ok((row.spec.vault, row.spec.work.clone())),
                Some(_) => Err(denied(format!("worker {worker} does not have this lease"))),
                None => Err(fenced(format!("job {job} has no such lease"))),
            }
        })
    }
}

pub(super) fn point_message(state: &State, id: PointId) -> Option<v1::AgentPoint> {
    let point = state.points().get(&id)?;
    Some(v1::AgentPoint {
        point: id.0.to_vec().into(),
        item: point.item.0.to_vec().into(),
        manifest: point.manifest.to_vec().into(),
        hidden_at: point.hidden.map(|at| at.to_string()).unwrap_or_default(),
        given_up: false,
        forgotten: 0,
    })
}

/// One partition of a vault's items. Workers that share the items request the same `parts` and different values of `number`.
#[derive(Debug, Clone, Copy)]
struct ItemPartition {
    vault: VaultId,
    number: u32,
    /// 0: all items.
    parts: u32,
    /// Omits given-up points whose manifests this store no longer has.
    shown_in: Option<u16>,
    /// Omits live points that are not yet replicated to this store, so that a verify does not report them as missing.
    whole_in: Option<u16>,
    /// Also omits points that could not be copied there. Only a test does so: if a verify finds them missing, a resync retries the copy.
    is_tested: bool,
}

impl ItemPartition {
    fn has(self, item: ItemId) -> bool {
        // Ids are random, so the partitions have about equal sizes.
        self.parts == 0 || u128::from_be_bytes(item.0) % u128::from(self.parts) == u128::from(self.number)
    }
}

/// One batch of a vault's points, for the items after `after`. Also returns the cursor for the next batch.
///
/// ◆ All points of an item come from one batch. So the mark phase misses no point that a later point of the item follows.
fn some_points(state: &State, share: ItemPartition, after: Option<ItemId>) -> (Vec<v1::AgentPoint>, Option<ItemId>) {
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    let mut points = Vec::new();
    for (looked_at, (id, item)) in state.items().range((from, Bound::Unbounded)).enumerate() {
        if item.spec.vault == share.vault && share.has(*id) {
            let is_there = |point: &PointId| {
                let has = |store| match share.is_tested {
                    true => state.restores(share.vault, store, *point),
                    false => state.is_whole_in(share.vault, store, *point),
                };
                share.whole_in.is_none_or(has)
            };
            let there = state.points_of(*id).filter(is_there);
            points.extend(there.filter_map(|point| point_message(state, point)));
        }
        if looked_at + points.len() >= LOOK {
            return (points, Some(*id));
        }
    }
    (points, None)
}

/// One batch of a vault's given-up points, after `after`. Also returns the cursor for the next batch.
fn some_given_up(
    state: &State,
    share: ItemPartition,
    after: Option<PointId>,
) -> (Vec<v1::AgentPoint>, Option<PointId>) {
    let requests = state.forgotten().iter().filter(|(_, row)| row.vault == share.vault);
    let forgotten = requests.flat_map(|(entry, row)| row.points.iter().map(|point| (*point, *entry)));
    let forgotten: BTreeMap<PointId, u64> = forgotten.collect();
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    let mut points = Vec::new();
    for (looked_at, (id, row)) in state.given_up().range((from, Bound::Unbounded)).enumerate() {
        let forgotten = forgotten.get(id).copied().unwrap_or(0);
        let is_shown = share.shown_in.is_none_or(|store| state.may_show(store, *id));
        if row.vault == share.vault && share.has(row.item) && is_shown {
            points.push(v1::AgentPoint {
                point: id.0.to_vec().into(),
                item: row.item.0.to_vec().into(),
                given_up: true,
                forgotten,
                ..v1::AgentPoint::default()
            });
        }
        if looked_at >= LOOK {
            return (points, Some(*id));
        }
    }
    (points, None)
}

/// Streams a partition's points lazily. Points that are added or removed meanwhile may or may not be included.
fn all_points(handle: Handle, share: ItemPartition) -> impl Stream<Item = Result<v1::AgentPoints, Status>> + Send {
    in_looks(handle, move |state, after| some_points(state, share, after))
}

/// Like [`all_points`], for given-up points.
fn all_given_up(handle: Handle, share: ItemPartition) -> impl Stream<Item = Result<v1::AgentPoints, Status>> + Send {
    in_looks(handle, move |state, after| some_given_up(state, share, after))
}

/// Streams points in batches. Each call of `look` continues from the cursor that the previous call returned.
fn in_looks<K: Send + 'static>(
    handle: Handle,
    look: impl Fn(&State, Option<K>) -> (Vec<v1::AgentPoint>, Option<K>) + Send + 'static,
) -> impl Stream<Item = Result<v1::AgentPoints, Status>> + Send {
    stream::unfold(Some((handle, look, None)), |rest| async move {
        let (handle, look, after) = rest?;
        let (points, next) = handle.read(|state| look(state, after));
        Some((points, next.map(|last| (handle, look, Some(last)))))
    })
    .flat_map(|points| {
        let messages: Vec<_> = points
            .chunks(POINTS_A_MESSAGE)
            .map(|some| Ok(v1::AgentPoints { points: some.to_vec() }))
            .collect();
        stream::iter(messages)
    })
}

/// The messages with the points whose dates need checking. They precede all other messages.
fn undated_messages(undated: Vec<v1::AgentPoint>) -> impl Iterator<Item = v1::CataloguePiece> + Send {
    let mut undated = undated.into_iter();
    std::iter::from_fn(move || {
        let some: Vec<_> = undated.by_ref().take(POINTS_A_MESSAGE).collect();
        (!some.is_empty()).then(|| v1::CataloguePiece {
            undated: some,
            ..v1::CataloguePiece::default()
        })
    })
}

/// A catalogue's messages: soft-deleted and held points first, then the state, which is sliced without copying.
fn catalogue_messages(
    catalogue: Catalogue,
    list: Option<v1::ListName>,
    stores: Vec<v1::VaultStore>,
) -> impl Iterator<Item = v1::CataloguePiece> + Send {
    let mut pieces = vec![v1::CataloguePiece {
        protections: catalogue.protections.into_iter().map(Into::into).collect(),
        written_at: catalogue.time.to_string(),
        damage: catalogue.damage.to_bytes().into(),
        list,
        stores,
        ..v1::CataloguePiece::default()
    }];
    let empty = v1::CataloguePiece::default;
    pieces.extend(hidden_messages(&catalogue.hidden).map(|hidden| v1::CataloguePiece { hidden, ..empty() }));
    pieces.extend(held_messages(&catalogue.held).map(|held| v1::CataloguePiece { held, ..empty() }));
    pieces.extend(
        hidden_messages(&catalogue.more_hidden).map(|more_hidden| v1::CataloguePiece { more_hidden, ..empty() }),
    );
    pieces.extend(held_messages(&catalogue.more_held).map(|more_held| v1::CataloguePiece { more_held, ..empty() }));
    let mut state = bytes::Bytes::from(catalogue.state);
    let rows = std::iter::from_fn(move || {
        let some = state.split_to(state.len().min(PIECE_BYTES));
        (!some.is_empty()).then(|| v1::CataloguePiece {
            state: some,
            ..v1::CataloguePiece::default()
        })
    });
    pieces.into_iter().chain(rows)
}

fn hidden_messages(points: &[HiddenPoint]) -> impl Iterator<Item = Vec<v1::CatalogueHidden>> {
    let message = |hidden: &HiddenPoint| v1::CatalogueHidden {
        point: hidden.point.0.to_vec().into(),
        item: hidden.item.0.to_vec().into(),
        hidden_at: hidden.hidden.to_string(),
    };
    points
        .chunks(HIDDEN_A_MESSAGE)
        .map(move |some| some.iter().map(message).collect())
}

fn held_messages(points: &[HeldPoint]) -> impl Iterator<Item = Vec<v1::CatalogueHeld>> {
    let message = |held: &HeldPoint| v1::CatalogueHeld {
        point: held.point.0.to_vec().into(),
        reason: held.reason.to_string(),
    };
    points
        .chunks(HIDDEN_A_MESSAGE)
        .map(move |some| some.iter().map(message).collect())
}
