//! Damage tables, scrubs, missing points and protocol levels, which came in log version 17.

use super::*;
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
    (bench.log.take().unwrap(), bench)
}
