//! A VM that streams its disks from the store pauses at I/O errors. This gives it its own error policies back afterwards.

use crate::live::definition::target;
use crate::live::xml::Element;

use super::saved::{self, Saved};

const POLICY: &str = "policy";
const ATTRIBUTES: [&str; 2] = ["error_policy", "rerror_policy"];

/// Saves the error policies of the disks with these targets.
pub fn save_policies(definition: &mut Element, targets: &[&str]) {
    let mut all = saved::take(definition);
    let disks = definition
        .children("devices")
        .flat_map(|devices| devices.children("disk"));
    for disk in disks.filter(|disk| targets.contains(&target(disk))) {
        let mut part = Element::new(POLICY).with("disk", target(disk));
        let attributes = disk.children("driver").flat_map(|driver| &driver.attributes);
        part.attributes.extend(
            attributes
                .filter(|(name, _)| ATTRIBUTES.contains(&name.as_str()))
                .cloned(),
        );
        all.push(Saved {
            site: String::new(),
            position: 0,
            part,
        });
    }
    saved::put(definition, all);
}

/// Returns whether the definition has changed. A policy that people have changed stays.
pub fn restore_policies(definition: &mut Element) -> bool {
    let (policies, others): (Vec<_>, Vec<_>) = saved::take(definition)
        .into_iter()
        .partition(|saved| saved.part.name == POLICY);
    saved::put(definition, others);
    for disk in definition
        .children_mut("devices")
        .flat_map(|devices| devices.children_mut("disk"))
    {
        let own = policies
            .iter()
            .find(|saved| saved.part.attribute("disk") == Some(target(disk)));
        let Some((own, driver)) = own.zip(disk.child_mut("driver")) else {
            continue;
        };
        for name in ATTRIBUTES {
            match own.part.attribute(name) {
                _ if driver.attribute(name) != Some("stop") => {}
                Some(value) => driver.set(name, value),
                None => driver.attributes.retain(|(known, _)| known != name),
            }
        }
    }
    !policies.is_empty()
}
