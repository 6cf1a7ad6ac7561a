# The client's end of a tunnel to a worker. It carries the frames of node/types/src/connectivity.rs.

from __future__ import annotations

import enum
import io
import queue
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

FRAME_DATA_BYTES_MAX = 64 << 10
# A frame starts with its size and its variant. That of `Frame::Data` continues with the size of the data.
FRAME_HEAD = struct.Struct("<IB")
DATA_HEAD = struct.Struct("<IBI")
DATA = 0
WAITERS = 5
BUFFER_BYTES = 256 << 10
# A host sends a frame every two seconds.
SILENCE_SECONDS_MAX = 30


class Waiters(enum.IntEnum):
    """Who waits on the host for the worker's resources."""

    NOBODY = 0
    SAME_PERSON = 1
    OTHER_PERSON = 2


class Tunnel(io.RawIOBase):
    """One thread may read, and any may send. A read raises OSError at the end of the tunnel."""

    def __init__(self, connection: socket.socket, on_held_up: Callable[[], object]) -> None:
        """The reader calls `on_held_up` at each heartbeat of a worker that may be suspended."""
        self.waiters = Waiters.NOBODY
        self._on_held_up = on_held_up
        self._connection = connection
        # Only reads have a timeout, because a frozen worker takes no data.
        connection.settimeout(None)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", SILENCE_SECONDS_MAX, 0))
        self._frames = connection.makefile("rb", BUFFER_BYTES)
        self._unread_bytes = 0
        # The pipeline of a worker bounds this queue. None ends it.
        self._outbox: queue.SimpleQueue[list[bytes] | None] = queue.SimpleQueue()
        self._sender = threading.Thread(target=self._send_all, name="mesh30k-send", daemon=True)
        self._sender.start()

    def send(self, message: list[bytes]) -> None:
        """Returns at once."""
        self._outbox.put(message)

    def abort(self) -> None:
        """Ends the reads and writes of other threads."""
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        if self.closed:
            return
        super().close()
        self.abort()
        self._outbox.put(None)
        self._sender.join()
        self._frames.close()
        self._connection.close()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not self._unread_bytes:
            size, variant = FRAME_HEAD.unpack(self._read_exactly(FRAME_HEAD.size))
            if variant == DATA and size <= FRAME_DATA_BYTES_MAX + FRAME_HEAD.size:
                self._unread_bytes = int.from_bytes(self._read_exactly(4), "little")
            elif variant == WAITERS and size == 2:
                previous = self.waiters
                self.waiters = Waiters(min(self._read_exactly(1)[0], Waiters.OTHER_PERSON))
                if self.waiters is previous is Waiters.OTHER_PERSON:
                    self._on_held_up()
            else:
                raise ConnectionResetError("the worker has ended")

        count = self._frames.readinto(memoryview(buffer)[: self._unread_bytes])
        if not count:
            raise ConnectionResetError("the tunnel was lost")
        self._unread_bytes -= count
        return count

    def _read_exactly(self, size: int) -> bytes:
        data = self._frames.read(size)
        if not data or len(data) < size:
            raise ConnectionResetError("the tunnel was lost")
        return data

    def _send_all(self) -> None:
        # After an error, the reader may still get replies, and then sees the end.
        with suppress(OSError):
            while self._send_next():
                pass

    def _send_next(self) -> bool:
        """Joins the messages that are waiting, so that a burst of small calls needs few system calls."""
        frames: list[bytes | memoryview] = []
        size = 0
        while not frames or not self._outbox.empty():
            message = self._outbox.get()
            if message is None:
                return False
            for data in split(message):
                frames += (DATA_HEAD.pack(len(data) + FRAME_HEAD.size, DATA, len(data)), data)
                size += len(data)
                if size >= BUFFER_BYTES:
                    self._connection.sendall(b"".join(frames))
                    frames = []
                    size = 0
            if not frames:
                return True
        self._connection.sendall(b"".join(frames))
        return True


def split(message: list[bytes]) -> Iterator[bytes | memoryview]:
    """Yields the data of a message's frames."""
    if sum(map(len, message)) <= FRAME_DATA_BYTES_MAX:
        yield b"".join(message)
        return
    for data in message:
        for offset in range(0, len(data), FRAME_DATA_BYTES_MAX):
            yield memoryview(data)[offset : offset + FRAME_DATA_BYTES_MAX]
