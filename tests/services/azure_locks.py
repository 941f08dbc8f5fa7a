"""Object locks under Azure's rules."""

import os
import sys
from datetime import timedelta
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[1] / name) for name in ("providers", "ransomware")]
from azure_blobs import Container, serve
from kit import MIB, fails, main, restored, tresor
from locks import back_up


def lock(period):
    """A new period starts a whole round. It must find no tampering."""
    tresor("vault", "store", "set", "main", 0, "--lock", period, "--yes")
    assert "deleted or overwritten" not in str(tresor("status"))


def frees_space():
    container = Container()
    os.environ |= {"AZURE_STORAGE_ENDPOINT": serve(container), "AZURE_ALLOW_HTTP": "true", "NO_PROXY": "127.0.0.1"}
    os.environ |= {"AZURE_STORAGE_ACCOUNT_NAME": "account", "AZURE_STORAGE_ACCOUNT_KEY": "a2V5"}

    def versions(prefix):
        return [version for name, known in container.blobs.items() if name.startswith(prefix) for version in known]

    def size():
        return sum(len(version.data) for version in versions("main/packs/"))

    tresor("vault", "create", "main", "--store", "az://container/main")
    container.enforces_locks = False
    fails("deleted a locked version", "vault", "store", "set", "main", 0, "--lock", "1d", "--yes")
    container.enforces_locks = True
    fails(
        "can remove governance locks", "vault", "store", "set", "main", 0, "--lock", "1d", "--lock-mode", "governance"
    )
    lock("1d")
    old, (new, data, _) = back_up(1)[0], back_up(2)
    tresor("vault", "key", "rotate")
    tresor("point", "remove", "--forget", "--yes", old)
    container.interrupts = ("main/points/", "main/packs/")
    fails("no permission", "vault", "sweep", "--now", "--yes")
    for prefix in container.interrupts:
        assert any(version.is_current and not version.data for version in versions(prefix))
    lock("2d")
    tresor("vault", "verify", "main", "--level", "all")
    container.interrupts = None
    tresor("vault", "sweep", "--now", "--yes")
    assert size() > 7 * MIB, "the locks keep the deleted data"

    container.now += timedelta(days=20)
    lock("1d")
    assert size() < 5 * MIB and len(versions("main/points/")) == len(versions("main/keys/")) == 1
    assert len([version for version in versions("main/probe/") if version.data]) == 2, "only the last probe remains"
    assert list(restored(new).values()) == [data]

    # The blobs keep their locks, and deletions must still pass.
    lock("off")
    back_up(3)
    tresor("point", "remove", "--forget", "--yes", new)
    tresor("vault", "sweep", "--now", "--yes")
    assert sum(len(version.data) for version in versions("main/packs/") if version.is_current) < 5 * MIB


if __name__ == "__main__":
    main(globals())
