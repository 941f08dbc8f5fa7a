"""Measures what a gateway costs: its processor time beside the source worker's, and the stored bytes.

Usage: gateways.py PROGRAM WORK_FOLDER. It uses fixed ports, so run it in a network namespace.
"""

import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from cluster import Cluster, wait_until
from report import machine

DISK_BYTES = 1 << 30
ROUNDS = 5
# The gateway also has the index, as a single backup server does.
GATEWAY = "w1"
# A worker compresses harder while its uploads wait, which raises its own time. So a second source has a fixed level.
SOURCES = {"w2": "", "w3": "compression_level = 1"}


@dataclass
class Backup:
    gateway_seconds: float
    source_seconds: float
    stored_bytes: int


def make_disk(path: Path) -> None:
    """The disk holds this host's programs and libraries, which compress like a guest's."""
    script = f'tar --sort=name -c /usr 2>/dev/null | head -c {DISK_BYTES} >"$0"'
    subprocess.run(["sh", "-c", script, path], check=True)


def add_source(cluster: Cluster, name: str, settings: str) -> None:
    (cluster.folder / name).mkdir(mode=0o700)
    (cluster.folder / name / "config.toml").write_text(settings)
    created = cluster.run("cluster", "join-token", "create", "--role", "worker", "--trust", "source")
    joining = ["--join", cluster.address("c1"), "--token-file", cluster.save_token(name, created["token"])]
    cluster.spawn(name, "worker", "start", "--name", name, "--metrics-address", cluster.address(name, 1), *joining)
    wait_until("the source worker is ready", lambda: cluster.page(name, "readyz").startswith("ready"))


def cpu_seconds(cluster: Cluster, name: str) -> float:
    return time.clock_gettime((~cluster.processes[name].pid << 3) | 2)


def first_backup(cluster: Cluster, vault: str, host: str) -> Backup:
    """Backs the disk up into a new vault."""
    cluster.create_vault(vault)
    disk = cluster.disk(vault)
    shutil.copyfile(cluster.disk("original"), disk)
    cluster.run("--vault", vault, "item", "protect", vault, f"{host}:{disk}", "--source-format", "raw")
    gateway, source = cpu_seconds(cluster, GATEWAY), cpu_seconds(cluster, host)
    cluster.run("--vault", vault, "backup", "--item", vault)
    gateway, source = cpu_seconds(cluster, GATEWAY) - gateway, cpu_seconds(cluster, host) - source
    disk.unlink()
    files = (file for file in (cluster.folder / "stores" / vault).rglob("*") if file.is_file())
    return Backup(gateway, source, sum(file.stat().st_size for file in files))


def print_medians(title: str, relayed: list[Backup], direct: list[Backup]) -> None:
    median = statistics.median
    cpu_ratio = median(backup.gateway_seconds / backup.source_seconds for backup in relayed)
    stored, stored_directly = (median(backup.stored_bytes for backup in backups) for backups in (relayed, direct))
    print(f"\na source worker with {title}")
    print(f"processor seconds of the source worker: {median(backup.source_seconds for backup in relayed):.2f}")
    print(f"of the gateway: {median(backup.gateway_seconds for backup in relayed):.2f}")
    print(f"the gateway's time, over the source worker's: {cpu_ratio:.2f}")
    print(f"stored bytes, over direct backups: {stored / stored_directly:.3f} ({stored / 1e6:.0f} MB)")


def main() -> None:
    program, work = Path(sys.argv[1]).resolve(), Path(sys.argv[2])
    work.mkdir(parents=True, exist_ok=True)
    backups: dict[str, list[Backup]] = {host: [] for host in (GATEWAY, *SOURCES)}
    with tempfile.TemporaryDirectory(dir=work) as folder, Cluster(program, Path(folder), first_port=10_000) as cluster:
        cluster.start(coordinators=1, workers=1)
        for name, settings in SOURCES.items():
            add_source(cluster, name, settings)
        make_disk(cluster.disk("original"))
        for number in range(ROUNDS):
            for host, made in backups.items():
                made.append(first_backup(cluster, f"{host}-{number}", host))
                print(host, made[-1], file=sys.stderr, flush=True)

    direct = backups[GATEWAY]
    print(f"{machine()}; medians of {ROUNDS} first backups of {DISK_BYTES >> 20} MiB")
    print(f"processor seconds of a direct backup: {statistics.median(one.gateway_seconds for one in direct):.2f}")
    for name, settings in SOURCES.items():
        print_medians(settings or "default settings", backups[name], direct)


if __name__ == "__main__":
    main()
