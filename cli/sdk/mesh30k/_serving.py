# A worker's main loop on its host: takes calls from one connection, and runs them in turn (_messages.py).
#
# The calls run in a child process. Its parent enforces the time limit, because a thread could not interrupt a call that
# holds the GIL, and a signal would reach the call's own handlers. The parent also copies the output of a long or crashed
# call to the job's logs.

from __future__ import annotations

import hmac
import importlib
import io
import mmap
import os
import pickle
import select
import signal
import socket
import sys
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import IO, Any, NoReturn, Protocol

from ._messages import (
    HEADER,
    SECRET_BYTES,
    SOCKET_FILE,
    Chunk,
    Chunks,
    Ending,
    Header,
    Segment,
)
from ._tripwire import Tripwire

# A worker ends if its executor is silent for this long: between calls, and within a message.
IDLE_SECONDS_MAX = 10
STALL_SECONDS_MAX = 60
BUFFER_BYTES = 256 << 10
TICK_SECONDS = 0.05
# The output of a call that takes longer appears in `mesh30k task logs`.
QUIET_SECONDS = 1.0
TERMINATION_SECONDS = 2.0
TIMED_OUT_CODE = 124


class Runner(Protocol):
    placeholders: list[str]

    def run(self, pickled: IO[bytes], loaded: Callable[[], object]) -> dict[str, Any]: ...

    def is_unchanged(self) -> bool: ...


class Progress:
    """What the child tells its parent, through shared memory."""

    def __init__(self) -> None:
        self._numbers = memoryview(mmap.mmap(-1, 16)).cast("Q")

    @property
    def sequence(self) -> int:
        """The number of the running call, or 0 between calls."""
        return self._numbers[0]

    @sequence.setter
    def sequence(self, number: int) -> None:
        self._numbers[0] = number

    @property
    def is_receiving(self) -> bool:
        return bool(self._numbers[1])

    @is_receiving.setter
    def is_receiving(self, value: bool) -> None:
        self._numbers[1] = int(value)


class Capture:
    """A file that replaces stdout or stderr."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self.file = os.open(f"{os.environ['TMPDIR']}/.stream-{descriptor}", os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)

    def size(self) -> int:
        return os.fstat(self.file).st_size

    def chunks(self, start: int, end: int) -> Iterator[bytes]:
        for offset in range(start, end, BUFFER_BYTES):
            size = min(BUFFER_BYTES, end - offset)
            # A call may truncate the file at any time.
            yield os.pread(self.file, size, offset).ljust(size)


class Incoming(io.RawIOBase):
    """The bytes from the executor. The end of the connection is an error, because an executor says when it is done."""

    def __init__(self, connection: socket.socket, progress: Progress) -> None:
        self.patience_seconds = IDLE_SECONDS_MAX
        self._connection = connection
        self._progress = progress

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        # A call's unpickler may swallow an error, after which the stream has a gap.
        if self._progress.is_receiving:
            raise TimeoutError
        self._progress.is_receiving = True
        wait_for_data(self._connection, self.patience_seconds)
        self._progress.is_receiving = False
        if count := self._connection.recv_into(buffer):
            return count
        raise ConnectionResetError


class CallReader(io.RawIOBase):
    """A call's pickle, from the connection and from the cache.

    The unpickler reads a large argument straight into its final memory. So a call never gets the cache's copy.
    """

    def __init__(self, incoming: io.BufferedIOBase, segments: Iterable[Segment], cache: dict[int, bytes]) -> None:
        self._incoming = incoming
        self._segments = deque(segments)
        self._cache = cache
        self._offset = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if not self._segments:
            return 0

        size, key, is_sent = self._segments[0]
        target = memoryview(buffer)[: size - self._offset]
        if key is None:
            self._incoming.readinto(target)
        else:
            if is_sent and self._offset == 0:
                self._cache[key] = self._incoming.read(size)
            target[:] = memoryview(self._cache[key])[self._offset : self._offset + len(target)]

        self._offset += len(target)
        if self._offset == size:
            self._segments.popleft()
            self._offset = 0
        return len(target)

    def drain(self) -> None:
        """Takes the rest of the request from the connection."""
        while self._segments:
            self.read(BUFFER_BYTES)


class Server:
    """Runs in the child."""

    def __init__(self, connection: socket.socket, runner: Runner, captures: list[Capture], progress: Progress) -> None:
        self._connection = connection
        self._runner = runner
        self._captures = captures
        self._progress = progress
        self._raw = Incoming(connection, progress)
        self._incoming = io.BufferedReader(self._raw, BUFFER_BYTES)
        self._flush_c_streams = importlib.import_module("ctypes").CDLL(None).fflush
        self._tripwire = Tripwire(runner.placeholders)
        self._cache: dict[int, bytes] = {}
        self._sequence = 0
        self._is_skipping = False
        self._is_spent = False
        self._latest: tuple[Header, Chunks] | None = None

    def serve(self, reply_path: str) -> None:
        for capture in self._captures:
            os.dup2(capture.file, capture.descriptor)
        self._connection.settimeout(STALL_SECONDS_MAX)

        try:
            while (request := self._next_request()) is not None:
                self._answer(*request)
        except OSError:
            with open(reply_path, "wb") as file:
                file.writelines(reply_chunks(*self._latest, self._captures) if self._latest else ())
        self._forget_reply()

    def _next_request(self) -> Any:
        self._raw.patience_seconds = IDLE_SECONDS_MAX
        request = pickle.load(self._incoming)
        self._raw.patience_seconds = STALL_SECONDS_MAX
        return request

    def _answer(self, start_by_us: int | None, evicted: list[int], segments: list[Segment]) -> None:
        self._sequence += 1
        for key in evicted:
            del self._cache[key]
        reader = CallReader(self._incoming, segments, self._cache)

        self._is_skipping = start_by_us is not None and (self._is_skipping or clock_us() > start_by_us)
        if self._is_skipping or self._is_spent:
            reader.drain()
            self._connection.sendall(HEADER.pack(Ending.SKIPPED, self._sequence, clock_us(), 0, 0, 0, 0, 0))
            return

        self._forget_reply()
        self._latest = self._run(reader)
        header, outcome = self._latest
        chunks = reply_chunks(header, outcome, self._captures)
        if header.stdout_bytes + header.stderr_bytes + header.outcome_bytes < BUFFER_BYTES:
            self._connection.sendall(b"".join(chunks))
            return
        for chunk in chunks:
            view = memoryview(chunk)
            # The timeout of `sendall` would apply to the whole chunk.
            while view:
                view = view[self._connection.send(view) :]

    def _run(self, reader: CallReader) -> tuple[Header, Chunks]:
        pid = os.getpid()
        times_us = [clock_us()]
        outcome = Chunks()
        self._progress.sequence = self._sequence
        pickled = io.BufferedReader(reader)
        if not self._tripwire.is_tripped():
            pickle.dump(self._runner.run(pickled, lambda: times_us.append(clock_us())), outcome, protocol=5)
        # A copy that the call has forked must not send a second reply.
        if os.getpid() != pid:
            os._exit(0)
        self._progress.sequence = 0

        # If the connection was lost in the arguments, this raises, and the outcome does not count.
        reader.drain()
        for stream in (sys.stdout, sys.stderr):
            with suppress(AttributeError, ValueError):
                stream.flush()
        self._flush_c_streams(None)

        if self._tripwire.is_tripped():
            self._is_spent = True
            return Header(Ending.UNSURE, self._sequence, clock_us(), 0, 0, 0, 0, 0), Chunks()

        self._is_spent = not self._runner.is_unchanged()
        ending = Ending.LAST if self._is_spent else Ending.DONE
        now_us = clock_us()
        stdout_bytes, stderr_bytes = (capture.size() for capture in self._captures)
        load_us = times_us[-1] - times_us[0]
        call_us = now_us - times_us[-1]
        sizes = (stdout_bytes, stderr_bytes, sum(map(len, outcome)))
        return Header(ending, self._sequence, now_us, load_us, call_us, *sizes), outcome

    def _forget_reply(self) -> None:
        if self._latest is None:
            return
        header, _ = self._latest
        self._latest = None
        for capture, size in zip(self._captures, (header.stdout_bytes, header.stderr_bytes)):
            if size:
                os.ftruncate(capture.file, 0)


class Watchdog:
    """Runs in the parent."""

    def __init__(self, child: int, captures: list[Capture], progress: Progress, limit_seconds: float) -> None:
        self._child = child
        self._captures = captures
        self._progress = progress
        self._limit_seconds = limit_seconds
        self._sequence = 0
        self._seconds = 0.0
        self._copied_bytes = [0, 0]

    def watch(self, pipe: int, reply_path: str) -> NoReturn:
        """Ends as the child does. `pipe` closes with the child, unless a call has left processes behind."""
        while True:
            started_at = time.monotonic() - self._starved_seconds()
            has_closed = bool(select.select([pipe], [], [], TICK_SECONDS)[0])
            pid, status = os.waitpid(self._child, os.WNOHANG)
            if has_closed and not pid:
                time.sleep(TICK_SECONDS / 10)
            # As for a job, the time in which the host has suspended the process or denied it a core does not count.
            self._count(min(max(time.monotonic() - self._starved_seconds() - started_at, 0), 2 * TICK_SECONDS))

            if self._sequence and (pid or self._seconds > QUIET_SECONDS):
                self._copy_output()
            if pid:
                exit_like(os.waitstatus_to_exitcode(status))
            if self._seconds >= self._limit_seconds:
                self._time_out(reply_path)

    def _count(self, seconds: float) -> None:
        sequence = self._progress.sequence
        if sequence != self._sequence:
            self._sequence = sequence
            self._seconds = 0.0
            self._copied_bytes = [0, 0]
        elif sequence and not self._progress.is_receiving:
            self._seconds += seconds

    def _starved_seconds(self) -> float:
        if self._limit_seconds == float("inf"):
            return 0.0
        with suppress(OSError, IndexError), open(f"/proc/{self._child}/schedstat") as file:
            return int(file.read().split()[1]) / 1e9
        return 0.0

    def _copy_output(self) -> None:
        for index, capture in enumerate(self._captures):
            size = capture.size()
            with open(capture.descriptor, "wb", closefd=False) as log:
                log.writelines(capture.chunks(self._copied_bytes[index], size))
            self._copied_bytes[index] = size

    def _time_out(self, reply_path: str) -> NoReturn:
        os.kill(self._child, signal.SIGTERM)
        deadline = time.monotonic() + TERMINATION_SECONDS
        while not os.waitpid(self._child, os.WNOHANG)[0]:
            if time.monotonic() > deadline:
                os.kill(self._child, signal.SIGKILL)
            time.sleep(TICK_SECONDS / 10)

        stdout_bytes, stderr_bytes = (capture.size() for capture in self._captures)
        header = Header(Ending.TIMED_OUT, self._sequence, 0, 0, 0, stdout_bytes, stderr_bytes, 0)
        with open(reply_path, "wb") as file:
            file.writelines(reply_chunks(header, [], self._captures))
        os._exit(TIMED_OUT_CODE)


def accept(secret: bytes) -> socket.socket | None:
    """Returns the first connection that has the secret, and then takes no other. Returns None if none comes."""
    # The path of a socket may have only about 100 bytes.
    directory = os.open(os.environ["TMPDIR"], os.O_RDONLY)
    with socket.socket(socket.AF_UNIX) as listener:
        previous = os.getcwd()
        os.chdir(directory)
        listener.bind(SOCKET_FILE)
        os.chdir(previous)
        listener.listen()

        try:
            while True:
                wait_for_data(listener, IDLE_SECONDS_MAX)
                connection, _ = listener.accept()
                with suppress(OSError):
                    wait_for_data(connection, IDLE_SECONDS_MAX)
                    connection.settimeout(IDLE_SECONDS_MAX)
                    if hmac.compare_digest(connection.recv(SECRET_BYTES, socket.MSG_WAITALL), secret):
                        return connection
                connection.close()
        except TimeoutError:
            return None
        finally:
            os.remove(SOCKET_FILE, dir_fd=directory)
            os.close(directory)


def serve(connection: socket.socket, runner: Runner, reply_path: str, limit_seconds: float) -> NoReturn:
    captures = [Capture(1), Capture(2)]
    progress = Progress()
    reader, writer = os.pipe()
    if child := os.fork():
        connection.close()
        os.close(writer)
        Watchdog(child, captures, progress, limit_seconds).watch(reader, reply_path)

    try:
        Server(connection, runner, captures, progress).serve(reply_path)
        os._exit(0)
    except BaseException:  # noqa: BLE001
        traceback.print_exc()
    finally:
        os._exit(1)


def reply_chunks(header: Header, outcome: Iterable[Chunk], captures: list[Capture]) -> Iterator[Chunk]:
    yield HEADER.pack(*header)
    for capture, size in zip(captures, (header.stdout_bytes, header.stderr_bytes)):
        yield from capture.chunks(0, size)
    yield from outcome


def wait_for_data(source: socket.socket, seconds: int) -> None:
    """Counts single seconds, so that a freeze of any length is only one of them."""
    poller = select.poll()
    poller.register(source, select.POLLIN)
    if not any(poller.poll(1_000) for _ in range(seconds)):
        raise TimeoutError


def exit_like(code: int) -> NoReturn:
    if code < 0:
        with suppress(OSError):
            signal.signal(-code, signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    os._exit(code)


def clock_us() -> int:
    return time.monotonic_ns() // 1_000
