//! Drills with a real libvirt, real labs, and a guest that boots from its own disk.

use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use serde_json::Value;

use super::cluster::{Cluster, Place};
use super::host::{Host, IMAGES, RESTORING, WORKER, kill_inside, until_the_host};
use super::program::{Process, Ran};

/// At its first boot the guest sets its address. Later it asks DHCP, and also announces 10.1.0.99, which marks the frames of drills.
const START: &str = r#"cd /mnt/vda; ip link set lo up; ip link set eth0 up
if [ -e count ]; then
    printf '#!/bin/sh\n[ $1 != bound ] || ip address add $ip/$mask dev eth0' >/lease; chmod +x /lease
    udhcpc -q -n -s /lease
    [ $own != 5 ] || { ip address add 10.1.0.99/24 dev eth0; arping -q -s 10.1.0.99 10.1.0.1 & }
else
    ip address add 10.1.0.$own/24 dev eth0; arping -q 10.1.0.1 &
fi
(until wget -qO /dev/null http://10.1.0.5/start; do sleep 1; done; httpd -p 81) 2>/dev/null &
httpd -p 80
"#;

/// Defines and starts a guest at 10.1.0.`own`. It serves port 80, and port 81 once it has reached 10.1.0.5. It boots from its second disk.
fn start_guest(host: &Host, name: &str, own: u8, card: &str) {
    std::fs::write(host.path("/run/start"), format!("own={own}; {START}")).unwrap();
    let disk = |target: &str, more: &str| {
        format!(
            "<disk type='file'><source file='{IMAGES}/{name}-{target}.raw'/><target dev='{target}' bus='virtio'/>{more}</disk>"
        )
    };
    let definition = format!(
        "<domain type='qemu'><name>{name}</name><memory unit='MiB'>192</memory><os><type arch='x86_64' machine='pc'>hvm</type></os>
<features><acpi/></features><devices>{}{}<interface {card}<mac address='52:54:00:00:00:0{own}'/><model type='virtio'/><rom enabled='no'/></interface>
<serial type='file'><source path='{IMAGES}/console.log'/></serial><video/>
<channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel></devices></domain>",
        disk("vda", ""),
        disk("vdb", "<boot order='1'/>")
    );
    std::fs::write(host.path("/run/guest.xml"), definition).unwrap();
    host.sh(&format!(
        "mkdir -p tree; cp /run/start tree; head -c 100M /dev/urandom >tree/unread; mke2fs -q -t ext4 -d tree {name}-vda.raw 160M
        echo 'default vmlinuz initrd=initrd.gz console=ttyS0 quiet no_timer_check cryptomgr.notests noreplace-smp' >syslinux.cfg
        mformat -C -T 65536 -h 16 -s 32 -i {name}-vdb.raw ::; mcopy -i {name}-vdb.raw vmlinuz initrd.gz syslinux.cfg ::; syslinux {name}-vdb.raw
        touch console.log; virsh define /run/guest.xml; virsh start {name}"
    ));
    host.until_it_answers(name);
}

fn run(host: &Host, line: &str) -> Ran {
    let words: Vec<&str> = ["--json"].into_iter().chain(line.split(' ')).collect();
    Ran::new(&words, host.tresor(WORKER, &words).output().unwrap())
}

fn done(host: &Host, line: &str) -> Value {
    let ran = run(host, line);
    assert_eq!(ran.code, 0, "{ran}");
    ran.value()
}

fn assert_ends(ran: &Ran, (code, result): (i32, &str), reason: &str) {
    let drill = ran.value();
    assert!(
        ran.code == code && drill["result"] == result && drill["reason"].as_str().unwrap().contains(reason),
        "{ran}"
    );
}

/// No VM, overlay, socket or process of a drill is left. A namespace ends with its processes.
fn until_nothing_is_left(host: &Host) {
    let leftovers = "virsh list --all --name | grep drill || true; find /var/lib/tresor-drills -mindepth 2
        find /var/lib/libvirt -name '*tresor-dril*' -o -name '74726573-*'; pgrep -af '[w]orker lab|[d]nsmasq|[v]irsh --quiet' || true";
    until_the_host("nothing of a drill is left", || {
        host.sh(leftovers).is_empty().then_some(())
    });
}

#[test]
#[ignore = "long tier"]
fn long_a_real_guest_passes_beside_its_production_twin_and_no_frame_reaches_the_host() {
    let Some(host) = Host::in_namespaces(&["--net"]) else {
        return;
    };
    host.sh("ip link set lo up; ip link add lan up type bridge; ip address add 10.1.0.1/24 dev lan");
    start_guest(&host, "web", 5, "type='bridge'><source bridge='lan'/>");
    done(&host, "backup --machine web");
    // ◆ The hook reaches the drill's guest, and sees neither the host's network nor its services.
    host.sh(r#"mkdir -p /etc/tresor/hooks; cd /etc/tresor/hooks; echo '#!/bin/sh -e
        [ "$*" = "drill web" ]; [ ! -e /run/libvirt ]; [ -z "$(ip -o link | grep lan:)" ]; echo "$TRESOR_MACHINES" | grep -q 10.1.0.5
        curl -fs "http://$TRESOR_ADDRESS/start"' >page; chmod 755 page"#);
    let untouched = "ip -o link | cut -d: -f2; find /var/lib/tresor -path '*/packs/*' -o -path '*/points/*' | sort";
    let before = host.sh(untouched);
    let capture = host.path("/run/capture");
    let _capturing = Process::start(
        host.inside("tcpdump", &["-lni", "any", "not (tcp and host 127.0.0.1)"]),
        &capture,
    );
    let captured = || std::fs::read_to_string(&capture).unwrap();
    until_the_host("the capture shows production", || {
        captured().contains("tell 10.1.0.5").then_some(())
    });

    let passed = done(
        &host,
        "recovery drill web --check agent --check port:10.1.0.5:80 --check port:10.1.0.99:80 --check hook:page",
    );
    assert!(
        ["10.1.0.99", "DHCP", ".80:"]
            .iter()
            .all(|mark| !captured().contains(mark)),
        "{}",
        captured()
    );
    assert_eq!(
        (host.sh(untouched), host.virsh(&["domstate", "web"]).trim()),
        (before, "running")
    );
    let screenshot = std::fs::read(host.path(passed["screenshot"].as_str().unwrap())).unwrap();
    assert!(screenshot.starts_with(b"\x89PNG") && passed["screenshot_hash"] == blake3::hash(&screenshot).to_string());
    assert_eq!(
        done(&host, "item show web")["drills"]["last_pass"]["hash"],
        passed["hash"]
    );
    done(&host, "report recovery --check");
    until_nothing_is_left(&host);

    // The guest boots, but nothing listens on this port.
    host.virsh(&["destroy", "web"]);
    let timeout = passed["recovery_ms"].as_u64().unwrap() / 1000 * 2 + 20;
    let dead = run(
        &host,
        &format!("recovery drill web --check agent --check port:10.1.0.5:5432 --timeout {timeout}s"),
    );
    assert_ends(&dead, (1, "failed"), " s, port 5432 of 10.1.0.5 refuses connections");
    assert_eq!(run(&host, "status --check").code, 1);

    done(
        &host,
        &format!("backup {IMAGES}/web-vda.raw {IMAGES}/web-vdb.raw --item disks"),
    );
    done(&host, "recovery drill disks --check agent --check port:80");

    host.sh("dd if=/dev/zero of=web-vdb.raw bs=512 count=1 conv=notrunc");
    done(&host, "backup --machine web");
    assert_ends(
        &run(&host, "recovery drill web"),
        (1, "failed"),
        "no disk has a boot sector",
    );
    until_nothing_is_left(&host);
}

#[test]
#[ignore = "long tier"]
fn long_a_real_guest_fails_on_a_damaged_chunk_and_kills_leave_nothing() {
    let Some(host) = Host::in_namespaces(&["--net"]) else {
        return;
    };
    host.sh("ip link set lo up");
    start_guest(&host, "web", 5, "type='ethernet'>");
    host.virsh(&["destroy", "web"]);
    done(&host, &format!("backup {IMAGES}/web-vdb.raw --item web"));
    let steps = [
        "ls /var/lib/tresor-drills/*/nbd",
        "virsh list --name --state-running | grep drill",
    ];
    for (step, kills_lab) in [(steps[0], false), (steps[1], false), (steps[1], true)] {
        let words = ["--json", "recovery", "drill", "web", "--check", "port:9"];
        let drill = host.tresor(WORKER, &words).stdout(Stdio::piped()).spawn().unwrap();
        host.sh(&format!(
            "timeout 300 sh -c 'until {step} || {}; do sleep 0.05; done'",
            steps[1]
        ));
        if kills_lab {
            kill(host.running(&["worker", "lab"])[0], Signal::SIGKILL).unwrap();
            assert_ends(
                &Ran::new(&words, drill.wait_with_output().unwrap()),
                (1, "unproven"),
                "the lab has ended",
            );
        } else {
            kill_inside(drill);
        }
        if step == steps[0] {
            // The files still had names, so the next worker removes them.
            done(&host, "vault verify main --level names");
        }
        until_nothing_is_left(&host);
    }
    assert_eq!(host.sh("ls /var/lib/tresor-drills"), "");

    // The middle of the largest pack is a part of the kernel.
    host.sh(
        "pack=$(ls -S $(find /var/lib/tresor -path '*/packs/*' -type f) | head -1)
        echo damage | dd of=$pack bs=1 seek=$(($(stat -c %s $pack) / 2)) conv=notrunc",
    );
    assert_ends(
        &run(&host, "recovery drill web"),
        (3, "failed"),
        "the point is damaged: disk ",
    );
    until_nothing_is_left(&host);
}

#[test]
#[ignore = "long tier"]
fn long_a_real_qemu_with_uefi_and_a_tpm_gets_its_own_copies_of_both() {
    let Some(host) = Host::or_skipped() else { return };
    host.sh(&format!(
        r#"truncate -s 8M uefi.raw; echo "<domain type='qemu'><name>uefi</name><memory unit='MiB'>192</memory>
<os firmware='efi'><type arch='x86_64' machine='q35'>hvm</type></os><features><acpi/></features><devices>
<disk type='file'><source file='{IMAGES}/uefi.raw'/><target dev='sda' bus='sata'/></disk><disk type='file' device='cdrom'><target dev='sdb' bus='sata'/></disk>
<tpm><backend type='emulator' version='2.0'/></tpm><rng model='virtio'><backend model='random'>/dev/urandom</backend></rng>
<input type='tablet' bus='usb'/><console type='pty'/></devices></domain>" >uefi.xml; virsh define uefi.xml; virsh start uefi; virsh destroy uefi"#
    ));
    done(&host, "backup --machine uefi");
    let production = "find /var/lib/libvirt/swtpm /var/lib/libvirt/qemu/nvram -type f -printf '%p %T@\\n' | sort";
    let before = host.sh(production);
    let words = ["--json", "recovery", "drill", "uefi", "--timeout", "5s"];
    let ran = Ran::new(&words, host.tresor(RESTORING, &words).output().unwrap());
    assert_ends(&ran, (1, "unproven"), "the VM has no channel");
    assert!(!ran.stderr.contains("TPM"), "{ran}");
    until_nothing_is_left(&host);
    assert_eq!(host.sh(production), before);
}

#[test]
#[ignore = "long tier"]
fn long_a_real_guest_reaches_another_on_a_second_host_and_the_schedule_drills_it() {
    let Some((first, second)) = Host::or_skipped().zip(Host::or_skipped()) else {
        return;
    };
    let cluster = Cluster::start(1);
    let verb = |line: &str| cluster.verb(&line.split(' ').collect::<Vec<_>>());
    let mut workers = Vec::new();
    for (host, worker, guest, own) in [(&first, "w1", "db", 5), (&second, "w2", "web", 6)] {
        // The card leads to a port that drops its frames.
        let ip = Place::loopback(own.into()).ip;
        start_guest(
            host,
            guest,
            own,
            &format!("type='udp'><source address='{ip}' port='7001'><local address='{ip}' port='7002'/></source>"),
        );
        let (join, token, metrics) = (
            cluster.addresses(),
            cluster.join_token("worker", worker),
            cluster.metrics_address(worker),
        );
        let serves = std::net::TcpListener::bind((ip, 0)).unwrap().local_addr().unwrap();
        let start = format!(
            "worker start --name {worker} --serve-address {serves} --metrics-address {metrics} --join {join} --token-file {token}"
        );
        let start = host.tresor(RESTORING, &start.split(' ').collect::<Vec<_>>());
        workers.push(Process::start(start, &cluster.path(&format!("{worker}.log"))));
    }
    let machines = || verb("item discover")["machines"].as_array().unwrap().len();
    until_the_host("the workers report their VMs", || (machines() == 2).then_some(()));
    cluster.make_vault();
    for (host, guest) in [(&first, "db"), (&second, "web")] {
        verb(&format!("backup --machine {guest}"));
        host.virsh(&["destroy", guest]);
    }
    let db = verb("recovery drill db --worker w1 --keep 1h");
    assert_eq!(first.virsh(&["list", "--name"]).trim(), db["machine"]);
    verb(&format!(
        "recovery drill web --worker w2 --lab {} --check port:81",
        db["job"]
    ));
    let line = format!(
        "recovery drill web --worker w2 --lab {} --check port:10.1.0.5:80",
        db["job"]
    );
    assert_ends(
        &cluster.run(&line.split(' ').collect::<Vec<_>>(), &[]),
        (1, "unproven"),
        "belongs to another VM",
    );

    // ◆ A report that names this new VM was made beside the drill's VM, and leaves that out.
    first.sh("virsh dumpxml db | sed '/<uuid/d; s/>db</>new</' >new.xml; virsh define new.xml");
    assert_eq!(
        until_the_host("the worker reports again", || Some(machines())
            .filter(|count| *count > 2)),
        3
    );
    verb(&format!("job cancel {}", db["job"]));
    until_nothing_is_left(&first);

    verb("policy create drilled --drill-every 1m --drill-check port:80 --yes");
    verb("item protect db --policy drilled");
    until_the_host("a scheduled drill passes", || {
        (verb("item show db")["drills"]["last_pass"]["checks"][1]["check"] == "port:80").then_some(())
    });
    verb("policy edit drilled --drill-every off --yes");
    [&first, &second].into_iter().for_each(until_nothing_is_left);
}

#[test]
#[ignore = "long tier"]
fn long_a_drill_adds_at_most_five_seconds_to_a_boot_and_reads_only_what_that_needs() {
    let Some(host) = Host::in_namespaces(&["--net"]) else {
        return;
    };
    host.sh(
        "ip link set lo up; ip link add lan up type bridge; ip address add 10.1.0.1/24 dev lan
        dnsmasq --conf-file=/dev/null --port=0 --leasefile-ro --no-ping --dhcp-range=10.1.0.5,10.1.0.5",
    );
    start_guest(&host, "web", 5, "type='bridge'><source bridge='lan'/>");
    let stored = done(&host, "backup --machine web")["bytes_stored"].as_u64().unwrap();
    let (mut local, mut drilled, mut read) = (Vec::new(), Vec::new(), 0);
    host.virsh(&["destroy", "web"]);
    for _ in 0..3 {
        let begun = Instant::now();
        host.virsh(&["start", "web"]);
        host.until_it_answers("web");
        local.push(begun.elapsed());
        host.virsh(&["destroy", "web"]);
        let begun = Instant::now();
        let job = done(&host, "recovery drill web")["job"].clone();
        drilled.push(begun.elapsed());
        read = done(&host, &format!("job show {job}"))["counts"]["bytes_read"]
            .as_u64()
            .unwrap();
    }
    local.sort();
    drilled.sort();
    eprintln!("local boots {local:?}, whole drill commands {drilled:?}, {read} of {stored} stored bytes read");
    assert!(drilled[1] <= local[1] + Duration::from_secs(5));
    assert!(read > 0 && read < stored / 2);
}
