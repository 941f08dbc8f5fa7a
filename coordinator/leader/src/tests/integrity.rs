//! What the leader withholds while a vault has damage, or misses something since its takeover.

use tresor_coordinator_state::UNDO_MS;
use tresor_coordinator_state::accounting::Unaccounted;
use tresor_coordinator_state::command::SweepPart;
use tresor_coordinator_state::conditions::StoreFinding;
use tresor_coordinator_state::damage::DAMAGE_FORM;
use tresor_coordinator_state::integrity::Risk;
use tresor_coordinator_state::observations::Observation;
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_state::work::SweepJob;
use tresor_proto::damage::{FrameAt, Span};
use tresor_proto::protocol_level::INTEGRITY;

use super::*;
use crate::capabilities::is_too_old;

fn upgraded() -> World {
    let mut world = World::new();
    for to in world.state.marks().form + 1..=DAMAGE_FORM {
        world.done(Command::RaiseVersion { to });
    }
    world
}

#[test]
fn no_point_expires_while_a_takeover_may_have_missed_its_hold() {
    let mut world = upgraded();
    let item = world.item(10, VAULT, Some(POLICY));
    world.points(
        item,
        &["2026-02-01T00:00:00Z", "2026-02-02T00:00:00Z", "2026-02-03T00:00:00Z"],
    );
    let expired = |world: &World| expired_points(&world.state, &world.plans, &mut Cursor::default(), world.now);
    assert_eq!(world.all(expired(&world)), 1);
    world.now = world.now.plus(UNDO_MS);
    let decided_before = expired(&world);

    let unaccounted = Unaccounted {
        is_incomplete: true,
        ..Unaccounted::default()
    };
    world.done(Command::Observe(Observation::Unaccounted(VAULT, Tagged(unaccounted))));
    assert_eq!(expired(&world), []);
    assert_eq!(world.all(decided_before), 1);
    assert_eq!(world.state.points().len(), 3);

    world.done(Command::AcceptRisk {
        vault: VAULT,
        risk: Risk::Loss,
    });
    world.all(expired(&world));
    assert_eq!(world.state.points().len(), 2);
}

#[test]
fn an_expired_point_is_not_purged_while_all_newer_ones_are_damaged() {
    let mut world = upgraded();
    let item = world.item(10, VAULT, Some(POLICY));
    let times = [
        "2026-02-01T00:00:00Z",
        "2026-02-02T00:00:00Z",
        "2026-02-03T00:00:00Z",
        "2026-02-04T00:00:00Z",
    ];
    world.points(item, &times[..3]);
    let expired = |world: &World| expired_points(&world.state, &world.plans, &mut Cursor::default(), world.now);
    assert_eq!(world.all(expired(&world)), 1);
    let points = Vec::from_iter(world.state.points_of(item));
    world.done(Command::ReportFindings {
        vault: VAULT,
        harmed: points[..2].to_vec(),
    });
    world.now = world.now.plus(UNDO_MS);
    world.all(expired(&world));
    assert!(world.state.points().contains(&points[2]));

    world.points(item, &times);
    world.all(expired(&world));
    assert!(!world.state.points().contains(&points[2]));
}

#[test]
fn only_an_upgraded_worker_collects_garbage_in_a_vault_with_lost_data() {
    let mut world = upgraded();
    let (released, new) = (world.ready_worker("released"), world.ready_worker("new"));
    world.done(Command::Observe(Observation::ProtocolLevel(new, INTEGRITY)));
    let work = Work::Sweep(SweepJob {
        begin: 1,
        part: SweepPart::Delete,
    });
    let job = JobSpec::at_once(VAULT, work, world.now);
    assert!(!is_too_old(&world.state, released, &job));

    let frame = FrameAt {
        cluster: 1,
        session: 2,
        part: 0,
        pack: 0,
        offset: 64,
    };
    world.done(Command::NoteStore {
        vault: VAULT,
        store: 0,
        finding: StoreFinding::Corrupt([Span::of_frame(frame)].into_iter().collect()),
    });
    assert!(is_too_old(&world.state, released, &job));
    assert!(!is_too_old(&world.state, new, &job));
}
