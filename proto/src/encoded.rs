//! Calls with messages that are already encoded.
//!
//! A generated client compiles its transport code once for each of the Admin service's methods. Here, all methods share one copy.

use prost::Message;
pub use prost::bytes::Bytes;
use prost::bytes::{Buf as _, BufMut as _};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// A unary call that can be sent several times.
pub struct EncodedCall {
    path: &'static str,
    request: Bytes,
}

impl EncodedCall {
    /// Encodes the request of the method at `path`.
    pub fn new(path: &'static str, request: &impl Message) -> Self {
        let request = request.encode_to_vec().into();
        Self { path, request }
    }

    /// Sends the call once. `input_limits::protobuf::decode` reads the response.
    pub async fn send(
        &self,
        channel: Channel,
        credentials: impl Interceptor,
        response_bytes_max: usize,
    ) -> Result<Response<Bytes>, Status> {
        let service = InterceptedService::new(channel, credentials);
        let mut client = Grpc::new(service).max_decoding_message_size(response_bytes_max);
        let ready = client.ready().await;
        ready.map_err(|error| Status::unknown(format!("the connection is not ready: {error}")))?;
        let path = PathAndQuery::from_static(self.path);
        client.unary(Request::new(self.request.clone()), path, Raw).await
    }
}

/// A codec that passes encoded messages through.
#[derive(Debug, Clone, Copy, Default)]
pub struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
