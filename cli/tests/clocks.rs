//! Homes that rest for months, and whose clocks are wrong: what dates their points have, and what is removed.

use jiff::{Timestamp, ToSpan as _};

use crate::common::node::{Node, until};
use crate::common::{Ran, Site, noise, program};
use serde_json::Value;
use tresor_testkit::released::FIRST;

/// A machine whose clock shows what a test wants.
struct Machine {
    site: Site,
    library: String,
    began: Timestamp,
}

impl Machine {
    fn new() -> Self {
        let site = Site::new();
        let library = site.clock_library();
        Self {
            site,
            library,
            began: Timestamp::now(),
        }
    }

    /// Makes the clock show the time after so many days.
    fn on<'m>(&'m self, seconds: &'m str) -> [(&'m str, &'m str); 2] {
        [("LD_PRELOAD", &self.library), ("TEST_CLOCK_AHEAD", seconds)]
    }

    fn run(&self, day: i64, args: &[&str]) -> Ran {
        let seconds = (day * 24 * 3600).to_string();
        let mut command = self.site.command(args);
        Ran::new(args, command.envs(self.on(&seconds)).output().unwrap())
    }

    fn json(&self, day: i64, args: &[&str]) -> Value {
        let ran = self.run(day, &[&["--json"], args].concat());
        assert_eq!(ran.code, 0, "{ran}");
        ran.value()
    }

    /// Backs a disk up that has other bytes on each day. Returns the point.
    fn back_up(&self, day: i64) -> String {
        self.back_up_by(day, day)
    }

    /// As [`Self::back_up`], with a clock that shows another day.
    fn back_up_by(&self, clock: i64, day: i64) -> String {
        let image = self.site.file("web.img", noise(day.cast_unsigned(), 300_000));
        self.json(clock, &["backup", &image])["point"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    /// The days of all points, the newest first.
    fn days(&self, clock: i64) -> Vec<i64> {
        let points = self.json(clock, &["point", "list"]);
        let points = points["points"].as_array().unwrap().iter();
        let days = points.map(|point| {
            let time: Timestamp = point["time"].as_str().unwrap().parse().unwrap();
            (time.as_second() - self.began.as_second() + 60) / (24 * 3600)
        });
        days.collect()
    }

    /// Expects the disk as it was on a day.
    fn gives(&self, clock: i64, point: &str, day: i64) {
        let back = self.site.text("back.img");
        self.json(clock, &["restore", point, "--to", &back, "--overwrite"]);
        let is_it = std::fs::read(&back).unwrap() == noise(day.cast_unsigned(), 300_000);
        assert!(is_it, "{point} is not the disk of day {day}");
    }

    /// Serves the home for as long as it takes to let expire what does.
    fn serve(&self, day: i64) {
        self.serve_until(day, || true);
    }

    /// The same, and longer if a busy machine has not let something expire by then.
    fn serve_until(&self, day: i64, has_expired: impl FnMut() -> bool) {
        let seconds = (day * 24 * 3600).to_string();
        let node = Node::start_in(&self.site, &self.on(&seconds));
        tresor_testkit::wait::observe_blocking(std::time::Duration::from_secs(4));
        until("it has expired", has_expired);
        node.stop();
    }
}

#[test]
fn a_home_of_one_backup_a_month_gives_each_month_back_and_a_policy_keeps_it() {
    let machine = Machine::new();
    let months = [0, 31, 62, 93, 124, 155];
    for day in months {
        machine.back_up(day);
    }
    let newest_first: Vec<i64> = months.into_iter().rev().collect();
    assert_eq!(machine.days(155), newest_first);
    for day in months {
        let after = machine.began + (day * 24 + 10 * 24).hours();
        machine.gives(156, &format!("web@{after}"), day);
    }
    let policy = ["policy", "create", "yearly", "--retention", "monthly 12", "--yes"];
    machine.json(156, &policy);
    machine.json(156, &["item", "protect", "web", "--policy", "yearly"]);
    machine.serve(157);
    assert_eq!(machine.days(157), newest_first);
    let status = machine.run(157, &["status"]);
    assert!(!status.stdout.contains("confirm-clock"), "{status}");
}

#[test]
fn a_command_with_the_clock_a_year_ahead_changes_no_later_date() {
    let machine = Machine::new();
    for day in [0, 1] {
        machine.back_up(day);
    }
    machine.back_up_by(367, 2);
    for day in [3, 4] {
        machine.back_up(day);
        machine.gives(day, "web", day);
    }
    // The one whose clock was wrong lies where it was made.
    let days = machine.days(4);
    assert_eq!((days[0], days[1], days[3], days[4]), (4, 3, 1, 0), "{days:?}");
    assert!((1..=3).contains(&days[2]), "{days:?}");
    machine.gives(4, &format!("web@{}", machine.began + 36.hours()), 1);
}

#[test]
#[ignore = "long tier"]
fn long_what_was_removed_goes_only_when_a_second_command_finds_that_its_time_is_over() {
    let machine = Machine::new();
    let first = machine.back_up(0);
    machine.back_up(1);
    machine.json(1, &["point", "remove", &first]);
    // One command with a wrong clock.
    machine.serve(400);
    machine.json(2, &["point", "undelete", &first]);
    machine.json(2, &["point", "remove", &first]);
    // The time is over in truth: the first command after it is not believed, the second is.
    machine.serve(20);
    machine.json(20, &["point", "show", &first]);
    machine.serve_until(21, || machine.run(21, &["point", "show", &first]).code == 4);
    let gone = machine.run(21, &["--json", "point", "undelete", &first]);
    assert_eq!(gone.code, 4, "{gone}");
}

#[test]
#[ignore = "long tier"]
fn long_what_is_kept_until_a_day_outlives_a_command_that_shows_a_later_one() {
    let machine = Machine::new();
    let last_day = (machine.began + (30 * 24).hours()).to_string();
    let image = machine.site.file("web.img", noise(0, 300_000));
    machine.json(0, &["backup", &image, "--keep-until", &last_day]);
    machine.back_up(1);
    machine.json(1, &["policy", "create", "one", "--retention", "last 1", "--yes"]);
    machine.json(1, &["item", "protect", "web", "--policy", "one"]);
    // With the right clock, with a wrong one, and with one that nobody has confirmed yet.
    for day in [2, 400, 3, 40] {
        machine.serve(day);
        let now = if day == 400 { 3 } else { day };
        assert_eq!(machine.days(now), [1, 0], "served on day {day}");
    }
    machine.serve_until(41, || machine.days(41) == [1]);
    assert_eq!(machine.days(41), [1]);
}

#[test]
#[ignore = "long tier"]
fn long_points_that_the_first_release_dated_wrongly_get_the_dates_of_their_manifests() {
    let first = FIRST.program();
    // A home that rested, and one whose second command had a clock that was a year ahead.
    for (clocks, days) in [([0, 31, 62, 93], [0, 31, 62, 93]), ([0, 366, 2, 3], [0, 1, 2, 3])] {
        let mut machine = Machine::new();
        machine.site.program = first.clone();
        for (clock, day) in clocks.into_iter().zip(days) {
            machine.back_up_by(clock, day);
        }
        let now = days[3] + 1;
        let wrong = machine.days(now);
        assert!(
            wrong[0] == wrong[1] && wrong[1] == wrong[2],
            "the fault is there: {wrong:?}"
        );
        machine.site.program = program();
        // The first look finds them mended.
        machine.gives(
            now,
            &format!("web@{}", machine.began + (days[2] * 24 + 1).hours()),
            days[2],
        );
        machine.gives(now, "web", days[3]);
        let mended = machine.days(now);
        for day in [days[0], days[2], days[3]] {
            assert!(mended.contains(&day), "{mended:?}");
        }
    }
}
