//! Hosts of items whose jobs are forgotten.

use super::*;

fn note(item: ItemId, host: &str) -> Command {
    Command::NoteHosts {
        hosts: vec![(item, host.to_owned())],
    }
}

#[test]
fn the_host_of_an_item_is_known_as_long_as_the_item() {
    let (mut bench, worker) = Bench::with_points(1);
    assert_eq!(bench.by(Actor::Cluster, note(ITEM, "w1")), Reply::Changed(1));
    assert_eq!(bench.by(Actor::Cluster, note(ITEM, "w2")), Reply::Changed(1));
    assert_eq!(bench.state.noted_host(ITEM), Some("w2"));
    // The worker that is lost is removed before its items are restored elsewhere.
    bench.does(Command::RemoveWorker { worker });
    bench.does(Command::Unprotect { item: ITEM });
    assert_eq!(bench.state.noted_host(ITEM), Some("w2"));
    bench.hide(&[point_id(1)], false);
    bench.pass(30 * DAY);
    bench.give_up(&[point_id(1)]);
    assert!(!bench.state.items().contains(&ITEM));
    assert_eq!(bench.state.noted_host(ITEM), None);
    let late = bench.by(Actor::Cluster, note(ITEM, "w1"));
    assert_eq!(late, Reply::Changed(0), "the item has gone since the leader looked");
    assert!(matches!(
        bench.refuses(Actor::Cluster, note(ITEM, "")),
        Refusal::Invalid { .. }
    ));
}
