"""`tresor export`, `tresor apply` and `tresor item each`."""

import os
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
from kit import children, fails, main, sh, start_cluster, tresor

FILE = """[[policy]]
name = "nightly"
schedule = "daily 02:00"
retention = "last 7"

[[item]]
name = "web"
vault = "main"
policy = "nightly"
labels = { team = "café" }
disks = [{ name = "vda", path = "/vm/web.img", format = "raw" }]

[[limit]]
host = "one"
upload = 50000000

[[channel]]
name = "ops"
kind = "webhook"
url_file = "secrets/ops.url"
"""
URL = "http://127.0.0.1:9/hidden"


def apply(text, *options, encoding="utf-8"):
    Path("secrets").mkdir(exist_ok=True)
    Path("secrets/ops.url").write_text(URL)
    Path("all.toml").write_bytes(text.encode(encoding))
    return [f"{change['action']} {change['kind']}" for change in tresor("apply", "-f", "all.toml", *options)["changes"]]


def home():
    tresor("vault", "create", "main", "--store", f"file://{Path.cwd()}/store")
    added = ["add policy", "add item", "add limit", "add channel"]
    assert apply(FILE, "--dry-run") == added == apply(FILE)
    exported = sh("tresor", "export")
    assert URL not in exported and not apply(exported, "--prune")
    for encoding in "utf-8-sig", "utf-16":
        assert not apply(FILE.replace("\n", "\r\n"), encoding=encoding)
    longer = FILE.replace("last 7", "last 14")
    for text, why in (longer.encode("cp1252"), "line 10 is neither"), (longer.replace('policy = "nightly"', 'policy = "none"').encode(), "line 9"), (longer.encode(), "--yes"):
        Path("all.toml").write_bytes(text)
        fails(why, "apply", "-f", "all.toml")
    assert sh("tresor", "export") == exported
    assert apply(longer.split("[[limit]]")[0], "--prune", "--yes") == ["change policy", "remove channel", "remove limit"]
    fails("no protected item matches", "item", "each", "--label", "team=hr", "--unprotect", "--yes")
    assert len(tresor("item", "each", "--policy", "nightly", "--unprotect", "--yes")["items"]) == 1
    assert "[[item]]" not in sh("tresor", "export")


def previews() -> None:
    tresor("vault", "create", "main", "--store", f"file://{Path.cwd()}/store")
    Path("web.img").write_bytes(b"x" * 4096)
    text = FILE.split("[[limit]]")[0].replace("/vm", str(Path.cwd())).replace('schedule = "daily 02:00"', "")
    apply(text)
    for _ in range(3):
        tresor("backup", "--item", "web")
    Path("all.toml").write_text(text.replace("last 7", "last 1"))
    assert "2 points will expire" in sh("tresor", "apply", "-f", "all.toml", "--dry-run")
    fails("2 points will expire", "apply", "-f", "all.toml")
    fails("1 point will expire", "policy", "edit", "nightly", "--retention", "last 2")
    assert tresor("policy", "edit", "nightly", "--retention", "last 2", "--yes")["points_expiring"] == 1

    real = Path("secrets/ops.url").resolve()
    Path("repo").mkdir()
    Path("repo/link").symlink_to(real)
    for name in real, "../secrets/ops.url", "link":
        Path("repo/all.toml").write_text(f'[[channel]]\nname = "ops"\nkind = "webhook"\nurl_file = "{name}"')
        shown = tresor("apply", "-f", "repo/all.toml", "--dry-run")
        assert f'url_file = "{name}"' in shown["changes"][0]["differences"], shown
        assert shown["notes"] == [f"channel ops reads its url_file from {real}, outside the configuration's directory"], shown

    os.truncate("all.toml", 8 << 30)
    fails("all.toml is too large", "apply", "-f", "all.toml")


def pipeline():
    tresor("vault", "create", "main", "--store", f"file://{Path.cwd()}/store")
    policy, item, limit, channel = FILE.split("\n\n")
    vault = f'[[vault]]\nname = "main"\nstore = "file://{Path.cwd()}/store"\nquota = "2TiB"'
    files = {"a.toml": policy, "shop/b.toml": item, "shop/c.toml": channel, "shop/secrets/ops.url": URL, ".git/x.toml": "?", "z.toml": "# later"}
    for name, text in files.items():
        Path("repo", name).parent.mkdir(parents=True, exist_ok=True)
        Path("repo", name).write_text(text)
    words, rest = ["tresor", "apply", "-f", "repo", "-f", "-", "--prune", "--yes"], vault + "\n" + limit.replace("50000000", '"400Mbit/s"')
    fails("repo/z.toml has no entries", *words[1:], input=rest)
    tresor("apply", "-f", "repo/z.toml")
    Path("repo/z.toml").unlink()
    assert "5 changes; nothing was changed" in sh(*words, "--check", input=rest, code=9)
    sh(*words, input=rest)
    sh(*words, "--check", input=rest)
    exported = sh("tresor", "export")
    assert f"quota = {2 << 40}" in exported and "upload = 50000000" in exported
    for text, why in [
        ("", "standard input has no entries"),
        (vault.replace("2TiB", "2 boxes"), "standard input, and nothing was changed: line 4: quota"),
        ('zone = "UTC"', "must begin with a header"),
        (channel.replace('"ops"', '"other"'), "two directories"),
    ]:
        fails(why, *words[1:], input=text)
    assert sh("tresor", "export") == exported


def long_large(count="25000"):
    start_cluster(one={})
    item = '[[item]]\nname = "vm-{0:06}"\nhost = "one"\nvault = "main"\nlabels = {{ team = "shop" }}\n'
    item += 'disks = [{{ format = "qcow2", name = "vda", path = "/var/lib/libvirt/images/production/vm-{0:06}.qcow2" }}]\n'
    Path("all.toml").write_text("".join(map(item.format, range(int(count)))))
    assert Path("all.toml").stat().st_size > 4 << 20
    fingerprint = tresor("cluster", "status")["ca_fingerprint"]
    for role in "read-only", "operator":
        Path("token").write_text(tresor("cluster", "api-token", "create", "--name", role, "--role", role)["token"])
        tresor("login", "127.0.0.1:7700", "--name", role, "--token-file", "token", "--ca-fingerprint", fingerprint)
    fails("your role may check at most", "--cluster", "read-only", "apply", "-f", "all.toml", "--check")
    with_limit = FILE.split("[[channel]]")[0]
    assert "may not add limit" in str(tresor("--cluster", "operator", "apply", "-f", "-", "--dry-run", input=with_limit)["notes"])
    sh("tresor", "--cluster", "operator", "apply", "-f", "-", input=with_limit, code=5)
    assert "nightly" not in sh("tresor", "export")

    begun = time.monotonic()
    assert len(tresor("-q", "apply", "-f", "all.toml")["changes"]) == int(count)
    applied = time.monotonic()
    sh("tresor", "--cluster", "read-only", "apply", "-f", "-", "--prune", "--check", input=sh("tresor", "export"))
    peak = sh("grep", "VmHWM", f"/proc/{children[0].pid}/status")
    print(f"apply: {applied - begun:.0f} s; export and check: {time.monotonic() - applied:.0f} s; {peak}", flush=True)


def long_round_trip():
    start_cluster(one={})
    more = f"""
[[vault]]
name = "shop"
store = "file://{Path.cwd()}/shop"
quota = 1000000000
replicas = [{{ store = "file://{Path.cwd()}/replica", region = "ams" }}]

[[rule]]
name = "shops"
pattern = "shop-*"
vault = "shop"
policy = "nightly"
"""
    assert len(apply(FILE + more)) == 6
    Path("all.toml").write_text(FILE.replace('"web"', '"www"').replace('"one"', '"kvm-9"'))
    notes = str(tresor("apply", "-f", "all.toml", "--dry-run")["notes"])
    assert "there is no worker kvm-9" in notes and "tresor item rename web www" in notes, notes
    exported = sh("tresor", "export")
    while children:
        children[-1].kill()
        children.pop().wait()
    sh("rm", "-rf", "home", "coordinator", "one", "store", "shop", "replica")
    del os.environ["TRESOR_CLUSTER"]
    start_cluster(one={})
    assert len(apply(exported)) == 6 and sh("tresor", "export") == exported and not apply(exported, "--prune")
    Path("all.toml").write_text(f'[[vault]]\nname = "bad"\nstore = "file://{Path.cwd()}/all.toml/store"')
    for why in "could not add vault bad", "is not made yet":
        fails(why, "apply", "-f", "all.toml")


def long_benchmark():
    start_cluster(one={})
    item = '[[item]]\nname = "vm-{0}"\npolicy = "nightly"\nhost = "one"\ndisks = [{{ name = "vda", path = "/vm/{0}.img" }}]\n'
    text = FILE.split("[[item]]")[0] + "".join(map(item.format, range(10_000)))
    for changes, seconds in (10_001, 30), (0, 3):
        begun = time.monotonic()
        assert len(apply(text)) == changes
        print(f"{changes} changes in {(took := time.monotonic() - begun):.1f} s", flush=True)
        assert took <= seconds


if __name__ == "__main__":
    main(globals())
