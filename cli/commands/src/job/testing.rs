//! A job for the tests of this crate and of the program.

use tresor_proto::v1;

/// A running backup, after a failed attempt.
pub fn running_job() -> v1::Job {
    v1::Job {
        id: 812,
        kind: String::from("backup"),
        vault: String::from("main"),
        item: String::from("web-03"),
        state: String::from("running"),
        created: String::from("2026-03-10T12:00:00Z"),
        priority: 5,
        worker: String::from("kvm-2"),
        stage: String::from("reading"),
        bytes_done: 3 << 30,
        bytes_total: 20 << 30,
        attempts: vec![
            v1::Attempt {
                number: 1,
                worker: String::from("kvm-1"),
                epoch: 815,
                started: String::from("2026-03-10T12:00:01Z"),
                ended: String::from("2026-03-10T12:00:31Z"),
                failure: String::from("the lease ran out"),
                kind: String::from("retry"),
                hint: String::new(),
            },
            v1::Attempt {
                number: 2,
                worker: String::from("kvm-2"),
                epoch: 820,
                started: String::from("2026-03-10T12:01:00Z"),
                ..Default::default()
            },
        ],
        ..Default::default()
    }
}
