//! What stores need, and when.

use tresor_coordinator_state::command::{
    CommittedPoint, CopyProgress, FIRST_STORE, FreedTotals, ObjectPlacement, Outcome, PackListSummary, PartUpload,
    StoreSpec, SweepPart, SweepPartResult, SweepSpec, VaultClaim, VaultOrigin, VaultSpec, WorkerCapabilities,
};
use tresor_coordinator_state::testing::{Acts as _, LIFE, MAIN, Story, examined, item_id};
use tresor_coordinator_state::work::{KeysJob, SweepJob};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{JobId, WorkerId};

use super::*;
use crate::placement::{WaitReason, choose, explain};
use crate::plans::Plans;
use crate::relays::relays;
use crate::retries;

const FOLLOWER: u16 = 1;

/// A leader of a vault with two stores. The second one follows.
struct Lead {
    story: Story,
    presence: Presence,
    now_ms: u64,
}

impl Lead {
    fn new() -> Self {
        let mut story = Story::new();
        let item = story.protect("web", None);
        story.backs_up(item);
        let mut lead = Self {
            story,
            presence: Presence::default(),
            now_ms: 1_000_000,
        };
        assert_eq!(lead.adds("s3://eu-2/main", None), FOLLOWER);
        lead.works();
        lead
    }

    fn adds(&mut self, url: &str, replaces: Option<u16>) -> u16 {
        let spec = StoreSpec {
            url: url.to_owned(),
            region: String::from("eu-2"),
            follows: true,
            replaces,
        };
        u16::try_from(self.story.makes(Command::AddStore { vault: MAIN, spec })).unwrap()
    }

    fn due(&self) -> Vec<Command> {
        due(&self.story.state, &self.presence, self.story.now, self.now_ms)
    }

    fn look(&mut self) {
        for command in self.due() {
            self.story.does(command);
        }
    }

    fn pass(&mut self, ms: i64) {
        self.story.advance(ms);
        self.now_ms += ms.unsigned_abs();
    }

    fn row(&self) -> &Stores {
        self.story.state.stores().get(&MAIN).unwrap()
    }

    fn open(&self, store: u16, task: StoreTask) -> Option<JobId> {
        self.story.state.open_store_job(MAIN, store, task)
    }

    /// What a copy job says that has done everything.
    fn copied(&self, store: u16) -> Outcome {
        let done = self.story.state.marks().applied;
        let is_compared = !self.row().stores[&store].counts();
        let copied = CopyProgress {
            done,
            level: done,
            swept: self.story.state.counted_list(MAIN),
            is_compared,
            ..CopyProgress::default()
        };
        let counts = Counts::default();
        Outcome::Copied { counts, copied }
    }

    /// A copy job has nothing to do but bring the keys that these stores had.
    fn copies_keys_of(&mut self, job: JobId, read: &[u16]) {
        let (counts, copied) = (Counts::default(), CopyProgress::default());
        let outcome = Outcome::Placed {
            outcome: Box::new(Outcome::Copied { counts, copied }),
            placed: ObjectPlacement {
                whole_in: read.to_vec(),
                ..ObjectPlacement::default()
            },
        };
        self.story.ends_well(job, self.story.worker, outcome);
    }

    /// Does what is due until nothing is.
    fn works(&mut self) {
        for _ in 0..50 {
            let mut is_idle = self.due().is_empty();
            self.look();
            self.pass(PAUSE);
            let stores: Vec<u16> = self.row().stores.keys().copied().collect();
            for store in stores {
                if let Some(job) = self.open(store, StoreTask::Copy) {
                    is_idle = false;
                    let outcome = self.copied(store);
                    self.story.ends_well(job, self.story.worker, outcome);
                }
            }
            if is_idle {
                return;
            }
        }
        panic!("it never ends: {:?}", self.row());
    }

    /// A backup whose objects are in these stores.
    fn backs_up_to(&mut self, whole_in: &[u16]) {
        let item = item_id("web", MAIN);
        let job = self.story.queues(item, MAIN);
        let hash = blake3::hash(&job.0.to_le_bytes());
        let point = CommittedPoint {
            point: tresor_vocabulary::ids::PointId(*hash.as_bytes().first_chunk().unwrap()),
            time: self.story.now,
            manifest: [4; 32],
            consistency: tresor_vocabulary::consistency::Consistency::Crash,
            slots: Vec::new(),
            slot_map: 0,
            slots_missing: Vec::new(),
            findings_seen: 0,
            counts: Counts::default(),
        };
        let part = PartUpload {
            part: 1,
            packs: 1,
            segments: 1,
        };
        let outcome = Outcome::Placed {
            outcome: Box::new(Outcome::Backup(point)),
            placed: ObjectPlacement {
                whole_in: whole_in.to_vec(),
                parts: vec![part],
                relies: Vec::new(),
            },
        };
        self.story.ends_well(job, self.story.worker, outcome);
    }

    /// A part of a cycle is done.
    fn sweeps(&mut self, begin: u64, part: SweepPart) {
        let work = Work::Sweep(SweepJob { begin, part });
        let job = JobSpec::at_once(MAIN, work, self.story.now);
        let job = JobId(self.story.makes(Command::Enqueue(job)));
        let swept = SweepPartResult {
            counts: Counts::default(),
            list: (part == SweepPart::Alone).then(PackListSummary::default),
            freed: (part == SweepPart::Delete).then(FreedTotals::default),
        };
        let outcome = Outcome::Placed {
            outcome: Box::new(Outcome::Swept(swept)),
            placed: ObjectPlacement {
                whole_in: vec![FIRST_STORE],
                ..ObjectPlacement::default()
            },
        };
        self.story.ends_well(job, self.story.worker, outcome);
    }

    /// Begins a fail-over to the other store that waits.
    fn turns(&mut self) {
        self.story.does(Command::TurnStores {
            vault: MAIN,
            to: vec![FOLLOWER],
            waits: true,
        });
    }

    /// As [`Self::fails`], after the store has answered.
    fn answers_and_fails(&mut self, store: u16, kind: failure::Kind) {
        self.fails_after(store, kind, true);
    }

    /// An attempt at a copy fails, and is tried again as the leader says.
    fn fails(&mut self, store: u16, kind: failure::Kind) {
        self.fails_after(store, kind, false);
    }

    fn fails_after(&mut self, store: u16, kind: failure::Kind, has_answered: bool) {
        self.pass(PAUSE);
        let job = self.open(store, StoreTask::Copy).unwrap();
        let (epoch, _) = self.story.leases(job, self.story.worker);
        if has_answered {
            let copied = CopyProgress::default();
            self.story.does(Command::NoteCopied { job, epoch, copied });
        }
        let retry_at = retries::retry_at(&self.story.state, job, kind, self.story.now);
        let failure = tresor_coordinator_state::command::Failure {
            kind,
            message: String::from("no answer"),
            hint: String::new(),
        };
        self.story.does(Command::Fail {
            job,
            epoch,
            failure,
            retry_at,
        });
    }
}

#[test]
fn a_store_is_filled_when_it_is_new_and_when_it_lacks_something() {
    let mut lead = Lead::new();
    assert!(lead.row().stores[&FOLLOWER].counts());
    assert_eq!(lead.due(), []);
    lead.backs_up_to(&[FIRST_STORE]);
    lead.look();
    assert!(lead.open(FOLLOWER, StoreTask::Copy).is_some());
    assert_eq!(lead.due(), [], "one job at a time");
    lead.works();
    assert_eq!(lead.story.state.lacks_from(MAIN, FOLLOWER), None);
}

#[test]
fn a_store_that_takes_nothing_new_gets_changed_keys_all_the_same() {
    let mut lead = Lead::new();
    lead.story.does(Command::SetStore {
        vault: MAIN,
        store: FOLLOWER,
        change: StoreChange::Drained(true),
    });
    assert_eq!(lead.due(), []);
    let work = Work::Keys(KeysJob {
        revision: String::from("keys/00000002"),
        what: String::from("remove key slot people"),
        key: Vec::new(),
    });
    let job = JobSpec::at_once(MAIN, work, lead.story.now);
    let job = JobId(lead.story.makes(Command::Enqueue(job)));
    let counts = Counts::default();
    lead.story.ends_well(job, lead.story.worker, Outcome::Done { counts });
    lead.look();
    lead.pass(PAUSE);
    let job = lead.open(FOLLOWER, StoreTask::Copy).unwrap();
    // This job does not reach the store that has the new keys.
    lead.copies_keys_of(job, &[FOLLOWER]);
    lead.pass(PAUSE);
    assert_eq!(lead.due(), []);
    lead.pass(MINUTE);
    lead.look();
    let job = lead.open(FOLLOWER, StoreTask::Copy).unwrap();
    lead.copies_keys_of(job, &[FIRST_STORE, FOLLOWER]);
    lead.pass(MINUTE);
    assert_eq!(lead.due(), []);
}

#[test]
fn a_follower_deletes_by_a_list_when_a_catalogue_names_it() {
    let mut lead = Lead::new();
    let spec = SweepSpec::default();
    let begin = lead.story.makes(Command::BeginSweep { vault: MAIN, spec });
    lead.sweeps(begin, SweepPart::Alone);
    lead.story.does(Command::CountList { vault: MAIN, begin });
    lead.look();
    lead.pass(PAUSE);
    let job = lead.open(FOLLOWER, StoreTask::Copy).unwrap();
    let done = lead.story.state.marks().applied;
    let copied = CopyProgress {
        done,
        level: done,
        ..CopyProgress::default()
    };
    let counts = Counts::default();
    lead.story
        .ends_well(job, lead.story.worker, Outcome::Copied { counts, copied });
    assert_eq!(lead.due(), []);
    lead.sweeps(begin, SweepPart::Delete);
    lead.look();
    assert!(lead.open(FOLLOWER, StoreTask::Copy).is_some());
}

#[test]
fn a_store_that_does_not_answer_is_away_and_comes_back_with_the_next_copy() {
    let mut lead = Lead::new();
    lead.backs_up_to(&[FIRST_STORE]);
    lead.look();
    let job = lead.open(FOLLOWER, StoreTask::Copy).unwrap();
    for _ in 0..40 {
        lead.fails(FOLLOWER, failure::Kind::Retry);
        lead.pass(MINUTE);
        lead.look();
    }
    assert_eq!(lead.open(FOLLOWER, StoreTask::Copy), Some(job), "it is tried for ever");
    assert!(lead.row().stores[&FOLLOWER].away.is_some());
    lead.works();
    assert_eq!(lead.row().stores[&FOLLOWER].away, None);
}

#[test]
fn if_the_only_direct_store_does_not_answer_a_follower_takes_the_backups() {
    let mut lead = Lead::new();
    // Backups fail. So the leader finds out whether it is the store.
    lead.pass(HOUR);
    lead.presence.note_unanswered(MAIN, lead.now_ms);
    lead.look();
    assert!(lead.open(FIRST_STORE, StoreTask::Copy).is_some());
    assert_eq!(lead.open(FOLLOWER, StoreTask::Copy), None);
    lead.fails(FIRST_STORE, failure::Kind::Retry);
    lead.pass(AWAY - 1);
    lead.look();
    assert_eq!(lead.row().main, FIRST_STORE);
    lead.pass(1);
    lead.look();
    assert_eq!(lead.row().writing(), [FOLLOWER]);
    lead.backs_up_to(&[FOLLOWER]);
    lead.works();
    assert_eq!(lead.row().writing(), [FIRST_STORE], "it has everything again");
}

#[test]
fn a_store_that_was_deleted_or_gives_no_permission_is_away_too() {
    for (kind, main) in [
        (failure::Kind::Invalid, FOLLOWER),
        (failure::Kind::Denied, FOLLOWER),
        (failure::Kind::Missing, FOLLOWER),
        // It answers, and people have to see to it.
        (failure::Kind::Full, FIRST_STORE),
        (failure::Kind::Fenced, FIRST_STORE),
    ] {
        let mut lead = Lead::new();
        lead.pass(HOUR);
        lead.presence.note_unanswered(MAIN, lead.now_ms);
        lead.look();
        lead.fails(FIRST_STORE, kind);
        lead.pass(AWAY);
        lead.look();
        assert_eq!(lead.row().main, main, "{kind:?}");
    }
}

#[test]
fn a_store_that_has_answered_is_not_away_although_nobody_tries_its_copy_again_soon() {
    let mut lead = Lead::new();
    lead.backs_up_to(&[FIRST_STORE]);
    lead.look();
    lead.answers_and_fails(FOLLOWER, failure::Kind::Invalid);
    lead.pass(AWAY);
    lead.look();
    assert_eq!(lead.row().stores[&FOLLOWER].away, None);
}

#[test]
fn if_no_store_answers_none_is_away() {
    let mut lead = Lead::new();
    lead.backs_up_to(&[FIRST_STORE]);
    lead.pass(HOUR);
    lead.presence.note_unanswered(MAIN, lead.now_ms);
    lead.look();
    for store in [FIRST_STORE, FOLLOWER] {
        lead.fails(store, failure::Kind::Retry);
    }
    lead.pass(AWAY);
    lead.look();
    assert!(lead.row().stores.values().all(Store::is_present));
}

#[test]
fn in_a_home_another_store_takes_the_backups_after_one_attempt_without_an_answer() {
    let mut lead = Lead::new();
    lead.presence = Presence::of_one_command();
    lead.presence.want_space(MAIN);
    lead.backs_up_to(&[FIRST_STORE]);
    lead.look();
    lead.answers_and_fails(FOLLOWER, failure::Kind::Retry);
    lead.look();
    assert!(lead.row().stores[&FOLLOWER].is_present(), "it has answered");
    lead.presence.note_unanswered(MAIN, lead.now_ms);
    lead.look();
    lead.fails(FIRST_STORE, failure::Kind::Retry);
    lead.look();
    assert_eq!(lead.row().writing(), [FOLLOWER]);
}

#[test]
fn a_new_store_takes_the_place_of_another_one_when_it_has_everything() {
    let mut lead = Lead::new();
    let new = lead.adds("s3://eu-3/main", Some(FIRST_STORE));
    let points: Vec<_> = lead.story.state.points().iter().map(|(id, _)| *id).collect();
    for harmed in [&points[..], &[]] {
        lead.works();
        assert_eq!(lead.row().stores.len(), 3, "no check has passed");
        let job = lead.open(new, StoreTask::Check).unwrap();
        lead.story
            .ends_well(job, lead.story.worker, examined(harmed.len() as u64, harmed));
        if !harmed.is_empty() {
            lead.works();
            let job = lead
                .open(FIRST_STORE, SOURCE_VERIFY)
                .expect("the old store may lack the same data");
            lead.story.ends_well(job, lead.story.worker, examined(0, &[]));
        }
    }
    lead.works();
    let row = lead.row();
    assert_eq!((row.main, row.stores.len()), (new, 2));
    assert!(!row.stores[&new].follows, "it has the role of the other one");
}

#[test]
fn a_store_that_is_replaced_and_whose_data_are_deleted_stays_until_they_are_gone() {
    let mut lead = Lead::new();
    let new = lead.adds("s3://eu-3/main", Some(FOLLOWER));
    lead.story.does(Command::RemoveStore {
        vault: MAIN,
        store: FOLLOWER,
        deletes: true,
        is_lost: false,
    });
    lead.works();
    assert!(lead.row().stores[&new].counts());
    let job = lead.open(FOLLOWER, StoreTask::Empty).unwrap();
    let counts = Counts::default();
    lead.story.ends_well(job, lead.story.worker, Outcome::Done { counts });
    assert!(!lead.row().stores.contains_key(&FOLLOWER));
}

#[test]
fn a_fail_over_that_waits_happens_when_backups_have_ended_and_are_copied() {
    let mut lead = Lead::new();
    let job = lead.story.queues(item_id("web", MAIN), MAIN);
    let (epoch, _) = lead.story.leases(job, lead.story.worker);
    lead.story.does(Command::TurnStores {
        vault: MAIN,
        to: vec![FOLLOWER],
        waits: true,
    });
    assert_eq!(lead.due(), [], "a backup runs");
    lead.story.does(Command::ExpireLease {
        job,
        epoch,
        retry_at: None,
    });
    lead.works();
    assert_eq!((lead.row().main, lead.row().turning.len()), (FOLLOWER, 0));
}

#[test]
fn a_fail_over_completes_after_the_other_store_has_left() {
    let mut lead = Lead::new();
    lead.turns();
    lead.story.does(Command::RemoveStore {
        vault: MAIN,
        store: FIRST_STORE,
        deletes: false,
        is_lost: true,
    });
    assert!(lead.row().is_alone());
    lead.works();
    assert_eq!((lead.row().main, lead.row().turning.len()), (FOLLOWER, 0));
    lead.story.backs_up(item_id("web", MAIN));
}

#[test]
fn backups_do_not_wait_for_a_fail_over_whose_copies_need_a_person() {
    for (kind, is_home, waits) in [
        (failure::Kind::Retry, false, true),
        (failure::Kind::Full, false, false),
        (failure::Kind::Cancelled, false, false),
        // Nobody tries it again before the next backup.
        (failure::Kind::Retry, true, false),
        // The next command cancels what an interrupted one has left.
        (failure::Kind::Cancelled, true, true),
    ] {
        let mut lead = Lead::new();
        if is_home {
            lead.presence = Presence::of_one_command();
            lead.presence.want_space(MAIN);
        }
        lead.backs_up_to(&[FIRST_STORE]);
        lead.turns();
        lead.look();
        lead.answers_and_fails(FOLLOWER, kind);
        lead.look();
        assert_eq!(!lead.row().turning.is_empty(), waits, "{kind:?} {is_home}");
        assert_eq!(lead.row().main, FIRST_STORE);
    }
}

#[test]
fn a_fail_over_does_not_wait_for_what_only_a_silent_store_has() {
    let mut lead = Lead::new();
    lead.backs_up_to(&[FIRST_STORE]);
    lead.turns();
    lead.look();
    lead.answers_and_fails(FOLLOWER, failure::Kind::Retry);
    // Backups wait, so nobody else finds out that the first store is lost.
    lead.look();
    lead.fails(FIRST_STORE, failure::Kind::Retry);
    lead.pass(AWAY - MINUTE);
    lead.look();
    assert_eq!(lead.row().turning, [FOLLOWER]);
    lead.answers_and_fails(FOLLOWER, failure::Kind::Retry);
    lead.pass(MINUTE);
    lead.look();
    lead.look();
    assert_eq!((lead.row().writing(), lead.row().turning.len()), (vec![FOLLOWER], 0));
}

#[test]
fn stores_are_read_in_the_time_that_somebody_says_and_tested_each_day() {
    let mut lead = Lead::new();
    let verify = StoreTask::Verify(Level::Checks);
    lead.pass(TEST);
    lead.look();
    assert!(lead.open(FOLLOWER, StoreTask::Test).is_some());
    assert_eq!(lead.open(FIRST_STORE, StoreTask::Test), None);
    lead.story.does(Command::SetStore {
        vault: MAIN,
        store: FIRST_STORE,
        change: StoreChange::ReadEvery(2 * DAY),
    });
    lead.look();
    assert_eq!(lead.open(FIRST_STORE, verify), None);
    lead.pass(DAY);
    lead.look();
    assert!(lead.open(FIRST_STORE, verify).is_some());
    assert_eq!(lead.open(FOLLOWER, verify), None);
}

#[test]
fn a_store_whose_data_are_deleted_gets_a_job_for_that() {
    let mut lead = Lead::new();
    lead.story.does(Command::RemoveStore {
        vault: MAIN,
        store: FOLLOWER,
        deletes: true,
        is_lost: false,
    });
    lead.look();
    lead.pass(PAUSE);
    let job = lead.open(FOLLOWER, StoreTask::Empty).unwrap();
    let counts = Counts::default();
    lead.story.ends_well(job, lead.story.worker, Outcome::Done { counts });
    assert!(lead.row().is_alone());
}

#[test]
fn a_command_fills_stores_only_where_it_wants_that() {
    let mut lead = Lead::new();
    lead.backs_up_to(&[FIRST_STORE]);
    lead.presence = Presence::of_one_command();
    assert_eq!(lead.due(), []);
    lead.presence.want_space(MAIN);
    assert_eq!(lead.due().len(), 1);
}

/// A worker in a region that reaches some stores.
fn worker(lead: &mut Lead, name: &str, region: &str, stores: &[&str]) -> WorkerId {
    let worker = lead.story.adds_worker(name);
    let facts = WorkerCapabilities {
        host: name.to_owned(),
        permits: 2,
        region: region.to_owned(),
        serves: format!("{name}:7422"),
        stores: stores.iter().map(|store| (*store).to_owned()).collect(),
        ..WorkerCapabilities::default()
    };
    lead.story.does(Command::Register {
        worker,
        life: LIFE,
        facts,
        kept_life: None,
    });
    lead.presence.hear(worker, LIFE, 0, lead.now_ms);
    lead.presence.note_capabilities(worker, LIFE, Capabilities::ALL);
    worker
}

#[test]
fn a_store_is_read_while_nobody_lends_the_key_of_its_vault() {
    let mut lead = Lead::new();
    let (vault, first) = (VaultId([0x33; 16]), lead.story.worker);
    let claim = JobId(lead.story.makes(Command::AddVault(VaultSpec {
        vault,
        name: String::from("locked"),
        url: String::from("file:///srv/locked"),
        region: String::new(),
        profile: String::new(),
        origin: VaultOrigin::Make,
        key: Vec::new(),
    })));
    let claimed = VaultClaim {
        n: 1,
        cluster: 5,
        header: [3; 32],
    };
    lead.story.ends_well(claim, first, Outcome::Claimed(claimed));
    let item = lead.story.protects("db", vault, None);
    lead.story.makes_point(item, vault, first);
    let spec = StoreSpec {
        url: String::from("s3://eu-2/locked"),
        region: String::new(),
        follows: true,
        replaces: None,
    };
    lead.story.does(Command::AddStore { vault, spec });
    let due = |lead: &Lead| {
        let now = (lead.story.now, lead.now_ms);
        due_in(&lead.story.state, &lead.presence, vault, now)
    };
    assert_eq!(due(&lead), [], "a copy needs the key");
    lead.pass(30 * DAY);
    for command in due(&lead) {
        lead.story.does(command);
    }
    let verify = StoreTask::Verify(Level::Checks);
    let verify = lead.story.state.open_store_job(vault, FIRST_STORE, verify);
    assert!(verify.is_some());
    let reader = worker(&mut lead, "w2", "", &[]);
    assert_eq!(chosen(&lead, reader), verify);
}

fn chosen(lead: &Lead, id: WorkerId) -> Option<JobId> {
    let (state, now) = (&lead.story.state, lead.story.now);
    choose(state, &lead.presence, &Plans::default(), id, now, lead.now_ms)
}

#[test]
fn where_nobody_reaches_both_sides_others_pass_on_what_a_copy_needs() {
    let mut lead = Lead::new();
    lead.backs_up_to(&[FIRST_STORE]);
    lead.look();
    let job = lead.open(FOLLOWER, StoreTask::Copy).unwrap();
    lead.pass(PAUSE);
    let to = worker(&mut lead, "w2", "eu-2", &["s3://eu-2/"]);
    assert_eq!(chosen(&lead, to), None, "nobody passes on what the first store has");
    let from = worker(&mut lead, "w3", "eu-1", &["file:///srv/"]);
    assert_eq!((chosen(&lead, from), chosen(&lead, to)), (None, Some(job)));
    lead.story.leases(job, to);
    let row = lead.story.state.jobs().get(&job).unwrap();
    let relays = relays(&lead.story.state, &lead.presence, to, row, lead.now_ms);
    assert_eq!(relays, [(FIRST_STORE, vec![from])]);
}

#[test]
fn a_copy_that_nobody_can_make_keeps_no_other_job_waiting() {
    let mut lead = Lead::new();
    lead.backs_up_to(&[FIRST_STORE]);
    lead.look();
    assert!(lead.open(FOLLOWER, StoreTask::Copy).is_some());
    lead.pass(PAUSE);
    let one_side = worker(&mut lead, "w2", "eu-1", &["file:///srv/"]);
    assert_eq!(chosen(&lead, one_side), None);
    let backup = lead.story.queues(item_id("web", MAIN), MAIN);
    assert_eq!(chosen(&lead, one_side), Some(backup));
}

#[test]
fn backups_that_wait_for_a_fail_over_do_not_stand_before_its_copies() {
    let mut lead = Lead::new();
    lead.backs_up_to(&[FIRST_STORE]);
    let backup = lead.story.queues(item_id("web", MAIN), MAIN);
    lead.story.does(Command::TurnStores {
        vault: MAIN,
        to: vec![FOLLOWER],
        waits: true,
    });
    lead.look();
    let copy = lead.open(FOLLOWER, StoreTask::Copy);
    assert!(copy.is_some());
    lead.pass(PAUSE);
    let near = worker(&mut lead, "w2", "eu-2", &[]);
    assert_eq!(chosen(&lead, near), copy);
    let (state, now) = (&lead.story.state, lead.story.now);
    let why = explain(state, &lead.presence, &Plans::default(), backup, now, lead.now_ms);
    assert_eq!(why, Some(WaitReason::FailOver));
}

#[test]
fn a_copy_goes_to_whoever_reaches_both_sides_and_is_near_the_store() {
    let mut lead = Lead::new();
    lead.backs_up_to(&[FIRST_STORE]);
    lead.look();
    let job = lead.open(FOLLOWER, StoreTask::Copy);
    lead.pass(PAUSE);
    let one_side = worker(&mut lead, "w2", "eu-2", &["s3://eu-2/"]);
    let far = worker(&mut lead, "w3", "eu-1", &[]);
    assert_eq!((chosen(&lead, one_side), chosen(&lead, far)), (None, job));
    let near = worker(&mut lead, "w4", "eu-2", &[]);
    assert_eq!((chosen(&lead, far), chosen(&lead, near)), (None, job));
}

#[test]
fn a_backup_begins_only_when_as_many_stores_can_have_its_point_as_somebody_wants() {
    let mut lead = Lead::new();
    lead.backs_up_to(&[FIRST_STORE]);
    let set = |change| Command::SetStore {
        vault: MAIN,
        store: FOLLOWER,
        change,
    };
    lead.story.does(set(StoreChange::Follows(false)));
    lead.story.does(Command::SetLeast { vault: MAIN, least: 2 });
    let backup = lead.story.queues(item_id("web", MAIN), MAIN);
    let reader = worker(&mut lead, "w2", "", &[]);
    let why = |lead: &Lead| {
        let (state, now) = (&lead.story.state, lead.story.now);
        explain(state, &lead.presence, &Plans::default(), backup, now, lead.now_ms)
    };
    assert_eq!(chosen(&lead, reader), None, "the second store lacks the parent");
    assert_eq!(why(&lead), Some(WaitReason::Stores));
    lead.works();
    assert_eq!(chosen(&lead, reader), Some(backup));
    lead.story.does(set(StoreChange::Away(true)));
    assert_eq!((chosen(&lead, reader), why(&lead)), (None, Some(WaitReason::Stores)));
}
