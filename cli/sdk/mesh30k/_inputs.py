# The executor's `mounts`, which follow the caller's changes to the files.

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from ._client import Json
from ._mounts import Uploader, file_version, walk
from ._output import HostMismatch

# Up to this many files are examined for every call. For more, a burst of calls spends a tenth of its time on that.
ALWAYS_SCANNED_MAX = 20
PAUSE_PER_SCAN = 10


class Inputs:
    """A path inside the current directory keeps its place. Any other path keeps only its last component."""

    def __init__(self, uploader: Uploader, mounts: Iterable[str | os.PathLike[str]] | Mapping[Any, str]) -> None:
        self._uploader = uploader
        self._directory = Path.cwd()
        self._places = []
        for source in mounts:
            path = Path(os.path.abspath(source))
            default = path.relative_to(self._directory) if path.is_relative_to(self._directory) else path.name
            self._places.append((mounts[source] if isinstance(mounts, Mapping) else str(default), path))
        self.sources = {os.path.normpath(place): str(path) for place, path in self._places}
        self._versions: dict[str, object] | None = None
        self._mount: Json = {}
        self._expires_at = 0.0
        self.current()

    def expire(self) -> None:
        """The caller may answer a result by changing a file."""
        self._expires_at = 0.0

    def current(self) -> Json:
        if self._places and Path.cwd() != self._directory:
            raise HostMismatch(f"mounts= is relative to {self._directory}; create another executor for {Path.cwd()}")
        started_at = time.monotonic()
        if started_at < self._expires_at:
            return self._mount
        entries = self._scan()
        versions: dict[str, object] = {name: file_version(path.stat()) for name, path in entries.items()}
        pause = (time.monotonic() - started_at) * PAUSE_PER_SCAN if len(entries) > ALWAYS_SCANNED_MAX else 0
        if versions != self._versions:
            self._mount = self._uploader.mount("/files", entries)
        # The first call always scans again.
        if self._versions is not None:
            self._expires_at = time.monotonic() + pause
        self._versions = versions
        return self._mount

    def _scan(self) -> dict[str, Path]:
        entries: dict[str, Path] = {}
        for place, path in self._places:
            for name, file in walk(place, path, includes_hidden=False):
                earlier = entries.setdefault(os.path.normpath(name), file)
                if earlier != file and not (earlier.is_dir() and file.is_dir()):
                    raise ValueError(f"{earlier} and {file} are both at {name}; use mounts={{source: destination}}")
        if "." in entries and entries["."].is_dir():
            del entries["."]
        return entries
