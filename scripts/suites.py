"""Reads tests/suites.toml, lists the tests of the workspace, and assigns them to suites."""

import argparse
import json
import os
import re
import signal
import subprocess
import tomllib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "tresor"
GATE_TARGETS = ["--lib", "--test", "*"]
# A caller's shell must not change what a seed means.
SEED_VARIABLES = ("TRESOR_SEED", "TRESOR_SEEDS", "TRESOR_ROUNDS", "TRESOR_CHAOS_ROUNDS", "PROPTEST_CASES")


@dataclass(frozen=True)
class Test:
    name: str
    binary_id: str
    program: Path
    directory: Path
    is_ignored: bool

    @property
    def is_long(self) -> bool:
        return self.name.rpartition("::")[2].startswith("long_")

    def matches(self, patterns: Sequence[str]) -> bool:
        return any(fnmatchcase(self.name, f"{pattern}*") for pattern in patterns)


@dataclass(frozen=True)
class Selection:
    """Patterns for long tests, and for tests of the gate."""

    long: Sequence[str] = ()
    gate: Sequence[str] = ()

    def has(self, test: Test) -> bool:
        return test.matches(self.long if test.is_long else self.gate)


@dataclass(frozen=True)
class Build:
    command: str
    needed_by: Sequence[str]


@dataclass(frozen=True)
class Suite:
    name: str
    about: str
    tests: Selection
    tools: Sequence[str]
    targets: Sequence[str]
    builds: Sequence[Build]
    checks: dict[str, str]
    is_serial: bool
    needs_root: bool


def parse_suite(name: str, table: dict[str, Any]) -> Suite:
    suite = Suite(
        name=name,
        about=table.pop("about"),
        tests=Selection(table.pop("long", ()), table.pop("gate", ())),
        tools=table.pop("tools", ()),
        targets=table.pop("targets", ["--test", "integration"]),
        builds=[Build(build["command"], build.get("for", ["*"])) for build in table.pop("builds", ())],
        checks=table.pop("checks", {}),
        is_serial=table.pop("serial", False),
        needs_root=table.pop("root", True),
    )
    if table:
        raise SystemExit(f"suite {name} has unknown keys: {', '.join(table)}")
    return suite


def load() -> tuple[list[Suite], Selection]:
    """The suites, and the simulations of the soak test."""
    document = tomllib.loads((ROOT / "tests/suites.toml").read_text())
    suites = {name: parse_suite(name, table) for name, table in document["suite"].items()}
    soak = Selection(**document["soak"])
    return list(suites.values()), Selection(soak.long, [*suites["simulations"].tests.gate, *soak.gate])


def owner(suites: Sequence[Suite], test: Test) -> Suite | None:
    return next((suite for suite in suites if suite.tests.has(test)), None)


def build_tests(targets: Sequence[str]) -> None:
    """Each build names the whole workspace. With fewer packages, cargo would compile dependencies again."""
    subprocess.run(["scripts/linted.sh", "cargo", "test", "--no-run", "--workspace", "--locked", *targets], check=True)


def run_builds(suite: Suite, tests: Sequence[Test]) -> None:
    """Builds the further programs that these tests of the suite need."""
    for build in suite.builds:
        if any(test.matches(build.needed_by) for test in tests):
            subprocess.run(["bash", "-c", build.command], check=True)


def list_tests(targets: Sequence[str]) -> list[Test]:
    command = ["cargo", "nextest", "list", "--workspace", "--locked", "--cargo-quiet", "--message-format", "json"]
    listing = json.loads(subprocess.check_output([*command, "--run-ignored", "all", *targets]))
    return [
        Test(name, binary_id, Path(binary["binary-path"]), Path(binary["cwd"]), case["ignored"])
        for binary_id, binary in listing["rust-suites"].items()
        for name, case in binary["testcases"].items()
    ]


def is_built_by(suite: Suite, test: Test) -> bool:
    _, _, target = test.binary_id.partition("::")
    return (target or "--lib") in suite.targets


def problems(suites: Sequence[Suite], soak: Selection, tests: Sequence[Test]) -> list[str]:
    """Finds each test that would run in the wrong tier or nowhere, and each pattern that selects nothing."""
    found = []
    for test in tests:
        suite = owner(suites, test)
        if test.is_long and not test.is_ignored:
            found.append(f'{test.name} needs #[ignore = "long tier"]')
        if test.is_ignored and not test.is_long and not test.matches(["*::child_"]):
            found.append(f"{test.name} never runs; name it long_…, or child_… if another test starts it")
        if test.is_long and not suite:
            found.append(f"{test.name} is in no suite of tests/suites.toml")
        if suite and not is_built_by(suite, test):
            found.append(f"the targets of suite {suite.name} lack {test.binary_id}, which has {test.name}")
    for selection in [*(suite.tests for suite in suites), soak]:
        for patterns, is_long in (selection.long, True), (selection.gate, False):
            for pattern in patterns:
                if not any(test.is_long == is_long and test.matches([pattern]) for test in tests):
                    found.append(f"the pattern {pattern} of tests/suites.toml matches no test")
    return found


def pattern(text: str) -> re.Pattern[str]:
    """Reads a regular expression from a command line."""
    try:
        return re.compile(text)
    except re.error as error:
        raise argparse.ArgumentTypeError(f"{text} is no regular expression: {error}") from error


def run_main(main: Callable[[], int]) -> None:
    """Ends the program without a backtrace after a signal or a failed command."""
    for stop in signal.SIGTERM, signal.SIGHUP:
        # nohup has its reason to ignore a signal.
        if signal.getsignal(stop) != signal.SIG_IGN:
            signal.signal(stop, signal.default_int_handler)
    try:
        raise SystemExit(main())
    except subprocess.CalledProcessError as error:
        raise SystemExit(f"FAILED: {' '.join(error.cmd)}") from error
    except KeyboardInterrupt:
        raise SystemExit(130) from None
