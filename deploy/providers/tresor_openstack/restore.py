"""Creates a server or a volume from a point.

◆ Each new resource names its job until the restore is complete. A cleanup removes only resources with that mark.
The server's mark goes first, which commits the restore. So a cleanup after that only removes the remaining marks.
"""

import shutil
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from . import saved
from .api import Api, Failure, Json, Service
from .ceph import Ceph
from .machines import UNFINISHED_KEY, Volume
from .plan import Plan, PlannedPort, Planner

POLL_SECONDS = 1
# Less than the time that Tresor's guard gives a cleanup.
CLEANUP_SECONDS = 80
# In this state, no tenant can attach, clone or delete a volume.
WRITING = "restoring-backup"


def wait(what: str, is_done: Callable[[], bool], seconds: float) -> None:
    """An outage of the API does not end the wait."""
    end = time.monotonic() + seconds
    while True:
        try:
            if is_done():
                return
        except Failure as failure:
            if failure.kind != "retry":
                raise
        if time.monotonic() > end:
            raise Failure(
                "retry", f"timed out waiting for {what}", "a larger timeout_seconds gives the cloud more time"
            )
        time.sleep(POLL_SECONDS)


def port_mark(job: str) -> str:
    return f"{UNFINISHED_KEY}={job}"


def set_status(api: Api, volume: str, status: str) -> None:
    api.post("block_storage", f"/volumes/{volume}/action", {"os-reset_status": {"status": status}})


class Leftovers:
    """The resources of one job in one project.

    ◆ With `only`, it sees just the resources with these ids. A stalled attempt must not remove those of the next one.
    """

    def __init__(self, api: Api, project: str, job: str, only: set[str] | None = None) -> None:
        self.api, self.project, self.job, self.only = api, project, job, only

    def is_own(self, row: Json, mark: str | None) -> bool:
        return mark == self.job and (self.only is None or row["id"] in self.only)

    def volumes(self) -> list[Volume]:
        rows = self.api.each("block_storage", "/volumes/detail", all_tenants=1, project_id=self.project)
        return [Volume.of(row) for row in rows if self.is_own(row, Volume.of(row).unfinished)]

    def ports(self) -> list[Json]:
        rows = self.api.each("network", "/ports", project_id=self.project, description=port_mark(self.job))
        return [row for row in rows if self.is_own(row, row["description"].removeprefix(port_mark("")))]

    def servers(self, volumes: list[Volume]) -> list[Json]:
        """The job's servers, and all that have one of its volumes. The list omits soft-deleted servers."""
        rows = self.api.each("compute", "/servers/detail", all_tenants=1, project_id=self.project)
        ids = {row["id"] for row in rows if self.is_own(row, row.get("metadata", {}).get(UNFINISHED_KEY))}
        ids |= {server for volume in volumes for server in volume.servers}
        found = [row["server"] for id in sorted(ids) if (row := self.api.find("compute", f"/servers/{id}"))]
        if any("metadata" not in row for row in found):
            raise Failure("retry", "the server's cell is down")
        return found

    def remove_images(self) -> None:
        for image in self.api.get("image", "/images", owner=self.project, **{UNFINISHED_KEY: self.job})["images"]:
            if self.is_own(image, image.get(UNFINISHED_KEY)):
                self.api.delete("image", f"/images/{image['id']}")

    def unmark(self) -> None:
        for port in self.ports():
            self.api.call("network", "PUT", f"/ports/{port['id']}", {"port": {"description": ""}})
        for volume in self.volumes():
            self.api.delete("block_storage", f"/volumes/{volume.id}/metadata/{UNFINISHED_KEY}")

    def remove(self) -> bool:
        """Takes one step, and returns whether nothing is left. Volumes go last, because only they are listed."""
        volumes = self.volumes()
        servers = self.servers(volumes)
        if any(row["metadata"].get(UNFINISHED_KEY) != self.job for row in servers):
            # ◆ A server without the mark is complete, and belongs to its tenant.
            self.unmark()
            return True
        self.remove_images()
        for port in self.ports():
            if port["device_id"] in ("", *(row["id"] for row in servers)):
                self.api.delete("network", f"/ports/{port['id']}")
        for row in servers:
            if row["OS-EXT-STS:task_state"] != "deleting":
                self.api.post("compute", f"/servers/{row['id']}/action", {"forceDelete": None})
        for volume in [] if servers else volumes:
            if volume.status in (WRITING, "error_deleting"):
                set_status(self.api, volume.id, "available")
            if volume.status in ("available", "error", WRITING, "error_deleting"):
                self.api.delete("block_storage", f"/volumes/{volume.id}")
        return not volumes and not servers


class Restore:
    def __init__(self, api: Api, ceph: Ceph, folder: Path, scratch: str, seconds: float) -> None:
        self.api, self.ceph, self.folder, self.scratch, self.seconds = api, ceph, folder, scratch, seconds
        self.leftovers: Leftovers | None = None
        # The ids of all that this attempt has created.
        self.created: set[str] = set()
        self.files: Path | None = None
        # By the name of their disk: the volumes that Tresor writes itself, and the files that go through Glance.
        self.volumes: dict[str, str] = {}
        self.uploads: dict[str, Path] = {}

    def preview(self, request: Json) -> Json:
        plan = Planner(self.api, saved.read(request), request).run()
        return {"refusal": plan.refusal, "warnings": plan.warnings}

    def create(self, request: Json) -> Json:
        self.saved, self.job = saved.read(request), request["job"]
        planner = Planner(self.api, self.saved, request)
        earlier = Leftovers(self.api, planner.plan.project, self.job)
        wait("the removal of an earlier attempt", earlier.remove, self.seconds)
        self.leftovers = Leftovers(self.api, earlier.project, self.job, only=self.created)
        self.plan: Plan = planner.run()
        if self.plan.problems:
            raise Failure("invalid", self.plan.refusal)
        return {
            "disks": [
                {"name": disk.name} | self.target(disk.name, number) for number, disk in enumerate(self.saved.disks)
            ]
        }

    def target(self, disk: str, number: int) -> Json:
        if disk not in self.plan.volumes:
            # The flavor gives the new server an empty swap disk.
            return {"file": {"path": f"{number}.qcow2", "format": "qcow2"}}
        if self.ceph.user:
            # Only Cinder's scheduler knows which back end gets the volume.
            row = self.new_volume(disk)
            if image := self.ceph.image(row):
                set_status(self.api, row["id"], WRITING)
                self.volumes[disk] = row["id"]
                return {
                    "nbd": self.ceph.export(image, self.folder / str(number)),
                    "zeroed": True,
                    "address": f"volume {row['id']}",
                }
            self.api.delete("block_storage", f"/volumes/{row['id']}")
        if not self.scratch:
            raise Failure(
                "invalid",
                f"disk {disk} must go through Glance",
                "set `scratch` in the provider's file to a directory with room",
            )
        self.files = self.files or Path(tempfile.mkdtemp(prefix=self.scratch_prefix(), dir=self.clear_scratch()))
        self.uploads[disk] = self.files / f"{number}.qcow2"
        return {"file": {"path": str(self.uploads[disk]), "format": "qcow2"}}

    def make(self, api: Api, service: Service, kind: str, fields: Json) -> str:
        """Creates a resource, and returns its id. Only Glance does not wrap it."""
        answer = api.post(service, f"/{kind}s", fields if service == "image" else {kind: fields})
        id: str = answer.get(kind, answer)["id"]
        self.created.add(id)
        return id

    def scratch_prefix(self) -> str:
        return f"tresor-{self.job}."

    def clear_scratch(self) -> str:
        for leftover in Path(self.scratch).glob(f"{self.scratch_prefix()}*"):
            shutil.rmtree(leftover)
        return self.scratch

    def new_volume(self, disk: str, image: str | None = None) -> Json:
        fields = self.plan.volumes[disk]
        fields = (
            fields
            | {"metadata": fields["metadata"] | {UNFINISHED_KEY: self.job}}
            | ({"imageRef": image} if image else {})
        )
        id = self.make(self.plan.member, "block_storage", "volume", fields)
        row: Json = {}

        def is_ready() -> bool:
            row.update(self.api.get("block_storage", f"/volumes/{id}")["volume"])
            if row["status"] == "error":
                raise Failure(
                    "invalid",
                    f"Cinder could not create the volume for disk {disk}",
                    "see `openstack volume message list`",
                )
            return bool(row["status"] == "available")

        wait(f"volume {id}", is_ready, self.seconds)
        # ◆ Plain text in an encrypted volume would destroy its header.
        if row["encrypted"] and not image:
            raise Failure(
                "invalid",
                f"volume type {row['volume_type']} is encrypted",
                "choose another with --map volume-type:OLD=NEW",
            )
        return row

    def upload(self, disk: str, path: Path) -> str:
        member = self.plan.member
        fields = {
            "name": f"{self.plan.name}-{disk}",
            "disk_format": "qcow2",
            "container_format": "bare",
            "visibility": "private",
        }
        image = self.make(member, "image", "image", fields | {UNFINISHED_KEY: self.job})
        with path.open("rb") as file:
            member.call("image", "PUT", f"/images/{image}/file", upload=file)
        volume: str = self.new_volume(disk, image)["id"]
        member.post("block_storage", f"/volumes/{volume}/action", {"os-unset_image_metadata": {"key": UNFINISHED_KEY}})
        self.api.delete("image", f"/images/{image}")
        path.unlink()
        return volume

    def finish(self) -> Json:
        assert self.leftovers
        self.ceph.close_exports()
        for volume in self.volumes.values():
            set_status(self.api, volume, "available")
        self.volumes |= {disk: self.upload(disk, path) for disk, path in self.uploads.items()}
        disks = [disk for disk in self.saved.disks if disk.name in self.volumes]
        for disk in disks:
            self.describe_volume(disk, is_root=bool(self.saved.server) and disk is disks[0])
        if self.saved.server:
            machine = self.new_server(self.saved.server, disks)
            self.api.delete("compute", f"/servers/{machine}/metadata/{UNFINISHED_KEY}")
        else:
            machine = f"{self.volumes[disks[0].name]}@{self.plan.project}"
        leftovers = self.leftovers

        def is_unmarked() -> bool:
            leftovers.unmark()
            return True

        wait("the cloud", is_unmarked, CLEANUP_SECONDS)
        self.leftovers = None
        return {"machine": machine, "warnings": self.plan.warnings}

    def describe_volume(self, disk: saved.SavedDisk, is_root: bool) -> None:
        path = f"/volumes/{self.volumes[disk.name]}/action"
        is_bootable = is_root or disk.volume.get("is_bootable", False)
        self.plan.member.post("block_storage", path, {"os-set_bootable": {"bootable": is_bootable}})
        of_server = self.saved.server.get("image_properties") if is_root and self.saved.server else None
        if properties := disk.volume.get("image_properties") or of_server:
            self.plan.member.post("block_storage", path, {"os-set_image_metadata": {"metadata": properties}})

    def new_port(self, port: PlannedPort) -> str:
        if port.existing:
            return port.existing
        fields = port.fields | {"description": port_mark(self.job)}
        if port.addresses:
            # On a shared network, only an admin may choose addresses.
            try:
                chosen = fields | port.addresses | {"project_id": self.plan.project}
                return self.make(self.api, "network", "port", chosen)
            except Failure as failure:
                if failure.status not in (400, 409):
                    raise
                self.plan.warnings.append(f"port {port.addresses['mac_address']} gets new addresses: {failure.message}")
        return self.make(self.plan.member, "network", "port", fields)

    def new_server(self, old: Json, disks: list[saved.SavedDisk]) -> str:
        devices = [
            {
                "source_type": "volume",
                "destination_type": "volume",
                "uuid": self.volumes[disk.name],
                "boot_index": 0 if disk is disks[0] else -1,
                "disk_bus": disk.bus,
                # A disk that Nova had made ended with its server, too.
                "delete_on_termination": "id" not in disk.volume or disk.volume["id"] in old.get("deletes", []),
            }
            for disk in disks
        ]
        fields = {
            "name": self.plan.name,
            "flavorRef": self.plan.flavor["id"],
            "block_device_mapping_v2": devices,
            "networks": [{"port": self.new_port(port)} for port in self.plan.ports] or "none",
            "metadata": old.get("properties", {}) | {UNFINISHED_KEY: self.job},
            "config_drive": old.get("has_config_drive", False),
        }
        fields |= {key: old[key] for key in ("description", "tags", "user_data") if old.get(key)}
        id = self.make(self.plan.member, "compute", "server", fields)

        def is_active() -> bool:
            row = self.api.get("compute", f"/servers/{id}")["server"]
            if row["status"] == "ERROR":
                raise Failure("invalid", f"Nova could not start the server: {row.get('fault', {}).get('message')}")
            return bool(row["status"] == "ACTIVE")

        wait(f"server {id}", is_active, self.seconds)
        return id

    def clean_up(self) -> None:
        self.ceph.close_exports()
        if self.files:
            shutil.rmtree(self.files, ignore_errors=True)
        if self.leftovers:
            wait("the removal of the unfinished restore", self.leftovers.remove, CLEANUP_SECONDS)
