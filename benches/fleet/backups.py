"""Measures fleets of real workers: their throughput, the cost of a backup, and the cost of idling.

Usage: backups.py PROGRAM WORK_FOLDER [WORKERS...]. It uses fixed ports, so run it in a network namespace.
It writes a report to benches/results, and the chart to docs/images.
"""

import datetime
import os
import statistics
import sys
import tempfile
import time
from pathlib import Path

from cluster import Cluster
from report import FleetFigures, IdleVaultFigures, chart, machine, markdown

ROOT = Path(__file__).resolve().parent.parent.parent
# One host runs all workers. With this little bandwidth, the limit holds each worker back, and not the processor.
WORKER_BYTES_PER_SECOND = 25_000
LIMITED_DISK, LIMITED_DISKS_PER_WORKER = 256 << 10, 3
COST_DISK, COST_DISKS_PER_WORKER, COST_DISKS_IN_ALL, COST_ROUNDS = 4 << 20, 4, 64, 3
# Workers learn of a new limit within a second.
LIMIT_SECONDS = 2
IDLE_SECONDS = 30
IDLE_VAULTS = 20
# A worker closes a vault within six minutes of its last use.
VAULT_CLOSED_SECONDS = 400


def backup_cpu_ms(cluster: Cluster, group: str, disks: int) -> float:
    """The median over some rounds in which all disks have new data. It includes what idle workers use meanwhile."""
    hosts = [cluster.workers[number % len(cluster.workers)] for number in range(disks)]
    items = cluster.protect(group, hosts, COST_DISK)
    rounds = []
    for _ in range(COST_ROUNDS):
        for item in items:
            cluster.disk(item).write_bytes(os.urandom(COST_DISK))
        before = cluster.worker_cpu_ms()
        cluster.back_up(group)
        rounds.append((cluster.worker_cpu_ms() - before) / disks)
    cluster.check_restore(items[0])
    return statistics.median(rounds)


def idle_cpu_ms_per_minute(cluster: Cluster) -> float:
    before = cluster.worker_cpu_ms()
    time.sleep(IDLE_SECONDS)
    return (cluster.worker_cpu_ms() - before) / len(cluster.workers) * 60 / IDLE_SECONDS


def limited_night(cluster: Cluster, group: str) -> tuple[float, float]:
    """Backs up disks that any worker may read. Returns the bytes per second, and the heartbeats per backup."""
    items = cluster.protect(group, [None] * LIMITED_DISKS_PER_WORKER * len(cluster.workers), LIMITED_DISK)
    time.sleep(LIMIT_SECONDS)
    before = cluster.heartbeats()
    seconds = cluster.back_up(group)
    heartbeats = cluster.heartbeats() - before
    cluster.check_restore(items[-1])
    return len(items) * LIMITED_DISK / seconds, heartbeats / len(items)


def measure_fleet(program: Path, folder: Path, workers: int) -> FleetFigures:
    with Cluster(program, folder, first_port=10_000) as cluster:
        cluster.start(coordinators=3, workers=workers)
        cluster.create_vault("main")
        backup_cost = backup_cpu_ms(cluster, "even", COST_DISKS_PER_WORKER * workers)
        spread_backup_cost = backup_cpu_ms(cluster, "spread", COST_DISKS_IN_ALL)
        idle_cost = idle_cpu_ms_per_minute(cluster)

        for worker in cluster.workers:
            cluster.run("limit", "set", "worker", worker, "--upload", f"{WORKER_BYTES_PER_SECOND}B/s")
        throughput, _ = limited_night(cluster, "own-limit")
        for worker in cluster.workers:
            cluster.run("limit", "remove", "worker", worker)

        shared_limit = workers * WORKER_BYTES_PER_SECOND
        cluster.run("limit", "set", "store", "main", "--upload", f"{shared_limit}B/s")
        shared_throughput, heartbeats = limited_night(cluster, "shared-limit")
        owners = sum(slots > 0 for slots in cluster.slots().values())
        return FleetFigures(
            workers,
            owners,
            backup_cost,
            spread_backup_cost,
            idle_cost,
            throughput,
            shared_throughput / shared_limit,
            heartbeats,
        )


def use_vaults(cluster: Cluster, numbers: range) -> None:
    for vault in (f"tenant-{number}" for number in numbers):
        cluster.create_vault(vault)
        cluster.protect(vault, ["w1"], 1 << 20, vault)
        cluster.back_up(vault)


def main() -> None:
    program, work = Path(sys.argv[1]).resolve(), Path(sys.argv[2])
    sizes = [int(size) for size in sys.argv[3:]] or [4, 16, 64]
    work.mkdir(parents=True, exist_ok=True)
    fleets = []
    with (
        tempfile.TemporaryDirectory(dir=work) as scratch,
        Cluster(program, Path(scratch) / "vaults", first_port=20_000) as idle,
    ):
        # These vaults become idle while the fleets are measured.
        idle.start(coordinators=1, workers=1)
        bytes_before, descriptors_before = idle.allocated_bytes("w1"), idle.descriptors("w1")
        use_vaults(idle, range(IDLE_VAULTS))
        closed_at = time.monotonic() + VAULT_CLOSED_SECONDS
        for workers in sizes:
            with tempfile.TemporaryDirectory(dir=scratch) as folder:
                fleets.append(measure_fleet(program, Path(folder), workers))
            print(fleets[-1], file=sys.stderr, flush=True)
        time.sleep(max(0, closed_at - time.monotonic()))
        vault = IdleVaultFigures(
            disk_bytes=(idle.allocated_bytes("w1") - bytes_before) / IDLE_VAULTS,
            descriptors=(idle.descriptors("w1") - descriptors_before) / IDLE_VAULTS,
        )
    date = datetime.datetime.now(datetime.UTC).date().isoformat()
    report = markdown(date, machine(), fleets, vault)
    (ROOT / f"benches/results/{date}-real-fleet.md").write_text(report)
    (ROOT / "docs/images/fleet.svg").write_text(chart(fleets))
    print(report)


if __name__ == "__main__":
    main()
