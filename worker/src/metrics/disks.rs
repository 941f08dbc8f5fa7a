//! Reports free space on the file systems that this worker writes to. It polls on another thread, because a network file system may hang.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use tresor_worker_host::blocking::lock;
use url::Url;

use super::page::{Page, float};

/// Free and total bytes of one file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileSystemSpace {
    pub(crate) free: u64,
    pub(crate) size: u64,
}

#[derive(Debug, Default)]
pub(super) struct Disks {
    seen: Mutex<BTreeMap<String, FileSystemSpace>>,
}

/// The label of the worker's own directory. Stores are labelled with their URLs.
const FOLDER: &str = "worker";

fn room(path: &Path) -> Option<FileSystemSpace> {
    let space = tresor_worker_disk::space::Space::at(path)?;
    Some(FileSystemSpace {
        free: space.free,
        size: space.size,
    })
}

/// The current free space of a store, if it is a directory. May block on the disk.
pub(crate) fn room_of(url: &str) -> Option<FileSystemSpace> {
    room(&folder_of(url)?)
}

/// The path of a `file:` store.
fn folder_of(url: &str) -> Option<PathBuf> {
    let url = Url::parse(url).ok().filter(|url| url.scheme() == "file")?;
    url.to_file_path().ok()
}

impl Disks {
    /// Refreshes the figures. May block on the disks.
    pub(super) fn look(&self, folder: &Path, stores: &[String]) {
        let stores = stores.iter().filter_map(|url| Some((url.clone(), folder_of(url)?)));
        let places = stores.chain([(FOLDER.to_owned(), folder.to_owned())]);
        let seen = places.filter_map(|(name, path)| Some((name, room(&path)?))).collect();
        *lock(&self.seen) = seen;
    }

    /// The last measured space of the store with this URL, if it is a directory.
    pub(super) fn room(&self, store: &str) -> Option<FileSystemSpace> {
        lock(&self.seen).get(store).copied()
    }

    pub(super) fn show(&self, page: &Page) {
        let seen = lock(&self.seen);
        let rows = |of: fn(&FileSystemSpace) -> u64| {
            seen.iter()
                .map(move |(place, room)| ([place.as_str()], float(of(room))))
        };
        page.gauges(
            "tresor_worker_disk_free_bytes",
            "Free space for the worker (its directory, with the index), and for each store that is a directory.",
            ["place"],
            rows(|room| room.free),
        );
        page.gauges(
            "tresor_worker_disk_size_bytes",
            "Size of the same file systems as in tresor_worker_disk_free_bytes.",
            ["place"],
            rows(|room| room.size),
        );
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn folders_are_looked_at_and_buckets_are_not() {
        let folder = tempfile::tempdir().unwrap();
        let here = Url::from_directory_path(folder.path()).unwrap().to_string();
        let disks = Disks::default();
        disks.look(
            folder.path(),
            &[
                here.clone(),
                String::from("s3://bucket/a"),
                String::from("file:///not/there/at/all"),
            ],
        );
        let seen = disks.seen.lock().unwrap();
        assert_eq!(
            seen.keys().map(String::as_str).collect::<Vec<_>>(),
            [here.as_str(), FOLDER]
        );
        assert!(seen.values().all(|room| room.size > 0 && room.free <= room.size));
        drop(seen);
        assert!(disks.room(&here).is_some() && disks.room("s3://bucket/a").is_none());
    }
}
