//! Repairs damaged objects by overwriting them atomically.
//!
//! ◆ Never delete and recreate an object. A retried delete may arrive late, and would then remove the new object.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use tresor_vocabulary::ids::VaultId;

use super::{CopyOutcome, ObjectToCopy, SourceLookup, Sources};
use crate::backend::{Backend, BackendError, uncached};
use crate::bounds::PACK_MAX;
use crate::error::{ErrorContext, FormatError, Result};
use crate::ids::PackId;
use crate::pack::{PackShape, TRAILER};
use crate::seal::{FrameHeader, FrameKind, OBJECT_HEADER};
use crate::tasks::finished;
use crate::vault::names;

/// Overwrites a damaged pack with an intact one. If no store has one, the pack is assembled from the intact frames of all copies.
///
/// ◆ The caller must ensure that no pack list calls the pack gone.
pub async fn mend(from: &Sources<'_>, to: &dyn Backend, pack: PackId) -> Result<CopyOutcome> {
    let wanted = from.wanted(names::pack(pack), None);
    from.mend(to, &wanted).await
}

/// Overwrites an object other than a pack with a source's copy, unless both are equal. `hash` is its BLAKE3, if known.
pub async fn mend_object(
    from: &Sources<'_>,
    to: &dyn Backend,
    name: &str,
    hash: Option<[u8; 32]>,
) -> Result<CopyOutcome> {
    let wanted = from.wanted(name.to_owned(), hash);
    from.mend(to, &wanted).await
}

impl Sources<'_> {
    pub(super) async fn mend(&self, to: &dyn Backend, wanted: &ObjectToCopy) -> Result<CopyOutcome> {
        let there = match uncached(wanted.read_from(to)).await {
            Ok(bytes) => Some(bytes),
            Err(BackendError::NotFound(..)) => None,
            // An oversized or unreadable object is not a usable copy.
            Err(BackendError::TooLarge(..) | BackendError::Unreadable(..)) => None,
            Err(error) => return Err(error).doing(|| format!("repair {}", wanted.name)),
        };
        if let (Some(_), Some(bytes)) = (wanted.pack(), &there)
            && wanted.check(bytes).await.is_ok()
        {
            return Ok(CopyOutcome::There);
        }
        let whole = match (self.find(wanted).await?, wanted.pack()) {
            (SourceLookup::Whole(bytes), _) => Some(bytes),
            (SourceLookup::Missing, _) if there.is_none() => return Ok(CopyOutcome::Missing),
            (SourceLookup::Damaged(mut copies), Some(pack)) => {
                copies.extend(there.clone());
                let vault = wanted.vault;
                // This hashes the pack, possibly several times.
                let joined = tresor_runtime::spawn_blocking(move || join_frames(vault, pack, &copies));
                finished(joined.await).flatten()
            }
            (SourceLookup::Damaged(_) | SourceLookup::Missing, _) => None,
        };
        let Some(whole) = whole else {
            return Ok(CopyOutcome::Damaged);
        };
        if there.as_ref() == Some(&whole) {
            return Ok(CopyOutcome::There);
        }
        let put = to.overwrite(&wanted.name, std::slice::from_ref(&whole)).await;
        put.doing(|| format!("repair {}", wanted.name))?;
        tracing::info!(object = wanted.name, "replaced damaged data");
        drop(there);
        // ◆ This store has damaged an object before, so the repair counts only once all of it has come back.
        let stored = uncached(wanted.read_from(to))
            .await
            .doing(|| format!("read back {}", wanted.name))?;
        match stored == whole {
            true => Ok(CopyOutcome::Put(whole.len() as u64)),
            false => Err(FormatError::Checksum("object as the store gives it back")).doing(|| wanted.doing()),
        }
    }
}

/// Assembles a pack from the intact frames of damaged copies. Returns `None` if some part is damaged in all copies.
fn join_frames(vault: VaultId, pack: PackId, copies: &[Bytes]) -> Option<Bytes> {
    let mut joined = vec![0; OBJECT_HEADER];
    for number in 0.. {
        let good = |copy: &Bytes| {
            let rest = copy.get(joined.len()..)?;
            let frame = FrameHeader::parse(rest).ok()?;
            let is_good = frame.number == number && frame.check(rest).is_ok();
            is_good.then(|| (frame.kind, copy.slice(joined.len()..joined.len() + frame.length())))
        };
        let (kind, frame) = copies.iter().find_map(good)?;
        joined.extend_from_slice(&frame);
        if joined.len() > PACK_MAX {
            return None;
        }
        if kind == FrameKind::Footer {
            break;
        }
    }
    // Header and trailer have no checksums of their own. So try each combination against the hash in the trailer.
    let end = joined.len();
    joined.resize(end + TRAILER, 0);
    let all = |place: Range<usize>| -> BTreeSet<&[u8]> {
        let parts = copies.iter().filter_map(|copy| copy.get(place.clone()));
        parts.collect()
    };
    let headers = all(0..OBJECT_HEADER);
    for trailer in all(end..end + TRAILER) {
        joined[end..].copy_from_slice(trailer);
        for header in &headers {
            joined[..OBJECT_HEADER].copy_from_slice(header);
            if PackShape::check(vault, pack, &joined).is_ok() {
                return Some(joined.into());
            }
        }
    }
    None
}
