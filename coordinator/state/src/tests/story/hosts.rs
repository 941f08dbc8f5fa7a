//! How it goes on with hosts of items whose jobs are forgotten, which came in the tenth form.

use super::*;

pub(in super::super) fn hosts() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = visits();
    bench.log = Some(Vec::new());
    let hosts = vec![(ITEM, String::from("kvm-1"))];
    bench.by(Actor::Cluster, Command::NoteHosts { hosts });
    (bench.log.take().unwrap(), bench)
}
