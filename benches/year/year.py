"""Ages three disks and a family of clones for a year, and counts the traffic of each task.

Each night has a backup, GFS retention and garbage collection.
It needs root, and a mount namespace of its own. For each disk, it writes a report to benches/results,
and the curves to docs/images.
"""

import argparse
import datetime
import os
import re
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

from ageing_disks import DISKS, Database, Disk, FileServer, ScatteredPages
from counting_store import Link, Store
from curves import Curve, chart
from figures import DOWNLOAD_PRICE, STORAGE_PRICE, Ageing, Fresh, Night, markdown
from programs import Place, Program, Restic, Tresor

ROOT = Path(__file__).resolve().parent.parent.parent
RELEASE = "79ba9e7f"
PRICES = f"storage={STORAGE_PRICE},download={DOWNLOAD_PRICE}"
YEAR, RESTORE_EVERY = 365, 15
LINK_ROUND_TRIP_SECONDS, LINK_BITS_PER_SECOND, LINK_ROUNDS = 0.030, 100e6, 3
FAR_ROUND_TRIP_SECONDS, FAR_BITS_PER_SECOND = 0.080, 1e9

# Starts a program with a bucket and a disk.
Start = Callable[[Place, str, Path], Program]


@dataclass(frozen=True)
class Variant:
    name: str
    colour: str
    start: Start
    disks: Sequence[type[Disk]]


def variants(program: Path, released: Path) -> list[Variant]:
    """The first one is the baseline."""

    def tresor(path: Path, vault_format: int) -> Start:
        return lambda place, bucket, disk: Tresor(place, bucket, disk, path, vault_format)

    def priced(place: Place, bucket: str, disk: Path) -> Program:
        home = Tresor(place, bucket, disk, program, 2)
        home.command("vault", "store", "set", "main", "0", "--prices", PRICES)
        return home

    return [
        Variant(f"{RELEASE}, format 1", "#a0aec0", tresor(released, 1), DISKS),
        Variant(f"{RELEASE}, format 2", "#ed8936", tresor(released, 2), [Database, ScatteredPages]),
        Variant("format 1", "#2d3748", tresor(program, 1), DISKS),
        Variant("format 2", "#2b6cb0", tresor(program, 2), DISKS),
        Variant("restic", "#38a169", Restic, [Database, FileServer, ScatteredPages]),
        Variant("format 2 with prices", "#805ad5", priced, [Database]),
    ]


def measure_fresh(place: Place, disk: Disk, released: Path) -> Fresh:
    """Restores the disk from a vault of the released program that has nothing else."""
    fresh = Tresor(place, "fresh", disk.path, released, 1)
    fresh.back_up()
    traffic = fresh.restore_newest().traffic
    fresh.remove()
    return Fresh(traffic.downloaded, disk.data_bytes())


def pass_night(program: Program, night: int, fresh: Fresh | None) -> Night:
    program.night = night
    collection = program.collect_garbage()
    figures = Night(night, collection, program.back_up())
    if fresh is None:
        return figures
    return replace(figures, fresh=fresh, restore=program.restore_newest().traffic, stored=program.stored())


def use_far_link(place: Place, program: Program) -> float:
    link = place.store.link = Link(FAR_ROUND_TRIP_SECONDS, FAR_BITS_PER_SECOND)
    program.restore_newest()
    place.store.link = None
    return link.use()


def measure_last_night(place: Place, programs: dict[str, Program], ageing: dict[str, Ageing]) -> None:
    for name, program in programs.items():
        if isinstance(program, Tresor):
            ageing[name].oldest = program.restore_oldest().traffic
            ageing[name].copy = program.copy_newest()
            ageing[name].points = len(program.points())
            ageing[name].marking = program.mark_with_caches()
    place.store.link = Link(LINK_ROUND_TRIP_SECONDS, LINK_BITS_PER_SECOND)
    rounds = [{name: program.restore_newest() for name, program in programs.items()} for _ in range(LINK_ROUNDS)]
    place.store.link = None
    for name, program in programs.items():
        ageing[name].link_seconds = statistics.median(restores[name].seconds for restores in rounds)
        ageing[name].far_link_use = statistics.median(use_far_link(place, program) for _ in range(LINK_ROUNDS))


def age(place: Place, disk: Disk, chosen: list[Variant], released: Path, nights: int) -> dict[str, Ageing]:
    buckets = {variant.name: f"{disk.name}-{number}" for number, variant in enumerate(chosen)}
    programs = {variant.name: variant.start(place, buckets[variant.name], disk.path) for variant in chosen}
    ageing = {name: Ageing() for name in programs}
    with ThreadPoolExecutor(os.cpu_count()) as threads:
        for night in range(1, nights + 1):
            if night > 1:
                disk.pass_day()
            is_measured = night in (1, nights) or night % RESTORE_EVERY == 0
            fresh = measure_fresh(place, disk, released) if is_measured else None
            running = {name: threads.submit(pass_night, program, night, fresh) for name, program in programs.items()}
            for name, figures in running.items():
                ageing[name].nights.append(figures.result())
            if is_measured:
                ratios = " ".join(f"{year.restores()[-1][1]:.2f}" for year in ageing.values())
                print(f"{disk.name}: night {night} of {nights}, restores over a fresh one: {ratios}", file=sys.stderr)
    measure_last_night(place, programs, ageing)
    for program in programs.values():
        program.remove()
    return ageing


def save(date: str, disk: str, chosen: list[Variant], years: dict[str, Ageing]) -> None:
    curves = [Curve(variant.name, variant.colour, years[variant.name].restores()) for variant in chosen]
    (ROOT / f"benches/results/{date}-year-{disk}.md").write_text(markdown(date, disk, years))
    (ROOT / f"docs/images/year-{disk}.svg").write_text(chart(disk, curves))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("released", type=Path, help=f"the program of {RELEASE}")
    parser.add_argument("work", type=Path)
    parser.add_argument("--nights", type=int, default=YEAR, help="a shorter run only prints its report")
    parser.add_argument("--only", default="", help='a regular expression for "DISK: VARIANT"')
    options = parser.parse_args()

    options.work.mkdir(parents=True, exist_ok=True)
    date = datetime.datetime.now(datetime.UTC).date().isoformat()
    with tempfile.TemporaryDirectory(dir=options.work) as name:
        folder = Path(name).resolve()
        (folder / "store").mkdir()
        place = Place(folder, Store(folder / "store"), folder / "clock.so")
        clock = ROOT / "cli/tests/common/clock.c"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", place.clock, clock, "-ldl"], check=True)
        for kind in DISKS:
            every = [variant for variant in variants(options.program, options.released) if kind in variant.disks]
            chosen = [variant for variant in every if re.search(options.only, f"{kind.name}: {variant.name}")]
            if not chosen:
                continue
            years = age(place, kind(folder), chosen, options.released, options.nights)
            print(markdown(date, kind.name, years), flush=True)
            if options.nights == YEAR and chosen == every:
                save(date, kind.name, chosen, years)


if __name__ == "__main__":
    main()
