//! Tests of the capacity report, from jobs to its text.

use super::*;
use crate::report::testing::{assert_rows_fit, head, item, job, window};
use crate::report::{csv, text};

const GIB: u64 = 1 << 30;

fn vault(name: &str, stored: u64) -> v1::Vault {
    v1::Vault {
        name: name.to_owned(),
        url: format!("s3://user:hunter2@bucket/{name}"),
        points: 3,
        bytes_stored: stored,
        ..v1::Vault::default()
    }
}

fn moved(id: u64, item: &str, state: &str, ended: &str, counts: [u64; 4]) -> v1::Job {
    let [bytes_logical, bytes_read, bytes_new, bytes_stored] = counts;
    v1::Job {
        counts: Some(v1::JobCounts {
            bytes_logical,
            bytes_read,
            bytes_new,
            bytes_stored,
            ..v1::JobCounts::default()
        }),
        ..job(id, item, state, ended)
    }
}

fn report(capacity: Option<u64>, some: bool, fill: impl FnOnce(&mut Fold)) -> Capacity {
    let mut fold = Fold::new(window(), capacity, some);
    fill(&mut fold);
    fold.finish(head("capacity"))
}

fn two_vaults(fold: &mut Fold) {
    fold.vault(vault("main", 40 * GIB), true);
    fold.vault(vault("other", 2 * GIB), true);
    fold.item(item("web", "main", "daily"));
    fold.item(item("db", "main", "daily"));
    fold.item(item("old", "other", ""));
    let jobs = [
        moved(
            1,
            "web",
            "done",
            "2026-11-10T00:00:00Z",
            [90 * GIB, 50 * GIB, 20 * GIB, 9 * GIB],
        ),
        moved(
            2,
            "web",
            "done",
            "2026-11-16T00:00:00Z",
            [100 * GIB, 8 * GIB, 4 * GIB, 2 * GIB],
        ),
        moved(3, "db", "failed", "2026-11-17T00:00:00Z", [0, 5 * GIB, 2 * GIB, GIB]),
        moved(
            4,
            "db",
            "done",
            "2026-11-18T00:00:00Z",
            [10 * GIB, 8 * GIB, 8 * GIB, 4 * GIB],
        ),
    ];
    for job in &jobs {
        fold.job(job);
    }
    // A catalogue is put, too.
    fold.job(&v1::Job {
        kind: String::from("catalogue"),
        item_id: String::new(),
        ..moved(5, "", "done", "2026-11-18T01:00:00Z", [0, 0, 0, 1])
    });
}

#[test]
fn machines_of_one_job_each_have_their_own_numbers() {
    let fill = |fold: &mut Fold| {
        fold.vault(vault("main", 40 * GIB), true);
        fold.item(item("web", "main", "daily"));
        let machine = |item: &str, gib: u64| v1::JobMachine {
            item_id: item.to_owned(),
            is_made: true,
            counts: moved(0, "", "", "", [gib * GIB; 4]).counts,
            ..v1::JobMachine::default()
        };
        fold.job(&v1::Job {
            machines: vec![machine("web", 3), machine("db", 4)],
            ..moved(1, "", "done", "2026-11-18T00:00:00Z", [7 * GIB; 4])
        });
    };
    let all = report(None, false, fill);
    assert_eq!(
        (all.items[0].bytes_logical, all.items[0].moved.bytes_new),
        (Some(3 * GIB), 3 * GIB)
    );
    assert_eq!(
        (all.vaults[0].moved.backups, all.vaults[0].moved.bytes_new),
        (2, 7 * GIB)
    );
    let some = report(None, true, fill);
    assert_eq!(some.vaults[0].moved.bytes_new, 3 * GIB);
}

#[test]
fn what_is_put_counts_whoever_put_it_and_what_is_read_only_where_a_point_came_of_it() {
    let report = report(None, false, two_vaults);
    let main = &report.vaults[0];
    assert_eq!(main.moved.bytes_stored, 7 * GIB + 1);
    assert_eq!((main.moved.bytes_read, main.moved.bytes_new), (16 * GIB, 12 * GIB));
    assert_eq!((main.moved.backups, main.dedup_ratio), (2, Some(1.33)));
    assert_eq!(
        main.bytes_logical,
        Some(110 * GIB),
        "sizes as the newest backups found them"
    );
    assert_eq!(main.bytes_stored_ever, Some(40 * GIB));
    assert_eq!(main.url, "s3://bucket/main");
    assert_eq!(report.vaults[1].bytes_logical, None, "unknown is not zero");
    assert_eq!(report.totals.items_of_unknown_size, 1);
    assert_eq!(report.items[0].item, "db", "who put most is first");
}

#[test]
fn totals_are_the_sums_of_vaults_days_and_items() {
    let report = report(None, false, two_vaults);
    let mut of_days = JobBytes::default();
    let mut of_vaults = JobBytes::default();
    report.days.iter().for_each(|day| of_days.add(day.moved));
    report.vaults.iter().for_each(|vault| of_vaults.add(vault.moved));
    assert_eq!((of_days, of_vaults), (report.totals.moved, report.totals.moved));
    for day in &report.days {
        assert_eq!(day.vaults.values().sum::<u64>(), day.moved.bytes_stored);
    }
    let of_items: u64 = report.items.iter().map(|item| item.moved.bytes_stored).sum();
    assert_eq!(
        of_items + 1,
        report.totals.moved.bytes_stored,
        "the catalogue is of no item"
    );
    assert_rows_fit(&report.page());
}

#[test]
fn growth_is_told_from_a_day_on_and_a_limit_in_days() {
    let report = report(Some(54 * GIB), false, two_vaults);
    // Seven days of window, all of them with jobs known.
    assert_eq!(report.vaults[0].days_counted, Some(7.0));
    assert_eq!(report.vaults[0].bytes_stored_per_day, Some(GIB));
    assert_eq!(report.vaults[0].bytes_stored_per_month, Some(30 * GIB));
    assert_eq!(report.vaults[0].days_until_full, Some(14));
    assert_eq!(report.vaults[1].days_until_full, None, "it does not grow");
    let mut young = Fold::new(window(), None, false);
    young.vault(vault("main", 5), true);
    young.item(item("web", "main", ""));
    young.job(&moved(1, "web", "done", "2026-11-22T08:00:00Z", [5, 5, 5, 5]));
    let young = young.finish(head("capacity"));
    assert_eq!(young.totals.bytes_stored_per_day, None);
    assert!(young.page().notes.iter().any(|note| note.contains("unknown")));
    assert!(young.page().answer.0.contains("the window is too short"));
}

#[test]
fn a_vault_grows_from_its_own_first_day_on() {
    let claim = |vault: &str, created: &str| v1::Job {
        kind: String::from("claim"),
        vault: vault.to_owned(),
        item_id: String::new(),
        ..job(1, "", "done", created)
    };
    let put = |id: u64, vault: &str, ended: &str| v1::Job {
        vault: vault.to_owned(),
        ..moved(id, vault, "done", ended, [GIB, GIB, GIB, 10 * GIB])
    };
    let report = report(Some(100 * GIB), false, |fold| {
        for (name, stored) in [("main", 50), ("rare", 60), ("young", 10)] {
            fold.vault(vault(name, stored * GIB), true);
            fold.item(item(name, name, ""));
        }
        // What is older than this is forgotten, the claim of `rare` with it.
        fold.job(&claim("main", "2026-11-17T10:00:00Z"));
        fold.job(&put(2, "main", "2026-11-18T10:00:00Z"));
        fold.job(&put(3, "rare", "2026-11-21T10:00:00Z"));
        fold.job(&claim("young", "2026-11-20T10:00:00Z"));
        fold.job(&put(4, "young", "2026-11-21T10:00:00Z"));
    });
    let of = |name: &str| report.vaults.iter().find(|vault| vault.vault == name).unwrap();
    assert_eq!(of("main").days_counted, Some(5.0));
    assert_eq!(of("rare").days_counted, Some(5.0), "it was there before");
    assert_eq!(of("young").days_counted, Some(2.0));
    assert_eq!(of("young").bytes_stored_per_day, Some(5 * GIB));
    assert_eq!(report.totals.bytes_stored_per_day, Some(9 * GIB));
    let left = ["main", "rare", "young"].map(|name| of(name).days_until_full);
    assert_eq!(left, [Some(25), Some(20), Some(18)]);
    assert_eq!(report.totals.days_until_full, Some(18), "each has a store of its own");
    let answer = report.page().answer.0;
    assert!(
        answer.ends_with("; 18 days until vault young has received 100.0 GiB."),
        "{answer}"
    );
}

#[test]
fn a_store_into_which_more_was_put_is_full_whether_it_grows_or_not() {
    let report = report(Some(GIB), false, |fold| fold.vault(vault("main", 2 * GIB), true));
    assert_eq!(report.totals.days_until_full, Some(0));
}

#[test]
fn a_vault_is_full_of_what_it_contains_and_not_of_what_was_freed() {
    let report = report(Some(54 * GIB), false, |fold| {
        let wait = |gib: u64, job: u64| v1::SweepWait {
            bytes: gib * GIB,
            job,
            ..v1::SweepWait::default()
        };
        let sweep = v1::Sweep {
            listed_at: String::from("2026-11-21T00:00:00Z"),
            stored: 26 * GIB,
            needed: 20 * GIB,
            waits: vec![wait(3, 0), wait(1, 812)],
            freed: 14 * GIB,
            ..v1::Sweep::default()
        };
        let main = v1::Vault {
            sweep: Some(sweep),
            ..vault("main", 40 * GIB)
        };
        fold.vault(main, true);
        fold.vault(vault("other", GIB), true);
        fold.item(item("web", "main", "daily"));
        fold.job(&moved(1, "web", "done", "2026-11-10T00:00:00Z", [9 * GIB; 4]));
        fold.job(&moved(2, "web", "done", "2026-11-16T00:00:00Z", [7 * GIB; 4]));
        // Jobs of cycles put what was there before.
        let sweep = moved(3, "", "done", "2026-11-18T02:00:00Z", [0, 0, 0, 9 * GIB]);
        fold.job(&v1::Job {
            kind: String::from("sweep"),
            ..sweep
        });
    });
    let numbers = [26, 20, 4, 1, 14].map(|gib| Some(gib * GIB));
    assert_eq!(report.totals.space.all(), numbers);
    assert_eq!(report.vaults[1].space, Space::default(), "no cycle has ended there");
    let answer = report.page().answer.0;
    let end = "; at least 28 days until vault main contains 54.0 GiB.";
    assert!(answer.ends_with(end), "{answer}");
    assert!(report.page().grids().any(|grid| grid.name == "space"));
}

#[test]
fn disks_that_nobody_protects_any_more_are_not_among_the_protected() {
    let report = report(None, false, |fold| {
        fold.vault(vault("main", GIB), true);
        fold.item(item("web", "main", "daily"));
        for name in ["old", "older"] {
            fold.item(v1::Item {
                protected: false,
                ..item(name, "main", "daily")
            });
        }
        for (id, name) in [(1, "web"), (2, "old")] {
            fold.job(&moved(id, name, "done", "2026-11-16T00:00:00Z", [8, 4, 2, 1]));
        }
    });
    let totals = &report.totals;
    assert_eq!((totals.bytes_logical, totals.items_of_unknown_size), (Some(8), 0));
    assert_eq!(report.vaults[0].bytes_logical, Some(8));
}

#[test]
fn a_report_on_some_items_counts_theirs_alone() {
    let report = report(None, true, |fold| {
        fold.vault(vault("main", 40 * GIB), true);
        fold.item(item("web", "main", "daily"));
        fold.job(&moved(2, "web", "done", "2026-11-16T00:00:00Z", [8, 4, 2, 1]));
        fold.job(&moved(3, "db", "done", "2026-11-16T00:00:00Z", [80, 40, 20, 10]));
    });
    assert_eq!(report.totals.moved.bytes_stored, 1);
    assert_eq!(
        (report.totals.bytes_stored_ever, report.vaults[0].points),
        (None, None),
        "what the vault has of others is not theirs"
    );
}

#[test]
fn the_text_of_a_small_report() {
    let report = report(None, false, two_vaults);
    insta::assert_snapshot!(text::draw(&report.page(), 50));
    insta::assert_snapshot!("capacity-csv", csv::draw(report.page().grids().last().unwrap()));
}
