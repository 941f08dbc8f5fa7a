//! What is told, to whom, and when; and how it reads.

mod backup_copies;
mod secrets;
mod tenants;

use super::decide::{Digests, GROUP_MS, QUIET_MS, REPEAT_MS, due};
use super::outages::Outages;
use super::send::signature;
use super::text::{self, MessageHeader};
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::channels::{
    Cause, ChannelSpec, DigestSpec, Message, NotificationBatch, ReportKey, SendOutcome, Target,
};
use tresor_coordinator_state::command::{
    Command, Failure, Fault, JobSpec, PolicySpec, RestoreTarget, StoreFinding, Work,
};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::testing::{Acts, LIFE, MAIN, START, Story, at};
use tresor_coordinator_state::work::{RestoreJob, VerifyJob};
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{ItemId, JobId, PointId, PolicyId, VaultId};

const HOUR: i64 = 3_600_000;
const GOLD: PolicyId = PolicyId([1; 16]);

fn channel(name: &str) -> ChannelSpec {
    ChannelSpec {
        name: name.to_owned(),
        target: Target::Webhook {
            origin: String::from("https://hooks.example.org"),
        },
        on: [Cause::Failure, Cause::Recovery, Cause::Late, Cause::Finding].into(),
        vaults: [].into(),
        digest: None,
        secret: Vec::new(),
    }
}

/// A cluster with channel `ops`, whose backups are due at 02:00 each night.
fn story() -> Story {
    let mut story = Story::new();
    story.does(Command::CreatePolicy {
        policy: GOLD,
        spec: PolicySpec {
            name: String::from("gold"),
            schedule: String::from("daily 02:00"),
            zone: String::from("UTC"),
            late_after: 26 * HOUR,
            ..PolicySpec::default()
        },
    });
    story.does(Command::AddChannel(channel("ops")));
    story
}

fn decided(story: &Story) -> Option<NotificationBatch> {
    let (mut plans, mut digests) = (Plans::default(), Digests::default());
    plans.refresh(&story.state);
    digests.refresh(&story.state);
    due(&story.state, &plans, &digests, None, story.now)
}

/// Lets the leader look once; what was told to whom.
fn looks(story: &mut Story) -> Vec<(String, Message)> {
    let Some(telling) = decided(story) else {
        return Vec::new();
    };
    let messages = telling.messages.clone();
    story.does(Command::Tell(telling));
    messages
}

/// The same after things had time to gather.
fn looks_later(story: &mut Story) -> Vec<(String, Message)> {
    story.advance(GROUP_MS.max(QUIET_MS));
    looks(story)
}

fn causes(messages: &[(String, Message)]) -> Vec<Cause> {
    messages.iter().map(|(_, message)| message.cause).collect()
}

fn protected(story: &mut Story, name: &str) -> ItemId {
    let item = story.protect(name, Some(GOLD));
    story.backs_up(item);
    item
}

fn verify() -> Work {
    Work::Verify(VerifyJob {
        point: None,
        level: String::from("checks"),
    })
}

fn restore(point: PointId) -> Work {
    Work::Restore(RestoreJob {
        point,
        host: String::from("w1"),
        target: RestoreTarget {
            disk: String::new(),
            path: String::from("/srv/new.raw"),
            format: String::new(),
            overwrite: false,
            in_place: false,
        },
    })
}

fn queues(story: &mut Story, vault: VaultId, work: Work) -> JobId {
    let spec = JobSpec {
        vault,
        work,
        priority: 0,
        not_before: story.now,
        occurrence: None,
    };
    JobId(story.makes(Command::Enqueue(spec)))
}

/// Lets a job that is no backup fail for good.
fn fails_at(story: &mut Story, vault: VaultId, work: Work) -> JobId {
    let job = queues(story, vault, work);
    let worker = story.worker;
    story.ends_badly(job, worker, failure::Kind::Invalid, "the store is away");
    job
}

#[test]
fn nothing_is_told_of_a_cluster_that_is_well_or_without_channels() {
    let mut well = story();
    protected(&mut well, "web");
    assert_eq!(looks_later(&mut well), []);
    let mut alone = Story::new();
    let web = alone.protect("web", None);
    alone.fails(web);
    assert_eq!(looks_later(&mut alone), []);
}

#[test]
fn a_failure_is_told_once_when_its_job_has_failed_for_good() {
    let mut story = story();
    let web = protected(&mut story, "web");
    let job = story.queues(web, MAIN);
    let (epoch, _) = story.leases(job, story.worker);
    story.does(Command::Fail {
        job,
        epoch,
        failure: Failure {
            kind: failure::Kind::Retry,
            message: String::from("the store is away"),
            hint: String::new(),
        },
        retry_at: Some(story.now.plus(1000)),
    });
    assert_eq!(looks_later(&mut story), [], "an attempt is no failure");
    story.does(Command::Cancel { job });
    let failed = story.fails(web);
    assert_eq!(looks(&mut story), [], "others are waited for");
    let told = looks_later(&mut story);
    assert_eq!(causes(&told), [Cause::Failure]);
    let note = &told[0].1.notes[0];
    assert_eq!(
        (note.name.as_str(), note.vault.as_str(), note.policy.as_str()),
        ("web", "main", "gold")
    );
    assert_eq!(
        (note.job, note.count, note.why.as_str()),
        (failed.0, 1, "the disk is not there")
    );
    assert_eq!(note.hint, "look at the disk");
    assert!(note.last_good.is_some());
    assert_eq!(looks_later(&mut story), []);
}

#[test]
fn an_item_that_goes_on_failing_is_told_again_after_a_day_at_the_earliest() {
    let mut story = story();
    let web = protected(&mut story, "web");
    story.fails(web);
    assert_eq!(looks_later(&mut story).len(), 1);
    story.advance(HOUR);
    story.fails(web);
    assert_eq!(looks_later(&mut story), [], "the same is not told for each job");
    story.advance(REPEAT_MS - 2 * HOUR);
    assert_eq!(looks_later(&mut story), []);
    story.advance(2 * HOUR);
    let again = looks_later(&mut story);
    assert_eq!(causes(&again)[0], Cause::Failure);
    assert_eq!(again[0].1.notes[0].count, 2);
    story.advance(REPEAT_MS);
    let later = looks_later(&mut story);
    assert!(
        !causes(&later).contains(&Cause::Failure),
        "nothing new has failed since: {later:?}"
    );
}

#[test]
fn a_recovery_is_told_of_what_was_told_and_of_nothing_else() {
    let mut story = story();
    let web = protected(&mut story, "web");
    story.fails(web);
    story.backs_up(web);
    assert_eq!(
        looks_later(&mut story),
        [],
        "it failed and recovered before anybody was told"
    );
    story.fails(web);
    assert_eq!(causes(&looks_later(&mut story)), [Cause::Failure]);
    story.backs_up(web);
    let told = looks_later(&mut story);
    assert_eq!(causes(&told), [Cause::Recovery]);
    assert!(told[0].1.notes[0].why.starts_with("backed up again at"));
    assert_eq!(looks_later(&mut story), []);
    story.fails(web);
    assert_eq!(
        causes(&looks_later(&mut story)),
        [Cause::Failure],
        "after a recovery it is news"
    );
}

#[test]
fn an_item_that_is_late_is_told_once_until_it_is_protected_again() {
    let mut story = story();
    let web = protected(&mut story, "web");
    story.advance(25 * HOUR);
    assert_eq!(looks_later(&mut story), [], "its policy allows 26 hours");
    story.advance(2 * HOUR);
    let told = looks_later(&mut story);
    assert_eq!(causes(&told), [Cause::Late]);
    assert!(
        told[0].1.notes[0].why.contains("policy gold allows 26 hours"),
        "{told:?}"
    );
    for _ in 0..3 {
        story.advance(24 * HOUR);
        assert_eq!(looks_later(&mut story), []);
    }
    story.backs_up(web);
    assert_eq!(causes(&looks_later(&mut story)), [Cause::Recovery]);
}

#[test]
fn an_item_that_failed_and_is_late_recovers_in_one_message() {
    let mut story = story();
    let web = protected(&mut story, "web");
    story.advance(27 * HOUR);
    story.fails(web);
    assert_eq!(causes(&looks_later(&mut story)), [Cause::Failure, Cause::Late]);
    story.backs_up(web);
    let told = looks_later(&mut story);
    assert_eq!(causes(&told), [Cause::Recovery]);
    assert_eq!(told[0].1.notes.len(), 1);
}

#[test]
fn a_store_that_is_away_is_one_message_and_not_one_for_each_item() {
    let mut story = story();
    let items: Vec<ItemId> = (0..120).map(|n| protected(&mut story, &format!("vm-{n:03}"))).collect();
    for item in &items {
        story.fails(*item);
        story.advance(100);
    }
    let told = looks_later(&mut story);
    let [(_, message)] = told.as_slice() else {
        panic!("{} messages", told.len())
    };
    assert_eq!((message.notes.len(), message.more), (50, 70));
    assert_eq!(text::title(message), "backups of 120 items failed");
    let body = text::body(&MessageHeader::default(), message);
    assert!(
        body.contains("50 of them: the disk is not there (hint: look at the disk)"),
        "{body}"
    );
    assert!(body.contains("and 70 more: tresor status"));
    assert_eq!(
        body.matches("the disk is not there").count(),
        1,
        "one reason is said once"
    );
}

#[test]
fn what_is_told_fits_into_an_entry_however_many_channels_hear_it() {
    let mut story = story();
    for n in 0..tresor_coordinator_state::channels::CHANNELS_MAX - 1 {
        story.does(Command::AddChannel(channel(&format!("ops-{n}"))));
    }
    let why = "€".repeat(400);
    for n in 0..60 {
        let item = protected(&mut story, &format!("{}-{n}", "vm".repeat(100)));
        let job = story.queues(item, MAIN);
        let worker = story.worker;
        story.ends_badly(job, worker, failure::Kind::Invalid, &why);
    }
    story.advance(27 * HOUR);
    let points: Vec<PointId> = story.state.points().iter().map(|(id, _)| *id).collect();
    for point in points {
        let job = queues(&mut story, MAIN, restore(point));
        let worker = story.worker;
        story.ends_badly(job, worker, failure::Kind::Invalid, &why);
    }
    story.advance(GROUP_MS + 1);
    let telling = decided(&story).unwrap();
    assert_eq!(telling.messages.len(), 100, "failures and lateness to 50 channels");
    for (_, message) in &telling.messages {
        let restores = if message.cause == Cause::Failure { 60 } else { 0 };
        assert_eq!(message.notes.len() as u64 + message.more, 60 + restores);
        assert!(!message.notes.is_empty());
    }
    let entry = tresor_coordinator_state::entry::Entry {
        now: story.now,
        actor: tresor_coordinator_state::entry::Actor::Cluster,
        key: None,
        command: Command::Tell(telling),
    };
    let bytes = entry.encode().len();
    assert!(
        (100_000..tresor_coordinator_raft::store::ENTRY_BYTES_MAX).contains(&bytes),
        "{bytes}"
    );
}

#[test]
fn a_restore_or_a_verify_that_fails_is_told_once_with_its_job() {
    let mut story = story();
    let web = protected(&mut story, "web");
    let point = story.state.newest_point(web).unwrap();
    let job = fails_at(&mut story, MAIN, restore(point));
    assert_eq!(looks(&mut story), [], "others are waited for");
    let told = looks_later(&mut story);
    assert_eq!(causes(&told), [Cause::Failure]);
    let message = &told[0].1;
    let note = &message.notes[0];
    assert_eq!((note.name.as_str(), note.job, note.count), ("web", job.0, 0));
    assert_eq!(
        (note.why.as_str(), note.hint.as_str()),
        ("restore: the store is away", "look at the disk")
    );
    assert_eq!(text::title(message), "restore of web failed");
    assert_eq!(text::look(note), format!("tresor job show {}", job.0));
    let body = text::body(&MessageHeader::default(), message);
    assert!(body.starts_with("web (vault main, policy gold, since "), "{body}");
    assert_eq!(body.matches("tresor ").count(), 1, "{body}");
    assert_eq!(looks_later(&mut story), []);

    fails_at(&mut story, MAIN, verify());
    let told = looks_later(&mut story);
    assert_eq!(text::title(&told[0].1), "verify of vault main failed");
    fails_at(&mut story, MAIN, verify());
    fails_at(&mut story, MAIN, verify());
    assert_eq!(text::title(&looks_later(&mut story)[0].1), "2 verifies failed");
    fails_at(&mut story, MAIN, verify());
    story.fails(web);
    let told = looks_later(&mut story);
    assert_eq!(text::title(&told[0].1), "2 jobs failed");
    let body = text::body(&MessageHeader::default(), &told[0].1);
    assert!(body.starts_with("verifies failed: 1\n\n"), "{body}");
    assert_eq!(looks_later(&mut story), []);
}

#[test]
fn a_restore_whose_point_is_gone_is_told_of_its_vault() {
    let mut story = story();
    let web = protected(&mut story, "web");
    let points = vec![story.state.newest_point(web).unwrap()];
    story.backs_up(web);
    story.does(Command::HidePoints {
        points: points.clone(),
        by_retention: false,
    });
    story.advance(tresor_coordinator_state::UNDO_MS + 1);
    queues(&mut story, MAIN, restore(points[0]));
    story.does(Command::GiveUpPoints { points });
    let told = looks_later(&mut story);
    assert_eq!(causes(&told), [Cause::Failure, Cause::Late]);
    assert_eq!(text::title(&told[0].1), "restore from vault main failed");
    assert!(told[0].1.notes[0].why.ends_with("is gone"), "{told:?}");
}

#[test]
fn a_job_is_told_when_it_failed_for_good_and_each_time_that_it_does() {
    let mut story = story();
    let job = queues(&mut story, MAIN, verify());
    let worker = story.worker;
    let (epoch, _) = story.leases(job, worker);
    story.does(Command::Fail {
        job,
        epoch,
        failure: Failure {
            kind: failure::Kind::Retry,
            message: String::from("the store is away"),
            hint: String::new(),
        },
        retry_at: Some(story.now.plus(1000)),
    });
    assert_eq!(looks_later(&mut story), [], "an attempt is no failure");
    story.does(Command::Cancel { job });
    assert_eq!(looks_later(&mut story), [], "nobody wants it any more");
    for _ in 0..2 {
        story.does(Command::Retry { job });
        story.ends_badly(job, worker, failure::Kind::Invalid, "the store is away");
        let told = looks_later(&mut story);
        assert_eq!(causes(&told), [Cause::Failure]);
        assert_eq!(told[0].1.notes[0].job, job.0);
    }
    assert_eq!(looks_later(&mut story), []);
}

#[test]
fn a_job_that_fails_in_the_minute_before_a_message_comes_with_the_next_one() {
    let mut story = story();
    let first = fails_at(&mut story, MAIN, verify());
    story.advance(GROUP_MS / 2);
    let second = fails_at(&mut story, MAIN, verify());
    story.advance(GROUP_MS / 2 + 1);
    let jobs = |told: &[(String, Message)]| -> Vec<u64> {
        let notes = told.iter().flat_map(|(_, message)| &message.notes);
        notes.map(|note| note.job).collect()
    };
    assert_eq!(jobs(&looks(&mut story)), [first.0]);
    // One that ended by then and was applied later is there, too.
    let third = fails_at(&mut story, MAIN, verify());
    assert_eq!(looks(&mut story), []);
    assert_eq!(jobs(&looks_later(&mut story)), [second.0, third.0]);
    assert_eq!(looks_later(&mut story), []);
}

#[test]
fn jobs_that_failed_before_anybody_was_to_be_told_are_no_news() {
    let mut story = Story::new();
    fails_at(&mut story, MAIN, verify());
    story.advance(1);
    story.does(Command::AddChannel(channel("ops")));
    assert_eq!(looks_later(&mut story), []);
    fails_at(&mut story, MAIN, verify());
    assert_eq!(looks_later(&mut story).len(), 1);
}

#[test]
fn a_channel_hears_of_jobs_in_its_vaults_alone() {
    let mut story = story();
    let worker = story.worker;
    let archive = VaultId([0x22; 16]);
    story.makes_vault(archive, "archive", worker);
    story.does(Command::AddChannel(ChannelSpec {
        vaults: [archive].into(),
        ..channel("keepers")
    }));
    fails_at(&mut story, MAIN, verify());
    fails_at(&mut story, archive, verify());
    let told = looks_later(&mut story);
    let titles: Vec<(&str, String)> = told
        .iter()
        .map(|(to, message)| (to.as_str(), text::title(message)))
        .collect();
    assert_eq!(
        titles,
        [
            ("keepers", String::from("verify of vault archive failed")),
            ("ops", String::from("2 verifies failed"))
        ]
    );
}

#[test]
fn the_next_message_of_a_cause_waits_for_what_fails_meanwhile() {
    let mut story = story();
    let items: Vec<ItemId> = (0..4).map(|n| protected(&mut story, &format!("vm-{n}"))).collect();
    story.fails(items[0]);
    story.advance(GROUP_MS);
    assert_eq!(looks(&mut story).len(), 1);
    for item in &items[1..] {
        story.fails(*item);
        story.advance(GROUP_MS + 1);
        assert_eq!(looks(&mut story), []);
    }
    story.advance(QUIET_MS - 3 * (GROUP_MS + 1));
    assert_eq!(looks(&mut story)[0].1.notes.len(), 3);
}

#[test]
fn a_channel_hears_what_it_is_for_and_of_its_vaults() {
    let mut story = story();
    let worker = story.worker;
    let archive = VaultId([0x22; 16]);
    story.makes_vault(archive, "archive", worker);
    story.does(Command::AddChannel(ChannelSpec {
        on: [Cause::Recovery].into(),
        ..channel("calm")
    }));
    story.does(Command::AddChannel(ChannelSpec {
        vaults: [archive].into(),
        ..channel("keepers")
    }));
    let web = protected(&mut story, "web");
    story.fails(web);
    let told = looks_later(&mut story);
    assert_eq!(told.iter().map(|(to, _)| to.as_str()).collect::<Vec<_>>(), ["ops"]);
    story.backs_up(web);
    let told = looks_later(&mut story);
    assert_eq!(
        told.iter().map(|(to, _)| to.as_str()).collect::<Vec<_>>(),
        ["calm", "ops"]
    );
}

#[test]
fn damage_is_told_when_it_is_found_and_when_there_is_more_of_it() {
    let mut story = story();
    let web = story.protect("web", Some(GOLD));
    let [first, second, third] = [(); 3].map(|()| story.backs_up(web));
    let found = |harmed| Command::ReportFindings { vault: MAIN, harmed };
    story.does(found(vec![first]));
    let told = looks(&mut story);
    assert_eq!(causes(&told), [Cause::Finding], "damage waits for nothing");
    assert_eq!(
        (told[0].1.notes[0].name.as_str(), told[0].1.notes[0].count),
        ("main", 1)
    );
    story.does(found(vec![first]));
    assert_eq!(looks_later(&mut story), [], "it is known");
    story.does(found(vec![second]));
    assert_eq!(looks_later(&mut story)[0].1.notes[0].count, 2);
    // Less of it is no news; but what is found from there on is, also where it is not more than once was told.
    let points = vec![first];
    story.does(Command::HidePoints {
        points: points.clone(),
        by_retention: false,
    });
    story.advance(tresor_coordinator_state::UNDO_MS + 1);
    story.does(Command::GiveUpPoints { points });
    assert_eq!(story.state.points_in(MAIN).harmed, 1);
    // Meanwhile the item is late, which is another matter.
    assert_eq!(causes(&looks_later(&mut story)), [Cause::Late]);
    story.does(found(vec![third]));
    let told = looks_later(&mut story);
    let finding = told
        .iter()
        .find(|(_, message)| message.cause == Cause::Finding)
        .unwrap();
    assert_eq!(finding.1.notes[0].count, 2);
}

#[test]
fn a_verify_that_looks_less_closely_does_not_take_back_what_was_told() {
    let mut story = story();
    let worker = story.worker;
    let mut told_after = |level: &str, findings: u64| {
        story.verifies(MAIN, worker, level, findings);
        causes(&looks_later(&mut story))
    };
    assert_eq!(told_after("all", 2), [Cause::Finding]);
    assert_eq!(told_after("names", 0), [], "it sees nothing of that");
    assert_eq!(told_after("names", 1), [Cause::Finding]);
    assert_eq!(told_after("names", 0), [], "what is left was told before");
    assert_eq!(told_after("all", 0), [Cause::Recovery]);
}

#[test]
fn what_is_not_protected_any_more_is_forgotten_without_a_word() {
    let mut story = story();
    let web = protected(&mut story, "web");
    story.fails(web);
    looks_later(&mut story);
    assert!(story.state.told().contains(&ReportKey::Failing(web)));
    story.does(Command::Unprotect { item: web });
    assert_eq!(looks_later(&mut story), []);
    assert!(!story.state.told().contains(&ReportKey::Failing(web)));
}

#[test]
fn one_decision_counts_once_whoever_made_it() {
    let mut story = story();
    let web = protected(&mut story, "web");
    story.fails(web);
    story.advance(GROUP_MS);
    let (mine, yours) = (decided(&story).unwrap(), decided(&story).unwrap());
    story.does(Command::Tell(mine));
    let reply = story.applies(
        tresor_coordinator_state::entry::Actor::Cluster,
        None,
        Command::Tell(yours),
    );
    assert!(matches!(reply, tresor_coordinator_state::reply::Reply::Refused(_)));
    assert_eq!(story.state.outbox().len(), 1);
    let number = *story.state.outbox().first().unwrap().0;
    story.does(Command::NoteSent {
        message: number,
        outcome: SendOutcome::Taken,
    });
    assert!(story.state.outbox().is_empty());
}

/// The moments of the digests from a moment on, looked at every ten minutes for so many days.
fn digests(schedule: &str, from: &str, days: i64) -> Vec<Time> {
    let mut story = Story::new();
    story.advance(at(from).since(START));
    story.does(Command::AddChannel(ChannelSpec {
        on: [Cause::Digest].into(),
        digest: Some(DigestSpec {
            schedule: schedule.to_owned(),
            zone: String::from("Europe/Berlin"),
        }),
        ..channel("night")
    }));
    let mut moments = Vec::new();
    for _ in 0..days * 144 {
        story.advance(HOUR / 6);
        for (_, message) in looks(&mut story) {
            assert_eq!(message.cause, Cause::Digest);
            moments.push(message.at);
        }
    }
    moments
}

#[test]
fn a_digest_comes_at_its_hour_on_both_sides_of_daylight_saving() {
    // Clocks go ahead on 28 March 2027 at 02:00, and back on 31 October at 03:00.
    let spring = digests("daily 07:00", "2027-03-26T12:00:00Z", 3);
    assert_eq!(
        spring,
        ["2027-03-27T06:00:00Z", "2027-03-28T05:00:00Z", "2027-03-29T05:00:00Z"].map(at)
    );
    let autumn = digests("daily 02:30", "2027-10-29T12:00:00Z", 3);
    assert_eq!(autumn.len(), 3, "an hour that comes twice is told once: {autumn:?}");
    let weekly = digests("weekly mon 07:00", "2027-03-26T12:00:00Z", 14);
    assert_eq!(weekly, ["2027-03-29T05:00:00Z", "2027-04-05T05:00:00Z"].map(at));
}

#[test]
fn a_digest_counts_what_stands_and_what_happened_and_is_made_up_once() {
    let mut story = story();
    story.does(Command::AddChannel(ChannelSpec {
        on: [Cause::Digest].into(),
        digest: Some(DigestSpec {
            schedule: String::from("daily 07:00"),
            zone: String::from("UTC"),
        }),
        ..channel("night")
    }));
    let web = protected(&mut story, "web");
    protected(&mut story, "db");
    story.fails(web);
    // Nobody led for a long while.
    story.advance(75 * HOUR);
    let told = looks(&mut story);
    let digests: Vec<&Message> = told
        .iter()
        .filter_map(|(to, message)| (to == "night").then_some(message))
        .collect();
    let [digest] = digests.as_slice() else {
        panic!("{told:?}")
    };
    let count = |word: &str| digest.counts.iter().find(|(key, _)| key == word).unwrap().1;
    assert_eq!((count("protected"), count("failing"), count("late")), (2, 1, 2));
    assert_eq!((count("backups done"), count("backups failed")), (2, 1));
    assert_eq!(digest.notes.len(), 2);
    assert_eq!(
        text::title(digest),
        "report: not safe; 2 items protected, 1 failing, 2 late"
    );
    assert_eq!(looks_later(&mut story), []);
}

#[test]
fn the_body_of_a_webhook_is_as_it_is_documented() {
    let mut story = story();
    let web = protected(&mut story, "web");
    let job = story.fails(web);
    let told = looks_later(&mut story);
    let head = MessageHeader {
        cluster: "07".repeat(16),
        cluster_name: String::from("prod"),
        channel: String::from("ops"),
        ..MessageHeader::default()
    };
    let id = text::id(&head, 7 * 256 + 3);
    assert_eq!(id, "070707070707-7-3");
    let message = &told[0].1;
    let body: serde_json::Value = serde_json::from_slice(&text::json(&head, id, message, "failure")).unwrap();
    assert_eq!((&body["version"], &body["event"]), (&1.into(), &"failure".into()));
    assert_eq!(body["title"], "backup of web failed");
    assert_eq!(body["cluster_name"], "prod");
    let item = &body["items"][0];
    assert_eq!((&item["name"], &item["job"]), (&"web".into(), &job.0.into()));
    assert_eq!(item["error"], "the disk is not there");
    assert_eq!(item["look"], "tresor explain item web");
    // What is documented is there, and nothing else.
    let documented = include_str!("../../../docs/operations/notifications.md");
    for field in body.as_object().unwrap().keys().chain(item.as_object().unwrap().keys()) {
        assert!(documented.contains(&format!("`{field}`")), "{field} is not documented");
    }
}

#[test]
fn a_message_links_to_the_page_of_its_only_thing_or_to_the_overview() {
    let mut story = story();
    let [web, db, mail] = ["web 1&2", "db", "mail"].map(|name| protected(&mut story, name));
    let head = MessageHeader::default().with_console("https://backup.example.org");
    let link = |message: &Message| text::link(&head, message).unwrap();
    story.fails(web);
    let failed = looks_later(&mut story).remove(0).1;
    let page = "https://backup.example.org/item?name=web+1%262&vault=main";
    assert_eq!(link(&failed), page);
    assert!(text::below_title(&head, &failed).starts_with(&format!("{page}\n\nweb 1&2 (vault main")));
    let chat = text::slack(&head, "t", Some(page), &text::body(&head, &failed));
    let chat: serde_json::Value = serde_json::from_slice(&chat).unwrap();
    let chat = chat["text"].as_str().unwrap();
    assert!(
        chat.contains("\nhttps://backup.example.org/item?name=web+1%262&amp;vault=main\n```"),
        "{chat}"
    );
    let verify = fails_at(&mut story, MAIN, verify());
    let told = looks_later(&mut story).remove(0).1;
    assert_eq!(link(&told), format!("https://backup.example.org/job?id={}", verify.0));
    story.fails(db);
    story.fails(mail);
    let several = looks_later(&mut story).remove(0).1;
    assert_eq!((several.cause, several.notes.len()), (Cause::Failure, 2));
    assert_eq!(link(&several), "https://backup.example.org/");
    let none = MessageHeader::default();
    assert_eq!(text::link(&none, &failed), None);
    assert_eq!(text::below_title(&none, &failed), text::body(&none, &failed));
}

#[test]
fn people_read_times_by_the_clocks_of_the_policys_zone_and_programs_in_utc() {
    let mut story = story();
    let mut spec = story.state.policies().get(&GOLD).unwrap().spec.clone();
    spec.zone = String::from("Asia/Tokyo");
    story.does(Command::UpdatePolicy {
        policy: GOLD,
        version: 0,
        spec,
    });
    let web = protected(&mut story, "web");
    story.fails(web);
    let told = looks_later(&mut story);
    let head = super::task::letterhead(&story.state, "ops");
    let body = text::json(&head, String::from("1"), &told[0].1, "failure");
    let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
    let text = body["text"].as_str().unwrap();
    assert!(text.contains("since 2026-11-20T21:00:00+09:00)"), "{text}");
    assert_eq!(body["items"][0]["since"], "2026-11-20T12:00:00Z");
}

#[test]
fn what_chats_read_as_markup_is_written_out() {
    let head = MessageHeader {
        cluster: String::new(),
        cluster_name: String::from("prod"),
        channel: String::from("ops"),
        ..MessageHeader::default()
    };
    let body: serde_json::Value = serde_json::from_slice(&text::slack(&head, "a <b> & c", None, "")).unwrap();
    assert_eq!(body["text"], "*prod*: a &lt;b&gt; &amp; c");
    let long: serde_json::Value = serde_json::from_slice(&text::slack(&head, "t", None, &"x".repeat(9000))).unwrap();
    let text = long["text"].as_str().unwrap();
    assert!(text.len() < 4000 && text.ends_with("```"));
}

#[test]
fn a_signature_is_that_of_rfc_4231() {
    let expected = "sha256=5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
    assert_eq!(signature("Jefe", b"what do ya want for nothing?"), expected);
}

#[test]
fn a_lost_worker_and_a_lost_store_are_told_once_and_so_is_their_return() {
    let mut story = story();
    let (mut presence, mut outages) = (Presence::default(), Outages::default());
    presence.hear(story.worker, LIFE, 0, 0);
    let mut told = |story: &mut Story, presence: &Presence| {
        outages.refresh(&story.state, presence, &[], (story.now, HOUR.unsigned_abs()));
        story.advance(GROUP_MS.max(QUIET_MS));
        let telling = due(
            &story.state,
            &Plans::default(),
            &Digests::default(),
            Some(&outages),
            story.now,
        )?;
        let (_, message) = telling.messages[0].clone();
        story.does(Command::Tell(telling));
        Some((
            message.cause,
            message.notes.iter().map(|note| note.thing.word()).collect::<Vec<_>>(),
        ))
    };
    let access = |fault| Command::NoteStore {
        vault: MAIN,
        store: 0,
        finding: StoreFinding::Access(fault),
    };
    story.does(access(Some((Fault::Lost, String::from("our claim is gone")))));
    assert_eq!(
        told(&mut story, &presence),
        Some((Cause::Failure, vec!["store", "worker"]))
    );
    assert_eq!(told(&mut story, &presence), None);
    story.does(access(None));
    presence.hear(story.worker, LIFE, 0, HOUR.unsigned_abs());
    assert_eq!(
        told(&mut story, &presence),
        Some((Cause::Recovery, vec!["store", "worker"]))
    );
}

#[test]
fn a_worker_that_falls_silent_soon_after_a_store_is_in_the_same_message() {
    let mut story = story();
    let (mut presence, mut outages) = (Presence::default(), Outages::default());
    presence.hear(story.worker, LIFE, 0, 0);
    let finding = StoreFinding::Access(Some((Fault::Away, String::new())));
    story.does(Command::NoteStore {
        vault: MAIN,
        store: 0,
        finding,
    });
    story.advance(GROUP_MS / 2);
    outages.refresh(&story.state, &presence, &[], (story.now, HOUR.unsigned_abs()));
    story.advance(GROUP_MS / 2);
    let telling = due(
        &story.state,
        &Plans::default(),
        &Digests::default(),
        Some(&outages),
        story.now,
    );
    assert_eq!(telling.unwrap().messages[0].1.notes.len(), 2);
}
