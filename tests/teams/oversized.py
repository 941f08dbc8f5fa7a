"""A real coordinator and console refuse oversized input within a second and 100 MB."""

import re
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
from kit import children, main, sh, start_cluster, tresor
from tenants import CONSOLE, start_console

DEEP = ("{" + ".".join("a" * 70) + "=") * 70 + "1" + "}" * 70
FILES = {
    "16 levels": f"[[item]]\nx={DEEP}",
    "10000 keys and values": "[[item]]\nx=[" + "{a=1}," * 600_000 + "]",
    "100000 entries": "x=[" + "{a=1}," * 600_000 + "]",
    "250000 tables": ("[[item]]\nx=[" + "{a=1}," * 3000 + "]\n") * 200,
    "600000 tokens": "\n" * 4_000_000,
    "unknown field": ("[[item]]\nx=[" + "{a=1}," * 3000 + "]\n") * 80,
}
ITEM = """[[item]]
name = "vm-{0:05}"
disks = [{{ format = "qcow2", name = "vda", path = "/var/lib/libvirt/images/vm-{0:05}.qcow2" }}]
host = "one"
labels = {{ team = "shop" }}
vault = "main"

"""


def field(number: int, payload: bytes) -> bytes:
    """A protobuf field, with its length as a varint of four bytes."""
    length = [len(payload) >> shift & 127 | 128 for shift in (0, 7, 14)] + [len(payload) >> 21]
    return bytes([number << 3 | 2, *length]) + payload


def grpc(method: str, message: bytes) -> tuple[bytes, list[str]]:
    options = ["--insecure", "--http2", "-H", "content-type: application/grpc", f"https://127.0.0.1:7700/tresor.v1.Admin/{method}"]
    return len(message).to_bytes(5, "big") + message, options


def requests() -> Iterator[tuple[str, bytes, list[str]]]:
    """The expected refusal, the body, and curl's options."""
    for why, text in FILES.items():
        yield why, *grpc("PreviewConfig", field(1, text.encode()))
    # The length is enough. The server would end the upload, which curl takes for an error.
    body, options = grpc("PreviewConfig", bytes(5_000_000))
    yield "too large", body[:5], options
    yield "16 levels", *grpc("ApplyRecoveryPlan", field(2, f"[[network]]\na={DEEP}".encode()))
    yield "too many values", *grpc("UpdatePolicy", b"\x2a\x00" * 2_000_000)
    yield "262144 bytes", *grpc("GetPolicy", field(1, b"x" * 4_000_000))
    protect = [f"{CONSOLE}/tresor.v1.Admin/ProtectItem"]
    yield "32 levels", b"[" * 1_000_000, protect
    yield "32768 values", b'{"spec":{"disks":[' + b'{"name":"a"},' * 80_000 + b"{}]}}", protect
    yield "32768 fields", b"a&" * 500_000, [f"{CONSOLE}/sign-in"]


def peak_megabytes() -> float:
    statuses = "".join(Path(f"/proc/{child.pid}/status").read_text() for child in children)
    return sum(map(int, re.findall(r"VmHWM:\s+(\d+)", statuses))) * 1024 / 1e6


def long_refusals() -> None:
    start_console(start_cluster(one={})[1])
    curl = ["curl", "--silent", "--include", "-H", f"authorization: Bearer {Path('token').read_text()}", "--data-binary", "@body"]
    idle, slowest = peak_megabytes(), 0.0
    for why, body, options in requests():
        Path("body").write_bytes(body)
        begun = time.monotonic()
        answer = unquote(sh(*curl, *options))
        took = time.monotonic() - begun
        print(f"{why}: {took:.2f} s; the peak has grown by {peak_megabytes() - idle:.0f} MB", flush=True)
        assert why in answer, answer
        slowest = max(slowest, took)
    assert peak_megabytes() - idle < 100

    Path("all.toml").write_text("".join(map(ITEM.format, range(22_000))))
    assert len(tresor("apply", "-f", "all.toml", "--dry-run")["changes"]) == 22_000
    print(f"22,000 items: the peak has grown by {peak_megabytes() - idle:.0f} MB", flush=True)
    assert slowest < 1


if __name__ == "__main__":
    main(globals())
