//! Full disks. If that of a worker is full which answers for half of the index, backups of others end as if nothing were. A full store, and a home on a full
//! disk, free themselves.

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tresor_tests::random::Random;

use super::cluster::{Cluster, Place};
use super::program::{Ran, command, until};
use super::sweeps::SWEEP;

const DISK: usize = 40 << 20;
/// Of the small disk: two logs of the database, and some of its files.
const SMALL: &str = "size=160m";
/// Of the disk of a home: it has to have plenty of room at first, so that the home keeps some for later.
const HOME: &str = "size=320m";
/// The exit code of a backup for which the store has no room.
const FULL: i32 = 8;
/// For a backup that takes seconds: an owner that is waited for takes longer.
const SOON: Duration = Duration::from_secs(20);

/// A disk of its own for a folder.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// One for a story, or none where none can be mounted: then the story is named as one that was not told.
    fn or_skipped(folder: PathBuf, size: &str) -> Option<Self> {
        std::fs::create_dir_all(&folder).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", size, "tmpfs"]).arg(&folder);
        let why = match mount.output() {
            Ok(ran) if ran.status.success() => return Some(Self(folder)),
            Ok(ran) => String::from_utf8_lossy(&ran.stderr).into_owned(),
            Err(error) => error.to_string(),
        };
        tresor_testkit::needs::missing(format_args!("the right to mount ({})", why.trim()));
        None
    }

    fn filler(&self) -> PathBuf {
        self.0.join("filler")
    }

    /// Leaves not a byte.
    fn fill(&self) {
        let mut file = File::options().append(true).create(true).open(self.filler()).unwrap();
        for piece in [1 << 20, 4096, 1] {
            loop {
                match file.write_all(&vec![1; piece]) {
                    Ok(()) => {}
                    Err(error) if error.kind() == ErrorKind::StorageFull => break,
                    Err(error) => panic!("{error}"),
                }
            }
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Processes that were killed may still be going.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

/// Backs up new bytes, and expects it to be over soon.
fn back_up_soon(cluster: &Cluster, item: &str, seed: u64) -> Vec<u8> {
    let bytes = cluster.fill(item, seed, DISK);
    let began = Instant::now();
    let job = cluster.begin_backup(item);
    let done = cluster.job_is(job, "done");
    assert_eq!(done.attempts.len(), 1, "{:?}", done.attempts);
    assert!(began.elapsed() < SOON, "{item} took {:?}", began.elapsed());
    bytes
}

fn times_whole(cluster: &Cluster, worker: &str) -> usize {
    cluster.log(worker).matches("slots of the index are complete").count()
}

#[test]
#[ignore = "long tier"]
fn long_a_worker_that_is_started_on_a_full_disk_holds_up_nobody_and_finds_what_it_did_not_keep() {
    let mut cluster = Cluster::start(1);
    let Some(disk) = SmallDisk::or_skipped(cluster.path("w2"), SMALL) else {
        return;
    };
    let here = Place {
        ip: String::new(),
        namespace: None,
    };
    cluster.add_worker("w1");
    cluster.add_worker_at("w2", &here, &["--no-jobs"]);
    cluster.make_vault();
    cluster.slots_are_whole();
    back_up_soon(&cluster, "before", 1);

    disk.fill();
    let ended = cluster.interrupt("w2");
    assert!(ended.success(), "{ended}");
    // What it had written down of itself it took away.
    disk.fill();
    cluster.restart_worker("w2");
    cluster.slots_are_held();
    let full = back_up_soon(&cluster, "full", 2);

    let before = times_whole(&cluster, "w2");
    std::fs::remove_file(disk.filler()).unwrap();
    until("w2 has all of its slots", || {
        (times_whole(&cluster, "w2") > before).then_some(())
    });
    for seed in 1..=2 {
        let item = format!("again-{seed}");
        cluster.fill(&item, seed, DISK);
        let done = cluster.job_is(cluster.begin_backup(&item), "done");
        let counts = done.counts.unwrap();
        assert_eq!(counts.bytes_new, 0, "{item}: {counts:?}");
    }
    cluster.assert_restores("full", "w1", &full);
}

/// A home whose node runs for one command at a time, and the disk that it backs up.
struct Home<'a> {
    folder: &'a Path,
    disk: PathBuf,
}

impl Home<'_> {
    fn run(&self, args: &[&str]) -> Ran {
        let args = [&["--json"], args].concat();
        Ran::new(&args, command(self.folder, None, &args).output().unwrap())
    }

    fn verb(&self, args: &[&str]) -> serde_json::Value {
        let ran = self.run(args);
        assert_eq!(ran.code, 0, "{ran}");
        ran.value()
    }

    /// Backs up new bytes. Returns the point, or none if there is no room for it.
    fn back_up(&self, seed: u64) -> Option<(String, Vec<u8>)> {
        let bytes = Random::seeded(seed).bytes(DISK / 2);
        std::fs::write(&self.disk, &bytes).unwrap();
        let ran = self.run(&["backup", self.disk.to_str().unwrap()]);
        if ran.code == FULL {
            return None;
        }
        assert_eq!(ran.code, 0, "{ran}");
        Some((ran.value()["point"].as_str().unwrap().to_owned(), bytes))
    }

    fn forget(&self, points: &[(String, Vec<u8>)]) {
        let points = points.iter().map(|(point, _)| point.as_str()).collect();
        self.verb(&[vec!["point", "remove"], points, vec!["--forget", "--yes"]].concat());
    }

    fn assert_restores(&self, (point, bytes): &(String, Vec<u8>)) {
        let target = self.disk.with_extension("restored");
        self.verb(&["restore", point, "--to", target.to_str().unwrap(), "--overwrite"]);
        assert!(
            std::fs::read(&target).unwrap() == *bytes,
            "{point} is restored otherwise"
        );
    }
}

#[test]
#[ignore = "long tier"]
fn long_a_store_without_a_free_byte_is_freed() {
    let folder = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::or_skipped(folder.path().join("store"), SMALL) else {
        return;
    };
    let home = Home {
        folder: &folder.path().join("home"),
        disk: folder.path().join("web.img"),
    };
    home.verb(&[
        "vault",
        "create",
        "main",
        "--store",
        &format!("file://{}", disk.0.join("vault").display()),
    ]);
    let made = [1, 2].map(|seed| home.back_up(seed).unwrap());
    disk.fill();
    home.forget(&made[..1]);
    disk.fill();
    let swept = home.verb(&SWEEP);
    assert!(swept["bytes_freed"].as_u64().unwrap() >= (DISK / 2) as u64, "{swept}");
    home.assert_restores(&made[1]);
    // The data of the evicted packs are stored again.
    std::fs::remove_file(disk.filler()).unwrap();
    home.assert_restores(&home.back_up(1).unwrap());
    home.verb(&["status", "--check"]);
}

#[test]
#[ignore = "long tier"]
fn long_a_store_that_takes_no_more_backups_frees_itself() {
    let folder = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::or_skipped(folder.path().join("store"), SMALL) else {
        return;
    };
    let home = Home {
        folder: &folder.path().join("home"),
        disk: folder.path().join("web.img"),
    };
    let store = format!("file://{}", disk.0.join("vault").display());
    home.verb(&["vault", "create", "main", "--store", &store]);
    let made: Vec<_> = (1..20).map_while(|seed| home.back_up(seed)).collect();
    assert!((3..19).contains(&made.len()), "{} points fit", made.len());

    let (old, newest) = made.split_at(made.len() - 1);
    home.forget(old);
    let swept = home.verb(&SWEEP);
    let freed = swept["bytes_freed"].as_u64().unwrap();
    assert!(freed > (old.len() * DISK / 2) as u64, "{swept}");
    let next = home.back_up(100).unwrap();
    home.assert_restores(&newest[0]);
    home.assert_restores(&next);
}

#[test]
#[ignore = "long tier"]
fn long_a_home_on_a_disk_without_a_byte_left_frees_its_space() {
    let folder = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::or_skipped(folder.path().join("disk"), HOME) else {
        return;
    };
    let home = Home {
        folder: &disk.0.join("home"),
        disk: folder.path().join("web.img"),
    };
    let made: Vec<_> = (1..4).map(|seed| home.back_up(seed).unwrap()).collect();
    home.forget(&made[..2]);
    let ballast = home.folder.join("node/ballast");
    assert!(ballast.exists());
    disk.fill();
    let swept = home.verb(&SWEEP);
    assert!(swept["bytes_freed"].as_u64().unwrap() > DISK as u64, "{swept}");
    assert!(!ballast.exists(), "the log needed its room");
    home.assert_restores(&made[2]);
    let next = home.back_up(4).unwrap();
    home.assert_restores(&next);
}

#[test]
#[ignore = "long tier"]
fn long_a_store_that_fills_in_the_last_step_of_a_daily_run_is_freed() {
    let folder = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::or_skipped(folder.path().join("store"), SMALL) else {
        return;
    };
    let home = Home {
        folder: &folder.path().join("home"),
        disk: folder.path().join("web.img"),
    };
    let vault = disk.0.join("vault");
    home.verb(&[
        "vault",
        "create",
        "main",
        "--store",
        &format!("file://{}", vault.display()),
    ]);
    let made = [1, 2, 3].map(|seed| home.back_up(seed).unwrap());
    home.forget(&made[..1]);

    // The store accepts the run's list, but not the catalogue that must precede the deletion.
    let catalogues = SmallDisk::or_skipped(vault.join("catalog"), "size=64k").unwrap();
    catalogues.fill();
    assert_eq!(home.run(&["vault", "sweep", "main"]).code, FULL);
    drop(catalogues);
    disk.fill();
    home.forget(&made[1..2]);
    disk.fill();

    let swept = home.verb(&SWEEP);
    assert!(swept["bytes_freed"].as_u64().unwrap() >= DISK as u64, "{swept}");
    home.assert_restores(&made[2]);
    std::fs::remove_file(disk.filler()).unwrap();
    home.assert_restores(&home.back_up(2).unwrap());
    home.verb(&["vault", "verify", "main", "--level", "all"]);
    home.verb(&["status", "--check"]);
}
