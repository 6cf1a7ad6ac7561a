# The HTTP client for the node's API.

from __future__ import annotations

import base64
import http.client
import ipaddress
import json
import os
import struct
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ._errors import Fail, Refused

OUTPUT_BYTES_MAX = 2 << 20
ESCAPED_BYTES_MAX = 3 << 20
BODY_BYTES_MAX = 64 << 20
RETRY_PAUSE_S = 0.5
UNREACHABLE = (OSError, http.client.HTTPException)
REQUEST_ERRORS = (Refused, OSError, http.client.HTTPException)


@dataclass(frozen=True)
class Node:
    """A node's host and port, and the token to send to it."""

    address: str
    token: str = field(default="", repr=False)
    # The user who runs the node, if that is known.
    uid: int | None = None

    def connect(self, connection: http.client.HTTPConnection) -> None:
        """Connects, unless another user has taken the port of a stopped node."""
        connection.connect()
        uid = issuer_uid(self.token) if self.uid is None else self.uid
        if uid is None:
            return
        host, port = connection.sock.getpeername()[:2]
        if strangers := serving_uids(host, port) - {uid, 0, os.geteuid()}:
            raise OSError(f"user {min(strangers)} listens on the port,"
                          f" but the node belongs to user {uid}")

    def get(self, path: str) -> Any:
        return self._request("GET", path, None, 30)

    def post(self, path: str, body: object, timeout: float | None = 30) -> Any:
        data = json.dumps(body).encode()
        # The node would close the connection before its answer could be read.
        if len(data) > BODY_BYTES_MAX:
            raise Refused(413, f"the request has {len(data)} bytes;"
                               f" the limit is {BODY_BYTES_MAX}")
        return self._request("POST", path, data, timeout)

    def _request(
        self, method: str, path: str, data: bytes | None, timeout: float | None
    ) -> Any:
        connection = http.client.HTTPConnection(self.address, timeout=timeout)
        headers = {"Authorization": f"Bearer {self.token}",
                   "Content-Type": "application/json"}
        try:
            self.connect(connection)
            connection.request(method, path, data, headers)
            response = connection.getresponse()
            answer = json.load(response)
        except ValueError as error:
            reason = f"the server at {self.address} is not a mesh30k node"
            raise OSError(reason) from error
        finally:
            connection.close()
        if response.status >= 400:
            raise Refused(response.status, answer.get("detail"))
        return answer


def issuer_uid(token: str) -> int | None:
    """Returns the user who runs the token's node. A token ends with that user's id."""
    _, separator, uid = token.rpartition("_u")
    return int(uid) if separator and uid.isdecimal() else None


def is_transient(error: Exception) -> bool:
    """Returns whether a failed request may succeed if it is repeated."""
    return not isinstance(error, Refused) or error.status == 429 or error.status >= 500


def resident_node() -> Node | None:
    """Returns the node if `mesh30k agent attach --resident` has started this program."""
    if "MESH30K_WORK_TOKEN" not in os.environ:
        return None
    return Node(address_of(os.environ["MESH30K_API"]), os.environ["MESH30K_WORK_TOKEN"])


def find_node() -> Node:
    """Returns the local node, with its owner token."""
    named = os.environ.get("MESH30K_API")
    for url in [named] if named else local_addresses():
        try:
            folder = Node(address_of(url)).get("/v1/owner")["directory"]
        except UNREACHABLE:
            continue
        # The reply may name another node's directory, so use the token's address.
        return read_token(Path(folder, "owner.token"))
    raise OSError("no node is running; start one with `mesh30k join` or"
                  " `mesh30k testnet up`, or set MESH30K_API")


def read_token(file: Path) -> Node:
    """Reads the owner token, or the token that `mesh30k node token use` has saved."""
    with file.open() as opened:
        metadata = os.fstat(opened.fileno())
        content = json.load(opened)
    # An impostor can name a file of its own, which it must let others read.
    if metadata.st_uid not in (os.geteuid(), 0) and metadata.st_mode & 0o044:
        raise OSError(f"{file} belongs to user {metadata.st_uid}, and is not private")
    uid = content.get("uid", metadata.st_uid)
    return Node(address_of(content["api"]), content["token"], uid)


def serving_uids(host: str, port: int) -> set[int]:
    """Returns the users of the sockets at a loopback address. Only Linux tells."""
    wanted = ipaddress.ip_address(host)
    uids = set()
    for name in ("tcp", "tcp6") if wanted.is_loopback else ():
        with suppress(FileNotFoundError), open(f"/proc/self/net/{name}") as table:
            for row in map(str.split, table):
                digits, _, local_port = row[1].partition(":")
                if local_port != f"{port:04X}":
                    continue
                words = struct.iter_unpack(">I", bytes.fromhex(digits))
                packed = b"".join(struct.pack("=I", *word) for word in words)
                local = ipaddress.ip_address(packed)
                local = getattr(local, "ipv4_mapped", None) or local
                if local == wanted or local.is_unspecified:
                    uids.add(int(row[7]))
                # Listeners come first. The rest reveal a server that has closed its own.
                if local == wanted and row[3] == "0A":
                    return uids
    return uids


def local_addresses() -> list[str]:
    """Returns the API addresses of the local testnet and of this machine's nodes."""
    data = os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share"
    testnet = Path(data, "mesh30k/testnet.json")
    known = [json.loads(testnet.read_text())] if testnet.exists() else []
    records = []
    for file in Path(data, "mesh30k/joined.d").glob("*.json"):
        with suppress(FileNotFoundError):
            records.append(json.loads(file.read_text()))
    own = sorted(filter(is_local, records), key=lambda record: -record["sequence"])
    known += [record for record in own if not record["is_temporary"]][:1]
    known += [record for record in own if record["is_temporary"]]
    return [record["api"] for record in known]


def is_local(record: dict[str, Any]) -> bool:
    """Returns whether a node was started here. Machines may share a home directory."""
    here = {}
    with suppress(OSError):
        here["network_namespace"] = os.readlink("/proc/self/ns/net")
        here["boot_id"] = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return all(record["machine"][key] in (None, here[key]) for key in here)


def address_of(url: str) -> str:
    return url.split("://")[-1].rstrip("/")


def pack_output(output: object) -> dict[str, str]:
    """Returns the JSON field for an output: text if it fits, and otherwise Base64."""
    value = output if isinstance(output, (str, bytes, bytearray)) else json.dumps(output)
    data = value.encode() if isinstance(value, str) else value
    if len(data) > OUTPUT_BYTES_MAX:
        raise Fail(f"the output has {len(data)} bytes; the limit is {OUTPUT_BYTES_MAX}")
    if isinstance(value, str) and len(json.dumps(value)) <= ESCAPED_BYTES_MAX:
        return {"output": value}
    return {"output_base64": base64.b64encode(data).decode()}


def unpack_field(body: dict[str, Any], name: str) -> bytes:
    """Returns the bytes in the field `name` or in its Base64 variant."""
    if name in body:
        return str(body[name]).encode()
    return base64.b64decode(body[f"{name}_base64"])


def pack_content(content: str | bytes) -> dict[str, str]:
    if isinstance(content, str):
        return {"text": content}
    return {"base64": base64.b64encode(content).decode()}


def unpack_content(content: dict[str, str]) -> bytes:
    if "text" in content:
        return content["text"].encode()
    return base64.b64decode(content["base64"])
