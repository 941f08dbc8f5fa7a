//! The server against this crate's own client, and against clients that behave badly.

#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::path::Path;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tresor_worker_host::extent::Extent;

use super::*;
use crate::wire::{self as client, ClientOption};
use crate::{NbdClient, NbdOptions};

/// What [`bytes`] tells of at once.
const BLOCK: u64 = 4096;

/// A disk in memory. Blocks of zeros are holes.
struct InMemory {
    bytes: Bytes,
    /// Reads of it fail.
    harmed: Range<u64>,
}

impl InMemory {
    fn blocks(&self, range: Range<u64>) -> impl Iterator<Item = Bytes> + '_ {
        let mut at = range.start;
        std::iter::from_fn(move || {
            let end = (at / BLOCK * BLOCK + BLOCK).min(range.end);
            let block = (at < end).then(|| self.bytes.slice(at as usize..end as usize));
            at = end;
            block
        })
    }
}

fn is_hole(block: &Bytes) -> bool {
    block.iter().all(|byte| *byte == 0)
}

#[async_trait]
impl Exported for InMemory {
    fn size(&self) -> u64 {
        self.bytes.len() as u64
    }

    async fn read(&self, offset: u64, length: u64) -> Result<Vec<Piece>, ExportError> {
        let range = offset..offset + length;
        if range.start < self.harmed.end && self.harmed.start < range.end {
            return Err("damage".into());
        }
        let piece = |block: Bytes| match is_hole(&block) {
            true => Piece::Hole(block.len() as u64),
            false => Piece::Data(block),
        };
        Ok(self.blocks(range).map(piece).collect())
    }

    async fn stretches(&self, range: Range<u64>) -> Result<Vec<Stretch>, ExportError> {
        let mut stretches: Vec<Stretch> = Vec::new();
        for block in self.blocks(range) {
            let (length, is_hole) = (block.len() as u64, is_hole(&block));
            match stretches.last_mut() {
                Some(last) if last.is_hole == is_hole => last.length += length,
                _ => stretches.push(Stretch { length, is_hole }),
            }
        }
        Ok(stretches)
    }
}

/// A disk of these bytes.
pub(super) fn bytes(bytes: &[u8]) -> Arc<dyn Exported> {
    Arc::new(InMemory {
        bytes: Bytes::copy_from_slice(bytes),
        harmed: 0..0,
    })
}

/// A disk of 3 MiB and some bytes, with a hole in the middle.
fn disk() -> Vec<u8> {
    let length = (3 << 20) + 77;
    let byte = |at: usize| {
        if (1 << 20..2 << 20).contains(&at) {
            0
        } else {
            (at % 251 + 1) as u8
        }
    };
    (0..length).map(byte).collect()
}

struct Stage {
    folder: tempfile::TempDir,
    server: Server,
    stop: CancellationToken,
}

impl Stage {
    fn new(exports: Vec<Export>, limits: ServerLimits) -> Self {
        let stage = Self {
            folder: tempfile::tempdir().unwrap(),
            server: Server::new(exports, limits),
            stop: CancellationToken::new(),
        };
        let listener = UnixListener::bind(stage.socket()).unwrap();
        let (server, stop) = (stage.server.clone(), stage.stop.clone());
        tokio::spawn(async move { server.run(Listener::Unix(listener), stop).await });
        stage
    }

    fn socket(&self) -> std::path::PathBuf {
        self.folder.path().join("s")
    }

    /// A connection that has chosen the first export, with replies in chunks.
    async fn chosen(&self) -> UnixStream {
        let mut stream = UnixStream::connect(self.socket()).await.unwrap();
        let said = [
            &3_u32.to_be_bytes()[..],
            &client::option(ClientOption::StructuredReply, &[]),
            &client::option(ClientOption::Go, &client::go("vda", false)),
        ];
        stream.write_all(&said.concat()).await.unwrap();
        // The greeting, and three replies with an acknowledgement each.
        let answers = 18 + 20 + (20 + 12) + (20 + 14) + 20;
        stream.read_exact(&mut vec![0; answers]).await.unwrap();
        stream
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn options(export: &str) -> NbdOptions {
    NbdOptions {
        export: export.to_owned(),
        ..NbdOptions::default()
    }
}

fn read(cookie: u64, offset: u64, length: u32) -> [u8; 28] {
    let request = client::Request {
        command: client::Command::Read,
        flags: 0,
        cookie,
        offset,
        length,
    };
    request.encode()
}

async fn assert_reads(socket: &Path, export: &str, disk: &[u8]) {
    let nbd = NbdClient::connect(socket, &options(export)).await.unwrap();
    let end = disk.len();
    for range in [0..end, 1..2, 5000..end.min(1_100_001), end - 1..end] {
        let read = nbd
            .read(range.start as u64, BytesMut::zeroed(range.len()))
            .await
            .unwrap();
        assert!(read[..] == disk[range.clone()], "{range:?}");
    }
}

#[tokio::test]
async fn a_client_reads_what_is_there_and_hears_of_holes() {
    let (first, second) = (disk(), vec![7; 10_000]);
    let exports = vec![Export::new("vda", bytes(&first)), Export::new("vdb", bytes(&second))];
    let stage = Stage::new(exports, ServerLimits::default());
    assert_reads(&stage.socket(), "vda", &first).await;
    assert_reads(&stage.socket(), "vdb", &second).await;
    assert!(NbdClient::connect(&stage.socket(), &options("vdc")).await.is_err());
    let nbd = NbdClient::connect(&stage.socket(), &options("vda")).await.unwrap();
    let all = Extent::new(0, first.len() as u64);
    let data = [Extent::new(0, 1 << 20), Extent::between(2 << 20, first.len() as u64)];
    assert_eq!(nbd.allocated(all).await.unwrap(), data);
}

#[tokio::test]
async fn damage_is_an_error_and_the_rest_can_be_read() {
    let disk = InMemory {
        bytes: disk().into(),
        harmed: 5000..5001,
    };
    let stage = Stage::new(vec![Export::new("vda", Arc::new(disk))], ServerLimits::default());
    let nbd = NbdClient::connect(&stage.socket(), &options("vda")).await.unwrap();
    nbd.read(4096, BytesMut::zeroed(4096)).await.unwrap_err();
    nbd.read(8192, BytesMut::zeroed(4096)).await.unwrap();
}

#[tokio::test]
async fn nothing_can_be_written_and_the_client_may_go_on() {
    let stage = Stage::new(vec![Export::new("vda", bytes(&disk()))], ServerLimits::default());
    let mut stream = stage.chosen().await;
    let write = client::Request {
        command: client::Command::Write,
        flags: 0,
        cookie: 1,
        offset: 0,
        length: 600,
    };
    stream
        .write_all(&[&write.encode()[..], &[9; 600]].concat())
        .await
        .unwrap();
    let mut head = [0; client::CHUNK_LENGTH];
    stream.read_exact(&mut head).await.unwrap();
    let refused = client::chunk(&head).unwrap();
    assert_eq!((refused.kind, refused.cookie), (client::ChunkKind::Error, 1));
    let mut why = vec![0; refused.length as usize];
    stream.read_exact(&mut why).await.unwrap();
    assert_eq!(why[..4], 1_u32.to_be_bytes(), "not permitted");
    stream.write_all(&read(2, 0, 4096)).await.unwrap();
    stream.read_exact(&mut head).await.unwrap();
    assert_eq!(client::chunk(&head).unwrap().kind, client::ChunkKind::Data);
}

#[tokio::test]
async fn what_was_asked_for_before_a_goodbye_is_answered() {
    let stage = Stage::new(vec![Export::new("vda", bytes(&disk()))], ServerLimits::default());
    let mut stream = stage.chosen().await;
    let goodbye = client::Request {
        command: client::Command::Disconnect,
        flags: 0,
        cookie: 3,
        offset: 0,
        length: 0,
    };
    stream
        .write_all(&[read(1, 0, 4096), goodbye.encode()].concat())
        .await
        .unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    assert_eq!(answer.len(), 28 + 4096 + 20);
}

/// A client that takes nothing, one that says nothing, and one that talks nonsense.
#[tokio::test]
#[ignore = "long tier"]
async fn long_bad_clients_cost_nobody_else_anything() {
    let disk = vec![7; 8 << 20];
    let limits = ServerLimits {
        clients: 8,
        requests: 4,
        bytes: 1 << 20,
        handshake_time: Duration::from_secs(2),
        ..ServerLimits::default()
    };
    let stage = Stage::new(vec![Export::new("vda", bytes(&disk))], limits);
    let mut greedy = stage.chosen().await;
    for cookie in 0..50 {
        greedy.write_all(&read(cookie, 0, 8 << 20)).await.unwrap();
    }
    let _silent = UnixStream::connect(stage.socket()).await.unwrap();
    let mut confused = UnixStream::connect(stage.socket()).await.unwrap();
    confused.write_all(&[0xff; 100]).await.unwrap();
    assert_reads(&stage.socket(), "vda", &disk).await;
    // The greedy one may have its time. The silent one has chosen nothing.
    let given_up = async {
        while stage.server.clients() > 1 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), given_up).await.unwrap();
    drop(greedy);
}

#[tokio::test]
async fn a_client_too_many_is_refused_and_nobody_stays_when_the_server_stops() {
    let limits = ServerLimits {
        clients: 1,
        ..ServerLimits::default()
    };
    let stage = Stage::new(vec![Export::new("vda", bytes(&disk()))], limits);
    let mut first = stage.chosen().await;
    let mut second = UnixStream::connect(stage.socket()).await.unwrap();
    assert_eq!(second.read(&mut [0; 10]).await.unwrap(), 0);
    stage.stop.cancel();
    assert_eq!(first.read(&mut [0; 10]).await.unwrap(), 0);
}
