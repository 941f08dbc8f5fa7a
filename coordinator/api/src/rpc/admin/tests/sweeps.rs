use tresor_coordinator_state::UNDO_MS;
use tresor_coordinator_state::command::{Command, PolicySpec};
use tresor_vocabulary::ids::PolicyId;

use super::*;

fn asks(number: u8, action: &str, min_age: &str) -> v1::SweepVaultRequest {
    v1::SweepVaultRequest {
        idempotency_key: key(number),
        name: String::from("main"),
        action: action.to_owned(),
        min_age: min_age.to_owned(),
    }
}

#[tokio::test]
async fn one_cycle_is_begun_however_often_it_is_asked_for() {
    let cluster = Cluster::start();
    let begun = call!(cluster, sweep_vault, asks(1, "now", "")).unwrap();
    assert_eq!(begun.step, "alone", "there is one worker");
    assert_eq!(call!(cluster, sweep_vault, asks(1, "now", "")).unwrap(), begun);
    refused(call!(cluster, sweep_vault, asks(2, "try", "")), "fenced");
    let name = String::from("main");
    let vault = call!(cluster, get_vault, v1::GetVaultRequest { name }).unwrap();
    assert_eq!(vault.sweep, Some(begun));
}

#[tokio::test]
async fn nothing_begins_in_a_paused_vault_but_a_try() {
    let cluster = Cluster::start();
    let paused = call!(cluster, sweep_vault, asks(1, "pause", "30d")).unwrap();
    assert_eq!((paused.paused, paused.min_age.as_str()), (true, "30d"));
    refused(call!(cluster, sweep_vault, asks(2, "now", "")), "fenced");
    let later = call!(cluster, sweep_vault, asks(3, "", "0d")).unwrap();
    assert_eq!((later.paused, later.min_age.as_str()), (true, ""));
    assert_eq!(call!(cluster, sweep_vault, asks(4, "try", "")).unwrap().step, "alone");
}

#[tokio::test]
async fn a_cycle_waits_for_workers_that_could_use_what_it_deletes() {
    let mut cluster = Cluster::start();
    let old = cluster.node.adds_worker("w-old");
    cluster.presence.lock().unwrap().hear(old, LIFE, 0, 0);
    let status = refused(call!(cluster, sweep_vault, asks(1, "now", "")), "fenced");
    assert!(status.message().ends_with(": w-old"), "{}", status.message());
    // It still can be said that no cycle is to begin.
    assert!(call!(cluster, sweep_vault, asks(2, "pause", "")).unwrap().paused);
}

#[tokio::test]
async fn a_command_that_is_the_node_lets_points_expire_and_frees_their_space_where_it_is_told_to() {
    let mut cluster = Cluster::start();
    *cluster.presence.lock().unwrap() = Presence::of_one_command();
    let policy = PolicyId([9; 16]);
    cluster.node.does(Command::CreatePolicy {
        policy,
        spec: PolicySpec {
            name: String::from("newest"),
            zone: String::from("UTC"),
            retention: String::from("last 1"),
            ..PolicySpec::default()
        },
    });
    let web = cluster.node.protects("web", MAIN, Some(policy));
    for _ in 0..2 {
        cluster.node.makes_point(web, MAIN, cluster.worker);
        cluster.node.advance(1000);
    }
    let points = |cluster: &Cluster| {
        cluster
            .node
            .read(|state| (state.points().len(), state.given_up().len()))
    };
    let due = || asks(0, "due", "");
    assert_eq!(call!(cluster, sweep_vault, due()).unwrap(), v1::Sweep::default());
    assert_eq!(points(&cluster), (2, 0), "it is removed, and can be shown again");
    cluster.node.advance(UNDO_MS);
    let begun = call!(cluster, sweep_vault, due()).unwrap();
    assert_eq!(points(&cluster), (1, 1));
    assert_eq!((begun.step.as_str(), begun.job), ("alone", 0));
    let queued = call!(cluster, sweep_vault, due()).unwrap();
    assert_eq!(queued.cycle, begun.cycle);
    assert!(queued.job > 0);
}

#[tokio::test]
async fn an_action_that_nobody_knows_is_refused() {
    let cluster = Cluster::start();
    refused_for(call!(cluster, sweep_vault, asks(1, "delete", "")), "action");
    refused_for(call!(cluster, sweep_vault, asks(1, "", "")), "action");
    refused_for(call!(cluster, sweep_vault, asks(1, "now", "30d")), "min_age");
    refused_for(call!(cluster, sweep_vault, asks(1, "pause", "soon")), "min_age");
}
