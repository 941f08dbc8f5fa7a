"""Tresor in the lab: a coordinator and a gateway on the controller, and a source worker on each compute node."""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

from cloud import NODES, sh, until

ROOT = Path(__file__).resolve().parents[2]
ADDRESS = "198.51.100.1:7420"
STORE = "198.51.100.1:9000"
HOME = Path("/var/lib/story")
CEPH_TABLE = """program = "rbd"
[settings]
user = "tresor"
pools = ["vms", "volumes"]
[libvirt]
monitors = ["198.51.100.1:6789"]
user = "cinder"
secret = "00000000-0000-4000-8000-00000000ceff"
"""

os.environ |= {"PATH": f"/srv:{os.environ['PATH']}", "TRESOR_HOME": f"{HOME}/client", "ADDRESS": ADDRESS}


def tresor(*words, cluster="prod", **options):
    return json.loads(sh("tresor", "--json", "--cluster", cluster, *words, **options))


def fails(text, *words, cluster="prod", **options):
    said = sh("tresor", "--cluster", cluster, *words, code=None, **options)
    assert text in said, said
    return said


def items(cluster="prod"):
    return {row["item"]: row for row in tresor("item", "list", cluster=cluster)["items"]}


def item(name):
    return tresor("item", "show", name)


def protected(name):
    """Waits until the rule has protected a machine, and the log knows its manager."""
    until(f"{name} is protected", lambda: items().get(name, {}).get("protected") and item(name).get("manager"))
    return name


def source(name):
    return next(condition for condition in item(name)["conditions"] if condition["kind"] == "source")


def back_up(name):
    """Returns how each disk was read. A backup that gives way to the end of an action is repeated by itself."""
    job = tresor("backup", "--item", name, "--detach")["job"]
    return finished(job)


def finished(job):
    until(f"job {job} ends", lambda: tresor("job", "show", job)["state"] in ("done", "failed", "cancelled"), 600)
    shown = tresor("job", "show", job)
    assert shown["state"] == "done", shown
    return shown


def start(name, host, *words, **variables):
    with open(f"/var/log/lab/{name}.log", "a") as log:
        options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, "start_new_session": True}
        process = subprocess.Popen(["lab", "on", host, *map(str, words)], env=os.environ | variables, **options)
    (HOME / f"{name}.pid").write_text(str(process.pid))


def stop(name):
    file = HOME / f"{name}.pid"
    if file.exists():
        pid = int(file.read_text())
        file.unlink()
        subprocess.run(["pkill", f"-{signal.SIGKILL.value}", "--session", str(pid)])


def start_worker(name):
    host = name if name in NODES else "cloud"
    words = ["worker", "start", "--join", ADDRESS, "--token-file", HOME / f"{name}.token", "--name", name]
    uri = "qemu:///system" if name in NODES else "off"
    start(name, host, "tresor", "--home", HOME / name, *words, TRESOR_MACHINES_URI=uri)


def install_provider():
    shutil.rmtree("/usr/lib/tresor/providers", ignore_errors=True)
    shutil.copytree(ROOT / "deploy/providers", "/usr/lib/tresor/providers")


def run():
    """Starts all processes anew, with this build. The first call founds the cluster."""
    is_new = not HOME.exists()
    HOME.mkdir(exist_ok=True)
    install_provider()
    for name in "coordinator", "control", *NODES:
        stop(name)
    if is_new:
        (HOME / "minio/backups").mkdir(parents=True)
        keys = {"MINIO_ROOT_USER": "laboratory", "MINIO_ROOT_PASSWORD": "laboratory", "MINIO_UPDATE": "off"}
        start("minio", "cloud", "minio", "server", "--address", STORE, HOME / "minio", **keys)
        words = ["cluster", "init", "prod", "--address", ADDRESS, "--coordinator", "c1"]
        made = json.loads(sh("tresor", "--json", "--home", HOME / "coordinator", *words))
        (HOME / "token").write_text(made["token"])
        (HOME / "fingerprint").write_text(made["ca_fingerprint"])
    start("coordinator", "cloud", "tresor", "--home", HOME / "coordinator", "coordinator", "start", "--listen", ADDRESS)
    login = ["login", ADDRESS, "--name", "prod", "--token-file", HOME / "token"]
    sh("tresor", *login, "--ca-fingerprint", (HOME / "fingerprint").read_text())
    os.environ.update(TRESOR_CLUSTER="prod", FINGERPRINT=(HOME / "fingerprint").read_text())
    for name in "control", *NODES:
        if is_new:
            trust = "source" if name in NODES else "full"
            token = tresor("cluster", "join-token", "create", "--role", "worker", "--trust", trust)["token"]
            (HOME / f"{name}.token").write_text(token)
        if name in NODES:
            script = "mkdir -p /etc/tresor/providers; cat >/etc/tresor/providers/ceph.toml"
            sh("lab", "on", name, "sh", "-c", script, input=CEPH_TABLE)
            if is_new:
                hook = "/etc/libvirt/hooks/qemu.d/tresor"
                sh("lab", "on", name, "install", "-D", ROOT / "deploy/libvirt/tresor", hook)
                sh("pkill", "-HUP", "--pidfile", f"/run/lab/libvirtd@{name}.pid")
        start_worker(name)
    until("all workers run", lambda: [row["state"] for row in tresor("worker", "list")["workers"]] == ["ready"] * 3)
    if is_new:
        (HOME / "secret").write_text("laboratory")
        keys = ["--access-key-id", "laboratory", "--secret-file", HOME / "secret"]
        tresor("connection", "set", "s3://backups", "--endpoint", f"http://{STORE}", "--allow-http", *keys)
        tresor("vault", "create", "main", "--store", "s3://backups/main")
