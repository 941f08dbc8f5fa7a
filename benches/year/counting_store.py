"""A small S3 server on loopback, which counts the requests and bytes of each bucket. It checks no signatures.

Real servers refuse the requests of a program whose clock is months ahead.
Objects are plain files, so restic can write them directly.
"""

import contextlib
import functools
import re
import struct
import sys
import threading
import time
import traceback
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from email.utils import formatdate
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

OBJECT_HEADER, FRAME_HEADER, DATA_FRAME = 96, 28, 1
PAGE = 1000
BLOCK = 64 << 10


@dataclass
class Traffic:
    """The requests of a bucket by method, and their bytes."""

    requests: Counter[str] = field(default_factory=Counter)
    uploaded: int = 0
    downloaded: int = 0
    # All downloads but those that end with a data frame.
    metadata: int = 0

    def add(self, other: "Traffic") -> None:
        self.requests.update(other.requests)
        self.uploaded += other.uploaded
        self.downloaded += other.downloaded
        self.metadata += other.metadata


class Link:
    """A network link that all connections share."""

    def __init__(self, round_trip_seconds: float, bits_per_second: float) -> None:
        self.round_trip_seconds, self.bits_per_second = round_trip_seconds, bits_per_second
        self.lock, self.free_at = threading.Lock(), 0.0
        # The bytes since the first whole block, and the time of that block.
        self.bulk_bytes, self.bulk_begun = 0, 0.0

    def use(self) -> float:
        """The share of the time in which the link was busy, from the first whole block to the last byte."""
        return 8 * self.bulk_bytes / self.bits_per_second / (self.free_at - self.bulk_begun)

    def send(self, length: int) -> None:
        with self.lock:
            if length == BLOCK and not self.bulk_begun:
                self.bulk_begun = time.monotonic()
            self.bulk_bytes += length if self.bulk_begun else 0
            # A late thread may catch up for some milliseconds, as a socket's buffer would allow.
            self.free_at = max(self.free_at, time.monotonic() - 0.005) + 8 * length / self.bits_per_second
            wait = self.free_at - time.monotonic()
        time.sleep(max(wait, 0))


@functools.lru_cache(maxsize=4096)
def data_frame_ends(pack: Path) -> frozenset[int]:
    """Reads the clear frame headers of a pack, which docs/internals/format.md describes."""
    ends, offset = set(), OBJECT_HEADER
    with pack.open("rb") as file:
        while file.seek(offset) and (header := file.read(FRAME_HEADER)).startswith(b"TFRM"):
            offset += FRAME_HEADER + struct.unpack_from("<I", header, 16)[0]
            if header[8] == DATA_FRAME:
                ends.add(offset)
    return frozenset(ends)


class Store(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, root: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.root, self.lock = root, threading.Lock()
        self.traffic: defaultdict[str, Traffic] = defaultdict(Traffic)
        self.link: Link | None = None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, request: object, client_address: object) -> None:
        """A program that exits drops its open requests. All other errors are printed."""
        if not isinstance(sys.exception(), ConnectionError):
            traceback.print_exc()

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.server_port}"

    def count(self, bucket: str, traffic: Traffic) -> None:
        with self.lock:
            self.traffic[bucket].add(traffic)

    def take(self, bucket: str) -> Traffic:
        """The traffic since the last call."""
        with self.lock:
            return self.traffic.pop(bucket, Traffic())

    def stored(self, bucket: str) -> int:
        return sum(path.stat().st_size for path in (self.root / bucket).rglob("*") if path.is_file())


class Handler(BaseHTTPRequestHandler):
    server: Store
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format: str, *arguments: object) -> None:
        pass

    def parse_request(self) -> bool:
        if not super().parse_request():
            return False
        url = urlsplit(self.path)
        self.bucket, _, self.key = unquote(url.path[1:]).partition("/")
        self.query = dict(parse_qsl(url.query, keep_blank_values=True))
        self.file = self.server.root / self.bucket / self.key
        return True

    def read_body(self) -> bytes:
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def answer(self, status: HTTPStatus, body: bytes = b"", headers: dict[str, str] | None = None) -> None:
        link = self.server.link
        if link:
            time.sleep(link.round_trip_seconds)
        self.send_response(status)
        for name, value in ({"Content-Length": str(len(body))} | (headers or {})).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command == "HEAD":
            return
        if not link:
            self.wfile.write(body)
            return
        for start in range(0, len(body), BLOCK):
            block = body[start : start + BLOCK]
            link.send(len(block))
            self.wfile.write(block)

    def refuse(self, status: HTTPStatus, code: str) -> None:
        self.answer(status, f"<Error><Code>{code}</Code></Error>".encode())

    def count(self, method: str, uploaded: int = 0, downloaded: int = 0, is_data: bool = False) -> None:
        self.server.count(self.bucket, Traffic(Counter([method]), uploaded, downloaded, 0 if is_data else downloaded))

    def do_PUT(self) -> None:
        body = self.read_body()
        self.count("PUT", uploaded=len(body))
        if "If-None-Match" in self.headers and self.file.exists():
            return self.refuse(HTTPStatus.PRECONDITION_FAILED, "PreconditionFailed")
        unfinished = self.server.root / f"upload-{threading.get_ident()}"
        unfinished.write_bytes(body)
        with self.server.lock:
            self.file.parent.mkdir(parents=True, exist_ok=True)
            unfinished.replace(self.file)
        return self.answer(HTTPStatus.OK, headers={"ETag": f'"{len(body):032x}"'})

    def do_DELETE(self) -> None:
        self.count("DELETE")
        self.delete(self.file)
        self.answer(HTTPStatus.NO_CONTENT)

    def do_POST(self) -> None:
        keys = re.findall("<Key>(.*?)</Key>", self.read_body().decode())
        self.count("DELETE")
        for key in keys:
            self.delete(self.server.root / self.bucket / key)
        deleted = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
        self.answer(HTTPStatus.OK, f"<DeleteResult>{deleted}</DeleteResult>".encode())

    def delete(self, file: Path) -> None:
        with self.server.lock, contextlib.suppress(OSError):
            file.unlink()
            # Empty directories would make each listing slower.
            file.parent.rmdir()

    def do_HEAD(self) -> None:
        self.count("HEAD")
        if not self.key:
            return self.answer(HTTPStatus.OK)
        if not self.file.is_file():
            return self.refuse(HTTPStatus.NOT_FOUND, "NoSuchKey")
        return self.answer(HTTPStatus.OK, headers=self.describe() | {"Content-Length": str(self.file.stat().st_size)})

    def describe(self) -> dict[str, str]:
        status = self.file.stat()
        return {"ETag": f'"{status.st_size:032x}"', "Last-Modified": formatdate(status.st_mtime, usegmt=True)}

    def do_GET(self) -> None:
        if "location" in self.query:
            return self.answer(HTTPStatus.OK, b"<LocationConstraint></LocationConstraint>")
        if "versions" in self.query:
            return self.refuse(HTTPStatus.NOT_IMPLEMENTED, "NotImplemented")
        if not self.key:
            return self.list_objects()
        if not self.file.is_file():
            self.count("GET")
            return self.refuse(HTTPStatus.NOT_FOUND, "NoSuchKey")
        size, status, headers = self.file.stat().st_size, HTTPStatus.OK, self.describe()
        start, end = 0, size
        if wanted := re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", "")):
            start, end = int(wanted[1]), min(int(wanted[2] or size) + 1, size)
            status = HTTPStatus.PARTIAL_CONTENT
            headers["Content-Range"] = f"bytes {start}-{end - 1}/{size}"
        with self.file.open("rb") as file:
            file.seek(start)
            body = file.read(end - start)
        is_data = self.key.startswith("packs/") and end in data_frame_ends(self.file)
        self.count("GET", downloaded=len(body), is_data=is_data)
        return self.answer(status, body, headers)

    def list_objects(self) -> None:
        bucket, prefix = self.server.root / self.bucket, self.query.get("prefix", "")
        after = self.query.get("continuation-token") or self.query.get("start-after", "")
        with self.server.lock:
            files = (bucket / prefix.rpartition("/")[0]).rglob("*")
            sizes = {str(path.relative_to(bucket)): path.stat().st_size for path in files if path.is_file()}
        matches = sorted(key for key in sizes if key.startswith(prefix) and key > after)
        page = matches[: int(self.query.get("max-keys", PAGE))]
        parts = [f"<IsTruncated>{str(page != matches).lower()}</IsTruncated>"]
        if page != matches:
            parts.append(f"<NextContinuationToken>{page[-1]}</NextContinuationToken>")
        for key in page:
            size = sizes[key]
            parts.append(
                f"<Contents><Key>{key}</Key><LastModified>2026-01-01T00:00:00.000Z</LastModified>"
                f'<ETag>"{size:032x}"</ETag><Size>{size}</Size></Contents>'
            )
        body = f"<ListBucketResult>{''.join(parts)}</ListBucketResult>".encode()
        self.count("LIST", downloaded=len(body))
        self.answer(HTTPStatus.OK, body)
