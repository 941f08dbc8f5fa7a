//! Clock checks in standalone mode. Each command decides whether to trust a large clock step, and which points need new dates.
//!
//! The current clock dates new points ([`tresor_coordinator_node::node::clock`]). But expiry, keep-until dates and the seven-day undelete period do not
//! follow a clock that only one command has seen. After a large step nothing expires. A later command confirms the step if it runs
//! some hours later, within a week, and its clock agrees. A long-running node confirms it after a day without another large step.
//! The hours matter, because a host that boots with a wrong clock may run several commands before the clock is set.
//! So a wrong clock deletes nothing, and no operator has to confirm a long idle period.
//!
//! Expiry depends on dates. So before a step is confirmed, the catalogue job compares doubtful dates with the manifests
//! ([`State::undated`](tresor_coordinator_state::State::undated)).

use std::time::{Duration, Instant};

use tresor_coordinator_leader::pass;
use tresor_coordinator_node::node::clock::{ABSENCE_MS, STEADY, STEP_MS};
use tresor_coordinator_node::node::{Handle, NodeError};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::{Actor, Time};
use tresor_coordinator_state::rows::Vault;
use tresor_vocabulary::ids::{JobId, VaultId};

use super::embedded::lead;

/// Timeout for comparing dates with manifests. A store may be offline, and the next command tries again.
const PATIENCE: Duration = Duration::from_secs(30);
/// How often a long-running node checks whether its clock is still unconfirmed.
const LOOK: Duration = Duration::from_secs(3600);
/// Minimum time after a large step before another command may confirm it, in milliseconds.
const APART_MS: i64 = 3 * 3600 * 1000;

/// The clock problems found when a command starts the standalone node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Doubts {
    /// Vaults with points whose dates may be wrong.
    vaults: Vec<VaultId>,
}

impl Doubts {
    /// Whether a worker has to compare dates with manifests.
    pub fn needs_worker(&self) -> bool {
        !self.vaults.is_empty()
    }
}

/// Whether `wall` confirms the log's clock. A large step that this process itself stamped is recent among the clock events, so it fails.
fn agrees(state: &State, wall: Time) -> bool {
    let since_last = wall.0.saturating_sub(state.now().0);
    let since_step = state.clock_stepped_at().map_or(i64::MAX, |at| wall.since(at));
    (-STEP_MS..=ABSENCE_MS).contains(&since_last) && since_step >= APART_MS
}

/// Whether a wrong date could mislead retention. Retention ignores points dated in the future.
fn misleads(state: &State, vault: VaultId) -> bool {
    let mut undated = state.undated(vault).into_iter();
    undated.any(|id| state.points().get(&id).is_some_and(|point| point.time <= state.now()))
}

/// Finds clock problems, and stops expiry while dates are in doubt. Call it before any other request. `wall` is this host's clock.
/// It scans the audit trail, and writes nothing if the clock is sound.
pub async fn look(handle: &Handle, wall: Time) -> Result<Doubts, NodeError> {
    let is_behind = |state: &State| wall.plus(STEP_MS) < state.now();
    let is_doubtful =
        handle.read(|state| state.marks().clock_is_doubted() || is_behind(state) || !state.undated_vaults().is_empty());
    if !is_doubtful {
        return Ok(Doubts::default());
    }
    lead(handle).await?;
    if handle.read(is_behind) {
        // Any entry lets the log's clock go back if needed. This one is otherwise a no-op.
        let nothing = Command::RaiseVersion { to: 0 };
        handle.change(Actor::Cluster, None, nothing).await?;
    }
    let vaults = handle.read(State::undated_vaults);
    let is_to_stop = handle.read(|state| {
        let mut vaults = vaults.iter();
        state.marks().expiry_stopped.is_none() && vaults.any(|vault| misleads(state, *vault))
    });
    if is_to_stop {
        let stop = Command::StopExpiry { step: 0 };
        handle.change(Actor::Cluster, None, stop).await?;
    }
    Ok(Doubts { vaults })
}

/// Resolves clock problems as far as possible, with a worker if needed. `wall` is this host's clock, and `user` runs the command.
pub async fn settle(handle: &Handle, doubts: Doubts, wall: Time, user: u32) -> Result<(), NodeError> {
    if !doubts.vaults.is_empty() {
        compare(handle, &doubts.vaults).await?;
        let left = handle.read(State::undated_vaults);
        if !left.is_empty() {
            tracing::warn!(
                vaults = left.len(),
                "some points may have wrong dates, but their manifests could not be read yet"
            );
            return Ok(());
        }
    }
    if handle.read(|state| agrees(state, wall)) {
        confirm(handle, user).await?;
    }
    Ok(())
}

/// Confirms the clock on behalf of the user who runs the command.
async fn confirm(handle: &Handle, user: u32) -> Result<(), NodeError> {
    if !handle.read(|state| state.marks().clock_is_doubted()) {
        return Ok(());
    }
    // An operator may have confirmed it meanwhile.
    let by = Actor::Local { uid: user };
    handle.change_if_due(by, Command::ConfirmClock).await
}

/// Queues jobs that compare the dates of points with their manifests, and waits for them.
async fn compare(handle: &Handle, vaults: &[VaultId]) -> Result<(), NodeError> {
    let mut jobs: Vec<(JobId, u32)> = Vec::new();
    // Without the vault's key, the job would only wait. A command that lends the key also writes the catalogue, which compares the dates.
    let has_key = |vault: &&VaultId| handle.read(|state| state.vaults().get(*vault).is_some_and(Vault::has_key));
    for vault in vaults.iter().filter(has_key) {
        let command = handle.read(|state| pass::catalogue(*vault, state.now()));
        // There may be such a job already, or somebody is removing the vault.
        handle.change_if_due(Actor::Cluster, command).await?;
        jobs.extend(handle.read(|state| {
            let job = state.open_upkeep(*vault, false)?;
            Some((job, state.jobs().get(&job)?.attempts_made))
        }));
    }
    // Stop waiting after one failed attempt. The job is retried later.
    let has_ended = |state: &State| {
        jobs.iter().all(|(id, before)| {
            let job = state.jobs().get(id);
            job.is_none_or(|job| job.state.is_final() || job.running().is_none() && job.attempts_made > *before)
        })
    };
    let mut applied = handle.applied();
    let ending = async { while !handle.read(has_ended) && applied.changed().await.is_ok() {} };
    // After the timeout, the jobs continue in the background.
    let _ = tokio::time::timeout(PATIENCE, ending).await;
    Ok(())
}

/// The last large clock step, if unconfirmed, and when this process first saw it.
#[derive(Debug, Default)]
struct ClockStepTracker {
    step: Option<Time>,
    since: Duration,
}

impl ClockStepTracker {
    /// Whether there was no other step for a day.
    fn is_steady(&mut self, step: Option<Time>, now: Duration) -> bool {
        if step != self.step {
            *self = Self { step, since: now };
        }
        step.is_some() && now.saturating_sub(self.since) >= STEADY
    }
}

/// Confirms a clock step after a day without another one. Runs until dropped, for a standalone node that runs for months.
pub async fn keep(handle: &Handle, user: u32) {
    let (begun, mut watched) = (Instant::now(), ClockStepTracker::default());
    loop {
        tokio::time::sleep(LOOK).await;
        let step = handle.read(|state| {
            let is_doubted = state.marks().clock_is_doubted();
            is_doubted.then(|| state.clock_stepped_at().unwrap_or_default())
        });
        if watched.is_steady(step, begun.elapsed())
            && handle.read(State::undated_vaults).is_empty()
            && let Err(error) = confirm(handle, user).await
        {
            tracing::warn!(%error, "the clock could not be confirmed yet");
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tresor_coordinator_node::node::testing::TestNode;
    use tresor_coordinator_state::command::Outcome;
    use tresor_coordinator_state::testing::{Acts as _, MAIN, START};
    use tresor_vocabulary::counts::Counts;

    const DAY: i64 = 24 * 3600 * 1000;

    fn is_doubted(node: &TestNode) -> bool {
        node.read(|state| state.marks().clock_is_doubted())
    }

    /// Does what a command does when it starts the node at this time.
    async fn command(node: &TestNode, wall: Time) {
        let doubts = look(&node.handle, wall).await.unwrap();
        settle(&node.handle, doubts, wall, 7).await.unwrap();
    }

    #[tokio::test]
    async fn a_long_step_is_believed_once_another_command_finds_the_same_time_some_hours_later() {
        let mut node = TestNode::start();
        command(&node, START).await;
        assert_eq!(node.entries().len(), 1, "nothing is written where nothing is in doubt");
        node.does(Command::StopExpiry { step: 30 * DAY });
        // The cases: a second command after the same boot, a clock that is behind, and another long idle period.
        for wall in [START.plus(60_000), START.plus(-2 * DAY), START.plus(8 * DAY)] {
            command(&node, wall).await;
            assert!(is_doubted(&node), "{wall}");
        }
        command(&node, START.plus(DAY)).await;
        assert!(!is_doubted(&node));
        let by = node.read(|state| state.audit().last().unwrap().1.actor.clone());
        assert_eq!(by, Actor::Local { uid: 7 });
    }

    #[tokio::test]
    async fn who_has_made_the_step_itself_does_not_confirm_it() {
        let mut node = TestNode::start();
        node.does(Command::StopExpiry { step: 30 * DAY });
        node.advance(365 * DAY);
        let wall = START.plus(365 * DAY);
        let doubts = look(&node.handle, wall).await.unwrap();
        // A due backup was stamped with the wrong time before the clock check ran. Its leader logged the step first.
        node.does(Command::StopExpiry { step: 365 * DAY });
        settle(&node.handle, doubts, wall, 7).await.unwrap();
        assert!(is_doubted(&node));
    }

    #[tokio::test]
    async fn dates_are_compared_with_manifests_before_a_step_is_believed() {
        let mut node = TestNode::start();
        let worker = node.adds_worker("w1");
        node.makes_vault(MAIN, "main", worker);
        let item = node.protects("web", MAIN, None);
        node.does(Command::StopExpiry { step: 30 * DAY });
        node.makes_point(item, MAIN, worker);
        node.advance(DAY);
        let wall = START.plus(DAY);
        let handle = node.handle.clone();
        let doubts = look(&handle, wall).await.unwrap();
        assert!(doubts.needs_worker());
        let working = async {
            let job = loop {
                match node.read(|state| state.open_upkeep(MAIN, false)) {
                    Some(job) => break job,
                    None => tokio::task::yield_now().await,
                }
            };
            assert!(is_doubted(&node));
            node.does(State::dates_compared(MAIN));
            let counts = Counts::default();
            node.ends_well(job, worker, Outcome::Done { counts });
        };
        let (settled, ()) = tokio::join!(settle(&handle, doubts, wall, 7), working);
        settled.unwrap();
        assert!(!is_doubted(&node));
        assert!(!look(&handle, wall).await.unwrap().needs_worker());
    }

    #[test]
    fn who_serves_a_home_believes_a_step_after_a_day_without_another() {
        let hours = |hours: u64| Duration::from_secs(hours * 3600);
        let mut watched = ClockStepTracker::default();
        assert!(!watched.is_steady(None, hours(100)), "nothing is doubted");
        assert!(!watched.is_steady(Some(START), hours(101)));
        assert!(!watched.is_steady(Some(START.plus(-DAY)), hours(120)), "it went back");
        assert!(!watched.is_steady(Some(START.plus(-DAY)), hours(143)));
        assert!(watched.is_steady(Some(START.plus(-DAY)), hours(144)));
    }
}
