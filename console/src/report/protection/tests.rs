//! Tests of the protection report, from items, points and jobs to its text.

use super::*;
use crate::report::testing::{assert_rows_fit, head, item, job, now, point, window};
use crate::report::{csv, text};

fn web() -> v1::Item {
    v1::Item {
        newest_point: String::from("p2"),
        newest_time: String::from("2026-11-21T02:00:00Z"),
        late_since: String::from("2026-11-22T04:00:00Z"),
        state: String::from("late"),
        ..item("web", "main", "daily")
    }
}

fn report(fill: impl FnOnce(&mut Fold)) -> Protection {
    let mut fold = Fold::new(window(), now());
    fill(&mut fold);
    fold.finish(head("protection"))
}

#[test]
fn an_item_is_told_with_its_points_jobs_lateness_and_longest_gap() {
    let report = report(|fold| {
        fold.item(web());
        fold.point(&v1::Point {
            consistency: String::from("filesystem"),
            ..point("p2", "web", "2026-11-21T02:00:00Z")
        });
        fold.point(&point("p1", "web", "2026-11-20T02:00:00Z"));
        fold.job(job(3, "web", "failed", "2026-11-22T02:10:00Z"));
        fold.job(job(2, "web", "done", "2026-11-21T02:00:00Z"));
        // Of an item that is not asked about.
        fold.job(job(1, "db", "failed", "2026-11-21T02:05:00Z"));
    });
    let web = &report.items[0];
    assert_eq!(web.late_by_seconds, Some(6 * 3600));
    assert_eq!(web.newest_age_seconds, Some(32 * 3600));
    assert_eq!(web.consistency.as_deref(), Some("filesystem"));
    assert_eq!((web.points, web.success_percent), (2, Some(50.0)));
    assert_eq!((web.last_job, web.last_outcome.as_deref()), (Some(3), Some("failed")));
    assert_eq!(web.last_error.as_deref(), Some("why 3"));
    assert_eq!(web.rpo_seconds, Some(32 * 3600), "from the newest point until now");
    assert!(!report.is_well());
    assert_eq!(report.days.iter().map(|day| day.jobs.failed).sum::<u64>(), 1);
}

#[test]
fn each_machine_of_a_job_has_an_outcome_of_its_own() {
    let report = report(|fold| {
        fold.item(item("web", "main", "daily"));
        fold.item(item("db", "main", "daily"));
        let machine = |item: &str, is_made| v1::JobMachine {
            item_id: item.to_owned(),
            is_made,
            ..v1::JobMachine::default()
        };
        fold.job(v1::Job {
            machines: vec![machine("web", true), machine("db", false)],
            ..job(3, "", "failed", "2026-11-22T02:10:00Z")
        });
    });
    let outcome = |id: &str| {
        let item = report.items.iter().find(|item| item.item_id == id).unwrap();
        (item.last_outcome.as_deref(), item.success_percent)
    };
    assert_eq!(outcome("web"), (Some("done"), Some(100.0)));
    assert_eq!(outcome("db"), (Some("failed"), Some(0.0)));
}

#[test]
fn a_point_that_expired_still_made_its_gap_shorter() {
    let gap = |jobs: &[&str]| {
        report(|fold| {
            fold.item(web());
            for time in ["2026-11-22T09:00:00Z", "2026-11-16T09:00:00Z"] {
                fold.point(&point("p", "web", time));
            }
            for (at, time) in jobs.iter().enumerate() {
                fold.job(job(at as u64, "web", "done", time));
            }
        })
        .items[0]
            .rpo_seconds
    };
    assert_eq!(gap(&[]), Some(6 * 86_400));
    assert_eq!(gap(&["2026-11-18T09:00:00Z", "2026-11-20T09:00:00Z"]), Some(2 * 86_400));
}

#[test]
fn the_gap_before_the_first_point_ever_is_nobodys() {
    let of = |times: &[&str]| {
        report(|fold| {
            fold.item(web());
            for time in times {
                fold.point(&point("p", "web", time));
            }
        })
        .items[0]
            .rpo_seconds
    };
    assert_eq!(of(&[]), None);
    assert_eq!(of(&["2026-11-22T09:00:00Z"]), Some(3600));
    assert_eq!(
        of(&["2026-11-22T09:00:00Z", "2026-11-01T09:00:00Z"]),
        Some(21 * 86_400),
        "one from before the window counts whole"
    );
    assert_eq!(
        of(&["2026-11-01T10:00:00Z"]),
        Some(21 * 86_400),
        "none is in the window"
    );
}

fn in_state(name: &str, state: &str) -> v1::Item {
    v1::Item {
        state: state.to_owned(),
        protected: state != UNPROTECTED,
        ..item(name, "main", "daily")
    }
}

#[test]
fn an_item_that_was_given_up_spoils_neither_the_answer_nor_the_rpo() {
    let report = report(|fold| {
        fold.item(in_state("web", "ok"));
        fold.point(&point("p2", "web", "2026-11-22T09:00:00Z"));
        fold.item(in_state("old", UNPROTECTED));
        fold.point(&point("p1", "old", "2025-11-22T09:00:00Z"));
    });
    assert!(report.is_well());
    assert_eq!(report.totals.rpo_worst_seconds, Some(3600));
    assert_eq!(report.rpo.iter().map(|row| row.items).sum::<u64>(), 1);
    assert_eq!((report.items_without_rpo, report.totals.unprotected), (0, 1));
    let (answer, tone) = report.page().answer;
    assert_eq!(answer, "1 of 1 protected items are as safe as their policies require.");
    assert_eq!(tone, Tone::Good);
}

#[test]
fn a_report_without_items_or_with_a_vault_that_is_closed_is_not_well() {
    let none = report(|_| ());
    assert!(!none.is_well());
    assert_eq!(none.page().answer, (String::from("Nothing is protected."), Tone::Warn));
    let mut head = head("protection");
    head.policy = Some(String::from("gild"));
    let mistyped = Fold::new(window(), now()).finish(head);
    assert!(!mistyped.is_well() && mistyped.page().answer.0.contains("--policy"));
    let given_up = report(|fold| fold.item(in_state("old", UNPROTECTED)));
    assert!(!given_up.is_well());
    let closed = report(|fold| {
        fold.item(in_state("web", "ok"));
        fold.unread(String::from("locked"));
    });
    assert!(!closed.is_well());
    assert_eq!(closed.page().answer.1, Tone::Bad);
    assert!(closed.page().answer.0.ends_with("; 1 vault could not be read."));
}

#[test]
fn a_point_from_a_clock_that_is_ahead_of_this_one_is_new() {
    let report = report(|fold| {
        fold.item(v1::Item {
            newest_time: String::from("2026-11-22T10:05:00Z"),
            ..in_state("web", "ok")
        });
    });
    assert_eq!(report.items[0].newest_age_seconds, Some(0));
    let page = report.page();
    let newest = &page.grids().last().unwrap().rows[0][4];
    assert_eq!(
        (newest.text.as_str(), newest.raw.as_str()),
        ("0 s", "2026-11-22T10:05:00Z")
    );
}

#[test]
fn totals_are_the_sums_of_items_and_of_days() {
    let report = report(|fold| {
        let mut number = 0;
        for (at, (state, ..)) in STATES.iter().enumerate() {
            for copy in 0..=at {
                let name = format!("{}-{copy}", state.replace(' ', "-"));
                fold.item(v1::Item {
                    state: (*state).to_owned(),
                    ..item(&name, "main", "")
                });
                for (hour, outcome) in ["done", "failed", "cancelled", "done"].iter().enumerate() {
                    number += 1;
                    let time = format!("2026-11-{:02}T{hour:02}:00:00Z", 16 + at);
                    fold.job(job(number, &name, outcome, &time));
                }
                fold.point(&point("p", &name, "2026-11-20T00:00:00Z"));
            }
        }
    });
    let totals = &report.totals;
    let states = [
        totals.damaged,
        totals.failing,
        totals.never,
        totals.late,
        totals.needs_drill,
        totals.at_risk,
        totals.no_schedule,
        totals.unprotected,
        totals.ok,
    ];
    assert_eq!(states, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    assert_eq!(states.iter().sum::<u64>(), totals.items);
    assert_eq!(totals.items - totals.unprotected, totals.protected);
    for (of_days, of_items) in [
        (report.days.iter().map(|d| d.jobs.done).sum::<u64>(), totals.jobs.done),
        (report.days.iter().map(|d| d.jobs.failed).sum(), totals.jobs.failed),
        (
            report.days.iter().map(|d| d.jobs.cancelled).sum(),
            totals.jobs.cancelled,
        ),
    ] {
        assert_eq!(of_days, of_items);
    }
    let with_rpo: u64 = report.rpo.iter().map(|row| row.items).sum();
    assert_eq!(with_rpo + report.items_without_rpo, totals.protected);
    assert_eq!(totals.points, totals.items);
    assert_eq!(report.items[0].state, "damaged", "what is worst is first");
    assert_rows_fit(&report.page());
}

#[test]
fn people_read_when_a_backup_is_due_by_the_clocks_of_its_policy() {
    let report = report(|fold| {
        fold.item(v1::Item {
            next_due: String::from("2026-11-23T02:00:00Z"),
            zone: String::from("Europe/Berlin"),
            ..item("db", "main", "daily")
        });
    });
    let page = report.page();
    let due = &page.grids().last().unwrap().rows[0][6];
    assert_eq!(
        (due.text.as_str(), due.raw.as_str()),
        ("2026-11-23 03:00 +01:00", "2026-11-23T02:00:00Z")
    );
}

#[test]
fn the_text_of_a_small_report() {
    let report = report(|fold| {
        fold.item(web());
        fold.item(v1::Item {
            state: String::from("ok"),
            newest_time: String::from("2026-11-22T09:30:00Z"),
            newest_point: String::from("p9"),
            next_due: String::from("2026-11-23T02:00:00Z"),
            ..item("db", "main", "daily")
        });
        fold.point(&v1::Point {
            consistency: String::from("crash"),
            ..point("p9", "db", "2026-11-22T09:30:00Z")
        });
        fold.job(job(1, "db", "done", "2026-11-22T09:31:00Z"));
        fold.job(job(2, "web", "failed", "2026-11-22T02:31:00Z"));
    });
    insta::assert_snapshot!(text::draw(&report.page(), 50));
    insta::assert_snapshot!("protection-csv", csv::draw(report.page().grids().last().unwrap()));
    insta::assert_snapshot!("protection-json", serde_json::to_string_pretty(&report).unwrap());
}
