//! Space is freed all the time, while machines are backed up and restored, points go, and processes fail. Every point that is shown restores, and in the end
//! the store has what the points need, and little more.
//!
//! `TRESOR_SEED` replays a run, `TRESOR_CHAOS_ROUNDS` makes it longer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use tonic::Request;
use tonic::transport::Channel;
use tresor_proto::v1;
use tresor_proto::v1::admin_client::AdminClient;

use super::chaos::{Chaos, Fault, begin, number};
use super::cluster::{Cluster, Pace};
use super::program::until;
use super::watch::files;

const COORDINATORS: usize = 3;
const ROUNDS: u64 = 3;
/// Points of each item that stay.
const KEPT: usize = 2;
/// Bytes of packs over those of distinct pieces, when nothing more can go.
const SPACE_MAX: f64 = 1.3;
/// Cycles until nothing changes: one strikes, one moves, and what it moved may go into one pack with others.
const QUIET_AFTER: usize = 6;

/// What frees the space of the vault as far as it can be freed now.
pub(super) const SWEEP: [&str; 5] = ["vault", "sweep", "main", "--now", "--yes"];

/// Ends a thread also when the test fails.
struct Over<'a>(&'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Cluster {
    /// How space is freed in the vault.
    fn sweep(&self) -> v1::Sweep {
        let names = self.coordinators();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let name = String::from("main");
        let call = async |mut client: AdminClient<Channel>, request: Request<v1::GetVaultRequest>| {
            client.get_vault(request).await
        };
        let vault = self.answer(&names, &v1::GetVaultRequest { name }, call);
        vault.sweep.unwrap()
    }

    /// Gives points up at once.
    pub(super) fn forget_points(&self, points: &[String]) {
        let points = points.iter().map(String::as_str).collect();
        self.verb(&[vec!["point", "remove"], points, vec!["--forget", "--yes"]].concat());
    }

    /// Frees space until nothing changes any more.
    pub(super) fn free_all_space(&self) {
        let packs = || {
            let mut packs = files(&self.path("store/packs"));
            packs.sort();
            packs
        };
        for _ in 0..QUIET_AFTER {
            let before = packs();
            self.verb(&SWEEP);
            if packs() == before {
                return;
            }
        }
        panic!("after {QUIET_AFTER} cycles packs still come and go");
    }
}

/// Forgets all points of each item but the newest.
fn forget(chaos: &mut Chaos, made: &mut BTreeMap<String, Vec<String>>, new: Vec<String>) {
    for point in new {
        let (item, _) = &chaos.points[&point];
        made.entry(item.clone()).or_default().push(point);
    }
    let old = made.values_mut().flat_map(|points| {
        let count = points.len().saturating_sub(KEPT);
        points.drain(..count).collect::<Vec<_>>()
    });
    let old: Vec<String> = old.collect();
    if !old.is_empty() {
        chaos.cluster.forget_points(&old);
    }
    for point in &old {
        chaos.points.remove(point);
    }
}

#[test]
#[ignore = "long tier"]
fn long_what_is_shown_restores_while_space_is_freed_and_everything_fails() {
    let seed = tresor_testkit::random::seed(1);
    let rounds = number("TRESOR_CHAOS_ROUNDS", ROUNDS);
    let mut chaos = begin(Cluster::start_paced(COORDINATORS, Pace::Short), None, seed);
    let faults = [
        Fault::KillWorker,
        Fault::PauseWorker,
        Fault::KillLeader,
        Fault::KillWorker,
        Fault::PauseLeader,
        Fault::PauseLong,
    ];
    let mut made = BTreeMap::new();
    let (user, is_over) = (chaos.cluster.user(), AtomicBool::new(false));
    let cycles = std::thread::scope(|scope| {
        let sweeps = scope.spawn(|| {
            let mut cycles = 0;
            while !is_over.load(Ordering::Relaxed) {
                // Some are stopped by what fails. Then the next one goes on.
                cycles += u32::from(user.run(&SWEEP, &[]).code == 0);
            }
            cycles
        });
        let over = Over(&is_over);
        for round in 0..=rounds {
            let now: &[Fault] = if round == 0 { &[] } else { &faults };
            let mut new = chaos.round(now);
            new.extend(chaos.finds_others());
            forget(&mut chaos, &mut made, new);
            chaos.check();
        }
        drop(over);
        sweeps.join().unwrap()
    });
    assert!(cycles > 0, "no cycle came to its end");

    chaos.cluster.free_all_space();
    chaos.finds_others();
    chaos.wait_for_manifests(0);
    chaos.check();
    let cluster = &chaos.cluster;
    let sweep = cluster.sweep();
    assert_eq!(
        (sweep.step.as_str(), sweep.error.as_str(), sweep.waits.len()),
        ("", "", 0),
        "{sweep:?}"
    );
    assert!(sweep.freed > 0, "{sweep:?}");
    assert_eq!(sweep.stored, cluster.pack_bytes(), "the list knows every pack");
    let space = chaos.duplicates();
    #[expect(clippy::print_stderr, reason = "a number of the run, for who looks")]
    {
        eprintln!("packs have {space:.3} of the distinct pieces' bytes after {cycles} cycles (seed {seed})");
    }
    assert!(space <= SPACE_MAX, "{space:.3} of what is needed is stored");
    // Damage would be an exit code of its own.
    let verified = cluster.verb(&["vault", "verify", "main", "--level", "all"]);
    assert_eq!(verified["findings"], 0, "{verified}");
    chaos.cluster.assert_replicas_agree();
}

#[test]
#[ignore = "long tier"]
fn long_a_store_and_its_key_are_enough_after_packs_were_moved() {
    let mut cluster = Cluster::start(1);
    cluster.add_worker("w1");
    cluster.make_vault();
    cluster.slots_are_whole();
    let mut made = Vec::new();
    for seed in 1..=8 {
        let bytes = cluster.fill("web", seed, 2 << 20);
        let job = cluster.begin_backup("web");
        made.push((cluster.job_is(job, "done").point, bytes));
    }
    let (old, kept) = made.split_at(3);
    cluster.forget_points(&old.iter().map(|(point, _)| point.clone()).collect::<Vec<_>>());
    let before = cluster.packs();
    cluster.free_all_space();
    assert!(cluster.packs() < before, "small packs became one");
    assert!(!files(&cluster.path("store/moved")).is_empty());
    until("the manifests of what went are deleted", || {
        (cluster.manifests() == cluster.points()).then_some(())
    });

    // This writes the key.
    cluster.stored();
    let (url, key) = (format!("file://{}", cluster.text("store")), cluster.text("main.key"));
    let target = cluster.text("alone.img");
    for (point, bytes) in kept {
        let restore = ["restore", point, "--to", &target, "--overwrite"];
        cluster.alone(&[&restore[..], &["--store", &url, "--key-file", &key]].concat());
        assert!(std::fs::read(&target).unwrap() == *bytes, "{point}");
    }
}
