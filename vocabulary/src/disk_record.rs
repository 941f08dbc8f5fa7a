//! Follows the writable disks of a VM from point to point, and decides which of them an exclusion takes. Pure.
//!
//! ◆ A pattern names a disk by its target or path, and another disk may get that name later. So a person's consent binds to the disk.
//! A disk that the last point had stays in the backups until a person adds a pattern for it. In doubt, a disk is backed up.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::exclusion::{AllExcluded, DiskNames, DiskPattern};
use crate::manager::ExpectedDisk;

/// The most detached disks whose consent a record remembers.
const DETACHED_MAX: usize = 16;
/// The file name of the empty disk that a restore gives a VM for an excluded one begins with this.
pub const STAND_IN: &str = "empty-";

/// What a backup knew of a VM's disks. Points and the log store it as JSON, so its names are part of both formats.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskRecord {
    /// The item's patterns at that time.
    pub patterns: Vec<String>,
    pub disks: Vec<RecordedDisk>,
    /// The disks of the parent point that the VM no longer has.
    pub gone: Vec<RecordedDisk>,
    /// Disks that no point had, and that may return. A failover detaches shared disks until the failback.
    pub detached: Vec<RecordedDisk>,
    /// Only the record of a VM with a manager's provider has this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manager: Option<ManagerCheck>,
}

/// Whether a record was compared with the manager's list of the VM's disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ManagerCheck {
    Pending,
    Done,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordedDisk {
    pub target: String,
    pub serial: String,
    /// Its top image, or its identity at a provider. Empty if unknown.
    pub image: String,
    /// Its backing images.
    pub below: Vec<String>,
    /// While it is an empty stand-in: the image of the excluded disk.
    pub original: String,
    /// 0 if unknown.
    pub size: u64,
    /// No backup of the VM can read it, because it is shared or passed through.
    pub is_unreadable: bool,
    /// It is unreadable because only the VM's manager lists it, and the host's definition does not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_undefined: bool,
    /// `PROVIDER:MACHINE` of the item that can protect it in the VM's place.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub machine: String,
    pub consent: Consent,
}

/// Whether a person has agreed that points lack a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Consent {
    #[default]
    None,
    /// A pattern matches the disk, but it was written for another one.
    Unconfirmed,
    Given,
    /// Points lacked this unreadable disk before consent was needed. It gives only a warning.
    Implied,
}

/// The evidence that two disks are the same, the strongest first.
#[derive(Debug, Clone, Copy)]
enum Evidence {
    Serial,
    Image,
    /// An overlay was added or removed, or the original has replaced its stand-in.
    Chain,
    /// A copy or a restore gave the disk at this target a new image.
    Target,
}

impl RecordedDisk {
    pub fn of(names: &DiskNames) -> Self {
        Self {
            target: names.target.clone(),
            serial: names.serial.clone(),
            image: names.path.clone(),
            ..Self::default()
        }
    }

    pub fn names(&self) -> DiskNames {
        DiskNames {
            target: self.target.clone(),
            serial: self.serial.clone(),
            path: self.image.clone(),
        }
    }

    pub fn is_in_point(&self) -> bool {
        !self.is_unreadable && self.consent != Consent::Given
    }

    /// Whether only a person's consent keeps backups from reading it.
    pub fn is_excluded(&self) -> bool {
        !self.is_unreadable && self.consent == Consent::Given
    }

    /// Its target, with its image if that is known.
    pub fn label(&self) -> String {
        match self.image.as_str() {
            "" => self.target.clone(),
            image => format!("{} ({image})", self.target),
        }
    }

    /// The patterns that name only this disk, the most durable first.
    pub fn exact_patterns(&self) -> impl Iterator<Item = DiskPattern> {
        let texts = [
            ("serial", &self.serial),
            ("path", &self.image),
            ("target", &self.target),
        ];
        let patterns = texts.map(|(kind, name)| format!("{kind}:{name}").parse().ok());
        patterns.into_iter().flatten()
    }

    fn file_name(&self) -> Option<&str> {
        Path::new(&self.image).file_stem()?.to_str()
    }

    fn is_stand_in(&self) -> bool {
        let number = self.file_name().and_then(|name| name.strip_prefix(STAND_IN));
        number.is_some_and(|number| number.parse::<u64>().is_ok())
    }

    /// ◆ A wrong match with a disk that points lack would lose data. So such a disk needs stronger evidence.
    fn continues_as(&self, now: &Self, evidence: Evidence) -> bool {
        let is_strict = !self.is_in_point();
        let has_same_serial = self.serial == now.serial;
        let may_have_same_serial = has_same_serial || self.serial.is_empty() || now.serial.is_empty();
        match evidence {
            Evidence::Serial => has_same_serial && !self.serial.is_empty(),
            Evidence::Image | Evidence::Chain if self.image.is_empty() || is_strict && !has_same_serial => false,
            Evidence::Image => self.image == now.image,
            // A shared template does not make two disks the same, so only the top images count.
            Evidence::Chain => {
                now.below.contains(&self.image) || self.below.contains(&now.image) || self.original == now.image
            }
            Evidence::Target if self.target != now.target => false,
            Evidence::Target if self.image.is_empty() => true,
            Evidence::Target if is_strict => {
                let has_same_size = self.size == now.size || self.size == 0 || now.size == 0;
                has_same_serial && has_same_size && (now.is_stand_in() || self.file_name() == now.file_name())
            }
            Evidence::Target => may_have_same_serial,
        }
    }
}

/// For each disk of `now`, the position of the same disk in `before`.
pub fn pair(before: &[RecordedDisk], now: &[RecordedDisk]) -> Vec<Option<usize>> {
    let mut pairs = vec![None; now.len()];
    for evidence in [Evidence::Serial, Evidence::Image, Evidence::Chain, Evidence::Target] {
        for (at, disk) in now.iter().enumerate() {
            if pairs[at].is_some() {
                continue;
            }
            let fits = |old: &usize| !pairs.contains(&Some(*old)) && before[*old].continues_as(disk, evidence);
            // Two disks may have one serial number.
            let likeness = |old: &usize| (before[*old].image == disk.image, before[*old].is_in_point());
            pairs[at] = (0..before.len()).filter(fits).max_by_key(likeness);
        }
    }
    pairs
}

impl DiskRecord {
    /// The record of the next point, whose VM has these disks. Without a parent, `self` is empty.
    pub fn next(&self, mut disks: Vec<RecordedDisk>, patterns: &[DiskPattern]) -> Result<Self, AllExcluded> {
        let known = [&self.disks[..], &self.detached].concat();
        let pairs = pair(&known, &disks);
        let unpaired = (0..known.len()).filter(|at| !pairs.contains(&Some(*at)));
        let (gone, mut detached): (Vec<_>, Vec<_>) = unpaired
            .map(|at| known[at].clone())
            .partition(RecordedDisk::is_in_point);
        detached.retain(|disk| matches!(disk.consent, Consent::Given | Consent::Implied));
        detached.truncate(DETACHED_MAX);

        for (disk, before) in disks.iter_mut().zip(pairs) {
            let before = before.map(|at| &known[at]);
            disk.consent = self.consent(disk, before, patterns, !gone.is_empty());
            if let Some(before) = before.filter(|_| disk.is_stand_in()) {
                let original = Some(&before.original).filter(|image| !image.is_empty());
                disk.original = original.unwrap_or(&before.image).clone();
            }
        }
        if disks.iter().any(RecordedDisk::is_excluded) && !disks.iter().any(RecordedDisk::is_in_point) {
            return Err(AllExcluded);
        }
        Ok(Self {
            patterns: DiskPattern::texts(patterns),
            disks,
            gone,
            detached,
            manager: None,
        })
    }

    /// ◆ A volume in the point that the VM's manager does not list. The definition is outdated, and another tenant may have that volume.
    pub fn unexpected_volume(&self, expected: &[ExpectedDisk]) -> Option<&RecordedDisk> {
        let mut volumes = self
            .disks
            .iter()
            .filter(|disk| disk.is_in_point() && !disk.serial.is_empty());
        volumes.find(|disk| !expected.iter().any(|known| known.is(disk)))
    }

    /// ◆ The manager's list decides which disks a VM has. Each one that the host has not defined becomes an unreadable disk.
    pub fn check(&mut self, provider: &str, expected: &[ExpectedDisk]) {
        let patterns = DiskPattern::parse_known(&self.patterns);
        for wanted in expected {
            let at = self.disks.iter().position(|disk| wanted.is(disk)).unwrap_or_else(|| {
                let mut disk = RecordedDisk {
                    target: wanted.name.clone(),
                    serial: wanted.serial.clone(),
                    is_unreadable: true,
                    is_undefined: true,
                    ..RecordedDisk::default()
                };
                if patterns.iter().any(|pattern| pattern.matches(&disk.names())) {
                    disk.consent = Consent::Given;
                }
                self.disks.push(disk);
                self.gone.retain(|disk| !wanted.is(disk));
                self.disks.len() - 1
            });
            let disk = &mut self.disks[at];
            if disk.consent == Consent::Implied {
                disk.consent = Consent::None;
            }
            if !wanted.machine.is_empty() {
                disk.machine = format!("{provider}:{}", wanted.machine);
            }
        }
        self.manager = Some(ManagerCheck::Done);
    }

    /// `before` is the same disk in this record. `lost_one`: a disk has gone, so an unknown one may be that disk under new names.
    fn consent(
        &self,
        disk: &RecordedDisk,
        before: Option<&RecordedDisk>,
        patterns: &[DiskPattern],
        lost_one: bool,
    ) -> Consent {
        let matching = Vec::from_iter(patterns.iter().filter(|pattern| pattern.matches(&disk.names())));
        let means_it = |pattern: &&DiskPattern| match before {
            Some(before) if before.consent == Consent::Given => true,
            // The person may have written the pattern for the disk that had this name in the last point.
            Some(before) => self.is_new(pattern) && (pattern.matches(&before.names()) || pattern.names_one_disk()),
            // A new disk takes the first free target, so that name says nothing about it.
            None => self.is_new(pattern) || !matches!(pattern, DiskPattern::Target(_)) && !lost_one,
        };
        if matching.iter().any(means_it) {
            Consent::Given
        } else if disk.is_unreadable && before.is_some_and(|before| before.consent == Consent::Implied) {
            Consent::Implied
        } else if matching.is_empty() {
            Consent::None
        } else {
            Consent::Unconfirmed
        }
    }

    fn is_new(&self, pattern: &DiskPattern) -> bool {
        !self.patterns.contains(&pattern.to_string())
    }

    /// The recorded disks, with the consent that the item's present patterns give them.
    pub fn under(&self, patterns: &[DiskPattern]) -> impl Iterator<Item = (&RecordedDisk, Consent)> {
        let judged = |disk| (disk, self.consent(disk, Some(disk), patterns, false));
        self.disks.iter().map(judged)
    }

    /// Whether the record says more than the point's definition and its list of disks do. Only such a record is stored.
    pub fn is_needed(&self) -> bool {
        !(self.patterns.is_empty() && self.gone.is_empty() && self.detached.is_empty())
            || self.disks.iter().any(|disk| disk.is_unreadable)
            || self.manager.is_some()
    }

    /// The targets of the disks that a backup leaves out by consent.
    pub fn excluded(&self) -> Vec<String> {
        let excluded = self.disks.iter().filter(|disk| disk.is_excluded());
        excluded.map(|disk| disk.target.clone()).collect()
    }

    /// What has changed since the parent point in a way that a person must know, one sentence each.
    pub fn changes_since(&self, parent: &Self) -> Vec<String> {
        let gone = |disk: &RecordedDisk| format!("the VM no longer has disk {} of the last point", disk.label());
        let mut changes = Vec::from_iter(self.gone.iter().map(gone));
        for disk in self.disks.iter().filter(|disk| !disk.is_unreadable) {
            let is_known = parent
                .disks
                .iter()
                .any(|old| old.image == disk.image || old.image.is_empty());
            let has_old_pattern = self.patterns.iter().all(|pattern| parent.patterns.contains(pattern));
            match disk.consent {
                Consent::Unconfirmed => changes.push(format!(
                    "disk {} is backed up, because the pattern that matches it was written for another disk",
                    disk.label()
                )),
                Consent::Given if has_old_pattern && !is_known && !disk.is_stand_in() => {
                    changes.push(format!("a pattern now excludes disk {}", disk.label()));
                }
                Consent::Given | Consent::Implied | Consent::None => {}
            }
        }
        changes
    }

    /// One sentence for each pattern that matches no disk.
    pub fn unused_patterns(&self) -> Vec<String> {
        let names = Vec::from_iter(self.disks.iter().map(RecordedDisk::names));
        DiskPattern::unused(&DiskPattern::parse_known(&self.patterns), &names)
    }

    /// Whether a recovery plan must accept a pattern. It need not if the pattern only confirms another one, or names only an unreadable disk.
    pub fn needs_acceptance(&self, pattern: &DiskPattern, all: &[DiskPattern]) -> bool {
        let is_covered = |disk: &RecordedDisk| {
            let has_portable = |other: &DiskPattern| other.is_portable() && other.matches(&disk.names());
            disk.is_unreadable || !pattern.is_portable() && all.iter().any(has_portable)
        };
        let known = self.disks.iter().chain(&self.detached);
        let is_named = |disk: &&RecordedDisk| {
            let original = DiskNames {
                path: disk.original.clone(),
                ..disk.names()
            };
            pattern.matches(&disk.names()) || pattern.matches(&original)
        };
        let matched = Vec::from_iter(known.filter(is_named));
        matched.is_empty() || !matched.into_iter().all(is_covered)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
