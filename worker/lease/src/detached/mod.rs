//! Processes that outlive the process that started them.

pub mod lines;

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;

use rustix::fs::FileType;
use tokio::net::UnixStream;
use tokio::process::Command;

#[doc(hidden)]
pub use crate::released::detached::*;

/// Starts detached processes through a service on this host, which spawns one per connection. Without that service, this process spawns
/// them itself. They still outlive it, unless it is a systemd service: systemd kills all processes of a service that has ended.
#[derive(Debug, Clone)]
pub struct DetachedLauncher {
    /// The service's socket.
    pub socket: PathBuf,
    /// The program and its arguments. It serves the socket that it gets as standard input.
    pub command: Vec<OsString>,
}

impl DetachedLauncher {
    /// Starts a process and connects to it. Fails only if the service does not answer and the program cannot be spawned either.
    pub async fn start(&self) -> io::Result<UnixStream> {
        match UnixStream::connect(&self.socket).await {
            Ok(stream) => return Ok(stream),
            Err(error) if error.kind() == io::ErrorKind::NotFound && !is_service() => {}
            Err(error) => tracing::warn!(
                socket = %self.socket.display(),
                %error,
                "the service with this socket does not answer, so this process starts the program itself; systemd kills that when this service is killed"
            ),
        }
        let Some((program, arguments)) = self.command.split_first() else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let (near, far) = std::os::unix::net::UnixStream::pair()?;
        near.set_nonblocking(true)?;
        // The child is not killed with its parent, and leaves this session itself.
        Command::new(program)
            .args(arguments)
            .stdin(Stdio::from(OwnedFd::from(far)))
            .stdout(Stdio::null())
            .stderr(log())
            .spawn()?;
        UnixStream::from_std(near)
    }
}

/// The child inherits stderr, unless that is a pipe. A pipe's reader waits for EOF, and the child may run for a long time.
fn log() -> Stdio {
    let found = rustix::fs::fstat(io::stderr());
    match found.map(|found| FileType::from_raw_mode(found.st_mode)) {
        Ok(FileType::Fifo) | Err(_) => Stdio::null(),
        Ok(_) => Stdio::inherit(),
    }
}

/// Whether systemd has started this process as a service.
fn is_service() -> bool {
    let started = std::env::var("SYSTEMD_EXEC_PID");
    started.is_ok_and(|id| id == std::process::id().to_string())
}
