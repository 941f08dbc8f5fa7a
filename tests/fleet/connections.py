"""The connection to a real MinIO belongs to the cluster. No worker has credentials of its own."""

import json
import os
import random
import signal
import sys
import time
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path += [str(TESTS / "providers"), str(TESTS / "ransomware")]
from kit import MIB, fails, main, on_host, sh, start, start_cluster, tresor, until  # noqa: E402
from locks import URL, start_minio  # noqa: E402

BUCKET, ENDPOINT = "s3://vaults", ["--endpoint", "http://127.0.0.1:9000", "--allow-http"]


def user(name, policy="tresor"):
    Path(name).write_text(f"secret-of-{name}\n")
    sh("mc", "admin", "user", "add", "owner", name, f"secret-of-{name}")
    sh("mc", "admin", "policy", "attach", "owner", policy, "--user", name)
    return ["--access-key-id", name, "--secret-file", name]


def fails_at_once(text, *words):
    begun = time.monotonic()
    fails(text, "connection", *words)
    assert time.monotonic() - begun < 15


def add_source():
    made = tresor("cluster", "join-token", "create", "--role", "worker", "--trust", "source")
    Path("hv.token").write_text(made["token"])
    words = ["worker", "start", "--join", "127.0.0.1:7700", "--token-file", "hv.token", "--name", "hv"]
    words += ["--metrics-address", "127.0.0.1:7739"]
    variables = {name: value for name, value in os.environ.items() if name != "TRESOR_CLUSTER"}
    source = start(*on_host("hv"), "tresor", "-q", "--home", Path("hv").absolute(), *words, env=variables)
    until("it runs", lambda: [worker["state"] for worker in tresor("worker", "list")["workers"]] == ["ready"] * 2)
    return source


def memory_has(pid, text):
    """The process is stopped meanwhile, so that its mappings stay."""
    os.kill(pid, signal.SIGSTOP)
    try:
        until("it has stopped", lambda: "(stopped)" in Path(f"/proc/{pid}/status").read_text())
        return stopped_memory_has(pid, text)
    finally:
        os.kill(pid, signal.SIGCONT)


def stopped_memory_has(pid, text):
    with open(f"/proc/{pid}/mem", "rb") as memory:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            span, rights = line.split()[:2]
            first, end = (int(number, 16) for number in span.split("-"))
            if rights.startswith("rw"):
                memory.seek(first)
                if text.encode() in memory.read(end - first):
                    return True
    return False


def long_rotation():
    start_minio()
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    # These are meant for another store, and MinIO would refuse them.
    foreign = {"AWS_SESSION_TOKEN": "of-another-account", "AWS_SERVER_SIDE_ENCRYPTION": "aws:kms"}
    started, _ = start_cluster(one=foreign)
    source, first, second = add_source(), user("first"), user("second")

    fails_at_once("refused", "set", BUCKET, "--endpoint", "http://127.0.0.1:9", "--allow-http", *first)
    fails_at_once("permission", "set", BUCKET, *ENDPOINT, "--access-key-id", "first", "--secret-file", "second")
    fails_at_once("NoSuchBucket", "set", "s3://absent", *ENDPOINT, *user("global", "readwrite"))
    fails_at_once("is empty", "set", BUCKET, *ENDPOINT, *first, "--ca-certificates-file", "/dev/null")
    assert tresor("connection", "list")["connections"] == []
    tresor("connection", "set", BUCKET, *ENDPOINT, *first)
    tresor("vault", "create", "far", "--store", URL)

    renamed = ["--endpoint", "http://localhost:9000", "--allow-http"]
    fails_at_once("given again", "set", BUCKET, *renamed, "--access-key-id", "first")
    fails_at_once("permission", "rotate", BUCKET, *user("reader", "readonly"))
    owner = {"MINIO_ROOT_PASSWORD": "secret-of-first"}
    start("minio", "server", "--quiet", "--address", "127.0.0.1:9100", "empty", env=os.environ | owner)
    os.environ["MC_HOST_EMPTY"] = "http://owner:secret-of-first@127.0.0.1:9100"
    until("the other MinIO answers", lambda: os.system("mc mb -p EMPTY/vaults > /dev/null 2>&1") == 0)
    other = ["--endpoint", "http://127.0.0.1:9100", "--allow-http", "--access-key-id", "owner"]
    fails_at_once("no vault", "set", BUCKET, *other, "--secret-file", "first")
    slower = tresor("connection", "set", BUCKET, *ENDPOINT, "--access-key-id", "first", "--request-timeout", 60)
    assert slower["has_secret"]

    data = random.Random(1).randbytes(100 * MIB)
    Path("web.img").write_bytes(data)
    tresor("--vault", "far", "item", "protect", "web", f"hv:{Path.cwd()}/web.img")
    job = tresor("backup", "--item", "web", "--limit-upload", "4MiB/s", "--detach")["job"]
    until("a pack has arrived", lambda: "packs/" in sh("mc", "ls", "owner/vaults/main/"))
    assert tresor("connection", "rotate", BUCKET, *second)["outdated_workers"] == []
    sh("mc", "admin", "user", "remove", "owner", "first")
    assert tresor("job", "show", job)["state"] == "running"
    tresor("job", "watch", job)
    assert len(tresor("job", "show", job)["attempts"]) == 1
    tresor("restore", "web", "--to", f"hv:{Path.cwd()}/back.img")
    assert Path("back.img").read_bytes() == data

    tresor("serve", "web", "--worker", "one")
    export = int(sh("pgrep", "-f", "worker serve --home"))
    tresor("connection", "rotate", BUCKET, *user("third"))
    until("the export has the new secret before it needs it", lambda: memory_has(export, "secret-of-third"))

    tresor("vault", "export-key", "far", "far.key")
    keys = {"AWS_ACCESS_KEY_ID": "third", "AWS_SECRET_ACCESS_KEY": "secret-of-third", "AWS_ALLOW_HTTP": "true"}
    alone = os.environ | keys | {"AWS_ENDPOINT_URL": ENDPOINT[1], "TRESOR_HOME": f"{Path.cwd()}/rival"}
    del alone["TRESOR_CLUSTER"]
    tresor("vault", "take-over", "far", "--store", URL, "--key-file", "far.key", env=alone)
    tresor("connection", "rotate", BUCKET, *user("fourth"))

    assert memory_has(started["one"].pid, "secret-of-fourth") and not memory_has(source.pid, "secret-of-")
    said = json.dumps([tresor("connection", "list"), tresor("audit", "list")]) + sh("tresor", "export")
    assert "third" in said and "secret-of-" not in said
    for folder in "coordinator", "one", "hv", "minio/vaults":
        assert not any(b"secret-of-" in file.read_bytes() for file in Path(folder).rglob("*") if file.is_file()), folder


if __name__ == "__main__":
    main(globals())
