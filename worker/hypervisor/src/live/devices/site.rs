//! Adapts a VM's devices to this site, so that a round trip gives them back. Pure.
//!
//! The point's definition is the base, because it has what people changed. Only what this site cannot offer is taken out and `saved`.
//! The preflight and the start both use the result.

mod cards;
mod disks;
pub(crate) mod host_paths;
mod saved;
pub(crate) mod streaming;

use tresor_proto::v1::SiteWork;
use tresor_worker_hypervisor::live::excluded::ExcludedDisk;
use tresor_worker_hypervisor::live::xml::{Element, Node};

use saved::Saved;

/// What is known about the point and the host.
pub(crate) struct Arrival<'a> {
    pub(crate) work: &'a SiteWork,
    /// The point's term, and the targets of its disks.
    pub(crate) term: u64,
    pub(crate) disks: Vec<&'a str>,
    pub(crate) excluded: Vec<ExcludedDisk>,
    /// The host's networks and interfaces.
    pub(crate) networks: Vec<String>,
    /// The VM has run on this very host before.
    pub(crate) is_former_host: bool,
    pub(crate) exists: fn(&str) -> bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Adapted {
    pub(crate) definition: Element,
    /// The cards and disks that suit this host. A restore disconnects or drops all others that the point does not have.
    pub(crate) kept: Vec<Element>,
    /// One sentence for each of those others.
    pub(crate) lacks: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

struct Adapter<'a> {
    arrival: &'a Arrival<'a>,
    /// This site has made the point.
    is_local: bool,
    saved: Vec<Saved>,
    adapted: Adapted,
}

pub(crate) fn adapt(mut definition: Element, arrival: &Arrival<'_>) -> Adapted {
    let work = arrival.work;
    streaming::restore_policies(&mut definition);
    let mut adapter = Adapter {
        arrival,
        // Each site has every second term.
        is_local: match arrival.term {
            0 => work.was_first_primary,
            term => (term % 2 == work.term % 2) != work.standby,
        },
        saved: saved::take(&mut definition),
        adapted: Adapted::default(),
    };
    if let Some(all) = definition.child_mut("devices") {
        let mut devices = Vec::from_iter(all.elements().cloned());
        adapter.adapt_cards(&mut devices);
        adapter.adapt_disks(&mut devices);
        all.nodes = devices.into_iter().map(Node::Element).collect();
    }
    saved::put(&mut definition, adapter.saved);
    Adapted {
        definition,
        ..adapter.adapted
    }
}

impl Adapter<'_> {
    /// Saves a part for the site that has made the point. A coordinator of a released version names no sites.
    fn save(&mut self, position: usize, part: &Element) {
        let work = self.arrival.work;
        let site = if self.is_local { &work.site } else { &work.other_site };
        if !site.is_empty() {
            let (site, part) = (site.clone(), part.clone());
            self.saved.push(Saved { site, position, part });
        }
    }

    /// Takes out the parts of one kind that were saved for this site.
    fn take_own(&mut self, kind: &str) -> Vec<Saved> {
        let site = &self.arrival.work.site;
        let is_own = |saved: &mut Saved| saved.site == *site && saved.part.name == kind;
        self.saved.extract_if(.., is_own).collect()
    }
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
