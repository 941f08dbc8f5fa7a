//! Keeps what a move has taken from a VM in the `<metadata>` of its definition. Pure.
//!
//! So it travels with every point, and returns also to another host or to a rebuilt site.

use crate::live::xml::{Element, Node};

const ROOT: &str = "tresor-site:saved";
/// libvirt keeps one element of metadata for each namespace.
const NAMESPACE: (&str, &str) = ("xmlns:tresor-site", "urn:tresor:site");

/// A device, or a part of one, as one site had it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Saved {
    pub(super) site: String,
    /// Its place among the VM's devices.
    pub(super) position: usize,
    pub(super) part: Element,
}

fn uuid(definition: &Element) -> String {
    definition.child("uuid").map(Element::text).unwrap_or_default()
}

/// Removes the saved parts from a definition. ◆ A clone has the metadata of its original, but must not get its disks.
pub(super) fn take(definition: &mut Element) -> Vec<Saved> {
    let uuid = uuid(definition);
    let Some(metadata) = definition.child_mut("metadata") else {
        return Vec::new();
    };
    let parse = |entry: &Element| {
        Some(Saved {
            site: entry.attribute("site")?.to_owned(),
            position: entry.attribute("position")?.parse().ok()?,
            part: entry.elements().next()?.clone(),
        })
    };
    let own = metadata
        .children(ROOT)
        .filter(|root| root.attribute("vm") == Some(&uuid));
    let saved = own.flat_map(Element::elements).filter_map(parse).collect();
    metadata.drop_children(&[ROOT]);
    if metadata.nodes.is_empty() {
        definition.drop_children(&["metadata"]);
    }
    saved
}

pub(super) fn put(definition: &mut Element, saved: Vec<Saved>) {
    if saved.is_empty() {
        return;
    }
    let entry = |Saved { site, position, part }| {
        Element::new("entry")
            .with("site", site)
            .with("position", position.to_string())
            .holding(part)
    };
    let root = Element::new(ROOT)
        .with(NAMESPACE.0, NAMESPACE.1)
        .with("vm", uuid(definition));
    let root = saved.into_iter().map(entry).fold(root, Element::holding);
    match definition.child_mut("metadata") {
        Some(metadata) => metadata.nodes.push(Node::Element(root)),
        None => definition
            .nodes
            .push(Node::Element(Element::new("metadata").holding(root))),
    }
}
