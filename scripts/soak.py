#!/usr/bin/env python3
"""Searches new seeds in all simulations, which share the time. `make soak` calls this.

Each trial is one test in its own process. One number seeds its stories, properties, chunking keys and ids.
"""

import argparse
import contextlib
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

import suites
from suite_results import duration
from suites import Selection, Test

LOGS = suites.CACHE / "soak"
HANG_SECONDS = 20 * 60
# The other tests of the gate meet new keys and new cases of their properties. They count as so many simulations.
OTHER_TESTS_WEIGHT = 8
# The simulation of the real system always has a trial running.
REAL_SYSTEM = "real_system::"
REAL_SYSTEM_WEIGHT = 1000
LINES_SHOWN = 40


@dataclass
class Share:
    """Tests that take turns in one share of the time."""

    name: str
    tests: Sequence[Test]
    weight: int = 1
    trials: int = 0
    running: int = 0
    failures: int = 0
    seconds: float = 0
    simulated_days: int = 0
    # What the host lacked, for each trial that skipped itself.
    skips: list[str] = field(default_factory=list)


class Trial:
    """A running test."""

    def __init__(self, share: Share, replayed_seed: int | None) -> None:
        seed = random.randrange(1, 10**12) if replayed_seed is None else replayed_seed
        self.share = share
        self.seed = seed
        self.test = share.tests[share.trials % len(share.tests)]
        # A replay may pass, and must not take the log of the failure with it.
        suffix = "log" if replayed_seed is None else "replay.log"
        self.log = LOGS / f"{seed}-{self.test.name.replace('::', '.')}.{suffix}"
        self.skips = self.log.with_suffix(".skips")
        self.begun = time.monotonic()
        variables = {
            "TEST_TIER": "soak",
            "TEST_SEED": str(seed),
            "PROPTEST_RNG_SEED": str(seed),
            "TEST_SKIPS": str(self.skips),
            "NEXTEST_TEST_NAME": self.test.name,
            "CARGO_MANIFEST_DIR": str(self.test.directory),
        }
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [self.test.program, "--exact", self.test.name, "--include-ignored", "--nocapture"],
                cwd=self.test.directory,
                env=os.environ | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
            )
        share.trials += 1
        share.running += 1

    def is_over(self) -> bool:
        return self.process.poll() is not None or time.monotonic() - self.begun > HANG_SECONDS

    def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def finish(self) -> bool:
        """Accounts for the trial, and returns whether it has passed. Only a failure keeps its log."""
        code = self.process.poll()
        self.kill()
        self.share.running -= 1
        self.share.seconds += time.monotonic() - self.begun
        for days in re.findall(r"^# seed \d+: (\d+) days", self.log.read_text(errors="replace"), re.MULTILINE):
            self.share.simulated_days += int(days)
        if code == 0:
            if self.skips.exists():
                self.share.skips.append(self.skips.read_text().splitlines()[0])
                self.skips.unlink()
            self.log.unlink()
            return True
        self.share.failures += 1
        print(f"\n{'HUNG' if code is None else 'FAILED'}: {self.test.name}; its log is {self.log}")
        print("\n".join(self.log.read_text(errors="replace").splitlines()[-LINES_SHOWN:]))
        print(f"Replay it with: {self.replay_command()}", flush=True)
        return False

    def replay_command(self) -> str:
        settings = "".join(f"{name}={os.environ[name]} " for name in suites.SEED_VARIABLES if name in os.environ)
        return f"{settings}make soak ONLY={self.test.name} SEED={self.seed}"


def plan_shares(tests: Sequence[Test], simulations: Selection, only: re.Pattern[str]) -> list[Share]:
    runnable = [test for test in tests if test.is_long or not test.is_ignored]
    if only.pattern:
        exact = [test for test in runnable if test.name == only.pattern]
        return [Share(test.name, [test]) for test in exact or runnable if only.search(test.name)]
    shares = [
        Share(test.name, [test], REAL_SYSTEM_WEIGHT if test.name.startswith(REAL_SYSTEM) else 1)
        for test in runnable
        if simulations.has(test)
    ]
    if others := [test for test in runnable if not test.is_long and not simulations.has(test)]:
        shares.append(Share("the other tests of the gate", others, OTHER_TESTS_WEIGHT))
    return shares


def next_share(shares: Sequence[Share]) -> Share | None:
    """The share that has had the least time. A simulation that has failed or skipped itself gets no more."""
    candidates = [share for share in shares if share.failures + len(share.skips) < len(share.tests)]
    return min(candidates, key=lambda share: (share.running, share.seconds / share.weight), default=None)


def search(shares: Sequence[Share], minutes: float, seed: int | None) -> list[Trial]:
    """Returns the failed trials. Each share gets one trial, however short the time is."""
    end = time.monotonic() + 60 * minutes
    # Some simulations wait for processes.
    parallel = len(os.sched_getaffinity(0)) + 1
    running: list[Trial] = []
    failed = []
    try:
        while True:
            for trial in [trial for trial in running if trial.is_over()]:
                running.remove(trial)
                if not trial.finish():
                    failed.append(trial)
            has_time = time.monotonic() < end
            share = next_share([share for share in shares if has_time or share.trials == 0])
            if share and len(running) < parallel:
                running.append(Trial(share, seed))
            elif running:
                time.sleep(0.02)
            else:
                return failed
    finally:
        for trial in running:
            trial.kill()
            trial.log.unlink()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=30, help="how long new trials start")
    parser.add_argument("--only", type=suites.pattern, default="", help="a regular expression for the tests")
    parser.add_argument("--seed", type=int, help="run each chosen test once, with this seed")
    arguments = parser.parse_args()
    if not arguments.minutes > 0:
        parser.error("MINUTES must be above 0")
    if arguments.seed is not None and not (arguments.only.pattern and 0 <= arguments.seed < 2**64):
        parser.error("SEED replays a failure: give it with ONLY, as the failure has printed them")
    if arguments.seed is None and "TRESOR_SEED" in os.environ:
        parser.error("TRESOR_SEED would make each trial play the same story; unset it")

    os.chdir(suites.ROOT)
    subprocess.run(["scripts/install-deps.sh", "build", "test", "namespaces"], check=True)
    suites.build_tests(suites.GATE_TARGETS)
    tests = suites.list_tests(suites.GATE_TARGETS)
    random.shuffle(tests)
    all_suites, simulations = suites.load()
    shares = plan_shares(tests, simulations, arguments.only)
    if not shares:
        sys.exit(f"no test matches {arguments.only.pattern}")

    # The real system needs its optimised program. ONLY may choose a long test that needs the servers of its suite.
    for test in (test for share in shares for test in share.tests):
        needs_suite = test.name.startswith(REAL_SYSTEM) or not simulations.has(test)
        if test.is_long and needs_suite and (suite := suites.owner(all_suites, test)):
            subprocess.run(["scripts/install-deps.sh", *suite.tools], check=True)
            suites.run_builds(suite, [test])

    LOGS.mkdir(parents=True, exist_ok=True)
    minutes = arguments.minutes if arguments.seed is None else 0
    print(f"soak: searching for {minutes:g} min" if minutes else f"soak: replaying seed {arguments.seed}", flush=True)
    failed = search(shares, minutes, arguments.seed)
    skipped = [line for share in shares for line in share.skips]
    passed = sum(share.trials for share in shares) - len(failed) - len(skipped)

    print("\ntrials    time  simulation")
    for share in sorted(shares, key=lambda share: share.name):
        print(f"{share.trials:6}{duration(share.seconds):>8}  {share.name}")
    for line in sorted(skipped):
        print(f"skipped: {line}")
    print(f"\nsoak: {passed} passed, {len(failed)} failed, {len(skipped)} skipped")
    if days := sum(share.simulated_days for share in shares):
        print(f"soak: the real system has run for {days} simulated days")
    if failed:
        print("Replay each failure, and make it a fixed test of the gate (docs/internals/testing.md):")
        print("\n".join(f"  {trial.replay_command()}" for trial in failed))
    return 1 if failed else 0


if __name__ == "__main__":
    suites.run_main(main)
