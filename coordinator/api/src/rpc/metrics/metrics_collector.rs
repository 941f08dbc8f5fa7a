//! Collects metrics in the background, and answers scrapes and health probes.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tresor_coordinator_node::node::Leadership;
use tresor_coordinator_node::node::handle::NodeStatus;
use tresor_vocabulary::ids::MemberId;

use super::fleet::{Fleet, FleetScan};
use super::{DirectoryUsage, Metrics, MetricsContext, ScrapeInput, locked};
use crate::rpc::context::Services;
use crate::rpc::http::Monitored;

/// Minimum interval between two counts of all items. Scrapes are not more frequent than that.
const EVERY: Duration = Duration::from_secs(5);
/// Counting may use 1/`SHARE` of the time. A million points take a third of a second, which gives a count every seven seconds.
const SHARE: u32 = 20;
const FOLDER_EVERY: Duration = Duration::from_secs(15);
/// Timeout for the node's status query.
const STANDING_TIME: Duration = Duration::from_secs(2);
/// Maximum committed but unapplied entries of a ready member: a few moments of a busy cluster. With more, it is catching up.
const BEHIND_MAX: u64 = 10_000;
/// Maximum directory entries to scan. The database has a few hundred files.
const FILES_MAX: usize = 10_000;

/// The last elected leader and its term. Re-election of the same member counts as a change.
#[derive(Debug, Default)]
struct LastElection(Option<(MemberId, u64)>);

impl LastElection {
    /// Whether a new election was won since the last call. A period without a leader is not a change by itself.
    fn learns(&mut self, lead: Leadership) -> bool {
        let now = lead.leader.map(|leader| (leader, lead.term));
        let is_news = now.is_some() && now != self.0;
        if is_news {
            self.0 = now;
        }
        is_news
    }
}

#[derive(Clone)]
pub(crate) struct MetricsCollector {
    pub services: Services,
    pub metrics: Arc<Metrics>,
    pub around: MetricsContext,
    /// Renders other metrics of this process, in the same format.
    pub beside: Option<Arc<dyn Fn() -> String + Send + Sync>>,
}

/// The readiness check: a leader is known, and this member has caught up with the log.
pub(crate) fn is_ready(standing: &NodeStatus, has_leader: bool) -> Result<(), &'static str> {
    if !has_leader {
        return Err("no leader is known");
    }
    if standing.commit.saturating_sub(standing.applied) > BEHIND_MAX {
        return Err("this coordinator is catching up with the log");
    }
    Ok(())
}

impl Monitored for MetricsCollector {
    fn is_alive(&self) -> Result<(), String> {
        // The node's thread ends the process after an error. A hung disk causes none.
        match self.services.handle.stalled_for() {
            Some(stalled) => Err(format!(
                "the coordinator has made no progress for {} s; its disk may hang",
                stalled.as_secs()
            )),
            None => Ok(()),
        }
    }

    fn is_ready(&self) -> BoxFuture<'_, Result<(), String>> {
        async {
            let has_leader = self.services.handle.leadership().borrow().leader.is_some();
            let standing = self.standing().await?;
            is_ready(&standing, has_leader).map_err(str::to_owned)
        }
        .boxed()
    }

    fn metrics(&self) -> BoxFuture<'_, Result<String, String>> {
        async {
            let standing = self.standing().await?;
            let lead = *self.services.handle.leadership().borrow();
            let (presence, now_ms) = (self.services.presence(), self.services.clock.monotonic_ms());
            let mut text = self.services.handle.read(|state| {
                let seen = ScrapeInput {
                    standing: &standing,
                    is_leader: lead.is_me,
                    has_leader: lead.leader.is_some(),
                    presence: &presence,
                    now: self.services.now(state),
                    now_ms,
                    around: &self.around,
                };
                self.metrics.text(state, &seen)
            });
            if let Some(beside) = &self.beside {
                text += &beside();
            }
            Ok(text)
        }
        .boxed()
    }
}

impl MetricsCollector {
    async fn standing(&self) -> Result<NodeStatus, String> {
        match tokio::time::timeout(STANDING_TIME, self.services.handle.standing()).await {
            Ok(Ok(standing)) => Ok(standing),
            Ok(Err(_)) => Err(String::from("the coordinator is stopping")),
            Err(_) => Err(String::from("the coordinator does not answer")),
        }
    }

    /// Runs the background collectors until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        tokio::select! {
            () = async { tokio::join!(self.follow_lead(), self.count(), self.look_at_folder()); } => {}
            () = stop.cancelled() => {}
        }
    }

    async fn follow_lead(&self) {
        let mut leadership = self.services.handle.leadership();
        let mut newest = LastElection::default();
        newest.learns(*leadership.borrow_and_update());
        while leadership.changed().await.is_ok() {
            if newest.learns(*leadership.borrow_and_update()) {
                self.metrics.leader_changes.inc();
            }
        }
    }

    async fn count(&self) {
        let mut leadership = self.services.handle.leadership();
        loop {
            let leads = leadership.borrow_and_update().is_me;
            self.services
                .handle
                .read(|state| locked(&self.metrics.ended).look(state, leads));
            let took = if leads {
                self.count_fleet().await
            } else {
                Duration::ZERO
            };
            if !leads {
                self.metrics.note_fleet(None);
            }
            let pause = EVERY.max(took * SHARE);
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                changed = leadership.changed() => if changed.is_err() {
                    // The node has ended, and everything else will end soon.
                    return std::future::pending().await;
                },
            }
        }
    }

    /// Counts all items, and returns how long the state lock was held.
    async fn count_fleet(&self) -> Duration {
        let services = self.services.clone();
        let shows_items = self.metrics.shows_items;
        let counted = tresor_runtime::spawn_blocking(move || count(&services, shows_items)).await;
        match counted {
            Ok(Some((fleet, took))) => {
                self.metrics.note_fleet(Some(fleet));
                took
            }
            // This coordinator no longer leads.
            Ok(None) => {
                self.metrics.note_fleet(None);
                Duration::ZERO
            }
            Err(error) => {
                tracing::error!(%error, "could not count the items for the metrics");
                EVERY
            }
        }
    }

    async fn look_at_folder(&self) {
        let Some(folder) = self.around.folder.clone() else {
            return std::future::pending().await;
        };
        loop {
            let at = folder.clone();
            let room = tresor_runtime::spawn_blocking(move || room(&at)).await;
            *locked(&self.metrics.room) = room.ok().flatten();
            tokio::time::sleep(FOLDER_EVERY).await;
        }
    }
}

fn count(services: &Services, shows_items: bool) -> Option<(Fleet, Duration)> {
    let plans = services.plans();
    let leadership = services.handle.leadership();
    let mut held = Duration::ZERO;
    let mut counting = services
        .handle
        .read(|state| FleetScan::begin(state, &plans, services.now(state), shows_items));
    loop {
        if !leadership.borrow().is_me {
            return None;
        }
        let began = Instant::now();
        let whole = services.handle.read(|state| counting.step(state));
        let took = began.elapsed();
        held += took;
        if let Some(fleet) = whole {
            return Some((fleet, held));
        }
        // Yield the state lock to other users for most of the time.
        std::thread::sleep(took * 4);
    }
}

/// Measures a directory's size and the free space of its file system.
fn room(folder: &Path) -> Option<DirectoryUsage> {
    let seen = rustix::fs::statvfs(folder).ok()?;
    let (mut used, mut files) = (0, 0);
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            files += 1;
            if files > FILES_MAX {
                break;
            }
            // Files deleted during the scan are skipped.
            match entry.metadata() {
                Ok(found) if found.is_dir() => folders.push(entry.path()),
                Ok(found) => used += found.len(),
                Err(_) => {}
            }
        }
    }
    Some(DirectoryUsage {
        free: seen.f_bavail.saturating_mul(seen.f_frsize),
        size: seen.f_blocks.saturating_mul(seen.f_frsize),
        used,
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_folder_takes_what_its_files_have() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("raft")).unwrap();
        std::fs::write(folder.path().join("raft/a"), [0; 1000]).unwrap();
        std::fs::write(folder.path().join("b"), [0; 24]).unwrap();
        let room = room(folder.path()).unwrap();
        assert_eq!(room.used, 1024);
        assert!(room.size > 0 && room.free <= room.size);
    }

    #[test]
    fn a_lead_that_moves_is_one_change_and_one_that_comes_back_is_another() {
        let lead = |leader: Option<u64>, term| Leadership {
            leader: leader.map(MemberId),
            is_me: false,
            term,
        };
        let mut newest = LastElection::default();
        for (now, is_news) in [
            (lead(Some(1), 4), true),
            (lead(None, 5), false),
            (lead(Some(2), 5), true),
            (lead(None, 5), false),
            (lead(Some(2), 5), false),
            (lead(None, 6), false),
            (lead(Some(2), 6), true),
        ] {
            assert_eq!(newest.learns(now), is_news, "{now:?}");
        }
    }

    #[test]
    fn a_member_that_catches_up_is_not_ready() {
        let standing = |commit| NodeStatus {
            commit,
            applied: 5,
            ..NodeStatus::default()
        };
        assert_eq!(is_ready(&standing(6), true), Ok(()));
        assert!(is_ready(&standing(6), false).is_err());
        assert!(is_ready(&standing(6 + BEHIND_MAX), true).is_err());
    }
}
