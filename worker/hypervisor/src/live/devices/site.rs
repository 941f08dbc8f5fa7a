//! Adapts a VM's devices to this site, so that a round trip gives them back. Pure.
//!
//! The point's definition is the base, because it has what people changed. Only what this site cannot offer is taken out and `saved`.

use tresor_proto::v1::{NetworkMapping, SiteWork};

use super::saved::{self, Saved};
use super::{Adapted, Sources, streaming};
use crate::live::excluded::ExcludedDisk;
use crate::live::host_resources::Network;
use crate::live::xml::{Element, Node};

/// What is known about the plan, the point and the host.
#[derive(Debug, Clone, Default)]
pub struct Arrival {
    /// A coordinator of a released version names no sites.
    pub site: String,
    pub other_site: String,
    /// This site has made the point.
    pub is_local: bool,
    pub mappings: Vec<NetworkMapping>,
    /// The targets of the point's disks, and of those among them that were no files.
    pub disks: Vec<String>,
    pub volumes: Vec<String>,
    pub excluded: Vec<ExcludedDisk>,
    pub networks: Vec<Network>,
    /// The VM has run on this very host before.
    pub is_former_host: bool,
}

impl Arrival {
    /// What a job says about a point of `term`.
    pub fn of(work: &SiteWork, term: u64) -> Self {
        Self {
            site: work.site.clone(),
            other_site: work.other_site.clone(),
            // Each site has every second term.
            is_local: match term {
                0 => work.was_first_primary,
                term => (term % 2 == work.term % 2) != work.standby,
            },
            mappings: work.networks.clone(),
            ..Self::default()
        }
    }
}

pub(super) struct Adapter<'a> {
    pub(super) arrival: &'a Arrival,
    pub(super) exists: fn(&str) -> bool,
    pub(super) saved: Vec<Saved>,
    pub(super) adapted: Adapted,
}

pub(super) fn adapt(
    mut definition: Element,
    arrival: &Arrival,
    exists: fn(&str) -> bool,
    sources: &Sources,
) -> Adapted {
    streaming::restore_policies(&mut definition);
    let mut adapter = Adapter {
        arrival,
        exists,
        saved: saved::take(&mut definition),
        adapted: Adapted::default(),
    };
    if let Some(all) = definition.child_mut("devices") {
        let mut devices = Vec::from_iter(all.elements().cloned());
        adapter.adapt_cards(&mut devices);
        adapter.adapt_disks(&mut devices);
        all.nodes = devices.into_iter().map(Node::Element).collect();
    }
    adapter.note_volumes(sources);
    saved::put(&mut definition, adapter.saved);
    Adapted {
        definition,
        ..adapter.adapted
    }
}

impl Adapter<'_> {
    /// Saves a part for the site that has made the point.
    pub(super) fn save(&mut self, position: usize, part: &Element) {
        let arrival = self.arrival;
        let site = if arrival.is_local {
            &arrival.site
        } else {
            &arrival.other_site
        };
        if !site.is_empty() {
            let (site, part) = (site.clone(), part.clone());
            self.saved.push(Saved { site, position, part });
        }
    }

    /// Takes out the parts of one kind that were saved for this site.
    pub(super) fn take_own(&mut self, kind: &str) -> Vec<Saved> {
        let is_own = |saved: &mut Saved| saved.site == self.arrival.site && saved.part.name == kind;
        self.saved.extract_if(.., is_own).collect()
    }

    /// A disk that leaves its volume for a file is still known as a volume when it returns.
    fn note_volumes(&mut self, sources: &Sources) {
        let (arrival, earlier) = (self.arrival, self.take_own("volume"));
        let was_one = |disk: &String| earlier.iter().any(|saved| saved.part.attribute("disk") == Some(disk));
        let volumes = arrival
            .disks
            .iter()
            .filter(|disk| arrival.volumes.contains(disk) || was_one(disk));
        self.adapted.findings.volumes = volumes.cloned().collect();
        for disk in arrival
            .volumes
            .iter()
            .filter(|disk| !arrival.is_local && !sources.contains_key(*disk))
        {
            self.save(0, &Element::new("volume").with("disk", disk));
        }
    }
}
