# The task of one worker, as the node's API shows it. One thread uses it, and any may abandon it.

from __future__ import annotations

import secrets
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ._client import Busy, Client, Json, Outage
from ._dispatcher import acknowledge, cancel
from ._errors import Refused
from ._messages import SECRET_BYTES
from ._node import unpack_content
from ._output import CHUNK_BYTES, Output
from ._tunnel import Tunnel
from ._worker import SERVE

# The pauses between attempts to connect. The host also waits for a worker that is starting.
PAUSE_MS_MIN = 2
STARTING_PAUSE_MS_MAX = 250
PAUSE_MS_MAX = 1_000
# After this time, the user learns why a worker has not started.
START_SECONDS_MAX = 1.0
# A call starts again once its host has been unreachable for this long, plus twice the time that the call had run.
UNREACHABLE_MS_MIN = 3_000
# A frozen worker ends only after the thaw, and nobody needs to wait for that.
ENDING_MS_MAX = 5_000
HOST_WARNING = "mesh30k: warning: "


class WorkerTask:
    def __init__(self, client: Client, report_wait: Callable[[str | None, bool], None]) -> None:
        """`report_wait` gets what the task waits for, and whether the worker is connected."""
        self.id = secrets.token_hex(32)
        #: Once the task has ended: its part, and whether somebody has cancelled it.
        self.row: Json | None = None
        self.was_cancelled = False
        self._client = client
        self._report_wait = report_wait
        self._path = f"/v1/tasks/{self.id}"
        self._secret = secrets.token_bytes(SECRET_BYTES)
        self._host: int | None = None
        self._abandoned = threading.Event()
        self._submitted_at: float | None = None

    @property
    def is_abandoned(self) -> bool:
        return self._abandoned.is_set()

    def abandon(self) -> None:
        self._abandoned.set()

    def origin(self, name: str) -> str:
        host = "" if self._host is None else f" on node {self._host}"
        return f"{name} (task {self.id[:8]}, part 0{host})"

    def submit(self, label: str, program: Json, options: Json) -> None:
        """The worker applies the time limit to each call, so its job has none."""
        resources = dict(program["resources"])
        limit_ms = resources.pop("time_ms", "inf")
        part = {"name": "worker", "stdin": self._client.upload(self._secret), "args": [SERVE, str(limit_ms)]}
        native = {**program, "resources": resources}
        self._client.post("/v1/tasks", {"id": self.id, "label": label, "program": {"native": native}, "parts": [part], "options": options})
        self._submitted_at = time.monotonic()

    def connect(self, lost_seconds: float | None) -> Tunnel | None:
        """Returns None once the task has ended or is abandoned. Raises Refused if no tunnel is possible.

        `lost_seconds` is for how long a call had run when its tunnel was lost. A worker takes only one connection, so this
        then succeeds only if the node starts the job again. It also returns None if the host stays unreachable for so long
        that the call had better start again.
        """
        was_lost = lost_seconds is not None
        pause_ms = PAUSE_MS_MAX if was_lost else PAUSE_MS_MIN
        unreachable_ms = 0
        refusal = None
        while not self.is_abandoned and not self._has_ended(pause_ms):
            if refusal is not None:
                raise refusal
            if lost_seconds is not None and unreachable_ms > UNREACHABLE_MS_MIN + 2_000 * lost_seconds:
                return None

            try:
                tunnel = Tunnel(self._client.open_tunnel(f"{self._path}/parts/0/tunnel", "worker"), self._report_suspension)
            except Outage as outage:
                unreachable_ms = 0 if isinstance(outage, Busy) else unreachable_ms + pause_ms
                pause_ms = min(2 * pause_ms, PAUSE_MS_MAX if was_lost else STARTING_PAUSE_MS_MAX)
            except Refused as error:
                # The part may just have ended.
                refusal = error
                pause_ms = PAUSE_MS_MAX
            else:
                tunnel.send([self._secret])
                return tunnel
        return None

    def find_host(self) -> None:
        self._host = self._client.get(f"{self._path}/parts")[0]["host"]

    def finish(self) -> list[str]:
        """Waits for a worker that was told to end. Returns the warnings of its host."""
        if not self._has_ended(ENDING_MS_MAX) or not self._has_result():
            return []
        stderr = unpack_content(self._client.get(f"{self._path}/parts/0/log?stream=stderr")["data"])
        return [line for line in stderr.decode(errors="replace").splitlines() if line.startswith(HOST_WARNING)]

    @contextmanager
    def output(self, origin: str) -> Iterator[Output | None]:
        if self.row is None or not self._has_result():
            yield None
            return
        with tempfile.SpooledTemporaryFile(CHUNK_BYTES) as archive:
            self._client.download(f"{self._path}/parts/0/output?wait_ms=60000&keep=true", archive)
            yield Output(archive, self.row["result"]["exit"], origin, self.id)

    def release(self, *, is_ending: bool) -> None:
        """Lets the node evict the output, or cancels a task that would not end by itself."""
        if self._has_result():
            acknowledge(self._client, self.id, [0])
        elif self._submitted_at is not None and self.row is None and not is_ending:
            cancel(self._client, self.id)

    def _report_suspension(self) -> None:
        self._report_wait(self._client.get(self._path)["reason"], True)

    def _has_result(self) -> bool:
        return self.row is not None and self.row["result"] is not None

    def _has_ended(self, wait_ms: int) -> bool:
        rows = self._client.get(f"{self._path}/results?after=0&wait_ms={wait_ms}")
        is_starting = time.monotonic() < (self._submitted_at or 0) + START_SECONDS_MAX
        if not rows and is_starting and wait_ms < PAUSE_MS_MAX:
            return False
        status = self._client.get(self._path)
        if not rows and status["state"] in ("queued", "running"):
            self._report_wait(status["reason"], False)
            return False

        [self.row] = rows or self._client.get(f"{self._path}/parts")
        self.was_cancelled = status["state"] == "cancelled" or self.row["status"] == "stopped"
        return True
