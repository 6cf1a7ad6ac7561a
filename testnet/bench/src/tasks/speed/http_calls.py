"""Times requests to a node's HTTP API, without the start of Python.

Usage: http_calls.py task COMMAND | fetch HASH | embed URL
"""

import json
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

EMPTY_BLOB = {"hash": "af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262", "size": 0}


class Api:
    """An open connection to a server."""

    def __init__(self, url: str, token: str) -> None:
        parts = urlsplit(url)
        self.prefix = parts.path
        self.headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        self.connection = HTTPConnection(parts.netloc)
        self.connection.connect()

    def call(self, path: str, body: object = None) -> bytes:
        text = None if body is None else json.dumps(body).encode()
        self.connection.request("POST" if text else "GET", self.prefix + path, text, self.headers)
        response = self.connection.getresponse()
        answer = response.read()
        if response.status >= 300:
            sys.exit(f"{path} answered {response.status}: {answer[:500]!r}")
        return answer


@contextmanager
def timed() -> Iterator[None]:
    started = time.perf_counter()
    yield
    Path(os.environ["TIME_FILE"]).write_text(str(time.perf_counter() - started))


def task(command: str) -> None:
    """Runs a command on the host, and prints its exit code."""
    api = Api(os.environ["API"], os.environ["TOKEN"])
    spec = {
        "id": os.urandom(32).hex(),
        "label": command,
        "program": {"native": {"args": [command]}},
        "parts": [{"stdin": EMPTY_BLOB}],
        "options": {"hosts": [int(os.environ["HOST_ID"])]},
    }
    with timed():
        status = json.loads(api.call("/v1/tasks", spec))
        while status["state"] in ("queued", "running"):
            status = json.loads(api.call(f"/v1/tasks/{spec['id']}?after={status['version']}&wait_ms=10000"))
    print(status["exit_code"])


def fetch(blob: str) -> None:
    """Lets the host download a blob."""
    api = Api(os.environ["HOST_API"], os.environ["HOST_TOKEN"])
    with timed():
        api.call(f"/v1/blobs/{blob}/fetch", {})


def embed(url: str) -> None:
    """Prints the embeddings of $SIZE texts."""
    api = Api(url, os.environ["TOKEN"])
    request = {"model": "embed", "input": [f"text {number}" for number in range(int(os.environ["SIZE"]))]}
    with timed():
        answer = api.call("/v1/embeddings", request)
    print([row["embedding"] for row in json.loads(answer)["data"]])


if __name__ == "__main__":
    {"task": task, "fetch": fetch, "embed": embed}[sys.argv[1]](sys.argv[2])
