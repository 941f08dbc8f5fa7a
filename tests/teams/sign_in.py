"""Single sign-on at the OpenID provider of a real `vault`. Its API takes the place of its login page."""

import base64
import json
import os
import re
import subprocess
import urllib.parse
from pathlib import Path

from tenants import call, fails, fetch, item, main, sh, start, start_cluster, start_console, tresor, until

VAULT = "http://127.0.0.1:8200"
REDIRECTS = ["http://127.0.0.1:7425/sign-in/done", "https://127.0.0.1:7424/sign-in/done"]


def vault(path, token="root", **fields):
    text = sh("curl", "-s", "-H", f"X-Vault-Token: {token}", *(["-d", json.dumps(fields)] if fields else []), f"{VAULT}/v1/{path}")
    return json.loads(text or "{}")


def provider():
    cache = os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")
    start(f"{cache}/tresor/servers/conda/bin/vault", "server", "-dev", "-dev-no-store-token", "-dev-root-token-id=root", "-dev-listen-address=127.0.0.1:8200", stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    until("vault runs", lambda: subprocess.run(["curl", "-fs", "-H", "X-Vault-Token: root", f"{VAULT}/v1/sys/mounts/secret"], capture_output=True).returncode == 0)
    vault("sys/auth/userpass", type="userpass")
    people = {}
    for name, group in ("ann", "shop"), ("bob", "guests"):
        vault(f"auth/userpass/users/{name}", password="password")
        login = vault(f"auth/userpass/login/{name}", password="password")["auth"]
        vault(f"identity/entity/id/{login['entity_id']}", name=name)
        vault("identity/group", name=group, member_entity_ids=[login["entity_id"]])
        people[name] = login["client_token"]
    template = '{"groups": {{identity.entity.groups.names}}, "name": {{identity.entity.name}}}'
    vault("identity/oidc/scope/people", template=base64.b64encode(template.encode()).decode())
    vault("identity/oidc/client/tresor", redirect_uris=REDIRECTS, assignments=["allow_all"])
    vault("identity/oidc/provider/default", scopes_supported=["people"])
    client = vault("identity/oidc/client/tresor")["data"]
    Path("secret").write_text(client["client_secret"])
    return people, client["client_id"]


def authorise(url, person):
    """The query with which the provider redirects this person."""
    return urllib.parse.urlencode(vault(f"identity/oidc/provider/default/authorize?{url.split('?')[1]}", person))


def login(person, fingerprint):
    words = ["tresor", "login", "127.0.0.1:7700", "--name", "sso", "--sso", "--ca-fingerprint", fingerprint]
    process = start(*words, stderr=subprocess.PIPE, text=True)
    url = next(line for line in process.stderr if line.startswith("http"))
    sh("curl", "-s", f"{REDIRECTS[0]}?{authorise(url.strip(), person)}")
    return process.stderr.read(), process.wait()


def long_vault():
    people, client = provider()
    _, fingerprint = start_cluster(one={})
    start_console(fingerprint)
    item("web", "one", "main", "shop")
    item("hidden-db", "one", "main", "hr")
    options = ["--client-id", client, "--client-secret-file", "secret", "--scope", "people"]
    fails("https", "cluster", "sign-in", "set", "http://id.example", *options)
    assert "Single sign-on" not in fetch("/sign-in")[1]
    tresor("cluster", "sign-in", "set", f"{VAULT}/v1/identity/oidc/provider/default", *options)
    tresor("cluster", "sign-in", "allow", "shop", "--role", "restorer", "--only-label", "team=shop")
    said, code = login(people["bob"], fingerprint)
    assert code != 0 and "guests" in said, said
    said, code = login(people["ann"], fingerprint)
    assert code == 0, said
    assert [row["item"] for row in tresor("--cluster", "sso", "item", "list")["items"]] == ["web"]

    assert "Single sign-on" in fetch("/sign-in")[1]
    header = lambda name, text: re.search(f"(?im)^{name}: ([^;\r\n]*)", text)[1]
    begun, other = (fetch("/sign-in/start?to=/items", "-i")[1] for _ in range(2))
    done = f"/sign-in/done?{authorise(header('location', begun), people['ann'])}"
    assert fetch(done, "-b", header("set-cookie", other))[0] == 401, "another browser"
    status, text = fetch(done, "-i", "-b", header("set-cookie", begun))
    assert (status, header("location", text)) == (303, "/items"), text
    assert fetch(done, "-b", header("set-cookie", begun))[0] == 401, "a used code"
    session = header("set-cookie", text)
    page = fetch("/items", "-b", session)[1]
    assert "sso:ann" in page and "web" in page and "hidden-db" not in page

    tresor("cluster", "sign-in", "remove", "shop")
    fails("revoked", "--cluster", "sso", "item", "list")
    assert call(session.split("=", 1)[1], "WhoAmI")[0] == 401


if __name__ == "__main__":
    main(globals())
