"""Nova's actions between backups, and during them."""

import contextlib

import cloud
import cluster
from cloud import MIB, Server, account, admin, new_volume, until
from cluster import back_up, finished, item, protected, source, tresor
from protection import reads

SERVER = "busy"
NAME = f"{SERVER}.hr"


def how_read(job=None):
    """Ends a backup, and compares its point with the root disk, unless the server is off."""
    job, server = finished(job) if job else back_up(NAME), Server.named(SERVER, "hr")
    assert source(NAME)["state"] == "true"
    if server.row()["status"] == "ACTIVE":
        tresor("restore", job["point"], "--disk", "vda", "--to", "control:/var/tmp/point.raw", "--overwrite")
        cloud.assert_same("/var/tmp/point.raw", server.copy("vda"))
    return reads(job)["vda"]


def flavor(name):
    return {"flavorRef": admin().compute.find_flavor(name).id}


def snapshot(server):
    server.act("createImage", "ACTIVE", {"name": "snapshot"})
    until("the image", lambda: admin().image.find_image("snapshot").status == "active")
    admin().image.delete_image(admin().image.find_image("snapshot"))


def assert_waits(server, why):
    """No backup begins now. Returns the waiting job."""
    points, job = item(NAME)["points"], tresor("backup", "--item", NAME, "--detach")["job"]
    until("the job waits", lambda: why in str(tresor("explain", "job", job)))
    assert item(NAME)["points"] == points and not server.is_backed_up_now()
    return job


def between_backups():
    server = Server.create(SERVER, "hr", policy="nightly")
    protected(NAME)
    how_read()
    snapshot(server)
    assert how_read() == "changes"
    server.write("vda", 0x21)
    server.act("reboot", "ACTIVE", {"type": "HARD"})
    assert how_read() == "changes"
    server.write("vda", 0x22, offset=32 * MIB)
    with cloud.only_on("node1"):
        server.act("resize", "VERIFY_RESIZE", flavor("small"))
    job = assert_waits(server, "its resize is not confirmed")
    server.write("vda", 0x23, offset=48 * MIB)
    server.act("revertResize", "ACTIVE")
    how_read(job)
    server.act("rescue", "RESCUE", {})
    job = assert_waits(server, "rescue mode")
    server.act("unrescue", "ACTIVE")
    assert list(reads(finished(job))) == ["vda"]
    server.stop()
    how_read()
    server.start()
    server.act("rebuild", "ACTIVE", {"imageRef": admin().image.find_image("idle").id})
    server.write("vda", 0x71)
    before = server.copies()
    assert how_read() != "changes"
    server.write("vda", 0x66)
    server.stop()
    tresor("restore", NAME, "--in-place")
    server.start().assert_has(before)


@contextlib.contextmanager
def slow_backup(server):
    """The block runs while a backup of many minutes has libvirt's job. That backup must not end with a point."""
    server.write_noise("vda", 64 * MIB, 96 * MIB)
    points = item(NAME)["points"]
    job = tresor("backup", "--item", NAME, "--limit-upload", "200kB/s", "--detach")["job"]
    try:
        until("libvirt has the job", server.is_backed_up_now)
        until("the backup reads", lambda: tresor("job", "show", job)["stage"] == "reading")
        yield job
    finally:
        if tresor("job", "show", job)["state"] in ("queued", "running"):
            tresor("job", "cancel", job)
        cluster.ended(job)
    assert item(NAME)["points"] == points


def assert_gave_way(job):
    until("the backup gives way", lambda: "gives way" in str(tresor("job", "show", job)["attempts"][0]))


def during_backups():
    server = Server.named(SERVER, "hr")
    with slow_backup(server) as job:
        server.act("suspend", "SUSPENDED")
        assert_gave_way(job)
    server.act("resume", "ACTIVE")
    with slow_backup(server):
        snapshot(server)
    with slow_backup(server):
        server.act("reboot", "ACTIVE", {"type": "HARD"})
    with slow_backup(server), cloud.only_on("node1"):
        server.act("resize", "VERIFY_RESIZE", flavor("small"))
        server.act("confirmResize", "ACTIVE")
    with slow_backup(server):
        server.act("rescue", "RESCUE", {})
    server.act("unrescue", "ACTIVE")
    with slow_backup(server):
        server.stop()
    server.start()
    how_read()


def volumes_during_backups():
    server, volume = Server.named(SERVER, "hr"), new_volume("growing", "hr")
    with slow_backup(server):
        server.attach(volume)
    with slow_backup(server) as job:
        extend = {"os-extend": {"new_size": 2}}
        assert account("hr").block_storage.post(f"/volumes/{volume}/action", json=extend, microversion="3.42").ok
        assert_gave_way(job)
        until("the guest has the new size", lambda: server.size("vdb") == 2048 * MIB)
    with slow_backup(server) as job:
        server.detach(volume)
        assert_gave_way(job)
    until("Nova's attempt has ended", lambda: cloud.volume(volume).status != "detaching")
    if cloud.volume(volume).status == "in-use":
        assert server.detach(volume).ok
    until("the volume is detached", lambda: cloud.volume(volume).status == "available")
    assert list(server.disks()) == ["vda"]
    how_read()


def with_lock():
    server, volume = Server.named(SERVER, "hr"), cloud.volumes_named("growing")[0].id
    server.attach(volume)
    with cluster.changed_provider("lock = true"):
        with slow_backup(server):
            assert server.detach(volume).status_code == 409
        until("the lock ends", lambda: not server.row()["locked"])
    assert server.detach(volume).ok
    until("the detach", lambda: cloud.volume(volume).status == "available")


def migration():
    server = Server.named(SERVER, "hr")
    target = next(node for node in cloud.NODES if node != server.node)
    how_read()
    with slow_backup(server) as job:
        server.act("os-migrateLive", "ACTIVE", {"host": target, "block_migration": "auto"}, by="admin")
        assert server.node == target
        assert_gave_way(job)
    server.write("vda", 0x72)
    before = server.copies()
    until("the item follows", lambda: item(NAME)["machine_at"] == target and source(NAME)["state"] == "true")
    assert back_up(NAME)["attempts"][-1]["worker"] == target and source(NAME)["state"] == "true"
    assert how_read() == "changes"
    server.write("vda", 0x66)
    server.stop()
    tresor("restore", NAME, "--in-place")
    server.start().assert_has(before)
    with slow_backup(server):
        server.delete()
    until("the item is retired", lambda: item(NAME).get("retired") == "deleted")


def evacuation():
    """A node fails, and returns with an outdated copy of the server. No point comes from that copy."""
    server = Server.create("stranded", "hr", node="node2", policy="nightly")
    server.write("vda", 0x73)
    back_up(protected("stranded.hr"))
    (service,) = admin().compute.services(binary="nova-compute", host="node2")

    def set_down(is_down):
        return admin().compute.put(f"/os-services/{service.id}", json={"forced_down": is_down}, microversion="2.79").ok

    cluster.stop("node2")
    cloud.sh("lab", "stop", "nova-compute@node2")
    server.virsh("destroy")
    try:
        assert set_down(True)
        server.act("evacuate", "ACTIVE", {"host": "node1"}, by="admin")
        server.write("vda", 0x74)
        assert back_up("stranded.hr")["attempts"][-1]["worker"] == "node1"
        server.write("vda", 0x75)
        before = server.copies()
        server.stop()
        cluster.start_worker("node2")
        cluster.await_workers()
        until("the two stopped copies are disputed", lambda: "item locate" in (source("stranded.hr").get("cure") or ""))
        assert item("stranded.hr")["state"] == "at risk"
        tresor("item", "locate", "stranded.hr", "--worker", "node1")
        job = back_up("stranded.hr")
        assert job["attempts"][-1]["worker"] == "node1" and source("stranded.hr")["state"] == "true"
        tresor("restore", job["point"], "--disk", "vda", "--to", "control:/var/tmp/point.raw", "--overwrite")
        cloud.assert_same("/var/tmp/point.raw", before["vda"])
    finally:
        cluster.stop("node2")
        cluster.start_worker("node2")
        cloud.sh("lab", "restart_compute", "node2")
        until("the node is up", lambda: set_down(False))
    server.delete()
