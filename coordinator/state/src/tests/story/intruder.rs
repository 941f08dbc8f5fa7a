//! Locks, approvals and the ransomware signal, which came with the key slots.

use tresor_vocabulary::lock::{ALL_SHARES, LockPolicy};

use super::*;
use crate::approvals::{ApprovalChange, ApprovalRule};
use crate::locks::{LockResult, LockTask};
use crate::signal::Sample;
use crate::work::{BackupJob, LocksJob};

pub(super) fn intruder(bench: &mut Bench) {
    let (vault, item, worker) = (VaultId([19; 16]), ItemId([73; 16]), bench.worker("locks", 1));
    bench.vault(vault, "locked", worker);
    bench.does(Command::Protect {
        item,
        spec: item_spec("files", vault),
        also: true,
    });
    let run = |bench: &mut Bench, work, outcome| {
        let job = JobId(bench.made(
            Actor::Cluster,
            Command::Enqueue(JobSpec::at_once(vault, work, bench.now)),
        ));
        let leased = bench.lease(job, worker);
        bench.completes(leased, outcome);
    };
    let rule = ApprovalRule {
        delay: Some(HOUR),
        ..Default::default()
    };
    bench.does(Command::Approval(ApprovalChange::Require(Some(rule))));
    for number in 0..8 {
        bench.pass(HOUR);
        let (point, scrambled) = (point_id(7300 + number), (number / 6) << 30);
        let made = Box::new(Outcome::Backup(committed(&bench.state, point)));
        let samples = vec![(
            point,
            Sample {
                data: 1 << 32,
                stored: scrambled,
                scrambled,
            },
        )];
        run(
            bench,
            Work::Backup(BackupJob { item, keep_until: None }),
            Outcome::Measured(made, samples),
        );
        if number == 6 {
            bench.by(
                Actor::Cluster,
                Command::AcceptItem {
                    item,
                    clean: point_id(7305),
                },
            );
        }
    }
    let (until, policy) = (
        bench.now.plus(900 * HOUR),
        Some(LockPolicy {
            period: 86_400,
            is_governance: false,
        }),
    );
    for task in [
        LockTask::Probe(policy.unwrap()),
        LockTask::Round(ALL_SHARES),
        LockTask::Lock(point_id(7300), until),
    ] {
        run(
            bench,
            Work::Locks(LocksJob { store: 0, task }),
            Outcome::Locks(
                counts(0),
                LockResult {
                    until,
                    ..Default::default()
                },
            ),
        );
        bench.by(
            Actor::Cluster,
            Command::SetLock {
                vault,
                store: 0,
                policy,
            },
        );
    }
    bench.refuses(
        Actor::Cluster,
        Command::ForgetPoints {
            vault,
            points: vec![point_id(7300)],
        },
    );
    bench.refuses(
        PERSON,
        Command::SetLock {
            vault,
            store: 0,
            policy: None,
        },
    );
}
