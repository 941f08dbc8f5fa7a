//! How it goes on with a point that copies left out of a store, which came in the eleventh form.

use super::*;

pub(in super::super) fn left_out() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = hosts();
    bench.log = Some(Vec::new());
    let mut workers = bench.state.workers().iter().filter(|(_, row)| !row.removed);
    let worker = workers.next().map(|(id, _)| *id).unwrap();
    bench.begins_copy_without(FIRST_STORE, worker, &[point_id(92)]);
    (bench.log.take().unwrap(), bench)
}
