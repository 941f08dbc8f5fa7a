//! The worker's connection to an export process.

use std::io;
use std::path::Path;

use serde::Serialize;
use tokio::io::BufReader;
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tresor_worker_hypervisor::processes::{ProcessCommand, is_dead};
use tresor_worker_lease::detached::{DetachedLauncher, lines};

use super::Served;
use super::orders::{Answer, Orders};
use super::worker_requests::{ExportRequest, WorkerReply};

/// A connection to an export process. Dropping it does not end the process.
pub struct Client {
    pub disks: Vec<Served>,
    reader: BufReader<OwnedReadHalf>,
    writer: OwnedWriteHalf,
}

impl Client {
    /// Connects to the process behind a control socket. None: it has exited, or failed to start.
    pub async fn find(words: &Path) -> io::Result<Option<Self>> {
        let found = async { Self::hear(UnixStream::connect(words).await?, &ProcessCommand::Tell).await };
        match found.await {
            Ok(found) => Ok(found.and_then(Result::ok)),
            Err(error) if is_dead(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Starts a process. After an error, no process is left.
    pub async fn begin(apart: &DetachedLauncher, orders: &Orders) -> io::Result<Self> {
        let answer = Self::hear(apart.start().await?, orders).await?;
        let answer = answer.unwrap_or_else(|| Err(String::from("it ended at once")));
        answer.map_err(io::Error::other)
    }

    async fn hear(stream: UnixStream, said: &(impl Serialize + Sync)) -> io::Result<Option<Result<Self, String>>> {
        let (reader, mut writer) = stream.into_split();
        let mut reader = BufReader::new(reader);
        lines::write(&mut writer, said).await?;
        let answer = lines::read::<Answer>(&mut reader).await?;
        Ok(answer.map(|answer| answer.map(|disks| Self { disks, reader, writer })))
    }

    /// The process's next request. None: it has exited. Not cancel safe: dropping the future loses a request.
    pub async fn asked(&mut self) -> Option<ExportRequest> {
        lines::read(&mut self.reader).await.ok().flatten()
    }

    /// Sends a message. If the process has exited, the next call of `asked` shows that.
    pub async fn say(&mut self, said: &WorkerReply) {
        let _ = lines::write(&mut self.writer, said).await;
    }
}
