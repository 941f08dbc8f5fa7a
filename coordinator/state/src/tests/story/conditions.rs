//! How it goes on with the conditions of stores, which came in the twelfth form.

use super::*;

pub(in super::super) fn conditions() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = left_out();
    bench.log = Some(Vec::new());
    let (vault, store) = (VAULT, FIRST_STORE);
    let lifecycle = Lifecycle {
        has_versions: true,
        expiry: String::from("tomorrow"),
    };
    for finding in [
        StoreFinding::Access(Some((Fault::Away, String::from("no answer")))),
        StoreFinding::Lifecycle(lifecycle),
        StoreFinding::Suspicion(String::from("a pack is gone"), Some(point_id(92))),
        StoreFinding::Evicted(7),
    ] {
        bench.by(Actor::Cluster, Command::NoteStore { vault, store, finding });
    }
    let change = StoreChange::ReadAloneEvery(DAY);
    bench.does(Command::SetStore { vault, store, change });
    bench.does(Command::ConfirmKeyCopy);
    (bench.log.take().unwrap(), bench)
}
