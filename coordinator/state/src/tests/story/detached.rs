//! How it goes on with jobs that are done apart, which came in the eighth form.

use super::super::stores::SECOND_STORE;
use super::*;
use crate::work::{FilesJob, InstantRestoreJob, ServeJob};

pub(in super::super) fn apart() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = copies();
    bench.log = Some(Vec::new());
    let mut workers = bench.state.workers().iter().filter(|(_, row)| !row.removed);
    let worker = workers.next().map(|(id, _)| *id).unwrap();
    let host = || String::from("w1");
    let point = point_id(93);
    bench.backs_up_to((item_id(90), 93), worker, &[SECOND_STORE]).unwrap();
    let serves = bench.queue(JobSpec {
        work: Work::Serve(ServeJob {
            point,
            host: host(),
            disks: vec![String::from("vda")],
            listen: String::from("tls"),
        }),
        ..backup_of(ITEM)
    });
    bench.lease(serves, worker);
    bench.by(PERSON, Command::Cancel { job: serves });
    let files = bench.queue(JobSpec {
        work: Work::Files(FilesJob { point, host: host() }),
        ..backup_of(ITEM)
    });
    let leased = bench.lease(files, worker);
    bench.completes(leased, Outcome::Done { counts: counts(0) });
    bench.queue(JobSpec {
        work: Work::StartMachine(InstantRestoreJob {
            point,
            host: host(),
            target: RestoreTarget {
                disk: String::new(),
                path: String::from("/restored/now"),
                format: String::new(),
                overwrite: false,
                in_place: false,
            },
            machine: MachineTarget {
                name: String::from("web-now"),
                same_identity: false,
                networks: BTreeMap::new(),
                start: true,
            },
        }),
        ..backup_of(ITEM)
    });
    (bench.log.take().unwrap(), bench)
}
