//! Recognises Tresor's directories and key files.
//!
//! Only Tresor's own entries of a directory are protected. A service may write nowhere but in its home, and a store may be the root of a disk.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use tresor_storage::vault::names;
use tresor_vocabulary::{durable, key_file};

/// No key file or recovery kit is longer.
const KEY_BYTES_MAX: usize = 16 << 10;
/// How a cluster key and a recovery kit begin.
const KEY_PREFIXES: [&str; 2] = ["tresor_cluster_key_", "TRESOR RECOVERY KIT"];
/// How the file of `tresor cluster backup` begins, whatever its version.
const CLUSTER_BACKUP_PREFIX: &[u8; 13] = b"tresor state ";

/// What a protected path belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    Store,
    Home,
    /// The directory in which a home creates stores.
    HomeStores,
    Node,
    Keys,
    ClusterBackup,
    Settings,
    FileSystem,
    /// A file system that should be mounted there, and is not.
    MissingMount,
}

impl Owner {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Store => "belongs to the store of a vault",
            Self::Home | Self::HomeStores => "belongs to a home of Tresor",
            Self::Node => "belongs to a coordinator or worker",
            Self::Keys => "belongs to the keys of a vault or cluster",
            Self::ClusterBackup => "is the backup of a cluster",
            Self::Settings => "belongs to Tresor's programs, settings or credentials",
            Self::FileSystem => "holds a mounted file system",
            Self::MissingMount => "is not mounted",
        }
    }

    pub(super) fn cure(self) -> &'static str {
        match self {
            Self::MissingMount => "mount it, or remove it from /etc/fstab or its mount unit",
            _ => "choose another path",
        }
    }
}

/// One kind of directory.
pub(super) struct Layout {
    /// A directory is of this kind if it has all entries of one of these sets.
    markers: &'static [&'static [&'static str]],
    owned: &'static [(Owner, &'static [&'static str])],
}

pub(super) static STORE: Layout = Layout {
    // A store that has lost its header can still be repaired.
    markers: &[&[names::HEADER], &[names::PACKS, names::POINTS, names::KEYS]],
    owned: &[(
        Owner::Store,
        &[
            names::HEADER,
            names::KEYS,
            names::PACKS,
            names::INDEX,
            names::SLOTS,
            names::POINTS,
            names::CATALOGUE,
            names::CLUSTER,
            names::LISTS,
            names::MOVED,
            names::CYCLES,
            names::SPARES,
            "#staging",
        ],
    )],
};

pub(super) static HOME: Layout = Layout {
    markers: &[
        &["vaults", "keys", "writers"],
        &["worker/identity/node.crt"],
        &["coordinator/identity/node.crt"],
    ],
    owned: &[
        (Owner::Keys, &["keys", "machine-secrets"]),
        (Owner::HomeStores, &["stores"]),
        (
            Owner::Home,
            &[
                "clusters",
                "config.toml",
                "failed-store",
                "lock",
                "node",
                "support-names.key",
                "traces",
                "vaults",
                "writers",
            ],
        ),
    ],
};

pub(super) static NODE: Layout = Layout {
    markers: &[
        &["identity/node.crt"],
        &["ephemeral/identity/node.crt"],
        &["raft/CURRENT", "cluster.key"],
    ],
    owned: &[(
        Owner::Node,
        &[
            "another",
            "apart",
            "cluster.json",
            "cluster.key",
            "ephemeral",
            "grains.cache",
            "identity",
            "index",
            "joining",
            "life",
            "lock",
            "marks",
            "metadata.cache",
            "raft",
            "screenshots",
            "sites",
            "slots",
            "traces",
            "unfinished",
        ],
    )],
};

/// A saved login, which may be all that a home has.
static LOGIN: Layout = Layout {
    markers: &[LOGIN_FILES],
    owned: &[(Owner::Home, LOGIN_FILES)],
};
const LOGIN_FILES: &[&str] = &["cluster.toml", "ca.crt", "token"];

impl Layout {
    pub(super) fn is_at(&self, directory: &Path) -> bool {
        let has_all = |markers: &&[&str]| markers.iter().all(|name| directory.join(name).exists());
        self.markers.iter().any(has_all)
    }

    /// The owner of an entry. Case does not count, because SMB shares and exFAT ignore it.
    pub(super) fn owner(&self, entry: &OsStr) -> Option<Owner> {
        self.names()
            .find_map(|(name, owner)| entry.eq_ignore_ascii_case(name).then_some(owner))
    }

    /// The paths that such a directory owns, whether they exist or not.
    pub(super) fn entries(&self, directory: &Path) -> impl Iterator<Item = (PathBuf, Owner)> {
        self.names().map(|(name, owner)| (directory.join(name), owner))
    }

    fn names(&self) -> impl Iterator<Item = (&'static str, Owner)> {
        let owned = self.owned.iter();
        owned.flat_map(|(owner, names)| names.iter().map(|name| (name.trim_end_matches('/'), *owner)))
    }
}

/// The layouts that a directory has.
pub(super) fn recognise(directory: &Path) -> Vec<&'static Layout> {
    let all = [&STORE, &HOME, &NODE, &LOGIN].into_iter();
    all.filter(|layout| layout.is_at(directory)).collect()
}

/// Whether a directory without a header has another purpose. A home has `keys`, so two more directories make it look like a store.
pub(super) fn only_resembles_store(directory: &Path) -> bool {
    !directory.join(names::HEADER).exists() && [&HOME, &NODE, &LOGIN].iter().any(|layout| layout.is_at(directory))
}

/// Recognises a file outside those directories: an object by its name, or a key or cluster backup by its contents.
pub(super) fn file_owner(path: &Path) -> Option<Owner> {
    let path = path.canonicalize().ok()?;
    let length = path.metadata().ok().filter(|found| found.is_file())?.len();
    // A store may link its packs to another disk, which has no header.
    let name = path.to_string_lossy();
    if name.match_indices('/').any(|(at, _)| names::is_known(&name[at + 1..])) {
        return Some(Owner::Store);
    }
    let mut start = [0; CLUSTER_BACKUP_PREFIX.len()];
    if length < start.len() as u64 {
        return None;
    }
    let file = File::open(&path).ok()?;
    if file.read_exact_at(&mut start, 0).is_ok() && start == *CLUSTER_BACKUP_PREFIX {
        return Some(Owner::ClusterBackup);
    }
    if length > KEY_BYTES_MAX as u64 {
        return None;
    }
    let bytes = durable::read(&file, KEY_BYTES_MAX).ok()??;
    let text = std::str::from_utf8(&bytes).ok()?;
    let is_key = key_file::read(text).is_ok() || KEY_PREFIXES.iter().any(|prefix| text.starts_with(prefix));
    is_key.then_some(Owner::Keys)
}
