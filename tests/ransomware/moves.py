"""Sets up every protection, makes each move with the real program, and checks docs/reference/protections.md."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
from kit import MIB, ROOT, children, main, on_host, restored, sh, start, start_cluster, tresor, until
from locks import in_seconds, start_minio
from patterns import noise, text, write

QUOTA = 1 << 30


def table():
    """The cells, by move and protection."""
    rows = [
        [cell.strip() for cell in line.strip("|").split("|")]
        for line in (ROOT / "docs/reference/protections.md").read_text().splitlines()
        if line.startswith("|")
    ]
    head = next(row for row in rows if row[0] == "move")
    return {row[0]: dict(zip(head[1:], row[1:], strict=True)) for row in rows if len(row) == len(head)}


def approved(*words):
    """Repeats a command until the delay of the two-person rule has approved it."""
    ended = []

    def passes():
        ended.append(subprocess.run(["tresor", "--json", *map(str, words)], capture_output=True, text=True, input=""))
        return "needs an approval" not in ended[-1].stderr

    until(f"{words} is approved", passes)
    assert ended[-1].returncode == 0, (words, ended[-1].stderr)
    return json.loads(ended[-1].stdout)


def vault():
    status = tresor("status")
    return status.get("node", status)["vaults"][0]


class Protected:
    """A vault with every protection. Its points have small packs, which garbage collection repacks."""

    def __init__(self, has_locks):
        self.has_locks, self.disk = has_locks, Path("web.img").absolute()
        self.is_inherited = self.has_new_keys = False
        self.disk.write_bytes(bytes(4096) + text(5 * MIB) + bytes(5 * MIB))
        self.worker = ["--worker", "one"] if "TRESOR_CLUSTER" in os.environ else []
        tresor("item", "protect", "web", self.disk, *self.worker)
        if has_locks:
            tresor("vault", "store", "set", "main", 0, "--lock", "1d", "--yes")
        points = [self.back_up((4096, text(4096))) for _ in range(6)]
        self.held, self.locked, self.spare, self.kept = points[0], points[1], points[2], points[5]
        self.back_up((5 * MIB + 4096, noise(5 * MIB)))
        self.back_up((4096, noise(5 * MIB)))
        self.until = in_seconds(20 * 86400)[:10]
        if has_locks:
            tresor("point", "lock", self.locked, "--until", self.until, "--yes")
        tresor("vault", "key", "add", "standby", "--new-key-file", "standby.key")
        tresor("vault", "quota", "main", f"{QUOTA}B")
        tresor("approval", "require", "--delay", "1s")
        # The last change before a move must travel, too.
        tresor("point", "hold", self.held, "--reason", "case 17")

    def back_up(self, *places):
        write(self.disk, places)
        return tresor("backup", "--item", "web")["point"]

    def rule(self):
        (request,) = re.findall(r"request (\d+) needs an approval", sh("tresor", "point", "remove", self.spare, code=5))
        tresor("approval", "reject", request)
        return "delay" if "inherited" in sh("tresor", "approval", "list") else "stays"

    def store_lock(self):
        if "none of its present stores has locks" in sh("tresor", "status"):
            return "asks"
        until("a round confirms the locks", lambda: any(store["immutable_until"] for store in vault().get("locks", [])))
        tresor("vault", "verify", "--level", "locks")
        return "stays"

    def point_lock(self):
        point = tresor("point", "show", self.locked)
        assert point["keep_until"] > in_seconds(18 * 86400), point
        if any(until > in_seconds(18 * 86400) for until in point.get("immutable_until", {}).values()):
            proven = tresor("vault", "verify", "--level", "locks", "--point", self.locked)["stores"]
            # The lock covers the key revision of its day, and a proof looks at the newest one.
            if self.has_new_keys:
                assert proven[0]["points"][0]["object"].startswith("keys/"), proven
                approved("point", "lock", self.locked, "--until", self.until, "--yes")
                self.has_new_keys = False
                return self.point_lock()
            assert any(store["points"][0]["immutable_until"] > in_seconds(18 * 86400) for store in proven), proven
            return "stays"
        return "old store"

    def check(self, move):
        self.has_new_keys = move in ("key change", "format upgrade", "takeover")

        def stays(is_there):
            return "stays" if is_there else "LOST"

        found = {
            "two-person rule": self.rule(),
            "tenant": stays(vault().get("quota", {}).get("bytes") == QUOTA),
            "suspect mark": stays(tresor("item", "show", "web").get("suspect")),
            "hold": stays(tresor("point", "show", self.held)["held"] == "case 17"),
            "keep-until": stays(tresor("point", "show", self.kept)["keep_until"]),
            "standby's key": stays(
                tresor("--home", "bare", "point", "list", "--store", vault()["url"], "--key-file", "standby.key")[
                    "points"
                ]
            ),
        }
        if self.has_locks:
            found |= {"store lock": self.store_lock(), "point lock": self.point_lock()}
        wanted = {protection: table()[move][protection] for protection in found}
        if self.is_inherited:
            wanted["two-person rule"] = "delay"
        assert found == wanted, (move, found)
        self.is_inherited = found["two-person rule"] == "delay"


def moves_of_one_store(it):
    approved("vault", "key", "rotate", "--compromised")
    it.check("key change")
    approved("vault", "upgrade", "main", "--yes")
    it.check("format upgrade")
    approved("vault", "sweep", "--now", "--yes")
    it.check("repack")


def moves_between_stores(it, first, second):
    approved("vault", "store", "add", "main", second, "--role", "follows", "--yes")
    approved("vault", "store", "drain", "main", 1)
    it.back_up((4096, text(4096)))
    tresor("vault", "seed", first, second)
    approved("vault", "store", "fill", "main", 1)
    it.back_up((4096, text(4096)))
    until("the replica is in sync", lambda: all(store["state"] == "whole" for store in vault()["stores"]))
    it.check("new or resynced store")
    approved("vault", "fail-over", "main", "--to", 1)
    it.check("store failover")


def take_over(home, url):
    os.environ.pop("TRESOR_CLUSTER", None)
    os.environ["TRESOR_HOME"] = f"{Path.cwd()}/{home}"
    tresor("vault", "take-over", "main", "--store", url, "--recovery-kit", "kit")


def home():
    first, second, third = (f"file://{Path.cwd()}/{name}" for name in ("first", "second", "third"))
    tresor("vault", "create", "main", "--store", first)
    tresor("vault", "recovery-kit", "main", "--out", "kit")
    it = Protected(has_locks=False)
    tresor("vault", "seed", first, third)
    moves_of_one_store(it)
    moves_between_stores(it, first, second)
    approved("vault", "store", "remove", "main", 0)
    it.check("store removal")
    take_over("next", second)
    it.check("takeover")
    take_over("clean", third)
    it.check("seed and takeover")


def start_vault():
    """A real Vault with two transit keys, and the shipped program for it."""
    os.environ |= {
        "VAULT_ADDR": "http://127.0.0.1:8200",
        "VAULT_TOKEN": "root",
        "TRESOR_KEY_MANAGERS": f"{Path.cwd()}/key-managers",
    }
    start(
        "vault",
        "server",
        "-dev",
        "-dev-no-store-token",
        "-dev-root-token-id=root",
        "-dev-listen-address=127.0.0.1:8200",
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    until(
        "Vault runs",
        lambda: subprocess.run(["vault", "secrets", "enable", "transit"], capture_output=True).returncode == 0,
    )
    for key in "backups", "other":
        sh("vault", "write", "-f", f"transit/keys/{key}")
    os.mkdir("key-managers")
    shutil.copy(ROOT / "deploy/key-managers/transit", "key-managers")
    variables = "".join(f"{name}={os.environ[name]}\n" for name in ("PATH", "VAULT_ADDR", "VAULT_TOKEN"))
    Path("key-managers/transit.env").write_text(variables)


def destroy_key(key):
    sh("vault", "write", f"transit/keys/{key}/config", "deletion_allowed=true")
    sh("vault", "delete", f"transit/keys/{key}")


def managed_cluster(url):
    """Returns the cluster's processes."""
    start_minio("--with-lock")
    start_vault()
    servers = len(children)
    start_cluster(url, one={})
    tresor("vault", "recovery-kit", "main", "--out", "kit")
    tresor("vault", "key", "add", "mine", "--key-manager", "transit:backups")
    tresor("vault", "key", "remove", "cluster")
    return children[servers:]


def stop(processes):
    for process in processes:
        process.kill()
        process.wait()
    del os.environ["TRESOR_CLUSTER"]


def recover(name, *source):
    """Recovers the cluster, and joins a worker. Returns their processes."""
    address = "127.0.0.1:7700"
    key = next(Path("coordinator").rglob("cluster.key"))
    made = tresor("--home", name, "cluster", "restore", *source, "--cluster-key", key, "--address", address, "--yes")
    coordinator = start("tresor", "-q", "--home", name, "coordinator", "start", "--listen", address)
    Path("token").write_text(made["token"])
    login = [
        "tresor",
        "login",
        address,
        "--name",
        name,
        "--token-file",
        "token",
        "--ca-fingerprint",
        made["ca_fingerprint"],
    ]
    until("the cluster answers", lambda: subprocess.run(login, capture_output=True).returncode == 0)
    Path("join").write_text(tresor("--cluster", name, "cluster", "join-token", "create", "--role", "worker")["token"])
    worker = start(
        *on_host("one"),
        "tresor",
        "-q",
        "--home",
        Path(f"{name}-worker").absolute(),
        "worker",
        "start",
        "--join",
        address,
        "--token-file",
        "join",
        "--name",
        "one",
    )
    os.environ["TRESOR_CLUSTER"] = name
    until("the worker runs", lambda: "ready" in [worker["state"] for worker in tresor("worker", "list")["workers"]])
    return [coordinator, worker]


def await_catalogue():
    until(
        "the catalogue is written",
        lambda: all(job["state"] == "done" for job in tresor("job", "list", "--kind", "catalogue")["jobs"][:1]),
    )


def long_cluster():
    first, second = "s3://vaults/main", "s3://vaults/second"
    processes = managed_cluster(first)
    it = Protected(has_locks=True)
    moves_of_one_store(it)
    # A later catalogue names both stores, and the seed's owner would inherit them.
    await_catalogue()
    tresor("vault", "seed", first, "s3://vaults/third")
    moves_between_stores(it, first, second)
    tresor("cluster", "backup", "cluster.backup")
    await_catalogue()
    stop(processes)
    processes = recover("again", "cluster.backup")
    until(
        "the vault is claimed",
        lambda: vault()["state"] == "ready" and all(store["state"] == "whole" for store in vault()["stores"]),
    )
    it.check("cluster recovery")
    approved("vault", "store", "remove", "main", first)
    it.check("store removal")
    stop(processes)
    take_over("next", first)
    it.check("takeover")
    take_over("clean", "s3://vaults/third")
    it.check("seed and takeover")
    approved("vault", "store", "set", "main", 0, "--lock", "off")
    assert "none of its present stores" not in sh("tresor", "status")


def long_lost_manager():
    """The procedures of docs/guides/keys.md, from a cluster backup and from the store alone."""
    url = "s3://vaults/main"
    processes = managed_cluster(url)
    data = bytes(4096) + text(MIB)
    Path("web.img").write_bytes(data)
    tresor("item", "protect", "web", Path("web.img").absolute(), "--worker", "one")
    tresor("vault", "store", "set", "main", 0, "--lock", "1d", "--yes")
    tresor("backup", "--item", "web")
    tresor("cluster", "backup", "cluster.backup")
    stop(processes)
    destroy_key("backups")

    processes = recover("first", "cluster.backup")
    assert any(condition["state"] != "true" for condition in tresor("explain", "item", "web")["conditions"])
    sh("tresor", "status", "--check", code=1)
    until("a round runs without the claim", lambda: vault()["locks"][0]["immutable_until"])
    tresor("vault", "key", "add", "new", "--key-manager", "transit:other", "--recovery-kit", "kit")
    tresor("vault", "key", "remove", "mine")
    assert list(restored("web").values()) == [data]
    assert [row["key_manager"] for row in tresor("vault", "key", "check")["access"]] == ["transit:other"], (
        "the cluster forgets the kit"
    )
    until("the item is safe", lambda: tresor("status")["verdict"]["state"] == "safe")
    await_catalogue()
    stop(processes)
    destroy_key("other")

    recover("second", "--from-store", url, "--recovery-kit", "kit")
    until("the vault is claimed", lambda: vault()["state"] == "ready")
    assert list(restored("web").values()) == [data]


if __name__ == "__main__":
    main(globals())
