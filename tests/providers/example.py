"""Tests of the interface, with the example provider and its faulty variants."""

import random

import vhdx
from kit import *


def set_up(program="example", head="", names=("web",)):
    install("deploy/providers/example")
    install("tests/providers/faulty.py")
    configure("ex", program, head, directory=Path("machines").absolute(), password="hunter2")
    Path("data").write_bytes(random.Random(1).randbytes(MIB) * 5 + bytes(3 * MIB) + b"x" * 4 * MIB)
    for name in names:
        Path("machines", name).mkdir(parents=True)
        sh("qemu-img", "convert", "-O", "qcow2", "data", f"machines/{name}/vda.qcow2")
    fault("none")


def protected(**options):
    set_up(**options)
    tresor("item", "protect", "web", "--provider", "ex:web")
    return back_up("web", "first")


def fault(name):
    Path("machines/fault").write_text(name)


def write(offset=0, counter=iter(range(1, 250))):
    sh("qemu-io", "-c", f"write -P {next(counter)} {offset} 4096", "machines/web/vda.qcow2")


def disks(machine="web"):
    sh("qemu-img", "convert", f"machines/{machine}/vda.qcow2", "data")
    return {"vda": Path("data").read_bytes()}


def marks():
    return sh("qemu-img", "info", "-U", "machines/web/vda.qcow2").count("tresor-")


def story():
    protected()
    write()
    second = back_up("web")
    assert marks() == 1 and restored("web") == disks()
    assert tresor("item", "show", "web")["changes_since"] == second["point"]
    # The changes since the removed point must not be laid over the first one.
    tresor("point", "remove", second["point"])
    back_up("web", "no valid changes")
    tresor("restore", "web", "--provider", "ex:copy", "--dry-run")
    assert tresor("provider", "list")["providers"][0]["machines"] == 1
    tresor("restore", "web", "--provider", "ex:copy")
    fails("exists", "restore", "web", "--provider", "ex:copy")
    assert disks("copy") == disks()
    assert [(row["provider"], row["standing"]) for row in tresor("item", "discover")["machines"]] == [("ex:copy", "new"), ("ex:web", "protected")]
    tresor("item", "unprotect", "web", "--yes")
    assert marks() == 0
    fails("no machine nope", "item", "protect", "x", "--provider", "ex:nope")
    Path("providers/example").chmod(0o777)
    fails("other than root", "item", "protect", "x", "--provider", "ex:web")
    Path("providers/ex.toml").write_text("[settings]\npassword = hunter2")
    assert "hunter2" not in fails("line 2", "item", "protect", "x", "--provider", "ex:web")


def failures():
    protected(program="faulty.py")
    write()
    cases = dict.fromkeys(["dies begin", "dies ranges", "dies end", "babbles begin", "fails begin"], "on fire")
    for name, text in (cases | {"repeats ranges": "protocol", "unsteady": "stay the same", "wrong-size": "offer says", "loose": "one instant"}).items():
        fault(name)
        assert "hunter2" not in fails(text, "-v", "backup", "--item", "web")
        assert marks() == 1, name
    assert len(tresor("point", "list")["points"]) == 1 and "hunter2" not in sh("tresor", "point", "show", "web")
    tresor("item", "protect", "web", "--allow-live")
    assert back_up("web")["live"] and restored("web") == disks()
    hook()
    assert not back_up("web")["live"] and Path("hooked").read_text() == "before web\nafter web\n"
    fault("dies create")
    fails("on fire", "restore", "web", "--provider", "ex:copy")
    fault("none")
    tresor("restore", "web", "--provider", "ex:copy")
    assert sorted(os.listdir("machines")) == ["copy", "fault", "web"]
    assert json.loads(Path("create.json").read_text()).keys() >= {"name", "owner", "maps", "keeps_name", "is_partial", "job"}


def hook():
    Path("hooks/db").write_text(f'#!/bin/sh\necho "$*" >>{Path.cwd()}/hooked')
    Path("hooks/db").chmod(0o755)
    tresor("item", "protect", "web", "--hook", "db")


def lies():
    set_up("faulty.py")
    tresor("item", "protect", "web", "--provider", "ex:web")
    invalid = dict.fromkeys(["stalls", "outside", "misspelt", "fails ranges", "wrong-parent"], "no valid changes")
    for name, why in ({"nothing-allocated": "first"} | invalid | {"nothing-changed": "a sample", "none": "wrong before"}).items():
        fault(name)
        write(9 * MIB)
        back_up("web", why)
        assert restored("web") == disks() and marks() == 1, name


def killed_worker():
    protected(program="faulty.py")
    hook()
    fault("waits begin")
    worker = start("tresor", "backup", "--item", "web")
    until("the snapshot exists", Path("machines/waiting").exists)
    worker.kill()
    until("the guest is thawed, and the mark is gone", lambda: "after" in Path("hooked").read_text() and marks() == 1)


def check():
    set_up()
    fails("--yes", "provider", "check", "ex", "--machine", "web")
    sh("qemu-img", "bitmap", "--add", "machines/web/vda.qcow2", f"tresor-{'c1' * 16}-{'0' * 32}.killed")
    assert len(tresor("provider", "check", "ex", "--machine", "web", "--yes")["rules"]) == 13
    assert marks() == 0 and sorted(os.listdir("machines")) == ["fault", "web"]


def nbd():
    set_up()
    for name, options in ("ro", ["-r"]), ("rw", []):
        socket = Path(name).absolute()
        server = start("qemu-nbd", "-t", "-x", "vda", "-k", socket, f"--pid-file={socket}.pid", *options, "machines/web/vda.qcow2")
        until("it serves", Path(f"{name}.pid").exists)
        words = ["backup", f"nbd+unix:///vda?socket={socket}", "--item", name]
        if name == "rw":
            fails("writable", *words)
            words.append("--allow-live")
        made = tresor(*words)
        server.terminate()
        server.wait()
        assert made["live"] == (name == "rw") and made["bytes_read"] == 9 * MIB and restored(name) == disks()
    fails("socket=/PATH", "backup", "nbd+unix:///vda")


def offers():
    Path("offers/vm").mkdir()
    Path("offers/vm/disk").write_bytes(b"x" * 4096)
    disk = {"name": "a", "identity": "a", "size": 4096, "file": {"path": "disk", "format": "raw"}}
    file, words = Path("offers/vm/offer.json"), ["backup", "--item", "vm", "--offer", "vm"]
    for disks, text in ([disk | {"only_changes": True}], "a full read is needed"), ([disk, disk], "twice"), ([], "1 to 256"), (7, "invalid"):
        file.write_text(json.dumps({"one_moment": True, "disks": disks}))
        fails(text, *words)
    file.write_text(json.dumps({"one_moment": True, "disks": [disk]}))
    assert restored(tresor(*words)["point"]) == {"a": b"x" * 4096}
    fails("only its platform", *words[:3])
    fails("no offer's name", *words[:4], "../offers/vm")
    file.chmod(0o666)
    fails("other than root", *words)


def offered_vhdx() -> None:
    base, child, data = Path("base.vhdx").absolute(), Path("offers/vm/child.vhdx"), b"x" * MIB
    child.parent.mkdir()
    Path("data").write_bytes(data)
    sh("qemu-img", "convert", "-O", "vhdx", "data", base)
    vhdx.set_sectors(base, 512, 4096)
    vhdx.create_child(child, base, r"D:\base.vhdx")
    disk = {"name": "a", "identity": "a", "size": MIB, "file": {"path": child.name, "format": "vhdx", "parents": [str(base)]}}
    Path("offers/vm/offer.json").write_text(json.dumps({"one_moment": True, "disks": [disk]}))
    tresor("backup", "--item", "vm", "--offer", "vm")
    tresor("restore", "vm", "--to", "new.vhdx")
    assert restored("vm") == {"a": data}
    assert vhdx.attributes(Path("new.vhdx")) == vhdx.attributes(base)


def long_liars():
    set_up("faulty.py")
    tresor("provider", "check", "ex", "--machine", "web", "--yes")
    for name, rule in {
        "nothing-allocated": "a first", "stalls": "a first", "outside": "a first", "misspelt": "a first", "wrong-size": "a first", "unsteady": "a first",
        "everything": "an unchanged", "wrong-parent": "an unchanged", "nothing-changed": "writes", "first-page": "writes", "drops-others": "two items",
        "ignores-lost-marks": "a wrong token", "trusts-names": "a replaced", "no-snapshot": "a snapshot", "untidy": "interrupted", "replaces": "a restore",
    }.items():
        fault(name)
        fails(f"FAILED  {rule}", "provider", "check", "ex", "--machine", "web", "--yes")
        assert marks() == 0, name


def long_hang():
    protected(program="faulty.py", head="timeout_seconds = 15")
    hook()
    fault("hangs begin")
    fails("within 15 s: the array is on fire", "backup", "--item", "web")
    # The provider had 15 s to answer and 15 s to clean up, but the guest waited for only 10.
    assert time.time() - Path("hooked").stat().st_mtime > 19 and marks() == 1


def long_cluster():
    set_up(names=("web", "db"))
    workers, _ = start_cluster(one={"TRESOR_MACHINES_PROVIDERS": "/nonexistent"}, two={}, three={})
    expected = [{"provider": "ex", "workers": ["three", "two"], "machines": 2, "errors": []}]
    until("it is listed", lambda: [row | {"workers": sorted(row["workers"])} for row in tresor("provider", "list")["providers"]] == expected)
    fails("provider list", "item", "protect", "x", "--provider", "typo:web")
    fails("item discover", "item", "protect", "x", "--provider", "ex:typo")
    fails("provider list", "item", "rule", "add", "typo", "--provider", "typo", "--policy", "kept")
    tresor("policy", "create", "kept", "--retention", "last 5", "--yes")
    tresor("item", "rule", "add", "libvirt", "--policy", "kept")
    tresor("item", "rule", "add", "ours", "--provider", "ex", "--match", "w*", "--policy", "kept")
    until("only the provider's rule applies", lambda: [row["item"] for row in tresor("item", "list")["items"]] == ["web"])
    first = back_up("web", "first")["worker"]
    until("the job has cleaned up", lambda: subprocess.run(["pgrep", "qemu-nbd"]).returncode)
    workers[first].terminate()
    write()
    assert {first, back_up("web")["worker"]} == {"two", "three"}
    until("one worker is left", lambda: len(tresor("provider", "list")["providers"][0]["workers"]) == 1)
    tresor("restore", "web", "--provider", "ex:copy")
    assert disks("copy") == disks() and marks() == 1
    tresor("item", "unprotect", "web", "--yes")
    until("a listing removes the mark", lambda: marks() == 0)


if __name__ == "__main__":
    main(globals())
