"""VMs with an excluded disk: through a provider, as a tenant, and from a locked backup copy."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[1] / name) for name in ("providers", "ransomware", "teams")]
import example
from kit import MIB, ROOT, children, fails, main, sh, start, start_cluster, tresor, until
from locks import URL, destroy, in_seconds, start_minio
from moves import stop
from points import assert_export_applies, copy_condition
from tenants import token

DISK = "<disk type='file'><driver type='qcow2'/><source file='{0}/{1}.qcow2'/><target dev='{1}'/>{2}</disk>"
DOMAIN = """<domain type='qemu'><name>{name}</name><memory unit='MiB'>160</memory><features><acpi/></features>
<os><type machine='pc'>hvm</type><kernel>{guest}/vmlinuz</kernel><initrd>{guest}/initrd.gz</initrd>
<cmdline>quiet panic=-1 no_timer_check cryptomgr.notests noreplace-smp</cmdline></os><devices>{disks}
<channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel></devices></domain>"""


def contents(image):
    sh("qemu-img", "convert", "-U", image, "raw")
    return Path("raw").read_bytes()


def provider():
    example.set_up()
    shutil.copy("machines/web/vda.qcow2", "machines/web/vdb.qcow2")
    tresor("item", "protect", "web", "--provider", "ex:web", "--exclude-disk", "vd*")
    fails("exclude all disks", "backup", "--item", "web")
    tresor("item", "protect", "web", "--provider", "ex:web", "--exclude-disk", "vda")
    assert [disk["name"] for disk in tresor("backup", "--item", "web")["disks"]] == ["vdb"]
    assert "vda" in str(tresor("point", "show", "web")["notes"])
    assert "web (vda)" in sh("tresor", "report", "protection")
    assert_export_applies('exclude_disks = ["vda"]')
    tresor("restore", "web", "--provider", "ex:copy")
    assert contents("machines/copy/vda.qcow2") == bytes(12 * MIB)
    assert contents("machines/copy/vdb.qcow2") == contents("machines/web/vdb.qcow2")


def start_libvirt():
    """From now on, `tresor` and `virsh` run on a host with libvirt."""
    os.chmod(".", 0o755)
    os.mkdir("host")
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    os.mkdir("guest")
    for name in "vmlinuz", "initrd.gz":
        shutil.copy(cache / "tresor/guest" / name, "guest")
    program = Path("bin/tresor").resolve()
    host = start("unshare", "--mount", ROOT / "scripts/machines/host.sh", Path("host").absolute(), program)
    until("libvirt runs", Path("host/run/libvirt/libvirt-sock").exists)
    Path("bin/tresor").unlink()
    for name, path in ("tresor", program), ("virsh", "/usr/bin/virsh"):
        inside = f'nsenter -m -t {host.pid} env -C "$PWD" PATH=/usr/bin:/usr/sbin'
        Path("bin", name).write_text(f'#!/bin/sh\nexec {inside} {path} "$@"')
        Path("bin", name).chmod(0o755)
    os.environ["TRESOR_MACHINES_URI"] = "qemu:///system"


def define(name):
    """A VM with two file systems, and a scratch disk."""
    folder, disks = Path(name).absolute(), ""
    folder.mkdir()
    for target, serial in ("vda", ""), ("vdb", ""), ("vdc", "<serial>SCRATCH-1</serial>"):
        sh("mke2fs", "-qF", "-t", "ext4", "raw", "64M")
        sh("qemu-img", "convert", "-O", "qcow2", "raw", folder / f"{target}.qcow2")
        disks += DISK.format(folder, target, serial)
    Path("vm.xml").write_text(DOMAIN.format(name=name, guest=Path("guest").absolute(), disks=disks))
    sh("virsh", "define", "vm.xml")


def await_agent(name):
    ping = ["virsh", "qemu-agent-command", name, '{"execute":"guest-ping"}']
    until("the guest answers", lambda: subprocess.run(ping, capture_output=True).returncode == 0)


def long_minio():
    start_minio("--with-lock")
    start_libvirt()
    define("web")
    sh("virsh", "start", "web")
    servers = len(children)
    start_cluster(one={})
    tresor("vault", "create", "far", "--store", URL)
    tresor("vault", "recovery-kit", "far", "--out", "kit")
    store = ["vault", "store", "set", "far", 0]
    tresor(*store, "--lock", "1d", "--yes")
    fails("needs a thaw", *store, "--storage-class", "DEEP_ARCHIVE")
    assert tresor(*store, "--storage-class", "glacier_ir")["min_age"] == "90d"
    assert_export_applies('storage_class = "GLACIER_IR"')
    # MinIO has no such class, so its refusal shows that the worker asks for it.
    Path("data.img").write_bytes(bytes(4096) + os.urandom(MIB))
    fails("InvalidStorageClass", "--vault", "far", "backup", f"one:{Path.cwd()}/data.img")
    tresor(*store, "--storage-class", "default")

    copies = ["--copy-to", "far", "--copy-retention", "monthly 12, yearly 7"]
    tresor("policy", "create", "gold", "--retention", "daily 14", *copies, "--yes")
    await_agent("web")
    options = ["--machine", "web", "--policy", "gold", "--exclude-disk", "serial:SCRATCH*"]
    tresor("--vault", "main", "item", "protect", "web", *options)
    origin = tresor("point", "show", tresor("backup", "--item", "web")["point"])
    tresor("restore", "web", "--to", f"{Path.cwd()}/expected/", "--worker", "one")
    until("the copy is locked", lambda: copy_condition() == "copies current")

    moment = in_seconds(0)
    stop(children[servers:])
    sh("virsh", "destroy web; undefine web --checkpoints-metadata")
    for folder in "store", "coordinator", "one", "home", "web":
        shutil.rmtree(folder)
    destroy()

    kit = ["--store", URL, "--recovery-kit", "kit", "--as-of", moment]
    copy = tresor("point", "show", "web", *kit)
    assert copy["consistency"] == origin["consistency"] == "filesystem" and copy["time"][:19] == origin["time"][:19]
    tresor("vault", "seed", URL, "s3://vaults/clean", "--as-of", moment)
    tresor("vault", "take-over", "far", "--store", "s3://vaults/clean", "--recovery-kit", "kit")
    tresor("restore", "web", "--machine", "web", "--to", Path("back").absolute())
    for target in "vda", "vdb":
        assert contents(f"back/{target}.qcow2") == contents(next(Path("expected").glob(f"{target}.*")))
    assert contents("back/empty-1.qcow2") == bytes(64 * MIB)
    sh("virsh", "start", "web")
    await_agent("web")


def long_older_point():
    """A point from before the exclusion has the disk. No kind of restore may write it."""
    start_libvirt()
    define("web")
    tresor("backup", "--machine", "web")
    fails("all disks", "item", "protect", "web", "--exclude-disk", "vd?")
    tresor("item", "protect", "web", "--exclude-disk", "vdc")
    before = contents("web/vda.qcow2")

    def restore(*options):
        for target in "vda", "vdc":
            sh("qemu-io", "-c", "write -P 7 0 4096", f"web/{target}.qcow2")
        tresor("restore", "web", "--to", f"{Path.cwd()}/web/", "--format", "qcow2", "--overwrite", *options)
        assert contents("web/vda.qcow2") == before and contents("web/vdc.qcow2")[:4096] == b"\7" * 4096, options

    restore()
    restore("--allow-damage")
    restore("--machine", "web", "--same-identity")
    assert "web/vdc.qcow2" in sh("virsh", "domblklist", "web")
    sh("virsh", "undefine", "web")
    restore()


def long_tenant():
    start_libvirt()
    for name in "shop-web", "hidden-db":
        define(name)
    _, fingerprint = start_cluster(one={})
    tresor("vault", "store", "add", "main", f"file://{Path.cwd()}/replica", "--yes")
    tresor("policy", "create", "gold", "--retention", "last 3", "--yes")
    offers = ["--label", "team=shop", "--offer-policy", "gold", "--offer-receiver", "127.0.0.1"]
    tresor("item", "rule", "add", "shop", "--match", "shop-*", *offers, "--exclude-disk", "vdc")
    assert_export_applies('offered_policies = ["gold"]')
    for name, scope in ("shop", ["--only-label", "team=shop"]), ("owner", ["--only-vault", "main"]):
        Path(name).write_text(token("operator", *scope))
        tresor("login", "127.0.0.1:7700", "--name", name, "--token-file", name, "--ca-fingerprint", fingerprint)

    os.environ["TRESOR_CLUSTER"] = "shop"
    until("the tenant sees its VM", lambda: "shop-web" in sh("tresor", "item", "discover"))
    assert "hidden" not in sh("tresor", "item", "discover")
    tresor("item", "protect", "shop-web", "--machine", "shop-web", "--policy", "gold")
    tresor("backup", "--item", "shop-web")
    before = contents("shop-web/vda.qcow2")
    for target in "vda", "vdc":
        sh("qemu-io", "-c", "write -P 7 0 4096", f"shop-web/{target}.qcow2")
    tresor("restore", "shop-web", "--in-place")
    images = dict(line.split() for line in sh("virsh", "-q", "domblklist", "shop-web").strip().splitlines())
    assert contents(images["vda"].replace("/var", "host", 1)) == before
    assert images["vdc"].endswith("shop-web/vdc.qcow2") and contents(images["vdc"])[:4096] == b"\7" * 4096

    tresor("notify", "add", "ops", "--webhook", "http://127.0.0.1:9/")
    assert "ops" in sh("tresor", "notify", "list")
    assert "one store" not in sh("tresor", "vault", "store", "list", "main")
    tresor("--cluster", "owner", "vault", "verify", "main")
    # The refusal of a taken name would reveal a foreign VM.
    assert tresor("restore", "shop-web", "--machine", "hidden-db")["machine"] == "shop-web-hidden-db"
    assert "shop-web-hidden-db" in sh("virsh", "list", "--all")


if __name__ == "__main__":
    main(globals())
