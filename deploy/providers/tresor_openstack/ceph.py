"""Reads and writes the RBD images of Cinder's volumes.

◆ A snapshot keeps a deleted volume in Ceph. So a backup removes its snapshot, which it finds by the image's id.
"""

import contextlib
import json
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from .api import Api, Failure, Json

MARK_PREFIX = "tresor-"
COMMAND_SECONDS = 600
EXPORT_SECONDS = 60


@dataclass(frozen=True)
class Image:
    pool: str
    name: str

    def __str__(self) -> str:
        return f"{self.pool}/{self.name}"


@dataclass
class Ceph:
    api: Api
    # Empty if this host has no access to Ceph.
    user: str
    config: str
    # The cluster and the pool of each of Cinder's pools. Those of other back ends have None.
    pools: dict[str, tuple[str, str] | None] = field(default_factory=dict)
    cluster: str = ""
    exports: list["subprocess.Popen[bytes]"] = field(default_factory=list)

    def run(self, program: str, *words: object) -> Any:
        command = [program, "--id", self.user, "--conf", self.config, *map(str, words)]
        try:
            done = subprocess.run(
                command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_SECONDS
            )
        except FileNotFoundError:
            raise Failure("invalid", f"{program} is not installed", "install ceph-common") from None
        except subprocess.TimeoutExpired:
            raise Failure("retry", "Ceph does not answer") from None
        if done.returncode:
            raise Failure("retry", f"{program} {words[0]} failed: {done.stderr.strip()}")
        return json.loads(done.stdout) if "--format=json" in words else None

    def read_pools(self) -> None:
        for pool in self.api.get("block_storage", "/scheduler-stats/get_pools", detail=True)["pools"]:
            # The RBD driver writes ceph:CONFIG:CLUSTER:USER:POOL.
            parts = (pool["capabilities"].get("location_info") or "").split(":")
            self.pools[pool["name"]] = (parts[2], parts[4]) if len(parts) == 5 and parts[0] == "ceph" else None

    def location(self, volume: Json) -> tuple[str, str] | None:
        """The Ceph cluster and pool of a volume; None if it is on another back end."""
        pool = volume["os-vol-host-attr:host"]
        if pool not in self.pools:
            self.read_pools()
        if pool not in self.pools:
            # The pools of an active/active Cinder are named after its cluster.
            host, _, name = pool.partition("#")
            for service in self.api.get("block_storage", "/os-services", binary="cinder-volume")["services"]:
                if service["host"] == host and (clustered := f"{service.get('cluster')}#{name}") in self.pools:
                    self.pools[pool] = self.pools[clustered]
        if pool not in self.pools:
            raise Failure("retry", f"the back end of volume {volume['id']} is down")
        return self.pools[pool]

    def is_own(self, cluster: str) -> bool:
        """◆ A mirror of the cluster has images of the same names, with older data."""
        if self.user and not self.cluster:
            self.cluster = self.run("ceph", "fsid", "--format=json")["fsid"]
        return cluster == self.cluster

    def image(self, volume: Json) -> Image | None:
        """None if this host cannot open the volume."""
        location = self.location(volume) if self.user else None
        if not location or not self.is_own(location[0]):
            return None
        return Image(location[1], f"volume-{volume.get('os-vol-mig-status-attr:name_id') or volume['id']}")

    def info(self, image: Image) -> Json:
        return dict(self.run("rbd", "info", "--format=json", image))

    def snapshot(self, image: Image, name: str) -> None:
        """◆ A snapshot must not take the image's lock from a QEMU that only stalls. Its guest's writes would fail."""
        try:
            # This would blocklist an address that is reserved for documentation, for one second.
            self.run("ceph", "osd", "blocklist", "add", "192.0.2.1:1/1", 1)
        except Failure as failure:
            if "EACCES" not in failure.message:
                raise
        else:
            raise Failure("invalid", f"client.{self.user} could blocklist a guest", "give it only mon 'allow r'")
        watchers = self.run("rbd", "status", "--format=json", image)["watchers"]
        for lock in self.run("rbd", "lock", "list", "--format=json", image):
            if all(lock["locker"] != f"client.{watcher['client']}" for watcher in watchers):
                raise Failure("retry", f"the owner of the lock on {image} does not answer")
        self.run("rbd", "snap", "create", "--no-progress", f"{image}@{name}")

    def marks(self, pool: str, id: str) -> dict[str, int]:
        """The ids of Tresor's snapshots of an image, by their names."""
        snapshots = self.run("rbd", "snap", "ls", "--format=json", "--pool", pool, "--image-id", id)
        return {snapshot["name"]: snapshot["id"] for snapshot in snapshots if snapshot["name"].startswith(MARK_PREFIX)}

    def remove_mark(self, pool: str, id: str, mark: str) -> None:
        if mark not in self.marks(pool, id):
            return
        self.run("rbd", "snap", "rm", "--pool", pool, "--image-id", id, "--snap", mark)
        if any(image["id"] == id for image in self.run("rbd", "trash", "ls", "--format=json", pool)):
            # This snapshot has kept Cinder from deleting the image. Ceph refuses during a deferral, or with clones.
            with contextlib.suppress(Failure):
                self.run("rbd", "trash", "rm", f"{pool}/{id}")

    def forget_deleted(self, volume: str) -> None:
        """Removes the snapshots that a killed backup has left on a deleted volume."""
        if not self.user:
            return
        self.read_pools()
        for pool in {location[1] for location in self.pools.values() if location and self.is_own(location[0])}:
            for image in self.run("rbd", "trash", "ls", "--format=json", pool):
                for mark in self.marks(pool, image["id"]) if image["name"] == f"volume-{volume}" else ():
                    self.remove_mark(pool, image["id"], mark)

    def allocated(self, image: Image, snapshot: str) -> list[tuple[int, int]]:
        """This reads no object map, which shared volumes lack."""
        extents = self.run("rbd", "diff", "--format=json", f"{image}@{snapshot}")
        return sorted((extent["offset"], extent["length"]) for extent in extents if extent["exists"] == "true")

    def export(self, image: Image, socket: Path, snapshot: str = "") -> Json:
        """Serves a snapshot for reading, or the image for writing."""
        options = {
            "driver": "rbd",
            "pool": image.pool,
            "image": image.name,
            "user": self.user,
            "conf": self.config,
            "snapshot": snapshot,
        }
        text = ",".join(f"{key}={value.replace(',', ',,')}" for key, value in options.items() if value)
        ready = socket.with_suffix(".pid")
        command = [
            "qemu-nbd",
            "--persistent",
            "--shared=0",
            f"--socket={socket}",
            f"--pid-file={ready}",
            "--image-opts",
            text,
        ]
        try:
            export = subprocess.Popen(
                [*command, "--read-only" if snapshot else "--discard=unmap"],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
            )
        except FileNotFoundError:
            raise Failure("invalid", "qemu-nbd is not installed", "install qemu-utils and qemu-block-extra") from None
        self.exports.append(export)
        end = time.monotonic() + EXPORT_SECONDS
        while not ready.exists():
            if export.poll() is not None or time.monotonic() > end:
                raise Failure("retry", f"qemu-nbd could not open {image}")
            time.sleep(0.01)
        return {"socket": str(socket)}

    def close_exports(self) -> None:
        while self.exports:
            export = self.exports.pop()
            export.terminate()
            export.wait()
