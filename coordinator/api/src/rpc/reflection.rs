//! gRPC reflection for tools (`grpcurl list`, `grpcurl describe`).
//!
//! Descriptors are parsed at the first request. Most nodes live for one command and get none, and parsing would slow that command.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::NamedService;
use tonic_reflection::server::Builder;
use tonic_reflection::server::v1::{ServerReflection as ReflectionV1, ServerReflectionServer as ServerV1};
use tonic_reflection::server::v1alpha::{
    ServerReflection as ReflectionV1Alpha, ServerReflectionServer as ServerV1Alpha,
};
use tresor_proto::v1;

/// Maximum request size. A request holds the name of a service or message.
const QUESTION_BYTES_MAX: usize = 64 << 10;

/// A service that is built lazily, at its first request.
pub(super) struct LazyService<S> {
    make: fn() -> S,
    made: Arc<OnceLock<S>>,
}

impl<S> Clone for LazyService<S> {
    fn clone(&self) -> Self {
        Self {
            make: self.make,
            made: Arc::clone(&self.made),
        }
    }
}

impl<S: NamedService> NamedService for LazyService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for LazyService<S>
where
    S: Service<http::Request<Body>, Error = Infallible> + Clone,
{
    type Response = S::Response;
    type Error = Infallible;
    type Future = S::Future;

    /// Services of tonic are always ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> S::Future {
        self.made.get_or_init(self.make).clone().call(request)
    }
}

fn late<S>(make: fn() -> S) -> LazyService<S> {
    LazyService {
        make,
        made: Arc::default(),
    }
}

fn describe() -> Builder<'static> {
    Builder::configure()
        .register_encoded_file_descriptor_set(v1::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

/// Reflection protocol `v1`.
pub(super) fn today() -> LazyService<ServerV1<impl ReflectionV1>> {
    late(|| {
        let server = describe().build_v1().expect("the build wrote whole descriptors");
        server.max_decoding_message_size(QUESTION_BYTES_MAX)
    })
}

/// Reflection protocol `v1alpha`, for older clients.
pub(super) fn draft() -> LazyService<ServerV1Alpha<impl ReflectionV1Alpha>> {
    late(|| {
        let server = describe().build_v1alpha().expect("the build wrote whole descriptors");
        server.max_decoding_message_size(QUESTION_BYTES_MAX)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists all services through either version of the protocol.
    macro_rules! names {
        ($version:ident, $service:expr) => {{
            use tonic_reflection::pb::$version::server_reflection_client::ServerReflectionClient;
            use tonic_reflection::pb::$version::server_reflection_request::MessageRequest;
            use tonic_reflection::pb::$version::server_reflection_response::MessageResponse;
            let question = tonic_reflection::pb::$version::ServerReflectionRequest {
                message_request: Some(MessageRequest::ListServices(String::new())),
                ..Default::default()
            };
            let mut client = ServerReflectionClient::new($service);
            let answers = client.server_reflection_info(tokio_stream::iter([question])).await;
            let answer = answers.unwrap().into_inner().message().await.unwrap().unwrap();
            let Some(MessageResponse::ListServicesResponse(list)) = answer.message_response else {
                panic!("{answer:?}");
            };
            list.service.into_iter().map(|service| service.name).collect::<Vec<_>>()
        }};
    }

    #[tokio::test]
    async fn whoever_asks_hears_of_all_services() {
        for names in [names!(v1, today()), names!(v1alpha, draft())] {
            for service in ["tresor.v1.Admin", "tresor.v1.Agent", "grpc.health.v1.Health"] {
                assert!(names.iter().any(|name| name == service), "{service}: {names:?}");
            }
        }
    }
}
