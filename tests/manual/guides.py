"""Runs the guides with a real cluster, libvirt, MinIO and Vault."""

import os
import re
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
import world
from guide import GUIDES, Guide, commands, type_command
from kit import ROOT, main, sh, start, start_cluster, tresor, until
from locks import in_seconds

# The blocks marked `not-run` need systemd, a package manager, a browser or a Proxmox node.
NOT_RUN = {
    "files": {"Prepare a host"},
    "machines": {"Bitmaps in images", "Scratch space"},
    "proxmox": {"Set up"},
    "serve": {"Over a network"},
    "teams": {"Single sign-on"},
}


def coverage():
    tests = "".join(path.read_text() for path in ROOT.glob("tests/*/*.py"))
    for page in GUIDES.iterdir():
        assert f'with Guide("{page.stem}"' in tests, page
        assert set(dict(commands(page, "not-run"))) == NOT_RUN.get(page.stem, set()), page


def first_line(command):
    """Starts a command that runs until it is stopped."""
    process = start("bash", "-c", f"exec {command}", stdout=subprocess.PIPE, text=True)
    return process, process.stdout.readline()


def remove_vms(*names):
    for name in names:
        world.succeeds("virsh", "destroy", name)
        sh("virsh", "undefine", name, "--snapshots-metadata")


def long_guest():
    world.start_buckets("backups")
    world.start_libvirt()
    files = {
        "etc/nginx/nginx.conf": "old",
        "srv/invoice-1.pdf": "1",
        "etc/fstab": "",
        "etc/os-release": "",
        "bin/sh": "",
    }
    for name, text in files.items():
        path = Path("/var/lib/libvirt/images/tree", name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    world.on_this_host("start_guest web; virsh destroy web; define a db; virsh destroy db")
    bridged = sh("virsh", "dumpxml", "web")
    Path("web.xml").write_text(
        bridged.replace("type='bridge'", "type='network'").replace("bridge='lan-a'", "network='lan'")
    )
    sh("virsh", "define", "web.xml")
    world.new_cluster("s3://backups/main")
    for name in "web", "db":
        world.protect_vm(name)
    drills()
    serve()
    with Guide("files") as guide:
        guide.follow()
    assert "invoice-1.pdf" in sh("tar", "-tf", "srv.tar")
    restore()


def drills():
    Path("hooks/up").write_text("#!/bin/sh\n")
    Path("hooks/up").chmod(0o755)
    tresor("recovery", "set", "db", "--check", "hook:up")
    with Guide("drills", **{"port:443": "port:80", "kvm-8": "kvm-7"}) as guide:
        guide.step("The lab")
        guide.values["812"] = next(job["job"] for job in tresor("job", "list")["jobs"] if job["kind"] == "drill")
        guide.follow("The lab", "Recovery drills")
        digest = guide.step("Evidence").split()[0]
        assert digest in str(tresor("item", "show", "web")["drills"])


def serve():
    with Guide("serve") as guide:
        heading = "NBD exports and instant recovery"
        guide.values["ADDRESS"] = re.search(r"nbd\+unix\S+", guide.step(heading))[0]
        guide.follow()
    sh("qemu-img", "compare", "web.qcow2", "/var/lib/libvirt/images/web-vda.raw")
    remove_vms("web-2")


def restore():
    os.mkdir("/srv/restored")
    tresor("vault", "recovery-kit", "main", "--out", "kit.txt")
    sh("cp", "coordinator/coordinator/cluster.key", ".")
    with Guide("restore", **{"kvm-3": "kvm-7"}) as guide:
        guide.follow("Choose a point", "Restore files", "Restore a disk", "Restore a VM")
        remove_vms("web-test", "web", "db")
        guide.follow("Restore a host", "Restore a damaged point")
        assert sh("virsh", "list", "--all", "--name").split() == ["db", "web"]
        world.stop_cluster()
        guide.follow()
    assert Path("old-files/nginx/nginx.conf").read_text() == "old"
    for directory in "/srv/restored", "/srv/rescued", "from-kit", "from-key":
        sh("qemu-img", "compare", *Path(directory).glob("vda.*"), "/var/lib/libvirt/images/web-vda.raw")


def long_vms():
    world.start_buckets("backups")
    world.start_libvirt()
    world.on_this_host("define a web; define a db")
    machines()
    teams()
    backup_copies()
    proxmox()


def machines():
    world.new_cluster()
    os.mkdir("/run/mail")
    sh("qemu-img", "create", "-f", "qcow2", "mail.qcow2", "8M")
    Path("tpm.secret").write_text("secret")
    options = "-m 32 -display none -drive file=mail.qcow2,if=virtio"
    with Guide("machines", MACHINE="web", SNAPSHOT="before", **{"…": options}) as guide:
        until("the cluster sees the VMs", lambda: '"db"' in sh("tresor", "--json", "item", "discover"))
        guide.follow("Back up VMs", "Exclude disks")
        sh("virsh", "snapshot-create-as", "web", "before")
        start("sh", "-c", guide.take("QEMU without libvirt"))
        until("QEMU runs", Path("/run/mail/qmp").exists)
        guide.follow()
    tresor("backup", "--item", "mail")
    sh("virsh", "snapshot-delete web before; destroy web; destroy db")


def teams():
    world.on_this_host("define a shop-web")
    world.new_cluster()
    tresor("vault", "create", "shop", "--store", "s3://backups/shop")
    tresor("policy", "create", "hourly", "--retention", "last 24", "--yes")
    world.protect_vm("web", "--label", "team=shop")
    Path("secret").write_text("secret")
    Path("slack.url").write_text("https://localhost/slack")
    values = {"https://id.example.org": world.start_discovery(), "hooks.slack.com": "localhost"}
    with Guide("teams", **values) as guide:
        guide.follow("Single sign-on")
        for heading in "Tenants", "Tenants", "Self-service":
            guide.step(heading)
        tenant = tresor(
            "cluster", "api-token", "create", "--name", "t", "--role", "operator", "--only-label", "team=shop"
        )
        world.log_in("shop", tenant["token"])
        guide.follow("Tenants", "Self-service")
        os.environ["TRESOR_CLUSTER"] = "prod"
        follower, line = first_line(guide.take("The audit trail in a collector"))
        assert '"seq"' in line
        follower.kill()
        guide.follow()
    remove_vms("shop-web", "web-copy")


def backup_copies():
    world.new_cluster()
    tresor("vault", "create", "shop", "--store", "s3://backups/moved")
    world.protect_vm("web")
    with Guide("backup-copies") as guide:
        guide.follow("Backup copies: another vault, another retention")
        until("the point is copied", lambda: tresor("--vault", "archive", "point", "list")["points"])
        for _ in range(4):
            guide.step("Find and restore a copy")
        tresor("backup", "--item", "web")
        guide.follow("Copy one point", "Move an item")
        world.stop_cluster()
        remove_vms("web")
        guide.follow()
    assert "web" in sh("virsh", "list", "--all", "--name").split()


def proxmox():
    world.new_cluster()
    with Guide("proxmox") as guide:
        guide.follow("Set up")
        world.stop_cluster()
        sh("hostname", "pve1")
        os.makedirs("/etc/cron.d", exist_ok=True)
        os.environ["HOME"] = str(Path.cwd())
        guide.follow()


def long_gateways():
    world.start_buckets("backups")
    world.start_libvirt()
    world.on_this_host("define a web")
    start_cluster(**{"kvm-1": {}, "backup-1": {"TRESOR_MACHINES_URI": "off"}})
    tresor("policy", "create", "nightly", "--retention", "last 9", "--yes")
    direct = world.protect_vm("web")
    for name in "secret.txt", "new-secret.txt":
        Path(name).write_text(os.environ["AWS_SECRET_ACCESS_KEY"])
    values = {"https://s3.example.org": "http://127.0.0.1:9000 --allow-http", "eu-1": "us-east-1", "AKIA…": "owner"}
    with Guide("gateways", **values, **{"kvm-2": "kvm-1", "create main": "create far"}) as guide:
        guide.follow()
    through_gateway = tresor("backup", "--item", "web")
    assert through_gateway["worker"] == "kvm-1" and through_gateway["point"] != direct
    tresor("restore", direct, "--machine", "kvm-1:web-2", "--start-now")
    disks = [re.search(r"vda +(\S+)", sh("virsh", "domblklist", name))[1] for name in ("web", "web-2")]
    remove_vms("web", "web-2")
    tresor("restore", "web", "--to", f"kvm-1:{Path.cwd()}/back.raw")
    for disk in disks:
        sh("qemu-img", "compare", "back.raw", disk)


def long_stores():
    world.start_buckets("backup-eu2", "bucket", "far", "locked", "new")
    world.empty_directories("/srv", "/mnt")
    world.start_transit("backups", "other")
    stores()
    keys()
    ransomware()


def stores():
    world.new_cluster("file:///srv/backup")
    world.protect_file("web")
    tresor("vault", "create", "archive", "--store", "s3://far/archive")
    tresor("vault", "recovery-kit", "main", "--out", "kit.txt")
    with Guide("stores", STORE="s3://far/main") as guide:
        guide.follow("Add a replica", "Scrub", "Storage classes")
        heading = "Missing points after a take-over"
        guide.step(heading)
        assert "misses nothing" in guide.step(heading, code=6)
        sh("mv", "/srv/backup", "/srv/lost")
        guide.follow()
    sh("cmp", "web.img", "web.raw")
    os.remove("web.raw")


def keys():
    world.new_cluster()
    heading = "Customer-managed keys"
    with Guide("keys") as guide:
        for_a_new_vault = [guide.take(heading), guide.take(heading)]
        guide.follow("Keys")
        os.remove("kit.txt")
        guide.follow(heading)
        os.remove("kit.txt")
        until("the vault has no job left", lambda: world.succeeds("tresor", "vault", "remove", "main"))
        for command in for_a_new_vault:
            type_command(command)
        world.protect_file("web")
        guide.follow()
    sh("cmp", "web.img", "web.raw")
    os.remove("web.raw")


def ransomware():
    world.new_cluster("s3://locked/main")
    tresor("vault", "recovery-kit", "main", "--out", "kit.txt")
    values = {
        "POINT": world.protect_file("db"),
        "s3://old/main": "s3://locked/main",
        "s3://new/main": "s3://locked/new",
    }
    world.protect_file("web")
    with Guide("ransomware", **values) as guide:
        guide.follow("Lock a store", "Keep a point for years")
        guide.values["2026-12-24T22:00"] = in_seconds(0)
        heading = "Require two people"
        for name in "ann", "bob":
            world.log_in(name, re.search(r"tresor_\S+", guide.step(heading))[0])
        guide.step(heading)
        os.environ["TRESOR_CLUSTER"] = "ann"
        guide.values["approve 17"] = "approve " + re.search(r"request (\d+)", guide.step(heading, code=5))[1]
        for name in "bob", "ann":
            os.environ["TRESOR_CLUSTER"] = name
            guide.step(heading)
        for _ in range(2):
            guide.step("The day after")
        world.stop_cluster()
        guide.follow()
    sh("cmp", "web.img", "web.raw")


if __name__ == "__main__":
    main(globals())
