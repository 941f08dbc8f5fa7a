//! What the log knows of a vault's points, and what a worker finds of them in the store.

use std::collections::BTreeMap;

use bytes::Bytes;
use tresor_proto::damage::Damage;
use tresor_storage::catalogue::{NamedStore, SoftDeletion};
use tresor_storage::ids::ListId;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};
use tresor_vocabulary::lineage::Lineage;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CatalogueContent {
    /// The vault's soft-deleted points.
    pub hidden: BTreeMap<PointId, SoftDeletion>,
    /// The time of this snapshot, RFC 3339.
    pub written_at: String,
    /// The coordinator's encoded rows about the vault.
    pub state: Bytes,
    /// Held points, with the reasons.
    pub held: BTreeMap<PointId, String>,
    pub damage: Damage,
    /// Points whose dates in the log may be wrong. The worker must report their manifests before it uploads the catalogue.
    pub undated: Vec<LoggedPoint>,
    /// The pack list in effect.
    pub list: Option<ListId>,
    /// All stores of the vault, if it has several.
    pub stores: Vec<NamedStore>,
    pub site_record: Bytes,
    pub term: u64,
    /// The protections that the vault's next owner inherits.
    pub protections: Vec<Bytes>,
    /// The held and soft-deleted points beyond the bounds of a catalogue.
    #[doc(hidden)]
    pub overflow: tresor_storage::catalogue::overflow::Overflow,
}

/// The log's record of a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedPoint {
    pub point: PointId,
    pub item: ItemId,
    /// The BLAKE3 of the manifest.
    pub manifest: [u8; 32],
    /// When the point was soft-deleted, RFC 3339; none: visible.
    pub hidden_at: Option<String>,
    /// Set if the log has purged the point and knows only its name. The value is the entry that requested early deletion of its data, or 0.
    pub given_up: Option<u64>,
}

/// A point found in a vault, which the log does not know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptedPoint {
    pub point: PointId,
    pub item: ItemId,
    pub item_name: String,
    /// When the point was made, RFC 3339.
    pub time: String,
    /// RFC 3339.
    pub keep_until: Option<String>,
    /// The reason for a legal hold.
    pub held: Option<String>,
    /// The BLAKE3 of the manifest.
    pub manifest: [u8; 32],
    pub consistency: Consistency,
    /// When the point was soft-deleted, RFC 3339; none: visible.
    pub hidden_at: Option<String>,
    /// The point's session, if this cluster issued it. While that is open, the log skips the point, because the session may still commit it.
    pub session: Option<SessionId>,
    pub lineage: Lineage,
}
