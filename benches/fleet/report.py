"""The figures of the fleet benchmark, as a table and as a chart."""

import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path


@dataclass
class FleetFigures:
    workers: int
    owners: int
    backup_cpu_ms: float
    spread_backup_cpu_ms: float
    idle_cpu_ms_per_minute: float
    bytes_per_second: float
    shared_limit_used: float
    heartbeats_per_backup: float


@dataclass
class IdleVaultFigures:
    """What one idle vault costs one slot owner."""

    disk_bytes: float
    descriptors: float


Column = Callable[[FleetFigures], float]
ROWS: list[tuple[str, Column]] = [
    ("slot owners", lambda fleet: fleet.owners),
    ("throughput with 25 kB/s for each worker, kB/s", lambda fleet: fleet.bytes_per_second / 1000),
    ("processor time of a backup of 4 new MiB, with 4 disks on each worker, ms", lambda fleet: fleet.backup_cpu_ms),
    ("the same with 64 disks in all, ms", lambda fleet: fleet.spread_backup_cpu_ms),
    ("processor time of an idle worker, ms a minute", lambda fleet: fleet.idle_cpu_ms_per_minute),
    ("use of a shared store limit, %", lambda fleet: 100 * fleet.shared_limit_used),
    ("heartbeats for each backup under that limit", lambda fleet: fleet.heartbeats_per_backup),
]


def machine() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    model = next(
        (line.partition(":")[2].strip() for line in lines if line.startswith("model name")), "an unknown processor"
    )
    return f"{os.cpu_count()} cores of {model}"


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 or value == int(value) else f"{value:.1f}"


def markdown(date: str, machine: str, fleets: list[FleetFigures], vault: IdleVaultFigures) -> str:
    first, last = fleets[0], fleets[-1]
    lines = [
        "# A fleet of real workers",
        "",
        f"`make bench-fleet` on {date}. All processes shared one host: {machine}.",
        "",
        f"| workers | {' | '.join(str(fleet.workers) for fleet in fleets)} | {last.workers} over {first.workers} |",
        "|---" * (len(fleets) + 2) + "|",
    ]
    for title, column in ROWS:
        cells = " | ".join(number(column(fleet)) for fleet in fleets)
        lines.append(f"| {title} | {cells} | {column(last) / column(first):.2f} |")
    cost = f"{vault.disk_bytes / 1e6:.2f} MB of disk and {vault.descriptors:.1f} descriptors"
    lines += ["", f"An idle vault costs a slot owner {cost}.", ""]
    return "\n".join(lines)


def bars(left: int, title: str, fleets: list[FleetFigures], column: Column) -> list[str]:
    """One panel of the chart. Its bars begin at zero."""
    width, largest = 210, max(map(column, fleets))
    parts = [f'<text x="{left}" y="26" font-weight="bold">{title}</text>']
    for row, fleet in enumerate(fleets):
        top, length = 42 + 30 * row, round(width * column(fleet) / largest)
        parts += [
            f'<text x="{left + 76}" y="{top + 15}" text-anchor="end">{fleet.workers} workers</text>',
            f'<rect x="{left + 84}" y="{top}" width="{length}" height="20" fill="#2b6cb0"/>',
            f'<text x="{left + 90 + length}" y="{top + 15}">{number(column(fleet))}</text>',
        ]
    return parts


def chart(fleets: list[FleetFigures]) -> str:
    height, font = 50 + 30 * len(fleets), 'font-family="sans-serif" font-size="13" fill="#1a202c"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="760" height="{height}" {font}>',
        f'<rect width="760" height="{height}" fill="#ffffff"/>',
        *bars(16, "Throughput in kB/s, at 25 kB/s a worker", fleets, lambda fleet: fleet.bytes_per_second / 1000),
        *bars(396, "Processor time of one backup in ms", fleets, lambda fleet: fleet.backup_cpu_ms),
        "</svg>",
    ]
    return "\n".join(parts) + "\n"
