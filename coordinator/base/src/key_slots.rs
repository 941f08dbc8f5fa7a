//! What the log knows of a vault's key slots, and the secrets that the cluster holds for them.
//!
//! ◆ A new secret enters the log before any revision needs it. An old one leaves only after a job has read a revision without it.
//! Leases carry all of them, so a kill at any step of a rotation locks nobody out.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::key_manager::SecretId;

use crate::Time;

/// The first log version with key slots.
pub const KEYS_FORM: u16 = 15;
/// Most secrets of a vault. Each of a key manager costs four calls an hour.
pub const SECRETS_MAX: usize = 16;
/// How long the secret of a failed change stays, in milliseconds. The write of a lost worker may still arrive.
const PENDING_MS: i64 = 3600 * 1000;
/// The `revision` of a key job that only reads the slots.
pub const CHECK: &str = "check";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultKeys {
    /// The newest comes first.
    pub secrets: Vec<SlotSecret>,
    pub listing: SlotListing,
    /// Nothing has changed the slots or secrets since `listing` was read.
    pub is_listed: bool,
    /// The owner has declined a second full slot.
    pub allows_single: bool,
    /// Another cluster or home made the vault. A failover must not end its backups, so they never wait for a second slot.
    pub is_adopted: bool,
    /// The leader has no secret from a key manager, so workers have wiped the keys.
    pub is_locked: bool,
    /// The log index of the last change.
    pub changed: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotSecret {
    pub id: SecretId,
    /// `NAME:KEY` of the key manager that wraps it. Empty: the cluster key does.
    pub manager: String,
    pub wrapped: Vec<u8>,
    /// Set while the main store has no slot for it.
    pub pending_since: Option<Time>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotListing {
    pub revision: u32,
    pub generation: u32,
    pub slots: Vec<ListedSlot>,
    /// Replaced revisions that the store has not deleted.
    pub old_revisions: u32,
    /// The vault has format 2.
    pub is_upgraded: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedSlot {
    pub name: String,
    pub kind: String,
    pub grant: String,
    pub created_at: String,
    pub manager: String,
    pub secret: Option<SecretId>,
}

impl SlotSecret {
    fn is_awaited(&self, now: Time) -> bool {
        self.pending_since.is_some_and(|since| now.since(since) < PENDING_MS)
    }
}

impl SlotListing {
    pub fn slot_of(&self, secret: &SlotSecret) -> Option<&ListedSlot> {
        self.slots.iter().find(|slot| slot.secret == Some(secret.id))
    }

    /// Whether the vault survives the loss of one key. Two slots of one managed key count once.
    pub fn has_second_key(&self) -> bool {
        let full = self.slots.iter().filter(|slot| slot.grant == "full");
        BTreeSet::from_iter(full.map(|slot| (&slot.manager, slot.manager.is_empty().then_some(&slot.name)))).len() > 1
    }
}

impl VaultKeys {
    /// The secrets of slots that are believed to exist.
    pub fn current(&self) -> impl Iterator<Item = &SlotSecret> {
        self.secrets.iter().filter(|secret| secret.pending_since.is_none())
    }

    pub fn managed(&self) -> impl Iterator<Item = &SlotSecret> {
        self.current().filter(|secret| !secret.manager.is_empty())
    }

    /// Whether a job should read the slots.
    pub fn needs_listing(&self, now: Time) -> bool {
        !self.is_listed
            || self
                .secrets
                .iter()
                .any(|secret| secret.pending_since.is_some() && !secret.is_awaited(now))
    }

    pub fn add(&mut self, secret: &SlotSecret) {
        self.secrets.retain(|known| known.id != secret.id);
        self.secrets.insert(0, secret.clone());
    }

    /// Takes what a job has read, and drops the secrets that open no slot.
    /// ◆ While another store has an older revision, all secrets stay. Otherwise the loss of the main store would lock the cluster out.
    pub fn settle(&mut self, listing: &SlotListing, has_lagging_store: bool, now: Time) {
        // If no secret fits, the job has used a command's key. The store may have been rolled back, so nothing is dropped.
        if self.secrets.iter().any(|secret| listing.slot_of(secret).is_some()) {
            self.secrets.retain_mut(|secret| {
                let has_slot = listing.slot_of(secret).is_some();
                if has_lagging_store {
                    secret.pending_since = Some(now);
                }
                secret.pending_since.take_if(|_| has_slot);
                has_slot || secret.is_awaited(now)
            });
        }
        (self.listing, self.is_listed) = (listing.clone(), true);
    }
}
