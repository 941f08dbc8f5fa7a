//! The decrypted keys of one vault. They are only in memory.

use std::collections::BTreeMap;
use std::fmt;

use tresor_vocabulary::ids::random_bytes;
use tresor_vocabulary::seeded::chunking_key;
use zeroize::{Zeroize, ZeroizeOnDrop};

use super::KeyError;

/// 32 secret bytes, overwritten when dropped and never printed.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct Key([u8; 32]);

impl Key {
    /// Generates a random key.
    pub fn random() -> Self {
        Self(random_bytes())
    }

    /// Wraps existing key material.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The bytes, for a cipher.
    pub fn expose(&self) -> &[u8; 32] {
        &self.0
    }

    /// Derives a subkey for `context` (BLAKE3's key derivation mode) from this key and `material`, which may be public.
    pub fn derive(&self, context: &'static str, material: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key(context);
        hasher.update(&self.0);
        hasher.update(material);
        Self(*hasher.finalize().as_bytes())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(…)")
    }
}

/// A generation of content keys. New objects use the newest, and each object's header names its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(pub u32);

/// The keys of one generation.
#[derive(Debug, Clone)]
pub struct GenerationKeys {
    /// `K_meta`: recipes, footers, manifests, segments.
    pub meta: Key,
    /// `K_data`: chunks. A key slot that only allows garbage collection and listing has none.
    pub data: Option<Key>,
}

/// The keys of a vault that one key slot grants.
#[derive(Debug, Clone)]
pub struct Keyring {
    /// `K_id`: keys the ids of chunks and nodes. It is never rotated.
    pub id: Key,
    /// `K_cut`: keys the chunk boundaries. It is never rotated, and only writers need it.
    pub cut: Option<Key>,
    /// Content keys by generation; never empty.
    pub generations: BTreeMap<Generation, GenerationKeys>,
    /// Whether the vault has format 2, so that backups may write patched leaves. The key revision says so.
    pub is_upgraded: bool,
}

impl Keyring {
    /// Generates the keys of a new vault.
    pub fn generate() -> Self {
        let first = GenerationKeys {
            meta: Key::random(),
            data: Some(Key::random()),
        };
        Self {
            id: Key(chunking_key()),
            cut: Some(Key(chunking_key())),
            generations: BTreeMap::from([(Generation(1), first)]),
            is_upgraded: false,
        }
    }

    /// The generation that new objects use. Panics if `generations` is empty.
    pub fn newest(&self) -> Generation {
        *self
            .generations
            .keys()
            .next_back()
            .expect("a key ring has a generation")
    }

    /// The keys of one generation. Fails with [`KeyError::None`] if only a newer revision has them.
    pub fn generation(&self, generation: Generation) -> Result<&GenerationKeys, KeyError> {
        self.generations.get(&generation).ok_or_else(|| {
            KeyError::None(
                String::from("(this)"),
                format!("no readable key revision contains key generation {}", generation.0),
            )
        })
    }

    /// Adds a generation with fresh keys and returns it.
    pub fn add_generation(&mut self) -> Generation {
        let next = Generation(self.newest().0 + 1);
        self.generations.insert(
            next,
            GenerationKeys {
                meta: Key::random(),
                data: Some(Key::random()),
            },
        );
        next
    }
}
