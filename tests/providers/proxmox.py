"""Plays two nodes of Proxmox VE that share a Tresor cluster. qemu-storage-daemon has Proxmox's block graph for backups."""

import re
import socket

from kit import *

SIZE = 32 * MIB
# Calls the plugin's methods. Each line has the VM's configuration, a method and its arguments.
CALLER = r"""
use JSON; use PVE::QemuConfig; use PVE::Storage::Custom::TresorPlugin;
my ($work, $log) = $ARGV[0] =~ m/(.*)/;
($ENV{PATH}, $|) = ("/sbin:/bin:/usr/sbin:/usr/bin", 1);
$PVE::Storage::Custom::TresorPlugin::local_bin = "$work/bin";
delete @ENV{qw(ENV BASH_ENV CDPATH IFS TRESOR_CLUSTER)};
$PVE::BackupProvider::Plugin::Tresor::offers = "$work/offers";
$PVE::BackupProvider::Plugin::Tresor::processes = $work;
$PVE::Storage::Custom::TresorPlugin::shared = "$work/shared";
my $scfg = { 'tresor-home' => "$work/operator", 'tresor-cluster' => 'prod', 'tresor-policy' => 'proxmox', 'tresor-scratch' => "$work/scratch" };
my $plugin = 'PVE::Storage::Custom::TresorPlugin';
my $provider = $plugin->new_backup_provider($scfg, 'vault', sub { $log = $_[1] });
while (my $line = <STDIN>) {
    my ($config, $method, @arguments) = @{ decode_json(($line =~ m/(.*)/)[0]) };
    %PVE::QemuConfig::config = %$config;
    my $result = eval { $method eq 'list' ? $plugin->list_volumes('vault', $scfg, undef, ['backup'])
        : $method eq 'tresor' ? PVE::Storage::Custom::TresorPlugin::tresor($scfg, @arguments) : $provider->$method(@arguments) };
    print encode_json([$@, $result // $log]), "\n";
}
"""
config = {"vmgenid": "first", "scsi0": "local:vm-100-disk-0,size=32M"}


def node(name):
    includes = [f"-I{ROOT}/deploy/proxmox{folder}" for folder in ("", "/stand-ins")]
    perl = start(*on_host(name), "perl", "-T", *includes, "-e", CALLER, Path.cwd(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def call(*words):
        print(json.dumps([config, *words]), file=perl.stdin, flush=True)
        error, result = json.loads(perl.stdout.readline())
        if error:
            raise RuntimeError(error)
        return result

    return call


class Qemu:
    def __init__(self):
        Path("disk").write_bytes(os.urandom(SIZE - 8 * MIB))
        sh("truncate", "-s", SIZE, "disk", "fleecing")
        ours, theirs = socket.socketpair()
        start("qemu-storage-daemon", "--pidfile", "100.pid", "--chardev", f"socket,id=qmp,fd={theirs.fileno()}", "--monitor", "chardev=qmp",
              "--nbd-server", "addr.type=unix,addr.path=nbd", *(f"--blockdev=file,node-name={name},filename={name}" for name in ("disk", "fleecing")),
              pass_fds=[theirs.fileno()])
        self.qmp, self.writes = ours.makefile("rw"), 0
        self("qmp_capabilities")
        self("block-dirty-bitmap-add", node="disk", name="next", granularity=4 * MIB)

    def __call__(self, command, **arguments):
        arguments = {key.replace("_", "-"): value for key, value in arguments.items()}
        print(json.dumps({"execute": command, "arguments": arguments}), file=self.qmp, flush=True)
        while "return" not in (answer := json.loads(self.qmp.readline())):
            assert "error" not in answer, answer
        return answer["return"]

    def unexport(self, name):
        self("block-export-del", id=name, mode="hard")
        until("the export is gone", lambda: name not in [export["id"] for export in self("query-block-exports")])

    def write(self, offset, through="disk"):
        self.writes += 1
        self("block-export-add", type="nbd", id="guest", name="guest", node_name=through, writable=True)
        sh("qemu-io", "-f", "raw", "-c", f"write -P {self.writes} {offset} 4096", "nbd+unix:///guest?socket=nbd")
        self.unexport("guest")

    def back_up(self, call, meanwhile=lambda: None):
        """In the order of vzdump. Returns the MiB that an incremental backup read, or else `new`."""
        self.name = "backup/" + call("backup_init", 100, "qemu", 0)["archive-name"]
        is_reused = call("backup_vm_query_incremental", 100, {"drive-scsi0": {"size": SIZE}})["drive-scsi0"] == "use"
        bitmap, self.expected = {"node": "disk", "name": "vault"}, Path("disk").read_bytes()
        self("block-dirty-bitmap-add", **bitmap, granularity=4 * MIB, disabled=True)
        self("block-dirty-bitmap-merge", node="disk", target="vault", bitmaps=["next"])
        self("block-dirty-bitmap-clear", node="disk", name="next")
        self("blockdev-add", driver="copy-before-write", node_name="filter", file="disk", target="fleecing", **({"bitmap": bitmap} if is_reused else {}))
        self("blockdev-add", driver="snapshot-access", node_name="access", file="filter")
        self("block-export-add", type="nbd", id="backup", name="drive-scsi0", node_name="access", writable=True, bitmaps=[bitmap])
        meanwhile()
        volume = {"size": SIZE, "nbd-path": f"{Path.cwd()}/nbd", "bitmap-mode": "reuse" if is_reused else "new", "bitmap-name": "vault"}
        try:
            log = call("backup_vm", 100, "cores: 2\n", {"drive-scsi0": volume}, {})
        except RuntimeError:
            return "failed"
        finally:
            call("backup_cleanup", 100, "qemu", 1, {})
            self.unexport("backup")
            for name in "access", "filter":
                self("blockdev-del", node_name=name)
            self("block-dirty-bitmap-remove", **bitmap)
        assert restored("vm-100")["drive-scsi0"] == self.expected
        return int(re.search(r"read (\d+)", log)[1]) // 4096 / 256 if is_reused else "new"


def remove_newest():
    tresor("point", "remove", tresor("item", "show", "vm-100")["newest_point"])


def long_cluster():
    _, fingerprint = start_cluster(one={}, two={})
    Path("token").write_text(tresor("cluster", "api-token", "create", "--name", "proxmox", "--role", "operator")["token"])
    sh("env", "-u", "TRESOR_CLUSTER", "tresor", "--home", "operator", "login", "127.0.0.1:7700", "--name", "prod", "--token-file", "token", "--ca-fingerprint", fingerprint)
    tresor("policy", "create", "proxmox", "--retention", "last 50", "--yes")
    os.mkdir("scratch")
    one, two, qemu = node("one"), node("two"), Qemu()
    assert [qemu.back_up(one), qemu.back_up(one)] == ["new", 0]
    qemu.write(5 * MIB)
    qemu.write(30 * MIB)
    assert qemu.back_up(one, lambda: qemu.write(5 * MIB, "filter")) == 8
    try:
        one("tresor", "vault", "remove", "main")
        raise AssertionError("an operator has removed the vault")
    except RuntimeError as error:
        assert "could not remove vault main" in str(error), error
    # The VM has migrated.
    assert qemu.back_up(two) == 4
    assert one("list") == two("list") and one("list")[-1]["volid"] == f"vault:{qemu.name}"
    assert one("archive_get_guest_config", qemu.name) == "cores: 2\n" and one("restore_vm_init", qemu.name) == {"drive-scsi0": {"size": SIZE}}
    path = Path(one("restore_vm_volume_init", qemu.name, "drive-scsi0", {})["qemu-img-path"])
    sh("qemu-img", "convert", "-f", "raw", path, "copy")
    assert path.is_file() and path.parent.is_mount() and Path("copy").read_bytes() == qemu.expected
    one("restore_vm_volume_cleanup", qemu.name, "drive-scsi0", {})
    one("restore_vm_cleanup", qemu.name)
    assert not os.listdir("scratch") + os.listdir("offers")
    until("no export is left", lambda: all(job["kind"] != "serve" for job in tresor("job", "list", "--state", "running")["jobs"]))

    remove_newest()
    assert [qemu.back_up(one), qemu.back_up(one, remove_newest), qemu.back_up(one)] == ["new", "failed", "new"]
    # Each of these changes the disk behind a clean bitmap: a rollback, another volume, and a rollback without vmgenid.
    for change in {"vmgenid": "second"}, {"scsi0": "local:vm-100-disk-1"}, {"vmgenid": 0}, None:
        qemu.write(0)
        qemu("block-dirty-bitmap-clear", node="disk", name="next")
        config.update(change) if change else Path("100.pid").write_text(str(os.getpid()))
        assert [qemu.back_up(one), qemu.back_up(one)] == ["new", 0], change
    tresor("item", "protect", "vm-100", "--read-all-every", "2")
    assert qemu.back_up(one) == "new"


main(globals())
