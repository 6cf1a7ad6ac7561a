# Pipelining: the calls that a worker has got and not yet answered. This module does no I/O.
#
# Short calls wait at the worker, so that it never waits for a round trip. Any call may turn out to be long, so each
# waiting call has a lease: a time after which the worker no longer starts it. The executor can then give it to another
# worker without asking. Only a reply that is delayed on its way makes such a call run twice.

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass
from typing import Generic, TypeVar

from ._messages import Ending, Header

T = TypeVar("T")

# A worker gets calls for one round trip and this much more.
AHEAD_SECONDS = 0.02
# While other calls are queued too, one waits behind a call of up to this many round trips.
ROUND_TRIPS_MAX = 20
# How long a call may wait beyond what was expected, and how much longer the replies before it may take.
LEASE_SECONDS = 0.1
REPLY_DELAY_SECONDS = 0.25
# The bounds of the bytes that may be on their way. A missed lease may mean a slow link, and reduces them.
WINDOW_BYTES_MIN = 256 << 10
WINDOW_BYTES_MAX = 16 << 20
CLOCK_DRIFT_MAX = 0.001


@dataclass
class Sent(Generic[T]):
    #: None once the call was taken back.
    call: T | None
    seconds: float
    size: int
    sent_at: float
    #: None for a call that was sent to an idle worker.
    expires_at: float | None


class Pipeline(Generic[T]):
    """Times are in seconds, on the executor's monotonic clock."""

    def __init__(self, now: float) -> None:
        self.sent: deque[Sent[T]] = deque()
        self.replies = 0
        #: The time of the latest reply, or of the first call after a pause.
        self.changed_at = now
        self.seconds = 0.0
        self._size = 0
        self._window_bytes = 4 * WINDOW_BYTES_MIN
        self._round_trip = math.inf
        # The worker's clock is ahead of ours by at least this.
        self._clock_offset = -math.inf
        self._offset_at = now
        # Set from a missed lease until the worker is idle.
        self._is_skipping = False

    @property
    def head(self) -> T | None:
        return self.sent[0].call if self.sent else None

    def has_room(self, size: int, *, is_backlog: bool) -> bool:
        if not self.sent:
            return True
        if self._is_skipping or not self.replies or self._size + size > self._window_bytes:
            return False
        if is_backlog and len(self.sent) == 1 and self.seconds < ROUND_TRIPS_MAX * self._round_trip:
            return True
        return self.seconds < self._round_trip + AHEAD_SECONDS

    def add(self, call: T, seconds: float, size: int, now: float) -> int | None:
        """Notes a call that is expected to take `seconds`. Returns its latest start on the worker's clock."""
        expires_at = now + self._round_trip + 2 * self.seconds + LEASE_SECONDS if self.sent else None
        if not self.sent:
            self.changed_at = now
        self.sent.append(Sent(call, seconds, size, now, expires_at))
        self.seconds += seconds
        self._size += size
        return None if expires_at is None else round((expires_at + self._clock_offset) * 1e6)

    def check(self, header: Header) -> None:
        """Raises OSError unless this is a possible reply to the first call."""
        is_next = bool(self.sent) and header.sequence == self.replies + 1
        # Believing that an idle worker has skipped a call would let a host cause an endless loop.
        if not is_next or (header.ending == Ending.SKIPPED and self.sent[0].expires_at is None):
            raise ConnectionAbortedError("the worker has sent an unexpected reply")

    def on_reply(self, header: Header, arrived_at: float, now: float) -> T | None:
        """Returns the call that a reply answers, unless it was taken back. The header has arrived at `arrived_at`."""
        self.check(header)
        drifted_offset = self._clock_offset - CLOCK_DRIFT_MAX * (now - self._offset_at)
        self._clock_offset = max(header.clock_us / 1e6 - arrived_at, drifted_offset)
        self._offset_at = now

        sent = self.sent.popleft()
        self.replies += 1
        self.changed_at = now
        self.seconds = self.seconds - sent.seconds if self.sent else 0.0
        self._size -= sent.size
        if sent.expires_at is None:
            busy_seconds = (header.load_us + header.call_us) / 1e6
            self._round_trip = min(self._round_trip, max(arrived_at - sent.sent_at - busy_seconds, 0))

        if header.ending != Ending.SKIPPED:
            self._window_bytes = min(self._window_bytes + sent.size, WINDOW_BYTES_MAX)
        elif not self.sent:
            self._window_bytes = max(self._window_bytes // 4, WINDOW_BYTES_MIN)
        self._is_skipping = self._is_skipping and bool(self.sent)
        return sent.call

    def has_expired(self, now: float) -> bool:
        """Returns whether the worker will skip all calls behind the first one."""
        if len(self.sent) < 2 or self.sent[1].call is None:
            return False
        return now > max(self.sent[1].expires_at or 0, self.changed_at) + REPLY_DELAY_SECONDS

    def take_back(self, kept: int) -> list[T]:
        """Returns the calls behind the first `kept`, in their order."""
        calls = []
        for sent in list(self.sent)[kept:]:
            if sent.call is not None:
                calls.append(sent.call)
                sent.call = None
        self._is_skipping = bool(self.sent)
        return calls
