//! One-part objects: a header and one frame. Everything that is encrypted has this form, except packs.

use bytes::{Bytes, BytesMut};
use tresor_vocabulary::ids::VaultId;

use super::compress::compress;
use super::frame::{FRAME_HEADER, FRAME_OVERHEAD, FrameHeader, FrameKind, ObjectSeal};
use super::header::{OBJECT_HEADER, ObjectHeader, ObjectKind};
use crate::error::{FormatError, Result};
use crate::ids::Writer;
use crate::keys::Keyring;

pub(super) fn frame_kind(kind: ObjectKind) -> FrameKind {
    match kind {
        ObjectKind::Manifest => FrameKind::Manifest,
        ObjectKind::Segment => FrameKind::Segment,
        ObjectKind::Catalogue => FrameKind::Catalogue,
        ObjectKind::Checkpoint => FrameKind::Checkpoint,
        ObjectKind::List => FrameKind::List,
        ObjectKind::Moved => FrameKind::Moved,
        ObjectKind::Paper => FrameKind::Paper,
        ObjectKind::Pack => unreachable!("packs have many frames and a builder of their own"),
    }
}

/// Compresses and encrypts a one-part object under the newest key generation. Panics for a pack, or a plaintext over its kind's bound.
pub fn seal_object(
    keyring: &Keyring,
    kind: ObjectKind,
    vault: VaultId,
    writer: Writer,
    seq: u32,
    name: &str,
    plain: &[u8],
) -> Result<Bytes> {
    let generation = keyring.newest();
    let header = ObjectHeader::new(
        kind,
        vault,
        writer,
        seq,
        generation,
        &keyring.generation(generation)?.meta,
    );
    let seal = ObjectSeal::new(keyring, &header, name)?;
    let coded = compress(plain, 3);
    let mut object = BytesMut::with_capacity(OBJECT_HEADER + FRAME_OVERHEAD + coded.bytes.len());
    object.extend_from_slice(&header.encode());
    seal.seal_onto(frame_kind(kind), 0, &coded, &mut object)?;
    Ok(object.into())
}

/// Decrypts a one-part object, and checks that it is the requested one and has no trailing bytes. Panics if `kind` is a pack.
pub fn open_object(
    keyring: &Keyring,
    kind: ObjectKind,
    vault: VaultId,
    name: &str,
    bytes: &[u8],
) -> Result<(ObjectHeader, Vec<u8>)> {
    let header = ObjectHeader::parse(bytes)?;
    header.expect(kind, vault, None)?;
    let seal = ObjectSeal::new(keyring, &header, name)?;
    let frame = &bytes[OBJECT_HEADER..];
    let clear = FrameHeader::parse(frame)?;
    if clear.kind != frame_kind(kind) || clear.number != 0 {
        return Err(FormatError::Malformed("object", "holds another kind of frame").into());
    }
    if frame.len() > FRAME_HEADER && frame.len() != clear.length() {
        return Err(FormatError::truncated("object", clear.length(), frame.len()).into());
    }
    let (_, plain) = seal.open(frame)?;
    Ok((header, plain))
}
