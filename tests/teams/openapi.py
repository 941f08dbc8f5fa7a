"""The OpenAPI description, with a public client generator and with `schemathesis`. The cluster has no network but its own loopback."""

import os
import sys
from pathlib import Path

from tenants import CONSOLE, item, main, sh, start_cluster, start_console

TOOLS = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"), "tresor/tools/api-clients/bin")
CLIENT = f"""
import os, time
from tresor_client import AuthenticatedClient, models
from tresor_client.api.default import get_job, start_backup, start_restore

client = AuthenticatedClient("{CONSOLE}", open("token").read())

def done(job):
    while job.state in ("queued", "running"):
        time.sleep(0.1)
        job = get_job.sync(client=client, body=models.GetJobRequest(id=job.id))
    assert job.state == "done", job
    return job

point = done(start_backup.sync(client=client, body=models.StartBackupRequest(item="web"))).point
done(start_restore.sync(client=client, body=models.StartRestoreRequest(point=point, host="one", path=os.path.abspath("again.img"))))
"""
# Without real names and a valid key, most requests would end at their first check.
HOOKS = """
import schemathesis

@schemathesis.hook
def map_body(context, body):
    real = {"item": "web", "point": "web", "vault": "main", "policy": "web", "host": "one", "name": "web"}
    # A call that revokes the test's own token would end all later ones at their first check.
    if isinstance(body, dict) and isinstance(body.get("id"), str) and body["id"] in open("token").read():
        return body | {"id": ""}
    if not isinstance(body, dict) or len(str(body)) % 4 == 0:
        return body
    return {key: real.get(key, value) if isinstance(value, str) else value for key, value in body.items() if key != "idempotency_key"}
"""


def cluster():
    _, fingerprint = start_cluster(one={})
    start_console(fingerprint)
    item("web", "one", "main", "shop")
    os.environ["PATH"] += f":{TOOLS}"


def long_client():
    cluster()
    said = sh("openapi-python-client", "generate", "--url", f"{CONSOLE}/openapi.json", "--meta", "none")
    Path("web.img").write_bytes(os.urandom(1 << 20))
    sh(TOOLS / "python", "-c", CLIENT)
    assert Path("again.img").read_bytes() == Path("web.img").read_bytes(), said


def long_schemathesis():
    cluster()
    Path("hooks.py").write_text(HOOKS)
    os.environ["SCHEMATHESIS_HOOKS"] = "hooks.py"
    # The first two are streams without an end. The third would sign the test out.
    skipped = "--exclude-operation-id-regex=^(WatchJob|WatchAudit|EndSession)$"
    options = ["--checks=not_a_server_error,response_schema_conformance", "--phases=fuzzing", "--max-examples=30", "--suppress-health-check=all"]
    seed, token = os.environ.get("TEST_SEED", "1"), Path("token").read_text()
    print(sh("schemathesis", "run", f"{CONSOLE}/openapi.json", "-H", f"Authorization: Bearer {token}", f"--seed={seed}", skipped, *options), file=sys.stderr)


if __name__ == "__main__":
    main(globals())
