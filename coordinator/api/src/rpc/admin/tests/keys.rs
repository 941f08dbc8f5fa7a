//! The leader's loans of managed keys, by a manual clock.

use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::key_slots::{KeyChange, SlotSecret};
use tresor_testkit::key_manager::TestKeyManager;
use tresor_vocabulary::key_manager::{KeyManagers, secret_id};

use super::*;
use crate::rpc::key_loans::KeyLoans;

/// Lets minutes pass, each with the keys for 17 leases. Returns the loan that the last one got, in minutes.
async fn pass(cluster: &mut Cluster, minutes: u32) -> u64 {
    let mut lease = v1::LeaseVault {
        id: MAIN.0.to_vec().into(),
        ..Default::default()
    };
    for _ in 0..minutes {
        cluster.node.advance(60_000);
        let services = &cluster.service.services;
        for (vault, turn) in services.end_loans() {
            services.maintain_keys(vault, turn).await;
        }
        (0..17).for_each(|_| services.add_keys(&mut lease));
        assert_eq!(lease.own_keys.is_empty(), lease.loan_ms == Some(0));
    }
    lease.loan_ms.unwrap() / 60_000
}

#[tokio::test]
async fn a_thousand_leases_cost_four_calls_and_a_revoked_key_is_lent_for_one_more_hour() {
    let (mut cluster, folder) = (Cluster::start(), tempfile::tempdir().unwrap());
    let Some(manager) = TestKeyManager::install(folder.path()) else {
        return;
    };
    let programs = KeyManagers {
        directory: folder.path().to_owned(),
        timeout: tresor_testkit::wait::HANG,
    };
    let secret = SlotSecret {
        id: secret_id(MAIN, &[7; 32]),
        manager: String::from("test:first"),
        wrapped: programs.wrap(&"test:first".parse().unwrap(), MAIN, &[7; 32]).unwrap(),
        pending_since: None,
    };
    cluster.service.services.loans = Arc::new(KeyLoans::new(programs, Arc::new(|_, _| None)));
    cluster.node.does(Command::Keys {
        vault: MAIN,
        change: KeyChange::Import(vec![secret]),
    });
    assert_eq!(pass(&mut cluster, 1).await, 60);
    let before = manager.calls().lines().count();
    assert_eq!(pass(&mut cluster, 60).await, 60);
    assert_eq!(manager.calls().lines().count() - before, 4);

    manager.set_fault("exit 1");
    assert_eq!(pass(&mut cluster, 59).await, 1);
    assert_eq!(pass(&mut cluster, 1).await, 0);
    assert!(
        cluster
            .node
            .handle
            .read(|state| state.vault_keys().get(&MAIN).unwrap().is_locked)
    );
    manager.set_fault("");
    assert_eq!(pass(&mut cluster, 1).await, 60);
}

#[tokio::test]
async fn a_slow_unwrap_shortens_the_loan_and_its_announced_end_alike() {
    let mut cluster = Cluster::start();
    let id = secret_id(MAIN, &[7; 32]);
    cluster.node.does(Command::Keys {
        vault: MAIN,
        change: KeyChange::Import(vec![SlotSecret {
            id,
            manager: String::from("test:first"),
            wrapped: vec![1; 32],
            pending_since: None,
        }]),
    });
    let services = cluster.service.services.clone();
    let (check, began_ms) = ((MAIN, id, services.handle.me()), services.clock.monotonic_ms());

    cluster.node.advance(20_000);
    services.note_unwrap(check, began_ms, Ok(Some([7; 32].into())));

    let now = services.handle.read(|state| services.now(state));
    let left_ms = services.handle.read(|state| services.loan_ms(state, MAIN));
    assert_eq!(left_ms, Some(3_580_000));
    assert_eq!(services.known().key_checks[&check].loan_end, Some(now.plus(3_580_000)));
}
