//! Processes that outlive whoever started them.

pub mod lines;

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;

use rustix::fs::FileType;
use tokio::net::UnixStream;
use tokio::process::Command;

/// Where such processes come from: a service of this host starts one for each connection. Where that does not run, this process starts them itself. They outlive it
/// then, too, unless it is a service of systemd, which kills all processes of a service that has ended.
#[derive(Debug, Clone)]
pub struct Apart {
    /// The service's socket.
    pub socket: PathBuf,
    /// A program that serves the socket that is its standard input, and its arguments.
    pub command: Vec<OsString>,
}

impl Apart {
    /// Starts a process, and connects to it.
    ///
    /// # Errors
    /// When the service does not answer, and the program does not start either.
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
        // It is not killed with what started it, and takes itself out of this session.
        Command::new(program)
            .args(arguments)
            .stdin(Stdio::from(OwnedFd::from(far)))
            .stdout(Stdio::null())
            .stderr(log())
            .spawn()?;
        UnixStream::from_std(near)
    }
}

/// Where the processes log: where this one does, but not into a pipe. Whoever reads a pipe waits for its end, and such a process may stay for long.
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
