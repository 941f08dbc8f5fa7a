//! Carries a vault's protections to its next owner, after a takeover, a failover or the recovery of a cluster.
//!
//! Each catalogue has them as [`Carried`] records. ◆ The new owner inherits them before its claim counts, so it never runs without them.
//! A record only adds or extends a protection. `docs/reference/protections.md` has the table of all protections and moves.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{LONG_LINE_MAX, check_batch, check_long_line};
use tresor_coordinator_base::{Actor, Time};
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_vocabulary::lock::LockPolicy;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::storage_class::StorageClass;
use tresor_vocabulary::values::{AuditAction, Protection};

use crate::access::AccessChange;
use crate::approvals::{ApprovalRule, DEFAULT_DELAY};
use crate::audit::{AuditDescription, vault_name};
use crate::backup_copies::CopyLink;

use crate::State;
use crate::observations::OBSERVATIONS_FORM;
use crate::signal::Signal;

/// One protection in a catalogue. New variants come last, and a reader skips those that it does not know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Carried {
    /// The rule's delay in milliseconds. `None`: the owner has no rule.
    TwoPersonRule(Option<i64>),
    /// By the store's URL.
    StoreLock(String, LockPolicy),
    Quota(u64),
    SuspectMark(ItemId, Box<Signal>),
    PointLock(PointId, String, Time),
    KeepUntil(PointId, Time),
    CopyItem(ItemId, CopyLink),
    /// By the store's URL.
    StorageClass(String, StorageClass),
}

/// A proof that found objects with a shorter lock than promised.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedProof {
    pub at: Time,
    /// The first of those objects, or why it cannot be read.
    pub object: String,
}

/// The state of a vault's protections, as far as the released rows have no field for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultProtections {
    /// The log index of the last change that the next owner must know.
    pub changed: u64,
    /// The delay of the former owner's two-person rule, while this cluster has no rule of its own.
    pub inherited_delay: Option<i64>,
    /// Store locks that are not in effect, and that no user has ended, by the store's URL.
    pub pending_locks: BTreeMap<String, LockPolicy>,
    /// By the store's URL.
    pub failed_proofs: BTreeMap<String, FailedProof>,
    /// Whether point locks came with a catalogue. A seed may have brought that into another bucket with the same URL.
    /// A rollback sets this, too.
    pub has_inherited_point_locks: bool,
}

/// Whether a lock is shorter than another, or can be bypassed while the other cannot.
pub(super) fn is_weaker(lock: LockPolicy, other: LockPolicy) -> bool {
    lock.period < other.period || lock.is_governance && !other.is_governance
}

impl Carried {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, Vec::new()).expect("a record is plain data")
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }

    fn check(&self) -> Result<(), Refusal> {
        match self {
            Self::TwoPersonRule(Some(..=0)) => Err(Refusal::invalid("delay", "must be longer than 0")),
            Self::StoreLock(url, _) | Self::StorageClass(url, _) | Self::PointLock(_, url, _) => {
                check_long_line("url", url, LONG_LINE_MAX)
            }
            Self::TwoPersonRule(_)
            | Self::Quota(_)
            | Self::SuspectMark(..)
            | Self::KeepUntil(..)
            | Self::CopyItem(..) => Ok(()),
        }
    }
}

impl State {
    pub fn protections(&self, vault: VaultId) -> Option<&VaultProtections> {
        self.protections.get(&vault)
    }

    /// Whether the log has the rules and rows of log version 16. Earlier entries must keep their released effects.
    pub(super) fn tracks_protections(&self) -> bool {
        self.clock.form >= OBSERVATIONS_FORM
    }

    /// Whether a protection has changed since the newest catalogue began.
    pub fn has_unwritten_protection(&self, vault: VaultId) -> bool {
        let written = self.vaults.get(&vault).and_then(|row| row.catalogue);
        let written = written.map_or(0, |(_, session)| session.0);
        self.protections(vault).is_some_and(|row| row.changed > written)
    }

    pub(super) fn change_protections(&mut self, vault: VaultId, change: impl FnOnce(&mut VaultProtections)) {
        if self.tracks_protections() && self.vaults.contains(&vault) {
            let mut row = self.protections.remove(&vault).unwrap_or_default();
            change(&mut row);
            self.protections.insert(vault, row);
        }
    }

    /// Has the vault's catalogue written at once. Other changes are batched for minutes, and a takeover meanwhile would lose this one.
    pub(super) fn publish_protections(&mut self, vault: VaultId) {
        if self.tracks_protections() {
            let index = self.clock.applied;
            self.change_protections(vault, |row| row.changed = index);
            self.catalogue_falls_behind(vault);
        }
    }

    /// The records for a vault's catalogue, the most important first. `points` must include those with a keep-until date.
    pub fn carried(&self, vault: VaultId, points: &[PointId]) -> Vec<Carried> {
        let records = Protection::ALL.map(|protection| self.records_of(protection, vault, points));
        records.concat()
    }

    fn records_of(&self, protection: Protection, vault: VaultId, points: &[PointId]) -> Vec<Carried> {
        match protection {
            Protection::TwoPersonRule => vec![Carried::TwoPersonRule(self.delay_for(vault))],
            Protection::StoreLock => {
                let rows = self.locks.get(&vault).into_iter().flatten();
                let set = rows.filter_map(|(url, row)| Some((url.as_str(), row.policy?)));
                let all = set.chain(self.pending_locks(vault));
                all.map(|(url, policy)| Carried::StoreLock(url.to_owned(), policy))
                    .collect()
            }
            // Roles belong to a cluster, and an adopted item has no labels. So no tenant gains access, and only the quota must travel.
            Protection::Tenant => Vec::from_iter(self.quota(vault).map(|(bytes, _)| Carried::Quota(bytes))),
            Protection::SuspectMark => {
                let suspects = self
                    .signals
                    .iter()
                    .filter(|(item, signal)| signal.suspect.is_some() && self.has_item(vault, **item));
                suspects
                    .map(|(item, signal)| Carried::SuspectMark(*item, Box::new(signal.clone())))
                    .collect()
            }
            Protection::PointLock => {
                let locked = self
                    .point_locks
                    .iter()
                    .filter(|(point, _)| self.point_in(vault, **point).is_some());
                let locks =
                    locked.flat_map(|(point, locks)| locks.iter().map(move |(url, until)| (*point, url, *until)));
                let lasting = locks.filter(|(.., until)| *until > self.clock.now);
                lasting
                    .map(|(point, url, until)| Carried::PointLock(point, url.clone(), until))
                    .collect()
            }
            Protection::KeepUntil => {
                let dates = points
                    .iter()
                    .filter_map(|point| Some((self.point_in(vault, *point)?.keep_until?, *point)));
                let mut dates = Vec::from_iter(dates.filter(|(until, _)| *until > self.clock.now));
                // If the catalogue is full, it loses the dates that end first.
                dates.sort_unstable_by(|a, b| b.cmp(a));
                dates
                    .into_iter()
                    .map(|(until, point)| Carried::KeepUntil(point, until))
                    .collect()
            }
            Protection::StorageClass => {
                let record = |url: &str| Some(Carried::StorageClass(url.to_owned(), self.storage_class(vault, url)?));
                self.urls_of(vault).filter_map(record).collect()
            }
            Protection::BackupCopy => {
                let links = self.copy_links.iter().filter(|(item, _)| self.has_item(vault, **item));
                links.map(|(item, link)| Carried::CopyItem(*item, *link)).collect()
            }
            // A catalogue has its own field for holds, and the key slots are in the vault.
            // Each point names its excluded disks itself.
            Protection::ExcludedDisk | Protection::Hold | Protection::StandbyKey => Vec::new(),
        }
    }

    /// The delay that a vault's next owner inherits. That cluster knows none of our people, so it needs a delay in any case.
    fn delay_for(&self, vault: VaultId) -> Option<i64> {
        match self.has_inherited_rule() {
            true => self.protections(vault)?.inherited_delay,
            false => Some(self.approvals()?.rule.delay.unwrap_or(DEFAULT_DELAY)),
        }
    }

    /// The vaults that have brought the two-person rule of their former owner.
    pub fn vaults_with_inherited_rule(&self) -> impl Iterator<Item = VaultId> {
        let rows = self.protections.iter().filter(|(_, row)| row.inherited_delay.is_some());
        rows.map(|(vault, _)| *vault)
    }

    /// Whether the two-person rule is inherited. Then it guards only the points of the vaults that have brought it.
    pub fn has_inherited_rule(&self) -> bool {
        self.vaults_with_inherited_rule().next().is_some()
    }

    /// Whether a record would change anything.
    pub fn is_news(&self, vault: VaultId, record: &Carried) -> bool {
        match record {
            Carried::TwoPersonRule(delay) => {
                let known = self.protections(vault).and_then(|row| row.inherited_delay);
                let has_own_rule = self.approvals().is_some() && !self.has_inherited_rule();
                // A standby follows its primary. An owner ends the rule only through a request.
                !has_own_rule && (*delay > known || *delay != known && self.is_standby(vault))
            }
            Carried::StoreLock(url, policy) => {
                let set = self.locks.get(&vault).and_then(|rows| rows.get(url)?.policy);
                // A log from a cluster backup may have a weaker lock than the catalogue.
                self.pending_lock(vault, url)
                    .or(set)
                    .is_none_or(|known| is_weaker(known, *policy))
            }
            Carried::Quota(_) => self.quota(vault).is_none(),
            Carried::StorageClass(url, class) => self.storage_class(vault, url) != Some(*class),
            Carried::CopyItem(item, link) => {
                let is_unprotected = self
                    .items
                    .get(item)
                    .is_some_and(|row| row.spec.vault == vault && !row.protected);
                // Catalogues from before and after a move link two items to each other.
                let makes_cycle = self.copy_link(link.source).is_some_and(|back| back.source == *item);
                is_unprotected && self.copy_link(*item).is_none() && !makes_cycle
            }

            Carried::SuspectMark(item, _) => self.has_item(vault, *item) && self.suspect(*item).is_none(),
            Carried::PointLock(point, url, until) => {
                let known = self.point_locks.get(point).and_then(|locks| locks.get(url));
                self.point_in(vault, *point).is_some() && known < Some(until)
            }
            Carried::KeepUntil(point, until) => self
                .point_in(vault, *point)
                .is_some_and(|row| row.keep_until < Some(*until)),
        }
    }

    pub(super) fn inherit(&mut self, vault: VaultId, records: &[Carried]) -> Result<Reply, Refusal> {
        self.readable_vault(vault)?;
        check_batch("protections", records)?;
        records.iter().try_for_each(Carried::check)?;
        for record in records {
            if !self.is_news(vault, record) || !holds(Rule::Inherit) {
                continue;
            }
            match record {
                Carried::TwoPersonRule(delay) => self.inherit_rule(vault, *delay),
                // ◆ This cluster may reach another bucket at that URL, or lack a permission. So the lock waits for a probe.
                Carried::StoreLock(url, policy) => {
                    self.change_protections(vault, |row| _ = row.pending_locks.insert(url.clone(), *policy));
                }
                Carried::Quota(bytes) => _ = self.change_access(&AccessChange::Quota(vault, Some(*bytes))),
                Carried::CopyItem(item, link) => self.set_copy_link(*item, Some(*link)),
                Carried::StorageClass(url, class) => self.inherit_storage_class(vault, url, *class),
                Carried::SuspectMark(item, signal) => _ = self.signals.insert(*item, Signal::clone(signal)),
                Carried::PointLock(point, url, until) => self.inherit_point_lock(vault, *point, url, *until),
                Carried::KeepUntil(point, until) => self.change_point(*point, |row| row.keep_until = Some(*until)),
            }
        }
        Ok(Reply::Done)
    }

    /// Sets or ends the inherited rule of a vault. The cluster's rule then has the longest inherited delay.
    pub(super) fn inherit_rule(&mut self, vault: VaultId, delay: Option<i64>) {
        self.change_protections(vault, |row| row.inherited_delay = delay);
        let longest = self.protections.values().filter_map(|row| row.inherited_delay).max();
        if longest.is_some() {
            let mut row = self.approvals().cloned().unwrap_or_default();
            row.rule = ApprovalRule {
                delay: longest,
                ..ApprovalRule::default()
            };
            self.approvals.insert((), row);
        } else {
            self.approvals.clear();
            self.manual.clear();
        }
        let action = delay.map_or(AuditAction::EndApprovals, |_| AuditAction::RequireApprovals);
        let what = format!("inherited with vault {}", vault_name(self, vault));
        self.remember(AuditDescription::new(action, &what), &Actor::Cluster, &Reply::Done);
    }

    /// A user's rule, or its end, replaces the inherited one for all vaults.
    pub(super) fn publish_own_rule(&mut self) {
        for vault in Vec::from_iter(self.vaults.iter().map(|(id, _)| *id)) {
            self.change_protections(vault, |row| row.inherited_delay = None);
            self.publish_protections(vault);
        }
    }

    pub(super) fn forget_protections(&mut self, vault: VaultId) {
        if self.protections(vault).is_some_and(|row| row.inherited_delay.is_some()) {
            self.inherit_rule(vault, None);
        }
        self.protections.remove(&vault);
    }

    pub(super) fn has_item(&self, vault: VaultId, item: ItemId) -> bool {
        self.items.get(&item).is_some_and(|row| row.spec.vault == vault)
    }

    pub(super) fn point_in(&self, vault: VaultId, point: PointId) -> Option<&crate::rows::Point> {
        self.points.get(&point).filter(|row| self.has_item(vault, row.item))
    }
}
