//! Encrypts one key with another: AES-256-GCM with a random nonce.
//!
//! Every revision has new key-encryption keys for its slots, so one key is used with at most a few hundred nonces. The associated
//! data contain the vault, the slot, the purpose and the generation. So an encrypted key cannot take another's place.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use tresor_vocabulary::ids::{VaultId, random_bytes};
use zeroize::Zeroizing;

use super::keyring::{Generation, Key};
use crate::error::FormatError;
use crate::stored;

/// Bytes of a sealed key: the key and the tag.
pub(super) const SEALED_LEN: usize = 32 + 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Purpose {
    /// `K_id`.
    Id = 1,
    /// `K_cut`.
    Cut = 2,
    /// `K_meta` of a generation.
    Meta = 3,
    /// `K_data` of a generation.
    Data = 4,
}

impl Purpose {
    fn from_code(code: u32) -> Result<Self, FormatError> {
        let all = [Self::Id, Self::Cut, Self::Meta, Self::Data];
        let known = all.into_iter().find(|purpose| *purpose as u32 == code);
        known.ok_or_else(|| FormatError::unsupported("purpose of a wrapped key", code))
    }
}

/// The context that a wrapped key is bound to through its associated data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyBinding {
    pub(super) vault: VaultId,
    pub(super) slot: [u8; 16],
    pub(super) purpose: Purpose,
    /// `None` for `K_id` and `K_cut`, which are never rotated.
    pub(super) generation: Option<Generation>,
}

impl KeyBinding {
    fn associated_data(&self) -> Vec<u8> {
        let mut data = Vec::with_capacity(64);
        data.extend_from_slice(b"tresor key v1");
        data.extend_from_slice(&self.vault.0);
        data.extend_from_slice(&self.slot);
        data.extend_from_slice(&(self.purpose as u32).to_le_bytes());
        data.extend_from_slice(&self.generation.map_or(0, |g| g.0).to_le_bytes());
        data
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wrapped {
    pub(super) purpose: Purpose,
    pub(super) generation: Option<Generation>,
    nonce: [u8; NONCE_LEN],
    sealed: [u8; SEALED_LEN],
}

impl Wrapped {
    pub(super) fn from_stored(stored: &stored::WrappedKey) -> Result<Self, FormatError> {
        let what = "wrapped key";
        let purpose = Purpose::from_code(stored.purpose)?;
        let generation = match (purpose, stored.generation) {
            (Purpose::Id | Purpose::Cut, 0) => None,
            (Purpose::Meta | Purpose::Data, 1..) => Some(Generation(stored.generation)),
            _ => return Err(FormatError::Malformed(what, "generation does not go with the purpose")),
        };
        Ok(Self {
            purpose,
            generation,
            nonce: FormatError::array(what, &stored.nonce, "nonce is not 12 bytes")?,
            sealed: FormatError::array(what, &stored.sealed, "sealed key is not 48 bytes")?,
        })
    }

    pub(super) fn to_stored(&self) -> stored::WrappedKey {
        stored::WrappedKey {
            purpose: self.purpose as u32,
            generation: self.generation.map_or(0, |g| g.0),
            nonce: self.nonce.to_vec().into(),
            sealed: self.sealed.to_vec().into(),
        }
    }
}

fn cipher(kek: &Key) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, kek.expose()).expect("AES-256 takes 32 bytes"))
}

pub(super) fn wrap(kek: &Key, place: KeyBinding, key: &Key) -> Wrapped {
    let nonce: [u8; NONCE_LEN] = random_bytes();
    let mut sealed = [0; SEALED_LEN];
    let (text, tag_place) = sealed.split_at_mut(32);
    text.copy_from_slice(key.expose());
    let tag = cipher(kek)
        .seal_in_place_separate_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(place.associated_data()),
            text,
        )
        .expect("32 bytes are within AES-GCM's bounds");
    tag_place.copy_from_slice(tag.as_ref());
    Wrapped {
        purpose: place.purpose,
        generation: place.generation,
        nonce,
        sealed,
    }
}

/// Decrypts a key that was wrapped for exactly this `place`.
/// The slot's public key already proves that `kek` is right, so [`FormatError::Authentication`] at a slot means damage.
pub(super) fn unwrap(kek: &Key, place: KeyBinding, wrapped: &Wrapped) -> Result<Key, FormatError> {
    let mut buffer = Zeroizing::new(wrapped.sealed);
    let plain = cipher(kek)
        .open_in_place(
            Nonce::assume_unique_for_key(wrapped.nonce),
            Aad::from(place.associated_data()),
            buffer.as_mut_slice(),
        )
        .map_err(|_| FormatError::Authentication("wrapped key"))?;
    let mut bytes = Zeroizing::new([0; 32]);
    bytes.copy_from_slice(plain);
    Ok(Key::from_bytes(*bytes))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn place() -> KeyBinding {
        KeyBinding {
            vault: VaultId([1; 16]),
            slot: [2; 16],
            purpose: Purpose::Data,
            generation: Some(Generation(3)),
        }
    }

    #[test]
    fn a_wrapped_key_comes_back_at_its_place_only() {
        let (kek, key) = (Key::random(), Key::random());
        let wrapped = wrap(&kek, place(), &key);
        assert!(unwrap(&kek, place(), &wrapped).unwrap() == key);
        let others = [
            KeyBinding {
                vault: VaultId([9; 16]),
                ..place()
            },
            KeyBinding {
                slot: [9; 16],
                ..place()
            },
            KeyBinding {
                purpose: Purpose::Meta,
                ..place()
            },
            KeyBinding {
                generation: Some(Generation(4)),
                ..place()
            },
            KeyBinding {
                generation: None,
                ..place()
            },
        ];
        for other in others {
            assert!(unwrap(&kek, other, &wrapped).is_err(), "{other:?}");
        }
        assert!(unwrap(&Key::random(), place(), &wrapped).is_err());
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let (kek, key) = (Key::random(), Key::random());
        let wrapped = wrap(&kek, place(), &key);
        for bit in 0..SEALED_LEN * 8 {
            let mut other = wrapped.clone();
            other.sealed[bit / 8] ^= 1 << (bit % 8);
            assert!(unwrap(&kek, place(), &other).is_err(), "bit {bit}");
        }
        for bit in 0..NONCE_LEN * 8 {
            let mut other = wrapped.clone();
            other.nonce[bit / 8] ^= 1 << (bit % 8);
            assert!(unwrap(&kek, place(), &other).is_err(), "nonce bit {bit}");
        }
    }

    #[test]
    fn stored_forms_of_another_shape_are_refused() {
        let good = wrap(&Key::random(), place(), &Key::random());
        assert_eq!(Wrapped::from_stored(&good.to_stored()).unwrap(), good);
        let bad = [
            stored::WrappedKey {
                purpose: 9,
                ..good.to_stored()
            },
            stored::WrappedKey {
                generation: 0,
                ..good.to_stored()
            },
            stored::WrappedKey {
                purpose: 1,
                ..good.to_stored()
            },
            stored::WrappedKey {
                nonce: vec![0; 11].into(),
                ..good.to_stored()
            },
            stored::WrappedKey {
                sealed: vec![0; 49].into(),
                ..good.to_stored()
            },
        ];
        for stored in bad {
            assert!(Wrapped::from_stored(&stored).is_err(), "{stored:?}");
        }
    }
}
