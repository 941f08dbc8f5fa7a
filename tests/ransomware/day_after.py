"""Runs "The day after" in docs/guides/ransomware.md on a real MinIO, with other buckets and another time."""

import os
import re
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
from kit import MIB, ROOT, children, main, restored, sh, start_cluster, tresor
from locks import URL, back_up, destroy, in_seconds, start_minio


def steps():
    """The commands of each numbered step."""
    section = (ROOT / "docs/guides/ransomware.md").read_text().split("## The day after")[1]
    return [
        re.findall(r"^ +(tresor .*)$", step, re.MULTILINE) for step in re.split(r"^\d\. ", section, flags=re.MULTILINE)
    ]


def follow(step, moment=""):
    assert steps()[step]
    for line in steps()[step]:
        line = (
            line.replace("s3://old/main", URL)
            .replace("s3://new/main", "s3://vaults/clean")
            .replace("2026-12-24T22:00", moment)
        )
        # An operator answers these questions at the terminal.
        sh("sh", "-c", f"{line} --yes" if " sweep " in line or " store set " in line else line)


def attack(worker):
    """Returns the newest point's data, and a time before the bucket was destroyed."""
    tresor("vault", "recovery-kit", "main", "--out", "kit.txt")
    Path("web.img").write_bytes(bytes(MIB))
    tresor("item", "protect", "web", Path("web.img").absolute(), *worker)
    tresor("vault", "store", "set", "main", 0, "--lock", "30d", "--yes")
    point, data, _ = back_up(1, "--item", "web")
    tresor("vault", "sweep", "--now", "--yes")

    # A verify and a garbage collection drop the missing packs from the list, before anybody repairs.
    sh("mc", "rm", "--recursive", "--force", "worker/vaults/main/packs/")
    sh("tresor", "vault", "verify", "main", "--level", "names", code=3)
    # A cluster retries a run that cannot read a recipe, and the command waits for it.
    subprocess.run(["timeout", "10", "tresor", "vault", "sweep", "--now", "--yes"], capture_output=True)
    follow(2)
    assert list(restored(point).values()) == [data]
    tresor("vault", "sweep", "--now", "--yes")

    sh("mc", "rm", "--recursive", "--force", "worker/vaults/main/packs/", "worker/vaults/main/lists/")
    follow(2)
    assert list(restored(point).values()) == [data]
    sh("tresor", "status", "--check")

    moment = in_seconds(0)
    destroy()
    return data, moment


def rebuild(data, moment):
    follow(3, moment)
    assert Path("web.raw").read_bytes() == data
    follow(4, moment)
    assert list(restored("web").values()) == [data]


def long_home():
    start_minio("--with-lock")
    tresor("vault", "create", "main", "--store", URL)
    data, moment = attack([])
    os.environ["TRESOR_HOME"] = f"{Path.cwd()}/new"
    rebuild(data, moment)


def long_cluster():
    start_minio("--with-lock")
    start_cluster(URL, one={})
    data, moment = attack(["--worker", "one"])
    for process in children[1:]:
        process.kill()
        process.wait()
    del os.environ["TRESOR_CLUSTER"]
    sh("rm", "-r", "coordinator", "one", "home")
    start_cluster(one={})
    tresor("vault", "remove", "main")
    rebuild(data, moment)


if __name__ == "__main__":
    main(globals())
