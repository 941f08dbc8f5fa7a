//! Tells the deletions of garbage collection from those of an intruder. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tresor_vocabulary::ids::PointId;

use crate::ids::{PackId, Writer};
use crate::sweep::{List, PackStatus};
use crate::vault::{Vault, names};

/// What a store must have, according to the log.
pub struct Needs {
    /// The vault, for its keys.
    pub vault: Arc<Vault>,
    /// ◆ The pack list that this store has applied. A newer one drops packs whose moved data the store may lack.
    pub list: Option<List>,
    /// The writers of the packs that `list` keeps.
    pub writers: BTreeSet<Writer>,
    /// The store has yet to apply the vault's newest list.
    pub is_behind: bool,
    /// The log's points; false for those that are given up.
    pub points: BTreeMap<PointId, bool>,
    /// The name of the newest key revision.
    pub keys: String,
    /// The name of our claim.
    pub claim: String,
    /// Whether a pack has known damage. ◆ Lists drop a pack that a verify has missed, although points need it.
    pub is_damaged: Box<dyn Fn(PackId) -> bool + Send + Sync>,
}

/// Why an object has no current version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deletion {
    /// Nothing needs the object, so its versions are purged.
    Ours,
    /// Its versions stay locked.
    Unknown,
    /// Its versions stay locked, and it raises the alarm.
    Foreign,
}

impl Needs {
    pub(super) fn keeps_segment(&self, name: &str) -> bool {
        let is_kept =
            |writer| self.writers.contains(&writer) || self.list.as_ref().is_none_or(|list| !list.had_ended(writer));
        names::parse_index_segment(name).is_some_and(|segment| is_kept(segment.writer))
    }

    /// Whether a verify has missed a pack that no list has released. Later lists omit it, although points need it.
    pub(super) fn misses_pack(&self, pack: PackId) -> bool {
        (self.is_damaged)(pack)
            && self
                .list
                .as_ref()
                .is_none_or(|list| list.standing(pack) != PackStatus::Gone)
    }

    pub(super) fn deletion_of_pack(&self, pack: PackId) -> Deletion {
        match &self.list {
            _ if self.is_behind => Deletion::Unknown,
            _ if self.misses_pack(pack) => Deletion::Foreign,
            Some(list) if list.explains_absence(pack) && (self.is_damaged)(pack) => Deletion::Unknown,
            Some(list) if list.explains_absence(pack) => Deletion::Ours,
            _ => Deletion::Foreign,
        }
    }

    /// `has_keys` says whether the store has the newest key revision.
    pub(super) fn deletion(&self, name: &str, has_keys: bool) -> Deletion {
        let list = names::parse_list(name).or_else(|| Some(names::parse_list_part(name)?.0));
        let revision = |name| names::parse_key_revision(name).map(|(number, _)| number);
        if let Some(pack) = names::parse_pack(name) {
            self.deletion_of_pack(pack)
        } else if let Some((_, point)) = names::parse_point(name) {
            match self.points.get(&point) {
                Some(true) => Deletion::Foreign,
                Some(false) => Deletion::Ours,
                // A takeover misses a point whose manifest an intruder has deleted.
                None if self.list.as_ref().is_none_or(|list| {
                    list.points.contains(&point)
                        || names::parse_claim(&self.claim).is_none_or(|(_, ours)| ours != list.id.cluster)
                }) =>
                {
                    Deletion::Unknown
                }
                None => Deletion::Ours,
            }
        } else if [names::HEADER, &self.keys, &self.claim].contains(&name)
            || self.list.as_ref().is_some_and(|ours| list == Some(ours.id))
        {
            Deletion::Foreign
        } else if name.starts_with(names::KEYS) && !(has_keys && revision(name) < revision(&self.keys))
            || self.keeps_segment(name)
            || list.is_some() && self.is_behind
            || [names::CLUSTER, names::MOVED]
                .iter()
                .any(|folder| name.starts_with(folder))
        {
            Deletion::Unknown
        } else {
            Deletion::Ours
        }
    }
}
