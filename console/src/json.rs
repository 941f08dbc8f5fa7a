//! The HTTP API: the `Admin` service as JSON, at `POST /tresor.v1.Admin/METHOD`.
//!
//! Protobuf descriptors drive the translation, so a new method needs no code here. Fields keep their `.proto` names.
//! The cluster authorises each call by the caller's token. A streaming method returns one JSON object per line.

use std::error::Error as _;
use std::sync::{Arc, LazyLock};

use axum::body::Body;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use http::uri::PathAndQuery;
use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions, Value,
};
use tonic::client::Grpc;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Status};
use tresor_proto::encoded::Raw;
use tresor_proto::token::ApiToken;
use tresor_proto::v1::{self, ErrorInfo};
use tresor_proto::{input_limits, stored_texts};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::random_bytes;

use crate::api::{Api, Upstream};

pub(crate) const PREFIX: &str = "/tresor.v1.Admin/";
const ANSWER_MAX: usize = 64 << 20;
const KEY: &str = "idempotency_key";

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(v1::DESCRIPTORS).expect("the build wrote whole descriptors"));

pub(crate) static OPENAPI: LazyLock<String> = LazyLock::new(|| {
    let admin = POOL.get_service_by_name("tresor.v1.Admin");
    crate::openapi::describe(&admin.expect("the descriptors have it")).to_string()
});

pub(crate) fn method_named(name: &str) -> Option<MethodDescriptor> {
    let admin = POOL.get_service_by_name("tresor.v1.Admin")?;
    admin.methods().find(|method| method.name() == name)
}

/// Parses a request. A change without an idempotency key gets a random one, so it is not safe to resend.
pub(crate) fn read(wanted: &MessageDescriptor, body: &[u8]) -> Result<Bytes, String> {
    input_limits::json::check(body).map_err(|error| error.to_string())?;
    let body: &[u8] = if body.trim_ascii().is_empty() { b"{}" } else { body };
    let mut text = serde_json::Deserializer::from_slice(body);
    let options = DeserializeOptions::new().deny_unknown_fields(true);
    let message = DynamicMessage::deserialize_with_options(wanted.clone(), &mut text, &options);
    let mut message = message.map_err(|error| error.to_string())?;
    text.end().map_err(|error| error.to_string())?;
    if let Some(key) = wanted.get_field_by_name(KEY).filter(|key| !message.has_field(key)) {
        message.set_field(&key, Value::Bytes(random_bytes::<16>().to_vec().into()));
    }
    // JSON gives bytes as base64, so a UUID as text arrives as 27 bytes.
    if let Some(Value::Bytes(key)) = message
        .get_field_by_name_mut(KEY)
        .filter(|key| key.as_bytes().is_some_and(|key| key.len() == 27))
    {
        *key = Bytes::copy_from_slice(&blake3::hash(key).as_bytes()[..16]);
    }
    Ok(message.encode_to_vec().into())
}

/// Serialises a response, including empty fields.
fn write(found: &MessageDescriptor, message: Bytes) -> Result<Vec<u8>, String> {
    let message = DynamicMessage::decode(found.clone(), message).map_err(|error| error.to_string())?;
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .stringify_64_bit_integers(false)
        .skip_default_fields(false);
    let mut text = serde_json::Serializer::new(Vec::new());
    let written = message.serialize_with_options(&mut text, &options);
    written.map_err(|error| error.to_string())?;
    Ok(text.into_inner())
}

/// The error kind of a status that has no `ErrorInfo`.
fn kind_of(status: &Status) -> Kind {
    match status.code() {
        // A transport error has one of many codes, but always a source.
        _ if status.source().is_some() => Kind::Retry,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => Kind::Retry,
        Code::InvalidArgument => Kind::Invalid,
        Code::NotFound => Kind::Missing,
        Code::Unauthenticated | Code::PermissionDenied => Kind::Denied,
        _ => Kind::Bug,
    }
}

/// `{"error": {"kind": …, "field": …, "message": …, "hint": …, "cause": …}}`
fn error(status: &Status) -> Vec<u8> {
    let info = ErrorInfo::of(status).unwrap_or_else(|| ErrorInfo {
        kind: kind_of(status).word().to_owned(),
        ..ErrorInfo::default()
    });
    // An older coordinator sends no cause.
    let cause = info.cause().or_else(|| stored_texts::refusal_cause(status.message()));
    let error = serde_json::json!({ "error": {
        "kind": info.kind,
        "field": info.field,
        "message": status.message(),
        "hint": info.hint,
        "cause": cause.map_or(info.cause, String::from),
    }});
    error.to_string().into_bytes()
}

fn refused(status: &Status) -> Response {
    let code = match status.code() {
        _ if ErrorInfo::of(status).is_none() && kind_of(status) == Kind::Retry => StatusCode::SERVICE_UNAVAILABLE,
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::FailedPrecondition | Code::Aborted | Code::AlreadyExists => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    json(code, error(status))
}

pub(crate) fn too_large(limit: &str) -> Response {
    let status = Status::invalid_argument(format!("a request may have {limit} at most"));
    json(StatusCode::PAYLOAD_TOO_LARGE, error(&status))
}

/// The answer to a caller whose address has sent too many wrong tokens.
pub(crate) fn throttled() -> Response {
    let status = Status::unavailable("too many wrong tokens came from your address; try again in a minute");
    json(StatusCode::TOO_MANY_REQUESTS, error(&status))
}

fn json(code: StatusCode, text: impl Into<Body>) -> Response {
    (code, [(header::CONTENT_TYPE, "application/json")], text.into()).into_response()
}

/// Forwards one call. `token` is none if the caller is not authenticated.
pub(crate) async fn call(
    upstream: &Arc<dyn Upstream>,
    token: Option<Option<ApiToken>>,
    name: &str,
    verb: &Method,
    body: &[u8],
) -> Response {
    let Some(token) = token else {
        return refused(&Status::unauthenticated(
            "send a token: `Authorization: Bearer tresor_api_…`",
        ));
    };
    let Some(method) = method_named(name) else {
        return refused(&Status::not_found("there is no such method"));
    };
    if verb != Method::POST {
        let allowed = [(header::ALLOW, "POST")];
        return (StatusCode::METHOD_NOT_ALLOWED, allowed).into_response();
    }
    let message = match read(&method.input(), body) {
        Ok(message) => message,
        Err(why) => return refused(&Status::invalid_argument(why)),
    };
    match Box::pin(send(upstream, token, &method, message)).await {
        Ok(response) => response,
        Err(status) => {
            let info = ErrorInfo::of(&status);
            let kind = info.as_ref().map_or_else(|| kind_of(&status), ErrorInfo::kind);
            if kind == Kind::Retry {
                // Let the client's retry reach another coordinator.
                upstream.lost(&info.unwrap_or_default().leader);
            }
            refused(&status)
        }
    }
}

async fn send(
    upstream: &Arc<dyn Upstream>,
    token: Option<ApiToken>,
    method: &MethodDescriptor,
    message: Bytes,
) -> Result<Response, Status> {
    let (channel, bearer) = Api::new(Arc::clone(upstream), token).channel();
    let mut client = Grpc::new(InterceptedService::new(channel, bearer)).max_decoding_message_size(ANSWER_MAX);
    let ready = client.ready().await;
    ready.map_err(|error| Status::unavailable(format!("the cluster does not answer: {error}")))?;
    let path = PathAndQuery::from_maybe_shared(format!("{PREFIX}{}", method.name()));
    let path = path.map_err(|_| Status::internal("the name of a method is no path"))?;
    let (request, found) = (tonic::Request::new(message), method.output());
    if !method.is_server_streaming() {
        let answer = client.unary(request, path, Raw).await?.into_inner();
        let text = write(&found, answer).map_err(Status::internal)?;
        return Ok(json(StatusCode::OK, text));
    }
    let answers = client.server_streaming(request, path, Raw).await?.into_inner();
    let line = move |answer: Bytes| {
        let mut line = write(&found, answer).map_err(Status::internal)?;
        line.push(b'\n');
        Ok(Bytes::from(line))
    };
    let lines = answers.map(move |answer| answer.and_then(&line));
    // If the stream fails, its last line is the error.
    let lines = lines
        .or_else(|status| async move { Ok::<_, std::io::Error>(Bytes::from([error(&status), vec![b'\n']].concat())) });
    let kind = [(header::CONTENT_TYPE, "application/x-ndjson")];
    Ok((kind, Body::from_stream(lines)).into_response())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn requests_and_answers_have_the_names_of_the_files() {
        let method = method_named("ListItems").unwrap();
        let request = read(
            &method.input(),
            br#"{"page_size": 5, "state": "late", "labels": {"site": "a"}}"#,
        )
        .unwrap();
        let request = v1::ListItemsRequest::decode(request).unwrap();
        assert_eq!((request.page_size, request.state.as_str()), (5, "late"));
        let answer = v1::ListItemsResponse {
            items: vec![v1::Item {
                id: String::from("ab"),
                points: 1 << 40,
                ..v1::Item::default()
            }],
            ..v1::ListItemsResponse::default()
        };
        let text = write(&method.output(), answer.encode_to_vec().into()).unwrap();
        let found: serde_json::Value = serde_json::from_slice(&text).unwrap();
        let item = &found["items"][0];
        assert_eq!(
            (item["id"].as_str(), item["points"].as_u64()),
            (Some("ab"), Some(1 << 40))
        );
        assert_eq!(found["next_page_token"].as_str(), Some(""));
    }

    #[test]
    fn a_body_of_too_many_values_is_refused() {
        let body = format!(r#"{{"spec": {{"disks": [{}{{}}]}}}}"#, "{},".repeat(40_000));
        let error = read(&method_named("ProtectItem").unwrap().input(), body.as_bytes()).unwrap_err();
        assert_eq!(error, "JSON may have at most 32768 values");
    }

    #[test]
    fn a_change_has_a_key_and_a_mistake_is_told() {
        let wanted = method_named("StartBackup").unwrap().input();
        let request = v1::StartBackupRequest::decode(read(&wanted, b"").unwrap()).unwrap();
        assert_eq!(request.idempotency_key.len(), 16);
        for wrong in [r#"{"itme": "web"}"#, "[]", "{} {}", r#"{"priority": "high"}"#] {
            assert!(read(&wanted, wrong.as_bytes()).is_err(), "{wrong}");
        }
        assert!(method_named("Register").is_none());
    }
}
