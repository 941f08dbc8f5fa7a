//! The worker's end of a process that serves a point.

use std::io;
use std::path::Path;

use serde::Serialize;
use tokio::io::BufReader;
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use super::Served;
use super::asking::{Question, Said};
use super::orders::{Answer, Orders};
use crate::detached::{Apart, lines};
use crate::processes::{Word, is_dead};

/// A process that serves a point. It does not end when this is dropped.
pub struct Client {
    /// What it serves.
    pub disks: Vec<Served>,
    reader: BufReader<OwnedReadHalf>,
    writer: OwnedWriteHalf,
}

impl Client {
    /// Finds the process that listens at a socket. None: it has ended, or could not begin.
    pub async fn find(words: &Path) -> io::Result<Option<Self>> {
        let found = async { Self::hear(UnixStream::connect(words).await?, &Word::Tell).await };
        match found.await {
            Ok(found) => Ok(found.and_then(Result::ok)),
            Err(error) if is_dead(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Begins a process. After an error there is none.
    pub async fn begin(apart: &Apart, orders: &Orders) -> io::Result<Self> {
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

    /// What the process asks next; none: it has ended, however it did. A question is lost when the future is dropped.
    pub async fn asked(&mut self) -> Option<Question> {
        lines::read(&mut self.reader).await.ok().flatten()
    }

    /// Tells it something. Whether it has ended, the next question says.
    pub async fn say(&mut self, said: &Said) {
        let _ = lines::write(&mut self.writer, said).await;
    }
}
