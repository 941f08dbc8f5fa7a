//! Names unfinished work: the disks of in-place restores, the partial files of others, and backups that need several attempts.

use tresor_coordinator_leader::unfinished::UnfinishedDisk;
use tresor_coordinator_state::State;
use tresor_coordinator_state::unfinished_backups::UnfinishedBackup;
use tresor_vocabulary::{human, shell};

use super::ClusterView;
use crate::convert;
use crate::status::warnings::Warnings;

/// Most disks that are named per host. The rest are only counted.
const NAMED_MAX: usize = 5;

pub(super) fn sentences(seen: ClusterView<'_>, said: &mut Warnings) {
    // In standalone mode the CLI checks the disks itself, because the worker may not be running.
    if seen.presence.is_of_home() {
        return;
    }
    for (host, disks) in seen.presence.unfinished.left(seen.state) {
        let (named, others) = disks.split_at(disks.len().min(NAMED_MAX));
        said.extend(named.iter().map(|disk| sentence(seen.state, host, disk)));
        if !others.is_empty() {
            let disks = if others.len() == 1 { "disk" } else { "disks" };
            said.push(format!(
                "{} more unfinished {disks} on {host} will be named here when these are finished",
                others.len()
            ));
        }
    }
    let files = Vec::from_iter(seen.presence.unfinished.partial_files(seen.state));
    said.extend(files.iter().take(NAMED_MAX).map(|(host, file)| {
        format!(
            "an interrupted restore has left {} in {} on {host}. The next restore to {} continues it; else delete it",
            human::size(file.bytes),
            file.path,
            file.target
        )
    }));
    if files.len() > NAMED_MAX {
        let rest = files[NAMED_MAX..]
            .iter()
            .fold(0, |sum: u64, (_, file)| sum.saturating_add(file.bytes));
        let more = human::many(files.len() - NAMED_MAX, "more partial file");
        said.push(format!(
            "interrupted restores have left {more}, with {}",
            human::size(rest)
        ));
    }
}

/// Says how far the backups have come that an attempt has left unfinished.
pub(super) fn backups(seen: ClusterView<'_>, said: &mut Warnings) {
    let state = seen.state;
    let is_interrupted = |row: &UnfinishedBackup| row.sessions.iter().any(|id| !state.sessions().contains(id));
    let rows = Vec::from_iter(state.unfinished_backups().filter(|(.., row)| is_interrupted(row)));
    for (vault, item, row) in rows.iter().take(NAMED_MAX) {
        let source = row.source;
        let what = match (state.newest_point(*item), source) {
            (None, None) => "first backup",
            (None, Some(_)) => "first backup copy",
            (Some(_), None) => "backup",
            (Some(_), Some(_)) => "backup copy",
        };
        let percent = (u128::from(row.last.done) * 100).checked_div(row.last.total.into());
        said.push(format!(
            "the {what} of {} has reached {} % in {}, and has stored about {} in vault {}. The next attempt reuses that until {:.0}",
            convert::item_name(state, source.unwrap_or(*item)),
            percent.unwrap_or(0).min(99),
            human::many(row.sessions.len(), "attempt"),
            human::size(row.bytes_stored()),
            convert::vault_name(state, *vault),
            row.spared_until().timestamp()
        ));
    }
    if rows.len() > NAMED_MAX {
        let more = human::many(rows.len() - NAMED_MAX, "more item");
        said.push(format!("unfinished backups have also stored data of {more}"));
    }
}

fn sentence(state: &State, host: &str, unfinished: &UnfinishedDisk) -> String {
    let UnfinishedDisk {
        path,
        format,
        point,
        item,
        disk,
        since,
    } = unfinished;
    let (advice, point) = match state.points().contains(point) {
        true => ("To finish it, run", point.to_string()),
        false => (
            "That point is gone. To restore the item's newest point, run",
            shell::word(item),
        ),
    };
    let format = match format.as_str() {
        "" => String::new(),
        format => format!(" --format {}", shell::word(format)),
    };
    format!(
        "{path} on {host} is unfinished: a restore of {disk} of {item} began to write it at {since}. It cannot boot. {advice}: tresor restore {point} --disk {} --to {}{format} --in-place",
        shell::word(disk),
        shell::word(&format!("{host}:{path}"))
    )
}

#[cfg(test)]
mod tests {
    use tresor_vocabulary::counts::Counts;
    use tresor_vocabulary::failure;
    use tresor_vocabulary::ids::{JobId, PointId};

    use super::super::report;
    use super::*;
    use tresor_coordinator_leader::plans::Plans;
    use tresor_coordinator_leader::presence::Presence;
    use tresor_coordinator_state::command::{Command, JobSpec, Outcome, RestoreTarget, Work};
    use tresor_coordinator_state::testing::{Acts, LIFE, MAIN, Story};
    use tresor_coordinator_state::work::RestoreJob;

    /// A leader that has heard of its worker just now.
    struct Told {
        story: Story,
        presence: Presence,
        point: PointId,
    }

    impl Told {
        fn new() -> Self {
            Self::by(Presence::default())
        }

        fn by(mut presence: Presence) -> Self {
            let mut story = Story::new();
            let item = story.protect("web", None);
            let point = story.backs_up(item);
            presence.hear(story.worker, LIFE, 0, 5_000);
            Self { story, presence, point }
        }

        /// A beat of the worker, with these disks and jobs.
        fn beats(&mut self, paths: &[&str], jobs: &[JobId]) {
            let disk = |path: &&str| UnfinishedDisk {
                path: (*path).to_owned(),
                // As of a disk of QEMU's format whose name says nothing.
                format: String::from(if path.ends_with(".snap1") { "qcow2" } else { "" }),
                point: self.point,
                item: String::from("web"),
                disk: String::from("vda"),
                since: self.story.now,
            };
            let disks = paths.iter().map(disk).collect();
            let Story { state, worker, .. } = &self.story;
            self.presence.unfinished.note(state, *worker, disks, jobs);
        }

        fn restores(&mut self, path: &str) -> JobId {
            let work = Work::Restore(RestoreJob {
                point: self.point,
                host: String::from("w1"),
                target: RestoreTarget {
                    disk: String::new(),
                    path: path.to_owned(),
                    format: String::new(),
                    overwrite: false,
                    in_place: true,
                },
            });
            let job = JobSpec::at_once(MAIN, work, self.story.now);
            JobId(self.story.makes(Command::Enqueue(job)))
        }

        fn attention(&self) -> Vec<String> {
            let mut plans = Plans::default();
            plans.refresh(&self.story.state);
            let report = report(ClusterView {
                state: &self.story.state,
                plans: &plans,
                presence: &self.presence,
                now: self.story.now,
                now_ms: 5_000,
                coordinators: &[],
            });
            report.attention
        }
    }

    #[test]
    fn an_unfinished_disk_is_named_with_the_command_that_finishes_it_until_it_is_finished() {
        let mut told = Told::new();
        told.beats(&["/vm/web 1.raw"], &[]);
        let expected = format!(
            "/vm/web 1.raw on w1 is unfinished: a restore of vda of web began to write it at 2026-11-20T12:00:00Z. It cannot boot. To finish it, run: tresor restore {} --disk vda --to 'w1:/vm/web 1.raw' --in-place",
            told.point
        );
        assert_eq!(told.attention(), [expected]);
        told.beats(&[], &[]);
        assert_eq!(told.attention(), [""; 0]);
    }

    #[test]
    fn the_command_names_a_format_that_the_path_does_not_tell() {
        let mut told = Told::new();
        told.beats(&["/vm/web.snap1"], &[]);
        let said = told.attention();
        assert!(
            said[0].ends_with("--disk vda --to w1:/vm/web.snap1 --format qcow2 --in-place"),
            "{said:?}"
        );
    }

    #[test]
    fn a_disk_is_not_named_while_a_job_is_to_finish_it() {
        for path in ["/vm/web.raw", "/vm/"] {
            let mut told = Told::new();
            told.beats(&["/vm/web.raw"], &[]);
            let elsewhere = told.restores("/vm/web");
            assert_eq!(told.attention().len(), 1, "job {elsewhere} writes another file");
            let job = told.restores(path);
            assert_eq!(told.attention(), [""; 0], "{path}");
            let worker = told.story.worker;
            told.story
                .ends_badly(job, worker, failure::Kind::Invalid, "a pack is damaged");
            assert_eq!(told.attention().len(), 1, "{path}");
        }
    }

    #[test]
    fn a_beat_that_arrives_after_the_end_of_a_restore_does_not_call_its_disk_unfinished() {
        let mut told = Told::new();
        let job = told.restores("/vm/web.raw");
        let (worker, counts) = (told.story.worker, Counts::default());
        told.story.ends_well(job, worker, Outcome::Done { counts });
        told.beats(&["/vm/web.raw", "/vm/db.raw"], &[job]);
        let said = told.attention();
        assert!(said.len() == 1 && said[0].starts_with("/vm/db.raw on w1"), "{said:?}");
    }

    #[test]
    fn a_disk_whose_point_is_gone_gets_the_newest_one() {
        let mut told = Told::new();
        told.point = PointId([9; 16]);
        told.beats(&["/vm/web.raw"], &[]);
        let expected = "That point is gone. To restore the item's newest point, run: tresor restore web --disk vda --to w1:/vm/web.raw --in-place";
        let said = told.attention();
        assert!(said[0].ends_with(expected), "{said:?}");
    }

    #[test]
    fn of_many_disks_some_are_named_and_the_others_counted() {
        let mut told = Told::new();
        let paths: Vec<String> = (0..NAMED_MAX + 2).map(|number| format!("/vm/{number}.raw")).collect();
        let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
        told.beats(&paths, &[]);
        let said = told.attention();
        assert_eq!(said.len(), NAMED_MAX + 1);
        assert_eq!(
            said[NAMED_MAX],
            "2 more unfinished disks on w1 will be named here when these are finished"
        );
    }

    #[test]
    fn in_a_home_the_command_line_names_them() {
        let mut told = Told::by(Presence::of_one_process());
        told.beats(&["/vm/web.raw"], &[]);
        assert_eq!(told.attention(), [""; 0]);
    }
}
