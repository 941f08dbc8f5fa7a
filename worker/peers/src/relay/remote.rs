//! Asks other workers for the objects of a store, over gRPC.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};
use tresor_proto::trace;
use tresor_proto::v1;
use tresor_proto::v1::objects_client::ObjectsClient;
use tresor_storage::backend::{BackendError, ListedObject, Relay, RelayRead, RelayedBody};
use tresor_worker_lease::port::LeaseId;
use tresor_worker_lease::wire::some_id;

use super::found;

/// The workers that relay one store for a lease. Clones share their state.
#[derive(Clone)]
pub(crate) struct RemoteRelay {
    lease: LeaseId,
    store: u16,
    ways: Arc<[RelayPeer]>,
    /// The index of the worker that answered last.
    best: Arc<AtomicUsize>,
}

struct RelayPeer {
    worker: String,
    client: ObjectsClient<Channel>,
}

fn silent(operation: &'static str, name: &str, why: String) -> BackendError {
    BackendError::Unavailable(operation, name.to_owned(), why.into())
}

fn carried<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    trace::carry_in(&mut request);
    request
}

impl RemoteRelay {
    /// `ways` are the relaying workers, with their names. None if it is empty.
    pub(crate) fn new(lease: LeaseId, store: u16, ways: impl Iterator<Item = (String, Channel)>) -> Option<Self> {
        let ways = ways.map(|(worker, channel)| RelayPeer {
            worker,
            client: ObjectsClient::new(channel),
        });
        let ways: Arc<[RelayPeer]> = ways.collect();
        (!ways.is_empty()).then(|| Self {
            lease,
            store,
            ways,
            best: Arc::default(),
        })
    }

    fn object(&self, name: &str) -> v1::ObjectRequest {
        v1::ObjectRequest {
            lease: some_id(self.lease),
            store: self.store.into(),
            name: name.to_owned(),
        }
    }

    /// Asks one worker after another, until one answers.
    async fn ask<T, R>(
        &self,
        (operation, name): (&'static str, &str),
        ask: impl Fn(ObjectsClient<Channel>) -> R + Send + Sync,
    ) -> Result<T, BackendError>
    where
        R: Future<Output = Result<Response<T>, Status>> + Send,
        T: Send,
    {
        let first = self.best.load(Ordering::Relaxed);
        let mut why = String::new();
        for turn in 0..self.ways.len() {
            let at = (first + turn) % self.ways.len();
            let way = &self.ways[at];
            match ask(way.client.clone()).await {
                Ok(answer) => {
                    self.best.store(at, Ordering::Relaxed);
                    return Ok(answer.into_inner());
                }
                Err(status) => why = format!("worker {} passes nothing on: {}", way.worker, status.message()),
            }
        }
        Err(silent(operation, name, why))
    }
}

/// The object's length from its first message, or the error that the message reports.
fn length_of(name: &str, wanted: &RelayRead, first: &v1::ObjectPiece) -> Result<u64, BackendError> {
    match (first.found.as_str(), wanted) {
        (found::THERE, _) => Ok(first.length),
        (found::MISSING, _) => Err(BackendError::NotFound(name.to_owned())),
        (found::SHORT, RelayRead::Range(range)) => Err(BackendError::Range(name.to_owned(), range.end)),
        (found::LARGE, RelayRead::Whole(max)) => {
            Err(BackendError::TooLarge(name.to_owned(), first.length, *max as u64))
        }
        (found::UNREADABLE, _) => Err(BackendError::Unreadable(
            name.to_owned(),
            "the relaying worker got an I/O error".into(),
        )),
        (other, _) => Err(silent("read", name, format!("a worker answered {other:?}"))),
    }
}

#[async_trait]
impl Relay for RemoteRelay {
    async fn read(&self, name: &str, wanted: RelayRead) -> Result<RelayedBody, BackendError> {
        let (max, range) = match &wanted {
            // A `max` of 0 would request the range.
            RelayRead::Whole(max) => ((*max).max(1) as u64, 0..0),
            RelayRead::Range(range) => (0, range.clone()),
        };
        let message = v1::ObjectReadRequest {
            object: Some(self.object(name)),
            max,
            start: range.start,
            end: range.end,
        };
        let asking = self.ask(("read", name), |mut client| {
            let request = carried(message.clone());
            async move { client.read(request).await }
        });
        let mut pieces = asking.await?;
        let first = pieces.message().await;
        let first = first.map_err(|status| silent("read", name, status.message().to_owned()))?;
        let length = length_of(name, &wanted, &first.unwrap_or_default())?;
        let name = name.to_owned();
        let pieces = pieces
            .map_ok(|piece| piece.data)
            .map_err(move |status| silent("read", &name, status.message().to_owned()));
        Ok(RelayedBody {
            length,
            pieces: pieces.boxed(),
        })
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        let object = self.object(name);
        let asking = self.ask(("read", name), |mut client| {
            let request = carried(object.clone());
            async move { client.length(request).await }
        });
        length_of(name, &RelayRead::Whole(usize::MAX), &asking.await?)
    }

    fn list(&self, prefix: &str) -> BoxStream<'static, Result<ListedObject, BackendError>> {
        let (relay, prefix) = (self.clone(), prefix.to_owned());
        let begun = async move {
            let object = relay.object(&prefix);
            let asking = relay.ask(("list", &prefix), |mut client| {
                let request = carried(object.clone());
                async move { client.list(request).await }
            });
            let messages = asking.await?;
            Ok::<_, BackendError>(listed(messages, prefix))
        };
        stream::once(begun).try_flatten().boxed()
    }
}

type Names = Streaming<v1::ObjectNames>;

fn listed(messages: Names, prefix: String) -> impl Stream<Item = Result<ListedObject, BackendError>> {
    let batches = stream::try_unfold(Some(messages), move |messages| more_names(messages, prefix.clone()));
    let names = batches.map_ok(|names| {
        let names = names.into_iter().map(|found| ListedObject {
            name: found.name,
            length: found.length,
        });
        stream::iter(names.map(Ok::<_, BackendError>))
    });
    names.try_flatten()
}

/// The next batch of names, and the rest of the stream. ◆ An interrupted listing is an error, not a short list.
async fn more_names(
    messages: Option<Names>,
    prefix: String,
) -> Result<Option<(Vec<v1::ObjectName>, Option<Names>)>, BackendError> {
    let Some(mut messages) = messages else { return Ok(None) };
    match messages.message().await {
        Ok(Some(batch)) => Ok(Some((batch.names, (!batch.end).then_some(messages)))),
        Ok(None) => Err(silent("list", &prefix, String::from("the list was interrupted"))),
        Err(status) => Err(silent("list", &prefix, status.message().to_owned())),
    }
}
