"""Object locks on a real MinIO. The workers and the intruder share one user, who has the shipped policy."""

import json
import os
import random
import subprocess
import sys
import time
from datetime import datetime, timedelta, timezone
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
from kit import MIB, ROOT, fails, main, restored, sh, start, start_cluster, tresor, until

URL, SECRET = "s3://vaults/main", "not-a-secret"


def start_minio(*options):
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    os.environ |= {"PATH": f"{os.environ['PATH']}:{cache}/tresor/servers/conda/bin", "MC_CONFIG_DIR": f"{Path.cwd()}/mc"}
    os.environ |= {f"MC_HOST_{user}": f"http://{user}:{SECRET}@127.0.0.1:9000" for user in ("owner", "worker")}
    os.environ |= {"MINIO_ROOT_USER": "owner", "MINIO_ROOT_PASSWORD": SECRET, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    os.environ |= {"AWS_ENDPOINT": "http://127.0.0.1:9000", "AWS_ALLOW_HTTP": "true", "AWS_ACCESS_KEY_ID": "worker", "AWS_SECRET_ACCESS_KEY": SECRET}
    start("minio", "server", "--address", "127.0.0.1:9000", "minio", stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    until("MinIO answers", lambda: subprocess.run(["mc", "mb", "-p", *options, "owner/vaults"], capture_output=True).returncode == 0)
    grant()
    sh("mc", "admin", "user", "add", "owner", "worker", SECRET)
    sh("mc", "admin", "policy", "attach", "owner", "tresor", "--user", "worker")


def grant(extends=True):
    policy = json.loads((ROOT / "deploy/s3-policy.json").read_text().replace("BUCKET", "vaults"))
    if not extends:
        policy["Statement"][1]["Action"].remove("s3:PutObjectRetention")
    Path("policy.json").write_text(json.dumps(policy))
    sh("mc", "admin", "policy", "create", "owner", "tresor", "policy.json")


def versions():
    return list(map(json.loads, sh("mc", "ls", "--json", "--recursive", "--versions", "owner/vaults/main").splitlines()))


def size():
    return sum(version["size"] for version in versions())


def in_seconds(seconds):
    return (datetime.now(timezone.utc) + timedelta(seconds=seconds)).isoformat()


def back_up(seed, *options):
    """A quarter of the disk stays the same."""
    data = random.Random(0).randbytes(MIB) + random.Random(seed).randbytes(3 * MIB)
    Path("web.img").write_bytes(data)
    made = tresor("backup", *(options or ["web.img"]))
    return made["point"], data, made["requests"]


def free(point):
    tresor("point", "remove", "--forget", "--yes", point)
    return tresor("vault", "sweep", "--now", "--yes")


def destroy():
    """Deletes every version that it can, overwrites every object, and deletes that, too."""
    known = versions()
    for version in known:
        subprocess.run(["mc", "rm", "--version-id", version["versionId"], f"worker/vaults/main/{version['key']}"], capture_output=True)
    for key in {version["key"] for version in known} | {"cluster/fffffffffffffffe-0123456789abcdef"}:
        Path("junk", key).parent.mkdir(parents=True, exist_ok=True)
        Path("junk", key).write_text("pay")
    sh("mc", "cp", "--recursive", "junk/", "worker/vaults/main/")
    sh("mc", "rm", "--recursive", "--force", "worker/vaults/main/")


def survive(points, moment):
    for point, data, _ in points:
        tresor("--home", "bare", "restore", point, "--to", "back.img", "--overwrite", "--store", URL, "--recovery-kit", "kit", "--as-of", moment)
        assert Path("back.img").read_bytes() == data


def warns(text):
    return text in sh("tresor", "status")


def long_day_after():
    start_minio("--with-lock")
    tresor("vault", "create", "main", "--store", URL)
    tresor("vault", "recovery-kit", "main", "--out", "kit")
    points = [back_up(seed) for seed in (1, 2, 3)]
    assert "NOT LOCKED" in sh("tresor", "vault", "verify", "--level", "locks", code=3)
    fails("period plus nine days", "vault", "store", "set", "main", 0, "--lock", "60d", "--yes")
    fails("S3 Standard", "vault", "store", "set", "main", 0, "--lock", "30d")
    floor = tresor("vault", "store", "set", "main", 0, "--lock", "30d", "--yes")["locks"][0]["immutable_until"]
    points.append(back_up(4))
    tresor("--home", "twin", "vault", "create", "main", "--store", "s3://vaults/twin")
    unlocked = [back_up(seed, "web.img", "--home", "twin")[2] for seed in (1, 2, 3, 4)]
    assert points[3][2] == unlocked[3], ("locks cost a backup no request", points[3][2], unlocked)
    lock = ["--home", "twin", "vault", "store", "set", "main", 0, "--lock", "1d", "--yes", "--lock-mode"]
    tresor(*lock, "governance")
    fails("only the bucket's owner", *lock, "compliance")
    assert tresor("point", "show", "web")["immutable_until"] == {"0": floor} and floor > in_seconds(37 * 86400)
    fails("locks of this length", "point", "lock", "web", "--until", "2099-12-31", "--yes")
    assert free(points.pop(0)[0])["bytes_purged"] < MIB and not warns("Somebody else")
    for options in [], ["--store", URL, "--recovery-kit", "kit"]:
        proven = tresor("vault", "verify", "--level", "locks", *options)["stores"][0]["points"]
        assert len(proven) == 3 and all(point["immutable_until"] >= floor for point in proven), proven
    moment = in_seconds(0)
    destroy()
    fails("no vault", "point", "list", "--store", URL, "--recovery-kit", "kit")
    survive(points, moment)
    survive(points, in_seconds(0))
    os.environ["TRESOR_HOME"] = f"{Path.cwd()}/new"
    tresor("vault", "seed", URL, "s3://vaults/clean", "--as-of", moment)
    tresor("vault", "take-over", "main", "--store", "s3://vaults/clean", "--recovery-kit", "kit")
    points.append(back_up(5))
    tresor("vault", "sweep", "--now", "--yes")
    tresor("vault", "verify", "--level", "all")
    assert all(list(restored(point).values()) == [data] for point, data, _ in points)


def long_versions():
    start_minio("--with-versioning")
    tresor("vault", "create", "main", "--store", URL)
    old, new = back_up(1), back_up(2)
    fails("needs object lock", "vault", "store", "set", "main", 0, "--lock", "30d", "--yes")
    assert size() > 7 * MIB and free(old[0])["bytes_purged"] > 3 * MIB and size() < 5 * MIB
    assert list(restored(new[0]).values()) == [new[1]]
    back_up(3)


def long_rounds():
    """Locks last 24 s, and a round takes 14 s."""
    start_minio("--with-lock")
    workers, _ = start_cluster(URL, one={})
    tresor("vault", "recovery-kit", "main", "--out", "kit")
    Path("web.img").write_bytes(bytes(MIB))
    tresor("item", "protect", "web", Path("web.img").absolute(), "--worker", "one")
    tresor("vault", "store", "set", "main", 0, "--lock", "8s", "--yes")
    old, kept, new = (back_up(seed, "--item", "web") for seed in (1, 2, 3))
    free(old[0])
    until("the garbage is purged", lambda: size() < 8 * MIB)
    assert not warns("Somebody else")
    tresor("point", "lock", kept[0], "--until", in_seconds(3 * 86400)[:10], "--yes")
    fails("is locked until", "point", "remove", kept[0])
    sh("mc", "rm", "--recursive", "--force", "worker/vaults/main/packs/")
    until("the alarm is raised", lambda: warns("Somebody else"))
    subprocess.run(["tresor", "vault", "store", "verify", "main", "0", "--level", "locks"])
    until("the alarm ends", lambda: not warns("Somebody else"))
    assert list(restored(new[0]).values()) == [new[1]]
    grant(extends=False)
    until("the locks fall behind", lambda: warns("fallen behind"))
    assert 'locks_behind{vault="main"} 1' in sh("curl", "-s", "--noproxy", "*", "http://127.0.0.1:7701/metrics")
    grant()
    until("the locks catch up", lambda: not warns("fallen behind"))
    workers["one"].kill()
    time.sleep(26)
    del os.environ["TRESOR_CLUSTER"]
    moment = in_seconds(0)
    destroy()
    survive([kept], moment)
    assert not any(new[0] in version["key"] and version["size"] > 3 for version in versions()), "the other locks have ended"


if __name__ == "__main__":
    main(globals())
