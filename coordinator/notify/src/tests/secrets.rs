//! Warnings about the secrets of VMs.

use tresor_coordinator_state::command::{CommittedPoint, ItemSpec, Outcome};
use tresor_coordinator_state::groups::{GroupBackupResult, MachinePoint, PointNote};
use tresor_coordinator_state::machines::{MachineSpec, VmLocator};
use tresor_coordinator_state::work::BackupJob;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::human::{MISSING_SECRET, TPM};
use tresor_vocabulary::ids::MachineId;

use super::*;

const ITEM: ItemId = ItemId([9; 16]);

fn back_up(story: &mut Story, remark: &str) {
    let job = queues(
        story,
        MAIN,
        Work::Backup(BackupJob {
            item: ITEM,
            keep_until: None,
        }),
    );
    let counts = Default::default();
    let point = CommittedPoint {
        point: PointId([job.0 as u8; 16]),
        time: story.now,
        manifest: [4; 32],
        consistency: Consistency::Crash,
        slots: Vec::new(),
        slot_map: 0,
        slots_missing: Vec::new(),
        findings_seen: 0,
        counts,
    };
    let made = vec![MachinePoint {
        item: ITEM,
        point,
        note: PointNote {
            more: remark.into(),
            ..PointNote::default()
        },
        read_all: false,
        lied: false,
    }];
    story.ends_well(
        job,
        story.worker,
        Outcome::Machines(GroupBackupResult {
            made,
            failed: Vec::new(),
            retry_at: None,
            counts,
        }),
    );
}

#[test]
fn a_point_without_its_tpm_secret_warns_daily_until_a_point_has_it() {
    let (mut story, mut presence, mut outages) = (story(), Presence::default(), Outages::default());
    presence.hear(story.worker, LIFE, 0, 0);
    story.does(Command::ProtectMachine {
        item: ITEM,
        spec: ItemSpec {
            disks: Vec::new(),
            ..tresor_coordinator_state::testing::item_spec("windows", MAIN, None)
        },
        machine: MachineSpec::new(VmLocator::Libvirt(MachineId(ITEM.0))),
        also: false,
    });
    let mut told = |story: &mut Story, hours: i64| {
        outages.refresh(&story.state, &presence, &[], (story.now, 0));
        story.advance(hours * HOUR);
        let telling = due(
            &story.state,
            &Plans::default(),
            &Digests::default(),
            Some(&outages),
            story.now,
        )?;
        let cause = telling.messages.first().map(|(_, message)| message.cause);
        story.does(Command::Tell(telling));
        cause
    };
    back_up(&mut story, &format!("{MISSING_SECRET}{TPM}: it is private"));
    assert_eq!(
        [1, 22, 2].map(|hours| told(&mut story, hours)),
        [Some(Cause::Failure), None, Some(Cause::Failure)]
    );
    back_up(&mut story, "");
    assert_eq!(
        [1, 25].map(|hours| told(&mut story, hours)),
        [Some(Cause::Recovery), None]
    );
}
