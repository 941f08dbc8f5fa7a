//! The connections between coordinators, workers and their clients, below TLS.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::Receiver;

use crate::simulation::network;

/// The bytes of a connection, in both directions.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Io for S {}

/// A TCP connection, or a simulated one.
pub type Stream = Box<dyn Io>;

/// A kind of connection that a client can open.
pub trait Connect: Io + Sized {
    /// Connects to `host:port`.
    fn open(address: &str) -> impl Future<Output = io::Result<Self>> + Send;
}

impl Connect for TcpStream {
    async fn open(address: &str) -> io::Result<Self> {
        Ok(without_delay(Self::connect(address).await?))
    }
}

// The lifetime is free, because the compiler erases it when it checks that a future is `Send`.
impl Connect for Box<dyn Io + '_> {
    async fn open(address: &str) -> io::Result<Self> {
        match network() {
            Some(network) => network.connect(address).await,
            None => Ok(Box::new(TcpStream::open(address).await?)),
        }
    }
}

/// Accepts TCP connections, or simulated ones.
#[derive(Debug)]
pub struct Listener(Source);

#[derive(Debug)]
enum Source {
    Tcp(TcpListener),
    Simulated {
        port: u16,
        accepted: Receiver<(Stream, SocketAddr)>,
    },
}

impl Listener {
    /// Listens on a port of the simulated host. Outside the simulation, this awaits `bind` instead.
    pub async fn bind(port: u16, bind: impl Future<Output = io::Result<TcpListener>>) -> io::Result<Self> {
        Ok(Self(match network() {
            Some(network) => Source::Simulated {
                port,
                accepted: network.listen(port),
            },
            None => Source::Tcp(bind.await?),
        }))
    }

    /// The address that the listener is bound to.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Source::Tcp(listener) => listener.local_addr(),
            Source::Simulated { port, .. } => Ok((Ipv4Addr::UNSPECIFIED, *port).into()),
        }
    }

    /// Polls for the next connection, and its client's address.
    pub fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<io::Result<(Stream, SocketAddr)>> {
        Poll::Ready(match &mut self.0 {
            Source::Tcp(listener) => {
                let (stream, address) = ready!(listener.poll_accept(context))?;
                Ok((Box::new(without_delay(stream)), address))
            }
            Source::Simulated { accepted, .. } => {
                ready!(accepted.poll_recv(context)).ok_or_else(|| io::ErrorKind::NetworkDown.into())
            }
        })
    }
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self(Source::Tcp(listener))
    }
}

/// Disables Nagle's algorithm. The socket still works if this fails.
fn without_delay(stream: TcpStream) -> TcpStream {
    let _ = stream.set_nodelay(true);
    stream
}
