#!/usr/bin/env python3
"""Renders the chart as Helm does, with values of several kinds, and holds what comes out against the schemas of Kubernetes.

    deploy/helm/check.py CHART     (a folder or an archive)

Needs the Python packages helm-python-sdk (Helm's own engine) and kubernetes-validate. Objects of kinds that Kubernetes does not have
(ServiceMonitor, PrometheusRule) are only parsed.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import helm_python.chart as helm
import kubernetes_validate as kubernetes
import yaml

# The oldest and the newest that is promised (kubeVersion) and has schemas.
VERSIONS = ["1.27", "1.34"]

CASES = {
    "as it is": {},
    "everything": {
        "imagePullSecrets": [{"name": "pull"}],
        "extraEnv": [{"name": "HTTPS_PROXY", "value": "http://proxy:3128"}],
        "podAnnotations": {"team": "backup"},
        "priorityClassName": "high",
        "coordinators": {
            "itemMetrics": True,
            "replicas": 5,
            "antiAffinity": "preferred",
            "nodeSelector": {"disk": "fast"},
            "tolerations": [{"operator": "Exists"}],
            "storage": {"className": "fast"},
            "service": {"type": "LoadBalancer", "annotations": {"a": "b"}},
        },
        "workers": {
            "labels": {"rack": "7"},
            "region": "eu-1",
            "options": ["--no-slots"],
            "config": '[stores."s3://b"]\nregion = "eu-1"\n',
            "storeSecret": "stores",
            "hostPaths": ["/var/lib/libvirt/images", "/srv/images"],
            "restorePaths": ["/srv/images", "/srv/restored"],
            "extraVolumes": [{"name": "nfs", "nfs": {"server": "nas", "path": "/store"}}],
            "extraVolumeMounts": [{"name": "nfs", "mountPath": "/mnt/store"}],
            "serviceAccountName": "s3-writer",
            "readAnyFile": True,
            "nodeSelector": {"disks": "yes"},
            "tolerations": [{"operator": "Exists"}],
        },
        "console": {
            "replicas": 2,
            "ingress": {"host": "backup.example.org", "className": "nginx", "annotations": {"cert-manager.io/cluster-issuer": "ca"}},
            "nodeSelector": {"disk": "fast"},
            "tolerations": [{"operator": "Exists"}],
        },
        "networkPolicy": {"clients": [{"ipBlock": {"cidr": "192.0.2.0/24"}}], "console": [{"ipBlock": {"cidr": "198.51.100.0/24"}}]},
    },
    "a console with a certificate": {"console": {"replicas": 1, "tlsSecret": "web", "service": {"type": "LoadBalancer"}}},
    "workers in a set": {"workers": {"kind": "StatefulSet", "supplementalGroups": [6, 36], "storage": {"className": "slow"}}},
    "an upgrade's first step": {"image": {"tag": "2"}, "workers": {"image": {"tag": "1"}}},
    "workers that read any file": {"workers": {"hostPaths": ["/srv/images"], "readAnyFile": True}},
    "no workers, no network policy": {"workers": {"kind": "None"}, "networkPolicy": {"enabled": False}},
}
DOCS = "https://wiki.example/docs/"
MONITORED = {"monitoring": {"serviceMonitor": True, "prometheusRule": True, "dashboards": True, "docsUrl": DOCS, "labels": {"release": "p"}}}
REFUSED = {
    "an even number of coordinators": {"coordinators": {"replicas": 2}},
    "a misspelled value": {"coordinator": {}},
    "a kind that is none": {"workers": {"kind": "Deployment"}},
}


def objects(chart, values):
    rendered = chart.render(values=values, name="prod", namespace="backup")
    for path, text in sorted(rendered.items()):
        if path.endswith(".yaml"):
            for found in yaml.safe_load_all(text):
                if found:
                    yield path, found


def pods(found):
    """The pods' specifications that an object has."""
    spec = found.get("spec", {})
    if found["kind"] == "CronJob":
        spec = spec["jobTemplate"]["spec"]
    if "template" in spec:
        yield spec["template"]["spec"]


def faults(found):
    """What every pod of ours keeps to, whatever the values."""
    for pod in pods(found):
        if pod.get("automountServiceAccountToken") is not False:
            yield "mounts the account's token without being asked"
        for container in pod["containers"] + pod.get("initContainers", []):
            security = container.get("securityContext", {})
            if not security.get("readOnlyRootFilesystem") or security.get("allowPrivilegeEscalation") is not False:
                yield f"{container['name']}: may write to its root, or gain privileges"
            if security.get("capabilities", {}).get("drop") != ["ALL"]:
                yield f"{container['name']}: keeps capabilities"
            mounted = {mount["name"] for mount in container.get("volumeMounts", [])}
            volumes = {volume["name"] for volume in pod.get("volumes", [])}
            claims = {claim["metadata"]["name"] for claim in found["spec"].get("volumeClaimTemplates", [])}
            for name in mounted - volumes - claims:
                yield f"{container['name']}: mounts {name}, which the pod does not have"
            places = [mount["mountPath"] for mount in container.get("volumeMounts", [])]
            for place in {place for place in places if places.count(place) > 1}:
                yield f"{container['name']}: mounts two things at {place}"
            passing = {volume["name"] for volume in pod.get("volumes", []) if "emptyDir" in volume}
            if container["name"] == "worker" and any(m["mountPath"] == "/tmp" and m["name"] in passing for m in container["volumeMounts"]):
                yield "worker: a disk that is restored to /tmp is gone with the pod"


def worker(found):
    """The worker's container, if the object has one."""
    return next((container for pod in pods(found) for container in pod["containers"] if container["name"] == "worker"), None)


def version_faults(found, values):
    """Whether the containers of an object are of the version that they should be: workers may stay behind."""
    tag = values.get("image", {}).get("tag", "")
    if found["metadata"].get("labels", {}).get("app.kubernetes.io/component") == "worker":
        tag = values.get("workers", {}).get("image", {}).get("tag", tag)
    for pod in pods(found):
        for container in pod["containers"] + pod.get("initContainers", []):
            if tag and not container["image"].endswith(f":{tag}"):
                yield f"{container['name']}: has the image {container['image']}"


def access_faults(container, values):
    """Whether a worker reaches the folders of its node as it was told."""
    wanted = values.get("workers", {})
    restored = wanted.get("restorePaths", [])
    read_only = {mount["mountPath"]: mount.get("readOnly", False) for mount in container["volumeMounts"]}
    for path in [*wanted.get("hostPaths", []), *restored]:
        if read_only.get(path) is not (path not in restored):
            yield f"{path} is not there, or not as writable as it should be"


def becomes_faults(container):
    """What a worker may do whose container begins as root: its command is run here, with the capabilities that the container has."""
    powers = [power.lower() for power in container["securityContext"]["capabilities"]["add"]]
    may_write = "dac_override" in powers
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o711)
        data, disk = Path(folder, "data"), Path(folder, "disk")
        data.mkdir(mode=0o700)
        os.chown(data, 10001, 10001)
        disk.touch(mode=0o600)
        os.chown(disk, 64055, 64055)
        bounded = ["setpriv", f"--bounding-set=-all,+{',+'.join(powers)}", "--inh-caps=-all", "--no-new-privs", "--"]

        def can(act):
            return subprocess.run([*bounded, *container["command"][:-1], "sh", "-c", act], cwd=folder, capture_output=True).returncode == 0

        if not can("touch data/own && test $(stat -c %u data/own) = 10001"):
            yield "cannot write to its data"
        if not can("cat disk"):
            yield "cannot read any file"
        if can(": >>disk") is not may_write:
            yield "writes to disks, or does not, against what it was told"


def main():
    path = Path(sys.argv[1])
    problems = []
    report = helm.lint(path, strict=True, namespace="backup")
    problems += [f"lint: {message['path']}: {message['error']}" for message in report["messages"] if message["severity"] > 1]
    problems += [f"lint: {error}" for error in report["errors"]]
    count = 0
    with helm.Chart.load(path) as chart:
        files = {file["name"] for file in chart.files}
        cases = dict(CASES)
        # Alerts and dashboards come in when the chart is packaged.
        if "files/tresor-alerts.yaml" in files and any(name.startswith("files/dashboards/") for name in files):
            cases["monitored"] = MONITORED
        else:
            print("not rendered: alerts and dashboards (they are not in this chart)")
            cases["monitored"] = {"monitoring": {"serviceMonitor": True}}
        for case, values in cases.items():
            names = set()
            for where, found in objects(chart, values):
                count += 1
                name = f"{found['kind']}/{found['metadata']['name']}"
                if name in names:
                    problems.append(f"{case}: {name} is there twice")
                names.add(name)
                problems += [f"{case}: {name}: {fault}" for fault in [*faults(found), *version_faults(found, values)]]
                if found["kind"] == "PrometheusRule" and f"{DOCS}runbooks/" not in str(found):
                    problems.append(f"{case}: {name}: the runbook links lack the address of the docs")
                container = worker(found)
                if container:
                    problems += [f"{case}: worker: {fault}" for fault in access_faults(container, values)]
                if container and "command" in container:
                    if os.geteuid() == 0 and shutil.which("setpriv"):
                        problems += [f"{case}: worker: {fault}" for fault in becomes_faults(container)]
                    else:
                        print(f"not tried: what the worker may do ({case}; needs root and setpriv)")
                if found["apiVersion"].startswith("monitoring.coreos.com/"):
                    continue
                for version in VERSIONS:
                    try:
                        kubernetes.validate(found, version, strict=True)
                    except kubernetes.ValidationError as error:
                        problems.append(f"{case}: {where}: {name}, Kubernetes {version}: {error.message}")
        everything = str(list(objects(chart, CASES["everything"])))
        wanted = ["HTTPS_PROXY", "'team': 'backup'", "'priorityClassName': 'high'", "--item-metrics", "/mnt/store", "s3-writer", "198.51.100.0/24"]
        problems += [f"everything: no object has {text}" for text in wanted if text not in everything]
        for case, values in REFUSED.items():
            try:
                chart.validate_schema(values)
                problems.append(f"{case} is not refused")
            except Exception:  # noqa: BLE001  (each way to refuse is right)
                pass
    for problem in problems:
        print(problem)
    print(f"{count} objects in {len(cases)} kinds of values, {len(problems)} problems")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
