//! A client for one export, over one or several connections.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::{join_all, try_join_all};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::Semaphore;
use tresor_worker_host::extent::{self, Extent};

use super::NbdError;
use super::connection::{Answer, Connection, ExpectedReply, NbdStream};
use super::handshake::{Export, HandshakeOptions, handshake};
use super::wire::{self, Command, Request, broken};

/// Most bytes that one block status request covers, so that replies stay short and fast.
const STATUS_SPAN: u64 = 1 << 30;
/// Most bytes that one request zeroes: a server that must write the zeros is slow.
const ZERO_SPAN: u64 = 256 << 20;
/// A multiple of every minimum block size.
const SMALL_READ: u32 = 256 << 10;
/// Connections to a server that permits several.
pub const CONNECTIONS: usize = 2;

#[derive(Debug, Clone)]
pub struct NbdOptions {
    pub export: String,
    /// Requests in flight over all connections.
    pub in_flight: usize,
    /// Timeout for a request. When it expires, the connection is closed.
    pub timeout: Duration,
    /// Applies to each connection.
    pub handshake_timeout: Duration,
    /// Promises to honour the server's block sizes. Without this promise, a server must accept any offset and length.
    pub block_sizes: bool,
    /// Asks for `base:allocation`. Without any context, the server also reads holes instead of trusting its allocation map.
    pub allocation: bool,
    /// Names of metadata contexts that are asked for besides `base:allocation`, such as `qemu:dirty-bitmap:NAME`.
    pub contexts: Vec<String>,
}

impl Default for NbdOptions {
    fn default() -> Self {
        Self {
            export: String::new(),
            in_flight: 16,
            timeout: Duration::from_secs(60),
            handshake_timeout: Duration::from_secs(30),
            block_sizes: true,
            allocation: true,
            contexts: Vec::new(),
        }
    }
}

/// A client of one export. Share it by `Arc`. Dropping it closes the connections.
pub struct NbdClient {
    export: Export,
    /// Names of the metadata contexts after `base:allocation`.
    contexts: Vec<String>,
    connections: Vec<Connection>,
    next: AtomicUsize,
    permits: Arc<Semaphore>,
    has_small_reads: bool,
}

impl std::fmt::Debug for NbdClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NbdClient")
            .field("export", &self.export)
            .field("connections", &self.connections.len())
            .finish()
    }
}

impl NbdClient {
    pub async fn connect(socket: &Path, options: &NbdOptions) -> Result<Self, NbdError> {
        let mut streams = Vec::with_capacity(CONNECTIONS);
        for _ in 0..CONNECTIONS {
            let stream = UnixStream::connect(socket).await.map_err(|error| NbdError::Connect {
                socket: socket.to_owned(),
                why: error.to_string(),
            })?;
            streams.push(NbdStream::from(stream));
        }
        Self::over(streams, options).await
    }

    /// Connects to `HOST:PORT`, without TLS.
    pub async fn connect_tcp(address: &str, options: &NbdOptions) -> Result<Self, NbdError> {
        let connected = tokio::time::timeout(options.handshake_timeout, TcpStream::connect(address)).await;
        let stream = connected
            .unwrap_or_else(|late| Err(late.into()))
            .map_err(|error| NbdError::Connect {
                socket: address.into(),
                why: error.to_string(),
            })?;
        stream.set_nodelay(true)?;
        let (reader, writer) = stream.into_split();
        Self::over(vec![NbdStream::new(reader, writer)], options).await
    }

    /// Uses connected streams, at least one. Extra streams are closed if the server does not permit several connections.
    pub async fn over(streams: Vec<NbdStream>, options: &NbdOptions) -> Result<Self, NbdError> {
        let mut agreed: Option<Export> = None;
        let mut connections = Vec::new();
        for stream in streams {
            if agreed.as_ref().is_some_and(|export| !export.flags.can_multi_conn()) {
                break;
            }
            let (stream, export) = agree(stream, options).await?;
            if *agreed.get_or_insert_with(|| export.clone()) != export {
                return Err(broken("its connections describe the export differently"));
            }
            connections.push(Connection::new(stream, &export, options.timeout));
        }
        Ok(Self {
            export: agreed.expect("a client needs a stream"),
            contexts: options.contexts.clone(),
            connections,
            next: AtomicUsize::new(0),
            permits: Arc::new(Semaphore::new(options.in_flight.max(1))),
            has_small_reads: false,
        })
    }

    /// Splits reads for a QEMU that also serves a guest. The guest's writes then wait less, and QEMU reuses its buffers.
    /// Ceph has a high cost for each request, so it is faster without this.
    #[doc(hidden)]
    pub fn use_small_reads(&mut self) {
        self.has_small_reads = true;
    }

    pub fn is_read_only(&self) -> bool {
        self.export.flags.is_read_only()
    }

    pub fn size(&self) -> u64 {
        self.export.size
    }

    #[cfg(test)]
    fn tells_allocation(&self) -> bool {
        self.allocation_context().is_some()
    }

    fn allocation_context(&self) -> Option<u32> {
        self.export.contexts.first().copied().flatten()
    }

    /// The id of a context of [`NbdOptions::contexts`]. None if the server does not have it.
    fn context(&self, name: &str) -> Option<u32> {
        let at = self.contexts.iter().position(|known| known == name)?;
        self.export.contexts.get(at + 1).copied().flatten()
    }

    /// Fills the buffer from `offset`. Any offset and length inside the export.
    pub async fn read(&self, offset: u64, mut buffer: BytesMut) -> Result<BytesMut, NbdError> {
        self.check("read", offset, buffer.len() as u64)?;
        if buffer.is_empty() {
            return Ok(buffer);
        }
        let asked = Extent::new(offset, buffer.len() as u64);
        let aligned = asked.align(u64::from(self.export.blocks.min), self.size());
        if aligned == asked {
            return self.read_aligned(offset, buffer).await;
        }
        let wide = self
            .read_aligned(aligned.offset, BytesMut::zeroed(aligned.length as usize))
            .await?;
        let start = (asked.offset - aligned.offset) as usize;
        let wanted = buffer.len();
        buffer.copy_from_slice(&wide[start..start + wanted]);
        Ok(buffer)
    }

    async fn read_aligned(&self, offset: u64, mut buffer: BytesMut) -> Result<BytesMut, NbdError> {
        let max = match self.has_small_reads {
            true => self.export.blocks.max.min(SMALL_READ),
            false => self.export.blocks.max,
        } as usize;
        if buffer.len() <= max {
            return self.read_once(offset, buffer).await;
        }
        let mut parts = Vec::new();
        let mut at = offset;
        while !buffer.is_empty() {
            let part = buffer.split_to(buffer.len().min(max));
            let length = part.len() as u64;
            parts.push(self.read_once(at, part));
            at += length;
        }
        let mut parts = try_join_all(parts).await?.into_iter();
        let mut whole = parts.next().unwrap_or_default();
        for part in parts {
            // The parts are adjacent in memory, so nothing is copied.
            whole.unsplit(part);
        }
        Ok(whole)
    }

    async fn read_once(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, NbdError> {
        let extent = Extent::new(offset, buffer.len() as u64);
        let want = ExpectedReply::Data(buffer, offset);
        match self.request(Command::Read, extent, Vec::new(), want).await? {
            Answer::Data(buffer) => Ok(buffer),
            _ => Err(broken("it answered another request")),
        }
    }

    /// The normalised extents in `within` that may hold nonzero data. All of `within` if the server does not report allocation.
    pub async fn allocated(&self, within: Extent) -> Result<Vec<Extent>, NbdError> {
        let within = within.clip(Extent::new(0, self.size()));
        let Some(context) = self.allocation_context() else {
            return Ok(extent::normalise(vec![within]));
        };
        self.told(context, within, |state| state & wire::STATE_ZERO == 0).await
    }

    /// Like `allocated`, for a point-in-time export of a disk that the guest still writes to.
    ///
    /// ◆ QEMU queries the scratch file and then the disk. A range that the guest discards in between is in neither, and may be reported as zeros.
    /// A second query finds it in the scratch file. QEMU saves each range only once, so one of the two answers is right.
    pub async fn allocated_then(&self, within: Extent) -> Result<Vec<Extent>, NbdError> {
        let first = self.allocated(within).await?;
        let second = self.allocated(within).await?;
        Ok(extent::union(&first, &second))
    }

    /// The normalised extents in `within` that a context marks; for a dirty bitmap, the changed ones.
    /// Fails if the server lacks the context, because a missing bitmap must not mean that nothing has changed.
    pub async fn marked(&self, context: &str, within: Extent) -> Result<Vec<Extent>, NbdError> {
        let why = "it does not have the metadata context that was asked for";
        let number = self.context(context);
        let number = number.ok_or_else(|| NbdError::unsupported("tell what has changed", why))?;
        let within = within.clip(Extent::new(0, self.size()));
        self.told(number, within, |state| state != 0).await
    }

    /// The extents in `within` whose state in a context satisfies `counts`.
    async fn told(&self, context: u32, within: Extent, counts: fn(u32) -> bool) -> Result<Vec<Extent>, NbdError> {
        let wide = within.align(u64::from(self.export.blocks.min), self.size());
        let mut found = Vec::new();
        let mut at = wide.offset;
        while at < wide.end() {
            let asked = Extent::new(at, (wide.end() - at).min(STATUS_SPAN));
            let answer = self.request(Command::BlockStatus, asked, Vec::new(), ExpectedReply::Status(context));
            let Answer::Status(extents) = answer.await? else {
                return Err(broken("it answered another request"));
            };
            for part in extents {
                if at >= asked.end() {
                    // Only the last extent may reach beyond what was asked.
                    return Err(broken("it answered more than was asked"));
                }
                // No extent is empty, so every reply makes progress.
                let told = Extent::new(at, u64::from(part.length));
                if counts(part.state) {
                    found.push(told.clip(within));
                }
                at = told.end();
            }
        }
        Ok(extent::normalise(found))
    }

    /// Writes the pieces consecutively from `offset`. The range must have the export's alignment.
    pub async fn write(&self, offset: u64, data: Vec<Bytes>) -> Result<(), NbdError> {
        let length = data.iter().map(|p| p.len() as u64).sum::<u64>();
        self.check_write("write", offset, length)?;
        let max = self.export.blocks.max as usize;
        let requests = cut(data, max).into_iter().scan(offset, |at, pieces| {
            let length = pieces.iter().map(|p| p.len() as u64).sum::<u64>();
            let request = self.request(Command::Write, Extent::new(*at, length), pieces, ExpectedReply::Done);
            *at += length;
            Some(request)
        });
        try_join_all(requests).await.map(|_| ())
    }

    /// Zeroes a range. The server may punch a hole.
    pub async fn zero(&self, extent: Extent) -> Result<(), NbdError> {
        self.check_write("write zeros", extent.offset, extent.length)?;
        let is_known = self.export.flags.can_write_zeroes();
        let max = if is_known {
            ZERO_SPAN
        } else {
            u64::from(self.export.blocks.max)
        };
        let zeros = Bytes::from_static(&[0; 64 << 10]);
        let mut at = extent.offset;
        while at < extent.end() {
            let span = Extent::new(at, (extent.end() - at).min(max));
            if is_known {
                self.request(Command::WriteZeroes, span, Vec::new(), ExpectedReply::Done)
                    .await?;
            } else {
                let length = span.length as usize;
                let starts = (0..length).step_by(zeros.len());
                let pieces = starts.map(|start| zeros.slice(..zeros.len().min(length - start)));
                self.write(at, pieces.collect()).await?;
            }
            at = span.end();
        }
        Ok(())
    }

    /// Makes all acknowledged writes durable.
    pub async fn flush(&self) -> Result<(), NbdError> {
        if self.export.flags.is_read_only() || !self.export.flags.can_flush() {
            return Ok(());
        }
        // With several connections the server promised that one flush covers them all.
        let flushed = self.request(Command::Flush, Extent::new(0, 0), Vec::new(), ExpectedReply::Done);
        flushed.await.map(|_| ())
    }

    /// Sends the disconnect command on all connections. Call it after all requests were answered.
    pub async fn disconnect(&self) {
        let mut goodbyes = Vec::with_capacity(self.connections.len());
        for connection in &self.connections {
            goodbyes.push(connection.disconnect());
        }
        join_all(goodbyes).await;
    }

    /// Like `disconnect`, but closes all connections after `limit`. Requests in flight then fail.
    pub async fn disconnect_within(&self, limit: Duration) {
        if tokio::time::timeout(limit, self.disconnect()).await.is_err() {
            self.connections.iter().for_each(Connection::close);
        }
    }

    async fn request(
        &self,
        command: Command,
        at: Extent,
        data: Vec<Bytes>,
        want: ExpectedReply,
    ) -> Result<Answer, NbdError> {
        // Every request in flight has a timeout, so this wait is bounded.
        let permit = Arc::clone(&self.permits).acquire_owned().await.expect("never closed");
        let connection = &self.connections[self.next.fetch_add(1, Ordering::Relaxed) % self.connections.len()];
        // Otherwise QEMU would look for holes before each small read.
        let is_unfragmented = matches!(command, Command::Read)
            && self.has_small_reads
            && self.export.is_structured
            && self.export.flags.can_read_unfragmented();
        let request = Request {
            command,
            flags: if is_unfragmented { wire::DONT_FRAGMENT } else { 0 },
            cookie: 0,
            offset: at.offset,
            length: at.length as u32,
        };
        connection.request(permit, request, data, want).await
    }

    fn check(&self, what: &'static str, offset: u64, length: u64) -> Result<(), NbdError> {
        match offset.checked_add(length) {
            Some(end) if end <= self.size() => Ok(()),
            _ => Err(NbdError::unsupported(what, "the range is outside it")),
        }
    }

    fn check_write(&self, what: &'static str, offset: u64, length: u64) -> Result<(), NbdError> {
        self.check(what, offset, length)?;
        if self.export.flags.is_read_only() {
            return Err(NbdError::unsupported(what, "it is read-only"));
        }
        let extent = Extent::new(offset, length);
        if extent.align(u64::from(self.export.blocks.min), self.size()) != extent {
            return Err(NbdError::unsupported(what, "the range is not aligned as it needs"));
        }
        Ok(())
    }
}

async fn agree(mut stream: NbdStream, options: &NbdOptions) -> Result<(NbdStream, Export), NbdError> {
    let contexts: Vec<&str> = std::iter::once(wire::BASE_ALLOCATION)
        .filter(|_| options.allocation)
        .chain(options.contexts.iter().map(String::as_str))
        .collect();
    let wanted = HandshakeOptions {
        export: &options.export,
        contexts: &contexts,
        block_sizes: options.block_sizes,
    };
    match tokio::time::timeout(options.handshake_timeout, handshake(&mut stream, wanted)).await {
        Ok(export) => export.map(|mut export| {
            if !options.allocation {
                export.contexts.insert(0, None);
            }
            (stream, export)
        }),
        Err(_) => Err(NbdError::TimedOut {
            what: "the handshake",
            after: options.handshake_timeout,
        }),
    }
}

/// Cuts pieces into groups of at most `max` bytes, without copying.
fn cut(data: Vec<Bytes>, max: usize) -> Vec<Vec<Bytes>> {
    let mut groups = vec![Vec::new()];
    let mut room = max;
    for mut piece in data {
        while !piece.is_empty() {
            if room == 0 {
                groups.push(Vec::new());
                room = max;
            }
            let part = piece.split_to(piece.len().min(room));
            room -= part.len();
            if let Some(group) = groups.last_mut() {
                group.push(part);
            }
        }
    }
    groups.retain(|group| !group.is_empty());
    groups
}

#[cfg(test)]
mod tests;
