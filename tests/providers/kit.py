"""What the tests of providers share. Each test program takes the path of `tresor` and the name of one case."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MIB = 1 << 20
children = []


def sh(*words, code=0, **options):
    """Returns the output, or all text after an expected failure. `code=None` means any failure."""
    done = subprocess.run(list(map(str, words)), capture_output=True, text=True, **({"input": ""} | options))
    assert done.returncode != 0 if code is None else done.returncode == code, f"{words}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout if code == 0 else done.stdout + done.stderr


def start(*words, **options):
    children.append(subprocess.Popen(list(map(str, words)), **options))
    return children[-1]


def until(what, holds):
    """Only a hang reaches this limit."""
    end = time.monotonic() + 300
    while not holds():
        assert time.monotonic() < end, what
        time.sleep(0.2)


def tresor(*words, **options):
    return json.loads(sh("tresor", "--json", *words, **options))


def fails(text, *words, **options):
    said = sh("tresor", *words, code=None, **options)
    assert text in said, said
    return said


def install(source, name=None):
    """Tresor runs only programs that root alone can change."""
    target = Path("providers", name or Path(source).name).absolute()
    shutil.copyfile(ROOT / source, target)
    target.chmod(0o755)
    return target


def configure(name, program, head="", tail="", folder="providers", **settings):
    lines = "".join(f"{key} = {json.dumps(value, default=str)}\n" for key, value in settings.items())
    Path(folder, f"{name}.toml").write_text(f'program = "{program}"\n{head}\n[settings]\n{lines}{tail}')


def back_up(item, read="changes"):
    made = tresor("backup", "--item", item)
    assert all(disk["read"] == read if read == "changes" else read in disk["read"] for disk in made["disks"]), made
    return made


def restored(point):
    """The bytes of each disk of a point."""
    shutil.rmtree("restored", ignore_errors=True)
    host = ["--worker", "one"] if "TRESOR_CLUSTER" in os.environ else []
    tresor("restore", point, "--to", f"{Path.cwd()}/restored/", *host)
    return {file.stem: file.read_bytes() for file in Path("restored").iterdir()}


def on_host(name):
    return ["unshare", "--uts", "sh", "-c", 'hostname "$0"; exec "$@"', name]


def start_cluster(store=None, **workers):
    """Starts a coordinator, and workers with their own variables. Later commands go there. It needs its own network namespace."""
    os.environ |= {"TRESOR_TEST_FASTER": "4", "TRESOR_TEST_WHOLE_LEASES": "yes"}
    address, started = "127.0.0.1:7700", {}
    made = tresor("--home", "coordinator", "cluster", "init", "prod", "--address", address, "--coordinator", "c1")
    start("tresor", "-q", "--home", "coordinator", "coordinator", "start", "--listen", address, "--http", "127.0.0.1:7701")
    Path("token").write_text(made["token"])
    login = ["tresor", "login", address, "--name", "prod", "--token-file", "token", "--ca-fingerprint", made["ca_fingerprint"]]
    until("the cluster answers", lambda: subprocess.run(login, capture_output=True).returncode == 0)
    for number, (name, variables) in enumerate(workers.items()):
        Path(f"{name}.token").write_text(tresor("--cluster", "prod", "cluster", "join-token", "create", "--role", "worker")["token"])
        ports = ["--serve-address", f"127.0.0.1:774{number}", "--metrics-address", f"127.0.0.1:773{number}"]
        words = ["worker", "start", "--join", address, "--token-file", f"{name}.token", "--name", name, *ports]
        started[name] = start(*on_host(name), "tresor", "-q", "--home", Path(name).absolute(), *words, env=os.environ | variables)
    os.environ["TRESOR_CLUSTER"] = "prod"
    until("all workers run", lambda: [worker["state"] for worker in tresor("worker", "list")["workers"]] == ["ready"] * len(workers))
    tresor("vault", "create", "main", "--store", store or f"file://{Path.cwd()}/store")
    return started, made["ca_fingerprint"]


def main(cases):
    """A case whose name begins with `long_` gets its own network, mounts and processes."""
    program, case = Path(sys.argv[1]).resolve(), sys.argv[2]
    if case.startswith("long_") and not os.environ.get("ISOLATED"):
        unshare = ["unshare", "--net", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"]
        # The shell stays, because it reaps orphans.
        os.execvp("unshare", [*unshare, "bash", "-ec", 'ip link set lo up; ISOLATED=1 "$@"; exit', "-", sys.executable, "-B", *sys.argv])
    os.umask(0o022)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as work:
        os.chdir(work)
        for name in "providers", "offers", "hooks", "bin":
            os.mkdir(name)
        os.symlink(program, "bin/tresor")
        os.environ |= {f"TRESOR_MACHINES_{name.upper()}": f"{work}/{name}" for name in ("providers", "offers", "hooks")}
        os.environ |= {"PATH": f"{work}/bin:{os.environ['PATH']}:/usr/sbin", "TRESOR_HOME": f"{work}/home", "TRESOR_MACHINES_URI": "off"}
        try:
            cases[case](*sys.argv[3:])
        finally:
            for child in children:
                child.kill()
                child.wait()
