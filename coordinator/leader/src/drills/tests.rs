//! Drills with the real state and a manual clock.

use tresor_coordinator_state::Reply;
use tresor_coordinator_state::command::{Completion, DrillChecks, DrillSchedule, Outcome, PolicySpec, RestoreTarget};
use tresor_coordinator_state::testing::{Acts, LIFE, MAIN, Story, drill_report, drill_schedule};
use tresor_coordinator_state::work::RestoreJob;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{JobId, PointId, PolicyId, SessionId};

use super::*;
use crate::placement::{choose, choose_apart};
use crate::retries::retry_at;
use DrillResult::{Failed, Passed, Unproven};

const MINUTE: i64 = 60_000;
const DAY: i64 = 24 * HOUR;
const WEEKLY: PolicyId = PolicyId([1; 16]);

struct Fleet {
    story: Story,
    presence: Presence,
    plans: Plans,
    hosts: Vec<WorkerId>,
    items: Vec<ItemId>,
}

impl Fleet {
    fn new(hosts: usize, items: usize, windows: &[&str]) -> Self {
        let mut story = Story::new();
        story.does(Command::SetPolicy {
            policy: WEEKLY,
            version: None,
            spec: PolicySpec {
                name: String::from("weekly"),
                zone: String::from("UTC"),
                ..PolicySpec::default()
            },
            together: None,
            drills: Some(DrillSchedule {
                windows: windows.iter().map(|text| (*text).to_owned()).collect(),
                ..drill_schedule(7 * DAY)
            }),
        });
        let hosts = (0..hosts)
            .map(|number| story.adds_worker(&format!("kvm-{number}")))
            .collect();
        let items: Vec<_> = (0..items)
            .map(|number| story.protect(&format!("vm-{number}"), Some(WEEKLY)))
            .collect();
        for item in &items {
            story.backs_up(*item);
        }
        let mut fleet = Self {
            story,
            presence: Presence::default(),
            plans: Plans::default(),
            hosts,
            items,
        };
        fleet.elect();
        fleet
    }

    /// A new leader knows only the log, and what the workers report next.
    fn elect(&mut self) {
        (self.presence, self.plans) = Default::default();
        self.plans.refresh(&self.story.state);
        for host in &self.hosts {
            self.presence.hear(*host, LIFE, 0, 0);
            self.presence.drills.memory.insert(*host, 16 << 30);
        }
    }

    fn pass(&mut self) {
        for command in due(&self.story.state, &self.plans, &mut self.presence, self.story.now, 0) {
            self.story.does(command);
        }
    }

    /// Workers take their drills.
    fn lease(&mut self) -> Vec<(JobId, WorkerId)> {
        let next = |host: &WorkerId| {
            Some((
                choose_apart(&self.story.state, &self.presence, *host, self.story.now, 0)?,
                *host,
            ))
        };
        let leases: Vec<_> = self.hosts.iter().filter_map(next).collect();
        for (job, host) in &leases {
            self.story.leases(*job, *host);
        }
        leases
    }

    fn after(&mut self, milliseconds: i64) -> Vec<(JobId, WorkerId)> {
        self.story.advance(milliseconds);
        self.pass();
        self.lease()
    }

    fn epoch(&self, job: JobId) -> tresor_vocabulary::ids::Epoch {
        self.story.state.jobs().get(&job).unwrap().attempts[0].epoch
    }

    fn record(&mut self, job: JobId, result: DrillResult) -> Reply {
        let (epoch, report) = (self.epoch(job), drill_report(result));
        self.story
            .acts(Actor::Cluster, Command::RecordDrill { job, epoch, report })
    }

    fn end(&mut self, job: JobId, result: DrillResult) {
        assert_eq!(self.record(job, result), Reply::Done);
        let (epoch, outcome) = (
            self.epoch(job),
            Outcome::Done {
                counts: Counts::default(),
            },
        );
        self.story.does(Command::Complete(Completion {
            job,
            epoch,
            session: SessionId(epoch.0),
            outcome,
        }));
    }

    fn lose(&mut self, job: JobId) {
        let retry_at = retry_at(&self.story.state, job, Kind::Lost, self.story.now);
        self.story.does(Command::ExpireLease {
            job,
            epoch: self.epoch(job),
            retry_at,
        });
    }

    fn queue(&mut self, work: Work) -> JobId {
        JobId(
            self.story
                .makes(Command::Enqueue(JobSpec::at_once(MAIN, work, self.story.now))),
        )
    }

    fn drill(&mut self, point: PointId, result: DrillResult) -> &'static str {
        let job = self.queue(Work::Drill(DrillJob::new(self.items[0], point, "kvm-0")));
        self.lease();
        self.end(job, result);
        self.proof(self.items[0])
    }

    fn proof(&self, item: ItemId) -> &'static str {
        let state = &self.story.state;
        proof(state, item, state.items().get(&item).unwrap(), self.story.now).word()
    }
}

/// Drills take 2 to 11 minutes, in a window of eight hours. One in fifty loses its worker, and the leader changes each day.
#[test]
fn ten_thousand_machines_are_drilled_within_a_week_on_a_hundred_hosts() {
    let mut fleet = Fleet::new(100, 10_000, &["mon-sun 08:00-16:00"]);
    let mut running: BTreeMap<WorkerId, (JobId, i64)> = BTreeMap::new();
    let (mut by_host, mut by_day) = (BTreeMap::<WorkerId, u32>::new(), [0; 7]);
    for minute in 0..7 * 24 * 60 {
        for (_, (job, _)) in running.extract_if(.., |_, (_, end)| *end <= minute) {
            match job.0 % 50 {
                0 => fleet.lose(job),
                _ => fleet.end(job, Passed),
            }
        }
        if minute % 1500 == 0 {
            fleet.elect();
        }
        for (job, host) in fleet.after(MINUTE) {
            assert!(
                (8..16).contains(&(fleet.story.now.0 % DAY / HOUR)),
                "a drill starts outside its window"
            );
            assert_eq!(
                running.insert(host, (job, minute + 2 + job.0 as i64 % 10)),
                None,
                "a host has two drills"
            );
            *by_host.entry(host).or_default() += 1;
            by_day[minute as usize / 1440] += 1;
        }
        assert!(running.len() as u64 <= VAULT_JOBS);
    }
    assert_eq!(
        fleet
            .items
            .iter()
            .filter(|item| fleet.proof(**item) == "passed")
            .count(),
        10_000
    );
    assert!(
        by_host.len() == 100 && by_host.values().all(|drills| *drills < 200),
        "{by_host:?}"
    );
    assert!(by_day.iter().all(|drills| *drills < 2500), "{by_day:?}");
}

#[test]
fn with_one_window_a_week_no_item_is_ever_overdue() {
    let mut fleet = Fleet::new(10, 20, &["wed 03:00-07:00"]);
    let mut drills = 0;
    for _ in 0..28 * 24 {
        for (job, _) in fleet.after(HOUR) {
            fleet.end(job, Passed);
            drills += 1;
        }
        assert!(fleet.items.iter().all(|item| fleet.proof(*item) != "overdue"));
    }
    assert_eq!(drills, 4 * 20);
}

#[test]
fn backups_and_restores_go_first() {
    let mut fleet = Fleet::new(1, 1, &[]);
    let (item, host) = (fleet.items[0], fleet.hosts[0]);
    let backup = fleet.story.queues(item, MAIN);
    fleet.story.leases(backup, host);
    assert_eq!(fleet.after(6 * DAY), []);
    fleet.story.does(Command::Cancel { job: backup });
    fleet.lose(backup);
    let (drill, _) = fleet.after(MINUTE)[0];
    assert_eq!(fleet.story.state.running_on(host).permits, 0);
    let restore = fleet.queue(Work::Restore(RestoreJob {
        point: fleet.story.state.newest_point(item).unwrap(),
        host: String::from("kvm-0"),
        target: RestoreTarget {
            disk: String::new(),
            path: String::from("/back"),
            format: String::new(),
            overwrite: false,
            in_place: false,
        },
    }));
    assert_eq!(
        choose(
            &fleet.story.state,
            &fleet.presence,
            &fleet.plans,
            host,
            fleet.story.now,
            0
        ),
        Some(restore)
    );
    fleet.story.leases(restore, host);
    fleet.pass();
    assert!(fleet.story.state.jobs().get(&drill).unwrap().cancel_requested);
}

#[test]
fn a_retry_goes_to_another_host_with_enough_memory() {
    let mut fleet = Fleet::new(5, 1, &[]);
    let (job, first) = fleet.after(6 * DAY)[0];
    fleet.end(job, Unproven);
    let large = *fleet.hosts.iter().find(|host| **host != first).unwrap();
    for (_, memory) in fleet
        .presence
        .drills
        .memory
        .iter_mut()
        .filter(|(host, _)| ![first, large].contains(host))
    {
        *memory = 1 << 30;
    }
    assert_eq!(fleet.after(DAY - 1), []);
    assert_eq!(fleet.after(1)[0].1, large);
}

#[test]
fn after_a_kill_of_worker_and_leader_at_any_step_the_item_is_proven_once() {
    for (steps, kills_leader) in (0..3).flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut fleet = Fleet::new(2, 1, &[]);
        fleet.story.advance(6 * DAY);
        fleet.pass();
        let job = fleet.story.state.open_drill(fleet.items[0]).unwrap();
        if steps > 0 {
            fleet.lease();
            if steps > 1 {
                fleet.record(job, Passed);
            }
            fleet.lose(job);
            assert!(
                matches!(fleet.record(job, Failed), Reply::Refused(_)),
                "a late worker is fenced"
            );
        }
        if kills_leader {
            fleet.elect();
        }
        assert_eq!(fleet.after(QUEUED_MS), []);
        for (job, _) in fleet.after(HOUR) {
            fleet.end(job, Passed);
        }
        let state = &fleet.story.state;
        assert_eq!(
            (fleet.proof(fleet.items[0]), state.open_drills().count()),
            ("passed", 0)
        );
        assert!(!state.is_pinned(state.newest_point(fleet.items[0]).unwrap()));
        assert_eq!(
            state
                .audit()
                .values()
                .filter(|entry| entry.action.contains("drill"))
                .count(),
            1
        );
    }
}

#[test]
fn only_a_pass_of_the_same_or_a_newer_point_clears_a_failure() {
    let mut fleet = Fleet::new(1, 1, &[]);
    let item = fleet.items[0];
    let old = fleet.story.state.newest_point(item).unwrap();
    fleet.story.advance(DAY);
    let new = fleet.story.backs_up(item);
    assert_eq!(fleet.drill(new, Unproven), "unproven");
    assert_eq!(fleet.drill(new, Failed), "failed");
    assert_eq!(fleet.drill(old, Passed), "failed");
    assert_eq!(fleet.drill(new, Unproven), "failed");
    assert_eq!(fleet.drill(new, Passed), "passed");
    assert_eq!(fleet.drill(old, Failed), "passed");
    fleet.story.advance(9 * DAY);
    assert_eq!(fleet.drill(new, Unproven), "overdue");
    fleet.story.does(Command::SetItemDrills {
        item,
        checks: DrillChecks::default(),
        is_exempt: true,
    });
    assert_eq!((fleet.after(7 * DAY), fleet.proof(item)), (vec![], "exempt"));
}

#[test]
fn a_manual_pass_on_any_day_never_makes_an_item_miss_its_window() {
    for day in 0..7 {
        let mut fleet = Fleet::new(1, 1, &["wed 03:00-07:00"]);
        fleet.story.advance(day * DAY);
        fleet.drill(fleet.story.state.newest_point(fleet.items[0]).unwrap(), Passed);
        while fleet.after(HOUR).is_empty() {
            assert_eq!(fleet.proof(fleet.items[0]), "passed", "day {day}");
        }
    }
}

#[test]
fn a_host_that_fails_at_once_does_not_take_all_items() {
    let mut fleet = Fleet::new(1, 2, &[]);
    let (job, _) = fleet.after(6 * DAY)[0];
    fleet.end(job, Unproven);
    assert_eq!((fleet.after(PACE_MS - 1).len(), fleet.after(1).len()), (0, 1));
}

#[test]
fn the_pass_of_a_removed_point_hides_no_failure() {
    let mut fleet = Fleet::new(1, 1, &[]);
    let old = fleet.story.state.newest_point(fleet.items[0]).unwrap();
    fleet.story.advance(DAY);
    let new = fleet.story.backs_up(fleet.items[0]);
    fleet.drill(new, Passed);
    fleet.story.does(Command::HidePoints {
        points: vec![new],
        by_retention: false,
    });
    assert_eq!(fleet.drill(old, Failed), "failed");
}
