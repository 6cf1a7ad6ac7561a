# An event, and one agent's part in it: prepare, wait for T, act.

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ._errors import Conflict, Fail, Refuse
from ._timing import QUIET_BEFORE_US, sleep_until, wall_us

REASON_CHARS_MAX = 120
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
    `act` changes the state, so that the path at T needs no lock.
    """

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
        self._action: Callable[[], Any] = lambda: None
        self._is_armed = False
        self._is_cancelled = False
        self._at_us = 0
        self._not_after_us = 0
        self._started_us: int | None = None
        self._reason: str | None = None
        self._timeout_reason: str | None = None
        self._task: asyncio.Task[Any] | None = None

    @property
    def is_open(self) -> bool:
        return self.is_preparing or self.state in OPEN_STATES

    def report(self) -> dict[str, Any]:
        # The state is written last and read first, so the other fields belong to it.
        report: dict[str, Any] = {"agent": self.agent, "state": self.state}
        if report["state"] != "ready" and self._started_us is not None:
            report["started_us"] = self._started_us
        if report["state"] not in OPEN_STATES and self._reason is not None:
            report["text"] = self._reason
        if self._timeout_reason is not None and report["state"] != "done":
            report.update(state="failed", text=self._timeout_reason)
        return report

    def prepare(self) -> None:
        self.is_preparing = True
        try:
            made = self._handler(self.event)
            if inspect.isawaitable(made):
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
        if inspect.isgeneratorfunction(action) or inspect.isasyncgenfunction(action):
            raise Fail("an action cannot be a generator")
        if callable(action):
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

    def arm(self, at_us: int, not_after_us: int) -> bool:
        """Returns True at most once. The caller must then run `act` or `act_async`."""
        with self._lock:
            if self.state != "ready" or self._is_armed:
                return False
            self._at_us = at_us
            self._not_after_us = not_after_us
            self._is_armed = True
            return True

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
        quiet_from_us = self._at_us - QUIET_BEFORE_US
        if wall_us() < quiet_from_us:
            sleep_until(quiet_from_us)
            # The reporting thread then sleeps through T, and does not compete for the GIL.
            self._on_change(self)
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
            self._started_us = wall_us()
            if self._started_us > self._not_after_us:
                raise Fail("the event loop was blocked until the action was too late")
            await made
        except BaseException as error:
            return self._fail(error)
        self._enter("done")

    def _start(self) -> bool:
        """Waits for T. If this returns True, the action must be the next call."""
        while (now_us := time.time_ns() // 1000) < self._at_us:
            sleep_until(self._at_us)
        if self._is_cancelled or now_us > self._not_after_us:
            self._enter("cancelled" if self._is_cancelled else "woke_late")
            return False
        self._started_us = now_us
        self.state = "started"
        self._on_change(self)
        # Waking the reporting thread can cost this one its core for milliseconds.
        self._started_us = wall_us()
        return True

    def _fail(self, error: BaseException) -> None:
        if isinstance(error, (Refuse, Conflict, Fail)):
            # The node would refuse a whole batch of reports for one lone surrogate.
            self._reason = str(error)[:REASON_CHARS_MAX].encode(errors="replace").decode()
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
        self._on_change(self)
