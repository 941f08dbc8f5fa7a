"""Single sign-on at the OpenID provider of a real `vault`. A proxy in front of it has a login page, and can replace the ID token."""

import base64
import hashlib
import http.server
import json
import os
import re
import subprocess
import threading
import time
import urllib.parse
from pathlib import Path

from chromium import Chromium
from tenants import call, fails, fetch, item, main, sh, start, start_cluster, start_console, tresor, until

VAULT = "http://127.0.0.1:8200"
# For a browser, this name is another site than the console's.
PROXY = "http://localhost:8210"
PROVIDER = "v1/identity/oidc/provider/default"
REDIRECTS = ["http://127.0.0.1:7425/sign-in/done", "https://127.0.0.1:7424/sign-in/done", "https://127.0.0.1:7426/sign-in/done"]
VERIFIER = "v" * 64


def encoded(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Proxy(http.server.BaseHTTPRequestHandler):
    person = id_token = None

    def do_GET(self):
        if self.path.startswith("/ui/"):
            self.answer(200, "text/html", f'<a href="{REDIRECTS[2]}?{authorise(self.path, self.person)}">Continue as ann</a>')
        else:
            self.answer(200, "application/json", sh("curl", "-s", VAULT + self.path))

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if self.headers["Authorization"] and "client_id" in urllib.parse.parse_qs(body):
            # Okta's rule.
            return self.answer(400, "application/json", '{"error": "invalid_request"}')
        answer = json.loads(sh("curl", "-s", "-H", f"Authorization: {self.headers['Authorization']}", "-d", body, VAULT + self.path))
        self.answer(400 if "error" in answer else 200, "application/json", json.dumps(answer | ({"id_token": self.id_token} if self.id_token else {})))

    def answer(self, status, kind, text):
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.end_headers()
        self.wfile.write(text.encode())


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
    # As at Entra ID and Dex, only the scope `profile` gives a name.
    for scope, template in ("people", '{"groups": {{identity.entity.groups.names}}}'), ("profile", '{"name": {{identity.entity.name}}}'):
        vault(f"identity/oidc/scope/{scope}", template=base64.b64encode(template.encode()).decode())
    for name, valid in ("tresor", "1s"), ("other", "1h"):
        vault(f"identity/oidc/client/{name}", redirect_uris=REDIRECTS, assignments=["allow_all"], id_token_ttl=valid)
    vault("identity/oidc/provider/default", scopes_supported=["people", "profile"], issuer=PROXY)
    threading.Thread(target=http.server.ThreadingHTTPServer(("127.0.0.1", 8210), Proxy).serve_forever, daemon=True).start()
    client = vault("identity/oidc/client/tresor")["data"]
    Path("secret").write_text(client["client_secret"])
    return people, client["client_id"]


def authorise(url, person):
    """The query with which the provider redirects this person."""
    return urllib.parse.urlencode(vault(f"identity/oidc/provider/default/authorize?{url.split('?')[1]}", person))


def code_of(person, client):
    """A code of the sign-in that has `VERIFIER`."""
    fields = {"redirect_uri": REDIRECTS[0], "state": "s", "code_challenge": encoded(hashlib.sha256(VERIFIER.encode()).digest())}
    url = json.loads(fetch("/tresor.v1.Admin/BeginSignIn", "-H", f"Authorization: Bearer {Path('token').read_text()}", "-d", json.dumps(fields))[1])["url"]
    return urllib.parse.parse_qs(authorise(re.sub(r"client_id=\w+", f"client_id={client['client_id']}", url), person))["code"][0]


def id_token(person, name):
    client = vault(f"identity/oidc/client/{name}")["data"]
    form = {"grant_type": "authorization_code", "code": code_of(person, client), "redirect_uri": REDIRECTS[0], "code_verifier": VERIFIER}
    return json.loads(sh("curl", "-s", "-u", "{client_id}:{client_secret}".format(**client), "-d", urllib.parse.urlencode(form), f"{VAULT}/{PROVIDER}/token"))["id_token"]


def finish(person, token):
    """The answer to a sign-in in which the provider sends this ID token."""
    code, Proxy.id_token = code_of(person, vault("identity/oidc/client/tresor")["data"]), token
    status, text = call(Path("token").read_text(), "FinishSignIn", code=code, code_verifier=VERIFIER, redirect_uri=REDIRECTS[0])
    Proxy.id_token = None
    return f"{status} {text}"


def in_chromium(person, fingerprint):
    sh("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=127.0.0.1", "-keyout", "web.key", "-out", "web.crt")
    door = ["--listen", "127.0.0.1:7426", "--certificate", "web.crt", "--key", "web.key"]
    start("tresor", "-q", "--cluster", "127.0.0.1:7700", "console", "--ca-fingerprint", fingerprint, *door, stdout=subprocess.PIPE).stdout.readline()
    Proxy.person, browser = person, Chromium()
    browser.call("Page.navigate", url="https://127.0.0.1:7426/item?name=web")
    browser.click("Single sign-on")
    browser.click("Continue as ann")
    browser.reads("Sign out")
    assert browser.eval("location.pathname + location.search") == "/item?name=web"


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
    said = sh("sh", "-c", 'tresor "$@" 2>&1', "-", "cluster", "sign-in", "set", f"{PROXY}/{PROVIDER}", *options, "--scope", "groups")
    assert said.count("does not list the scope") == 1 and '"groups"' in said, said
    tresor("cluster", "sign-in", "set", f"{PROXY}/{PROVIDER}", *options)
    tresor("cluster", "sign-in", "allow", "shop", "--role", "restorer", "--only-label", "team=shop")
    expired, expiry = id_token(people["ann"], "tresor"), time.monotonic() + 63
    vault("identity/oidc/client/tresor", id_token_ttl="1h")
    header, claims, signature = id_token(people["bob"], "tresor").split(".")
    altered = f"{header}.{encoded(base64.urlsafe_b64decode(claims + '==').replace(b'guests', b'shop'))}.{signature}"
    for token, said in (id_token(people["ann"], "tresor"), "200 "), (id_token(people["ann"], "other"), "another client"), (altered, "no key of the provider"):
        assert said in (answer := finish(people["ann"], token)), answer
    in_chromium(people["ann"], fingerprint)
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

    time.sleep(max(0, expiry - time.monotonic()))
    assert "has expired" in finish(people["ann"], expired)
    tresor("cluster", "sign-in", "remove", "shop")
    fails("revoked", "--cluster", "sso", "item", "list")
    assert call(session.split("=", 1)[1], "WhoAmI")[0] == 401


if __name__ == "__main__":
    main(globals())
