//! A real guest with the real guest agent, under a real libvirt: backed up while it runs, by the rights that the shipped units give, and whatever becomes of the
//! backup. Its disks have what its file systems were frozen with, and a machine that is made of them starts.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use tresor_testkit::released::FIRST;
use tresor_tests::disk::Disk;
use tresor_tests::random::Random;
use tresor_tests::vault::Stage;

use super::host::{Host, IMAGES, RESTORING, WORKER, kill_inside, said, until_the_host};
use super::program::{Process, Ran, command, start_from_now_on, until};

const ITEM: [&str; 2] = ["--item", "web"];
/// Where scratch files go, if the settings say so.
const SCRATCH: &str = "/var/lib/tresor-scratch";
/// How long a guest is held at most beside what its agent needs, milliseconds. Emulated processors make single backups slower.
const HELD_MAX: u64 = 1000;

/// Has QEMU carry out a command for people. Answers what it said.
fn ask_qemu(socket: &Path, command: &str) -> String {
    let mut stream = UnixStream::connect(socket).unwrap();
    let arguments = serde_json::json!({ "command-line": command });
    let order = serde_json::json!({ "execute": "human-monitor-command", "arguments": arguments });
    write!(stream, "{{\"execute\":\"qmp_capabilities\"}}{order}").unwrap();
    let lines = BufReader::new(stream).lines();
    let answers = lines.map(|line| serde_json::from_str::<serde_json::Value>(&line.unwrap()).unwrap());
    let mut answers = answers.filter_map(|answer| answer.get("return").cloned());
    answers.nth(1).unwrap().as_str().unwrap().to_owned()
}

#[test]
#[ignore = "long tier"]
fn long_a_real_guest_is_backed_up_while_it_runs_and_starts_again_from_its_point() {
    let Some(host) = Host::or_skipped() else {
        return;
    };
    // Only bitmaps in images go on above a snapshot.
    let settings = "[machines]\nbitmaps = \"images\"\n";
    std::fs::write(host.path("/var/lib/tresor/config.toml"), settings).unwrap();
    host.start_guest();
    let (first, read) = host.back_up(["--machine", "web"]);
    assert_eq!(read, ["it is the first backup"; 2]);
    let shown = host.json(WORKER, &["point", "show", &first]);
    assert_eq!(shown["consistency"], "filesystem", "{shown}");
    let reads_changes = |what: &str| {
        let (point, read) = host.back_up(ITEM);
        assert_eq!(read, ["changes"; 2], "{what}");
        assert!(!host.is_frozen() && !host.has_job(), "{what}");
        point
    };
    let second = reads_changes("at once");
    // The guest notes each freeze before, and each thaw after it: so the disk is that of a frozen guest.
    let frozen = host.file_in(&second, "vda", "/frozen");
    assert_eq!(frozen.lines().last(), Some("freeze"), "{frozen}");
    // It writes each number to the first disk, and then to the second one.
    let count = |disk| -> u64 { host.file_in(&second, disk, "/count").trim().parse().unwrap() };
    let (vda, vdb) = (count("vda"), count("vdb"));
    assert!(vda == vdb || vda == vdb + 1, "{vda} and {vdb} are of two moments");

    // The freeze of another program outlasts a backup.
    host.virsh(&["domfsfreeze", "web"]);
    let (point, _) = host.back_up(ITEM);
    assert!(host.is_frozen());
    host.virsh(&["domfsthaw", "web"]);
    assert_eq!(host.json(WORKER, &["point", "show", &point])["consistency"], "crash");

    // From now on scratch files are in a folder of their own, as the manual makes it.
    let settings = format!("{settings}scratch = \"{SCRATCH}\"\n");
    std::fs::write(host.path("/var/lib/tresor/config.toml"), settings).unwrap();

    // The worker dies while the guest is held: it goes on, and no job is left.
    let (freezes, thaws) = (host.told("freeze"), host.told("thaw"));
    let backup = host.tresor(WORKER, &["backup", "--item", "web"]).spawn().unwrap();
    until("the guest is being frozen", || {
        (host.told("freeze") > freezes).then_some(())
    });
    kill_inside(backup);
    until("the guest goes on", || {
        (host.told("thaw") > thaws && !host.is_frozen()).then_some(())
    });
    until_the_host("the job has ended", || (!host.has_job()).then_some(()));
    reads_changes("after a worker that was killed");

    let snapshot = [
        "snapshot-create-as",
        "web",
        "one",
        "--disk-only",
        "--atomic",
        "--no-metadata",
    ];
    host.virsh(&snapshot);
    reads_changes("above a snapshot");
    for target in ["vda", "vdb"] {
        host.virsh(&["blockcommit", "web", target, "--active", "--pivot", "--wait"]);
    }
    reads_changes("after its commit");

    // Whoever reverts the machine to an internal snapshot does it as the manual says.
    host.virsh(&["snapshot-create-as", "web", "before"]);
    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/guides/machines.md");
    let manual = std::fs::read_to_string(manual).unwrap();
    for order in ["tresor worker clean --machine MACHINE", "virsh snapshot-revert MACHINE"] {
        let order = manual.lines().find(|line| line.starts_with(order)).unwrap();
        let order = order.replace("MACHINE", "web").replace("SNAPSHOT", "before");
        said(&mut host.inside("sh", &["-c", &format!("PATH=/run/bin:$PATH; {order}")]));
    }
    assert_eq!(host.virsh(&["checkpoint-list", "web", "--name"]).trim(), "");
    host.until_it_answers("web");
    let (last, read) = host.back_up(ITEM);
    assert_eq!(read, ["the dirty bitmap is missing or broken"; 2]);

    let folder = format!("{IMAGES}/web-2");
    host.json(
        RESTORING,
        &["restore", &last, "--machine", "web-2", "--to", &folder, "--start"],
    );
    host.until_it_answers("web-2");
    let own = host.virsh(&["domblklist", "web-2"]);
    assert!(own.contains("web-2/vda") && own.contains("web-2/vdb"), "{own}");

    // The node of one command learns the VM's host only from its worker's first report.
    host.virsh(&["destroy", "web"]);
    host.json(RESTORING, &["restore", "web", "--in-place"]);
    assert!(host.virsh(&["domblklist", "web"]).contains(&format!("{IMAGES}/web.")));

    let left = std::fs::read_dir(host.path(SCRATCH)).unwrap().count();
    assert_eq!(left, 0, "scratch files are left");
    let held = host.held.take();
    #[expect(clippy::print_stderr, reason = "a number for whoever wants to know")]
    {
        eprintln!("the guest was held while its backups began, in ms: {held:?}");
    }
    assert!(held.iter().any(|held| *held <= HELD_MAX), "{held:?}");
}

#[test]
#[ignore = "long tier"]
fn long_a_real_qemu_without_libvirt_is_backed_up_while_it_runs() {
    const MIB: usize = 1 << 20;
    let Some(host) = Host::or_skipped() else {
        return;
    };
    // QEMU's group may change what is in this folder, and the user tresor belongs to it.
    let folder = [
        "-d",
        "-o",
        "libvirt-qemu",
        "-g",
        "libvirt-qemu",
        "-m",
        "770",
        "/run/web",
    ];
    said(&mut host.inside("install", &folder));
    let image = "/run/web/vda.qcow2";
    said(&mut host.as_qemu("qemu-img", &["create", "-q", "-f", "qcow2", image, "64M"]));
    said(&mut host.as_qemu("qemu-io", &["-f", "qcow2", "-c", "write -P 1 0 8M", image]));
    // It finds nothing to start from, and QEMU writes in its place.
    let machine = [
        "-nodefaults",
        "-display",
        "none",
        "-accel",
        "tcg",
        "-m",
        "64",
        "-blockdev",
        "driver=file,node-name=file,filename=/run/web/vda.qcow2",
        "-blockdev",
        "driver=qcow2,node-name=disk,file=file",
        "-device",
        "virtio-blk-pci,id=vda,drive=disk",
        "-qmp",
        "unix:/run/web/qmp,server=on,wait=off",
    ];
    let log = host.folder.path().join("qemu.txt");
    let _qemu = Process::start(host.as_qemu("qemu-system-x86_64", &machine), &log);
    let socket = host.path("/run/web/qmp");
    until("QEMU listens", || UnixStream::connect(&socket).ok());

    host.json(WORKER, &["vault", "create", "main"]);
    host.json(WORKER, &["item", "protect", "web", "--qmp", "/run/web/qmp"]);
    let (_, read) = host.back_up(ITEM);
    assert_eq!(read, ["it is the first backup"]);
    let write = "qemu-io -d /machine/peripheral/vda/virtio-backend \"write -P 2 1M 64k\"";
    assert_eq!(ask_qemu(&socket, write), "");
    let (point, read) = host.back_up(ITEM);
    assert_eq!(read, ["changes"]);

    let mut disk = vec![0; 64 * MIB];
    disk[..8 * MIB].fill(1);
    disk[MIB..MIB + (64 << 10)].fill(2);
    let back = std::fs::read(host.restore(&point, "vda")).unwrap();
    assert!(back == disk, "the disk is another one");
    let status = ask_qemu(&socket, "info status");
    assert!(status.contains("running"), "{status}");
    let mut left = std::fs::read_dir(host.path("/run/web")).unwrap();
    assert!(
        left.all(|file| ["vda.qcow2", "qmp"]
            .map(Into::into)
            .contains(&file.unwrap().file_name())),
        "files of a backup are left"
    );
}

#[tokio::test]
#[ignore = "long tier"]
async fn long_the_first_release_restores_a_point_with_files() {
    let first = FIRST.program();
    let mut stage = Stage::new().await;
    // Also one that is longer than a chunk.
    stage.files = [("domain.xml", 5000), ("nvram", 600_000)]
        .map(|(name, length)| (name.to_owned(), bytes::Bytes::from(vec![7; length])))
        .into();
    let disk = Disk::random(&mut Random::seeded(1), 3 << 20);
    let made = stage.back_up(&[("vda", &disk)], None).await.unwrap();
    assert!(made.manifest.attachments.len() > 2);

    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("store");
    for (name, object) in stage.memory.objects() {
        let path = store.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, object).unwrap();
    }
    let at = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    std::fs::write(at("passphrase"), "a passphrase").unwrap();
    let (url, passphrase, back) = (format!("file://{}", at("store")), at("passphrase"), at("vda.raw"));
    start_from_now_on(Some(&first));
    let restore = [
        "restore",
        "machine",
        "--store",
        &url,
        "--passphrase-file",
        &passphrase,
        "--to",
        &back,
    ];
    let ran = Ran::new(&restore, command(folder.path(), None, &restore).output().unwrap());
    assert_eq!(ran.code, 0, "{ran}");
    assert!(std::fs::read(back).unwrap() == disk.bytes, "the disk is another one");
}
