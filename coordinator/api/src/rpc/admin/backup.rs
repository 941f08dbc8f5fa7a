//! Streams a copy of everything that the cluster knows. [`crate::state::archive`] describes its bytes.
//!
//! Secrets in it are encrypted with the cluster key, which is in no log and not in the copy. Names, paths and policies
//! are readable, so whoever keeps the copy should encrypt it. The audit trail names everybody who makes one.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use tresor_proto::v1;

use crate::rpc::caller::Caller;
use crate::rpc::context::{Pieces, Services};
use crate::rpc::refused::{Answer, Refused};
use crate::state::archive::Archive;
use crate::state::command::Command;

/// Streams all rows of one moment. The state waits for a copy of them in memory, not for the caller.
pub(super) async fn backup_cluster(
    services: &Services,
    backups: &Arc<Semaphore>,
    caller: &Caller,
) -> Answer<Pieces<v1::BackupPiece>> {
    let permit = Arc::clone(backups)
        .try_acquire_owned()
        .map_err(|_| Refused::Busy("another backup of the cluster is running"))?;
    let note = Command::note("back up cluster", "all rows");
    let noted = services.handle.change(caller.actor.clone(), None, note).await?;
    let archive = services
        .look_long(move |_, state| Archive::new(state, noted.index))
        .await?;
    Ok(stream::unfold(Some((archive, permit)), piece).boxed())
}

type Making = (Archive, OwnedSemaphorePermit);

async fn piece(making: Option<Making>) -> Option<(Result<v1::BackupPiece, Status>, Option<Making>)> {
    let (mut archive, permit) = making?;
    // Encoding a piece takes milliseconds, so it does not run among the other tasks.
    let encoded = tokio::task::spawn_blocking(move || {
        let bytes = archive.next();
        (bytes, archive)
    });
    match encoded.await {
        Ok((Some(bytes), archive)) => {
            let piece = v1::BackupPiece { bytes: bytes.into() };
            Some((Ok(piece), Some((archive, permit))))
        }
        Ok((None, _)) => None,
        Err(_) => {
            let refused = Refused::Bug("a piece of the backup could not be made");
            Some((Err(refused.status("")), None))
        }
    }
}
