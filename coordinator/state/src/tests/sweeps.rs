//! Cycles that free space: what begins them, what makes a list count, and what ends them without one.

use super::*;
use crate::rows::Session;
use crate::sweeps::{Sweep, SweepKind, SweepRun};
use crate::work::SweepJob;
use tresor_proto::damage::{Damage, FrameAt, Span};

/// What a worker says at the end of a part.
pub(super) fn swept(part: SweepPart) -> Outcome {
    let said = PackListSummary {
        stored: 1000,
        needed: 700,
        struck: vec![CondemnedBatch {
            at: 0,
            packs: 3,
            bytes: 300,
        }],
        has_marks: true,
        ..PackListSummary::default()
    };
    let freed = FreedTotals {
        packs: 3,
        bytes: 300,
        points: 1,
        damage: Damage::default(),
    };
    Outcome::Swept(SweepPartResult {
        counts: counts(0),
        list: matches!(part, SweepPart::Alone | SweepPart::List).then_some(said),
        freed: (part == SweepPart::Delete).then_some(freed),
    })
}

pub(super) fn part_of(begin: u64, part: SweepPart) -> JobSpec {
    JobSpec {
        work: Work::Sweep(SweepJob { begin, part }),
        ..backup_of(ITEM)
    }
}

pub(super) fn begin(spec: SweepSpec) -> Command {
    Command::BeginSweep { vault: VAULT, spec }
}

fn count(begin: u64) -> Command {
    Command::CountList { vault: VAULT, begin }
}

impl Bench {
    pub(super) fn sweep(&self) -> &Sweep {
        self.state.sweeps().get(&VAULT).unwrap()
    }

    fn cycle(&self) -> &SweepRun {
        self.sweep().cycle.as_ref().unwrap()
    }

    pub(super) fn begins(&mut self, spec: SweepSpec) -> u64 {
        self.made(Actor::Cluster, begin(spec))
    }

    /// A job does a part.
    pub(super) fn does_part(&mut self, begin: u64, part: SweepPart, worker: WorkerId) {
        let job = self.queue(part_of(begin, part));
        let leased = self.lease(job, worker);
        self.completes(leased, swept(part));
    }

    /// A cycle of one worker, up to the list that counts.
    fn strikes(&mut self, worker: WorkerId) -> u64 {
        let begin = self.begins(SweepSpec::default());
        self.does_part(begin, SweepPart::Alone, worker);
        self.by(Actor::Cluster, count(begin));
        begin
    }

    /// The session of a backup that begins now, and ends at once.
    fn session(&mut self, worker: WorkerId) -> Session {
        let leased = self.start_backup(ITEM, worker);
        let session = self.state.sessions().get(&leased.session).unwrap().clone();
        self.by(Actor::Cluster, Command::Cancel { job: leased.job });
        let failed = Command::Fail {
            job: leased.job,
            epoch: leased.epoch,
            failure: failure(failure::Kind::Cancelled),
            retry_at: None,
        };
        self.by(Actor::Worker(worker), failed);
        session
    }
}

#[test]
fn one_worker_strikes_and_deletes_and_sessions_name_the_list_only_when_it_counts() {
    let (mut bench, worker) = Bench::ready();
    assert_eq!(bench.session(worker).start_epoch, 0);
    let begin = bench.begins(SweepSpec::default());
    assert_eq!(bench.sweep().due(), [SweepPart::Alone]);
    bench.refuses(Actor::Cluster, count(begin));
    bench.does_part(begin, SweepPart::Alone, worker);
    let number = bench.index;
    assert_eq!(
        bench.sweep().newest_list().unwrap().number,
        number,
        "indexes may read it"
    );
    assert_eq!(bench.session(worker).start_epoch, 0, "it does not count yet");
    assert!(bench.sweep().due().is_empty());

    bench.by(Actor::Cluster, count(begin));
    let counted = bench.index;
    let list = bench.sweep().list.clone().unwrap();
    assert_eq!(
        (list.number, list.counted, list.said.struck[0].at),
        (number, counted, counted)
    );
    assert_eq!(bench.session(worker).start_epoch, number);
    assert_eq!(bench.sweep().struck_up_to(bench.now), counted);
    assert_eq!(bench.sweep().struck_up_to(bench.now.plus(-1)), 0);

    bench.refuses(Actor::Cluster, self::begin(SweepSpec::default()));
    let end = Command::EndSweep {
        vault: VAULT,
        begin,
        why: String::new(),
    };
    bench.refuses(Actor::Cluster, end);
    bench.does_part(begin, SweepPart::Delete, worker);
    let row = bench.sweep();
    assert_eq!((row.known, row.bytes_freed, &row.cycle), (begin, 300, &None));
    assert_eq!(bench.session(worker).start_epoch, number, "the list still counts");
}

#[test]
fn several_workers_share_marks_and_moves_step_by_step() {
    let (mut bench, worker) = Bench::ready();
    let begin = bench.begins(SweepSpec {
        marks: 2,
        moves: 1,
        ..SweepSpec::default()
    });
    let marks = [0, 1].map(|number| SweepPart::Mark { number });
    let steps = [
        &[SweepPart::Names][..],
        &marks,
        &[SweepPart::Move { number: 0 }],
        &[SweepPart::List],
    ];
    for step in steps {
        assert_eq!(bench.sweep().due(), step);
        for part in step {
            bench.does_part(begin, *part, worker);
            bench.refuses(Actor::Cluster, Command::Enqueue(part_of(begin, *part)));
        }
    }
    assert_eq!(bench.cycle().done.len(), 5);
    bench.by(Actor::Cluster, count(begin));
    assert_eq!(bench.sweep().due(), [SweepPart::Delete]);
}

#[test]
fn a_cycle_knows_the_sessions_that_put_packs_when_it_began() {
    let (mut bench, worker) = Bench::ready();
    let backup = bench.start_backup(ITEM, worker);
    let verify = bench.queue(verify_of(None));
    bench.lease(verify, worker);
    bench.begins(SweepSpec::default());
    assert_eq!(bench.cycle().open, [backup.session]);
}

#[test]
fn no_list_counts_whose_marks_missed_a_point_or_damage() {
    let found = AdoptedPoint {
        point: point_id(9),
        item: ITEM,
        item_name: String::from("web"),
        time: Time(START),
        keep_until: None,
        manifest: [0; 32],
        consistency: Consistency::Crash,
        hidden: None,
    };
    let adopt = Command::AdoptPoints {
        vault: VAULT,
        points: vec![found],
    };
    let damage = Command::ReportFindings {
        vault: VAULT,
        harmed: Vec::new(),
    };
    for news in [adopt, damage] {
        for is_listed in [false, true] {
            let (mut bench, worker) = Bench::ready();
            let begin = bench.begins(SweepSpec::default());
            let job = bench.queue(part_of(begin, SweepPart::Alone));
            let leased = bench.lease(job, worker);
            if is_listed {
                bench.completes(leased, swept(SweepPart::Alone));
                bench.by(Actor::Worker(worker), news.clone());
            } else {
                bench.by(Actor::Worker(worker), news.clone());
                bench.completes(leased, swept(SweepPart::Alone));
            }
            bench.refuses(Actor::Cluster, count(begin));
            assert!(bench.sweep().due().is_empty());
            bench.by(
                Actor::Cluster,
                Command::EndSweep {
                    vault: VAULT,
                    begin,
                    why: String::new(),
                },
            );
            assert_eq!(bench.sweep().list, None);
            // It begins anew at once.
            let anew = bench.cycle().begin;
            assert_eq!(anew, bench.index);
            bench.does_part(anew, SweepPart::Alone, worker);
            bench.by(Actor::Cluster, count(anew));
        }
    }
}

#[test]
fn a_cycle_without_a_list_that_counts_tells_nothing_of_other_lists() {
    let (mut bench, worker) = Bench::ready();
    let first = bench.strikes(worker);
    bench.does_part(first, SweepPart::Delete, worker);
    let mut failed = Vec::new();
    for _ in 0..2 {
        let begin = bench.begins(SweepSpec::default());
        let why = String::from("nobody can read a point");
        let end = Command::EndSweep {
            vault: VAULT,
            begin,
            why,
        };
        bench.by(Actor::Cluster, end);
        failed.push(begin);
    }
    assert_eq!((bench.sweep().known, &bench.sweep().uncounted), (first, &failed));
    assert_eq!(bench.sweep().marks, None, "they may be what nobody can read");
    let last = bench.strikes(worker);
    bench.does_part(last, SweepPart::Delete, worker);
    assert_eq!((bench.sweep().known, bench.sweep().uncounted.len()), (last, 0));
}

#[test]
fn marks_serve_again_until_a_point_comes_or_damage_is_found() {
    let again = SweepSpec {
        reuses_marks: true,
        ..SweepSpec::default()
    };
    for news in [None, Some(true), Some(false)] {
        let (mut bench, worker) = Bench::ready();
        bench.refuses(Actor::Cluster, begin(again));
        let first = bench.strikes(worker);
        bench.does_part(first, SweepPart::Delete, worker);
        match news {
            None => {
                bench.begins(again);
                assert_eq!(bench.cycle().marks.as_ref().unwrap().begin, first);
                continue;
            }
            Some(true) => bench.back_up(ITEM, worker, point_id(1)),
            Some(false) => {
                let harmed = Vec::new();
                bench.does(Command::ReportFindings { vault: VAULT, harmed });
            }
        }
        bench.refuses(Actor::Cluster, begin(again));
    }
    let (mut bench, worker) = Bench::ready();
    let first = bench.begins(SweepSpec::default());
    bench.back_up(ITEM, worker, point_id(1));
    bench.does_part(first, SweepPart::Alone, worker);
    bench.by(Actor::Cluster, count(first));
    assert_eq!(bench.sweep().marks, None, "the point may not be in them");
}

#[test]
fn a_worker_that_finds_points_alone_says_no_more_and_the_cycle_begins_anew() {
    let (mut bench, worker) = Bench::ready();
    let begin = bench.begins(SweepSpec::default());
    let nothing = || {
        Outcome::Swept(SweepPartResult {
            counts: counts(0),
            list: None,
            freed: None,
        })
    };
    let job = bench.queue(part_of(begin, SweepPart::Alone));
    let leased = bench.lease(job, worker);
    bench.refuses(Actor::Worker(worker), Bench::completion(leased, nothing()));
    let found = AdoptedPoint {
        point: point_id(9),
        item: ITEM,
        item_name: String::from("web"),
        time: Time(START),
        keep_until: None,
        manifest: [0; 32],
        consistency: Consistency::Crash,
        hidden: None,
    };
    let points = vec![found];
    bench.by(Actor::Worker(worker), Command::AdoptPoints { vault: VAULT, points });
    bench.completes(leased, nothing());
    assert!(bench.cycle().is_void && bench.sweep().due().is_empty());
}

#[test]
fn what_somebody_asked_for_is_struck_by_one_cycle_and_deleted_by_the_next() {
    let (mut bench, worker) = Bench::ready();
    let mut begin = bench.begins(SweepSpec {
        kind: SweepKind::Now,
        ripe: u64::MAX,
        is_urgent: true,
        ..SweepSpec::default()
    });
    // The store is full: only the last one moves something.
    let mut told = Vec::new();
    while bench.sweep().cycle.is_some() {
        let cycle = bench.cycle();
        told.push((cycle.spec.kind, cycle.spec.is_urgent, cycle.marks.is_some()));
        assert_eq!((cycle.begin, cycle.spec.ripe), (begin, u64::MAX));
        bench.does_part(begin, SweepPart::Alone, worker);
        bench.by(Actor::Cluster, count(begin));
        bench.does_part(begin, SweepPart::Delete, worker);
        begin = bench.index;
    }
    let again = SweepKind::Again;
    assert_eq!(
        told,
        [(SweepKind::Now, true, false), (again, true, true), (again, false, true)]
    );
}

#[test]
fn no_cycle_begins_by_itself_while_the_clock_is_in_doubt() {
    let (mut bench, _) = Bench::ready();
    bench.by(Actor::Cluster, Command::StopExpiry { step: HOUR });
    bench.refuses(Actor::Cluster, begin(SweepSpec::default()));
    bench.begins(SweepSpec {
        kind: SweepKind::Now,
        ..SweepSpec::default()
    });
}

#[test]
fn when_the_clock_goes_back_nothing_waits_for_the_time_that_it_had() {
    let (mut bench, worker) = Bench::ready();
    let to = bench.now.plus(HOUR);
    bench.pass(365 * DAY);
    let first = bench.strikes(worker);
    bench.does_part(first, SweepPart::Delete, worker);
    bench.begins(SweepSpec::default());
    bench.now = to;
    bench.by(Actor::Cluster, Command::TurnClockBack { to });
    let row = bench.sweep();
    assert_eq!((row.ran, row.list.as_ref().unwrap().at), (Some(to), to));
    assert_eq!((row.strikes[0].1, row.cycle.as_ref().unwrap().begun), (to, to));
}

#[test]
fn a_dry_run_changes_nothing_and_says_what_it_found() {
    let (mut bench, worker) = Bench::ready();
    let dry = SweepSpec {
        kind: SweepKind::Dry,
        ..SweepSpec::default()
    };
    let begin = bench.begins(dry);
    bench.does_part(begin, SweepPart::Alone, worker);
    let row = bench.sweep();
    assert_eq!((&row.cycle, &row.list, row.ran), (&None, &None, None));
    assert_eq!(row.tried.as_ref().unwrap().1.needed, 700);
}

#[test]
fn a_pause_stops_the_deletion_until_somebody_resumes() {
    let (mut bench, worker) = Bench::ready();
    let begin = bench.strikes(worker);
    let job = bench.queue(part_of(begin, SweepPart::Delete));
    let pause = |paused| Command::SetSweeping {
        vault: VAULT,
        paused: Some(paused),
        min_age: None,
    };
    bench.does(pause(true));
    assert_eq!(bench.job_state(job), JobState::Cancelled);
    bench.refuses(Actor::Cluster, Command::Enqueue(part_of(begin, SweepPart::Delete)));
    bench.does(pause(false));
    bench.does_part(begin, SweepPart::Delete, worker);
    bench.does(pause(true));
    bench.refuses(Actor::Cluster, self::begin(SweepSpec::default()));
}

#[test]
fn a_part_that_failed_for_good_is_told_and_can_be_done_again() {
    let (mut bench, worker) = Bench::ready();
    let begin = bench.begins(SweepSpec::default());
    let job = bench.queue(part_of(begin, SweepPart::Alone));
    let leased = bench.lease(job, worker);
    bench.by(
        Actor::Worker(worker),
        Command::Fail {
            job,
            epoch: leased.epoch,
            failure: failure(failure::Kind::Corrupt),
            retry_at: None,
        },
    );
    let failed = bench.cycle().failed.clone().unwrap();
    assert_eq!((failed.job, failed.failure.kind), (job, failure::Kind::Corrupt));
    bench.does_part(begin, SweepPart::Alone, worker);
}

#[test]
fn forgotten_points_are_given_up_at_once_and_the_trail_says_when_their_data_are_gone() {
    let (mut bench, worker) = Bench::with_points(4);
    let forget = |number| Command::ForgetPoints {
        vault: VAULT,
        points: vec![point_id(number)],
    };
    let hold = Command::Hold {
        point: point_id(1),
        reason: String::from("legal"),
    };
    bench.does(hold);
    bench.refuses(PERSON, forget(1));
    let leased = bench.start_backup(ITEM, worker);
    bench.refuses(PERSON, forget(4));
    let made = committed(&bench.state, point_id(5));
    bench.completes(leased, Outcome::Backup(made));

    bench.does(forget(2));
    assert!(bench.state.given_up().contains(&point_id(2)));
    assert_eq!(bench.state.given_up_in(VAULT), 1);
    let begin = bench.strikes(worker);
    bench.does(forget(3));
    let is_told = |bench: &Bench| {
        let mut trail = bench.state.audit().values();
        trail.any(|entry| entry.action == "data of points deleted" && entry.object.contains("web"))
    };
    assert!(!is_told(&bench));
    bench.does_part(begin, SweepPart::Delete, worker);
    assert!(is_told(&bench));
    assert_eq!(
        bench.state.forgotten().len(),
        1,
        "a later request waits for a later cycle"
    );

    let drop = Command::DropGivenUp {
        vault: VAULT,
        points: vec![point_id(1), point_id(2)],
    };
    assert_eq!(bench.by(Actor::Worker(worker), drop), Reply::Changed(1));
    assert_eq!(bench.state.given_up_in(VAULT), 1);
}

#[test]
fn who_takes_a_vault_over_goes_by_its_list_and_repeats_the_deletion() {
    let (mut bench, worker) = Bench::ready();
    let running = bench.begins(SweepSpec::default());
    let name = ListName {
        cluster: 5,
        begin: 70,
        session: SessionId(71),
    };
    let job = bench.queue(JobSpec {
        work: Work::Claim,
        ..catalogue()
    });
    let leased = bench.lease(job, worker);
    bench.completes(
        leased,
        Outcome::Adopted(Adoption {
            claim: claim(2),
            damage: Damage::default(),
            list: name,
        }),
    );
    let taken = bench.index;
    let list = bench.sweep().list.clone().unwrap();
    assert_eq!((list.name, list.number, list.counted), (name, taken, taken));
    assert_eq!(bench.session(worker).start_epoch, taken);
    bench.refuses(Actor::Cluster, Command::Enqueue(part_of(running, SweepPart::Alone)));
    assert_eq!(bench.sweep().due(), [SweepPart::Delete]);
    bench.does_part(taken, SweepPart::Delete, worker);
}

#[test]
fn points_that_a_vault_has_no_more_are_forgotten_and_come_back_if_they_are_found() {
    let (mut bench, worker) = Bench::with_points(3);
    let hold = Command::Hold {
        point: point_id(2),
        reason: String::from("legal"),
    };
    bench.does(hold);
    let lose = Command::LosePoints {
        vault: VAULT,
        points: vec![point_id(1), point_id(2), point_id(9)],
    };
    bench.refuses(Actor::Worker(WorkerId(99)), lose.clone());
    assert_eq!(bench.by(Actor::Worker(worker), lose), Reply::Changed(2));
    assert_eq!((bench.state.points().len(), bench.state.given_up_in(VAULT)), (1, 0));
    let found = AdoptedPoint {
        point: point_id(1),
        item: ITEM,
        item_name: String::from("web"),
        time: Time(START),
        keep_until: None,
        manifest: [0; 32],
        consistency: Consistency::Crash,
        hidden: None,
    };
    let points = vec![found];
    let adopt = Command::AdoptPoints { vault: VAULT, points };
    assert_eq!(bench.by(Actor::Worker(worker), adopt), Reply::Changed(1));
}

#[test]
fn damage_in_packs_that_are_gone_is_forgotten() {
    let (mut bench, worker) = Bench::ready();
    let at = |pack| FrameAt {
        cluster: 77,
        session: 5,
        part: 1,
        pack,
        offset: 92,
    };
    let damage: Damage = [1, 5].map(|pack| Span::of_frame(at(pack))).into_iter().collect();
    let job = bench.queue(verify_of(None));
    let leased = bench.lease(job, worker);
    bench.completes(
        leased,
        Outcome::Examined(VerifyOutcome {
            counts: counts(0),
            harmed: Vec::new(),
            findings: 2,
            is_all: true,
            damage,
            damage_is_all: true,
        }),
    );
    let begin = bench.strikes(worker);
    let job = bench.queue(part_of(begin, SweepPart::Delete));
    let leased = bench.lease(job, worker);
    let gone: Damage = [Span::of_frame(at(5))].into_iter().collect();
    bench.completes(
        leased,
        Outcome::Swept(SweepPartResult {
            counts: counts(0),
            list: None,
            freed: Some(FreedTotals {
                damage: gone,
                ..FreedTotals::default()
            }),
        }),
    );
    assert_eq!(bench.state.known_damage(VAULT).spans(), [Span::of_frame(at(1))]);
}

#[test]
fn a_new_quota_counts_the_uploads_since_the_last_garbage_collection() {
    let quota = |bytes| Command::Access(crate::access::AccessChange::Quota(VAULT, bytes));
    let (mut bench, worker) = Bench::ready();
    for to in 2..=crate::entry::LOG_VERSION {
        bench.by(Actor::Cluster, Command::RaiseVersion { to });
    }
    bench.strikes(worker);
    for point in 1..=2 {
        bench.back_up(ITEM, worker, point_id(point));
        assert_eq!(bench.state.quota(VAULT), None);
        let uploaded = bench.state.vaults().get(&VAULT).unwrap().bytes_stored;
        assert!(uploaded > 0);
        bench.does(quota(Some(1 << 40)));
        assert_eq!(bench.state.quota(VAULT), Some((1 << 40, 1000 + uploaded)));
        bench.does(quota(None));
    }
}

#[test]
fn a_request_for_space_takes_over_only_a_run_that_a_full_store_blocks() {
    let now = SweepSpec {
        kind: SweepKind::Now,
        ripe: u64::MAX,
        is_urgent: true,
        ..SweepSpec::default()
    };
    for case @ (kind, is_inherited, is_taken) in [
        (failure::Kind::Full, false, true),
        (failure::Kind::Denied, false, false),
        (failure::Kind::Full, true, false),
    ] {
        let (mut bench, worker) = Bench::ready();
        for to in 2..=crate::entry::LOG_VERSION {
            bench.by(Actor::Cluster, Command::RaiseVersion { to });
        }
        bench.strikes(worker);
        bench.refuses(PERSON, begin(now));
        if is_inherited {
            let list = bench.sweep().list.as_ref().map(|list| list.name);
            bench.state.sweep_under_claim(VAULT, list);
        }
        let job = bench.queue(part_of(bench.cycle().begin, SweepPart::Delete));
        let epoch = bench.lease(job, worker).epoch;
        bench.by(
            Actor::Worker(worker),
            Command::Fail {
                job,
                epoch,
                failure: failure(kind),
                retry_at: None,
            },
        );

        bench.ask(PERSON, begin(now));
        assert_eq!(bench.cycle().spec == now, is_taken, "{case:?}");
        assert_eq!(bench.sweep().due(), [SweepPart::Delete]);
        if is_taken {
            bench.does_part(bench.cycle().begin, SweepPart::Delete, worker);
            assert_eq!((bench.cycle().spec, bench.sweep().due()), (now, vec![SweepPart::Alone]));
        }
    }
}
