//! Describes an image for QEMU's block layer.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::Secret;
use crate::source::DiskFormat;

/// How QEMU must size a VHD. Before version 10 it uses the rounded-down geometry for most disks, which would cut off their end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VhdSize {
    /// The size in the footer.
    Named,
    /// The file begins with this number of bytes of the disk. The rest is the footer.
    Fixed(u64),
}

/// An image file with its backing chain.
#[derive(Debug, Clone)]
pub struct Node {
    /// The file or device; absolute.
    pub path: PathBuf,
    pub format: DiskFormat,
    pub is_device: bool,
    /// Set for a VHD whose size QEMU must be told.
    pub vhd: Option<VhdSize>,
    /// The backing image. With `None`, QEMU is told explicitly that there is none.
    pub backing: Option<Box<Node>>,
    /// The LUKS passphrase of a raw or qcow2 image.
    pub secret: Option<Secret>,
}

impl Node {
    /// Its path, and those of its backing images.
    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        let chain = std::iter::successors(Some(self), |node| node.backing.as_deref());
        chain.map(|node| node.path.clone()).collect()
    }

    /// An image without a backing file.
    pub fn file(path: &Path, format: DiskFormat) -> Self {
        Self {
            path: path.to_owned(),
            format,
            is_device: false,
            vhd: None,
            backing: None,
            secret: None,
        }
    }

    #[must_use]
    pub fn with_secret(self, secret: Option<&Secret>) -> Self {
        Self {
            secret: secret.cloned(),
            ..self
        }
    }

    /// The arguments that give a QEMU tool the secrets of the chain.
    pub(super) fn secrets(&self) -> BTreeSet<String> {
        let chain = std::iter::successors(Some(self), |node| node.backing.as_deref());
        chain
            .filter_map(|node| node.secret.as_ref())
            .map(Secret::argument)
            .collect()
    }

    /// The node as a `json:{…}` pseudo file name. `None` if a path is not UTF-8, which JSON requires.
    pub(crate) fn pseudo_name(&self, read_only: bool) -> Option<String> {
        let mut value = self.value(read_only)?;
        value["read-only"] = json!(read_only);
        if read_only {
            // This takes no lock against writers. So a VM can start while we read, and we check for writers ourselves.
            value["force-share"] = json!(true);
        } else {
            value["discard"] = json!("unmap");
        }
        Some(format!("json:{value}"))
    }

    fn value(&self, read_only: bool) -> Option<Value> {
        let driver = if self.is_device { "host_device" } else { "file" };
        let mut value = json!({
            "driver": self.format.qemu_name(),
            "file": { "driver": driver, "filename": self.path.to_str()? },
        });
        match self.vhd {
            Some(VhdSize::Named) => value["force_size_calc"] = json!("current_size"),
            Some(VhdSize::Fixed(size)) => {
                value["driver"] = json!(DiskFormat::Raw.qemu_name());
                value["size"] = json!(size);
            }
            None => {}
        }
        match (&self.secret, self.format) {
            (Some(secret), DiskFormat::Raw) => {
                (value["driver"], value["key-secret"]) = (json!("luks"), json!(secret.id()));
            }
            (Some(secret), _) => value["encrypt"] = json!({ "format": "luks", "key-secret": secret.id() }),
            (None, _) => {}
        }
        match &self.backing {
            Some(backing) => {
                let mut below = backing.value(true)?;
                below["read-only"] = json!(true);
                value["backing"] = below;
            }
            None if matches!(self.format, DiskFormat::Qcow2 | DiskFormat::Vmdk) => value["backing"] = Value::Null,
            None => {}
        }
        if !read_only {
            value["file"]["discard"] = json!("unmap");
        }
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    #[test]
    fn the_size_of_a_vhd_is_not_left_to_the_version_of_qemu() {
        let value = |vhd| {
            let node = Node {
                vhd: Some(vhd),
                ..Node::file(Path::new("/a.vhd"), DiskFormat::Vhd)
            };
            let text = node.pseudo_name(true).unwrap();
            serde_json::from_str::<Value>(text.strip_prefix("json:").unwrap()).unwrap()
        };
        let named = value(VhdSize::Named);
        assert_eq!(
            (&named["driver"], &named["force_size_calc"]),
            (&json!("vpc"), &json!("current_size"))
        );
        let fixed = value(VhdSize::Fixed(4096));
        assert_eq!((&fixed["driver"], &fixed["size"]), (&json!("raw"), &json!(4096)));
    }

    #[test]
    fn odd_file_names_stay_file_names() {
        for name in ["/a/b,c=d.qcow2", "/a/nbd:x.qcow2", "/a/-f.qcow2", "/a/\"}.qcow2"] {
            let text = Node::file(Path::new(name), DiskFormat::Qcow2)
                .pseudo_name(true)
                .unwrap();
            let value: Value = serde_json::from_str(text.strip_prefix("json:").unwrap()).unwrap();
            assert_eq!(value["file"]["filename"], name);
            assert_eq!(value["backing"], Value::Null);
            assert_eq!(value["force-share"], true);
        }
    }
}
