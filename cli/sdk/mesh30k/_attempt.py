# Runs a handler on one call: renews the lease, streams the output, reports the end.

from __future__ import annotations

import asyncio
import inspect
import queue
import sys
import threading
import time
import traceback
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import wait
from functools import partial
from typing import Any

from ._errors import BadInput, Fail, Refused
from ._call import Call, in_thread
from ._node import REQUEST_ERRORS, RETRY_PAUSE_S, Node, is_transient, pack_output
from ._timing import QUIET_AFTER_US, sleep_until, spawn, wall_us

LEASE_MS = 15_000
BEAT_EVERY_S = 0.5
CANCEL_CHECK_S = 0.1
LOG_CHARS_MAX = 8192


def start_loop() -> asyncio.AbstractEventLoop:
    """Starts the loop that all handlers share, so that they can share clients and locks."""
    loop = asyncio.new_event_loop()
    spawn(loop.run_forever)
    return loop


def print_trace(error: BaseException) -> str:
    """Prints and returns a traceback. It is for the owner only, not for the requester."""
    trace = "".join(traceback.format_exception(type(error), error, error.__traceback__))
    # It may quote untrusted input, so strip control characters.
    trace = "".join(c if c.isprintable() or c == "\n" else " " for c in trace[-LOG_CHARS_MAX:])
    sys.stderr.write(trace)
    return trace


class Attempt:
    """One attempt to answer a call. `loop` runs the coroutines of all the agent's calls."""

    def __init__(self, call: Call, node: Node, loop: asyncio.AbstractEventLoop) -> None:
        self._call, self._node, self._loop = call, node, loop
        self._has_streamed = False
        self._start_reporter: threading.Thread | None = None

    def run(self, handler: Callable[[Call], object]) -> None:
        """Runs a handler that returns the output."""
        # Renew the lease on a separate thread, so a busy worker does not look dead.
        threading.Thread(target=self._renew, daemon=True).start()
        try:
            self._work(handler)
        finally:
            self._call.stopped.set()

    def _work(self, handler: Callable[[Call], object]) -> None:
        try:
            if self._call.has_barrier:
                self._await_start()
            output = self._finish(handler(self._call))
            verb, body = "done", {**pack_output(output), "usage": self._call.usage}
        except (Exception, SystemExit) as error:
            verb, body = self._failure(error)
        if self._start_reporter:
            self._start_reporter.join()
        if self._call._log:
            self._beat()
        try:
            self._post(verb, body)
        except (Refused, ConnectionError) as error:
            self._post("fail", {"reason": f"the node did not accept the result: {error}"})

    def _failure(self, error: BaseException) -> tuple[str, dict[str, Any]]:
        """Returns the request that reports `error`."""
        if isinstance(error, BadInput) and self._call.endpoint and not self._has_streamed:
            self._post("chunk", {"head": {"status": 400, "format": "text"}, "output": ""})
            return "done", pack_output(str(error))
        if isinstance(error, Fail):
            return "fail", {"reason": str(error), "retry": error.retry,
                            "exit_code": error.exit_code}
        self._call._log.append(print_trace(error))
        # Without `retry`, an input that makes the handler raise cannot harm the agent.
        return "fail", {"reason": f"the agent raised {type(error).__name__}"}

    def _finish(self, made: object) -> object:
        """Runs a coroutine or generator to its end. Returns the remaining output."""
        if inspect.isawaitable(made) or isinstance(made, AsyncIterator):
            made = self._await(made)
        if not isinstance(made, Iterator):
            return made
        try:
            for part in made:
                self._send(part)
        finally:
            if inspect.isgenerator(made):
                made.close()
        return ""

    def _await(self, made: object) -> object:
        future = asyncio.run_coroutine_threadsafe(self._finish_async(made), self._loop)
        while not wait([future], CANCEL_CHECK_S).done:
            if self._call.stopped.is_set() and future.cancel():
                raise Fail("the work was cancelled", retry=True)
        return future.result()

    async def _finish_async(self, made: object) -> object:
        try:
            if inspect.isawaitable(made):
                made = await made
            if not isinstance(made, AsyncIterator):
                return made
            async for part in made:
                await in_thread(partial(self._send, part))
            return ""
        except (SystemExit, asyncio.CancelledError) as error:
            # SystemExit would stop the loop, and with it the other calls.
            raise RuntimeError(f"the handler ended with {error!r}") from error
        finally:
            if inspect.isasyncgen(made):
                await made.aclose()

    def _send(self, part: object) -> None:
        body = pack_output(part)
        self._has_streamed = True
        try:
            # The node answers once the requester has room for more.
            self._post("chunk", body, timeout=None)
        except REQUEST_ERRORS as error:
            is_lost = not isinstance(error, Refused)
            raise Fail(f"the node did not accept the output: {error}", is_lost) from None

    def _await_start(self) -> None:
        """Says that the call is ready, and returns at T. Raises if it must not start."""
        window = None
        while window is None:
            window = self._post_patiently("ready?wait_ms=5000", {})
        start: queue.SimpleQueue[int | None] = queue.SimpleQueue()
        self._start_reporter = threading.Thread(
            target=self._report_start, args=(window["at_us"], start), daemon=True)
        self._start_reporter.start()
        sleep_until(window["at_us"])
        now_us = wall_us()
        if self._call.stopped.is_set():
            start.put(None)
            raise Fail("the work was cancelled", retry=True)
        if now_us > window["not_after_us"]:
            start.put(None)
            late_ms = (now_us - window["at_us"]) // 1000
            raise Fail(f"the agent woke {late_ms} ms late, and did not start", retry=True)
        start.put(now_us)

    def _report_start(self, at_us: int, start: queue.SimpleQueue[int | None]) -> None:
        sleep_until(at_us + QUIET_AFTER_US)
        if (started_us := start.get()) is not None:
            try:
                self._post_patiently("started", {"started_us": started_us})
            except Fail as error:
                self._call._log.append(f"cannot report the start: {error}")

    def _post_patiently(self, verb: str, body: object) -> Any:
        """Repeats an idempotent request while the lease lasts."""
        while not self._call.stopped.is_set():
            try:
                return self._post(verb, body)
            except REQUEST_ERRORS as error:
                if not is_transient(error):
                    raise Fail(str(error), retry=True) from None
                self._call.stopped.wait(RETRY_PAUSE_S)
        raise Fail("the work was cancelled", retry=True)

    def _renew(self) -> None:
        renewed = time.monotonic()
        while not self._call.stopped.wait(BEAT_EVERY_S):
            if self._beat():
                renewed = time.monotonic()
            elif time.monotonic() - renewed >= LEASE_MS / 1000:
                self._call.stopped.set()

    def _beat(self) -> bool:
        lines, self._call._log = self._call._log, []
        try:
            self._post("heartbeat", {"log": "\n".join(lines)[-LOG_CHARS_MAX:]}, timeout=5)
            return True
        except REQUEST_ERRORS as error:
            if isinstance(error, Refused) and error.status in (401, 409):
                self._call.stopped.set()
            return False

    def _post(self, verb: str, body: object, timeout: float | None = 30) -> Any:
        return self._node.post(f"/v1/work/{self._call.lease}/{verb}", body, timeout)
