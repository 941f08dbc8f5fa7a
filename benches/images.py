"""Compares the disks of a stopped VM as raw files and as qcow2 images: images.py PROGRAM DISKS WORK_FOLDER ROUNDS.

Disks and stores are in the page cache, and the clock stops when all bytes are on disk.
The variable BASELINE may name an earlier program, which takes turns with this one.
"""

import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

FORMATS = ("raw", "qcow2")


def run(*words: object) -> None:
    subprocess.run(list(map(str, words)), check=True, stdout=subprocess.DEVNULL)


def warm(files: Iterable[Path]) -> None:
    for file in files:
        nowhere = f"driver=null-co,size={file.stat().st_size + 512}"
        # This tool skips holes, which would fill the cache with zeros.
        run("qemu-img", "convert", "-n", "-f", "raw", file, "--target-image-opts", nowhere)


def measure(work: Path, *words: object) -> tuple[float, float]:
    """Returns a command's seconds, and its peak memory in MB."""
    run("sync", "-f", work)
    begun = time.monotonic()
    child = subprocess.Popen(list(map(str, words)), stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(child.pid, 0)
    assert status == 0, words
    run("sync", "-f", work)
    return time.monotonic() - begun, usage.ru_maxrss * 1024 / 1e6


def one_round(program: str, image_format: str, disks: list[Path], work: Path) -> Iterator[tuple[str, float]]:
    home, restored = work / "home", work / "restored"
    tresor = (program, "--quiet", "--home", home)
    warm(disks)
    seconds, memory = measure(work, *tresor, "backup", *disks, "--item", "vm")
    yield "first backup, s", seconds
    yield "its peak memory, MB", memory
    packs = [path for path in (home / "stores/main/packs").rglob("*") if path.is_file()]
    yield "stored, MB", sum(path.stat().st_size for path in packs) / 1e6
    yield "unchanged, s", measure(work, *tresor, "backup", *disks, "--item", "vm")[0]
    run("cat", *packs)
    yield "restore, s", measure(work, *tresor, "restore", "vm", "--format", image_format, "--to", f"{restored}/")[0]
    for disk in disks:
        run("qemu-img", "compare", "-T", "none", "-f", image_format, "-F", image_format, disk, restored / disk.name)
    shutil.rmtree(home)
    shutil.rmtree(restored)


def main(program: str, disks: str, work_folder: str, rounds: str) -> None:
    programs = {"": program}
    if baseline := os.environ.get("BASELINE"):
        programs[" (baseline)"] = baseline
    results: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with tempfile.TemporaryDirectory(dir=work_folder) as work:
        files = {"raw": sorted(Path(disks, "day1").glob("*.raw")), "qcow2": []}
        for raw in files["raw"]:
            files["qcow2"].append(Path(work, f"{raw.stem}.qcow2"))
            run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", raw, files["qcow2"][-1])
        turns = [(label, image_format) for label in programs for image_format in FORMATS]
        for _ in range(int(rounds)):
            for label, image_format in turns:
                for step, value in one_round(programs[label], image_format, files[image_format], Path(work)):
                    results[step + label][image_format].append(value)
            turns.reverse()
    print(f"\n## A stopped VM\n\nThe figures are medians of {rounds} rounds.\n")
    print("| | raw | qcow2 | ratio |\n|---|---|---|---|")
    for step, values in results.items():
        of_raw, of_qcow2 = (statistics.median(values[image_format]) for image_format in FORMATS)
        print(f"| {step} | {of_raw:.2f} | {of_qcow2:.2f} | {of_qcow2 / of_raw:.2f} |")


if __name__ == "__main__":
    main(*sys.argv[1:])
