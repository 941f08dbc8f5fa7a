#!/usr/bin/env python3
"""Compares the outer libraries with their releases, and fails for a removed item or a changed signature.

scripts/library_api.py check             compare this tree with each tests/released/COMMIT/libraries.txt
scripts/library_api.py record FOLDER     print the listing of a release, from a folder with rustdoc's JSON

An added field or variant passes. tests/released/library-breaks.txt lists the differences that cannot be undone.
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from rustdoc_listing import TYPES, Entry, Item, Workspace

ROOT = Path(__file__).resolve().parent.parent
RELEASED = ROOT / "tests/released"
BREAKS = RELEASED / "library-breaks.txt"

# For each path, its signature and its members.
Recorded = dict[str, tuple[str, dict[str, str]]]


def document() -> Path:
    """Runs rustdoc on this tree, and returns the folder with its JSON."""
    metadata = subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version", "1"], cwd=ROOT)
    folder = Path(json.loads(metadata)["target_directory"]) / "doc"
    for stale in folder.glob("tresor*.json"):
        stale.unlink()
    environment = os.environ | {"RUSTDOC": str(ROOT / "scripts/rustdoc-json.sh")}
    command = ["cargo", "doc", "--workspace", "--lib", "--no-deps", "--locked", "--quiet"]
    subprocess.run(command, cwd=ROOT, env=environment, check=True)
    return folder


def record(workspace: Workspace) -> Iterator[str]:
    """One line for each path. The members of a type follow its first path, indented.

    A program cannot depend on the name of a type that has no public path, so such a name becomes `?`.
    """
    listing = workspace.listing()
    public = {entry.signature.split()[-1] for entry in listing.values() if entry.signature.startswith(TYPES)}
    nameless = {definition[-1] for definition in workspace.definitions if definition[0] in TYPES} - public

    def masked(signature: str) -> str:
        return re.sub(r"\w+", lambda word: "?" if word[0] in nameless else word[0], signature)

    seen: set[Item] = set()
    for path, entry in listing.items():
        yield f"{path}\t{masked(entry.signature)}"
        if entry.item not in seen:
            yield from (f"\t{name}\t{masked(text)}".rstrip() for name, text in sorted(entry.members.items()))
        seen.add(entry.item)


def parse(text: str) -> Recorded:
    recorded: Recorded = {}
    members: dict[str, str] = {}
    for line in text.splitlines():
        name, _, signature = line.lstrip("\t").partition("\t")
        if line.startswith("\t"):
            members[name] = signature
        else:
            members = {}
            recorded[name] = (signature, members)
    return recorded


def renames(recorded: Recorded, listing: dict[str, Entry]) -> dict[str, set[str]]:
    """The present names of each released type, as its aliases show them."""
    names: dict[str, set[str]] = {}
    for path, (signature, _) in recorded.items():
        if signature.startswith(TYPES) and path in listing:
            names.setdefault(signature.split()[-1], set()).add(listing[path].signature.split()[-1])
    return names


def is_same(released: str, present: str, names: dict[str, set[str]]) -> bool:
    old, new = (re.findall(r"\w+|\S", text) for text in (released, present))
    pairs = zip(old, new, strict=False)
    return len(old) == len(new) and all(a in (b, "?") or b in names.get(a, ()) for a, b in pairs)


def differences(recorded: Recorded, listing: dict[str, Entry]) -> Iterator[tuple[str, str]]:
    """Each released name that no longer works, and why. The contents of a removed module or type are left out."""
    names = renames(recorded, listing)
    for path, (signature, members) in recorded.items():
        entry = listing.get(path)
        if entry is None:
            parent = path.rpartition("::")[0]
            if parent in listing or parent not in recorded:
                yield path, "is gone"
            continue
        if not is_same(signature, entry.signature, names):
            yield path, f"was {signature}, and is {entry.signature}"
        for name, released in members.items():
            present = entry.members.get(name)
            if name.startswith("impl ") and any(is_same(name, other, names) for other in entry.members):
                continue
            member = f"{path}{name}" if name[0] in ".(" else f"{path}::{name}"
            if present is None:
                yield member, "is gone"
            elif not is_same(released, present, names):
                yield member, f"was {released}, and is {present}"


def check(folder: Path) -> list[str]:
    listing = Workspace(folder, with_hidden=True).listing()
    found: dict[str, str] = {}
    for file in sorted(RELEASED.glob("*/libraries.txt")):
        for name, why in differences(parse(file.read_text()), listing):
            found[f"{file.parent.name} {name}"] = why
    known = {line for line in BREAKS.read_text().splitlines() if line and not line.startswith("#")}
    problems = [f"{name} {why}" for name, why in found.items() if name not in known]
    return problems + [f"{name} works, so remove it from {BREAKS.name}" for name in sorted(known - found.keys())]


def main() -> int:
    match sys.argv[1:]:
        case ["check"]:
            problems = check(document())
            print("\n".join(problems) or "the libraries keep what their releases had")
            return 1 if problems else 0
        case ["record", folder]:
            print("\n".join(record(Workspace(Path(folder), with_hidden=False))))
            return 0
    print(__doc__, file=sys.stderr)
    return 2


if __name__ == "__main__":
    sys.exit(main())
