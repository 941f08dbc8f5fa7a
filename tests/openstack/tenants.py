"""Users of projects, who sign in through Keystone."""

import os
import re
import time
from datetime import UTC, datetime
from pathlib import Path

import cluster
import requests
from cloud import Server, account, project_id, sh, until
from cluster import ADDRESS, HOME, fails, item, items, tresor


def login(name, code=0, **variables):
    words = ["login", ADDRESS, "--ca-fingerprint", (HOME / "fingerprint").read_text(), "--openstack", "--name", name]
    return sh("tresor", "--json", *words, code=code, env=os.environ | variables)


def sign_in(guide):
    assert "no role of that platform" in login("hr", code=None, OS_CLOUD="hr")
    guide.follow("Let projects sign in")
    assert "does not accept" in login("nobody", code=None, OS_TOKEN="made-up")
    token = account("hr").session.auth.get_access(account("hr").session)
    expires = re.search(r'"expires": ?"([^"]+)"', login("hr", OS_TOKEN=token.auth_token))[1]
    assert datetime.now(UTC) < datetime.fromisoformat(expires) <= token.expires

    foreign = item("web.shop")["newest_point"]
    assert {row["labels"]["cloud/project"] for row in items("hr").values()} == {project_id("hr")}
    assert all(row["machine"].endswith(".hr") for row in tresor("item", "discover", cluster="hr")["machines"])
    for words in (
        ["item", "show", "web.shop"],
        ["restore", foreign, "--provider", "cloud:stolen"],
        ["restore", foreign, "--in-place"],
    ):
        fails("there is no", *words, cluster="hr")
    fails("may not map", "restore", "web.hr", "--provider", "cloud:gift", "--map", "project:hr=shop", cluster="hr")
    fails("may not use another provider", "restore", "web.hr", "--provider", "other:gift", cluster="hr")
    before = Server.named("web", "hr").copies()
    tresor("restore", "web.hr", "--provider", "cloud:mine", cluster="hr")
    mine = Server.named("mine", "hr").wait("ACTIVE")
    mine.assert_has(before)
    mine.delete()

    # An admin's mistake gives readers no more.
    tresor("cluster", "sign-in", "allow", "reader", "--provider", "cloud", "--role", "restorer")
    assert "read-only" in login("auditor", OS_CLOUD="auditor")
    assert "web.shop" in items("auditor")
    fails("read-only", "restore", "web.shop", "--provider", "cloud:by-a-reader", cluster="auditor")


def console():
    """A tenant restores a server with the console's form."""
    login("hr", OS_CLOUD="hr")
    cluster.stop("console")
    cluster.start("console", "cloud", "tresor", "--cluster", "hr", "console", "--listen", "127.0.0.1:7480")
    log = Path("/var/log/lab/console.log").read_text
    link = until("the console's link", lambda: time.sleep(1) or re.findall(r"http://127\S+", log()))[-1]
    browser, base = requests.Session(), "http://127.0.0.1:7480"
    browser.headers["Origin"] = base
    assert "web.shop" not in browser.get(link).text + browser.get(f"{base}/items").text
    page = browser.get(f"{base}/restore", params={"item": "web.hr", "look": 1, "name": "by-form"}).text
    assert "A new server in cloud" in page and "--provider cloud:by-form" in page, page
    hidden = dict(re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', page))
    answer = browser.post(f"{base}/restore", data=hidden | {"where": "managed", "name": "by-form"})
    assert answer.ok, answer.text
    until(
        "the server",
        lambda: any(
            row.name == "by-form" and "tresor_restore" not in row.metadata for row in account("hr").compute.servers()
        ),
    )
    Server.named("by-form", "hr").wait("ACTIVE").delete()
    cluster.stop("console")
