//! Lists what a leaf or node refers to, without knowing its position in a recipe.

use super::hints::Cursor;
use super::leaf::{Entry, Leaf, Part};
use super::node::{Child, Node};
use super::patched;
use crate::chunk::IdKeys;
use crate::error::FormatError;
use crate::ids::{ChunkId, Location};
use crate::seal::FrameKind;

/// A hint, and the piece to which it must lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reference {
    pub(crate) kind: FrameKind,
    pub(crate) id: ChunkId,
    pub(crate) hint: Location,
    /// A chunk's length, if the referrer states it.
    pub(crate) grains: Option<u8>,
}

impl From<Part> for Reference {
    fn from(part: Part) -> Self {
        Self {
            kind: FrameKind::Data,
            id: part.id,
            hint: part.hint,
            grains: Some(part.of),
        }
    }
}

impl From<Child> for Reference {
    fn from(child: Child) -> Self {
        Self {
            kind: FrameKind::Recipe,
            id: child.id,
            hint: child.hint,
            grains: None,
        }
    }
}

/// Decodes a leaf or node, and checks that it has this id.
pub(crate) fn references_of(bytes: &[u8], keys: &IdKeys, id: ChunkId) -> Result<Vec<Reference>, FormatError> {
    let mut cursor = Cursor::new("recipe piece", bytes);
    let grains = match cursor.u8()? {
        b'N' => {
            let (level, children) = (cursor.u8()?, usize::from(cursor.u16()?));
            let node = Node::decode(bytes, keys, id, level, children)?;
            return Ok(node.children.into_iter().flatten().map(Reference::from).collect());
        }
        patched::TAG => patched::decode(bytes)?.1.iter().map(Entry::grains).sum(),
        _ => {
            let count = usize::from(cursor.u16()?);
            let lengths = cursor.take(count * 2)?.as_chunks::<2>().0.iter();
            // The highest bit marks a hole.
            lengths
                .map(|length| u32::from(u16::from_le_bytes(*length) & 0x7fff))
                .sum()
        }
    };
    let leaf = Leaf::decode(bytes, keys, id, grains)?;
    Ok(leaf.chunks().map(Reference::from).collect())
}
