use tresor_coordinator_state::command::{Command, JobSpec, RestoreTarget, Work};
use tresor_coordinator_state::testing::{Acts as _, LIFE, MAIN, Story};
use tresor_coordinator_state::work::RestoreJob;

use super::*;
use crate::placement::choose;
use crate::plans::Plans;
use crate::presence::{JobProgress, ReportedLease};

const OFFSITE: VaultId = VaultId([0x22; 16]);

fn queue_restore(story: &mut Story, vault: VaultId, name: &str) -> impl FnOnce(&mut Story) -> JobId + use<> {
    let item = story.protects(name, vault, None);
    let work = Work::Restore(RestoreJob {
        point: story.makes_point(item, vault, story.worker),
        host: String::from("w1"),
        target: RestoreTarget {
            disk: String::new(),
            path: format!("/vm/{name}"),
            format: String::new(),
            overwrite: false,
            in_place: false,
        },
    });
    move |story| JobId(story.makes(Command::Enqueue(JobSpec::at_once(vault, work, story.now))))
}

#[test]
fn a_job_that_waits_for_its_store_yields_only_to_a_restore_from_another_vault() {
    let mut story = Story::new();
    let worker = story.worker;
    story.makes_vault(OFFSITE, "offsite", worker);
    let (from_offsite, from_main) = (
        queue_restore(&mut story, OFFSITE, "mail"),
        queue_restore(&mut story, MAIN, "web"),
    );
    let backups = ["a", "b"].map(|name| {
        let item = story.protects(name, OFFSITE, None);
        let job = story.queues(item, OFFSITE);
        (job, story.leases(job, worker).0)
    });
    let mut presence = Presence::default();
    let mut beat = |story: &Story, now_ms: u64, bytes_done: u64, error: &str| {
        let progress = JobProgress {
            bytes_done,
            retried_error: error.to_owned(),
            ..JobProgress::default()
        };
        let said = backups.map(|(job, epoch)| ReportedLease {
            job,
            epoch,
            progress: progress.clone(),
        });
        presence.hear(worker, LIFE, 0, now_ms);
        presence.beat(&story.state, worker, LIFE, &said, now_ms);
        yielding_attempt(&story.state, &mut presence, worker, (story.now, now_ms))
    };
    from_offsite(&mut story);
    assert_eq!(beat(&story, 0, 1, "refused"), None);
    assert_eq!(
        beat(&story, 10_000, 1, "refused"),
        None,
        "that restore needs the same store"
    );
    let restore = from_main(&mut story);
    assert_eq!(beat(&story, 20_000, 2, "refused"), None, "the backups make progress");
    assert_eq!(beat(&story, 30_000, 2, ""), None, "they wait for something else");
    assert_eq!(beat(&story, 40_000, 2, "refused"), Some(backups[0]));

    let (job, epoch) = backups[0];
    story.does(Command::ExpireLease {
        job,
        epoch,
        retry_at: None,
    });
    // The older restore would only stall in its turn.
    let (other, epoch) = backups[1];
    story.does(Command::ExpireLease {
        job: other,
        epoch,
        retry_at: None,
    });
    assert_eq!(
        choose(&story.state, &presence, &Plans::default(), worker, story.now, 41_000),
        Some(restore)
    );
}
