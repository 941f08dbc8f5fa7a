//! One connection to a server. A cookie identifies each request that waits for its answer.
//!
//! One task reads and another one writes. They share the table of waiting requests. These rules hold:
//! - The task that removes a request from the table answers it.
//! - Once `dead` is set, no request is added, so that none waits on a dead connection.
//! - A request's permit is returned when the server answers, not when the caller cancels. So the permits count the server's outstanding work.

use std::collections::HashMap;
use std::io::IoSlice;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tresor_worker_host::blocking::lock;

use super::NbdError;
use super::handshake::Export;
use super::wire::{self, ChunkKind, Command, ReplyKind, Request, StatusExtent, broken};

/// How long a server may take to close the connection after the disconnect command.
const GOODBYE: Duration = Duration::from_secs(5);
/// Buffer for reply headers. Data bypass it.
const READ_BUFFER: usize = 4 << 10;

/// Two halves of a connection to a server.
pub struct NbdStream {
    pub(super) reader: Half,
    pub(super) writer: Writer,
}

type Half = BufReader<Box<dyn AsyncRead + Send + Sync + Unpin>>;
type Writer = Box<dyn AsyncWrite + Send + Sync + Unpin>;

impl NbdStream {
    /// Tests with paused time use in-memory streams, because the clock would advance while a socket has data.
    pub(super) fn new(
        reader: impl AsyncRead + Send + Sync + Unpin + 'static,
        writer: impl AsyncWrite + Send + Sync + Unpin + 'static,
    ) -> Self {
        Self {
            reader: BufReader::with_capacity(READ_BUFFER, Box::new(reader)),
            writer: Box::new(writer),
        }
    }
}

impl From<UnixStream> for NbdStream {
    fn from(stream: UnixStream) -> Self {
        let (reader, writer) = stream.into_split();
        Self::new(reader, writer)
    }
}

/// What a request expects.
#[derive(Debug)]
pub(super) enum ExpectedReply {
    Done,
    /// Data for this buffer from this offset.
    Data(BytesMut, u64),
    /// Extents of this context.
    Status(u32),
}

#[derive(Debug)]
pub(super) enum Answer {
    Done,
    Data(BytesMut),
    Status(Vec<StatusExtent>),
}

struct Pending {
    command: Command,
    want: ExpectedReply,
    progress: Progress,
    answer: oneshot::Sender<Result<Answer, NbdError>>,
    _permit: OwnedSemaphorePermit,
}

/// The chunks of a structured reply received so far.
#[derive(Default)]
struct Progress {
    covered: Covered,
    extents: Option<Vec<StatusExtent>>,
    failed: Option<NbdError>,
}

#[derive(Default)]
struct State {
    waiting: HashMap<u64, Pending>,
    dead: Option<NbdError>,
}

struct Shared {
    state: Mutex<State>,
    stop: CancellationToken,
}

impl Shared {
    /// Fails all waiting and future requests. The first error is kept.
    fn fail(&self, error: &NbdError) {
        let waiting = {
            let mut state = lock(&self.state);
            state.dead.get_or_insert(error.clone());
            std::mem::take(&mut state.waiting)
        };
        for pending in waiting.into_values() {
            pending.finish(Err(error.clone()));
        }
        self.stop.cancel();
    }
}

impl Pending {
    fn finish(self, result: Result<Answer, NbdError>) {
        // The caller may have gone.
        let _ = self.answer.send(result);
    }
}

enum Outgoing {
    Request([u8; wire::REQUEST_LENGTH], Vec<Bytes>),
    Disconnect([u8; wire::REQUEST_LENGTH]),
}

/// One connection with its two tasks. Dropping it closes the connection.
pub(super) struct Connection {
    shared: Arc<Shared>,
    outgoing: mpsc::UnboundedSender<Outgoing>,
    cookie: AtomicU64,
    timeout: Duration,
    /// The reader and writer tasks, until `disconnect` awaits them.
    tasks: Mutex<Option<(JoinHandle<()>, JoinHandle<()>)>>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close();
    }
}

impl Connection {
    /// Takes a stream after its handshake.
    pub(super) fn new(stream: NbdStream, export: &Export, timeout: Duration) -> Self {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            stop: CancellationToken::new(),
        });
        #[expect(
            clippy::disallowed_methods,
            reason = "whoever sends a request holds one of the client's permits"
        )]
        let (outgoing, requests) = mpsc::unbounded_channel();
        let NbdStream { reader, writer } = stream;
        let is_structured = export.is_structured;
        let reader = tokio::spawn({
            let shared = Arc::clone(&shared);
            async move {
                let error = tokio::select! {
                    () = shared.stop.cancelled() => return,
                    error = read_replies(&shared, reader, is_structured) => error,
                };
                shared.fail(&error);
            }
        });
        let writer = tokio::spawn({
            let shared = Arc::clone(&shared);
            async move {
                tokio::select! {
                    () = shared.stop.cancelled() => {}
                    result = write_requests(writer, requests) => if let Err(error) = result {
                        shared.fail(&NbdError::from(error));
                    }
                }
            }
        });
        Self {
            shared,
            outgoing,
            cookie: AtomicU64::new(1),
            timeout,
            tasks: Mutex::new(Some((reader, writer))),
        }
    }

    /// Sends a request and waits for its answer. A timeout closes the connection. If the future is dropped, the request continues in the background.
    pub(super) async fn request(
        &self,
        permit: OwnedSemaphorePermit,
        mut request: Request,
        data: Vec<Bytes>,
        want: ExpectedReply,
    ) -> Result<Answer, NbdError> {
        request.cookie = self.cookie.fetch_add(1, Ordering::Relaxed);
        let (answer, answered) = oneshot::channel();
        {
            let mut state = lock(&self.shared.state);
            if let Some(error) = &state.dead {
                return Err(error.clone());
            }
            let pending = Pending {
                command: request.command,
                want,
                progress: Progress::default(),
                answer,
                _permit: permit,
            };
            state.waiting.insert(request.cookie, pending);
            // The permits bound this queue. If the writer has exited, the reader fails the request when it ends.
            let _ = self.outgoing.send(Outgoing::Request(request.encode(), data));
        }
        match tokio::time::timeout(self.timeout, answered).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(self.death()),
            Err(_) => {
                let error = NbdError::TimedOut {
                    what: request.command.name(),
                    after: self.timeout,
                };
                self.shared.fail(&error);
                Err(error)
            }
        }
    }

    /// Sends the disconnect command, and waits a few seconds at most for the server to close. Does not wait for requests in flight.
    pub(super) async fn disconnect(&self) {
        let goodbye = Request {
            command: Command::Disconnect,
            flags: 0,
            cookie: 0,
            offset: 0,
            length: 0,
        };
        let _ = self.outgoing.send(Outgoing::Disconnect(goodbye.encode()));
        let tasks = lock(&self.tasks).take();
        if let Some((reader, writer)) = tasks {
            let _ = tokio::time::timeout(self.timeout, writer).await;
            let _ = tokio::time::timeout(GOODBYE, reader).await;
        }
        self.close();
    }

    /// Closes the connection without the disconnect command.
    pub(super) fn close(&self) {
        self.shared.fail(&NbdError::Disconnected {
            why: "it was closed here".to_owned(),
        });
    }

    fn death(&self) -> NbdError {
        let dead = lock(&self.shared.state).dead.clone();
        dead.unwrap_or_else(|| NbdError::Disconnected {
            why: "the runtime is ending".to_owned(),
        })
    }
}

async fn write_requests(mut writer: Writer, mut requests: mpsc::UnboundedReceiver<Outgoing>) -> std::io::Result<()> {
    while let Some(outgoing) = requests.recv().await {
        match outgoing {
            Outgoing::Request(head, data) => write_pieces(&mut writer, &head, &data).await?,
            Outgoing::Disconnect(head) => {
                writer.write_all(&head).await?;
                return writer.shutdown().await;
            }
        }
    }
    Ok(())
}

/// Most buffers in one vectored write. The system allows 1024 (`UIO_MAXIOV`).
const PIECES_MAX: usize = 256;

async fn write_pieces(writer: &mut Writer, head: &[u8], data: &[Bytes]) -> std::io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = Vec::with_capacity(data.len() + 1);
    slices.push(IoSlice::new(head));
    slices.extend(data.iter().filter(|p| !p.is_empty()).map(|p| IoSlice::new(p)));
    let mut rest = slices.as_mut_slice();
    while !rest.is_empty() {
        let some = rest.len().min(PIECES_MAX);
        let count = writer.write_vectored(&rest[..some]).await?;
        if count == 0 {
            return Err(std::io::ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut rest, count);
    }
    writer.flush().await
}

async fn read_replies(shared: &Shared, mut reader: Half, is_structured: bool) -> NbdError {
    loop {
        if let Err(error) = read_reply(shared, &mut reader, is_structured).await {
            return error;
        }
    }
}

async fn read_reply(shared: &Shared, reader: &mut Half, is_structured: bool) -> Result<(), NbdError> {
    let mut head = [0; wire::CHUNK_LENGTH];
    read_exact(reader, &mut head[..4]).await?;
    let magic = u32::from_be_bytes([head[0], head[1], head[2], head[3]]);
    match wire::reply_kind(magic)? {
        ReplyKind::Simple => {
            read_exact(reader, &mut head[4..wire::SIMPLE_REPLY_LENGTH]).await?;
            let reply = wire::simple_reply(&head[..wire::SIMPLE_REPLY_LENGTH])?;
            let mut pending = take(shared, reply.cookie)?;
            if let Some(errno) = reply.error {
                let what = pending.command.name();
                pending.finish(Err(NbdError::Failed { what, errno }));
                return Ok(());
            }
            let result = match std::mem::replace(&mut pending.want, ExpectedReply::Done) {
                ExpectedReply::Done => Ok(Answer::Done),
                ExpectedReply::Data(mut buffer, _) if !is_structured => {
                    read_exact(reader, &mut buffer).await.map(|()| Answer::Data(buffer))
                }
                _ => Err(broken("it answers simply where chunks were agreed on")),
            };
            finish_or_break(pending, result)
        }
        ReplyKind::Structured => {
            if !is_structured {
                return Err(broken("it answers in chunks, which were not agreed on"));
            }
            read_exact(reader, &mut head[4..]).await?;
            let chunk = wire::chunk(&head)?;
            let mut pending = take(shared, chunk.cookie)?;
            match read_chunk(reader, &chunk, &mut pending).await {
                Err(error) => finish_or_break(pending, Err(error)),
                Ok(()) if chunk.is_last => {
                    let result = pending.conclude();
                    finish_or_break(pending, result)
                }
                Ok(()) => {
                    let mut state = lock(&shared.state);
                    match &state.dead {
                        // The request failed while this chunk was being read.
                        Some(error) => {
                            let error = error.clone();
                            drop(state);
                            finish_or_break(pending, Err(error))
                        }
                        None => {
                            state.waiting.insert(chunk.cookie, pending);
                            Ok(())
                        }
                    }
                }
            }
        }
    }
}

/// Completes a request. An error reply from the server fails only this request; any other error ends the connection.
fn finish_or_break(pending: Pending, result: Result<Answer, NbdError>) -> Result<(), NbdError> {
    let broken = match &result {
        Err(NbdError::Failed { .. }) | Ok(_) => Ok(()),
        Err(error) => Err(error.clone()),
    };
    pending.finish(result);
    broken
}

fn take(shared: &Shared, cookie: u64) -> Result<Pending, NbdError> {
    let pending = lock(&shared.state).waiting.remove(&cookie);
    pending.ok_or(broken("it answers a request that was not made"))
}

async fn read_chunk(reader: &mut Half, chunk: &wire::Chunk, pending: &mut Pending) -> Result<(), NbdError> {
    match chunk.kind {
        ChunkKind::None => Ok(()),
        ChunkKind::Data => {
            let ExpectedReply::Data(buffer, offset) = &mut pending.want else {
                return Err(broken("it sends data that was not asked for"));
            };
            let mut at = [0; 8];
            read_exact(reader, &mut at).await?;
            // The parser made sure that data follow the offset.
            let range =
                pending
                    .progress
                    .covered
                    .add(u64::from_be_bytes(at), chunk.length - 8, *offset, buffer.len())?;
            read_exact(reader, &mut buffer[range]).await
        }
        ChunkKind::Hole => {
            let ExpectedReply::Data(buffer, offset) = &mut pending.want else {
                return Err(broken("it sends a hole that was not asked for"));
            };
            let mut payload = [0; 12];
            read_exact(reader, &mut payload).await?;
            let (at, length) = wire::hole(&payload)?;
            let range = pending.progress.covered.add(at, length, *offset, buffer.len())?;
            buffer[range].fill(0);
            Ok(())
        }
        ChunkKind::Status => {
            let ExpectedReply::Status(wanted) = pending.want else {
                return Err(broken("it sends a status that was not asked for"));
            };
            let mut payload = vec![0; chunk.length as usize];
            read_exact(reader, &mut payload).await?;
            let (context, extents) = wire::status(&payload)?;
            // Each negotiated context sends one chunk.
            if context == wanted && pending.progress.extents.replace(extents).is_some() {
                return Err(broken("it sends one status twice"));
            }
            Ok(())
        }
        ChunkKind::Error => {
            let mut payload = vec![0; chunk.length as usize];
            read_exact(reader, &mut payload).await?;
            let errno = wire::error(&payload)?;
            pending.progress.failed.get_or_insert(NbdError::Failed {
                what: pending.command.name(),
                errno,
            });
            Ok(())
        }
    }
}

impl Pending {
    /// The request's result, after its last chunk.
    fn conclude(&mut self) -> Result<Answer, NbdError> {
        if let Some(error) = self.progress.failed.take() {
            return Err(error);
        }
        match std::mem::replace(&mut self.want, ExpectedReply::Done) {
            ExpectedReply::Done => Ok(Answer::Done),
            ExpectedReply::Data(buffer, _) if self.progress.covered.bytes == buffer.len() => Ok(Answer::Data(buffer)),
            ExpectedReply::Data(..) => Err(broken("it sends less data than was asked for")),
            ExpectedReply::Status(_) => {
                let extents = self.progress.extents.take();
                extents
                    .map(Answer::Status)
                    .ok_or(broken("it does not tell the status asked for"))
            }
        }
    }
}

/// The received bytes of a read, to detect duplicates and gaps.
#[derive(Default)]
struct Covered {
    bytes: usize,
    /// Where the last chunk ended if all came in order so far.
    in_order: usize,
    /// Ranges by their start once chunks came out of order.
    ranges: Option<std::collections::BTreeMap<usize, usize>>,
    chunks: usize,
}

/// Most chunks of one read: a server splits at extents, which are no smaller than sectors.
const fn chunks_max(length: usize) -> usize {
    length / 512 + 2
}

impl Covered {
    /// Adds `length` bytes at disk offset `at` to a read of `wanted` bytes at `offset`. Returns their range in the buffer.
    fn add(&mut self, at: u64, length: u32, offset: u64, wanted: usize) -> Result<std::ops::Range<usize>, NbdError> {
        let outside = broken("it sends data outside the range asked for");
        let start = at
            .checked_sub(offset)
            .and_then(|start| usize::try_from(start).ok())
            .ok_or(outside.clone())?;
        let end = start
            .checked_add(length as usize)
            .filter(|end| *end <= wanted)
            .ok_or(outside)?;
        self.chunks += 1;
        if length == 0 || self.chunks > chunks_max(wanted) {
            return Err(broken("it splits data without end"));
        }
        match &mut self.ranges {
            None if start == self.in_order => self.in_order = end,
            None => {
                let mut ranges = std::collections::BTreeMap::new();
                if self.in_order > 0 {
                    ranges.insert(0, self.in_order);
                }
                insert(&mut ranges, start, end)?;
                self.ranges = Some(ranges);
            }
            Some(ranges) => insert(ranges, start, end)?,
        }
        self.bytes += end - start;
        Ok(start..end)
    }
}

fn insert(ranges: &mut std::collections::BTreeMap<usize, usize>, start: usize, end: usize) -> Result<(), NbdError> {
    // The ranges do not overlap. So only the last one that starts before `end` could reach into it.
    if ranges.range(..end).next_back().is_some_and(|(_, last)| *last > start) {
        return Err(broken("it sends data twice"));
    }
    ranges.insert(start, end);
    Ok(())
}

async fn read_exact(reader: &mut Half, buffer: &mut [u8]) -> Result<(), NbdError> {
    reader.read_exact(buffer).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn coverage_takes_every_byte_once(chunks in prop::collection::vec((0..40u64, 0..12u32), 0..40)) {
            let mut covered = Covered::default();
            let mut model = [false; 32];
            for (at, length) in chunks {
                let range = at.checked_sub(4).map(|s| s as usize..s as usize + length as usize);
                let fits = range.clone().is_some_and(|r| !r.is_empty() && r.end <= 32 && !model[r].iter().any(|b| *b));
                let taken = covered.add(at, length, 4, 32);
                if taken.is_ok() {
                    prop_assert!(fits);
                    for bit in &mut model[range.unwrap_or_default()] {
                        *bit = true;
                    }
                } else {
                    // The bound on chunks aside, nothing sound is refused.
                    prop_assert!(!fits || covered.chunks > chunks_max(32));
                    break;
                }
                prop_assert_eq!(covered.bytes, model.iter().filter(|b| **b).count());
            }
        }
    }
}
