# The bytes of queued calls, and deduplication of their large arguments.
#
# A call keeps its arguments as they were at its submission. Equal chunks of pickles share one copy here, and a worker
# that still has a chunk does not get it again. Chunks are compared byte by byte, which is faster than hashing them.

from __future__ import annotations

import itertools
import threading
import weakref
import zlib
from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass

from ._messages import Chunk, Request, Segment

# From this size, a pickler writes a value as a chunk of its own.
SHARED_BYTES_MIN = 64 << 10
SAMPLE_BYTES = 1 << 10
SAMPLES = 16
# The executor remembers this much of the arguments of earlier calls, or else those of the latest one.
RECENT_BYTES_MAX = 256 << 20
KEYS = itertools.count()


class Blob:
    """A large chunk, which calls share."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.key = next(KEYS)
        self.uses = 0

    def __len__(self) -> int:
        return len(self.data)


@dataclass(frozen=True)
class Payload:
    """A call's pickle. `new_bytes` is the part of its size that it shares with no earlier call."""

    pieces: list[bytes | Blob]
    size: int
    new_bytes: int

    def join(self) -> bytes:
        return b"".join(piece.data if isinstance(piece, Blob) else piece for piece in self.pieces)


class Blobs:
    """Copies the chunks of calls. It is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_sample: weakref.WeakValueDictionary[tuple[int, int], Blob] = weakref.WeakValueDictionary()
        self._recent: OrderedDict[Blob, None] = OrderedDict()
        self._recent_bytes = 0

    def payload(self, chunks: Iterable[Chunk]) -> Payload:
        with self._lock:
            pieces = [bytes(chunk) if len(chunk) < SHARED_BYTES_MIN else self._intern(chunk) for chunk in chunks if chunk]
            size = sum(map(len, pieces))
            while self._recent_bytes > max(RECENT_BYTES_MAX, size):
                self._recent_bytes -= len(self._recent.popitem(last=False)[0])
            return Payload(pieces, size, sum(len(it) for it in pieces if not isinstance(it, Blob) or it.uses == 1))

    def forget(self) -> None:
        with self._lock:
            self._recent.clear()
            self._recent_bytes = 0

    def _intern(self, chunk: Chunk) -> Blob:
        offsets = range(0, len(chunk), len(chunk) // SAMPLES)
        sample = (len(chunk), zlib.crc32(b"".join(chunk[offset : offset + SAMPLE_BYTES] for offset in offsets)))
        blob = self._by_sample.get(sample)
        # `==` would compare a memoryview one item at a time.
        if blob is None or not (blob.data is chunk or blob.data.startswith(chunk)):
            blob = self._by_sample[sample] = Blob(bytes(chunk))

        blob.uses += 1
        if blob not in self._recent:
            self._recent_bytes += len(blob)
        self._recent[blob] = None
        self._recent.move_to_end(blob)
        return blob


class CacheMirror:
    """Decides what one worker keeps: an LRU cache of `bytes_max`.

    A chunk that only one call has used stays until a call brings another new one. So calls with different arguments do
    not fill the worker's memory.
    """

    def __init__(self, bytes_max: int) -> None:
        self.size = 0
        self._bytes_max = bytes_max
        self._sizes: OrderedDict[int, int] = OrderedDict()
        self._used_once: set[int] = set()

    def missing_bytes(self, payload: Payload) -> int:
        return sum(len(it) for it in payload.pieces if not isinstance(it, Blob) or it.key not in self._sizes)

    def request(self, payload: Payload, start_by_us: int | None) -> list[bytes]:
        """Returns the bytes that send a call."""
        needed = {piece.key: len(piece) for piece in payload.pieces if isinstance(piece, Blob)}
        evicted = self._make_room(needed) if needed else []

        segments = []
        data = []
        for piece in payload.pieces:
            if not isinstance(piece, Blob):
                segments.append(Segment(len(piece), None, True))
                data.append(piece)
            elif piece.key in self._sizes:
                segments.append(Segment(len(piece), piece.key, False))
            else:
                segments.append(Segment(len(piece), self._keep(piece), True))
                data.append(piece.data)
        return [Request(start_by_us, evicted, segments).encode(), *data]

    def _keep(self, blob: Blob) -> int | None:
        if self.size + len(blob) > self._bytes_max:
            return None
        self._sizes[blob.key] = len(blob)
        self.size += len(blob)
        if blob.uses == 1:
            self._used_once.add(blob.key)
        return blob.key

    def _make_room(self, needed: dict[int, int]) -> list[int]:
        for key in needed.keys() & self._sizes.keys():
            self._sizes.move_to_end(key)
            self._used_once.discard(key)
        new_bytes = sum(size for key, size in needed.items() if key not in self._sizes and size <= self._bytes_max)
        if not new_bytes:
            return []

        evicted = list(self._used_once)
        self._used_once.clear()
        for key in evicted:
            self.size -= self._sizes.pop(key)
        while self.size + new_bytes > self._bytes_max and self._sizes and next(iter(self._sizes)) not in needed:
            key, size = self._sizes.popitem(last=False)
            self.size -= size
            evicted.append(key)
        return evicted
