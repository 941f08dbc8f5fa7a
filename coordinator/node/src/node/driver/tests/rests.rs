//! A cluster that was off for weeks believes its clock again without a person, and believes no other step of a clock.

use tresor_coordinator_state::entry::LOG_VERSION;

use super::*;

struct Coordinator {
    driver: Option<Driver<Memory>>,
    tables: Memory,
    life: u64,
    /// By how much its clock is wrong, milliseconds.
    off: i64,
    /// The newest form of entries that its version knows.
    form: u16,
}

/// Three coordinators whose messages arrive at once.
struct Cluster {
    coordinators: Vec<Coordinator>,
    /// The right time.
    now: ClockReading,
    answers: BTreeMap<u64, Result<DriverResponse, NodeError>>,
    asked: u64,
}

fn member(place: usize) -> MemberId {
    MemberId(place as u64 + 1)
}

fn stamp(place: usize) -> Stamp {
    Stamp {
        node: member(place),
        cluster: [7; 16],
    }
}

impl Cluster {
    fn founded() -> Self {
        let coordinators = (0..3).map(|place| {
            let tables = Memory::new();
            let members = Members::founding((0..3).map(|place| (member(place), Vec::new())));
            drop(Store::create(tables.clone(), stamp(place), members).unwrap());
            Coordinator {
                driver: None,
                tables,
                life: 0,
                off: 0,
                form: LOG_VERSION,
            }
        });
        let mut cluster = Self {
            coordinators: coordinators.collect(),
            now: ClockReading { ms: 0, wall: START },
            answers: BTreeMap::new(),
            asked: 0,
        };
        cluster.start();
        cluster.does(founding());
        cluster
    }

    /// Starts whoever does not run, and waits until one leads.
    fn start(&mut self) {
        for (place, coordinator) in self.coordinators.iter_mut().enumerate() {
            if coordinator.driver.is_none() {
                coordinator.life += 1;
                let mut config = Config::new(coordinator.life);
                // The first of them that runs is elected.
                config.election_ticks_min += 5 * place;
                config.election_ticks_max = config.election_ticks_min + 1;
                let store = Store::open(coordinator.tables.clone(), stamp(place)).unwrap();
                coordinator.driver = Some(Driver::open(config, store).unwrap());
            }
        }
        self.elect();
    }

    fn elect(&mut self) {
        for _ in 0..200 {
            if self.leader().is_some() {
                return;
            }
            self.turn();
        }
        panic!("nobody leads");
    }

    /// The cluster is off for so long.
    fn rests(&mut self, milliseconds: i64) {
        for coordinator in &mut self.coordinators {
            coordinator.driver = None;
        }
        self.now.wall = self.now.wall.plus(milliseconds);
        self.start();
        self.begin();
    }

    /// The leader stops, and another one leads.
    fn loses_leader(&mut self) {
        let leader = self.leader().unwrap();
        self.coordinators[leader].driver = None;
        self.elect();
        self.begin();
    }

    /// All clocks are wrong by so much from now on.
    fn clocks_are_off(&mut self, milliseconds: i64) {
        for coordinator in &mut self.coordinators {
            coordinator.off = milliseconds;
        }
    }

    fn leader(&self) -> Option<usize> {
        let leads = |coordinator: &Coordinator| {
            let driver = coordinator.driver.as_ref();
            driver.is_some_and(|driver| driver.core().standing().in_charge)
        };
        self.coordinators.iter().position(leads)
    }

    fn is_doubted(&self) -> bool {
        let driver = self.coordinators[self.leader().unwrap()].driver.as_ref().unwrap();
        read(&driver.state()).marks().clock_is_doubted()
    }

    fn begin(&mut self) {
        let look = Command::Note {
            action: String::from("start backup"),
            object: String::new(),
        };
        self.acts(Actor::Founder, look);
    }

    fn pass(&mut self, milliseconds: u64) {
        self.now.ms += milliseconds;
        self.now.wall = self.now.wall.plus(milliseconds.cast_signed());
    }

    /// Hours in which everybody runs.
    fn hours(&mut self, hours: u64) {
        for _ in 0..hours {
            self.pass(HOUR.cast_unsigned() - 3 * TICK_MS);
            for _ in 0..3 {
                self.turn();
            }
        }
    }

    fn time(&self, place: usize) -> ClockReading {
        ClockReading {
            ms: self.now.ms,
            wall: self.now.wall.plus(self.coordinators[place].off),
        }
    }

    fn turn(&mut self) {
        self.pass(TICK_MS);
        for place in 0..self.coordinators.len() {
            let now = self.time(place);
            if let Some(driver) = &mut self.coordinators[place].driver {
                driver.tick(now);
            }
        }
        while self.exchange() {}
    }

    /// Has everybody work, and delivers what they say. Whether they said something.
    fn exchange(&mut self) -> bool {
        let mut messages = Vec::new();
        for place in 0..self.coordinators.len() {
            let now = self.time(place);
            if let Some(driver) = &mut self.coordinators[place].driver {
                let did = driver.process(now).unwrap();
                self.answers.extend(did.answers);
                messages.extend(did.messages.into_iter().map(|message| (place, message)));
            }
        }
        let are_there = !messages.is_empty();
        for (from, message) in messages {
            let to = usize::try_from(message.to.0).unwrap() - 1;
            let sender = SenderInfo {
                clock_ms: self.coordinators[from].off - self.coordinators[to].off,
                form: self.coordinators[from].form,
            };
            if let Some(driver) = &mut self.coordinators[to].driver {
                // One to an earlier life is refused.
                let _ = driver.receive(member(from), &message.bytes, sender);
            }
        }
        are_there
    }
}

impl Acts for Cluster {
    fn acts(&mut self, actor: Actor, command: Command) -> Reply {
        self.asked += 1;
        let leader = self.leader().unwrap();
        let now = self.time(leader);
        let change = DriverRequest::Change {
            actor,
            key: None,
            command,
        };
        let driver = self.coordinators[leader].driver.as_mut().unwrap();
        driver.ask(self.asked, change, now);
        for _ in 0..20 {
            self.turn();
            match self.answers.remove(&self.asked) {
                Some(Ok(DriverResponse::Applied(applied))) => return applied.reply,
                Some(other) => panic!("{other:?}"),
                None => {}
            }
        }
        panic!("nothing was answered");
    }

    fn clock(&self) -> Time {
        self.now.wall
    }
}

#[test]
fn a_cluster_that_was_off_believes_its_clock_after_a_day_of_one_leader() {
    let mut cluster = Cluster::founded();
    cluster.rests(30 * DAY);
    assert!(cluster.is_doubted());
    cluster.hours(20);
    // Another rest, and another leader: the day begins anew.
    cluster.rests(10 * DAY);
    cluster.hours(20);
    cluster.loses_leader();
    cluster.hours(23);
    assert!(cluster.is_doubted());
    cluster.hours(3);
    assert!(!cluster.is_doubted());
}

#[test]
fn a_clock_that_shows_another_time_keeps_the_others_from_being_believed() {
    let mut cluster = Cluster::founded();
    cluster.coordinators[2].off = 2 * HOUR;
    cluster.rests(30 * DAY);
    cluster.hours(50);
    assert!(cluster.is_doubted());
    cluster.coordinators[2].off = 0;
    cluster.hours(23);
    assert!(cluster.is_doubted());
    cluster.hours(4);
    assert!(!cluster.is_doubted());
}

#[test]
fn a_wrong_time_that_is_set_right_within_a_day_waits_for_a_person() {
    let mut cluster = Cluster::founded();
    cluster.clocks_are_off(365 * DAY);
    cluster.rests(0);
    cluster.hours(10);
    cluster.clocks_are_off(0);
    cluster.hours(50);
    assert!(cluster.is_doubted());
}

#[test]
fn a_step_that_a_leader_saw_waits_for_a_person_whoever_leads_then() {
    let mut cluster = Cluster::founded();
    cluster.clocks_are_off(30 * DAY);
    cluster.begin();
    assert!(cluster.is_doubted());
    cluster.hours(30);
    // Now the log follows the wrong clocks.
    cluster.loses_leader();
    cluster.hours(30);
    assert!(cluster.is_doubted());
    cluster.rests(0);
    cluster.hours(30);
    assert!(cluster.is_doubted());
    cluster.acts(Actor::Founder, Command::ConfirmClock);
    assert!(!cluster.is_doubted());
}

#[test]
fn clocks_that_stepped_behind_a_leader_are_no_rest() {
    let mut cluster = Cluster::founded();
    cluster.begin();
    // The leader's own clock is right. It is the only one, so it does not look at it.
    cluster.clocks_are_off(30 * DAY);
    let leader = cluster.leader().unwrap();
    cluster.coordinators[leader].off = 0;
    cluster.turn();
    cluster.loses_leader();
    assert!(cluster.is_doubted());
    cluster.clocks_are_off(30 * DAY);
    cluster.start();
    cluster.hours(50);
    assert!(cluster.is_doubted());
}

#[test]
fn the_clock_waits_for_coordinators_that_are_not_upgraded_yet() {
    let mut cluster = Cluster::founded();
    let needed = Command::BelieveClock.form();
    cluster.coordinators[1].form = needed - 1;
    cluster.rests(30 * DAY);
    cluster.hours(50);
    assert!(cluster.is_doubted());
    cluster.coordinators[1].form = needed;
    cluster.hours(2);
    assert!(!cluster.is_doubted());
}

#[test]
fn dates_are_compared_before_the_clock_of_a_cluster_is_believed() {
    let mut cluster = Cluster::founded();
    let worker = cluster.adds_worker("w1");
    cluster.makes_vault(MAIN, "main", worker);
    let item = cluster.protects("web", MAIN, None);
    cluster.rests(30 * DAY);
    cluster.makes_point(item, MAIN, worker);
    cluster.hours(50);
    assert!(cluster.is_doubted());
    cluster.does(State::dates_compared(MAIN));
    cluster.hours(2);
    assert!(!cluster.is_doubted());
}
