//! Remembers which incarnation of this worker last used its slot databases. The worker reports it when it registers, so that it keeps its data.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use tresor_worker_host::blocking::lock;
use tresor_worker_lease::port::Life;
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::files;

/// A file with the incarnation. It is written only after every writable database in the directory has that incarnation.
#[derive(Debug)]
pub(crate) struct LastIncarnation {
    path: PathBuf,
    life: Mutex<Option<Life>>,
}

impl LastIncarnation {
    /// Reads the file. An unreadable file counts as no incarnation, so all databases are rebuilt.
    pub(crate) fn open(folder: &Path) -> Self {
        let path = folder.join("life");
        let life = match files::read(&path) {
            Ok(text) => text
                .and_then(|text| tresor_vocabulary::ids::unhex(text.trim()))
                .map(Life),
            Err(error) => {
                tracing::warn!(%error, "cannot read who used the index of slots last; building it again");
                None
            }
        };
        Self {
            path,
            life: Mutex::new(life),
        }
    }

    pub(crate) fn life(&self) -> Option<Life> {
        *lock(&self.life)
    }

    /// Durable when this returns.
    pub(crate) fn set(&self, life: Life) -> Result<(), ControlError> {
        files::replace(&self.path, life.to_string().as_bytes())?;
        *lock(&self.life) = Some(life);
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_life_is_remembered_and_nonsense_is_none() {
        let folder = tempfile::tempdir().unwrap();
        let kept = LastIncarnation::open(folder.path());
        assert_eq!(kept.life(), None);
        let life = Life::random();
        kept.set(life).unwrap();
        assert_eq!(kept.life(), Some(life));
        assert_eq!(LastIncarnation::open(folder.path()).life(), Some(life));
        std::fs::write(folder.path().join("life"), "nonsense").unwrap();
        assert_eq!(LastIncarnation::open(folder.path()).life(), None);
    }
}
