"""Simulates a new replica and the daily check of a vault with 1 PiB, on 100 workers.

This is a model of the jobs' phases and batches. It does not run the product's code.
"""

import heapq
import math
import random
from dataclasses import dataclass

WORKERS = 100
BYTES, PACKS, POINTS, ITEMS = 1 << 50, 34_000_000, 2_800_000, 100_000
# Each backup has one index segment. Those of the last night are newer than the pack list.
SEGMENTS, NEW_SEGMENTS = POINTS, ITEMS

# Assumptions about the stores and the network.
STORE_BYTES_PER_SECOND, WORKER_BYTES_PER_SECOND = 100e9, 1e9
PAGE_OBJECTS, PAGE_SECONDS, REQUEST_SECONDS = 1000, 0.1, 0.03
BATCH_VARIATION = 0.2

# The product's constants.
REQUESTS_IN_FLIGHT, SMALL_AT_ONCE, PACKS_AT_ONCE = 32, 16, 6
BATCHES_PER_WORKER, BATCH_PACKS, BATCH_SEGMENTS, BATCH_POINTS = 8, 320, 64, 2048
STEP_PACKS = 8 * BATCH_PACKS * WORKERS
NEWEST_POINTS, READS_PER_RECIPE = 1000, 20
# A copy looks at the target, reads the source, writes, and looks again. A manifest needs no first look.
COPY_REQUESTS, MANIFEST_TARGET_REQUESTS = 4, 2

# The seconds of each phase.
Phases = dict[str, float]


@dataclass
class MeasuredCosts:
    # The processor time of a daily check, over its packs.
    seconds_per_listed_object: float
    seconds_per_batch: float


class Simulation:
    def __init__(self, costs: MeasuredCosts) -> None:
        self.costs, self.random = costs, random.Random(1)

    def listing(self, objects: int, at_once: int = 1) -> float:
        """One listing computes between its pages. Concurrent listings compute while others wait."""
        waiting = objects / PAGE_OBJECTS * PAGE_SECONDS / at_once
        computing = objects * self.costs.seconds_per_listed_object
        return waiting + computing if at_once == 1 else max(waiting, computing)

    def inventory(self) -> float:
        return self.listing(POINTS) + self.listing(SEGMENTS) + self.listing(PACKS, REQUESTS_IN_FLIGHT)

    def divided(self, units: int, batch_max: int, unit_seconds: float, last_upload: float = 0) -> float:
        """The first free worker takes the next batch. The phase ends with its last batch."""
        size = min(max(units // (WORKERS * BATCHES_PER_WORKER), 1), batch_max)
        free_at = [0.0] * WORKERS
        for _ in range(math.ceil(units / size)):
            work = size * unit_seconds * self.random.uniform(1 - BATCH_VARIATION, 1 + BATCH_VARIATION)
            heapq.heapreplace(free_at, free_at[0] + self.costs.seconds_per_batch + work + last_upload)
        return max(free_at)

    def daily_check(self) -> Phases:
        read = REQUEST_SECONDS / SMALL_AT_ONCE
        return {
            "list the store": self.inventory(),
            "read the new index segments": self.divided(NEW_SEGMENTS, BATCH_SEGMENTS, read),
            "read the manifests": self.divided(POINTS, BATCH_POINTS, read),
        }

    def new_replica(self) -> Phases:
        latency = COPY_REQUESTS * REQUEST_SECONDS
        transfer = BYTES / PACKS / min(WORKER_BYTES_PER_SECOND, STORE_BYTES_PER_SECOND / WORKERS)
        # A pack is downloaded, and then uploaded. Other packs use the link meanwhile.
        pack = max(transfer, (latency + 2 * transfer) / PACKS_AT_ONCE)
        last_upload = latency + transfer * PACKS_AT_ONCE / 2
        steps = (min(STEP_PACKS, PACKS - first) for first in range(0, PACKS, STEP_PACKS))
        return {
            "list the source": self.inventory(),
            "read the newest recipes": NEWEST_POINTS * READS_PER_RECIPE * REQUEST_SECONDS,
            "copy the packs": sum(self.divided(packs, BATCH_PACKS, pack, last_upload) for packs in steps),
            "copy the index segments": self.divided(SEGMENTS, BATCH_PACKS, latency / SMALL_AT_ONCE),
            "publish the manifests": POINTS * MANIFEST_TARGET_REQUESTS * REQUEST_SECONDS / REQUESTS_IN_FLIGHT,
            "verify the replica": sum(self.daily_check().values()),
        }


def markdown(costs: MeasuredCosts) -> list[str]:
    simulation = Simulation(costs)
    lines = [
        f"## 1 PiB on {WORKERS} workers, simulated",
        "",
        f"Measured above: {costs.seconds_per_listed_object * 1e6:.1f} µs for each listed object,"
        f" and {costs.seconds_per_batch:.2f} s lost in each batch.",
        f"Assumed: each store sustains {STORE_BYTES_PER_SECOND / 1e9:.0f} GB/s,"
        f" and each worker {WORKER_BYTES_PER_SECOND / 1e9:.0f} GB/s in both directions.",
        f"A request takes {REQUEST_SECONDS * 1000:.0f} ms, and a page of a listing {PAGE_SECONDS * 1000:.0f} ms.",
        "",
    ]
    for task, phases in ("new replica", simulation.new_replica()), ("daily check", simulation.daily_check()):
        rows = phases | {"**in all**": sum(phases.values())}
        lines += [f"| {task} | minutes |", "|---|---|"]
        lines += [*(f"| {phase} | {seconds / 60:.1f} |" for phase, seconds in rows.items()), ""]
    return lines
