"""Types the commands of a guide at a terminal, and answers each question with yes."""

import os
import pty
import re
import subprocess
import time
from pathlib import Path

GUIDES = Path(__file__).resolve().parents[2] / "docs/guides"


def commands(page, marker=""):
    """Yields the heading and the text of each command in the page's blocks with this marker."""
    heading = ""
    for found in re.finditer(r"^#+ ([^\n]*)|^ *```([^\n]*)\n(.*?)^ *```", page.read_text(), re.MULTILINE | re.DOTALL):
        heading = found[1] or heading
        if found[2] == f"sh {marker}".strip():
            command = ""
            for line in found[3].splitlines():
                command += re.sub(r"\s+# .*", "", line.strip()) + "\n"
                if not line.endswith("\\") and command.count("'") % 2 == 0:
                    yield heading, command.strip()
                    command = ""


class Guide:
    """As a context, it fails if a command of the page was not run. `values` replace the page's placeholders."""

    def __init__(self, name, **values):
        self.left = list(commands(GUIDES / f"{name}.md"))
        self.values = {"@2026-12-24": "@2099-12-24"} | values

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        assert error or not self.left, f"not run: {self.left}"

    def take(self, heading):
        """The next command below a heading."""
        command = next(command for known, command in self.left if known == heading)
        self.left.remove((heading, command))
        for placeholder, value in self.values.items():
            command = command.replace(placeholder, str(value))
        return command

    def step(self, heading, code=0):
        return type_command(self.take(heading), code)

    def follow(self, *headings):
        """Runs the remaining commands below these headings, or all remaining commands."""
        for heading in headings or dict(self.left):
            self.step(heading)
            while heading in dict(self.left):
                self.step(heading)


def type_command(command, code=0):
    """Returns all that the terminal shows. `code=None` accepts any exit code."""
    if command.startswith("export "):
        os.environ.update([command.removeprefix("export ").split("=")])
        return ""
    keyboard, terminal = pty.openpty()
    begun, shown = time.monotonic(), b""
    words = ["timeout", "600", "bash", "-o", "pipefail", "-c", command]
    shell = subprocess.Popen(words, stdin=terminal, stdout=terminal, stderr=terminal, env=os.environ | {"TERM": "dumb"})
    os.close(terminal)
    os.write(keyboard, b"y\ny\n")
    try:
        while more := os.read(keyboard, 65536):
            shown += more
    except OSError:
        # Linux reports a closed terminal so.
        os.close(keyboard)
    text = shown.decode().replace("\r", "").removeprefix("y\ny\n")
    print(f"$ {command}    # {time.monotonic() - begun:.0f} s\n{text}", flush=True)
    assert code in (shell.wait(), None), f"{command}: exit code {shell.returncode}"
    return text
