//! When cycles begin, what each of their steps waits for, and who keeps the first one waiting.

use std::collections::BTreeMap;

use tresor_coordinator_state::UNDO_MS;
use tresor_coordinator_state::command::{
    Completion, CondemnedBatch, Failure, FreedTotals, Outcome, PackListSummary, SweepPartResult,
};
use tresor_coordinator_state::entry::{Actor, LOG_VERSION};
use tresor_coordinator_state::reply::Reply;
use tresor_coordinator_state::testing::{Acts, LIFE, MAIN, Story, item_id, serves};
use tresor_coordinator_state::work::SweepJob;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{JobId, MemberId, PointId, WorkerId};

use super::*;
use crate::capacity::VaultSpace;
use tresor_testkit::random::{Random, for_seeds};

/// A leader with a vault and a worker.
struct Lead {
    story: Story,
    presence: Presence,
    now_ms: u64,
}

impl Lead {
    fn new() -> Self {
        let story = Story::new();
        let mut lead = Self {
            story,
            presence: Presence::default(),
            now_ms: 1_000_000,
        };
        lead.hear(lead.story.worker, true);
        lead
    }

    fn hear(&mut self, worker: WorkerId, knows_lists: bool) {
        self.presence.hear(worker, LIFE, 0, self.now_ms);
        if knows_lists {
            self.presence.note_capabilities(worker, LIFE, Capabilities::ALL);
        }
    }

    fn pass(&mut self, ms: i64) {
        self.story.advance(ms);
        self.now_ms += ms.unsigned_abs();
        let workers: Vec<WorkerId> = self.story.state.workers().iter().map(|(id, _)| *id).collect();
        for worker in workers {
            let knows_lists = self.presence.skills_of(&self.story.state, worker).lists;
            self.hear(worker, knows_lists);
        }
    }

    fn due(&self) -> Vec<Command> {
        due(&self.story.state, &self.presence, self.story.now, self.now_ms)
    }

    /// Does what is due; how many commands that were.
    fn look(&mut self) -> usize {
        let due = self.due();
        let count = due.len();
        for command in due {
            self.story.does(command);
        }
        count
    }

    fn row(&self) -> &Sweep {
        self.story.state.sweeps().get(&MAIN).unwrap()
    }

    /// A point is given up, so there is something to free.
    fn gives_up(&mut self) {
        let item = item_id("web", MAIN);
        if !self.story.state.items().contains(&item) {
            self.story.protect("web", None);
        }
        let old = self.story.backs_up(item);
        self.story.backs_up(item);
        let (points, by_retention) = (vec![old], false);
        self.story.does(Command::HidePoints { points, by_retention });
        self.pass(UNDO_MS);
        self.story.does(Command::GiveUpPoints { points: vec![old] });
    }

    /// What a part says at its end. Each list strikes something, and lets go what people had the time to save.
    fn swept(&self, part: SweepPart) -> Outcome {
        let row = self.row();
        let ripe = row.cycle.as_ref().map_or(0, |cycle| cycle.spec.ripe);
        let entries = row.strikes.iter().map(|(entry, _)| *entry);
        let left = entries.filter(|entry| *entry > ripe);
        swept(part, &std::iter::once(0).chain(left).collect::<Vec<_>>())
    }

    /// Jobs of cycles that wait or run.
    fn parts(&self) -> Vec<(JobId, u64, SweepPart)> {
        let state = &self.story.state;
        let part = |id: JobId| match state.jobs().get(&id)?.spec.work {
            Work::Sweep(SweepJob { begin, part }) => Some((id, begin, part)),
            _ => None,
        };
        state.open_jobs().filter_map(part).collect()
    }

    /// The worker ends all jobs of the cycle that wait.
    fn works(&mut self) {
        for (job, _, part) in self.parts() {
            let outcome = self.swept(part);
            self.story.ends_well(job, self.story.worker, outcome);
        }
    }

    /// A cycle from its begin to its end.
    fn whole_cycle(&mut self) {
        for _ in 0..20 {
            self.look();
            self.works();
            if self.row().cycle.is_none() {
                return;
            }
        }
        panic!("it never ends: {:?}", self.row().cycle);
    }

    fn begins(&self) -> Option<SweepSpec> {
        match self.due().as_slice() {
            [] => None,
            [Command::BeginSweep { vault: MAIN, spec }] => Some(*spec),
            other => panic!("{other:?}"),
        }
    }

    fn fails(&mut self, kind: failure::Kind) {
        let job = self.story.state.open_jobs().next().unwrap();
        self.story
            .ends_badly(job, self.story.worker, kind, "a recipe is damaged");
    }
}

fn swept(part: SweepPart, struck: &[u64]) -> Outcome {
    let struck = struck.iter().map(|at| CondemnedBatch {
        at: *at,
        packs: 1,
        bytes: 100,
    });
    let said = PackListSummary {
        struck: struck.collect(),
        ..PackListSummary::default()
    };
    Outcome::Swept(SweepPartResult {
        counts: Counts::default(),
        list: matches!(part, SweepPart::Alone | SweepPart::List).then_some(said),
        freed: (part == SweepPart::Delete).then(FreedTotals::default),
    })
}

#[test]
fn a_cycle_begins_when_points_are_given_up_and_goes_on_to_its_end() {
    let mut lead = Lead::new();
    assert_eq!(lead.look(), 0, "there is nothing to free");
    lead.gives_up();
    assert_eq!(lead.look(), 1);
    let begin = lead.row().cycle.as_ref().unwrap().begin;
    assert_eq!(lead.look(), 1);
    assert_eq!(lead.look(), 0, "its job waits");
    assert!(lead.story.state.open_part(MAIN, SweepPart::Alone).is_some());
    lead.works();
    // Nobody has slots, so nobody has to read the list first.
    assert_eq!(lead.due(), [Command::CountList { vault: MAIN, begin }]);
    lead.look();
    lead.look();
    assert!(lead.story.state.open_part(MAIN, SweepPart::Delete).is_some());
    lead.works();
    assert_eq!(lead.row().cycle, None);
    assert_eq!(lead.due(), [], "the next one begins in a day");
}

#[test]
fn a_purge_request_gets_a_run_although_its_manifests_are_deleted() {
    let mut lead = Lead::new();
    lead.story.protect("web", None);
    let (vault, points) = (MAIN, vec![lead.story.backs_up(item_id("web", MAIN))]);
    lead.story.does(Command::ForgetPoints {
        vault,
        points: points.clone(),
    });
    lead.story.does(Command::DropGivenUp { vault, points });
    assert!(lead.begins().is_some());
    lead.whole_cycle();
    assert_eq!(lead.story.state.forgotten().len(), 0);
}

#[test]
fn a_run_that_has_lost_its_list_is_repeated_after_an_hour() {
    let mut lead = Lead::new();
    for to in lead.story.state.marks().form + 1..=LOG_VERSION {
        lead.story.does(Command::RaiseVersion { to });
    }
    let (vault, spec) = (MAIN, SweepSpec::default());
    lead.story.does(Command::BeginSweep { vault, spec });
    let without_totals = SweepPartResult {
        counts: Counts::default(),
        list: None,
        freed: None,
    };
    for outcome in [swept(SweepPart::Alone, &[]), Outcome::Swept(without_totals)] {
        while lead.parts().is_empty() {
            assert_eq!(lead.look(), 1);
        }
        lead.story.ends_well(lead.parts()[0].0, lead.story.worker, outcome);
    }
    assert_eq!(lead.begins(), None);
    lead.pass(HOUR);
    assert!(lead.begins().is_some());
}

#[test]
fn a_day_lies_between_the_strike_and_the_cycle_that_deletes() {
    let mut lead = Lead::new();
    lead.gives_up();
    lead.whole_cycle();
    let struck = lead.row().strikes[0].0;
    lead.pass(DAY - 1);
    assert_eq!(lead.due(), []);
    let early = spec(
        &lead.story.state,
        &lead.presence,
        MAIN,
        SweepKind::Daily,
        (lead.story.now, lead.now_ms),
    );
    assert_eq!(early.ripe, 0);
    lead.pass(1);
    assert_eq!(lead.begins().unwrap().ripe, struck);
}

#[test]
fn where_nothing_goes_small_packs_are_moved_together_each_month() {
    let mut lead = Lead::new();
    let item = lead.story.protect("web", None);
    for _ in 1..POINTS_TO_MERGE {
        lead.story.backs_up(item);
    }
    assert_eq!(lead.due(), []);
    lead.story.backs_up(item);
    assert!(lead.begins().is_some());
    lead.look();
    lead.look();
    let part = lead.parts()[0].0;
    // It strikes nothing, so no other one follows soon.
    let outcome = swept(SweepPart::Alone, &[]);
    lead.story.ends_well(part, lead.story.worker, outcome);
    lead.whole_cycle();
    lead.pass(MONTH - 1);
    assert_eq!(lead.due(), []);
    lead.pass(1);
    assert!(lead.begins().is_some());
}

#[test]
fn commands_that_come_each_night_leave_no_cycle_out() {
    let mut lead = Lead::new();
    lead.gives_up();
    for night in 0..3 {
        lead.presence = Presence::of_one_command();
        assert_eq!(lead.due(), [], "this command wants something else");
        lead.presence.want_space(MAIN);
        let ripe = lead.begins().unwrap().ripe;
        assert_eq!(ripe > 0, night == 2, "people have a whole day");
        lead.whole_cycle();
        lead.pass(DAY - 10 * 60 * 1000);
    }
}

#[test]
fn a_command_goes_on_at_once_with_what_an_earlier_one_has_left() {
    let mut lead = Lead::new();
    lead.gives_up();
    lead.look();
    lead.look();
    // The next command ends what is left of earlier ones.
    let job = lead.story.state.open_part(MAIN, SweepPart::Alone).unwrap();
    lead.story.does(Command::Cancel { job });
    lead.presence = Presence::of_one_command();
    lead.presence.want_space(MAIN);
    lead.whole_cycle();
}

#[test]
fn owners_of_slots_read_a_list_before_it_counts() {
    let mut lead = Lead::new();
    lead.gives_up();
    let owner = serves(&mut lead.story, "a");
    lead.hear(owner, true);
    let grants = vec![(0, owner)];
    lead.story.does(Command::GrantSlots { seen: 0, grants });
    for _ in 0..20 {
        lead.look();
        lead.works();
        if lead.row().cycle.as_ref().unwrap().listed.is_some() {
            break;
        }
    }
    assert_eq!(lead.due(), []);
    lead.pass(TIME_TO_READ);
    assert!(matches!(lead.due()[..], [Command::CountList { .. }]));
    let old = serves(&mut lead.story, "b");
    lead.hear(old, false);
    assert!(!lead.due().is_empty());
    let grants = vec![(1, old)];
    let seen = lead.story.state.marks().slot_map;
    lead.story.does(Command::GrantSlots { seen, grants });
    assert_eq!(lead.due(), [], "it cannot read the list");
}

#[test]
fn the_first_cycle_waits_for_everybody_and_later_ones_for_nobody() {
    let mut lead = Lead::new();
    let old = serves(&mut lead.story, "w2");
    lead.hear(old, false);
    lead.gives_up();
    lead.presence
        .note_behind(BTreeMap::from([(MemberId(1), Capabilities::default())]));
    let unready = |lead: &Lead| unready(&lead.story.state, &lead.presence, lead.now_ms);
    assert_eq!(
        (unready(&lead), lead.due()),
        (vec![String::from("c1"), String::from("w2")], vec![])
    );
    lead.presence.note_behind(BTreeMap::new());
    assert_eq!((unready(&lead), lead.due()), (vec![String::from("w2")], vec![]));
    // A worker that is silent is not waited for, unless it answers for slots.
    lead.now_ms += lead.presence.timing().silent_ms;
    lead.hear(lead.story.worker, true);
    assert_eq!(unready(&lead), Vec::<String>::new());
    let grants = vec![(0, old)];
    lead.story.does(Command::GrantSlots { seen: 0, grants });
    assert_eq!((unready(&lead), lead.due()), (vec![String::from("w2")], vec![]));
    lead.hear(old, true);
    assert!(lead.begins().is_some());
    lead.look();
    lead.story.adds_worker("w3");
    lead.look();
    assert!(lead.story.state.open_jobs_count() > 0);
}

#[test]
fn a_part_that_fails_ends_the_cycle_and_the_next_one_comes_an_hour_later_and_then_daily() {
    let mut lead = Lead::new();
    lead.gives_up();
    for pause in [HOUR, DAY, DAY] {
        lead.look();
        lead.look();
        lead.fails(failure::Kind::Corrupt);
        assert_eq!(lead.look(), 1);
        let ended = lead.row().ended.clone().unwrap();
        assert!(ended.why.ends_with("a recipe is damaged"), "{}", ended.why);
        lead.pass(pause - 1);
        assert_eq!(lead.due(), []);
        lead.pass(1);
        assert!(lead.begins().is_some());
    }
    lead.whole_cycle();
    assert_eq!(lead.row().failures, 0);
}

#[test]
fn a_deletion_that_fails_is_repeated_and_a_cancelled_part_waits() {
    let mut lead = Lead::new();
    lead.gives_up();
    lead.look();
    lead.look();
    let job = lead.story.state.open_part(MAIN, SweepPart::Alone).unwrap();
    lead.story.does(Command::Cancel { job });
    let waits = |lead: &mut Lead, part| {
        assert_eq!(lead.look(), 1);
        let job = lead.story.state.open_part(MAIN, part).unwrap();
        let not_before = lead.story.state.jobs().get(&job).unwrap().spec.not_before;
        assert_eq!(not_before, lead.story.now.plus(HOUR));
        lead.pass(HOUR);
    };
    waits(&mut lead, SweepPart::Alone);
    lead.works();
    lead.look();
    lead.look();
    lead.fails(failure::Kind::Denied);
    waits(&mut lead, SweepPart::Delete);
    lead.works();
    assert_eq!(lead.row().cycle, None);
}

#[test]
fn a_pause_stops_all_steps_and_afterwards_they_go_on_at_once() {
    let mut lead = Lead::new();
    lead.gives_up();
    lead.look();
    lead.look();
    let paused = |paused| Command::SetSweeping {
        vault: MAIN,
        paused: Some(paused),
        min_age: None,
    };
    lead.story.does(paused(true));
    assert_eq!(lead.due(), []);
    lead.story.does(paused(false));
    lead.look();
    let job = lead.story.state.open_part(MAIN, SweepPart::Alone).unwrap();
    assert_eq!(
        lead.story.state.jobs().get(&job).unwrap().spec.not_before,
        lead.story.now
    );
    // The worker that has the part hears of the pause when that has ended.
    let (epoch, _) = lead.story.leases(job, lead.story.worker);
    lead.story.does(paused(true));
    lead.story.does(paused(false));
    let failure = Failure {
        kind: failure::Kind::Cancelled,
        message: String::new(),
        hint: String::new(),
    };
    lead.story.does(Command::Fail {
        job,
        epoch,
        failure,
        retry_at: None,
    });
    lead.whole_cycle();
    lead.story.does(paused(true));
    lead.pass(2 * DAY);
    assert_eq!(lead.due(), []);
}

#[test]
fn a_void_cycle_begins_anew_when_nobody_reads_the_names_any_more() {
    let mut lead = Lead::new();
    lead.gives_up();
    lead.look();
    lead.look();
    let job = lead.story.state.open_part(MAIN, SweepPart::Alone).unwrap();
    let (epoch, session) = lead.story.leases(job, lead.story.worker);
    let harmed = Vec::new();
    lead.story.does(Command::ReportFindings { vault: MAIN, harmed });
    assert_eq!(lead.due(), []);
    lead.story.does(Command::Complete(Completion {
        job,
        epoch,
        session,
        outcome: swept(SweepPart::Alone, &[0]),
    }));
    let before = lead.row().cycle.as_ref().unwrap().begin;
    assert_eq!(lead.look(), 1);
    assert!(lead.row().cycle.as_ref().unwrap().begin > before);
    lead.whole_cycle();
}

#[test]
fn a_void_cycle_that_met_lost_data_ends_and_does_not_begin_anew() {
    for is_retried in [false, true] {
        let mut lead = Lead::new();
        lead.gives_up();
        lead.look();
        lead.look();
        let job = lead.story.state.open_part(MAIN, SweepPart::Alone).unwrap();
        let (epoch, _) = lead.story.leases(job, lead.story.worker);
        let failure = Failure {
            kind: failure::Kind::Missing,
            message: String::from("a pack is missing"),
            hint: String::new(),
        };
        let retry_at = is_retried.then(|| lead.story.now.plus(1000));
        lead.story.does(Command::Fail {
            job,
            epoch,
            failure,
            retry_at,
        });
        let harmed = Vec::new();
        lead.story.does(Command::ReportFindings { vault: MAIN, harmed });
        assert_eq!(lead.look(), 1);
        assert!(lead.row().cycle.is_none(), "retried: {is_retried}");
        let ended = lead.row().ended.clone().unwrap();
        assert!(ended.why.ends_with("a pack is missing"), "{}", ended.why);
        assert_eq!(lead.due(), []);
    }
}

#[test]
fn a_store_that_is_nearly_full_does_not_wait_for_a_day_if_something_can_go() {
    let mut lead = Lead::new();
    lead.gives_up();
    lead.whole_cycle();
    let dropped: Vec<PointId> = lead.story.state.given_up().iter().map(|(id, _)| *id).collect();
    lead.story.does(Command::DropGivenUp {
        vault: MAIN,
        points: dropped,
    });
    lead.presence.rooms.note(MAIN, VaultSpace { free: 5, total: 100 });
    lead.pass(HOUR);
    assert_eq!(lead.due(), [], "what was struck waits for people");
    lead.gives_up();
    lead.whole_cycle();
    // A job says that the store refuses data.
    lead.pass(HOUR);
    assert!(!lead.begins().unwrap().is_urgent, "there is room for moves");
    lead.presence.rooms.note_refused(MAIN, lead.now_ms);
    let urgent = lead.begins().unwrap();
    assert!(urgent.is_urgent);
    assert_eq!((urgent.marks, urgent.moves), (0, 0));
}

#[test]
fn nothing_is_deleted_by_itself_while_nothing_expires() {
    let mut lead = Lead::new();
    lead.gives_up();
    lead.story.does(Command::StopExpiry { step: 2 * HOUR });
    assert_eq!(lead.due(), []);
}

#[test]
fn one_worker_does_all_and_several_share_it() {
    let mut lead = Lead::new();
    let of = |lead: &Lead, kind| {
        let now = (lead.story.now, lead.now_ms);
        spec(&lead.story.state, &lead.presence, MAIN, kind, now)
    };
    let alone = of(&lead, SweepKind::Daily);
    assert_eq!((alone.marks, alone.moves, alone.ripe), (0, 0, 0));
    let second = lead.story.adds_worker("w2");
    lead.hear(second, true);
    let shared = of(&lead, SweepKind::Now);
    assert_eq!((shared.marks, shared.moves, shared.ripe), (8, 2, u64::MAX));
    assert_eq!(of(&lead, SweepKind::Dry).moves, 0);
    lead.gives_up();
    lead.whole_cycle();
}

#[test]
fn each_share_is_marked_by_the_same_worker_every_day_unless_that_keeps_it_waiting() {
    let mut lead = Lead::new();
    let workers = [lead.story.worker, lead.story.adds_worker("w2")];
    lead.hear(workers[1], true);
    let offers = |lead: &Lead| {
        let (state, plans) = (&lead.story.state, crate::plans::Plans::default());
        workers
            .map(|worker| crate::placement::choose(state, &lead.presence, &plans, worker, lead.story.now, lead.now_ms))
    };
    let mut days = Vec::new();
    for _ in 0..2 {
        lead.gives_up();
        while !matches!(lead.parts()[..], [(_, _, SweepPart::Mark { .. }), ..]) {
            lead.works();
            lead.look();
        }
        let mut holders = Vec::new();
        for (job, _, part) in lead.parts() {
            let offers = offers(&lead);
            assert_ne!(offers[0], offers[1]);
            holders.push(offers.iter().position(|offer| *offer == Some(job)).unwrap());
            lead.story.ends_well(job, lead.story.worker, lead.swept(part));
        }
        days.push(holders);
        lead.whole_cycle();
    }
    assert!(
        days[0] == days[1] && days[0].contains(&0) && days[0].contains(&1),
        "{days:?}"
    );

    lead.gives_up();
    while !matches!(lead.parts()[..], [(_, _, SweepPart::Mark { .. }), ..]) {
        lead.works();
        lead.look();
    }
    lead.presence.rooms.note(MAIN, VaultSpace { free: 5, total: 100 });
    assert_eq!(offers(&lead), [Some(lead.parts()[0].0); 2], "space is short");
    lead.presence.rooms.note(MAIN, VaultSpace { free: 50, total: 100 });
    assert_ne!(offers(&lead)[0], offers(&lead)[1]);
    lead.pass(120_000);
    assert_eq!(offers(&lead), [Some(lead.parts()[0].0); 2]);
}

#[test]
fn a_small_vault_uses_four_workers_however_many_there_are() {
    let mut lead = Lead::new();
    for number in 2..10 {
        let worker = lead.story.adds_worker(&format!("w{number}"));
        lead.hear(worker, true);
    }
    let spec = spec(
        &lead.story.state,
        &lead.presence,
        MAIN,
        SweepKind::Daily,
        (lead.story.now, lead.now_ms),
    );
    assert_eq!((spec.marks, spec.moves), (16, 4));
}

#[test]
fn a_run_condemns_no_more_than_its_jobs_can_move() {
    for (stored, workers, moved) in [
        (0, 1, 4 << 30),
        (100 << 40, 4, 1 << 40),
        (1 << 50, 2, 2 << 40),
        (1 << 60, 100, 64 << 40),
    ] {
        assert_eq!(moves_max(stored, 0..workers), moved);
    }
}

#[test]
fn young_packs_are_those_of_sessions_since_then() {
    let mut lead = Lead::new();
    let item = lead.story.protect("web", None);
    lead.story.backs_up(item);
    lead.story.advance(2000);
    lead.story.does(Command::SetSweeping {
        vault: MAIN,
        paused: None,
        min_age: Some(1000),
    });
    let young = |lead: &Lead| {
        let now = (lead.story.now, lead.now_ms);
        spec(&lead.story.state, &lead.presence, MAIN, SweepKind::Daily, now).young
    };
    let first = young(&lead);
    lead.story.backs_up(item);
    assert_eq!(young(&lead), first);
    let attempts = lead.story.state.jobs().values().flat_map(|job| &job.attempts);
    assert_eq!(attempts.filter(|attempt| attempt.session.0 >= first).count(), 1);
}

#[test]
fn cycles_tell_how_old_packs_are_whose_jobs_are_forgotten() {
    let row = Sweep {
        begun: vec![(5, Time(10)), (9, Time(20))],
        ..Sweep::default()
    };
    let young = |time| first_young(&State::default(), &row, Time(time));
    assert_eq!([10, 11, 21].map(young), [1, 6, 10]);
}

/// Leases a job of a cycle or ends it, well or badly. What comes too late is refused.
fn goes_on(lead: &mut Lead, (job, part): (JobId, SweepPart), is_well: bool) {
    let worker = lead.story.worker;
    let running = lead.story.state.jobs().get(&job).and_then(|row| row.running().cloned());
    let Some(attempt) = running else {
        let life = LIFE;
        lead.story.acts(Actor::Cluster, Command::Lease { job, worker, life });
        return;
    };
    let (epoch, session) = (attempt.epoch, attempt.session);
    let outcome = lead.swept(part);
    let completion = Command::Complete(Completion {
        job,
        epoch,
        session,
        outcome,
    });
    if is_well && !matches!(lead.story.acts(Actor::Worker(worker), completion), Reply::Refused(_)) {
        return;
    }
    let failure = Failure {
        kind: failure::Kind::Retry,
        message: String::from("the store is away"),
        hint: String::new(),
    };
    lead.story.does(Command::Fail {
        job,
        epoch,
        failure,
        retry_at: None,
    });
}

fn check(lead: &Lead) {
    let mut parts = BTreeSet::new();
    for (job, begin, part) in lead.parts() {
        assert!(parts.insert((begin, part)), "job {job} does what another one does");
    }
    let row = lead.row();
    if let Some(cycle) = row.cycle.as_ref().filter(|cycle| !cycle.has_counted) {
        let mut ripe = row.strikes.iter().filter(|(entry, _)| *entry <= cycle.spec.ripe);
        assert!(
            ripe.all(|(_, at)| cycle.begun.since(*at) >= TIME_TO_STOP),
            "people have a day"
        );
    }
}

#[test]
fn whatever_happens_a_cycle_that_is_left_alone_ends() {
    let mut ended = 0;
    for_seeds(0..60, |seed| {
        let mut random = Random::seeded(seed);
        let mut lead = Lead::new();
        if random.one_in(2) {
            let second = lead.story.adds_worker("w2");
            lead.hear(second, true);
        }
        lead.gives_up();
        lead.look();
        for _ in 0..200 {
            let parts = lead.parts();
            match random.below(20) {
                0..8 => {
                    // Sometimes two leaders want the same.
                    let due = lead.due();
                    let times = if random.one_in(4) { 2 } else { 1 };
                    for command in due.iter().cycle().take(due.len() * times).cloned() {
                        lead.story.acts(Actor::Cluster, command);
                    }
                }
                8..16 if !parts.is_empty() => {
                    let (job, _, part) = parts[random.place(parts.len())];
                    let is_well = !random.one_in(8);
                    goes_on(&mut lead, (job, part), is_well);
                }
                16 if !parts.is_empty() => {
                    let (job, ..) = parts[random.place(parts.len())];
                    lead.story.does(Command::Cancel { job });
                }
                17 => {
                    let harmed = Vec::new();
                    lead.story.does(Command::ReportFindings { vault: MAIN, harmed });
                }
                18 => {
                    lead.story.does(Command::SetSweeping {
                        vault: MAIN,
                        paused: Some(random.one_in(2)),
                        min_age: None,
                    });
                }
                _ => lead.pass(random.below(2 * DAY.unsigned_abs()).cast_signed()),
            }
            check(&lead);
        }
        ended += u64::from(lead.row().ran.is_some());
        lead.story.does(Command::SetSweeping {
            vault: MAIN,
            paused: Some(false),
            min_age: None,
        });
        for _ in 0..100 {
            lead.look();
            for (job, _, part) in lead.parts() {
                goes_on(&mut lead, (job, part), true);
            }
            if lead.row().cycle.is_none() {
                return;
            }
            lead.pass(HOUR);
        }
        panic!("it never ends: {:?}", lead.row().cycle);
    });
    assert!(ended > 0, "some cycles come to their end in between");
}

#[test]
fn two_leaders_that_want_the_same_begin_one_cycle_and_one_job_for_each_part() {
    let mut lead = Lead::new();
    lead.gives_up();
    for _ in 0..3 {
        let due = lead.due();
        for command in due.iter().chain(&due).cloned() {
            lead.story.acts(Actor::Cluster, command);
        }
    }
    let state = &lead.story.state;
    let parts = state.jobs().values();
    let parts = parts.filter(|job| matches!(job.spec.work, Work::Sweep(_)));
    assert_eq!(parts.count(), 1);
}
