//! Checks the claims in all stores of an attempt, and writes its manifest to each store that has the complete point.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{try_join, try_join_all};
use tokio::time::timeout;
use tresor_storage::backend::{Backend, BackendError, Copies};
use tresor_storage::ids::PackId;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::claim::{ListedClaim, check_standing};
use tresor_storage::vault::{Vault, VaultError, names};
use tresor_storage::{Error, ErrorContext as _, Result};
use tresor_vocabulary::rule::{Rule, holds};

use super::{ControlError, fenced};
use crate::error::cause;

/// How long a backup waits for the claims of a store to which it does not write.
const REPLICA_CLAIMS_MAX: Duration = Duration::from_secs(2);

/// Checks that no claim outranks ours in any store to which this attempt writes. Fails with a retry if fewer than the write quorum remain.
///
/// ◆ A cluster that takes a vault over in one store may not see the others. So one higher claim stops all our writing.
/// A store that has lost our claim, or does not answer, gets no more writes from this attempt. The point does not count as complete there.
pub async fn check_claims(vault: &Vault, ours: ListedClaim) -> Result<(), ControlError> {
    let id = vault.id;
    let Some(copies) = vault.copies() else {
        return check_standing(vault.backend.as_ref(), id, ours).await.map_err(fenced);
    };
    let looked = copies.each(|member| async move {
        match check_standing(member.backend.as_ref(), id, ours).await {
            Ok(()) => Ok(None),
            Err(error) if is_taken_over(&error) => Ok(Some(error)),
            Err(error) => Err(error),
        }
    });
    let looked = looked.await;
    let are_enough = copies.are_enough(looked.len());
    match looked.into_iter().find_map(|(_, taken_over)| taken_over) {
        Some(error) => Err(fenced(error)),
        None if are_enough => Ok(()),
        None => {
            let why = "too few stores answer that backups write to";
            Err(nowhere("look at", names::CLUSTER, why).into())
        }
    }
}

/// As [`check_claims`], and also in the stores to which this attempt does not write.
///
/// ◆ Another site may take the vault over in its own store, our asynchronous replica. It never learns of later backups, so none may be acknowledged.
/// An unreachable replica stops no backup. The leader has its claims polled, and the log refuses commits as soon as a higher one appears.
pub async fn check_all_claims(vault: &Vault, ours: ListedClaim) -> Result<(), ControlError> {
    let members = vault.copies().map(|copies| copies.members()).unwrap_or_default();
    let checks = members.iter().filter(|member| !member.writes).map(|member| async move {
        match timeout(
            REPLICA_CLAIMS_MAX,
            check_standing(member.backend.as_ref(), vault.id, ours),
        )
        .await
        {
            Ok(Err(error)) if is_taken_over(&error) => Err(fenced(error)),
            _ => Ok(()),
        }
    });
    try_join(check_claims(vault, ours), try_join_all(checks))
        .await
        .map(drop)
}

fn is_taken_over(error: &Error) -> bool {
    matches!(cause(error), Error::Vault(VaultError::TakenOver(..)))
}

fn nowhere(operation: &'static str, name: &str, why: &str) -> Error {
    BackendError::Unavailable(operation, name.to_owned(), why.into()).into()
}

/// Writes the manifest of a new point. Fails with a retry if no store has all of its data.
///
/// ◆ Only stores with all of the point's data get the manifest. So each store alone can restore every point that it lists.
pub(crate) async fn put_manifest(vault: &Vault, name: &str, sealed: &Bytes) -> Result<()> {
    let Some(copies) = vault.copies() else {
        return put(vault.backend.as_ref(), name, sealed).await;
    };
    let whole = copies.placed().whole_in;
    let putting = copies.each(|member| {
        let is_whole = whole.contains(&member.number);
        async move {
            if is_whole {
                put(member.backend.as_ref(), name, sealed).await?;
            }
            Ok(is_whole)
        }
    });
    match putting.await.into_iter().any(|(_, is_there)| is_there) {
        true => Ok(()),
        false => Err(nowhere("put", name, "no store has all that the point needs")),
    }
}

async fn put(backend: &dyn Backend, name: &str, sealed: &Bytes) -> Result<()> {
    match backend.create(name, std::slice::from_ref(sealed)).await {
        Ok(()) => Ok(()),
        Err(BackendError::Exists(name)) => Err(VaultError::Collision(name).into()),
        Err(error) => Err(error.into()),
    }
}

pub async fn is_there(backend: &dyn Backend, name: &str) -> Result<bool> {
    match backend.length(name).await {
        Ok(_) => Ok(true),
        Err(BackendError::NotFound(..)) => Ok(false),
        Err(error) => Err(error).doing(|| format!("look for {name}")),
    }
}

/// Whether the backup may inherit from `parent`: at least one store to which it writes must have the parent's manifest.
///
/// ◆ A store without that manifest also lacks data of the new point, so it does not get the new manifest either.
pub async fn can_inherit(vault: &Vault, parent: &Manifest) -> bool {
    can_inherit_named(vault, &parent.object_name()).await
}

/// As [`can_inherit`], by the name of the parent's manifest.
#[doc(hidden)]
pub async fn can_inherit_named(vault: &Vault, name: &str) -> bool {
    let Some(copies) = vault.copies().filter(|_| holds(Rule::Parent)) else {
        return true;
    };
    let looking = copies.each(|member| async move { is_there(member.backend.as_ref(), name).await });
    let there = looking.await.into_iter().filter(|(_, is_there)| *is_there);
    copies.inherit(&there.map(|(number, _)| number).collect())
}

/// ◆ Returns the stores that lack the newest pack that the log records for them. They were rolled back, and may have lost anything else too.
pub async fn set_back(copies: &Copies, newest: &[(u16, PackId)]) -> Vec<(u16, PackId)> {
    let looking = copies.each(|member| {
        let last = newest.iter().find(|(number, _)| *number == member.number);
        let last = last.map(|(_, pack)| *pack);
        async move {
            let Some(pack) = last else { return Ok(None) };
            match member.backend.length(&names::pack(pack)).await {
                Ok(_) => Ok(None),
                Err(BackendError::NotFound(..)) => Ok(Some(pack)),
                Err(error) => Err(error.into()),
            }
        }
    });
    let looked = looking.await.into_iter();
    looked.filter_map(|(number, lacks)| Some((number, lacks?))).collect()
}

/// One single-store view of the vault for each store except the main one.
pub fn beside_main(vault: &Vault) -> Vec<Vault> {
    let Some(copies) = vault.copies() else {
        return Vec::new();
    };
    let main = copies.main().number;
    let others = copies.members().iter().filter(|member| member.number != main);
    others
        .map(|member| vault.in_store(Arc::clone(&member.backend)))
        .collect()
}
