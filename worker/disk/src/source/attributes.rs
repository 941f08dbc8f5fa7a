//! What a guest sees of a disk besides its data, its size and its logical sectors.

use serde::{Deserialize, Serialize};

/// The attributes that a VHDX states. Points store them as JSON, so the fields' names are part of the format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DiskAttributes {
    /// Bytes of a physical sector. Databases align their logs to it, and may not start after it has changed.
    pub physical_sector_size: Option<u32>,
    /// The virtual disk id, in the byte order of a VHDX. The guest's SCSI id derives from it.
    pub id: Option<[u8; 16]>,
}
