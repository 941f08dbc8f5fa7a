//! Nodes. Each has up to 256 leaves or nodes of the level below.
//!
//! ```text
//! 'N' u8 · level u8 (1: its children are leaves) · children u16 · presence, one bit each, padded to bytes · ids of those present · their hints
//!     · on level 1: their fingerprints, 16 bytes each, zeros where none is known
//! ```
//! The node's id covers everything before the hints. A missing child is a hole.

use crate::bounds::{DEPTH_MAX, NODE_CHILDREN, RECIPE_NODE_MAX};
use crate::chunk::{Fingerprint, IdKeys};
use crate::error::FormatError;
use crate::ids::{ChunkId, Location};

use super::hints::{self, Cursor};

const TAG: u8 = b'N';
/// Encodes an unknown fingerprint.
const UNKNOWN: [u8; 16] = [0; 16];

/// A reference to a leaf or node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Child {
    /// The keyed hash of the child's contents, without hints.
    pub id: ChunkId,
    /// The child's location when this reference was written.
    pub hint: Location,
    /// For a leaf, the fingerprint of its segment, if the whole segment was read when the id was computed.
    pub print: Option<Fingerprint>,
}

/// An inner node of a recipe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// 1 for a node above leaves.
    pub level: u8,
    /// In disk order; `None` is a hole. Only the last node of a level may have fewer than 256.
    pub children: Vec<Option<Child>>,
}

impl Node {
    fn named_part(&self) -> Vec<u8> {
        let mut bytes = vec![TAG, self.level];
        bytes.extend_from_slice(&(self.children.len() as u16).to_le_bytes());
        let at = bytes.len();
        bytes.resize(at + self.children.len().div_ceil(8), 0);
        for (i, child) in self.children.iter().enumerate() {
            if child.is_some() {
                bytes[at + i / 8] |= 1 << (i % 8);
            }
        }
        for child in self.children.iter().flatten() {
            bytes.extend_from_slice(&child.id.0);
        }
        bytes
    }

    /// Whether another node has the same children at the same locations. Equal ids do not prove that, because they do not cover hints.
    pub(super) fn leads_where(&self, other: &Self) -> bool {
        let place = |child: &Option<Child>| child.map(|child| (child.id, child.hint));
        self.children.iter().map(place).eq(other.children.iter().map(place))
    }

    /// Whether all children are holes.
    pub fn is_hole(&self) -> bool {
        self.children.iter().all(Option::is_none)
    }

    /// The keyed hash of the level, the presence bits and the children's ids.
    pub fn id(&self, keys: &IdKeys) -> ChunkId {
        keys.node(&self.named_part())
    }

    /// Encodes the node with its hints and fingerprints.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.named_part();
        let locations: Vec<_> = self.children.iter().flatten().map(|child| child.hint).collect();
        hints::encode(&locations, &mut bytes);
        if self.level == 1 {
            for child in self.children.iter().flatten() {
                bytes.extend_from_slice(&child.print.map_or(UNKNOWN, |print| print.0));
            }
        }
        bytes
    }

    /// Decodes a node, and checks that it has this `id`, `level` and number of `children`.
    pub fn decode(bytes: &[u8], keys: &IdKeys, id: ChunkId, level: u8, children: usize) -> Result<Self, FormatError> {
        let what = "recipe node";
        FormatError::check_bound(what, bytes.len(), RECIPE_NODE_MAX)?;
        let mut cursor = Cursor::new(what, bytes);
        if cursor.u8()? != TAG {
            return Err(FormatError::Magic(what));
        }
        let (found_level, count) = (cursor.u8()?, usize::from(cursor.u16()?));
        if found_level != level || u32::from(level) > DEPTH_MAX || count != children || count > NODE_CHILDREN {
            return Err(cursor.malformed("is of another level or width than its place in the tree"));
        }
        let presence = cursor.take(count.div_ceil(8))?;
        let present = |i: usize| presence[i / 8] & 1 << (i % 8) != 0;
        let number = (0..count).filter(|i| present(*i)).count();
        let ids = cursor.take(number * 32)?;
        let found = keys.node(&bytes[..bytes.len() - cursor.remaining()]);
        FormatError::check_same("name of node", &id, &found)?;
        let locations = hints::decode(&mut cursor, number)?;
        let prints = cursor.take(if level == 1 { number * 16 } else { 0 })?;
        cursor.finish()?;
        let prints = prints
            .as_chunks::<16>()
            .0
            .iter()
            .map(|print| (*print != UNKNOWN).then_some(Fingerprint(*print)))
            .chain(std::iter::repeat(None));
        let mut rows = ids.as_chunks::<32>().0.iter().zip(locations).zip(prints);
        let children = (0..count)
            .map(|i| present(i).then(|| rows.next().expect("one for each present")))
            .map(|row| {
                row.map(|((id, hint), print)| Child {
                    id: ChunkId(*id),
                    hint,
                    print,
                })
            })
            .collect();
        Ok(Self { level, children })
    }
}
