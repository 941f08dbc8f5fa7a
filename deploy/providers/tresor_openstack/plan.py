"""Finds what a restore would create, and all that prevents it. It only reads, and never asks the old cloud."""

import ipaddress
import re
from collections import Counter
from dataclasses import dataclass, field

from .api import Api, Failure, Json
from .machines import UNFINISHED_KEY
from .saved import Saved, SavedDisk

MAP_KINDS = ("flavor", "network", "project", "security-group", "volume-type")
# The longest name that Nova and Cinder accept.
NAME_MAX = 255


@dataclass
class PlannedPort:
    # The fields of a new port.
    fields: Json
    # Those of its old addresses, if it may have them again.
    addresses: Json
    # The id of the old port, if that still exists and is free.
    existing: str = ""


@dataclass
class Plan:
    project: str
    # The provider's account as a member of that project.
    member: Api
    name: str
    flavor: Json = field(default_factory=dict)
    # The fields of each new volume, by the name of its disk.
    volumes: dict[str, Json] = field(default_factory=dict)
    ports: list[PlannedPort] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    @property
    def refusal(self) -> str:
        return "; ".join(dict.fromkeys(self.problems))


def read_maps(maps: dict[str, str]) -> dict[tuple[str, str], str]:
    """The key of a map is KIND:OLD. That of --network has no kind."""
    read = {}
    for key, new in maps.items():
        kind, separator, old = key.partition(":")
        if separator and kind not in MAP_KINDS:
            raise Failure("invalid", f"--map knows no kind {kind}", f"use one of: {', '.join(MAP_KINDS)}")
        read[(kind, old) if separator else ("network", key)] = new
    return read


class Planner:
    def __init__(self, api: Api, saved: Saved, request: Json) -> None:
        self.api, self.saved, self.request = api, saved, request
        self.maps = read_maps(request["maps"])
        self.used_maps: set[tuple[str, str]] = set()
        old_name = saved.server["name"] if saved.server else saved.disks[0].volume.get("name")
        project = self.find_project()
        self.plan = Plan(project, api.in_project(project), (request["keeps_name"] and old_name) or request["name"])
        self.plan.warnings += saved.warnings

    def mapped(self, kind: str, *old: str | None) -> str | None:
        key = next(((kind, text) for text in old if text and (kind, text) in self.maps), None)
        self.used_maps.update([key] if key else [])
        return self.maps[key] if key else None

    def find_project(self) -> str:
        """◆ The coordinator names the owner. A compute node has stored the record, and may have forged it."""
        id, name = self.request["owner"] or self.saved.project["id"], self.saved.project["name"]
        new = self.mapped("project", id, name)
        if re.fullmatch(r"[\w-]+", new or id) and self.api.find("identity", f"/projects/{new or id}"):
            return str(new or id)
        # Another cloud, or a project that was created again, has another id.
        found = self.api.get("identity", "/projects", name=new or name)["projects"]
        if not new:
            # ◆ A project of this name in another domain belongs to somebody else.
            domain = self.saved.project.get("domain") if id == self.saved.project["id"] else None
            domains = self.api.get("identity", "/domains", name=domain)["domains"] if domain else []
            found = [project for project in found if any(project["domain_id"] == row["id"] for row in domains)]
        if len(found) != 1:
            hint = f"create it, or use --map project:{name}=ID"
            raise Failure("invalid", f"the cloud has no single project {new or name}", hint)
        self.saved.warnings.append(f"the restore goes to project {found[0]['name']}, with the id {found[0]['id']}")
        return str(found[0]["id"])

    def match(self, kind: str, rows: list[Json], name: str, id: str | None = None) -> Json | None:
        """The project's counterpart of an old resource: by a map, by its id, or by its name."""
        new = self.mapped(kind, id, name)
        found = [row for row in rows if row["id"] == (new or id)] or [
            row for row in rows if row["name"] == (new or name)
        ]
        if len(found) == 1:
            return found[0]
        lack = "several" if found else "no"
        self.plan.problems.append(f"the project has {lack} {kind} {new or name} (use --map {kind}:{name or id}=NEW)")
        return None

    def run(self) -> Plan:
        plan, server = self.plan, self.saved.server
        types = list(plan.member.each("block_storage", "/types"))
        for disk in self.saved.disks:
            if not (disk.is_swap and server):
                self.plan_volume(disk, types)
        if server:
            plan.flavor = (
                self.match("flavor", list(plan.member.each("compute", "/flavors/detail")), server["flavor"]) or {}
            )
            self.plan_ports(server)
            plan.warnings.append(f"server {plan.name} gets a new id, boots from a new volume, and is started by Nova")
            if plan.flavor.get("OS-FLV-EXT-DATA:ephemeral"):
                plan.warnings.append("the flavor adds an empty ephemeral disk, and the old one becomes a volume")
        if max(map(len, [plan.name, *(volume["name"] for volume in plan.volumes.values())])) > NAME_MAX:
            plan.problems.append(f"the name is too long: a server's or a volume's has at most {NAME_MAX} characters")
        else:
            self.check_name()
        self.check_quotas()
        plan.warnings += [
            f"the point has no {kind} {old}, so its map has no effect"
            for kind, old in self.maps.keys() - self.used_maps
        ]
        return plan

    def plan_volume(self, disk: SavedDisk, types: list[Json]) -> None:
        old, plan = disk.volume, self.plan
        # ◆ Its key stays in the old cloud's key manager, and the point may have its plain text.
        if old.get("is_encrypted"):
            plan.problems.append(f"disk {disk.name} was encrypted, and Tresor does not restore such volumes")
        new_type = self.match("volume-type", types, old["type"]) if old.get("type") else None
        if not old.get("type") and ("volume-type", "local") in self.maps:
            new_type = self.match("volume-type", types, "local")
        name = old.get("name") or f"{plan.name}-{disk.name}" if self.saved.server else plan.name
        plan.volumes[disk.name] = {
            "name": name,
            "size": old["size"],
            "description": old.get("description"),
            "volume_type": new_type["name"] if new_type else None,
            "metadata": old.get("properties", {}),
        }

    def plan_ports(self, server: Json) -> None:
        plan = self.plan
        if not self.saved.ports:
            return
        networks = list(plan.member.each("network", "/networks"))
        groups = list(plan.member.each("network", "/security-groups"))
        original = self.api.find("compute", f"/servers/{server['id']}")
        if original:
            plan.warnings.append("the original server exists, so the copy's ports are disabled and have new addresses")
        for old in self.saved.ports:
            network = self.match("network", networks, old["network"], old["network_id"])
            matched = [
                self.match("security-group", groups, group["name"], group["id"]) for group in old["security_groups"]
            ]
            if not network:
                continue
            fields = {"network_id": network["id"], "name": old["name"], "admin_state_up": not original}
            fields["security_groups"] = [group["id"] for group in matched if group]
            if old["binding:vnic_type"]:
                fields["binding:vnic_type"] = old["binding:vnic_type"]
            if old["port_security_enabled"] not in (None, network.get("port_security_enabled")):
                # Only the owner of a network may choose this.
                if network["project_id"] == plan.project:
                    fields["port_security_enabled"] = old["port_security_enabled"]
                else:
                    plan.warnings.append(
                        f"port {old['mac_address']} gets the port security of network {network['name']}"
                    )
            if not fields.get("port_security_enabled", network.get("port_security_enabled", True)):
                fields["security_groups"] = []
            port = PlannedPort(fields, {})
            if not original:
                port.addresses, port.existing = self.old_addresses(old, network), self.free_port(old, network)
            plan.ports.append(port)

    def old_addresses(self, old: Json, network: Json) -> Json:
        subnets = [
            ipaddress.ip_network(subnet["cidr"])
            for subnet in self.api.each("network", "/subnets", network_id=network["id"])
        ]
        addresses = [ipaddress.ip_address(fixed["ip_address"]) for fixed in old["fixed_ips"]]
        fitting = [address for address in addresses if any(address in subnet for subnet in subnets)]
        self.plan.warnings += [
            f"network {network['name']} has no subnet for {address}" for address in addresses if address not in fitting
        ]
        fields: Json = {"mac_address": old["mac_address"]}
        if fitting:
            fields["fixed_ips"] = [{"ip_address": str(address)} for address in fitting]
        # ◆ The admin creates this port, so the record may widen its rights only on the project's own network.
        if old["allowed_address_pairs"] and network["project_id"] == self.plan.project:
            fields["allowed_address_pairs"] = old["allowed_address_pairs"]
        return fields

    def free_port(self, old: Json, network: Json) -> str:
        """Nova leaves a port that it has not created when it deletes the server."""
        port = (self.api.find("network", f"/ports/{old['id']}") or {}).get("port")
        is_free = port and (port["project_id"], port["network_id"], port["device_id"]) == (
            self.plan.project,
            network["id"],
            "",
        )
        return str(old["id"]) if is_free else ""

    def check_name(self) -> None:
        """The cloud allows two of one name. But then a repeated restore would start a second copy."""
        plan, kind = self.plan, "server" if self.saved.server else "volume"
        if self.saved.server:
            rows = plan.member.each("compute", "/servers/detail", name=re.sub(r"[^\w -]", ".", plan.name))
        else:
            rows = plan.member.each("block_storage", "/volumes/detail", name=plan.name)
        if any(row["name"] == plan.name and UNFINISHED_KEY not in row["metadata"] for row in rows):
            plan.problems.append(f"the project has a {kind} named {plan.name} (restore it alone, under another name)")

    def check_quotas(self) -> None:
        plan = self.plan
        needs: Counter[str] = Counter()
        for volume in plan.volumes.values():
            for suffix in {"", f"_{volume['volume_type']}"}:
                needs.update({f"volumes{suffix}": 1, f"gigabytes{suffix}": volume["size"]})
        quotas = self.api.get("block_storage", f"/os-quota-sets/{plan.project}", usage=True)["quota_set"]
        if self.saved.server:
            needs.update(instances=1, cores=plan.flavor.get("vcpus", 0), ram=plan.flavor.get("ram", 0))
            quotas |= self.api.get("compute", f"/os-quota-sets/{plan.project}/detail")["quota_set"]
        if ports := sum(not port.existing for port in plan.ports):
            needs["port"] = ports
            quota = self.api.get("network", f"/quotas/{plan.project}/details")["quota"]["port"]
            quotas["port"] = quota | {"in_use": quota["used"]}
        for resource, needed in needs.items():
            quota = quotas.get(resource, {"limit": -1})
            if quota["limit"] >= 0 and (free := max(0, quota["limit"] - quota["in_use"] - quota["reserved"])) < needed:
                plan.problems.append(
                    f"the project's quota `{resource}` has {free} left, and the restore needs {needed}"
                )
