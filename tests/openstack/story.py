"""Tresor on a real cloud. `suite.py` runs this on the lab's controller, and later parts use what earlier ones made.

Each restore is compared with its source after Nova has started the server.
"""

import sys
import time
import traceback

import actions
import benchmark
import cluster
import protection
import restores
import tenants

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
    protection.shared_volumes,
    protection.ephemeral_ceph,
    actions.between_backups,
    actions.during_backups,
    actions.volumes_during_backups,
    actions.with_lock,
    actions.migration,
    protection.outage,
    protection.retirement,
    restores.whole_project,
    benchmark.nights,
]


def main(*chosen):
    assert set(chosen) <= {part.__name__ for part in PARTS}, f"the parts are {[part.__name__ for part in PARTS]}"
    cluster.run()
    failed = []
    for part in PARTS:
        if chosen and part.__name__ not in chosen:
            continue
        began = time.monotonic()
        try:
            part()
        except Exception:
            traceback.print_exc()
            failed.append(part.__name__)
        verdict = "FAILED" if part.__name__ in failed else "ok"
        print(f"{verdict:7} {part.__name__} ({time.monotonic() - began:.0f} s)")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
