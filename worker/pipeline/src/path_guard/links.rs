//! Finds the names that symbolic links and hard links give a file.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

/// Linux follows no more links in one path (path_resolution(7)).
const LINKS_MAX: usize = 40;

/// The absolute path, and what it becomes with each link that is followed. Missing parts and dangling links are allowed.
///
/// The final path is not enough: a rename replaces a link itself, and a store's entry may be a link to another disk.
pub(super) fn names(path: &Path) -> BTreeSet<PathBuf> {
    let mut names = BTreeSet::from_iter(std::path::absolute(path));
    let mut next = names.first().cloned();
    for _ in 0..=LINKS_MAX {
        let Some(path) = next.take() else { break };
        let (mut walked, mut rest) = (PathBuf::new(), path.components());
        while let Some(part) = rest.next() {
            if part == Component::ParentDir {
                walked.pop();
                continue;
            }
            walked.push(part);
            if let Ok(target) = walked.read_link() {
                next = Some(walked.with_file_name(target).join(rest.as_path()));
                break;
            }
        }
        walked.extend(rest);
        names.insert(walked);
    }
    names
}

pub(super) fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// A path and everything readable below it. Follows no links below `root`.
pub(super) fn tree(root: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let mut open = Vec::from_iter(root.read_dir());
    let below = std::iter::from_fn(move || {
        loop {
            let Some(Ok(entry)) = open.last_mut()?.next() else {
                open.pop();
                continue;
            };
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                open.extend(entry.path().read_dir());
            }
            return Some(entry.path());
        }
    });
    std::iter::once(root.to_owned()).chain(below)
}
