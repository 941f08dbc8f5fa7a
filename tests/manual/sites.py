"""Runs the guide to site recovery with two clusters, two libvirt daemons and MinIO."""

import os
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
from guide import Guide
from kit import main, sh, tresor, until
from world import site_script, start_buckets, succeeds

PLAN = """name = "shop"
vault = "main"
sites = ["a", "b"]
every = "30s"
rpo = "10m"
step = [{ start = ["db-*"], checks = ["hook:up"] }]
"""


def await_ready(site):
    until(f"site {site} is ready", lambda: succeeds("tresor", "--cluster", f"site-{site}", "recovery", "check", "shop"))


def assert_runs(site):
    site_script(f"inside {site} virsh list --name | grep -x db-1")


def long_guide():
    os.chmod(".", 0o755)
    os.environ |= {"TRESOR_TEST_FASTER": "4", "TRESOR_TEST_WHOLE_LEASES": "yes"}
    Path("hooks/up").write_text("#!/bin/sh\n")
    Path("hooks/up").chmod(0o755)
    Path("shop.toml").write_text(PLAN)
    start_buckets("site-a", "site-b")
    site_script("boot a; boot b; define a db-1; start_cluster a 1; start_cluster b 1")
    sh("qemu-img", "create", "-f", "qcow2", "b/lib/libvirt/images/db-1.qcow2", "64M")
    tresor("--cluster", "site-a", "vault", "create", "main", "--store", "s3://site-a/main", "--region", "a")
    until(
        "db-1 is seen",
        lambda: succeeds("tresor", "--cluster", "site-a", "item", "protect", "db-1", "--machine", "db-1"),
    )
    with Guide("site-recovery", **{"kvm-b1:/srv/old": "b-kvm:/var/lib/libvirt/images"}) as guide:
        for _ in range(4):
            guide.step("Pair two sites")
        await_ready("b")
        guide.follow("Pair two sites", "Readiness and drills", "Warm replicas", "Planned failover")
        assert_runs("b")
        await_ready("a")
        assert guide.take("Take a halted move back") == dict(guide.left)["Failback"]
        guide.follow("Failback")
        assert_runs("a")
        await_ready("b")

        site_script(
            "burn a; rm -r a a-* main.key; mc rm -q --recursive --force owner/site-a >/dev/null; tresor logout site-a"
        )
        for _ in range(3):
            guide.step("Unplanned failover")
        assert_runs("b")
        site_script("boot a; start_cluster a 1")
        for _ in range(3):
            guide.step("Rebuild a burnt site")
        await_ready("a")
        guide.follow("Rebuild a burnt site")
        assert_runs("a")
        await_ready("b")

        site_script("burn a; burn b; rm -r b home; boot b")
        spaces = f"/proc/{Path('b.pid').read_text().strip()}/ns"
        on_bare_host = (
            f"nsenter --mount={spaces}/mnt --pid={spaces}/pid_for_children env -C {Path.cwd()} -u TRESOR_MACHINES_URI"
        )
        guide.values |= {"tresor recovery": f"{on_bare_host} tresor recovery"}
        guide.values |= {"tresor node": f"{on_bare_host} timeout --preserve-status 5 tresor node"}
        guide.follow()
        assert_runs("b")


if __name__ == "__main__":
    main(globals())
