//! Opens a store's folder, but waits for it only so long.
//!
//! If the server of a share is gone, the share may answer nobody for days, and no call to it can be taken back. So a thread of its own opens the folder, and its caller
//! gives up after a minute. As long as that thread hangs, nobody else asks for this folder. Otherwise each try would leave another thread.

use std::collections::BTreeSet;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long a folder may take to open. A disk that sleeps needs some ten seconds, and so does a share that its first use mounts.
pub(super) const OPENING_MAX: Duration = Duration::from_secs(60);

/// Folders that a thread still waits for, although its caller has given up.
static SILENT: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

fn silent() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    SILENT.lock().unwrap_or_else(PoisonError::into_inner)
}

fn no_answer() -> Error {
    Error::new(
        ErrorKind::TimedOut,
        "the folder does not answer; if it is on a share, check that its server runs",
    )
}

/// Opens a folder with this call. Blocks for `max` at most.
///
/// # Errors
/// Those of the call, and `TimedOut` if the folder does not answer.
pub(super) fn in_time<T: Send + 'static>(
    path: &Path,
    max: Duration,
    open: impl FnOnce(&Path) -> Result<T> + Send + 'static,
) -> Result<T> {
    if silent().contains(path) {
        return Err(no_answer());
    }
    let (tell, told) = sync_channel(1);
    let folder = path.to_owned();
    let opening = move || {
        let opened = open(&folder);
        // The answer comes under the lock. So the caller either gets it, or has noted the folder before this removes it.
        let mut silent = silent();
        silent.remove(&folder);
        let _ = tell.send(opened);
    };
    std::thread::Builder::new()
        .name(String::from("open folder"))
        .spawn(opening)?;
    match told.recv_timeout(max) {
        Ok(opened) => opened,
        Err(RecvTimeoutError::Disconnected) => Err(Error::other("the thread that opens the folder has crashed")),
        Err(RecvTimeoutError::Timeout) => {
            let mut silent = silent();
            told.try_recv().unwrap_or_else(|_| {
                silent.insert(path.to_owned());
                Err(no_answer())
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_does_not_answer_is_given_up_and_asked_again_when_it_has_answered() {
        let (path, short) = (Path::new("/a share without a server"), Duration::from_millis(20));
        let (answers, server) = sync_channel::<()>(0);
        let hangs = in_time(path, short, move |_| {
            let _ = server.recv();
            Ok(())
        });
        let is_late = |opened: Result<()>| opened.is_err_and(|error| error.kind() == ErrorKind::TimedOut);
        assert!(is_late(hangs));
        let long = tresor_testkit::wait::HANG;
        assert!(is_late(in_time(path, long, |_| Ok(()))), "a thread waits for it");
        drop(answers);
        tresor_testkit::wait::until("the folder is asked again", || in_time(path, long, |_| Ok(())).is_ok());
    }

    #[test]
    fn the_error_of_a_folder_is_the_one_of_the_system() {
        let opened = in_time(Path::new("/nowhere at all"), OPENING_MAX, |path| {
            std::fs::metadata(path).map(drop)
        });
        assert!(opened.is_err_and(|error| error.kind() == ErrorKind::NotFound));
    }
}
