"""Measures what a month of real pgbench days stores in both vault formats, and models other designs.

Usage: month.py PROGRAM DB_DISK WORK_FOLDER TRANSACTIONS [DAYS]. It needs root, numpy and zstandard.
The models compress the real disk. They count ids and hints with their sizes in the format.
"""

import os
import subprocess
import sys
import tempfile
import time
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

import numpy
import zstandard

GRAIN, SEGMENT, FRAME = 4096, 4 << 20, 768 << 10
ZERO = bytes(GRAIN)
# A stored chunk is in a footer and an index segment. A leaf has its id, and a compressed length and hint for each run.
LISTED, ID, RUN = 66, 32, 3
Grains = list[bytes]


class Frames:
    """Counts the bytes of data in compressed frames, and of their metadata."""

    def __init__(self) -> None:
        options = zstandard.ZstdCompressionParameters.from_level(1, source_size=FRAME, min_match=6)
        self.zstd = zstandard.ZstdCompressor(compression_params=options)
        self.open = bytearray()
        self.data = self.metadata = 0

    def add(self, pieces: Iterable[bytes]) -> None:
        for piece in pieces:
            self.open += piece
            if len(self.open) >= FRAME:
                self.close()

    def close(self) -> int:
        self.data += len(self.zstd.compress(self.open))
        self.open.clear()
        return self.data + self.metadata


def split(segment: bytes) -> Grains:
    return [segment[at : at + GRAIN] for at in range(0, SEGMENT, GRAIN)]


def cut(grains: Grains) -> Iterator[range]:
    """The chunks of the profile grain-32k."""
    start = 0
    for end, grain in enumerate(grains, 1):
        if grain == ZERO:
            if start < end - 1:
                yield range(start, end - 1)
            start = end
        elif end - start == 32 or end == len(grains) or end - start >= 4 and zlib.crc32(grain) % 4 == 0:
            yield range(start, end)
            start = end


def xor(one: bytes, other: bytes) -> bytes:
    return (numpy.frombuffer(one, numpy.uint64) ^ numpy.frombuffer(other, numpy.uint64)).tobytes()


class Segment:
    """One segment under each design."""

    def __init__(self, data: bytes) -> None:
        self.grains = split(data)
        self.base = list(self.grains)
        self.chunks = set(cut(self.grains))
        self.small = set(self.chunks)
        # For each grain, the chunk that holds it: a day, and a number within that day.
        self.holder = {at: (0, chunk.start) for chunk in self.chunks for at in chunk}

    def change(self, day: int, data: bytes, out: dict[str, Frames]) -> None:
        old, new = self.grains, split(data)
        changed = {at for at, grain in enumerate(new) if grain != old[at]}
        written = sorted(at for at in changed if new[at] != ZERO)
        out["changed blocks"].add(new[at] for at in written)

        def store(design: str, before: set[range], chunks: set[range]) -> list[range]:
            fresh = [chunk for chunk in chunks if chunk not in before or not changed.isdisjoint(chunk)]
            out[design].metadata += len(fresh) * LISTED + len(chunks) * (ID + RUN)
            return sorted(fresh, key=lambda chunk: chunk.start)

        chunks = set(cut(new))
        # A chunk that mostly differs from its base becomes the new base. So no chain has two steps.
        for chunk in store("differences", self.chunks, chunks):
            difference = b"".join(xor(new[at], self.base[at]) for at in chunk)
            if difference.count(0) > len(difference) * 0.9:
                out["differences"].add([difference])
                out["differences"].metadata += ID + RUN
            else:
                self.base[chunk.start : chunk.stop] = new[chunk.start : chunk.stop]
                out["differences"].add(new[at] for at in chunk)

        # A chunk that changes is split into database pages for good. A segment that is rewritten gets large chunks again.
        small = chunks
        if len(changed) < len(new) * 0.9:
            small = {chunk for chunk in self.small if changed.isdisjoint(chunk)}
            rest = {at for chunk in chunks for at in chunk}.difference(*small)
            small |= {range(at, at + 1 + (at % 2 == 0 and at + 1 in rest)) for at in rest if at % 2 == 0 or at - 1 not in rest}
        out["small chunks"].add(new[at] for chunk in store("small chunks", self.small, small) for at in chunk)

        # The written grains of a segment are gathered into chunks.
        for at in changed:
            self.holder.pop(at, None)
        self.holder.update({at: (day, number // 32) for number, at in enumerate(written)})
        runs = sum(self.holder.get(at - 1) != holder for at, holder in self.holder.items())
        parts = out["parts of chunks"]
        parts.add(new[at] for at in written)
        parts.metadata += -(-len(written) // 32) * LISTED + len(set(self.holder.values())) * ID + runs * RUN
        self.grains, self.chunks, self.small = [grain if at in changed else old[at] for at, grain in enumerate(new)], chunks, small


def allocated(path: Path) -> Iterator[tuple[int, bytes]]:
    with path.open("rb", buffering=0) as file:
        at = 0
        while True:
            try:
                at = file.seek(at, os.SEEK_DATA) // SEGMENT * SEGMENT
            except OSError:
                return
            yield at, os.pread(file.fileno(), SEGMENT, at)
            at += SEGMENT


class Home:
    """The real program, with a vault of one format."""

    def __init__(self, program: str, disk: Path, vault_format: int) -> None:
        self.program, self.disk, self.folder = program, disk, disk.with_name(f"home-{vault_format}")
        self.stored = 0
        self.back_up()
        if vault_format == 2:
            self.run("vault", "upgrade", "--yes")

    def run(self, *arguments: str | Path) -> None:
        subprocess.run([self.program, "--quiet", "--home", self.folder, *arguments], check=True, stdout=subprocess.DEVNULL)

    def back_up(self) -> int:
        """Returns the bytes of all new objects."""
        self.run("backup", self.disk)
        before, self.stored = self.stored, sum(path.stat().st_size for path in (self.folder / "stores").rglob("*") if path.is_file())
        return self.stored - before

    def restore(self) -> float:
        """Checks the newest point, and returns the seconds of its restore."""
        target, begun = self.disk.with_name("restored.raw"), time.monotonic()
        self.run("restore", self.disk.stem, "--to", target)
        seconds = time.monotonic() - begun
        subprocess.run(["qemu-img", "compare", "-q", "-f", "raw", "-F", "raw", self.disk, target], check=True)
        target.unlink()
        return seconds


def main(program: str, first: str, work: str, transactions: str, days: str = "30") -> None:
    with tempfile.TemporaryDirectory(dir=work) as folder:
        disk = Path(folder) / "db.raw"
        subprocess.run(["cp", "--sparse=always", first, disk], check=True)
        homes = {f"format {number}": Home(program, disk, number) for number in (1, 2)}
        segments = defaultdict(lambda: Segment(bytes(SEGMENT)), {at: Segment(data) for at, data in allocated(disk)})
        models = ["changed blocks", "small chunks", "parts of chunks", "differences"]
        print("| MB on day |", *(f"{name} |" for name in [*models, *homes]), "\n" + "|---" * 7 + "|")
        total: Counter[str] = Counter()
        for day in range(1, int(days) + 1):
            subprocess.run([Path(__file__).parent.parent / "scripts/disks.sh", "--day", disk, transactions], check=True)
            out = {model: Frames() for model in models}
            for at, data in allocated(disk):
                if not all(data.startswith(grain, number * GRAIN) for number, grain in enumerate(segments[at].grains)):
                    segments[at].change(day, data, out)
            added = {model: frames.close() for model, frames in out.items()} | {name: home.back_up() for name, home in homes.items()}
            total.update(added)
            print(f"| {day} |", *(f"{count / 1e6:.1f} |" for count in added.values()), flush=True)
        print("| all days, over the changed blocks |", *(f"{count / total[models[0]]:.2f} |" for count in total.values()))
        print("| restore of the last day, s | | | | |", *(f"{home.restore():.1f} |" for home in homes.values()))


if __name__ == "__main__":
    main(*sys.argv[1:])
