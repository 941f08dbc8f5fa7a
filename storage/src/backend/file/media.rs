//! Tells a bad sector from an outage. A soft NFS mount and a detached disk also give EIO, but for every file.
//!
//! So a read error is damage only if it repeats, and the disk reads another object before and after that.

use std::fs::File;
use std::io::{self, Read as _};
use std::ops::Range;
use std::os::fd::OwnedFd;

use bytes::Bytes;
use rustix::fs::{Advice, Dir, Mode};
use rustix::io::Errno;

use super::{FOLDER, FileBackend, Root};
use crate::backend::{BackendError, Cause};
use crate::vault::names;

impl FileBackend {
    /// As [`Self::fetch`], but fails with [`BackendError::Unreadable`] for a lasting error of the medium.
    pub(super) async fn fetch_confirmed(
        &self,
        name: &str,
        open: impl FnOnce(&Root, &str) -> Result<(OwnedFd, Range<u64>), BackendError> + Clone + Send + 'static,
    ) -> Result<Bytes, BackendError> {
        let mut has_failed = false;
        loop {
            let cause = match self.fetch(name, open.clone()).await {
                Err(BackendError::Refused(_, _, cause)) if is_media_error(&cause) => cause,
                read => return read,
            };
            let is_online = self.run("read", name, |root, name| Ok(root.reads_other_than(name)));
            if !is_online.await? {
                return Err(BackendError::refused("read", name, cause));
            }
            if has_failed {
                return Err(BackendError::Unreadable(name.to_owned(), cause));
            }
            has_failed = true;
        }
    }
}

/// ext4 and XFS have codes of their own for corrupt metadata.
fn is_media_error(cause: &Cause) -> bool {
    let errno = cause.downcast_ref::<io::Error>().and_then(Errno::from_io_error);
    matches!(errno, Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN))
}

impl Root {
    /// Tries the objects that every store has: its header and its key revisions.
    fn reads_other_than(&self, failed: &str) -> bool {
        let keys = rustix::fs::openat(&self.fd, names::KEYS, FOLDER, Mode::empty()).and_then(Dir::new);
        let revisions = keys.into_iter().flatten().map_while(Result::ok);
        let revisions = revisions.map(|entry| format!("{}{}", names::KEYS, entry.file_name().to_string_lossy()));
        let mut others = std::iter::once(names::HEADER.to_owned()).chain(revisions);
        others.any(|name| name != failed && self.reads_past_cache(&name))
    }

    fn reads_past_cache(&self, name: &str) -> bool {
        let Ok((fd, _)) = self.open_file(name) else {
            return false;
        };
        rustix::fs::fadvise(&fd, 0, None, Advice::DontNeed).is_ok() && File::from(fd).read_exact(&mut [0]).is_ok()
    }
}
