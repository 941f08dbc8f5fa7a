//! How long a vault's stores take to exchange their roles, when one of them lacks 10,000 points.

use std::hint::black_box;

use tresor_coordinator::state::command::{
    Command, CommittedPoint, CopyProgress, FIRST_STORE, JobSpec, ObjectPlacement, Outcome, PartUpload, StoreSpec,
    StoreTask, Work,
};
use tresor_coordinator::state::work::StoreJob;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{JobId, PointId, VaultId};

use crate::passes::{VAULTS, World, backup_of, id};
use crate::{answer, calls};

const POINTS: u64 = 10_000;
/// Each item of the vault has two of these points.
const ROUNDS: u64 = 2;
const MINUTE: i64 = 60_000;

/// A store of the first vault that has everything by now.
fn second_store(world: &mut World, vault: VaultId) -> u16 {
    let spec = StoreSpec {
        url: String::from("file:///srv/second"),
        region: String::new(),
        follows: true,
        replaces: None,
    };
    world.does(Command::AddStore { vault, spec });
    let store = FIRST_STORE + 1;
    let done = world.index;
    let job = JobId(world.makes(Command::Enqueue(JobSpec {
        vault,
        work: Work::Store(StoreJob {
            store,
            task: StoreTask::Copy,
        }),
        priority: 0,
        not_before: world.now,
        occurrence: None,
    })));
    let copied = CopyProgress {
        done,
        level: done,
        is_compared: true,
        ..CopyProgress::default()
    };
    let counts = Counts::default();
    world.leases(job, 0, Some(Outcome::Copied { counts, copied }));
    store
}

/// A backup whose data are in the first store alone.
fn back_up(world: &mut World, vault: VaultId, item: u64, point: u64) {
    let job = JobId(world.makes(backup_of(World::item(item), vault, world.now, None)));
    let made = CommittedPoint {
        point: PointId(id(5, point)),
        time: world.now,
        manifest: [4; 32],
        consistency: Consistency::Crash,
        slots: Vec::new(),
        slot_map: 0,
        slots_missing: Vec::new(),
        findings_seen: 0,
        counts: Counts::default(),
    };
    let placed = ObjectPlacement {
        whole_in: vec![FIRST_STORE],
        parts: vec![PartUpload {
            part: 1,
            packs: 1,
            segments: 1,
        }],
        relies: Vec::new(),
    };
    let outcome = Box::new(Outcome::Backup(made));
    world.leases(job, 0, Some(Outcome::Placed { outcome, placed }));
}

pub(crate) fn ask() {
    let mut world = World::new();
    let vault = World::vault(0);
    let second = second_store(&mut world, vault);
    for point in 0..POINTS {
        if point % (POINTS / ROUNDS) == 0 {
            world.now = world.now.plus(MINUTE);
        }
        back_up(&mut world, vault, point % (POINTS / ROUNDS) * VAULTS, point);
    }
    assert_eq!(world.state.behind(vault, second).points, POINTS);
    let mut main = FIRST_STORE;
    let turned = calls(100, || {
        main = FIRST_STORE + second - main;
        let turn = Command::TurnStores {
            vault,
            to: vec![main],
            waits: false,
        };
        black_box(world.does(turn));
    });
    answer("a fail-over to a store that lacks 10,000 points", turned);
}
