//! The simulated network: ordered byte streams, which are late, partitioned or reset.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use bytes::{Buf as _, BytesMut};
use futures::FutureExt as _;
use futures::future::{BoxFuture, pending, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tresor_runtime::net::Stream;
use tresor_testkit::random::Random;

use super::system::{now_ms, running_host};
use crate::trace;

const BACKLOG: usize = 128;
/// The longest latency of a healthy link.
const LATENCY_MS: u64 = 3;

/// Clones share the network.
#[derive(Clone)]
pub(crate) struct Network(Arc<Mutex<Links>>);

struct Links {
    random: Random,
    /// By `host:port`.
    listeners: BTreeMap<String, Sender<(Stream, SocketAddr)>>,
    pipes: Vec<SharedPipe>,
    has_just_delivered: bool,
    /// Nothing passes from the first host to the second. As with TCP, the bytes arrive once the link is back.
    partitions: BTreeSet<(String, String)>,
    /// The longest latency of a host's links, if they are slow.
    latencies_ms: BTreeMap<String, u64>,
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    /// The sender and the receiver.
    hosts: (String, String),
    /// Written during this step. An empty write is the end of the stream.
    written: Vec<Vec<u8>>,
    /// Each with its time of arrival.
    in_flight: VecDeque<(u64, Vec<Vec<u8>>)>,
    arrived: BytesMut,
    has_ended: bool,
    is_reset: bool,
    reader: Option<Waker>,
}

#[derive(Clone)]
struct SharedPipe(Arc<Mutex<Pipe>>);

impl SharedPipe {
    fn lock(&self) -> MutexGuard<'_, Pipe> {
        self.0.lock().unwrap()
    }
}

impl Network {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Links {
            random: Random::seeded(seed),
            listeners: BTreeMap::new(),
            pipes: Vec::new(),
            has_just_delivered: false,
            partitions: BTreeSet::new(),
            latencies_ms: BTreeMap::new(),
        })))
    }

    fn links(&self) -> MutexGuard<'_, Links> {
        self.0.lock().unwrap()
    }

    pub(crate) fn partition(&self, from: &str, to: &str) {
        self.links().partitions.insert((from.to_owned(), to.to_owned()));
    }

    pub(crate) fn slow_down(&self, host: &str, latency_ms: u64) {
        self.links().latencies_ms.insert(host.to_owned(), latency_ms);
    }

    /// Resets a host's connections. The bytes in flight are lost.
    pub(crate) fn reset(&self, host: &str) {
        for pipe in &self.links().pipes {
            let mut pipe = pipe.lock();
            if pipe.hosts.0 == host || pipe.hosts.1 == host {
                pipe.is_reset = true;
                pipe.reader.take().into_iter().for_each(Waker::wake);
            }
        }
    }

    pub(super) fn heal(&self) {
        let mut links = self.links();
        links.partitions.clear();
        links.latencies_ms.clear();
    }

    /// Whether bytes have arrived since the last call.
    pub(super) fn take_arrivals(&self) -> bool {
        std::mem::take(&mut self.links().has_just_delivered)
    }

    /// Sends what the hosts have written, and delivers what is due. Returns when the next bytes arrive.
    pub(super) fn deliver(&self) -> Option<u64> {
        let links = &mut *self.links();
        links.pipes.retain(|pipe| Arc::strong_count(&pipe.0) > 1);
        let mut next_ms = None;
        for pipe in &links.pipes {
            let pipe = &mut *pipe.lock();
            if !pipe.written.is_empty() {
                let latency_of = |host| links.latencies_ms.get(host).copied().unwrap_or(LATENCY_MS);
                let latency_ms = latency_of(&pipe.hosts.0).max(latency_of(&pipe.hosts.1));
                let arrival_ms = now_ms() + 1 + links.random.below(latency_ms);
                pipe.in_flight
                    .push_back((arrival_ms, std::mem::take(&mut pipe.written)));
            }
            if pipe.in_flight.is_empty() || links.partitions.contains(&pipe.hosts) {
                continue;
            }
            let due = pipe
                .in_flight
                .iter()
                .take_while(|(arrival_ms, _)| *arrival_ms <= now_ms());
            for (_, writes) in pipe.in_flight.drain(..due.count()) {
                // The lengths of signatures vary, so the trace has no lengths.
                trace::event(format_args!("{} > {}", pipe.hosts.0, pipe.hosts.1));
                links.has_just_delivered = true;
                for bytes in writes {
                    pipe.has_ended |= bytes.is_empty();
                    pipe.arrived.extend_from_slice(&bytes);
                }
                pipe.reader.take().into_iter().for_each(Waker::wake);
            }
            let arrival_ms = pipe.in_flight.front().map(|(arrival_ms, _)| *arrival_ms);
            next_ms = next_ms.into_iter().chain(arrival_ms).min();
        }
        next_ms
    }
}

impl tresor_runtime::simulation::Network for Network {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let mut links = self.links();
        let (server, _) = address.rsplit_once(':').expect("an address has a port");
        let there = (running_host(), server.to_owned());
        let back = (server.to_owned(), running_host());
        if links.partitions.contains(&there) || links.partitions.contains(&back) {
            return pending().boxed();
        }
        let [there, back] = [there, back].map(|hosts| {
            let pipe = Pipe {
                hosts,
                ..Pipe::default()
            };
            SharedPipe(Arc::new(Mutex::new(pipe)))
        });
        links.pipes.extend([there.clone(), back.clone()]);
        let end = |incoming, outgoing| Box::new(Socket { incoming, outgoing }) as Stream;
        let (near, far) = (end(back.clone(), there.clone()), end(there, back));
        let client = SocketAddr::from(([192, 0, 2, 1], 50_000));
        let listener = links.listeners.get(address);
        ready(
            match listener.is_some_and(|listener| listener.try_send((far, client)).is_ok()) {
                true => Ok(near),
                false => Err(io::ErrorKind::ConnectionRefused.into()),
            },
        )
        .boxed()
    }

    fn listen(&self, port: u16) -> Receiver<(Stream, SocketAddr)> {
        let (sender, accepted) = mpsc::channel(BACKLOG);
        let mut links = self.links();
        let address = format!("{}:{port}", running_host());
        links.listeners.insert(address, sender);
        accepted
    }
}

/// One end of a connection.
struct Socket {
    incoming: SharedPipe,
    outgoing: SharedPipe,
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.incoming.lock().reader = None;
        self.outgoing.lock().written.push(Vec::new());
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut pipe = self.incoming.lock();
        if pipe.is_reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if pipe.arrived.is_empty() && !pipe.has_ended {
            pipe.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let length = pipe.arrived.len().min(buffer.remaining());
        buffer.put_slice(&pipe.arrived[..length]);
        pipe.arrived.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut pipe = self.outgoing.lock();
        if pipe.is_reset {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if !bytes.is_empty() {
            pipe.written.push(bytes.to_vec());
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outgoing.lock().written.push(Vec::new());
        Poll::Ready(Ok(()))
    }
}
