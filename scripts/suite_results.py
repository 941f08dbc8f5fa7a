"""The last result of each suite, and what a new run still has to do."""

import json
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from enum import IntEnum

from suites import CACHE, Suite

FOLDER = CACHE / "suites"


@dataclass(frozen=True)
class Result:
    commit: str
    has_passed: bool
    test_seconds: float
    build_seconds: float


class State(IntEnum):
    """A run takes the suites in this order."""

    FAILED = 0
    MISSING = 1
    OUTDATED = 2
    PASSED = 3


def clean_commit() -> str | None:
    """The commit of the work tree, unless the tree differs from it."""
    status = subprocess.run(["git", "status", "--porcelain", "--untracked-files=normal"], capture_output=True)
    if status.returncode != 0 or status.stdout:
        return None
    return subprocess.check_output(["git", "rev-parse", "HEAD"], text=True).strip()


def read() -> dict[str, Result]:
    results = {}
    for file in FOLDER.glob("*.json"):
        try:
            results[file.stem] = Result(**json.loads(file.read_text()))
        except (ValueError, TypeError):
            print(f"{file} is unreadable, so its suite counts as missing")
    return results


def write(suite: Suite, result: Result) -> None:
    FOLDER.mkdir(parents=True, exist_ok=True)
    (FOLDER / f"{suite.name}.json").write_text(json.dumps(asdict(result)))


def state(result: Result | None, commit: str | None) -> State:
    if result is None:
        return State.MISSING
    if not result.has_passed:
        return State.FAILED
    return State.PASSED if result.commit == commit else State.OUTDATED


def plan(suites: Sequence[Suite], results: Mapping[str, Result], commit: str | None) -> list[Suite]:
    """The suites that have not passed on this commit, the most urgent first."""
    states = {suite.name: state(results.get(suite.name), commit) for suite in suites}
    due = [suite for suite in suites if states[suite.name] != State.PASSED]
    return sorted(due, key=lambda suite: states[suite.name])


def duration(seconds: float) -> str:
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes}m{rest:02}s"


def table(suites: Sequence[Suite], results: Mapping[str, Result], commit: str | None) -> str:
    row = "{:13}{:10}{:9}{:>7}{:>8}  {}".format
    rows = [row("suite", "result", "commit", "tests", "builds", "subject")]
    for suite in suites:
        result = results.get(suite.name)
        figures = ["", "", ""]
        if result:
            figures = [result.commit[:8], duration(result.test_seconds), duration(result.build_seconds)]
        rows.append(row(suite.name, state(result, commit).name.lower(), *figures, suite.about))
    return "\n".join(rows)
