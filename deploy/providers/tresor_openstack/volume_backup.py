"""Backs up a volume that is a machine of its own, from a temporary snapshot."""

import bisect
import json
from pathlib import Path

from .api import Api, Failure, Json
from .ceph import Ceph, Image
from .holds import volume_record
from .inventory import Projects
from .machines import Volume

RANGES_MAX = 65_536
RECORD_FILE = "record.json"


class VolumeBackup:
    def __init__(self, api: Api, projects: Projects, ceph: Ceph, folder: Path) -> None:
        self.api, self.projects, self.ceph, self.folder = api, projects, ceph, folder
        # The pool, the image's id and the name of the snapshot that this process must remove.
        self.snapshot: tuple[str, str, str] | None = None
        self.snapshot_id = 0
        self.size = 0
        self.extents: list[tuple[int, int]] = []

    def open(self, machine: str) -> tuple[Json, Image]:
        id, separator, _ = machine.partition("@")
        if not separator:
            raise Failure(
                "invalid", "the worker on a server's compute node backs it up", "protect the server in a cluster"
            )
        row = self.api.get("block_storage", f"/volumes/{id}")["volume"]
        if Volume.of(row).machine != machine:
            raise Failure("missing", f"volume {id} now belongs to another project")
        if image := self.ceph.image(row):
            return row, image
        if self.ceph.location(row):
            raise Failure(
                "invalid",
                f"this host has no access to the Ceph cluster of volume {id}",
                "set ceph_user in the provider's file",
            )
        raise Failure(
            "invalid",
            f"volume {id} is not in Ceph, so only a running server can read it",
            "attach it to one protected server",
        )

    def marks(self, machine: str) -> list[str]:
        _, image = self.open(machine)
        return sorted(self.ceph.marks(image.pool, self.ceph.info(image)["id"]))

    def forget(self, machine: str, mark: str) -> None:
        _, image = self.open(machine)
        self.ceph.remove_mark(image.pool, self.ceph.info(image)["id"], mark)

    def begin(self, machine: str, mark: str) -> Json:
        row, image = self.open(machine)
        project = Volume.of(row).project
        record = {"project": self.projects.record(project), "volumes": [volume_record(row)]}
        (self.folder / RECORD_FILE).write_text(json.dumps(record))
        id = self.ceph.info(image)["id"]
        self.snapshot = (image.pool, id, mark)
        self.ceph.snapshot(image, mark)
        self.snapshot_id = self.ceph.marks(image.pool, id)[mark]
        self.size = self.ceph.run("rbd", "info", "--format=json", f"{image}@{mark}")["size"]
        self.extents = self.ceph.allocated(image, mark)
        disk = {
            "name": "volume",
            "identity": id,
            "serial": row["id"],
            "size": self.size,
            "nbd": self.ceph.export(image, self.folder / "volume", mark),
            "allocation": "ranges",
            "changes": {"unknown": "no snapshot stays on a tenant's volume"},
        }
        return {"one_moment": True, "reason": "no guest was frozen", "files": [RECORD_FILE], "disks": [disk]}

    def ranges(self, offset: int) -> Json:
        first = bisect.bisect_left(self.extents, (offset, 0))
        rest = first + RANGES_MAX
        return {
            "ranges": self.extents[first:rest],
            "until": self.extents[rest][0] if rest < len(self.extents) else self.size,
        }

    def end(self) -> Json:
        assert self.snapshot
        pool, id, mark = self.snapshot
        is_steady = self.ceph.marks(pool, id).get(mark) == self.snapshot_id
        self.clean_up()
        return {"steady": is_steady, "token": None}

    def clean_up(self) -> None:
        self.ceph.close_exports()
        if self.snapshot:
            self.ceph.remove_mark(*self.snapshot)
            self.snapshot = None
