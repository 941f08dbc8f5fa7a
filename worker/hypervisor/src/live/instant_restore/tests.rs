#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::BTreeSet;
use std::fs::File;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixListener;
use tokio::task::JoinHandle;
use tresor_storage::ids::ChunkId;
use tresor_storage::manifest::ManifestDisk;
use tresor_storage::recipe::Root;
use tresor_vocabulary::ids::JobId;
use tresor_worker_pipeline::restore::place_disks;

use super::*;
use crate::live::bare_qemu::BareQemu;
use crate::processes::Processes;

const MIB: u64 = 1 << 20;
const SIZE: u64 = 8 * MIB;
/// The progress of a played QEMU that has no stream job.
const NO_JOB: u64 = u64::MAX;

/// A machine that a person has started, with one image. `room` is the folder of the process that serves the point, and `device` the file system of the image.
fn moving(room: &Path, image: &Path, device: u64) -> InstantRestore {
    let machine = BareQemu::new(&room.join("qmp"));
    let notes = InstantRestoreState {
        machine: machine.machine(),
        name: String::from("web"),
        socket: room.join("point"),
        images: vec![Overlay {
            disk: String::from("vda"),
            path: image.to_owned(),
            size: SIZE,
            below: overlay::below("/run/point", "vda"),
            is_whole: false,
            was_there: false,
            secret: None,
        }],
        is_prepared: true,
        device,
        has_started: true,
        is_by_hand: true,
        is_flushing: false,
        has_new_server: false,
    };
    let moving = InstantRestore::new(&room.join(NOTES), Arc::new(machine), notes);
    moving.save().unwrap();
    moving
}

#[tokio::test]
async fn an_image_whose_file_system_is_not_mounted_still_needs_its_point() {
    let folder = tempfile::tempdir().unwrap();
    let image = folder.path().join("vda.qcow2");
    let here = std::fs::metadata(folder.path()).unwrap().dev();

    // Somebody has removed it.
    let mut removed = moving(folder.path(), &image, here);
    assert!(!is_needed(folder.path()));
    assert_eq!(removed.next().await.unwrap(), Step::Done);

    // Where its folder was, there is another file system now.
    let mut unmounted = moving(folder.path(), &image, here + 1);
    assert!(is_needed(folder.path()));
    assert_eq!(unmounted.next().await.unwrap(), Step::Wait);
}

/// QEMU, as far as it says what its machine does, and how many bytes of an image it has moved.
async fn tell(listener: UnixListener, image: PathBuf, status: &'static str, moved: Arc<AtomicU64>) {
    let answer = |order: &str| -> Value {
        let order: Value = serde_json::from_str(order).unwrap();
        match order["execute"].as_str().unwrap() {
            "query-status" => json!({ "status": status }),
            "query-block" => {
                let inserted = json!({ "node-name": "disk", "file": image, "drv": "qcow2", "ro": false, "image": { "virtual-size": SIZE } });
                json!([{ "device": "", "qdev": "vda", "removable": false, "inserted": inserted }])
            }
            "query-named-block-nodes" => json!([]),
            "block-job-cancel" => {
                moved.store(NO_JOB, Ordering::Relaxed);
                json!({})
            }
            "query-block-jobs" if moved.load(Ordering::Relaxed) == NO_JOB => json!([]),
            "block-stream" => {
                moved.store(0, Ordering::Relaxed);
                json!({})
            }
            "query-block-jobs" => {
                json!([{ "device": "tresor-pull-vda", "offset": moved.load(Ordering::Relaxed), "len": SIZE }])
            }
            _ => json!({}),
        }
    };
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let (reader, mut writer) = stream.into_split();
        let mut orders = BufReader::new(reader).lines();
        writer.write_all(b"{}\n").await.unwrap();
        while let Ok(Some(order)) = orders.next_line().await {
            let answer = json!({ "return": answer(&order) });
            writer.write_all(format!("{answer}\n").as_bytes()).await.unwrap();
        }
    }
}

/// Starts such a QEMU, with an image that stands on the point.
fn play(folder: &Path, status: &'static str, moved: &Arc<AtomicU64>) -> (JoinHandle<()>, InstantRestore) {
    let image = folder.join("vda.qcow2");
    let below = overlay::below("/run/point", "vda");
    overlay::write(&File::create(&image).unwrap(), SIZE, &below, &[], None).unwrap();
    let listener = UnixListener::bind(folder.join("qmp")).unwrap();
    let telling = tokio::spawn(tell(listener, image.clone(), status, Arc::clone(moved)));
    (telling, moving(folder, &image, 0))
}

#[tokio::test]
async fn a_disk_counts_as_far_as_it_was_moved_and_never_goes_back() {
    let folder = tempfile::tempdir().unwrap();
    let moved = Arc::new(AtomicU64::new(0));
    let (_, mut moving) = play(folder.path(), "running", &moved);
    // Before the third look QEMU begins again. And whatever it says, the disk has no more bytes than its own.
    for (now, counted) in [(0, 0), (3 * MIB, 3 * MIB), (MIB, 3 * MIB), (9 * MIB, SIZE)] {
        moved.store(now, Ordering::Relaxed);
        assert_eq!(moving.next().await.unwrap(), Step::Wait);
        assert_eq!((moving.done(), moving.total()), (counted, SIZE));
    }
}

#[tokio::test]
async fn no_stream_job_stays_if_an_image_is_detached_during_a_poll() {
    let folder = tempfile::tempdir().unwrap();
    let moved = Arc::new(AtomicU64::new(NO_JOB));
    let (_, mut moving) = play(folder.path(), "running", &moved);
    let step = moving.next().await.unwrap();
    make_whole(&folder.path().join("vda.qcow2"));
    moving.act(step).await.unwrap();
    assert_eq!(moved.load(Ordering::Relaxed), 0, "the poll has started a job");
    assert_eq!(moving.next().await.unwrap(), Step::Done);
    assert_eq!(moved.load(Ordering::Relaxed), NO_JOB);
}

/// libvirt shows a machine already while it starts it.
#[tokio::test]
async fn a_machine_whose_start_was_seen_and_failed_is_started_again() {
    let folder = tempfile::tempdir().unwrap();
    let (starting, mut moving) = play(folder.path(), "starting up", &Arc::default());
    moving.notes.has_started = false;
    moving.serves_anew().unwrap();
    moving.next().await.unwrap();
    assert!(moving.notes.has_new_server, "QEMU may have connected to the old one");

    starting.abort();
    assert!(starting.await.unwrap_err().is_cancelled());
    assert_eq!(moving.next().await.unwrap(), Step::Start);
}

#[tokio::test]
async fn a_machine_that_only_a_person_can_start_again_is_not_ended() {
    let folder = tempfile::tempdir().unwrap();
    let mut moving = moving(folder.path(), &folder.path().join("vda.qcow2"), 0);
    let refused = moving.act(Step::Restart).await.unwrap_err();
    assert!(matches!(refused.component(), Some(LiveError::Halted(_))), "{refused}");
    assert!(moving.notes.has_started, "nobody waits for libvirt to start it");
}

#[test]
fn a_machine_starts_at_once_with_qcow2_disks_in_a_folder_with_a_short_path() {
    let place = |folder: &str, format| place(Path::new(folder), format, PointId([0xab; 16]));
    let socket = place("/vm/web/", Some(DiskFormat::Qcow2)).unwrap();
    assert_eq!(socket, Path::new("/vm/web/.tresor-abababababababab"));
    let refused = place("/vm/web/", Some(DiskFormat::Raw)).unwrap_err();
    assert!(refused.hint().unwrap().contains("--format"), "{refused}");
    let long = place(&"/long".repeat(20), Some(DiskFormat::Qcow2));
    assert!(matches!(long, Err(LiveError::LongPath(_))), "{long:?}");
}

/// An image that stands on nothing, as each disk is one day.
fn make_whole(image: &Path) {
    let made = Command::new("qemu-img")
        .args(["create", "-q", "-f", "qcow2"])
        .arg(image)
        .arg(SIZE.to_string())
        .status();
    assert!(made.unwrap().success());
}

/// Plans a machine that a person starts, with two disks in a folder.
async fn plan_by_hand(folder: &Path) -> Result<InstantRestore, WorkerError> {
    let disk = |name: &str| ManifestDisk {
        name: name.to_owned(),
        root: Root {
            id: ChunkId([0; 32]),
            size: SIZE,
            depth: 0,
            child: None,
        },
        source_kind: String::new(),
        source_format: String::new(),
        sector_size: None,
    };
    let disks = ["vda", "vdb"].map(disk);
    let placed = place_disks(disks.iter().collect(), folder, Some(DiskFormat::Qcow2));
    let machine = BareQemu::new(&folder.join("qmp"));
    let named = ("web", Some(machine.machine()));
    let socket = folder.join("point");
    InstantRestore::plan(&folder.join(NOTES), Arc::new(machine), named, &placed, &socket).await
}

#[tokio::test]
async fn only_disks_that_stand_on_this_point_are_those_of_an_earlier_start() {
    let folder = tempfile::tempdir().unwrap();
    let [vda, vdb] = ["vda.qcow2", "vdb.qcow2"].map(|name| folder.path().join(name));
    let stand = |image: &Path, disk: &str, socket: &str| {
        let below = overlay::below(folder.path().join(socket).to_str().unwrap(), disk);
        overlay::write(&File::create(image).unwrap(), SIZE, &below, &[], None).unwrap();
    };
    assert!(!plan_by_hand(folder.path()).await.unwrap().is_prepared());

    // One was made, and nobody has heard of it. All the same, only a person removes it.
    stand(&vda, "vda", "point");
    let mut planned = plan_by_hand(folder.path()).await.unwrap();
    assert!(!planned.is_prepared());
    planned.abandon().await.unwrap();
    assert!(vda.exists());

    // A person may have started QEMU with both.
    stand(&vdb, "vdb", "point");
    assert!(plan_by_hand(folder.path()).await.unwrap().is_prepared());

    // One of another point, and disks that are complete.
    stand(&vdb, "vdb", "other");
    let refused = plan_by_hand(folder.path()).await.map(drop).unwrap_err();
    assert!(refused.to_string().contains("vdb.qcow2 exists already"), "{refused}");
    for image in [&vda, &vdb] {
        make_whole(image);
    }
    let refused = plan_by_hand(folder.path()).await.map(drop).unwrap_err();
    assert!(refused.to_string().contains("vda.qcow2 exists already"), "{refused}");
}

/// A worker can be killed between making a machine and noting that.
#[tokio::test]
async fn images_that_a_machine_has_stay_when_its_start_is_cancelled() {
    let folder = tempfile::tempdir().unwrap();
    let image = folder.path().join("vda.qcow2");
    let (qemu, mut moving) = play(folder.path(), "running", &Arc::default());
    moving.notes.is_prepared = false;
    assert!(!moving.abandon().await.unwrap());
    assert!(image.exists() && moving.is_prepared());
    assert!(is_needed(folder.path()), "the point goes on being served");

    // Nobody has it any more.
    qemu.abort();
    std::fs::remove_file(folder.path().join("qmp")).unwrap();
    moving.notes.is_prepared = false;
    assert!(moving.abandon().await.unwrap());
    assert!(!image.exists());
}

/// The worker, or its cluster, can go away between the last byte and the report.
#[tokio::test]
async fn an_attempt_that_came_to_its_end_is_known_until_its_job_has_ended() {
    let folder = tempfile::tempdir().unwrap();
    let process = (JobId(7), PointId([5; 16]));
    let room = Processes::open(folder.path()).unwrap().begin(process).unwrap();
    let image = folder.path().join("vda.qcow2");
    make_whole(&image);
    let mut moving = moving(&room, &image, 0);
    assert!(!moving.is_complete());
    assert_eq!(moving.next().await.unwrap(), Step::Done);

    // Nothing needs the point, and its process is dead.
    assert!(!is_needed(&room));
    let left = crate::processes::left(folder.path()).await.unwrap();
    assert_eq!(left, BTreeSet::from([JobId(7)]));
    let hypervisor = Arc::new(BareQemu::new(&room.join("qmp")));
    let next = InstantRestore::load(&room.join(NOTES), hypervisor).await.unwrap();
    assert!(next.unwrap().is_complete());
}

#[test]
fn a_machine_whose_job_was_given_up_is_known_by_where_it_finds_its_point() {
    let folder = tempfile::tempdir().unwrap();
    let (image, notes) = (folder.path().join("vda.qcow2"), folder.path().join("next"));
    let inherit = |name: &str, socket: &str, is_by_hand| {
        let mut known = moving(folder.path(), &image, 0);
        known.notes.is_by_hand = is_by_hand;
        known.inherit(&notes, (name, &folder.path().join(socket)))
    };
    assert_eq!(inherit("web", "point", false).unwrap().file, notes);
    assert!(inherit("web-2", "point", false).is_none());
    assert!(inherit("web-2", "point", true).is_some(), "by hand it has no name");
    assert!(inherit("web", "other", true).is_none());
}
