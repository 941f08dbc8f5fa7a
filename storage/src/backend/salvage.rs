//! Reads around bad sectors. They come back as zeros, so checksums then name the damaged frames, and the other frames stay usable.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use super::{Backend, BackendError, range_length};

const SECTOR: u64 = 4096;
/// A disk may take seconds for each failed read. This many isolate four bad sectors in a pack; more sectors cost their neighbours, too.
const SPLITS_MAX: u32 = 56;

/// As [`Backend::read`], but with zeros for unreadable sectors. ◆ The caller must verify the bytes.
pub(crate) async fn salvage(backend: &dyn Backend, name: &str, max: usize) -> Result<Bytes, BackendError> {
    match backend.read(name, max).await {
        Err(BackendError::Unreadable(..)) => {}
        read => return read,
    }
    let length = backend.length(name).await?;
    BackendError::check_length(name, length, max)?;
    Box::pin(bisect(backend, name, 0..length)).await
}

/// As [`salvage`], for a range.
pub(crate) async fn salvage_range(backend: &dyn Backend, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
    match backend.read_range(name, range.clone()).await {
        Err(BackendError::Unreadable(..)) => Box::pin(bisect(backend, name, range)).await,
        read => read,
    }
}

async fn bisect(backend: &dyn Backend, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
    tracing::warn!(
        object = name,
        "the store's disk has unreadable sectors; reading around them"
    );
    let mut bytes = vec![0; range_length(name, &range)?];
    let mut unreadable = VecDeque::from([range.clone()]);
    for _ in 0..SPLITS_MAX {
        let Some(part) = unreadable.pop_front() else { break };
        let middle = part.start + ((part.end - part.start) / 2).next_multiple_of(SECTOR);
        if middle >= part.end {
            continue;
        }
        for half in [part.start..middle, middle..part.end] {
            match backend.read_range(name, half.clone()).await {
                Ok(read) => bytes[(half.start - range.start) as usize..][..read.len()].copy_from_slice(&read),
                Err(BackendError::Unreadable(..)) => unreadable.push_back(half),
                Err(error) => return Err(error),
            }
        }
    }
    Ok(bytes.into())
}
