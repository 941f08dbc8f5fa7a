//! Computes content ids with keyed BLAKE3, using one vault key for each kind of piece.
//!
//! The same plaintext has a different id in each vault. Without the key, nobody can test a guess.

use crate::ids::ChunkId;
use crate::keys::{Key, Keyring};

/// The keys for computing content ids.
#[derive(Debug, Clone)]
pub struct IdKeys {
    chunk: Key,
    leaf: Key,
    node: Key,
    root: Key,
}

impl IdKeys {
    /// Derives them from the vault's `K_id`.
    pub fn new(keyring: &Keyring) -> Self {
        let derive = |context| keyring.id.derive(context, &[]);
        Self {
            chunk: derive("tresor v1 chunk id"),
            leaf: derive("tresor v1 leaf id"),
            node: derive("tresor v1 node id"),
            root: derive("tresor v1 root id"),
        }
    }

    /// Computes a chunk's id from its plaintext.
    pub fn chunk(&self, plain: &[u8]) -> ChunkId {
        name(&self.chunk, plain)
    }

    /// Computes a leaf's id from its entries.
    pub fn leaf(&self, entries: &[u8]) -> ChunkId {
        name(&self.leaf, entries)
    }

    /// Computes a node's id from its children.
    pub fn node(&self, children: &[u8]) -> ChunkId {
        name(&self.node, children)
    }

    /// Computes a root's id.
    pub fn root(&self, root: &[u8]) -> ChunkId {
        name(&self.root, root)
    }
}

fn name(key: &Key, bytes: &[u8]) -> ChunkId {
    ChunkId(*blake3::keyed_hash(key.expose(), bytes).as_bytes())
}
