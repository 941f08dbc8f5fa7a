//! The capacity report: bytes read, new and stored, by vault, item and day. This file aggregates, and `layout` builds the page.
//!
//! Most numbers count uploads (`put`), and do not shrink when space is freed. Only garbage collection measures a store's size: see `Space`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;
use tresor_proto::{some, v1};
use tresor_vocabulary::human;
use tresor_vocabulary::values::{JobKind, JobState};

use super::Head;
use super::window::{DAY, Window, read};

mod layout;

/// Days per month.
const MONTH: u64 = 30;

/// Byte counts summed over jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
struct JobBytes {
    /// Successful backups.
    backups: u64,
    /// Bytes read from disks, without holes.
    bytes_read: u64,
    /// Plaintext bytes of new chunks.
    bytes_new: u64,
    /// Bytes uploaded by successful jobs of any kind. Failed attempts report nothing.
    bytes_stored: u64,
}

impl JobBytes {
    fn add(&mut self, other: Self) {
        self.backups += other.backups;
        self.bytes_read = self.bytes_read.saturating_add(other.bytes_read);
        self.bytes_new = self.bytes_new.saturating_add(other.bytes_new);
        self.bytes_stored = self.bytes_stored.saturating_add(other.bytes_stored);
    }

    /// Bytes read per new byte.
    fn dedup(self) -> Option<f64> {
        ratio(self.bytes_read, self.bytes_new)
    }

    /// New bytes per uploaded byte.
    fn compression(self) -> Option<f64> {
        ratio(self.bytes_new, self.bytes_stored)
    }
}

fn ratio(of: u64, by: u64) -> Option<f64> {
    (by > 0 && of > 0).then(|| (of as f64 / by as f64 * 100.0).round() / 100.0)
}

/// A store's usage at the last garbage collection. Unknown before the first run, and in a report that filters items.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
struct Space {
    bytes_in_store: Option<u64>,
    /// Live data.
    bytes_needed: Option<u64>,
    /// Condemned data.
    bytes_struck: Option<u64>,
    /// The part of `bytes_struck` that a job blocks.
    bytes_waiting: Option<u64>,
    /// Deleted by all garbage collection runs.
    bytes_freed: Option<u64>,
}

impl Space {
    fn of(sweep: &v1::Sweep) -> Self {
        let known = |bytes: u64| (!sweep.listed_at.is_empty()).then_some(bytes);
        let sum = |counts: fn(&v1::SweepWait) -> bool| {
            let waits = sweep.waits.iter().filter(|wait| counts(wait));
            known(waits.map(|wait| wait.bytes).fold(0, u64::saturating_add))
        };
        Self {
            bytes_in_store: known(sweep.stored),
            bytes_needed: known(sweep.needed),
            bytes_struck: sum(|_| true),
            bytes_waiting: sum(|wait| wait.job > 0),
            bytes_freed: known(sweep.freed),
        }
    }

    fn add(self, other: Self) -> Self {
        let sum = |a: Option<u64>, b: Option<u64>| match (a, b) {
            (Some(a), Some(b)) => Some(a.saturating_add(b)),
            (a, b) => a.or(b),
        };
        Self {
            bytes_in_store: sum(self.bytes_in_store, other.bytes_in_store),
            bytes_needed: sum(self.bytes_needed, other.bytes_needed),
            bytes_struck: sum(self.bytes_struck, other.bytes_struck),
            bytes_waiting: sum(self.bytes_waiting, other.bytes_waiting),
            bytes_freed: sum(self.bytes_freed, other.bytes_freed),
        }
    }

    /// In the order of the table's columns.
    fn all(self) -> [Option<u64>; 5] {
        [
            self.bytes_in_store,
            self.bytes_needed,
            self.bytes_struck,
            self.bytes_waiting,
            self.bytes_freed,
        ]
    }
}

#[derive(Debug, Serialize)]
struct VaultRow {
    vault: String,
    url: String,
    region: Option<String>,
    items: u64,
    /// Includes soft-deleted points. Unknown in a report that filters items.
    points: Option<u64>,
    /// The disk sizes of protected items at their newest backups.
    bytes_logical: Option<u64>,
    /// Protected items whose size no retained backup job gives.
    items_of_unknown_size: u64,
    /// Bytes uploaded by finished jobs since the cluster has had the vault. Deletions are not subtracted.
    bytes_stored_ever: Option<u64>,
    /// In the window.
    #[serde(flatten)]
    moved: JobBytes,
    dedup_ratio: Option<f64>,
    compression_ratio: Option<f64>,
    /// The basis of the growth rate: the window's days that the job history covers.
    days_counted: Option<f64>,
    bytes_stored_per_day: Option<u64>,
    bytes_stored_per_month: Option<u64>,
    days_until_full: Option<u64>,
    #[serde(flatten)]
    space: Space,
    /// The stores with traffic in the last 30 days, whatever the window. Empty in a report that filters items.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    costs: Vec<v1::StoreCosts>,
}

#[derive(Debug, Serialize)]
struct ItemRow {
    item: String,
    item_id: String,
    vault: String,
    bytes_logical: Option<u64>,
    #[serde(flatten)]
    moved: JobBytes,
    dedup_ratio: Option<f64>,
}

#[derive(Debug, Serialize)]
struct DayRow {
    day: String,
    #[serde(flatten)]
    moved: JobBytes,
    /// Uploaded bytes by vault, without vaults that have none.
    vaults: BTreeMap<String, u64>,
}

#[derive(Debug, Serialize)]
struct Totals {
    vaults: u64,
    items: u64,
    bytes_logical: Option<u64>,
    items_of_unknown_size: u64,
    bytes_stored_ever: Option<u64>,
    #[serde(flatten)]
    moved: JobBytes,
    dedup_ratio: Option<f64>,
    compression_ratio: Option<f64>,
    /// Sums the vaults whose growth is known.
    bytes_stored_per_day: Option<u64>,
    bytes_stored_per_month: Option<u64>,
    /// For the vault that fills up first.
    days_until_full: Option<u64>,
    /// The value of `--capacity`, which applies to each vault's store.
    capacity: Option<u64>,
    /// Sums the vaults whose usage is known.
    #[serde(flatten)]
    space: Space,
}

/// The capacity report. Its serialised form is the `--json` output.
#[derive(Debug, Serialize)]
pub struct Capacity {
    #[serde(flatten)]
    head: Head,
    totals: Totals,
    /// Sorted by name.
    vaults: Vec<VaultRow>,
    days: Vec<DayRow>,
    /// Sorted by bytes uploaded in the window, largest first.
    items: Vec<ItemRow>,
}

struct KnownVault {
    vault: v1::Vault,
    /// Whether a node manages the vault. Otherwise its manifests are the only source.
    is_kept: bool,
    /// When its oldest known job was created, and whether that is its first job, the claim.
    oldest: Option<(Timestamp, bool)>,
    moved: JobBytes,
    days: Vec<u64>,
}

struct KnownItem {
    name: String,
    vault: String,
    protected: bool,
    /// The size of the disks, and when it was measured.
    logical: Option<(Timestamp, u64)>,
    moved: JobBytes,
}

/// Aggregates vaults, then items, then jobs in any order.
pub struct Fold {
    window: Window,
    capacity: Option<u64>,
    vaults: BTreeMap<String, KnownVault>,
    items: BTreeMap<String, KnownItem>,
    days: Vec<JobBytes>,
    /// The start of the nodes' job history.
    oldest: Option<Timestamp>,
    /// The report filters items, so only their jobs count.
    some_items: bool,
}

impl Fold {
    /// Starts a report. With `some_items`, only the jobs of added items count.
    pub fn new(window: Window, capacity: Option<u64>, some_items: bool) -> Self {
        Self {
            days: vec![JobBytes::default(); window.days().len()],
            window,
            capacity,
            vaults: BTreeMap::new(),
            items: BTreeMap::new(),
            oldest: None,
            some_items,
        }
    }

    /// Adds a vault. `is_kept`: a node manages it, and so knows the total ever uploaded.
    pub fn vault(&mut self, vault: v1::Vault, is_kept: bool) {
        let known = KnownVault {
            is_kept,
            oldest: None,
            moved: JobBytes::default(),
            days: vec![0; self.days.len()],
            vault,
        };
        self.vaults.insert(known.vault.name.clone(), known);
    }

    /// Adds an item, after the vaults.
    pub fn item(&mut self, item: v1::Item) {
        let spec = item.spec.unwrap_or_default();
        let known = KnownItem {
            name: spec.name,
            vault: spec.vault,
            protected: item.protected,
            logical: None,
            moved: JobBytes::default(),
        };
        self.items.insert(item.id, known);
    }

    /// Adds a job, after the items.
    pub fn job(&mut self, job: &v1::Job) {
        if let Some(began) = read(&job.created) {
            let vault = self.vaults.get_mut(&job.vault);
            if vault.as_ref().is_none_or(|vault| vault.is_kept) {
                self.oldest = Some(self.oldest.map_or(began, |oldest| oldest.min(began)));
            }
            if let Some(vault) = vault {
                let this = (began, job.kind() == Some(JobKind::Claim));
                vault.oldest = Some(vault.oldest.map_or(this, |oldest| oldest.min(this)));
            }
        }
        // Garbage collection and replication upload no new data.
        let Some(ended) = read(&job.ended).filter(|_| !matches!(job.kind(), Some(JobKind::Sweep | JobKind::Copy)))
        else {
            return;
        };
        let in_window = self.window.day(ended);
        // Each VM of a group backup has its own counts.
        let machines = job.machines.iter();
        let machines = machines.map(|machine| (machine.item_id.as_str(), machine.is_made, machine.counts));
        let mut parts: Vec<(&str, bool, Option<v1::JobCounts>)> = machines.collect();
        if parts.is_empty() {
            let is_good = job.kind() == Some(JobKind::Backup) && job.state() == Some(JobState::Done);
            parts.push((&job.item_id, is_good, job.counts));
        }
        let mut moved = JobBytes::default();
        for (id, is_good, counts) in parts {
            let counts = counts.unwrap_or_default();
            let part = JobBytes {
                backups: u64::from(is_good),
                bytes_read: if is_good { counts.bytes_read } else { 0 },
                bytes_new: if is_good { counts.bytes_new } else { 0 },
                bytes_stored: counts.bytes_stored,
            };
            let item = self.items.get_mut(id);
            if self.some_items && item.is_none() {
                continue;
            }
            moved.add(part);
            if let Some(item) = item {
                let is_newer = item.logical.is_none_or(|(at, _)| at < ended);
                if is_good && counts.bytes_logical > 0 && is_newer {
                    item.logical = Some((ended, counts.bytes_logical));
                }
                if in_window.is_some() {
                    item.moved.add(part);
                }
            }
        }
        let (Some(day), Some(vault)) = (in_window, self.vaults.get_mut(&job.vault)) else {
            return;
        };
        vault.moved.add(moved);
        vault.days[day] = vault.days[day].saturating_add(moved.bytes_stored);
        self.days[day].add(moved);
    }

    /// The window's days that a vault's job history covers, if at least one. A vault whose first job is gone predates the history.
    fn days_counted(&self, vault: &KnownVault) -> Option<f64> {
        let known_since = match vault.oldest {
            Some((first, true)) => Some(first),
            _ if vault.is_kept => self.oldest,
            oldest => oldest.map(|(oldest, _)| oldest),
        };
        let since = known_since?.max(self.window.since);
        let seconds = self.window.until.duration_since(since).as_secs();
        (seconds >= DAY).then(|| seconds as f64 / DAY as f64)
    }

    /// Builds the report.
    pub fn finish(self, head: Head) -> Capacity {
        let until_full = |stored: Option<u64>, per_day: Option<u64>| match self.capacity?.saturating_sub(stored?) {
            0 => Some(0),
            left => left.checked_div(per_day?),
        };
        let sizes = |items: &mut dyn Iterator<Item = &KnownItem>| {
            let (mut sum, mut unknown, mut any) = (0_u64, 0_u64, false);
            for item in items.filter(|item| item.protected) {
                match item.logical {
                    Some((_, bytes)) => (sum, any) = (sum.saturating_add(bytes), true),
                    None => unknown += 1,
                }
            }
            (any.then_some(sum), unknown)
        };
        let vaults: Vec<VaultRow> = self
            .vaults
            .values()
            .map(|known| {
                let name = &known.vault.name;
                let mine = || self.items.values().filter(|item| item.vault == *name);
                let (bytes_logical, items_of_unknown_size) = sizes(&mut mine());
                let stored = (known.is_kept && !self.some_items).then_some(known.vault.bytes_stored);
                let days_counted = self.days_counted(known);
                let per_day = days_counted.map(|days| (known.moved.bytes_stored as f64 / days) as u64);
                let sweep = known.vault.sweep.as_ref().filter(|_| !self.some_items);
                let space = sweep.map(Space::of).unwrap_or_default();
                VaultRow {
                    vault: name.clone(),
                    url: human::url(&known.vault.url),
                    region: some(known.vault.region.clone()),
                    items: mine().count() as u64,
                    points: (!self.some_items).then_some(known.vault.points),
                    bytes_logical,
                    items_of_unknown_size,
                    bytes_stored_ever: stored,
                    moved: known.moved,
                    dedup_ratio: known.moved.dedup(),
                    compression_ratio: known.moved.compression(),
                    days_counted: days_counted.map(|days| (days * 100.0).round() / 100.0),
                    bytes_stored_per_day: per_day,
                    bytes_stored_per_month: per_day.map(|bytes| bytes.saturating_mul(MONTH)),
                    days_until_full: until_full(space.bytes_in_store.or(stored), per_day),
                    space,
                    costs: known
                        .vault
                        .costs
                        .iter()
                        .filter(|store| !self.some_items && !store.tasks.is_empty())
                        .cloned()
                        .collect(),
                }
            })
            .collect();
        let mut moved = JobBytes::default();
        for vault in &vaults {
            moved.add(vault.moved);
        }
        let (bytes_logical, items_of_unknown_size) = sizes(&mut self.items.values());
        let ever: Option<Vec<u64>> = vaults.iter().map(|vault| vault.bytes_stored_ever).collect();
        let bytes_stored_ever = ever.map(|all| all.into_iter().fold(0, u64::saturating_add));
        let per_day = vaults.iter().filter_map(|vault| vault.bytes_stored_per_day);
        let bytes_per_day = per_day.reduce(u64::saturating_add);
        let totals = Totals {
            vaults: vaults.len() as u64,
            items: self.items.len() as u64,
            bytes_logical,
            items_of_unknown_size,
            bytes_stored_ever,
            moved,
            dedup_ratio: moved.dedup(),
            compression_ratio: moved.compression(),
            bytes_stored_per_day: bytes_per_day,
            bytes_stored_per_month: bytes_per_day.map(|bytes| bytes.saturating_mul(MONTH)),
            days_until_full: vaults.iter().filter_map(|vault| vault.days_until_full).min(),
            capacity: self.capacity,
            space: vaults.iter().fold(Space::default(), |sum, vault| sum.add(vault.space)),
        };
        let stored_on = |day: usize| {
            let vaults = self.vaults.values().filter(|known| known.days[day] > 0);
            vaults
                .map(|known| (known.vault.name.clone(), known.days[day]))
                .collect()
        };
        let names = self.window.days().into_iter().enumerate();
        let days = names.map(|(day, name)| DayRow {
            day: name,
            moved: self.days[day],
            vaults: stored_on(day),
        });
        let days = days.collect();
        let mut items: Vec<ItemRow> = self
            .items
            .into_iter()
            .map(|(item_id, known)| ItemRow {
                item: known.name,
                item_id,
                vault: known.vault,
                bytes_logical: known.logical.map(|(_, bytes)| bytes),
                moved: known.moved,
                dedup_ratio: known.moved.dedup(),
            })
            .collect();
        items.sort_by(|a, b| {
            let most = b.moved.bytes_stored.cmp(&a.moved.bytes_stored);
            most.then_with(|| (&a.item, &a.vault).cmp(&(&b.item, &b.vault)))
        });
        Capacity {
            head,
            totals,
            vaults,
            days,
            items,
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
