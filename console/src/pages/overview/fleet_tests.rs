//! The overview of an example fleet. With `TRESOR_UPDATE_DOCS=1`, Chromium saves it as the picture of the README.

use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use super::*;
use crate::pages::job_display::tests::running;
use crate::testing::{Cluster, drawn};

fn status() -> v1::StatusReport {
    let night = |age: i32| {
        let failed = [9, 0, 0, 1, 0, 0, 0, 0, 3, 0, 0, 0, 0, 14, 0, 0, 2][age as usize % 17];
        v1::Night {
            day: (jiff::civil::date(2026, 12, 21) - jiff::Span::new().days(age)).to_string(),
            done: 2418 - 3 * age as u64 - failed,
            failed,
        }
    };
    let cause = |kind: &str, name: &str, what: &str, why: &str, items| v1::Cause {
        kind: kind.to_owned(),
        name: name.to_owned(),
        state: String::from("late"),
        what: what.to_owned(),
        why: why.to_owned(),
        items,
        which: Some(v1::ListItemsRequest::default()),
        hint: String::from("tresor status"),
        ..Default::default()
    };
    let offline = "kvm-14 has not answered since 2026-12-21T01:31:00Z";
    let stranded =
        "9 items have their disks there, and cannot be backed up. Existing points can be restored elsewhere.";
    let full = "Add space, or keep fewer points.";
    v1::StatusReport {
        counts: Some(v1::ItemCounts {
            ok: 2409,
            late: 9,
            ..Default::default()
        }),
        causes: vec![
            cause("host", "kvm-14", offline, stranded, 9),
            v1::Cause {
                state: String::from("warning"),
                ..cause("store", "lab", "The store of vault lab has 840 GiB left", full, 0)
            },
        ],
        nights: (0..30).rev().map(night).collect(),
        tonight: Some(v1::Tonight {
            done: 1921,
            to_come: 483,
            ends: String::from("2026-12-21T04:40:00Z"),
        }),
        ..Default::default()
    }
}

fn fleet() -> Cluster {
    let list = |jobs| v1::ListJobsResponse {
        jobs,
        running: 14,
        ..Default::default()
    };
    let backup = |(item, worker, done, total): (&str, &str, u64, u64)| v1::Job {
        worker: worker.to_owned(),
        bytes_done: done << 30,
        bytes_total: total << 30,
        ..running(item)
    };
    let backups = [
        ("erp-db-01", "kvm-31", 62, 400),
        ("mail-02", "kvm-07", 88, 160),
        ("web-17", "kvm-22", 34, 40),
    ];
    let newest = v1::ListJobsRequest {
        page_size: 1,
        kind: String::from("verify"),
        state: String::from("done"),
        ..Default::default()
    };
    let verify = v1::Job {
        kind: String::from("verify"),
        state: String::from("done"),
        vault: String::from("main"),
        ended: String::from("2026-12-21T00:48:00Z"),
        ..Default::default()
    };
    let restores = v1::ListJobsRequest {
        kind: String::from("restore"),
        ..newest.clone()
    };
    let restore = v1::Job {
        kind: String::from("restore"),
        item: String::from("wiki"),
        target: String::from("kvm-03:/vm/wiki"),
        ended: String::from("2026-12-18T09:20:00Z"),
        ..verify.clone()
    };
    let drills = v1::ListJobsRequest {
        kind: String::from("drill"),
        ..newest.clone()
    };
    let drill = v1::Job {
        kind: String::from("drill"),
        ..restore.clone()
    };
    let vault = |(name, tib): (&str, u64)| v1::Vault {
        name: name.to_owned(),
        state: String::from("ready"),
        bytes_stored: tib << 40,
        ..Default::default()
    };
    let vaults = v1::ListVaultsResponse {
        vaults: [("main", 61), ("lab", 9)].map(vault).into(),
        ..Default::default()
    };
    Cluster::new()
        .answers("GetStatus", &status())
        .answers("ListVaults", &vaults)
        .answers("ListJobs", &list(backups.map(backup).into()))
        .answers_to("ListJobs", &newest, &list(vec![verify]))
        .answers_to("ListJobs", &restores, &list(vec![restore]))
        .answers_to("ListJobs", &drills, &list(vec![drill]))
}

#[test]
fn a_fleet_shows_its_verdict_its_jobs_and_its_last_restore() {
    let page = drawn(async {
        let mut ask = fleet().ask("");
        (ask.frame.not_safe, ask.frame.silent) = (9, 1);
        show(ask).await
    });
    for part in [
        "9 of 2,418 items are not safe",
        "erp-db-01",
        "Verified",
        "wiki passed",
        "wiki, to kvm-03:/vm/wiki",
        "61.0 TiB",
    ] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
    if std::env::var_os("TRESOR_UPDATE_DOCS").is_some() {
        let (console, scratch) = (env!("CARGO_MANIFEST_DIR"), tempfile::tempdir().unwrap());
        let html = scratch.path().join("overview.html");
        std::fs::write(
            &html,
            page.replace("/style.css", &format!("{console}/assets/style.css")),
        )
        .unwrap();
        let saved = Command::new("chromium-headless-shell")
            .args([
                "--headless",
                "--disable-background-networking",
                "--disable-component-update",
                "--hide-scrollbars",
                "--window-size=1280,960",
            ])
            .args((scratch.path().metadata().unwrap().uid() == 0).then_some("--no-sandbox"))
            .arg(format!("--user-data-dir={}", scratch.path().display()))
            .arg(format!("--screenshot={console}/../docs/images/console-overview.png"))
            .arg(html)
            .status();
        assert!(saved.unwrap().success());
    }
}
