"""Discovery, tags, complete points, retirement, and an API that is down."""

import json
from pathlib import Path

import cloud
from cloud import Server, account, new_volume, project_id, sh, until
from cluster import back_up, changed_provider, ended, fails, item, items, protected, source, tresor


def reads(job):
    return {disk["name"]: disk["read"] for disk in job["disks"]}


def warnings():
    return " ".join(tresor("status")["warnings"])


def set_up(guide):
    """shop has `web`, with a file disk and a volume, and the volume `spare`. hr has `web`, too."""
    fails("no usable entry", "provider", "add", "cloud", "openstack", "cloud=nowhere")
    fails("no setting `colour`", "provider", "add", "cloud", "openstack", "cloud=backup", "colour=red")
    fails("no file /nowhere", "provider", "add", "cloud", "openstack", "cloud=backup", "clouds_file=/nowhere")
    assert not Path("/etc/tresor/providers/cloud.toml").exists()
    guide.follow("Set up")
    Server.create("web", volumes=[new_volume("web-files")])
    cloud.fill_volume(new_volume("spare"), 0x51)
    Server.create("web", project="hr", node="node2", policy="nightly")


def by_tag(guide):
    guide.follow("Protect by tag")
    for name, project, policy in (
        ("web.shop", "shop", "nightly"),
        ("spare.shop", "shop", "archive"),
        ("web.hr", "hr", "nightly"),
    ):
        shown = item(protected(name))
        assert (shown["labels"], shown["policy"]) == ({"cloud/project": project_id(project)}, policy), shown
        back_up(name)
        assert source(name)["state"] == "true"
    assert set(items()) == {"web.shop", "spare.shop", "web.hr"}
    assert [row["workers"] for row in tresor("provider", "list")["providers"] if row["provider"] == "cloud"] == [
        ["control"]
    ]
    assert sh("lab", "on", "node1", "ls", "/etc/openstack") == ""
    spare = cloud.volumes_named("spare")[0].id
    assert json.loads(sh("rbd", "snap", "ls", "--format=json", f"volumes/volume-{spare}")) == []


def tags():
    server = Server.named("web", "hr")
    server.tag("archive")
    until("the tag lengthens the retention", lambda: item("web.hr")["policy"] == "archive")
    server.tag("nightly")
    until("a shorter retention is refused", lambda: "would keep fewer of its points" in warnings())
    server.tag("nigthly")
    until(
        "an unknown policy is a problem",
        lambda: "nigthly, but it may choose only one of: nightly, archive" in warnings(),
    )
    assert "may choose only" in sh("tresor", "--cluster", "prod", "item", "discover")
    server.tag(None)
    until("the item is retired", lambda: item("web.hr").get("retired") == "untagged")
    server.tag("nightly")
    until("the item resumes", lambda: item("web.hr")["protected"])
    assert (item("web.hr")["policy"], item("web.hr")["points"]) == ("archive", 1)
    tresor("item", "protect", "web.hr", "--policy", "nightly")
    until("the admin has made the change", lambda: "its tag chooses" not in warnings())


def shared_volumes():
    """A multi-attach volume is in no server's point."""
    server, shared = Server.named("web", "hr"), new_volume("shared", "hr", volume_type="shared")
    cloud.fill_volume(shared, 0x52)
    server.attach(shared)
    protected("shared.hr")
    back_up("web.hr")
    assert source("web.hr")["reason"] == "source incomplete", source("web.hr")
    back_up("shared.hr")
    assert source("web.hr")["state"] == "true"
    created = tresor("restore", "shared.hr", "--provider", "cloud:shared-copy")["created"].partition("@")[0]
    assert (cloud.volume(created).project_id, cloud.volume(created).is_multiattach) == (project_id("hr"), True)
    cloud.assert_same(cloud.rbd(f"volumes/volume-{created}"), cloud.rbd(f"volumes/volume-{shared}"))

    # Its owner deletes a volume while a backup has a snapshot of it.
    doomed = new_volume("doomed", "hr", metadata={"tresor": "nightly"})
    sh(
        "rbd",
        "--id",
        "cinder",
        "bench",
        "--io-type",
        "write",
        "--io-total",
        "64M",
        "--io-size",
        "4M",
        f"volumes/volume-{doomed}",
    )
    job = tresor("backup", "--item", protected("doomed.hr"), "--limit-upload", "1MB/s", "--detach")["job"]
    until("the snapshot", lambda: "tresor-" in sh("rbd", "snap", "ls", f"volumes/volume-{doomed}"))
    account("hr").block_storage.delete_volume(doomed)
    until("the item ends", lambda: not items().get("doomed.hr", {}).get("protected"))
    ended(job)
    until("Ceph has nothing of it", lambda: not cloud.trash() and doomed not in sh("rbd", "ls", "volumes"))


def ephemeral_ceph():
    """Root, ephemeral and swap disks in Ceph, also while the server is off."""
    sh("lab", "ephemeral", "node2", "rbd")
    try:
        server = Server.create("rados", node="node2", flavor="roomy", policy="nightly")
        server.write("vda", 0x61)
        server.write("vdb", 0x62, offset=512 * cloud.MIB)
        assert set(reads(back_up(protected("rados.shop")))) == {"vda", "vdb"}, "swap is excluded"
        server.write("vda", 0x63)
        assert set(reads(back_up("rados.shop")).values()) == {"changes"}
        before = {target: server.copy(target) for target in ("vda", "vdb")}
        server.stop()
        back_up("rados.shop")
        assert source("rados.shop")["state"] == "true"
        server.start().write("vda", 0x66)
        server.stop()
        tresor("restore", "rados.shop", "--in-place")
        server.start().assert_has(before)
        server.delete()
    finally:
        sh("lab", "ephemeral", "node2", "qcow2")


def other_back_end():
    """A volume on NFS is read through its server, and comes back only as a new volume."""
    server = Server.create("filer", policy="nightly", volumes=[new_volume("filer-data", volume_type="nfs")])
    server.write("vdb", 0x64)
    back_up(protected("filer.shop"))
    server.write("vdb", 0x65, offset=32 * cloud.MIB)
    assert reads(back_up("filer.shop"))["vdb"] == "changes" and source("filer.shop")["state"] == "true"
    before = server.copies()
    server.stop()
    back_up("filer.shop")
    assert source("filer.shop")["state"] == "true"
    fails("not in Ceph", "restore", "filer.shop", "--in-place")
    fails("set `scratch`", "restore", "filer.shop", "--provider", "cloud:filer-copy")
    with changed_provider('scratch = "/var/tmp"'):
        tresor("restore", "filer.shop", "--provider", "cloud:filer-copy")
    copy = Server.named("filer-copy").wait("ACTIVE")
    copy.assert_has(before)
    assert [row.volume_type for row in cloud.volumes_named("filer-data")] == ["nfs", "nfs"]
    copy.delete()
    server.delete()

    alone = new_volume("alone", volume_type="nfs", metadata={"tresor": "nightly"})
    fails("only a running server can read it", "backup", "--item", protected("alone.shop"))
    assert "alone.shop" in sh("tresor", "--cluster", "prod", "status")
    for id in alone, *(row.id for row in cloud.volumes_named("filer-data")):
        until("the volume is free", lambda id=id: cloud.volume(id).status == "available")
        account("shop").block_storage.delete_volume(id)
    until("the item ends", lambda: "alone.shop" not in items())


def outage():
    server, late = Server.named("web"), new_volume("late")
    known = {name for name, row in items().items() if row["protected"]}
    sh("lab", "stop", "nova-api")
    try:
        until("the status warns", lambda: "cannot ask its manager" in warnings())
        back_up("web.shop")
        assert (source("web.shop")["state"], source("web.shop")["reason"]) == ("unknown", "source unchecked")
        assert {name for name, row in items().items() if row["protected"]} == known
    finally:
        sh("lab", "start", "nova-api")
    until("the point is checked", lambda: source("web.shop")["state"] == "true")

    # The host's definition loses a volume that Nova still lists.
    server.attach(late)
    server.virsh("detach-disk", "vdc", "--config")
    server.stop()
    back_up("web.shop")
    assert source("web.shop")["reason"] == "source incomplete" and late in source("web.shop")["cure"]
    server.start()
    assert "vdc" in reads(back_up("web.shop")) and source("web.shop")["state"] == "true"
    server.detach(late)
    until("the detach", lambda: cloud.volume(late).status == "available")

    # New keys end every token that Keystone has issued.
    sh("sh", "-c", "head -c 32 /dev/urandom | basenc --base64url -w 0 >/etc/keystone/fernet-keys/0")
    sh("lab", "stop", "memcached")
    sh("lab", "start", "memcached")
    back_up("web.shop")
    assert source("web.shop")["state"] == "true"


def retirement():
    shelved, deleted = Server.create("shelved", policy="nightly"), Server.create("deleted", policy="nightly")
    early = Server.create("early", policy="nightly")
    back_up(protected("shelved.shop"))
    back_up(protected("deleted.shop"))
    protected("early.shop")
    shelved.act("shelve", "SHELVED_OFFLOADED")
    deleted.delete()
    early.delete()
    for name in "shelved", "deleted":
        until(f"the {name} server is retired", lambda name=name: item(f"{name}.shop").get("retired") == name)
        assert item(f"{name}.shop")["points"] == 1
    until("an item without points is gone", lambda: "early.shop" not in items())
    status = sh("tresor", "--cluster", "prod", "status")
    assert not any(f"{name}.shop" in status for name in ("shelved", "deleted", "early")), status
    fails("--provider cloud", "restore", "deleted.shop", "--in-place")
    shelved.act("unshelve", "ACTIVE")
    until("the item resumes", lambda: item("shelved.shop")["protected"])
    back_up("shelved.shop")
    assert item("shelved.shop")["points"] == 2 and source("shelved.shop")["state"] == "true"
