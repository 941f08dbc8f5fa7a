//! Marks a restored VM with the item whose data it has, so that no other tenant's rule protects it. Pure.
//!
//! ◆ The mark is part of the definition. So the VM never exists without it, and keeps it through renames and migrations.

use std::path::Path;

use tresor_vocabulary::ids::ItemId;
use tresor_vocabulary::targets::IMAGES;

use super::domain::Domain;
use super::xml::{Element, Node};

const MARK: &str = "tresor-origin:restored";
/// libvirt keeps one element of metadata for each namespace.
const NAMESPACE: (&str, &str) = ("xmlns:tresor-origin", "urn:tresor:origin");

pub(super) fn mark(definition: &mut Element, item: ItemId) {
    let mark = Element::new(MARK)
        .with(NAMESPACE.0, NAMESPACE.1)
        .with("item", item.to_string());
    match definition.child_mut("metadata") {
        Some(metadata) => {
            metadata.drop_children(&[MARK]);
            metadata.nodes.push(Node::Element(mark));
        }
        None => definition
            .nodes
            .push(Node::Element(Element::new("metadata").holding(mark))),
    }
}

/// The item from which a VM was restored.
pub(super) fn of(definition: &Element, domain: &Domain) -> Option<ItemId> {
    let marked = || {
        definition
            .child("metadata")?
            .child(MARK)?
            .attribute("item")?
            .parse()
            .ok()
    };
    marked().or_else(|| domain.disks.iter().find_map(|disk| of_image(disk.image.as_deref()?)))
}

/// Earlier versions set no mark. But a tenant's restore always went to the directory `NAME.ITEM_ID`.
fn of_image(image: &str) -> Option<ItemId> {
    let directory = Path::new(image).strip_prefix(IMAGES).ok()?.parent()?;
    directory.extension()?.to_str()?.parse().ok()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::live::domain::tests::RUNNING;

    fn origin(text: &str) -> Option<ItemId> {
        of(&Element::parse(text).unwrap(), &Domain::parse(text).unwrap())
    }

    #[test]
    fn a_restored_vm_names_the_item_of_its_last_restore() {
        assert_eq!(origin(RUNNING), None);
        let mut definition = Element::parse(RUNNING).unwrap();
        for item in [ItemId([1; 16]), ItemId([2; 16])] {
            mark(&mut definition, item);
            assert_eq!(origin(&definition.to_string()), Some(item));
        }
    }

    #[test]
    fn an_unmarked_restore_is_known_by_its_directory_whatever_name_the_tenant_chose() {
        let (own, foreign) = (ItemId([1; 16]), ItemId([2; 16]));
        let image = format!("{IMAGES}/web.{foreign}.{own}/vda.qcow2");
        assert_eq!(origin(&RUNNING.replace("/vm/web.snap1", &image)), Some(own));
    }
}
