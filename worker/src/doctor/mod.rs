//! The checks of `tresor doctor`, and the messages that ask a service for them.
//!
//! Each service runs its own checks. Only that process has the unit's mounts, groups, capabilities and settings.

pub mod host;
mod images;

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::io::{BufReader, Interest};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tresor_worker_lease::detached::lines;

/// The name of the socket in a service's runtime directory.
pub const SOCKET: &str = "doctor";
/// The timeout of one check. libvirt's own calls time out earlier, with a better message.
const CHECK_TIMEOUT: Duration = Duration::from_secs(50);
/// The timeout of a service's answer. Its checks run concurrently.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a request, which the client has ready.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// What a finding is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "docs/operations/setup.md describes each check")]
pub enum Check {
    Setup,
    Service,
    Coordinators,
    Peers,
    Stores,
    Conditions,
    Disk,
    Tools,
    Libvirt,
    Scratch,
    Restores,
    Drills,
    Files,
    Images,
}

/// The result of a check, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// The check has passed.
    Ok,
    /// An optional feature is missing, or the check could not decide.
    Warning,
    /// Work of this host's roles would fail.
    Failed,
}

/// One line of the report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// What was checked.
    pub check: Check,
    /// Its result.
    pub outcome: Outcome,
    /// What the check has seen.
    pub message: String,
    /// What to do. Only a passed check has none.
    pub cure: Option<String>,
}

/// What the host's roles expect of a service.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Expectations {
    /// The service must use libvirt.
    pub libvirt: bool,
    /// Restores must be able to write in these directories.
    pub restore_directories: Vec<PathBuf>,
    /// Guards must be able to clean up in this directory.
    pub scratch_directory: Option<PathBuf>,
    /// Stores may be created in these directories.
    pub store_directories: Vec<PathBuf>,
}

impl Check {
    /// A passed check.
    pub fn ok(self, message: impl Into<String>) -> Finding {
        self.finding(Outcome::Ok, message.into(), None)
    }

    /// A finding that does not fail the report.
    pub fn warning(self, message: impl Into<String>, cure: impl Into<String>) -> Finding {
        self.finding(Outcome::Warning, message.into(), Some(cure.into()))
    }

    /// A failed check.
    pub fn failed(self, message: impl Into<String>, cure: impl Into<String>) -> Finding {
        self.finding(Outcome::Failed, message.into(), Some(cure.into()))
    }

    fn finding(self, outcome: Outcome, message: String, cure: Option<String>) -> Finding {
        Finding {
            check: self,
            outcome,
            message,
            cure,
        }
    }

    /// Turns a check that hangs into a failure, so that it hides no other finding.
    pub(crate) async fn in_time(self, check: BoxFuture<'_, Vec<Finding>>) -> Vec<Finding> {
        timeout(CHECK_TIMEOUT, check).await.unwrap_or_else(|_| {
            let message = format!("the check has not ended within {} s", CHECK_TIMEOUT.as_secs());
            vec![self.failed(message, "look for a hung mount or daemon on this host")]
        })
    }
}

/// The socket of this process, if systemd runs it with a runtime directory.
pub fn socket_of_service() -> Option<PathBuf> {
    let directories = std::env::var_os("RUNTIME_DIRECTORY")?;
    Some(std::env::split_paths(&directories).next()?.join(SOCKET))
}

/// Asks the service behind a socket for its findings.
pub async fn ask(socket: &Path, expected: &Expectations) -> io::Result<Vec<Finding>> {
    let asking = async {
        let mut stream = BufReader::new(UnixStream::connect(socket).await?);
        lines::write(&mut stream, &[expected]).await?;
        let findings = lines::read(&mut stream).await?;
        findings.ok_or_else(|| io::Error::other("it closed the connection"))
    };
    timeout(ANSWER_TIMEOUT, asking).await?
}

/// Whether a connection to a guard or an export process asks for checks. That request is a JSON array, and no order of a worker is.
pub async fn is_requested(stream: &UnixStream) -> bool {
    let mut first = [0_u8];
    let peek = || Ok(rustix::net::recv(stream, &mut first, rustix::net::RecvFlags::PEEK)?);
    let peeked = timeout(REQUEST_TIMEOUT, stream.async_io(Interest::READABLE, peek)).await;
    matches!(peeked, Ok(Ok(_))) && first == *b"["
}

/// Answers the request of one connection.
pub async fn answer<'a>(stream: UnixStream, examine: impl FnOnce(Expectations) -> BoxFuture<'a, Vec<Finding>>) {
    let mut stream = BufReader::new(stream);
    let request = timeout(REQUEST_TIMEOUT, lines::read::<[Expectations; 1]>(&mut stream)).await;
    if let Ok(Ok(Some([expected]))) = request {
        // The client may have been interrupted.
        let _ = lines::write(&mut stream, &examine(expected).await).await;
    }
}

/// Answers requests at `socket` until the handle is dropped. A service also works without this socket, so an error is only logged.
pub fn listen<F>(socket: &Path, examine: F) -> Option<AbortOnDropHandle<()>>
where
    F: FnOnce(Expectations) -> BoxFuture<'static, Vec<Finding>> + Clone + Send + 'static,
{
    let bound = UnixListener::bind(socket).and_then(|listener| {
        std::fs::set_permissions(socket, std::fs::Permissions::from_mode(0o600))?;
        Ok(listener)
    });
    let listener = bound
        .inspect_err(|error| tracing::warn!(%error, socket = %socket.display(), "could not listen for host checks"))
        .ok()?;
    Some(AbortOnDropHandle::new(tokio::spawn(async move {
        let mut answers = JoinSet::new();
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(answers.spawn(answer(stream, examine.clone()))),
                // The process may be out of descriptors for a while.
                Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
            }
            while answers.try_join_next().is_some() {}
        }
    })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_check_that_hangs_fails() {
        let findings = Check::Scratch.in_time(Box::pin(std::future::pending())).await;
        assert_eq!(
            (findings[0].check, findings[0].outcome),
            (Check::Scratch, Outcome::Failed)
        );
    }
}
