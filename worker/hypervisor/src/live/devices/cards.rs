//! Connects each network card by the plan's mappings, or as this site had it.

use tresor_proto::v1::{HostNetwork, SiteWork};
use tresor_worker_hypervisor::live::definition::{CARD, network};
use tresor_worker_hypervisor::live::xml::{Element, Node};

use super::{Adapter, replace_parts};

/// The children of a card that a mapping changes.
const MAPPED: [&str; 4] = ["source", "vlan", "target", "virtualport"];

fn value<'c>(card: &'c Element, path: &str, name: &str) -> Option<&'c str> {
    card.at(path)?.attribute(name)
}

fn mac(card: &Element) -> &str {
    value(card, "mac", "address").unwrap_or_default()
}

fn is_in(card: &Element, network: &HostNetwork) -> bool {
    value(card, "source", &network.kind) == Some(&network.name)
        && value(card, "vlan/tag", "id").unwrap_or("0") == network.vlan.to_string()
}

/// Whether a move has left the card without a network.
fn is_disconnected(card: &Element) -> bool {
    card.child("source").is_none() && value(card, "link", "state") == Some("down")
}

/// The network here that a mapping gives a card. A card of this site already names it.
fn mapping<'w>(card: &Element, work: &'w SiteWork, is_local: bool) -> Option<&'w HostNetwork> {
    let has = |network: &Option<HostNetwork>| network.as_ref().is_some_and(|network| is_in(card, network));
    let there = work.networks.iter().find(|pair| !is_local && has(&pair.there));
    there
        .or_else(|| work.networks.iter().find(|pair| has(&pair.here)))?
        .here
        .as_ref()
}

fn connect(card: &mut Element, to: &HostNetwork) {
    if card.attribute("type") != Some(&to.kind) {
        card.drop_children(&["virtualport"]);
    }
    card.drop_children(&["source", "vlan", "target"]);
    card.set("type", &to.kind);
    card.nodes
        .push(Node::Element(Element::new("source").with(&to.kind, &to.name)));
    if to.vlan != 0 {
        let tag = Element::new("tag").with("id", to.vlan.to_string());
        card.nodes.push(Node::Element(Element::new("vlan").holding(tag)));
    }
}

/// Whether the mappings alone would give a card back as it is.
fn is_reversible(card: &Element, here: &HostNetwork, work: &SiteWork) -> bool {
    let pair = work.networks.iter().find(|pair| pair.here.as_ref() == Some(here));
    pair.and_then(|pair| pair.there.as_ref()).is_some_and(|there| {
        let mut back = card.clone();
        connect(&mut back, here);
        connect(&mut back, there);
        MAPPED.iter().all(|name| back.child(name) == card.child(name))
    })
}

impl Adapter<'_> {
    pub(super) fn adapt_cards(&mut self, devices: &mut [Element]) {
        let (work, own) = (self.arrival.work, self.take_own("interface"));
        for (position, card) in devices
            .iter_mut()
            .enumerate()
            .filter(|(_, device)| device.name == "interface")
        {
            let (came, mapped) = (card.clone(), mapping(card, work, self.is_local));
            let own = own.iter().find(|saved| mac(&saved.part) == mac(&came));
            let is_home = self.is_local && !is_disconnected(&came);
            // People may have moved the card to another mapped network meanwhile.
            let fits = |old: &&Element| mapped.map_or_else(|| self.has_network(old), |here| is_in(old, here));
            let old = if is_home {
                Some(&came)
            } else {
                own.map(|saved| &saved.part)
            }
            .filter(fits);
            match (old, mapped) {
                (Some(old), _) if mapping(old, work, true).is_some() && !is_disconnected(&came) => {
                    replace_parts(card, old, |name| MAPPED.contains(&name));
                }
                // A disconnected card has kept only what the guest sees.
                (Some(old), _) => replace_parts(card, old, |name| !CARD.contains(&name)),
                (None, Some(here)) => connect(card, here),
                (None, None) => {
                    card.drop_children(&["source"]);
                    self.saved.extend(own.filter(|_| !is_home).cloned());
                    let name = network(own.map_or(&came, |saved| &saved.part));
                    let name = name.map_or(String::from("its network"), |(kind, name)| format!("{kind} {name}"));
                    self.adapted.lacks.push(format!(
                        "card {} is disconnected, because no mapping has {name}",
                        mac(&came)
                    ));
                }
            }
            if old.is_some() || mapped.is_some() {
                self.adapted.kept.push(card.clone());
            }
            let is_lossless = is_home && old.is_some() || mapped.is_some_and(|here| is_reversible(&came, here, work));
            if !is_lossless && !is_disconnected(&came) {
                self.saved
                    .retain(|saved| self.is_local || saved.site == work.site || mac(&saved.part) != mac(&came));
                self.save(position, &came);
            }
        }
    }

    fn has_network(&self, card: &Element) -> bool {
        network(card).is_none_or(|(_, name)| self.arrival.networks.contains(&name))
    }
}
