"""Requests to the cloud. openstacksdk signs in, renews tokens and finds the endpoints.

The answers stay plain JSON. The SDK's resource objects hide the pages, and are slow for 20,000 servers.
"""

import importlib
import os
from collections.abc import Iterator, Mapping
from typing import IO, Any, Literal
from urllib.parse import parse_qs, urlsplit

Json = dict[str, Any]
Service = Literal["compute", "block_storage", "network", "image", "identity"]

# Train has lock reasons, and Ussuri filters volumes by the time of their last change.
MICROVERSIONS = {"compute": "2.79", "block_storage": "3.60"}
NAMES = {"compute": "Nova", "block_storage": "Cinder", "network": "Neutron", "image": "Glance", "identity": "Keystone"}
PAGE_SIZE = 1000
TIMEOUT_SECONDS = 60
ROLE_HINT = "run: openstack role add --user USER --domain DOMAIN --inherited member"


class Failure(Exception):
    """An error that the operator sees. `status` is that of the cloud's answer, if there was one."""

    def __init__(self, kind: str, message: str, hint: str = "", status: int = 0) -> None:
        super().__init__(message)
        self.kind, self.message, self.hint, self.status = kind, message, hint, status


def kind_of(status: int) -> str:
    return {400: "invalid", 401: "denied", 403: "denied", 404: "missing", 413: "full"}.get(status, "retry")


def reason_in(answer: Any) -> str:
    """Each service wraps its message in another key."""
    try:
        return str(next(part["message"] for part in answer.json().values() if isinstance(part, dict)))
    except (ValueError, KeyError, AttributeError, StopIteration):
        return str(answer.reason)


class Api:
    """One account in one project."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    @staticmethod
    def connect(cloud: str, clouds_file: str) -> "Api":
        if clouds_file:
            # The SDK would go on to its usual files, which may name another cloud.
            if not os.path.isfile(clouds_file):
                raise Failure("invalid", f"there is no file {clouds_file}")
            os.environ["OS_CLIENT_CONFIG_FILE"] = clouds_file
        try:
            sdk = importlib.import_module("openstack")
        except ImportError:
            raise Failure("invalid", "openstacksdk is not installed", "install python3-openstacksdk") from None
        try:
            return Api(sdk.connect(cloud=cloud, api_timeout=TIMEOUT_SECONDS, app_name="tresor"))
        except Exception as error:
            raise Failure("invalid", f"clouds.yaml has no usable entry {cloud}: {error}") from None

    def in_project(self, project: str) -> "Api":
        """◆ The account is only a member there. So the cloud applies its quotas, and hides foreign networks."""
        member = Api(self.connection.connect_as(project_id=project))
        try:
            member.connection.authorize()
            is_there = member.connection.current_project_id == project
        except Exception as error:
            # The account's own token still works, so Keystone has refused only this project.
            self.get("identity", f"/projects/{project}")
            raise Failure(
                "denied", f"the provider's account cannot work in project {project}: {error}", ROLE_HINT
            ) from None
        if not is_there:
            raise Failure(
                "denied", "the provider's credentials are bound to one project", "give it a user with a password"
            )
        return member

    def has(self, service: Service) -> bool:
        try:
            return bool(self.connection.endpoint_for(service.replace("_", "-")))
        except Exception as error:
            raise Failure("retry", f"Keystone does not answer: {error}") from None

    def call(
        self,
        service: Service,
        method: str,
        path: str,
        body: Json | None = None,
        query: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        upload: IO[bytes] | None = None,
    ) -> Json:
        options: Json = {
            "json": body,
            "params": query,
            "headers": dict(headers or {}),
            "microversion": MICROVERSIONS.get(service),
        }
        if upload:
            options |= {"data": upload, "headers": {"Content-Type": "application/octet-stream"}}
        try:
            answer = getattr(self.connection, service).request(path, method, raise_exc=False, **options)
            if answer.status_code < 400:
                return dict(answer.json()) if answer.content else {}
        # The SDK, keystoneauth and requests each have their own exceptions.
        except Exception as error:
            raise Failure("retry", f"{NAMES[service]} does not answer: {error}") from None
        status = answer.status_code
        raise Failure(kind_of(status), f"{NAMES[service]} answered {status}: {reason_in(answer)}", status=status)

    def get(self, service: Service, path: str, **query: Any) -> Json:
        return self.call(service, "GET", path, query=query)

    def find(self, service: Service, path: str) -> Json | None:
        """One resource, or None if the service says that it does not exist."""
        try:
            return self.get(service, path)
        except Failure as failure:
            if failure.status != 404:
                raise
            return None

    def post(self, service: Service, path: str, body: Json) -> Json:
        return self.call(service, "POST", path, body)

    def delete(self, service: Service, path: str) -> None:
        try:
            self.call(service, "DELETE", path)
        except Failure as failure:
            if failure.status != 404:
                raise

    def page(self, service: Service, path: str, marker: str | None, **query: Any) -> tuple[list[Json], str | None]:
        """One page of a list, and the marker of the next. The service may choose a smaller page."""
        key = "volume_types" if path == "/types" else path.split("/")[1].replace("-", "_")
        answer = self.get(service, path, limit=PAGE_SIZE, marker=marker, **query)
        links = [link["href"] for link in answer.get(f"{key}_links", []) if link["rel"] == "next"]
        return answer[key], parse_qs(urlsplit(links[0]).query)["marker"][0] if links and answer[key] else None

    def each(self, service: Service, path: str, **query: Any) -> Iterator[Json]:
        rows, marker = self.page(service, path, None, **query)
        yield from rows
        while marker:
            rows, marker = self.page(service, path, marker, **query)
            yield from rows
