//! Refuses to write to a file that other images need.

use super::{SinkError, SinkSpec};
use crate::source::{DependentImage, DiskFormat, image_above};

/// The most levels of dependent images that are followed.
const STEPS_MAX: usize = 8;

/// Refuses a target that is another image's backing file, because that image's content would change.
/// An extent file may be overwritten raw with the same length, if no other image depends on the image that it belongs to.
pub(super) fn refuse(spec: &SinkSpec) -> Result<(), SinkError> {
    let failed = |source| SinkError::from_io("look beside", &spec.path, source);
    let mut target = spec.path.clone();
    for _ in 0..STEPS_MAX {
        let Some(DependentImage { path, has_part }) = image_above(&target).map_err(failed)? else {
            return Ok(());
        };
        let stays_a_part =
            has_part && spec.format() == DiskFormat::Raw && spec.path.metadata().map_err(failed)?.len() == spec.size;
        if !stays_a_part {
            return Err(SinkError::Below {
                path: spec.path.clone(),
                above: path,
                is_part: has_part,
            });
        }
        target = path;
    }
    Ok(())
}
