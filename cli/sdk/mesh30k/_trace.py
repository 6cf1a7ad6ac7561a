# Tracing of what a job looks for on its host: files, environment variables and modules.
#
# A job that does not find a file often continues, with another result. Only the caller knows whether it has that file,
# so the host reports what the job saw, and the caller compares (_view.py). This module also runs on the host.

from __future__ import annotations

import functools
import os
import re
import sys
import types
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from ._state import is_below, is_own_file

OBSERVATIONS_MAX = 100_000
# These describe the machine, and are meant to differ.
SYSTEM_DIRECTORIES = ("/bin", "/dev", "/etc", "/lib", "/lib64", "/proc", "/run", "/sbin", "/sys", "/usr")
# The standard library's part of a lookup in `os.environ`.
ENVIRONMENT_MODULES = ("os", "posixpath", "collections.abc", "_collections_abc")
# What each audit event does, and the index of the argument with the path.
EVENTS = {
    "os.listdir": ("listed", 0),
    "os.scandir": ("listed", 0),
    "os.rename": ("written", 1),
    "os.remove": ("missing", 0),
    "sqlite3.connect": ("missing", 0),
}


def visible_names(directory: str) -> list[str]:
    return sorted(name for name in os.listdir(directory) if not name.startswith(".") and name != "__pycache__")


class Trace:
    """Observations, each a kind and a name. A file is named by its path for the caller, which may start with `~`.

    `directory` is the job's, and `wanted` is its path for the caller. They differ on a host that cannot grant that path.
    `aliases` has further directories, each with its path for the caller.
    """

    def __init__(self, directory: str, wanted: str, aliases: Mapping[str, str]) -> None:
        home, scratch = os.environ["HOME"], os.environ["TMPDIR"]
        # A home that the caller has chosen is not beside TMPDIR. Only with namespaces does the job have its own /tmp.
        self._watched = [home] if os.path.dirname(home) == os.path.dirname(scratch) else []
        if os.path.dirname(scratch) == "/" and scratch != "/tmp":
            self._watched.append("/tmp")
        # These lead to the host's own directories below /tmp, such as a data set.
        self._mount_points = {f"{top}/{name}" for top in self._watched for name in os.listdir(top)}
        self._known_files: set[str] = set()
        self._directory = directory
        self._wanted = wanted
        self._aliases = {**aliases, directory: wanted.rstrip("/"), os.environ["HOME"]: "~"}
        cache = os.environ.get("XDG_CACHE_HOME") or os.environ["TMPDIR"]
        self._ignored = (os.environ["TMPDIR"], cache, sys.prefix, sys.base_prefix, *SYSTEM_DIRECTORIES)
        #: The directories whose paths differ from the caller's.
        self.directories = [*(path for path in self._aliases if path != wanted), os.environ["TMPDIR"]]
        self._seen: set[tuple[str, str, str]] = set()

    def install(self) -> None:
        """Observes this interpreter from now on."""
        sys.addaudithook(self._audit)
        sys.meta_path.append(self)
        # The rest has no audit events.
        for name in ("stat", "lstat", "access"):
            setattr(os, name, self._observed(getattr(os, name)))
        read_variable = type(os.environ).__getitem__

        def observed_variable(environment: Any, name: str) -> str:
            if isinstance(name, str) and is_own_file(calling_file(lambda module: module in ENVIRONMENT_MODULES)):
                self.add("variable", name)
            return read_variable(environment, name)

        setattr(type(os.environ), "__getitem__", observed_variable)

    def find_spec(self, name: str, path: object, target: object = None) -> None:
        if path is None and is_own_file(calling_file(lambda module: "importlib" in module)):
            self.add("module", name)

    def add(self, kind: str, name: str, path: str = "") -> None:
        if len(self._seen) < OBSERVATIONS_MAX:
            self._seen.add((kind, name, path))

    def add_file(self, kind: str, path: str) -> None:
        start = "/" if os.path.isabs(path) else os.getcwd()
        # A relative path may lead out of the job's directory.
        name = self._for_caller(os.path.normpath(path)) if start == "/" else f"{self._for_caller(start)}/{path}"
        self.add(kind, os.path.normpath(name), os.path.normpath(os.path.join(start, path)))

    def _for_caller(self, path: str) -> str:
        for directory, alias in self._aliases.items():
            if is_below(path, directory):
                return alias + path.removeprefix(directory)
        return path

    def add_command(self, command: str) -> None:
        """Another program cannot be traced, so this assumes that it uses the paths and variables that it is given."""
        for name in re.findall(r"\$\{?(\w+)", command):
            if not re.search(rf"\b{name}=", command):
                self.add("variable", name)
        for word in re.findall(r"[^\s'\"=<>|;&(),]+", command):
            if "*" in word and re.search(r"\w", word):
                self.add_file("listed", os.path.expanduser(os.path.dirname(word.partition("*")[0])))
            else:
                self.add_file("missing", os.path.expanduser(word))

    def take(self) -> list[tuple[str, str, Any]]:
        """Returns the observations since the last call that may differ for the caller, each with its details."""
        self._add_new_files()
        seen, self._seen = self._seen, set()
        report: list[tuple[str, str, Any]] = []
        for kind, name, path in sorted(seen):
            if kind == "module" or (kind == "variable" and name not in os.environ):
                report.append((kind, name, None))
            elif kind != "variable":
                report += self._examine(kind, name, path)
        return report

    def _add_new_files(self) -> None:
        """Finds what C libraries and other programs have left in the home directory and in `/tmp`."""
        for top in self._watched:
            for parent, directories, files in os.walk(top):
                if parent in self._mount_points:
                    directories.clear()
                    continue
                directories[:] = (name for name in directories if not name.startswith("."))
                for path in {f"{parent}/{name}" for name in files if not name.startswith(".")} - self._known_files:
                    self._known_files.add(path)
                    self.add_file("written", path)

    def _examine(self, kind: str, name: str, path: str) -> list[tuple[str, str, Any]]:
        is_callers = is_below(name, self._wanted) or name != path
        if not is_callers and any(is_below(path, directory) for directory in self._ignored):
            return []
        # Libraries keep their settings and caches there.
        if name.startswith("~/."):
            return []

        if kind == "written":
            return [(kind, name, None)] if not is_below(path, self._directory) and os.path.isfile(path) else []
        if kind == "listed":
            with suppress(OSError):
                return [(kind, name, visible_names(path))]
        elif os.path.lexists(path) and os.access(path, os.R_OK):
            return []

        if self._directory != self._wanted != "/" and name == path and is_below(name, self._wanted):
            return [("moved", name, None)]
        return [(kind, name, [] if kind == "listed" else None)]

    def _observed(self, function: Callable[..., Any]) -> Callable[..., Any]:
        def observed(path: Any, *args: Any, **options: Any) -> Any:
            if options.get("dir_fd") is None:
                self._add_path("missing", path)
            return function(path, *args, **options)

        for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
            if function in functions:
                functions.add(observed)
        return functools.wraps(function)(observed)

    def _audit(self, event: str, args: tuple[Any, ...]) -> None:
        if event == "open":
            self._add_path("written" if args[2] & (os.O_WRONLY | os.O_RDWR) else "missing", args[0])
        elif event in EVENTS:
            kind, index = EVENTS[event]
            self._add_path(kind, args[index] or ".")
        elif event in ("subprocess.Popen", "os.system") and is_for_the_job(sys._getframe()):
            self.add_command(" ".join(map(os.fsdecode, args if event == "os.system" else args[1][1:])))

    def _add_path(self, kind: str, path: Any) -> None:
        if isinstance(path, (str, bytes, os.PathLike)) and is_for_the_job(sys._getframe()):
            with suppress(OSError):
                self.add_file(kind, os.fsdecode(path))


def call(function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
    """Marks the start of the job's part of the stack."""
    return function(*args, **kwargs)


def is_for_the_job(frame: types.FrameType | None) -> bool:
    """Python also looks at files for its own purposes: to import, to show source lines and to clean up."""
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        is_import = "importlib" in module and "resources" not in module
        if is_import or module in ("zipimport", "linecache", "inspect", "mesh30k_worker._worker"):
            return False
        if frame.f_code.co_name in ("rmtree", "realpath"):
            return False
        if frame.f_code is call.__code__ or is_own_file(frame.f_code.co_filename):
            return True
        frame = frame.f_back
    return True


def calling_file(is_skipped: Callable[[str], bool]) -> str:
    frame = sys._getframe(2)
    while frame.f_back is not None and is_skipped(str(frame.f_globals.get("__name__"))):
        frame = frame.f_back
    return frame.f_code.co_filename
