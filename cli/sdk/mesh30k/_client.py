# The HTTP client for native tasks. Its requests are idempotent, so it repeats them while the node restarts.

from __future__ import annotations

import http.client
import io
import json
import logging
import os
import socket
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import IO, Any

from ._errors import Refused
from ._node import UNREACHABLE, Node, address_of, find_node, read_token
from ._output import CHUNK_BYTES

Json = dict[str, Any]

OUTAGE_SECONDS_MAX = 600
RETRY_SECONDS = 0.5
RESPONSE_SECONDS_MAX = 3_600
TUNNEL_PROTOCOL = "mesh30k-tunnel"
HOW_TO_GET_ACCESS = "to run jobs on another user's node, ask its owner to run `mesh30k node token add NAME --jobs`"
PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"

log = logging.getLogger("mesh30k")


class Outage(ConnectionError):
    """The node is stopped or starting, or has a new token."""


class Busy(Outage):
    """The node works, but has no room for another task now."""


class Client:
    """The local node's API, with the owner token or a named token. It is thread-safe."""

    def __init__(self) -> None:
        self._access = find_access()
        self._is_closing = threading.Event()

    def stop_retrying(self) -> None:
        self._is_closing.set()

    def get(self, path: str) -> Any:
        return self._request_json(path, None, "application/json")

    def post(self, path: str, body: object) -> Any:
        return self._request_json(path, io.BytesIO(json.dumps(body).encode()), "application/json")

    def upload(self, content: bytes | IO[bytes]) -> Json:
        """Stores a blob, and returns its hash and size."""
        body = io.BytesIO(content) if isinstance(content, bytes) else content
        return dict(self._request_json("/v1/blobs", body, "application/octet-stream"))

    def download(self, path: str, target: IO[bytes]) -> None:
        self._request(path, None, "application/json", target)

    def open_tunnel(self, path: str, target: object) -> socket.socket:
        """Makes one attempt to upgrade a connection. Raises Outage if a later one may succeed."""
        with self._connect() as (connection, token):
            headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
            upgrade = {"Connection": "upgrade", "Upgrade": TUNNEL_PROTOCOL}
            connection.request("POST", path, json.dumps(target).encode(), {**headers, **upgrade})
            # A buffer would take the tunnel's first frame.
            response: Any = http.client.HTTPResponse(connection.sock)
            response.fp.close()
            response.fp = connection.sock.makefile("rb", 0)
            with closing(response):
                response.begin()
                if response.status == http.HTTPStatus.SWITCHING_PROTOCOLS:
                    tunnel: socket.socket = connection.sock.dup()
                    return tunnel
                response.fp = io.BufferedReader(response.fp)
                problem = json.load(response)
        if problem.get("failure_code") == "absent":
            raise Busy(problem["detail"])
        raise refusal(path, response.status, problem)

    def resolve_hosts(self, hosts: Sequence[str | int], option: str) -> list[int]:
        """Returns the node ids of `hosts`. An empty list means every member of a private mesh."""
        is_membership_closed = self.get("/v1/status")["kind"] == "private"
        if not hosts and not is_membership_closed:
            raise ValueError(f"hosts can read your code and data; on a public network, name their node ids in {option}")
        members = self.get("/v1/members")["members"] if hosts and is_membership_closed else []
        nodes = {member["name"]: member["node"] for member in members}
        for host in hosts:
            if host not in nodes and not str(host).isdecimal():
                raise ValueError(f"unknown host {host!r} in {option}; use a node id or one of {sorted(nodes)}")
        return [int(nodes.get(host, host)) for host in hosts]

    def _request_json(self, path: str, body: IO[bytes] | None, content_type: str) -> Any:
        answer = io.BytesIO()
        self._request(path, body, content_type, answer)
        return json.load(answer)

    def _request(self, path: str, body: IO[bytes] | None, content_type: str, target: IO[bytes]) -> None:
        deadline = None
        while True:
            try:
                target.seek(0)
                target.truncate()
                for chunk in self._exchange(path, body, content_type):
                    target.write(chunk)
                target.seek(0)
                return
            except Outage as outage:
                if deadline is None:
                    log.warning("mesh30k is waiting: %s", outage)
                if deadline is None or isinstance(outage, Busy):
                    deadline = time.monotonic() + OUTAGE_SECONDS_MAX
                if time.monotonic() > deadline or self._is_closing.wait(RETRY_SECONDS):
                    raise

    def _exchange(self, path: str, body: IO[bytes] | None, content_type: str) -> Iterator[bytes]:
        with self._connect() as (connection, token):
            headers = {"Authorization": f"Bearer {token}", "Content-Type": content_type}
            if body is not None:
                headers["Content-Length"] = str(body.seek(0, io.SEEK_END))
                body.seek(0)
            connection.request("GET" if body is None else "POST", path, body, headers)
            response = connection.getresponse()
            if response.status >= 400:
                problem = json.load(response)
                # Only the owner token changes with a restart. A named token has been revoked.
                if response.status == 401 and isinstance(self._access, Node):
                    raise Refused(response.status, problem["detail"])
                raise refusal(path, response.status, problem)
            while chunk := response.read(CHUNK_BYTES):
                yield chunk
            if response.length:
                raise http.client.IncompleteRead(b"", response.length)

    @contextmanager
    def _connect(self) -> Iterator[tuple[http.client.HTTPConnection, str]]:
        try:
            node = self._access if isinstance(self._access, Node) else read_token(self._access)
            connection = http.client.HTTPConnection(node.address, timeout=RESPONSE_SECONDS_MAX, blocksize=CHUNK_BYTES)
            with closing(connection):
                node.connect(connection)
                yield connection, node.token
        except Outage:
            raise
        except UNREACHABLE as error:
            raise Outage(f"the node does not answer ({error}); check `mesh30k status`") from error


def find_access() -> Node | Path:
    """Returns a node with a named token, or the file of the owner token, whose content a restart may change."""
    named = address_of(os.environ.get("MESH30K_API", ""))
    if named and (token := os.environ.get("MESH30K_API_TOKEN", "").strip()):
        return Node(named, token)
    # `mesh30k node token use` writes this file.
    saved_file = Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share", "mesh30k/saved.token")
    try:
        return Path(find_node().get("/v1/owner")["directory"], "owner.token")
    except (OSError, Refused) as error:
        saved = read_token(saved_file) if saved_file.exists() else None
        if saved and named.replace("localhost", "127.0.0.1") in ("", saved.address.replace("localhost", "127.0.0.1")):
            return saved
        raise OSError(f"{error}; {HOW_TO_GET_ACCESS}") from error


def refusal(path: str, status: int, problem: Json) -> Exception:
    detail = problem["detail"]
    if status == 429 or (path == "/v1/tasks" and problem.get("failure_code") in ("busy", "unavailable")):
        return Busy(detail)
    if status in (401, 503) or problem["type"] == "/problems/starting":
        return Outage(detail)
    return Refused(status, detail)
