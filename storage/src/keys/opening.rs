//! Opens a vault's keys with a secret and the objects in `keys/`, and makes the next revision.

use std::collections::BTreeSet;

use bytes::Bytes;
use tresor_vocabulary::ids::{VaultId, hex};
use tresor_vocabulary::key_manager::is_standby_slot;

use super::keyring::{Generation, Key, Keyring};
use super::revision::{Decoded, ObjectHash, Revision};
use super::slot::{Grant, KeySlot, NewKeySlot, SealedKeySlot, check_slot_name};
use super::unlock::Secrets;
use super::{KeyError, Unlock};
use crate::bounds::{KEY_GENERATIONS_MAX, KEY_REVISIONS_MAX, KEY_SLOTS_MAX};
use crate::error::FormatError;
use crate::ids::Writer;

/// One object of `keys/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevisionObject {
    /// The object's name in the store.
    pub name: String,
    /// The object's contents.
    pub bytes: Bytes,
}

/// A revision that was ignored, with the reason for alerts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IgnoredRevision {
    /// The name of the revision's object.
    pub name: String,
    /// What is wrong with it.
    pub why: FormatError,
}

/// A vault's keys, opened.
#[derive(Debug, Clone)]
pub struct OpenedKeys {
    /// The keys that the slot grants, merged from all valid revisions.
    pub keyring: Keyring,
    /// The current revision: the valid one with the highest rank.
    pub revision: Revision,
    /// The BLAKE3 of its object.
    pub hash: ObjectHash,
    /// The slot that was opened.
    pub slot: String,
    /// Objects that are unreadable or invalid.
    pub ignored: Vec<IgnoredRevision>,
    /// Revisions that the same secret opens but that name another header. They come from an attempt to create a vault with the same
    /// id, which lost the race. They may be deleted, because their header can never be written.
    pub strays: Vec<String>,
    /// Generations that have different keys in two valid revisions. The key ring has the current revision's keys.
    /// A writer broke the rules: report it, and keep those revisions.
    pub conflicts: BTreeSet<Generation>,
    /// Valid revisions whose keys are all in `keyring`.
    taken: BTreeSet<ObjectHash>,
    unlock: UnlockedBy,
    secret: Key,
}

/// The kind of credential, in words for messages.
type UnlockedBy = &'static str;

/// Who writes a revision, and when.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamp {
    /// The writer: part of the object's name.
    pub writer: Writer,
    /// The number of the claim under which it is written.
    pub claim: u64,
    /// RFC 3339, UTC.
    pub now: String,
}

/// A new revision that is not stored yet.
#[derive(Debug, Clone)]
pub struct Draft {
    /// The encoded object to upload.
    pub object: RevisionObject,
    /// The decoded form of `object`.
    pub revision: Revision,
    /// The keys that it wraps.
    pub keyring: Keyring,
}

/// A change of who can open a vault.
#[derive(Debug, Clone)]
pub enum Change {
    /// Adds a slot.
    Add(NewKeySlot),
    /// Removes a slot.
    Remove {
        /// The slot to remove.
        slot: String,
        /// Whether the secret may have leaked. If so, a new generation starts.
        compromised: bool,
    },
    /// Gives a slot another secret. Name and grant stay.
    Replace {
        /// The slot whose secret changes.
        slot: String,
        /// The new credential.
        unlock: Unlock,
        /// The Argon2id cost, if the new credential is a passphrase.
        cost: super::PassphraseCost,
        /// Whether the old secret may have leaked. If so, a new generation starts.
        compromised: bool,
    },
    /// Starts a new generation of `K_meta` and `K_data`.
    NewGeneration,
    /// Gives the vault format 2. The slots stay.
    Upgrade,
}

/// Makes the first revision of a vault. Costs Argon2id for each passphrase.
///
/// # Errors
/// [`KeyError::Slot`] for bad, missing or equal names, or when no slot gives all keys.
pub fn first_revision(
    vault: VaultId,
    header_hash: ObjectHash,
    stamp: &Stamp,
    keyring: Keyring,
    slots: &[NewKeySlot],
) -> Result<Draft, KeyError> {
    let slots = slots
        .iter()
        .map(|slot| KeySlot::make(vault, slot, &stamp.now, &keyring))
        .collect::<Result<Vec<_>, _>>()?;
    draft(vault, header_hash, 1, stamp, keyring, &slots, BTreeSet::new())
}

/// Whether any readable revision has a slot of this kind. The result is unauthenticated, and only decides what to prompt for.
pub fn names_slot_kind(vault: VaultId, objects: &[RevisionObject], kind: super::KeySlotKind) -> bool {
    let mut readable = objects
        .iter()
        .take(KEY_REVISIONS_MAX)
        .filter_map(|o| Decoded::read(vault, &o.name, &o.bytes).ok());
    readable.any(|decoded| decoded.revision.slots().any(|slot| slot.kind == kind))
}

/// The wrapped secrets of the key slots that belong to standby sites. The result is unauthenticated.
pub fn standby_secrets(vault: VaultId, objects: &[RevisionObject]) -> Vec<super::ManagedSecret> {
    let readable = objects
        .iter()
        .filter_map(|o| Decoded::read(vault, &o.name, &o.bytes).ok());
    let slots = readable.flat_map(|decoded| Vec::from_iter(decoded.revision.slots()));
    slots
        .filter(|slot| is_standby_slot(&slot.name))
        .filter_map(|slot| slot.managed)
        .collect()
}

/// The wrapped secrets of all readable revisions, in their order. The result is unauthenticated.
pub fn managed_secrets(vault: VaultId, objects: &[RevisionObject]) -> Vec<super::ManagedSecret> {
    let readable = objects
        .iter()
        .filter_map(|o| Decoded::read(vault, &o.name, &o.bytes).ok());
    let slots = readable.flat_map(|decoded| Vec::from_iter(decoded.revision.slots()));
    let mut seen = BTreeSet::new();
    slots
        .filter_map(|slot| slot.managed)
        .filter(|secret| seen.insert(secret.wrapped.clone()))
        .collect()
}

/// Finds the keys that `unlock` opens. Pass the hash of the vault's header if it is known.
/// Runs Argon2id for each passphrase slot, with a bound on the total work. Call it only where blocking is allowed.
///
/// # Errors
/// [`KeyError::Wrong`] if no slot fits, and [`KeyError::Removed`] if only slots of outdated revisions do.
/// [`KeyError::Revisions`] if nothing is readable, and [`KeyError::Header`] if the keys belong to another header.
pub fn open_revisions(
    vault: VaultId,
    header_hash: Option<&ObjectHash>,
    objects: &[RevisionObject],
    unlock: &Unlock,
) -> Result<OpenedKeys, KeyError> {
    let mut ignored = Vec::new();
    let mut decoded = Vec::new();
    for object in objects.iter().take(KEY_REVISIONS_MAX) {
        match Decoded::read(vault, &object.name, &object.bytes) {
            Ok(revision) => decoded.push(revision),
            Err(why) => ignored.push(IgnoredRevision {
                name: object.name.clone(),
                why,
            }),
        }
    }
    decoded.sort_by_key(|d| std::cmp::Reverse(d.revision.rank()));

    let mut secrets = Secrets::new(unlock);
    let mut unfit = Vec::new();
    let mut opened: Vec<(Decoded, OpenedSlot)> = Vec::new();
    let mut strays = Vec::new();
    for decoded in decoded {
        match open_one(vault, &decoded, &mut secrets) {
            // These keys come from a failed attempt to create a vault with the same id and secret. Ignore them, whatever their rank.
            Ok(Some(_)) if header_hash.is_some_and(|hash| *hash != decoded.revision.header_hash) => {
                strays.push(decoded.revision);
            }
            Ok(Some(slot)) => {
                // Each secret opens the keys of one vault, as the anchors prove. Two passphrase slots have different secrets.
                if opened.first().is_some_and(|(_, best)| best.ring.id != slot.ring.id) {
                    let why = FormatError::Authentication("anchor of the key slot");
                    ignored.push(IgnoredRevision {
                        name: decoded.revision.object_name(),
                        why,
                    });
                } else {
                    opened.push((decoded, slot));
                }
            }
            Ok(None) => unfit.push(decoded),
            Err(why) => ignored.push(IgnoredRevision {
                name: decoded.revision.object_name(),
                why,
            }),
        }
    }

    let mut rest = opened.into_iter();
    let Some((best, of_best)) = rest.next() else {
        if !strays.is_empty() {
            return Err(KeyError::Header(vault.to_string()));
        }
        return Err(nothing_opened(vault, unlock, unfit.is_empty(), &ignored));
    };
    let OpenedSlot {
        ring: mut keyring,
        name: slot,
        secret,
    } = of_best;
    keyring.is_upgraded = best.revision.is_upgraded;
    ignored.extend(strays.iter().map(|revision| IgnoredRevision {
        name: revision.object_name(),
        why: FormatError::Mismatch(
            "header hash of the key revision",
            hex(&best.revision.header_hash),
            hex(&revision.header_hash),
        ),
    }));
    let mut taken = BTreeSet::from([best.hash]);
    let mut conflicts = BTreeSet::new();
    for (older, of_older) in rest {
        keyring.is_upgraded |= older.revision.is_upgraded;
        if unite(&mut keyring, of_older.ring, &mut conflicts) {
            taken.insert(older.hash);
        }
    }
    for other in unfit {
        match other.check(&keyring) {
            // The best revision includes the keys of every revision that it lists.
            Ok(()) if other.revision.rank() < best.revision.rank() => {
                if best.revision.contains.contains(&other.hash) {
                    taken.insert(other.hash);
                }
            }
            Ok(()) => {
                return Err(KeyError::Removed(
                    unlock.describe(),
                    vault.to_string(),
                    slot,
                    other.revision.number,
                ));
            }
            Err(why) => ignored.push(IgnoredRevision {
                name: other.revision.object_name(),
                why,
            }),
        }
    }
    Ok(OpenedKeys {
        keyring,
        revision: best.revision,
        hash: best.hash,
        slot,
        ignored,
        strays: strays.iter().map(Revision::object_name).collect(),
        conflicts,
        taken,
        unlock: unlock.describe(),
        secret,
    })
}

impl OpenedKeys {
    /// The kind of credential that opened the keys, for messages.
    pub fn opened_with(&self) -> &'static str {
        self.unlock
    }

    /// The secret of the slot that was opened, for [`Unlock::Slot`].
    pub fn secret(&self) -> &Key {
        &self.secret
    }

    /// Drafts the next revision, and rewraps all generations for every remaining slot. Runs Argon2id for a new passphrase.
    ///
    /// # Errors
    /// [`KeyError::NotAllowed`] without all keys. [`KeyError::Slot`] if the name is taken or unknown, if there are too many slots or generations,
    /// or if it is the last slot with all keys. [`KeyError::Revisions`] if a newer program wrote a revision that this one would lose.
    pub fn change(&self, stamp: &Stamp, change: &Change) -> Result<Draft, KeyError> {
        let mut ring = self.keyring.clone();
        if ring.cut.is_none() || ring.generations.values().any(|g| g.data.is_none()) {
            return Err(KeyError::NotAllowed("change keys"));
        }
        if let Some(newer) = self
            .ignored
            .iter()
            .find(|i| matches!(i.why, FormatError::Unsupported(..)))
        {
            return Err(KeyError::Revisions(
                self.revision.vault.to_string(),
                newer.name.clone(),
                newer.why.clone(),
            ));
        }
        let vault = self.revision.vault;
        let mut slots: Vec<KeySlot> = self.revision.slots.iter().map(|s| s.slot.clone()).collect();
        let at = |name: &str| {
            self.revision
                .slots
                .iter()
                .position(|s| s.slot.name == name)
                .ok_or_else(|| KeyError::Slot(format!("there is no key slot {name:?}")))
        };
        let mut renew = false;
        match change {
            Change::Add(new) => slots.push(KeySlot::make(vault, new, &stamp.now, &ring)?),
            Change::Remove { slot, compromised } => {
                drop(slots.remove(at(slot)?));
                renew = *compromised;
            }
            Change::Replace {
                slot,
                unlock,
                cost,
                compromised,
            } => {
                let at = at(slot)?;
                let new = NewKeySlot {
                    name: slot.clone(),
                    unlock: unlock.clone(),
                    grant: slots[at].grant,
                    cost: *cost,
                };
                slots[at] = KeySlot::make(vault, &new, &stamp.now, &ring)?;
                renew = *compromised;
            }
            Change::NewGeneration => renew = true,
            Change::Upgrade => ring.is_upgraded = true,
        }
        if renew {
            ring.add_generation();
        }
        let number = self
            .revision
            .number
            .checked_add(1)
            .ok_or_else(|| KeyError::Slot(String::from("the vault has no number left for another key revision")))?;
        draft(
            vault,
            self.revision.header_hash,
            number,
            stamp,
            ring,
            &slots,
            self.taken.clone(),
        )
    }

    /// Checks a revision that was made from these keys with [`Self::change`]. A holder of all keys must have written it, on top of the current one.
    ///
    /// # Errors
    /// [`KeyError::Revisions`] if it is unreadable or not authentic. [`KeyError::Slot`] if somebody else has changed the keys since.
    pub fn check_next(&self, next: &RevisionObject) -> Result<Revision, KeyError> {
        let vault = self.revision.vault;
        let unusable = |why| KeyError::Revisions(vault.to_string(), next.name.clone(), why);
        if self.keyring.cut.is_none() {
            return Err(KeyError::NotAllowed("change keys"));
        }
        let decoded = Decoded::read(vault, &next.name, &next.bytes).map_err(unusable)?;
        decoded.check(&self.keyring).map_err(unusable)?;
        let revision = decoded.revision;
        let follows = revision.header_hash == self.revision.header_hash
            && self.revision.number.checked_add(1) == Some(revision.number)
            && self.taken.is_subset(&revision.contains);
        match follows {
            true => Ok(revision),
            false => Err(KeyError::Slot(String::from(
                "somebody else has changed the keys of the vault meanwhile; run the command again",
            ))),
        }
    }
}

impl Revision {
    /// Names of the objects that this revision contains. If it is the current one, they may be deleted. Nothing else in `keys/` may.
    pub fn superseded(&self, objects: &[RevisionObject]) -> Vec<String> {
        objects
            .iter()
            .filter(|o| self.contains.contains(blake3::hash(&o.bytes).as_bytes()))
            .map(|o| o.name.clone())
            .collect()
    }
}

impl Draft {
    /// Opens an object that was read back from a store, and compares its keys with the expected ones. Runs Argon2id for a passphrase.
    pub fn check_read_back(&self, bytes: &Bytes, unlock: &Unlock) -> Result<OpenedKeys, KeyError> {
        let object = RevisionObject {
            name: self.object.name.clone(),
            bytes: bytes.clone(),
        };
        let opened = open_revisions(self.revision.vault, Some(&self.revision.header_hash), &[object], unlock)?;
        let same = opened.keyring.id == self.keyring.id
            && (opened.keyring.cut.is_none() || opened.keyring.cut == self.keyring.cut)
            && opened.keyring.generations.keys().eq(self.keyring.generations.keys())
            && opened.keyring.generations.iter().all(|(generation, keys)| {
                let meant = &self.keyring.generations[generation];
                keys.meta == meant.meta && (keys.data.is_none() || keys.data == meant.data)
            });
        if !same || bytes != &self.object.bytes {
            return Err(KeyError::Slot(format!(
                "{} reads back with other keys",
                self.object.name
            )));
        }
        Ok(opened)
    }
}

struct OpenedSlot {
    ring: Keyring,
    name: String,
    secret: Key,
}

fn open_one(vault: VaultId, decoded: &Decoded, secrets: &mut Secrets<'_>) -> Result<Option<OpenedSlot>, FormatError> {
    for sealed in &decoded.revision.slots {
        if let Some(secret) = sealed.fits(vault, secrets)? {
            let ring = sealed.open(vault, &secret)?;
            decoded.check(&ring)?;
            return Ok(Some(OpenedSlot {
                ring,
                name: sealed.slot.name.clone(),
                secret,
            }));
        }
    }
    Ok(None)
}

fn nothing_opened(vault: VaultId, unlock: &Unlock, none_unfit: bool, ignored: &[IgnoredRevision]) -> KeyError {
    // If a complete revision exists but none of its slots fits, the secret is wrong. Otherwise report the first damage.
    match ignored.iter().find(|i| !matches!(i.why, FormatError::Mismatch(..))) {
        Some(first) if none_unfit => KeyError::Revisions(vault.to_string(), first.name.clone(), first.why.clone()),
        None if none_unfit => KeyError::None(
            vault.to_string(),
            String::from(
                "the vault holds no key revision of its own; if somebody has deleted it from a versioned bucket, --as-of reads it",
            ),
        ),
        _ => KeyError::Wrong(unlock.describe().to_owned(), vault.to_string()),
    }
}

/// Merges the generations of an older revision into `ring`. Returns whether `ring` now has all of its keys.
fn unite(ring: &mut Keyring, older: Keyring, conflicts: &mut BTreeSet<Generation>) -> bool {
    let mut whole = true;
    for (generation, keys) in older.generations {
        let entry = ring.generations.entry(generation).or_insert_with(|| keys.clone());
        if entry.meta != keys.meta || (entry.data.is_some() && keys.data.is_some() && entry.data != keys.data) {
            conflicts.insert(generation);
            whole = false;
        } else if entry.data.is_none() {
            entry.data.clone_from(&keys.data);
        }
    }
    whole
}

fn draft(
    vault: VaultId,
    header_hash: ObjectHash,
    number: u32,
    stamp: &Stamp,
    keyring: Keyring,
    slots: &[KeySlot],
    contains: BTreeSet<ObjectHash>,
) -> Result<Draft, KeyError> {
    let refuse = |why: String| Err(KeyError::Slot(why));
    for (at, slot) in slots.iter().enumerate() {
        check_slot_name(&slot.name)?;
        if slots[..at].iter().any(|other| other.name == slot.name) {
            return refuse(format!("there is already a key slot {:?}", slot.name));
        }
    }
    if slots.len() > KEY_SLOTS_MAX {
        return refuse(format!("a vault has at most {KEY_SLOTS_MAX} key slots"));
    }
    if keyring.generations.len() > KEY_GENERATIONS_MAX {
        return refuse(format!("a vault has at most {KEY_GENERATIONS_MAX} generations of keys"));
    }
    if !slots.iter().any(|slot| slot.grant == Grant::Full) {
        return refuse(String::from("you cannot remove the last key slot that gives all keys"));
    }
    let sealed = slots
        .iter()
        .map(|slot| slot.seal(vault, &keyring))
        .collect::<Result<Vec<SealedKeySlot>, _>>()?;
    let revision = Revision {
        vault,
        number,
        writer: stamp.writer,
        claim: stamp.claim,
        header_hash,
        generations: keyring.generations.keys().copied().collect(),
        slots: sealed,
        contains,
        created_at: stamp.now.clone(),
        is_upgraded: keyring.is_upgraded,
    };
    let object = RevisionObject {
        name: revision.object_name(),
        bytes: revision.encode(&keyring),
    };
    Ok(Draft {
        object,
        revision,
        keyring,
    })
}

#[cfg(test)]
#[path = "opening_tests.rs"]
mod tests;
