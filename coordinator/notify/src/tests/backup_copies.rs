//! The warning about a late backup copy.

use tresor_coordinator_state::backup_copies::CopyRule;
use tresor_coordinator_state::extensions::Extension;
use tresor_coordinator_state::work::{BackupCopyJob, CopyPurpose};

use super::*;

#[test]
fn a_copy_that_waits_for_a_day_is_reported_once() {
    let (mut story, vault) = (story(), VaultId([9; 16]));
    story.makes_vault(vault, "far", story.worker);
    let spec = story.state.policies().get(&GOLD).unwrap().spec.clone();
    let rule = CopyRule {
        vault,
        retention: "monthly 12".into(),
    };
    story.does(
        Command::UpdatePolicy {
            policy: GOLD,
            version: 0,
            spec,
        }
        .extended(Some(Extension::Copies(Some(rule)))),
    );
    let web = story.protect("web", Some(GOLD));
    let point = story.backs_up(web);
    let job = BackupCopyJob::new(&story.state, point, vault, CopyPurpose::Policy).unwrap();
    queues(&mut story, vault, Work::BackupCopy(job));

    let (mut presence, mut outages) = (Presence::default(), Outages::default());
    presence.hear(story.worker, LIFE, 0, 0);
    let reports = [23, 2, 1].map(|hours| {
        story.advance(hours * HOUR);
        story.backs_up(web);
        outages.refresh(&story.state, &presence, &[], (story.now, 0));
        story.advance(QUIET_MS);
        due(
            &story.state,
            &Plans::default(),
            &Digests::default(),
            Some(&outages),
            story.now,
        )
        .is_some_and(|batch| {
            story.does(Command::Tell(batch.clone()));
            format!("{batch:?}").contains("backup copy")
        })
    });
    assert_eq!(reports, [false, true, false]);
}
