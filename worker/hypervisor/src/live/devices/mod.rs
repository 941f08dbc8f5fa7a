//! The plan of a VM's devices: what stays the same on a host, what is mapped, and what is dropped. Pure.
//!
//! Every restore, drill and failover gets its definition from [`plan`], and every preview shows that plan.
//!
//! ```text
//! same_vm            keeps what a VM that replaces its original finds on the host
//! site, cards, disks apply the mappings of a recovery plan; `saved` keeps the rest for the way back
//! fates              compares the result with the original, so that no change goes unreported
//! host_needs         lists what a start needs from the host
//! ```

mod cards;
mod disks;
mod fates;
pub mod host_needs;
mod same_vm;
mod saved;
mod site;
pub mod streaming;

use std::collections::BTreeMap;

use tresor_proto::v1::DevicePlan;

use super::definition::{IMAGE, RestoredVmSpec, renew_keeping, target};
use super::xml::{Element, Node};

pub use fates::compare;
pub use same_vm::SameVm;
pub use site::Arrival;

/// Where a VM goes.
#[derive(Debug, Clone)]
pub enum Destination {
    /// A clone or a drill gets only what its point has, and the networks that a person names.
    Isolated,
    SameVm(SameVm),
    /// A failover or a failback.
    Site(Arrival),
}

/// For each restored disk that is no plain file: a `<disk>` with its type and source, by target.
pub type Sources = BTreeMap<String, Element>;

#[derive(Debug, Clone, Default)]
pub struct Plan {
    pub definition: Element,
    pub devices: Vec<DevicePlan>,
    /// The warnings of a restore.
    pub notes: Vec<String>,
    pub findings: Findings,
}

/// What a destination has to say about a VM, one sentence each.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    /// The devices that the VM has to do without.
    pub lacks: Vec<String>,
    pub warnings: Vec<String>,
    /// The VM would start, but on another network than a person has meant.
    pub problems: Vec<String>,
    /// The targets of the disks that were no files, at the other site or earlier at this one.
    pub volumes: Vec<String>,
}

/// A definition after its destination has had its say.
#[derive(Debug, Clone, Default)]
struct Adapted {
    definition: Element,
    /// The cards and disks that suit this host. A restore disconnects or drops all others that the point does not have.
    kept: Vec<Element>,
    findings: Findings,
}

pub fn plan(before: &Element, destination: &Destination, spec: &RestoredVmSpec<'_>, sources: &Sources) -> Plan {
    let adapted = match destination {
        Destination::Isolated => Adapted {
            definition: before.clone(),
            ..Adapted::default()
        },
        Destination::SameVm(host) => host.adapt(before.clone(), spec),
        Destination::Site(arrival) => site::adapt(before.clone(), arrival, spec.exists, sources),
    };
    let (mut definition, notes) = renew_keeping(&adapted.definition, spec, &adapted.kept);
    for disk in definition
        .children_mut("devices")
        .flat_map(|devices| devices.children_mut("disk"))
    {
        if let Some(source) = sources.get(target(disk)) {
            replace_parts(disk, source, |name| IMAGE.contains(&name));
        }
    }
    Plan {
        devices: compare(before, &definition, destination),
        definition,
        notes,
        findings: adapted.findings,
    }
}

/// The devices of one kind in a definition.
pub fn of_kind<'d>(definition: &'d Element, kind: &'d str) -> impl Iterator<Item = &'d Element> {
    definition
        .children("devices")
        .flat_map(move |devices| devices.children(kind))
}

/// The type and the source of a disk, as [`Sources`] has them.
pub fn source_of(disk: &Element) -> Element {
    let mut source = Element::new("disk");
    replace_parts(&mut source, disk, |name| matches!(name, "source" | "auth"));
    source
}

/// Replaces the type of a device, and those of its children that `is_chosen` names.
fn replace_parts(device: &mut Element, from: &Element, is_chosen: impl Fn(&str) -> bool) {
    device.set("type", from.attribute("type").unwrap_or_default());
    device
        .nodes
        .retain(|node| !matches!(node, Node::Element(part) if is_chosen(&part.name)));
    let parts = from.elements().filter(|part| is_chosen(&part.name));
    device.nodes.extend(parts.cloned().map(Node::Element));
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
