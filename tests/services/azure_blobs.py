"""A container of Azure Blob Storage with versions, version-level immutability and a manual clock."""

import http.server
import re
import threading
from collections import defaultdict
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime, parsedate_to_datetime
from urllib.parse import parse_qsl, unquote, urlsplit

UNTIL, MODE = "x-ms-immutability-policy-until-date", "x-ms-immutability-policy-mode"


@dataclass
class Version:
    id: str
    data: bytes
    policy: dict
    is_current: bool = True


def error(status, code):
    return status, {"x-ms-error-code": code}, f"<Error><Code>{code}</Code></Error>".encode()


class Container:
    def __init__(self):
        self.now, self.blobs, self.mutex = datetime.now(UTC), defaultdict(list), threading.Lock()
        self.enforces_locks = True
        # Deletions of empty blobs with these prefixes fail, as if the client had died first.
        self.interrupts = None

    def current(self, name):
        return next((version for version in self.blobs[name] if version.is_current), None)

    def date(self):
        return format_datetime(self.now, usegmt=True)

    def request(self, method, url, headers, body):
        parts = urlsplit(url)
        name, query = unquote(parts.path).partition("/container/")[2], dict(parse_qsl(parts.query))
        policy = {key: headers[key] for key in (UNTIL, MODE) if key in headers}
        if query.get("comp") == "list":
            return self.listing(query)
        if query.get("comp") == "batch":
            return self.batch(body)
        version = self.current(name)
        if "versionid" in query:
            version = next((version for version in self.blobs[name] if version.id == query["versionid"]), None)
        if method == "PUT" and "comp" not in query:
            return (
                error(409, "BlobAlreadyExists")
                if version and "If-None-Match" in headers
                else self.put(name, body, policy)
            )
        if not version:
            return error(404, "BlobNotFound")
        if method == "DELETE":
            return self.delete(name, version, "versionid" in query)
        if method == "PUT":
            version.policy = policy
            return 200, {}, b""
        answer = version.policy | {"x-ms-version-id": version.id}
        if "Range" not in headers:
            return 200, answer, version.data
        first, last = map(int, re.findall(r"\d+", headers["Range"]))
        data = version.data[first : last + 1]
        answer["Content-Range"] = f"bytes {first}-{first + len(data) - 1}/{len(version.data)}"
        return (206, answer, data) if data else error(416, "InvalidRange")

    def put(self, name, data, policy):
        for version in self.blobs[name]:
            version.is_current = False
        self.now += timedelta(microseconds=1)
        self.blobs[name].append(Version(f"{self.now:%Y-%m-%dT%H:%M:%S.%f}0Z", data, policy))
        return 201, {}, b""

    def delete(self, name, version, is_by_id):
        if is_by_id and version.is_current:
            return error(403, "OperationNotAllowedOnRootBlob")
        if self.enforces_locks and version.policy and parsedate_to_datetime(version.policy[UNTIL]) > self.now:
            return error(409, "BlobImmutableDueToPolicy")
        if self.interrupts and name.startswith(self.interrupts) and not version.data:
            return error(403, "AuthorizationFailure")
        version.is_current = False
        if is_by_id:
            self.blobs[name].remove(version)
        return 202, {}, b""

    def batch(self, body):
        parts = ""
        for number, url in enumerate(re.findall(r"DELETE (\S+)", body.decode())):
            status = self.request("DELETE", url, {}, b"")[0]
            parts += (
                f"--b\r\nContent-Type: application/http\r\nContent-ID: {number}\r\n\r\nHTTP/1.1 {status} Done\r\n\r\n"
            )
        return 202, {"Content-Type": "multipart/mixed; boundary=b"}, f"{parts}--b--\r\n".encode()

    def listing(self, query):
        entries = ""
        for name in sorted(name for name in self.blobs if name.startswith(query.get("prefix", ""))):
            for version in self.blobs[name]:
                if version.is_current or "include" in query:
                    entries += (
                        f"<Blob><Name>{name}</Name><VersionId>{version.id}</VersionId>"
                        + "<IsCurrentVersion>true</IsCurrentVersion>" * version.is_current
                        + f"<Properties><Last-Modified>{self.date()}</Last-Modified><Content-Type>x</Content-Type>"
                        + f"<Content-Length>{len(version.data)}</Content-Length></Properties></Blob>"
                    )
        return 200, {}, f"<EnumerationResults><Blobs>{entries}</Blobs></EnumerationResults>".encode()


def serve(container):
    """Returns the endpoint."""

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def answer(self):
            sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            with container.mutex:
                status, headers, body = container.request(self.command, self.path, self.headers, sent)
            self.send_response_only(status)
            date = container.date()
            for name, value in (
                headers | {"Date": date, "Last-Modified": date, "ETag": "1", "Content-Length": len(body)}
            ).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"
