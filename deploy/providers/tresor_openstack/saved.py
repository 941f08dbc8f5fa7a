"""Reads what a point knows of its server or volume. Pure.

A point has the cloud's record unless the API was down, or it is older than the provider.
libvirt's definition then gives the essentials.
"""

import json
import math
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from .api import Failure, Json
from .machines import GIB
from .volume_backup import RECORD_FILE

DEFINITION_FILE = "domain.xml"


@dataclass(frozen=True)
class SavedDisk:
    name: str
    # What Cinder knew of it. A disk that Nova had made has only a size.
    volume: Json
    bus: str
    is_swap: bool


@dataclass(frozen=True)
class Saved:
    project: Json
    # None if the restore makes only volumes.
    server: Json | None
    disks: list[SavedDisk]
    ports: list[Json]
    warnings: list[str]


def record_from(definition: ElementTree.Element) -> Json:
    nova = definition.find("metadata/{*}instance")
    project = nova.find("{*}owner/{*}project") if nova is not None else None
    flavor = nova.find("{*}flavor") if nova is not None else None
    if nova is None or project is None or flavor is None:
        raise Failure(
            "invalid", "the point is not from OpenStack", "restore its disks with --to, and upload them to Glance"
        )
    return {
        "project": {"id": project.get("uuid"), "name": project.text},
        "server": {"id": definition.findtext("uuid"), "name": nova.findtext("{*}name"), "flavor": flavor.get("name")},
    }


def saved_disk(disk: Json, definition: ElementTree.Element | None, volumes: list[Json]) -> SavedDisk:
    size = math.ceil(disk["size"] / GIB)
    if definition is None:
        return SavedDisk(disk["name"], volumes[0] | {"size": size}, "", False)
    for element in definition.iterfind("devices/disk"):
        target, source = element.find("target"), element.find("source")
        if target is not None and source is not None and target.get("dev") == disk["name"]:
            volume = next((volume for volume in volumes if volume["id"] == element.findtext("serial")), {})
            is_encrypted = volume.get("is_encrypted") or element.find(".//encryption") is not None
            is_swap = any(value.endswith("disk.swap") for value in source.attrib.values())
            return SavedDisk(
                disk["name"], volume | {"size": size, "is_encrypted": is_encrypted}, target.get("bus", ""), is_swap
            )
    raise Failure("invalid", f"the point's definition has no disk {disk['name']}")


def in_guest_order(ports: list[Json], definition: ElementTree.Element) -> list[Json]:
    """The guest names its interfaces by their order."""
    addresses = [mac.get("address") for mac in definition.iterfind("devices/interface/mac")]
    return sorted(
        ports,
        key=lambda port: addresses.index(port["mac_address"]) if port["mac_address"] in addresses else len(addresses),
    )


def read(request: Json) -> Saved:
    files, warnings = request["files"], []
    definition = ElementTree.parse(files[DEFINITION_FILE]).getroot() if DEFINITION_FILE in files else None
    if RECORD_FILE in files:
        record = json.loads(Path(files[RECORD_FILE]).read_text())
    else:
        record = record_from(definition if definition is not None else ElementTree.Element("domain"))
        warnings.append(
            "the point has no record of the cloud, so ports, tags, user data and volume types are not restored"
        )
    volumes = record.get("volumes", [])
    disks = [saved_disk(disk, definition, volumes) for disk in request["disks"]]
    if definition is None or request["is_partial"]:
        return Saved(record["project"], None, disks, [], warnings)
    restored = {disk.volume.get("id") for disk in disks}
    for volume in volumes:
        if volume["id"] not in restored:
            warnings.append(
                f"the point does not have volume {volume['name'] or volume['id']}; restore its own item, and attach it"
            )
    return Saved(
        record["project"], record["server"], disks, in_guest_order(record.get("ports", []), definition), warnings
    )
