"""The hosts, VMs and services that the guides assume. Each needs the test's own namespaces."""

import http.server
import json
import os
import subprocess
import sys
import threading
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[1] / name) for name in ("providers", "ransomware")]
from kit import ROOT, children, sh, start, start_cluster, tresor, until
from locks import start_minio

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "tresor"
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


def succeeds(*words):
    return subprocess.run(words, capture_output=True).returncode == 0


def site_script(script):
    """Runs functions of `sites.sh`. Their daemons keep the output open, so nothing captures it."""
    variables = os.environ | {"WORK": str(Path.cwd()), "TRESOR": str(Path("bin/tresor").resolve())}
    subprocess.run(["bash", "-c", f". {ROOT}/scripts/machines/sites.sh; {script}"], env=variables, check=True)


def on_this_host(script):
    site_script('inside() { "${@:2}"; }; ' + script)


def empty_directories(*paths):
    for path in paths:
        sh("mount", "-t", "tmpfs", "-o", "mode=755", "none", path)


def start_buckets(*names):
    start_minio()
    os.environ["AWS_ACCESS_KEY_ID"] = "owner"
    for name in names:
        sh("mc", "mb", *(["--with-lock"] if name == "locked" else []), f"owner/{name}")


def start_libvirt():
    """From here on, /etc, /run and /var/lib are the test's own."""
    os.chmod(".", 0o755)
    os.makedirs("b/lib/libvirt/images")
    os.mkdir("a")
    start(ROOT / "scripts/machines/host.sh", Path("a").absolute(), Path("bin/tresor").resolve(), **QUIET)
    until("libvirt runs", Path("a/run/libvirt/libvirt-sock").exists)
    empty_directories("/srv")
    sh("ip", "link", "add", "lan-a", "up", "type", "bridge")
    os.environ |= {"TRESOR_MACHINES_URI": "qemu:///system", "TRESOR_FILES_IMAGE": str(CACHE / "files-image")}
    for name in "lan", "test":
        Path("net.xml").write_text(
            f"<network><name>{name}</name><forward mode='bridge'/><bridge name='lan-a'/></network>"
        )
        sh("virsh", "net-create", "net.xml")


def new_cluster(store=None):
    """Replaces the cluster `prod`. Its worker `kvm-7` runs where the commands are typed."""
    stop_cluster()
    sh("rm", "-rf", "coordinator", "kvm-7", "store", "kit.txt")
    sh("hostname", "kvm-7")
    start_cluster(store, **{"kvm-7": {}})
    tresor("policy", "create", "nightly", "--retention", "last 9", "--yes")


def stop_cluster():
    for child in [child for child in children if "tresor" in child.args]:
        child.kill()
        child.wait()
    os.environ.pop("TRESOR_CLUSTER", None)
    sh("rm", "-rf", "home")


def protect_vm(name, *options):
    until(f"the cluster sees {name}", lambda: f'"{name}"' in sh("tresor", "--json", "item", "discover"))
    tresor("item", "protect", name, "--machine", name, "--policy", "nightly", *options)
    return tresor("backup", "--item", name)["point"]


def protect_file(name):
    Path(f"{name}.img").write_bytes(bytes(4096) + os.urandom(1 << 20))
    tresor("item", "protect", name, Path(f"{name}.img").absolute(), "--policy", "nightly")
    return tresor("backup", "--item", name)["point"]


def log_in(name, token):
    """Later commands use this token."""
    Path("login.token").write_text(token)
    fingerprint = tresor("--cluster", "prod", "cluster", "status")["ca_fingerprint"]
    tresor("login", "127.0.0.1:7700", "--name", name, "--token-file", "login.token", "--ca-fingerprint", fingerprint)
    os.environ["TRESOR_CLUSTER"] = name


def start_transit(*keys):
    os.environ |= {"VAULT_ADDR": "http://127.0.0.1:8200", "VAULT_TOKEN": "root"}
    os.environ["TRESOR_KEY_MANAGERS"] = f"{Path.cwd()}/managers"
    sh("install", "-D", ROOT / "deploy/key-managers/transit", "managers/transit")
    options = ["-dev", "-dev-no-store-token", "-dev-root-token-id=root", "-dev-listen-address=127.0.0.1:8200"]
    start("vault", "server", *options, **QUIET)
    until("Vault answers", lambda: succeeds("vault", "secrets", "enable", "transit"))
    for key in keys:
        sh("vault", "write", "-f", f"transit/keys/{key}")


def start_discovery():
    """Serves only the discovery document of an OpenID provider, and returns the issuer."""
    issuer = "http://127.0.0.1:8210"
    os.mkdir(".well-known")
    Path(".well-known/openid-configuration").write_text(json.dumps({"issuer": issuer, "token_endpoint": issuer}))
    server = http.server.HTTPServer(("127.0.0.1", 8210), http.server.SimpleHTTPRequestHandler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return issuer
