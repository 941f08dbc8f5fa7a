//! Answers one client.
//!
//! Requests are served concurrently, within per-client limits. A stalled or idle client does not affect the others.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::negotiation::{NegotiatedExport, Negotiation, NegotiationOutcome};
use super::wire::{self, Command, Errno, Malformed, Request};
use super::{Export, Piece, ServerLimits, Stretch};

/// Buffer for request headers.
const READ_BUFFER: usize = 4 << 10;
/// Fills holes in replies that cannot have hole chunks.
static ZEROES: [u8; 64 << 10] = [0; 64 << 10];

impl From<Malformed> for io::Error {
    fn from(error: Malformed) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Negotiates until the client chooses an export or leaves. Has no timeout of its own.
pub(super) async fn negotiate(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    exports: &[Export],
    needs_tls: bool,
) -> io::Result<NegotiationOutcome> {
    stream.write_all(wire::GREETING).await?;
    stream.flush().await?;
    let mut flags = [0; wire::CLIENT_FLAGS_LENGTH];
    stream.read_exact(&mut flags).await?;
    agree(
        stream,
        Negotiation::new(exports, needs_tls, wire::client_flags(&flags)?),
    )
    .await
}

/// Restarts the negotiation after the TLS handshake, discarding all earlier options.
pub(super) async fn negotiate_again(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    exports: &[Export],
) -> io::Result<NegotiationOutcome> {
    agree(stream, Negotiation::within_tls(exports)).await
}

async fn agree(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    mut negotiation: Negotiation<'_>,
) -> io::Result<NegotiationOutcome> {
    loop {
        let mut head = [0; wire::OPTION_LENGTH];
        stream.read_exact(&mut head).await?;
        let (number, option, length) = wire::option(&head)?;
        let mut data = vec![0; length as usize];
        stream.read_exact(&mut data).await?;
        let mut answer = Vec::new();
        let agreed = negotiation.answer((number, option), &data, &mut answer)?;
        stream.write_all(&answer).await?;
        stream.flush().await?;
        if let Some(agreed) = agreed {
            return Ok(agreed);
        }
    }
}

/// The buffers of a reply, which are sent without copying.
#[derive(Debug, Default)]
struct Parts {
    parts: VecDeque<Bytes>,
    length: usize,
}

impl Parts {
    fn push(&mut self, part: Bytes) {
        if !part.is_empty() {
            self.length += part.len();
            self.parts.push_back(part);
        }
    }

    fn push_zeroes(&mut self, mut length: u64) {
        while length > 0 {
            let some = length.min(ZEROES.len() as u64);
            self.push(Bytes::from_static(&ZEROES[..some as usize]));
            length -= some;
        }
    }
}

impl From<Bytes> for Parts {
    fn from(part: Bytes) -> Self {
        let mut parts = Self::default();
        parts.push(part);
        parts
    }
}

impl Buf for Parts {
    fn remaining(&self) -> usize {
        self.length
    }

    fn chunk(&self) -> &[u8] {
        self.parts.front().map_or(&[], |part| part)
    }

    fn chunks_vectored<'a>(&'a self, to: &mut [IoSlice<'a>]) -> usize {
        let mut count = 0;
        for (to, part) in to.iter_mut().zip(&self.parts) {
            *to = IoSlice::new(part);
            count += 1;
        }
        count
    }

    fn advance(&mut self, mut count: usize) {
        self.length -= count;
        while count > 0 {
            let first = self.parts.front_mut().expect("nobody advances beyond the end");
            if first.len() > count {
                first.advance(count);
                return;
            }
            count -= first.len();
            self.parts.pop_front();
        }
    }
}

/// The write side of a client's connection.
struct Answers<W> {
    writer: tokio::sync::Mutex<W>,
    /// Cancelled when nothing more can be sent: the client has left, or must leave.
    is_over: CancellationToken,
}

impl<W: AsyncWrite + Unpin> Answers<W> {
    async fn send(&self, mut parts: Parts) {
        let sending = async {
            let mut writer = self.writer.lock().await;
            writer.write_all_buf(&mut parts).await?;
            writer.flush().await
        };
        let sent: io::Result<()> = tokio::select! {
            sent = sending => sent,
            () = self.is_over.cancelled() => return,
        };
        if let Err(error) = sent {
            // Part of a reply may have been sent, so the stream is out of sync.
            tracing::debug!(%error, "an NBD client takes no more answers");
            self.is_over.cancel();
        }
    }
}

/// Serves requests until the client leaves, or until `stop`.
pub(super) async fn serve<S>(
    stream: S,
    exports: &Arc<Vec<Export>>,
    chosen: NegotiatedExport,
    limits: ServerLimits,
    stop: &CancellationToken,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (reader, writer) = tokio::io::split(stream);
    let mut reader = BufReader::with_capacity(READ_BUFFER, reader);
    let answers = Arc::new(Answers {
        writer: tokio::sync::Mutex::new(writer),
        is_over: stop.child_token(),
    });
    let requests = Arc::new(Semaphore::new(limits.requests));
    let room = Arc::new(Semaphore::new(kib(limits.bytes) as usize));
    let mut running = JoinSet::new();
    loop {
        while running.try_join_next().is_some() {}
        let reading = async {
            let mut head = [0; wire::REQUEST_LENGTH];
            reader.read_exact(&mut head).await?;
            let request = wire::request(&head)?;
            if request.command == Command::Write {
                pass_over(&mut reader, request.length).await?;
            }
            Ok::<_, io::Error>(request)
        };
        let request = tokio::select! {
            request = reading => request,
            () = answers.is_over.cancelled() => return Ok(()),
        };
        let request = match request {
            Ok(request) if request.command != Command::Disconnect => request,
            // Earlier requests are still answered.
            Ok(_) => break,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Err(error) => return Err(error),
        };
        let weight = match request.command {
            Command::Read => kib(request.length.min(limits.bytes)).max(1),
            _ => 1,
        };
        let permits = async {
            let request = Arc::clone(&requests).acquire_owned().await;
            (request, Arc::clone(&room).acquire_many_owned(weight).await)
        };
        let permits = tokio::select! {
            permits = permits => permits,
            () = answers.is_over.cancelled() => return Ok(()),
        };
        let (exports, answers) = (Arc::clone(exports), Arc::clone(&answers));
        running.spawn(async move {
            let answer = answer(&exports[chosen.export], chosen, request).await;
            answers.send(answer).await;
            drop(permits);
        });
    }
    while running.join_next().await.is_some() {}
    Ok(())
}

fn kib(bytes: u32) -> u32 {
    bytes.div_ceil(1 << 10)
}

/// Reads and discards the payload of a write.
async fn pass_over(reader: &mut (impl AsyncRead + Unpin), length: u32) -> io::Result<()> {
    let passed = tokio::io::copy(&mut reader.take(length.into()), &mut tokio::io::sink()).await?;
    match passed == u64::from(length) {
        true => Ok(()),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

async fn answer(export: &Export, chosen: NegotiatedExport, request: Request) -> Parts {
    let end = request.offset.checked_add(request.length.into());
    let is_within = end.is_some_and(|end| end <= export.disk.size());
    let refused = |error, why| failed(chosen, request.cookie, error, why).into();
    match request.command {
        Command::Read if !is_within || request.length > wire::BLOCK_MAX => {
            refused(Errno::Invalid, "this is not on the disk, or too much at once")
        }
        Command::Read => match export.disk.read(request.offset, request.length.into()).await {
            Ok(pieces) => read(chosen, request, pieces),
            Err(error) => {
                export.complains(request.offset, &error);
                refused(Errno::Io, "the backup cannot be read here")
            }
        },
        Command::BlockStatus if !chosen.tells_holes || !is_within || request.length == 0 => {
            refused(Errno::Invalid, "this cannot be told")
        }
        Command::BlockStatus => {
            let length = u64::from(request.length).min(wire::STATUS_MAX);
            match export.disk.stretches(request.offset..request.offset + length).await {
                Ok(stretches) => wire::status(request.cookie, &extents(request, &stretches)).into(),
                Err(error) => {
                    export.complains(request.offset, &error);
                    refused(Errno::Io, "the backup cannot be read here")
                }
            }
        }
        Command::Flush => wire::simple(request.cookie, None).into(),
        Command::Write | Command::Change => refused(Errno::Permission, "a backup does not change"),
        Command::Unknown | Command::Disconnect => refused(Errno::Invalid, "this server does not know that"),
    }
}

fn failed(chosen: NegotiatedExport, cookie: u64, error: Errno, why: &str) -> Bytes {
    match chosen.is_structured {
        true => wire::error(cookie, error, why),
        false => wire::simple(cookie, Some(error)),
    }
}

fn extents(request: Request, stretches: &[Stretch]) -> Vec<(u32, bool)> {
    let most = if request.is_one { 1 } else { wire::EXTENTS_MAX };
    let some = stretches.iter().take(most);
    // The extents lie within a range of less than 4 GiB.
    some.map(|stretch| (stretch.length as u32, stretch.is_hole)).collect()
}

fn read(chosen: NegotiatedExport, request: Request, pieces: Vec<Piece>) -> Parts {
    let Request {
        cookie, offset, length, ..
    } = request;
    let mut parts = Parts::default();
    if !chosen.is_structured || request.is_whole {
        parts.push(match chosen.is_structured {
            true => wire::data(cookie, offset, length.into()),
            false => wire::simple(cookie, None),
        });
        for piece in pieces {
            match piece {
                Piece::Data(data) => parts.push(data),
                Piece::Hole(length) => parts.push_zeroes(length),
            }
        }
        if chosen.is_structured {
            parts.push(wire::done(cookie));
        }
        return parts;
    }
    let (mut at, mut pieces) = (offset, pieces.into_iter().peekable());
    while let Some(piece) = pieces.next() {
        match piece {
            Piece::Hole(mut length) => {
                while let Some(Piece::Hole(more)) = pieces.next_if(|next| matches!(next, Piece::Hole(_))) {
                    length += more;
                }
                parts.push(wire::hole(cookie, at, length));
                at += length;
            }
            Piece::Data(first) => {
                // Merge adjacent pieces into one chunk, to save the client's work per chunk.
                let mut data = vec![first];
                while let Some(Piece::Data(more)) = pieces.next_if(|next| matches!(next, Piece::Data(_))) {
                    data.push(more);
                }
                let length: u64 = data.iter().map(|data| data.len() as u64).sum();
                parts.push(wire::data(cookie, at, length));
                data.into_iter().for_each(|data| parts.push(data));
                at += length;
            }
        }
    }
    parts.push(wire::done(cookie));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_sent_in_their_order_wherever_a_write_ends() {
        for step in [1, 2, 3, 5, 100] {
            let mut parts = Parts::default();
            for part in ["one", "", "three", "4"] {
                parts.push(Bytes::from_static(part.as_bytes()));
            }
            parts.push_zeroes(2);
            let mut sent = Vec::new();
            while parts.has_remaining() {
                let some = parts.remaining().min(step);
                let mut slices = [IoSlice::new(&[]); 8];
                let count = parts.chunks_vectored(&mut slices);
                let there: Vec<u8> = slices[..count].iter().flat_map(|slice| slice.to_vec()).collect();
                assert_eq!(there.len(), parts.remaining());
                sent.extend_from_slice(&there[..some]);
                parts.advance(some);
            }
            assert_eq!(sent, b"onethree4\0\0");
        }
    }

    #[test]
    fn neighbours_go_in_one_chunk_and_holes_take_no_room() {
        let chosen = NegotiatedExport {
            export: 0,
            is_structured: true,
            tells_holes: true,
        };
        let request = |is_whole| Request {
            command: Command::Read,
            is_whole,
            is_one: false,
            cookie: 7,
            offset: 0,
            length: 3000,
        };
        let data = |length| Piece::Data(Bytes::from(vec![1; length]));
        let pieces = vec![data(500), data(500), Piece::Hole(1000), Piece::Hole(500), data(500)];
        let apart = read(chosen, request(false), pieces.clone());
        assert_eq!(apart.remaining(), 1500 + 2 * 28 + 32 + 20);
        let whole = read(chosen, request(true), pieces);
        assert_eq!(whole.remaining(), 3000 + 28 + 20);
    }
}
