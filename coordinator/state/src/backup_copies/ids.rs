//! Derives the ids of copies from the ids of their sources.
//!
//! So a cluster that takes both vaults over finds the same copy item, and knows which points it already has.

use std::ops::RangeInclusive;

use tresor_vocabulary::ids::{ItemId, PointId, VaultId};

use super::CopyRole;

/// The leading bytes that all attempts to copy one point have in common.
const COMMON_BYTES: usize = 10;

fn derive(context: &str, parts: [[u8; 16]; 2]) -> [u8; 16] {
    *blake3::derive_key(context, parts.as_flattened())
        .first_chunk()
        .expect("a hash has 32 bytes")
}

pub(super) fn copy_item(source: ItemId, vault: VaultId, role: CopyRole) -> ItemId {
    let context = match role {
        CopyRole::Copies => "tresor 2026 id of a copy item",
        CopyRole::MoveTarget | CopyRole::MoveRemainder => "tresor 2026 id of a moved item",
    };
    ItemId(derive(context, [source.0, vault.0]))
}

/// ◆ Each attempt gets its own id. With one id, a late worker would replace or delete the manifest of the attempt that committed.
pub(crate) fn copy_point(origin: PointId, copy_item: ItemId, attempt: u64) -> PointId {
    let mut id = derive("tresor 2026 id of a backup copy", [origin.0, copy_item.0]);
    id[COMMON_BYTES..].copy_from_slice(&attempt.to_le_bytes()[..16 - COMMON_BYTES]);
    PointId(id)
}

/// The ids that other attempts give to the same copy.
pub(crate) fn twins(copy: PointId) -> RangeInclusive<PointId> {
    let [first, last] = [0, u8::MAX].map(|byte| {
        let mut id = copy;
        id.0[COMMON_BYTES..].fill(byte);
        id
    });
    first..=last
}
