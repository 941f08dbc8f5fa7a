//! The block nodes of a QEMU with their dirty bitmaps, and which bitmaps hold the changes of a disk. Pure.

use std::collections::BTreeMap;

use serde_json::Value;

use super::domain::DomainDisk;

/// Name suffixes of a layer's nodes, the top one first. Without libvirt there is no suffix. Newer libvirt gives a raw image no format node.
const ENDINGS: [&str; 4] = ["", "-format", "-slice-sto", "-storage"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Bitmap {
    /// QEMU writes it into the image.
    pub(super) is_persistent: bool,
    /// It has recorded every write to its node.
    is_whole: bool,
}

/// The bitmaps of each node, by their names.
#[derive(Debug, Default)]
pub(super) struct Nodes(BTreeMap<String, BTreeMap<String, Bitmap>>);

impl Nodes {
    /// Reads the answer to `query-named-block-nodes`.
    pub(super) fn of(answer: &Value) -> Self {
        let bitmap = |found: &Value| {
            let bitmap = Bitmap {
                is_persistent: found["persistent"] == true,
                is_whole: found["recording"] == true && found["inconsistent"] != true,
            };
            Some((found["name"].as_str()?.to_owned(), bitmap))
        };
        let node = |found: &Value| {
            let bitmaps = found["dirty-bitmaps"].as_array().into_iter().flatten();
            Some((
                found["node-name"].as_str()?.to_owned(),
                bitmaps.filter_map(bitmap).collect(),
            ))
        };
        Self(answer.as_array().into_iter().flatten().filter_map(node).collect())
    }

    /// The node of each image of a disk, the uppermost first.
    pub(super) fn layers<'a>(&'a self, disk: &'a DomainDisk) -> impl Iterator<Item = &'a str> {
        disk.nodes.iter().map_while(|begin| {
            let mut found = ENDINGS.iter();
            let found = found.find_map(|ending| self.0.get_key_value(&format!("{begin}{ending}")));
            found.map(|(node, _)| node.as_str())
        })
    }

    /// All bitmaps as (node, name, flags).
    pub(super) fn bitmaps(&self) -> impl Iterator<Item = (&str, &str, Bitmap)> {
        self.0.iter().flat_map(|(node, bitmaps)| {
            let bitmaps = bitmaps.iter();
            bitmaps.map(move |(name, bitmap)| (node.as_str(), name.as_str(), *bitmap))
        })
    }

    /// The nodes whose bitmaps of this name together cover all changes of a disk, the top one first. `None` if some changes may be untracked.
    ///
    /// ◆ The top node must have the bitmap. After an external snapshot the backing image keeps an in-memory bitmap, but guest writes bypass it.
    ///
    /// ◆ At a snapshot, libvirt continues each persistent bitmap in the new image. So the lower parts count too, and none may be broken or missing.
    pub(super) fn recording<'a>(&'a self, disk: &'a DomainDisk, name: &str) -> Option<Vec<&'a str>> {
        let layers: Vec<&str> = self.layers(disk).collect();
        let parts: Vec<Option<&Bitmap>> = layers.iter().map(|node| self.0[*node].get(name)).collect();
        let count = parts.iter().rposition(Option::is_some)? + 1;
        let is_good =
            |part: &Option<&Bitmap>| part.is_some_and(|part| part.is_whole && (part.is_persistent || count == 1));
        let is_all_seen = layers.len() > disk.below.len() || parts[0].is_some_and(|top| !top.is_persistent);
        (is_all_seen && parts[..count].iter().all(is_good)).then(|| layers[..count].to_vec())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::live::domain::Domain;
    use crate::live::domain::tests::RUNNING;

    /// Layers from the top: `m` has the bitmap in memory, `p` in its image, `x` a broken one, `d` a disabled one, and `-` none.
    fn nodes(layers: &str) -> Nodes {
        let node = |(index, kind): (u32, char)| {
            let bitmap = json!({
                "name": if kind == '-' { "other" } else { "ours" },
                "persistent": kind != 'm', "recording": kind != 'd', "inconsistent": kind == 'x',
            });
            json!({ "node-name": format!("libvirt-{index}-format"), "dirty-bitmaps": [bitmap] })
        };
        Nodes::of(&(1..=3).rev().zip(layers.chars()).map(node).collect())
    }

    #[test]
    fn a_record_counts_only_if_it_begins_at_the_top_and_has_no_gap() {
        let disk = &Domain::parse(RUNNING).unwrap().disks[0];
        for (layers, count) in [
            ("m--", Some(1)),
            ("p--", Some(1)),
            ("pp-", Some(2)),
            ("ppp", Some(3)),
            ("---", None),
            ("-m-", None),
            ("-p-", None),
            ("p-p", None),
            ("px-", None),
            ("x--", None),
            ("d--", None),
            ("mm-", None),
            // QEMU has no node for the last image, which may hold a part.
            ("pp", None),
        ] {
            let nodes = nodes(layers);
            assert_eq!(
                nodes.recording(disk, "ours").map(|found| found.len()),
                count,
                "{layers}"
            );
        }
    }

    #[test]
    fn a_raw_image_is_found_with_and_without_a_format_node() {
        let mut disk = Domain::parse(RUNNING).unwrap().disks.remove(1);
        disk.nodes = vec![String::from("libvirt-7")];
        for names in [
            &["libvirt-7-format", "libvirt-7-storage"][..],
            &["libvirt-7-storage", "libvirt-70-format"],
        ] {
            let nodes = Nodes::of(&names.iter().map(|name| json!({ "node-name": name })).collect());
            assert_eq!(nodes.layers(&disk).collect::<Vec<_>>(), names[..1]);
        }
    }
}
