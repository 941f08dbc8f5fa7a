//! Exports a point from the calling process, for as long as that process runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::Vault;
use tresor_vocabulary::ids::{JobId, PointId};
use tresor_worker_disk::qemu::PrivateFolder;
use tresor_worker_hypervisor::processes::Processes;
use tresor_worker_nbd::server::{Listener, Server};
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::files;

use super::disk::ServedDisk;
use super::process::{Process, bind, take};
use super::{ExportEndpoint, Served};
use tresor_worker_disk::nfs;

/// The socket's name in a private directory.
const SOCKET: &str = "nbd";

/// A point exported to clients on this host. Dropping it removes the socket.
pub struct InProcessExport {
    pub disks: Vec<Served>,
    point: PointId,
    opened: Vec<Arc<ServedDisk>>,
    server: Server,
    listener: UnixListener,
    _socket: Socket,
}

/// A socket path that is removed on drop.
struct Socket {
    path: PathBuf,
    _folder: Option<PrivateFolder>,
}

impl Drop for Socket {
    fn drop(&mut self) {
        // Ignore errors: the next `bind` replaces a stale socket.
        let _ = nfs::remove_file(&self.path);
    }
}

impl InProcessExport {
    /// Opens the named disks of a point, or all. Without `socket`, listens in a new directory that only this user may enter.
    /// The directory `traces` holds boot traces, and need not exist. Fails if the point has no such disk, or something else is at `socket`.
    pub async fn open(
        vault: &Arc<Vault>,
        point: &Manifest,
        names: &[String],
        socket: Option<&Path>,
        traces: &Path,
    ) -> Result<Self, WorkerError> {
        let (server, opened) = super::open(vault, point, names, traces, None).await?;
        let (path, folder) = match socket {
            Some(path) => {
                let absolute = std::path::absolute(path).map_err(|error| trouble(path, error))?;
                (absolute, None)
            }
            None => {
                let folder = PrivateFolder::new().map_err(|error| trouble(&std::env::temp_dir(), error))?;
                (folder.0.join(SOCKET), Some(folder))
            }
        };
        let listener = bind(&path, None).map_err(|error| trouble(&path, error))?;
        Ok(Self {
            disks: super::served(point, names, ExportEndpoint::Socket(&path))?,
            point: point.point,
            opened,
            server,
            listener,
            _socket: Socket { path, _folder: folder },
        })
    }

    /// Serves until `stop`. `job` is the job that keeps the point for this export, with the directory of the home's worker.
    /// Other processes of the home then see that the job is running, and can end it.
    pub async fn serve(self, job: Option<(JobId, &Path)>, stop: CancellationToken) -> Result<(), WorkerError> {
        let opened = self.opened;
        let serving = self.server.run(Listener::Unix(self.listener), stop.clone());
        let served = async {
            serving.await;
            super::close(&opened).await;
        };
        let Some((job, worker)) = job else {
            served.await;
            return Ok(());
        };
        let (processes, process) = (Processes::open(worker)?, (job, self.point));
        let room = processes.begin(process)?;
        let words = processes.socket(&process);
        let (lock, words) = take(&room, &words).map_err(|error| trouble(&words, error))?;
        let attended = Arc::new(Process::new(&room, stop));
        attended.serves(self.disks, self.server.clone());
        tokio::select! {
            () = served => {}
            () = attended.listen(words) => {}
        }
        drop(lock);
        processes.forget(&process);
        Ok(())
    }
}

fn trouble(path: &Path, error: std::io::Error) -> ControlError {
    files::trouble("could not listen at", path, error)
}
