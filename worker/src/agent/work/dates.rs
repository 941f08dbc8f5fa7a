//! Reads the dates of points from their manifests, if the log doubts its own dates. See `undated` in the coordinator's catalogue.

use futures::{StreamExt as _, stream};
use tresor_storage::vault::Vault;
use tresor_vocabulary::causes::chain;
use tresor_worker_pipeline::control::manifests::{has_times, read_logged};

use crate::agent::attempt_client::AttemptClient;
use crate::agent::job_error::JobError;
use crate::agent::port::{AdoptedPoint, LoggedPoint};

/// Concurrent manifest reads. Manifests are small, and the store bounds the requests in flight.
const READS: usize = 24;
/// Points per call, about a megabyte. The coordinator derives the order of points from those in the same call.
const BATCH: usize = 10_000;

/// Reports the dates in the manifests of these points. If a manifest is unreadable, its point keeps the log's date.
pub(super) async fn compare(asking: &AttemptClient, vault: &Vault, undated: Vec<LoggedPoint>) -> Result<(), JobError> {
    let reads = undated
        .into_iter()
        .map(|logged| async move { read(vault, &logged).await });
    let mut batches = Box::pin(stream::iter(reads).buffered(READS).chunks(BATCH));
    while let Some(batch) = asking
        .unless_stopped(async { Ok::<_, JobError>(batches.next().await) })
        .await?
    {
        let read = batch.into_iter().collect::<Result<Vec<_>, _>>()?;
        let points: Vec<AdoptedPoint> = read.into_iter().flatten().collect();
        // An empty list would signal the end.
        if !points.is_empty() {
            hand_over(asking, &points).await?;
        }
    }
    hand_over(asking, &[]).await
}

async fn hand_over(asking: &AttemptClient, points: &[AdoptedPoint]) -> Result<(), JobError> {
    let handing = asking.ask("hand over the dates of points", || {
        asking.coordinator.adopt_points(asking.lease, points)
    });
    let changed = handing.await?;
    tracing::debug!(changed, compared = points.len(), "compared the dates of points");
    Ok(())
}

async fn read(vault: &Vault, logged: &LoggedPoint) -> Result<Option<AdoptedPoint>, JobError> {
    let manifest = match read_logged(vault, logged.item, logged.point, &logged.manifest).await {
        Ok(manifest) if has_times(&manifest) => manifest,
        Ok(_) => return Ok(None),
        Err(error) if error.is_lost() => {
            tracing::warn!(
                point = %logged.point,
                error = chain(&error),
                "cannot read the manifest of a point, so the point keeps its date"
            );
            return Ok(None);
        }
        Err(error) => return Err(error.into()),
    };
    Ok(Some(AdoptedPoint {
        point: manifest.point,
        item: manifest.item,
        item_name: manifest.item_name,
        time: manifest.time,
        keep_until: manifest.keep_until,
        held: None,
        manifest: logged.manifest,
        consistency: manifest.consistency,
        hidden_at: None,
        session: None,
        lineage: manifest.lineage,
    }))
}
