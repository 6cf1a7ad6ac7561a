# The client of the event protocol. One listener serves all the agents of a token.

from __future__ import annotations

import asyncio
import queue
import secrets
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ._attempt import print_trace
from ._errors import Refuse, Refused
from ._event import Event, Participant
from ._node import REQUEST_ERRORS, RETRY_PAUSE_S, Node, is_transient, unpack_field
from ._timing import QUIET_BEFORE_US, QUIET_TIMES, SLEEP_MAX_S, Burst, spawn, wall_us

OPEN_EVENTS_MAX = 16
ACTION_TIMEOUT_S = 600.0
TIMEOUT_CHECK_S = 0.25
# With the longest reasons, this many reports stay below the node's limit of 4 MiB.
REPORTS_PER_REQUEST_MAX = 4_096
# Reports wait at most this long for the handlers that have not begun, to share a request with theirs.
REPORT_LINGER_S = 0.025
REPORT_PATIENCE_S = 60
PREPARE_CHECK_US = 5_000
ACTION_CHECK_US = 1_000
# An event is remembered until this long after T, so that a repeated notice is ignored.
REMEMBER_US = 5_000_000


@dataclass
class Round:
    """The participants of one event, by agent id."""

    at_us: int
    participants: dict[int, Participant] = field(default_factory=dict)
    actions: Burst = field(default_factory=lambda: Burst(ACTION_CHECK_US))

    def open_participants(self) -> list[Participant]:
        return [it for it in self.participants.values() if it.is_open]


class Listener:
    """Polls for notices on one thread, and sends reports on another."""

    def __init__(
        self, node: Node, handlers: Mapping[int, Callable[[Event], object]],
        loop: asyncio.AbstractEventLoop, detached: threading.Event,
    ) -> None:
        self._node = node
        self._handlers = handlers
        self._loop = loop
        self._detached = detached
        self._session = secrets.token_hex(16)
        self._lock = threading.Lock()
        self._rounds: dict[str, Round] = {}
        self._preparations = Burst(PREPARE_CHECK_US)
        self._changed: queue.SimpleQueue[Participant] = queue.SimpleQueue()
        # Held while a batch of changes is queued, so that one request takes all of them.
        self._batching = threading.Lock()

    def start(self, action_timeout_s: float = ACTION_TIMEOUT_S) -> None:
        spawn(self._poll)
        spawn(self._report)
        spawn(lambda: self._watch(action_timeout_s))

    def stop(self) -> None:
        """Cancels every action that has not started."""
        self._detached.set()
        with self._lock:
            for known in self._rounds.values():
                for participant in known.participants.values():
                    participant.cancel()

    def _watch(self, timeout_s: float) -> None:
        """Has its own thread, because a hung action may block the event loop."""
        while not self._detached.wait(TIMEOUT_CHECK_S):
            QUIET_TIMES.wait()
            with self._lock:
                for known in self._rounds.values():
                    if wall_us() > known.at_us + timeout_s * 1e6:
                        for participant in known.participants.values():
                            participant.time_out(timeout_s)

    def _poll(self) -> None:
        after = 0
        try:
            while not self._detached.is_set():
                try:
                    asked = {"session": self._session, "after": after}
                    answer = self._node.post("/v1/work/events/next?wait_ms=25000", asked)
                except REQUEST_ERRORS as error:
                    if isinstance(error, Refused) and error.status == 401:
                        return
                    self._detached.wait(RETRY_PAUSE_S)
                    continue
                with self._lock:
                    if answer["notices"] and not self._detached.is_set():
                        self._handle(answer["notices"])
                        after = answer["notices"][-1]["seq"]
        finally:
            self.stop()

    def _handle(self, notices: list[dict[str, Any]]) -> None:
        by_kind: dict[str, list[dict[str, Any]]] = {"prepare": [], "cancel": [], "go": []}
        for notice in notices:
            by_kind[notice["kind"]].append(notice)
        if by_kind["prepare"]:
            open_events = self._expire(len(by_kind["prepare"]))
            for notice in by_kind["prepare"]:
                self._prepare(notice, open_events)
        # Cancellations come first, because a go that is read after T acts at once.
        for notice in by_kind["cancel"]:
            for participant in self._addressees(notice):
                participant.cancel()
        for notice in by_kind["go"]:
            self._go(notice)

    def _expire(self, new_events: int) -> Counter[int]:
        """Forgets past events. Counts each agent's open events, unless none can reach the limit."""
        for event_id, known in list(self._rounds.items()):
            if wall_us() > known.at_us + REMEMBER_US:
                for participant in known.open_participants():
                    participant.give_up("woke_late")
                known.participants = {it.agent: it for it in known.open_participants()}
                if not known.participants:
                    del self._rounds[event_id]
        if len(self._rounds) + new_events <= OPEN_EVENTS_MAX:
            return Counter()
        return Counter(it.agent for known in self._rounds.values() for it in known.open_participants())

    def _addressees(self, notice: dict[str, Any]) -> list[Participant]:
        known = self._rounds.get(notice["event"])
        found = known.participants if known else {}
        return [found[agent_id] for agent_id in notice["agents"] if agent_id in found]

    def _prepare(self, notice: dict[str, Any], open_events: Counter[int]) -> None:
        context = Path(notice["context"]) if notice.get("context") else None
        event = Event(notice["event"], unpack_field(notice, "input"), notice["at_us"], context)
        known = self._rounds.setdefault(event.id, Round(event.at_us))
        admitted = []
        for agent_id in notice["agents"]:
            if agent_id in known.participants:
                # A restarted node asks again. The handler does not run twice.
                if known.participants[agent_id].state != "preparing":
                    self._changed.put(known.participants[agent_id])
                continue
            handler = self._handlers[agent_id]
            participant = Participant(agent_id, event, handler, self._loop, self._changed.put)
            known.participants[agent_id] = participant
            if (count := open_events.get(agent_id, 0)) < OPEN_EVENTS_MAX:
                open_events[agent_id] = count + 1
                admitted.append(participant.prepare)
            else:
                participant.decline(Refuse(f"{OPEN_EVENTS_MAX} earlier events have not ended"))
        self._preparations.add(admitted)

    def _go(self, notice: dict[str, Any]) -> None:
        at_us = notice["at_us"]
        at_ns = at_us * 1000
        not_after_ns = notice["not_after_us"] * 1000
        armed = [it for it in self._addressees(notice) if it.arm(at_ns, not_after_ns)]
        if not armed:
            return
        actions = self._rounds[notice["event"]].actions
        actions.add_at(at_us, [it.act for it in armed if not it.is_async], lambda: self._unmute(armed))
        if on_loop := [it for it in armed if it.is_async]:
            asyncio.run_coroutine_threadsafe(act_on_loop(on_loop, at_us), self._loop)

    def _unmute(self, participants: list[Participant]) -> None:
        with self._batching:
            for participant in participants:
                participant.unmute()

    def _report(self) -> None:
        while True:
            # A participant that has changed twice reports only its latest state.
            batch = {self._changed.get()}
            self._preparations.drained.wait(REPORT_LINGER_S)
            QUIET_TIMES.wait()
            with self._batching:
                while len(batch) < REPORTS_PER_REQUEST_MAX and not self._changed.empty():
                    batch.add(self._changed.get())
            self._send([it.report() for it in batch])
            for participant in batch:
                if participant.error is not None:
                    print_trace(participant.error)
                    participant.error = None

    def _send(self, reports: list[dict[str, Any]]) -> None:
        body = {"session": self._session, "reports": reports}
        deadline = time.monotonic() + REPORT_PATIENCE_S
        while not self._detached.is_set():
            try:
                self._node.post("/v1/work/events/report", body)
                return
            except REQUEST_ERRORS as error:
                if not is_transient(error) or time.monotonic() > deadline:
                    print(f"the node did not accept {len(reports)} event reports: {error}",
                          file=sys.stderr, flush=True)
                    return
                self._detached.wait(RETRY_PAUSE_S)


async def act_on_loop(participants: list[Participant], at_us: int) -> None:
    """Runs async actions. Their tasks are created and woken before T, because that is slow.

    The first one then blocks the loop until T, which is also more precise than the loop's timers.
    """
    is_time = asyncio.Event()
    actions = asyncio.gather(*(it.act_async(is_time) for it in participants))
    while (left_us := at_us - QUIET_BEFORE_US - wall_us()) > 0:
        await asyncio.sleep(min(left_us / 1e6, SLEEP_MAX_S))
    is_time.set()
    await actions
