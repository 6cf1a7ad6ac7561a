# Automatic batching of short calls, because starting Python and importing packages takes far longer than they do.
#
# Nobody knows beforehand which calls are short, so batching is optimistic. A burst of calls of one function is divided
# among a few parts, each of which runs its calls in turn for a short time (_worker.py). The calls that a part has not
# started are divided again. A call that it has started but not finished, because it was long, crashed or reached a
# limit, starts again in a part of its own. So only a part with one call decides that a call has exceeded a limit, and
# each round leaves fewer calls in shared parts.

from __future__ import annotations

import math
import os
import pickle
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from ._client import Client, Json
from ._dispatcher import Batch, Dispatcher, Part, PendingFuture
from ._output import Output, Section, print_section
from ._worker import RECORD_HEADER, SHARED

# A shared call stays in the caller's memory until it has an outcome, so a larger one runs alone.
CALL_BYTES_MAX = 64 << 10
# So few calls each get a part at once.
ALONE_CALLS_MAX = 8
# The number of parts for calls of unknown duration.
TRIAL_PARTS = 4
# The futures of all executors. A dispatcher keeps one alive until it has an outcome.
FUTURES: weakref.WeakSet[Future[Any]] = weakref.WeakSet()
FUTURES_LOCK = threading.Lock()


@dataclass(frozen=True)
class Record:
    """What one call in a shared part produced."""

    stdout: Section
    stderr: Section
    outcome: Section


@dataclass(frozen=True)
class Call(Part):
    """A job that may share a part. `spec` lacks its stdin, and `read` applies if it runs alone."""

    pickled: bytes
    read_shared: Callable[[str, Record], object]


class SharingDispatcher(Dispatcher):
    """A dispatcher that combines the calls of a batch, at most `shared_calls_max` in a part."""

    def __init__(self, client: Client, *options: Any, shared_calls_max: int | None = None) -> None:
        super().__init__(client, *options)
        self._shared_calls_max = shared_calls_max

    def submit_call(
        self,
        label: str,
        program: Json,
        name: str,
        pickled: bytes,
        read: Callable[[Output], object],
        read_shared: Callable[[str, Record], object],
    ) -> Future[Any]:
        """Queues a call that is safe to start twice. The future gets what one of the readers returns or raises."""
        return self._accept(label, program, Call({"name": name}, read, PendingFuture(), pickled, read_shared))

    def _accept(self, label: str, program: Json, part: Part) -> Future[Any]:
        future = super()._accept(label, program, part)
        with FUTURES_LOCK:
            FUTURES.add(future)
        return future

    def _pack(self, batch: Batch) -> list[Part]:
        parts = []
        bursts: dict[str, list[Call]] = {}
        for part in batch.parts.values():
            if isinstance(part, Call):
                bursts.setdefault(part.spec["name"], []).append(part)
            else:
                parts.append(part)
        for calls in bursts.values():
            parts += self._divide(batch, calls, trial_size(len(calls)), 0)
        return parts

    def _divide(self, batch: Batch, calls: list[Call], size: int, earlier_rounds: int) -> list[Part]:
        """Returns parts of at most `size` calls."""
        calls = [call for call in calls if not call.future.cancelled()]
        size = min(size, self._shared_calls_max or size)
        parts = []
        for start in range(0, len(calls), size):
            group = calls[start : start + size]
            first = group[0]
            if len(group) == 1:
                parts.append(Part({**first.spec, "stdin": self._client.upload(first.pickled)}, first.read, first.future))
                continue
            stdin = self._client.upload(b"".join(pickle.dumps(call.pickled) for call in group))
            spec = {**first.spec, "stdin": stdin, "args": [SHARED]}
            parts.append(Part(spec, partial(self._read_group, batch, group, earlier_rounds), group_future(group)))
        return parts

    def _read_group(self, batch: Batch, calls: list[Call], earlier_rounds: int, output: Output) -> None:
        """Sets the outcomes of the finished calls, and queues the others again."""
        # The calls' own streams are in their records, so this has only the host's warnings.
        print_section(output.stderr, sys.stderr)
        records = read_records(output.stdout)
        finished = 0
        was_interrupted = True
        for call, record in zip(calls, records):
            if record.outcome.size == 0:
                # A worker always starts its first call. Believing otherwise would let a host cause an endless loop.
                was_interrupted = finished == 0
                break
            self._complete(batch, call, partial(call.read_shared, output.origin, record))
            finished += 1
        rest = calls[finished:]
        if not rest:
            return
        if output.was_stopped and (failure := output.failure("memory=", "time=")):
            raise failure
        parts = []
        size = max(finished, 1)
        if was_interrupted:
            parts += self._divide(batch, [rest.pop(0)], 1, 0)
            # One long call says little about the others.
            if earlier_rounds == 0:
                size = trial_size(len(rest))
        parts += self._divide(batch, rest, size, earlier_rounds + 1)
        for part in parts:
            self._enqueue(batch.label, batch.program, part)


def finish_calls() -> None:
    """As with a process pool, a program waits for its calls when it ends, so that their output and callbacks are not lost."""
    # Python sets this after an uncaught exception.
    if FUTURES and not hasattr(sys, "last_value"):
        with FUTURES_LOCK:
            futures = list(FUTURES)
        wait(futures)


# `concurrent.futures` uses the same hook. In one of `atexit`, Python no longer starts threads.
with suppress(RuntimeError):
    getattr(threading, "_register_atexit")(finish_calls)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=FUTURES.clear)


def trial_size(calls: int) -> int:
    return 1 if calls <= ALONE_CALLS_MAX else math.ceil(calls / TRIAL_PARTS)


def group_future(calls: list[Call]) -> PendingFuture:
    """Returns the future of a shared part. It is cancelled when all calls are, and passes its failure on to them."""
    group = PendingFuture()
    wanted = {call.future for call in calls}
    lock = threading.Lock()

    def call_ended(future: Future[Any]) -> None:
        with lock:
            wanted.discard(future)
            is_abandoned = not wanted and future.cancelled()
        if is_abandoned:
            group.cancel()

    def group_ended(_: Future[Any]) -> None:
        with lock:
            futures = list(wanted)
            wanted.clear()
        for future in futures:
            if group.cancelled():
                future.cancel()
            elif error := group.exception():
                future.fail(error)

    group.add_done_callback(group_ended)
    for call in calls:
        call.future.add_done_callback(call_ended)
    return group


def read_records(stdout: Section) -> Iterator[Record]:
    """Yields the complete records. A worker that was killed may have left part of another."""
    position = stdout.start
    end = stdout.start + stdout.size
    while position + RECORD_HEADER.size <= end:
        sizes = RECORD_HEADER.unpack(Section(stdout.archive, position, RECORD_HEADER.size).read())
        position += RECORD_HEADER.size
        sections = []
        for size in sizes:
            sections.append(Section(stdout.archive, position, size))
            position += size
        if position > end:
            return
        yield Record(*sections)
