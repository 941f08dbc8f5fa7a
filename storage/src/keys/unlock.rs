//! Credentials that open key slots, and the secrets derived from them.

use std::collections::HashMap;
use std::fmt;

use argon2::{Algorithm, Argon2, Params, Version};
use tresor_vocabulary::ids::random_bytes;
use zeroize::Zeroizing;

use super::KeyError;
use super::keyring::Key;
use crate::error::FormatError;

/// Minimum passphrase length for a new slot, characters. Anybody who reads the store can guess offline for years.
pub const PASSPHRASE_MIN: usize = 8;
/// Longest passphrase, bytes.
pub const PASSPHRASE_MAX: usize = 1024;
/// Most memory that a stored slot may ask for, KiB.
const MEMORY_KIB_MAX: u32 = 1 << 20;
/// Most passes that a stored slot may ask for.
const PASSES_MAX: u32 = 64;
/// Most lanes that a stored slot may ask for.
const LANES_MAX: u32 = 16;
/// Most work (KiB times passes) that one slot may ask for: some ten seconds.
const WORK_MAX: u64 = 16 << 20;
/// Most work over all slots of all revisions, so that slots planted by an attacker cannot make opening take hours.
const WORK_TOTAL_MAX: u64 = 64 << 20;

/// A credential that opens a key slot.
#[derive(Clone)]
pub enum Unlock {
    /// The secret of a key file.
    File(Key),
    /// A passphrase, as typed: bytes of UTF-8, not normalised.
    Passphrase(Zeroizing<String>),
    /// The secret of a recovery kit.
    Kit(Key),
    /// A passphrase after key stretching. It creates and opens that passphrase's slot without running Argon2id again.
    Stretched(StretchedPassphrase),
    /// The secret of any slot, from [`OpenedKeys::secret`](super::OpenedKeys::secret). It reopens the slot without the passphrase or Argon2id.
    Slot(Key),
    /// A secret that a key manager has unwrapped, and its wrapped form.
    Managed(Key, ManagedSecret),
}

/// A slot's secret as a key manager has wrapped it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ManagedSecret {
    /// `NAME:KEY` when the slot was made. ◆ It never chooses a program or key, because anybody with the store can write it.
    pub label: String,
    /// The input of [`KeyManagers::unwrap`](tresor_vocabulary::key_manager::KeyManagers::unwrap).
    pub wrapped: bytes::Bytes,
}

impl Unlock {
    /// The kind of credential, for messages.
    pub fn describe(&self) -> &'static str {
        match self {
            Self::File(_) => "the key file",
            Self::Passphrase(_) | Self::Stretched(_) => "the passphrase",
            Self::Kit(_) => "the recovery kit",
            Self::Slot(_) => "the key",
            Self::Managed(..) => "the key manager",
        }
    }
}

impl fmt::Debug for Unlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Unlock({})", self.describe())
    }
}

/// The secret derived from a passphrase, with its parameters. Creating the slot needs only this, not the passphrase.
#[derive(Debug, Clone)]
pub struct StretchedPassphrase {
    /// The output of Argon2id.
    pub key: Key,
    /// The slot's random salt.
    pub salt: [u8; 16],
    /// The Argon2id parameters that were used.
    pub cost: PassphraseCost,
}

impl StretchedPassphrase {
    /// Checks a new passphrase, and stretches it with Argon2id. Have the user type it twice, because nothing else detects a typing error.
    pub fn new(passphrase: &str, cost: PassphraseCost) -> Result<Self, KeyError> {
        check_passphrase(passphrase)?;
        let salt = random_bytes();
        let key = argon2id(passphrase, &salt, cost).map_err(|e| KeyError::Slot(e.to_string()))?;
        Ok(Self { key, salt, cost })
    }
}

/// Argon2id cost parameters, stored with the slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PassphraseCost {
    /// Memory, KiB.
    pub memory_kib: u32,
    /// Passes over the memory.
    pub passes: u32,
    /// Lanes. Tresor computes on one thread, so more lanes only help an attacker who computes in parallel.
    pub lanes: u32,
}

impl Default for PassphraseCost {
    /// 64 MiB and three passes, the second recommendation of RFC 9106 (section 4). The first one needs 2 GiB, which is
    /// more than a worker may use in total. Each opening takes about 0.2 s.
    fn default() -> Self {
        Self {
            memory_kib: 64 << 10,
            passes: 3,
            lanes: 1,
        }
    }
}

impl PassphraseCost {
    /// Checks the bounds, for both stored and new slots.
    pub(super) fn check(self) -> Result<Self, FormatError> {
        FormatError::check_bound("memory of a passphrase slot (KiB)", self.memory_kib, MEMORY_KIB_MAX)?;
        FormatError::check_bound("passes of a passphrase slot", self.passes, PASSES_MAX)?;
        FormatError::check_bound("lanes of a passphrase slot", self.lanes, LANES_MAX)?;
        FormatError::check_bound("work of a passphrase slot (KiB times passes)", self.work(), WORK_MAX)?;
        if self.passes == 0 || self.lanes == 0 || self.memory_kib < 8 * self.lanes {
            return Err(FormatError::Malformed(
                "passphrase slot",
                "its cost is below what Argon2 allows",
            ));
        }
        Ok(self)
    }

    fn work(self) -> u64 {
        u64::from(self.memory_kib) * u64::from(self.passes)
    }
}

/// The kind of a slot, with the parameters for deriving its secret.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Opener {
    Manager(ManagedSecret),
    File,
    /// The salt and the Argon2id cost.
    Passphrase([u8; 16], PassphraseCost),
    Kit,
}

/// Derives and caches the slot secrets of one credential, so that several revisions cost only one derivation.
pub(super) struct Secrets<'a> {
    unlock: &'a Unlock,
    derived: HashMap<([u8; 16], PassphraseCost), Key>,
    work_left: u64,
}

impl<'a> Secrets<'a> {
    pub(super) fn new(unlock: &'a Unlock) -> Self {
        Self {
            unlock,
            derived: HashMap::new(),
            work_left: WORK_TOTAL_MAX,
        }
    }

    /// The secret for a slot of this kind, or `None` if the credential is of another kind. Fails if the Argon2id work budget is used up.
    pub(super) fn secret(&mut self, opener: &Opener) -> Result<Option<Key>, FormatError> {
        match (opener, self.unlock) {
            (Opener::File, Unlock::File(key))
            | (Opener::Kit, Unlock::Kit(key))
            | (Opener::Manager(_), Unlock::Managed(key, _))
            | (_, Unlock::Slot(key)) => Ok(Some(key.clone())),
            (Opener::Passphrase(salt, cost), Unlock::Stretched(it)) if (*salt, *cost) == (it.salt, it.cost) => {
                Ok(Some(it.key.clone()))
            }
            (Opener::Passphrase(salt, cost), Unlock::Passphrase(text)) => {
                if let Some(key) = self.derived.get(&(*salt, *cost)) {
                    return Ok(Some(key.clone()));
                }
                let work = WORK_TOTAL_MAX - self.work_left + cost.work();
                FormatError::check_bound("work of all passphrase slots (KiB times passes)", work, WORK_TOTAL_MAX)?;
                self.work_left -= cost.work();
                let key = argon2id(text, salt, *cost)?;
                self.derived.insert((*salt, *cost), key.clone());
                Ok(Some(key))
            }
            _ => Ok(None),
        }
    }
}

/// Checks the length of a new passphrase.
pub(super) fn check_passphrase(text: &str) -> Result<(), KeyError> {
    let refuse = |why: String| Err(KeyError::Slot(why));
    if text.chars().count() < PASSPHRASE_MIN {
        return refuse(format!("a passphrase has at least {PASSPHRASE_MIN} characters"));
    }
    if text.len() > PASSPHRASE_MAX {
        return refuse(format!("a passphrase has at most {PASSPHRASE_MAX} bytes"));
    }
    Ok(())
}

fn argon2id(text: &str, salt: &[u8; 16], cost: PassphraseCost) -> Result<Key, FormatError> {
    let cost = cost.check()?;
    let impossible = |_| FormatError::Malformed("passphrase slot", "Argon2 refuses its cost");
    let params = Params::new(cost.memory_kib, cost.passes, cost.lanes, Some(32)).map_err(impossible)?;
    let mut out = Zeroizing::new([0; 32]);
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(text.as_bytes(), salt, out.as_mut_slice())
        .map_err(impossible)?;
    Ok(Key::from_bytes(*out))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    pub(crate) const CHEAP: PassphraseCost = PassphraseCost {
        memory_kib: 64,
        passes: 1,
        lanes: 1,
    };

    #[test]
    fn absurd_costs_are_refused_before_any_memory_is_taken() {
        let absurd = [
            PassphraseCost {
                memory_kib: u32::MAX,
                ..CHEAP
            },
            PassphraseCost {
                passes: u32::MAX,
                ..CHEAP
            },
            PassphraseCost {
                lanes: u32::MAX,
                ..CHEAP
            },
            PassphraseCost {
                memory_kib: MEMORY_KIB_MAX,
                passes: PASSES_MAX,
                lanes: 1,
            },
            PassphraseCost { passes: 0, ..CHEAP },
            PassphraseCost { lanes: 0, ..CHEAP },
            PassphraseCost { memory_kib: 0, ..CHEAP },
        ];
        for cost in absurd {
            assert!(cost.check().is_err(), "{cost:?}");
        }
        assert!(PassphraseCost::default().check().is_ok());
    }

    #[test]
    fn many_costly_slots_do_not_keep_an_opening_busy() {
        let unlock = Unlock::Passphrase(Zeroizing::new(String::from("correct horse")));
        let mut secrets = Secrets::new(&unlock);
        secrets.work_left = 3 * CHEAP.work();
        for slot in 0..3 {
            assert!(
                secrets
                    .secret(&Opener::Passphrase([slot; 16], CHEAP))
                    .unwrap()
                    .is_some()
            );
        }
        assert!(secrets.secret(&Opener::Passphrase([9; 16], CHEAP)).is_err());
        assert!(
            secrets.secret(&Opener::Passphrase([0; 16], CHEAP)).unwrap().is_some(),
            "made once"
        );
    }

    #[test]
    fn argon2id_agrees_with_the_reference_implementation() {
        // The reference implementation's argon2id_hash_raw, version 0x13, with these parameters.
        let cost = PassphraseCost {
            memory_kib: 64,
            passes: 3,
            lanes: 1,
        };
        let key = argon2id("correct horse", b"somesaltsomesalt", cost).unwrap();
        assert_eq!(
            tresor_vocabulary::ids::hex(key.expose()),
            "2dbe5243b4e8487a3e870dffe21f0314074c9afcf8e0c860b00ea461028456f6"
        );
    }

    #[test]
    fn an_unlock_does_not_print_its_secret() {
        let unlock = Unlock::Passphrase(Zeroizing::new(String::from("correct horse")));
        assert_eq!(format!("{unlock:?}"), "Unlock(the passphrase)");
    }

    #[test]
    fn short_passphrases_are_refused() {
        assert!(check_passphrase("sieben7").is_err());
        assert!(check_passphrase("acht8888").is_ok());
        assert!(check_passphrase(&"a".repeat(PASSPHRASE_MAX + 1)).is_err());
    }
}
