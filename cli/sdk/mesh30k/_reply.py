# Reads a worker's untrusted reply to one call (_messages.py).

from __future__ import annotations

import io
import shutil
import tempfile
from dataclasses import dataclass
from typing import IO, Any

from ._client import Json
from ._data import ScalarUnpickler
from ._messages import HEADER, Header
from ._output import CHUNK_BYTES, Section


class Limited(io.RawIOBase):
    """The next `size` bytes of a stream. It raises OSError if the stream has fewer."""

    def __init__(self, source: Any, size: int) -> None:
        self._source = source
        self._left = size

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        target = memoryview(buffer)[: self._left]
        if self._source.readinto(target) != len(target):
            raise ConnectionResetError("the reply is incomplete")
        self._left -= len(target)
        return len(target)

    def drain(self) -> None:
        while self._left:
            self.read(min(self._left, CHUNK_BYTES))


@dataclass(frozen=True)
class Reply:
    """`loaded` is the outcome, or the reason why it is not data."""

    header: Header
    stdout: Section
    stderr: Section
    loaded: Json | Exception

    def outcome(self) -> Json:
        if isinstance(self.loaded, Exception):
            raise self.loaded
        return self.loaded

    def close(self) -> None:
        self.stdout.archive.close()


def read_header(source: IO[bytes]) -> Header:
    return Header(*HEADER.unpack(Limited(source, HEADER.size).read(HEADER.size) or b""))


def read_reply(source: IO[bytes], header: Header) -> Reply:
    """Returns only a whole reply. The unpickler reads a large result straight into its final memory."""
    streams: IO[bytes] = io.BytesIO()
    if stream_bytes := header.stdout_bytes + header.stderr_bytes:
        streams = tempfile.SpooledTemporaryFile(CHUNK_BYTES)  # noqa: SIM115
        shutil.copyfileobj(Limited(source, stream_bytes), streams)

    limited = Limited(source, header.outcome_bytes)
    pickled = io.BufferedReader(limited)
    try:
        loaded = ScalarUnpickler(pickled).load()
    except OSError:
        raise
    except Exception as error:  # noqa: BLE001
        loaded = error
    limited.drain()

    stdout = Section(streams, 0, header.stdout_bytes)
    stderr = Section(streams, header.stdout_bytes, header.stderr_bytes)
    return Reply(header, stdout, stderr, loaded)
