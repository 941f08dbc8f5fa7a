//! How it goes on with several stores for a vault, which came in the seventh form.

use tresor_proto::damage::Damage;

use super::super::stores::{SECOND_STORE, copied, job_in, store_spec};
use super::*;

pub(in super::super) fn copies() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = sweeps();
    bench.log = Some(Vec::new());
    let mut workers = bench.state.workers().iter().filter(|(_, row)| !row.removed);
    let worker = workers.next().map(|(id, _)| *id).unwrap();
    let vault = VAULT;
    let item = item_id(90);
    bench.protect(item, "copied");
    bench.back_up(item, worker, point_id(90));
    assert_eq!(bench.adds_store(store_spec("eu-2")), SECOND_STORE);
    bench.compares(SECOND_STORE, worker);
    bench
        .backs_up_to((item, 91), worker, &[FIRST_STORE, SECOND_STORE])
        .unwrap();
    let third = bench.adds_store(StoreSpec {
        follows: false,
        replaces: Some(SECOND_STORE),
        ..store_spec("eu-3")
    });
    for change in [StoreChange::Follows(true), StoreChange::ReadEvery(7 * DAY)] {
        let store = third;
        bench.does(Command::SetStore { vault, store, change });
    }
    bench.does(Command::SetLeast { vault, least: 1 });
    // One point is given up, and the first store does not show it any more.
    let points = vec![point_id(90)];
    bench.does(Command::ForgetPoints {
        vault,
        points: points.clone(),
    });
    let deleted = Command::NoteDeleted {
        vault,
        store: FIRST_STORE,
        points,
    };
    bench.by(Actor::Worker(worker), deleted);
    let job = bench.queue(job_in(SECOND_STORE, StoreTask::Copy));
    let leased = bench.lease(job, worker);
    let copied = copied(bench.index - 1);
    let noted = Command::NoteCopied {
        job,
        epoch: leased.epoch,
        copied: copied.clone(),
    };
    bench.by(Actor::Worker(worker), noted);
    let counts = counts(0);
    bench.completes(leased, Outcome::Copied { counts, copied });
    bench.does(Command::TurnStores {
        vault,
        to: vec![SECOND_STORE],
        waits: false,
    });
    let doubt = Command::DoubtStore {
        vault,
        store: FIRST_STORE,
        why: String::from("it lacks a pack"),
        damage: Damage::default(),
    };
    bench.by(Actor::Worker(worker), doubt);
    bench.does(Command::RemoveStore {
        vault,
        store: third,
        deletes: true,
        is_lost: false,
    });
    bench.backs_up_to((item, 92), worker, &[SECOND_STORE]).unwrap();
    (bench.log.take().unwrap(), bench)
}
