"""Tests of the provider for Hyper-V, with real OpenSSH and PowerShell, and with hyperv.psm1 in place of Hyper-V."""

import contextlib
import fcntl

import vhdx
from kit import *

VM = "5A1C09E2-7B3D-4F60-9C11-0D2E4B6A8F37"
CSV, VOLUME = r"C:\ClusterStorage\Volume1", Path("c/ClusterStorage/Volume1")
OTHER_CSV, OTHER_VOLUME = r"C:\ClusterStorage\Volume2", Path("c/ClusterStorage/Volume2")
STORAGE, SETTINGS, POINT = "StorageAllocationSettingData", "VirtualSystemSettingData", "VirtualSystemReferencePoint"
CARD, PORT, FIBRE = "SyntheticEthernetPortSettingData", "EthernetPortAllocationSettingData", "SyntheticFcPortSettingData"
FOREIGN = ["foreign checkpoint", "foreign point"]


def instance(kind, path, **values):
    return {"__CLASS": f"Msvm_{kind}", "__PATH": path, "_vm": VM, "InstanceID": path, "ElementName": "web"} | values


def instances():
    def settings(path, kind):
        roots = dict.fromkeys(["ConfigurationDataRoot", "SnapshotDataRoot", "SwapFileDataRoot"], CSV)
        return instance(SETTINGS, path, VirtualSystemIdentifier=VM, VirtualSystemType=f"Microsoft:Hyper-V:{kind}", Version="10.0", **roots)

    def device(kind, slot, *host, **values):
        return instance(kind, rf"Microsoft:{VM}\{slot}", _of=f"Microsoft:{VM}", HostResource=host, **values)

    disk = {"ResourceSubType": "Microsoft:Hyper-V:Virtual Hard Disk", "PersistentReservationsSupported": False}
    return [
        instance("ComputerSystem", f"vm {VM}", Name=VM, EnabledState=2, OperationalStatus=[2]),
        settings(f"Microsoft:{VM}", "System:Realized"),
        *(device(STORAGE, rf"83F8638B-8DCA\0\{at}\L", rf"{CSV}\{file}", **disk) for at, file in enumerate(["0.vhdx", "1.vhdx", "set.vhds"])),
        device(FIBRE, "fibre"),
        device(CARD, "card", StaticMacAddress=True, Address="00155D000001"),
        *(device(PORT, name, name, LastKnownSwitchName=name, EnabledState=2) for name in ("LAN", "DMZ")),
        instance("VirtualEthernetSwitch", "test switch", _vm=None, ElementName="Test"),
        settings(FOREIGN[0], "Snapshot:Recovery"),
        instance(POINT, FOREIGN[1], VirtualSystemIdentifier=VM),
    ]


def start_nodes():
    """One sshd serves both nodes, each on its own port."""
    work = Path.cwd()
    servers = os.environ.get("TRESOR_TEST_SERVERS") or f"{os.environ.get('XDG_CACHE_HOME') or Path.home() / '.cache'}/tresor/servers"
    pwsh = shutil.which("pwsh", path=f"{os.environ['PATH']}:{servers}/conda/bin")
    assert pwsh, "pwsh is missing"
    Path("modules/hyperv").mkdir(parents=True)
    shutil.copy(ROOT / "tests/providers/hyperv.psm1", "modules/hyperv")
    sh("cc", "-shared", "-fPIC", "-Wall", "-Werror", "-o", "modules/virtdisk.dll", ROOT / "tests/providers/virtdisk.c")
    os.symlink("virtdisk.dll", "modules/kernel32.dll")
    Path("bin/powershell").write_text(f"""#!/bin/sh
        export POWERSHELL_TELEMETRY_OPTOUT=1 POWERSHELL_UPDATECHECK=Off DOTNET_EnableDiagnostics=0 DOTNET_TieredPGO=0
        case $SSH_CONNECTION in *2201) NODE=hv-a ;; *) NODE=hv-b ;; esac
        NODE=$NODE TMPDIR={work} PSModulePath={work}/modules LD_LIBRARY_PATH={work}/modules exec {pwsh} "$@"
    """)
    Path("bin/powershell").chmod(0o755)
    for key in "host", "user":
        sh("ssh-keygen", "-t", "ed25519", "-N", "", "-f", key)
    pin("host")
    Path("ssh").write_text(f"""HostName 127.0.0.1
        HostKeyAlias nodes
        IdentityFile {work}/user
        IdentityAgent none
        UserKnownHostsFile {work}/hosts
        Host hv-a
            Port 2201
        Host hv-b
            Port 2202
    """)
    # sshd needs this directory. The mount is private to the test.
    sh("mount", "-n", "-t", "tmpfs", "none", "/run")
    os.mkdir("/run/sshd")
    options = ["ListenAddress=127.0.0.1", f"AuthorizedKeysFile={work}/user.pub", "AuthenticationMethods=publickey", "StrictModes=no"]
    options += ["PermitUserRC=no", f"SetEnv=HOME={work}", f"PidFile={work}/sshd.pid", "LogLevel=ERROR"]
    start(shutil.which("sshd"), "-De", "-f/dev/null", "-p2201", "-p2202", "-h", work / "host", *(f"-o{option}" for option in options))
    until("sshd listens", Path("sshd.pid").exists)


def pin(key):
    Path("hosts").write_text("nodes " + Path(f"{key}.pub").read_text())


def set_up():
    start_nodes()
    (VOLUME / "restored").mkdir(parents=True)
    for disk in 0, 1:
        create(disk, b"%d" % disk * MIB + bytes(7 * MIB))
    Path("lock").touch()
    Path("cluster.json").write_text(json.dumps({"owners": {VM: "hv-a"}, "faults": [], "overlays": [], "instances": instances()}))
    install("deploy/providers/hyperv.ps1")
    mounts = f"[settings.mounts]\n'{CSV}' = '{VOLUME.absolute()}'\n'{OTHER_CSV}' = '{OTHER_VOLUME.absolute()}'"
    configure(
        "hv", install("deploy/providers/hyperv"), tail=mounts, nodes=["hv-a"], cluster=True,
        ssh_config=Path("ssh").absolute(), powershell=Path("bin/powershell").absolute(), state=rf"{CSV}\tresor", restore=rf"{CSV}\restored",
    )


@contextlib.contextmanager
def cluster():
    with open("lock") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield (state := json.loads(Path("cluster.json").read_text()))
        Path("cluster.new").write_text(json.dumps(state))
        os.replace("cluster.new", "cluster.json")


def fault(*names):
    with cluster() as state:
        state["faults"] = names


def find(kind, vm=VM):
    with cluster() as state:
        return [it for it in state["instances"] if it["__CLASS"] == f"Msvm_{kind}" and it["_vm"] == vm]


def create(disk, data):
    Path("data").write_bytes(data)
    sh("qemu-img", "convert", "-f", "raw", "-O", "vhdx", "-o", "block_size=1M", "data", VOLUME / f"{disk}.vhdx")
    vhdx.set_sectors(VOLUME / f"{disk}.vhdx", 512, 4096)


def read(file):
    sh("qemu-img", "convert", file, "data")
    return Path("data").read_bytes()


def write(disk, offset, length=4096, counter=iter(range(100, 250))):
    sh("qemu-io", "-c", f"write -P {next(counter)} {offset} {length}", VOLUME / f"{disk}.vhdx")


def disks(vm=VM):
    files = [it["HostResource"][0].replace("C:", "c").replace("\\", "/") for it in find(STORAGE, vm)[:2]]
    return {f"83f8638b-0-{slot}": read(file) for slot, file in enumerate(files)}


def overlays() -> list[dict[str, str]]:
    with cluster() as state:
        return state["overlays"]


def merge() -> None:
    """Does what a restart of Hyper-V's service does."""
    with cluster() as state:
        state["overlays"], state["faults"] = [], []


def assert_marks(count):
    """Tresor has no checkpoint or overlay, and another program still has its checkpoint and its reference point."""
    left = [it["InstanceID"] for it in find(SETTINGS)[1:] + find(POINT)]
    ledgers = [path for path in VOLUME.glob("tresor/*/*") if path.name != "overlays"]
    assert left[:2] == FOREIGN and len(left) - 2 == len(ledgers) == count, (left, ledgers)
    assert not overlays(), "a checkpoint was not merged"


def verified(how="changes"):
    made = back_up("web", how)
    assert restored(made["point"]) == disks()
    assert_marks(1)
    return made


def long_check():
    set_up()
    pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    check = start("tresor", "provider", "check", "hv", "--machine", "web", "--yes", **pipes)
    for line in check.stderr:
        print(line, end="", file=sys.stderr)
        match line.split():
            case ["please", "write", *_]:
                write(0, 3 * MIB, MIB)
                write(1, 7 * MIB, MIB)
            case ["please", "delete", "some", *_]:
                sh("qemu-io", "-c", "write -z 0 512k", VOLUME / "0.vhdx")
            case ["please", "grow", *_]:
                # QEMU cannot resize a VHDX file, so the disk also gets a new id.
                create(0, read(VOLUME / "0.vhdx") + bytes(MIB))
            case ["please", "delete", "the", "restored", "machine", vm, *_]:
                with cluster() as state:
                    del state["owners"][vm.upper()]
                shutil.rmtree(*VOLUME.glob("restored/[!.]*"))
            case _:
                assert "press Enter" not in line
                continue
        print(file=check.stdin, flush=True)
    assert check.wait() == 0 and not os.listdir(VOLUME / "restored")
    assert_marks(0)


def changes():
    assert verified("first")["consistency"] == "application"
    # One disk has no range. The other has one, just behind the first partial answer.
    write(0, 3 * MIB)
    verified()
    with cluster() as state:
        state["owners"][VM] = "hv-b"
    write(1, 7 * MIB, MIB)
    fault("vss")
    made = verified()
    assert made["consistency"] == "crash" and "a VSS writer failed" in json.dumps(tresor("point", "show", made["point"]))
    # This also moves the VM back, which saves later backups a connection.
    fault("migrate")
    fails("stay the same", "backup", "--item", "web")
    assert_marks(1)
    # First Windows refuses the RCT ids. Then the reference point has none.
    for copy in VOLUME.glob("*.raw"):
        copy.unlink()
    for names in ["no rct"], []:
        fault(*names)
        write(0, 0)
        verified("no valid changes")
    for old, new in "0x", "10", "x1":
        os.rename(VOLUME / f"{old}.vhdx", VOLUME / f"{new}.vhdx")
    verified("another image")
    # A restored file has the id of its original.
    tresor("restore", "web", "--to", "files/", "--format", "vhdx")
    for disk in 0, 1:
        os.replace(f"files/83f8638b-0-{disk}.vhdx", VOLUME / f"{disk}.vhdx")
    verified("another image")


def blocked_merge() -> None:
    fault("locked")
    back_up("web")
    fails("has not merged", "backup", "--item", "web")
    assert len(overlays()) == 2
    # The overlay of another program stops no backup.
    with cluster() as state:
        state["faults"] = []
        for overlay in state["overlays"]:
            overlay["path"] = overlay["path"].replace("web", "foreign")
    back_up("web")
    merge()
    assert len(list(VOLUME.glob("tresor/*/overlays/*"))) == 2


def failures():
    kills = dict.fromkeys(["killed in CreateSnapshot", "killed in ConvertToReferencePoint"], "no valid answer")
    write(0, MIB)
    for name, text in ({"full": "bytes free", "merge": "stay the same"} | kills | {"no result": "0 results"}).items():
        fault(name)
        fails(text, "backup", "--item", "web")
    # Nothing proves who made the last checkpoint, so it stays for the administrator.
    _, _, unproven = find(SETTINGS)
    with cluster() as state:
        state["instances"].remove(unproven)
    merge()
    verified()


def restores():
    fault("incompatible")
    fails("the disks are restored", "restore", "web", "--provider", "hv:refused")
    fault("scanner")
    said = fails("the disks are restored", "restore", "web", "--provider", "hv:copy")
    (kept,) = VOLUME.glob("restored/.copy.*")
    assert kept.name in said
    fault("late close")
    tresor("restore", "web", "--provider", "hv:copy", "--network", "LAN=Test", "--start")
    with cluster() as state:
        (new,) = state["owners"].keys() - {VM}
    assert disks(new) == disks() and not find(FIBRE, new)
    assert [it["HostResource"] for it in find(STORAGE, new)] == [[rf"{CSV}\restored\copy\{name}.vhdx"] for name in disks()]
    assert [(it["HostResource"], it["EnabledState"]) for it in find(PORT, new)] == [(["test switch"], 2), ([], 3)]
    (vm,), (settings,), (card,) = (find(kind, new) for kind in ("ComputerSystem", SETTINGS, CARD))
    assert vm["EnabledState"] == 2 and vm["_clustered"] and settings["ElementName"] == "copy" and not card["StaticMacAddress"]
    fails("exists", "restore", "web", "--provider", "hv:copy")
    assert vhdx.attributes(VOLUME / "restored/copy/83f8638b-0-0.vhdx") == vhdx.attributes(VOLUME / "0.vhdx")
    assert sorted(os.listdir(VOLUME / "restored")) == [kept.name, "copy", "refused"]
    for folder in kept, VOLUME / "restored/refused":
        assert {file.stem: read(file) for file in folder.glob("*.vhdx")} == disks()


def other_images() -> None:
    """One disk gets a base on another volume, and the other gets sectors of 4 KiB."""
    expected = disks()
    OTHER_VOLUME.mkdir()
    base = (VOLUME / "0.vhdx").rename(OTHER_VOLUME / "base.vhdx")
    vhdx.create_child(VOLUME / "0.vhdx", base, rf"{OTHER_CSV}\base.vhdx")
    vhdx.set_sectors(VOLUME / "1.vhdx", 4096, 4096)
    assert restored(back_up("web", "no valid changes")["point"]) == expected
    tresor("restore", "web", "--provider", "hv:wide")
    wide = VOLUME / "restored/wide/83f8638b-0-1.vhdx"
    assert vhdx.attributes(wide) == vhdx.attributes(VOLUME / "1.vhdx")
    vhdx.set_sectors(wide, 512, 4096)
    assert read(wide) == expected[wide.stem]


def long_rules():
    set_up()
    tresor("item", "protect", "web", "--provider", "hv:web")
    assert tresor("item", "show", "web")["read_all_every"] == 7
    # No periodic full read may fall among the steps below.
    tresor("item", "protect", "web", "--read-all-every", "30")
    changes()
    blocked_merge()
    failures()
    restores()
    other_images()
    pin("user")
    fails("Host key verification failed", "-v", "backup", "--item", "web")
    pin("host")
    tresor("item", "unprotect", "web", "--yes")
    assert_marks(0)


def long_guide():
    sys.path.append(str(ROOT / "tests/manual"))
    import world
    from guide import Guide

    set_up()
    os.rename("providers/hv.toml", "providers/hv1.toml")
    world.new_cluster()
    until("the VM is listed", lambda: "hv1" in sh("tresor", "item", "discover"))
    with Guide("hyper-v") as guide:
        guide.step(guide.left[0][0])
        back_up("web", "first")
        guide.follow()


main(globals())
