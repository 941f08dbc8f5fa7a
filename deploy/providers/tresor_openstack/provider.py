"""Answers Tresor's requests. docs/reference/providers.md specifies the verbs."""

import json
import sys
import traceback
from pathlib import Path

from . import machines
from .api import Api, Failure, Json
from .ceph import Ceph
from .holds import Holds
from .inventory import Inventory, Projects
from .restore import Leftovers, Restore
from .volume_backup import VolumeBackup

VERBS = [
    "list",
    "marks",
    "forget",
    "begin",
    "ranges",
    "end",
    "plan",
    "create",
    "finish",
    "changes",
    "describe",
    "hold",
    "release",
    "authenticate",
]
DEFAULTS: Json = {
    "cloud": "",
    "clouds_file": "",
    "ceph_user": "",
    "ceph_config": "/etc/ceph/ceph.conf",
    "scratch": "",
    "lock": False,
}
# With only these roles, a user changes nothing in the cloud.
READING_ROLES = {"reader"}


def read_settings(given: Json) -> Json:
    for key, value in given.items():
        if key not in DEFAULTS:
            raise Failure("invalid", f"it has no setting `{key}`", f"use one of: {', '.join(DEFAULTS)}")
        if type(value) is not type(DEFAULTS[key]):
            raise Failure("invalid", f"its setting `{key}` must be {'true or false' if key == 'lock' else 'a text'}")
    if not given.get("cloud"):
        raise Failure("invalid", "its settings need `cloud`, which names an entry of clouds.yaml")
    return DEFAULTS | given


class Provider:
    def __init__(self, api: Api, settings: Json, folder: Path, timeout_seconds: float) -> None:
        self.api, self.projects = api, Projects(api)
        self.ceph = Ceph(api, settings["ceph_user"], settings["ceph_config"])
        self.inventory = Inventory(api)
        self.inventory.on_deleted_volume = self.forget_deleted
        self.holds = Holds(api, self.projects, self.ceph, settings["lock"])
        self.backup = VolumeBackup(api, self.projects, self.ceph, folder)
        # The provider gives up first, so that it can say what it has waited for.
        self.restore = Restore(api, self.ceph, folder, settings["scratch"], timeout_seconds * 0.8)

    def forget_deleted(self, volume: str) -> None:
        """A fault of Ceph must not stop the listing."""
        try:
            self.ceph.forget_deleted(volume)
        except Failure as failure:
            print(f"could not look for volume {volume} in Ceph's trash: {failure.message}", file=sys.stderr)

    def list(self, request: Json) -> Json:
        """Without a cluster, only volumes can be backed up through the provider."""
        volumes = map(machines.Volume.of, self.api.each("block_storage", "/volumes/detail", all_tenants=1))
        own = (
            volume for volume in volumes if machines.is_own_machine(volume) or volume.machine in request["protected"]
        )
        return {"machines": [machines.volume_machine(volume, [], self.projects.name(volume.project)) for volume in own]}

    def changes(self, request: Json) -> Json:
        held = {machine: token for machine, token in request["held"].items() if token}
        # The inventory knows what it has told, so the cursor only has to be something.
        return self.inventory.changes(request["cursor"] is None, request["missing"], held) | {"cursor": True}

    def describe(self, request: Json) -> Json:
        return self.holds.describe(request["machine"])

    def hold(self, request: Json) -> Json:
        return self.holds.hold(request["machine"], request["hold"], request["purpose"])

    def release(self, request: Json) -> Json:
        _, is_volume, project = request["machine"].partition("@")
        if not is_volume:
            self.holds.release(request["machine"], request["hold"], request["token"] or {})
        elif not Leftovers(self.api, project, request["hold"]).remove():
            raise Failure("retry", "the cloud still removes what a failed restore has left")
        return {}

    def authenticate(self, request: Json) -> Json:
        if not request["token"].isascii() or not request["token"].isprintable() or not request["token"].strip():
            raise Failure("denied", "this is no token of Keystone")
        try:
            answer = self.api.call(
                "identity",
                "GET",
                "/auth/tokens",
                query={"nocatalog": ""},
                headers={"X-Subject-Token": request["token"]},
            )
        except Failure as failure:
            if failure.status != 404:
                raise
            raise Failure("denied", "Keystone does not accept this token") from None
        token = answer["token"]
        if "project" not in token:
            raise Failure(
                "denied", "the token belongs to no project", "name a project in clouds.yaml, or in OS_PROJECT_NAME"
            )
        roles = {role["name"] for role in token["roles"]}
        return {
            "user": token["user"]["id"],
            "name": f"{token['user']['name']}@{token['project']['name']}",
            "owner": token["project"]["id"],
            "roles": sorted(roles),
            "only_reads": roles <= READING_ROLES,
            "expires": token["expires_at"],
        }

    def marks(self, request: Json) -> Json:
        return {"marks": self.backup.marks(request["machine"])}

    def forget(self, request: Json) -> Json:
        self.backup.forget(request["machine"], request["mark"])
        return {}

    def begin(self, request: Json) -> Json:
        return self.backup.begin(request["machine"], request["mark"])

    def ranges(self, request: Json) -> Json:
        return self.backup.ranges(request["offset"])

    def end(self, request: Json) -> Json:
        return self.backup.end()

    def plan(self, request: Json) -> Json:
        return self.restore.preview(request)

    def create(self, request: Json) -> Json:
        return self.restore.create(request)

    def finish(self, request: Json) -> Json:
        return self.restore.finish()

    def clean_up(self) -> None:
        self.backup.clean_up()
        self.restore.clean_up()


def serve() -> None:
    provider = None
    try:
        for request in map(json.loads, sys.stdin):
            answer: Json
            try:
                if request["verb"] == "hello":
                    settings = read_settings(request["settings"])
                    api = Api.connect(settings["cloud"], settings["clouds_file"])
                    provider = Provider(api, settings, Path(request["folder"]), request["timeout_seconds"])
                    answer = {"version": 1, "verbs": VERBS}
                elif request["verb"] in VERBS:
                    answer = getattr(provider, request["verb"])(request)
                else:
                    raise Failure("invalid", f"it has no verb {request['verb']}")
            except Failure as failure:
                answer = {"error": {"kind": failure.kind, "message": failure.message, "hint": failure.hint}}
            except (KeyError, TypeError, ValueError, OSError) as error:
                traceback.print_exc()
                answer = {"error": {"kind": "retry", "message": f"{request['verb']} failed: {error!r}"}}
            print(json.dumps(answer | {"id": request["id"]}), flush=True)
    finally:
        if provider:
            provider.clean_up()
