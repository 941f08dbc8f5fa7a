//! Initializes a location as a store of a vault. This is idempotent, and each copy job begins with it.

use std::sync::Arc;

use super::{CopyOutcome, LocationOverlap, Sources, find_place, mend_object};
use crate::backend::{Backend, BackendError};
use crate::bounds::HEADER_MAX;
use crate::error::{Error, ErrorContext, Result};
use crate::keys::{ObjectHash, OpenedKeys};
use crate::vault::claim::{Claim, check_below, check_standing, list_claims, put_claim, put_fence};
use crate::vault::create::{exists, fit};
use crate::vault::header::header_hash;
use crate::vault::revisions::{delete_superseded, read_revisions};
use crate::vault::spares::{Spare, repair_originals};
use crate::vault::{VaultError, names};

/// The vault that a new store joins.
#[derive(Clone, Copy)]
pub struct JoinContext<'a> {
    /// Our claim, as it is in the other stores.
    pub claim: &'a Claim,
    /// The vault's keys.
    pub keys: &'a OpenedKeys,
    /// The other stores of the vault, the main one among them.
    pub others: &'a [Arc<dyn Backend>],
    /// The new store's URL, for messages.
    pub url: &'a str,
}

/// Writes our claim, the keys and the header, in this order. So the location becomes a vault only when it can be opened and is fenced.
///
/// # Errors
/// [`VaultError::VaultExists`] if another vault is there, and [`VaultError::TakenOver`] if a claim outranks ours there.
/// [`VaultError::UnfitStore`] if the location cannot hold a vault, or is one of the other stores.
pub async fn join(new: &dyn Backend, joining: &JoinContext<'_>) -> Result<()> {
    let JoinContext {
        claim,
        keys,
        others,
        url,
    } = *joining;
    let header = *keys.revision.header_hash();
    let from = Sources {
        vault: claim.vault,
        stores: others,
    };
    match new.read(names::HEADER, HEADER_MAX).await {
        // This cannot be one of the other stores, since each of them has a header.
        Err(BackendError::NotFound(..)) => {
            fit(new, url).await?;
        }
        there @ (Ok(_) | Err(BackendError::Unreadable(..))) => {
            if !there.is_ok_and(|there| header_hash(&there) == header) {
                // If our claim or our spare is there, the header is ours but damaged.
                let spare = Box::pin(Spare::if_needed(new))
                    .await
                    .and_then(|spare| spare.header().ok());
                if spare.is_none_or(|(_, hash)| hash != header)
                    && !list_claims(new).await?.listed.contains(&claim.listed)
                {
                    return Err(exists(new, url).await.into());
                }
                mend_object(&from, new, names::HEADER, Some(header)).await?;
            }
            refuse_same_place(new, joining).await?;
        }
        Err(error) => return Err(error).doing(|| format!("look for a vault at {url}")),
    }
    check_below(new, claim.vault, claim.listed).await?;
    put_fence(new, claim.vault, &claim.claimed_at, &claim.program).await?;
    match put_claim(new, claim).await {
        // The name has our number and cluster, so the claim is ours. Only its descriptive text differs.
        Err(Error::Vault(VaultError::Collision(..))) => {}
        put => put?,
    }
    check_standing(new, claim.vault, claim.listed).await?;
    // A superseded revision is known by its hash. A damaged one would stay, with the slots of removed keys.
    Box::pin(repair_originals(new, &header)).await?;
    bring_keys(new, &from, keys).await?;
    bring(new, &from, names::HEADER, header).await?;
    check_standing(new, claim.vault, claim.listed).await?;
    // The current revision was just read from the new store. Delete superseded ones, so that revoked secrets open nothing.
    delete_superseded(new, &keys.revision).await
}

/// Copies a mandatory object. Fails if no source has it intact.
async fn bring(new: &dyn Backend, from: &Sources<'_>, name: &str, hash: ObjectHash) -> Result<()> {
    match from.object(new, name, Some(hash)).await? {
        CopyOutcome::Put(_) | CopyOutcome::There => Ok(()),
        CopyOutcome::Missing | CopyOutcome::Damaged => Err(VaultError::NotThere("whole", name.to_owned()).into()),
    }
}

/// ◆ Refuses a location that is already another store of the vault ([`find_place`]).
/// An unreachable store is skipped, because each copy job checks again.
async fn refuse_same_place(new: &dyn Backend, joining: &JoinContext<'_>) -> Result<()> {
    let place = find_place(new, joining.others).await;
    match place.doing(|| format!("try the store {}", joining.url))? {
        LocationOverlap::Shared(_) => Err(VaultError::same_place(joining.url).into()),
        LocationOverlap::Own | LocationOverlap::Unclear(_) => Ok(()),
    }
}

/// Copies the current key revision, and all revisions that it does not supersede.
async fn bring_keys(new: &dyn Backend, from: &Sources<'_>, keys: &OpenedKeys) -> Result<()> {
    let current = keys.revision.object_name();
    bring(new, from, &current, keys.hash).await?;
    for store in from.stores {
        let Ok(revisions) = read_revisions(store.as_ref()).await else {
            continue;
        };
        let superseded = keys.revision.superseded(&revisions.objects);
        let others = revisions.objects.iter().map(|revision| &revision.name);
        for name in others.filter(|name| **name != current && !superseded.contains(*name)) {
            from.object(new, name, None).await?;
        }
    }
    Ok(())
}
