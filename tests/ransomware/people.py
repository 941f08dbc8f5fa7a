"""The two-person rule, with the real program."""

import http.server
import os
import re
import sys
import threading
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
from kit import MIB, fails, main, sh, start_cluster, tresor, until


def request(*words):
    return re.findall(r"request (\d+) needs an approval", sh("tresor", *words, code=5))


def home():
    Path("web.img").write_bytes(b"web" * MIB)
    points = [tresor("backup", "web.img")["point"] for _ in range(2)]
    fails("only a delay", "approval", "require", "--delay", "never")
    tresor("approval", "require")
    first, second = request("point", "remove", *points)
    for words in ["vault", "sweep", "--now", "--yes"], ["vault", "remove", "main", "--delete-data", "--yes", "main"], ["approval", "off"]:
        assert request(*words)
    fails("may approve", "approval", "approve", first)
    assert len(tresor("approval", "reject", first)["requests"]) == 4
    assert f"Request {second}" in sh("tresor", "status") and len(tresor("point", "list")["points"]) == 2


def long_cluster():
    messages = []

    class Receiver(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            messages.append(self.rfile.read(int(self.headers["Content-Length"])).decode())
            self.send_response(200)
            self.end_headers()

    threading.Thread(target=http.server.HTTPServer(("127.0.0.1", 8000), Receiver).serve_forever, daemon=True).start()
    _, fingerprint = start_cluster(one={})
    for name in "ann", "bob":
        Path(name).write_text(tresor("cluster", "api-token", "create", "--name", name, "--role", "admin")["token"])
        tresor("login", "127.0.0.1:7700", "--name", name, "--token-file", name, "--ca-fingerprint", fingerprint)
    os.environ["TRESOR_CLUSTER"] = "ann"
    tresor("notify", "add", "team", "--webhook", "http://127.0.0.1:8000/")
    Path("web.img").write_bytes(b"web" * MIB)
    tresor("policy", "create", "nightly", "--schedule", "daily 02:00", "--retention", "last 7", "--yes")
    tresor("item", "protect", "web", Path("web.img").absolute(), "--worker", "one", "--policy", "nightly")
    old, _ = (tresor("backup", "--item", "web")["point"] for _ in range(2))
    tresor("approval", "require", "--people", "ann,bob")
    (waiting,) = request("notify", "remove", "team")
    until("the request is sent", lambda: any(f"Request {waiting} of ann" in message for message in messages))
    for words in (
        ["point", "remove", "--forget", "--yes", old],
        ["vault", "sweep", "--now", "--yes"],
        ["policy", "edit", "nightly", "--retention", "last 2", "--yes"],
        ["cluster", "api-token", "create", "--name", "script", "--role", "admin", "--valid", "30d"],
        ["cluster", "join-token", "create", "--role", "worker"],
        ["vault", "key", "add", "auditor", "--new-key-file", "auditor.key", "--grant", "sweep"],
        ["vault", "recovery-kit", "main", "--out", "kit"],
        ["vault", "store", "add", "main", f"file://{Path.cwd()}/second", "--yes"],
        ["vault", "store", "remove", "main", 1, "--delete-data", "--yes"],
        ["approval", "off"],
    ):
        (number,) = request(*words)
        fails("your own request", "approval", "approve", number)
        tresor("--cluster", "bob", "approval", "approve", number)
        assert "--grant" not in words or request(*words[:-1], "full")
        tresor(*words)


if __name__ == "__main__":
    main(globals())
