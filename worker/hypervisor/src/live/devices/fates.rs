//! Says what has become of each device, by comparing two definitions. Pure.

use std::path::Path;

use tresor_proto::v1::DevicePlan;
use tresor_vocabulary::disk_record::STAND_IN;
use tresor_vocabulary::values::DeviceFate;

use super::Destination;
use super::disks::is_drive;
use crate::live::definition::{network, target};
use crate::live::domain::image;
use crate::live::xml::{Element, Node};

/// One entry for each device of either definition.
pub fn compare(before: &Element, after: &Element, destination: &Destination) -> Vec<DevicePlan> {
    let (old, mut new) = (devices(before), Vec::from_iter(devices(after).into_iter().map(Some)));
    let mut pairs = vec![None; old.len()];
    // Equal devices go first. Cards keep their order, and no kind has both changed and dropped devices.
    for must_be_equal in [true, false] {
        for (device, pair) in old.iter().zip(&mut pairs).filter(|(_, pair)| pair.is_none()) {
            let fits = |other: &mut Element| match device.name.as_str() {
                _ if must_be_equal => other == device,
                "disk" => other.name == "disk" && target(other) == target(device),
                kind => other.name == kind,
            };
            *pair = new.iter_mut().find_map(|other| other.take_if(fits));
        }
    }
    let entry = |device: &Element, (fate, detail): (DeviceFate, String)| DevicePlan {
        device: name(device),
        fate: fate.into(),
        detail,
    };
    let known = old
        .iter()
        .zip(pairs)
        .map(|(old, new)| entry(old, fate(old, new.as_ref(), destination)));
    let added = new
        .iter()
        .flatten()
        .map(|new| entry(new, (DeviceFate::Mapped, place(new))));
    known.chain(added).collect()
}

/// The devices in a form that does not depend on how libvirt prints them. The firmware variables and the generation id count as devices.
fn devices(definition: &Element) -> Vec<Element> {
    let all = definition.children("devices").flat_map(Element::elements);
    let options = definition
        .elements()
        .filter(|element| element.name.ends_with(":commandline"));
    let more = ["os/nvram", "genid"].into_iter().filter_map(|path| definition.at(path));
    let mut all = Vec::from_iter(all.chain(more).chain(options).map(normalised));
    // Disks come first. The sort is stable.
    all.sort_by_key(|device| device.name != "disk");
    all
}

fn normalised(element: &Element) -> Element {
    let mut attributes = element.attributes.clone();
    attributes.retain(|(name, _)| name != "index" || !matches!(element.name.as_str(), "source" | "backingStore"));
    attributes.sort();
    let is_noise = |part: &&Element| part.name == "backingStore" && part.nodes.is_empty();
    let mut parts = Vec::from_iter(element.elements().filter(|part| !is_noise(part)).map(normalised));
    parts.sort_by(|one, other| one.name.cmp(&other.name));
    let text = Some(element.text()).filter(|text| !text.is_empty() && parts.is_empty());
    Element {
        name: element.name.clone(),
        attributes,
        nodes: parts
            .into_iter()
            .map(Node::Element)
            .chain(text.map(Node::Text))
            .collect(),
    }
}

fn name(device: &Element) -> String {
    let value = |path, name| device.at(path)?.attribute(name);
    let (kind, which) = match device.name.as_str() {
        "disk" if is_drive(device) => ("drive", Some(target(device))),
        "disk" => ("disk", Some(target(device))),
        "interface" => ("card", value("mac", "address")),
        kind => (kind, device.attribute("type").or(device.attribute("model"))),
    };
    which.map_or_else(|| kind.to_owned(), |which| format!("{kind} {which}"))
}

fn is_down(card: &Element) -> bool {
    card.child("link").and_then(|link| link.attribute("state")) == Some("down")
}

fn fate(old: &Element, new: Option<&Element>, destination: &Destination) -> (DeviceFate, String) {
    let is_lost = |new: &Element| match old.name.as_str() {
        "disk" => image(old).is_some() && image(new).is_none(),
        "interface" => network(new).is_none() && (network(old).is_some() || is_down(new) && !is_down(old)),
        _ => false,
    };
    match new {
        Some(new) if new == old => (DeviceFate::Same, String::new()),
        Some(new) if !is_lost(new) => (DeviceFate::Mapped, place(new)),
        _ => (DeviceFate::Dropped, reason(old, destination)),
    }
}

/// What a mapped device gets.
fn place(device: &Element) -> String {
    let text = match device.name.as_str() {
        "disk" => return image(device).map_or_else(|| String::from("no medium"), disk_place),
        "interface" => return card_place(device),
        "nvram" if !device.text().is_empty() => return device.text(),
        "nvram" => "new firmware settings",
        "genid" => "a new generation id",
        "tpm" => "its own copy of the state",
        "graphics" => "a free port",
        "vsock" => "a free address",
        "audio" => "no sound on the host",
        _ => "a new terminal or socket on the host",
    };
    text.to_owned()
}

fn disk_place(image: String) -> String {
    match Path::new(&image)
        .file_name()
        .is_some_and(|name| name.to_string_lossy().starts_with(STAND_IN))
    {
        true => String::from("an empty disk"),
        false => image,
    }
}

fn card_place(card: &Element) -> String {
    let Some((kind, name)) = network(card) else {
        return String::from("no network of the host");
    };
    let mut text = format!("{kind} {name}");
    text.extend(
        card.child("source")
            .and_then(|source| source.attribute("portgroup"))
            .map(|group| format!(", port group {group}")),
    );
    let tags = card
        .children("vlan")
        .flat_map(Element::elements)
        .filter_map(|tag| tag.attribute("id"));
    text.extend(tags.map(|id| format!(", VLAN {id}")));
    text
}

/// Why a device is dropped.
fn reason(device: &Element, destination: &Destination) -> String {
    let named = network(device).map_or_else(|| String::from("its network"), |(kind, name)| format!("{kind} {name}"));
    match (device.name.as_str(), destination) {
        ("disk", Destination::Isolated) => format!("the point does not have {}", image(device).unwrap_or_default()),
        ("disk", _) => format!(
            "neither the point nor this host has {}",
            image(device).unwrap_or_default()
        ),
        ("interface", Destination::Isolated) => format!("a clone gets no network unless --network maps {named}"),
        ("interface", Destination::SameVm(_)) => format!("this host does not have {named}"),
        ("interface", Destination::Site(_)) => format!("no mapping has {named}"),
        ("emulator", _) => String::from("this host does not have that program, so libvirt chooses one"),
        _ => String::from("two VMs cannot share what it has of the host"),
    }
}
