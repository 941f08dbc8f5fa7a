//! A key revision: all key slots of a vault at one time, as one object in `keys/`.
//!
//! These rules hold:
//! 1. Two MACs cover the body. One key is derived from `K_id`, which every holder has, and the other from `K_cut`, which only
//!    holders of all keys have. So somebody who may only sweep or read cannot write a revision that writers would follow.
//! 2. Among valid revisions, the highest number wins, then the highest claim, then the lowest writer. Claims have the same order. A writer
//!    uses a new generation only after it has listed the claims again, and none outranks its own. So a generation in use never loses.
//! 3. Opening collects the generations of all valid revisions, so no race loses a key that a pack needs. A revision
//!    lists the older ones that it contains, and only those may be deleted.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use tresor_vocabulary::ids::VaultId;

use super::keyring::{Generation, Key, Keyring};
use super::slot::{KeySlotInfo, SealedKeySlot};
use crate::bounds::{KEY_GENERATIONS_MAX, KEY_REVISION_MAX, KEY_REVISIONS_MAX, KEY_SLOTS_MAX, SHORT_TEXT_MAX};
use crate::error::FormatError;
use crate::ids::Writer;
use crate::recipe::{writer_from_stored, writer_to_stored};
use crate::stored;

const FORMAT_VERSION: u32 = 1;
/// The format of a revision with a key manager's slot. Older programs neither open nor change it.
const FORMAT_MANAGED: u32 = 2;
/// The format of an upgraded vault's revisions. It keeps out the programs that know no patched leaves.
const FORMAT_UPGRADED: u32 = 3;
/// Highest generation number: far above any real count, and far below overflow.
const GENERATION_MAX: u32 = 1 << 20;
const WHAT: &str = "key revision";

pub(crate) fn check_format(what: &'static str, version: u32) -> Result<(), FormatError> {
    FormatError::check_version(what, version, version.clamp(FORMAT_VERSION, FORMAT_UPGRADED))
}

/// A BLAKE3 hash of a whole stored object.
pub type ObjectHash = [u8; 32];

/// A well-formed revision. Authenticating it needs the keys from a slot of this or another revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Revision {
    pub(super) vault: VaultId,
    pub(super) number: u32,
    pub(super) writer: Writer,
    pub(super) claim: u64,
    pub(super) header_hash: ObjectHash,
    pub(super) generations: Vec<Generation>,
    pub(super) slots: Vec<SealedKeySlot>,
    pub(super) contains: BTreeSet<ObjectHash>,
    pub(super) created_at: String,
    pub(super) is_upgraded: bool,
}

/// A decoded object, with what is needed to check its MACs.
#[derive(Debug, Clone)]
pub(super) struct Decoded {
    pub(super) revision: Revision,
    pub(super) hash: ObjectHash,
    body: Bytes,
    mac: [u8; 32],
    full_mac: [u8; 32],
}

impl Revision {
    /// Its number, from 1.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// The writer that stored the revision.
    pub fn writer(&self) -> Writer {
        self.writer
    }

    /// The BLAKE3 of the vault's header.
    pub fn header_hash(&self) -> &ObjectHash {
        &self.header_hash
    }

    /// When it was written, RFC 3339, by its writer's clock.
    pub fn created_at(&self) -> &str {
        &self.created_at
    }

    /// Its slots, in the order in which they were added.
    pub fn slots(&self) -> impl Iterator<Item = KeySlotInfo> {
        self.slots.iter().map(|s| s.slot.info())
    }

    /// The name of its object.
    pub fn object_name(&self) -> String {
        crate::vault::names::key_revision(self.number, self.writer)
    }

    /// The BLAKE3 hashes of older revisions whose keys are all in this one.
    pub fn contains(&self) -> &BTreeSet<ObjectHash> {
        &self.contains
    }

    /// The revision with the greatest rank wins (rule 2).
    pub(super) fn rank(&self) -> (u32, u64, std::cmp::Reverse<Writer>) {
        (self.number, self.claim, std::cmp::Reverse(self.writer))
    }

    /// Encodes the object with its MACs. `ring` must be the one that the slots were sealed from. Panics if it has no `K_cut`.
    pub(super) fn encode(&self, ring: &Keyring) -> Bytes {
        let body: Bytes = stored::KeyRevisionBody {
            format_version: match self.slots().any(|slot| slot.managed.is_some()) {
                _ if self.is_upgraded => FORMAT_UPGRADED,
                true => FORMAT_MANAGED,
                false => FORMAT_VERSION,
            },
            vault_id: self.vault.0.to_vec().into(),
            revision: self.number,
            writer: Some(writer_to_stored(self.writer)),
            claim: self.claim,
            header_hash: self.header_hash.to_vec().into(),
            generations: self.generations.iter().map(|g| g.0).collect(),
            slots: self.slots.iter().map(SealedKeySlot::to_stored).collect(),
            contains: self.contains.iter().map(|hash| hash.to_vec().into()).collect(),
            created_at: self.created_at.clone(),
        }
        .encode_to_vec()
        .into();
        let cut = ring.cut.as_ref().expect("who seals slots has all keys");
        let mac = mac(&ring.id, "tresor v1 key revision", self.vault, &body);
        let full_mac = mac_full(cut, self.vault, &body);
        let checksum = checksum(&body, mac.as_bytes(), full_mac.as_bytes());
        stored::KeyRevision {
            body,
            mac: mac.as_bytes().to_vec().into(),
            full_mac: full_mac.as_bytes().to_vec().into(),
            checksum: checksum.to_vec().into(),
        }
        .encode_to_vec()
        .into()
    }
}

/// The hash of the vault header that a stored revision names, if the revision's checksum is right.
pub(crate) fn named_header(vault: VaultId, name: &str, bytes: &Bytes) -> Option<ObjectHash> {
    Some(*Decoded::read(vault, name, bytes).ok()?.revision.header_hash())
}

impl Decoded {
    /// Decodes an object and runs the checks that need no key. A revision of another vault or under a wrong name gives [`FormatError::Mismatch`].
    pub(super) fn read(vault: VaultId, name: &str, bytes: &Bytes) -> Result<Self, FormatError> {
        let malformed = |why| FormatError::Malformed(WHAT, why);
        FormatError::check_bound("key revision (bytes)", bytes.len(), KEY_REVISION_MAX)?;
        let outer = stored::KeyRevision::decode(bytes.clone()).map_err(|_| malformed("it cannot be decoded"))?;
        let bytes32 = |bytes: &[u8]| <[u8; 32]>::try_from(bytes).map_err(|_| malformed("a hash is not 32 bytes"));
        let (mac, full_mac) = (bytes32(&outer.mac)?, bytes32(&outer.full_mac)?);
        if checksum(&outer.body, &mac, &full_mac) != bytes32(&outer.checksum)? {
            return Err(FormatError::Checksum(WHAT));
        }
        let revision = Revision::read(vault, &outer.body)?;
        if revision.object_name() != name {
            return Err(FormatError::Mismatch(
                "name of the key revision",
                revision.object_name(),
                name.chars().take(120).collect(),
            ));
        }
        Ok(Self {
            revision,
            hash: *blake3::hash(bytes).as_bytes(),
            body: outer.body,
            mac,
            full_mac,
        })
    }

    /// Verifies each MAC for which `ring` has the key.
    pub(super) fn check(&self, ring: &Keyring) -> Result<(), FormatError> {
        let vault = self.revision.vault;
        // `blake3::Hash` compares in constant time.
        let right = mac(&ring.id, "tresor v1 key revision", vault, &self.body) == blake3::Hash::from(self.mac);
        let full = ring
            .cut
            .as_ref()
            .is_none_or(|cut| mac_full(cut, vault, &self.body) == blake3::Hash::from(self.full_mac));
        if right && full {
            Ok(())
        } else {
            Err(FormatError::Authentication(WHAT))
        }
    }
}

impl Revision {
    fn read(vault: VaultId, body: &Bytes) -> Result<Self, FormatError> {
        let malformed = |why| FormatError::Malformed(WHAT, why);
        // A message of millions of empty slots would need a hundred times its size in memory.
        let fields_max = 16 + KEY_GENERATIONS_MAX + KEY_SLOTS_MAX + KEY_REVISIONS_MAX;
        if !has_fields_at_most(body, fields_max) {
            return Err(malformed("it cannot be decoded"));
        }
        let body = stored::KeyRevisionBody::decode(body.clone()).map_err(|_| malformed("it cannot be decoded"))?;
        check_format("format version of the key revision", body.format_version)?;
        let found = VaultId::from_slice(&body.vault_id).map_err(|_| malformed("vault id is not 16 bytes"))?;
        FormatError::check_same("vault of the key revision", &vault, &found)?;
        FormatError::check_bound("number of key slots", body.slots.len(), KEY_SLOTS_MAX)?;
        FormatError::check_bound("number of key generations", body.generations.len(), KEY_GENERATIONS_MAX)?;
        FormatError::check_bound(
            "number of contained key revisions",
            body.contains.len(),
            KEY_REVISIONS_MAX,
        )?;
        FormatError::check_bound(
            "time of the key revision (bytes)",
            body.created_at.len(),
            SHORT_TEXT_MAX,
        )?;
        if body.revision == 0 {
            return Err(malformed("revisions are numbered from 1"));
        }
        let generations: Vec<Generation> = body.generations.iter().copied().map(Generation).collect();
        let counted = generations.iter().all(|g| (1..=GENERATION_MAX).contains(&g.0));
        if generations.is_empty() || !counted || !generations.is_sorted_by(|a, b| a < b) {
            return Err(malformed("its generations are not ascending from 1"));
        }
        let slots = body
            .slots
            .iter()
            .map(|slot| SealedKeySlot::from_stored(slot, &generations))
            .collect::<Result<Vec<_>, _>>()?;
        let names: BTreeSet<&str> = slots.iter().map(|s| s.slot.name.as_str()).collect();
        if slots.is_empty() || names.len() != slots.len() {
            return Err(malformed("slots are missing or share a name"));
        }
        let writer = body.writer.ok_or(malformed("it names no writer"))?;
        let hash =
            |bytes: &Bytes| ObjectHash::try_from(bytes.as_ref()).map_err(|_| malformed("a hash is not 32 bytes"));
        Ok(Self {
            vault,
            number: body.revision,
            writer: writer_from_stored(&writer),
            claim: body.claim,
            header_hash: hash(&body.header_hash)?,
            generations,
            slots,
            contains: body.contains.iter().map(hash).collect::<Result<_, _>>()?,
            created_at: body.created_at,
            is_upgraded: body.format_version == FORMAT_UPGRADED,
        })
    }
}

fn mac(key: &Key, label: &'static str, vault: VaultId, body: &[u8]) -> blake3::Hash {
    blake3::keyed_hash(key.derive(label, &vault.0).expose(), body)
}

fn mac_full(cut: &Key, vault: VaultId, body: &[u8]) -> blake3::Hash {
    mac(cut, "tresor v1 key revision of a full holder", vault, body)
}

fn checksum(body: &[u8], mac: &[u8; 32], full_mac: &[u8; 32]) -> [u8; 32] {
    *blake3::Hasher::new()
        .update(body)
        .update(mac)
        .update(full_mac)
        .finalize()
        .as_bytes()
}

/// Whether bytes are protocol buffer fields of the outermost level, and not more than `max`.
fn has_fields_at_most(mut bytes: &[u8], max: usize) -> bool {
    use prost::encoding::{DecodeContext, decode_key, skip_field};
    for _ in 0..=max {
        if bytes.is_empty() {
            return true;
        }
        let Ok((tag, wire)) = decode_key(&mut bytes) else {
            return false;
        };
        if skip_field(wire, tag, &mut bytes, DecodeContext::default()).is_err() {
            return false;
        }
    }
    false
}
