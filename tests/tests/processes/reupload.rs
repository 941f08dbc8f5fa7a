//! A worker is killed in the middle of a large disk, and another one begins again: nothing that was indexed by then is stored again.
//!
//! Counted by the packs in the store: their footers say what each attempt put, and the database of the one owner of slots says what was indexed when the
//! worker died. So the goal, less than one pack stored again of those that were indexed, is held by none at all.

use std::collections::BTreeSet;
use std::path::PathBuf;

use tresor_storage::bounds::{PACK_MAX, PACK_TARGET, PACKS_IN_FLIGHT};
use tresor_storage::ids::ChunkId;
use tresor_vocabulary::ids::SessionId;

use super::cluster::{Cluster, Place};
use super::program::until_just_now;

/// Six packs and a half.
const DISK: usize = 208 << 20;
/// Packs that are put when the worker dies: two at most of them are not in the index.
const PACKS: usize = 4;

#[test]
#[ignore = "long tier"]
fn long_what_was_indexed_before_a_worker_was_killed_is_not_stored_again() {
    let mut cluster = Cluster::start(1);
    // One that answers for all slots and reads no disk, two that read disks and answer for none.
    let here = Place {
        ip: String::new(),
        namespace: None,
    };
    cluster.add_worker_at("w0", &here, &["--no-jobs"]);
    cluster.add_worker_at("w1", &here, &["--no-slots"]);
    cluster.add_worker_at("w2", &here, &["--no-slots"]);
    cluster.make_vault();

    // What it costs when nobody dies.
    cluster.fill("calm", 1, DISK);
    let job = cluster.begin_backup("calm");
    cluster.job_is(job, "done");
    let (undisturbed, packs) = (cluster.pack_bytes(), cluster.packs());

    let bytes = cluster.fill("web", 2, DISK);
    let job = cluster.begin_backup("web");
    until_just_now("packs are put", || (cluster.packs() >= packs + PACKS).then_some(()));
    cluster.pause(&["w1", "w2"]);
    let attempt = cluster.job(job).attempts.last().unwrap().clone();
    assert_eq!(cluster.manifests().len(), 1, "the backup is over already");
    let other = if attempt.worker == "w1" { "w2" } else { "w1" };
    cluster.kill(&attempt.worker);

    // What the owner took and acknowledged, as its disk has it. It keeps its slots when it comes back.
    cluster.kill("w0");
    let indexed = {
        let copy = cluster.path("copy");
        copy_folder(&cluster.slots_folder("w0"), &copy.join("slots"));
        let indexed = cluster.stored().known_by("copy");
        std::fs::remove_dir_all(copy).unwrap();
        indexed
    };
    let put = cluster.stored().packs();
    cluster.restart_worker("w0");
    cluster.slots_are_held();
    cluster.resume(other);
    let done = cluster.job_is(job, "done");
    assert_eq!(done.attempts.len(), 2, "{:?}", done.attempts);
    assert_eq!(done.attempts[1].worker, other);

    let all = cluster.stored().packs();
    let (first, second) = (SessionId(done.attempts[0].epoch), SessionId(done.attempts[1].epoch));
    let of = |session| all.iter().filter(move |(id, _)| id.writer.session == session);
    assert!(
        of(first).all(|(id, _)| put.contains_key(id)),
        "the first attempt put something after its worker was killed"
    );
    let again: BTreeSet<ChunkId> = of(second).flat_map(|(_, pack)| pack.ids.iter().copied()).collect();
    let (mut whole, mut lost_bytes) = (0, 0);
    for (id, pack) in of(first) {
        let known = indexed.get(id).cloned().unwrap_or_default();
        if known.len() == pack.ids.len() {
            whole += 1;
        } else {
            lost_bytes += pack.bytes;
        }
        let restored: Vec<&ChunkId> = known.intersection(&again).collect();
        assert!(
            restored.is_empty(),
            "{} pieces of pack {id} are stored again",
            restored.len()
        );
    }
    let lost = of(first).count() - whole;
    assert!(
        whole >= PACKS - PACKS_IN_FLIGHT,
        "{whole} packs were indexed, and {lost} were not"
    );
    assert!(lost <= PACKS_IN_FLIGHT, "{lost} packs were put and not indexed");

    // Both attempts, over one that nobody disturbs: what was in flight, and less than a pack besides.
    let disturbed = cluster.pack_bytes() - undisturbed;
    let more = disturbed.saturating_sub(undisturbed);
    #[expect(clippy::print_stderr, reason = "a number of the run, for who looks")]
    {
        eprintln!(
            "{whole} packs were indexed when the worker was killed and {lost} were not ({lost_bytes} bytes); \
             {more} bytes were stored more than the {undisturbed} of a backup that nobody disturbs"
        );
    }
    assert!(
        more <= lost_bytes + PACK_TARGET as u64,
        "{more} bytes were stored again, and {lost_bytes} were in flight"
    );
    assert!(more <= (PACKS_IN_FLIGHT * PACK_MAX + PACK_TARGET) as u64);
    assert_eq!(cluster.points().len(), 2);
    cluster.assert_restores("web", other, &bytes);
}

/// Copies a folder and all that is in it.
pub(super) fn copy_folder(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to: PathBuf = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_folder(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}
