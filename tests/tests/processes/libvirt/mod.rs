//! Under a real libvirt, a backup takes nothing away from a machine, and a restored machine is whole. `site` has the machines.
//!
//! The table crosses kinds of disks with what an operator does between backups, and with the state that the machine has at the backup.

mod site;

use std::path::Path;

use site::Kind::{
    self, DataFile, HiddenBase, LuksQcow2, LuksRaw, Network, OldQcow2, Overlay, Qcow2, Raw, Slice, Tuned,
};
use site::{MIB, Machine, Site};
use tresor_testkit::released::{SECOND, THIRD};

use super::host::IMAGES;

const PLAIN: &[Kind] = &[Qcow2, OldQcow2, Overlay, Raw, Tuned];
/// Only these have internal snapshots.
const QCOW2: &[Kind] = &[Qcow2, OldQcow2, Overlay];
const NOTHING_MORE: (&str, &str) = ("", "");

/// What an operator does with a running machine. It runs again afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Between {
    Nothing,
    /// As OpenStack starts a machine.
    UndefineAndDefine,
    CrashAndResize,
    Revert,
    SnapshotsWhileOff,
    ExternalSnapshot,
    SnapshotAndCommit,
    HotPlug,
}

/// Each row says whether the next backup reads only the changes of a disk: with its bitmap in memory, and with its bitmap in its image.
const TABLE: [(Between, &[Kind], bool, bool); 8] = [
    (Between::Nothing, PLAIN, true, true),
    (Between::UndefineAndDefine, PLAIN, false, true),
    (Between::CrashAndResize, PLAIN, false, false),
    (Between::Revert, QCOW2, false, false),
    (Between::SnapshotsWhileOff, QCOW2, false, false),
    (Between::ExternalSnapshot, PLAIN, false, true),
    // A commit writes to the node that has the bitmap.
    (Between::SnapshotAndCommit, PLAIN, true, true),
    (Between::HotPlug, &[Qcow2], true, true),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    Saved,
    Off,
}

fn operate(machine: &mut Machine<'_>, between: Between, state: State) {
    let external = format!("virsh snapshot-create-as $M over{state:?} --disk-only --no-metadata");
    match between {
        Between::Nothing => {}
        Between::UndefineAndDefine => {
            machine.sh(
                "virsh destroy $M; virsh dumpxml $M >$M.xml; virsh undefine $M; virsh define $M.xml; virsh start $M",
            );
        }
        Between::CrashAndResize => {
            // Only a bitmap that was stored once is broken after a crash.
            machine.sh("virsh destroy $M; virsh start $M; kill -KILL $(cat /run/libvirt/qemu/$M.pid)");
            machine.sh("until [ \"$(virsh domstate $M)\" = 'shut off' ]; do sleep 0.1; done; qemu-img resize $M-vda +4M; virsh start $M");
            let (_, bytes) = machine.disks.get_mut("vda").unwrap();
            bytes.resize(bytes.len() + 4 * MIB, 0);
        }
        Between::Revert => {
            let before = machine.disks.clone();
            machine.sh(&format!("virsh snapshot-create-as $M {state:?}"));
            machine.write();
            machine.back_up();
            machine.sh(&format!("virsh snapshot-revert $M {state:?}"));
            machine.disks = before;
        }
        Between::SnapshotsWhileOff => {
            machine.sh(&format!(
                "virsh destroy $M; virsh snapshot-create-as $M {state:?} --no-metadata; {external}; virsh start $M"
            ));
        }
        Between::ExternalSnapshot => drop(machine.sh(&external)),
        Between::SnapshotAndCommit => {
            machine.sh(&external);
            machine.write();
            for target in machine.disks.keys() {
                machine.sh(&format!(
                    "virsh blockcommit $M {target} --active --shallow --pivot --wait"
                ));
            }
        }
        Between::HotPlug => machine.plug(),
    }
}

fn play_the_table(mut site: Site, in_cluster: bool) {
    let machines = TABLE.map(|(between, kinds, ..)| site.define(&format!("{between:?}"), kinds, NOTHING_MORE));
    match in_cluster {
        true => site.join_a_cluster(),
        false => site.install_hook("Nothing"),
    }
    for (defined, (between, kinds, in_memory, in_image)) in machines.into_iter().zip(TABLE) {
        let mut machine = site.start(defined);
        for state in [State::Running, State::Saved, State::Off] {
            let case = format!("{between:?}, {state:?}");
            machine.back_up();
            machine.write();
            operate(&mut machine, between, state);
            machine.write();
            match state {
                State::Running => {}
                State::Saved => drop(machine.sh("virsh managedsave $M")),
                State::Off => {
                    machine.sh("virsh destroy $M");
                    machine.disks.retain(|target, _| target.as_str() < "vdk");
                }
            }
            let (point, read) = machine.back_up();
            if state == State::Running {
                let is_in_image = |kind: &Kind| !in_cluster && matches!(kind, Qcow2 | Overlay | Tuned);
                let expected = kinds
                    .iter()
                    .map(|kind| if is_in_image(kind) { in_image } else { in_memory });
                assert_eq!(read[..kinds.len()], expected.collect::<Vec<_>>(), "{case}");
            }
            let (warnings, _) = machine.assert_restores(&point, &case);
            assert!(!warnings.to_lowercase().contains("warn"), "{case}: {warnings}");
            if state == State::Saved {
                machine.sh("virsh start $M");
            }
        }
        machine.sh("virsh undefine $M --snapshots-metadata");
    }
}

#[test]
#[ignore = "long tier"]
fn long_a_real_qemu_keeps_every_operation_after_backups_in_a_cluster() {
    if let Some(site) = Site::new() {
        play_the_table(site, true);
    }
}

#[test]
#[ignore = "long tier"]
fn long_a_real_qemu_keeps_every_operation_with_the_hook_and_bitmaps_in_images() {
    if let Some(site) = Site::new() {
        play_the_table(site, false);
    }
}

#[test]
#[ignore = "long tier"]
fn long_a_disk_that_only_qemu_can_read_is_backed_up_while_it_runs_and_refused_otherwise() {
    let Some(site) = Site::new() else {
        return;
    };
    for (kind, why) in [
        (HiddenBase, "other backing images"),
        (LuksRaw, "encrypted"),
        (LuksQcow2, "encrypted"),
        (DataFile, "another file"),
        (Slice, "slice"),
        (Network, "on a server"),
    ] {
        let mut machine = site.start(site.define(&format!("{kind:?}"), &[kind], NOTHING_MORE));
        machine.back_up();
        machine.write();
        let (point, read) = machine.back_up();
        assert_eq!(read, [true], "{kind:?}");
        let (warnings, _) = machine.assert_restores(&point, &machine.name);
        let plain = site
            .done(&[
                "restore",
                &point,
                "--to",
                "/run/plain.qcow2",
                "--overwrite",
                "--decrypt",
            ])
            .stderr;
        for warnings in [warnings, plain] {
            assert_eq!(warnings.contains("is not encrypted"), why == "encrypted", "{warnings}");
        }
        for stop in ["virsh managedsave $M", "virsh managedsave-remove $M"] {
            machine.sh(stop);
            let refused = site.run(&["backup", "--machine", &machine.name]);
            let said = format!("{refused}");
            assert!(
                refused.code != 0 && said.contains(why) && said.contains("start the VM"),
                "{said}"
            );
        }
    }
}

#[test]
#[ignore = "long tier"]
fn long_an_encrypted_disk_is_restored_for_its_own_vm_with_its_own_secret() {
    let Some(mut site) = Site::new() else {
        return;
    };
    let defined = site.define("safe", &[LuksRaw, LuksQcow2], NOTHING_MORE);
    site.join_a_cluster();
    let mut machine = site.start(defined);
    machine.write();
    let restore = |point: &str, disk: &str, format: &str, how: &str| {
        let to = site.here(&format!("/var/lib/libvirt/images/safe-{disk}"));
        site.run(&["restore", point, "--disk", disk, "--to", &to, "--format", format, how])
    };
    // A wrong secret counts as missing.
    machine.sh(&format!(
        "echo wrong | install -D /dev/stdin /etc/tresor/secrets/$(virsh -q domuuid $M)/{}",
        site::SECRET
    ));
    let (without_secret, _) = machine.back_up();
    machine.sh("virsh destroy $M");
    let refused = restore(&without_secret, "vda", "raw", "--overwrite");
    assert!(
        refused.code != 0 && refused.to_string().contains("--decrypt"),
        "{refused}"
    );

    machine.sh(&format!(
        "install -D /run/secret /etc/tresor/secrets/$(virsh -q domuuid $M)/{}",
        site::SECRET
    ));
    let ((point, _), then) = (machine.back_up(), machine.disks.clone());
    machine.sh("virsh start $M");
    machine.write();
    machine.sh("virsh destroy $M");
    for ran in [
        restore(&point, "vda", "raw", "--in-place"),
        restore(&point, "vdb", "qcow2", "--overwrite"),
    ] {
        assert_eq!(ran.code, 0, "{ran}");
    }
    machine.disks = then;
    machine.sh("virsh start $M");
    machine.assert_restores(&machine.back_up().0, "restored with encryption");
}

#[test]
#[ignore = "long tier"]
fn long_a_raw_disk_is_read_by_its_changes_and_samples_find_another_writer() {
    let Some(site) = Site::new() else {
        return;
    };
    let defined = site.define("big", &[Raw], NOTHING_MORE);
    let fill = |byte: u8| {
        format!("head -c 900M /dev/zero | tr '\\0' '\\{byte}' | dd of=big-vda bs=1M conv=notrunc status=none")
    };
    site.sh(&fill(1));
    let machine = site.start(defined);
    machine.back_up();
    machine.sh(r#"virsh qemu-monitor-command $M --hmp 'qemu-io -d /machine/peripheral/ua-vda/virtio-backend "write -P 9 100M 1M"'"#);
    let back_up = || {
        let made = site.done(&["backup", "--machine", "big"]).value();
        site.done(&["restore", "big", "--to", "/run/back.raw", "--overwrite"]);
        site.sh("cmp big-vda /run/back.raw");
        (
            made["bytes_read"].as_u64().unwrap() as usize,
            made["disks"][0]["read"].to_string(),
        )
    };
    let (bytes, how) = back_up();
    assert!((20 * MIB..=45 * MIB).contains(&bytes), "{bytes} bytes were read: {how}");
    site.sh(&fill(2));
    let (_, how) = back_up();
    assert!(how.contains("a sample shows"), "{how}");
}

#[test]
#[ignore = "long tier"]
fn long_a_raw_disk_that_was_shrunk_and_grown_while_it_ran_loses_its_end_in_the_point_too() {
    let Some(site) = Site::new() else {
        return;
    };
    let mut machine = site.start(site.define("web", &[Raw], NOTHING_MORE));
    machine.back_up();
    machine.sh("virsh blockresize $M vda 6M; virsh blockresize $M vda 16M");
    machine.disks.get_mut("vda").unwrap().1[6 * MIB..].fill(0);
    machine.assert_restores(&machine.back_up().0, "shrunk and grown");
}

#[test]
#[ignore = "long tier"]
fn long_a_machine_with_copy_on_read_starts_at_once_and_leaves_no_socket() {
    let Some(site) = Site::new() else {
        return;
    };
    let defined = site.define("web", &[Qcow2], NOTHING_MORE);
    site.sh("virsh dumpxml web | sed \"s/<driver name='qemu'/& copy_on_read='on'/\" >web.xml; virsh define web.xml");
    site.start(defined).back_up();
    site.done(&["restore", "web", "--machine", "now", "--start-now"]);
    assert_eq!(
        site.sh("virsh destroy now >/dev/null; qemu-img compare -q ones now/vda.qcow2; ls -A now"),
        "domain.xml\nvda.qcow2\n"
    );
}

#[test]
#[ignore = "long tier"]
fn long_a_machine_that_stays_off_is_read_in_full_once_and_after_each_write() {
    let Some(site) = Site::new() else {
        return;
    };
    let mut machine = site.start(site.define("idle", &[Raw, Overlay], NOTHING_MORE));
    machine.write();
    // A file that was written to just now gets no stamp.
    machine.sh("virsh destroy $M; sleep 4");
    machine.back_up();
    assert_eq!(machine.back_up().1, [true, true]);
    machine.sh("printf x | dd of=$M-vdb.base conv=notrunc status=none");
    machine.disks.get_mut("vdb").unwrap().1[0] = b'x';
    let (point, read) = machine.back_up();
    assert_eq!(read, [true, false]);
    machine.assert_restores(&point, "after a write to a base");
}

#[test]
#[ignore = "long tier"]
fn long_a_new_snapshot_with_the_name_of_a_committed_one_hides_no_change() {
    let Some(site) = Site::new() else {
        return;
    };
    let defined = site.define("web", &[Qcow2], NOTHING_MORE);
    site.install_hook("web");
    let mut machine = site.start(defined);
    let snapshot = "virsh snapshot-create-as $M over --disk-only --no-metadata --diskspec vda,file=$PWD/over";
    machine.sh(snapshot);
    machine.back_up();
    machine.sh("virsh blockcommit $M vda --active --pivot --wait; rm over");
    machine.write();
    machine.sh(&format!("{snapshot}; virsh destroy $M"));
    machine.assert_restores(&machine.back_up().0, "off, above the new snapshot");
}

#[test]
#[ignore = "long tier"]
fn long_what_the_second_release_left_on_a_machine_is_used_once_and_removed() {
    let Some(site) = Site::new() else {
        return;
    };
    let cases = [
        ("running", "true"),
        ("above", "virsh snapshot-create-as $M over --disk-only --no-metadata"),
        ("off", "true"),
        ("cleaned", "true"),
    ];
    let machines = cases.map(|(name, _)| {
        let machine = site.start(site.define(name, &[Qcow2, Overlay], NOTHING_MORE));
        let uri = [("TRESOR_MACHINES_URI", "qemu:///system")];
        let ran = site.run_at_home(&SECOND.program(), &["backup", "--machine", name], &uri);
        assert!(
            ran.code == 0 && machine.sh("virsh checkpoint-list $M").contains("tresor-"),
            "{ran}"
        );
        machine
    });
    for (mut machine, (name, between)) in machines.into_iter().zip(cases) {
        machine.write();
        machine.sh(between);
        machine.write();
        if matches!(name, "off" | "cleaned") {
            machine.sh("virsh destroy $M");
        }
        if name == "cleaned" {
            machine.sh("cp $M-vda $M-copy");
            site.done(&["worker", "clean", "--machine", name, &format!("{IMAGES}/{name}-copy")]);
        } else {
            let (point, read) = machine.back_up();
            assert_eq!(read, [true, true], "{name}");
            machine.assert_restores(&point, name);
        }
        if name == "running" {
            assert_eq!(machine.traces(), 2, "a bitmap in memory for each disk");
            site.done(&["item", "unprotect", name, "--yes"]);
            assert_eq!(machine.traces(), 0);
        }
        machine.sh("virsh destroy $M || true");
        assert_eq!(machine.traces(), 0, "{name}");
        machine.sh("virsh undefine $M");
    }
}

#[test]
#[ignore = "long tier"]
fn long_the_bitmaps_of_the_third_release_are_used_and_removed() {
    let Some(site) = Site::new() else {
        return;
    };
    let mut machine = site.start(site.define("web", &[Qcow2, Overlay], NOTHING_MORE));
    let uri = [("TRESOR_MACHINES_URI", "qemu:///system")];
    let ran = site.run_at_home(&THIRD.program(), &["backup", "--machine", "web"], &uri);
    assert_eq!(ran.code, 0, "{ran}");
    machine.write();
    let (point, read) = machine.back_up();
    assert_eq!(read, [true, true]);
    machine.assert_restores(&point, "after the upgrade");
    site.done(&["item", "unprotect", "web", "--yes"]);
    assert_eq!(machine.traces(), 0);
}

#[test]
#[ignore = "long tier"]
fn long_a_restored_machine_shares_nothing_with_the_old_one_and_replaces_no_saved_one() {
    let Some(site) = Site::new() else {
        return;
    };
    site.sh("truncate -s 32M pmem medium; chmod 666 pmem");
    let devices = format!(
        "<memory model='nvdimm' access='shared'><source><path>{IMAGES}/pmem</path></source><target><size unit='MiB'>32</size><node>0</node></target></memory>
<disk type='file' device='cdrom'><source file='{IMAGES}/medium'/><target dev='hda' bus='ide'/></disk>"
    );
    let more = "<maxMemory slots='2' unit='GiB'>1</maxMemory><cpu><numa><cell id='0' cpus='0' memory='32' unit='MiB'/></numa></cpu>
<qemu:commandline><qemu:arg value='-netdev'/><qemu:arg value='hubport,id=own,hubid=0'/></qemu:commandline>";
    // libvirt's folder for this name leaves little room for a socket.
    let name = "機".repeat(23);
    let mut machine = site.start(site.define(&name, &[Qcow2], (&devices, more)));
    machine.write();
    let made = site.done(&["backup", "--machine", &name]);
    assert!(
        made.stderr.contains("persistent memory") && !made.stderr.contains("Err("),
        "{made}"
    );
    let point = made.value()["point"].as_str().unwrap().to_owned();
    let (warnings, definition) = machine.assert_restores(&point, "devices");
    let planned = site
        .done(&[
            "restore",
            &point,
            "--machine",
            "back",
            "--network",
            "typo=lan",
            "--dry-run",
        ])
        .value();
    let planned = planned["warnings"].to_string();
    assert!(
        planned.contains("/pmem") && planned.contains("network typo"),
        "{planned}"
    );
    for shared in ["/pmem", "hubport"] {
        assert!(
            warnings.contains(shared) && !definition.contains(shared),
            "{warnings}{definition}"
        );
    }
    assert!(warnings.contains("drive hda is empty"), "{warnings}");

    machine.sh("virsh destroy $M; virsh domrename $M web; virsh start web; virsh snapshot-create-as web one --disk-only --diskspec vda,file=$PWD/over");
    assert_eq!(site.done(&["backup", "--machine", "web"]).value()["item"], *name);
    site.sh("virsh managedsave web");
    let (folder, image) = (format!("{IMAGES}/new"), format!("{IMAGES}/over"));
    let whole = [
        "restore",
        &point,
        "--machine",
        "web",
        "--same-identity",
        "--overwrite",
        "--to",
        &folder,
    ];
    let disk = ["restore", &point, "--to", &image, "--format", "qcow2", "--in-place"];
    for words in [&whole[..], &disk, &[&disk[..], &["--allow-damage"]].concat()] {
        let refused = site.run(words);
        assert!(
            refused.code != 0 && format!("{refused}").contains("virsh managedsave-remove web"),
            "{refused}"
        );
    }
    site.sh("virsh managedsave-remove web");
    let replaced = site.done(&whole);
    assert!(replaced.stderr.contains("snapshots of the old VM (one)"), "{replaced}");
}

#[test]
#[ignore = "long tier"]
fn long_a_host_without_bitmaps_taints_no_machine() {
    let Some(site) = Site::new() else {
        return;
    };
    let machine = site.start(site.define("web", &[Qcow2], NOTHING_MORE));
    for _ in 0..2 {
        let off = [("TRESOR_MACHINES_BITMAPS", "off")];
        let ran = site.run_at_home(Path::new("/run/tresor"), &["backup", "--machine", "web"], &off);
        assert_eq!(ran.code, 0, "{ran}");
    }
    assert!(!machine.sh("virsh dominfo $M").contains("custom monitor"));
    machine.back_up();
    assert!(
        machine.sh("virsh dominfo $M").contains("custom monitor"),
        "discovery relies on these words"
    );
}
