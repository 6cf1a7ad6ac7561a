# Batching of native jobs into tasks. A node holds few unfinished tasks, but each may have many parts.
#
# One thread collects jobs into batches, and one thread per batch submits it and follows its results. An idle
# dispatcher has no threads. A future stays pending until it has an outcome, so it can be cancelled at any time.

from __future__ import annotations

import atexit
import enum
import secrets
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from ._client import Client, Json, Outage, log
from ._errors import Refused
from ._output import CHUNK_BYTES, JobFailed, Output

# A quarter of the node's limit, which leaves room for other programs.
TASKS_MAX = 64
# A node forgets its oldest tasks when it has too many parts, so their results must be read before that.
SUBMITTED_PARTS_MAX = 10_000
BATCH_PARTS_MAX = 1_000
# A batch is submitted when no job has arrived for the first time span, or at the latest after the second.
QUIET_SECONDS = 0.05
LINGER_SECONDS_MAX = 1.0
# This is also the longest delay before a cancellation reaches the node.
POLL_MS = 1_000
UNFINISHED_AT_EXIT = "mesh30k cancels the unfinished calls, because the program ends; shutdown() waits for them"


class Repeat(Exception):
    """A reader raises this if its job has not started, and needs another program. `amend` maps the old one to that."""

    def __init__(self, amend: Callable[[Json], Json]) -> None:
        self.amend = amend


class PendingFuture(Future[Any]):
    """A future that is never in the state `running`."""

    def __init__(self) -> None:
        super().__init__()
        # `wait` and `as_completed` learn of a cancellation only through this call.
        self.add_done_callback(lambda future: future.cancelled() and future.set_running_or_notify_cancel())

    def fail(self, error: BaseException) -> None:
        with suppress(InvalidStateError):
            self.set_exception(error)

    def complete(self, compute: Callable[[], object]) -> None:
        """Sets the outcome of `compute`, unless the future is cancelled."""
        if self.cancelled():
            return
        try:
            value = compute()
        except Repeat:
            raise
        except BaseException as error:
            self.fail(error)
        else:
            with suppress(InvalidStateError):
                self.set_result(value)


@dataclass(frozen=True)
class Part:
    spec: Json
    read: Callable[[Output], object]
    future: PendingFuture
    #: Returns the part's stdin, if `spec` lacks that.
    stdin: Callable[[], bytes] | None = None


@dataclass(eq=False)
class Batch:
    """The jobs of one task. `parts` holds those without an outcome, by index."""

    label: str
    program: Json
    parts: dict[int, Part] = field(default_factory=dict)
    id: str = field(default_factory=lambda: secrets.token_hex(32))
    created_at: float = field(default_factory=time.monotonic)
    due_at: float = 0.0


class State(enum.Enum):
    OPEN = enum.auto()
    DRAINING = enum.auto()
    CANCELLED = enum.auto()


class Dispatcher:
    """Runs native jobs on `hosts`. `declined_hint` is added to the error if no host can run a job.

    The node has at most `parts_max` unfinished parts of this dispatcher at any time.
    """

    def __init__(
        self, client: Client, hosts: list[int], declined_hint: str, secrets: dict[str, str], parts_max: int | None = None
    ) -> None:
        self._parts_max = parts_max or SUBMITTED_PARTS_MAX + BATCH_PARTS_MAX
        self._client = client
        self._hosts = hosts
        self._secrets = secrets
        self._declined_hint = declined_hint
        self._changed = threading.Condition()
        self._queued: list[Batch] = []
        self._submitted: dict[Batch, int] = {}
        self._is_collecting = False
        self._state = State.OPEN
        # Several tasks may wait at once, for different reasons.
        self._reported_waits: deque[str] = deque(maxlen=TASKS_MAX)

    def check_open(self) -> None:
        if self._state is not State.OPEN:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def submit(self, label: str, program: Json, spec: Json, read: Callable[[Output], object]) -> Future[Any]:
        """Queues a `PartSpec` of a `NativeProgram`. The future gets what `read` returns or raises."""
        part = Part(spec, read, PendingFuture())
        with self._changed:
            self.check_open()
            self.enqueue(label, program, part)
        return part.future

    def enqueue(self, label: str, program: Json, part: Part) -> None:
        """Also works during a shutdown, so that an accepted job can continue in another part."""
        with self._changed:
            if self._state is State.CANCELLED:
                part.future.cancel()
                return
            with_room = (batch for batch in self._queued if len(batch.parts) < BATCH_PARTS_MAX)
            batch = next((batch for batch in with_room if batch.program == program), None)
            if batch is None:
                batch = Batch(label, program)
                self._queued.append(batch)
                self._changed.notify_all()
            batch.parts[len(batch.parts)] = part
            batch.due_at = min(time.monotonic() + QUIET_SECONDS, batch.created_at + LINGER_SECONDS_MAX)
            if not self._is_collecting:
                threading.Thread(target=self._collect, name="mesh30k-collect", daemon=True).start()
                self._is_collecting = True
                atexit.register(self._abort_at_exit)

    def _complete(self, batch: Batch, part: Part, read: Callable[[], object]) -> None:
        try:
            part.future.complete(read)
        except Repeat as repeat:
            try:
                self.enqueue(batch.label, repeat.amend(batch.program), part)
            except Exception as error:
                part.future.fail(error)

    def shutdown(self, *, wait: bool, cancel: bool) -> None:
        with self._changed:
            if self._state is not State.CANCELLED:
                self._state = State.CANCELLED if cancel else State.DRAINING
            parts = [part for batch in (*self._queued, *self._submitted) for part in batch.parts.values()]
        if cancel:
            for part in parts:
                part.future.cancel()
            self._client.stop_retrying()
        if wait:
            with self._changed:
                self._changed.wait_for(lambda: not self._is_collecting)

    def abort(self) -> None:
        """Cancels all jobs, and waits until the node has been told."""
        self.shutdown(wait=True, cancel=True)

    def _abort_at_exit(self) -> None:
        with self._changed:
            futures = [part.future for batch in (*self._queued, *self._submitted) for part in batch.parts.values()]
        if not all(future.done() for future in futures):
            log.warning(UNFINISHED_AT_EXIT)
        self.abort()

    def _collect(self) -> None:
        with self._changed:
            while self._queued or self._submitted:
                has_room = len(self._submitted) < TASKS_MAX and sum(self._submitted.values()) < SUBMITTED_PARTS_MAX
                free_parts = self._parts_max - sum(len(batch.parts) for batch in self._submitted)
                if not self._queued or not has_room or free_parts <= 0:
                    self._changed.wait()
                elif (delay := self._queued[0].due_at - time.monotonic()) > 0:
                    self._changed.wait(delay)
                else:
                    self._start(self._queued.pop(0), free_parts)
            self._is_collecting = False
            atexit.unregister(self._abort_at_exit)
            self._changed.notify_all()

    def _start(self, batch: Batch, free_parts: int) -> None:
        """Submits as many jobs as may run. The others become the next batch."""
        parts = [part for part in batch.parts.values() if not part.future.cancelled()]
        if not parts:
            return
        if rest := parts[free_parts:]:
            self._queued.insert(0, Batch(batch.label, batch.program, dict(enumerate(rest)), created_at=batch.created_at))
        batch.parts = dict(enumerate(parts[:free_parts]))
        self._submitted[batch] = len(batch.parts)
        try:
            threading.Thread(target=self._run, args=(batch,), name="mesh30k-follow", daemon=True).start()
        except RuntimeError as error:
            del self._submitted[batch]
            for part in batch.parts.values():
                part.future.fail(error)

    def _run(self, batch: Batch) -> None:
        try:
            self._client.post("/v1/tasks", {
                "id": batch.id,
                "label": batch.label,
                "program": {"native": batch.program},
                "parts": [self._spec(part) for part in batch.parts.values()],
                "options": {"hosts": self._hosts, "secrets": self._secrets},
            })
            try:
                self._follow(batch)
            finally:
                if batch.parts:
                    cancel(self._client, batch.id)
        except Exception as error:
            for part in batch.parts.values():
                part.future.fail(error)
        finally:
            with self._changed:
                del self._submitted[batch]
                self._changed.notify_all()

    def _spec(self, part: Part) -> Json:
        return part.spec if part.stdin is None else {**part.spec, "stdin": self._client.upload(part.stdin())}

    def _follow(self, batch: Batch) -> None:
        """Delivers results for as long as somebody waits for one."""
        task = f"/v1/tasks/{batch.id}"
        seen = 0
        while not all(part.future.cancelled() for part in batch.parts.values()):
            rows = self._client.get(f"{task}/results?after={seen}&wait_ms={POLL_MS}")
            seen += len(rows)
            if rows:
                self._deliver_page(batch, rows, {})
                continue
            status = self._client.get(task)
            if status["state"] in ("queued", "running"):
                self.report_wait(status["reason"])
                continue
            # A part may have ended since the last poll, and a retry or a crash of the node may have shifted the list.
            ending = status["failure"] or {"code": None, "detail": f"the task is {status['state']}"}
            self._deliver_page(batch, self._client.get(f"{task}/parts"), ending)
            if batch.parts:
                raise JobFailed(f"task {batch.id[:8]} has no results: {ending['detail']}")

    def _deliver_page(self, batch: Batch, rows: list[Json], task_failure: Json) -> None:
        evictable = []
        for row in rows:
            index = row["part"]
            if index not in batch.parts:
                continue
            if self._deliver(batch, row, row["failure"] or task_failure):
                evictable.append(index)
            with self._changed:
                del batch.parts[index]
                self._changed.notify_all()
        if evictable:
            acknowledge(self._client, batch.id, evictable)

    def _deliver(self, batch: Batch, row: Json, failure: Json) -> bool:
        """Sets the outcome of a part. Returns whether the node may now evict its output."""
        index = row["part"]
        part = batch.parts[index]
        host = "" if row["host"] is None else f" on node {row['host']}"
        origin = f"{row['name']} (task {batch.id[:8]}, part {index}{host})"
        if row["result"] is None:
            hint = f"\n{self._declined_hint}" if failure["code"] == "declined" else ""
            part.future.fail(JobFailed(f"{origin} has no result: {failure['detail']}{hint}"))
            return False
        if part.future.cancelled():
            return True
        with tempfile.SpooledTemporaryFile(CHUNK_BYTES) as archive:
            try:
                # Without `keep`, the node could evict the output before an interrupted download is repeated.
                self._client.download(f"/v1/tasks/{batch.id}/parts/{index}/output?wait_ms=60000&keep=true", archive)
            except Outage:
                raise
            except (Refused, OSError) as error:
                part.future.fail(JobFailed(f"cannot read the output of {origin}: {error}"))
                return False
            self._complete(batch, part, lambda: part.read(Output(archive, row["result"]["exit"], origin, batch.id)))
        return True

    def report_wait(self, waiting_for: str | None) -> None:
        if waiting_for is not None and waiting_for not in self._reported_waits:
            self._reported_waits.append(waiting_for)
            log.warning("mesh30k: %s", waiting_for)


def acknowledge(client: Client, task: str, parts: list[int]) -> None:
    """A failure only costs disk space, so it must not fail the other jobs."""
    try:
        client.post(f"/v1/tasks/{task}/acknowledge", {"parts": parts})
    except (Refused, Outage) as error:
        log.warning("mesh30k cannot acknowledge the results of task %s: %s", task[:8], error)


def cancel(client: Client, task: str) -> None:
    try:
        client.post(f"/v1/tasks/{task}/cancel", None)
    except (Refused, Outage) as error:
        log.warning("mesh30k cannot cancel a task: %s. Run `mesh30k task cancel %s`.", error, task[:8])
