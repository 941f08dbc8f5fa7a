"""Models what designs for small writes would store over a month of real pgbench days.

Usage: month.py DB_DISK WORK_FOLDER TRANSACTIONS [DAYS]. It needs root, numpy and zstandard.
The disk and its compression are real. Ids and hints are counted with their sizes in the format.
"""

import os
import subprocess
import sys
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
FINGERPRINT = 16
Grains = list[bytes]


class Frames:
    """Counts the bytes of data in compressed frames, and of their metadata."""

    def __init__(self, level: int = 1) -> None:
        options = zstandard.ZstdCompressionParameters.from_level(level, source_size=FRAME, **({"min_match": 6} if level == 1 else {}))
        self.zstd = zstandard.ZstdCompressor(compression_params=options)
        self.open = bytearray()
        self.data = self.metadata = 0

    def add(self, pieces: Iterable[bytes]) -> None:
        for piece in pieces:
            self.open += piece
            if len(self.open) >= FRAME:
                self.close()

    def close(self) -> None:
        self.data += len(self.zstd.compress(self.open))
        self.open.clear()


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
        out["today"].add(new[at] for chunk in store("today", self.chunks, chunks) for at in chunk)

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

        # The written grains of a segment are gathered into chunks. Fingerprints of grains find them without reading old data.
        for at in changed:
            self.holder.pop(at, None)
        self.holder.update({at: (day, number // 32) for number, at in enumerate(written)})
        runs = sum(self.holder.get(at - 1) != holder for at, holder in self.holder.items())
        parts = out["parts of chunks"]
        parts.add(new[at] for at in written)
        parts.metadata += -(-len(written) // 32) * LISTED + len(set(self.holder.values())) * ID + runs * RUN + len(written) * FINGERPRINT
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


def main(first: str, work: str, transactions: str, days: str = "30") -> None:
    disk = Path(work) / "month.raw"
    subprocess.run(["cp", "--sparse=always", first, disk], check=True)
    segments = defaultdict(lambda: Segment(bytes(SEGMENT)), {at: Segment(data) for at, data in allocated(disk)})
    designs = ["changed blocks", "today", "small chunks", "parts of chunks", "differences"]
    print(f"| day: MB (of which metadata) | {' | '.join(designs)} |\n|---{'|---' * len(designs)}|")
    total: Counter[str] = Counter()
    for day in range(1, int(days) + 1):
        subprocess.run([Path(__file__).parent.parent / "scripts/disks.sh", "--day", disk, transactions], check=True)
        out = {design: Frames() for design in designs}
        for at, data in allocated(disk):
            if not all(data.startswith(grain, number * GRAIN) for number, grain in enumerate(segments[at].grains)):
                segments[at].change(day, data, out)
        for design, frames in out.items():
            frames.close()
            total[design] += frames.data + frames.metadata
        print(f"| {day} |", *(f"{(one.data + one.metadata) / 1e6:.1f} ({one.metadata / 1e6:.1f}) |" for one in out.values()), flush=True)
    print("| all days, over the changed blocks |", *(f"{count / total[designs[0]]:.2f} |" for count in total.values()))
    disk.unlink()


if __name__ == "__main__":
    main(*sys.argv[1:])
