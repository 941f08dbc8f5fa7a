//! Checks all objects except packs: encrypted single-frame objects, and unencrypted objects. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use tresor_vocabulary::ids::{PointId, VaultId, hex};

use crate::bounds::{CHECKPOINT_PIECE_MAX, INDEX_SEGMENT_MAX, SMALL_OBJECT_MAX};
use crate::catalogue::{Catalogue, CatalogueId, open_part};
use crate::error::{FormatError, Result};
use crate::ids::PackId;
use crate::index::checkpoint::CheckpointPiece;
use crate::index::segment::{self, IndexSegmentEntry};
use crate::manifest::{self, Manifest};
use crate::pack::Footer;
use crate::seal::{FRAME_OVERHEAD, FrameHeader, FrameKind, OBJECT_HEADER, ObjectHeader, ObjectKind, open_object};
use crate::stored;
use crate::sweep::{self, Moved};
use crate::vault::claim::{Claim, ListedClaim};
use crate::vault::header::Header;
use crate::vault::spares::Spare;
use crate::vault::{Vault, names};

/// The maximum length of the objects that are checked here.
pub(crate) const LENGTH_MAX: usize = {
    assert!(INDEX_SEGMENT_MAX <= SMALL_OBJECT_MAX && CHECKPOINT_PIECE_MAX <= SMALL_OBJECT_MAX);
    SMALL_OBJECT_MAX + OBJECT_HEADER + FRAME_OVERHEAD
};

/// Checks structure, lengths and checksums, which need no key.
pub(crate) fn check(vault: VaultId, name: &str, bytes: &[u8]) -> Result<(), FormatError> {
    if let Some(id) = names::parse_index_segment(name) {
        check_one_part(vault, ObjectKind::Segment, FrameKind::Segment, Some(id), bytes)
    } else if names::parse_point(name).is_some() {
        check_one_part(vault, ObjectKind::Manifest, FrameKind::Manifest, None, bytes)
    } else if names::parse_catalogue(name).is_some() || names::parse_catalogue_part(name).is_some() {
        check_one_part(vault, ObjectKind::Catalogue, FrameKind::Catalogue, None, bytes)
    } else if let Some((id, piece)) = names::parse_checkpoint(name) {
        let id = PackId::new(id.writer, piece);
        check_one_part(vault, ObjectKind::Checkpoint, FrameKind::Checkpoint, Some(id), bytes)
    } else if names::parse_list(name).is_some() || names::parse_list_part(name).is_some() {
        check_one_part(vault, ObjectKind::List, FrameKind::List, None, bytes)
    } else if names::parse_moved(name).is_some() {
        check_one_part(vault, ObjectKind::Moved, FrameKind::Moved, None, bytes)
    } else if let Some((_, piece)) = names::parse_paper(name) {
        check_one_part(vault, ObjectKind::Paper, FrameKind::Paper, None, bytes)?;
        let header = ObjectHeader::parse(bytes)?;
        FormatError::check_same("number of the phase result", &piece, &header.seq)
    } else if names::parse_spare(name).is_some() {
        Spare::decode(name, &Bytes::copy_from_slice(bytes)).map(drop)
    } else {
        check_clear(vault, name, bytes)
    }
}

fn check_one_part(
    vault: VaultId,
    kind: ObjectKind,
    frame_kind: FrameKind,
    id: Option<PackId>,
    bytes: &[u8],
) -> Result<(), FormatError> {
    let header = ObjectHeader::parse(bytes)?;
    header.expect(kind, vault, id.map(|id| (id.writer, id.seq)))?;
    let frame = &bytes[OBJECT_HEADER..];
    let clear = FrameHeader::parse(frame)?;
    if clear.kind != frame_kind || clear.number != 0 {
        return Err(FormatError::Malformed("object", "holds another kind of frame"));
    }
    clear.check(frame)?;
    if frame.len() != clear.length() {
        return Err(FormatError::Malformed("object", "bytes are left over after its frame"));
    }
    Ok(())
}

fn check_clear(vault: VaultId, name: &str, bytes: &[u8]) -> Result<(), FormatError> {
    let bytes = Bytes::copy_from_slice(bytes);
    let found = if name == names::HEADER {
        Header::decode(&bytes)?.vault
    } else if let Some((number, cluster)) = names::parse_claim(name) {
        Claim::decode(ListedClaim { number, cluster }, &bytes)?.vault
    } else {
        return check_revision(vault, &bytes);
    };
    FormatError::check_same("vault id", &vault, &found)
}

/// Checks a key revision, except for its MAC, which needs a key.
fn check_revision(vault: VaultId, bytes: &[u8]) -> Result<(), FormatError> {
    let what = "key revision";
    if bytes.is_empty() {
        return Err(FormatError::Truncated(what, 1, 0));
    }
    let malformed = |_| FormatError::Malformed(what, "is not the message it must be");
    let revision = stored::KeyRevision::decode(bytes).map_err(malformed)?;
    let body = stored::KeyRevisionBody::decode(revision.body).map_err(malformed)?;
    if revision.mac.len() != 32 {
        return Err(FormatError::Malformed(what, "its MAC is not 32 bytes long"));
    }
    crate::keys::check_format("key revision version", body.format_version)?;
    if body.vault_id != vault.0.as_slice() {
        let found = hex(&body.vault_id.slice(..body.vault_id.len().min(32)));
        return Err(FormatError::Mismatch("vault id", vault.to_string(), found));
    }
    Ok(())
}

/// Checks that a manifest has the hash that is known for its point. Other objects and unknown points pass.
pub(super) fn check_manifest(known: &BTreeMap<PointId, [u8; 32]>, name: &str, bytes: &[u8]) -> Result<(), FormatError> {
    let Some((expected, found)) = names::parse_point(name)
        .and_then(|(_, point)| known.get(&point))
        .map(|expected| (expected, manifest::hash(bytes)))
        .filter(|(expected, found)| *expected != found)
    else {
        return Ok(());
    };
    Err(FormatError::Mismatch(
        "BLAKE3 of the manifest",
        hex(expected),
        hex(&found),
    ))
}

/// Decrypts and decodes a sealed object. Other objects get the same checks as without keys.
pub(super) fn open(vault: &Vault, name: &str, bytes: &[u8]) -> Result<()> {
    if names::parse_index_segment(name).is_some() {
        for entry in open_segment(vault, name, bytes)? {
            Footer::decode(&entry.footer)?;
        }
    } else if names::parse_point(name).is_some() {
        Manifest::open(&vault.keyring, &vault.ids, vault.profile, vault.id, name, bytes)?;
    } else if let Some((cluster, index)) = names::parse_catalogue(name) {
        Catalogue::open(&vault.keyring, vault.id, CatalogueId { cluster, index }, bytes)?;
    } else if names::parse_checkpoint(name).is_some() {
        let (_, plain) = open_object(&vault.keyring, ObjectKind::Checkpoint, vault.id, name, bytes)?;
        CheckpointPiece::decode(&plain)?;
    } else if let Some(id) = names::parse_list(name) {
        let (_, plain) = open_object(&vault.keyring, ObjectKind::List, vault.id, name, bytes)?;
        sweep::check_head(id, &plain)?;
    } else if names::parse_list_part(name).is_some() {
        open_object(&vault.keyring, ObjectKind::List, vault.id, name, bytes)?;
    } else if let Some(pack) = names::parse_moved(name) {
        let (_, plain) = open_object(&vault.keyring, ObjectKind::Moved, vault.id, name, bytes)?;
        Moved::decode(pack, &plain)?;
    } else if let Some((cluster, index, number)) = names::parse_catalogue_part(name) {
        open_part(&vault.keyring, vault.id, CatalogueId { cluster, index }, number, bytes)?;
    } else {
        check_clear(vault.id, name, bytes)?;
    }
    Ok(())
}

pub(crate) fn open_segment(vault: &Vault, name: &str, bytes: &[u8]) -> Result<Vec<IndexSegmentEntry>> {
    let (header, plain) = open_object(&vault.keyring, ObjectKind::Segment, vault.id, name, bytes)?;
    let entries = segment::decode(&plain.into())?;
    if entries.iter().any(|entry| entry.pack.writer != header.writer) {
        return Err(FormatError::Malformed("index segment", "lists a pack of another writer").into());
    }
    Ok(entries)
}
