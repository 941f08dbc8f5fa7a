//! Serves an image through our own `qemu-nbd`, and connects our client to it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use tokio::net::UnixStream;
use tresor_worker_host::blocking::blocking;
use tresor_worker_nbd::{CONNECTIONS, NbdClient, NbdError, NbdOptions, NbdStream};

use super::server::Server;
use super::{Node, QemuError};
use crate::nfs::Owner;

const PROGRAM: &str = "qemu-nbd";

/// The timeout for opening an image; QEMU reads its tables first.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);
/// The request timeout. It allows for a slow disk on a busy host, but not for a dead one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for closing, which flushes all unwritten data.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(900);
/// After a disconnect, the wait for the server to exit and report why.
const LAST_WORDS: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// For reading, through the page cache.
    Read,
    /// For reading with direct I/O.
    ReadDirect,
    Write,
    /// For filling a new, unpublished image. Flushes are ignored, because the formats' write ordering is several times slower and useless here.
    /// The file is synced before it is published.
    Fill,
}

impl Access {
    fn is_read_only(self) -> bool {
        matches!(self, Self::Read | Self::ReadDirect)
    }
}

#[derive(Debug)]
pub struct QemuExport {
    pub client: NbdClient,
    server: Server,
}

impl QemuExport {
    /// Starts a server for the image and connects to it.
    pub async fn open(node: &Node, access: Access) -> Result<Self, QemuError> {
        Self::start(node, access, None).await
    }

    /// Opens the image read-only, and also exports a dirty bitmap, given by its name and that of its metadata context.
    ///
    /// ◆ The node must have no backing image, because the server would also take a bitmap of that name from there.
    pub async fn open_marked(node: &Node, bitmap: (&str, String)) -> Result<Self, QemuError> {
        debug_assert!(node.backing.is_none());
        Self::start(node, Access::Read, Some(bitmap)).await
    }

    async fn start(node: &Node, access: Access, bitmap: Option<(&str, String)>) -> Result<Self, QemuError> {
        let name = node.pseudo_name(access.is_read_only()).ok_or(QemuError::Name)?;
        Self::start_named(name, node.paths(), node.secrets(), access, bitmap).await
    }

    /// Serves the image that QEMU calls `name`. `files` are the paths in its backing chain.
    pub(super) async fn start_named(
        name: String,
        files: Vec<PathBuf>,
        secrets: BTreeSet<String>,
        access: Access,
        bitmap: Option<(&str, String)>,
    ) -> Result<Self, QemuError> {
        let cache = match access {
            Access::ReadDirect => "none",
            Access::Read | Access::Write => "writeback",
            Access::Fill => "unsafe",
        };
        let mut arguments = vec![format!("--shared={CONNECTIONS}"), format!("--cache={cache}")];
        if access.is_read_only() {
            arguments.push("--read-only".to_owned());
        } else {
            arguments.push("--discard=unmap".to_owned());
        }
        arguments.extend(bitmap.iter().map(|(bitmap, _)| format!("--bitmap={bitmap}")));
        arguments.extend(secrets);
        arguments.extend(["--".to_owned(), name]);

        let (server, streams) =
            blocking(move || Server::start(Owner::for_chain(&files), arguments, CONNECTIONS)).await?;
        let streams = streams
            .into_iter()
            .map(|s| UnixStream::from_std(s).map(NbdStream::from));
        let streams = streams
            .collect::<Result<Vec<_>, _>>()
            .map_err(|source| QemuError::Start {
                program: PROGRAM,
                source,
            })?;
        let options = NbdOptions {
            timeout: REQUEST_TIMEOUT,
            handshake_timeout: OPEN_TIMEOUT,
            // Then QEMU accepts any offset and length, and aligns them itself.
            block_sizes: false,
            contexts: bitmap.into_iter().map(|(_, context)| context).collect(),
            ..NbdOptions::default()
        };
        match NbdClient::over(streams, &options).await {
            Ok(client) => Ok(Self { client, server }),
            Err(error) => Err(explain(&server, error).await),
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.server.is_running()
    }

    /// Explains a failed request. If the server has exited, its error output is more informative.
    pub async fn explain(&self, error: NbdError) -> QemuError {
        explain(&self.server, error).await
    }

    /// Disconnects, and waits until the server has flushed everything and exited.
    pub async fn close(&self) -> Result<(), QemuError> {
        self.client.disconnect().await;
        match self.server.ended(CLOSE_TIMEOUT).await {
            Some(ended) if ended.is_success => Ok(()),
            Some(ended) => Err(ended.into_error()),
            None => Err(QemuError::TimedOut {
                program: PROGRAM,
                what: "end",
                after: CLOSE_TIMEOUT,
            }),
        }
    }

    /// Kills the server, and waits until it has exited. That lasts until the kernel has finished its writes.
    pub async fn kill(&self) {
        self.server.kill();
        while self.server.ended(CLOSE_TIMEOUT).await.is_none() {
            tracing::warn!("qemu-nbd does not end although it was killed, because its disk does not answer");
        }
    }
}

async fn explain(server: &Server, error: NbdError) -> QemuError {
    if matches!(error, NbdError::Disconnected { .. })
        && let Some(ended) = server.ended(LAST_WORDS).await
    {
        return ended.into_error();
    }
    QemuError::Nbd { source: error }
}
