"""Divided jobs in a cluster of real processes."""

import signal
import sys
from contextlib import contextmanager
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path += [str(TESTS / "providers"), str(TESTS / "ransomware"), str(TESTS.parent / "benches/fleet")]
from cluster import Cluster  # noqa: E402
from kit import main, sh, until  # noqa: E402
from locks import URL, start_minio  # noqa: E402

WORKERS, DISK = 3, 128 << 10
# Each disk makes one pack, and a job is divided from 128 packs on.
DISKS = 144
BATCH = DISK * DISKS // (8 * WORKERS)
SLOW, FAST = 150_000, 10**9


def current():
    return Path("bin/tresor").resolve()


@contextmanager
def running(program, coordinators=1):
    with Cluster(program, Path.cwd() / "cluster", first_port=10_000) as cluster:
        try:
            cluster.start(coordinators, WORKERS)
            yield cluster
        except BaseException:
            print(sh("tail", "-n", 25, *cluster.folder.glob("*.log")))
            raise


def fill(cluster, disks):
    cluster.create_vault("main")
    items = cluster.protect("all", [None] * disks, DISK)
    cluster.back_up("all")
    cluster.limit_workers(SLOW)
    return items


def batches(cluster):
    return cluster.worker_metric("tresor_worker_attempts_total", work="batch", outcome="done")


def helpers(cluster):
    return [name for name in cluster.workers if cluster.metric(name, "tresor_worker_attempts_running", work="batch")]


def downloaded(cluster, worker):
    return cluster.metric(worker, "tresor_worker_store_bytes_total", direction="got")


def start_verify(cluster):
    job = cluster.run("vault", "verify", "main", "--level", "checks", "--detach")["job"]
    until("all other workers help", lambda: len(helpers(cluster)) == WORKERS - 1)
    return job


def shown(cluster, job):
    return cluster.run("job", "show", job)


def long_verify():
    with running(current()) as cluster:
        fill(cluster, DISKS)
        job = start_verify(cluster)
        cluster.run("limit", "set", "job", job, "--download", "10kB/s")
        until("a job with a limit works alone", lambda: not helpers(cluster))
        cluster.run("limit", "remove", "job", job)
        until("the helpers return", lambda: helpers(cluster))
        cluster.run("job", "cancel", job)
        until("all its work ends", lambda: shown(cluster, job)["state"] == "cancelled" and not helpers(cluster))

        read = -sum(downloaded(cluster, worker) for worker in cluster.workers)
        job = start_verify(cluster)
        until("the time left is known", lambda: "seconds_left" in shown(cluster, job))
        listed = cluster.run("job", "list", "--kind", "verify", "--state", "running")["jobs"]
        assert [row["job"] for row in listed] == [job], "users see no batches"
        assert [backlog["task"] for backlog in cluster.run("vault", "show", "main")["backlogs"]] == ["verify"]
        assert cluster.metric("c1", "tresor_coordinator_vault_backlog_clear_seconds", task="verify") > 0
        until("the helpers are named", lambda: "run batches of it" in str(cluster.run("explain", "job", job)))
        until("a third is done", lambda: shown(cluster, job)["bytes_done"] > DISKS * DISK / 3)
        owner = shown(cluster, job)["worker"]
        read += downloaded(cluster, owner)
        cluster.restart(owner, signal.SIGKILL)
        cluster.limit_workers(4 * SLOW)
        until("the verify ends", lambda: shown(cluster, job)["state"] == "done")
        assert (len(shown(cluster, job)["attempts"]), shown(cluster, job)["findings"]) == (2, 0)
        repeated = read + sum(downloaded(cluster, worker) for worker in cluster.workers) - DISKS * DISK
        print(f"beyond the data, the workers read {repeated / BATCH:.1f} batches")
        # Metadata takes less than one batch. At the end, the job may take back one that a helper has just begun.
        assert repeated < 3 * BATCH


def is_locked(cluster):
    return any(store["immutable_until"] for store in cluster.run("vault", "show", "main")["locks"])


def long_minio():
    """A lock round is divided from 2048 packs on, so tiny packs fill this vault."""
    start_minio("--with-lock")
    with running(current()) as cluster:
        store = cluster.folder / "store"
        made = cluster.call("home", "vault", "create", "main", "--store", store.as_uri())
        key = cluster.folder / "home/keys" / made["id"]
        sh(current().with_name("tresor-many-packs"), store, key, 22)
        cluster.run("vault", "take-over", "main", "--store", store.as_uri(), "--key-file", key)
        cluster.collect_garbage()
        [item] = cluster.protect("all", [None], DISK)
        cluster.back_up("all")

        cluster.add_replica(URL)
        until("a helper copies", lambda: helpers(cluster))
        cluster.restart((helpers(cluster) or cluster.workers)[0], signal.SIGKILL)
        until("the replica is in sync", cluster.is_replicated)
        for command in ["verify", "main", 1, "--level", "all"], ["set", "main", 1, "--lock", "30d", "--yes"]:
            before = batches(cluster)
            cluster.run("vault", "store", *command)
            assert batches(cluster) > before, command
        # The command does not wait for the first round if that has to wait for an older job.
        until("the first round has ended", lambda: is_locked(cluster))

        store.rename("lost")
        bare = ["--store", URL, "--key-file", key]
        proven = cluster.call("bare", "vault", "verify", "--level", "locks", *bare)["stores"][0]["points"]
        assert len(proven) == 22 and all(point["immutable_until"] for point in proven), proven
        cluster.call("bare", "restore", item, "--to", "back.raw", *bare)
        assert Path("back.raw").read_bytes() == cluster.disk(item).read_bytes()


def long_upgrade(released):
    with running(Path(released), coordinators=3) as cluster:
        items = fill(cluster, DISKS + 48)
        cluster.limit_workers(SLOW // 5)
        replica = cluster.folder / "replica"
        cluster.add_replica(replica.as_uri())
        until("the released worker has published a point", lambda: any(replica.glob("points/*/*.pb")))
        cluster.program = current()
        for name in cluster.coordinators + cluster.workers:
            cluster.restart(name)
        until("upgraded workers share the copy", lambda: helpers(cluster))
        cluster.limit_workers(FAST)
        until("the replica is in sync", cluster.is_replicated)

        cluster.run("vault", "recovery-kit", "main", "--out", "kit")
        cluster.program, bare = Path(released), ["--store", replica.as_uri(), "--recovery-kit", "kit"]
        (cluster.folder / "stores/main").rename("lost")
        assert len(cluster.call("bare", "point", "list", *bare)["points"]) == len(items)
        cluster.call("bare", "vault", "verify", "--level", "all", *bare)
        for item in items[::24]:
            cluster.call("bare", "restore", item, "--to", f"{item}.raw", *bare)
            assert Path(f"{item}.raw").read_bytes() == cluster.disk(item).read_bytes()


main(globals())
