//! Checks the paths and disk formats in a lease.

use std::path::{Path, PathBuf};

use tresor_worker_disk::source::{DiskFormat, SourceSpec, is_nbd};

use super::job_error::JobError;

pub fn source_spec(path: &str, format: &str, allow_live: bool, allow_backing: bool) -> Result<SourceSpec, JobError> {
    Ok(SourceSpec {
        path: if is_nbd(Path::new(path)) {
            path.into()
        } else {
            host_path(path)?
        },
        format: disk_format(format)?,
        allow_live,
        allow_backing,
    })
}

/// Requires an absolute path, because a relative one would depend on how the worker was started.
pub fn host_path(text: &str) -> Result<PathBuf, JobError> {
    let path = Path::new(text);
    if path.is_absolute() {
        return Ok(path.to_owned());
    }
    Err(JobError::Lease(format!("{text:?} is not an absolute path")))
}

/// Parses a format's name; none: by the extension.
pub fn disk_format(text: &str) -> Result<Option<DiskFormat>, JobError> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse()
        .map(Some)
        .map_err(|error| JobError::Lease(format!("{error}")))
}
