#!/usr/bin/env python3
"""Runs the suites of the long tier. The Makefile calls this; docs/internals/testing.md has the rules."""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Sequence

import suite_results
import suites
from suite_results import Result
from suites import Suite, Test


def succeeds(command: Sequence[str], environment: dict[str, str]) -> bool:
    """Runs tests or a check. A signal to this program also stops their children, which would disturb the next run."""
    process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, start_new_session=True)
    try:
        return process.wait() == 0
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGTERM)
            process.wait()


def prepare(suite: Suite, all_suites: Sequence[Suite], only: re.Pattern[str]) -> list[Test]:
    """Installs and builds what the suite needs, and returns its tests."""
    has_tests = suite.tests != suites.Selection()
    runner = ["test-runner"] if has_tests else []
    subprocess.run(["scripts/install-deps.sh", "build", *runner, *suite.tools], check=True)
    # A suite without tests builds them, too: its checks run the program that comes with them.
    if suite.targets:
        suites.build_tests(suite.targets)
    if not has_tests:
        return []
    listed = suites.list_tests(suite.targets)
    tests = [test for test in listed if suites.owner(all_suites, test) is suite and only.search(test.name)]
    suites.run_builds(suite, tests)
    return tests


def execute(suite: Suite, tests: Sequence[Test], only: re.Pattern[str]) -> bool:
    """Runs all tests and checks, also after a failure."""
    tier = "deadlines" if suite.is_serial else "long"
    # With the gate's seed, a property would repeat the gate's cases.
    environment = os.environ | {"TEST_TIER": tier, "TEST_SEED": "0", "PROPTEST_RNG_SEED": "1"}
    outcomes = {}
    if tests:
        chosen = " | ".join(f"(binary_id(={test.binary_id}) & test(={test.name}))" for test in tests)
        command = ["scripts/nextest.sh", tier, *suite.targets, "--run-ignored", "all", "-E", chosen]
        if only.pattern:
            # Some tests print measurements.
            command += ["--success-output", "final"]
        outcomes["tests"] = succeeds(command, environment)
    for name, check in suite.checks.items():
        if only.search(name):
            print(f"\n==> check {name}", flush=True)
            outcomes[name] = succeeds(["bash", "-c", check], environment)
    for name, has_passed in outcomes.items():
        print(f"suite {suite.name}: {name} {'passed' if has_passed else 'FAILED'}", flush=True)
    return bool(outcomes) and all(outcomes.values())


def run_suite(suite: Suite, all_suites: Sequence[Suite], only: re.Pattern[str]) -> bool:
    """Runs a suite. It records the result if the whole suite ran on one commit."""
    print(f"\n==> suite {suite.name}: {suite.about}", flush=True)
    commit = suite_results.clean_commit()
    begun = time.monotonic()
    try:
        tests = prepare(suite, all_suites, only)
    except subprocess.CalledProcessError as error:
        print(f"suite {suite.name}: its preparation FAILED: {' '.join(error.cmd)}", flush=True)
        tests = None
    prepared = time.monotonic()
    has_passed = tests is not None and execute(suite, tests, only)
    if only.pattern:
        print("This result is not recorded, because ONLY selects a part of the suite.")
    elif commit is None or commit != suite_results.clean_commit():
        print("This result is not recorded, because the work tree was not one commit.")
    else:
        suite_results.write(suite, Result(commit, has_passed, time.monotonic() - prepared, prepared - begun))
    return has_passed


def named(all_suites: Sequence[Suite], text: str) -> list[Suite]:
    known = {suite.name: suite for suite in all_suites}
    names = dict.fromkeys(text.replace(",", " ").split() or known)
    if unknown := [name for name in names if name not in known]:
        sys.exit(f"there is no suite {', '.join(unknown)}; the suites are {', '.join(known)}")
    return [known[name] for name in names]


def matching(chosen: Sequence[Suite], all_suites: Sequence[Suite], only: re.Pattern[str]) -> list[Suite]:
    """The chosen suites in which a test or a check matches. The exact name of a check needs no list of tests."""
    if with_check := [suite for suite in chosen if only.pattern in suite.checks]:
        return with_check
    subprocess.run(["scripts/install-deps.sh", "build", "test-runner"], check=True)
    suites.build_tests(suites.GATE_TARGETS)
    tests = [test for test in suites.list_tests(suites.GATE_TARGETS) if only.search(test.name)]
    owners = [suites.owner(all_suites, test) for test in tests]
    found = [suite for suite in chosen if suite in owners or any(map(only.search, suite.checks))]
    if not found:
        sys.exit(f"no test and no check of these suites matches {only.pattern}")
    return found


def run(all_suites: Sequence[Suite], chosen: Sequence[Suite], only: re.Pattern[str], is_forced: bool) -> bool:
    if only.pattern:
        due = matching(chosen, all_suites, only)
    else:
        for variable in suites.SEED_VARIABLES:
            if variable in os.environ:
                sys.exit(f"a suite has fixed seeds; unset {variable}, or select tests with ONLY")
        commit = suite_results.clean_commit()
        if commit is None:
            print("The work tree has uncommitted changes, so this run skips and records nothing.")
        due = suite_results.plan(chosen, suite_results.read(), None if is_forced else commit)
        if skipped := [suite.name for suite in chosen if suite not in due]:
            print(f"Already passed on this commit (FORCE=1 repeats them): {', '.join(skipped)}")
    if os.geteuid() != 0 and (privileged := [suite.name for suite in due if suite.needs_root]):
        others = ",".join(suite.name for suite in all_suites if not suite.needs_root)
        sys.exit(f"these suites need root: {', '.join(privileged)}; SUITES={others} runs without it")
    failed = [suite.name for suite in due if not run_suite(suite, all_suites, only)]
    if not only.pattern:
        print(f"\n{suite_results.table(all_suites, suite_results.read(), suite_results.clean_commit())}")
    print(f"\nFAILED: {', '.join(failed)}" if failed else "\nall chosen suites passed")
    return not failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    verbs = parser.add_subparsers(dest="verb", required=True)
    running = verbs.add_parser("run", help="run the suites that have not passed on this commit")
    running.add_argument("--suites", default="", help="names, separated by commas or spaces")
    running.add_argument("--only", type=suites.pattern, default="", help="a regular expression for tests and checks")
    running.add_argument("--force", action="store_true", help="also repeat the suites that have passed")
    verbs.add_parser("table", help="show the last result of each suite")
    verbs.add_parser("names", help="print the names of the suites as JSON, for a workflow")
    verbs.add_parser("check", help="fail unless each long test is in a suite")
    arguments = parser.parse_args()

    os.chdir(suites.ROOT)
    all_suites, soak = suites.load()
    match arguments.verb:
        case "run":
            return 0 if run(all_suites, named(all_suites, arguments.suites), arguments.only, arguments.force) else 1
        case "table":
            print(suite_results.table(all_suites, suite_results.read(), suite_results.clean_commit()))
        case "names":
            print(json.dumps([suite.name for suite in all_suites]))
        case "check":
            if problems := suites.problems(all_suites, soak, suites.list_tests(suites.GATE_TARGETS)):
                sys.exit("\n".join(problems))
    return 0


if __name__ == "__main__":
    suites.run_main(main)
