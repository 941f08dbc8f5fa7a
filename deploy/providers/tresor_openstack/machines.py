"""Describes servers and volumes as Tresor's machines. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from .api import Json

GIB = 1 << 30
# A server's tag `tresor=nightly`, or a volume's property `tresor`, chooses a policy.
POLICY_KEY = "tresor"
# The property of what a restore has created, until the restore is complete. Its value names the job.
UNFINISHED_KEY = "tresor_restore"

Purpose = Literal["backup", "restore"]

STATES = {
    "active": "running",
    "rescued": "running",
    "resized": "running",
    "paused": "paused",
    "shelved": "shelved",
    "shelved_offloaded": "shelved",
    # An admin can bring it back, and until then nobody can change it.
    "soft-delete": "shelved",
    "deleted": "deleted",
}
BUSY_STATES = {"rescued": "it is in rescue mode", "resized": "its resize is not confirmed"}
# The state of a shelved server's volumes.
RESERVED = "reserved"
# In all other states, Cinder or Nova is working on the volume.
SETTLED_VOLUME = {
    "available",
    "in-use",
    "backing-up",
    "awaiting-transfer",
    "error",
    "error_extending",
    "error_backing-up",
}


@dataclass(frozen=True, slots=True)
class Volume:
    id: str
    name: str
    project: str
    size: int
    status: str
    updated: str
    servers: tuple[str, ...]
    # The server and the device of each attachment.
    devices: tuple[tuple[str, str], ...]
    is_shared: bool
    policy: str
    unfinished: str

    @staticmethod
    def of(row: Json) -> "Volume":
        properties = row["metadata"] or {}
        return Volume(
            id=row["id"],
            name=row["name"] or "",
            project=row["os-vol-tenant-attr:tenant_id"],
            size=row["size"],
            status=row["status"],
            updated=row["updated_at"] or "",
            servers=tuple(sorted(attachment["server_id"] or "" for attachment in row["attachments"])),
            devices=tuple(sorted((part["server_id"] or "", part.get("device") or "") for part in row["attachments"])),
            is_shared=row["multiattach"],
            policy=properties.get(POLICY_KEY, ""),
            unfinished=properties.get(UNFINISHED_KEY, ""),
        )

    @property
    def machine(self) -> str:
        """◆ A transferred volume is another machine. So no project gets the points of another."""
        return f"{self.id}@{self.project}"


@dataclass(frozen=True, slots=True)
class Server:
    id: str
    name: str
    project: str
    state: str
    task: str
    host: str
    policies: tuple[str, ...]
    volumes: tuple[str, ...]
    # In GiB. None for a server that boots from a volume.
    root: int | None
    root_device: str
    ephemeral: int
    has_swap: bool
    is_locked: bool
    lock_reason: str
    is_unfinished: bool

    @staticmethod
    def of(row: Json) -> "Server":
        flavor, prefix = row["flavor"], f"{POLICY_KEY}="
        return Server(
            id=row["id"],
            name=row["name"],
            project=row["tenant_id"],
            state=row["OS-EXT-STS:vm_state"],
            task=row["OS-EXT-STS:task_state"] or "",
            host=row["OS-EXT-SRV-ATTR:host"] or "",
            policies=tuple(sorted(tag.removeprefix(prefix) for tag in row["tags"] if tag.startswith(prefix))),
            volumes=tuple(sorted({volume["id"] for volume in row["os-extended-volumes:volumes_attached"]})),
            root=flavor["disk"] if row["image"] else None,
            root_device=row.get("OS-EXT-SRV-ATTR:root_device_name") or "",
            ephemeral=flavor["ephemeral"],
            has_swap=bool(flavor["swap"]),
            is_locked=row["locked"],
            lock_reason=row["locked_reason"] or "",
            is_unfinished=UNFINISHED_KEY in row["metadata"],
        )

    @property
    def policy(self) -> str:
        """Two tags give a name that no policy has, so their owner gets a warning."""
        return " and ".join(self.policies) + (" at once" if len(self.policies) > 1 else "")

    @property
    def has_disks(self) -> bool:
        """A server that was never built has nothing to back up."""
        return self.state != "building" and bool(self.host or self.state in STATES) and not self.is_unfinished

    def hold(self, purpose: Purpose) -> str:
        """The job for which Tresor has locked the server, if it has."""
        prefix = lock_reason(purpose, "")
        return self.lock_reason.removeprefix(prefix) if self.is_locked and self.lock_reason.startswith(prefix) else ""


def lock_reason(purpose: Purpose, hold: str) -> str:
    return f"Tresor {purpose} {hold}"


def local_disks(server: Server, volumes: Sequence[Volume]) -> list[Json]:
    """The disks that Nova makes itself. It names them alike in files, in RBD and in LVM."""
    disks: list[Json] = []
    # A server may name an image, and still boot from a volume.
    has_root_volume = any((server.id, server.root_device) in volume.devices for volume in volumes)
    if server.root is not None and not (server.root_device and has_root_volume):
        disks.append({"name": "root", "images": ["/disk", "_disk"]})
    if server.ephemeral:
        disks.append({"name": "ephemeral", "images": ["disk.eph0", "disk.local"]})
    return disks


def why_busy(server: Server, volumes: Sequence[Volume], own_hold: str, before: Mapping[str, Json]) -> str:
    """`before` has the server's volumes as they were when its backup began."""
    if server.task:
        return f"Nova has the task {server.task} for it"
    if server.state in BUSY_STATES:
        return BUSY_STATES[server.state]
    if server.hold("restore") not in ("", own_hold):
        return "a restore writes its disks"
    for volume in volumes:
        # Another server's backup must not wait for each use of a shared volume.
        if volume.is_shared:
            continue
        if volume.status not in SETTLED_VOLUME:
            return f"its volume {volume.id} is {volume.status}"
        # A detach or an extension fails within a second during a backup. Only the volume's time shows the attempt.
        if volume.id in before and volume.updated > before[volume.id]["updated"]:
            return f"somebody has changed its volume {volume.id}"
    return ""


def names(name: str, project: str, project_name: str) -> Json:
    return {"name": f"{name}.{project_name}", "owner": project, "metadata": {"cloud/project-name": project_name}}


def server_machine(
    server: Server,
    volumes: Sequence[Volume],
    project_name: str,
    own_hold: str = "",
    before: Mapping[str, Json] | None = None,
) -> Json:
    """◆ Nova's list of volumes decides. `volumes` only adds what Cinder knows of them."""
    shared = {volume.id: volume.machine for volume in volumes if volume.is_shared}
    expected = local_disks(server, volumes) + [
        {"name": f"volume-{id}", "serial": id, "machine": shared.get(id, "")} for id in server.volumes
    ]
    return names(server.name, server.project, project_name) | {
        "id": server.id,
        "domain": server.id,
        "host": server.host,
        "state": STATES.get(server.state, "off"),
        "busy": why_busy(server, volumes, own_hold, before or {}),
        "policy": server.policy,
        "hold": server.hold("backup") or server.hold("restore"),
        "bytes": ((server.root or 0) + server.ephemeral + sum(volume.size for volume in volumes)) * GIB,
        "disks": len(expected),
        "expected_disks": expected,
        "exclude_disks": ["path:*disk.swap"] if server.has_swap else [],
    }


def is_own_machine(volume: Volume) -> bool:
    """Whether no server's point would have the volume, or its owner wants points of it alone."""
    is_unattached = not volume.servers and volume.status != RESERVED
    return is_unattached or volume.is_shared or bool(volume.policy or volume.unfinished)


def volume_machine(volume: Volume, servers: Sequence[Server], project_name: str) -> Json:
    """A shared volume without a policy takes that of a server, because no server's point can have it."""
    inherited = [server.policy for server in servers if server.policy and volume.is_shared]
    busy = "" if volume.status in {*SETTLED_VOLUME, RESERVED} else f"it is {volume.status}"
    return names(volume.name or f"volume-{volume.id[:8]}", volume.project, project_name) | {
        "id": volume.machine,
        "state": "running" if volume.servers else "off",
        "busy": "a restore writes it" if volume.unfinished else busy,
        "policy": volume.policy or next(iter(inherited), ""),
        "hold": volume.unfinished,
        "bytes": volume.size * GIB,
        "disks": 1,
    }


def deleted_machine(id: str) -> Json:
    return {"id": id, "name": id, "state": "deleted"} | ({} if "@" in id else {"domain": id})
