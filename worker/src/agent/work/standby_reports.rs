//! Writes and reads the reports of a standby. They are all that a standby writes, and only into its own store.
//!
//! A report is sealed with the vault's keys and bound to its name. So a store can withhold a report, but cannot forge one.

use futures::TryStreamExt as _;
use serde_json::{Value, json};
use tresor_proto::v1;
use tresor_storage::backend::{BackendError, History, OpenStore};
use tresor_storage::ids::{ClusterId, PartId, Writer};
use tresor_storage::seal::{ObjectKind, open_object, seal_object};
use tresor_storage::vault::Vault;
use tresor_storage::vault::names::REPORTS;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{hex, random_bytes, unhex};

use crate::agent::job::Job;
use crate::agent::job_error::JobError;

/// A report has at most 16 short problems.
const BYTES_MAX: usize = 1 << 20;
/// Like the result of a garbage collection phase, a report is a temporary object that no restore needs.
const KIND: ObjectKind = ObjectKind::Paper;

/// The number in `reports/<number>-<random>`.
fn number(name: &str) -> Option<u64> {
    let (number, _) = name.strip_prefix(REPORTS)?.split_once('-')?;
    unhex(number).map(u64::from_be_bytes)
}

/// The names of a store's reports, the newest last.
async fn list(store: &OpenStore) -> Result<Vec<String>, BackendError> {
    let mut names: Vec<String> = store
        .backend
        .list(REPORTS)
        .map_ok(|object| object.name)
        .try_collect()
        .await?;
    names.retain(|name| number(name).is_some());
    names.sort_unstable();
    Ok(names)
}

pub(super) async fn write(job: &Job, content: &str) -> Result<(), JobError> {
    let opened = job.open_vault().await?;
    let (vault, store) = (&opened.vault, job.vaults.opened_apart(&job.lease.vault.url).await?);
    let before = list(&store).await?;
    let next = before.last().and_then(|name| number(name)).unwrap_or(0).wrapping_add(1);
    let name = format!("{REPORTS}{next:016x}-{}", hex(&random_bytes::<8>()));
    let plain = json!({ "slot": opened.keys.slot, "content": content }).to_string();
    // A standby has no claim, and so no cluster id in this vault.
    let writer = Writer::new(ClusterId(0), job.lease.session, PartId(0));
    let sealed = seal_object(&vault.keyring, KIND, vault.id, writer, 0, &name, plain.as_bytes())?;
    store.backend.create(&name, &[sealed]).await?;
    for old in before {
        if let Err(error) = delete(&store, &old).await {
            tracing::info!(error = chain(&error), "could not delete an earlier report");
            break;
        }
    }
    Ok(())
}

/// In a bucket with versions, a plain deletion would leave a version and a marker every five minutes.
async fn delete(store: &OpenStore, name: &str) -> Result<(), BackendError> {
    let purge = async {
        let versions = store.versions()?;
        let history = History::of(versions.as_ref(), name).await?;
        for version in &history.entries {
            versions.delete_version(version).await?;
        }
        Ok::<_, BackendError>(history.entries.len())
    };
    match purge.await {
        Ok(1..) => Ok(()),
        Ok(0) | Err(_) => store.backend.delete(name).await,
    }
}

/// Reads the newest report in the store at `url`.
pub(super) async fn read(job: &Job, vault: &Vault, url: &str) -> Result<Option<v1::StandbyReport>, JobError> {
    let store = job.vaults.opened_apart(url).await?;
    let Some(name) = list(&store).await?.pop() else {
        return Ok(None);
    };
    let sealed = store.backend.read(&name, BYTES_MAX).await?;
    let (_, plain) = open_object(&vault.keyring, KIND, vault.id, &name, &sealed)?;
    let plain: Value = serde_json::from_slice(&plain).unwrap_or_default();
    let [slot, content] = ["slot", "content"].map(|field| plain[field].as_str().unwrap_or_default().to_owned());
    Ok(Some(v1::StandbyReport { name, slot, content }))
}
