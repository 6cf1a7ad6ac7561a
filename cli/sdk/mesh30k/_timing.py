# Starts many functions at one instant, and keeps the process quiet meanwhile.

from __future__ import annotations

import gc
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

# A sleep does not notice that the clock was set or that the machine was suspended.
SLEEP_MAX_S = 0.05
QUIET_BEFORE_US = 10_000
QUIET_AFTER_US = 20_000
# With less progress than this between two checks, a burst counts as stalled.
CALLS_PER_CHECK_MIN = 20


def wall_us() -> int:
    return time.time_ns() // 1000


def sleep_until(at_us: int) -> None:
    while (left_us := at_us - wall_us()) > 0:
        time.sleep(min(left_us / 1e6, SLEEP_MAX_S))


def spawn(work: Callable[[], object]) -> None:
    threading.Thread(target=work, daemon=True).start()


class QuietTimes:
    """The instants around which this process leaves the CPU to actions."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._instants_us: list[int] = []
        self._resumes_gc = False

    @contextmanager
    def around(self, at_us: int) -> Iterator[None]:
        """Pauses garbage collection. Leaving blocks until the quiet time has ended."""
        with self._lock:
            if not self._instants_us:
                self._resumes_gc = gc.isenabled()
                gc.disable()
            self._instants_us.append(at_us)
        try:
            yield
            sleep_until(at_us + QUIET_AFTER_US)
        finally:
            with self._lock:
                self._instants_us.remove(at_us)
                if self._resumes_gc and not self._instants_us:
                    gc.enable()

    def wait(self) -> None:
        """Waits for the current quiet time to end. Later ones do not extend the wait."""
        horizon_us = wall_us() + QUIET_BEFORE_US
        with self._lock:
            near_us = [at_us for at_us in self._instants_us if at_us <= horizon_us]
        if near_us:
            sleep_until(max(near_us) + QUIET_AFTER_US)


QUIET_TIMES = QuietTimes()


class Burst:
    """An elastic thread pool, for calls that are usually quick but may hang.

    One thread makes quick calls much faster than many threads that compete for the
    GIL. A watchdog therefore starts one, and adds more only while the queue stalls.
    """

    def __init__(self, check_every_us: int) -> None:
        self._check_every_us = check_every_us
        self._calls: deque[Callable[[], None]] = deque()
        self._lock = threading.Lock()
        self._added = 0
        self._is_watched = False
        self._follow_ups: list[Callable[[], None]] = []
        #: Cleared while calls wait for a thread.
        self.drained = threading.Event()
        self.drained.set()

    def add(self, calls: list[Callable[[], None]]) -> None:
        """Queues calls that never raise."""
        with self._lock:
            self._queue(calls, lambda: self._watch(0))

    def add_at(self, at_us: int, calls: list[Callable[[], None]], then: Callable[[], None]) -> None:
        """Queues calls that sleep until `at_us`. Calls `then` once all have begun, and the quiet time has ended."""
        with self._lock:
            self._follow_ups.append(then)
            self._queue(calls, lambda: self._watch_at(at_us))

    def _queue(self, calls: list[Callable[[], None]], watch: Callable[[], object]) -> None:
        self._calls.extend(calls)
        self._added += len(calls)
        self.drained.clear()
        if not self._is_watched:
            spawn(watch)
            self._is_watched = True

    def _watch_at(self, at_us: int) -> None:
        with QUIET_TIMES.around(at_us):
            follow_ups = self._watch(at_us)
        for follow_up in follow_ups:
            follow_up()

    def _watch(self, from_us: int) -> list[Callable[[], None]]:
        """Adds threads until the queue is empty. Returns the follow-ups of its calls."""
        threads = 0
        missing = 1
        with self._lock:
            taken = self._added - len(self._calls)
        while True:
            # At the system's limit of threads, the next check tries again.
            with suppress(RuntimeError):
                while missing and self._calls:
                    spawn(self._drain)
                    threads += 1
                    missing -= 1
            sleep_until(max(from_us, wall_us()) + self._check_every_us)
            with self._lock:
                if not self._calls:
                    self._is_watched = False
                    self.drained.set()
                    follow_ups, self._follow_ups = self._follow_ups, []
                    return follow_ups
                progress = self._added - len(self._calls) - taken
            taken += progress
            is_stalled = progress < max(CALLS_PER_CHECK_MIN, threads)
            missing = max(threads, 1) if is_stalled else 0

    def _drain(self) -> None:
        take = self._calls.popleft
        while True:
            try:
                call = take()
            except IndexError:
                return self.drained.set()
            call()
