//! Where items were backed up is noted before their jobs are forgotten.

use tresor_coordinator_state::command::CommittedPoint;

use super::*;
use crate::hosts::{due, noted};

impl World {
    /// A backup by that worker, with the point of that number.
    fn backs_up(&mut self, item: ItemId, worker: WorkerId, point: u8) -> JobId {
        self.now = self.now.plus(1000);
        let job = self.backup(item, VAULT);
        let epoch = self.lease(job, worker);
        let point = CommittedPoint {
            point: PointId([point; 16]),
            time: self.now,
            manifest: [0; 32],
            consistency: Consistency::Crash,
            slots: Vec::new(),
            slot_map: 0,
            slots_missing: Vec::new(),
            findings_seen: 0,
            counts: tresor_vocabulary::counts::Counts::default(),
        };
        self.complete(job, epoch, Outcome::Backup(point));
        job
    }
}

#[test]
fn the_last_host_of_an_item_is_noted_when_its_job_is_forgotten_and_only_if_nothing_else_tells_it() {
    let mut world = World::new();
    let [first, second] = ["kvm-1", "kvm-2"].map(|name| world.ready_worker(name));
    let (moves, stays) = (world.item(10, VAULT, None), world.item_at(11, VAULT, None, "kvm-1"));
    let jobs = [
        world.backs_up(moves, first, 201),
        world.backs_up(stays, first, 202),
        world.backs_up(moves, second, 203),
    ];
    assert_eq!(due(&world.state), None, "no job is forgotten soon");
    let note = |host: &str| Command::NoteHosts {
        hosts: vec![(moves, host.to_owned())],
    };
    let one = noted(&world.state, jobs[..1].iter().copied());
    assert_eq!(one, Some(note("kvm-1")));
    world.done(note("kvm-1"));
    assert_eq!(noted(&world.state, jobs[..1].iter().copied()), None, "it is noted");
    assert_eq!(noted(&world.state, jobs.into_iter()), Some(note("kvm-2")));
    world.done(note("kvm-2"));
    assert_eq!(world.state.noted_host(moves), Some("kvm-2"));
    assert_eq!(noted(&world.state, jobs.into_iter()), None);
}
