"""Backup copies and moves of an item of files."""

import os
import random
import shutil
import sys
import uuid
from datetime import datetime
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[1] / name) for name in ("providers", "ransomware", "teams")]
from kit import MIB, children, fails, main, restored, sh, start_cluster, tresor, until
from moves import recover, stop
from patterns import noise, text, write
from tenants import fetch, start_console


def create_vaults(*names):
    for name in names:
        tresor("vault", "create", name, "--store", f"file://{Path.cwd()}/{name}")


def protect(*options):
    Path("web.img").write_bytes(bytes(MIB))
    tresor("--vault", "main", "item", "protect", "web", Path("web.img").absolute(), *options)


def back_up(seed, size=MIB):
    data = bytes(4096) + random.Random(seed).randbytes(size)
    Path("web.img").write_bytes(data)
    return tresor("point", "show", tresor("backup", "--item", "web")["point"]) | {"data": data}


def times_in(vault):
    # As text, "34Z" would sort after "34.7Z".
    return sorted(times(tresor("--vault", vault, "point", "list")["points"]), key=datetime.fromisoformat)


def times(points):
    return [point["time"] for point in points]


def assert_restores(name, point):
    assert list(restored(name).values()) == [point["data"]], name


def copy_condition(item="web"):
    return next(row["reason"] for row in tresor("explain", "item", item)["conditions"] if row["kind"] == "backup copy")


def assert_export_applies(*texts):
    exported = sh("tresor", "export")
    assert all(text in exported for text in texts), exported
    Path("all.toml").write_text(exported)
    assert not tresor("apply", "-f", "all.toml", "--prune")["changes"]
    return exported


def home():
    create_vaults("main", "far")
    tresor("vault", "recovery-kit", "far", "--out", "kit")
    policy = ["policy", "create", "gold", "--retention", "last 1", "--yes", "--copy-to", "far"]
    fails("which copies to keep", *policy)
    tresor(*policy, "--copy-retention", "last 2")
    protect("--policy", "gold")
    points = [back_up(seed) for seed in range(3)]
    assert (times_in("main"), times_in("far")) == (times(points[2:]), times(points[1:]))
    assert copy_condition() == "copies current"
    listed = tresor("point", "list", "web")["points"]
    assert sorted(point["vault"] for point in listed) == ["far", "far", "main"]
    assert tresor("point", "show", "web")["copied_to"] == ["far"]
    assert_restores(f"web@{points[1]['time']}", points[1])
    fails("copy in vault far", "--vault", "main", "point", "remove", f"web@{points[1]['time']}")
    # Manifests have whole seconds, so only an id tells these points apart without the log.
    copy = tresor("point", "show", f"web@{points[1]['time']}")["point"]
    tresor("restore", copy, "--to", "direct.img", "--allow-damage")
    assert Path("direct.img").read_bytes() == points[1]["data"]
    fails("exists", "point", "copy", "web", "--to", "far")
    fails("policy gold copies", "vault", "remove", "far", "--yes", "far")

    Path("all.toml").write_text(assert_export_applies("last 2").replace("last 2", "last 1"))
    assert "1 point will expire" in sh("tresor", "apply", "-f", "all.toml", "--dry-run")

    # A copy that is made again has the same short id.
    short = tresor("--vault", "far", "point", "show", "web")["point"][:12]
    tresor("point", "remove", short)
    assert tresor("point", "copy", "web", "--to", "far")["point"] == tresor("point", "show", short)["point"]
    for vault, reason in ("main", "copy target missing"), ("far", "copies current"):
        tresor("policy", "edit", "gold", "--copy-to", vault, "--yes")
        assert copy_condition() == reason

    os.environ["TRESOR_HOME"] += "-2"
    tresor("vault", "take-over", "far", "--store", f"file://{Path.cwd()}/far", "--recovery-kit", "kit")
    fails("vault far was taken over", "--home", Path("home").absolute(), "status", "--check")
    shutil.rmtree("main")
    assert tresor("item", "show", "web")["copy_of"]
    assert_restores(copy, points[1])


def suspect():
    create_vaults("main", "far")
    tresor("policy", "create", "gold", "--copy-to", "far", "--copy-retention", "yearly 7", "--yes")
    protect("--policy", "gold")
    disk = Path("web.img")
    disk.write_bytes(bytes(4096) + text(5 * MIB))
    points = []
    for change in [*(text(4096) for _ in range(6)), noise(5 * MIB)]:
        write(disk, [(4096, change)])
        points.append(tresor("backup", "--item", "web")["point"])
    clean = tresor("--vault", "far", "point", "show", "web")
    assert clean["origin"] == points[-2] and clean["held"], clean
    tresor("point", "copy", points[-1], "--to", "far")
    assert tresor("--vault", "far", "item", "show", "web")["suspect"]
    tresor("item", "accept", "web")
    assert not tresor("point", "show", clean["point"])["held"]


def move():
    create_vaults("main", "next")
    protect()
    points = [back_up(seed) for seed in range(3)]
    tresor("point", "hold", points[0]["point"], "--reason", "audit")
    fails("--yes", "item", "move", "web", "--to", "next")
    assert tresor("item", "move", "web", "--to", "next", "--yes")["vault"] == "next"
    assert (times_in("main"), times_in("next")) == (times(points[:1]), times(points))
    tresor("point", "release", f"web@{points[0]['time']}")
    for vault in "main", "next":
        tresor("item", "move", "web", "--to", vault, "--yes")
    points.append(back_up(3))
    shutil.rmtree("main/packs")
    for point in points:
        assert_restores(f"web@{point['time']}", point)

    # A move that cannot read a point removes nothing.
    create_vaults("third")
    max((path for path in Path("next/packs").rglob("*") if path.is_file()), key=os.path.getmtime).unlink()
    fails("vault next", "item", "move", "web", "--to", "third", "--yes")
    assert times_in("next") == times(points) and tresor("item", "show", "web")["vault"] == "next"


def post(path, **fields):
    fields["key"] = uuid.uuid4().hex
    form = [word for name, value in fields.items() for word in ("--data-urlencode", f"{name}={value}")]
    answer = fetch(path, "-b", f"__Host-tresor={Path('token').read_text()}", "-H", "Sec-Fetch-Site: same-origin", *form)
    assert answer[0] == 303, (path, answer)


def long_cluster():
    _, fingerprint = start_cluster(one={})
    start_console(fingerprint)
    create_vaults("far", "next")
    tresor("vault", "create", "legal", "--store", f"file://{Path.cwd()}/legal", "--format", "2")
    assert [tresor("vault", "show", name)["format"] for name in ("far", "legal")] == [1, 2]
    copies = ["--copy-to", "far", "--copy-retention", "last 9"]
    tresor("policy", "create", "gold", "--retention", "last 1", *copies, "--yes")
    protect("--policy", "gold", "--worker", "one")
    points = [back_up(0)]
    until("the first point is copied", lambda: copy_condition() == "copies current")
    post("/point/copy", point=points[0]["point"], to="legal")
    until("the manual copy exists", lambda: times_in("legal") == times(points))

    Path("far").rename("away")
    points += [back_up(seed) for seed in (1, 2, 3)]
    until("only the copied point expires", lambda: times_in("main") == times(points[1:]))
    Path("away").rename("far")
    until("the copies catch up", lambda: times_in("far") == times(points) and len(times_in("main")) == 1)

    post("/item/move", item="web", to="next")
    until("the item has moved", lambda: tresor("item", "show", "web")["vault"] == "next")
    assert "4 in vault far" in fetch("/item?name=web", "-b", f"__Host-tresor={Path('token').read_text()}")[1]

    # The cluster dies during a copy.
    tresor("limit", "set", "store", "far", "--upload", "1MB/s")
    points.append(back_up(4, 8 * MIB))
    until("the copy runs", lambda: tresor("job", "list", "--kind", "backup copy")["jobs"][0]["state"] == "running")
    tresor("cluster", "backup", "cluster.backup")
    stop(children)
    recover("again", "cluster.backup")
    until("the recovered cluster copies", lambda: times_in("far") == times(points))
    for point in points:
        assert_restores(f"web@{point['time']}", point)


if __name__ == "__main__":
    main(globals())
