//! Serves liveness, readiness and metrics endpoints. They are read-only, show no secrets, and have no authentication.
//! So the server listens on loopback by default.
//!
//! ```text
//! /healthz   200 as long as the process makes progress: restart it when it does not, or when it does not answer
//! /readyz    200 when it is of use; else 503 with the reason: send nothing here
//! /metrics   Prometheus' text format
//! ```

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State as Shared;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::Listener;
use futures::future::BoxFuture;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::connection::Cuttable;
use super::metrics::process;

#[doc(hidden)]
pub use crate::released::rpc_http::*;

/// Maximum concurrent connections, enough for a few scrapers and probes.
const CONNECTIONS_MAX: usize = 64;
/// Maximum lifetime of a connection. A scraper then reconnects.
const CONNECTION_TIME: Duration = Duration::from_secs(300);

/// A monitored process.
pub trait Monitored: Send + Sync + 'static {
    /// The liveness check. The error says why the process should be restarted.
    fn is_alive(&self) -> Result<(), String>;

    /// The readiness check.
    fn is_ready(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Metrics in Prometheus' text format.
    fn metrics(&self) -> BoxFuture<'_, Result<String, String>>;
}

type Pages = Arc<dyn Monitored>;

fn answer(is_so: Result<(), String>, word: &'static str) -> Response {
    match is_so {
        Ok(()) => (StatusCode::OK, word).into_response(),
        Err(why) => unavailable(&why),
    }
}

fn unavailable(why: &str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response()
}

async fn healthz(Shared(pages): Shared<Pages>) -> Response {
    answer(pages.is_alive(), "ok\n")
}

async fn readyz(Shared(pages): Shared<Pages>) -> Response {
    answer(pages.is_ready().await, "ready\n")
}

async fn metrics(Shared(pages): Shared<Pages>) -> Response {
    match pages.metrics().await {
        Ok(text) => {
            let content = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
            (content, text + &process::text()).into_response()
        }
        Err(why) => unavailable(&why),
    }
}

/// A listener that limits the number and lifetime of connections.
struct LimitedListener {
    listener: TcpListener,
    room: Arc<Semaphore>,
    cut: CancellationToken,
}

impl Listener for LimitedListener {
    type Io = Cuttable<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        let permit = Arc::clone(&self.room).acquire_owned().await;
        let permit = permit.expect("nobody closes it");
        // axum's own listener waits and retries if `accept` fails.
        let (stream, address) = Listener::accept(&mut self.listener).await;
        let stream = Cuttable::new(stream, self.cut.clone()).limited(CONNECTION_TIME, permit);
        (stream, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// Serves the endpoints until `stop` is cancelled. Cancelling `cut` aborts the remaining connections.
pub async fn serve(
    listener: TcpListener,
    watched: Arc<dyn Monitored>,
    stop: CancellationToken,
    cut: CancellationToken,
) -> io::Result<()> {
    let pages = Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(watched);
    let listener = LimitedListener {
        listener,
        room: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        cut,
    };
    axum::serve(listener, pages)
        .with_graceful_shutdown(stop.cancelled_owned())
        .await
}
