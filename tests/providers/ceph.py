"""Tests of the RBD provider with a real Ceph. Debian's Python runs them, because it has Ceph's bindings."""

import random
import re
import signal
import statistics

import rados
import rbd
from kit import *


def set_up():
    global pool
    os.environ["CEPH_CONF"] = conf = f"{Path.cwd()}/ceph/ceph.conf"
    sh(ROOT / "scripts/machines/small-ceph.sh", "start", "ceph")
    set_up.cluster = rados.Rados(conffile=conf, conf={"rbd_cache": "false"})
    set_up.cluster.connect()
    pool = set_up.cluster.open_ioctx("rbd")
    use("tresor")


def use(user, **options):
    configure("ceph", "rbd", user=user, pools=["rbd"], conf=os.environ["CEPH_CONF"], **options)


def create(name, size, order=22, is_full=True):
    rbd.RBD().create(pool, name, size, order=order)
    with rbd.Image(pool, name) as image:
        for offset in range(0, size * is_full, 4 * MIB):
            image.write(os.urandom(4 * MIB), offset)


def write(name, offset=0):
    with rbd.Image(pool, name) as image:
        image.write(os.urandom(MIB), offset)


def read(name):
    with rbd.Image(pool, name, read_only=True) as image:
        return image.read(0, image.size())


def marks(name):
    return re.findall(r"tresor-\S+", sh("rbd", "snap", "ls", name))


def long_check():
    set_up()
    create("a", 12 * MIB, is_full=False)
    create("b", 8 * MIB)
    print(sh("tresor", "provider", "check", "ceph", "--machine", "rbd/a,rbd/b", "--yes"))
    assert sh("rbd", "ls").split() == ["a", "b"] and not marks("a")


def long_rules():
    set_up()
    create("db", 24 * MIB)
    tresor("item", "protect", "db", "--provider", "ceph:rbd/db")

    def is_right(why="changes"):
        return restored(back_up("db", why)["point"]) == {"db": read("db")} and len(marks("db")) == 1

    assert is_right("first")
    # Fast-diff misses these two schedules.
    sh("sh", "-ec", "rbd snap create db@t; rbd snap create db@u")
    write("db")
    assert is_right()
    sh("rbd", "snap", "rollback", "db@u")
    assert is_right()
    sh("sh", "-ec", "rbd resize --allow-shrink -s 12 db; rbd snap create db@v; rbd resize -s 24 db")
    assert is_right()
    write("db")
    sh("sh", "-ec", "rbd snap rm $0; rbd snap create $0", f"db@{marks('db')[0]}")
    assert is_right("no valid changes")
    sh("sh", "-ec", "rbd deep cp db other; rbd rename db old; rbd rename other db")
    assert is_right("another image")
    tresor("restore", "db", "--provider", "ceph:rbd/new")
    assert read("new") == read("db")
    fails("exists", "restore", "db", "--provider", "ceph:rbd/old")
    fails("one of the pools", "restore", "db", "--provider", "ceph:foreign/db")
    tresor("item", "protect", "two", "--provider", "ceph:rbd/old,rbd/new")
    fails("one instant", "backup", "--item", "two")
    assert not marks("new")

    with open("ceph/keyring", "a") as keyring:
        keyring.write(sh("ceph", "auth", "get-or-create", "client.usual", "mon", "profile rbd", "osd", "profile rbd"))
    guest = start("qemu-io", "-f", "raw", "-t", "none", f"rbd:rbd/db:conf={os.environ['CEPH_CONF']}", stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    guest.stdin.write(b"write -P 1 0 4096\n")
    until("the guest has written", lambda: read("db")[:4096] == b"\1" * 4096)
    assert is_right()
    guest.send_signal(signal.SIGSTOP)
    until("the stalled guest has lost its watch", lambda: "none" in sh("rbd", "status", "db"))
    for user, text in ("admin", "could blocklist"), ("usual", "could blocklist"), ("tresor", "does not answer"):
        use(user)
        fails(text, "backup", "--item", "db")
    guest.send_signal(signal.SIGCONT)
    guest.communicate(b"write -P 2 0 4096\n")
    assert read("db")[:4096] == b"\2" * 4096 and is_right()


def long_trash():
    set_up()
    create("volume", 4 * MIB)
    tresor("item", "protect", "volume", "--provider", "ceph:rbd/volume")
    back_up("volume", "first")
    sh("rbd", "trash", "move", "volume")
    tresor("item", "discover")
    sh("rbd", "trash", "purge")
    assert not sh("rbd", "trash", "list").strip()


def schedule(draw, image, size):
    """One to five random operations. The image keeps its size, so that the backup uses the diff."""
    for _ in range(draw.randint(1, 5)):
        own = [snapshot["name"] for snapshot in image.list_snaps() if snapshot["name"].startswith("user")]
        offset = draw.randrange(size // 512) * 512
        length = min(draw.choice([512, 4096, 65536, 300 * 1024]), size - offset)
        match draw.choice(["write"] * 4 + ["discard", "discard", "snapshot", "rollback", "resize", "remove", "flatten"]):
            case "discard":
                image.discard(offset, length)
            case "snapshot" if len(own) < 3:
                image.create_snap(f"user{draw.random()}")
            case "rollback" if own:
                image.rollback_to_snap(draw.choice(own))
            case "resize":
                image.resize(offset)
                if len(own) < 3 and draw.random() < 0.5:
                    image.create_snap(f"user{draw.random()}")
            case "remove" if own:
                image.remove_snap(draw.choice(own))
            case "flatten" if image.overlap() and draw.random() < 0.3:
                image.flatten()
            case _:
                image.write(draw.randbytes(length), offset)
        image.resize(size)


def long_schedules(count="100"):
    """Images below 4 MiB are never sampled, so each point rests on the diff alone."""
    set_up()
    draw, size, done = random.Random(os.environ.get("TEST_SEED", "1")), 2 * MIB, 0
    create("base", size, 16, is_full=False)
    write("base", MIB // 2)
    sh("sh", "-ec", "rbd snap create base@s; rbd snap protect base@s")
    while done < int(count):
        names, item = [f"i{done}-{number}" for number in range(10)], f"vm{done}"
        for plain, clone in zip(names[::2], names[1::2]):
            create(plain, size, 16, is_full=False)
            rbd.RBD().clone(pool, "base", "s", pool, clone, order=16)
        tresor("item", "protect", item, "--provider", "ceph:" + ",".join(f"rbd/{name}" for name in names), "--allow-live")
        for round in range(11):
            for name in names:
                with rbd.Image(pool, name) as image:
                    schedule(draw, image, size)
            point = restored(back_up(item, "changes" if round else "first")["point"])
            assert not (wrong := [name for name in names if point[name] != read(name)]), (wrong, round)
        done += 100
        print(f"no wrong point in {done} schedules", flush=True)


def long_reads(size="400", rounds="0"):
    """With `rounds`, it also compares the speed of full reads with `rbd export`."""
    set_up()
    size, clock = int(size), time.monotonic
    create("db", size * MIB)
    tresor("item", "protect", "db", "--provider", "ceph:rbd/db")
    back_up("db", "first")
    samples = back_up("db")["bytes_read"] / MIB
    runs = random.Random(1).sample(range(size), size * 3 // 100)
    for run in runs:
        write("db", run * MIB)
    clean = size // 4 - len({run // 4 for run in runs})
    changes = back_up("db")["bytes_read"] / MIB - 4 * (min(64, clean * 3 // 100) + 1)
    print(f"samples {samples / size:.2%}; with 3 % changed, {changes / size:.2%} beside them")
    assert samples <= min(65 * 4, size * 0.05) and len(runs) <= changes <= size * 0.04
    tresor("item", "protect", "db", "--read-all-every", "1")
    seconds = {"rbd export db - >/dev/null": [], "rbd export db copy; sync copy": [], "tresor backup --item db": []}
    for command, times in [*seconds.items()] * int(rounds):
        begun = clock()
        sh("sh", "-ec", command)
        times.append(clock() - begun)
        Path("copy").unlink(missing_ok=True)
    print({command: round(statistics.median(times), 2) for command, times in seconds.items() if times})


def long_libvirt():
    set_up()
    os.chmod(".", 0o755)
    os.mkdir("host")
    host = start("unshare", "--mount", ROOT / "scripts/machines/host.sh", Path("host").absolute(), Path("bin/tresor").resolve())
    until("libvirt runs", Path("host/run/libvirt/libvirt-sock").exists)
    program = Path("bin/tresor").resolve()
    Path("bin/tresor").unlink()
    for name, path in ("tresor", program), ("virsh", "/usr/bin/virsh"):
        Path("bin", name).write_text(f'#!/bin/sh\nexec nsenter -m -t {host.pid} env -C "$PWD" PATH=/usr/bin:/usr/sbin {path} "$@"')
        Path("bin", name).chmod(0o755)
    os.environ["TRESOR_MACHINES_URI"] = "qemu:///system"
    port, secret = re.search(r"127.0.0.1:(\d+)", Path("ceph/ceph.conf").read_text())[1], "11111111-1111-1111-1111-111111111111"
    Path("key").write_text(sh("ceph", "auth", "get-or-create-key", "client.qemu", "mon", "profile rbd", "osd", "profile rbd").strip())
    Path("secret.xml").write_text(f"<secret><uuid>{secret}</uuid><usage type='ceph'><name>qemu</name></usage></secret>")
    disks = ""
    for name in "vda", "vdb":
        create(f"web-{name}", 12 * MIB)
        disks += f"""<disk type='network'><driver type='raw' cache='none'/><source protocol='rbd' name='rbd/web-{name}'><host name='127.0.0.1' port='{port}'/>
            <auth username='qemu'><secret type='ceph' uuid='{secret}'/></auth></source><target dev='{name}' bus='virtio'/></disk>"""
    Path("web.xml").write_text(f"<domain type='qemu'><name>web</name><memory>32768</memory><os><type machine='pc'>hvm</type></os><features><acpi/></features><devices>{disks}</devices></domain>")
    sh("virsh", f"secret-define secret.xml; secret-set-value {secret} --file key; define web.xml")
    table = '[libvirt]\nmonitors = ["127.0.0.{}:%s"]\nuser = "qemu"\nsecret = "%s"' % (port, secret)
    use("tresor", tail=table.format(2))
    fails("Ceph monitors", "backup", "--machine", "web")
    use("tresor", tail=table.format(1))

    def images(machine):
        return {name: read(f"{machine}-{name}") for name in ("vda", "vdb")}

    assert restored(back_up("web", "first")["point"]) == images("web") and not marks("web-vda") + marks("web-vdb")
    tresor("restore", "web", "--provider", "ceph:rbd/copy", "--machine", "copy", "--start")
    assert "running" in sh("virsh", "domstate", "copy") and images("copy") == images("web")
    writer = rbd.Image(pool, "web-vdb")
    writer.write(writer.read(0, 512), 0)
    fails("another client", "backup", "--item", "web")
    writer.close()
    until("the first disk's snapshot is gone", lambda: not marks("web-vda"))
    tresor("backup", "--machine", "copy")
    sh("virsh", "qemu-monitor-command", "copy", "--hmp", 'qemu-io -d virtio-disk0/virtio-backend "write -P 7 0 4096"')
    assert restored(back_up("copy")["point"]) == images("copy") != images("web")


def long_guide():
    sys.path.append(str(ROOT / "tests/manual"))
    import world
    from guide import Guide

    set_up()
    world.start_libvirt()
    sh("sh", "-ec", "ceph osd pool rename rbd vms; ceph auth del client.tresor; mkdir -p /etc/ceph")
    create("db", 8 * MIB)
    port, secret = re.search(r"127.0.0.1:(\d+)", Path("ceph/ceph.conf").read_text())[1], "11111111-1111-1111-1111-111111111111"
    Path("/etc/ceph/ceph.conf").write_text(f"[global]\nmon host = [v2:127.0.0.1:{port}]\n")
    Path("key").write_text(sh("ceph", "auth", "get-or-create-key", "client.libvirt", "mon", "profile rbd", "osd", "profile rbd").strip())
    Path("secret.xml").write_text(f"<secret><uuid>{secret}</uuid><usage type='ceph'><name>libvirt</name></usage></secret>")
    sh("virsh", f"secret-define secret.xml; secret-set-value {secret} --file key")
    world.on_this_host("define a web")
    with Guide("ceph") as guide:
        guide.follow("Set up")
        configure("ceph", "rbd", user="tresor", pools=["vms"], tail=f'[libvirt]\nmonitors = ["127.0.0.1:{port}"]\nuser = "libvirt"\nsecret = "{secret}"')
        world.new_cluster()
        world.protect_vm("web")
        until("the image is listed", lambda: "vms/db" in sh("tresor", "item", "discover"))
        guide.step("Back up and restore images")
        back_up("db", "first")
        guide.follow()
    assert read("db-new") == read("db") and "running" in sh("virsh", "domstate", "web2")


main(globals())
