//! Serves `gateway.proto`: authenticates callers, bounds their memory, and passes each call to its client.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use tresor_proto::v1;
use tresor_proto::v1::gateway_server::{Gateway, GatewayServer};
use tresor_storage::bounds::PACK_MAX;
use tresor_storage::buffers::ReusableBuffer;
use tresor_storage::vault::piece_source::PIECES_BYTES_MAX;
use tresor_vocabulary::ids::WorkerId;
use tresor_worker_host::blocking::lock;
use tresor_worker_peers::slots::Slots;

use super::Context;
use super::clients::{Client, Clients, Freshness};
use super::error::{GatewayError, Served};
use crate::agent::port::Coordinator;
use crate::agent::vaults::Vaults;

/// The memory for objects and pieces in flight, and the share of one source worker.
const MEMORY: usize = 1 << 30;
const MEMORY_OF_ONE: usize = MEMORY / 4;
/// The buffers of ended uploads that are kept until the next tick. A new buffer costs a page fault for every 4 KiB.
const SPARE_BUFFERS: usize = 4;
/// An upload that sends nothing for this long gives its memory back. The source worker repeats it.
const UPLOAD_SILENCE: Duration = Duration::from_secs(600);
/// How often idle vaults are closed, and damage is reported.
const TICK: Duration = Duration::from_secs(10);
/// A retried error explains a waiting call for this long. It is longer than the pauses between tries.
const RETRIED_AGE: Duration = Duration::from_secs(60);
/// Names in one message.
const NAMES: usize = 1000;

#[derive(Clone)]
pub(in crate::agent) struct GatewayService {
    context: Arc<Context>,
    clients: Arc<Clients>,
    memory: Arc<Semaphore>,
    shares: Arc<Mutex<HashMap<WorkerId, Arc<Semaphore>>>>,
    spare_buffers: Arc<Mutex<Vec<BytesMut>>>,
}

impl GatewayService {
    pub(in crate::agent) fn new(
        coordinator: Arc<dyn Coordinator>,
        vaults: Arc<Vaults>,
        stop: CancellationToken,
    ) -> Self {
        Self {
            context: Arc::new(Context {
                coordinator,
                vaults,
                slots: OnceLock::new(),
                stop,
            }),
            clients: Arc::default(),
            memory: Arc::new(Semaphore::new(MEMORY)),
            shares: Arc::default(),
            spare_buffers: Arc::default(),
        }
    }

    pub(in crate::agent) fn server(&self) -> GatewayServer<Self> {
        GatewayServer::new(self.clone())
    }

    /// Begins to answer, and tends the clients until the worker stops.
    pub(in crate::agent) fn run(self, slots: Weak<Slots>) -> impl Future<Output = ()> {
        self.context.slots.get_or_init(|| slots);
        async move {
            let mut reports = JoinSet::new();
            while self.context.stop.run_until_cancelled(sleep(TICK)).await.is_some() {
                while reports.try_join_next().is_some() {}
                for (client, opened) in self.clients.close_idle() {
                    reports.spawn(async move { client.report_damage(&opened).await });
                }
                lock(&self.shares).retain(|_, share| Arc::strong_count(share) > 1);
                lock(&self.spare_buffers).clear();
            }
            reports.shutdown().await;
            self.clients.clear();
        }
    }

    fn caller<M>(&self, request: Request<M>) -> Result<(WorkerId, M), Status> {
        self.context.slots()?.dial.revoked.check_who(request)
    }

    /// Runs a call for the client that it names, unless the worker stops first.
    async fn serve<T, F>(
        &self,
        (source, access): (WorkerId, Option<v1::GatewayAccess>),
        call: impl FnOnce(Arc<Client>) -> F,
    ) -> Result<Response<T>, Status>
    where
        F: Future<Output = Served<T>>,
    {
        let calling = Box::pin(call(self.clients.of(&self.context, source, access)));
        let answer = self.context.stop.run_until_cancelled(calling).await;
        let answer = answer.unwrap_or_else(|| Err(GatewayError::retry("this worker is stopping")));
        Ok(Response::new(answer?))
    }

    /// Waits for memory. The source worker's own share comes first, so that one of them cannot make all others wait.
    async fn reserve(&self, source: WorkerId, bytes: usize) -> [OwnedSemaphorePermit; 2] {
        let new_share = || Arc::new(Semaphore::new(MEMORY_OF_ONE));
        let share = Arc::clone(lock(&self.shares).entry(source).or_insert_with(new_share));
        let bytes = bytes.min(MEMORY_OF_ONE) as u32;
        let own = share.acquire_many_owned(bytes).await.expect("never closed");
        let common = Arc::clone(&self.memory).acquire_many_owned(bytes).await;
        [own, common.expect("never closed")]
    }

    async fn receive(
        &self,
        client: &Client,
        first: v1::GatewayUpload,
        mut rest: Streaming<v1::GatewayUpload>,
    ) -> Served<()> {
        client.grant(Freshness::Recent).await?.writing()?;
        let length = usize::try_from(first.length).ok().filter(|length| *length <= PACK_MAX);
        let length = length.ok_or_else(|| GatewayError::invalid("the object is too large"))?;
        let _memory = self.reserve(client.source, length).await;
        let mut object = self.buffer(length);
        while let Some(message) = next(&mut rest).await? {
            if object.len() + message.data.len() > length {
                return Err(GatewayError::invalid("the object is longer than announced"));
            }
            object.extend_from_slice(&message.data);
        }
        if object.len() < length {
            return Err(GatewayError::retry("the upload was interrupted"));
        }
        let object = object.freeze();
        client
            .create(&first.object.unwrap_or_default().name, object.clone())
            .await?;
        self.keep_buffer(object);
        Ok(())
    }

    /// An empty buffer. A spare one is at most a quarter larger, because only `length` bytes are reserved.
    fn buffer(&self, length: usize) -> BytesMut {
        let mut spare = lock(&self.spare_buffers);
        let fits = |buffer: &BytesMut| (length..=length + length / 4).contains(&buffer.capacity());
        match spare.iter().position(fits) {
            Some(position) => spare.swap_remove(position),
            // Packs differ a little in length. A directory store writes an aligned buffer past the page cache.
            None => ReusableBuffer::with_capacity(length + length / 8),
        }
    }

    fn keep_buffer(&self, object: Bytes) {
        if let Ok(mut buffer) = object.try_into_mut() {
            buffer.clear();
            let mut spare = lock(&self.spare_buffers);
            spare.insert(0, buffer);
            spare.truncate(SPARE_BUFFERS);
        }
    }
}

async fn next(upload: &mut Streaming<v1::GatewayUpload>) -> Served<Option<v1::GatewayUpload>> {
    let message = timeout(UPLOAD_SILENCE, upload.message()).await;
    let message = message.ok().and_then(Result::ok);
    message.ok_or_else(|| GatewayError::retry("the upload was interrupted"))
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Gateway for GatewayService {
    type ListStream = BoxStream<'static, Result<v1::ObjectNames, Status>>;

    async fn read(&self, request: Request<v1::GatewayObjectRequest>) -> Answer<v1::GatewayObject> {
        let (source, v1::GatewayObjectRequest { access, name }) = self.caller(request)?;
        self.serve((source, access), |client| async move { client.read(&name).await })
            .await
    }

    async fn list(&self, request: Request<v1::GatewayObjectRequest>) -> Answer<Self::ListStream> {
        let (source, v1::GatewayObjectRequest { access, name }) = self.caller(request)?;
        let list = |client: Arc<Client>| async move {
            let names = client.list(&name).await?;
            let batches = names.chunks(NAMES).map(|names| v1::ObjectNames {
                names: names.to_vec(),
                end: false,
            });
            let end = v1::ObjectNames {
                names: Vec::new(),
                end: true,
            };
            Ok(stream::iter(Vec::from_iter(batches.chain([end]))).map(Ok).boxed())
        };
        self.serve((source, access), list).await
    }

    async fn create(&self, request: Request<Streaming<v1::GatewayUpload>>) -> Answer<v1::GatewayCreated> {
        let (source, mut upload) = self.caller(request)?;
        let first = next(&mut upload).await?.unwrap_or_default();
        let access = first.object.as_ref().and_then(|object| object.access);
        let create = |client: Arc<Client>| async move {
            self.receive(&client, first, upload).await?;
            Ok(v1::GatewayCreated {})
        };
        self.serve((source, access), create).await
    }

    async fn pieces(&self, request: Request<v1::GatewayPiecesRequest>) -> Answer<v1::GatewayPieces> {
        let (source, v1::GatewayPiecesRequest { access, pieces }) = self.caller(request)?;
        let read = |client: Arc<Client>| async move {
            // Each piece may be in a frame of its own, and a frame has at most a MiB.
            let _memory = self.reserve(source, (pieces.len() << 20).min(PIECES_BYTES_MAX)).await;
            client.pieces(&pieces).await
        };
        self.serve((source, access), read).await
    }

    async fn relocate(&self, request: Request<v1::GatewayRelocateRequest>) -> Answer<v1::GatewayLocations> {
        let (source, v1::GatewayRelocateRequest { access, hints }) = self.caller(request)?;
        self.serve((source, access), |client| async move { client.relocate(hints).await })
            .await
    }

    async fn lookup(&self, request: Request<v1::GatewayLookupRequest>) -> Answer<v1::GatewayLookupResponse> {
        let (source, v1::GatewayLookupRequest { access, ids }) = self.caller(request)?;
        self.serve((source, access), |client| async move { client.lookup(&ids).await })
            .await
    }

    async fn damage(&self, request: Request<v1::GatewayRequest>) -> Answer<v1::GatewayDamage> {
        let (source, v1::GatewayRequest { access }) = self.caller(request)?;
        self.serve((source, access), |client| async move { client.damage().await })
            .await
    }

    async fn begin(&self, request: Request<v1::GatewayRequest>) -> Answer<v1::GatewayBegun> {
        let (source, v1::GatewayRequest { access }) = self.caller(request)?;
        self.serve((source, access), |client| async move { client.begin().await })
            .await
    }

    async fn commit(&self, request: Request<v1::GatewayCommitRequest>) -> Answer<v1::CompleteResponse> {
        let (source, v1::GatewayCommitRequest { access, completion }) = self.caller(request)?;
        let commit = |client: Arc<Client>| async move {
            client.commit(completion.unwrap_or_default()).await?;
            Ok(v1::CompleteResponse {})
        };
        self.serve((source, access), commit).await
    }

    async fn check_point(&self, request: Request<v1::GatewayCheckRequest>) -> Answer<v1::GatewayCheck> {
        let (source, check) = self.caller(request)?;
        let access = check.access;
        self.serve(
            (source, access),
            |client| async move { client.check_point(&check).await },
        )
        .await
    }

    async fn survey(&self, request: Request<v1::GatewayRequest>) -> Answer<v1::GatewaySurvey> {
        let (source, v1::GatewayRequest { access }) = self.caller(request)?;
        self.serve((source, access), |client| async move { client.survey().await })
            .await
    }

    async fn delay(&self, request: Request<v1::GatewayRequest>) -> Answer<v1::GatewayDelay> {
        let (source, v1::GatewayRequest { access }) = self.caller(request)?;
        let delay = |client: Arc<Client>| async move {
            let retried_error = client.retried_error(RETRIED_AGE).unwrap_or_default();
            Ok(v1::GatewayDelay { retried_error })
        };
        self.serve((source, access), delay).await
    }
}
