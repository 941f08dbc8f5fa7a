"""What happens to a server around a backup, or around a restore into its own disks.

A hold keeps nothing in this process. Its lock names its job, so that any process can release it.
"""

from dataclasses import dataclass

from . import machines
from .api import Api, Failure, Json
from .ceph import Ceph
from .inventory import Projects
from .machines import UNFINISHED_KEY, Purpose, Server, Volume

NEW_SERVER_HINT = "restore it as a new server, with --provider"
PORT_FIELDS = (
    "id",
    "name",
    "network_id",
    "mac_address",
    "fixed_ips",
    "allowed_address_pairs",
    "port_security_enabled",
    "binding:vnic_type",
)
# The properties of an image that change how Nova defines a server.
IMAGE_PREFIXES = ("hw_", "os_", "img_", "architecture", "trait:")
GLANCE_FIELDS = ("os_hash_", "os_hidden", "os_glance", "img_signature")


def image_properties(image: Json) -> dict[str, str]:
    return {
        key: str(value)
        for key, value in image.items()
        if key.startswith(IMAGE_PREFIXES) and not key.startswith(GLANCE_FIELDS)
    }


def own_properties(row: Json) -> dict[str, str]:
    return {key: value for key, value in (row["metadata"] or {}).items() if key != UNFINISHED_KEY}


def volume_record(row: Json) -> Json:
    return {
        "id": row["id"],
        "name": row["name"] or "",
        "description": row["description"],
        "type": row["volume_type"],
        "size": row["size"],
        "is_bootable": row["bootable"] == "true",
        "is_encrypted": row["encrypted"],
        "is_shared": row["multiattach"],
        "properties": own_properties(row),
        "image_properties": image_properties(row.get("volume_image_metadata") or {}),
    }


@dataclass
class Holds:
    api: Api
    projects: Projects
    ceph: Ceph
    # Whether a backup locks its server.
    locks_backups: bool

    def read(self, id: str) -> tuple[Json, list[Json]]:
        """Nova's row of a server, and Cinder's rows of its volumes."""
        row = self.api.get("compute", f"/servers/{id}")["server"]
        if "OS-EXT-STS:vm_state" not in row:
            raise Failure("retry", "the server's cell is down")
        found = (self.api.find("block_storage", f"/volumes/{volume}") for volume in Server.of(row).volumes)
        return row, [volume["volume"] for volume in found if volume]

    def machine(self, row: Json, volumes: list[Json], own_hold: str = "") -> Json:
        server = Server.of(row)
        return machines.server_machine(
            server, [Volume.of(volume) for volume in volumes], self.projects.name(server.project), own_hold
        )

    def describe(self, id: str) -> Json:
        return {"machine": self.machine(*self.read(id))}

    def hold(self, id: str, hold: str, purpose: Purpose) -> Json:
        row, volumes = self.read(id)
        server, machine = Server.of(row), self.machine(row, volumes, hold)
        if machine["busy"]:
            return {"machine": machine}
        if purpose == "restore":
            self.check_writable(server, volumes)
            if server.hold("backup"):
                return {"machine": machine | {"busy": "a backup has locked it"}}
            self.lock(server, purpose, hold)
            # ◆ The server may have changed before the lock took effect.
            row, volumes = self.read(id)
            self.check_writable(Server.of(row), volumes)
            return {"machine": self.machine(row, volumes, hold)}
        record = self.record(row, volumes)
        if self.locks_backups:
            self.lock(server, purpose, hold)
        token = {volume["id"]: {"size": volume["size"], "updated": volume["updated_at"] or ""} for volume in volumes}
        return {"machine": machine, "record": record, "token": token}

    def lock(self, server: Server, purpose: Purpose, hold: str) -> None:
        """The lock of somebody else stays as it is."""
        if not server.is_locked:
            self.api.post(
                "compute",
                f"/servers/{server.id}/action",
                {"lock": {"locked_reason": machines.lock_reason(purpose, hold)}},
            )

    def check_writable(self, server: Server, volumes: list[Json]) -> None:
        if server.state != "stopped":
            raise Failure(
                "invalid",
                f"server {server.name} is {server.state}",
                f"stop it with `openstack server stop {server.id}`",
            )
        # ◆ Its owner could lift that lock during the restore.
        if server.is_locked and not (server.hold("restore") or server.hold("backup")):
            raise Failure(
                "invalid", f"somebody has locked server {server.name}", f"run `openstack server unlock {server.id}`"
            )
        for volume in volumes:
            if volume["multiattach"]:
                continue
            if volume["encrypted"]:
                raise Failure(
                    "invalid", f"volume {volume['id']} is encrypted, and Tresor does not restore such volumes"
                )
            if not self.ceph.location(volume):
                raise Failure(
                    "invalid", f"volume {volume['id']} is not in Ceph, so it is never written in place", NEW_SERVER_HINT
                )

    def release(self, id: str, hold: str, token: Json) -> None:
        found = self.api.find("compute", f"/servers/{id}")
        if not found:
            return
        server = Server.of(found["server"])
        if hold in (server.hold("backup"), server.hold("restore")):
            self.api.post("compute", f"/servers/{id}/action", {"unlock": None})
        # libvirt refuses to grow a disk during a backup, and Cinder tells Nova only once.
        for volume in set(token) & set(server.volumes):
            now = self.api.find("block_storage", f"/volumes/{volume}")
            if now and now["volume"]["size"] > token[volume]["size"]:
                event = {"name": "volume-extended", "server_uuid": id, "tag": volume}
                self.api.post("compute", "/os-server-external-events", {"events": [event]})

    def record(self, row: Json, volumes: list[Json]) -> Json:
        """What a restore needs to create the server again, also in another cloud."""
        image = self.api.find("image", f"/images/{row['image']['id']}") if row["image"] else None
        attached = row["os-extended-volumes:volumes_attached"]
        return {
            "project": self.projects.record(row["tenant_id"]),
            "server": {
                "id": row["id"],
                "name": row["name"],
                "description": row["description"],
                "flavor": row["flavor"]["original_name"],
                "tags": row["tags"],
                "properties": own_properties(row),
                "user_data": row["OS-EXT-SRV-ATTR:user_data"],
                "has_config_drive": bool(row["config_drive"]),
                "image_properties": image_properties(image or {}),
                "deletes": [volume["id"] for volume in attached if volume["delete_on_termination"]],
            },
            "volumes": [volume_record(volume) for volume in volumes],
            "ports": self.ports(row["id"]),
        }

    def ports(self, server: str) -> list[Json]:
        ports = list(self.api.each("network", "/ports", device_id=server))

        def names(path: str, ids: set[str]) -> dict[str, str]:
            rows = self.api.each("network", path, id=sorted(ids), fields=["id", "name"]) if ids else iter(())
            return {row["id"]: row["name"] for row in rows}

        networks = names("/networks", {port["network_id"] for port in ports})
        groups = names("/security-groups", {group for port in ports for group in port.get("security_groups", [])})
        return [
            {field: port.get(field) for field in PORT_FIELDS}
            | {
                "network": networks.get(port["network_id"], ""),
                "security_groups": [{"id": id, "name": groups.get(id, "")} for id in port.get("security_groups", [])],
            }
            for port in ports
        ]
