//! Damage tables, scrubs, missing points, former protections and protocol levels, which came in log version 17.

use super::*;
use crate::access::AccessChange;
use crate::accounting::{MissingPoint, Unaccounted};
use crate::damage::{DAMAGE_FORM, Reading};
use crate::integrity::Risk;
use crate::observations::Observation;
use crate::tagged::Tagged;
use crate::tests::verify_results::{damage as frames, found};

pub(in super::super) fn damage() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = observations();
    bench.log = Some(Vec::new());
    bench.by(Actor::Cluster, Command::RaiseVersion { to: DAMAGE_FORM });
    let (vault, worker) = (VaultId([117; 16]), bench.worker("scrubber", 1));
    bench.by(Actor::Cluster, Command::Observe(Observation::ProtocolLevel(worker, 1)));
    bench.vault(vault, "rotting", worker);
    for finding in [
        StoreFinding::Corrupt(frames(&[1, 2])),
        StoreFinding::RolledBack("lists/1".into()),
    ] {
        bench.by(
            Actor::Worker(worker),
            Command::NoteStore {
                vault,
                store: 0,
                finding,
            },
        );
    }
    let job = bench.queue(JobSpec {
        vault,
        ..verify_of(None)
    });
    let leased = bench.lease(job, worker);
    let reading = Reading {
        examined: frames(&[1]),
        corrupt_objects: ["index/1".into()].into(),
        ..Reading::default()
    };
    bench.completes(
        leased,
        Outcome::Inspected(found(&[3], false), Box::new(Tagged(reading))),
    );
    bench.does(Command::AcceptRisk {
        vault,
        risk: Risk::UnreadSurvivor(0, true),
    });
    let points = vec![MissingPoint {
        point: PointId([117; 16]),
        held: Some("lawsuit".into()),
        protections: Vec::new(),
    }];
    bench.by(
        Actor::Cluster,
        Command::Observe(Observation::Unaccounted(
            vault,
            Tagged(Unaccounted {
                points,
                ..Unaccounted::default()
            }),
        )),
    );
    remove_with_unwritten_hold(&mut bench, worker);
    (bench.log.take().unwrap(), bench)
}

fn remove_with_unwritten_hold(bench: &mut Bench, worker: WorkerId) {
    let (vault, point) = (VaultId([118; 16]), PointId([118; 16]));
    bench.vault(vault, "removed", worker);
    let points = vec![AdoptedPoint {
        point,
        item: item_id(118),
        item_name: String::from("archive"),
        time: bench.now,
        keep_until: None,
        manifest: [8; 32],
        consistency: Consistency::Crash,
        hidden: None,
    }];
    bench.does(Command::AdoptPoints { vault, points });
    let reason = String::from("lawsuit");
    bench.does(Command::Hold { point, reason });
    bench.does(Command::Access(AccessChange::Quota(vault, Some(1 << 30))));
    bench.does(Command::RemoveVault { vault });
}
