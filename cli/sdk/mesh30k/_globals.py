# The caller's values of its modules' globals, for hosts whose import gives other values.
#
# A value leaves only after a host has reported the difference, and no missing file or variable that would explain it.
# So a key that a module has read from `.env` stays here, and so does a large table that every import loads alike.

from __future__ import annotations

import importlib
import pickle
import sys
import threading
from collections.abc import Callable, Iterable, Mapping

from ._client import Json
from ._mounts import Uploader
from ._state import Global, fingerprint, lookup, summarize
from ._view import GLOBAL_ADVICE
from ._worker import GLOBALS_FILE, WORKER_DIR

# Each call pays for pickling the value.
VALUE_BYTES_MAX = 16 << 20

Fingerprints = Mapping[Global, tuple[int, int]]


class Globals:
    """`refuse` gets the differences that remain. If it returns, the host keeps its own values."""

    def __init__(self, uploader: Uploader, refuse: Callable[[list[str]], None], *, has_gpus: bool) -> None:
        self._uploader = uploader
        self._refuse = refuse
        self._has_gpus = has_gpus
        # Whether each may be sent.
        self._differing: dict[Global, bool] = {}
        self._latest: tuple[bytes, Json] = (b"", {})
        self._lock = threading.Lock()

    def add(self, differing: Iterable[Global], *, may_leave: bool) -> None:
        with self._lock:
            for key in differing:
                self._differing.setdefault(key, may_leave)

    def mounts(self, expected: Fingerprints) -> list[Json]:
        """Returns the mounts with the values for a call that was submitted with these fingerprints."""
        with self._lock:
            keys = sorted(self._differing.keys() & expected.keys())
        if not keys:
            return []

        values: dict[Global, bytes | None] = {}
        for key in keys:
            try:
                values[key] = self._pickle(key, expected[key])
            except ValueError as reason:
                values[key] = None
                self._refuse([f"{'.'.join(key)} has another value there, and {reason}; {GLOBAL_ADVICE}"])

        content = pickle.dumps(values)
        with self._lock:
            if content != self._latest[0]:
                self._latest = (content, self._uploader.mount(f"/{WORKER_DIR}", {GLOBALS_FILE: content}))
            return [self._latest[1]]

    def _pickle(self, key: Global, expected: tuple[int, int]) -> bytes:
        if not self._differing[key]:
            raise ValueError("may come from something that was not sent")
        # The caller's value would move the work of `DEVICE = "cuda" if ... else "cpu"` off the GPU.
        if self._has_gpus and key != ("sys", "argv"):
            raise ValueError("may describe the host's GPU")
        value = lookup(sys.modules.get(key[0]), key[1])
        if fingerprint(summarize(value)) != expected:
            raise ValueError("has changed here since the call was submitted")

        try:
            pickled: bytes = importlib.import_module("cloudpickle").dumps(value)
        except Exception as error:
            raise ValueError(f"cannot be sent ({error})") from error
        if len(pickled) > VALUE_BYTES_MAX:
            raise ValueError(f"has {len(pickled)} bytes here, of which at most {VALUE_BYTES_MAX} can be sent")
        return pickled
