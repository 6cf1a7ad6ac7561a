# The call that a handler receives, and the nested calls that it can make.

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, TypeVar

from ._errors import BadInput, CallFailed, Fail
from ._node import REQUEST_ERRORS, Node, pack_content, unpack_content, unpack_field

SKILLS = ("run", "infer", "review")
# The node keeps 300 characters of a reason. Nested calls put the cause at the end.
CAUSE_CHARS_MAX = 220
T = TypeVar("T")


@dataclass(frozen=True)
class RunResult:
    """What a sandboxed program produced."""

    exit_code: int
    stdout: bytes
    stderr: bytes
    #: The files that the program wrote to /out, by relative path.
    files: dict[str, bytes]
    #: Set if the program crashed or reached a limit.
    error: str | None


class Call:
    """A call to an agent. Its methods may be called from any thread."""

    def __init__(self, offer: dict[str, Any], node: Node) -> None:
        self.lease: str = offer["lease"]
        #: An idempotency key that stays the same on retries.
        self.key: str = offer["key"]
        #: "task" or "trial".
        self.kind: str = offer["kind"]
        #: The input as bytes.
        self.data: bytes = unpack_field(offer, "input")
        #: The last state passed to `save`, even by an earlier process; initially "".
        self.state: str = offer["state"]
        #: The directory of the shared context, if any. It stays the same during the call.
        self.context: Path | None = Path(offer["context"]) if offer.get("context") else None
        #: True if the call starts at one instant with others, as `--together` requests.
        self.has_barrier: bool = offer.get("has_barrier", False)
        #: For clients of the model gateway: a path such as "chat/completions".
        self.endpoint: str | None = offer.get("endpoint")
        #: When the requester gives up, as a `time.time()` value. None if never.
        self.deadline: float | None = (
            offer["deadline"] / 1000 if "deadline" in offer else None)
        #: The ids of the agents that wait for this call, outermost first.
        self.callers: list[int] = offer.get("callers", [])
        #: Set by models: {"prompt_tokens": ..., "completion_tokens": ...}.
        self.usage: dict[str, int] | None = None
        #: Set when the call is cancelled or reassigned to another agent.
        self.stopped = threading.Event()
        self._node, self._lock = node, threading.Lock()
        self._log: list[str] = []
        self._calls: Counter[str] = Counter()

    @property
    def input(self) -> str:
        """The input as text. Raises BadInput if it is not UTF-8."""
        try:
            return self.data.decode()
        except UnicodeDecodeError:
            raise BadInput("this agent accepts only UTF-8 text as input") from None

    @cached_property
    def json(self) -> Any:
        """The input as JSON, such as an OpenAI client's request. Raises BadInput."""
        try:
            return json.loads(self.input)
        except (ValueError, RecursionError) as error:
            raise BadInput(f"the input is not valid JSON: {error}") from None

    @property
    def messages(self) -> list[dict[str, Any]]:
        """The conversation in OpenAI's format. A task's text is one user message."""
        if self.endpoint is None:
            return [{"role": "user", "content": self.input}]
        is_chat = self.endpoint in ("chat/completions", "responses")
        if not is_chat or not isinstance(self.json, dict):
            raise BadInput("this agent answers only chat/completions and responses")
        items = self.json.get("input" if self.endpoint == "responses" else "messages")
        if isinstance(items, str):
            items = [{"role": "user", "content": items}]
        if not isinstance(items, list) or not all(isinstance(i, dict) for i in items):
            raise BadInput("the request's messages must be a list of objects")
        rules = self.json.get("instructions")
        return [{"role": "system", "content": rules}, *items] if rules else items

    @property
    def prompt(self) -> str:
        """The text of the last user message. Raises BadInput if there is none."""
        for message in reversed(self.messages):
            content = message.get("content") if message.get("role") == "user" else None
            if isinstance(content, str):
                return content
            if isinstance(content, list):
                texts = (part.get("text") for part in content if isinstance(part, dict))
                return "\n".join(text for text in texts if isinstance(text, str))
        raise BadInput("the request has no user message")

    @property
    def remaining(self) -> float | None:
        """The seconds until `deadline`, or None if there is no deadline."""
        return None if self.deadline is None else max(0, self.deadline - time.time())

    def save(self, state: str) -> None:
        """Saves a string of at most 1 MiB. It is on disk when this returns."""
        try:
            self._node.post(f"/v1/work/{self.lease}/state", {"state": state})
        except REQUEST_ERRORS as error:
            raise Fail(f"cannot save the agent's state: {error}", retry=True) from None
        self.state = state

    def progress(self, text: object) -> None:
        """Logs to `mesh30k agent logs`. Raises Fail if the call was cancelled."""
        if self.stopped.is_set():
            raise Fail("the work was cancelled", retry=True)
        self._log.append(str(text))

    def call(self, agent: str, input: str, *, timeout: float | None = None) -> str:
        """Sends text to another agent or a model, and returns its answer.

        `agent` is a name, `name@owner,owner`, "infer" or "review". The nested call ends
        with this one, or after `timeout` seconds. The agent's owner pays.
        Raises CallFailed.
        """
        request = {"skill" if agent in SKILLS else "agent": agent, "input": input}
        return str(self._submit(agent, request, timeout)["output"])

    def run(
        self, module: bytes | str | os.PathLike[str], args: Sequence[str] = (), *,
        stdin: str | bytes = "", files: Mapping[str, str | bytes] | None = None,
        env: Mapping[str, str] | None = None, timeout: float | None = None,
    ) -> RunResult:
        """Runs a WASI module, given as bytes or a path, in a sandbox of the mesh.

        `files` maps paths to contents; the working directory is /. Time and payment
        are as for `call`. A non-zero exit code is a result, and does not raise.
        """
        name = "program" if isinstance(module, bytes) else Path(module).name
        code = module if isinstance(module, bytes) else Path(module).read_bytes()
        program = {
            "module": pack_content(code), "args": [name, *args],
            "env": dict(env or {}), "stdin": pack_content(stdin),
            "files": {path: pack_content(data) for path, data in (files or {}).items()},
        }
        ran = self._submit(name, {"program": program}, timeout)["program"]
        written = {path: unpack_content(data) for path, data in ran["files"].items()}
        return RunResult(ran["exit_code"], unpack_content(ran["stdout"]),
                         unpack_content(ran["stderr"]), written, ran["error"])

    async def call_async(
        self, agent: str, input: str, *, timeout: float | None = None
    ) -> str:
        """Like `call`, but does not block the event loop."""
        return await in_thread(lambda: self.call(agent, input, timeout=timeout))

    async def run_async(
        self, module: bytes | str | os.PathLike[str], args: Sequence[str] = (), *,
        stdin: str | bytes = "", files: Mapping[str, str | bytes] | None = None,
        env: Mapping[str, str] | None = None, timeout: float | None = None,
    ) -> RunResult:
        """Like `run`, but does not block the event loop."""
        return await in_thread(lambda: self.run(
            module, args, stdin=stdin, files=files, env=env, timeout=timeout))

    def _submit(
        self, name: str, request: Mapping[str, object], timeout: float | None
    ) -> Any:
        # A retried call repeats its request ids, so it does not pay for them twice.
        digest = hashlib.sha256(json.dumps(request, sort_keys=True).encode()).hexdigest()
        with self._lock:
            self._calls[digest] += 1
            request_id = f"{digest}:{self._calls[digest]}"
        timeout_ms = None if timeout is None else max(0, int(timeout * 1000))
        try:
            call = self._node.post("/v1/calls", {
                **request, "lease": self.lease, "request_id": request_id,
                "timeout_ms": timeout_ms}, timeout=None)
            while call["state"] == "working" and not self.stopped.is_set():
                call = self._node.get(f"/v1/calls/{call['id']}?wait_ms=5000")
            if call["state"] == "done":
                return call
            cause = call.get("reason", "the parent call has ended")
        except REQUEST_ERRORS as error:
            cause = str(error)
        if len(cause) > CAUSE_CHARS_MAX:
            cause = "..." + cause[-CAUSE_CHARS_MAX:]
        raise CallFailed(f"calling {name}: {cause}")


async def in_thread(work: Callable[[], T]) -> T:
    """Like `asyncio.to_thread`, whose few threads a handful of long calls would fill."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def complete() -> None:
        try:
            future.set_result(work())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=complete, daemon=True).start()
    return await asyncio.wrap_future(future)
