//! The claim under which this home writes to a vault, and the host on which the home made it.
//!
//! A copied home would write under its original's claim. The vault would stay intact, because object names contain random part ids
//! and both skip used numbers. But neither home would see the other's deletions. So the home checks the host's identity.
//! On another host the user must run `vault take-over`, which draws a new cluster id and fences the other home.
//! A cloned VM has the same identity. The home detects it by session numbers in the vault that it never used itself.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tresor_storage::ids::ClusterId;
use tresor_storage::vault::claim::ListedClaim;
use tresor_vocabulary::ids::VaultId;

use super::{Home, now};
use crate::control::ControlError;
use crate::files;

/// The host and path of a home.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// `/etc/machine-id`, or empty. In a container without it only the path counts, because the host's name changes with every start.
    pub machine: String,
    /// The home's canonical path.
    pub folder: PathBuf,
}

impl Identity {
    pub fn here(home: &Path) -> Result<Self, ControlError> {
        let folder = home
            .canonicalize()
            .map_err(|e| files::trouble("could not find", home, e))?;
        let machine = std::fs::read_to_string("/etc/machine-id")
            .unwrap_or_default()
            .trim()
            .chars()
            .take(64)
            .collect();
        Ok(Self { machine, folder })
    }
}

/// The claim of this home on one vault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HomeClaim {
    pub vault: VaultId,
    pub listed: ListedClaim,
    /// Where the claim was made.
    pub identity: Identity,
    /// RFC 3339.
    pub since: String,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    vault: String,
    cluster: String,
    number: u64,
    machine: String,
    folder: PathBuf,
    since: String,
}

const VERSION: u32 = 1;

impl HomeClaim {
    /// Returns `None` if this home never claimed the vault. Fails with [`ControlError::Damaged`] if the file is not a claim on this vault.
    pub fn load(path: &Path, vault: VaultId) -> Result<Option<Self>, ControlError> {
        let Some(text) = files::read(path)? else {
            return Ok(None);
        };
        let wrong = |why: String| files::damaged(path, why);
        let stored: Stored = serde_json::from_str(&text).map_err(|e| wrong(format!("not a claim file ({e})")))?;
        if stored.version != VERSION {
            return Err(wrong(format!("unknown claim file version {}", stored.version)));
        }
        if stored.vault != vault.to_string() {
            return Err(wrong(format!("belongs to vault {}", stored.vault)));
        }
        let cluster: ClusterId = stored.cluster.parse().map_err(|e| wrong(format!("{e}")))?;
        Ok(Some(Self {
            vault,
            listed: ListedClaim {
                number: stored.number,
                cluster,
            },
            identity: Identity {
                machine: stored.machine,
                folder: stored.folder,
            },
            since: stored.since,
        }))
    }

    /// Writes the claim durably.
    pub fn store(&self, path: &Path) -> Result<(), ControlError> {
        let stored = Stored {
            version: VERSION,
            vault: self.vault.to_string(),
            cluster: self.listed.cluster.to_string(),
            number: self.listed.number,
            machine: self.identity.machine.clone(),
            folder: self.identity.folder.clone(),
            since: self.since.clone(),
        };
        let text = serde_json::to_string_pretty(&stored)
            .map_err(|e| files::trouble("could not write", path, std::io::Error::other(e)))?;
        files::replace(path, text.as_bytes())
    }

    /// Refuses a home that is not where its claim was made.
    pub fn check_place(&self, here: &Identity) -> Result<(), ControlError> {
        if self.identity == *here {
            return Ok(());
        }
        let was = if self.identity.machine == here.machine {
            self.identity.folder.display().to_string()
        } else {
            format!("{} on another host", self.identity.folder.display())
        };
        Err(ControlError::Copied {
            home: here.folder.display().to_string(),
            was,
        })
    }
}

/// The claim under which this home writes, if it has one.
pub fn kept_claim(home: &Home, vault: VaultId) -> Result<Option<ListedClaim>, ControlError> {
    let claim = HomeClaim::load(&home.writer_folder(vault)?.join("claim"), vault)?;
    Ok(claim.map(|claim| claim.listed))
}

/// Adopts the node's claim as this home's own. First removes the index of the former claim, which is no longer valid.
/// Fails with [`ControlError::Busy`] while a process of this home writes.
pub fn enter_claim(home: &Home, vault: VaultId, listed: ListedClaim) -> Result<(), ControlError> {
    let _lock = home.lock_writer(vault)?;
    // Keep this order. If it is interrupted in between, the next try starts again.
    home.remove_index(vault)?;
    let claim = HomeClaim {
        vault,
        listed,
        identity: Identity::here(home.root())?,
        since: now(),
    };
    claim.store(&home.writer_folder(vault)?.join("claim"))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    const VAULT: VaultId = VaultId([1; 16]);

    fn claim(folder: &Path) -> HomeClaim {
        HomeClaim {
            vault: VAULT,
            listed: ListedClaim {
                number: 3,
                cluster: ClusterId(u64::MAX),
            },
            identity: Identity {
                machine: "0123".into(),
                folder: folder.into(),
            },
            since: "2026-11-22T03:00:00Z".into(),
        }
    }

    #[test]
    fn a_claim_comes_back_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("claim");
        assert_eq!(HomeClaim::load(&path, VAULT).unwrap(), None);
        claim(dir.path()).store(&path).unwrap();
        assert_eq!(HomeClaim::load(&path, VAULT).unwrap(), Some(claim(dir.path())));
        assert!(HomeClaim::load(&path, VaultId([2; 16])).is_err());
    }

    #[test]
    fn a_damaged_claim_is_an_error_not_a_missing_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("claim");
        claim(dir.path()).store(&path).unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        for damaged in [
            "",
            "{}",
            &text[..text.len() / 2],
            &text.replace("\"version\": 1", "\"version\": 9"),
        ] {
            std::fs::write(&path, damaged).unwrap();
            assert!(
                matches!(HomeClaim::load(&path, VAULT), Err(ControlError::Damaged { .. })),
                "{damaged}"
            );
        }
    }

    #[test]
    fn a_home_elsewhere_is_refused_and_told_where_it_was() {
        let claim = claim(Path::new("/a"));
        assert!(
            claim
                .check_place(&Identity {
                    machine: "0123".into(),
                    folder: "/a".into()
                })
                .is_ok()
        );
        let moved = claim
            .check_place(&Identity {
                machine: "0123".into(),
                folder: "/b".into(),
            })
            .unwrap_err();
        assert!(moved.to_string().contains("/a"), "{moved}");
        let copied = claim
            .check_place(&Identity {
                machine: "4567".into(),
                folder: "/a".into(),
            })
            .unwrap_err();
        assert!(copied.to_string().contains("another host"), "{copied}");
    }
}
