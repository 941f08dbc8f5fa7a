"""Calls every method and page as a tenant. All that belongs to the other tenant has `hidden` in its name."""

import base64
import json
import re
import subprocess
import sys
import uuid
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
from kit import MIB, ROOT, children, fails, main, sh, start, start_cluster, tresor, until

CONSOLE = "http://127.0.0.1:7424"
# A method that is not here must refuse a limited caller.
OPEN = """WhoAmI StartSession EndSession BeginSignIn FinishSignIn GetStatus Explain ListVaults GetVault ListPolicies GetPolicy PreviewPolicy
ListWorkers ListItems GetItem ListPoints GetPoint HoldPoint ReleasePoint UndeletePoint StartBackup StartRestore PlanRestore OpenFiles
StartVerify StartDrill ListJobs GetJob GetJobLog WatchJob CancelJob RetryJob VerifyStore ListMachines ProtectItem UpdateItem
ListChannels AddChannel RemoveChannel TestChannel DiffPoints GetVaultGrowth CreateSignInLink""".split()


def fetch(path, *options):
    text, status = sh("curl", "-s", "-m", "60", "-w", "\n%{http_code}", *options, CONSOLE + path).rsplit("\n", 1)
    return int(status), text


def call(token, method, **fields):
    return fetch(f"/tresor.v1.Admin/{method}", "-H", f"Authorization: Bearer {token}", "-d", json.dumps(fields))


def start_console(fingerprint):
    start("tresor", "-q", "--cluster", "127.0.0.1:7700", "console", "--ca-fingerprint", fingerprint, "--listen", "127.0.0.1:7424", "--behind-proxy")
    until("the console answers", lambda: subprocess.run(["curl", "-fs", f"{CONSOLE}/healthz"], capture_output=True).returncode == 0)


def token(role, *scope):
    return tresor("cluster", "api-token", "create", "--name", role, "--role", role, *scope)["token"]


def item(name, host, vault, team):
    Path(f"{name}.img").write_bytes(name.encode().ljust(MIB, b"."))
    tresor("policy", "create", name, "--schedule", "daily 02:00", "--retention", "last 3", "--yes")
    tresor("--vault", vault, "item", "protect", name, f"vda={host}:{Path.cwd()}/{name}.img", "--policy", name, "--label", f"team={team}")
    return tresor("backup", "--item", name)


def finds_nothing(tenant, own, foreign):
    api = json.loads(fetch("/openapi.json")[1])
    names = ["", "web", "main", own["point"], "hidden-db", "hidden", *(made["point"] for made in foreign)]
    jobs = [job["id"] for job in json.loads(call(Path("token").read_text(), "ListJobs")[1])["jobs"]]
    for path, method in api["paths"].items():
        name = path.rsplit("/", 1)[1]
        request = method["post"]["requestBody"]["content"]["application/json"]["schema"]["$ref"].rsplit("/", 1)[1]
        known = api["components"]["schemas"][request]["properties"]
        tries = [{key: value} for key in ("name", "item", "point", "vault", "policy") if known.get(key, {}).get("type") == "string" for value in names]
        tries += [{"id": job} for job in jobs if known.get("id", {}).get("type") == "integer"]
        if name == "Explain":
            tries = [{"kind": kind, "name": str(value)} for kind in ("item", "point", "job") for value in names + jobs]
        for fields in [{}, *tries] if name in OPEN else [{}]:
            status, text = call(tenant, name, **fields)
            asked = next((value for value in fields.values() if str(value).startswith("hidden")), "\0")
            assert status < 500 and (name in OPEN or status == 403), (name, fields, status, text)
            assert "hidden" not in (text.replace(asked, "") if status >= 400 else re.sub(r'"\w+":', "", text)), (name, fields, text)
    routes = re.findall(r'route!\(GET "(.*?)"', (ROOT / "console/src/routes.rs").read_text())
    for path in routes:
        for query in "", "name=web&item=web&q=d&all=1", "name=main", *(f"id={job}" for job in jobs):
            status, text = fetch(f"{path}?{query}", "-b", f"__Host-tresor={tenant}")
            assert status < 500 and not re.search(r"hidden-|[>/=]hidden", text.replace('"hidden"', "")), (path, query, status, text)
    for path in "/", "/items", "/item?name=web", "/jobs", f"/job?id={own['job']}", "/policies", "/vaults", "/vault?name=main", "/restore?item=web":
        status, text = fetch(path, "-L", "-b", f"__Host-tresor={tenant}")
        assert status == 200, (path, status, text)


def long_names():
    _, fingerprint = start_cluster(**{"one": {}, "hidden-host": {}})
    start_console(fingerprint)
    tresor("vault", "create", "hidden", "--store", f"file://{Path.cwd()}/hidden")
    own, foreign = item("web", "one", "main", "shop"), [item("hidden-db", "hidden-host", "hidden", "hidden")]
    finds_nothing(token("operator", "--only-vault", "main"), own, foreign)
    foreign.append(item("hidden-mail", "one", "main", "hidden"))
    tenant = token("operator", "--only-label", "team=shop")
    finds_nothing(tenant, own, foreign)

    theirs = {"point": "web", "host": "one", "path": f"{Path.cwd()}/hidden-mail.img", "overwrite": True}
    for caller in tenant, token("restorer"):
        assert call(caller, "StartRestore", **theirs)[0] == 403
    assert call(token("restorer", "--overwrite-any"), "PlanRestore", **theirs)[0] == 200
    assert call(tenant, "StartBackup", item="web", spec={"disks": [{"name": "vda", "path": theirs["path"]}]})[0] == 403
    Path("tenant").write_text(tenant)
    tresor("login", "127.0.0.1:7700", "--name", "shop", "--token-file", "tenant", "--ca-fingerprint", fingerprint)
    Path("web.img").write_bytes(bytes(MIB))
    restore = tresor("--cluster", "shop", "restore", "web", "--in-place")
    assert call(tenant, "RetryJob", id=restore["job"])[0] == 403
    for check in "hook:db", "hook db":
        assert call(tenant, "StartDrill", point="web", checks={"checks": [check]})[0] == 403
    assert Path("web.img").read_bytes().startswith(b"web.") and Path("hidden-mail.img").read_bytes().startswith(b"hidden")

    tresor("vault", "quota", "main", "1B")
    fails("quota", "backup", "--item", "web")
    tresor("vault", "quota", "main", "0B")
    fails("there is no worker kvm-9; there are", "backup", "kvm-9:/vm/a.img")

    admin = Path("token").read_text()
    for key in str(uuid.uuid4()), base64.b64encode(uuid.uuid4().bytes).decode():
        first, again, other = (call(admin, "StartBackup", idempotency_key=key, item=name) for name in ("web", "web", "hidden-db"))
        assert (first[0], again[0], other[0]) == (200, 200, 409), (first, again, other)
        assert json.loads(first[1])["id"] == json.loads(again[1])["id"]
        tresor("job", "watch", json.loads(first[1])["id"])
    spec = json.loads(call(admin, "UpdatePolicy", name="web", spec={"retention": "last 9"}, update_mask=["retention"])[1])["spec"]
    assert (spec["schedule"], spec["retention"]) == ("daily 02:00", "last 9")
    spec = json.loads(call(admin, "UpdateItem", name="web", spec={"labels": {"a": "b"}}, update_mask=["labels"])[1])["spec"]
    assert (spec["policy"], spec["labels"]) == ("web", {"a": "b"})
    with open("trail", "w") as trail:
        start("tresor", "audit", "follow", "--cursor", "cursor", stdout=trail)
    until("the old entries arrive", Path("cursor").exists)
    assert re.search("last 3.* -> .*last 9", Path("trail").read_text())
    tresor("vault", "quota", "main", "7GB")
    until("a new entry arrives", lambda: "7000000000" in Path("trail").read_text())


def long_forms():
    _, fingerprint = start_cluster(one={})
    start_console(fingerprint)
    item("web", "one", "main", "shop")

    def post(path, status=303, /, **fields):
        form = [word for name, value in (fields | {"key": uuid.uuid4().hex}).items() for word in ("--data-urlencode", f"{name}={value}")]
        answer = fetch(path, "-b", f"__Host-tresor={Path('token').read_text()}", "-H", "Sec-Fetch-Site: same-origin", *form)
        assert answer[0] == status, (path, answer)
        return answer[1]

    post("/item/edit", 400, item="web", name="web", host="kvm-9")
    post("/item/edit", item="web", name="www", labels="a=b", host="one", path="/vm/moved.img")
    post("/cluster/limit", store="main", upload=5)
    post("/channels", name="ops", kind="webhook", url="http://127.0.0.1:9/")
    post("/vaults/new", name="second", url=f"file://{Path.cwd()}/second")
    exported = sh("tresor", "export")
    assert all(text in exported for text in ('"www"', "/vm/moved.img", 'a = "b"', "upload = 5242880", '"ops"', '"second"')), exported
    post("/cluster/limit", store="main")
    post("/channels/remove", name="ops")
    assert not re.search("limit|channel", sh("tresor", "export"))
    made = re.search(r"tresor_api_\w+", post("/tokens", 200, name="shop", role="operator", vaults="main"))[0]
    assert json.loads(call(made, "WhoAmI")[1])["scope"]["vaults"] == ["main"]
    children[0].kill()
    assert "1 of 1 known coordinators cannot be reached: 127.0.0.1:7700" in fetch("/", "-b", f"__Host-tresor={made}")[1]


if __name__ == "__main__":
    main(globals())
