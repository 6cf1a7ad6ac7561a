# An event, and one agent's part in it: prepare, wait for T, act.

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from time import time_ns
from types import FunctionType
from typing import Any

from ._errors import Conflict, Fail, Refuse
from ._timing import sleep_until

REASON_BYTES_MAX = 120
RESUMABLE_FLAGS = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
OPEN_STATES = ("preparing", "ready", "started")


@dataclass(frozen=True)
class Event:
    """What an event handler receives before the target time T."""

    #: The id that `mesh30k event show` accepts.
    id: str
    #: The payload as bytes.
    data: bytes
    #: T by this machine's clock, in microseconds since the Unix epoch.
    at_us: int
    #: The directory of the shared context, if there is one.
    context: Path | None

    @property
    def text(self) -> str:
        """The payload as text. Raises Refuse if it is not UTF-8."""
        try:
            return self.data.decode()
        except UnicodeDecodeError:
            raise Refuse("this agent accepts only UTF-8 text as payload") from None


class Participant:
    """One agent's part in one event. It calls `on_change` when it has news.

    Until `arm`, a lock orders the changes of state. After it, only the caller of
    `act` changes the state, so that the path at T needs no lock. From `arm` until
    `unmute` it keeps its news, so that the path at T wakes no other thread.
    """

    __slots__ = (
        "_action", "_at_ns", "_handler", "_is_armed", "_is_cancelled", "_is_muted", "_lock",
        "_loop", "_not_after_ns", "_on_change", "_reason", "_started_ns", "_task",
        "_timeout_reason", "agent", "error", "event", "is_async", "is_preparing", "state",
    )

    def __init__(
        self, agent: int, event: Event, handler: Callable[[Event], object],
        loop: asyncio.AbstractEventLoop, on_change: Callable[[Participant], None],
    ) -> None:
        self.agent = agent
        self.event = event
        self.state = "preparing"
        self.is_async = False
        #: True until the handler returns, which may be long after a cancellation.
        self.is_preparing = False
        #: An unexpected exception whose traceback has not been printed yet.
        self.error: BaseException | None = None
        self._handler = handler
        self._loop = loop
        self._on_change = on_change
        self._lock = threading.Lock()
        self._action: Callable[[], Any] = do_nothing
        self._is_armed = False
        self._is_cancelled = False
        self._is_muted = False
        self._at_ns = 0
        self._not_after_ns = 0
        self._started_ns: int | None = None
        self._reason: str | None = None
        self._timeout_reason: str | None = None
        self._task: asyncio.Task[Any] | None = None

    @property
    def is_open(self) -> bool:
        return self.is_preparing or self.state in OPEN_STATES

    def report(self) -> dict[str, Any]:
        # The state is written last and read first, so the other fields belong to it.
        state = self.state
        report: dict[str, Any] = {"event": self.event.id, "agent": self.agent, "state": state}
        if state != "ready" and self._started_ns is not None:
            report["started_us"] = self._started_ns // 1000
        if self._reason is not None and state not in OPEN_STATES:
            report["text"] = self._reason
        if self._timeout_reason is not None and state != "done":
            report.update(state="failed", text=self._timeout_reason)
        return report

    def prepare(self) -> None:
        self.is_preparing = True
        try:
            made = self._handler(self.event)
            if not is_plain_function(made) and inspect.isawaitable(made):
                asyncio.run_coroutine_threadsafe(self._prepare_async(made), self._loop)
            else:
                self._accept(made)
        except BaseException as error:
            self.decline(error)

    async def _prepare_async(self, made: Awaitable[object]) -> None:
        try:
            self._accept(await made)
        except BaseException as error:
            self.decline(error)

    def _accept(self, action: object) -> None:
        if is_plain_function(action):
            self._action = action  # type: ignore[assignment]
        elif inspect.isgeneratorfunction(action) or inspect.isasyncgenfunction(action):
            raise Fail("an action cannot be a generator")
        elif callable(action):
            self._action = action
            self.is_async = inspect.iscoroutinefunction(action)
        elif action is None and self.event.context is None:
            raise Fail("the event handler returned None; it must return the function to call at T")
        elif action is not None:
            raise Fail(f"the event handler returned a {type(action).__name__};"
                       " it must return the function to call at T")
        with self._lock:
            self.is_preparing = False
            if self.state == "preparing":
                self._enter("ready")

    def decline(self, error: BaseException) -> None:
        with self._lock:
            self.is_preparing = False
            if self.state == "preparing":
                self._fail(error)

    def arm(self, at_ns: int, not_after_ns: int) -> bool:
        """Returns True at most once. The caller must then run `act` or `act_async`, and `unmute`."""
        with self._lock:
            if self.state != "ready" or self._is_armed:
                return False
            self._at_ns = at_ns
            self._not_after_ns = not_after_ns
            self._is_armed = True
            self._is_muted = True
            return True

    def unmute(self) -> None:
        # `act` writes the state before it reads the flag, so one of the two sees the change.
        self._is_muted = False
        if self.state != "ready":
            self._on_change(self)

    def cancel(self) -> None:
        """Prevents the action, unless it has started."""
        self._is_cancelled = True
        self.give_up("cancelled")

    def give_up(self, state: str) -> None:
        """Ends in `state`, unless the participant is armed or has ended."""
        with self._lock:
            if not self._is_armed and self.state in OPEN_STATES:
                self._enter(state)

    def time_out(self, timeout_s: float) -> None:
        """Fails a running action. It stays open until it returns, which bounds the threads."""
        if self.state != "started" or self._timeout_reason is not None:
            return
        self._timeout_reason = f"the action did not end within {timeout_s:g} s (action_timeout_s)"
        self._on_change(self)
        if self._task is not None:
            self._loop.call_soon_threadsafe(self._task.cancel)

    def act(self) -> None:
        if not self._start():
            return
        try:
            made = self._action()
        except BaseException as error:
            return self._fail(error)
        if made is not None and inspect.isawaitable(made):
            asyncio.run_coroutine_threadsafe(self._finish_async(made), self._loop)
        else:
            self._enter("done")

    async def act_async(self, is_time: asyncio.Event) -> None:
        self._task = asyncio.current_task()
        await is_time.wait()
        if self._start():
            try:
                await self._action()
            except BaseException as error:
                return self._fail(error)
            self._enter("done")

    async def _finish_async(self, made: Awaitable[object]) -> None:
        """Runs the coroutine that a plain action, such as a lambda, has returned."""
        self._task = asyncio.current_task()
        try:
            self._started_ns = time_ns()
            if self._started_ns > self._not_after_ns:
                raise Fail("the event loop was blocked until the action was too late")
            await made
        except BaseException as error:
            return self._fail(error)
        self._enter("done")

    def _start(self) -> bool:
        """Waits for T. If this returns True, the action must be the next call."""
        while (now_ns := time_ns()) < self._at_ns:
            sleep_until(self._at_ns // 1000)
        if self._is_cancelled or now_ns > self._not_after_ns:
            self._enter("cancelled" if self._is_cancelled else "woke_late")
            return False
        self._started_ns = now_ns
        self.state = "started"
        if not self._is_muted:
            self._on_change(self)
            # Waking the reporting thread can cost this one its core for milliseconds.
            self._started_ns = time_ns()
        return True

    def _fail(self, error: BaseException) -> None:
        if isinstance(error, (Refuse, Conflict, Fail)):
            # The node would refuse a whole batch of reports for one lone surrogate.
            reason = str(error).encode(errors="replace")
            self._reason = reason[:REASON_BYTES_MAX].decode(errors="ignore")
        else:
            self._reason = f"the agent raised {type(error).__name__}"
            self.error = error
        if isinstance(error, Conflict):
            self._enter("conflict")
        else:
            is_refusal = isinstance(error, Refuse) and not self._is_armed
            self._enter("refused" if is_refusal else "failed")

    def _enter(self, state: str) -> None:
        self.state = state
        if not self._is_muted:
            self._on_change(self)


def do_nothing() -> None:
    """The action of an agent that only switches its context."""


def is_plain_function(value: object) -> bool:
    """Recognises the usual kind of action, ten times faster than `inspect` does."""
    return type(value) is FunctionType and not value.__code__.co_flags & RESUMABLE_FLAGS
