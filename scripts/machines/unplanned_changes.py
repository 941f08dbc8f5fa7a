#!/usr/bin/env python3
"""Fails if a VM's definition has changed where its preview said nothing.

Usage: unplanned_changes.py BEFORE.xml AFTER.xml DEVICES.json

DEVICES.json has the `devices` of a restore's or a failover's preview.
"""

import json
import sys
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree


def name_of(device: ElementTree.Element) -> str:
    """The start of the name that a preview gives to a device."""
    if device.tag == "disk":
        kind = "drive" if device.get("device") in ("cdrom", "floppy") else "disk"
        return f"{kind} {device.findall('target')[0].get('dev')}"
    if device.tag == "interface":
        return f"card {device.findall('mac')[0].get('address')}"
    return device.tag


def canonical(element: ElementTree.Element) -> str:
    """The text of an element, whatever the order of its parts. An empty <backingStore> only ends a chain."""
    parts = sorted(canonical(part) for part in element if part.tag != "backingStore" or len(part))
    return f"<{element.tag} {sorted(element.items())}>{(element.text or '').strip()}{''.join(parts)}</>"


def parts_of(path: str) -> Counter[tuple[str, str]]:
    """Each device and each other part of a definition, with its name."""
    domain = ElementTree.parse(path).getroot()
    parts = [part for part in domain if part.tag not in ("devices", "os", "metadata")]
    parts += domain.findall("devices/*") + domain.findall("os/*")
    # A failover keeps what it has taken from a VM in its own namespace.
    parts += [part for part in domain.findall("metadata/*") if "urn:tresor:" not in part.tag]
    return Counter((name_of(part), canonical(part)) for part in parts)


def main() -> int:
    before, after = parts_of(sys.argv[1]), parts_of(sys.argv[2])
    devices = json.loads(Path(sys.argv[3]).read_text())
    planned = [f"{device['device']} " for device in devices if device["fate"] != "same"]
    changed = (before - after) + (after - before)
    unplanned = [text for name, text in changed if not any(known.startswith(f"{name} ") for known in planned)]
    for text in unplanned:
        print(f"{sys.argv[2]}: no preview has announced a change of {text}", file=sys.stderr)
    return 1 if unplanned else 0


if __name__ == "__main__":
    sys.exit(main())
