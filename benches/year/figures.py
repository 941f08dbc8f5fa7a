"""The figures of the year's benchmark, and its report."""

import os
import statistics
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from counting_store import Traffic

GIB = 1 << 30
MONTH = 30
# The list prices of S3 Standard, in dollars for each GB.
STORAGE_PRICE, DOWNLOAD_PRICE = 0.023, 0.09


@dataclass(frozen=True)
class Fresh:
    """A restore from a vault that has only this point."""

    downloaded: int
    data: int


@dataclass(frozen=True)
class Night:
    number: int
    collection: Traffic
    backup: Traffic
    # Only some nights measure the rest.
    fresh: Fresh | None = None
    restore: Traffic | None = None
    stored: int = 0


@dataclass(frozen=True)
class Marking:
    """The bytes of metadata that a garbage collection's dry run downloads."""

    cold: int = 0
    warm: int = 0
    with_a_tenth: int = 0


@dataclass
class Ageing:
    """The year of one disk in one program."""

    nights: list[Night] = field(default_factory=list)
    points: int = 0
    oldest: Traffic | None = None
    copy: Traffic | None = None
    link_seconds: float = 0
    far_link_use: float = 0
    marking: Marking = field(default_factory=Marking)

    def restores(self) -> list[tuple[int, float]]:
        """For each measured night, the bytes of a restore over those from a fresh vault."""
        measured = [(night.number, night.restore, night.fresh) for night in self.nights]
        return [
            (number, restore.downloaded / fresh.downloaded) for number, restore, fresh in measured if restore and fresh
        ]

    def over_fresh(self, traffic: Traffic | None) -> float | None:
        fresh = self.nights[-1].fresh
        return traffic.downloaded / fresh.downloaded if traffic and fresh else None

    def requests_per_gib(self) -> float | None:
        last = self.nights[-1]
        return last.restore.requests.total() * GIB / last.fresh.data if last.restore and last.fresh else None

    def last_month(self, task: Callable[[Night], Traffic]) -> Traffic:
        total = Traffic()
        for night in self.nights[1:][-MONTH:]:
            total.add(task(night))
        return total

    def backups(self) -> Traffic:
        return self.last_month(lambda night: night.backup)

    def collections(self) -> Traffic:
        return self.last_month(lambda night: night.collection)

    def bill(self) -> float:
        downloaded = self.backups().downloaded + self.collections().downloaded
        return downloaded * DOWNLOAD_PRICE / (self.nights[-1].stored * STORAGE_PRICE)


Column = Callable[[Ageing], float | None]
ROWS: list[tuple[str, Column]] = [
    ("points", lambda year: year.points),
    ("first backup: uploaded, MB", lambda year: year.nights[0].backup.uploaded / 1e6),
    ("restore on night 1, over a fresh vault's bytes", lambda year: year.restores()[0][1]),
    ("restore on the last night, the same", lambda year: year.restores()[-1][1]),
    ("the mean of the last six restores", lambda year: statistics.mean(ratio for _, ratio in year.restores()[-6:])),
    ("first backup copy, the same", lambda year: year.over_fresh(year.copy)),
    ("restore of the oldest point, the same", lambda year: year.over_fresh(year.oldest)),
    ("requests for each restored GiB", Ageing.requests_per_gib),
    ("restore at 30 ms and 100 Mbit/s, s", lambda year: year.link_seconds),
    ("its use of a link with 80 ms and 1 Gbit/s", lambda year: year.far_link_use),
    ("stored, MB", lambda year: year.nights[-1].stored / 1e6),
    ("last month's backups and daily verifies: uploaded, MB", lambda year: year.backups().uploaded / 1e6),
    ("downloaded, MB", lambda year: year.backups().downloaded / 1e6),
    ("requests", lambda year: year.backups().requests.total()),
    ("last month's garbage collection: uploaded, MB", lambda year: year.collections().uploaded / 1e6),
    ("downloaded, MB", lambda year: year.collections().downloaded / 1e6),
    ("of that metadata, MB", lambda year: year.collections().metadata / 1e6),
    ("requests", lambda year: year.collections().requests.total()),
    ("metadata for marking, with an empty cache, kB", lambda year: year.marking.cold / 1e3),
    ("with a cache for a tenth, kB", lambda year: year.marking.with_a_tenth / 1e3),
    ("with a cache for all, kB", lambda year: year.marking.warm / 1e3),
    ("the price of all these downloads, over that of storage", Ageing.bill),
]


def machine() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    models = (line.partition(":")[2].strip() for line in lines if line.startswith("model name"))
    return f"{os.cpu_count()} cores of {next(models, 'an unknown processor')}"


def cell(value: float | None) -> str:
    if not value:
        return ""
    return f"{value:,.0f}" if value >= 100 or value == int(value) else f"{value:.2f}"


def markdown(date: str, disk: str, years: dict[str, Ageing]) -> str:
    rule = "|---" * (len(years) + 1) + "|"
    lines = [f"# A year of nights: {disk}", "", f"`make bench-year` on {date}, with {machine()}."]
    lines += ["", f"| | {' | '.join(years)} |", rule]
    for title, column in ROWS:
        lines.append(f"| {title} | {' | '.join(cell(column(year)) for year in years.values())} |")
    lines += ["", f"| restore on night | {' | '.join(years)} |", rule]
    for night in zip(*(year.restores() for year in years.values()), strict=True):
        lines.append(f"| {night[0][0]} | {' | '.join(cell(ratio) for _, ratio in night)} |")
    return "\n".join(lines) + "\n"
