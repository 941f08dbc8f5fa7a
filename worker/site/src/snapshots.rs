//! Keeps the list of a VM's libvirt snapshots while the VM is undefined. Their data stays in the images on this host.

use tresor_worker_hypervisor::live::domain::Domain;
use tresor_worker_hypervisor::live::xml::Element;

use crate::fence::disks;
use crate::notes::Locked;
use crate::{Result, SiteHost, Vm};

/// Whether the VM still has all images that a snapshot was made of.
fn fits(snapshot: &Element, now: &Domain) -> bool {
    let has = |image: &String| {
        now.disks
            .iter()
            .any(|disk| disk.image.as_ref() == Some(image) || disk.below.contains(image))
    };
    let then = snapshot.child("domain").and_then(|domain| Domain::of(domain).ok());
    then.is_some_and(|then| disks(&then).into_iter().flat_map(|disk| &disk.image).all(has))
}

impl SiteHost<'_> {
    /// A failure is only logged, because it must not keep a second copy of the VM running.
    pub(crate) async fn save_snapshots(&self, vm: &Vm, locked: &mut Locked) {
        match self.config.hypervisor.snapshot_definitions(vm.uuid).await {
            Ok(all) => {
                locked.notes.snapshots = all
                    .iter()
                    .map(|(one, is_current)| (one.to_string(), *is_current))
                    .collect();
            }
            Err(error) => tracing::warn!(%error, "libvirt will forget the snapshots of the VM"),
        }
    }

    /// Lists the saved snapshots again. Returns one sentence for each that the VM lacks.
    pub(crate) async fn restore_snapshots(&self, vm: &Vm, locked: &Locked) -> Result<Vec<String>> {
        if locked.notes.snapshots.is_empty() {
            return Ok(Vec::new());
        }
        let hypervisor = &self.config.hypervisor;
        let (now, mut lacks) = (Domain::of(&hypervisor.domain(vm.uuid).await?)?, Vec::new());
        for (text, is_current) in &locked.notes.snapshots {
            let snapshot = Element::parse(text)?;
            let why = match fits(&snapshot, &now) {
                true => hypervisor
                    .redefine_snapshot(vm.uuid, &snapshot, *is_current)
                    .await
                    .err()
                    .map(|error| error.to_string()),
                false => Some(String::from("only the old disks have it")),
            };
            let name = snapshot.child("name").map(Element::text).unwrap_or_default();
            lacks.extend(why.map(|why| format!("snapshot {name} is missing: {why}")));
        }
        Ok(lacks)
    }
}
