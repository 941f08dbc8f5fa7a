//! Maps a VM's directories to those of this site. Pure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tresor_worker_hypervisor::live::domain::Domain;

use crate::{SiteHost, Vm};

/// Marks the directories that failovers create.
const MARK: &str = ".tresor-";

pub(crate) fn is_ours(folder: &Path) -> bool {
    folder
        .file_name()
        .is_some_and(|name| name.to_string_lossy().contains(MARK))
}

/// The directory for an image: the longest mapping that fits, or else its own. A device or a network disk has none of its own.
fn root<'a>(image: &'a Path, storage: &'a BTreeMap<String, String>) -> Option<&'a Path> {
    let mapped = storage
        .iter()
        .rfind(|(from, _)| image.starts_with(from))
        .map(|(_, to)| Path::new(to));
    mapped
        .or_else(|| image.ancestors().skip(1).find(|folder| !is_ours(folder)))
        .filter(|folder| folder.is_absolute() && !folder.starts_with("/dev"))
}

fn plain(name: &str) -> String {
    name.chars()
        .take(24)
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect()
}

impl SiteHost<'_> {
    pub(crate) fn root(&self, domain: &Domain, disk: &str) -> PathBuf {
        let image = domain
            .disk(disk)
            .and_then(|disk| disk.image.as_deref())
            .unwrap_or_default();
        root(Path::new(image), &self.work.storage)
            .map_or_else(|| self.config.host.folders.with_file_name("images"), Path::to_owned)
    }

    /// ◆ Each run and each replica has its own `id`, so a new image never meets the disks of an earlier copy.
    pub(crate) fn new_image(&self, vm: &Vm, domain: &Domain, disk: &str, id: u64) -> PathBuf {
        let id = id as u32 ^ u128::from_be_bytes(vm.item.0) as u32;
        self.root(domain, disk)
            .join(format!("{}{MARK}{id:08x}/{}.qcow2", plain(&vm.name), plain(disk)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_mapping_wins_and_our_directories_do_not_nest() {
        let storage = [("/srv", "/slow"), ("/srv/ssd", "/fast")]
            .map(|(from, to)| (from.to_owned(), to.to_owned()))
            .into();
        for (image, folder) in [
            ("/srv/ssd/a/b.raw", Some("/fast")),
            ("/srv/ssd2/b", Some("/slow")),
            ("/vm/db.tresor-1/vda.qcow2", Some("/vm")),
            ("/dev/vg/db", None),
            ("rbd:pool/db", None),
        ] {
            assert_eq!(root(Path::new(image), &storage), folder.map(Path::new));
        }
    }
}
