//! Maps `errno` values to backend errors.

use rustix::io::Errno;

use crate::backend::{BackendError, Cause};

pub(super) fn map_errno(operation: &'static str, name: &str, errno: Errno) -> BackendError {
    let name = name.to_owned();
    let source: Cause = Box::new(std::io::Error::from(errno));
    match errno {
        Errno::NOENT | Errno::NOTDIR => BackendError::NotFound(name),
        Errno::EXIST => BackendError::Exists(name),
        Errno::ACCESS | Errno::PERM | Errno::ROFS => BackendError::Denied(operation, name, source),
        Errno::NOSPC | Errno::DQUOT => BackendError::Full(operation, name, source),
        // A network file system lost its server, or the host is temporarily out of a resource.
        Errno::TIMEDOUT
        | Errno::AGAIN
        | Errno::INTR
        | Errno::BUSY
        | Errno::NFILE
        | Errno::MFILE
        | Errno::NOMEM
        | Errno::NOBUFS
        | Errno::STALE
        | Errno::CONNREFUSED
        | Errno::CONNRESET
        | Errno::CONNABORTED
        | Errno::NOTCONN
        | Errno::HOSTDOWN
        | Errno::HOSTUNREACH
        | Errno::NETDOWN
        | Errno::NETUNREACH => BackendError::unavailable(operation, name, source),
        // This includes EIO. For a read, `media` then decides whether it is damage.
        _ => BackendError::refused(operation, name, source),
    }
}
