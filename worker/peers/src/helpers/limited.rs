//! Reads ranges within this worker's shares of bandwidth limits.
//!
//! A waiting helper keeps reporting progress, so it must not wait forever. If it gets no share, the lease holder, which has one, reads the range.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tresor_storage::throttle::ThrottleChain;

/// How long a range waits for its share. This exceeds the lease period for which a new leader freezes shares, plus each worker's next heartbeat.
const PATIENCE: Duration = Duration::from_secs(60);
/// Polling interval.
const LOOK: Duration = Duration::from_secs(1);
/// How long to keep shares after a range. The backup's next range arrives within moments, and would have to wait again.
const NEXT: Duration = Duration::from_secs(2);

/// Returns when a limit has blocked all transfers for too long.
pub(super) async fn stand_still(paces: &[ThrottleChain]) {
    let mut moved = Instant::now();
    while moved.elapsed() < PATIENCE {
        sleep(LOOK).await;
        if !paces.iter().any(ThrottleChain::is_stopped) {
            moved = Instant::now();
        }
    }
}

pub(crate) fn keep_for_next<const N: usize>(paces: [ThrottleChain; N]) {
    tokio::spawn(async move {
        sleep(NEXT).await;
        drop(paces);
    });
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::timeout;
    use tresor_storage::throttle::{Rates, Throttle};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_range_stands_still_only_while_nothing_is_let_through_at_all() {
        let stopped = Rates {
            upload: Some(0),
            ..Rates::NONE
        };
        let slow = Rates {
            upload: Some(1),
            ..Rates::NONE
        };
        let throttle = Arc::new(Throttle::new(stopped));
        let paces = [ThrottleChain::default(), ThrottleChain::new(Arc::clone(&throttle), [])];
        let share = async {
            sleep(PATIENCE / 2).await;
            throttle.set(slow);
            sleep(PATIENCE * 10).await;
            throttle.set(stopped);
        };
        let began = Instant::now();
        tokio::join!(stand_still(&paces), share);
        assert!(began.elapsed() > PATIENCE * 11, "{:?}", began.elapsed());
        let again = timeout(PATIENCE - LOOK, stand_still(&paces)).await;
        assert!(again.is_err());
    }
}
