"""Follows all servers and volumes of a cloud with few requests.

The first listing reads every page. Each later one asks Nova and Cinder for their changes, which costs two requests.
A scan reads one more page every half minute. It finds what the changes omit, such as deleted volumes and new tags.

◆ A row that is missing from a list proves nothing. A machine is deleted only if its own service says so.
"""

import functools
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime

from . import machines
from .api import Api, Failure, Json, Service
from .machines import Server, Volume

# Changes are asked for with this overlap, because the clocks of the cloud's hosts differ.
OVERLAP_SECONDS = 60
SCAN_SECONDS = 25
# How long the name of a project, or the lack of an answer about a machine, is remembered.
MEMORY_SECONDS = 3600
ANSWER_MACHINES_MAX = 1000
# The most machines that one listing asks for one by one, so that it stays short.
LOOKUPS_MAX = 20
LISTS: dict[Service, str] = {"compute": "/servers/detail", "block_storage": "/volumes/detail"}


def succeeds(step: Callable[[], object]) -> bool:
    try:
        step()
    except Failure as failure:
        print(failure.message, file=sys.stderr)
        return False
    return True


@dataclass
class Scan:
    """One pass over all pages of a service."""

    service: Service
    # The ids that were known at its start, and that no page has had yet.
    unseen: set[str]
    marker: str | None = None


@dataclass
class Projects:
    api: Api
    clock: Callable[[], float] = time.time
    names: dict[str, str] = field(default_factory=dict)
    read_at: float = 0
    records: dict[str, Json] = field(default_factory=dict)

    def read_all(self) -> None:
        if self.clock() - self.read_at > MEMORY_SECONDS:
            self.names |= {
                project["id"]: project["name"] for project in self.api.get("identity", "/projects")["projects"]
            }
            self.read_at = self.clock()

    def name(self, id: str) -> str:
        if id not in self.names:
            found = self.api.find("identity", f"/projects/{id}")
            self.names[id] = found["project"]["name"] if found else id
        return self.names[id]

    def record(self, id: str) -> Json:
        """A project's name is unique only in its domain."""
        if id not in self.records:
            project = (self.api.find("identity", f"/projects/{id}") or {}).get("project")
            domain = self.api.get("identity", f"/domains/{project['domain_id']}")["domain"]["name"] if project else None
            self.records[id] = {"id": id, "name": project["name"] if project else id, "domain": domain}
        return self.records[id]


class Inventory:
    def __init__(self, api: Api, clock: Callable[[], float] = time.time) -> None:
        self.api, self.clock, self.projects = api, clock, Projects(api, clock)
        self.servers: dict[str, Server] = {}
        self.volumes: dict[str, Volume] = {}
        # Services whose pages were not all read yet.
        self.unread: list[Service] | None = None
        self.scan: Scan | None = None
        self.scanned: Service = "block_storage"
        self.scanned_at = clock()
        self.changed_since = dict.fromkeys(LISTS, clock())
        self.is_cinder_down = False
        # Machines to look up, and when the cloud last knew nothing of one.
        self.doubted: set[str] = set()
        self.unknown: dict[str, float] = {}
        # Machines that may differ from what Tresor was told, and a hash of what it was told.
        self.dirty: set[str] = set()
        self.told: dict[str, int] = {}
        self.deleted: set[str] = set()
        self.protected_volumes: set[str] = set()
        self.held: Mapping[str, Json] = {}
        self.has_more = False
        self.has_volumes = False
        self.on_deleted_volume: Callable[[str], None] = lambda id: None

    def changes(self, is_first: bool, missing: Sequence[str], held: Mapping[str, Json]) -> Json:
        """`missing` are protected machines that Tresor was not told of. `held` has the running backups' tokens."""
        if is_first:
            self.told, self.has_more = {}, False
            self.dirty |= {*self.servers, *(volume.machine for volume in self.volumes.values())}
        self.dirty |= {*self.held, *held}
        self.held = held
        self.note_missing(missing)
        if self.unread != []:
            self.read_first_pages()
            return {"machines": [], "more": True}
        if not self.has_more:
            self.read_changes()
        return self.report()

    def note_missing(self, missing: Sequence[str]) -> None:
        for id in missing:
            if "@" in id:
                self.protected_volumes.add(id)
            if id not in self.unknown or self.clock() - self.unknown[id] > MEMORY_SECONDS:
                self.told.pop(id, None)
                self.doubted.add(id)

    def read_first_pages(self) -> None:
        """Reads one page, so that no answer takes long."""
        if self.unread is None:
            self.projects.read_all()
            self.has_volumes = self.api.has("block_storage")
            self.unread = ["compute", "block_storage"] if self.has_volumes else ["compute"]
        if self.scan_page(self.unread[0]):
            self.unread.pop(0)

    def read_changes(self) -> None:
        """◆ Backups must give way to Nova while another service is down. So only Nova's errors fail the listing."""
        self.read_changes_of("compute", "changes-since", "")
        if self.has_volumes:
            is_down = not succeeds(lambda: self.read_changes_of("block_storage", "updated_at", "gte:"))
            if is_down != self.is_cinder_down:
                self.is_cinder_down = is_down
                self.dirty |= self.servers.keys()
        if self.clock() - self.scanned_at >= SCAN_SECONDS:
            self.scanned_at = self.clock()
            succeeds(self.projects.read_all)
            is_cinders_turn = self.scanned == "compute" and self.has_volumes and not self.is_cinder_down
            if not succeeds(lambda: self.scan_page("block_storage" if is_cinders_turn else "compute")):
                self.scanned, self.scan = self.scan.service if self.scan else self.scanned, None
        # A machine whose lookup fails is doubted again by the next scan.
        for id in sorted(self.doubted)[:LOOKUPS_MAX]:
            self.doubted.discard(id)
            if not succeeds(functools.partial(self.look_up, id)):
                break

    def read_changes_of(self, service: Service, parameter: str, operator: str) -> None:
        began = self.clock()
        since = datetime.fromtimestamp(self.changed_since[service] - OVERLAP_SECONDS, UTC)
        query = {parameter: f"{operator}{since:%Y-%m-%dT%H:%M:%S}"}
        self.note(service, self.api.each(service, LISTS[service], all_tenants=1, **query))
        self.changed_since[service] = began

    def scan_page(self, next_service: Service) -> bool:
        """Continues the scan, or begins one of `next_service`. Returns whether the scan is complete."""
        scan = self.scan = self.scan or Scan(
            next_service, set(self.servers if next_service == "compute" else self.volumes)
        )
        try:
            rows, scan.marker = self.api.page(scan.service, LISTS[scan.service], scan.marker, all_tenants=1)
        except Failure as failure:
            # The row of the marker is gone.
            if failure.status not in (400, 404) or not scan.marker:
                raise
            scan.marker = None
            return False
        self.note(scan.service, rows)
        scan.unseen -= {row["id"] for row in rows}
        if scan.marker:
            return False
        known = self.servers if scan.service == "compute" else self.volumes
        unseen = scan.unseen & known.keys()
        self.doubted |= unseen if scan.service == "compute" else {self.volumes[id].machine for id in unseen}
        self.scan, self.scanned = None, scan.service
        return True

    def note(self, service: Service, rows: Iterable[Json]) -> None:
        for row in rows:
            if service == "block_storage":
                self.note_volume(Volume.of(row))
            # Nova knows only the ids of the servers in a cell that is down.
            elif "OS-EXT-STS:vm_state" in row:
                self.note_server(Server.of(row))

    def note_server(self, server: Server) -> None:
        before = self.servers.pop(server.id, None)
        if server.state == "deleted":
            self.deleted.add(server.id)
        else:
            self.servers[server.id] = server
        if before != server:
            self.dirty.add(server.id)
            attached = {*server.volumes, *(before.volumes if before else ())}
            self.dirty |= {self.volumes[id].machine for id in attached & self.volumes.keys()}

    def note_volume(self, volume: Volume) -> None:
        before, self.volumes[volume.id] = self.volumes.get(volume.id), volume
        self.deleted.discard(volume.machine)
        if before != volume:
            self.dirty |= {volume.machine, *volume.servers, *(before.servers if before else ())}
        if self.unread == []:
            # Nova does not count an attachment as a change of its server.
            self.doubted |= (set(volume.servers) ^ set(before.servers if before else ())) & self.servers.keys()
        if before and before.project != volume.project:
            self.note_deleted(before.machine)

    def note_deleted(self, id: str) -> None:
        self.deleted.add(id)
        self.dirty.add(id)

    def look_up(self, id: str) -> None:
        self.dirty.add(id)
        self.unknown[id] = self.clock()
        if "@" in id:
            self.look_up_volume(id)
            return
        # With this filter, the list also has deleted servers.
        any_time = {"changes-since": "2000-01-01T00:00:00"}
        rows = [
            row
            for row in self.api.each("compute", LISTS["compute"], all_tenants=1, uuid=id, **any_time)
            if row["id"] == id
        ]
        self.servers.pop(id, None)
        self.note("compute", rows)
        if id in self.deleted:
            del self.unknown[id]

    def look_up_volume(self, machine: str) -> None:
        id = machine.partition("@")[0]
        found = self.api.find("block_storage", f"/volumes/{id}")
        if found:
            self.note_volume(Volume.of(found["volume"]))
        else:
            # ◆ An account that has lost the admin's role gets 404 for every volume. Only an admin gets an answer here.
            self.api.get("block_storage", "/os-services")
            self.volumes.pop(id, None)
            self.on_deleted_volume(id)
        if id not in self.volumes or self.volumes[id].machine != machine:
            self.note_deleted(machine)
        del self.unknown[machine]

    def machine(self, id: str) -> Json | None:
        if id in self.deleted:
            return machines.deleted_machine(id)
        if server := self.servers.get(id):
            volumes = [self.volumes[id] for id in server.volumes if id in self.volumes]
            if self.is_cinder_down:
                # An outdated state must not hold up backups.
                volumes = [volume for volume in volumes if volume.status in machines.SETTLED_VOLUME]
            name = self.projects.name(server.project)
            return (
                machines.server_machine(server, volumes, name, before=self.held.get(id)) if server.has_disks else None
            )
        volume = self.volumes.get(id.partition("@")[0])
        if volume and volume.machine == id and (machines.is_own_machine(volume) or id in self.protected_volumes):
            servers = [self.servers[id] for id in volume.servers if id in self.servers]
            return machines.volume_machine(volume, servers, self.projects.name(volume.project))
        return None

    def report(self) -> Json:
        batch = sorted(self.dirty)[:ANSWER_MACHINES_MAX]
        # This may ask Keystone, and fail. So nothing counts as told before it has ended.
        described = {id: self.machine(id) for id in batch}
        changed, unlisted = [], []
        for id, machine in described.items():
            before = self.told.pop(id, None)
            if machine is None:
                unlisted += [id] if before is not None else []
            elif id in self.deleted:
                changed.append(machine)
            else:
                self.told[id] = hash(repr(machine))
                changed += [machine] if self.told[id] != before else []
        self.dirty.difference_update(batch)
        self.deleted.difference_update(batch)
        self.has_more = bool(self.dirty)
        return {"machines": changed, "unlisted": unlisted, "more": self.has_more}
