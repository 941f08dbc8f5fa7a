use tresor_coordinator_state::UNDO_MS;
use tresor_coordinator_state::command::{Failure, MachineTarget, Outcome};
use tresor_coordinator_state::damage::DAMAGE_FORM;
use tresor_coordinator_state::mass_restores::PlannedItem;
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_state::testing::{Acts as _, LIFE, Story};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{JobId, PointId, WorkerId};

use super::*;
use crate::placement::choose;
use crate::plans::Plans;

fn needs(download: u64, space: u64, memory: u64) -> Needs {
    Needs {
        download,
        space,
        memory,
    }
}

fn hosts(rooms: &[(&str, u64, u64)]) -> Hosts {
    let host = |(name, space, memory): &(&str, u64, u64)| {
        let (space, memory) = (Some(*space), Some(*memory));
        ((*name).to_owned(), HostRoom { space, memory })
    };
    rooms.iter().map(host).collect()
}

fn as_vms(start: bool) -> MassOptions {
    MassOptions {
        folder: String::from("/vm"),
        machine: Some(MachineTarget {
            name: String::new(),
            same_identity: true,
            networks: BTreeMap::new(),
            start,
        }),
        ..MassOptions::default()
    }
}

#[test]
fn items_go_to_the_least_loaded_host_that_has_space_and_memory() {
    let rooms = hosts(&[("a", 100, 8), ("b", 30, 8)]);
    let mut spread = Spread::new(&rooms, &as_vms(true));
    let mut place = |needs| spread.place(needs);
    assert_eq!(place(needs(20, 20, 2)).unwrap(), "a");
    assert_eq!(place(needs(5, 5, 2)).unwrap(), "b");
    assert_eq!(place(needs(5, 5, 2)).unwrap(), "b");
    assert_eq!(place(needs(25, 25, 2)).unwrap(), "a", "b lacks the space");
    assert_eq!(place(needs(1, 60, 0)), Err(NoHost::Space(60)));
    assert_eq!(place(needs(1, 1, 5)), Err(NoHost::Memory(5)));
    assert_eq!(Spread::new(&rooms, &as_vms(false)).place(needs(1, 1, 9)).unwrap(), "a");
}

/// A mass restore of `low`, `mid` and `top` to w1, which has w2 beside it.
struct Started {
    story: Story,
    other: WorkerId,
    id: u64,
    points: Vec<PointId>,
}

impl Started {
    fn new(options: MassOptions) -> Self {
        let mut story = Story::new();
        for to in story.state.marks().form + 1..=DAMAGE_FORM {
            story.does(Command::RaiseVersion { to });
        }
        let other = story.adds_worker("w2");
        let mut items = Vec::new();
        for (name, priority) in [("top", 9), ("mid", 5), ("low", 0)] {
            let item = story.protect(name, None);
            items.push(PlannedItem {
                item,
                name: name.to_owned(),
                point: Some(story.backs_up(item)),
                is_disks_only: false,
                priority,
                needs: needs(1, 1, 1),
                host: Ok(String::from("w1")),
                is_bound: false,
            });
        }
        let points = items.iter().filter_map(|item| item.point).collect();
        let rooms = hosts(&[("w1", 9, 9), ("w2", 9, 9)]);
        let id = story.makes(Command::MassRestore(MassChange::Start(
            Tagged(options),
            Tagged(rooms),
            items,
        )));
        Self {
            story,
            other,
            id,
            points,
        }
    }

    /// Applies what a new leader finds due after `led_ms`, if it has heard only of w2.
    fn pass(&mut self, led_ms: u64) {
        let mut presence = Presence::of_new_leader(0, 0, Default::default());
        presence.hear(self.other, LIFE, 0, led_ms);
        for command in due(&self.story.state, &presence, self.story.now, led_ms) {
            self.story.does(command);
        }
    }

    fn item(&self, number: usize) -> MassItem {
        self.story.state.mass_items(self.id).nth(number).unwrap().1.clone()
    }

    fn job(&self, number: usize) -> JobId {
        self.item(number).job.unwrap()
    }

    fn hosts(&self) -> Vec<String> {
        (0..3).map(|number| self.item(number).host).collect()
    }

    fn pinned(&self) -> Vec<bool> {
        self.points
            .iter()
            .map(|point| self.story.state.is_pinned(*point))
            .collect()
    }

    fn lose_attempt(&mut self, number: usize) {
        let (job, worker) = (self.job(number), self.story.worker);
        let (epoch, _) = self.story.leases(job, worker);
        let failure = Failure {
            kind: Kind::Lost,
            message: String::from("the worker is gone"),
            hint: String::new(),
        };
        let retry_at = Some(self.story.now);
        self.story.does(Command::Fail {
            job,
            epoch,
            failure,
            retry_at,
        });
    }
}

const LONG_MS: u64 = 600_000;

#[test]
fn a_new_leader_queues_the_jobs_and_they_begin_by_priority() {
    let mut started = Started::new(as_vms(true));
    started.pass(0);
    let (worker, mut presence) = (started.story.worker, Presence::default());
    presence.hear(worker, LIFE, 0, 0);
    for number in 0..3 {
        let next = choose(
            &started.story.state,
            &presence,
            &Plans::default(),
            worker,
            started.story.now,
            0,
        );
        assert_eq!(next, Some(started.job(number)));
        let counts = Counts::default();
        started
            .story
            .ends_well(started.job(number), worker, Outcome::Done { counts });
    }
    assert!(!started.story.state.is_mass_restore_open(started.id));
    assert_eq!(started.pinned(), [false; 3]);
}

#[test]
fn all_points_stay_until_their_items_are_restored_or_given_up() {
    let mut started = Started::new(as_vms(false));
    let points = started.points.clone();
    started.story.does(Command::HidePoints {
        points: points.clone(),
        by_retention: false,
    });
    started.story.advance(UNDO_MS);
    started.story.does(Command::GiveUpPoints { points: points.clone() });
    assert!(points.iter().all(|point| started.story.state.points().contains(point)));

    started.pass(0);
    let (worker, counts) = (started.story.worker, Counts::default());
    started
        .story
        .ends_badly(started.job(0), worker, Kind::Denied, "no permission");
    started
        .story
        .ends_well(started.job(1), worker, Outcome::Done { counts });
    started
        .story
        .ends_well(started.job(2), worker, Outcome::Done { counts });
    started.pass(0);
    assert_eq!(started.pinned(), [true, false, false]);
    started.story.advance(RETRY_MS);
    started.pass(0);
    assert_eq!(started.pinned(), [false; 3]);
}

#[test]
fn waiting_items_leave_a_lost_host_but_no_vm_that_may_have_started() {
    let disks = MassOptions {
        machine: None,
        ..as_vms(false)
    };
    for (options, expected) in [(as_vms(true), ["w1", "w2", "w2"]), (disks, ["w2"; 3])] {
        let mut started = Started::new(options);
        started.pass(0);
        started.lose_attempt(0);
        started.pass(60_000);
        assert_eq!(started.hosts(), ["w1"; 3], "it may only reboot");
        started.pass(LONG_MS);
        started.pass(LONG_MS);
        assert_eq!(started.hosts(), expected);
        assert_eq!(started.story.state.open_jobs().count(), 3);
    }
}

#[test]
fn the_log_refuses_to_retry_a_vm_elsewhere_unless_its_disk_was_full() {
    let mut started = Started::new(as_vms(true));
    started.pass(0);
    let worker = started.story.worker;
    started.lose_attempt(0);
    started.story.ends_badly(started.job(0), worker, Kind::Full, "no space");
    started.story.ends_badly(started.job(1), worker, Kind::Full, "no space");
    let moves = Vec::from_iter((0..3).map(|number| (number, String::from("w2"))));
    let retry = MassChange::Retry(started.id, Tagged(hosts(&[("w2", 9, 9)])), moves);
    started.story.does(Command::MassRestore(retry));
    assert_eq!(started.hosts(), ["w1", "w2", "w1"]);
    assert_eq!(started.story.state.mass_items_without_job(started.id), 1);

    started.story.does(Command::MassRestore(MassChange::Cancel(started.id)));
    assert!(!started.story.state.is_mass_restore_open(started.id));
    assert_eq!(started.pinned(), [false; 3]);
}
