//! Serves the calls of `objects.proto` to other workers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tresor_proto::v1;
use tresor_proto::v1::objects_server::Objects;
use tresor_storage::backend::{Backend, BackendError, OpenStore, uncached};
use tresor_storage::bounds::PACK_MAX;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::WorkerId;
use tresor_worker_host::blocking::lock;
use tresor_worker_lease::port::LeaseId;
use tresor_worker_lease::revoked::{Revoked, refused};
use tresor_worker_lease::wire::id_of;

use super::found;
use crate::helpers::keep_for_next;
use crate::slots::SharedResources;
use crate::slots::view::SlotMapWatch;

/// How long the coordinators' answer about a lease is cached. Nothing is written, so a stale answer does no harm.
const BELIEVED: Duration = Duration::from_secs(30);
/// Most bytes of objects in flight to other workers: two packs.
const ROOM: usize = 2 * PACK_MAX;
/// Bytes of one message.
const PIECE: usize = 1 << 20;
/// Names in one message, and most messages queued for sending.
const NAMES: usize = 1000;
const BATCHES: usize = 4;

/// A lease of another worker.
type Lease = (WorkerId, LeaseId);

#[derive(Clone)]
pub(crate) struct RelayService {
    works: SharedResources,
    views: SlotMapWatch,
    callers: Revoked,
    room: Arc<Semaphore>,
    known: Arc<Mutex<BTreeMap<Lease, CachedLeaseStores>>>,
}

/// The stores of a lease's vault that this worker can open, by number, each with its URL as leases spell it.
struct CachedLeaseStores {
    since: Instant,
    stores: BTreeMap<u16, (String, OpenStore)>,
}

fn failed(error: &dyn std::error::Error) -> Status {
    refused("retry", chain(error))
}

impl RelayService {
    pub(crate) fn new(works: SharedResources, views: SlotMapWatch, callers: Revoked) -> Self {
        Self {
            works,
            views,
            callers,
            room: Arc::new(Semaphore::new(ROOM)),
            known: Arc::default(),
        }
    }

    /// The requested store, throttled by this worker's limits, and the object's name.
    async fn store(&self, caller: WorkerId, asked: Option<v1::ObjectRequest>) -> Result<(OpenStore, String), Status> {
        let asked = asked.unwrap_or_default();
        let id = id_of(asked.lease).ok_or_else(|| refused("invalid", "it names no lease"))?;
        let number = u16::try_from(asked.store).map_err(|_| refused("invalid", "it names no store"))?;
        let lease = (caller, id);
        let known = self.known(lease, number);
        let known = match known {
            Some(known) => Some(known),
            None => {
                self.ask(lease).await?;
                self.known(lease, number)
            }
        };
        let (url, store) = known.ok_or_else(|| refused("retry", "this worker cannot open the store"))?;
        let pace = self.works.vaults.limits.pace(id.job, &url);
        keep_for_next([pace.clone()]);
        Ok((store.throttled(pace), asked.name))
    }

    fn known(&self, lease: Lease, number: u16) -> Option<(String, OpenStore)> {
        let mut known = lock(&self.known);
        known.retain(|_, known| known.since.elapsed() < BELIEVED);
        known.get(&lease)?.stores.get(&number).cloned()
    }

    /// ◆ Asks the coordinators which stores the lease covers, so that no worker can make another one read anything else.
    async fn ask(&self, lease: Lease) -> Result<(), Status> {
        let view = self.views.clone().latest();
        let life = view
            .life
            .ok_or_else(|| refused("retry", "this worker is not registered"))?;
        let (caller, id) = lease;
        let told = self.works.coordinator.lease_of(life, id, caller).await;
        let told = told.map_err(|error| failed(&error))?;
        if told.work.is_some() {
            return Err(refused("invalid", "this lease sees to no store"));
        }
        let mut stores = BTreeMap::new();
        for store in told.stores {
            match self.works.vaults.opened(&store.url, false).await {
                Ok(open) => {
                    stores.insert(store.number, (store.url, open));
                }
                Err(error) => tracing::debug!(url = store.url, error = chain(&error), "cannot open a store"),
            }
        }
        let since = Instant::now();
        lock(&self.known).insert(lease, CachedLeaseStores { since, stores });
        Ok(())
    }

    async fn room_for(&self, bytes: u64) -> OwnedSemaphorePermit {
        let count = usize::try_from(bytes).unwrap_or(ROOM).clamp(1, ROOM);
        let permits = u32::try_from(count).expect("two packs have less than 4 GiB");
        let room = Arc::clone(&self.room).acquire_many_owned(permits).await;
        room.expect("the semaphore is never closed")
    }
}

/// Translates a read error for the caller. ◆ Only the store's own verdict is an answer; everything else is a failure.
fn answer_of(error: &BackendError) -> Result<v1::ObjectPiece, Status> {
    let (found, length) = match error {
        BackendError::NotFound(..) => (found::MISSING, 0),
        BackendError::Range(..) => (found::SHORT, 0),
        BackendError::TooLarge(_, length, _) => (found::LARGE, *length),
        BackendError::Unreadable(..) => (found::UNREADABLE, 0),
        other => return Err(failed(other)),
    };
    Ok(v1::ObjectPiece {
        found: found.to_owned(),
        length,
        data: Bytes::new(),
    })
}

fn there(length: u64) -> v1::ObjectPiece {
    v1::ObjectPiece {
        found: found::THERE.to_owned(),
        length,
        data: Bytes::new(),
    }
}

type Pieces = BoxStream<'static, Result<v1::ObjectPiece, Status>>;

/// Streams an object in messages, and releases its memory permit after the last one.
fn pieces(bytes: Bytes, room: OwnedSemaphorePermit) -> Pieces {
    let first = there(bytes.len() as u64);
    let rest = stream::unfold((bytes, room), |(mut bytes, room)| async move {
        if bytes.is_empty() {
            return None;
        }
        let data = bytes.split_to(bytes.len().min(PIECE));
        let piece = v1::ObjectPiece {
            data,
            ..Default::default()
        };
        Some((Ok(piece), (bytes, room)))
    });
    stream::iter([Ok(first)]).chain(rest).boxed()
}

type Names = mpsc::Sender<Result<v1::ObjectNames, Status>>;

/// Sends the names below a prefix, unless the caller disconnects.
async fn send_names(store: &dyn Backend, prefix: &str, to: &Names) -> Result<(), BackendError> {
    let mut listed = store.list(prefix);
    let mut names = Vec::new();
    loop {
        let next = listed.try_next().await?;
        let is_end = next.is_none();
        names.extend(next.map(|found| v1::ObjectName {
            name: found.name,
            length: found.length,
        }));
        if is_end || names.len() == NAMES {
            let batch = v1::ObjectNames {
                names: std::mem::take(&mut names),
                end: is_end,
            };
            if to.send(Ok(batch)).await.is_err() || is_end {
                return Ok(());
            }
        }
    }
}

#[tonic::async_trait]
impl Objects for RelayService {
    type ReadStream = Pieces;
    type ListStream = BoxStream<'static, Result<v1::ObjectNames, Status>>;

    async fn read(&self, request: Request<v1::ObjectReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let (caller, message) = self.callers.check_who(request)?;
        let v1::ObjectReadRequest {
            object,
            max,
            start,
            end,
        } = message;
        let (store, name) = self.store(caller, object).await?;
        let is_whole = max > 0;
        let room = self
            .room_for(if is_whole { max } else { end.saturating_sub(start) })
            .await;
        // ◆ The caller may delete its own copy because this read succeeds, so no cached page may answer.
        let read = match is_whole {
            true => uncached(store.backend.read(&name, usize::try_from(max).unwrap_or(usize::MAX))).await,
            false => uncached(store.backend.read_range(&name, start..end)).await,
        };
        let answer = match read {
            Ok(bytes) => pieces(bytes, room),
            Err(error) => stream::iter([Ok(answer_of(&error)?)]).boxed(),
        };
        Ok(Response::new(answer))
    }

    async fn length(&self, request: Request<v1::ObjectRequest>) -> Result<Response<v1::ObjectPiece>, Status> {
        let (caller, message) = self.callers.check_who(request)?;
        let (store, name) = self.store(caller, Some(message)).await?;
        let answer = match store.backend.length(&name).await {
            Ok(length) => there(length),
            Err(error) => answer_of(&error)?,
        };
        Ok(Response::new(answer))
    }

    async fn list(&self, request: Request<v1::ObjectRequest>) -> Result<Response<Self::ListStream>, Status> {
        let (caller, message) = self.callers.check_who(request)?;
        let (store, prefix) = self.store(caller, Some(message)).await?;
        let (to, names) = mpsc::channel(BATCHES);
        tokio::spawn(async move {
            if let Err(error) = send_names(store.backend.as_ref(), &prefix, &to).await {
                // The caller may have disconnected.
                let _ = to.send(Err(failed(&error))).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(names).boxed()))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_storage::backend::Memory;

    use super::*;

    #[tokio::test]
    async fn an_object_goes_in_pieces_and_a_list_has_an_end() {
        let room = Arc::new(Semaphore::new(1)).acquire_owned().await.unwrap();
        let object = Bytes::from(vec![7; 2 * PIECE + 3]);
        let sent: Vec<v1::ObjectPiece> = pieces(object.clone(), room).try_collect().await.unwrap();
        let lengths: Vec<usize> = sent.iter().map(|piece| piece.data.len()).collect();
        assert_eq!(lengths, [0, PIECE, PIECE, 3]);
        assert_eq!(
            (sent[0].found.as_str(), sent[0].length),
            (found::THERE, object.len() as u64)
        );

        let memory = Memory::new();
        for number in 0..=NAMES {
            memory.replace(&format!("packs/{number}"), Bytes::new());
        }
        let (to, mut names) = mpsc::channel(BATCHES);
        send_names(&memory, "packs/", &to).await.unwrap();
        let mut batches = Vec::new();
        while let Ok(Ok(batch)) = names.try_recv() {
            batches.push((batch.names.len(), batch.end));
        }
        assert_eq!(batches, [(NAMES, false), (1, true)]);
    }

    #[test]
    fn only_the_store_says_that_it_lacks_an_object() {
        let name = String::from("packs/a");
        let found = |error: BackendError| answer_of(&error).map(|piece| piece.found);
        assert_eq!(found(BackendError::NotFound(name.clone())).unwrap(), found::MISSING);
        assert!(found(BackendError::NoFolder(name.clone())).is_err());
        assert!(found(BackendError::Unseen(name, "away".into())).is_err());
    }
}
