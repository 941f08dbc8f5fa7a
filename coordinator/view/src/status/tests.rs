use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::policy::built_in;
use tresor_coordinator_leader::health::WorkerFault;
use tresor_coordinator_leader::presence::{JobProgress, ReportedLease, SILENT_MS};
use tresor_coordinator_state::command::{
    Command, Failure, JobSpec, MachineTarget, Outcome, RestoreTarget, VaultClaim, VaultOrigin, VaultSpec, Work,
};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::reply::Reply;
use tresor_coordinator_state::testing::{Acts, LIFE, MAIN, Story, at, item_id, item_spec};
use tresor_coordinator_state::work::{BackupJob, InstantRestoreJob, VerifyJob};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{JobId, MemberId, PolicyId, VaultId};
use tresor_vocabulary::values::WorkerFaultKind;

const HOUR: i64 = 3_600_000;
const DAILY: PolicyId = PolicyId([1; 16]);

fn story() -> Story {
    let mut story = Story::new();
    story.does(Command::CreatePolicy {
        policy: DAILY,
        spec: built_in("UTC"),
    });
    story
}

/// A report in which worker `w1` was heard of just now.
fn reported(story: &Story) -> v1::StatusReport {
    let mut presence = Presence::default();
    presence.hear(story.worker, LIFE, 0, 5_000);
    reported_with(story, &presence, &[])
}

fn reported_with(story: &Story, presence: &Presence, coordinators: &[v1::Coordinator]) -> v1::StatusReport {
    let mut plans = Plans::default();
    plans.refresh(&story.state);
    report(ClusterView {
        state: &story.state,
        plans: &plans,
        presence,
        now: story.now,
        now_ms: 5_000,
        coordinators,
    })
}

fn names(notes: &[v1::ItemNote]) -> Vec<&str> {
    notes.iter().map(|note| note.name.as_str()).collect()
}

#[test]
fn a_cluster_that_is_well_needs_nobody() {
    let mut story = story();
    let web = story.protect("web", Some(DAILY));
    story.backs_up(web);
    let report = reported(&story);
    assert_eq!(report.attention, [""; 0]);
    assert_eq!((report.items, report.protected), (1, 1));
    assert!(report.late.is_empty() && report.failing.is_empty() && report.never.is_empty());
    assert_eq!(
        (report.workers[0].state.as_str(), report.workers[0].items),
        ("ready", Some(1))
    );
    assert_eq!((report.vaults[0].points, report.vaults[0].items), (1, 1));
    assert_eq!(report.cluster_name, "test");
}

#[test]
fn a_faulty_worker_is_named_with_the_cause() {
    let mut story = story();
    story.protect("web", Some(DAILY));
    let mut presence = Presence::default();
    presence.hear(story.worker, LIFE, 0, 5_000);
    let (kind, why) = (WorkerFaultKind::Hypervisor, String::from("access denied"));
    presence
        .health
        .note_fault(&story.state, story.worker, WorkerFault { kind, why }, 5_000);

    let report = reported_with(&story, &presence, &[]);
    attends(&report, "Worker w1 has a hypervisor fault: access denied");
    assert!(!report.attention.iter().any(|said| said.contains("No worker is ready")));
    assert_eq!(report.workers[0].state, "faulty");
    assert_eq!(report.workers[0].faults[0].kind(), Some(kind));
}

#[test]
fn items_are_listed_by_what_is_wrong_with_them() {
    let mut story = story();
    let late = story.protect("late", Some(DAILY));
    story.backs_up(late);
    let failing = story.protect("failing", Some(DAILY));
    story.backs_up(failing);
    let manual = story.protect("manual", None);
    story.backs_up(manual);
    let gone = story.protect("gone", Some(DAILY));
    story.backs_up(gone);
    story.does(Command::Unprotect { item: gone });
    story.advance(30 * HOUR);
    let fresh = story.protect("fresh", Some(DAILY));
    story.backs_up(failing);
    story.fails(failing);
    let report = reported(&story);
    assert_eq!((report.items, report.protected), (5, 4));
    assert_eq!(names(&report.late), ["late"]);
    assert_eq!(names(&report.never), ["fresh"]);
    assert_eq!(names(&report.failing), ["failing"]);
    assert_eq!(names(&report.unscheduled), ["manual"]);
    assert_eq!(
        report.late[0].why,
        "the last successful backup ended at 2026-11-20T12:00:00Z, the next one was due by 2026-11-21T03:00:00Z; policy daily allows 26 hours without a backup"
    );
    assert_eq!(report.late[0].newest, "2026-11-20T12:00:00Z");
    // Spread over the hour from 02:00 on.
    let first_due = "protected since 2026-11-21T18:00:00Z; the first one is due at 2026-11-22T02:";
    assert!(report.never[0].why.starts_with(first_due), "{}", report.never[0].why);
    assert!(
        report.failing[0]
            .why
            .ends_with("the disk is not there (look at the disk)"),
        "{}",
        report.failing[0].why
    );
    assert_eq!(
        report.unscheduled[0].why,
        "it has no policy, so it is backed up only when somebody asks"
    );
    let queued = story.queues(fresh, MAIN);
    let report = reported(&story);
    assert!(
        report.never[0]
            .why
            .contains(&format!("job {queued} will make the first one"))
    );
}

#[test]
fn running_jobs_have_their_progress_and_the_others_are_counted() {
    let mut story = story();
    let (web, db) = (story.protect("web", None), story.protect("db", None));
    let job = story.queues(web, MAIN);
    story.queues(db, MAIN);
    let (epoch, _) = story.leases(job, story.worker);
    let mut presence = Presence::default();
    presence.hear(story.worker, LIFE, 0, 5_000);
    let said = ReportedLease {
        job,
        epoch,
        progress: JobProgress {
            stage: String::from("reading"),
            bytes_done: 5,
            bytes_total: 10,
            bytes_stored: 3,
            ..JobProgress::default()
        },
    };
    presence.beat(&story.state, story.worker, LIFE, &[said], 5_000);
    let report = reported_with(&story, &presence, &[]);
    assert_eq!(report.queued, 1);
    let running = &report.running[0];
    assert_eq!(
        (running.item.as_str(), running.worker.as_str(), running.stage.as_str()),
        ("web", "w1", "reading")
    );
    assert_eq!((running.bytes_done, running.bytes_total), (5, 10));
    assert_eq!(running.counts.as_ref().unwrap().bytes_stored, 3);
}

#[track_caller]
fn attends(report: &v1::StatusReport, to: &str) {
    assert!(
        report.attention.iter().any(|sentence| sentence.contains(to)),
        "{to:?} is not in {:#?}",
        report.attention
    );
}

#[test]
fn nobody_there_to_work_is_told() {
    let mut story = story();
    assert!(
        reported_with(&story, &Presence::default(), &[])
            .attention
            .iter()
            .all(|said| !said.contains("No worker"))
    );
    story.protect("web", Some(DAILY));
    let nobody = reported_with(&story, &Presence::default(), &[]);
    attends(&nobody, "No worker is ready");
    attends(&nobody, "Offline workers: w1");
    assert_eq!(nobody.workers[0].state, "silent");
    // Not lately enough.
    let mut presence = Presence::default();
    presence.hear(story.worker, LIFE, 0, 0);
    let mut plans = Plans::default();
    plans.refresh(&story.state);
    let later = report(ClusterView {
        state: &story.state,
        plans: &plans,
        presence: &presence,
        now: story.now,
        now_ms: SILENT_MS,
        coordinators: &[],
    });
    attends(&later, "No worker is ready");
    assert_eq!(later.workers[0].silent_ms, SILENT_MS);
}

#[test]
fn a_machine_that_cannot_go_on_without_its_point_is_told() {
    let mut story = story();
    let web = story.protect("web", Some(DAILY));
    let point = story.backs_up(web);
    let work = Work::StartMachine(InstantRestoreJob {
        point,
        host: String::from("w1"),
        target: RestoreTarget {
            disk: String::new(),
            path: String::from("/vm/web"),
            format: String::new(),
            overwrite: false,
            in_place: false,
        },
        machine: MachineTarget {
            name: String::from("web-2"),
            same_identity: false,
            networks: BTreeMap::new(),
            start: true,
        },
    });
    let spec = JobSpec::at_once(MAIN, work, story.now);
    let Reply::Made(job) = story.does(Command::Enqueue(spec)) else {
        panic!("a job is made");
    };
    let worker = story.worker;
    for (kind, is_told) in [(failure::Kind::Lost, false), (failure::Kind::Retry, true)] {
        let (epoch, _) = story.leases(JobId(job), worker);
        story.does(Command::Fail {
            job: JobId(job),
            epoch,
            failure: Failure {
                kind,
                message: String::from("VM web-2 is paused"),
                hint: String::new(),
            },
            retry_at: Some(story.now),
        });
        let said = reported(&story).attention;
        let sentence = "VM web-2 on w1 does not have all of its disks yet: VM web-2 is paused";
        assert_eq!(said.iter().any(|said| said.contains(sentence)), is_told, "{said:?}");
    }
}

#[test]
fn a_vault_that_is_not_made_is_told() {
    let mut story = story();
    let archive = VaultId([0x22; 16]);
    let job = story.adds_vault(archive, "archive");
    assert_eq!(reported(&story).attention, [""; 0], "it takes a moment");
    story.advance(20 * 60_000);
    attends(
        &reported(&story),
        &format!("Vault archive is still being made after 20 minutes: tresor explain job {job}"),
    );
    let worker = story.worker;
    story.ends_badly(job, worker, failure::Kind::Denied, "the bucket is not ours");
    attends(
        &reported(&story),
        &format!("Could not make vault archive: the bucket is not ours. Solve this, then run: tresor job retry {job}"),
    );
    story.does(Command::Retry { job });
    let claim = VaultClaim {
        n: 1,
        cluster: 2,
        header: [0; 32],
    };
    story.ends_well(job, worker, Outcome::Claimed(claim));
    assert_eq!(reported(&story).attention, [""; 0]);
}

#[test]
fn a_vault_that_is_claimed_anew_is_told_from_then_on_and_not_since_it_was_made() {
    use tresor_coordinator_state::RecoverySpec;
    use tresor_coordinator_state::command::MemberSpec;

    let mut story = story();
    story.advance(40 * 24 * HOUR);
    let applied = story.state.marks().applied;
    let refounding = RecoverySpec {
        cluster: [8; 16],
        name: None,
        ca_certificate: vec![11],
        ca_key: vec![12],
        member: MemberSpec {
            member: MemberId(0),
            name: String::from("c9"),
            address: String::from("c9:7000"),
            token: None,
        },
        admin: None,
        now: story.now,
        from: String::from("a backup"),
    };
    story.state.refound(applied, &refounding).unwrap();
    let says = |story: &Story| reported(story).attention.join(" ");
    let at_once = says(&story);
    assert!(
        at_once.contains("recovered after a loss") && !at_once.contains("Vault main"),
        "{at_once}"
    );
    story.advance(20 * 60_000);
    let later = says(&story);
    assert!(
        later.contains("Vault main is still being taken over after 20 minutes"),
        "not made, and not since it was: {later}"
    );
}

#[test]
fn damage_is_told_with_how_much_it_harms() {
    let mut story = story();
    let (web, db) = (story.protect("web", None), story.protect("db", None));
    let old = story.backs_up(db);
    story.advance(1000);
    let newest = story.backs_up(web);
    story.backs_up(db);
    story.does(Command::ReportFindings {
        vault: MAIN,
        harmed: vec![newest, old],
    });
    let report = reported(&story);
    attends(&report, "The newest point of 1 item (web) is damaged");
    attends(&report, "2 points of vault main are damaged");
}

#[test]
fn clocks_are_told() {
    let mut story = story();
    story.does(Command::StopExpiry { step: -3 * HOUR });
    let mut presence = Presence::default();
    presence.hear(story.worker, LIFE, 120_000, 5_000);
    let member = |name: &str, clock_ms, reachable| v1::Coordinator {
        name: name.to_owned(),
        role: String::from("voter"),
        reachable,
        clock_ms,
        ..v1::Coordinator::default()
    };
    let members = [
        member("c1", 0, true),
        member("c2", -90_000, true),
        member("c3", 0, false),
    ];
    let report = reported_with(&story, &presence, &members);
    attends(&report, "jumped back by 3 hours. Nothing expires");
    attends(&report, "The clock of worker w1 is 2 minutes ahead of the leader's");
    attends(
        &report,
        "The clock of coordinator c2 is 1 minute and 30 seconds behind the leader's",
    );
    attends(
        &report,
        "Offline coordinators: c3. If one more fails, the cluster stops working.",
    );
    assert_eq!(report.coordinators.len(), 3);
}

#[test]
fn a_coordinators_filling_disk_is_named() {
    let member = |name: &str, disk_free, disk_size| v1::Coordinator {
        name: name.to_owned(),
        reachable: true,
        disk_free,
        disk_size,
        ..v1::Coordinator::default()
    };
    let members = [
        member("filling", 900_000_000, 10_000_000_000),
        member("large", 50_000_000_000, 1_000_000_000_000),
        member("older", 0, 0),
    ];
    let report = reported_with(&story(), &Presence::default(), &members);
    attends(&report, "The disk of coordinator filling has only");
    assert_eq!(
        report
            .attention
            .iter()
            .filter(|line| line.contains("The disk of"))
            .count(),
        1
    );
}

#[test]
fn a_cluster_that_was_off_says_when_points_expire_again() {
    let mut story = story();
    story.does(Command::StopExpiry { step: 30 * 24 * HOUR });
    story.does(State::rested());
    let report = reported_with(&story, &Presence::default(), &[]);
    attends(
        &report,
        "The cluster was off for 30 days, and nothing expires until its clocks have agreed for a day",
    );
}

#[test]
fn a_home_whose_commands_never_confirm_its_clock_is_told_what_does() {
    let mut story = story();
    let said = |story: &Story| {
        reported_with(story, &Presence::of_one_process(), &[])
            .attention
            .join("\n")
    };
    story.does(Command::StopExpiry { step: 30 * 24 * HOUR });
    assert!(!said(&story).contains("expire"), "it has rested once");
    story.does(Command::StopExpiry { step: 30 * 24 * HOUR });
    assert!(said(&story).contains("No point has expired here since"));
    let confirmed = story.acts(Actor::Local { uid: 0 }, Command::ConfirmClock);
    assert_eq!(confirmed, Reply::Done);
    assert!(!said(&story).contains("expire"));
    story.does(Command::StopExpiry { step: 30 * 24 * HOUR });
    assert!(!said(&story).contains("expire"));
}

#[test]
fn disks_that_nobody_reaches_and_jobs_that_nobody_takes_are_told() {
    let mut story = story();
    let mut spec = item_spec("web", MAIN, Some(DAILY));
    spec.host = String::from("kvm-9");
    let web = item_id("web", MAIN);
    story.does(Command::Protect {
        item: web,
        spec,
        also: false,
    });
    let job = story.queues(web, MAIN);
    attends(
        &reported(&story),
        "The disks of 1 item (web) are on hosts without a worker",
    );
    story.advance(2 * HOUR);
    attends(
        &reported(&story),
        &format!("1 job has waited for over 1 hour: tresor explain job {job}"),
    );
}

#[test]
fn jobs_that_wait_for_a_passphrase_say_so_until_a_command_has_typed_it() {
    let mut story = story();
    let vault = VaultId([0x35; 16]);
    story.does(Command::AddVault(VaultSpec {
        vault,
        name: String::from("locked"),
        url: String::from("file:///srv/locked"),
        region: String::new(),
        profile: String::new(),
        origin: VaultOrigin::TakeOver,
        key: Vec::new(),
    }));
    let mut presence = Presence::of_one_process();
    presence.hear(story.worker, LIFE, 0, 5_000);
    attends(
        &reported_with(&story, &presence, &[]),
        "Jobs in vault locked wait for its passphrase",
    );
    presence.note_lent(BTreeSet::from([vault]));
    assert_eq!(reported_with(&story, &presence, &[]).attention, [""; 0]);
}

/// Queues the catalogue that the leader finds to be due.
fn queues_catalogue(story: &mut Story) -> JobId {
    let due = tresor_coordinator_leader::pass::catalogues_due(&story.state, &BTreeSet::new(), story.now);
    let [command] = &due[..] else {
        panic!("one catalogue is due: {due:?}")
    };
    JobId(story.makes(command.clone()))
}

#[test]
fn a_catalogue_that_lacks_something_is_told_after_hours_however_old_it_is() {
    let mut story = story();
    let web = story.protect("web", Some(DAILY));
    story.backs_up(web);
    let put = queues_catalogue(&mut story);
    let counts = Counts::default();
    story.ends_well(put, story.worker, Outcome::Done { counts });
    // The next change is weeks later.
    story.advance(14 * 24 * HOUR);
    story.backs_up(web);
    queues_catalogue(&mut story);
    assert_eq!(reported(&story).attention, [""; 0]);
    // Each job for it fails for good, and another one is made.
    story.advance(HOUR / 2);
    for _ in 0..6 {
        let job = story.state.open_upkeep(MAIN, false).unwrap();
        story.ends_badly(job, story.worker, failure::Kind::Denied, "the store says no");
        queues_catalogue(&mut story);
        assert!(!reported(&story).attention.join("\n").contains("catalogue"));
        story.advance(HOUR);
    }
    let job = story.state.open_upkeep(MAIN, false).unwrap();
    attends(
        &reported(&story),
        &format!(
            "main has lacked newer changes for 6 hours. You would lose them together with the coordinators: tresor explain job {job}"
        ),
    );
    story.ends_well(job, story.worker, Outcome::Done { counts });
    assert!(!reported(&story).attention.join("\n").contains("catalogue"));
}

#[test]
fn a_job_that_waits_for_its_backup_window_needs_nobody() {
    let mut story = story();
    let night = PolicyId([2; 16]);
    let mut spec = built_in("UTC");
    spec.name = String::from("night");
    spec.windows = vec![String::from("mon-fri 20:00-06:00")];
    story.does(Command::CreatePolicy { policy: night, spec });
    let web = story.protect("web", Some(night));
    story.backs_up(web);
    story.now = at("2026-11-21T05:50:00Z");
    story.does(Command::Enqueue(JobSpec {
        vault: MAIN,
        work: Work::Backup(BackupJob {
            item: web,
            keep_until: None,
        }),
        priority: 0,
        not_before: story.now,
        occurrence: Some(story.now),
    }));
    let waits = |story: &Story| {
        reported(story)
            .attention
            .join("\n")
            .contains("1 job has waited for over 1 hour")
    };
    // Saturday noon, and Monday evening half an hour and an hour after the window opened.
    for (now, is_told) in [
        ("2026-11-21T12:00:00Z", false),
        ("2026-11-23T20:30:00Z", false),
        ("2026-11-23T21:00:00Z", true),
    ] {
        story.now = at(now);
        assert_eq!(waits(&story), is_told, "{now}");
    }
}

#[test]
fn a_report_names_so_many_items_and_counts_the_rest() {
    let mut story = Story::new();
    for n in 0..NAMED_MAX + 7 {
        story.protect(&format!("item-{n:05}"), None);
    }
    let report = reported(&story);
    assert_eq!(report.never.len(), NAMED_MAX);
    attends(
        &report,
        "7 more items are in state never: tresor item list --state never",
    );
    assert!(prost::Message::encoded_len(&report) < 2 << 20);
}

#[test]
fn policies_that_cannot_be_followed_are_told() {
    let mut story = story();
    let mut spec = built_in("Mars/Olympus");
    spec.name = String::from("mars");
    story.does(Command::CreatePolicy {
        policy: PolicyId([2; 16]),
        spec,
    });
    let web = story.protect("web", Some(PolicyId([2; 16])));
    let report = reported(&story);
    attends(&report, "Policy mars has an error");
    assert_eq!(report.unscheduled[0].why, "the schedule of policy mars has an error");
    assert_eq!(report.unscheduled[0].item, web.to_string());
}

#[test]
fn what_a_verify_found_and_a_certificate_that_is_not_renewed_are_told() {
    let mut story = story();
    let web = story.protect("web", Some(DAILY));
    story.backs_up(web);
    let verify = |story: &mut Story, findings: u64| {
        let job = Acts::makes(
            story,
            Command::Enqueue(JobSpec {
                vault: MAIN,
                work: Work::Verify(VerifyJob {
                    point: None,
                    level: String::from("all"),
                }),
                priority: 0,
                not_before: story.now,
                occurrence: None,
            }),
        );
        let outcome = Outcome::Verified {
            counts: Counts::default(),
            harmed: Vec::new(),
            findings,
            is_all: true,
        };
        let worker = story.worker;
        story.ends_well(JobId(job), worker, outcome);
        job
    };
    let job = verify(&mut story, 3);
    attends(
        &reported(&story),
        &format!("verify of vault main found 3 things wrong: tresor job show {job}"),
    );
    let worker = story.worker;
    story.verifies(MAIN, worker, "names", 0);
    attends(&reported(&story), &format!("tresor job show {job}"));
    verify(&mut story, 0);
    assert_eq!(reported(&story).attention, [""; 0]);

    let mut presence = Presence::default();
    presence.hear(story.worker, LIFE, 0, 5_000);
    let day = 24 * 3600;
    presence.note_certificate(story.worker, Some(story.now.0 / 1000 + 8 * day));
    assert_eq!(reported_with(&story, &presence, &[]).attention, [""; 0]);
    presence.note_certificate(story.worker, Some(story.now.0 / 1000 + 6 * day));
    attends(
        &reported_with(&story, &presence, &[]),
        "The certificate of worker w1 ends 2026-11-26T",
    );
    presence.note_certificate(story.worker, Some(i64::MAX));
    presence.note_catalogue(MAIN, false);
    attends(
        &reported_with(&story, &presence, &[]),
        "The catalogue of vault main has no room",
    );
    presence.note_catalogue(MAIN, true);
    assert_eq!(reported_with(&story, &presence, &[]).attention, [""; 0]);
}

#[test]
fn a_channel_that_takes_no_notifications_needs_a_person() {
    use tresor_coordinator_state::channels::{Cause, ChannelSpec, Message, NotificationBatch, SendOutcome, Target};
    let mut story = story();
    story.does(Command::AddChannel(ChannelSpec {
        name: String::from("ops"),
        target: Target::Webhook {
            origin: String::from("https://hooks.example.org"),
        },
        on: [Cause::Failure].into(),
        vaults: [].into(),
        digest: None,
        secret: Vec::new(),
    }));
    let message = Message {
        cause: Cause::Failure,
        at: story.now,
        notes: Vec::new(),
        more: 1,
        counts: Vec::new(),
    };
    story.does(Command::Tell(NotificationBatch {
        seen: 0,
        told: Vec::new(),
        messages: vec![(String::from("ops"), message)],
        digests: Vec::new(),
    }));
    let number = *story.state.outbox().first().unwrap().0;
    story.does(Command::NoteSent {
        message: number,
        outcome: SendOutcome::Later {
            error: String::from("HTTP 404 Not Found"),
            next: story.now,
        },
    });
    let said = |story: &Story| reported(story).attention.join("\n");
    assert!(!said(&story).contains("ops"), "receivers are restarted");
    story.advance(HOUR / 4);
    assert!(said(&story).contains("Channel ops has accepted no notification since"));
    assert!(said(&story).contains("HTTP 404 Not Found (tresor notify test ops)"));
    story.does(Command::NoteSent {
        message: number,
        outcome: SendOutcome::Taken,
    });
    assert!(!said(&story).contains("ops"));
}
