use tresor_coordinator_leader::capabilities::Capabilities;
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::UNDO_MS;
use tresor_coordinator_state::command::{
    Command, CondemnedBatch, JobSpec, Outcome, PackListSummary, SweepPart, SweepPartResult, SweepSpec, Work,
};
use tresor_coordinator_state::testing::{Acts, LIFE, MAIN, Story};
use tresor_coordinator_state::work::SweepJob;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{JobId, PointId};

use super::super::report;
use super::*;

const DAY: i64 = 24 * 3600 * 1000;

/// A leader that has heard of its worker just now.
struct Told {
    story: Story,
    presence: Presence,
}

impl Told {
    fn new() -> Self {
        let story = Story::new();
        let mut presence = Presence::default();
        presence.hear(story.worker, LIFE, 0, 5_000);
        presence.note_capabilities(story.worker, LIFE, Capabilities::ALL);
        Self { story, presence }
    }

    fn attention(&self) -> Vec<String> {
        let mut plans = Plans::default();
        plans.refresh(&self.story.state);
        let report = report(ClusterView {
            state: &self.story.state,
            plans: &plans,
            presence: &self.presence,
            now: self.story.now,
            now_ms: 5_000,
            coordinators: &[],
        });
        report.attention
    }

    #[track_caller]
    fn says(&self, expected: &str) {
        assert_eq!(self.attention(), [expected]);
    }

    fn begins(&mut self) -> u64 {
        let spec = SweepSpec::default();
        self.story.makes(Command::BeginSweep { vault: MAIN, spec })
    }

    fn part(&mut self, begin: u64, part: SweepPart) -> JobId {
        let work = Work::Sweep(SweepJob { begin, part });
        let job = JobSpec::at_once(MAIN, work, self.story.now);
        JobId(self.story.makes(Command::Enqueue(job)))
    }

    /// A cycle up to the list that counts. It strikes 3 KiB.
    fn strikes(&mut self) -> u64 {
        let begin = self.begins();
        let job = self.part(begin, SweepPart::Alone);
        let struck = CondemnedBatch {
            at: 0,
            packs: 1,
            bytes: 3 << 10,
        };
        let said = PackListSummary {
            stored: 3 << 10,
            struck: vec![struck],
            ..PackListSummary::default()
        };
        let swept = SweepPartResult {
            counts: Counts::default(),
            list: Some(said),
            freed: None,
        };
        self.story.ends_well(job, self.story.worker, Outcome::Swept(swept));
        self.story.does(Command::CountList { vault: MAIN, begin });
        begin
    }

    fn pause(&mut self, paused: bool) {
        self.story.does(Command::SetSweeping {
            vault: MAIN,
            paused: Some(paused),
            min_age: None,
        });
    }
}

#[test]
fn what_goes_by_itself_needs_nobody() {
    let mut told = Told::new();
    told.strikes();
    told.story.advance(DAY);
    assert_eq!(told.attention(), [""; 0]);
}

#[test]
fn a_cycle_that_fails_or_never_ends_is_told() {
    let mut told = Told::new();
    let begin = told.begins();
    told.story.does(Command::EndSweep {
        vault: MAIN,
        begin,
        why: String::from("job 7 failed: a recipe is damaged"),
    });
    told.says("Could not run garbage collection in vault main: job 7 failed: a recipe is damaged");
    let begin = told.strikes();
    assert_eq!(told.attention(), [""; 0], "this one has found what can go");
    let job = told.part(begin, SweepPart::Delete);
    told.story
        .ends_badly(job, told.story.worker, failure::Kind::Denied, "nobody may delete");
    told.says(&format!(
        "Garbage collection could not delete unused data in vault main: nobody may delete. The cluster tries it again: tresor explain job {job}"
    ));
    told.part(begin, SweepPart::Delete);
    told.pause(true);
    told.pause(false);
    told.story.advance(LONG_MS);
    told.says("Garbage collection in vault main has been running for 2 days: tresor vault show main");
}

#[test]
fn a_backup_that_keeps_much_for_days_is_named() {
    let mut told = Told::new();
    let item = told.story.protect("web", None);
    let job = told.story.queues(item, MAIN);
    told.story.leases(job, told.story.worker);
    let begin = told.strikes();
    let delete = told.part(begin, SweepPart::Delete);
    let swept = SweepPartResult {
        counts: Counts::default(),
        list: None,
        freed: Some(tresor_coordinator_state::command::FreedTotals::default()),
    };
    told.story.ends_well(delete, told.story.worker, Outcome::Swept(swept));
    assert_eq!(told.attention(), [""; 0]);
    told.story.advance(LONG_MS);
    told.says(&format!(
        "3.0 KiB in vault main can be deleted only when job {job} has ended, which has been running for 2 days: tresor explain job {job}"
    ));
}

#[test]
fn a_store_that_is_nearly_full_says_what_helps() {
    let mut told = Told::new();
    told.presence.rooms.note(
        MAIN,
        VaultSpace {
            free: 1 << 20,
            total: 1 << 30,
        },
    );
    let left = "The store of vault main has 1.0 MiB left. ";
    told.says(&format!("{left}Add space, or keep fewer points"));
    let item = told.story.protect("web", None);
    let old = told.story.backs_up(item);
    told.story.backs_up(item);
    told.story.does(Command::HidePoints {
        points: vec![old],
        by_retention: false,
    });
    let reason = String::from("for the auditors");
    told.story.does(Command::Hold { point: old, reason });
    told.says(&format!(
        "{left}1 removed point is held, so its data stay: tresor point list --all --vault main"
    ));
    told.strikes();
    told.says(&format!(
        "{left}3.0 KiB will be freed in about a day. To free them at once, run: tresor vault sweep main --now"
    ));
    told.pause(true);
    told.says(&format!(
        "{left}Somebody paused garbage collection. To go on, run: tresor vault sweep main --resume"
    ));
}

#[test]
fn workers_of_an_older_version_are_named() {
    let mut told = Told::new();
    let item = told.story.protect("web", None);
    let points: Vec<PointId> = (0..2).map(|_| told.story.backs_up(item)).collect();
    let old = told.story.adds_worker("w2");
    told.presence.hear(old, LIFE, 0, 5_000);
    assert_eq!(told.attention(), [""; 0], "there is nothing to free");
    let (points, by_retention) = (vec![points[0]], false);
    told.story.does(Command::HidePoints {
        points: points.clone(),
        by_retention,
    });
    told.story.advance(UNDO_MS);
    told.story.does(Command::GiveUpPoints { points });
    told.says("Garbage collection frees the space of removed points when every coordinator and worker has the new version. Update tresor on: w2");
    told.begins();
    told.says(
        "Workers of an older version get nothing to do, because they do not know all that this cluster does. Update tresor on: w2",
    );
}

#[test]
fn what_a_cycle_only_moves_is_no_gain() {
    let mut told = Told::new();
    let begin = told.begins();
    let job = told.part(begin, SweepPart::Alone);
    let said = PackListSummary {
        stored: 15,
        needed: 11,
        struck: vec![CondemnedBatch {
            at: 0,
            packs: 3,
            bytes: 15,
        }],
        ..PackListSummary::default()
    };
    let swept = SweepPartResult {
        counts: Counts::default(),
        list: Some(said),
        freed: None,
    };
    told.story.ends_well(job, told.story.worker, Outcome::Swept(swept));
    told.story.does(Command::CountList { vault: MAIN, begin });
    assert_eq!(
        crate::sweep::message(&told.story.state, MAIN).unwrap().waits[0].bytes,
        4
    );
}
