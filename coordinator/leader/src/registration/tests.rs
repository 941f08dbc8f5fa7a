use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::observations::Observation;
use tresor_coordinator_state::testing::{Acts as _, LIFE, Story};

use super::Admission::{Admit, Duplicate, Wait};
use super::*;
use crate::presence::SILENT_MS;
use crate::timing::Timing;

fn host(name: &str, machine_id: &str, boot_id: &str) -> HostIdentity {
    HostIdentity {
        name: name.into(),
        machine_id: machine_id.into(),
        boot_id: boot_id.into(),
    }
}

/// The worker on `kvm` was last heard at time 0, and a process on `other` has its identity.
fn story(other: HostIdentity) -> (Story, Presence, Applicant) {
    let (mut story, mut presence) = (Story::new(), Presence::default());
    let worker = story.adds_worker("kvm");
    story.does(Command::Observe(Observation::WorkerHost(
        worker,
        host("kvm", "m1", "b1"),
    )));
    presence.hear(worker, LIFE, 0, 0);
    let applicant = Applicant {
        worker,
        life: [0xaa; 16],
        host: other,
        is_displaced: false,
    };
    (story, presence, applicant)
}

#[test]
fn a_restart_registers_at_once_a_moved_worker_after_the_timeout_and_another_machine_never() {
    for (what, other, expected) in [
        ("restart", host("kvm", "m1", "b1"), [Admit, Admit]),
        ("older program", host("kvm", "", ""), [Admit, Admit]),
        ("reboot", host("kvm", "m1", "b2"), [Wait, Admit]),
        ("new name", host("kvm.example", "m1", "b1"), [Wait, Admit]),
        ("pod", host("pod-x7", "", "b2"), [Wait, Admit]),
        ("clone", host("clone", "m2", "b2"), [Duplicate, Duplicate]),
    ] {
        let (story, mut presence, applicant) = story(other);
        let answers = [1, SILENT_MS].map(|now_ms| admit(&story.state, &mut presence, &applicant, now_ms));
        assert_eq!(answers, expected, "{what}");
    }
}

#[test]
fn a_clone_with_the_same_machine_id_is_found_out_and_never_takes_over() {
    let (mut story, mut presence, mut clone) = story(host("clone", "m1", "b2"));
    assert_eq!(admit(&story.state, &mut presence, &clone, 0), Wait);
    assert_eq!(duplicates(&presence, 0).count(), 0);
    presence.hear(clone.worker, LIFE, 0, SILENT_MS);
    assert_eq!(admit(&story.state, &mut presence, &clone, SILENT_MS), Duplicate);
    assert!(duplicates(&presence, SILENT_MS).eq([(clone.worker, "clone")]));
    assert_eq!(duplicates(&presence, SILENT_MS + REMEMBERED_MS).count(), 0);

    story.does(Command::Observe(Observation::WorkerClone(
        clone.worker,
        clone.host.clone(),
    )));
    clone.host.boot_id = String::from("b3");
    assert_eq!(
        admit(&story.state, &mut Presence::default(), &clone, 100 * SILENT_MS),
        Duplicate
    );
}

#[test]
fn a_new_leader_first_waits_for_the_registered_process() {
    let (story, _, applicant) = story(host("kvm", "m1", "b2"));
    let mut presence = Presence::of_new_leader(SILENT_MS, 0, Timing::default());
    let answers = [SILENT_MS, 2 * SILENT_MS].map(|now_ms| admit(&story.state, &mut presence, &applicant, now_ms));
    assert_eq!(answers, [Wait, Admit]);
}

#[test]
fn two_processes_on_one_host_do_not_displace_each_other_for_ever() {
    let (story, mut presence, mut applicant) = story(host("kvm", "m1", "b1"));
    applicant.is_displaced = true;
    assert_eq!(admit(&story.state, &mut presence, &applicant, 1), Wait);
}
