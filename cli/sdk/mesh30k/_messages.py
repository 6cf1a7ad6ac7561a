# The protocol between an executor and a worker (_pool.py, _serving.py). This module also runs on the host.
#
# The executor sends the worker's secret, and then requests. A request is a pickled `Request` with the bytes of its
# segments after it, or a pickled None, which ends the worker. The worker answers each request in order, with a `Header`
# and the call's stdout, stderr and outcome. Its replies are untrusted.

from __future__ import annotations

import enum
import pickle
import struct
from typing import NamedTuple, Union

# node/types/src/connectivity.rs has the same name.
SOCKET_FILE = ".mesh30k-worker.sock"
# A worker that loses its executor leaves its latest reply here, so that the reply arrives with the job's output.
REPLY_FILE = "mesh30k-reply"
SECRET_BYTES = 32
HEADER = struct.Struct("<B7Q")

Chunk = Union[bytes, memoryview]  # noqa: UP007


class Segment(NamedTuple):
    """A piece of a call's pickle. With a `key`, the worker keeps it, or has it already."""

    size: int
    key: int | None
    is_sent: bool


class Request(NamedTuple):
    #: The latest start on the worker's clock, for a call that waits behind others. After a call has missed that, the
    #: worker skips all calls until one has no such time.
    start_by_us: int | None
    #: The keys that the worker must first drop from its cache.
    evicted: list[int]
    segments: list[Segment]

    def encode(self) -> bytes:
        """The host knows these classes under other names, so they travel as tuples."""
        return pickle.dumps((self.start_by_us, self.evicted, list(map(tuple, self.segments))))


class Ending(enum.IntEnum):
    DONE = 0
    #: The call is done, but has changed the working directory. The worker skips all further calls.
    LAST = 1
    SKIPPED = 2
    TIMED_OUT = 3
    #: The call may have read a file that was not sent, so it must run alone. The worker skips all further calls.
    UNSURE = 4


class Header(NamedTuple):
    ending: int
    #: The number of the request, from 1.
    sequence: int
    clock_us: int
    #: The time for the arguments, the imports and the initializer, and the time for the rest.
    load_us: int
    call_us: int
    stdout_bytes: int
    stderr_bytes: int
    outcome_bytes: int


class Chunks(list[Chunk]):
    """A file for a pickler. It copies nothing, so the chunk of a large array is that array's memory."""

    def write(self, data: bytes | bytearray | pickle.PickleBuffer) -> None:
        self.append(data if isinstance(data, bytes) else pickle.PickleBuffer(data).raw())
