//! The cluster's clock. The leader keeps it, and stamps the log's entries.
//!
//! A stamp is the stamp before plus the monotonic time since then, corrected slowly towards the leader's wall clock. So if the wall clock jumps,
//! the cluster's clock does not. Instead there is an alarm, and nothing expires until a person has looked. Pure: all clocks are arguments.
//!
//! A program cannot tell two cases apart: all coordinators were off for a while, or the wall clock of the starting one is wrong. In the first
//! case backups have to go on. So after a start the stamps follow the wall clock at once, and only a jump beyond [`ABSENCE_MS`] raises the
//! alarm. A smaller wrong jump does no lasting harm, because points that it hides can be shown again for as long (`crate::state::UNDO_MS`).
//!
//! After a start the stamps follow the wall clock even while the alarm is on. Otherwise all points after a second rest
//! would have the same date, and a restore by date would return the wrong one. Nothing expires meanwhile.
//!
//! **After a cluster was off**, its leader believes the clock again without a person ([`Agreement`]). A bad time server may have
//! set every clock a year ahead meanwhile, and no program can tell. So a wrong clock costs data only if it lasts for eight days:
//! - For a day nothing expires. During that day, every clock that the leader hears has to agree with the log's time.
//!   The leader's monotonic clock measures the day, and a new or restarted leader begins it again.
//! - For seven more days, retention removes only points that can be shown again, and no point is given up ([`crate::lead::pass::expired_points`]).
//! - If somebody corrects a clock in these days, it steps. Each step raises the alarm, even if another one is in doubt.
//!
//! This counts only for times without a leader. If a leader saw a clock step, that clock was wrong before the step, or is wrong now. The audit
//! trail knows the difference ([`State::has_only_rested`](crate::state::State::has_only_rested)), so the rule also holds after a change of leaders.
//!
//! **A home** has only its own clock, and mostly rests. Each command is a new leader, and a sleeping machine stops its monotonic
//! clock. So the stamps follow the wall clock whenever it is later. They go back with it if the log shows that an earlier clock
//! was ahead ([`State::clock_was_ahead`](crate::state::State::clock_was_ahead)). So a point has the date that a person would give
//! it. Expiry believes a long step only when another command has found the same time (`process::clock`).

use std::time::Duration;

use crate::state::UNDO_MS;
use crate::state::entry::Time;

/// A step of the wall clock that raises the alarm while this process leads, milliseconds.
pub const STEP_MS: i64 = 3600 * 1000;
/// A step over a time without a leader that raises it, milliseconds.
pub const ABSENCE_MS: i64 = UNDO_MS;
/// A leader whose wall clock differs by more from the median of the members' does not look at it, milliseconds.
pub const DIFFERENCE_MS: i64 = 60 * 1000;
/// After how long without another step a long one is believed, where no person has said that the clock is right. By then whatever sets clocks has done so.
pub const STEADY: Duration = Duration::from_secs(24 * 3600);
/// An [`Agreement`] that has lasted counts as one of so many milliseconds from then on: an hour short of a day.
const LASTED_MS: u64 = 23 * 3600 * 1000;
/// Stamps follow the wall clock by an eighth of the time that passes. They run 12.5 % faster or slower until they meet it.
const DRAW: i64 = 8;

/// What to stamp with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// The time of the entry.
    pub now: Time,
    /// The alarm to raise first: by how much the wall clock is off, milliseconds.
    pub alarm: Option<i64>,
    /// It is earlier than the stamp before: the log has to be told first.
    pub is_back: bool,
}

/// Keeps the stamps of one leadership.
#[derive(Debug, Clone)]
pub struct Clock {
    last: Time,
    last_ms: u64,
    /// No wall clock was believed since the leadership began.
    fresh: bool,
    /// A difference that a person has seen and accepted, or that has raised the alarm already.
    known_off: i64,
    was_stopped: bool,
    /// Of a home whose clock stepped forward while this process ran: the time that it would have without the step.
    without_step: Option<Time>,
}

impl Clock {
    /// Begins a leadership: `last` is the newest stamp in the log, `now_ms` the monotonic clock.
    pub fn new(last: Time, now_ms: u64) -> Self {
        Self {
            last,
            last_ms: now_ms,
            fresh: true,
            known_off: 0,
            was_stopped: false,
            without_step: None,
        }
    }

    /// Returns the next stamp. `wall` is this machine's wall clock. `off_median` is the median of the other members'
    /// wall clocks, minus this one. `stopped` says whether the alarm is on.
    pub fn stamp(&mut self, now_ms: u64, wall: Time, off_median: i64, stopped: bool) -> Stamp {
        let (passed, expected) = self.pass(now_ms);
        let off = wall.0.saturating_sub(expected.0);
        let confirmed = self.was_stopped && !stopped;
        self.was_stopped = stopped;
        // Without an earlier stamp there is nothing else to follow.
        let trusted = off_median.saturating_abs() <= DIFFERENCE_MS || self.last == Time(0);
        let fresh = trusted && std::mem::take(&mut self.fresh);
        let mut alarm = None;
        let now = if !trusted {
            expected
        } else if confirmed {
            // A person has looked, so the wall clock is right or as they want it. Or all clocks agreed for a day after
            // a rest. Stamps never go back here; they run slower.
            self.known_off = off.min(0);
            expected.max(wall)
        } else if fresh && off >= 0 {
            // Nothing comes before the first stamp, so there was no time without a leader.
            if off > ABSENCE_MS && self.last != Time(0) {
                alarm = Some(off);
            }
            wall
        } else {
            let strange = off.saturating_sub(self.known_off).saturating_abs() > STEP_MS;
            if strange {
                // Report another step while one is in doubt, because confirming the first says nothing about the second. A clock that returns is no new step.
                alarm = (!stopped || off.saturating_abs() > STEP_MS).then_some(off);
                self.known_off = off;
            }
            if strange || stopped || off.saturating_abs() > STEP_MS {
                expected
            } else {
                expected.plus(off.clamp(-passed / DRAW, passed / DRAW))
            }
        };
        self.last = self.last.max(now);
        Stamp {
            now: self.last,
            alarm,
            is_back: false,
        }
    }

    /// The next stamp of a home. `was_ahead` says whether the log tells that its clock was ahead before, where `wall` is earlier than it should be.
    pub fn stamp_at_home(
        &mut self,
        now_ms: u64,
        wall: Time,
        stopped: bool,
        was_ahead: impl FnOnce(Time) -> bool,
    ) -> Stamp {
        let (passed, expected) = self.pass(now_ms);
        let off = wall.0.saturating_sub(expected.0);
        if self.was_stopped && !stopped {
            // The person who looked knows about it.
            self.known_off = off.min(0);
        }
        self.was_stopped = stopped;
        let fresh = std::mem::take(&mut self.fresh);
        let mut stamp = Stamp {
            now: expected,
            alarm: None,
            is_back: false,
        };
        let before = self.without_step.map(|before| before.plus(passed));
        self.without_step = before;
        let is_undone = before.is_some_and(|before| wall.0.saturating_sub(before.0).saturating_abs() <= STEP_MS);
        if self.last == Time(0) || off > STEP_MS || fresh && off >= 0 {
            // While the process runs, a clock steps if somebody sets it, or if the machine has slept.
            let alarm_from = if fresh { ABSENCE_MS } else { STEP_MS };
            // Report a long step even while an earlier one is in doubt. Confirming that one must not confirm this one.
            let is_told = off > ABSENCE_MS || off > alarm_from && !stopped;
            // Nothing comes before the first stamp.
            stamp.alarm = (is_told && self.last != Time(0)).then_some(off);
            stamp.now = wall;
            self.known_off = 0;
            if off > STEP_MS && self.last != Time(0) {
                self.without_step = before.or(Some(expected));
            }
        } else if off >= -STEP_MS {
            stamp.now = expected.plus(off.clamp(-passed / DRAW, passed / DRAW));
            self.known_off = 0;
        } else if is_undone || off.saturating_sub(self.known_off).saturating_abs() > STEP_MS {
            if is_undone || was_ahead(wall) {
                stamp.is_back = true;
                stamp.now = wall;
                self.known_off = 0;
                self.without_step = None;
            } else {
                // The clock is behind, so the last stamp is nearer to the truth.
                stamp.alarm = (!stopped).then_some(off);
                self.known_off = off;
            }
        }
        self.last = stamp.now;
        stamp
    }

    /// How much time has passed since the stamp before, and what the next one is by that alone.
    fn pass(&mut self, now_ms: u64) -> (i64, Time) {
        let passed = i64::try_from(now_ms.saturating_sub(self.last_ms)).unwrap_or(i64::MAX);
        self.last_ms = now_ms;
        (passed, self.last.plus(passed))
    }
}

/// Since when all clocks of a cluster have shown the log's time.
#[derive(Debug, Clone, Copy, Default)]
pub struct Agreement {
    since: Option<u64>,
}

impl Agreement {
    /// Whether they have for a day. Once they have, the answer is yes once an hour, so that who asks may look at more before it believes them.
    ///
    /// `coordinators` has the clocks of all coordinators that were heard, including this one, and `workers` those of workers. Each is
    /// minus the log's time, in milliseconds. `members` is the number of coordinators in the cluster. Too few clocks agree on nothing.
    pub fn has_lasted(
        &mut self,
        now_ms: u64,
        coordinators: &[i64],
        workers: impl IntoIterator<Item = i64>,
        members: usize,
    ) -> bool {
        let mut clocks = coordinators.iter().copied().chain(workers);
        if coordinators.len() * 2 <= members || clocks.any(|off| off.saturating_abs() > STEP_MS) {
            self.since = None;
            return false;
        }
        let since = *self.since.get_or_insert(now_ms);
        let has_lasted = Duration::from_millis(now_ms.saturating_sub(since)) >= STEADY;
        if has_lasted {
            self.since = Some(now_ms.saturating_sub(LASTED_MS));
        }
        has_lasted
    }
}

/// The median of the members' wall clocks minus ours: our own difference, 0, counts too. Of an even number the one farther from ours: where two clocks
/// disagree and nobody else was heard of, neither is believed.
pub fn median(mut others: Vec<i64>) -> i64 {
    others.push(0);
    others.sort_unstable();
    let middle = others.len() / 2;
    let farther = |a: i64, b: i64| if a.saturating_abs() > b.saturating_abs() { a } else { b };
    match others.len() % 2 {
        1 => others[middle],
        _ => farther(others[middle], others[middle - 1]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T: i64 = 1_800_000_000_000;
    const HOUR: i64 = 3_600_000;

    fn started() -> Clock {
        let mut clock = Clock::new(Time(T), 0);
        assert_eq!(
            clock.stamp(0, Time(T), 0, false),
            Stamp {
                now: Time(T),
                alarm: None,
                is_back: false,
            }
        );
        clock
    }

    #[test]
    fn the_first_stamp_of_a_log_is_the_wall_clocks_and_no_alarm() {
        let mut clock = Clock::new(Time(0), 5);
        let first = Stamp {
            now: Time(T),
            alarm: None,
            is_back: false,
        };
        assert_eq!(clock.stamp(7, Time(T), 0, false), first);
    }

    #[test]
    fn stamps_follow_no_jump_that_nobody_has_confirmed() {
        let mut clock = started();
        let mut last = Time(T);
        for (ms, wall) in [
            (10, T - 10 * HOUR),
            (20, T + 10 * HOUR),
            (20, 0),
            (5, i64::MAX),
            (30, i64::MIN),
        ] {
            let stamp = clock.stamp(ms, Time(wall), 0, false);
            assert!(stamp.now >= last, "{stamp:?}");
            assert!(stamp.now.0 < T + 1000, "{stamp:?}");
            last = stamp.now;
        }
    }

    #[test]
    fn a_small_difference_is_made_up_slowly() {
        let mut clock = started();
        let stamp = clock.stamp(8000, Time(T + 8000 + 30_000), 0, false);
        assert_eq!(stamp.now, Time(T + 9000));
        assert_eq!(stamp.alarm, None);
        let behind = started().stamp(8000, Time(T - 30_000), 0, false);
        assert_eq!(behind.now, Time(T + 7000));
    }

    #[test]
    fn a_step_over_an_hour_raises_the_alarm_once_and_is_not_followed_until_confirmed() {
        for step in [10 * 365 * 24 * HOUR, -10 * 365 * 24 * HOUR] {
            let mut clock = started();
            let stamp = clock.stamp(1000, Time(T + 1000 + step), 0, false);
            assert_eq!(stamp.alarm, Some(step));
            assert_eq!(stamp.now, Time(T + 1000));
            let stamp = clock.stamp(2000, Time(T + 2000 + step), 0, true);
            assert_eq!((stamp.now, stamp.alarm), (Time(T + 2000), None));
            let stamp = clock.stamp(3000, Time(T + 3000 + step), 0, false);
            assert_eq!((stamp.now, stamp.alarm), (Time(T + 3000 + step.max(0)), None));
            let stamp = clock.stamp(4000, Time(T + 4000 + step), 0, false);
            assert_eq!(stamp.alarm, None, "a person has seen it");
        }
    }

    #[test]
    fn a_night_without_a_leader_is_followed_at_once_and_years_raise_the_alarm() {
        let stamp = Clock::new(Time(T), 5).stamp(5, Time(T + 10 * HOUR), 0, false);
        assert_eq!((stamp.now, stamp.alarm), (Time(T + 10 * HOUR), None));
        let years = 10 * 365 * 24 * HOUR;
        let stamp = Clock::new(Time(T), 5).stamp(5, Time(T + years), 0, false);
        assert_eq!((stamp.now, stamp.alarm), (Time(T + years), Some(years)));
        let stamp = Clock::new(Time(T), 5).stamp(5, Time(T - years), 0, false);
        assert_eq!((stamp.now, stamp.alarm), (Time(T), Some(-years)));
    }

    #[test]
    fn one_start_a_month_is_stamped_with_its_own_month_though_nobody_confirms_a_clock() {
        let month = 30 * 24 * HOUR;
        let (mut last, mut stopped) = (Time(T), false);
        for number in 1..=6 {
            let wall = Time(T + number * month);
            let mut clock = Clock::new(last, 0);
            let stamp = clock.stamp(10, wall, 0, stopped);
            assert_eq!(stamp.now, wall);
            assert!(stamp.alarm.is_some(), "each rest is told");
            stopped = true;
            // What follows in the same process goes on from there.
            let next = clock.stamp(1010, wall.plus(1000), 0, stopped);
            assert_eq!((next.now, next.alarm), (wall.plus(1000), None));
            last = next.now;
        }
    }

    #[test]
    fn a_leader_whose_clock_differs_from_the_others_does_not_look_at_it() {
        let mut clock = Clock::new(Time(T), 0);
        let stamp = clock.stamp(1000, Time(T + 20 * HOUR), -20 * HOUR, false);
        assert_eq!((stamp.now, stamp.alarm), (Time(T + 1000), None));
        // Set right by its owner, it is followed as after a start.
        let stamp = clock.stamp(2000, Time(T + 2 * HOUR), 5, false);
        assert_eq!((stamp.now, stamp.alarm), (Time(T + 2 * HOUR), None));
    }

    #[test]
    fn a_step_is_told_also_while_another_one_is_in_doubt_and_a_clock_that_comes_back_is_none() {
        let mut clock = Clock::new(Time(T), 0);
        assert!(clock.stamp(0, Time(T + 30 * 24 * HOUR), 0, false).alarm.is_some());
        let rested = T + 30 * 24 * HOUR;
        let steps: [(u64, i64, Option<i64>); 5] = [
            (1, 0, None),
            (2, 5, Some(5 * HOUR)),
            (3, 5, None),
            (4, 0, None),
            (5, -5, Some(-5 * HOUR)),
        ];
        for (ms, off, alarm) in steps {
            let stamp = clock.stamp(ms, Time(rested + ms.cast_signed() + off * HOUR), 0, true);
            assert_eq!(stamp.alarm, alarm, "{ms}");
            assert_eq!(stamp.now, Time(rested + ms.cast_signed()), "{ms}");
        }
    }

    #[test]
    fn clocks_are_believed_after_a_day_in_which_none_of_them_showed_another_time() {
        const DAY: u64 = 24 * HOUR.cast_unsigned();
        const AN_HOUR: u64 = HOUR.cast_unsigned();
        let mut agreement = Agreement::default();
        assert!(!agreement.has_lasted(5, &[0, 90_000], [-7], 3));
        assert!(!agreement.has_lasted(DAY + 4, &[0, 90_000], [-7], 3));
        assert!(agreement.has_lasted(DAY + 5, &[0, 90_000], [-7], 3));
        assert!(!agreement.has_lasted(DAY + 6, &[0, 90_000], [-7], 3), "once an hour");
        assert!(agreement.has_lasted(DAY + 5 + AN_HOUR, &[0], [], 1));
        let wrong: [(&[i64], &[i64], usize); 5] = [
            (&[2 * HOUR], &[], 1),
            (&[0, 0, -2 * HOUR], &[], 3),
            (&[0, 0], &[i64::MAX], 3),
            (&[0], &[0, 0], 2),
            (&[0], &[], 3),
        ];
        for (coordinators, workers, members) in wrong {
            let workers = || workers.iter().copied();
            let mut agreement = Agreement::default();
            assert!(!agreement.has_lasted(0, &[0, 0, 0], [], members));
            assert!(!agreement.has_lasted(DAY, coordinators, workers(), members));
            assert!(
                !agreement.has_lasted(DAY + 1, &[0, 0, 0], [], members),
                "the day begins anew"
            );
            assert!(!agreement.has_lasted(2 * DAY, &[0, 0, 0], [], members));
            assert!(agreement.has_lasted(2 * DAY + 1, &[0, 0, 0], [], members));
        }
    }

    #[test]
    fn the_median_counts_our_own_clock() {
        assert_eq!(median(vec![]), 0);
        assert_eq!(median(vec![500]), 500);
        assert_eq!(median(vec![100_000, 100_020]), 100_000);
        assert_eq!(median(vec![100_000, -3]), 0);
        assert_eq!(median(vec![-5, -7, -90_000, -91_000]), -7);
        assert_eq!(median(vec![-5, -7, -90_000]), -7);
        assert_eq!(median(vec![90_000]), 90_000);
    }
}
