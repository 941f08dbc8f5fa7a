"""The long tier and the soak test, in a small repository whose cargo and tests are stand-ins."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parents[2] / "scripts"
SUITES = """
[suite.deadlines]
about = "first"
root = false
serial = true
long = ["disks::long_rate"]
[suite.simulations]
about = "second"
root = false
gate = ["model::"]
[suite.disks]
about = "third"
root = false
tools = ["machines"]
long = ["disks::"]
[soak]
"""
TESTS = {"disks::long_rate": True, "disks::long_story": True, "model::plays": False, "parser::reads": False}
# A test fails if a line of the file `failing` matches its arguments.
TEST_PROGRAM = 'echo "$TEST_TIER $TEST_SEED $*" >>../ran; . ../meanwhile; ! echo "$*" | grep -qf ../failing'


class Runners(unittest.TestCase):
    def setUp(self):
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.clone = self.work / "clone"
        shutil.copytree(SCRIPTS, self.clone / "scripts")
        self.write("clone/tests/suites.toml", SUITES)
        self.script("clone/scripts/install-deps.sh", 'echo "$*" >>../installed')
        self.script("clone/scripts/nextest.sh", TEST_PROGRAM)
        self.script("bin/cargo", '[ "$1" != nextest ] || cat ../listing')
        self.write("failing", "")
        self.write("meanwhile", "")
        self.list_tests(TESTS)
        self.environment = {"PATH": f"{self.work}/bin:{os.environ['PATH']}", "HOME": str(self.work)}
        self.git("init")
        self.commit()

    def write(self, name, text):
        (self.work / name).parent.mkdir(exist_ok=True)
        (self.work / name).write_text(text)

    def script(self, name, text):
        self.write(name, f"#!/bin/sh\n{text}\n")
        (self.work / name).chmod(0o755)

    def list_tests(self, tests):
        cases = {name: {"ignored": is_ignored} for name, is_ignored in tests.items()}
        binary = {"binary-path": f"{self.clone}/scripts/nextest.sh", "cwd": str(self.clone), "testcases": cases}
        self.write("listing", json.dumps({"rust-suites": {"crate::integration": binary}}))

    def git(self, *words):
        identity = ["-c", "user.name=Test", "-c", "user.email=test@example.org"]
        subprocess.check_output(["git", *identity, *words, "-q"], cwd=self.clone, env=self.environment)

    def commit(self):
        subprocess.check_call(["git", "add", "."], cwd=self.clone, env=self.environment)
        self.git("commit", "--allow-empty", "-m", "Change")

    def call(self, script, *words, code=0):
        self.write("ran", "")
        command = [sys.executable, "-B", self.clone / "scripts" / script, *words]
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True)
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        self.ran = (self.work / "ran").read_text().splitlines()
        return done.stdout + done.stderr

    def run_suites(self, *words, code=0):
        return re.findall(r"==> suite (\w+)", self.call("long_tier.py", "run", *words, code=code))

    def results(self):
        return [line.split()[1] for line in self.call("long_tier.py", "table").splitlines()[1:]]

    def test_each_test_runs_once_and_only_the_serial_suite_has_deadlines(self):
        self.run_suites()
        ran = [(line.split()[0], re.findall(r"test\(=(.*?)\)", line)) for line in self.ran]
        expected = [("deadlines", ["disks::long_rate"]), ("long", ["model::plays"]), ("long", ["disks::long_story"])]
        self.assertEqual(ran, expected)
        self.assertEqual((self.work / "installed").read_text().count("machines"), 1)
        self.assertEqual(self.run_suites(), [])
        self.assertEqual(self.run_suites("--force", "--suites=disks"), ["disks"])

    def test_a_failure_stops_no_other_suite_and_only_it_is_repeated(self):
        self.write("failing", "model::")
        self.run_suites(code=1)
        self.assertEqual(self.results(), ["passed", "failed", "passed"])
        self.write("failing", "")
        self.assertEqual(self.run_suites(), ["simulations"])

    def test_a_new_commit_runs_failed_then_missing_then_outdated_suites(self):
        self.write("failing", "long_story")
        self.run_suites("--suites=deadlines,disks", code=1)
        self.commit()
        self.assertEqual(self.results(), ["outdated", "missing", "failed"])
        self.assertEqual(self.run_suites(code=1), ["disks", "simulations", "deadlines"])

    def test_a_dirty_tree_skips_and_records_nothing(self):
        self.run_suites("--suites=disks")
        self.write("clone/new.rs", "")
        self.assertEqual(len(self.run_suites()), 3)
        (self.clone / "new.rs").unlink()
        self.assertEqual(self.results(), ["missing", "missing", "passed"])

    def test_neither_a_part_nor_a_run_beside_an_edit_is_recorded(self):
        self.assertEqual(self.run_suites("--only=long_story"), ["disks"])
        self.write("meanwhile", "touch new.rs")
        self.run_suites("--suites=disks")
        self.assertEqual(self.results(), ["missing"] * 3)

    def test_a_warning_of_the_build_fails_the_suite(self):
        self.script("bin/cargo", "echo 'warning: unused'")
        self.run_suites("--suites=disks", code=1)
        self.assertEqual(self.results()[2], "failed")

    def test_a_suite_of_checks_builds_the_program_first(self):
        cloud = '[suite.cloud]\nabout = "fourth"\nroot = false\nchecks.story = "ls ../built"'
        self.write("clone/tests/suites.toml", SUITES + cloud)
        self.script("bin/cargo", "touch ../built")
        self.run_suites("--suites=cloud")

    def test_a_choice_of_nothing_is_an_error(self):
        self.assertIn("no suite disk;", self.call("long_tier.py", "run", "--suites=disk", code=1))
        self.assertIn("no test", self.call("long_tier.py", "run", "--only=tape", code=1))
        self.assertIn("no test", self.call("soak.py", "--only=tape", code=1))

    def test_the_check_finds_each_test_that_would_be_lost(self):
        self.call("long_tier.py", "check")
        self.list_tests({"disks::long_rate": False, "tapes::long_story": True, "parser::reads": True})
        said = self.call("long_tier.py", "check", code=1)
        for problem in "long_rate needs #[ignore", "long_story is in no suite", "reads never runs", "pattern model::":
            self.assertIn(problem, said)

    def test_the_printed_command_replays_a_failure_of_the_soak_test(self):
        self.write("failing", "model::")
        said = self.call("soak.py", "--minutes=1e-9", code=1)
        self.assertIn("1 passed, 1 failed", said)
        failed = [line for line in self.ran if "model::" in line]
        only, seed = re.search(r"make soak ONLY=(\S+) SEED=(\d+)", said).groups()
        self.call("soak.py", f"--only={only}", f"--seed={seed}", code=1)
        self.assertEqual(self.ran, failed)
        self.write("failing", "")
        self.call("soak.py", f"--only={only}", f"--seed={seed}")
        self.assertTrue(Path(re.search(r"its log is (\S+)", said).group(1)).exists())

    def test_a_signal_to_the_runner_stops_its_tests(self):
        self.write("meanwhile", "sleep 1; (kill $PPID; sleep 30; echo survived)")
        self.assertNotIn("survived", self.call("long_tier.py", "run", "--suites=disks", code=130))


unittest.main()
