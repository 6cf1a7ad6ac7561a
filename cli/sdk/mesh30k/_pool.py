# A pool of workers: native jobs that stay alive, and take calls through a tunnel (_serving.py).
#
# Calls with the same program form a group, which has a queue and its own workers. One thread starts and retires workers,
# and each worker has a thread that reads its replies. An idle pool has no threads.
#
# A call runs *alone*, as a part of an ordinary task (_dispatcher.py), if no worker can start, or if its worker has died.
# That part decides whether the call itself crashes or exceeds a limit. So each dead worker removes one call from the pool.

from __future__ import annotations

import atexit
import enum
import heapq
import io
import json
import math
import os
import pickle
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import IO, Any

from ._capacity import Capacity, estimate_capacity
from ._client import Client, Json, Outage, log
from ._dispatcher import (
    UNFINISHED_AT_EXIT,
    Dispatcher,
    Part,
    PendingFuture,
    Repeat,
    State,
)
from ._errors import Refused
from ._messages import REPLY_FILE, Ending, Header
from ._output import JobFailed, Output, for_terminal
from ._payload import Blobs, CacheMirror, Payload
from ._pipeline import REPLY_DELAY_SECONDS, Pipeline
from ._reply import Reply, read_header, read_reply
from ._tunnel import Tunnel, Waiters
from ._worker_task import WorkerTask

# Each worker is a task, and this is half of the node's limit. On further cores, long calls run alone.
WORKERS_MAX = 128
# So many workers start at once for calls of unknown duration.
FIRST_WORKERS_MAX = 8
# About what it costs to start a process. The pool adds a worker for this much queued work.
START_SECONDS = 0.25
TICK_SECONDS = 0.05
# A worker ends after this time without a call, or after the second if somebody waits for its resources.
IDLE_SECONDS = 5.0
AWAITED_IDLE_SECONDS = 0.1
# While somebody waits, a worker takes calls only for this long, or for as long as its imports have taken.
TURN_SECONDS = 2.0
# The same, if only this group's own workers may be waiting.
OWN_TURN_SECONDS = 30.0
# By this time, a host no longer reports a worker that has started as a waiter.
NOTICE_SECONDS = 0.4
# The longest pause between the end of a worker that has given way and the start of its successor.
HANDOVER_SECONDS_MAX = 1.0
# A worker that is no longer needed may start and end normally, within twice the time of the latest start and this.
SURPLUS_SECONDS_MAX = 2.0
CLOSE_SECONDS = 2.0
# A worker that does not report a skipped call within this time has started it.
SKIP_SECONDS_MAX = 2.0
# After a worker has failed to start, a group with other workers does not grow for this long.
GROWTH_PAUSE_SECONDS = 10.0
# If it has none, so many calls run alone. The number doubles with each further failure.
FALLBACK_CALLS = 32
CAPACITY_SECONDS = 5.0
# Beyond this, the node stores the arguments of further calls, which run alone.
QUEUED_BYTES_MAX = 1 << 30
# A worker keeps arguments in up to a quarter of its memory.
CACHE_BYTES_MAX = 1 << 30
CACHE_BYTES_DEFAULT = 64 << 20
# The time that a call takes in addition to what its worker measures, and the guess for a function's first call.
OVERHEAD_SECONDS = 0.0003
UNKNOWN_SECONDS = 1_000.0
DURATIONS_MAX = 1_000


@dataclass(eq=False)
class Call:
    """`read` applies if the call runs alone. The future gets what one of the readers returns or raises."""

    name: str
    program: Json
    #: None once the node has the pickle, as `stdin`.
    payload: Payload | None
    read: Callable[[Output], object]
    read_reply: Callable[[str, Reply], object]
    future: PendingFuture = field(default_factory=PendingFuture)
    stdin: Json | None = None

    @property
    def label(self) -> str:
        return f"python {self.name}"


class Stage(enum.Enum):
    STARTING = enum.auto()
    SERVING = enum.auto()
    #: It gets no further calls.
    DRAINING = enum.auto()
    #: Its tunnel has ended in a call, whose outcome may still come with the job's output.
    LOST = enum.auto()
    #: It no longer belongs to its group.
    CLOSED = enum.auto()


@dataclass(eq=False)
class Group:
    key: str
    program: Json
    queue: deque[Call] = field(default_factory=deque)
    workers: list[Worker] = field(default_factory=list)
    #: The latest time at which one of its workers was starting.
    starting_at: float = -math.inf
    failed_starts: int = 0
    grows_at: float = 0.0
    #: Whether the user has cancelled a call since the latest submission.
    is_cancelling: bool = False

    def count(self, *stages: Stage) -> int:
        return sum(worker.stage in stages for worker in self.workers)


class Worker:
    def __init__(self, group: Group, task: WorkerTask, now: float) -> None:
        self.group = group
        self.task = task
        self.stage = Stage.STARTING
        self.changed_at = now
        self.tunnel: Tunnel | None = None
        self.pipeline: Pipeline[Call] = Pipeline(now)
        self.cache = CacheMirror(0)
        self.load_seconds = 0.0
        #: The latest notice that the pool has acted on.
        self.waiters = Waiters.NOBODY
        #: Since when its thread waits for the next reply.
        self.reading_since = math.inf

    @property
    def lost_seconds(self) -> float | None:
        """For how long its call had run when the tunnel was lost."""
        return self.changed_at - self.pipeline.changed_at if self.stage is Stage.LOST else None

    def is_handing_over(self, now: float) -> bool:
        is_awaited = self.waiters is not Waiters.NOBODY
        return is_awaited and self.stage is Stage.CLOSED and now < self.changed_at + HANDOVER_SECONDS_MAX

    def enter(self, stage: Stage) -> None:
        self.stage = stage
        self.changed_at = time.monotonic()


class WorkerPool:
    """Runs calls that are safe to start twice. `options` are those of the workers' tasks.

    At most `running_max` calls run at once, and a worker gets at most `calls_max`.
    """

    def __init__(
        self, client: Client, dispatcher: Dispatcher, options: Json, running_max: int | None, calls_max: int | None
    ) -> None:
        self.blobs = Blobs()
        self._client = client
        self._dispatcher = dispatcher
        self._options = options
        self._running_max = running_max or sys.maxsize
        self._calls_max = calls_max or sys.maxsize
        self._changed = threading.Condition()
        self._state = State.OPEN
        self._groups: dict[str, Group] = {}
        # Those that have a thread, including the closed ones.
        self._workers: set[Worker] = set()
        self._futures: set[Future[Any]] = set()
        self._queued_bytes = 0
        # The calls that wait to run alone, and the number that the dispatcher has.
        self._alone: deque[Call] = deque()
        self._alone_count = 0
        # Moving averages, by the function's name.
        self._durations: dict[str, float] = {}
        self._capacity: Capacity | None = None
        self._capacity_asked_at = -math.inf
        self._surplus_seconds = SURPLUS_SECONDS_MAX
        self._has_tunnels = True
        self._warnings: set[str] = set()
        # The process that has the managing thread, if that runs.
        self._manager_pid: int | None = None

    def submit(self, call: Call) -> Future[Any]:
        new_bytes = call.payload.new_bytes if call.payload else 0
        if call.payload and self._queued_bytes > QUEUED_BYTES_MAX:
            call.stdin = self._client.upload(call.payload.join())
            call.payload = None
            new_bytes = 0

        with self._changed:
            if self._state is not State.OPEN:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if self._manager_pid is None:
                threading.Thread(target=self._manage, name="mesh30k-pool", daemon=True).start()
                self._manager_pid = os.getpid()
                atexit.register(self._abort_at_exit)
            self._futures.add(call.future)
            self._queued_bytes += new_bytes
            call.future.add_done_callback(partial(self._forget, self._enqueue(call), new_bytes))
        return call.future

    def shutdown(self, *, wait: bool, cancel: bool) -> None:
        with self._changed:
            if self._state is not State.CANCELLED:
                self._state = State.CANCELLED if cancel else State.DRAINING
            futures = list(self._futures) if cancel else []
            self._changed.notify_all()
        for future in futures:
            future.cancel()
        if cancel:
            self._client.stop_retrying()
        if wait:
            with self._changed:
                self._changed.wait_for(lambda: self._manager_pid is None)

    def _abort_at_exit(self) -> None:
        # A forked child has none of the threads.
        if self._manager_pid != os.getpid():
            return
        if self._futures:
            log.warning(UNFINISHED_AT_EXIT)
        self.shutdown(wait=True, cancel=True)

    def _forget(self, group: Group | None, new_bytes: int, future: Future[Any]) -> None:
        with self._changed:
            self._futures.discard(future)
            self._queued_bytes -= new_bytes
            if group is not None and future.cancelled():
                group.is_cancelling = True

    # The methods from here to `_run` need the lock. They do no I/O, and set no outcomes, which would run callbacks.

    def _enqueue(self, call: Call) -> Group | None:
        if call.payload is None or not self._has_tunnels:
            self._alone.append(call)
            return None

        key = json.dumps(call.program)
        if key not in self._groups:
            self._groups[key] = Group(key, call.program)
        group = self._groups[key]
        group.is_cancelling = False
        group.queue.append(call)
        # Behind other calls, it finds every worker full.
        if len(group.queue) == 1:
            self._distribute(group)
        if not group.workers:
            self._changed.notify_all()
        return group

    def _distribute(self, group: Group) -> None:
        """Sends queued calls to the least loaded workers. Among idle ones, the oldest wins, so that the others can end."""
        loads = [(worker.pipeline.seconds, index) for index, worker in enumerate(group.workers)]
        heapq.heapify(loads)
        while group.queue and loads:
            _, index = heapq.heappop(loads)
            if self._send_next(group.workers[index]):
                heapq.heappush(loads, (group.workers[index].pipeline.seconds, index))

    def _send_next(self, worker: Worker) -> bool:
        queue = worker.group.queue
        while queue and queue[0].future.cancelled():
            queue.popleft()
        if not queue or worker.stage is not Stage.SERVING or worker.tunnel is None or queue[0].payload is None:
            return False

        pipeline = worker.pipeline
        payload = queue[0].payload
        size = worker.cache.missing_bytes(payload)
        if not pipeline.has_room(size, is_backlog=len(queue) > len(worker.group.workers)) or not self._may_run(worker):
            return False

        call = queue.popleft()
        start_by_us = pipeline.add(call, self._durations.get(call.name, UNKNOWN_SECONDS), size, time.monotonic())
        worker.tunnel.send(worker.cache.request(payload, start_by_us))
        if pipeline.replies + len(pipeline.sent) >= self._calls_max:
            worker.enter(Stage.DRAINING)
        return True

    def _may_run(self, worker: Worker) -> bool:
        """The calls that run alone count towards `running_max`, and go first."""
        if self._running_max == sys.maxsize:
            return True
        return not self._alone and (bool(worker.pipeline.sent) or self._running_count() < self._running_max)

    def _running_count(self) -> int:
        return self._alone_count + sum(bool(worker.pipeline.sent) for worker in self._workers)

    def _take_back(self, worker: Worker, kept: int) -> None:
        worker.group.queue.extendleft(reversed(worker.pipeline.take_back(kept)))

    def _manage(self) -> None:
        while True:
            with self._changed:
                self._tick(time.monotonic())
                alone = self._release_alone()
                if not (alone or self._futures or self._workers):
                    self._stop_managing()
                    return
                if not alone:
                    self._changed.wait(TICK_SECONDS)
            self._run_alone(alone)
            del alone

    def _stop_managing(self) -> None:
        self._groups.clear()
        self._alone.clear()
        self.blobs.forget()
        self._manager_pid = None
        atexit.unregister(self._abort_at_exit)
        self._changed.notify_all()

    def _tick(self, now: float) -> None:
        for group in list(self._groups.values()):
            while group.queue and group.queue[0].future.cancelled():
                group.queue.popleft()
            if group.count(Stage.STARTING):
                group.starting_at = now
            if not group.queue and not group.workers:
                del self._groups[group.key]

        # A group without workers goes first, and other groups make room for it.
        groups = sorted(self._groups.values(), key=lambda group: bool(group.workers))
        room = self._workers_max(now) - sum(len(group.workers) for group in groups)
        is_crowded = room <= 0 and any(not group.workers for group in groups)
        for group in groups:
            self._distribute(group)
            room -= self._grow(group, room, now)
            for worker in list(group.workers):
                self._review(worker, now, is_crowded=is_crowded)

        for worker in self._workers:
            if worker.stage is Stage.CLOSED and worker.tunnel is not None and now > worker.changed_at + CLOSE_SECONDS:
                worker.tunnel.abort()

    def _workers_max(self, now: float) -> int:
        queued = next((group for group in self._groups.values() if group.queue), None)
        if queued is not None and now > self._capacity_asked_at + CAPACITY_SECONDS:
            self._capacity_asked_at = now
            with suppress(RuntimeError):
                threading.Thread(target=self._ask_capacity, args=(queued.program["resources"],), daemon=True).start()

        if self._capacity is not None:
            slots = max(self._capacity.slots, 1)
        else:
            # Until the node answers, and if it refuses, the pool doubles as its workers start.
            slots = 2 * sum(group.count(Stage.SERVING) for group in self._groups.values()) or 1
        return min(slots, self._running_max, WORKERS_MAX)

    def _grow(self, group: Group, room: int, now: float) -> int:
        """Returns the number of workers that it has started."""
        if not group.queue or (group.workers and now < group.grows_at):
            return 0
        # The waiter for which a worker has ended must get its resources before a successor competes for them.
        if any(worker.group.key == group.key and worker.is_handing_over(now) for worker in self._workers):
            return 0

        # A call that is still running takes at least as long as it has so far.
        duration = self._durations.get(group.queue[0].name)
        busy_seconds = [now - worker.pipeline.changed_at for worker in group.workers if worker.pipeline.sent]
        seconds = max([duration or 0, *(it for it in busy_seconds if it >= START_SECONDS)])
        wanted = int(len(group.queue) * min(seconds / START_SECONDS, 1))
        if not group.count(Stage.SERVING):
            wanted = max(wanted, min(len(group.queue), FIRST_WORKERS_MAX) if duration is None else 1)

        if len(group.workers) >= WORKERS_MAX and seconds >= START_SECONDS and self._capacity is not None:
            spare = min(self._capacity.slots, self._running_max) - WORKERS_MAX - self._alone_count - len(self._alone)
            self._move_to_alone(group, spare)

        count = max(min(wanted - group.count(Stage.STARTING), room, len(group.queue)), 0)
        for _ in range(count):
            worker = Worker(group, WorkerTask(self._client, partial(self._report_wait, group)), now)
            try:
                threading.Thread(target=self._run, args=(worker, group.queue[0].label), name="mesh30k-worker", daemon=True).start()
            except RuntimeError:
                self._on_failed_start(group)
                return 0
            group.workers.append(worker)
            self._workers.add(worker)
        return count

    def _review(self, worker: Worker, now: float, *, is_crowded: bool) -> None:
        """Takes back the calls behind a long one, and ends a worker that is not needed or is in somebody's way."""
        group = worker.group
        pipeline = worker.pipeline
        if worker.stage is Stage.STARTING:
            if not group.queue and (group.is_cancelling or now > worker.changed_at + self._surplus_seconds):
                self._abandon(worker)
            return

        # Only the end of its process stops a call. A short one may finish instead.
        head = pipeline.head
        is_unwanted = head.future.cancelled() if head is not None else worker.stage is Stage.LOST
        if is_unwanted and (self._state is State.CANCELLED or now > pipeline.changed_at + START_SECONDS):
            self._abandon(worker)
            return
        if worker.stage is Stage.LOST:
            return
        # After a delayed reply, it may be running a call that another worker has too.
        if head is None and pipeline.sent and now > worker.reading_since + SKIP_SECONDS_MAX:
            self._abandon(worker)
            return

        if pipeline.has_expired(now) and now > worker.reading_since + REPLY_DELAY_SECONDS:
            self._take_back(worker, 1)
        if worker.stage is Stage.SERVING and self._must_end(worker, now, is_crowded=is_crowded):
            worker.enter(Stage.DRAINING)
        if worker.stage is Stage.DRAINING and not pipeline.sent:
            self._close(worker)

    def _must_end(self, worker: Worker, now: float, *, is_crowded: bool) -> bool:
        group = worker.group
        waiters = worker.waiters = worker.tunnel.waiters if worker.tunnel else Waiters.NOBODY
        is_other_work = waiters is Waiters.SAME_PERSON and now > group.starting_at + NOTICE_SECONDS
        is_awaited = is_crowded or is_other_work or waiters is Waiters.OTHER_PERSON

        if not worker.pipeline.sent and not group.queue:
            idle_seconds_max = AWAITED_IDLE_SECONDS if is_awaited else IDLE_SECONDS
            if self._state is not State.OPEN or now > worker.pipeline.changed_at + idle_seconds_max:
                return True
        if not worker.pipeline.replies or not (is_awaited or waiters is Waiters.SAME_PERSON):
            return False
        turn_seconds = max(TURN_SECONDS if is_awaited else OWN_TURN_SECONDS, worker.load_seconds)
        return now > worker.changed_at + worker.load_seconds + turn_seconds

    def _close(self, worker: Worker) -> None:
        if worker.group.is_cancelling and not worker.pipeline.replies:
            self._abandon(worker)
            return
        self._remove(worker)
        if worker.tunnel is not None:
            worker.tunnel.send([pickle.dumps(None)])

    def _abandon(self, worker: Worker) -> None:
        """Its thread then cancels its task."""
        self._take_back(worker, 1)
        self._remove(worker)
        worker.task.abandon()
        if worker.tunnel is not None:
            worker.tunnel.abort()

    def _remove(self, worker: Worker) -> None:
        if worker.stage is not Stage.CLOSED:
            worker.group.workers.remove(worker)
            worker.enter(Stage.CLOSED)

    def _on_failed_start(self, group: Group) -> None:
        """The calls that run alone get the reason as their error, if it is not that of workers only."""
        group.grows_at = time.monotonic() + GROWTH_PAUSE_SECONDS
        if not group.workers:
            self._move_to_alone(group, FALLBACK_CALLS << group.failed_starts if self._has_tunnels else len(group.queue))
            group.failed_starts += 1

    def _move_to_alone(self, group: Group, count: int) -> None:
        self._alone += (group.queue.popleft() for _ in range(min(count, len(group.queue))))

    def _release_alone(self) -> list[Call]:
        count = min(len(self._alone), self._running_max - self._running_count())
        calls = [self._alone.popleft() for _ in range(count)]
        calls = [call for call in calls if not call.future.cancelled()]
        self._alone_count += len(calls)
        return calls

    # The methods from here on take the lock.

    def _run(self, worker: Worker, label: str) -> None:
        """The thread of a worker."""
        task = worker.task
        is_ending = False
        try:
            task.submit(label, worker.group.program, self._options)
            while (tunnel := task.connect(worker.lost_seconds)) is not None:
                with closing(tunnel), suppress(OSError):
                    self._serve(worker, tunnel)
                if not self._on_disconnect(worker):
                    is_ending = not task.is_abandoned
                    break
            if is_ending:
                self._warn(task.finish())
            elif not task.is_abandoned:
                self._settle(worker)
        except Refused as refusal:
            # These say that the node or the token allows no workers.
            if refusal.status in (400, 403, 404, 422):
                self._has_tunnels = False
        except Outage as outage:
            self._fail(worker, outage)
        except Exception as error:  # noqa: BLE001
            log.warning("mesh30k has lost the worker of task %s: %r", task.id[:8], error)
        finally:
            self._end(worker, is_ending=is_ending)

    def _serve(self, worker: Worker, tunnel: Tunnel) -> None:
        """Delivers replies until the tunnel ends, which raises OSError."""
        with self._changed:
            if worker.stage is Stage.CLOSED:
                return
            # The node has started the job of a lost worker again, so its call has no outcome.
            self._alone += worker.pipeline.take_back(0)
            self._surplus_seconds = min(2 * (time.monotonic() - worker.changed_at) + START_SECONDS, SURPLUS_SECONDS_MAX)
            memory_bytes = self._capacity.memory_bytes if self._capacity else 0
            worker.cache = CacheMirror(min(memory_bytes // 4 or CACHE_BYTES_DEFAULT, CACHE_BYTES_MAX))
            worker.pipeline = Pipeline(time.monotonic())
            worker.tunnel = tunnel
            worker.enter(Stage.SERVING)
            self._distribute(worker.group)

        worker.task.find_host()
        replies = io.BufferedReader(tunnel)
        while True:
            worker.reading_since = time.monotonic()
            header = read_header(replies)
            worker.reading_since = math.inf
            self._receive(worker, header, time.monotonic(), replies)

    def _receive(self, worker: Worker, header: Header, arrived_at: float, replies: IO[bytes]) -> None:
        with closing(read_reply(replies, header)) as reply:
            with self._changed:
                if header.ending == Ending.SKIPPED:
                    worker.pipeline.check(header)
                    self._take_back(worker, 0)
                call = worker.pipeline.on_reply(header, arrived_at, time.monotonic())
                self._learn(worker, call, header)
                if worker.stage is Stage.DRAINING and not worker.pipeline.sent:
                    self._close(worker)
                    self._changed.notify_all()
                while self._send_next(worker):
                    pass
            if call is not None:
                self._deliver(worker, call, reply)

    def _learn(self, worker: Worker, call: Call | None, header: Header) -> None:
        if header.sequence == 1:
            # A host must not get an endless turn by its own claim.
            worker.load_seconds = min(header.load_us / 1e6, time.monotonic() - worker.changed_at)
        if header.ending in (Ending.LAST, Ending.UNSURE) and worker.stage is Stage.SERVING:
            worker.enter(Stage.DRAINING)
        if call is not None and (call.name in self._durations or len(self._durations) < DURATIONS_MAX):
            seconds = header.call_us / 1e6 + OVERHEAD_SECONDS
            self._durations[call.name] = (self._durations.get(call.name, seconds) + seconds) / 2

    def _on_disconnect(self, worker: Worker) -> bool:
        """Returns whether a call may still be running."""
        with self._changed:
            worker.tunnel = None
            self._changed.notify_all()
            if worker.stage is Stage.CLOSED:
                return False
            self._take_back(worker, 1)
            if worker.pipeline.head is None:
                self._remove(worker)
                return False
            worker.enter(Stage.LOST)
            return True

    def _deliver(self, worker: Worker, call: Call, reply: Reply) -> None:
        if reply.header.ending != Ending.UNSURE:
            self._complete(call, partial(call.read_reply, worker.task.origin(call.name), reply))
            return
        # Each of the queued calls would probably cost a worker too.
        with self._changed:
            self._alone.append(call)
            self._move_to_alone(worker.group, len(worker.group.queue))
            self._changed.notify_all()

    def _complete(self, call: Call, read: Callable[[], object]) -> None:
        try:
            call.future.complete(read)
        except Repeat as repeat:
            try:
                call.program = repeat.amend(call.program)
            except Exception as error:  # noqa: BLE001
                call.future.fail(error)
                return
            with self._changed:
                self._enqueue(call)

    def _settle(self, worker: Worker) -> None:
        """Takes the outcome of a lost worker's call from the job's output, if that has it."""
        task = worker.task
        if task.was_cancelled:
            self._fail(worker, JobFailed(f"task {task.id[:8]} was stopped before the call had finished"))
        call = worker.pipeline.head
        if call is None:
            return

        origin = task.origin(call.name)
        with task.output(origin) as output:
            if output is None:
                return
            if REPLY_FILE not in output.files:
                # Earlier calls or cached arguments may be the reason for a death, and so may somebody on the host.
                has_own_limit = not (output.was_out_of_memory and worker.cache.size)
                if not worker.pipeline.replies and has_own_limit and not output.was_interrupted:
                    self._complete(self._take_head(worker), partial(call.read, output))
                return

            saved = output.files[REPLY_FILE]
            saved.archive.seek(saved.start)
            header = read_header(saved.archive) if saved.size else None
            if header is not None and header.sequence == worker.pipeline.replies + 1:
                with closing(read_reply(saved.archive, header)) as reply:
                    self._take_head(worker)
                    self._deliver(worker, call, reply)

    def _take_head(self, worker: Worker) -> Call:
        with self._changed:
            [call] = worker.pipeline.take_back(0)
        return call

    def _fail(self, worker: Worker, error: Exception) -> None:
        """Fails the group's queued calls too, because a new worker would undo a cancellation or wait again."""
        with self._changed:
            calls = [*worker.pipeline.take_back(0), *worker.group.queue]
            worker.group.queue.clear()
        for call in calls:
            call.future.fail(error)

    def _end(self, worker: Worker, *, is_ending: bool) -> None:
        with self._changed:
            has_not_started = worker.stage is Stage.STARTING
            worker.tunnel = None
            self._remove(worker)
            self._take_back(worker, 1)
            self._alone += worker.pipeline.take_back(0)
            worker.pipeline.sent.clear()
            if has_not_started:
                self._on_failed_start(worker.group)
            self._changed.notify_all()
        try:
            worker.task.release(is_ending=is_ending)
        finally:
            with self._changed:
                self._workers.remove(worker)
                self._changed.notify_all()

    def _run_alone(self, calls: Iterable[Call]) -> None:
        for call in calls:
            call.future.add_done_callback(self._on_alone_ended)
            if call.payload is None:
                part = Part({"name": call.name, "stdin": call.stdin}, call.read, call.future)
            else:
                part = Part({"name": call.name}, call.read, call.future, call.payload.join)
            try:
                self._dispatcher.enqueue(call.label, call.program, part)
            except RuntimeError as error:
                call.future.fail(error)

    def _on_alone_ended(self, _: Future[Any]) -> None:
        with self._changed:
            self._alone_count -= 1

    def _ask_capacity(self, resources: Json) -> None:
        with suppress(Refused, Outage):
            own_node = self._client.get("/v1/status")["node"]
            machines = self._client.get("/v1/pool")["machines"]
            with self._changed:
                self._capacity = estimate_capacity(machines, own_node, self._options["hosts"], resources)
                self._changed.notify_all()

    def _report_wait(self, group: Group, reason: str | None, is_connected: bool) -> None:
        """A further worker that waits for a core holds nothing up."""
        with self._changed:
            is_held_up = is_connected or not group.count(Stage.SERVING, Stage.DRAINING)
        if is_held_up:
            self._dispatcher.report_wait(reason)

    def _warn(self, warnings: list[str]) -> None:
        for warning in warnings:
            if warning not in self._warnings and len(self._warnings) < WORKERS_MAX:
                self._warnings.add(warning)
                print(for_terminal(warning), file=sys.stderr)
