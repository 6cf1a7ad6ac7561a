# The executor's `mounts`, which follow the caller's changes to the files.

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from ._client import Json
from ._manifest import NamedPath
from ._mounts import Placeholder, Uploader, file_version
from ._state import is_below

# Up to this many files are examined for every call. For more, a burst of calls spends a tenth of its time on that.
ALWAYS_SCANNED_MAX = 20
PAUSE_PER_SCAN = 10


def is_project_directory(path: str) -> bool:
    """Returns whether `path` is neither a home nor a top-level directory. A host keeps its own files in those."""
    return path.count("/") > 1 and path != "/var/tmp" and not is_below(os.path.expanduser("~"), path)


def widen(root: str, paths: Iterable[str]) -> str:
    """Returns the directory that has `root`, and those of `paths` that share a project directory with it."""
    for path in paths:
        if is_project_directory(common := os.path.commonpath([root, path])):
            root = common
    return root


class Inputs:
    """A path near the current directory keeps its place (see `widen`). Any other path keeps only its last component.

    With `is_strict`, a call fails if it reads a file that the manifest keeps here.
    """

    def __init__(
        self, uploader: Uploader, mounts: Iterable[str | os.PathLike[str]] | Mapping[Any, str], is_strict: bool
    ) -> None:
        self._is_strict = is_strict
        self._uploader = uploader
        current = os.getcwd()
        names = mounts if isinstance(mounts, Mapping) else dict.fromkeys(mounts, "")
        #: The local directory that has all places.
        self.directory = widen(current, (os.path.abspath(name or source) for source, name in names.items()))
        #: Each local file or directory, by its path in the job.
        self.places: list[tuple[str, str]] = []
        for source, name in names.items():
            path = os.path.abspath(source)
            default = path if is_below(path, self.directory) else os.path.basename(path)
            self.places.append((os.path.abspath(name or default), path))
        self._sources = [(place, NamedPath(Path(path))) for place, path in self.places]
        #: The paths of the placeholders in the latest mount.
        self.placeholders: tuple[str, ...] = ()
        self._versions: dict[str, object] | None = None
        self._mount: Json = {}
        self._expires_at = 0.0
        self.current()

    def expire(self) -> None:
        """The caller may answer a result by changing a file."""
        self._expires_at = 0.0

    def current(self) -> Json:
        """Returns the mount of `directory`, at `/`."""
        started_at = time.monotonic()
        if started_at < self._expires_at:
            return self._mount
        entries = self._scan()
        versions: dict[str, object] = {name: file_version(it.stat()) if isinstance(it, Path) else it for name, it in entries.items()}
        pause = (time.monotonic() - started_at) * PAUSE_PER_SCAN if len(entries) > ALWAYS_SCANNED_MAX else 0
        if versions != self._versions:
            self._mount = self._uploader.mount("/", entries)
            self.placeholders = tuple(os.path.join(self.directory, name) for name, it in entries.items() if isinstance(it, Placeholder))
        # The first call always scans again.
        if self._versions is not None:
            self._expires_at = time.monotonic() + pause
        self._versions = versions
        return self._mount

    def _scan(self) -> dict[str, Path | Placeholder]:
        entries: dict[str, Path | Placeholder] = {}
        placeholders: dict[str, Placeholder] = {}
        for place, source in self._sources:
            for name, file in source.entries(os.path.relpath(place, self.directory)).items():
                if isinstance(file, Placeholder):
                    placeholders[os.path.normpath(name)] = file
                    continue
                earlier = entries.setdefault(os.path.normpath(name), file)
                if earlier != file and not (is_directory(earlier) and file.is_dir()):
                    raise ValueError(f"{earlier} and {file} are both at {name}; use mounts={{source: destination}}")
        if "." in entries and is_directory(entries["."]):
            del entries["."]

        # Another mount may name such a file, or one in such a directory.
        for name, placeholder in placeholders.items() if self._is_strict else ():
            if not any(is_below(place, os.path.join(self.directory, name)) for place, _ in self.places):
                entries.setdefault(name, placeholder)
        return entries


def is_directory(entry: Path | Placeholder) -> bool:
    return isinstance(entry, Path) and entry.is_dir()
