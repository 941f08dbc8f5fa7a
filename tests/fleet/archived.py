"""A pack moves to an archive class behind a gateway. The store is moto, which refuses such reads as S3 does."""

import os
import random
import re
import subprocess
import sys
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path += [str(TESTS / "providers"), str(TESTS / "ransomware")]
from connections import add_source  # noqa: E402
from kit import MIB, fails, main, sh, start, start_cluster, tresor, until  # noqa: E402

ENDPOINT, KEY, SECRET = "http://127.0.0.1:9000", "worker", "not-a-secret"
CURL = ["curl", "--silent", "--fail", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", f"{KEY}:{SECRET}"]


def start_moto():
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    servers = Path(os.environ.get("TRESOR_TEST_SERVERS") or cache / "tresor/servers")
    start(servers / "python/bin/moto_server", "-H", "127.0.0.1", "-p", 9000, stderr=subprocess.DEVNULL)
    create = [*CURL, "-X", "PUT", f"{ENDPOINT}/vaults"]
    until("moto answers", lambda: subprocess.run(create, capture_output=True).returncode == 0)


def archive_all_packs():
    packs = re.findall("<Key>([^<]*)", sh(*CURL, f"{ENDPOINT}/vaults?list-type=2&prefix=main%2Fpacks"))
    assert packs
    for pack in packs:
        headers = ["-H", f"x-amz-copy-source: /vaults/{pack}", "-H", "x-amz-storage-class: GLACIER"]
        sh(*CURL, "-X", "PUT", *headers, f"{ENDPOINT}/vaults/{pack}")


def long_archived():
    start_moto()
    start_cluster(one={})
    add_source()
    Path("secret").write_text(SECRET)
    credentials = ["--access-key-id", KEY, "--secret-file", "secret"]
    tresor("connection", "set", "s3://vaults", "--endpoint", ENDPOINT, "--allow-http", *credentials)
    tresor("vault", "create", "far", "--store", "s3://vaults/main")
    data = random.Random(1).randbytes(3 * MIB)
    Path("web.img").write_bytes(data)
    tresor("--vault", "far", "item", "protect", "web", f"hv:{Path.cwd()}/web.img")
    old = tresor("backup", "--item", "web")["point"]

    archive_all_packs()
    fails("archive", "restore", old, "--to", f"hv:{Path.cwd()}/old.img")
    new = tresor("backup", "--item", "web")["point"]
    tresor("restore", new, "--to", f"hv:{Path.cwd()}/new.img")
    assert Path("new.img").read_bytes() == data
    assert "damaged" in sh("tresor", "status", "--check", code=3)


if __name__ == "__main__":
    main(globals())
