//! Streams a backup of the cluster's state. [`tresor_coordinator_state::archive`] describes the format.
//!
//! Secrets in it are encrypted with the cluster key, which is in neither the log nor the backup. Names, paths and policies
//! are plaintext, so the operator should encrypt the backup. The audit trail records each backup and its caller.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use tresor_coordinator_state::archive::Archive;
use tresor_coordinator_state::command::Command;
use tresor_proto::v1;
use tresor_vocabulary::values::AuditAction;

use crate::rpc::caller::Caller;
use crate::rpc::context::{MessageStream, Services};
use crate::rpc::refused::{Answer, Refused};

/// Streams a consistent snapshot of all rows. The state is locked only for the in-memory copy, not while the caller reads.
pub(super) async fn backup_cluster(
    services: &Services,
    backups: &Arc<Semaphore>,
    caller: &Caller,
) -> Answer<MessageStream<v1::BackupPiece>> {
    let permit = Arc::clone(backups)
        .try_acquire_owned()
        .map_err(|_| Refused::Busy("another backup of the cluster is running"))?;
    let note = Command::audit_note(AuditAction::BackUpCluster, "all rows");
    let noted = services.handle.change(caller.actor.clone(), None, note).await?;
    let archive = services
        .look_long(move |_, state| Archive::new(state, noted.index))
        .await?;
    Ok(stream::unfold(Some((archive, permit)), piece).boxed())
}

type BackupStreamState = (Archive, OwnedSemaphorePermit);

async fn piece(
    making: Option<BackupStreamState>,
) -> Option<(Result<v1::BackupPiece, Status>, Option<BackupStreamState>)> {
    let (mut archive, permit) = making?;
    // Encoding a piece takes milliseconds, so keep it off the async executor.
    let encoded = tresor_runtime::spawn_blocking(move || {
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
