//! The vault's stores, as a gateway presents them: small objects to read, and the session's own objects to create.

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use tonic::Status;
use tresor_proto::v1;
use tresor_storage::backend::{Backend, BackendError, ListedObject};
use tresor_storage::throttle::{Direction, ThrottleChain};

use super::client::{Client, Connection, Gateways, backend_error, traced};
use super::wire::check_state;

/// Bytes of one message of an upload.
const UPLOAD_PIECE: usize = 256 << 10;

pub(super) struct GatewayStore {
    pub(super) gateways: Arc<Gateways>,
    pub(super) pace: ThrottleChain,
}

/// The compiler cannot prove that a future with a bare boxed stream is `Send`.
struct Upload(BoxStream<'static, v1::GatewayUpload>);

impl Stream for Upload {
    type Item = v1::GatewayUpload;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

fn not_for_sources(operation: &'static str, name: &str) -> BackendError {
    BackendError::Refused(operation, name.to_owned(), "a source worker may not do that".into())
}

impl GatewayStore {
    fn object(&self, name: &str) -> v1::GatewayObjectRequest {
        v1::GatewayObjectRequest {
            access: self.gateways.access(),
            name: name.to_owned(),
        }
    }

    fn upload(&self, name: &str, buffers: &[Bytes]) -> BoxStream<'static, v1::GatewayUpload> {
        let first = v1::GatewayUpload {
            object: Some(self.object(name)),
            length: buffers.iter().map(|buffer| buffer.len() as u64).sum(),
            data: Bytes::new(),
        };
        let pieces = buffers.iter().flat_map(|buffer| {
            let pieces = buffer.chunks(UPLOAD_PIECE);
            pieces.map(|piece| buffer.slice_ref(piece))
        });
        let rest = self
            .pace
            .clone()
            .stream(pieces.collect())
            .map(|data| v1::GatewayUpload {
                data,
                ..Default::default()
            });
        stream::iter([first]).chain(rest).boxed()
    }

    /// ◆ An interrupted listing is an error, not a short list.
    async fn names(&self, mut client: Client, prefix: &str) -> Result<Vec<v1::ObjectName>, Status> {
        let mut batches = client.list(traced(self.object(prefix))).await?.into_inner();
        let mut names = Vec::new();
        while let Some(batch) = batches.message().await? {
            names.extend(batch.names);
            if batch.end {
                return Ok(names);
            }
        }
        Err(Status::unavailable("the list was interrupted"))
    }
}

#[async_trait]
impl Backend for GatewayStore {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        let create = |mut client: Client| {
            let upload = Upload(self.upload(name, buffers));
            async move { client.create(traced(upload)).await.map(drop) }
        };
        let created = self.gateways.repeat(Connection::Own, create).await;
        created.result.map_err(|error| backend_error("put", name, error))
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        let read = |mut client: Client| async move { client.read(traced(self.object(name))).await };
        let object = self.gateways.call(read).await;
        let object = object.map_err(|error| backend_error("read", name, error))?;
        check_state(object.state, || name.to_owned())?;
        self.pace.take(Direction::Download, object.data.len()).await;
        match object.data.len() <= max {
            true => Ok(object.data),
            false => Err(BackendError::TooLarge(
                name.to_owned(),
                object.data.len() as u64,
                max as u64,
            )),
        }
    }

    async fn read_range(&self, name: &str, _: Range<u64>) -> Result<Bytes, BackendError> {
        Err(not_for_sources("read a range of", name))
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        Ok(self.read(name, usize::MAX).await?.len() as u64)
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        let prefix = prefix.to_owned();
        let listing = async move {
            let listed = self
                .gateways
                .repeat(Connection::Shared, |client| self.names(client, &prefix));
            let names = listed
                .await
                .result
                .map_err(|error| backend_error("list", &prefix, error))?;
            let objects = names
                .into_iter()
                .map(|v1::ObjectName { name, length }| Ok(ListedObject { name, length }));
            Ok::<_, BackendError>(stream::iter(objects))
        };
        stream::once(listing).try_flatten().boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        Err(not_for_sources("delete", name))
    }
}
