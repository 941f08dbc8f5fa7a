"""Measures how replication, verify and garbage collection grow with the workers, and with the vault.

Usage: maintenance.py PROGRAM WORK_FOLDER. Run it in a network and mount namespace of its own.
It writes a report to benches/results.
"""

import datetime
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import petabyte
from cluster import Cluster, wait_until
from report import machine, number

ROOT = Path(__file__).resolve().parent.parent.parent
# One host runs all workers, so the limit must hold them back. Each disk makes one pack.
WORKER_BYTES_PER_SECOND = 500_000
DISK, DISKS_PER_WORKER = 512 << 10, 40
# Workers learn of a new limit within a second.
LIMIT_SECONDS = 2
COLLECTED_DISKS = 64
PACKS_PER_POINT = 100
TASK_SECONDS_MAX = 3600

Figures = dict[str, float]
Result = TypeVar("Result")


@dataclass
class Speeds:
    kilobytes_per_second: Figures
    # All time of the verify in which a worker did not use its bandwidth, over its batches.
    lost_seconds_per_batch: float


@dataclass
class TaskCosts:
    peak_megabytes: Figures
    cpu_seconds: Figures


def seconds_of(task: Callable[[], object]) -> float:
    began = time.monotonic()
    task()
    return time.monotonic() - began


def replica_url(cluster: Cluster) -> str:
    return f"file://{cluster.folder}/stores/replica"


def fill_replica(cluster: Cluster) -> None:
    cluster.add_replica(replica_url(cluster))
    wait_until("the replica is in sync", cluster.is_replicated, TASK_SECONDS_MAX)


def backlog_bytes_per_second(cluster: Cluster) -> float:
    """A low limit holds the replica back during a night. Then the workers' limits take its place."""
    cluster.run("limit", "set", "store", replica_url(cluster), "--upload", "1kB/s")
    for worker in cluster.workers:
        cluster.run("limit", "remove", "worker", worker)
    # The copy job takes its first step alone. It has one point, so that all runs begin alike.
    time.sleep(LIMIT_SECONDS)
    cluster.protect("evening", [None], DISK)
    cluster.back_up("evening")
    wait_until("the copy runs", lambda: bool(cluster.jobs("copy", "running")))
    cluster.protect("night", [None] * DISKS_PER_WORKER * len(cluster.workers), DISK)
    cluster.back_up("night")
    cluster.limit_workers(WORKER_BYTES_PER_SECOND)
    time.sleep(LIMIT_SECONDS)
    behind: int = cluster.run("vault", "store", "list", "main")["stores"][1]["behind_bytes"]
    cluster.run("limit", "remove", "store", replica_url(cluster))
    return behind / seconds_of(lambda: wait_until("the backlog ends", cluster.is_replicated, TASK_SECONDS_MAX))


def measure_speeds(cluster: Cluster, workers: int) -> Speeds:
    cluster.start(coordinators=3, workers=workers)
    cluster.create_vault("main")
    size = DISK * len(cluster.protect("first", [None] * DISKS_PER_WORKER * workers, DISK))
    cluster.back_up("first")
    cluster.limit_workers(WORKER_BYTES_PER_SECOND)
    time.sleep(LIMIT_SECONDS)
    verify = seconds_of(lambda: cluster.run("vault", "verify", "main", "--level", "all"))
    copy = seconds_of(lambda: fill_replica(cluster))
    speeds = {"full verify": size / verify, "new replica": size / copy, "backlog": backlog_bytes_per_second(cluster)}
    for worker in cluster.workers:
        cluster.run("limit", "remove", "worker", worker)
    cluster.run("vault", "store", "verify", "main", 1)
    lost = verify - size / workers / WORKER_BYTES_PER_SECOND
    return Speeds({task: speed / 1000 for task, speed in speeds.items()}, lost / petabyte.BATCHES_PER_WORKER)


def measure_collection(cluster: Cluster, workers: int) -> Figures:
    """Half of each disk's first pack becomes garbage."""
    cluster.start(coordinators=3, workers=workers)
    cluster.create_vault("main")
    items = cluster.protect("all", [None] * COLLECTED_DISKS, DISK)
    cluster.back_up("all")
    old = [point["point"] for point in cluster.run("point", "list")["points"]]
    for item in items:
        with cluster.disk(item).open("r+b") as disk:
            disk.write(os.urandom(DISK // 2))
    cluster.back_up("all")
    cluster.run("point", "remove", "--forget", "--yes", *old)

    def reads() -> Figures:
        return {
            "requests": cluster.worker_metric("tresor_worker_store_requests_total", operation="get"),
            "kB": cluster.worker_metric("tresor_worker_store_bytes_total", direction="got") / 1000,
        }

    before = reads()
    cluster.run("vault", "sweep", "main", "--now", "--yes")
    after = reads()
    cluster.check_restore(items[0])
    return {unit: after[unit] - before[unit] for unit in after}


def measure_costs(cluster: Cluster, packs: int) -> TaskCosts:
    """Two workers run the jobs, and restart before each task. A third one has the index."""
    store = cluster.folder / "stores/main"
    created = cluster.call("home", "vault", "create", "main", "--store", store.as_uri())
    key = cluster.folder / "home/keys" / created["id"]
    generator = cluster.program.with_name("tresor-many-packs")
    subprocess.run([generator, store, key, str(packs // PACKS_PER_POINT)], check=True)
    cluster.start(coordinators=1, workers=3, separate_index=True)
    # The index is no task, so its worker is not measured.
    del cluster.workers[0]
    tasks: dict[str, Callable[[], object]] = {
        "take-over": lambda: cluster.run("vault", "take-over", "main", "--store", store.as_uri(), "--key-file", key),
        "garbage collection": cluster.collect_garbage,
        "daily check": lambda: cluster.run("vault", "verify", "main", "--level", "names"),
        "full verify": lambda: cluster.run("vault", "verify", "main", "--level", "all"),
        "new replica": lambda: fill_replica(cluster),
    }
    costs = TaskCosts({}, {})
    for name, task in tasks.items():
        # Garbage collection may begin by itself, right after the take-over.
        if task != cluster.collect_garbage:
            wait_until("no job is open", cluster.is_idle, TASK_SECONDS_MAX)
            for worker in cluster.workers:
                cluster.restart(worker)
        seconds = seconds_of(task)
        costs.peak_megabytes[name] = max(map(cluster.peak_memory, cluster.workers)) / 1e6
        costs.cpu_seconds[name] = cluster.worker_cpu_ms() / 1000
        print(f"{name}: {seconds:.0f} s, {costs.peak_megabytes[name]:.0f} MB", file=sys.stderr, flush=True)
    return costs


def in_new_cluster(program: Path, work: Path, measure: Callable[[Cluster, int], Result], size: int) -> Result:
    with tempfile.TemporaryDirectory(dir=work) as folder, Cluster(program, Path(folder), first_port=10_000) as cluster:
        result = measure(cluster, size)
    print(size, result, file=sys.stderr, flush=True)
    return result


def table(title: str, unit: str, columns: dict[int, Figures]) -> list[str]:
    (few, small), (many, large) = columns.items()
    rows = [f"| {row} | {number(small[row])} | {number(large[row])} | {large[row] / small[row]:.2f} |" for row in small]
    return [f"| {title} | {few:,} {unit} | {many:,} {unit} | ratio |", "|---|---|---|---|", *rows, ""]


def main() -> None:
    program, work = Path(sys.argv[1]).resolve(), Path(sys.argv[2])
    work.mkdir(parents=True, exist_ok=True)
    speeds = {workers: in_new_cluster(program, work, measure_speeds, workers) for workers in (4, 16)}
    reads = {workers: in_new_cluster(program, work, measure_collection, workers) for workers in (4, 64)}
    # A million synced files would take hours on a disk. The mount ends with this namespace.
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=12g,nr_inodes=5m", "tmpfs", work], check=True)
    costs = {packs: in_new_cluster(program, work, measure_costs, packs) for packs in (100_000, 1_000_000)}
    measured = petabyte.MeasuredCosts(
        seconds_per_listed_object=costs[1_000_000].cpu_seconds["daily check"] / 1_000_000,
        seconds_per_batch=speeds[16].lost_seconds_per_batch,
    )
    date = datetime.datetime.now(datetime.UTC).date().isoformat()
    lines = [
        "# Maintenance with real workers",
        "",
        f"`make bench-fleet ONLY=maintenance` on {date}. All processes shared one host: {machine()}.",
        "",
        *table("kB/s, at 500 kB/s a worker", "workers", {key: of.kilobytes_per_second for key, of in speeds.items()}),
        *table("store reads of a garbage collection", "workers", reads),
        *table("peak memory of a worker, MB", "packs", {key: of.peak_megabytes for key, of in costs.items()}),
        *table("processor time, s", "packs", {key: of.cpu_seconds for key, of in costs.items()}),
        *petabyte.markdown(measured),
    ]
    report = "\n".join(lines)
    (ROOT / f"benches/results/{date}-maintenance.md").write_text(report)
    print(report)


if __name__ == "__main__":
    main()
