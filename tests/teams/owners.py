"""An item changes its owner, and a tenant's channel outlives its right."""

import json
import os
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
from kit import MIB, fails, main, sh, start_cluster, tresor, until


def login(name, fingerprint, *scope):
    made = tresor("cluster", "api-token", "create", "--name", name, "--role", "operator", *scope)
    Path(name).write_text(made["token"])
    tresor("login", "127.0.0.1:7700", "--name", name, "--token-file", name, "--ca-fingerprint", fingerprint)
    return made["id"]


def long_move():
    _, fingerprint = start_cluster(one={})
    for vault in "archive", "shop":
        tresor("vault", "create", vault, "--store", f"file://{Path.cwd()}/{vault}-store")
    copies = ["--copy-to", "archive", "--copy-retention", "last 30"]
    tresor("policy", "create", "long", "--schedule", "daily 02:00", "--retention", "last 30", *copies, "--yes")
    tresor("policy", "create", "thin", "--schedule", "daily 02:00", "--retention", "last 2", "--yes")
    login("hr", fingerprint, "--only-vault", "main", "--only-vault", "archive")
    login("hr-team", fingerprint, "--only-label", "team=hr")
    login("shop-team", fingerprint, "--only-label", "team=shop")
    Path("web.img").write_bytes(b"web".ljust(MIB, b"."))
    disk = f"one:{Path.cwd()}/web.img"
    tresor("--vault", "main", "item", "protect", "web", disk, "--policy", "long", "--label", "team=hr")
    tresor("backup", "--item", "web")

    fails("would read its later backup copies in vault archive", "item", "move", "web", "--to", "shop", "--yes")
    move = ["item", "move", "web", "--to", "shop", "--policy", "thin", "--label", "team=shop"]
    fails("must be another vault", "item", "move", "web", "--to", "main", "--dry-run")
    second = tresor("--vault", "shop", "item", "protect", "twin", disk, "--label", "team=shop")
    assert "token shop-team gains access" in json.dumps(second["warnings"]), second
    tresor("--vault", "shop", "item", "unprotect", "twin", "--yes")
    change = tresor(*move, "--dry-run")
    access = {one["who"]: one["change"] for one in change["access"]}
    assert access == {"token hr": "keeps", "token hr-team": "loses", "token shop-team": "gains"}, change
    assert "copies into vault archive end" in json.dumps(change) and "keeps fewer points" in json.dumps(change)
    moved = tresor(*move, "--yes")
    assert (moved["policy"], moved["labels"]) == ("thin", {"team": "shop"}), moved
    assert tresor("--cluster", "hr-team", "point", "list")["points"] == []
    fails("web", "--cluster", "hr-team", "restore", "web", "--in-place")
    assert tresor("--cluster", "shop-team", "point", "list", "web")["points"]

    tresor("--vault", "shop", "item", "unprotect", "web", "--yes")
    said = sh("sh", "-c", '"$@" 2>&1', "-", "tresor", "--vault", "main", "item", "protect", "www", disk)
    assert "token shop-team keeps access" in said and "earlier points stay with item web in vault shop" in said, said


def long_channel():
    received = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            received.append(self.path)
            self.send_response(204)
            self.end_headers()

    threading.Thread(target=HTTPServer(("127.0.0.1", 7800), Receiver).serve_forever, daemon=True).start()
    _, fingerprint = start_cluster(one={})
    tresor("policy", "create", "nightly", "--schedule", "daily 02:00", "--retention", "last 2", "--yes")
    login("ops", fingerprint)
    token = login("shop", fingerprint, "--only-vault", "main")
    offer = ["item", "rule", "add", "shop", "--match", "shop-*", "--offer-policy", "nightly", "--offer-receiver", "http://127.0.0.1:7800/shop"]
    fails("only an admin", "--cluster", "ops", *offer)
    tresor(*offer)
    fails("may not send", "--cluster", "shop", "notify", "add", "near", "--webhook", "http://127.0.0.1:7800/shopping")
    tresor("--cluster", "shop", "notify", "add", "hook", "--webhook", "http://127.0.0.1:7800/shop/alerts")
    tresor("--cluster", "shop", "notify", "test", "hook")
    assert received == ["/shop/alerts"]

    tresor("item", "rule", "remove", "shop")
    fails("may not send", "--cluster", "shop", "notify", "test", "hook")
    tresor(*offer)
    tresor("cluster", "api-token", "revoke", token)
    Path("broken.qcow2").write_bytes(b"no image".ljust(MIB, b"."))
    tresor("item", "protect", "broken", f"one:{os.getcwd()}/broken.qcow2", "--policy", "nightly")
    fails("broken", "backup", "--item", "broken")
    until("the channel says why it is silent", lambda: "no valid token" in json.dumps(tresor("notify", "list")))
    assert received == ["/shop/alerts"]


if __name__ == "__main__":
    main(globals())
