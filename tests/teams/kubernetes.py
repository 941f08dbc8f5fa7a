"""The Helm chart on a real `kube-apiserver`. There is no kubelet, so the test stands in for the first coordinator's pod."""

import json
import os
import subprocess
from pathlib import Path

from tenants import ROOT, main, sh, start, start_cluster, tresor, until

PLACE = ["--namespace", "backup"]


def api_server():
    cache = os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")
    os.environ |= {"PATH": f"{os.environ['PATH']}:{cache}/tresor/servers/conda/bin", "KUBECONFIG": f"{Path.cwd()}/kubeconfig", "HOME": str(Path.cwd())}
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    sh("openssl", "genrsa", "-out", "accounts.key")
    Path("users.csv").write_text("root,root,1,system:masters")
    start("etcd", "--data-dir", "etcd", **quiet)
    options = """--etcd-servers=http://127.0.0.1:2379 --cert-dir=certificates --bind-address=127.0.0.1 --advertise-address=127.0.0.1
        --endpoint-reconciler-type=none --token-auth-file=users.csv --authorization-mode=RBAC --service-cluster-ip-range=10.0.0.0/24
        --service-account-issuer=test --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key"""
    start("kube-apiserver", *options.split(), **quiet)
    sh("kubectl", "config", "set-cluster", "test", "--server=https://127.0.0.1:6443", "--certificate-authority=certificates/apiserver.crt")
    sh("kubectl", "config", "set-credentials", "root", "--token=root")
    sh("kubectl", "config", "set-context", "test", "--cluster=test", "--user=root")
    sh("kubectl", "config", "use-context", "test")
    until("the API server is ready", lambda: subprocess.run(["kubectl", "get", "--raw", "/readyz"], **quiet).returncode == 0)


def pods():
    return sh("kubectl", *PLACE, "get", "statefulsets,daemonsets,deployments", "--output", "jsonpath={.items[*].spec.template}")


def long_chart():
    api_server()
    chart = sh(ROOT / "deploy/helm/package.sh", ".").strip()
    notes = sh("helm", "install", "prod", chart, *PLACE, "--create-namespace")
    first = pods()

    _, fingerprint = start_cluster(one={})
    for folder in "account", "founded":
        os.mkdir(folder)
    Path("account/token").write_text(sh("kubectl", *PLACE, "create", "token", "prod-tresor-bootstrap"))
    Path("account/namespace").write_text("backup")
    sh("cp", "certificates/apiserver.crt", "account/ca.crt")
    sh("cp", "token", "founded/admin.token")
    Path("founded/ca.fingerprint").write_text(fingerprint + "\n")
    pod = {"TRESOR_KUBE_ACCOUNT": "account", "KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "6443"}
    sh(ROOT / "deploy/docker/tresor-publish", "prod-tresor-admin", "founded", env=os.environ | pod)

    typed = "\n".join(line for line in notes.splitlines() if line.startswith("  ") and " exec " not in line)
    typed = typed.replace("ADDRESS:7420", "127.0.0.1:7700").replace("main --store s3://bucket/prefix", f"notes --store file://{Path.cwd()}/notes")
    sh("env", "-u", "TRESOR_CLUSTER", f"TRESOR_HOME={Path.cwd()}/laptop", "bash", "-ec", typed)
    assert "notes" in [vault["vault"] for vault in tresor("vault", "list")["vaults"]]

    workers = {"serviceAccountName": "s3-writer", "extraVolumes": [{"name": "nfs", "nfs": {"server": "nas", "path": "/store"}}]}
    values = {"image": {"tag": "2"}, "coordinators": {"itemMetrics": True}, "console": {"replicas": 1}, "workers": workers, "priorityClassName": "high"}
    Path("values.json").write_text(json.dumps(values | {"extraEnv": [{"name": "HTTPS_PROXY", "value": "proxy"}], "podAnnotations": {"a": "b"}}))
    sh("helm", "upgrade", "prod", chart, *PLACE, "--values", "values.json")
    upgraded = pods()
    assert all(text in upgraded and text not in first for text in ("tresor:2", "--item-metrics", "s3-writer", "HTTPS_PROXY", "console"))
    sh("helm", "rollback", "prod", "1", *PLACE)
    assert pods() == first, (pods(), first)
    sh("helm", "uninstall", "prod", *PLACE)
    assert not pods()


if __name__ == "__main__":
    main(globals())
