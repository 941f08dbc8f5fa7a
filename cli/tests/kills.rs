//! The real program, killed with `kill -9` before each call by which it makes, syncs, names or removes a file.
//!
//! Whatever the moment: points that were there restore byte for byte, a point that is listed restores byte for byte, the same command works when it
//! is given again, and nothing in the vault is damaged.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::common::trace::Traced;
use crate::common::{Site, files, noise, trace};

/// Syncs of an unchanged backup: five of the log, and ten for the openings of its database and of the index; seven of the vault's manifest; one of each
/// log that the four commands before it left, which may be in the system's memory alone.
const SYNCS_MAX: usize = 28;

/// The tracer waits for all children of this process.
static ALONE: Mutex<()> = Mutex::new(());

fn alone() -> MutexGuard<'static, ()> {
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn copy(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    let done = Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(done.success());
}

/// A disk of a few segments with holes. The zeros come from the system: a loop that writes them takes long in a program that is not optimised.
fn disk(seed: u64) -> Vec<u8> {
    let mut bytes = vec![0; (9 << 20) + 4096];
    for (at, part) in [
        (0, noise(seed, 200_000)),
        (5 << 20, noise(9, 150_000)),
        (9 << 20, noise(seed + 1, 4096)),
    ] {
        bytes[at..at + part.len()].copy_from_slice(&part);
    }
    bytes
}

/// A home with a vault in a folder, both below `state`, so that they can be put back as they were.
struct Stage {
    site: Site,
}

impl Stage {
    fn new() -> Self {
        let site = Site::new();
        std::fs::create_dir(site.path("state")).unwrap();
        site.file("one.raw", disk(1));
        site.file("two.raw", disk(2));
        Self { site }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = self.site.command(args);
        command.env("TRESOR_HOME", self.site.path("state/home"));
        command
    }

    fn run(&self, args: &[&str]) -> crate::common::Ran {
        let output = trace::output_without_syncs(&mut self.command(args));
        crate::common::Ran::new(args, output.unwrap())
    }

    fn done(&self, args: &[&str]) -> crate::common::Ran {
        let ran = self.run(args);
        assert_eq!(ran.code, 0, "{ran}");
        ran
    }

    fn make_vault(&self) {
        let store = format!("file://{}", self.site.text("state/store"));
        self.done(&["vault", "create", "main", "--store", &store]);
    }

    fn save(&self) {
        copy(&self.site.path("state"), &self.site.path("saved"));
        // The ballast of the home only takes up room, and each copy would write its 64 MiB. The program is content with a hole of that size.
        let ballast = self.site.path("saved/home/node/ballast");
        if let Ok(ballast) = File::options().write(true).open(ballast) {
            let size = ballast.metadata().unwrap().len();
            ballast.set_len(0).unwrap();
            ballast.set_len(size).unwrap();
        }
    }

    fn put_back(&self) {
        copy(&self.site.path("saved"), &self.site.path("state"));
    }

    fn points(&self) -> Vec<String> {
        let listed = self.done(&["--json", "point", "list"]).value();
        let points = listed["points"].as_array().unwrap();
        points
            .iter()
            .map(|point| point["point"].as_str().unwrap().to_owned())
            .collect()
    }

    /// Backs a disk up as the item `vm`, and gives the point.
    fn backed_up(&self, disk: &str) -> String {
        let backup = ["--json", "backup", disk, "--item", "vm"];
        let made = self.done(&backup).value();
        made["point"].as_str().unwrap().to_owned()
    }

    fn restored(&self, point: &str) -> Vec<u8> {
        let target = self.site.path("restored.raw");
        let _ = std::fs::remove_file(&target);
        self.done(&["restore", point, "--to", target.to_str().unwrap()]);
        std::fs::read(target).unwrap()
    }

    /// Restores several points with one command, and gives each with its only disk.
    fn all_restored(&self, points: &[&str]) -> Vec<(String, Vec<u8>)> {
        let folder = self.site.path("restored");
        let _ = std::fs::remove_dir_all(&folder);
        std::fs::create_dir(&folder).unwrap();
        let restore = ["--json", "restore", "--to", folder.to_str().unwrap()];
        let restored = self.done(&[&restore[..], points].concat()).value();
        let jobs = restored["jobs"].as_array().unwrap().iter();
        jobs.map(|job| {
            // HOST:FOLDER
            let (_, target) = job["target"].as_str().unwrap().split_once(':').unwrap();
            let [disk]: [PathBuf; 1] = files(Path::new(target)).try_into().unwrap();
            (job["point"].as_str().unwrap().to_owned(), std::fs::read(disk).unwrap())
        })
        .collect()
    }
}

/// Runs a command, or kills it at a moment.
type Run = fn(&Command, Option<usize>) -> Traced;

/// Kills `args` before each of its calls that finds other files than the one before it, and looks at what is left with `check`. Every `of`-th moment from
/// `part` on.
fn kill_everywhere(stage: &Stage, args: &[&str], part: usize, of: usize, check: impl Fn(&Stage, usize, &str)) {
    let run: Run = |command, moment| {
        let traced = trace::run(command, moment);
        let syncs = traced.calls.iter().filter(|call| call.contains("sync")).count();
        assert!(
            moment.is_some() || syncs >= 5,
            "nothing durable is done without syncs: {traced:?}"
        );
        traced
    };
    kill_by(run, stage, args, (part, of), check);
}

/// As [`kill_everywhere`], at the moments of `run`.
fn kill_by(run: Run, stage: &Stage, args: &[&str], (part, of): (usize, usize), check: impl Fn(&Stage, usize, &str)) {
    stage.save();
    let whole = run(&stage.command(args), None);
    assert_eq!(whole.code, Some(0), "{whole:?}");
    // Runs differ by some calls, because the log syncs together what comes together. So the kills go on beyond the end, until a run is complete.
    let end = whole.calls.len();
    let moments = whole.changed.iter().copied().chain(end..).skip(part).step_by(of);
    let (mut killed, mut is_complete) = (0, false);
    for moment in moments {
        if is_complete && moment >= end + 3 {
            break;
        }
        assert!(moment < 2 * end + 3, "a run has far more calls than {whole:?}");
        stage.put_back();
        let traced = run(&stage.command(args), Some(moment));
        is_complete = traced.code.is_some();
        if is_complete {
            // Only a run that ends before the moment lives, and it has done the same work as the first one.
            let calls = traced.calls.len();
            let is_sound = traced.code == Some(0) && calls <= moment && calls + (end / 10).max(3) >= end;
            assert!(is_sound, "moment {moment} of {end}: {traced:?}");
        } else {
            killed += 1;
        }
        let call = traced.calls.get(moment).copied().unwrap_or("end");
        check(stage, moment, call);
    }
    assert!(killed > 5, "it was killed at only {killed} moments");
}

/// Of a home with one point, a second backup is killed.
fn kill_backups(part: usize, of: usize) {
    let _alone = alone();
    let stage = Stage::new();
    stage.make_vault();
    let (one, two) = (disk(1), disk(2));
    stage.done(&["backup", &stage.site.text("one.raw"), "--item", "vm"]);
    let [first] = stage.points().try_into().unwrap();
    let two_path = stage.site.text("two.raw");
    kill_everywhere(
        &stage,
        &["backup", &two_path, "--item", "vm"],
        part,
        of,
        |stage, moment, call| {
            let points = stage.points();
            assert!(points.contains(&first), "moment {moment} ({call}): {points:?}");
            for point in &points {
                let expected = if *point == first { &one } else { &two };
                assert!(stage.restored(point) == *expected, "moment {moment} ({call}): {point}");
            }
            let newest = stage.backed_up(&two_path);
            assert!(!points.contains(&newest), "moment {moment} ({call}): {newest}");
            assert!(stage.restored(&newest) == two, "moment {moment} ({call})");
            stage.done(&["vault", "verify", "--level", "contents"]);
        },
    );
}

/// Each sync is a wait for the disk: what the node adds to a backup is bounded.
#[test]
fn an_unchanged_backup_waits_for_the_disk_a_bounded_number_of_times() {
    let _alone = alone();
    let stage = Stage::new();
    stage.make_vault();
    let one = stage.site.text("one.raw");
    let backup = ["backup", &one, "--item", "vm"];
    stage.done(&backup);
    stage.done(&backup);
    let traced = trace::run(&stage.command(&backup), None);
    assert_eq!(traced.code, Some(0));
    let syncs = traced
        .calls
        .iter()
        .filter(|call| matches!(**call, "fsync" | "fdatasync"))
        .count();
    assert!(syncs <= SYNCS_MAX, "{syncs}: {:?}", traced.calls);
}

#[test]
fn kill_a_backup_before_every_eighth_call() {
    kill_backups(0, 8);
}

#[test]
#[ignore = "long tier"]
fn long_kill_a_backup_before_each_call_first_part() {
    kill_backups(0, 2);
}

#[test]
#[ignore = "long tier"]
fn long_kill_a_backup_before_each_call_second_part() {
    kill_backups(1, 2);
}

/// The first command of a home makes its node, too: there are many calls.
fn kill_creations(part: usize, of: usize) {
    let _alone = alone();
    let stage = Stage::new();
    let store = format!("file://{}", stage.site.text("state/store"));
    let one_path = stage.site.text("one.raw");
    kill_everywhere(
        &stage,
        &["vault", "create", "main", "--store", &store],
        part,
        of,
        |stage, moment, call| {
            // Either it is there, or it can be made, or what is left is a whole vault, which the message says how to use.
            if stage.run(&["vault", "show", "main"]).code != 0 {
                let again = stage.run(&["vault", "create", "main", "--store", &store]);
                if again.code != 0 {
                    assert!(
                        again.stderr.contains("vault take-over"),
                        "moment {moment} ({call}): {again}"
                    );
                    stage.done(&["vault", "take-over", "main", "--store", &store]);
                }
            }
            let point = stage.backed_up(&one_path);
            assert!(stage.restored(&point) == disk(1), "moment {moment} ({call})");
            let points = files(&stage.site.path("state/store/points"));
            assert_eq!(points.len(), 1, "moment {moment} ({call}): {points:?}");
        },
    );
}

#[test]
#[ignore = "long tier"]
fn long_kill_the_creation_of_a_vault_before_each_call_first_part() {
    kill_creations(0, 4);
}

#[test]
#[ignore = "long tier"]
fn long_kill_the_creation_of_a_vault_before_each_call_second_part() {
    kill_creations(1, 4);
}

#[test]
#[ignore = "long tier"]
fn long_kill_the_creation_of_a_vault_before_each_call_third_part() {
    kill_creations(2, 4);
}

#[test]
#[ignore = "long tier"]
fn long_kill_the_creation_of_a_vault_before_each_call_fourth_part() {
    kill_creations(3, 4);
}

#[test]
#[ignore = "long tier"]
fn long_kill_the_removal_of_a_point_before_each_call() {
    let _alone = alone();
    let stage = Stage::new();
    stage.make_vault();
    stage.done(&["backup", &stage.site.text("one.raw"), "--item", "vm"]);
    let [first] = stage.points().try_into().unwrap();
    stage.done(&["backup", &stage.site.text("two.raw"), "--item", "vm"]);
    let second = stage.points().into_iter().find(|point| *point != first).unwrap();
    kill_everywhere(&stage, &["point", "remove", &first], 0, 1, |stage, moment, call| {
        let points = stage.points();
        assert!(points.contains(&second), "moment {moment} ({call}): {points:?}");
        for point in &points {
            let expected = disk(if *point == first { 1 } else { 2 });
            assert!(stage.restored(point) == expected, "moment {moment} ({call}): {point}");
        }
    });
}

#[test]
#[ignore = "long tier"]
fn long_kill_the_creation_of_a_vault_with_a_passphrase_before_every_sixth_call() {
    let _alone = alone();
    let stage = Stage::new();
    let store = format!("file://{}", stage.site.text("state/store"));
    let (one, word) = (
        stage.site.text("one.raw"),
        stage.site.file("word", "correct horse battery staple\n"),
    );
    let key = ["--passphrase-file", word.as_str()];
    let create = [
        &["vault", "create", "main", "--passphrase", "--store", &store],
        &key[..],
    ]
    .concat();
    kill_everywhere(&stage, &create, 0, 6, |stage, moment, call| {
        if stage.run(&[&["vault", "show", "main"], &key[..]].concat()).code != 0 {
            stage.done(&create);
        }
        stage.done(&[&["backup", &one, "--item", "vm"], &key[..]].concat());
        let target = stage.site.path("restored.raw");
        let _ = std::fs::remove_file(&target);
        stage.done(&[&["restore", "vm", "--to", target.to_str().unwrap()], &key[..]].concat());
        assert!(std::fs::read(target).unwrap() == disk(1), "moment {moment} ({call})");
    });
}

/// It makes the node and the vault, too.
#[test]
#[ignore = "long tier"]
fn long_kill_the_first_backup_of_a_home_before_every_eighth_call() {
    let _alone = alone();
    let stage = Stage::new();
    let one = stage.site.text("one.raw");
    let backup = ["backup", one.as_str(), "--item", "vm"];
    kill_everywhere(&stage, &backup, 0, 8, |stage, moment, call| {
        stage.done(&backup);
        for point in stage.points() {
            assert!(stage.restored(&point) == disk(1), "moment {moment} ({call}): {point}");
        }
    });
}

/// The same command finishes it, and the place and the name are free again.
#[test]
#[ignore = "long tier"]
fn long_kill_the_deletion_of_a_vault_before_every_third_call() {
    let _alone = alone();
    let stage = Stage::new();
    stage.make_vault();
    let one = stage.site.text("one.raw");
    let backup = ["backup", one.as_str(), "--item", "vm"];
    stage.done(&backup);
    let delete = ["vault", "remove", "main", "--delete-data", "--yes", "main"];
    kill_everywhere(&stage, &delete, 0, 3, |stage, moment, call| {
        let again = stage.run(&delete);
        // 4: it was done, and the vault is not there any more.
        assert!([0, 4].contains(&again.code), "moment {moment} ({call}): {again}");
        let left = files(&stage.site.path("state/store"));
        assert!(left.is_empty(), "moment {moment} ({call}): {left:?}");
        stage.make_vault();
        stage.done(&backup);
    });
}

/// The same command finishes it, and every point is there.
#[test]
#[ignore = "long tier"]
fn long_kill_the_taking_over_of_a_vault_before_every_third_call() {
    let _alone = alone();
    let stage = Stage::new();
    stage.make_vault();
    let one = stage.site.text("one.raw");
    stage.done(&["backup", &one, "--item", "vm"]);
    let [point] = stage.points().try_into().unwrap();
    stage.done(&["vault", "remove", "main"]);
    let store = format!("file://{}", stage.site.text("state/store"));
    let take_over = ["vault", "take-over", "main", "--store", &store];
    kill_everywhere(&stage, &take_over, 0, 3, |stage, moment, call| {
        if stage.run(&["vault", "show", "main"]).code != 0 {
            stage.done(&take_over);
        }
        assert!(stage.restored(&point) == disk(1), "moment {moment} ({call})");
        stage.done(&["backup", &one, "--item", "vm"]);
    });
}

/// The vault opens with the old or the new key file at every moment, and the next command finds the right one.
#[test]
#[ignore = "long tier"]
fn long_kill_the_change_of_the_homes_key_before_every_third_call() {
    let _alone = alone();
    let stage = Stage::new();
    stage.make_vault();
    let one = stage.site.text("one.raw");
    stage.done(&["backup", &one, "--item", "vm"]);
    let [point] = stage.points().try_into().unwrap();
    kill_everywhere(&stage, &["vault", "key", "rotate"], 0, 3, |stage, moment, call| {
        stage.done(&["vault", "key", "list"]);
        assert!(stage.restored(&point) == disk(1), "moment {moment} ({call})");
        stage.done(&["backup", &one, "--item", "vm"]);
        stage.done(&["vault", "key", "rotate"]);
    });
}

/// Between any two writes the disk is old, or new, or says that it is unfinished: then it cannot boot, no backup takes it, and the same command completes it.
#[test]
#[ignore = "long tier"]
fn long_kill_a_restore_in_place_before_each_write() {
    let _alone = alone();
    let stage = Stage::new();
    stage.make_vault();
    let (old, new) = (disk(2), disk(1));
    stage.done(&["backup", &stage.site.text("one.raw"), "--item", "vm"]);
    let target = stage.site.file("state/target.raw", &old);
    let restore = ["restore", "vm", "--to", &target, "--in-place"];
    let run: Run = |command, moment| trace::run_writing("target.raw", command, moment);
    kill_by(run, &stage, &restore, (0, 1), |stage, moment, call| {
        let left = std::fs::read(&target).unwrap();
        let is_unfinished = left != old && left != new;
        if is_unfinished {
            let text = b"Tresor has begun to restore this disk";
            assert!(left.starts_with(text), "moment {moment} ({call})");
            // Before the first write between them, and after the last one, the edges may be there in part.
            let between = 128 << 10..left.len() - (64 << 10);
            let is_mixture = [&old, &new]
                .iter()
                .all(|whole| left[between.clone()] != whole[between.clone()]);
            let is_blank = left[512..between.start].iter().all(|byte| *byte == 0);
            assert!(!is_mixture || is_blank, "moment {moment} ({call})");
            let refused = stage.run(&["backup", &target, "--item", "half"]);
            assert!(
                refused.code != 0 && refused.stderr.contains("is unfinished"),
                "{refused}"
            );
            let status = stage.done(&["status"]);
            assert!(status.stdout.contains("target.raw is unfinished"), "{status}");
        }
        stage.done(&restore);
        assert!(std::fs::read(&target).unwrap() == new, "moment {moment} ({call})");
        if is_unfinished {
            // Until then `status` names the refused backup with its reason.
            stage.done(&["backup", &target, "--item", "half"]);
        }
        assert!(
            !stage.done(&["status"]).stdout.contains("unfinished"),
            "moment {moment} ({call})"
        );
    });
}

/// An earlier restore may have been killed right after its last write, which is in the system's memory alone.
#[test]
fn a_restore_onto_an_equal_disk_writes_nothing_and_syncs_the_disk() {
    let _alone = alone();
    let stage = Stage::new();
    stage.make_vault();
    stage.done(&["backup", &stage.site.text("one.raw"), "--item", "vm"]);
    let target = stage.site.file("state/target.raw", disk(1));
    let restore = ["restore", "vm", "--to", &target, "--in-place"];
    let traced = trace::run_writing("target.raw", &stage.command(&restore), None);
    assert_eq!((traced.code, traced.calls), (Some(0), vec!["fsync"]));
}

/// Backups of a year in small: each has a pack of its own, and two points are forgotten. So a cycle has something to strike, to move and to delete.
fn kill_cycles(part: usize, of: usize) {
    const SWEEP: [&str; 5] = ["vault", "sweep", "main", "--now", "--yes"];
    const SMALL_PACK: u64 = 8 << 10;
    let _alone = alone();
    let stage = Stage::new();
    stage.make_vault();
    let disk_at = |day: u64| noise(100 + day, 200_000);
    let mut made = Vec::new();
    for day in 0..7 {
        let image = stage.site.file("web.img", disk_at(day));
        let backup = stage.done(&["--json", "backup", &image]).value();
        made.push((backup["point"].as_str().unwrap().to_owned(), disk_at(day)));
    }
    let forgotten: Vec<_> = made.drain(..2).collect();
    for (point, _) in &forgotten {
        stage.done(&["point", "remove", point, "--forget", "--yes"]);
    }
    let bytes = |stage: &Stage| -> u64 {
        let packs = files(&stage.site.path("state/store/packs"));
        packs.iter().map(|pack| std::fs::metadata(pack).unwrap().len()).sum()
    };
    let before = bytes(&stage);
    stage.save();
    stage.done(&SWEEP);
    let after = bytes(&stage);
    assert!(after < before, "{after} of {before} bytes are left");
    stage.put_back();
    let run: Run = |command, moment| {
        let mut traced = trace::run_within("/state/store", command, moment);
        // Deletes run concurrently. If overlapping calls counted as one moment, the number of kills would depend on the scheduler.
        traced.changed = (0..traced.calls.len()).collect();
        traced
    };
    kill_by(run, &stage, &SWEEP, (part, of), |stage, moment, call| {
        let all_restore = |when: &str| {
            let mut points = stage.points();
            points.sort();
            let mut expected: Vec<&str> = made.iter().map(|(point, _)| point.as_str()).collect();
            expected.sort_unstable();
            assert_eq!(points, expected, "moment {moment} ({call}), {when}");
            let restored = stage.all_restored(&expected);
            for made in &made {
                assert!(
                    restored.contains(made),
                    "moment {moment} ({call}), {when}: {} is another disk",
                    made.0
                );
            }
        };
        all_restore("after the kill");
        stage.done(&SWEEP);
        // The next attempt finds what the killed one has moved, and puts only what that lacked: a few nodes, in a small pack of their own.
        assert!(
            bytes(stage) <= after + SMALL_PACK,
            "moment {moment} ({call}): {} bytes are left, and a whole cycle leaves {after}",
            bytes(stage)
        );
        all_restore("after another cycle");
        stage.done(&["vault", "verify", "--level", "contents"]);
        stage.done(&["backup", &stage.site.text("web.img")]);
    });
}

#[test]
fn kill_a_cycle_before_every_sixth_put_or_delete() {
    kill_cycles(0, 6);
}

#[test]
#[ignore = "long tier"]
fn long_kill_a_cycle_before_each_put_and_delete_first_part() {
    kill_cycles(0, 3);
}

#[test]
#[ignore = "long tier"]
fn long_kill_a_cycle_before_each_put_and_delete_second_part() {
    kill_cycles(1, 3);
}

#[test]
#[ignore = "long tier"]
fn long_kill_a_cycle_before_each_put_and_delete_third_part() {
    kill_cycles(2, 3);
}
