"""What the story does to the cloud and to its guests, as their users would. It runs on the lab's controller."""

import contextlib
import functools
import json
import re
import subprocess
import time
from pathlib import Path
from xml.etree import ElementTree

import openstack

MIB = 1 << 20
NODES = ["node1", "node2"]


def sh(*words, code=0, **options):
    """Returns the output, or all text after an expected failure. `code=None` means any failure."""
    done = subprocess.run(list(map(str, words)), capture_output=True, text=True, **({"input": ""} | options))
    is_expected = done.returncode != 0 if code is None else done.returncode == code
    assert is_expected, f"{words}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout if code == 0 else done.stdout + done.stderr


def until(what, holds, seconds=300):
    """Returns the first true result. Only a hang reaches the limit."""
    end = time.monotonic() + seconds
    while not (result := holds()):
        assert time.monotonic() < end, f"timed out: {what}"
        time.sleep(1)
    return result


@functools.cache
def account(name):
    return openstack.connect(cloud=name)


def admin():
    return account("admin")


def project_id(name):
    return account(name).current_project_id


def new_volume(name, project="shop", **fields):
    volumes = account(project).block_storage
    volume = volumes.create_volume(name=name, size=1, **fields)
    return volumes.wait_for_status(volume, "available", interval=1).id


def volume(id):
    return admin().block_storage.get_volume(id)


def volumes_named(name):
    return list(admin().block_storage.volumes(all_projects=True, name=name))


def rbd(image):
    return f"rbd:{image}:id=cinder"


def fill_volume(id, byte):
    sh("qemu-io", "-f", "raw", "-c", f"write -P {byte} 8M 1M", rbd(f"volumes/volume-{id}"))


def copy_of(source, format="raw"):
    path = Path(f"/var/tmp/disk-{time.monotonic_ns()}.raw")
    sh("qemu-img", "convert", "-U", "-f", format, "-O", "raw", source, path)
    return path


def assert_same(left, right):
    sh("qemu-img", "compare", "-f", "raw", "-F", "raw", left, right)


class Server:
    def __init__(self, id, project):
        self.id, self.project = id, project

    @staticmethod
    def create(name, project="shop", node="node1", flavor="tiny", policy=None, root=None, volumes=()):
        """`root` is a volume to boot from."""
        cloud = account(project)
        devices = [{"uuid": id, "source_type": "volume", "destination_type": "volume"} for id in volumes]
        fields = {"image_id": cloud.image.find_image("idle").id}
        if root:
            devices.insert(0, {"uuid": root, "source_type": "volume", "destination_type": "volume", "boot_index": 0})
            fields = {}
        elif devices:
            local = {"source_type": "image", "destination_type": "local", "boot_index": 0}
            devices.insert(0, local | {"uuid": fields["image_id"]})
        with only_on(node):
            made = cloud.compute.create_server(
                name=name,
                flavor_id=cloud.compute.find_flavor(flavor).id,
                networks=[{"uuid": cloud.network.find_network("lan").id}],
                block_device_mapping_v2=devices,
                tags=[f"tresor={policy}"] if policy else [],
                metadata={"team": "blue"},
                user_data="c2VjcmV0",
                **fields,
            )
            return Server(made.id, project).wait("ACTIVE")

    @staticmethod
    def named(name, project="shop"):
        found = [Server(row.id, project) for row in account(project).compute.servers() if row.name == name]
        assert len(found) == 1, f"{project} has {len(found)} servers named {name}"
        return found[0]

    def row(self):
        return admin().compute.get(f"/servers/{self.id}", microversion="2.79").json()["server"]

    def wait(self, status):
        def is_there():
            row = self.row()
            assert row["status"] != "ERROR", row.get("fault")
            return row["status"] == status and not row["OS-EXT-STS:task_state"]

        until(f"server {self.id} is {status}", is_there)
        return self

    def ask(self, action, body=None, by=None):
        compute = account(by or self.project).compute
        return compute.post(f"/servers/{self.id}/action", json={action: body}, microversion="2.79")

    def act(self, action, status, body=None, by=None):
        answer = self.ask(action, body, by)
        assert answer.ok, answer.text
        return self.wait(status)

    def stop(self):
        return self.act("os-stop", "SHUTOFF")

    def start(self):
        until("the lock has ended", lambda: not self.row()["locked"])
        return self.act("os-start", "ACTIVE")

    def tag(self, policy):
        body = {"tags": [f"tresor={policy}"] if policy else []}
        assert account(self.project).compute.put(f"/servers/{self.id}/tags", json=body, microversion="2.79").ok

    def attach(self, id):
        account(self.project).compute.create_volume_attachment(self.id, volume=id)
        until("the attachment", lambda: any(row["server_id"] == self.id for row in volume(id).attachments))
        until("the attachment's end", lambda: volume(id).status == "in-use")

    def detach(self, id):
        return account(self.project).compute.delete(f"/servers/{self.id}/os-volume_attachments/{id}")

    def delete(self):
        account(self.project).compute.delete_server(self.id)
        until("the deletion", lambda: admin().compute.get(f"/servers/{self.id}").status_code == 404)

    def ports(self):
        return list(admin().network.ports(device_id=self.id))

    def addresses(self):
        return [(port.mac_address, port.fixed_ips[0]["ip_address"]) for port in self.ports()]

    @property
    def node(self):
        return self.row()["OS-EXT-SRV-ATTR:host"]

    def virsh(self, command, *words):
        return sh("lab", "on", self.node, "virsh", command, self.id, *words)

    def is_backed_up_now(self):
        # libvirt fails this call at the moment when a backup begins or ends.
        words = ["lab", "on", self.node, "virsh", "domjobinfo", self.id]
        done = subprocess.run(words, capture_output=True, text=True)
        assert done.returncode == 0 or "backup job data missing" in done.stderr, done.stderr
        return done.returncode != 0 or "Backup" in done.stdout

    def disks(self):
        elements = ElementTree.fromstring(self.virsh("dumpxml")).iterfind("devices/disk")
        return {element.find("target").get("dev"): element for element in elements}

    def qemu_io(self, target, command):
        device = f"/machine/peripheral/{self.disks()[target].find('alias').get('name')}/virtio-backend"
        # The monitor reports a failure only as text.
        said = self.virsh("qemu-monitor-command", "--hmp", f'qemu-io -d {device} "{command}"')
        assert not re.search("error|failed", said, re.IGNORECASE), said

    def write(self, target, byte, offset=8 * MIB, length=MIB):
        """Writes through the running QEMU, as its guest would."""
        self.qemu_io(target, f"write -P {byte} {offset} {length}")
        self.qemu_io(target, "flush")

    def write_noise(self, target, offset, length):
        noise = Path("/var/tmp/noise")
        sh("sh", "-c", f"head -c {length} /dev/urandom >{noise}; chmod 644 {noise}")
        self.qemu_io(target, f"write -s {noise} {offset} {length}")
        self.qemu_io(target, "flush")

    def size(self, target):
        return int(self.virsh("domblkinfo", target).split()[1])

    def copy(self, target):
        """The bytes of the image that Nova's running domain has at this target."""
        assert self.row()["status"] == "ACTIVE"
        disk = self.disks()[target]
        source, format = disk.find("source"), disk.find("driver").get("type")
        if source.get("protocol") == "rbd":
            return copy_of(rbd(source.get("name")))
        path = Path(f"/var/tmp/disk-{time.monotonic_ns()}.raw")
        sh("lab", "on", self.node, "qemu-img", "convert", "-U", "-f", format, "-O", "raw", source.get("file"), path)
        return path

    def copies(self):
        return {target: self.copy(target) for target in self.disks()}

    def assert_has(self, copies):
        for target, path in copies.items():
            assert_same(self.copy(target), path)


@contextlib.contextmanager
def only_on(node):
    """Leaves the scheduler one node."""
    compute = admin().compute
    others = [row.id for row in compute.services(binary="nova-compute") if row.host != node]

    def set_status(status):
        for id in others:
            assert compute.put(f"/os-services/{id}", json={"status": status}, microversion="2.79").ok

    set_status("disabled")
    try:
        yield
    finally:
        set_status("enabled")


def resources():
    """All that a restore may create."""
    cloud = admin()
    lists = [
        cloud.compute.servers(all_projects=True),
        cloud.block_storage.volumes(all_projects=True),
        cloud.network.ports(),
        cloud.image.images(),
    ]
    images = json.loads(sh("rbd", "ls", "--format=json", "volumes"))
    return {row.id for rows in lists for row in rows} | set(images)


def trash():
    return json.loads(sh("rbd", "trash", "ls", "--format=json", "volumes"))
