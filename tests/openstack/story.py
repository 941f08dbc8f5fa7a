"""Tresor on a real cloud. `suite.py` runs this on the lab's controller, and later parts use what earlier ones made.

Each restore is compared with its source after Nova has started the server.
"""

import inspect
import sys
import time
import traceback
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "manual"))
import actions
import benchmark
import cluster
import protection
import restores
import tenants
from guide import Guide

PARTS = [
    protection.set_up,
    protection.by_tag,
    protection.tags,
    restores.in_place,
    restores.as_new_server,
    restores.failed_restores,
    restores.other_cloud,
    restores.drill,
    tenants.sign_in,
    tenants.console,
    restores.single_file,
    protection.shared_volumes,
    protection.ephemeral_ceph,
    protection.other_back_end,
    actions.between_backups,
    actions.during_backups,
    actions.volumes_during_backups,
    actions.with_lock,
    actions.migration,
    actions.evacuation,
    protection.outage,
    protection.retirement,
    restores.whole_project,
    benchmark.nights,
]


def play(part, guide):
    """Returns whether the part has passed. A part with an argument types commands of the guide."""
    began, has_passed = time.monotonic(), True
    try:
        part(guide) if inspect.signature(part).parameters else part()
    except Exception:
        traceback.print_exc()
        has_passed = False
    print(f"{'ok' if has_passed else 'FAILED':7} {part.__name__} ({time.monotonic() - began:.0f} s)")
    return has_passed


def main(*chosen):
    parts = {part.__name__: part for part in PARTS}
    assert set(chosen) <= parts.keys(), f"the parts are {list(parts)}"
    cluster.run()
    if chosen:
        return all([play(parts[name], Guide("openstack")) for name in chosen])
    with Guide("openstack") as guide:
        return all([play(part, guide) for part in PARTS])


if __name__ == "__main__":
    sys.exit(0 if main(*sys.argv[1:]) else 1)
