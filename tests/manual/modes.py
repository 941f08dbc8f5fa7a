"""The same commands give the same results in a home and in a cluster."""

import os
import random
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
from guide import type_command
from kit import MIB, main, sh, start_cluster, tresor


def corrupt(store):
    pack = max(
        (path for path in Path(store, "packs").rglob("*") if path.is_file()), key=lambda path: path.stat().st_size
    )
    with pack.open("r+b") as file:
        file.seek(2 * MIB)
        file.write(b"rot" * 9)


def story(store, host):
    """Returns the parts of the texts that both modes share."""
    disk, data = Path("web.img").absolute(), bytearray(bytes(4096) + random.Random(1).randbytes(6 * MIB))
    disk.write_bytes(data)
    first = tresor("backup", f"{host}{disk}", "--item", "web")["point"]
    time = sh("tresor", "point", "list").splitlines()[1].split()[0]
    assert tresor("point", "show", f"web@{time}")["point"] == first
    data[5 * MIB] ^= 1
    disk.write_bytes(data)
    tresor("backup", "--item", "web")
    [changed] = tresor("point", "diff", first, "web")["disks"][0]["ranges"]
    assert changed["offset"] <= 5 * MIB < changed["offset"] + changed["length"] < 6 * MIB
    assert tresor("point", "diff", "web", "web")["equal"]
    type_command("tresor restore web --in-place --dry-run")
    type_command("tresor report protection --policy nightly", code=4)

    tresor("vault", "quota", "main", "1GiB")
    tresor("vault", "store", "add", "main", f"file://{Path.cwd()}/{store}-2", "--role", "asynchronous", "--yes")
    status, listed, shown = (type_command(f"tresor {verb}") for verb in ("status", "vault list", "vault show"))
    assert listed.splitlines()[0] in status
    assert all(word in shown for word in ("asynchronous", "in sync", "of 1.0 GiB used"))
    corrupt(store)
    assert "repaired 1 damaged object" in type_command("tresor vault verify main")

    tresor("vault", "store", "remove", "main", "1", "--yes")
    corrupt(store)
    rescued = Path(f"{store}.raw").absolute()
    assert "--allow-damage" in type_command(f"tresor restore web --to {host}{rescued}", code=3) and not rescued.exists()
    assert "zeros" in type_command(f"tresor restore web --to {host}{rescued} --allow-damage", code=3)
    wrong = [found for found, byte in zip(rescued.read_bytes(), data, strict=True) if found != byte]
    assert 0 < len(wrong) <= MIB and not any(wrong)
    return listed.splitlines()[0].split(), [line.split()[0] for line in shown.splitlines()[:8]]


def long_both():
    tresor("vault", "create", "main", "--store", f"file://{Path.cwd()}/own")
    in_home = story("own", "")
    start_cluster(one={})
    assert story("store", "one:") == in_home
    failed = tresor("job", "list", "--kind", "restore")["jobs"][0]
    assert failed["state"] == "failed" and "a range is damaged" in sh("tresor", "job", "show", failed["job"], "--log")

    del os.environ["TRESOR_CLUSTER"]
    assert "acts on the local home, not on cluster prod" in type_command("tresor vault create second")
    assert "local home" not in type_command("tresor --cluster '' vault list")


if __name__ == "__main__":
    main(globals())
