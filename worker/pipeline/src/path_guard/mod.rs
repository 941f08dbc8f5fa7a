//! ◆ Keeps writes to a path of the user's choice away from Tresor's own data. Otherwise one restore could destroy a vault.
//!
//! - `layout` recognises stores, homes, data directories and keys by what is on disk, whichever cluster they belong to.
//! - [`protect`] adds the credentials and settings of this process, which look like any other file.
//! - `mount_points` finds missing mounts, below which nothing is written either.
//! - `links` and `mounts` find the other names of a path.
//!
//! The check comes before the write. It does not stop a local user who swaps a link in between.

mod layout;
mod links;
mod mount_points;
mod mounts;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use layout::{Layout, Owner};
use mounts::Mounts;
use tresor_worker_disk::sink::SinkError;

/// The paths that this process depends on. They are global, so that no writer can be left without them.
static IN_USE: Mutex<BTreeSet<(PathBuf, Owner)>> = Mutex::new(BTreeSet::new());

/// What a writer does at its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Write {
    /// Creates a file, socket or directory, or replaces a file by a rename.
    Replace,
    /// Changes an existing file, and so all its hard links.
    InPlace,
    /// Creates a file with a secret, and never replaces one. It may lie beside other keys and settings.
    NewSecret,
    /// Keeps a store there.
    Store,
    /// Keeps a home there.
    Home,
    /// Keeps the data of a coordinator or worker there.
    Node,
}

impl Write {
    /// The layout of the directory, for writers that keep one.
    fn layout(self) -> Option<&'static Layout> {
        match self {
            Self::Replace | Self::InPlace | Self::NewSecret => None,
            Self::Store => Some(&layout::STORE),
            Self::Home => Some(&layout::HOME),
            Self::Node => Some(&layout::NODE),
        }
    }

    fn harms(self, owner: Owner) -> bool {
        match self {
            Self::Replace | Self::InPlace => true,
            Self::NewSecret => !matches!(owner, Owner::Keys | Owner::ClusterBackup | Owner::Settings),
            Self::Store => owner != Owner::HomeStores,
            // Homes and nodes may share a directory, but a store deletes foreign files.
            Self::Home | Self::Node => owner == Owner::Store,
        }
    }
}

/// A path that must not be written.
#[derive(Debug, thiserror::Error)]
#[error("{} {}; {}", path.display(), owner.describe(), owner.cure())]
pub struct ProtectedPath {
    path: PathBuf,
    owner: Owner,
}

impl ProtectedPath {
    fn new(path: &Path, owner: Owner) -> Self {
        let path = path.to_owned();
        Self { path, owner }
    }

    /// The error of a restore to `target`.
    pub fn at_target(self, target: &Path) -> SinkError {
        let path = target.to_owned();
        match self.owner {
            Owner::FileSystem => SinkError::InUse {
                path,
                why: "it is busy with a mounted file system".into(),
            },
            _ => SinkError::from_io("write", &path, self.into()),
        }
    }
}

impl From<ProtectedPath> for io::Error {
    fn from(refusal: ProtectedPath) -> Self {
        Self::new(io::ErrorKind::InvalidInput, refusal)
    }
}

/// Protects files with credentials or settings, or directories of them, while this process runs.
pub fn protect(paths: impl IntoIterator<Item = PathBuf>) {
    in_use().extend(paths.into_iter().map(|path| (path, Owner::Settings)));
}

/// Protects the home of this process, even if it is too new to be recognised.
pub fn protect_home(home: &Path) {
    in_use().extend(layout::HOME.entries(home));
}

/// Protects the objects of a store against writes through hard links, too.
pub fn protect_store(store: &Path) {
    in_use().extend(layout::STORE.entries(store));
}

/// As [`protect_store`], for the data directory of a coordinator or worker.
pub fn protect_node(directory: &Path) {
    in_use().extend(layout::NODE.entries(directory));
}

/// Refuses a write that would harm Tresor's own data. The path need not exist. Changes nothing.
pub fn check(path: &Path, write: Write) -> Result<(), ProtectedPath> {
    PathGuard::load().check(path, write)
}

/// Refuses only a path below a missing mount. While all file systems are mounted, this does not touch the path.
pub fn check_mounted(path: &Path) -> Result<(), ProtectedPath> {
    refuse_below(&mount_points::unmounted(&Mounts::read()), path)
}

fn refuse_below(unmounted: &[PathBuf], path: &Path) -> Result<(), ProtectedPath> {
    let is_above = |point: &&PathBuf| links::names(path).iter().any(|name| name.starts_with(point));
    match unmounted.iter().find(is_above) {
        Some(point) => Err(ProtectedPath::new(point, Owner::MissingMount)),
        None => Ok(()),
    }
}

/// As [`check`], with the error of a restore.
pub fn check_target(path: &Path, write: Write) -> Result<(), SinkError> {
    check(path, write).map_err(|refusal| refusal.at_target(path))
}

/// Checks many paths. It inspects each directory only once, so a restored copy of a store does not block its own remaining files.
pub struct PathGuard {
    mounts: Mounts,
    unmounted: Vec<PathBuf>,
    in_use: Vec<(PathBuf, Owner)>,
    layouts: BTreeMap<PathBuf, Vec<&'static Layout>>,
}

impl PathGuard {
    /// Reads the mount table, and resolves the paths that this process uses.
    pub fn load() -> Self {
        let registered = in_use().clone();
        let mut in_use = Vec::new();
        for (path, owner) in registered {
            match owner {
                // A store may be on a dead NFS server, which must not hold up a restore from its replica.
                Owner::Store => in_use.push((path, owner)),
                _ => in_use.extend(links::names(&path).into_iter().map(|name| (name, owner))),
            }
        }
        let mounts = Mounts::read();
        Self {
            unmounted: mount_points::unmounted(&mounts),
            mounts,
            in_use,
            layouts: BTreeMap::new(),
        }
    }

    /// See [`check`].
    pub fn check(&mut self, path: &Path, write: Write) -> Result<(), ProtectedPath> {
        refuse_below(&self.unmounted, path)?;
        let Some(layout) = write.layout() else {
            self.check_names(path, write)?;
            return self.check_file(path, write);
        };
        // A directory that already serves this purpose keeps working, wherever it is.
        if layout.is_at(path) && !(write == Write::Store && layout::only_resembles_store(path)) {
            return Ok(());
        }
        for (entry, _) in layout.entries(path) {
            self.check_names(&entry, write)?;
            // Deleting a vault deletes everything below these entries.
            if write == Write::Store
                && let Some(refusal) = self.data_below(&entry)
            {
                return Err(refusal);
            }
        }
        Ok(())
    }

    fn check_names(&mut self, path: &Path, write: Write) -> Result<(), ProtectedPath> {
        let mut names = links::names(path);
        names.extend(Vec::from_iter(names.iter().flat_map(|name| self.mounts.aliases(name))));
        for name in &names {
            // The entries before a `..` are not above the target.
            for entry in name.ancestors().take_while(|entry| entry.file_name().is_some()) {
                if let Some(owner) = self.owners(entry).into_iter().find(|owner| write.harms(*owner)) {
                    return Err(ProtectedPath::new(entry, owner));
                }
            }
        }
        Ok(())
    }

    fn owners(&mut self, entry: &Path) -> Vec<Owner> {
        let (Some(directory), Some(name)) = (entry.parent(), entry.file_name()) else {
            return Vec::new();
        };
        let layouts = self.layouts.entry(directory.to_owned());
        let layouts = layouts.or_insert_with(|| layout::recognise(directory));
        // Only the disk says where a store is, because an opened one may have been deleted since.
        let is_used = |(path, owner): &&(PathBuf, Owner)| *owner != Owner::Store && path == entry;
        let used = self.in_use.iter().filter(is_used).map(|(_, owner)| *owner);
        layouts
            .iter()
            .filter_map(|layout| layout.owner(name))
            .chain(used)
            .collect()
    }

    /// Checks what an existing file or device holds.
    fn check_file(&self, path: &Path, write: Write) -> Result<(), ProtectedPath> {
        let Ok(file) = path.metadata() else { return Ok(()) };
        if let Some(owner) = layout::file_owner(path).filter(|owner| write.harms(*owner)) {
            return Err(ProtectedPath::new(path, owner));
        }
        if self.mounts.rest_on(&file) {
            return Err(ProtectedPath::new(path, Owner::FileSystem));
        }
        if write == Write::InPlace && file.is_file() && file.nlink() > 1 {
            let target = path.canonicalize().unwrap_or_default();
            let is_link = |other: &PathBuf| other.metadata().is_ok_and(|other| links::is_same_file(&other, &file));
            // Hard links stay within a file system, so other stores need no search.
            let is_near = |(root, _): &&(PathBuf, Owner)| self.mounts.share_device(root, &target);
            for (root, owner) in self.in_use.iter().filter(is_near) {
                if let Some(link) = links::tree(root).find(is_link) {
                    return Err(ProtectedPath::new(&link, *owner));
                }
            }
        }
        Ok(())
    }

    fn data_below(&mut self, directory: &Path) -> Option<ProtectedPath> {
        links::tree(&directory.canonicalize().ok()?).find_map(|entry| {
            // Stray objects are the remains of an interrupted seed, which may continue.
            let by_contents = || layout::file_owner(&entry).filter(|owner| *owner != Owner::Store);
            let owner = self.owners(&entry).pop().or_else(by_contents)?;
            Some(ProtectedPath::new(&entry, owner))
        })
    }
}

fn in_use() -> MutexGuard<'static, BTreeSet<(PathBuf, Owner)>> {
    IN_USE.lock().unwrap_or_else(PoisonError::into_inner)
}
