//! What an attempt does with all stores to which it writes: it looks at their claims, and puts the manifest of its point wherever the point is whole.
//!
//! A vault with one store is the simple case of each of these.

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
use tresor_storage::{Doing as _, Error, Result};
use tresor_vocabulary::rule::{Rule, holds};

use super::{ControlError, fenced};
use crate::error::cause;

/// How long a backup waits for the claims of a store to which it does not write.
const REPLICA_CLAIMS_MAX: Duration = Duration::from_secs(2);

/// Checks that no claim outranks ours, in any store to which this attempt writes.
///
/// ◆ A cluster that takes a vault over in one store may not see the others. So one claim above ours stops all our writing. A store that no longer has our claim,
/// or does not answer, gets nothing more of this attempt, and its point does not count as whole there.
///
/// # Errors
/// [`ControlError::Fenced`]; a retry if fewer stores are left than have to have the point.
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
/// ◆ Another site takes the vault over in its own store, which only follows here. It never learns of later backups, so none may be acknowledged. A store that does not
/// answer stops no backup. The leader has its claims read again and again, and the log refuses commits as soon as a higher one shows.
///
/// # Errors
/// As [`check_claims`].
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

/// Puts the manifest of a new point.
///
/// ◆ It goes only into stores that have all that the point needs. So each store alone can restore what it shows.
///
/// # Errors
/// Those of the store; a retry if no store has everything.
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

/// Whether a store has an object.
pub async fn is_there(backend: &dyn Backend, name: &str) -> Result<bool> {
    match backend.length(name).await {
        Ok(_) => Ok(true),
        Err(BackendError::NotFound(..)) => Ok(false),
        Err(error) => Err(error).doing(|| format!("look for {name}")),
    }
}

/// ◆ Looks in each store for the manifest of a point from which a new one is to inherit. A store that has none lacks something of the new point, too. So it does not get
/// the new manifest either.
///
/// Answers whether the backup may inherit from the point: a store to which it writes has to have it.
pub async fn can_inherit(vault: &Vault, parent: &Manifest) -> bool {
    let Some(copies) = vault.copies().filter(|_| holds(Rule::Parent)) else {
        return true;
    };
    let name = &parent.object_name();
    let looking = copies.each(|member| async move { is_there(member.backend.as_ref(), name).await });
    let there = looking.await.into_iter().filter(|(_, is_there)| *is_there);
    copies.inherit(&there.map(|(number, _)| number).collect())
}

/// ◆ Looks in each store for the newest pack that it has by the log. Returns the stores that lack it: somebody has set them back, and nobody knows what else they
/// lost.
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

/// The vault in each of its other stores alone.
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
