//! Catalogues: encrypted objects with facts about a vault that its manifests lack. The newest few are kept.
//!
//! A catalogue is complete, so reading the newest one is enough.
//!
//! A cluster's state for a large vault does not fit into one object, so it is split into parts beside the catalogue.
//! All parts are written before the catalogue, which has their names and hashes. So a reader finds all parts, or sees which are missing.
//! Soft-deleted and held points are in the catalogue itself, so that readers without a cluster need only one object. `overflow` has those beyond its bounds.

#[doc(hidden)]
pub mod overflow;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId, VaultId};

use crate::bounds::{FRAME_PLAIN_MAX, SHORT_TEXT_MAX, SMALL_OBJECT_MAX, STORES_MAX, URL_MAX};
use crate::error::{FormatError, Result};
use crate::ids::{ClusterId, ListId, PartId, Writer};
use crate::keys::Keyring;
use crate::seal::{ObjectKind, open_object, seal_object};
use crate::stored;
use crate::vault::names;
use overflow::OVERFLOW_PARTS_MAX;

#[doc(hidden)]
pub use crate::released::catalogue::*;

const VERSION: u32 = 1;
/// Number of catalogues to keep. The newest may be damaged, and a reader may still use the one before it.
pub const CATALOGUES_KEPT: usize = 3;
/// Maximum soft-deleted points per catalogue. At about 80 bytes each, they stay well under [`SMALL_OBJECT_MAX`].
pub const HIDDEN_MAX: usize = 150_000;
/// Maximum length of a removal timestamp, in bytes.
const TIME_MAX: usize = 64;
/// Maximum plaintext size, including soft-deleted points and cluster state. With header and tag, a catalogue is still a small object.
pub const CATALOGUE_PLAIN_MAX: usize = SMALL_OBJECT_MAX - (64 << 10);

/// Maximum held points per catalogue. With the longest reasons, they take a third of its size.
pub const HELD_MAX: usize = 20_000;
/// Longest reason of a hold, bytes.
pub const REASON_MAX: usize = 255;
/// Maximum bytes of known-damage records: a thousand spans.
pub const DAMAGE_MAX: usize = 64 << 10;
/// Maximum bytes of cluster state per part.
pub const PART_STATE_MAX: usize = 15 << 20;
/// Maximum parts per catalogue. Their names and hashes take a few kilobytes.
pub const PARTS_MAX: usize = 64;
/// Largest size of a cluster's state. With about 110 bytes for a point, three million points and everything else need a third of it.
pub const STATE_MAX: usize = PARTS_MAX * PART_STATE_MAX;

const _: () = assert!(PART_STATE_MAX + 4096 <= CATALOGUE_PLAIN_MAX);
const _: () = assert!(HIDDEN_MAX * (2 * 18 + TIME_MAX + 8) + DAMAGE_MAX < CATALOGUE_PLAIN_MAX);
const _: () = assert!(CATALOGUE_PLAIN_MAX <= FRAME_PLAIN_MAX);

/// Identifies a catalogue by its writer and a sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct CatalogueId {
    /// The cluster or home.
    pub cluster: ClusterId,
    /// A number that this cluster uses only once: a log index, or a home's session.
    pub index: u64,
}

impl CatalogueId {
    /// The object's name.
    pub fn object_name(self) -> String {
        names::catalogue(self.cluster, self.index)
    }

    /// The object name of one of the catalogue's parts.
    pub fn part_name(self, number: u16) -> String {
        names::catalogue_part(self.cluster, self.index, number)
    }

    fn writer(self) -> Writer {
        Writer::new(self.cluster, SessionId(self.index), PartId::random())
    }
}

/// A soft-deleted point that garbage collection has not deleted yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SoftDeletion {
    /// The item that the point belongs to.
    pub item: ItemId,
    /// When it was removed, RFC 3339.
    pub removed_at: String,
}

/// A catalogue's reference to one part of the cluster state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatePart {
    /// Bytes of state in this part.
    pub length: u32,
    /// BLAKE3 hash of those bytes.
    pub hash: [u8; 32],
}

impl StatePart {
    /// Computes the length and hash of a part.
    pub fn of(state: &[u8]) -> Self {
        Self {
            length: u32::try_from(state.len()).expect("a part has some megabytes"),
            hash: *blake3::hash(state).as_bytes(),
        }
    }
}

/// Vault metadata that the manifests lack.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Catalogue {
    /// Soft-deleted points.
    pub hidden: BTreeMap<PointId, SoftDeletion>,
    /// When this was written, RFC 3339; for display only.
    pub written_at: String,
    /// The cluster's state for this vault, as its coordinator encodes it. Only a coordinator that lost its log reads it. A home leaves it empty.
    /// Never carry it over into a later catalogue, where it would be older than it claims.
    pub cluster_state: Bytes,
    /// The parts that hold the cluster state if it does not fit here.
    pub parts: Vec<StatePart>,
    /// Points under a legal hold, with the reasons, for the vault's next owner. A home carries over what a cluster wrote.
    pub held: BTreeMap<PointId, String>,
    /// Damage that verification found, in spans of 64 bytes (`docs/internals/format.md`). An index rebuild and a takeover need it.
    /// Every writer carries it over, unless it has better information.
    pub damage: Bytes,
    /// The newest valid pack list. ◆ The vault's next owner relies on it, so every writer carries it over.
    pub list: Option<ListId>,
    /// The vault's stores, if it has several, so that any one of them leads to the others. Every writer carries them over.
    pub stores: Vec<NamedStore>,
    /// The recovery plan and its state, which only coordinators decode.
    pub site_record: Bytes,
    /// The term of that plan; 0 without a plan.
    pub term: u64,
    /// The protections that the vault's next owner inherits. Only coordinators decode them.
    pub protections: Vec<Bytes>,
    /// The parts with further held and soft-deleted points.
    #[doc(hidden)]
    pub overflow: Vec<StatePart>,
}

/// One of several stores of a vault, as a catalogue names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedStore {
    /// URL without credentials.
    pub url: String,
    /// Region label; may be empty.
    pub region: String,
    /// An asynchronous replica: copy jobs write to it, and backups do not.
    pub follows: bool,
}

/// Seals one part of the cluster state. Fails with [`FormatError::TooLarge`] above [`PART_STATE_MAX`] bytes, or if the key ring may not seal.
pub fn seal_part(keyring: &Keyring, vault: VaultId, id: CatalogueId, number: u16, state: Bytes) -> Result<Bytes> {
    FormatError::check_bound("part of a catalogue (bytes)", state.len(), PART_STATE_MAX)?;
    let message = stored::CatalogPart {
        format_version: VERSION,
        vault_id: vault.0.to_vec().into(),
        cluster: id.cluster.0,
        index: id.index,
        number: number.into(),
        state,
    };
    let name = id.part_name(number);
    seal_object(
        keyring,
        ObjectKind::Catalogue,
        vault,
        id.writer(),
        0,
        &name,
        &message.encode_to_vec(),
    )
}

/// Opens one part of the cluster state. The caller must compare it with the catalogue's [`StatePart`].
/// Fails if the object is another part, is damaged, or has a newer version.
pub fn open_part(keyring: &Keyring, vault: VaultId, id: CatalogueId, number: u16, bytes: &[u8]) -> Result<Bytes> {
    let malformed = |why| FormatError::Malformed("part of a catalogue", why);
    let (header, plain) = open_object(keyring, ObjectKind::Catalogue, vault, &id.part_name(number), bytes)?;
    let message =
        stored::CatalogPart::decode(plain.as_slice()).map_err(|_| malformed("is not the message it must be"))?;
    FormatError::check_version("catalogue version", message.format_version, VERSION)?;
    let is_it = message.cluster == id.cluster.0
        && message.index == id.index
        && message.number == u32::from(number)
        && message.vault_id == vault.0.as_slice()
        && header.writer.cluster == id.cluster;
    if !is_it {
        return Err(malformed("belongs elsewhere than its name says").into());
    }
    FormatError::check_bound("part of a catalogue (bytes)", message.state.len(), PART_STATE_MAX)?;
    Ok(message.state)
}

/// Sorts catalogues, the authoritative one first. `claims` are the numbers of the claims on the vault.
///
/// The order is by claim, as claims rank, and then by the cluster's index, highest first.
/// A former owner may still write a catalogue during a takeover, but that never hides the new owner's decisions.
/// The new owner continues from the former one's last catalogue. A cluster without a claim comes last, because no honest writer lacks one.
pub fn newest_first(mut catalogues: Vec<CatalogueId>, claims: &[(u64, ClusterId)]) -> Vec<CatalogueId> {
    let claim = |cluster| {
        claims
            .iter()
            .filter(|(_, of)| *of == cluster)
            .map(|(number, _)| *number)
            .max()
    };
    catalogues.sort_by_cached_key(|c| Reverse((claim(c.cluster), Reverse(c.cluster), c.index)));
    catalogues
}

impl Catalogue {
    /// Seals the catalogue under the name of `id`.
    /// Fails with [`FormatError::TooLarge`] above [`HIDDEN_MAX`] points or [`CATALOGUE_PLAIN_MAX`] bytes, or if the key ring may not seal.
    pub fn seal(&self, keyring: &Keyring, vault: VaultId, id: CatalogueId) -> Result<Bytes> {
        FormatError::check_bound("removed points in a catalogue", self.hidden.len(), HIDDEN_MAX)?;
        FormatError::check_bound("held points in a catalogue", self.held.len(), HELD_MAX)?;
        FormatError::check_bound("parts of a catalogue", self.parts.len(), PARTS_MAX)?;
        FormatError::check_bound("known damage in a catalogue (bytes)", self.damage.len(), DAMAGE_MAX)?;
        FormatError::check_bound("stores in a catalogue", self.stores.len(), STORES_MAX)?;
        let stores = self.stores.iter().map(|store| stored::VaultStore {
            url: store.url.clone(),
            region: store.region.clone(),
            follows: store.follows,
        });
        FormatError::check_bound("overflow of a catalogue", self.overflow.len(), OVERFLOW_PARTS_MAX)?;
        let part = |part: &StatePart| stored::StatePart {
            length: part.length,
            hash: part.hash.to_vec().into(),
        };
        let message = stored::Catalog {
            format_version: VERSION,
            vault_id: vault.0.to_vec().into(),
            cluster: id.cluster.0,
            index: id.index,
            hidden: self.hidden.iter().map(hidden_message).collect(),
            written_at: self.written_at.clone(),
            cluster_state: self.cluster_state.clone(),
            parts: self.parts.iter().map(part).collect(),
            overflow: self.overflow.iter().map(part).collect(),
            held: self.held.iter().map(held_message).collect(),
            damage: self.damage.clone(),
            list: self.list.map(|list| stored::ListName {
                cluster: list.cluster.0,
                begin: list.begin,
                session: list.session.0,
            }),
            stores: stores.collect(),
            site_record: self.site_record.clone(),
            term: self.term,
            protections: self.protections.clone(),
        };
        let plain = message.encode_to_vec();
        FormatError::check_bound("catalogue (bytes)", plain.len(), CATALOGUE_PLAIN_MAX)?;
        seal_object(
            keyring,
            ObjectKind::Catalogue,
            vault,
            id.writer(),
            0,
            &id.object_name(),
            &plain,
        )
    }

    /// Opens a stored catalogue. Fails if it belongs to another vault or `id`, is damaged, or has a newer version.
    pub fn open(keyring: &Keyring, vault: VaultId, id: CatalogueId, bytes: &[u8]) -> Result<Self> {
        let (header, plain) = open_object(keyring, ObjectKind::Catalogue, vault, &id.object_name(), bytes)?;
        let message =
            stored::Catalog::decode(plain.as_slice()).map_err(|_| malformed("is not the message it must be"))?;
        FormatError::check_version("catalogue version", message.format_version, VERSION)?;
        let said = CatalogueId {
            cluster: ClusterId(message.cluster),
            index: message.index,
        };
        if said != id || message.vault_id != vault.0.as_slice() || header.writer.cluster != id.cluster {
            return Err(malformed("belongs elsewhere than its name says").into());
        }
        FormatError::check_bound("removed points in a catalogue", message.hidden.len(), HIDDEN_MAX)?;
        let hidden = read_hidden(message.hidden)?;
        FormatError::check_bound("held points in a catalogue", message.held.len(), HELD_MAX)?;
        let held = read_held(message.held)?;
        let parts = read_parts(&message.parts, PARTS_MAX)?;
        if !parts.is_empty() && !message.cluster_state.is_empty() {
            return Err(malformed("has its state twice").into());
        }
        FormatError::check_bound("known damage in a catalogue (bytes)", message.damage.len(), DAMAGE_MAX)?;
        FormatError::check_bound("stores in a catalogue", message.stores.len(), STORES_MAX)?;
        let mut stores = Vec::with_capacity(message.stores.len());
        for stored::VaultStore { url, region, follows } in message.stores {
            if url.len() > URL_MAX || region.len() > SHORT_TEXT_MAX {
                return Err(malformed("a store has a longer name than stores have").into());
            }
            stores.push(NamedStore { url, region, follows });
        }
        Ok(Self {
            hidden,
            written_at: message.written_at,
            cluster_state: message.cluster_state,
            parts,
            held,
            damage: message.damage,
            site_record: message.site_record,
            term: message.term,
            protections: message.protections,
            overflow: read_parts(&message.overflow, OVERFLOW_PARTS_MAX)?,
            list: message.list.map(|list| ListId {
                cluster: ClusterId(list.cluster),
                begin: list.begin,
                session: SessionId(list.session),
            }),
            stores,
        })
    }

    /// Whether the catalogue contains a coordinator's state.
    pub fn is_of_cluster(&self) -> bool {
        !self.cluster_state.is_empty() || !self.parts.is_empty()
    }
}

fn malformed(why: &'static str) -> FormatError {
    FormatError::Malformed("catalogue", why)
}

fn hidden_message((point, hidden): (&PointId, &SoftDeletion)) -> stored::HiddenPoint {
    stored::HiddenPoint {
        item_id: hidden.item.0.to_vec().into(),
        point_id: point.0.to_vec().into(),
        removed_at: hidden
            .removed_at
            .chars()
            .filter(char::is_ascii)
            .take(TIME_MAX)
            .collect(),
    }
}

fn held_message((point, reason): (&PointId, &String)) -> stored::HeldPoint {
    stored::HeldPoint {
        point_id: point.0.to_vec().into(),
        reason: shortened(reason),
    }
}

fn point_id(bytes: &[u8]) -> Result<PointId, FormatError> {
    PointId::from_slice(bytes).map_err(|_| malformed("a point id is not 16 bytes long"))
}

fn read_hidden(messages: Vec<stored::HiddenPoint>) -> Result<BTreeMap<PointId, SoftDeletion>, FormatError> {
    let read = |hidden: stored::HiddenPoint| {
        let item = ItemId::from_slice(&hidden.item_id).map_err(|_| malformed("an item id is not 16 bytes long"))?;
        let removed_at = hidden
            .removed_at
            .chars()
            .filter(|c| !c.is_control())
            .take(TIME_MAX)
            .collect();
        Ok((point_id(&hidden.point_id)?, SoftDeletion { item, removed_at }))
    };
    messages.into_iter().map(read).collect()
}

fn read_held(messages: Vec<stored::HeldPoint>) -> Result<BTreeMap<PointId, String>, FormatError> {
    let read = |held: stored::HeldPoint| Ok((point_id(&held.point_id)?, shortened(&held.reason)));
    messages.into_iter().map(read).collect()
}

fn read_parts(messages: &[stored::StatePart], max: usize) -> Result<Vec<StatePart>, FormatError> {
    FormatError::check_bound("parts of a catalogue", messages.len(), max)?;
    let read = |part: &stored::StatePart| {
        let hash = <[u8; 32]>::try_from(part.hash.as_ref()).map_err(|_| malformed("a hash is not 32 bytes long"))?;
        FormatError::check_bound("part of a catalogue (bytes)", part.length, PART_STATE_MAX)?;
        Ok(StatePart {
            length: part.length,
            hash,
        })
    };
    messages.iter().map(read).collect()
}

/// Removes control characters from a hold's reason, and truncates it to `REASON_MAX` bytes.
fn shortened(reason: &str) -> String {
    let mut text: String = reason.chars().filter(|c| !c.is_control()).collect();
    let end = (0..=REASON_MAX.min(text.len()))
        .rev()
        .find(|end| text.is_char_boundary(*end));
    text.truncate(end.unwrap_or(0));
    text
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tresor_vocabulary::failure::Kind;

    const VAULT: VaultId = VaultId([3; 16]);

    fn id(cluster: u64, index: u64) -> CatalogueId {
        CatalogueId {
            cluster: ClusterId(cluster),
            index,
        }
    }

    fn catalogue() -> Catalogue {
        let hidden = SoftDeletion {
            item: ItemId([1; 16]),
            removed_at: "2026-11-22T03:00:00Z".into(),
        };
        Catalogue {
            hidden: BTreeMap::from([(PointId([2; 16]), hidden)]),
            written_at: "2026-11-22T03:00:00Z".into(),
            stores: vec![NamedStore {
                url: "s3://other/main".into(),
                region: "eu-2".into(),
                follows: true,
            }],
            ..Catalogue::default()
        }
    }

    #[test]
    fn a_catalogue_comes_back_as_it_was() {
        let keyring = Keyring::generate();
        let sealed = catalogue().seal(&keyring, VAULT, id(7, 9)).unwrap();
        assert_eq!(
            Catalogue::open(&keyring, VAULT, id(7, 9), &sealed).unwrap(),
            catalogue()
        );
    }

    #[test]
    fn what_a_cluster_knows_comes_back_and_hides_nothing_from_who_does_not_know_it() {
        let keyring = Keyring::generate();
        let of_cluster = Catalogue {
            cluster_state: Bytes::from_static(b"\x01rows"),
            ..catalogue()
        };
        let sealed = of_cluster.seal(&keyring, VAULT, id(7, 9)).unwrap();
        let opened = Catalogue::open(&keyring, VAULT, id(7, 9), &sealed).unwrap();
        assert_eq!(opened, of_cluster);
        assert_eq!(opened.hidden, catalogue().hidden);
        let too_much = Catalogue {
            cluster_state: Bytes::from(vec![0; CATALOGUE_PLAIN_MAX]),
            ..catalogue()
        };
        assert!(too_much.seal(&keyring, VAULT, id(7, 9)).is_err());
        let most = Catalogue {
            cluster_state: Bytes::from(vec![0; CATALOGUE_PLAIN_MAX - 4096]),
            ..catalogue()
        };
        let sealed = most.seal(&keyring, VAULT, id(7, 9)).unwrap();
        assert_eq!(Catalogue::open(&keyring, VAULT, id(7, 9), &sealed).unwrap(), most);
    }

    #[test]
    fn parts_and_holds_come_back_and_a_part_is_only_itself() {
        let keyring = Keyring::generate();
        let state = Bytes::from(vec![7; 1000]);
        let sealed = seal_part(&keyring, VAULT, id(7, 9), 1, state.clone()).unwrap();
        let opened = open_part(&keyring, VAULT, id(7, 9), 1, &sealed).unwrap();
        assert_eq!(StatePart::of(&opened), StatePart::of(&state));
        for wrong in [
            open_part(&keyring, VAULT, id(7, 9), 0, &sealed),
            open_part(&keyring, VAULT, id(7, 10), 1, &sealed),
            open_part(&keyring, VaultId([4; 16]), id(7, 9), 1, &sealed),
            open_part(&keyring, VAULT, id(7, 9), 1, &sealed[..sealed.len() - 1]),
        ] {
            assert_eq!(wrong.unwrap_err().kind(), Kind::Corrupt);
        }
        assert!(Catalogue::open(&keyring, VAULT, id(7, 9), &sealed).is_err());
        let too_much = Bytes::from(vec![0; PART_STATE_MAX + 1]);
        assert!(seal_part(&keyring, VAULT, id(7, 9), 0, too_much).is_err());

        let catalogue = Catalogue {
            parts: vec![StatePart::of(&state); PARTS_MAX],
            held: BTreeMap::from([(PointId([2; 16]), String::from("for the auditors"))]),
            damage: Bytes::from(vec![9; DAMAGE_MAX]),
            list: Some(ListId {
                cluster: ClusterId(7),
                begin: 5,
                session: SessionId(8),
            }),
            ..catalogue()
        };
        let sealed = catalogue.seal(&keyring, VAULT, id(7, 9)).unwrap();
        assert_eq!(Catalogue::open(&keyring, VAULT, id(7, 9), &sealed).unwrap(), catalogue);
        assert!(catalogue.is_of_cluster());
        let twice = Catalogue {
            cluster_state: state,
            ..catalogue.clone()
        };
        let sealed = twice.seal(&keyring, VAULT, id(7, 9)).unwrap();
        assert!(Catalogue::open(&keyring, VAULT, id(7, 9), &sealed).is_err());
        let most = Catalogue {
            held: (0..HELD_MAX as u64)
                .map(|number| {
                    (
                        PointId([number.to_le_bytes(), [0; 8]].concat().try_into().unwrap()),
                        "ä".repeat(300),
                    )
                })
                .collect(),
            ..catalogue
        };
        let sealed = most.seal(&keyring, VAULT, id(7, 9)).unwrap();
        let read = Catalogue::open(&keyring, VAULT, id(7, 9), &sealed).unwrap();
        assert!(read.held.values().all(|reason| *reason == "ä".repeat(REASON_MAX / 2)));
    }

    #[test]
    fn a_catalogue_under_another_name_or_of_another_vault_or_damaged_is_refused() {
        let keyring = Keyring::generate();
        let sealed = catalogue().seal(&keyring, VAULT, id(7, 9)).unwrap();
        assert_eq!(
            Catalogue::open(&keyring, VAULT, id(7, 10), &sealed).unwrap_err().kind(),
            Kind::Corrupt
        );
        assert_eq!(
            Catalogue::open(&keyring, VAULT, id(8, 9), &sealed).unwrap_err().kind(),
            Kind::Corrupt
        );
        assert_eq!(
            Catalogue::open(&keyring, VaultId([4; 16]), id(7, 9), &sealed)
                .unwrap_err()
                .kind(),
            Kind::Corrupt
        );
        for end in [0, 1, 95, 96, sealed.len() - 1] {
            assert_eq!(
                Catalogue::open(&keyring, VAULT, id(7, 9), &sealed[..end])
                    .unwrap_err()
                    .kind(),
                Kind::Corrupt,
                "cut at {end}"
            );
        }
        let mut flipped = sealed.to_vec();
        *flipped.last_mut().unwrap() ^= 1;
        assert_eq!(
            Catalogue::open(&keyring, VAULT, id(7, 9), &flipped).unwrap_err().kind(),
            Kind::Corrupt
        );
    }

    #[test]
    fn more_damage_than_a_catalogue_has_room_for_is_refused_before_it_is_sealed() {
        let full = Catalogue {
            damage: Bytes::from(vec![9; DAMAGE_MAX + 1]),
            ..catalogue()
        };
        assert!(full.seal(&Keyring::generate(), VAULT, id(7, 9)).is_err());
    }

    #[test]
    fn more_points_than_a_catalogue_holds_are_refused_before_they_are_sealed() {
        let keyring = Keyring::generate();
        let hidden = SoftDeletion {
            item: ItemId([1; 16]),
            removed_at: String::new(),
        };
        let many = (0..=HIDDEN_MAX as u128).map(|n| (PointId(n.to_be_bytes()), hidden.clone()));
        let full = Catalogue {
            hidden: many.collect(),
            ..Catalogue::default()
        };
        assert_eq!(full.seal(&keyring, VAULT, id(7, 9)).unwrap_err().kind(), Kind::Corrupt);
    }

    #[test]
    fn the_highest_claim_counts_first_whatever_the_indexes() {
        let claims = [(1, ClusterId(5)), (2, ClusterId(9)), (2, ClusterId(7))];
        let found = vec![id(5, 1000), id(9, 3), id(8, 5000), id(7, 1), id(7, 2), id(5, 2)];
        assert_eq!(
            newest_first(found, &claims),
            [id(7, 2), id(7, 1), id(9, 3), id(5, 1000), id(5, 2), id(8, 5000)]
        );
    }
}
