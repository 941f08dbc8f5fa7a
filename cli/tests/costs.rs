//! A vault shows the traffic of its tasks. Garbage collection downloads little, and repacks only where that pays.

use serde_json::Value;

use crate::common::{Site, files, noise};

const PRICES: &str = "storage=0.023,download=0.09,reads=0.0004,writes=0.005";
const DRY_RUN: [&str; 4] = ["vault", "sweep", "main", "--dry-run"];

/// A home with points whose disks have 100 chunks of their own.
fn home(points: u64) -> Site {
    let site = Site::new();
    for seed in 0..points {
        let grains = noise(seed, 100 * 4096);
        let disk = Vec::from_iter(grains.chunks(4096).map(|grain| [grain, &[0; 4096]].concat()));
        site.json(&["backup", &site.file("web.img", disk.concat())]);
    }
    site
}

fn task(site: &Site, name: &str) -> Value {
    let vault = site.json(&["vault", "show", "main"]);
    let mut tasks = vault["costs"][0]["tasks"].as_array().unwrap().iter();
    tasks.find(|task| task["task"] == name).cloned().unwrap_or_default()
}

fn downloads_of_dry_run(site: &Site) -> u64 {
    let downloaded = || {
        task(site, "garbage collection")["bytes_downloaded"]
            .as_u64()
            .unwrap_or(0)
    };
    let before = downloaded();
    site.json(&DRY_RUN);
    downloaded() - before
}

#[test]
fn marking_downloads_recipes_only_once_and_a_damaged_cache_costs_only_that() {
    let site = home(4);
    let cache = site.path("home/node/worker/metadata.cache");
    downloads_of_dry_run(&site);
    let warm = downloads_of_dry_run(&site);
    for entry in files(&cache) {
        std::fs::write(entry, "rubbish").unwrap();
    }
    let cold = downloads_of_dry_run(&site);
    assert!(cold > warm + 4 * 3200, "{cold} and {warm}");
    assert_eq!(downloads_of_dry_run(&site), warm);

    site.file("home/config.toml", "metadata_cache = \"0B\"\n");
    std::fs::remove_dir_all(&cache).unwrap();
    downloads_of_dry_run(&site);
    assert!(!cache.exists());
    site.says(&["status", "--check"], 0, &[]);
}

#[test]
fn each_task_shows_its_traffic_and_its_cost() {
    let site = home(1);
    site.json(&["restore", "web", "--to", &site.text("back.img")]);
    assert!(task(&site, "backup")["bytes_uploaded"].as_u64().unwrap() > 400_000);
    assert!(task(&site, "restore")["bytes_downloaded"].as_u64().unwrap() > 400_000);
    assert_eq!(task(&site, "restore")["forecast_cost"], 0.0);

    let set = ["vault", "store", "set", "main", "0"];
    site.says(
        &[&set[..], &["--maintenance-budget", "5"]].concat(),
        2,
        &["needs the store's prices"],
    );
    site.says(&[&set[..], &["--prices", "egress=1"]].concat(), 2, &["is no price"]);
    site.json(&[&set[..], &["--prices", PRICES, "--maintenance-budget", "5"]].concat());
    assert!(task(&site, "restore")["forecast_cost"].as_f64().unwrap() > 0.0);
    site.says(
        &["vault", "show", "main"],
        0,
        &[PRICES, "of 5", "under 34 % live", "NEXT COST"],
    );
    let report = site.json(&["report", "capacity"]);
    assert_eq!(report["vaults"][0]["costs"][0]["prices"], PRICES);
    site.says(&["audit", "list"], 0, &["set prices"]);
}

#[test]
fn a_spent_budget_stops_scheduled_repacking_but_no_user() {
    let site = home(4);
    let condemned = || site.json(&DRY_RUN)["space"]["tried"]["bytes_struck"].as_u64().unwrap();
    let packs = || files(&site.path("home/stores/main/packs")).len();
    assert!(condemned() > 0, "small packs are merged");
    site.json(&[
        "vault",
        "store",
        "set",
        "main",
        "0",
        "--prices",
        PRICES,
        "--maintenance-budget",
        "0",
    ]);
    site.says(
        &["vault", "show", "main"],
        0,
        &["the budget for maintenance is used up"],
    );
    site.json(&["vault", "sweep", "main"]);
    assert_eq!((condemned(), packs()), (0, 4));
    site.json(&["vault", "sweep", "main", "--now", "--yes"]);
    assert_eq!(packs(), 1);
}
