//! Waits for copy jobs to replicate a vault to its stores.

use std::time::Duration;

use jiff::Timestamp;
use tokio::time::{Instant, sleep};
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Watch;
use tresor_cli_base::signals::{Interrupts, end_at_next};
use tresor_proto::v1::{self, Store};
use tresor_vocabulary::values::{JobState, StoreState};
use tresor_vocabulary::{human, shell};

use super::gc_run::{Action, SweepWatcher, begins_late, failure};
use crate::verb::job::{UNBEGUN, is_put_off, unbegun_text};

/// Poll intervals for a per-command node and for a long-running one.
const LOOK_CLOSELY: Duration = Duration::from_millis(50);
const LOOK: Duration = Duration::from_secs(1);
/// How long the same obstacle must last before it is reported. Most obstacles are transient.
const IN_THE_WAY: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AddedStore<'a> {
    pub(super) number: u32,
    pub(super) url: &'a str,
}

impl AddedStore<'_> {
    /// The store, as long as the vault lists it.
    fn find(self, vault: &v1::Vault) -> Option<&Store> {
        vault.stores.iter().find(|store| store.number == self.number)
    }

    /// Whether this store has replaced the other one, and is now the only store. A single-store vault lists no stores.
    fn is_alone(self, vault: &v1::Vault) -> bool {
        vault.stores.is_empty() && vault.url == self.url
    }
}

/// The condition to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplicationGoal<'a> {
    /// The new store has received its first data.
    Joined(AddedStore<'a>),
    /// The new store is in sync.
    Whole(AddedStore<'a>),
    /// The new store has replaced the store with this number.
    Replaced(AddedStore<'a>, u32),
    /// The failover is complete: other stores are now the synchronous ones.
    Turned,
    /// All stores are in sync. The command's main work is done, so it does not wait for stores that cannot be synced now.
    AllWhole,
    /// The store at this URL is no longer the main store. The command waits only while jobs probe that store or the offline ones.
    Led(&'a str),
    /// All stores are online. The command waits only while jobs probe the offline ones.
    Answered,
}

fn takes(store: &Store) -> bool {
    store.state().is_none_or(StoreState::receives_replication)
}

fn is_whole(store: &Store) -> bool {
    store.state() == Some(StoreState::Whole) && store.behind_points == 0 && store.behind_bytes == 0
}

/// Whether the store needs a copy job. A drained store still receives key changes.
fn lacks(store: &Store) -> bool {
    let has_old_keys = !store.old_keys_since.is_empty();
    match takes(store) {
        true => has_old_keys || !is_whole(store),
        false => has_old_keys && store.state() == Some(StoreState::Drained),
    }
}

/// Describes what blocks the wait, with a remedy. `None` if replication is not blocked.
fn in_the_way(vault: &v1::Vault, until: ReplicationGoal<'_>) -> Option<String> {
    let replaced = match until {
        ReplicationGoal::Replaced(_, old) => vault.stores.iter().find(|store| store.number == old),
        _ => None,
    };
    let kept = replaced.map(|old| match old.state() {
        // The store leaves the vault once its deletion succeeds.
        Some(StoreState::BeingDeleted) if !old.error.is_empty() => (old, &old.error),
        _ => (old, &old.stays_because),
    });
    let kept = kept.filter(|(_, why)| !why.is_empty());
    let needed = |store: &&Store| until.needs(vault, store);
    let unfilled = vault.stores.iter().filter(needed).find(|store| !store.error.is_empty());
    let why = match (kept, unfilled) {
        (Some((old, why)), _) => format!("store {} cannot leave yet: {why}", human::url(&old.url)),
        (None, Some(store)) => format!(
            "cannot replicate to store {} now: {}",
            human::url(&store.url),
            store.error
        ),
        (None, None) => return None,
    };
    let silent = vault.stores.iter().filter(|store| !needed(store));
    let silent = silent.filter(|store| !store.away_since.is_empty() || !store.error.is_empty());
    let hints = silent.map(|store| {
        let url = human::url(&store.url);
        let (vault, typed) = (shell::word(&vault.name), shell::word(&url));
        format!(
            ". If store {url} is lost for good, run `tresor vault store remove {vault} {typed} --lost`: this gives up what only that store has"
        )
    });
    Some(human::plain(&format!("{why}{}", hints.collect::<String>())))
}

/// Tracks how long the same obstacle has lasted.
#[derive(Default)]
struct Obstacle {
    newest: Option<(String, Instant)>,
    is_told: bool,
}

impl Obstacle {
    /// Returns the obstacle once it has lasted long enough, and whether it is returned for the first time.
    fn lasting(&mut self, now: Instant, what: Option<String>) -> Option<(String, bool)> {
        if self.newest.as_ref().map(|(newest, _)| newest) != what.as_ref() {
            *self = Self {
                newest: what.map(|what| (what, now)),
                is_told: false,
            };
        }
        let lasting = self.newest.as_ref().filter(|(_, since)| now - *since >= IN_THE_WAY);
        let (what, _) = lasting?;
        Some((what.clone(), !std::mem::replace(&mut self.is_told, true)))
    }
}

impl ReplicationGoal<'_> {
    fn is_reached(self, vault: &v1::Vault, has_moved: bool) -> bool {
        match self {
            Self::Joined(new) => {
                let has_some = |store: &Store| has_moved || store.points > 0 || is_whole(store);
                new.is_alone(vault) || new.find(vault).is_some_and(has_some)
            }
            Self::Whole(new) => new.is_alone(vault) || new.find(vault).is_some_and(is_whole),
            Self::Replaced(new, old) => {
                let is_out = vault.stores.iter().all(|store| store.number != old);
                new.is_alone(vault) || is_out && new.find(vault).is_some()
            }
            Self::Turned => vault.turning.is_empty(),
            Self::AllWhole => !vault.stores.iter().any(lacks),
            Self::Led(main) => vault.url != main,
            Self::Answered => vault.stores.iter().all(|store| store.away_since.is_empty()),
        }
    }

    /// Whether the wait gives up on a store that cannot be synced now.
    fn is_tried_once(self) -> bool {
        matches!(self, Self::AllWhole | Self::Led(_) | Self::Answered)
    }

    /// Whether the condition is unreachable, because the new store was removed from the vault.
    fn is_void(self, vault: &v1::Vault) -> bool {
        match self {
            Self::Joined(new) | Self::Whole(new) | Self::Replaced(new, _) => {
                !new.is_alone(vault) && new.find(vault).is_none()
            }
            Self::Turned | Self::AllWhole | Self::Led(_) | Self::Answered => false,
        }
    }

    /// Whether the condition depends on a copy job for this store.
    fn needs(self, vault: &v1::Vault, store: &Store) -> bool {
        let lacks = lacks(store);
        match self {
            Self::Joined(new) | Self::Whole(new) => store.number == new.number,
            Self::Replaced(new, _) => lacks && store.number == new.number,
            Self::Turned => lacks && vault.turning.contains(&store.number),
            Self::AllWhole => lacks,
            // Only an online store can become the main store.
            Self::Led(main) => store.url == main || !store.away_since.is_empty(),
            Self::Answered => !store.away_since.is_empty(),
        }
    }
}

/// Waits for `until`, and returns the updated vault.
///
/// Fails on a copy error if no data has arrived yet, or if nothing retries after this command.
/// A signal gives [`CliError::Interrupted`]; the next command or the cluster then continues the copy.
pub(super) async fn wait(
    app: &App,
    cluster: &Cluster,
    vault: &v1::Vault,
    until: ReplicationGoal<'_>,
) -> Result<v1::Vault, CliError> {
    let mut signals = Interrupts::listen()?;
    let (watched, name) = (SweepWatcher::new(app, cluster, vault), human::plain(&vault.name));
    let mut bar: Option<Watch> = None;
    let mut has_moved = false;
    let (began, mut is_told) = (Instant::now(), false);
    let mut obstacle = Obstacle::default();
    loop {
        // This process may have become the node since the last poll. A per-command node replicates only on request.
        // Other nodes cannot replicate later if only this command lends the vault's key.
        let is_brief = app.is_node_brief();
        if is_brief || app.lends_keys() {
            watched.ask(Action::Due, "").await?;
        }
        let now = cluster.get_vault(&vault.id).await?;
        if until.is_reached(&now, has_moved) {
            return Ok(now);
        }
        if until.is_void(&now) {
            return Err(failure(String::from(
                "somebody has taken the new store out of the vault",
            )));
        }
        let mut is_filling = false;
        for store in now.stores.iter().filter(|store| until.needs(&now, store)) {
            let job = match store.job {
                0 => None,
                job => {
                    app.awaits(job);
                    Some(cluster.get_job(job).await?)
                }
            };
            // The store's latest error may come from an earlier command. This job is then the retry.
            if let Some(job) = job.filter(|job| !is_put_off(job) && !begins_late(job, Timestamp::now())) {
                is_filling = true;
                has_moved |= job.bytes_done > 0;
                let begin = || app.screen.follow(&format!("replicating vault {name}"));
                let stage = if job.stage.is_empty() { &job.state } else { &job.stage };
                bar.get_or_insert_with(begin)
                    .heard(stage, job.bytes_done, job.bytes_total);
                let is_unbegun = job.state() == Some(JobState::Queued) && job.attempts.is_empty();
                if is_unbegun && began.elapsed() > UNBEGUN && !std::mem::replace(&mut is_told, true) {
                    app.screen.note(&unbegun_text(job.id));
                }
            } else if !until.is_tried_once() && !store.error.is_empty() && (is_brief || !has_moved) {
                let url = human::url(&store.url);
                return Err(failure(format!(
                    "could not replicate to store {url}: {}",
                    human::plain(&store.error)
                )));
            }
        }
        if until.is_tried_once() && !is_filling {
            return Ok(now);
        }
        let in_the_way = in_the_way(&now, until).filter(|_| !until.is_tried_once());
        if let Some((what, is_new)) = obstacle.lasting(Instant::now(), in_the_way) {
            let is_moving = is_filling || now.stores.iter().any(|store| store.job > 0 && store.error.is_empty());
            if is_brief && !is_moving {
                // Nothing retries after this command exits.
                return Err(failure(what));
            }
            if is_new {
                app.screen.note(&format!("still waiting: {what}"));
            }
        }
        tokio::select! {
            () = sleep(if is_brief { LOOK_CLOSELY } else { LOOK }) => {}
            _ = signals.next() => {
                app.screen.note(if is_brief {
                    "stopping; the next backup continues (press Ctrl-C again to stop at once)"
                } else {
                    "replication goes on; `tresor vault store list` says how far it is"
                });
                tokio::spawn(end_at_next(signals));
                return Err(CliError::Interrupted);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDED: AddedStore<'static> = AddedStore {
        number: 1,
        url: "file:///new",
    };

    fn store(number: u32, state: &str, points: u64, behind_points: u64) -> Store {
        Store {
            number,
            state: state.to_owned(),
            points,
            behind_points,
            ..Default::default()
        }
    }

    #[test]
    fn who_waits_knows_when_it_is_over() {
        let vault = |stores: &[Store]| v1::Vault {
            stores: stores.to_vec(),
            ..Default::default()
        };
        let new = vault(&[store(0, "whole", 9, 0), store(1, "copying", 0, 9)]);
        assert!(
            !ReplicationGoal::Joined(ADDED).is_reached(&new, false)
                && ReplicationGoal::Joined(ADDED).is_reached(&new, true)
        );
        let partly = vault(&[store(0, "whole", 9, 0), store(1, "whole", 5, 4)]);
        assert!(ReplicationGoal::Joined(ADDED).is_reached(&partly, false));
        assert!(
            !ReplicationGoal::Whole(ADDED).is_reached(&partly, true)
                && !ReplicationGoal::AllWhole.is_reached(&partly, true)
        );
        let drained = store(2, "drained", 1, 8);
        assert!(ReplicationGoal::AllWhole.is_reached(&vault(&[store(0, "whole", 9, 0), drained.clone()]), false));
        // Key changes go to all stores, including drained ones.
        for lacks_keys in [drained, store(1, "whole", 9, 0)] {
            let lacks_keys = Store {
                old_keys_since: String::from("2026-03-10T12:00:00Z"),
                ..lacks_keys
            };
            assert!(!ReplicationGoal::AllWhole.is_reached(&vault(&[store(0, "whole", 9, 0), lacks_keys]), false));
        }
        // A failover does not wait for other stores that are behind.
        let turning = v1::Vault {
            turning: vec![0],
            ..partly.clone()
        };
        let needed = turning
            .stores
            .iter()
            .filter(|store| ReplicationGoal::Turned.needs(&turning, store));
        assert_eq!(needed.count(), 0);
        // A single-store vault lists no stores.
        assert!(ReplicationGoal::AllWhole.is_reached(&vault(&[]), false));
        let away = Store {
            away_since: String::from("2026-03-10T12:00:00Z"),
            ..store(1, "whole", 9, 0)
        };
        let main = Store {
            url: String::from("file:///main"),
            ..store(0, "whole", 9, 0)
        };
        let led = v1::Vault {
            url: main.url.clone(),
            ..vault(&[main, away, store(2, "whole", 9, 0)])
        };
        let asked = |until: ReplicationGoal<'_>| led.stores.iter().filter(|store| until.needs(&led, store)).count();
        assert_eq!(
            (asked(ReplicationGoal::Led(&led.url)), asked(ReplicationGoal::Answered)),
            (2, 1)
        );
        assert!(
            !ReplicationGoal::Led(&led.url).is_reached(&led, false)
                && ReplicationGoal::Led("file:///other").is_reached(&led, false)
        );
        assert!(
            !ReplicationGoal::Answered.is_reached(&led, false) && ReplicationGoal::Answered.is_reached(&partly, false)
        );
    }

    #[test]
    fn who_waits_hears_what_is_in_the_way_and_what_helps() {
        let url = |store: Store, url: &str| Store {
            url: url.to_owned(),
            ..store
        };
        let old = url(store(0, "whole", 9, 0), "file:///old");
        let new = url(store(1, "whole", 8, 1), "file:///new");
        let vault = |old: &Store, new: &Store| v1::Vault {
            name: String::from("main"),
            stores: vec![old.clone(), new.clone()],
            ..Default::default()
        };
        let waits = [ReplicationGoal::Whole(ADDED), ReplicationGoal::Replaced(ADDED, 0)];
        let says = |old: &Store, new: &Store| waits.map(|until| in_the_way(&vault(old, new), until));
        assert_eq!(says(&old, &new), [None, None]);
        // The old store is dead, and has the only copy of a point.
        let dead = Store {
            away_since: String::from("2026-03-10T12:00:00Z"),
            ..old.clone()
        };
        let lacks = Store {
            error: String::from("a pack may be in a store that does not answer"),
            ..new.clone()
        };
        let expected = "cannot replicate to store file:///new now: a pack may be in a store that does not answer. If store file:///old is lost for good, run `tresor vault store remove main file:///old --lost`: this gives up what only that store has";
        assert_eq!(
            says(&dead, &lacks),
            [Some(expected.to_owned()), Some(expected.to_owned())]
        );
        // The old store is online, but something else blocks its removal.
        let kept = Store {
            stays_because: String::from("what is damaged in the other stores is to be mended from this one first"),
            ..old
        };
        let expected = "store file:///old cannot leave yet: what is damaged in the other stores is to be mended from this one first";
        assert_eq!(says(&kept, &new), [None, Some(expected.to_owned())]);
    }

    #[test]
    fn what_is_in_the_way_is_told_once_and_not_before_it_has_lasted() {
        let (begun, mut obstacle) = (Instant::now(), Obstacle::default());
        let mut hear = |seconds, what: &str| {
            let what = Some(what.to_owned()).filter(|what| !what.is_empty());
            let lasting = obstacle.lasting(begun + Duration::from_secs(seconds), what);
            lasting.map(|(_, is_new)| is_new)
        };
        assert_eq!((hear(0, "a"), hear(9, "a")), (None, None));
        assert_eq!((hear(10, "a"), hear(11, "a")), (Some(true), Some(false)));
        assert_eq!((hear(12, "b"), hear(13, "")), (None, None));
        assert_eq!((hear(14, "b"), hear(24, "b")), (None, Some(true)));
    }

    #[test]
    fn a_store_that_takes_the_place_of_the_only_one_is_waited_for_no_longer() {
        let alone = |url: &str| v1::Vault {
            url: url.to_owned(),
            ..Default::default()
        };
        let both = v1::Vault {
            stores: vec![store(0, "whole", 9, 0), store(1, "whole", 9, 0)],
            ..alone("file:///old")
        };
        let waits = [
            ReplicationGoal::Joined(ADDED),
            ReplicationGoal::Whole(ADDED),
            ReplicationGoal::Replaced(ADDED, 0),
        ];
        let reached = |vault: &v1::Vault| waits.map(|until| until.is_reached(vault, false));
        assert_eq!(reached(&both), [true, true, false]);
        assert_eq!(reached(&alone(ADDED.url)), [true; 3]);
        // The new store was removed again, so the wait must end.
        let out = alone("file:///old");
        assert_eq!(reached(&out), [false; 3]);
        assert!(waits.iter().all(|until| until.is_void(&out) && !until.is_void(&both)));
    }

    #[test]
    fn a_deletion_that_fails_is_in_the_way_of_a_replacement() {
        let old = Store {
            error: String::from("nothing was deleted yet"),
            ..store(0, "being deleted", 0, 0)
        };
        let vault = v1::Vault {
            stores: vec![old, store(1, "whole", 9, 0)],
            ..Default::default()
        };
        let what = in_the_way(&vault, ReplicationGoal::Replaced(ADDED, 0));
        assert!(what.is_some_and(|what| what.contains("cannot leave yet: nothing was deleted yet")));
    }
}
