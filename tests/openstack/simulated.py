"""The provider's decisions, on a simulated cloud with a manual clock. The gate runs this, and it needs no SDK."""

import sys
import unittest
from datetime import UTC, datetime
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "deploy/providers"))

from tresor_openstack.api import Api, Failure
from tresor_openstack.ceph import Ceph
from tresor_openstack.holds import Holds
from tresor_openstack.inventory import Inventory, Projects
from tresor_openstack.restore import Leftovers


class Cloud(Api):
    """Answers as Nova, Cinder and Keystone do, and counts the requests."""

    def __init__(self):
        self.now, self.requests, self.changes = 2_000_000_000, 0, []
        self.rows = {"servers": {}, "volumes": {}}
        self.is_down, self.is_admin, self.hidden = False, True, set()
        self.down_service = None

    def time(self):
        return datetime.fromtimestamp(self.now, UTC).strftime("%Y-%m-%dT%H:%M:%S")

    def server(self, id, state="active", task=None, volumes=(), **fields):
        self.rows["servers"][id] = {
            "id": id,
            "name": id,
            "tenant_id": "p1",
            "OS-EXT-STS:vm_state": state,
            "OS-EXT-STS:task_state": task,
            "OS-EXT-SRV-ATTR:host": "node1",
            "os-extended-volumes:volumes_attached": [{"id": volume} for volume in volumes],
            "flavor": {"disk": 1, "ephemeral": 0, "swap": 0},
            "image": {"id": "idle"},
            "tags": ["tresor=nightly"],
            "locked": False,
            "locked_reason": None,
            "metadata": {},
            "updated_at": self.time(),
        } | fields

    def volume(self, id, project="p1", servers=(), **fields):
        self.rows["volumes"][id] = {
            "id": id,
            "name": id,
            "os-vol-tenant-attr:tenant_id": project,
            "os-vol-host-attr:host": "iscsi",
            "size": 1,
            "status": "in-use" if servers else "available",
            "attachments": [{"server_id": server} for server in servers],
            "multiattach": False,
            "encrypted": False,
            "metadata": {},
            "updated_at": self.time(),
        } | fields

    def has(self, service):
        return True

    def call(self, service, method, path, body=None, query=None, headers=None, upload=None):
        self.requests += 1
        if self.is_down or service == self.down_service:
            raise Failure("retry", "the API does not answer")
        kind, _, name = path[1:].partition("/")
        if method != "GET":
            self.changes.append((method, path, body))
            return {}
        if kind == "os-services" and not self.is_admin:
            raise Failure("denied", "only for admins", status=403)
        if kind not in self.rows:
            pools = [{"name": "iscsi", "capabilities": {}}]
            projects = [{"id": "p1", "name": "shop"}, {"id": "p2", "name": "hr"}]
            return {kind: []} | {"projects": projects, "project": projects[0], "pools": pools}
        if name == "detail":
            return self.list(kind, query)
        if name not in self.rows[kind] or not self.is_admin:
            raise Failure("missing", "not found", status=404)
        return {kind[:-1]: self.rows[kind][name]}

    def list(self, kind, query):
        since = query.get("changes-since") or query.get("updated_at", "").removeprefix("gte:")
        rows = self.rows[kind].values() if self.is_admin or kind == "servers" else []
        if since:
            rows = [row for row in rows if row["updated_at"] >= since]
        else:
            rows = [row for row in rows if row.get("OS-EXT-STS:vm_state") != "deleted"]
        rows = [row for row in rows if row["id"] > (query["marker"] or "") and row["id"] not in self.hidden]
        rows = [row for row in rows if row["id"] == query.get("uuid", row["id"])]
        # The service allows smaller pages than the provider asks for.
        page = sorted(rows, key=lambda row: row["id"])[:500]
        links = [{"rel": "next", "href": f"http://api{kind}?marker={page[-1]['id']}"}] if len(rows) > 500 else []
        return {kind: page, f"{kind}_links": links}


class Story(unittest.TestCase):
    def setUp(self):
        self.cloud, self.machines = Cloud(), {}

    def start(self):
        self.cloud.now += 3600
        self.inventory = Inventory(self.cloud, lambda: self.cloud.now)
        self.listen(is_first=True)

    def listen(self, is_first=False, missing=(), held=None):
        """Asks for changes as Tresor does, half a minute later."""
        self.cloud.now += 30
        while True:
            answer = self.inventory.changes(is_first, missing, held or {})
            self.assertLessEqual(len(answer["machines"]), 1000)
            self.machines |= {machine["id"]: machine for machine in answer["machines"]}
            for id in answer.get("unlisted", []):
                del self.machines[id]
            if not answer["more"]:
                return
            is_first, missing = False, ()

    def scan(self):
        for _ in range(4):
            self.listen()

    def holds(self):
        return Holds(self.cloud, Projects(self.cloud), Ceph(self.cloud, "", ""), locks_backups=False)

    def test_an_idle_minute_with_20000_servers_costs_at_most_ten_requests(self):
        for number in range(20_000):
            self.cloud.server(f"s{number:05}", volumes=[f"v{number:05}"])
            self.cloud.volume(f"v{number:05}", servers=[f"s{number:05}"])
        self.start()
        self.assertEqual(len(self.machines), 20_000)
        # Nova does not count a tag as a change.
        self.cloud.rows["servers"]["s19999"]["tags"] = []
        costs = []
        for _ in range(65):
            self.cloud.requests = 0
            self.listen()
            self.listen()
            costs.append(self.cloud.requests)
        self.assertEqual((min(costs), max(costs)), (6, 7))
        self.assertEqual(self.machines["s19999"]["policy"], "")

        # A new leader gets all machines from the provider's memory.
        self.cloud.requests, self.machines = 0, {}
        self.listen(is_first=True)
        self.assertEqual((len(self.machines), self.cloud.requests), (20_000, 3))

    def test_only_novas_word_deletes_a_server(self):
        for id in "web", "db", "old":
            self.cloud.server(id, state="deleted" if id == "old" else "active")
        self.start()
        self.cloud.hidden.add("web")
        self.cloud.server("db", state="deleted")
        self.scan()
        self.listen(missing=["web", "old"])
        self.assertEqual({id: row["state"] for id, row in self.machines.items()}, {"db": "deleted", "old": "deleted"})
        self.cloud.hidden.clear()
        self.scan()
        self.assertEqual(self.machines["web"]["state"], "running")

    def test_an_outage_loses_no_change(self):
        self.cloud.server("web")
        self.start()
        self.cloud.server("web", state="shelved_offloaded")
        self.cloud.is_down = True
        for _ in range(20):
            self.assertRaises(Failure, self.listen)
        self.cloud.is_down = False
        self.inventory.scanned_at = self.cloud.now + 3600
        self.listen()
        self.assertEqual(self.machines["web"]["state"], "shelved")

    def test_novas_task_arrives_while_cinder_is_down(self):
        self.cloud.server("web")
        self.start()
        self.cloud.down_service = "block_storage"
        self.cloud.server("web", task="suspending")
        self.listen()
        self.assertIn("suspending", self.machines["web"]["busy"])

    def test_an_account_that_is_no_admin_any_more_deletes_no_volume(self):
        self.cloud.volume("data")
        self.start()
        self.cloud.is_admin = False
        self.scan()
        self.assertEqual(self.machines["data@p1"]["state"], "off")
        self.cloud.is_admin = True
        del self.cloud.rows["volumes"]["data"]
        self.scan()
        self.assertEqual(self.machines["data@p1"]["state"], "deleted")

    def test_a_transferred_volume_is_another_machine(self):
        self.cloud.volume("data")
        self.start()
        self.cloud.volume("data", project="p2")
        self.listen()
        self.assertEqual(self.machines["data@p1"]["state"], "deleted")
        self.assertEqual((self.machines["data@p2"]["name"], self.machines["data@p2"]["owner"]), ("data.hr", "p2"))

    def test_a_shared_volume_takes_the_tag_of_its_server(self):
        self.cloud.server("web", volumes=["own", "shared"])
        self.cloud.volume("own", servers=["web"])
        self.cloud.volume("shared", servers=["web"], multiattach=True)
        self.start()
        self.assertEqual(
            {id: row["policy"] for id, row in self.machines.items()}, {"web": "nightly", "shared@p1": "nightly"}
        )
        self.assertEqual(
            [disk.get("machine") for disk in self.machines["web"]["expected_disks"]], [None, "", "shared@p1"]
        )

    def test_a_held_server_is_busy_after_a_failed_detach_and_gets_its_extension_at_the_end(self):
        self.cloud.server("web", volumes=["data"])
        self.cloud.volume("data", servers=["web"])
        token = {"data": {"size": 1, "updated": self.cloud.time()}}
        self.start()
        self.listen(held={"web": token})
        self.assertEqual(self.machines["web"]["busy"], "")
        self.cloud.volume("data", servers=["web"], size=2)
        self.listen(held={"web": token})
        self.assertIn("changed its volume", self.machines["web"]["busy"])
        self.holds().release("web", "job-1", token)
        self.assertEqual([path for _, path, _ in self.cloud.changes], ["/os-server-external-events"])
        self.listen()
        self.assertEqual(self.machines["web"]["busy"], "")

    def test_a_restore_in_place_refuses_what_it_must_not_write(self):
        self.cloud.volume("iscsi", servers=["web"])
        self.cloud.volume("secret", servers=["web"], encrypted=True)
        for fields, why in [
            ({}, "is active"),
            ({"state": "stopped", "locked": True}, "somebody has locked"),
            ({"state": "stopped", "volumes": ["iscsi"]}, "never written in place"),
            ({"state": "stopped", "volumes": ["secret"]}, "encrypted"),
        ]:
            self.cloud.server("web", **fields)
            self.assertRaisesRegex(Failure, why, self.holds().hold, "web", "job-1", "restore")
        self.assertEqual(self.cloud.changes, [])

    def test_a_release_lifts_only_its_own_lock(self):
        for reason in "audit", "Tresor restore job-2", "Tresor restore job-1":
            self.cloud.server("web", locked=True, locked_reason=reason)
            self.holds().release("web", "job-1", {})
        self.assertEqual(self.cloud.changes, [("POST", "/servers/web/action", {"unlock": None})])

    def test_a_cleanup_removes_only_the_unfinished_resources_of_its_job(self):
        self.cloud.volume("tenants")
        self.cloud.volume("other-job", metadata={"tresor_restore": "job-2"})
        self.cloud.volume("ours", metadata={"tresor_restore": "job-1"})
        Leftovers(self.cloud, "p1", "job-1").remove()
        self.assertEqual(self.cloud.changes, [("DELETE", "/volumes/ours", None)])

        # A stalled attempt sees nothing of the next one.
        self.assertTrue(Leftovers(self.cloud, "p1", "job-1", only=set()).remove())

        # The server has lost its mark, so the restore was complete.
        self.cloud.changes.clear()
        self.cloud.server("web", volumes=["ours"])
        self.cloud.volume("ours", servers=["web"], metadata={"tresor_restore": "job-1"})
        self.assertTrue(Leftovers(self.cloud, "p1", "job-1").remove())
        self.assertEqual(self.cloud.changes, [("DELETE", "/volumes/ours/metadata/tresor_restore", None)])


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1], buffer=True)
