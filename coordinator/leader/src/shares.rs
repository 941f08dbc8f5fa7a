//! Divides the limit of a store or a host among the workers that use it. Pure. The leader keeps the shares in memory.
//!
//! A worker's share, in millionths, follows its demand: its number of jobs in the log, or the number that it reports if that is higher.
//! The log does not know about ranges read for other workers' jobs, index slots being rebuilt, or attempts that outlive their lease.
//! Without the report, a worker with only such work would get no share and wait for ever.
//!
//! **The shares in use never exceed the whole limit**, even if messages are lost and workers come and go:
//!
//! 1. A worker uses a share only if a heartbeat was answered within the last length of a lease. Its own clock counts
//!    from when it sent that heartbeat. Afterwards it uses none until the next answer.
//! 2. Each heartbeat reports the share that the worker uses. The answer has the share from then on. Until the worker
//!    reports the new one, it may use either. So the larger one counts as held (`Holding`).
//! 3. A share grows only by what nobody holds. If a share has to shrink, the worker hears so with its next heartbeat.
//!    The difference is free when a later heartbeat confirms it, or after a whole lease without news (1).
//! 4. A new leader does not know the shares. For the length of a lease it raises no share above what its worker
//!    reports, except for limits that are newer than itself. After that, every unreported share has ended (1). An old
//!    leader that has not noticed the change gives no shares, because each answer needs a barrier that it cannot pass.
//!
//! One case remains. If a limit is removed and made again during a change of leaders, a worker that heard of neither
//! uses its old share until its lease ends.
//!
//! The number of jobs that a worker reports decides only how much it wants. So a wrong number cannot make the sum larger.
//!
//! Leases rely on clocks with about the same rate, and `MARGIN_MS` covers the drift. A share moves within one heartbeat of each
//! worker. The holders send an early one when the rounded demand changes.

use std::collections::BTreeMap;

use tresor_coordinator_state::limits::LimitSubject;
use tresor_vocabulary::ids::WorkerId;

#[doc(hidden)]
pub use crate::released::shares::*;

/// The whole limit, in millionths.
pub const WHOLE: u32 = 1_000_000;
/// Allowance for clock drift over one lease and for rounding, in milliseconds.
pub(crate) const MARGIN_MS: u64 = 1000;

/// One incarnation of a worker. An earlier incarnation may still run for a while.
pub(crate) type Holder = (WorkerId, [u8; 16]);

/// A worker's heartbeat report about one limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReportedShare {
    /// The share that the worker enforces now.
    pub share: u32,
    /// The worker's number of tasks under the limit. 0 from workers that do not report it.
    pub uses: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Holding {
    share: u32,
    /// As last reported.
    uses: u32,
    /// Expiry, by the leader's clock.
    until: u64,
}

#[derive(Debug, Clone, Copy)]
pub struct SharedLimit<'a> {
    pub subject: &'a LimitSubject,
    pub since: u64,
    /// Running jobs under the limit, per worker.
    pub jobs: &'a BTreeMap<WorkerId, u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareGrant {
    /// The share that the worker must enforce from now on.
    pub share: u32,
    /// The worker is due more than this, but others still hold it. The worker should ask again soon.
    pub is_pending: bool,
}

/// Shares of all limits that workers share, as the leader knows them.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Shares {
    /// When all shares from earlier leaders have expired. None means one lease after the first heartbeat.
    known_from: Option<u64>,
    /// The last log index when this leader began. No earlier leader gave out shares of limits created after it.
    began: Option<u64>,
    held: BTreeMap<LimitSubject, BTreeMap<Holder, Holding>>,
}

impl Shares {
    /// Answers a worker's heartbeat. `lease` is the lease duration in milliseconds.
    pub(crate) fn exchange(
        &mut self,
        shared: SharedLimit<'_>,
        holder: Holder,
        said: ReportedShare,
        now: u64,
        lease: u64,
    ) -> ShareGrant {
        let known_from = *self.known_from.get_or_insert(now + lease + MARGIN_MS);
        let SharedLimit { subject, since, jobs } = shared;
        let is_known = now >= known_from || self.began.is_some_and(|began| since > began);
        let held = self.held.entry(subject.clone()).or_default();
        held.retain(|_, holding| holding.until > now && (holding.share > 0 || holding.uses > 0));
        let its = jobs.get(&holder.0).copied().unwrap_or(0).max(said.uses.into());
        let all = rounded_demand(its + working_elsewhere(held, jobs, holder.0));
        let wanted = match all {
            0 => 0,
            all => u32::try_from(u64::from(WHOLE) * its / all).unwrap_or(WHOLE),
        };
        let others: u64 = held
            .iter()
            .filter(|(other, _)| **other != holder)
            .map(|(_, holding)| u64::from(holding.share))
            .sum();
        let free = u32::try_from(u64::from(WHOLE).saturating_sub(others)).unwrap_or(0);
        let most = if is_known { free } else { free.min(said.share) };
        let share = wanted.min(most);
        let holding = Holding {
            share: share.max(said.share),
            uses: said.uses,
            until: now + lease + MARGIN_MS,
        };
        held.insert(holder, holding);
        ShareGrant {
            share,
            is_pending: share < wanted,
        }
    }

    /// For a standalone node, where no earlier shares exist.
    pub(crate) fn of_one_process() -> Self {
        Self {
            known_from: Some(0),
            began: None,
            held: BTreeMap::new(),
        }
    }

    /// For a leader elected at `now`, after log index `entry`.
    pub(crate) fn of_new_leader(now: u64, lease: u64, entry: u64) -> Self {
        Self {
            known_from: Some(now + lease + MARGIN_MS),
            began: Some(entry),
            held: BTreeMap::new(),
        }
    }
}

/// Rounds a number of tasks up to four significant bits, so numbers up to 16 stay exact.
///
/// In a busy cluster, most starts and ends of jobs then change no other worker's share. At most a ninth of a limit stays unused for that.
pub fn rounded_demand(tasks: u64) -> u64 {
    let step = 1 << tasks.checked_ilog2().unwrap_or(0).saturating_sub(3);
    tasks.next_multiple_of(step)
}

/// The number of tasks under a limit on workers other than `this`.
fn working_elsewhere(held: &BTreeMap<Holder, Holding>, jobs: &BTreeMap<WorkerId, u64>, this: WorkerId) -> u64 {
    let mut working = jobs.clone();
    for ((worker, _), holding) in held {
        let known = working.entry(*worker).or_default();
        *known = (*known).max(holding.uses.into());
    }
    working.remove(&this);
    working.values().sum()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LEASE: u64 = 30_000;

    fn store() -> LimitSubject {
        LimitSubject::Store(String::from("s3://b"))
    }

    fn ask(shares: &mut Shares, holder: Holder, has: u32, jobs: &BTreeMap<WorkerId, u64>, now: u64) -> ShareGrant {
        let said = ReportedShare { share: has, uses: 0 };
        says(shares, holder, said, jobs, now)
    }

    fn says(
        shares: &mut Shares,
        holder: Holder,
        said: ReportedShare,
        jobs: &BTreeMap<WorkerId, u64>,
        now: u64,
    ) -> ShareGrant {
        let subject = store();
        let shared = SharedLimit {
            subject: &subject,
            since: 5,
            jobs,
        };
        shares.exchange(shared, holder, said, now, LEASE)
    }

    /// A model worker: it enforces its last granted share for one lease, counted from its request.
    #[derive(Debug, Clone, Copy, Default)]
    struct Acting {
        share: u32,
        until: u64,
    }

    impl Acting {
        fn share(&self, now: u64) -> u32 {
            if now < self.until { self.share } else { 0 }
        }
    }

    #[derive(Debug, Clone)]
    enum Step {
        /// Sets a worker's jobs in the log, and its reported tasks.
        Jobs {
            worker: usize,
            jobs: u64,
            uses: u32,
        },
        /// A heartbeat arrives `late` after it was sent, and its response may be lost.
        Beat {
            worker: usize,
            late: u64,
            is_answered: bool,
        },
        Wait(u64),
        Leader,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            (0..3_usize, 0..5_u64, 0..5_u32).prop_map(|(worker, jobs, uses)| Step::Jobs { worker, jobs, uses }),
            (0..3_usize, prop_oneof![Just(0), 0..5000_u64], prop::bool::weighted(0.8)).prop_map(
                |(worker, late, is_answered)| Step::Beat {
                    worker,
                    late,
                    is_answered
                }
            ),
            (0..12_000_u64).prop_map(Step::Wait),
            Just(Step::Leader),
        ];
        prop::collection::vec(step, 1..200)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]
        #[test]
        fn shares_of_three_workers_never_come_to_more_than_the_whole_and_whoever_works_gets_one(steps in steps()) {
            let mut shares = Shares::default();
            let mut jobs = BTreeMap::new();
            let mut uses = [0; 3];
            let mut acting = [Acting::default(); 3];
            let mut now = 0;
            // Finally, deliver all heartbeats for as long as a new leader waits, and a few more.
            let settling = (0..40_usize).flat_map(|_| {
                let beat = |worker| Step::Beat { worker, late: 0, is_answered: true };
                (0..3).map(beat).chain([Step::Wait(1000)])
            });
            for step in steps.into_iter().chain(settling) {
                match step {
                    Step::Jobs { worker, jobs: count, uses: working } => {
                        jobs.insert(WorkerId(worker as u64), count);
                        uses[worker] = working;
                    }
                    Step::Beat { worker, late, is_answered } => {
                        let (sent, share) = (now, acting[worker].share(now));
                        now += late;
                        let id = (WorkerId(worker as u64), [0; 16]);
                        let said = ReportedShare { share, uses: uses[worker] };
                        let given = says(&mut shares, id, said, &jobs, now);
                        if is_answered {
                            acting[worker] = Acting { share: given.share, until: sent + LEASE };
                        }
                    }
                    Step::Wait(ms) => now += ms,
                    Step::Leader => shares = Shares::default(),
                }
                let sum: u32 = acting.iter().map(|worker| worker.share(now)).sum();
                prop_assert!(sum <= WHOLE, "{sum}");
            }
            for worker in 0..3_usize {
                let is_working = uses[worker] > 0 || jobs.get(&WorkerId(worker as u64)).is_some_and(|jobs| *jobs > 0);
                prop_assert_eq!(acting[worker].share(now) > 0, is_working, "worker {}", worker);
            }
        }
    }

    #[test]
    fn who_works_without_a_job_of_the_log_gets_a_share_and_gives_it_back() {
        let mut shares = Shares::of_one_process();
        let (holder, helper) = ((WorkerId(1), [0; 16]), (WorkerId(2), [0; 16]));
        let jobs = BTreeMap::from([(holder.0, 1)]);
        let mut says = |holder, share, uses| {
            let given = super::tests::says(&mut shares, holder, ReportedShare { share, uses }, &jobs, 100_000);
            (given.share, given.is_pending)
        };
        assert_eq!(says(holder, 0, 1), (WHOLE, false), "a job is not counted twice");
        assert_eq!(says(helper, 0, 1), (0, true));
        assert_eq!(says(holder, WHOLE, 1), (WHOLE / 2, false));
        assert_eq!(says(holder, WHOLE / 2, 1), (WHOLE / 2, false));
        assert_eq!(says(helper, 0, 1), (WHOLE / 2, false));
        assert_eq!(says(helper, WHOLE / 2, 0), (0, false));
        assert_eq!(says(helper, 0, 0), (0, false));
        assert_eq!(says(holder, WHOLE / 2, 1), (WHOLE, false));
    }

    #[test]
    fn a_second_worker_gets_its_half_as_soon_as_the_first_has_let_go_of_it() {
        let mut shares = Shares::of_one_process();
        let (one, two) = (WorkerId(1), WorkerId(2));
        let mut jobs = BTreeMap::from([(one, 4)]);
        let now = 100_000;
        let ask = |shares: &mut Shares, worker, has, jobs: &BTreeMap<_, _>| {
            let given = super::tests::ask(shares, (worker, [0; 16]), has, jobs, now);
            (given.share, given.is_pending)
        };
        assert_eq!(ask(&mut shares, one, 0, &jobs), (WHOLE, false));
        jobs.insert(two, 4);
        assert_eq!(ask(&mut shares, two, 0, &jobs), (0, true));
        assert_eq!(ask(&mut shares, one, WHOLE, &jobs), (WHOLE / 2, false));
        assert_eq!(
            ask(&mut shares, two, 0, &jobs),
            (0, true),
            "the first may not have heard"
        );
        assert_eq!(ask(&mut shares, one, WHOLE / 2, &jobs), (WHOLE / 2, false));
        assert_eq!(ask(&mut shares, two, 0, &jobs), (WHOLE / 2, false));
    }

    #[test]
    fn one_more_job_in_a_busy_cluster_takes_nothing_from_other_workers() {
        let mut shares = Shares::of_one_process();
        let mut jobs: BTreeMap<WorkerId, u64> = (1..=61).map(|worker| (WorkerId(worker), 1)).collect();
        for worker in 1..=61 {
            assert_eq!(
                ask(&mut shares, (WorkerId(worker), [0; 16]), 0, &jobs, 0).share,
                WHOLE / 64
            );
        }
        jobs.insert(WorkerId(62), 1);
        let given = ask(&mut shares, (WorkerId(62), [0; 16]), 0, &jobs, 0);
        assert_eq!((given.share, given.is_pending), (WHOLE / 64, false));
        assert_eq!([0, 1, 16, 17, 64, 65].map(rounded_demand), [0, 1, 16, 18, 64, 72]);
    }

    #[test]
    fn what_a_silent_worker_held_is_free_after_a_lease() {
        let mut shares = Shares::of_one_process();
        let (one, two) = (WorkerId(1), WorkerId(2));
        let jobs = BTreeMap::from([(one, 1)]);
        ask(&mut shares, (one, [0; 16]), 0, &jobs, 100_000);
        let jobs = BTreeMap::from([(two, 1)]);
        let ask = |shares: &mut Shares, now| super::tests::ask(shares, (two, [0; 16]), 0, &jobs, now).share;
        assert_eq!(ask(&mut shares, 100_000 + LEASE), 0);
        assert_eq!(ask(&mut shares, 100_000 + LEASE + MARGIN_MS), WHOLE);
    }

    #[test]
    fn a_new_leader_takes_nothing_from_who_has_something() {
        let mut shares = Shares::default();
        let jobs = BTreeMap::from([(WorkerId(1), 1), (WorkerId(2), 1)]);
        let given = ask(&mut shares, (WorkerId(1), [0; 16]), WHOLE / 2, &jobs, 0);
        assert_eq!(given.share, WHOLE / 2);
        let given = ask(&mut shares, (WorkerId(2), [0; 16]), 0, &jobs, 0);
        assert_eq!((given.share, given.is_pending), (0, true));
        let given = ask(&mut shares, (WorkerId(2), [0; 16]), 0, &jobs, LEASE + MARGIN_MS);
        assert_eq!(given.share, WHOLE / 2, "the first was not heard of since");
    }

    #[test]
    fn a_limit_that_a_leader_saw_being_made_is_divided_at_once() {
        let jobs = BTreeMap::from([(WorkerId(1), 1)]);
        for (began, share) in [(4, WHOLE), (5, 0)] {
            let mut shares = Shares::of_new_leader(0, LEASE, began);
            assert_eq!(
                ask(&mut shares, (WorkerId(1), [0; 16]), 0, &jobs, 0).share,
                share,
                "{began}"
            );
        }
    }
}
