//! Connects each network card by the plan's mappings, or as this site had it.

use tresor_proto::v1::{HostNetwork, NetworkMapping};

use crate::live::definition::{CARD, network};
use crate::live::host_resources::Network;
use crate::live::xml::{Element, Node};

use super::replace_parts;
use super::site::{Adapter, Arrival};

/// The children of a card that a mapping changes.
const MAPPED: [&str; 4] = ["source", "vlan", "target", "virtualport"];

fn value<'c>(card: &'c Element, path: &str, name: &str) -> Option<&'c str> {
    card.at(path)?.attribute(name)
}

fn mac(card: &Element) -> &str {
    value(card, "mac", "address").unwrap_or_default()
}

fn portgroup(card: &Element) -> Option<&str> {
    value(card, "source", "portgroup")
}

fn vlan(card: &Element) -> &str {
    value(card, "vlan/tag", "id").unwrap_or("0")
}

fn is_in(card: &Element, network: &HostNetwork) -> bool {
    value(card, "source", &network.kind) == Some(&network.name)
        && vlan(card) == network.vlan.to_string()
        && (network.portgroup.is_empty() || portgroup(card) == Some(&network.portgroup))
}

/// Whether a move has left the card without a network.
pub(super) fn is_disconnected(card: &Element) -> bool {
    card.child("source").is_none() && value(card, "link", "state") == Some("down")
}

/// The mapping that has a card on this `side`. One that names its port group goes first.
fn best<'a>(
    card: &Element,
    arrival: &'a Arrival,
    side: fn(&NetworkMapping) -> &Option<HostNetwork>,
) -> Option<&'a NetworkMapping> {
    let sides = arrival
        .mappings
        .iter()
        .filter_map(|pair| Some((pair, side(pair).as_ref()?)));
    let fitting = sides.filter(|(_, network)| is_in(card, network));
    Some(fitting.min_by_key(|(_, network)| network.portgroup.is_empty())?.0)
}

/// The mapping of a card, whose side here it gets. A card of this site already names that.
fn mapping<'a>(card: &Element, arrival: &'a Arrival, is_local: bool) -> Option<&'a NetworkMapping> {
    let there = best(card, arrival, |pair| &pair.there).filter(|_| !is_local);
    there.or_else(|| best(card, arrival, |pair| &pair.here))
}

/// Changes only what the mapping names. `has_group` says whether the new network has a port group.
fn connect(card: &mut Element, (from, to): (&HostNetwork, &HostNetwork), has_group: impl Fn(&str) -> bool) {
    let own_group =
        portgroup(card).filter(|group| from.portgroup.is_empty() && to.kind == "network" && has_group(group));
    let group = Some(to.portgroup.as_str())
        .filter(|group| !group.is_empty())
        .or(own_group);
    let mut source = Element::new("source").with(&to.kind, &to.name);
    if let Some(group) = group {
        source.set("portgroup", group);
    }
    if card.attribute("type") != Some(&to.kind) {
        card.drop_children(&["virtualport"]);
    }
    card.drop_children(&["source", "target"]);
    card.set("type", &to.kind);
    card.nodes.push(Node::Element(source));
    if vlan(card) != to.vlan.to_string() {
        card.drop_children(&["vlan"]);
        let tag = Element::new("tag").with("id", to.vlan.to_string());
        card.nodes
            .extend((to.vlan != 0).then(|| Node::Element(Element::new("vlan").holding(tag))));
    }
}

/// Whether the mapping alone would give a card back as it `came`.
fn is_reversible(came: &Element, card: &Element, (there, here): (&HostNetwork, &HostNetwork)) -> bool {
    let mut back = card.clone();
    connect(&mut back, (here, there), |_| true);
    MAPPED.iter().all(|name| back.child(name) == came.child(name))
}

/// What a card has lost in a mapping that does not name it.
fn losses(came: &Element, card: &Element, (there, here): (&HostNetwork, &HostNetwork)) -> Vec<String> {
    let is_named = !there.portgroup.is_empty() || !here.portgroup.is_empty();
    let group = portgroup(came).filter(|_| !is_named && portgroup(card).is_none());
    let is_trunk = came
        .child("vlan")
        .is_some_and(|vlan| vlan.attribute("trunk") == Some("yes") || vlan.elements().count() > 1);
    let (mac, HostNetwork { kind, name, .. }) = (mac(came), here);
    let group = group.map(|group| {
        format!(
            "card {mac} has port group {group}, which {kind} {name} lacks; add a mapping with portgroup = {group:?}"
        )
    });
    let trunk = (is_trunk && came.child("vlan") != card.child("vlan"))
        .then(|| format!("card {mac} has a VLAN trunk, which a mapping to another VLAN would cut to one tag"));
    group.into_iter().chain(trunk).collect()
}

/// Whether a card needs no network of the host, or one that is active.
pub(super) fn has_network(networks: &[Network], card: &Element) -> bool {
    network(card).is_none_or(|(kind, name)| Network::find(networks, kind, &name).is_some_and(|known| known.is_active))
}

impl Adapter<'_> {
    pub(super) fn adapt_cards(&mut self, devices: &mut [Element]) {
        let (arrival, own) = (self.arrival, self.take_own("interface"));
        for (position, card) in devices
            .iter_mut()
            .enumerate()
            .filter(|(_, device)| device.name == "interface")
        {
            let (came, pair) = (card.clone(), mapping(card, arrival, arrival.is_local));
            let mapped = pair.and_then(|pair| pair.there.as_ref().zip(pair.here.as_ref()));
            let own = own.iter().find(|saved| mac(&saved.part) == mac(&came));
            let is_home = self.arrival.is_local && !is_disconnected(&came);
            // People may have moved the card to another mapped network meanwhile.
            let fits = |old: &&Element| {
                mapped.map_or_else(|| has_network(&arrival.networks, old), |(_, here)| is_in(old, here))
            };
            let old = if is_home {
                Some(&came)
            } else {
                own.map(|saved| &saved.part)
            }
            .filter(fits);
            match (old, mapped) {
                (Some(old), _) if mapping(old, arrival, true).is_some() && !is_disconnected(&came) => {
                    replace_parts(card, old, |name| MAPPED.contains(&name));
                }
                // A disconnected card has kept only what the guest sees.
                (Some(old), _) => replace_parts(card, old, |name| !CARD.contains(&name)),
                (None, Some(pair @ (_, here))) => {
                    let known = Network::find(&arrival.networks, &here.kind, &here.name);
                    let groups = known.map_or(&[][..], |network| &network.portgroups);
                    connect(card, pair, |group| groups.iter().any(|known| known == group));
                    self.adapted.findings.problems.extend(losses(&came, card, pair));
                }
                (None, None) => {
                    card.drop_children(&["source"]);
                    self.saved.extend(own.filter(|_| !is_home).cloned());
                    let name = network(own.map_or(&came, |saved| &saved.part));
                    let name = name.map_or(String::from("its network"), |(kind, name)| format!("{kind} {name}"));
                    self.adapted.findings.lacks.push(format!(
                        "card {} is disconnected, because no mapping has {name}",
                        mac(&came)
                    ));
                }
            }
            if old.is_some() || mapped.is_some() {
                self.adapted.kept.push(card.clone());
            }
            let is_lossless = is_home && old.is_some() || mapped.is_some_and(|pair| is_reversible(&came, card, pair));
            if !is_lossless && !is_disconnected(&came) {
                self.saved.retain(|saved| {
                    self.arrival.is_local || saved.site == arrival.site || mac(&saved.part) != mac(&came)
                });
                self.save(position, &came);
            }
        }
    }
}
