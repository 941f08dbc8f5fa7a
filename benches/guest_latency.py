"""Measures a guest's write latency during a backup, and QEMU's share of it.

Usage: guest_latency.py PROGRAM RAW_DISK WORK_FOLDER ROUNDS

`qemu-storage-daemon` stands in for the VM, with the block graph of libvirt's backup job. This process plays the guest.
It writes 4 KiB every 5 ms, each time into another allocated cluster. So QEMU must copy a cluster before every write.
The variable BASELINE may name an earlier program, which takes turns with this one.
"""

import json
import os
import random
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import nbd  # type: ignore[import-not-found]

CLUSTER = 64 << 10
PAUSE_SECONDS = 0.005


def qemu_img(*words: object) -> bytes:
    return subprocess.check_output(["qemu-img", *map(str, words)])


def address(export: str) -> str:
    return f"nbd+unix:///{export}?socket={Path.cwd()}/nbd"


@contextmanager
def machine(has_job: bool) -> Iterator[None]:
    """Serves the guest's disk. A backup job adds the export `vda`."""
    qemu_img("create", "-f", "qcow2", "-F", "qcow2", "-b", "disk.qcow2", "scratch.qcow2")
    image = {"driver": "file", "filename": "disk.qcow2"}
    commands: list[tuple[str, dict[str, object]]] = [
        ("qmp_capabilities", {}),
        ("blockdev-add", {"driver": "qcow2", "node-name": "disk", "file": image}),
        ("blockdev-add", {"driver": "raw", "node-name": "top", "file": "disk"}),
        ("nbd-server-start", {"addr": {"type": "unix", "data": {"path": "nbd"}}}),
        ("block-export-add", {"type": "nbd", "id": "guest", "name": "guest", "node-name": "top", "writable": True}),
    ]
    if has_job:
        scratch = {"driver": "file", "filename": "scratch.qcow2"}
        commands += [
            ("blockdev-add", {"driver": "qcow2", "node-name": "scratch", "backing": "disk", "file": scratch}),
            ("blockdev-backup", {"job-id": "job", "device": "disk", "target": "scratch", "sync": "none"}),
            ("block-export-add", {"type": "nbd", "id": "vda", "name": "vda", "node-name": "scratch"}),
        ]
    ours, theirs = socket.socketpair()
    words = ["qemu-storage-daemon", "--chardev", "socket,fd=0,id=c", "--monitor", "chardev=c"]
    with subprocess.Popen(words, stdin=theirs.fileno()) as daemon, ours, ours.makefile() as answers:
        theirs.close()
        try:
            for command, arguments in commands:
                ours.sendall(json.dumps({"execute": command, "arguments": arguments}).encode())
                answer = next(found for found in map(json.loads, answers) if "return" in found or "error" in found)
                assert "return" in answer, answer
            yield
        finally:
            daemon.terminate()


def write_during(command: list[str], clusters: list[int]) -> tuple[float, float, float]:
    """Returns the median and the 99th percentile of the writes in ms, and the command's seconds."""
    guest, latencies = nbd.NBD(), []
    guest.connect_uri(address("guest"))
    offsets = random.sample(clusters, len(clusters))
    started = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as child:
        while child.poll() is None:
            begun = time.monotonic()
            guest.pwrite(b"7" * 4096, offsets.pop())
            latencies.append((time.monotonic() - begun) * 1000)
            time.sleep(PAUSE_SECONDS)
    assert child.returncode == 0, command
    guest.shutdown()
    return statistics.median(latencies), statistics.quantiles(latencies, n=100)[-1], time.monotonic() - started


def main(program: str, disk: str, work_folder: str, rounds: str) -> None:
    programs = {"Tresor's first backup": os.path.abspath(program)}
    if baseline := os.environ.get("BASELINE"):
        programs["the baseline's first backup"] = os.path.abspath(baseline)
    results = defaultdict(list)
    with tempfile.TemporaryDirectory(dir=os.path.abspath(work_folder)) as work:
        qemu_img("convert", "-f", "raw", "-O", "qcow2", disk, Path(work, "disk.qcow2"))
        os.chdir(work)
        ranges = [found for found in json.loads(qemu_img("map", "--output=json", "disk.qcow2")) if found["data"]]
        clusters = [at for found in ranges for at in range(found["start"], found["start"] + found["length"], CLUSTER)]
        cases = [
            ("no backup", False, ["sleep", "2"]),
            ("QEMU's backup job, without a reader", True, ["sleep", "2"]),
            ("the job, read by `nbdcopy` into `null:`", True, ["nbdcopy", address("vda"), "null:"]),
        ]
        for name, path in programs.items():
            cases.append((name, True, [path, "--quiet", "--home", "home", "backup", f"vda={address('vda')}"]))
        for name, has_job, command in cases * int(rounds):
            shutil.rmtree("home", ignore_errors=True)
            os.sync()
            with machine(has_job):
                results[name].append(write_during(command, clusters))
    print(f"\n## A guest's write latency\n\nThe figures are medians of {rounds} rounds.\n")
    print("| during | median, ms | p99, ms | duration, s |\n|---|---|---|---|")
    for name, rows in results.items():
        print(f"| {name} |", *(f"{statistics.median(column):.2f} |" for column in zip(*rows, strict=True)))


if __name__ == "__main__":
    main(*sys.argv[1:])
