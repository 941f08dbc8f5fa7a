//! Processes that serve recovery points for workers, as tasks of this process. They outlive workers, and can be killed.

use std::io;
use std::os::unix::net::UnixStream as StdStream;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::net::UnixListener;
use tokio::task::{AbortHandle, JoinHandle};
use tokio_util::sync::CancellationToken;
use tresor_worker::detached::DetachedLauncher;
use tresor_worker::home::StoreConfigs;
use tresor_worker::served::process;

/// A service that starts such a process for each connection.
#[derive(Debug)]
pub struct Servers {
    folder: tempfile::TempDir,
    started: Arc<Mutex<Vec<AbortHandle>>>,
    listening: JoinHandle<()>,
}

impl Drop for Servers {
    fn drop(&mut self) {
        self.listening.abort();
        self.kill();
    }
}

impl Servers {
    /// Starts the service.
    pub fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(folder.path().join("s")).unwrap();
        let started = Arc::new(Mutex::new(Vec::new()));
        let known = Arc::clone(&started);
        let listening = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let serving = process::run(stream, Arc::new(StoreConfigs::default()), CancellationToken::new());
                let serving = tokio::spawn(async move { serving.await.unwrap() });
                let mut known = known.lock().unwrap_or_else(PoisonError::into_inner);
                known.push(serving.abort_handle());
            }
        });
        Self {
            folder,
            started,
            listening,
        }
    }

    /// What a worker is told of it.
    pub fn apart(&self) -> DetachedLauncher {
        DetachedLauncher {
            socket: self.folder.path().join("s"),
            command: Vec::new(),
        }
    }

    /// Kills all that run.
    pub fn kill(&self) {
        let mut started = self.started.lock().unwrap_or_else(PoisonError::into_inner);
        for process in started.drain(..) {
            process.abort();
        }
    }

    /// How many run.
    pub fn count(&self) -> usize {
        let started = self.started.lock().unwrap_or_else(PoisonError::into_inner);
        started.iter().filter(|process| !process.is_finished()).count()
    }
}

/// Whether somebody listens at a socket.
pub fn is_served(socket: &std::path::Path) -> bool {
    match StdStream::connect(socket) {
        Ok(_) => true,
        Err(error) => {
            let is_dead = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused);
            assert!(is_dead, "{error}");
            false
        }
    }
}
