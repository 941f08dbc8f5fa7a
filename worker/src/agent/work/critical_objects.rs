//! Checks the objects without which a recovery kit cannot open a store: its header and its key revision.
//!
//! ◆ A job opens the vault through any intact store. A flipped bit in another store's copy may still parse, so only its hash shows the damage.

use std::collections::BTreeMap;

use tresor_storage::backend::{Backend, BackendError, uncached};
use tresor_storage::bounds::SMALL_OBJECT_MAX;
use tresor_storage::keys::{ObjectHash, Revision};
use tresor_storage::vault::names;
use tresor_storage::vault::spares::Spare;
use tresor_storage::verify::{DamageSite, Finding, FindingKind, Report};
use tresor_storage::{Error, ErrorContext as _, manifest};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;

use crate::agent::job::Job;
use crate::agent::vaults::JobVault;

/// The BLAKE3 hashes of the copies that have opened the vault, by object name.
pub(super) struct CriticalObjects(BTreeMap<String, [u8; 32]>);

impl CriticalObjects {
    pub(super) fn of(vault: &JobVault) -> Self {
        Self(BTreeMap::from([
            (names::HEADER.to_owned(), vault.header_hash),
            (vault.keys.revision.object_name(), vault.keys.hash),
        ]))
    }

    pub(super) fn hash(&self, name: &str) -> Option<[u8; 32]> {
        self.0.get(name).copied()
    }

    /// Adds the damage in a store's copies to the report of its verify.
    pub(super) async fn check(&self, store: &dyn Backend, report: &mut Report) -> Result<(), Error> {
        for (name, hash) in &self.0 {
            let read = || uncached(store.read(name, SMALL_OBJECT_MAX));
            if read().await.is_ok_and(|bytes| manifest::hash(&bytes) == *hash) {
                continue;
            }
            let what = match read().await {
                Ok(bytes) if manifest::hash(&bytes) == *hash => continue,
                Ok(_) => String::from("its hash is wrong, so no key opens this store alone"),
                // The verify reports a store without header or keys. A new revision may still be on its way.
                Err(BackendError::NotFound(..)) => continue,
                Err(error) if error.kind() == Kind::Corrupt => chain(&error),
                Err(error) => return Err(error).doing(|| format!("read {name}")),
            };
            // The verify takes a flipped version number for a newer format.
            report.findings.retain(|finding| finding.object != *name);
            report.findings.push(Finding {
                kind: FindingKind::Corrupt,
                object: name.clone(),
                what,
                spots: vec![DamageSite::Object(name.clone())],
                harms: Vec::new(),
            });
        }
        Ok(())
    }
}

/// Gives a store the spare of a key revision. A failure is only logged, because each verify tries again.
pub(super) async fn write_spare(job: &Job, store: &dyn Backend, revision: &Revision, hash: ObjectHash) {
    let writing = async {
        match Spare::of(store, revision, hash).await? {
            Some(spare) => spare.write(store).await,
            None => Ok(false),
        }
    };
    if job.integrity().is_some_and(|told| told.writes_spares)
        && let Err(error) = Box::pin(job.unless_stopped(writing)).await
    {
        tracing::warn!(error = chain(&error), "could not write the spare of header and keys");
    }
}
