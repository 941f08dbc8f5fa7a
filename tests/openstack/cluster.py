"""Tresor in the lab: a coordinator and a gateway on the controller, and a source worker on each compute node."""

import contextlib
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


def ended(job):
    until(f"job {job} ends", lambda: tresor("job", "show", job)["state"] in ("done", "failed", "cancelled"), 600)
    return tresor("job", "show", job)


def finished(job):
    shown = ended(job)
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


def as_the_unit(name):
    """The lab has no systemd. These words give a worker the user, capabilities and file systems of its unit."""
    capabilities, writable = "+dac_read_search", [HOME / name, "/var/tmp"]
    if name in NODES:
        capabilities += ",+dac_override,+chown,+fowner,+sys_ptrace"
        writable.append("/var/lib/nova/instances")
    script = "".join(f"mount --bind {folder} {folder}; " for folder in writable)
    script += 'mount -o remount,bind,ro /; umask 077; exec "$@"'
    user = ["--reuid=tresor", "--regid=tresor", "--init-groups", "--no-new-privs"]
    user += [f"--inh-caps={capabilities}", f"--ambient-caps={capabilities}"]
    return ["unshare", "--mount", "--propagation=slave", "sh", "-ec", script, "-", "setpriv", *user]


def start_worker(name):
    temporary = Path("/run", f"tresor-{name}")
    for folder in HOME / name, temporary:
        folder.mkdir(mode=0o700, exist_ok=True)
        sh("chown", "-R", "tresor:tresor", folder)
    words = ["tresor", "--home", HOME / name, "worker", "start", "--join", ADDRESS, "--name", name]
    words += ["--token-file", HOME / f"{name}.token"]
    host, uri = (name, "qemu:///system") if name in NODES else ("cloud", "off")
    variables = {"TRESOR_MACHINES_URI": uri, "TMPDIR": str(temporary), "HOME": "/var/lib/tresor"}
    start(name, host, *as_the_unit(name), *words, **variables)


def await_workers():
    until("all workers run", lambda: [row["state"] for row in tresor("worker", "list")["workers"]] == ["ready"] * 3)


def install_provider():
    shutil.rmtree("/usr/lib/tresor/providers", ignore_errors=True)
    shutil.copytree(ROOT / "deploy/providers", "/usr/lib/tresor/providers")
    shutil.copytree("/srv/files-image", "/usr/lib/tresor/files-image", dirs_exist_ok=True)


@contextlib.contextmanager
def changed_provider(setting):
    file = Path("/etc/tresor/providers/cloud.toml")
    settings, old = file.read_text(), sh("pgrep", "-f", "providers/openstack").split()
    file.write_text(f"{settings}{setting}\n")
    try:
        until("the provider starts anew", lambda: not any(Path(f"/proc/{pid}").exists() for pid in old))
        yield
    finally:
        file.write_text(settings)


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
    await_workers()
    if is_new:
        (HOME / "secret").write_text("laboratory")
        keys = ["--access-key-id", "laboratory", "--secret-file", HOME / "secret"]
        tresor("connection", "set", "s3://backups", "--endpoint", f"http://{STORE}", "--allow-http", *keys)
        tresor("vault", "create", "main", "--store", "s3://backups/main")
