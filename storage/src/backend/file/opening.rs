//! Opens a store's directory with a timeout.
//!
//! Calls to a share whose server is down may hang for days, and cannot be cancelled. So a dedicated thread opens the directory.
//! The caller gives up after a minute. While that thread hangs, further opens fail at once. Otherwise each retry would leak a thread.

use std::collections::BTreeSet;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Timeout for opening a directory. A disk's spin-up takes some ten seconds, and so does an automount.
pub(super) const OPENING_MAX: Duration = Duration::from_secs(60);

/// Directories on which a thread still hangs after its caller timed out.
static SILENT: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

fn silent() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    SILENT.lock().unwrap_or_else(PoisonError::into_inner)
}

fn no_answer() -> Error {
    Error::new(
        ErrorKind::TimedOut,
        "the directory does not answer; if it is on a share, check that its server runs",
    )
}

/// Runs `open` on a dedicated thread. Fails with `TimedOut` after `max`.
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
        // Send under the lock. So the caller either gets the result, or has recorded the directory before this removes it.
        let mut silent = silent();
        silent.remove(&folder);
        let _ = tell.send(opened);
    };
    std::thread::Builder::new()
        .name(String::from("open folder"))
        .spawn(opening)?;
    match told.recv_timeout(max) {
        Ok(opened) => opened,
        Err(RecvTimeoutError::Disconnected) => Err(Error::other("the thread that opens the directory has crashed")),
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
