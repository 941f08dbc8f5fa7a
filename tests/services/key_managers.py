"""The shipped key manager programs, with stand-ins for their clients."""

import os
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
from kit import ROOT, main, sh

KEY, VERSION = "https://name.vault.example/keys/backups", "ab" * 16
CLIENTS = {
    # `kid` is the given id. It gains a version only if the client may read the key.
    "az": f"""case $3,$5 in
        encrypt,{KEY}) echo "$5${{MAY_READ:+/{VERSION}}}"; cat ;;
        encrypt,{KEY}/{VERSION}) echo "$5"; cat ;;
        decrypt,{KEY}/{VERSION}) cat ;;
        *) exit 1 ;;
    esac""",
    # The alias names a new key.
    "aws": "echo IncorrectKeyException >&2; exit 254",
    "bao": """echo "$1 $VAULT_TOKEN" >>calls; [ "$1" = write ] && cat""",
}


def run(program, verb, key, text, code=0, **variables):
    return sh(
        ROOT / "deploy/key-managers" / program, verb, key, "id", input=text, code=code, env=os.environ | variables
    )


def programs():
    for name, script in CLIENTS.items():
        Path("bin", name).write_text(f"#!/bin/sh\n{script}\n")
        Path("bin", name).chmod(0o755)
    assert "keys/read" in run("azure-key-vault", "wrap", KEY, "secret", code=1)
    for key, may_read in (KEY, "yes"), (f"{KEY}/{VERSION}", ""):
        wrapped = run("azure-key-vault", "wrap", key, "secret", MAY_READ=may_read)
        assert run("azure-key-vault", "unwrap", key, wrapped) == "secret"

    assert "ARN" in run("aws-kms", "unwrap", "alias/backups", "wrapped", code=1)

    # A refused renewal does not fail the unwrap.
    assert run("transit", "unwrap", "backups", "c2VjcmV0", VAULT_TOKEN="fixed") == "secret"
    Path("sink").write_text("of-agent\n")
    run("transit", "unwrap", "backups", "c2VjcmV0", VAULT_TOKEN_FILE="sink")
    assert Path("calls").read_text().splitlines() == ["write fixed", "token fixed", "write of-agent"]


if __name__ == "__main__":
    main(globals())
