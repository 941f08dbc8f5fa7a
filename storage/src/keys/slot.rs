//! Key slots: the same keys, encrypted for each holder.
//!
//! Every slot is an X25519 recipient. Its private key is derived from its secret: the bytes of a key file or a kit, or Argon2id of a passphrase.
//! The slot contains the public key. So a holder of all keys can rotate the keys of every slot, without the passphrase or the kit.
//!
//! Public-key encryption does not authenticate the sender. A store's operator could write keys of their own choice into all slots.
//! So each slot has an **anchor**: a hash of the vault's permanent keys, keyed by the slot's secret. It is made with the slot, and
//! copied from revision to revision. Only somebody with the secret can have made it, and keys that do not match are refused.

use std::collections::BTreeMap;

use tresor_vocabulary::ids::{VaultId, random_bytes};
use tresor_vocabulary::key_manager::{LABEL_MAX, WRAPPED_MAX};
use tresor_vocabulary::values::KeyGrant;

use super::ManagedSecret;
use super::keyring::{Generation, GenerationKeys, Key, Keyring};
use super::recipient::{Context, Pair, Public, kek_for};
use super::unlock::{Opener, PassphraseCost, Secrets, check_passphrase};
use super::wrap::{KeyBinding, Purpose, Wrapped, unwrap, wrap};
use super::{KeyError, Unlock};
use crate::bounds::SHORT_TEXT_MAX;
use crate::error::FormatError;
use crate::stored::{self, key_slot};

/// Longest name of a slot, characters.
pub const SLOT_NAME_MAX: usize = 50;

/// Which keys a slot gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Grant {
    /// All keys: to back up, restore and change keys.
    Full = 1,
    /// `K_id`, `K_meta` and `K_data`: to restore and verify.
    Read = 2,
    /// `K_id` and `K_meta`: to list points, index and collect garbage. Disk contents stay unreadable.
    Sweep = 3,
}

impl Grant {
    /// The word for lists: `full`, `read`, `sweep`.
    pub fn word(self) -> &'static str {
        let grant = match self {
            Self::Full => KeyGrant::Full,
            Self::Read => KeyGrant::Read,
            Self::Sweep => KeyGrant::Sweep,
        };
        grant.word()
    }

    fn from_code(code: u32) -> Result<Self, FormatError> {
        let known = [Self::Full, Self::Read, Self::Sweep]
            .into_iter()
            .find(|grant| *grant as u32 == code);
        known.ok_or_else(|| FormatError::unsupported("grant of a key slot", code))
    }

    /// The keys of such a slot, in the order in which they are stored.
    fn keys(self, generations: &[Generation]) -> impl Iterator<Item = (Purpose, Option<Generation>)> {
        let lasting = [
            Some((Purpose::Id, None)),
            (self == Self::Full).then_some((Purpose::Cut, None)),
        ];
        let data = self != Self::Sweep;
        let content = generations.iter().flat_map(move |&generation| {
            [
                Some((Purpose::Meta, Some(generation))),
                data.then_some((Purpose::Data, Some(generation))),
            ]
        });
        lasting.into_iter().chain(content).flatten()
    }
}

/// The kind of credential that opens a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum KeySlotKind {
    /// A key file that the platform made.
    File,
    /// A passphrase.
    Passphrase,
    /// A recovery kit.
    Kit,
    /// A key in the customer's key manager.
    Manager,
}

impl KeySlotKind {
    /// The word for lists: `file`, `passphrase`, `recovery kit`, `key manager`.
    pub fn word(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Passphrase => "passphrase",
            Self::Kit => "recovery kit",
            Self::Manager => "key manager",
        }
    }
}

/// The parameters of a new slot.
#[derive(Debug, Clone)]
pub struct NewKeySlot {
    /// Its name: 1–50 characters, unique in the vault.
    pub name: String,
    /// The credential that will open the slot.
    pub unlock: Unlock,
    /// Which keys it gives.
    pub grant: Grant,
    /// The Argon2id cost. Only passphrase slots use it.
    pub cost: PassphraseCost,
}

impl NewKeySlot {
    /// A slot with all keys, at the default cost.
    pub fn full(name: &str, unlock: Unlock) -> Self {
        Self {
            name: name.to_owned(),
            unlock,
            grant: Grant::Full,
            cost: PassphraseCost::default(),
        }
    }
}

/// The properties of a slot that are readable without a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySlotInfo {
    /// The slot's name, unique in the vault.
    pub name: String,
    /// The kind of credential that opens the slot.
    pub kind: KeySlotKind,
    /// Which keys it gives.
    pub grant: Grant,
    /// When it was made, RFC 3339.
    pub created_at: String,
    /// The wrapped secret of a key manager's slot.
    pub managed: Option<ManagedSecret>,
}

/// The part of a slot that stays the same across revisions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeySlot {
    pub(super) name: String,
    id: [u8; 16],
    opener: Opener,
    pub(super) grant: Grant,
    recipient: Public,
    anchor: [u8; 32],
    created_at: String,
}

/// A slot with the keys of one revision in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SealedKeySlot {
    pub(super) slot: KeySlot,
    ephemeral: Public,
    keys: Vec<Wrapped>,
}

pub(super) fn check_slot_name(name: &str) -> Result<(), KeyError> {
    if slot_name_is_fine(name) {
        return Ok(());
    }
    Err(KeyError::Slot(format!(
        "{name:?} cannot name a key slot: 1 to {SLOT_NAME_MAX} characters, none of them a control character"
    )))
}

fn slot_name_is_fine(name: &str) -> bool {
    (1..=SLOT_NAME_MAX).contains(&name.chars().count()) && !name.chars().any(char::is_control)
}

impl KeySlot {
    /// Creates a slot for `ring`, which must have all keys. Runs Argon2id for a passphrase.
    pub(super) fn make(vault: VaultId, new: &NewKeySlot, created_at: &str, ring: &Keyring) -> Result<Self, KeyError> {
        check_slot_name(&new.name)?;
        let opener = match &new.unlock {
            Unlock::File(_) => Opener::File,
            Unlock::Kit(_) => Opener::Kit,
            Unlock::Managed(_, managed) => Opener::Manager(managed.clone()),
            Unlock::Slot(_) => {
                return Err(KeyError::Slot(String::from(
                    "a key slot is made for a key file, a passphrase or a recovery kit",
                )));
            }
            Unlock::Passphrase(text) => {
                check_passphrase(text)?;
                let cost = new.cost.check().map_err(|e| KeyError::Slot(e.to_string()))?;
                Opener::Passphrase(random_bytes(), cost)
            }
            Unlock::Stretched(it) => {
                Opener::Passphrase(it.salt, it.cost.check().map_err(|e| KeyError::Slot(e.to_string()))?)
            }
        };
        let secret = Secrets::new(&new.unlock)
            .secret(&opener)
            .map_err(|e| KeyError::Slot(e.to_string()))?
            .expect("the opener was made for this unlock");
        let id = random_bytes();
        Ok(Self {
            name: new.name.clone(),
            id,
            opener,
            grant: new.grant,
            recipient: pair(vault, &id, &secret).public,
            anchor: anchor(vault, &id, &secret, new.grant, ring).ok_or(KeyError::NotAllowed("give keys to others"))?,
            created_at: created_at.to_owned(),
        })
    }

    pub(super) fn info(&self) -> KeySlotInfo {
        let (kind, managed) = match &self.opener {
            Opener::File => (KeySlotKind::File, None),
            Opener::Passphrase(..) => (KeySlotKind::Passphrase, None),
            Opener::Kit => (KeySlotKind::Kit, None),
            Opener::Manager(managed) => (KeySlotKind::Manager, Some(managed.clone())),
        };
        KeySlotInfo {
            managed,
            name: self.name.clone(),
            kind,
            grant: self.grant,
            created_at: self.created_at.clone(),
        }
    }

    /// Wraps the keys that the slot is granted. Fails with [`KeyError::NotAllowed`] if `ring` lacks one of them.
    pub(super) fn seal(&self, vault: VaultId, ring: &Keyring) -> Result<SealedKeySlot, KeyError> {
        let context = Context { vault, slot: self.id };
        let (kek, ephemeral) =
            kek_for(context, &self.recipient).map_err(|e| KeyError::Slot(format!("key slot {:?}: {e}", self.name)))?;
        let generations: Vec<Generation> = ring.generations.keys().copied().collect();
        let keys = self.grant.keys(&generations).map(|(purpose, generation)| {
            let key = of(ring, purpose, generation).ok_or(KeyError::NotAllowed("change keys"))?;
            Ok(wrap(
                &kek,
                KeyBinding {
                    vault,
                    slot: self.id,
                    purpose,
                    generation,
                },
                key,
            ))
        });
        Ok(SealedKeySlot {
            slot: self.clone(),
            ephemeral,
            keys: keys.collect::<Result<_, KeyError>>()?,
        })
    }
}

impl SealedKeySlot {
    /// Returns the slot's secret if the credential opens it. Runs Argon2id for a passphrase, and fails if the total work budget is used up.
    pub(super) fn fits(&self, vault: VaultId, secrets: &mut Secrets<'_>) -> Result<Option<Key>, FormatError> {
        let Some(secret) = secrets.secret(&self.slot.opener)? else {
            return Ok(None);
        };
        let fits = pair(vault, &self.slot.id, &secret).public == self.slot.recipient;
        Ok(fits.then_some(secret))
    }

    /// Unwraps the keys with the slot's secret, and checks the anchor. [`FormatError::Authentication`] means damaged or forged keys.
    pub(super) fn open(&self, vault: VaultId, secret: &Key) -> Result<Keyring, FormatError> {
        let slot = &self.slot;
        let kek = pair(vault, &slot.id, secret).kek(Context { vault, slot: slot.id }, &self.ephemeral)?;
        let (mut id, mut cut) = (None, None);
        let (mut meta, mut data) = (BTreeMap::new(), BTreeMap::new());
        for wrapped in &self.keys {
            let place = KeyBinding {
                vault,
                slot: slot.id,
                purpose: wrapped.purpose,
                generation: wrapped.generation,
            };
            let key = unwrap(&kek, place, wrapped)?;
            match (wrapped.purpose, wrapped.generation) {
                (Purpose::Id, _) => id = Some(key),
                (Purpose::Cut, _) => cut = Some(key),
                (Purpose::Meta, Some(generation)) => drop(meta.insert(generation, key)),
                (Purpose::Data, Some(generation)) => drop(data.insert(generation, key)),
                (Purpose::Meta | Purpose::Data, None) => {
                    return Err(FormatError::Malformed("wrapped key", "has no generation"));
                }
            }
        }
        let generations = meta
            .into_iter()
            .map(|(g, meta)| {
                (
                    g,
                    GenerationKeys {
                        meta,
                        data: data.remove(&g),
                    },
                )
            })
            .collect();
        let id = id.ok_or(FormatError::Malformed("key slot", "K_id is not in it"))?;
        let ring = Keyring {
            id,
            cut,
            generations,
            is_upgraded: false,
        };
        let made = anchor(vault, &slot.id, secret, slot.grant, &ring);
        // `blake3::Hash` compares in constant time.
        if made.map(blake3::Hash::from) != Some(blake3::Hash::from(slot.anchor)) {
            return Err(FormatError::Authentication("anchor of the key slot"));
        }
        Ok(ring)
    }

    pub(super) fn to_stored(&self) -> stored::KeySlot {
        let unlock = match self.slot.opener.clone() {
            Opener::Manager(ManagedSecret { label, wrapped }) => {
                key_slot::Unlock::Manager(stored::ManagerUnlock { label, wrapped })
            }
            Opener::File => key_slot::Unlock::File(stored::FileUnlock {}),
            Opener::Kit => key_slot::Unlock::Kit(stored::KitUnlock {}),
            Opener::Passphrase(salt, cost) => key_slot::Unlock::Passphrase(stored::PassphraseUnlock {
                salt: salt.to_vec().into(),
                memory_kib: cost.memory_kib,
                passes: cost.passes,
                lanes: cost.lanes,
            }),
        };
        stored::KeySlot {
            name: self.slot.name.clone(),
            slot_id: self.slot.id.to_vec().into(),
            unlock: Some(unlock),
            grant: self.slot.grant as u32,
            recipient: self.slot.recipient.to_vec().into(),
            ephemeral: self.ephemeral.to_vec().into(),
            anchor: self.slot.anchor.to_vec().into(),
            keys: self.keys.iter().map(Wrapped::to_stored).collect(),
            created_at: self.slot.created_at.clone(),
        }
    }

    /// Reads a stored slot; `generations` are those of its revision.
    pub(super) fn from_stored(stored: &stored::KeySlot, generations: &[Generation]) -> Result<Self, FormatError> {
        let what = "key slot";
        let malformed = |why| FormatError::Malformed(what, why);
        if !slot_name_is_fine(&stored.name) {
            return Err(malformed("its name is against the rules"));
        }
        if stored.created_at.len() > SHORT_TEXT_MAX {
            return Err(malformed("its time is too long"));
        }
        let opener = match &stored.unlock {
            Some(key_slot::Unlock::File(_)) => Opener::File,
            Some(key_slot::Unlock::Kit(_)) => Opener::Kit,
            Some(key_slot::Unlock::Manager(stored::ManagerUnlock { label, wrapped })) => {
                if label.len() > LABEL_MAX || label.contains(char::is_control) || wrapped.len() > WRAPPED_MAX {
                    return Err(malformed("its wrapped secret is against the rules"));
                }
                Opener::Manager(ManagedSecret {
                    label: label.clone(),
                    wrapped: wrapped.clone(),
                })
            }
            Some(key_slot::Unlock::Passphrase(p)) => Opener::Passphrase(
                FormatError::array(what, &p.salt, "salt is not 16 bytes")?,
                PassphraseCost {
                    memory_kib: p.memory_kib,
                    passes: p.passes,
                    lanes: p.lanes,
                }
                .check()?,
            ),
            // A later version has more kinds. The other slots would work, but rewriting the revision would lose this one.
            None => return Err(FormatError::unsupported("kind of a key slot", 0_u8)),
        };
        let grant = Grant::from_code(stored.grant)?;
        let keys: Vec<Wrapped> = stored.keys.iter().map(Wrapped::from_stored).collect::<Result<_, _>>()?;
        if !grant
            .keys(generations)
            .eq(keys.iter().map(|k| (k.purpose, k.generation)))
        {
            return Err(malformed(
                "its keys are not those of its grant and the revision's generations",
            ));
        }
        Ok(Self {
            slot: KeySlot {
                name: stored.name.clone(),
                id: FormatError::array(what, &stored.slot_id, "slot id is not 16 bytes")?,
                opener,
                grant,
                recipient: FormatError::array(what, &stored.recipient, "public key is not 32 bytes")?,
                anchor: FormatError::array(what, &stored.anchor, "anchor is not 32 bytes")?,
                created_at: stored.created_at.clone(),
            },
            ephemeral: FormatError::array(what, &stored.ephemeral, "ephemeral key is not 32 bytes")?,
            keys,
        })
    }
}

fn material(vault: VaultId, slot: &[u8; 16]) -> [u8; 32] {
    let mut material = [0; 32];
    material[..16].copy_from_slice(&vault.0);
    material[16..].copy_from_slice(slot);
    material
}

fn pair(vault: VaultId, slot: &[u8; 16], secret: &Key) -> Pair {
    Pair::from_secret(&secret.derive("tresor v1 key slot private key", &material(vault, slot)))
}

/// The keyed hash of the permanent keys that the slot grants. `None` if `ring` lacks one of them.
fn anchor(vault: VaultId, slot: &[u8; 16], secret: &Key, grant: Grant, ring: &Keyring) -> Option<[u8; 32]> {
    let key = secret.derive("tresor v1 key slot anchor", &material(vault, slot));
    let mut hasher = blake3::Hasher::new_keyed(key.expose());
    hasher.update(&[grant as u8]);
    hasher.update(ring.id.expose());
    if grant == Grant::Full {
        hasher.update(ring.cut.as_ref()?.expose());
    }
    Some(*hasher.finalize().as_bytes())
}

fn of(ring: &Keyring, purpose: Purpose, generation: Option<Generation>) -> Option<&Key> {
    match purpose {
        Purpose::Id => Some(&ring.id),
        Purpose::Cut => ring.cut.as_ref(),
        Purpose::Meta => Some(&ring.generations.get(&generation?)?.meta),
        Purpose::Data => ring.generations.get(&generation?)?.data.as_ref(),
    }
}
