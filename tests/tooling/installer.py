"""scripts/install-deps.sh, with a group of its own and stand-ins for apt-get and sudo."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

INSTALLER = Path(__file__).resolve().parents[2] / "scripts/install-deps.sh"
GROUPS = """
group_tapes() {
    command_from tape-tool tape-package
    optional_package tape-extras
    notice "label a tape"
    after_packages echo "the step ran"
}
"""


class Installer(unittest.TestCase):
    def setUp(self):
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for folder in "scripts", "bin":
            (self.work / folder).mkdir()
        shutil.copy(INSTALLER, self.work / "scripts")
        (self.work / "scripts/dependencies.sh").write_text(GROUPS)
        for tool in "bash", "dirname", "env", "mkdir", "true":
            (self.work / "bin" / tool).symlink_to(shutil.which(tool))
        self.stand_in("id", "echo 1000")
        self.stand_in("sudo", 'exec "$@"')

    def stand_in(self, name, script):
        (self.work / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.work / "bin" / name).chmod(0o755)

    def install(self, *options, code=0):
        done = subprocess.run(
            [self.work / "scripts/install-deps.sh", *options, "tapes"],
            env={"PATH": self.work / "bin", "HOME": self.work},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.assertEqual(done.returncode, code, done.stdout)
        return done.stdout.splitlines()

    def test_the_whole_plan_precedes_each_change(self):
        self.stand_in("apt-get", 'echo "apt-get $*" >&2')
        packages, notice, _update, required, optional, step = self.install()
        self.assertRegex(packages, "will install .*: tape-package tape-extras")
        self.assertIn("will label a tape", notice)
        for call in required, optional:
            self.assertRegex(call, "--no-remove .*allow-downgrades=false")
        self.assertEqual(step, "the step ran")
        self.assertEqual(self.install("--dry-run"), [packages, notice])

    def test_without_apt_only_a_missing_tool_stops_it(self):
        self.assertRegex(self.install(code=1)[-1], "Please install .*: tape-package$")
        self.stand_in("tape-tool", "")
        self.assertEqual(self.install()[-1], "the step ran")

    def test_it_goes_on_for_a_user_whom_sudo_refuses(self):
        self.stand_in("apt-get", "exit 100")
        self.stand_in("sudo", "exit 1")
        self.stand_in("tape-tool", "")
        self.assertEqual(self.install()[-1], "the step ran")


unittest.main()
