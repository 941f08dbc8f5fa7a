//! Space is freed while backups run, and nothing that a point needs is lost.

mod backup_copies;
mod intruder;
mod mixed;
mod removals;
mod rules;
mod seeded;
mod seeded_stores;
mod stores;
mod stories;

use std::ops::Range;
use std::sync::Arc;

use tresor_coordinator::state::command::{Command, SweepPart, SweepSpec, VerifyOutcome};
use tresor_coordinator::state::entry::Actor;
use tresor_proto::damage::{Damage, FrameAt, Span};
use tresor_storage::ids::PackId;
use tresor_storage::seal::FrameKind;
use tresor_storage::vault::names;
use tresor_tests::disk::Disk;
use tresor_tests::random::Random;
use tresor_tests::sweeps::{Cluster, Due, How, STILL};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::rule::{Rule, without};

/// As [`STILL`], but what is needed of struck packs is moved. So packs are struck, too, of which something is needed.
const MOVING: SweepSpec = SweepSpec {
    moves_max: u64::MAX,
    ..STILL
};
/// Small packs that are struck together, although points need them.
const SMALL_TOGETHER: usize = 4;
/// Steps of a cycle that finds nothing new.
const STEPS_OF_CYCLE: usize = 16;
const DAY: i64 = 24 * 3600 * 1000;

/// Runs a story in this thread.
fn run<T>(story: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.unwrap().block_on(story)
}

/// As [`run`], but the clock jumps to the next moment at which something happens. So a slow store costs no time.
fn run_at_once<T>(story: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).build();
    runtime.unwrap().block_on(story)
}

/// Tells a story twice: with all rules it loses nothing, and without one it does. The story returns what is lost.
fn needs(rule: Rule, story: impl AsyncFn() -> Option<String>) {
    assert_eq!(run(Box::pin(story())), None, "with all rules");
    let lost = without(rule, || run(Box::pin(story())));
    assert!(lost.is_some(), "nothing is lost without the rule {rule:?}");
}

/// A disk that has nothing in common with one of another number.
fn disk(number: u64) -> Disk {
    of_parts(&[(number, 256 << 10)])
}

/// A disk of several parts, each with a number and a length. Equal numbers are equal bytes.
fn of_parts(parts: &[(u64, usize)]) -> Disk {
    let mut disk = Disk::empty(0);
    for (number, length) in parts {
        disk.bytes.extend(Random::seeded(*number).bytes(*length));
    }
    disk
}

/// Makes points of other disks, whose packs are so small that a cycle strikes them together with one more.
async fn make_small_packs(cluster: &Arc<Cluster>) {
    for number in 1..SMALL_TOGETHER as u64 {
        let item = cluster.protects();
        cluster.backs_up(item, &disk(1000 + number), How::default()).await;
    }
}

fn forget(cluster: &Cluster, point: PointId) {
    let (vault, points) = (cluster.ground.stage.id(), vec![point]);
    cluster.log.does(Command::ForgetPoints { vault, points });
}

/// Does the next step of a cycle. As long as its list does not count, the leader ends it if that fails.
async fn do_next(cluster: &Arc<Cluster>) -> Result<(), String> {
    let has_counted = cluster.due() == Due::Parts(vec![SweepPart::Delete]);
    let done = cluster.does_next().await;
    if let Err(why) = &done
        && !has_counted
        && cluster.due() != Due::Ends
    {
        let vault = cluster.ground.stage.id();
        let begin = cluster.log.read(|state| {
            let cycle = state.sweeps().get(&vault).and_then(|row| row.cycle.as_ref());
            cycle.map(|cycle| cycle.begin)
        });
        if let Some(begin) = begin {
            let why = why.clone();
            cluster.log.does(Command::EndSweep { vault, begin, why });
        }
    }
    done
}

/// Changes one of several disks. Returns which.
fn write_somewhere(random: &mut Random, disks: &mut [(ItemId, Disk)]) -> usize {
    let at = random.below(disks.len() as u64) as usize;
    for _ in 0..1 + random.below(3) {
        disks[at].1.scribble(random);
    }
    // What was there once comes back, while its packs are struck.
    if random.one_in(4) {
        let from = random.below(disks.len() as u64) as usize;
        let bytes = disks[from].1.bytes.clone();
        disks[at].1.bytes = bytes;
    }
    at
}

/// Gives one of these points up, if the log has any.
fn remove_some_point(random: &mut Random, cluster: &Cluster, points: &[PointId]) -> Option<PointId> {
    let logged = cluster.points();
    let points = points.iter().copied().filter(|point| logged.contains(point));
    let points: Vec<PointId> = points.collect();
    if points.is_empty() {
        return None;
    }
    let point = *random.pick(&points);
    let (vault, points) = (cluster.ground.stage.id(), vec![point]);
    // The log may refuse either, because a backup follows the point.
    if random.one_in(2) {
        let forgotten = Command::ForgetPoints { vault, points };
        let _ = cluster.log.asks(Actor::Cluster, forgotten);
        return Some(point);
    }
    let hidden = Command::HidePoints {
        points: points.clone(),
        by_retention: false,
    };
    let _ = cluster.log.asks(Actor::Cluster, hidden);
    cluster.log.passes(8 * DAY);
    let _ = cluster.log.asks(Actor::Cluster, Command::GiveUpPoints { points });
    Some(point)
}

/// Damages frames of a pack in the store. Returns where.
fn flip_bits(cluster: &Cluster, pack: PackId, frames: &[Range<usize>]) -> Damage {
    let (stage, name) = (&cluster.ground.stage, names::pack(pack));
    let mut bytes = stage.memory.objects()[&name].to_vec();
    for frame in frames {
        bytes[frame.end - 1] ^= 1;
    }
    stage.memory.replace(&name, bytes);
    let spans = frames.iter().map(|frame| {
        Span::of_frame(FrameAt {
            cluster: pack.writer.cluster.0,
            session: pack.writer.session.0,
            part: pack.writer.part.0,
            pack: pack.seq,
            offset: frame.start as u32,
        })
    });
    spans.collect()
}

/// A verify finds damage, and points that it harms.
fn tell_damage(cluster: &Cluster, damage: Damage, harmed: Vec<PointId>) {
    cluster.verifies(VerifyOutcome {
        counts: Counts::default(),
        harmed,
        findings: damage.spans().len() as u64,
        is_all: false,
        damage,
        damage_is_all: false,
    });
}

/// A verify finds that all data frames of a pack are damaged.
fn damage_pack(cluster: &Cluster, pack: PackId) {
    let frames = cluster.ground.stage.frames(pack, FrameKind::Data);
    let damage = flip_bits(cluster, pack, &frames);
    tell_damage(cluster, damage, Vec::new());
}
