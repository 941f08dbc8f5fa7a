//! In-process connections. A standalone node's worker and the command that runs the node use the ordinary services,
//! but without a certificate. Only the code that created the coordinator can give them a [`InProcessConnector`].

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tonic::transport::Channel;

use super::connection::{Connection, PeerInfo};
use super::http2;

#[doc(hidden)]
pub use crate::released::tls_inside::*;

/// The accept backlog. A node has two in-process clients: a worker and a command.
const WAITING_MAX: usize = 8;

/// The stream of in-process connections. It never ends.
#[derive(Debug)]
pub struct InProcessIncoming {
    accepted: mpsc::Receiver<Connection>,
    /// Keeps the stream open after the last `InProcessConnector` is dropped, because the server stops when its stream ends.
    _open: mpsc::Sender<Connection>,
}

/// Makes connections for an [`InProcessIncoming`].
#[derive(Debug, Clone)]
pub struct InProcessConnector {
    connections: mpsc::Sender<Connection>,
}

/// Creates an in-process connector and its listener.
pub fn doorway() -> (InProcessConnector, InProcessIncoming) {
    let (connections, accepted) = mpsc::channel(WAITING_MAX);
    let incoming = InProcessIncoming {
        accepted,
        _open: connections.clone(),
    };
    (InProcessConnector { connections }, incoming)
}

impl InProcessConnector {
    /// A channel whose requests all come from the worker with this id.
    pub fn worker(&self, worker: u64) -> Channel {
        self.channel(PeerInfo::Inside { worker })
    }

    /// A channel whose requests all come from the user of this process.
    pub fn user(&self, uid: u32) -> Channel {
        self.channel(PeerInfo::Local { uid })
    }

    /// The channel connects at its first use, and reconnects after a failure.
    fn channel(&self, peer: PeerInfo) -> Channel {
        let connections = self.connections.clone();
        http2::endpoint("http://inside").connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let (connections, peer) = (connections.clone(), peer.clone());
            async move {
                let (near, far) = UnixStream::pair()?;
                let sent = connections.send(Connection::new(far, peer)).await;
                sent.map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
                Ok::<_, io::Error>(TokioIo::new(near))
            }
        }))
    }
}

impl Stream for InProcessIncoming {
    type Item = io::Result<Connection>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Connection>>> {
        self.accepted.poll_recv(cx).map(|connection| connection.map(Ok))
    }
}
