//! Chooses an incremental or a full read for each disk of a VM. Pure.
//!
//! A lost, broken or doubtful bitmap costs one full read of that disk in the same job. It never fails a backup or affects another disk's plan.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use tresor_vocabulary::ids::{ItemId, PointId};

use super::domain::{Domain, DomainDisk, Medium, is_same_disk};
use super::name;
pub use tresor_worker_lease::port::guest::FullReadReason;

#[doc(hidden)]
pub use crate::released::live_plan::*;

/// The VM as the parent point recorded it.
#[derive(Debug, Clone)]
pub struct ParentVmState {
    pub point: PointId,
    /// The VM's definition at that time; `None` if it is missing or unreadable.
    pub domain: Option<Domain>,
    /// Names of the disks that the point has.
    pub disks: BTreeSet<String>,
    /// Disks whose bitmaps of that point the hypervisor now reports as intact.
    pub good: BTreeSet<String>,
}

/// The VM's current state.
#[derive(Debug, Clone)]
pub struct CurrentVmState {
    pub item: ItemId,
    pub domain: Domain,
    /// The reason that forces a full read of every disk, if any.
    pub all: Option<FullReadReason>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskReadMode {
    /// An incremental read of a bitmap's dirty extents.
    Changes {
        /// The bitmap's name.
        since: String,
    },
    All {
        why: FullReadReason,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskPlan {
    /// Its target, which is its name in the point.
    pub target: String,
    pub reading: DiskReadMode,
}

/// Why a disk is not in the point.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeftOut {
    /// A CD, a floppy disk, or an empty drive.
    Removable,
    ReadOnly,
    /// Other VMs write to it, so it has no state that belongs to this VM.
    Shared,
    /// Its writes are discarded when the VM stops.
    Transient,
    /// The guest accesses the device directly, so the hypervisor sees no writes.
    HostDevice,
    /// A user has excluded it.
    Excluded,
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Removable => "it is a removable medium",
            Self::Excluded => "it is excluded",
            Self::ReadOnly => "it is read-only",
            Self::Shared => "other VMs write to it, too",
            Self::Transient => "it is dropped when the VM ends",
            Self::HostDevice => "the guest uses the host's device directly",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    pub disks: Vec<DiskPlan>,
    pub left_out: Vec<(String, LeftOut)>,
}

/// Notes for a point, one sentence per reason: which disks were read in full, and which are missing. First backups and CDs get no note.
/// `read` has each disk that was read, with the reason for a full read.
pub fn notes(read: &[(String, Option<FullReadReason>)], left_out: &[(String, LeftOut)]) -> Vec<String> {
    let full = read.iter().filter_map(|(disk, why)| Some((disk, (*why)?)));
    let full = full.filter(|(_, why)| !matches!(why, FullReadReason::First | FullReadReason::Untracked));
    let missing = left_out.iter().map(|(disk, why)| (disk, *why));
    let missing = missing.filter(|(_, why)| *why != LeftOut::Removable);
    let mut notes = sentences(full, ["was read in full", "were read in full"]);
    notes.extend(sentences(missing, ["is not in the point", "are not in the point"]));
    notes
}

fn sentences<'a, W: fmt::Display + Ord>(
    disks: impl Iterator<Item = (&'a String, W)>,
    [one, several]: [&str; 2],
) -> Vec<String> {
    let mut reasons: BTreeMap<W, Vec<&str>> = BTreeMap::new();
    for (disk, why) in disks {
        reasons.entry(why).or_default().push(disk);
    }
    let sentence = |(why, disks): (W, Vec<&str>)| match disks[..] {
        [disk] => format!("{disk} {one}, because {why}"),
        _ => format!("{} {several}, each because {why}", disks.join(", ")),
    };
    reasons.into_iter().map(sentence).collect()
}

/// Plans each disk independently.
pub fn plan(now: &CurrentVmState, before: Option<&ParentVmState>) -> Plan {
    let mut plan = Plan::default();
    for disk in &now.domain.disks {
        match left_out(disk) {
            Some(why) => plan.left_out.push((disk.target.clone(), why)),
            None => plan.disks.push(DiskPlan {
                target: disk.target.clone(),
                reading: reading(now, before, disk),
            }),
        }
    }
    plan
}

pub fn left_out(disk: &DomainDisk) -> Option<LeftOut> {
    match disk.medium {
        _ if disk.image.is_none() => Some(LeftOut::Removable),
        Medium::Removable => Some(LeftOut::Removable),
        Medium::HostDevice => Some(LeftOut::HostDevice),
        Medium::Disk if disk.is_read_only => Some(LeftOut::ReadOnly),
        Medium::Disk if disk.is_shared => Some(LeftOut::Shared),
        Medium::Disk if disk.is_transient => Some(LeftOut::Transient),
        Medium::Disk if disk.is_excluded => Some(LeftOut::Excluded),
        Medium::Disk => None,
    }
}

fn reading(now: &CurrentVmState, before: Option<&ParentVmState>, disk: &DomainDisk) -> DiskReadMode {
    let all = |why| DiskReadMode::All { why };
    let Some(before) = before else {
        return all(FullReadReason::First);
    };
    if let Some(why) = now.all {
        return all(why);
    }
    // If the item was not a VM then, the disk may have had another name.
    let Some(domain) = &before.domain else {
        return all(FullReadReason::ImageUnknown);
    };
    if !before.disks.contains(&disk.target) {
        return all(FullReadReason::NewDisk);
    }
    let Some(was) = domain.disk(&disk.target) else {
        return all(FullReadReason::ImageUnknown);
    };
    if !is_same_disk(was, disk) {
        return all(FullReadReason::OtherImage);
    }
    if !before.good.contains(&disk.target) {
        return all(FullReadReason::BitmapGone);
    }
    DiskReadMode::Changes {
        since: name::bitmap(now.item, before.point),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;
    use crate::live::domain::tests::RUNNING;

    const ITEM: ItemId = ItemId([1; 16]);
    const POINT: PointId = PointId([2; 16]);

    /// A machine with these disks and images, all of them qcow2.
    fn machine(disks: &[(&str, &str)]) -> CurrentVmState {
        let mut domain = Domain::parse(RUNNING).unwrap();
        let one = domain.disks[0].clone();
        let disk = |(target, image): &(&str, &str)| DomainDisk {
            target: (*target).to_owned(),
            image: Some((*image).to_owned()),
            below: Vec::new(),
            ..one.clone()
        };
        domain.disks = disks.iter().map(disk).collect();
        CurrentVmState {
            item: ITEM,
            domain,
            all: None,
        }
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn readings(plan: &Plan) -> Vec<(&str, Option<FullReadReason>)> {
        let why = |reading: &DiskReadMode| match reading {
            DiskReadMode::Changes { since } => {
                assert_eq!(*since, name::bitmap(ITEM, POINT));
                None
            }
            DiskReadMode::All { why } => Some(*why),
        };
        let disks = plan.disks.iter();
        disks.map(|disk| (disk.target.as_str(), why(&disk.reading))).collect()
    }

    #[test]
    fn each_disk_decides_for_itself() {
        let before = ParentVmState {
            point: POINT,
            domain: Some(machine(&[("vda", "/a"), ("vdb", "/b"), ("vdc", "/c")]).domain),
            disks: names(&["vda", "vdb", "vdc"]),
            good: names(&["vda", "vdc"]),
        };
        // The bitmap of vdb is broken, vdc has another image, and vdd is new.
        let now = machine(&[("vda", "/a"), ("vdb", "/b"), ("vdc", "/d"), ("vdd", "/e")]);
        assert_eq!(
            readings(&plan(&now, Some(&before))),
            [
                ("vda", None),
                ("vdb", Some(FullReadReason::BitmapGone)),
                ("vdc", Some(FullReadReason::OtherImage)),
                ("vdd", Some(FullReadReason::NewDisk)),
            ]
        );
        assert!(plan(&now, None).disks.iter().all(|disk| disk.reading
            == DiskReadMode::All {
                why: FullReadReason::First
            }));
    }

    #[test]
    fn disks_that_changed_places_are_read_in_full_although_their_bitmaps_are_good() {
        let before = ParentVmState {
            point: POINT,
            domain: Some(machine(&[("vda", "/a"), ("vdb", "/b")]).domain),
            disks: names(&["vda", "vdb"]),
            good: names(&["vda", "vdb"]),
        };
        let swapped = plan(&machine(&[("vda", "/b"), ("vdb", "/a")]), Some(&before));
        let other = Some(FullReadReason::OtherImage);
        assert_eq!(readings(&swapped), [("vda", other), ("vdb", other)]);
        let silent = ParentVmState { domain: None, ..before };
        let unknown = plan(&machine(&[("vda", "/a")]), Some(&silent));
        assert_eq!(readings(&unknown), [("vda", Some(FullReadReason::ImageUnknown))]);
    }

    #[test]
    fn what_is_doubted_or_due_is_read_in_full() {
        let before = ParentVmState {
            point: POINT,
            domain: Some(machine(&[("vda", "/a")]).domain),
            disks: names(&["vda"]),
            good: names(&["vda"]),
        };
        for why in [FullReadReason::Due, FullReadReason::Distrusted] {
            let now = CurrentVmState {
                all: Some(why),
                ..machine(&[("vda", "/a")])
            };
            assert_eq!(readings(&plan(&now, Some(&before))), [("vda", Some(why))]);
        }
    }

    #[test]
    fn a_disk_of_any_format_is_read_by_its_changes() {
        let domain = Domain::parse(RUNNING).unwrap();
        let before = ParentVmState {
            point: POINT,
            domain: Some(domain.clone()),
            disks: names(&["vda", "vdb", "vdc"]),
            good: names(&["vda", "vdb", "vdc"]),
        };
        let now = CurrentVmState {
            item: ITEM,
            domain,
            all: None,
        };
        assert_eq!(
            readings(&plan(&now, Some(&before))),
            [("vda", None), ("vdb", None), ("vdc", None)]
        );
    }

    #[test]
    fn what_is_no_disk_of_its_own_is_left_out_and_told() {
        let domain = Domain::parse(RUNNING).unwrap();
        let now = CurrentVmState {
            item: ITEM,
            domain,
            all: None,
        };
        let left_out = plan(&now, None).left_out;
        let told = left_out.iter().map(|(target, why)| (target.as_str(), *why));
        assert_eq!(
            told.collect::<Vec<_>>(),
            [("vdd", LeftOut::Shared), ("sda", LeftOut::Removable)]
        );
    }

    #[test]
    fn a_point_tells_what_is_special_about_its_disks_and_nothing_else() {
        let read = [
            ("vda", None),
            ("vdb", Some(FullReadReason::BitmapGone)),
            ("vdc", Some(FullReadReason::NewDisk)),
            ("vdd", Some(FullReadReason::BitmapGone)),
        ];
        let read = read.map(|(disk, why)| (disk.to_owned(), why));
        let left_out = [("sda", LeftOut::Removable), ("vde", LeftOut::Shared)];
        let left_out = left_out.map(|(disk, why)| (disk.to_owned(), why));
        assert_eq!(
            notes(&read, &left_out),
            [
                "vdc was read in full, because the last point does not have this disk",
                "vdb, vdd were read in full, each because the dirty bitmap is missing or broken",
                "vde is not in the point, because other VMs write to it, too",
            ]
        );
        assert!(notes(&[(String::from("vda"), Some(FullReadReason::First))], &left_out[..1]).is_empty());
    }
}
