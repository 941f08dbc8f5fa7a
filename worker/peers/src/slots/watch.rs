//! Receives the slot map from coordinators during one incarnation of the worker.

use std::sync::Arc;

use futures::StreamExt as _;
use tokio::sync::watch::Sender;
use tokio::time::sleep;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::pauses::Backoff;
use tresor_worker_lease::calls::PAUSES;
use tresor_worker_lease::port::{CallError, Coordinator, Life, WatchUpdate};
use tresor_worker_pipeline::limits::Limits;

use super::revoked::Revoked;
use super::view::SlotMapView;

/// Watches the cluster until this incarnation is fenced. Applies limits, and passes the rest of each update to `heard`.
pub async fn follow(coordinator: Arc<dyn Coordinator>, life: Life, limits: Arc<Limits>, heard: impl Fn(WatchUpdate)) {
    let mut backoff = Backoff::new(PAUSES);
    loop {
        let error = match coordinator.watch(life).await {
            Ok(mut updates) => loop {
                match updates.next().await {
                    Some(Ok(mut update)) => {
                        backoff.reset();
                        if let Some(told) = update.limits.take() {
                            limits.take(told);
                        }
                        heard(update);
                    }
                    Some(Err(error)) => break error,
                    None => break CallError::Unanswered(String::from("the coordinator ended it")),
                }
            },
            Err(error) => error,
        };
        if let CallError::Refused { kind: Kind::Fenced, .. } = error {
            // The agent's own calls receive the same error, and start a new incarnation.
            return;
        }
        let wait = backoff.pause();
        tracing::debug!(%error, wait_ms = wait.as_millis(), "lost the connection for changes of the cluster; trying again later");
        sleep(wait).await;
    }
}

pub(super) fn take(views: &Sender<SlotMapView>, revoked: &Revoked, life: Life, update: WatchUpdate) {
    revoked.add(update.removed);
    if let Some(limited) = update.limited {
        revoked.limit(limited);
    }
    views.send_if_modified(|view| {
        let mut is_changed = view.life != Some(life);
        view.life = Some(life);
        if let Some(map) = update.slots {
            // After a reconnect, the new coordinator may lag behind the previous one.
            let is_older = (map.version, map.applied) < (view.map.version, view.map.applied);
            if !is_older && *view.map != map {
                view.map = Arc::new(map);
                is_changed = true;
            }
        }
        if update.vaults > view.vaults {
            view.vaults = update.vaults;
            is_changed = true;
        }
        is_changed
    });
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tokio::sync::watch;

    use super::super::map::SlotMap;
    use super::super::map::testing::{message, owner, run};
    use super::*;

    fn update(version: u64) -> WatchUpdate {
        let map = SlotMap::read(message(vec![owner(1, "a:1")], vec![run(0, 4096, 0, version)])).unwrap();
        WatchUpdate {
            slots: Some(map),
            ..WatchUpdate::default()
        }
    }

    #[test]
    fn a_coordinator_that_is_behind_takes_nothing_back() {
        let (views, mut seen) = watch::channel(SlotMapView::default());
        let (revoked, life) = (Revoked::default(), Life([1; 16]));
        take(&views, &revoked, life, update(9));
        assert_eq!(seen.borrow_and_update().map.version, 9);
        take(&views, &revoked, life, update(5));
        assert!(!seen.has_changed().unwrap());
        assert_eq!(seen.borrow_and_update().map.version, 9);
        take(&views, &revoked, life, WatchUpdate::default());
        assert!(!seen.has_changed().unwrap(), "nothing new is no news");
    }
}
