use super::*;
use crate::pages::job_display::tests::running;
use crate::testing::{Cluster, assert_harmless, drawn, frame};

fn counts(ok: u64, failing: u64, no_schedule: u64) -> v1::ItemCounts {
    v1::ItemCounts {
        ok,
        failing,
        no_schedule,
        ..v1::ItemCounts::default()
    }
}

#[test]
fn the_first_sentence_answers_whether_everything_is_safe() {
    let answer = |counts: &v1::ItemCounts| answer(&by_counts(counts), counts);
    for (counts, title, tone) in [
        (counts(2406, 12, 0), "12 of 2,418 items are not safe", "bad"),
        (counts(1, 1, 0), "1 of 2 items is not safe", "bad"),
        (counts(2418, 0, 0), "All 2,418 items are safe", "good"),
        (counts(1, 0, 0), "Your item is safe", "good"),
        (counts(0, 0, 3), "No backups are scheduled", "warn"),
    ] {
        let answer = answer(&counts).unwrap();
        assert_eq!((answer.title.as_str(), answer.tone), (title, tone));
    }
    let some = answer(&counts(5, 0, 1)).unwrap();
    assert!(
        some.text
            .ends_with("1 item has no policy, so it is backed up only on demand.")
    );
    assert_eq!(answer(&v1::ItemCounts::default()), None);
}

#[test]
fn the_verdict_of_the_cluster_outranks_the_counts() {
    let verdict = v1::Verdict {
        state: String::from("damaged"),
        summary: String::from("1 recovery point is damaged"),
    };
    for counts in [counts(1, 0, 0), counts(0, 0, 1), counts(0, 0, 0)] {
        let answer = answer(&verdict, &counts).unwrap();
        assert_eq!(
            (answer.title.as_str(), answer.tone),
            ("1 recovery point is damaged", "bad")
        );
    }
}

/// A silent host, with nine items.
fn silent(name: &str) -> v1::Cause {
    v1::Cause {
        kind: String::from("host"),
        name: name.to_owned(),
        state: String::from("failing"),
        what: format!("{name} has not answered since 2026-12-21T01:31:00Z"),
        why: name.to_owned(),
        items: 9,
        which: Some(v1::ListItemsRequest {
            host: name.to_owned(),
            state: String::from("not safe"),
            ..v1::ListItemsRequest::default()
        }),
        hint: name.to_owned(),
        ..v1::Cause::default()
    }
}

fn status(name: &str) -> v1::StatusReport {
    v1::StatusReport {
        counts: Some(counts(2406, 9, 0)),
        causes: vec![silent(name)],
        nights: vec![v1::Night {
            day: String::from("2026-12-21"),
            done: 2400,
            failed: 9,
        }],
        tonight: Some(v1::Tonight {
            done: 1921,
            to_come: 483,
            ends: String::from("2026-12-21T04:40:00Z"),
        }),
        ..v1::StatusReport::default()
    }
}

fn jobs(name: &str) -> v1::ListJobsResponse {
    v1::ListJobsResponse {
        jobs: vec![running(name)],
        running: 14,
        ..v1::ListJobsResponse::default()
    }
}

async fn draw_it(name: &str) -> Result<Reply, PageError> {
    let cluster = Cluster::new()
        .answers("GetStatus", &status(name))
        .answers("ListJobs", &jobs(name));
    show(cluster.ask("")).await
}

#[test]
fn a_silent_host_is_one_cause_with_what_helps() {
    let page = drawn(draw_it("kvm-14"));
    for part in [
        "9 of 2,415 items are not safe",
        "kvm-14 has not answered since 02:31",
        "/items?state=not+safe&amp;host=kvm-14",
        "Show the 9 items",
        "/restore-many?all=1&amp;host=kvm-14",
        "9 of 2,409 failed.",
        "1,921 items backed up in the last 12 hours, 483 due in the next 12. The last one ends at about 05:40.",
        "All 14 jobs",
        "about 5 min left",
    ] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
}

#[test]
fn who_may_not_restore_reads_why() {
    let denied = v1::WhoAmIResponse {
        role: String::from("read-only"),
        denied: vec![v1::Denied {
            method: String::from("StartRestore"),
            holders: String::from("admin or operator"),
        }],
        ..v1::WhoAmIResponse::default()
    };
    let actions = actions(&silent("kvm-14"), &CurrentUser::of(&denied));
    let whys: Vec<bool> = actions.iter().map(|action| action.why.is_some()).collect();
    assert_eq!(whys, [false, true]);
}

#[test]
fn whoever_has_nothing_yet_reads_what_to_do() {
    let page = drawn(async { show(Cluster::new().ask("")).await });
    for part in [
        "Nothing is protected yet",
        "0 of 7 done",
        "/vaults/new?guided=1",
        "/protect",
    ] {
        assert!(page.contains(part), "{part} is missing");
    }
    assert!(!page.contains("Needs attention"));
}

#[test]
fn names_stay_text() {
    assert_harmless(|name| drawn(draw_it(name)));
    assert_eq!(need(&silent("web"), &frame()).icon, "failing");
}

#[test]
fn safe_items_hide_neither_unprotected_vms_nor_a_missing_channel() {
    let status = v1::StatusReport {
        counts: Some(counts(3, 0, 0)),
        new_machines: 2,
        ..v1::StatusReport::default()
    };
    let page = drawn(async { show(Cluster::new().answers("GetStatus", &status).ask("")).await });
    assert!(page.contains("2 VMs without protection") && page.contains("No notification channel"));
    assert!(!page.contains("No problems"));
}

#[test]
fn a_cure_is_a_button() {
    let cause = |cure: &str, subject: &str| v1::Cause {
        cure: cure.to_owned(),
        cure_subject: subject.to_owned(),
        ..silent("kvm-14")
    };
    let button = |cause| Vec::from_iter(cures(&cause, &frame().who).iter().map(ToString::to_string)).concat();
    assert!(button(cause("verify data", "main")).contains("action=\"/vault/verify\""));
    assert!(button(cause("back up", "")).contains("name=\"state\" value=\"not safe\""));
    assert_eq!(button(cause("a cure of a later version", "main")), "");
}
