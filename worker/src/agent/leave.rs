//! Hands a stopping worker's index slots over. Otherwise other workers' backups would wait for it.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::port::{CallError, Coordinator, Life};

/// The longest wait. The leader moves the slots within three seconds, and an election takes up to five.
const TIMEOUT: Duration = Duration::from_secs(8);
const PAUSE: Duration = Duration::from_millis(200);
/// Other workers learn of the new map within this time, and call this one until then.
const MAP_DELAY: Duration = Duration::from_millis(400);

/// Returns when other workers have the slots, or when waiting is useless. The worker serves its slots meanwhile.
pub(super) async fn hand_over(coordinator: &dyn Coordinator, life: Life) {
    let asking = async {
        let mut has_waited = false;
        loop {
            match coordinator.leave(life).await {
                Ok(true) => break,
                Ok(false) => has_waited = true,
                Err(CallError::Unanswered(_)) => {}
                // A coordinator of an earlier version refuses the call.
                Err(error) => return tracing::info!(%error, "the cluster takes no slots over from this worker"),
            }
            sleep(PAUSE).await;
        }
        if has_waited {
            tracing::info!("other workers have taken over the slots of the index");
            sleep(MAP_DELAY).await;
        }
    };
    if timeout(TIMEOUT, asking).await.is_err() {
        tracing::warn!("could not hand over the slots of the index; they move when this worker has timed out");
    }
}
