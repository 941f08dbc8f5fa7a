//! Inspects a VM before its backup: its definition, and which bitmaps are intact.
//!
//! Nothing is cached. The hypervisor is the source of truth and is queried each time.

use std::collections::BTreeSet;
use tresor_storage::vault::VaultReader;
use tresor_worker_pipeline::backup::attachments;

use tresor_storage::manifest::Manifest;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{ItemId, MachineId, PointId};

use super::attached::{DEFINITION, PAST, RUNNING};
use super::bitmaps::{self, Bitmaps};
use super::carried_changes::CarriedChanges;
use super::domain::{Domain, DomainDisk, is_same_disk};
use super::hypervisor::VmRunState;
use super::name;
use super::nodes::Nodes;
use super::plan::{CurrentVmState, FullReadReason, ParentVmState};
use super::xml::Element;
use super::{LiveError, MachineConfig};

/// A machine as it is now, and as the parent point has it.
#[derive(Debug)]
pub struct VmInspection {
    pub now: CurrentVmState,
    pub before: Option<ParentVmState>,
    pub state: VmRunState,
    pub definition: Element,
    /// `None` if CBT is off, or the query to QEMU failed.
    pub(super) nodes: Option<Nodes>,
}

/// The parent point's manifest, and the definition stored with it.
#[derive(Debug, Clone, Copy)]
pub struct Parent<'a> {
    pub manifest: &'a Manifest,
    pub domain: Option<&'a Domain>,
    /// For a point of a stopped VM: the earlier bitmap that it continues.
    pub past: Option<&'a CarriedChanges>,
    /// For a point of a stopped VM: the stamps of its image files.
    pub stamps: &'a str,
}

impl Parent<'_> {
    /// The point whose bitmap tracks the changes.
    pub fn marked(&self) -> PointId {
        self.past.map_or(self.manifest.point, |past| past.marked)
    }

    /// The disks that can have tracked changes since this point, because they are still the same disks.
    pub(super) fn recorded<'a>(&self, now: &'a Domain) -> Vec<&'a DomainDisk> {
        let is_known = |target: &str| match self.past {
            Some(past) => past.changed.contains_key(target),
            None => self.manifest.disks.iter().any(|disk| disk.name == target),
        };
        let disks = now.disks.iter().filter(|disk| {
            let before = self.domain.and_then(|domain| domain.disk(&disk.target));
            is_known(&disk.target) && before.is_some_and(|before| is_same_disk(before, disk))
        });
        disks.collect()
    }

    /// The planner's view of the parent. `good` has the disks with intact change tracking.
    pub(super) fn before(&self, good: BTreeSet<String>) -> ParentVmState {
        ParentVmState {
            point: self.marked(),
            domain: self.domain.cloned(),
            disks: self.manifest.disks.iter().map(|disk| disk.name.clone()).collect(),
            good,
        }
    }
}

pub async fn look(
    config: &MachineConfig,
    machine: MachineId,
    item: ItemId,
    all: Option<FullReadReason>,
    parent: Option<Parent<'_>>,
) -> Result<VmInspection, LiveError> {
    let hypervisor = config.hypervisor.as_ref();
    let definition = hypervisor.domain(machine).await?;
    let domain = Domain::of(&definition)?;
    let state = hypervisor.state(machine).await?;
    let (nodes, all) = match config.host.bitmaps {
        Bitmaps::Off => (None, Some(FullReadReason::NoBitmaps)),
        _ => match bitmaps::nodes(hypervisor, machine).await {
            Ok(nodes) => (Some(nodes), all),
            Err(error) => {
                tracing::warn!(error = chain(&error), "cannot track the changes of the VM's disks");
                (None, Some(FullReadReason::Unread))
            }
        },
    };
    let before = parent.map(|parent| {
        let since = name::bitmap(item, parent.marked());
        let is_whole = |disk: &&DomainDisk| {
            nodes
                .as_ref()
                .is_some_and(|nodes| nodes.recording(disk, &since).is_some())
        };
        let good = parent.recorded(&domain).into_iter().filter(is_whole);
        parent.before(good.map(|disk| disk.target.clone()).collect())
    });
    Ok(VmInspection {
        now: CurrentVmState { item, domain, all },
        before,
        state,
        definition,
        nodes,
    })
}

/// Reads the VM's definition from a point. Without it, all disks are read in full.
pub async fn definition(reader: &VaultReader, point: &Manifest) -> Option<Domain> {
    for name in [RUNNING, DEFINITION] {
        let why = match attachments::read(reader, point, name).await {
            Ok(None) => continue,
            Ok(Some(file)) => match Domain::parse(&String::from_utf8_lossy(&file)) {
                Ok(domain) => return Some(domain),
                Err(error) => chain(&error),
            },
            Err(error) => chain(&error),
        };
        tracing::warn!(point = %point.point, name, why, "cannot read the VM's definition in the last point");
    }
    None
}

/// Reads the dirty extents recorded in the point of a stopped VM. If that fails, the backup looks for the point's own bitmap, and finds none.
pub async fn past(reader: &VaultReader, point: &Manifest) -> Option<CarriedChanges> {
    match attachments::read(reader, point, PAST).await {
        Ok(file) => CarriedChanges::parse(&String::from_utf8_lossy(&file?)),
        Err(error) => {
            let error = chain(&error);
            tracing::warn!(point = %point.point, error, "cannot read what the last point says of the dirty bitmap");
            None
        }
    }
}
