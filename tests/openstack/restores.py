"""Restores through the cloud's API."""

import contextlib
import subprocess
from pathlib import Path

import cloud
import cluster
from cloud import MIB, Server, account, admin, new_volume, project_id, resources, sh, until
from cluster import back_up, fails, finished, item, protected, tresor


def fresh_point(server, name, byte):
    """Returns the bytes of the point's disks."""
    for number, target in enumerate(server.disks()):
        server.write(target, byte + number)
    copies = server.copies()
    back_up(name)
    return copies


def in_place(guide):
    web = Server.named("web")
    before = fresh_point(web, "web.shop", 0x31)
    web.write("vda", 0x66)
    web.write("vdb", 0x66)
    fails("openstack server stop", "restore", "web.shop", "--in-place")
    assert web.row()["status"] == "ACTIVE" and not web.row()["locked"]
    guide.follow("Restore in place")
    web.wait("ACTIVE").assert_has(before)

    root = new_volume("db-root", image_id=admin().image.find_image("idle").id)
    db = Server.create("db", policy="nightly", root=root)
    before = fresh_point(db, protected("db.shop"), 0x41)
    db.write_noise("vda", 64 * MIB, 16 * MIB)
    db.stop()
    assert tresor("restore", "db.shop", "--in-place", "--dry-run")["refused"] is None
    job = tresor("restore", "db.shop", "--in-place", "--limit-upload", "1MB/s", "--detach")["job"]
    until("the lock", lambda: db.row()["locked"])
    assert db.ask("os-start").status_code == 409
    finished(job)
    db.start().assert_has(before)

    # Nova's hosts still get no domain that it does not know.
    fails("Nova manages this host", "restore", "web.shop", "--machine", "node1:copy")


def as_new_server(guide):
    web = Server.named("web")
    before = fresh_point(web, "web.shop", 0x33)
    fails("has a server named web", "restore", "web.shop", "--provider", "cloud")
    guide.step("Restore as a new server")
    guide.step("Restore as a new server")
    copy = Server.named("web-copy").wait("ACTIVE")
    copy.assert_has(before)
    row = copy.row()
    assert (row["tenant_id"], row["flavor"]["original_name"]) == (project_id("shop"), "tiny")
    assert (row["tags"], row["metadata"], row["OS-EXT-SRV-ATTR:user_data"]) == (
        ["tresor=nightly"],
        {"team": "blue"},
        "c2VjcmV0",
    )
    assert [port.is_admin_state_up for port in copy.ports()] == [False] and copy.addresses() != web.addresses()
    back_up(protected("web-copy.shop"))
    copy.delete()

    guide.step("Restore as a new server")
    (volume,) = cloud.volumes_named("web-data")
    assert (volume.project_id, volume.status, volume.metadata) == (project_id("shop"), "available", {})
    cloud.assert_same(cloud.rbd(f"volumes/volume-{volume.id}"), before["vdb"])

    db = Server.named("db")
    before, addresses = fresh_point(db, "db.shop", 0x43), db.addresses()
    db.delete()
    tresor("restore", "db.shop", "--provider", "cloud")
    db = Server.named("db").wait("ACTIVE")
    db.assert_has(before)
    assert db.addresses() == addresses and db.ports()[0].is_admin_state_up


@contextlib.contextmanager
def leaving_nothing():
    before = resources()
    yield
    until("the restore has left nothing", lambda: resources() <= before and not cloud.trash())


def failed_restores():
    web, shop = Server.named("web"), project_id("shop")
    name = item_of(web.id)
    web.write_noise("vdb", 64 * MIB, 24 * MIB)
    back_up(name)
    restore = ["restore", name, "--provider", "cloud:unlucky"]
    sh("openstack", "quota", "set", "--force", "--instances", "1", shop)
    try:
        with leaving_nothing():
            refused = tresor(*restore, "--map", "flavor:tiny=huge", "--map", "network:lan=wan", "--dry-run")["refused"]
            assert all(lack in refused for lack in ("no flavor huge", "no network wan", "quota `instances`")), refused
            fails("quota `instances`", *restore)
            assert "too long" in tresor("restore", name, "--provider", f"cloud:{'n' * 300}", "--dry-run")["refused"]
            fails("knows no kind colour", *restore, "--map", "colour:red=blue")
    finally:
        sh("openstack", "quota", "set", "--force", "--instances", "50", shop)

    with leaving_nothing(), cloud.only_on("no node"):
        fails("Nova could not start the server", *restore)

    def is_writing():
        return len(list(admin().block_storage.volumes(all_projects=True, status="restoring-backup"))) == 2

    with leaving_nothing():
        job = tresor(*restore, "--limit-download", "200kB/s", "--detach")["job"]
        until("the restore writes", is_writing)
        tresor("job", "cancel", job)
        cluster.ended(job)

    # The host loses its power, so nothing cleans up until the provider lists the cloud again.
    with leaving_nothing():
        job = tresor(*restore, "--limit-download", "200kB/s", "--detach")["job"]
        until("the restore writes", is_writing)
        programs = "providers/openstack|qemu-nbd.*driver=rbd|tresor worker guard|--name control"
        subprocess.run(["pkill", "-STOP", "-f", "--", programs])
        subprocess.run(["pkill", "-KILL", "-f", "--", programs])
        tresor("job", "cancel", job)
        assert is_writing()
        cluster.start_worker("control")
        cluster.ended(job)


def other_cloud(guide):
    """A second provider stands for the other cloud. It has no access to Ceph, so its volumes go through Glance."""
    web = Server.named("web")
    before = fresh_point(web, "web.shop", 0x35)
    tresor("provider", "add", "other", "openstack", "cloud=backup", "scratch=/var/tmp")
    until("the worker has it", lambda: "other" in sh("tresor", "--cluster", "prod", "provider", "list"))
    images = {image.id for image in admin().image.images()}
    own = Server.named("web", "hr")
    account("hr").compute.update_server(own.id, name="renamed")
    try:
        guide.follow("Restore into another cloud")
        copy = Server.named("web", "hr").wait("ACTIVE")
        copy.assert_has(before)
        assert copy.row()["flavor"]["original_name"] == "small"
        assert copy.ports()[0].network_id == admin().network.find_network("other").id
        assert {image.id for image in admin().image.images()} == images
        copy.delete()
    finally:
        account("hr").compute.update_server(own.id, name="web")
        sh("rm", "/etc/tresor/providers/other.toml")


def drill():
    """The guest has no agent, so a drill proves only that its VM starts. Nova's node keeps working."""
    shown = subprocess.run(
        ["tresor", "--cluster", "prod", "recovery", "drill", "web.shop"], capture_output=True, text=True
    )
    assert "unproven" in shown.stdout + shown.stderr, shown
    sh("lab", "restart_compute", "node1")
    Server.create("after-drill", "hr").delete()


def single_file():
    tree = Path("/var/tmp/tree")
    tree.mkdir(exist_ok=True)
    (tree / "salaries.txt").write_text("confidential")
    sh("mke2fs", "-qF", "-t", "ext4", "-d", tree, "/var/tmp/tree.raw", "16M")
    volume = new_volume("papers", "hr")
    sh(
        "qemu-img",
        "convert",
        "-n",
        "-f",
        "raw",
        "-O",
        "raw",
        "/var/tmp/tree.raw",
        cloud.rbd(f"volumes/volume-{volume}"),
    )
    server = Server.create("office", "hr", policy="nightly", volumes=[volume])
    back_up(protected("office.hr"))
    tresor("files", "get", "office.hr", "--disk", "vdb", "/salaries.txt", "--to", "/var/tmp/fetched", cluster="hr")
    assert Path("/var/tmp/fetched/salaries.txt").read_text() == "confidential"
    fails("there is no", "files", "ls", "web.shop", "/", cluster="hr")
    server.delete()


def item_of(id):
    """A restored machine's item has a name of its own."""
    names = until("its item", lambda: [name for name, row in cluster.items().items() if id in row["machine"]])
    return protected(names[0])


def whole_project(guide):
    web, db, spare = Server.named("web"), Server.named("db"), cloud.volumes_named("spare")[0].id
    names = [item_of(id) for id in (web.id, db.id, spare)]
    before = {"web": fresh_point(web, names[0], 0x37), "db": fresh_point(db, names[1], 0x47)}
    back_up(names[2])
    spare_bytes, addresses = cloud.copy_of(cloud.rbd(f"volumes/volume-{spare}")), web.addresses()
    for row in account("shop").compute.servers():
        Server(row.id, "shop").delete()
    for volume in account("shop").block_storage.volumes():
        until(
            "the volume is free",
            lambda volume=volume: not any(row.attachments for row in cloud.volumes_named(volume.name)),
        )
        account("shop").block_storage.delete_volume(volume)
    for name in names:
        until(f"{name} is retired", lambda name=name: item(name).get("retired") == "deleted")
    others = resources()
    # The project has also had a server with a volume on NFS.
    with cluster.changed_provider('scratch = "/var/tmp"'):
        guide.follow("Bring a project back")
    for name, copies in before.items():
        Server.named(name).wait("ACTIVE").assert_has(copies)
    assert Server.named("web").addresses() == addresses
    cloud.assert_same(cloud.rbd(f"volumes/volume-{cloud.volumes_named('spare')[0].id}"), spare_bytes)
    new = [row for row in admin().compute.servers(all_projects=True) if row.id not in others]
    assert {row.project_id for row in new} == {project_id("shop")}
