//! The cluster's clock, with which the leader timestamps log entries. This module is pure: all clocks are arguments.
//!
//! A timestamp is the previous one plus the elapsed monotonic time, slewed towards the leader's wall clock. If the wall clock steps,
//! the cluster's clock does not. The leader raises an alarm instead, and nothing expires until an operator confirms the clock.
//!
//! At startup, downtime of all coordinators looks the same as a wrong wall clock, and backups must go on after downtime.
//! So after a start, timestamps follow the wall clock at once, and only a jump beyond [`ABSENCE_MS`] raises the alarm.
//! A smaller wrong jump does no lasting harm: the points that it soft-deletes can be undeleted for as long (`tresor_coordinator_state::UNDO_MS`).
//!
//! After a start, timestamps follow the wall clock even while the alarm is on. Otherwise all points after a second downtime
//! would have the same date, and a restore by date would return the wrong one. Nothing expires meanwhile.
//!
//! **After cluster downtime**, the leader trusts the clock again without an operator ([`Agreement`]). A bad time server may have
//! set every clock a year ahead meanwhile, which no program can detect. So a wrong clock loses data only if it lasts for eight days:
//! - For one day nothing expires. During that day, every clock reported to the leader must agree with the log's time.
//!   The leader's monotonic clock measures the day, and a new or restarted leader starts it over.
//! - For seven more days, retention only soft-deletes points, and no point is purged ([`tresor_coordinator_leader::pass::expired_points`]).
//! - A clock that is corrected in these days steps. Each step raises the alarm, even if an earlier step is unconfirmed.
//!
//! This applies only to periods without a leader. If a leader saw a clock step, that clock was wrong before the step, or is wrong now. The state
//! records the difference ([`State::has_only_rested`](tresor_coordinator_state::State::has_only_rested)), so the rule survives a leader change.
//!
//! **A standalone node** has only its own clock, and is mostly down. Each command is a new leader, and a suspended host stops its monotonic
//! clock. So timestamps follow the wall clock whenever it is later. They also follow it back if the log shows that an earlier clock
//! was ahead ([`State::clock_was_ahead`](tresor_coordinator_state::State::clock_was_ahead)). A point thus has the date that the user expects.
//! Expiry trusts a long step only after another command has seen the same time (`process::clock`).

use std::time::Duration;

use tresor_coordinator_state::UNDO_MS;
use tresor_coordinator_state::entry::Time;

/// A larger wall clock step raises the alarm while this process leads, in milliseconds.
pub const STEP_MS: i64 = 3600 * 1000;
/// A larger step across a period without a leader raises the alarm, in milliseconds.
pub const ABSENCE_MS: i64 = UNDO_MS;
/// A leader ignores its wall clock if that differs from the members' median by more than this, in milliseconds.
pub const DIFFERENCE_MS: i64 = 60 * 1000;
/// An unconfirmed long step is trusted after this time without another step. By then time synchronisation has corrected the clocks.
pub const STEADY: Duration = Duration::from_secs(24 * 3600);
/// A completed [`Agreement`] is reset to this age, so it completes again an hour later.
const LASTED_MS: u64 = 23 * 3600 * 1000;
/// The slew rate: timestamps run up to an eighth (12.5 %) faster or slower until they meet the wall clock.
const DRAW: i64 = 8;

/// The timestamp for the next log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    pub now: Time,
    /// The wall clock's offset in milliseconds, if an alarm must be raised before the entry.
    pub alarm: Option<i64>,
    /// The timestamp is earlier than the previous one, so an entry must first set the log's clock back.
    pub is_back: bool,
}

/// Issues timestamps while this member leads.
#[derive(Debug, Clone)]
pub struct Clock {
    last: Time,
    last_ms: u64,
    /// No wall clock reading has been trusted since this member became leader.
    fresh: bool,
    /// An offset that an operator has accepted, or that has already raised the alarm.
    known_off: i64,
    was_stopped: bool,
    /// Standalone mode, after a forward clock step during this process: the time that it would be without the step.
    without_step: Option<Time>,
}

impl Clock {
    /// Starts the clock of a new leader. `last` is the newest timestamp in the log, and `now_ms` the monotonic clock.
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

    /// Returns the next timestamp. `wall` is this host's wall clock. `off_median` is the median offset of the members' wall clocks from it.
    /// `stopped` says whether the alarm is on.
    pub fn stamp(&mut self, now_ms: u64, wall: Time, off_median: i64, stopped: bool) -> Stamp {
        let (passed, expected) = self.pass(now_ms);
        let off = wall.0.saturating_sub(expected.0);
        let confirmed = self.was_stopped && !stopped;
        self.was_stopped = stopped;
        // Without an earlier timestamp, the wall clock is the only source.
        let trusted = off_median.saturating_abs() <= DIFFERENCE_MS || self.last == Time(0);
        let fresh = trusted && std::mem::take(&mut self.fresh);
        let mut alarm = None;
        let now = if !trusted {
            expected
        } else if confirmed {
            // An operator confirmed the wall clock, or all clocks agreed for a day after downtime. Timestamps never go back here; they run slower.
            self.known_off = off.min(0);
            expected.max(wall)
        } else if fresh && off >= 0 {
            // The first timestamp has no predecessor, so there was no period without a leader.
            if off > ABSENCE_MS && self.last != Time(0) {
                alarm = Some(off);
            }
            wall
        } else {
            let strange = off.saturating_sub(self.known_off).saturating_abs() > STEP_MS;
            if strange {
                // Report a second step while the first is unconfirmed: a confirmation covers only one. A clock that returns is no new step.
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

    /// Returns the next timestamp in standalone mode. If `wall` is earlier than expected, `was_ahead` says whether the log's clock was ahead.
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
            // The operator who confirmed the clock has accepted this offset.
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
            // While the process runs, the clock steps if somebody sets it, or if the host was suspended.
            let alarm_from = if fresh { ABSENCE_MS } else { STEP_MS };
            // Report a long step even while an earlier one is unconfirmed. Confirming that one must not confirm this one.
            let is_told = off > ABSENCE_MS || off > alarm_from && !stopped;
            // The first timestamp has no predecessor, so it is no step.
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
                // The wall clock is behind, so the last timestamp is more accurate.
                stamp.alarm = (!stopped).then_some(off);
                self.known_off = off;
            }
        }
        self.last = stamp.now;
        stamp
    }

    /// Returns the monotonic time since the previous timestamp, and the next timestamp without any correction.
    fn pass(&mut self, now_ms: u64) -> (i64, Time) {
        let passed = i64::try_from(now_ms.saturating_sub(self.last_ms)).unwrap_or(i64::MAX);
        self.last_ms = now_ms;
        (passed, self.last.plus(passed))
    }
}

/// Tracks how long all clocks of a cluster have agreed with the log's time.
#[derive(Debug, Clone, Copy, Default)]
pub struct Agreement {
    since: Option<u64>,
}

impl Agreement {
    /// Whether the clocks have agreed for a day. From then on it returns `true` once an hour, so the caller can repeat its further checks.
    ///
    /// `coordinators` (including this one) and `workers` hold the reported clock offsets from the log's time, in milliseconds.
    /// `members` is the number of coordinators in the cluster. Agreement needs the clocks of a majority of them.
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

/// The median offset of the members' wall clocks from ours, including our own offset of 0. For an even count, returns the middle
/// value farther from ours. So if only two clocks are known and they disagree, neither is trusted.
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
