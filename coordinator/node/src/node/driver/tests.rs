//! What a leader begins with, and what time it is to those that begin again and again.

mod rests;

use super::*;
use tresor_coordinator_raft::store::memory::Memory;
use tresor_coordinator_raft::store::{Membership as Members, Stamp};
use tresor_coordinator_state::testing::{Acts, MAIN, START, founding, item_id};
use tresor_vocabulary::ids::{PointId, WorkerId};

/// What the only member of a cluster knows of workers when it begins to lead.
fn known_at_first(is_embedded: bool) -> Presence {
    let stamp = Stamp {
        node: MemberId(1),
        cluster: [7; 16],
    };
    let members = Members::founding([(MemberId(1), Vec::new())]);
    let store = Store::create(Memory::new(), stamp, members).unwrap();
    let mut driver = Driver::open(Config::new(1), store).unwrap();
    if is_embedded {
        driver.set_embedded();
    }
    let leads = (1..100).any(|tick| {
        let now = ClockReading {
            ms: tick * TICK_MS,
            wall: START,
        };
        driver.tick(now);
        let did = driver.process(now).unwrap();
        did.leadership.is_some_and(|leadership| leadership.is_me)
    });
    assert!(leads);
    locked(&driver.presence()).clone()
}

#[test]
fn who_leads_beside_its_only_worker_knows_that_nobody_has_a_share_of_a_limit() {
    assert_eq!(known_at_first(true), Presence::of_one_process());
    assert_ne!(
        known_at_first(false),
        Presence::of_one_process(),
        "workers of a cluster go on while leaders change"
    );
}

/// A process that leads alone, on tables that outlive it. Its clock is what the test says.
struct Process {
    driver: Driver<Memory>,
    now: ClockReading,
    asked: u64,
}

impl Process {
    fn start(tables: &Memory, life: u64, wall: Time, is_home: bool) -> Self {
        let stamp = Stamp {
            node: MemberId(1),
            cluster: [7; 16],
        };
        let store = match life {
            0 => {
                let members = Members::founding([(MemberId(1), Vec::new())]);
                Store::create(tables.clone(), stamp, members).unwrap()
            }
            _ => Store::open(tables.clone(), stamp).unwrap(),
        };
        let mut driver = Driver::open(Config::new(life + 1), store).unwrap();
        if is_home {
            driver.set_embedded();
            driver.set_upkeep(Upkeep::Own);
        }
        let mut process = Self {
            driver,
            now: ClockReading { ms: 0, wall },
            asked: 0,
        };
        while !process.driver.core.standing().in_charge {
            process.pass(TICK_MS);
            process.driver.tick(process.now);
            process.driver.process(process.now).unwrap();
            assert!(process.now.ms < 100 * TICK_MS, "it leads");
        }
        process
    }

    fn pass(&mut self, milliseconds: u64) {
        self.now.ms += milliseconds;
        self.now.wall = self.now.wall.plus(milliseconds.cast_signed());
    }

    /// What a person does first, so that the audit trail has it.
    fn begin(&mut self) {
        let look = Command::Note {
            action: String::from("start backup"),
            object: String::new(),
        };
        self.acts(Actor::Local { uid: 0 }, look);
    }

    fn look<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&read(&self.driver.state()))
    }
}

impl Acts for Process {
    fn acts(&mut self, actor: Actor, command: Command) -> Reply {
        self.asked += 1;
        let key = None;
        self.driver
            .ask(self.asked, DriverRequest::Change { actor, key, command }, self.now);
        for _ in 0..100 {
            self.pass(1);
            for (number, answer) in self.driver.process(self.now).unwrap().answers {
                if let (true, DriverResponse::Applied(applied)) = (number == self.asked, answer.unwrap()) {
                    return applied.reply;
                }
            }
        }
        panic!("nothing was answered");
    }

    /// A worker's clock is that of the machine.
    fn clock(&self) -> Time {
        self.now.wall
    }
}

const DAY: i64 = 24 * 3600 * 1000;

const HOUR: i64 = 3600 * 1000;

/// One process for each backup, at these moments, in units of so many milliseconds. Returns the moments by which their points are dated, and the tables.
fn dated_by(unit: i64, moments: &[i64], is_home: bool) -> (Vec<i64>, Memory) {
    let tables = Memory::new();
    let item = item_id("web", MAIN);
    let mut points = Vec::new();
    let mut worker = WorkerId(0);
    for (moment, life) in moments.iter().zip(0..) {
        let mut process = Process::start(&tables, life, START.plus(moment * unit), is_home);
        if life == 0 {
            process.does(founding());
            worker = process.adds_worker("w1");
            process.makes_vault(MAIN, "main", worker);
            process.protects("web", MAIN, None);
        }
        // As of a schedule: the audit trail has none of it.
        points.push(process.makes_point(item, MAIN, worker));
    }
    let end = START.plus(moments[moments.len() - 1] * unit);
    let last = Process::start(&tables, moments.len() as u64, end, is_home);
    let moment = |point: &PointId| last.look(|state| state.points().get(point).unwrap().time.since(START) / unit);
    (points.iter().map(moment).collect(), tables)
}

fn dated(days: &[i64], is_home: bool) -> (Vec<i64>, Memory) {
    dated_by(DAY, days, is_home)
}

#[test]
fn a_home_that_makes_a_backup_a_month_dates_each_by_its_month() {
    let days = [0, 31, 59, 90, 120, 151];
    assert_eq!(dated(&days, true).0, days);
}

#[test]
fn a_cluster_that_was_off_for_weeks_dates_its_points_by_the_day_though_nobody_confirms_a_clock() {
    let days = [0, 8, 9, 30, 31];
    let (dated, tables) = dated(&days, false);
    assert_eq!(dated, days);
    // What expires waits for a day. Who does not want to wait says that the clock is right.
    let mut process = Process::start(&tables, 9, START.plus(32 * DAY), false);
    assert!(process.look(|state| state.marks().clock_is_doubted()));
    process.acts(Actor::Local { uid: 0 }, Command::ConfirmClock);
    assert!(!process.look(|state| state.marks().clock_is_doubted()));
}

#[test]
fn after_a_command_with_the_clock_ahead_a_home_dates_points_by_the_right_clock() {
    for ahead in [20, 365] {
        let days = [0, 5 + ahead, 5, 6, 40];
        let (found, tables) = dated(&days, true);
        assert_eq!(found, days, "{ahead} days ahead");
        let process = Process::start(&tables, 9, START.plus(41 * DAY), true);
        assert!(process.look(|state| state.now() < START.plus(41 * DAY)));
    }
    // Up to a week ahead it looks as if the clock were behind now.
    assert_eq!(dated(&[0, 6, 3, 4, 7], true).0, [0, 6, 6, 6, 7]);
}

#[test]
fn a_home_whose_clock_is_behind_dates_points_by_what_the_log_knows() {
    // The battery is empty: it is 1970.
    let lost = -(START.0 / DAY);
    assert_eq!(dated(&[0, 3, lost, 4], true).0, [0, 3, 3, 4]);
    // Backups of each night; then it starts with local time, or with the time of two weeks ago.
    for behind in [8, 15 * 24] {
        let mut hours: Vec<i64> = (0..20).map(|night| night * 24).collect();
        let last = hours[19];
        hours.extend([last - behind, last + 24]);
        let found = dated_by(HOUR, &hours, true).0;
        hours[20] = last;
        assert_eq!(found, hours, "{behind} hours behind");
    }
}

#[test]
fn a_clock_that_is_set_ahead_while_a_home_is_served_takes_the_log_along_and_back() {
    let mut process = Process::start(&Memory::new(), 0, START, true);
    process.does(founding());
    process.begin();
    // As after the machine has slept.
    process.now.wall = process.now.wall.plus(6 * DAY);
    process.begin();
    let is_doubted = |state: &State| state.marks().clock_is_doubted();
    assert!(process.look(|state| state.now() >= START.plus(6 * DAY) && is_doubted(state)));
    process.now.wall = process.now.wall.plus(-6 * DAY);
    process.begin();
    assert!(process.look(|state| state.now() < START.plus(HOUR) && is_doubted(state)));
}
