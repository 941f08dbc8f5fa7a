//! The data directory of a coordinator.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use tresor_coordinator_security::{ClusterKey, WrapError};
use tresor_proto::tls::{Identity, IdentityError};

/// Why a coordinator's directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    #[error("{what} {}", path.display())]
    Io {
        /// The failed operation, such as `make`.
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{} already contains a coordinator", .0.display())]
    Taken(PathBuf),
    #[error("{} contains an unfinished coordinator", .0.display())]
    HalfMade(PathBuf),
    #[error("there is no coordinator in {}", .0.display())]
    Empty(PathBuf),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Key(#[from] WrapError),
}

/// The data directory of a coordinator.
#[derive(Debug, Clone)]
pub struct Folder {
    root: PathBuf,
}

impl Folder {
    /// Wraps a path, which need not exist.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// The root of the directory.
    pub fn path(&self) -> &Path {
        &self.root
    }

    pub(super) fn identity_path(&self) -> PathBuf {
        self.root.join("identity")
    }

    pub(super) fn key_path(&self) -> PathBuf {
        self.root.join("cluster.key")
    }

    pub(super) fn raft_path(&self) -> PathBuf {
        self.root.join("raft")
    }

    /// Whether the directory holds a complete coordinator, which means that it has an identity.
    pub fn is_made(&self) -> Result<bool, FolderError> {
        Ok(Identity::load(&self.identity_path())?.is_some())
    }

    pub(super) fn prepare(&self) -> Result<(), FolderError> {
        let path = self.root.clone();
        if self.is_made()? {
            return Err(FolderError::Taken(path));
        }
        if self.key_path().exists() || self.raft_path().exists() {
            return Err(FolderError::HalfMade(path));
        }
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.root);
        made.map_err(|source| FolderError::Io {
            what: "make",
            path,
            source,
        })
    }

    /// Moves the files of a coordinator without an identity into a new subdirectory, and returns its path.
    /// An interrupted command leaves such files, because the identity is written last. Nothing is deleted: if the identity was lost
    /// in another way, they may be the only copy of the state.
    pub fn set_half_made_aside(&self) -> Result<Option<PathBuf>, FolderError> {
        if self.is_made()? {
            return Err(FolderError::Taken(self.root.clone()));
        }
        let parts: Vec<PathBuf> = [self.raft_path(), self.key_path()]
            .into_iter()
            .filter(|path| path.exists())
            .collect();
        if parts.is_empty() {
            return Ok(None);
        }
        let failed = |what: &'static str, path: &Path| {
            let path = path.to_owned();
            move |source| FolderError::Io { what, path, source }
        };
        let mut number = 1_u64;
        let aside = loop {
            let aside = self.root.join(format!("half-made-{number}"));
            match fs::DirBuilder::new().mode(0o700).create(&aside) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                made => {
                    made.map_err(failed("make", &aside))?;
                    break aside;
                }
            }
        };
        for part in parts {
            let name = part.file_name().expect("both have names");
            fs::rename(&part, aside.join(name)).map_err(failed("move", &part))?;
        }
        Ok(Some(aside))
    }

    /// Loads the coordinator's certificate, key and CA.
    pub fn identity(&self) -> Result<Identity, FolderError> {
        let path = self.root.clone();
        Identity::load(&self.identity_path())?.ok_or(FolderError::Empty(path))
    }

    pub(super) fn key(&self) -> Result<ClusterKey, FolderError> {
        Ok(ClusterKey::load(&self.key_path())?)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn what_has_lost_its_identity_is_moved_aside_and_never_removed() {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder::new(root.path());
        assert_eq!(folder.set_half_made_aside().unwrap(), None);
        for round in 1..=2 {
            fs::create_dir(folder.raft_path()).unwrap();
            fs::write(folder.raft_path().join("log"), format!("state {round}")).unwrap();
            fs::write(folder.key_path(), format!("key {round}")).unwrap();
            let aside = folder.set_half_made_aside().unwrap().unwrap();
            assert!(!folder.raft_path().exists() && !folder.key_path().exists());
            let read = |name: &str| fs::read_to_string(aside.join(name)).unwrap();
            assert_eq!(
                (read("raft/log"), read("cluster.key")),
                (format!("state {round}"), format!("key {round}"))
            );
            folder.prepare().unwrap();
        }
        assert!(fs::exists(root.path().join("half-made-1/raft/log")).unwrap());
    }
}
