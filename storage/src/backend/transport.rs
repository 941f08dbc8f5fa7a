//! Sends the body of a put in slices, as fast as the job's limits and the connection allow.
//!
//! object_store's own client sends a whole body, such as a 32 MiB pack, at full speed and without reporting progress.
//! So a put carries its body in a request extension, and uses a second client with the same options.
//! object_store still signs the request and sets its length. This module only decides when the bytes go out.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::StreamExt as _;
use http::HeaderValue;
use md5::{Digest as _, Md5};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse};
use object_store::{ClientConfigKey as Key, ClientOptions, PutPayload};
use reqwest::tls::Certificate;
use tresor_vocabulary::causes::sources;

use super::tls::ExtraRoots;
use crate::throttle::ThrottleChain;

/// A request body and its throttles.
#[derive(Debug, Clone)]
pub(super) struct PacedBody {
    buffers: PutPayload,
    pace: ThrottleChain,
}

impl PacedBody {
    pub(super) fn new(buffers: PutPayload, pace: &ThrottleChain) -> Self {
        Self {
            buffers,
            pace: pace.of_request(),
        }
    }

    /// Computes the value of the `Content-MD5` header.
    pub(super) async fn digest(&self) -> Result<HeaderValue, HttpError> {
        let failed = |error| HttpError::new(HttpErrorKind::Request, error);
        let buffers = self.buffers.clone();
        let hash = tokio::task::spawn_blocking(move || {
            let mut hash = Md5::new();
            for buffer in &buffers {
                hash.update(buffer);
            }
            hash.finalize()
        });
        let text = BASE64_STANDARD.encode(hash.await.map_err(io::Error::from).map_err(failed)?);
        HeaderValue::from_str(&text).map_err(|error| failed(io::Error::other(error)))
    }
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// An HTTP client that streams request bodies.
#[derive(Debug)]
pub(super) struct Transport(reqwest::Client);

impl Transport {
    /// Builds the client with the same proxies, certificates and options as object_store's own.
    pub(super) fn new(options: &ClientOptions, trust: &ExtraRoots) -> object_store::Result<Self> {
        Self::build(options, trust).map_err(|source| object_store::Error::Generic {
            store: "HTTP client",
            source,
        })
    }

    /// Returns a client for requests without a paced body.
    pub(super) fn client(&self) -> HttpClient {
        HttpClient::new(self.0.clone())
    }

    fn build(options: &ClientOptions, trust: &ExtraRoots) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let value = |key: Key| options.get_config_value(&key);
        let is = |key: Key| value(key).as_deref() == Some("true");
        let mut builder = reqwest::ClientBuilder::new()
            .connect_timeout(CONNECT_TIMEOUT)
            .https_only(!is(Key::AllowHttp))
            .no_gzip()
            .no_brotli()
            .no_zstd()
            .no_deflate();
        if let Some(agent) = value(Key::UserAgent) {
            builder = builder.user_agent(agent);
        }
        if let Some(url) = value(Key::ProxyUrl) {
            let mut proxy = reqwest::Proxy::all(url)?;
            if let Some(pem) = value(Key::ProxyCaCertificate) {
                builder = builder.tls_certs_merge([Certificate::from_pem(pem.as_bytes())?]);
            }
            if let Some(excludes) = value(Key::ProxyExcludes) {
                proxy = proxy.no_proxy(reqwest::NoProxy::from_string(&excludes));
            }
            builder = builder.proxy(proxy);
        }
        let (with_system, checks) = (!is(Key::NoSystemCertificates), !is(Key::AllowInvalidCertificates));
        if checks && trust.has_server() {
            let mut connections = trust.connections(with_system)?;
            connections.alpn_protocols = match is(Key::Http1Only) {
                true => vec![b"http/1.1".to_vec()],
                false => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
            };
            builder = builder.tls_backend_preconfigured(connections);
        } else {
            let trusted = trust.certificates().iter().map(|der| Certificate::from_der(der));
            let trusted = trusted.collect::<reqwest::Result<Vec<_>>>()?;
            builder = match with_system {
                true => builder.tls_certs_merge(trusted),
                false => builder.tls_certs_only(trusted),
            };
            builder = builder.danger_accept_invalid_certs(!checks);
        }
        if is(Key::Http2Only) {
            builder = builder.http2_prior_knowledge();
        } else if is(Key::Http1Only) {
            builder = builder.http1_only();
        }
        Ok(Self(builder.build()?))
    }

    /// Sends a request with `body` in place of its own.
    pub(super) async fn send(&self, request: HttpRequest, body: PacedBody) -> Result<HttpResponse, HttpError> {
        let (parts, _) = request.into_parts();
        let url = parts
            .uri
            .to_string()
            .parse()
            .map_err(|error: url::ParseError| HttpError::new(HttpErrorKind::Request, error))?;
        let mut sent = reqwest::Request::new(parts.method, url);
        *sent.headers_mut() = parts.headers;
        let buffers: Vec<Bytes> = body.buffers.into_iter().collect();
        let slices = body.pace.stream(buffers).map(Ok::<_, Arc<std::io::Error>>);
        *sent.body_mut() = Some(reqwest::Body::wrap_stream(slices));
        let answer = self.0.execute(sent).await.map_err(read_error)?;
        let mut response = http::Response::builder().status(answer.status());
        if let Some(headers) = response.headers_mut() {
            headers.clone_from(answer.headers());
        }
        // The response to a put is short, so buffer it.
        let text = answer.bytes().await.map_err(read_error)?;
        response
            .body(text.into())
            .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))
    }
}

fn read_error(error: reqwest::Error) -> HttpError {
    let kind = if error.is_timeout() {
        HttpErrorKind::Timeout
    } else if error.is_connect() {
        HttpErrorKind::Connect
    } else if error.is_decode() {
        HttpErrorKind::Decode
    } else if is_cut(&error) {
        HttpErrorKind::Interrupted
    } else {
        HttpErrorKind::Unknown
    };
    // The caller adds the URL to the error.
    HttpError::new(kind, error.without_url())
}

/// Whether the connection ended before the response did. An orderly close causes no I/O error, so hyper's errors count, too.
fn is_cut(error: &reqwest::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    let is_closed = |error: &hyper::Error| {
        error.is_incomplete_message() || error.is_closed() || error.is_canceled() || error.is_body_write_aborted()
    };
    let is_broken = |error: &io::Error| {
        matches!(
            error.kind(),
            BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof
        )
    };
    sources(error)
        .any(|error| error.downcast_ref().is_some_and(is_closed) || error.downcast_ref().is_some_and(is_broken))
}
