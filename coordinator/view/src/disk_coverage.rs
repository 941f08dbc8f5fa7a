//! Finds the writable disks of VMs that no point has, and that nobody has excluded. Pure.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_state::State;
use tresor_vocabulary::disk_record::{Consent, RecordedDisk};
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{ItemId, VaultId};
use tresor_vocabulary::provider::machine_id;
use tresor_vocabulary::shell;

/// The images that other items protect, with the hosts that those items name. An empty host fits all.
type ProtectedImages = BTreeMap<String, Vec<String>>;

/// A disk that needs a person's decision.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Finding<'s> {
    /// No point has it, so its item is not safe.
    Lacking(&'s RecordedDisk),
    /// No point has it, but that was so before an upgrade.
    AlwaysLacking(&'s RecordedDisk),
    /// A pattern matches it, but backups go on reading it.
    Unconfirmed(&'s RecordedDisk),
    Gone(&'s RecordedDisk),
}

/// Scans all items, so call it only for a VM with an unreadable disk.
fn protected_images(state: &State) -> ProtectedImages {
    let mut images = ProtectedImages::new();
    for (id, item) in state.items().iter().filter(|(_, item)| item.protected) {
        let names = match state.machines().get(id).map(|row| row.spec.at.provider()) {
            None => Vec::from_iter(item.spec.disks.iter().map(|disk| (disk.path.clone(), &*item.spec.host))),
            Some(Some((_, ids))) => Vec::from_iter(ids.split(',').map(|image| (format!("rbd:{image}"), ""))),
            Some(None) => continue,
        };
        for (image, host) in names.into_iter().filter(|_| state.newest_point(*id).is_some()) {
            images.entry(image).or_default().push(host.to_owned());
        }
    }
    images
}

/// ◆ On another host, the same path may be another disk.
fn is_protected(state: &State, images: &ProtectedImages, item: ItemId, disk: &RecordedDisk) -> bool {
    let worker = |name: &str| state.workers().get(&state.worker_named(name)?);
    let host_of = |name: &str| worker(name).map_or(name, |row| &row.facts.host).to_owned();
    let located = state.location(item).map(|location| &*location.worker);
    let own = located.or(state.noted_host(item)).map(host_of);
    let mut hosts = images.get(&disk.image).into_iter().flatten();
    hosts.any(|host| host.is_empty() || own.as_ref().is_none_or(|own| *own == host_of(host)))
}

/// Whether a shared disk of a managed VM is a protected item with a point.
fn has_own_points(state: &State, disk: &RecordedDisk) -> bool {
    let item = state.protected_machine(machine_id(&disk.machine));
    item.is_some_and(|item| state.newest_point(item).is_some())
}

fn findings_among<'s, 'i>(
    state: &'s State,
    item: ItemId,
    images: impl Fn() -> &'i ProtectedImages,
) -> Vec<Finding<'s>> {
    let is_active = state.items().get(&item).is_some_and(|row| row.protected);
    let Some(record) = state.disk_record(item).filter(|_| is_active) else {
        return Vec::new();
    };
    let judge = |(disk, consent): (&'s RecordedDisk, Consent)| match consent {
        Consent::Given => None,
        _ if disk.is_in_point() => (consent == Consent::Unconfirmed).then_some(Finding::Unconfirmed(disk)),
        _ if !disk.machine.is_empty() => (!has_own_points(state, disk)).then_some(Finding::Lacking(disk)),
        _ if is_protected(state, images(), item, disk) => None,
        Consent::Implied => Some(Finding::AlwaysLacking(disk)),
        Consent::None | Consent::Unconfirmed => Some(Finding::Lacking(disk)),
    };
    let present = record.under(state.excluded_disks(item)).filter_map(judge);
    present.chain(record.gone.iter().map(Finding::Gone)).collect()
}

pub(crate) fn findings(state: &State, item: ItemId) -> Vec<Finding<'_>> {
    let images = LazyCell::new(|| protected_images(state));
    findings_among(state, item, || &images)
}

/// The findings of all items that `is_wanted` selects.
pub(crate) fn all_findings(state: &State, is_wanted: impl Fn(ItemId) -> bool) -> Vec<(ItemId, Finding<'_>)> {
    let images = LazyCell::new(|| protected_images(state));
    let items = state
        .disk_records()
        .map(|(item, _)| item)
        .filter(|item| is_wanted(*item));
    let of_item = |item| {
        let found = findings_among(state, item, || &images).into_iter();
        found.map(move |finding| (item, finding))
    };
    items.flat_map(of_item).collect()
}

/// The items of a vault whose newest point lacks a disk without consent.
pub(crate) fn incomplete_items(state: &State, vault: VaultId) -> BTreeSet<ItemId> {
    let is_of_vault = |item| state.items().get(&item).is_some_and(|row| row.spec.vault == vault);
    let found = all_findings(state, is_of_vault).into_iter();
    let lacking = found.filter(|(_, finding)| matches!(finding, Finding::Lacking(_)));
    lacking.map(|(item, _)| item).collect()
}

/// The command that keeps an item's patterns, and excludes these disks, too.
pub(crate) fn exclude_command(state: &State, item: ItemId, disks: &[&RecordedDisk]) -> String {
    let mut patterns = state.excluded_disks(item).to_vec();
    let recorded = state.disk_record(item).map_or(&[][..], |record| &record.patterns);
    // Only a new pattern is consent.
    let is_new = |pattern: &DiskPattern| !recorded.contains(&pattern.to_string());
    patterns.extend(disks.iter().filter_map(|disk| disk.exact_patterns().find(is_new)));
    let option = |pattern: &DiskPattern| format!(" --exclude-disk {}", shell::word(&pattern.to_string()));
    let row = state.items().get(&item);
    let name = row
        .map(|row| crate::conditions::name_in_command(state, row))
        .unwrap_or_default();
    format!(
        "tresor item protect {name}{}",
        String::from_iter(patterns.iter().map(option))
    )
}

impl Finding<'_> {
    /// A sentence that begins in lower case, with its cure.
    pub(crate) fn text(self, state: &State, item: ItemId) -> String {
        let cure = |disk| exclude_command(state, item, &[disk]);
        match self {
            Self::Lacking(disk) if !disk.is_unreadable => {
                format!("disk {} is no longer excluded, and no point has it yet", disk.label())
            }
            Self::Lacking(disk) if disk.is_undefined => format!(
                "no backup has disk {}, which the manager lists and the host does not define; let the manager start the VM anew",
                disk.label()
            ),
            Self::Lacking(disk) | Self::AlwaysLacking(disk) => format!(
                "no backup has disk {}, which is shared or passed through; protect it as an item, or run: {}",
                disk.label(),
                cure(disk)
            ),
            Self::Unconfirmed(disk) => format!(
                "disk {} is still backed up, because its pattern was written for another disk; to exclude it, run: {}",
                disk.label(),
                cure(disk)
            ),
            Self::Gone(disk) => format!("the VM has lost disk {}, which the point before had", disk.label()),
        }
    }
}
