# The program that runs calls on a host. It reads them from stdin.
#
# A single call keeps stdout and stderr, and its outcome goes to a file. Calls that share the interpreter (see
# _sharing.py) each get a record on stdout instead, because a part that is killed at a limit returns no files.

from __future__ import annotations

import importlib
import io
import os
import pickle
import select
import signal
import stat
import struct
import sys
import time
import traceback
import zlib
from collections.abc import Callable
from contextlib import suppress
from typing import IO, Any

from ._data import NotData, flatten
from ._state import matches, shorten, summarize
from ._trace import Trace, call

OUTCOME_FILE = "mesh30k-outcome"
# The argument of a part whose stdin is a sequence of calls, each pickled a second time.
SHARED = "shared"
# A record starts with the sizes of a call's stdout, stderr and outcome, which follow it.
RECORD_HEADER = struct.Struct("<QQQ")
# The last record of a worker that has not started the next call.
END_RECORD = RECORD_HEADER.pack(0, 0, 0)
# A worker starts no further call after this time or this much output, so that results arrive and the rest can spread.
SHARED_SECONDS_MAX = 2.0
SHARED_BYTES_MAX = 16 << 20
# What the interpreter tells its watchdog, and for how many seconds it may then be silent. Loading imports packages.
LOADING = b"l"
CALLING = b"c"
PROGRESS = b"p"
SECONDS_MAX = {LOADING: 60.0, CALLING: 1.0}


def main() -> None:
    is_trusted = sys.argv[1] == "pickle"
    is_shared = sys.argv[2:] == [SHARED]
    del sys.argv[1:]
    # The function gets a directory of its own, so that no name in it is reserved.
    path = os.path.abspath(os.path.join("out", OUTCOME_FILE))
    os.makedirs("files", exist_ok=True)
    os.chdir("files")
    sys.path.append(os.getcwd())
    # Importing a mounted module must not count as a change of the directory.
    sys.dont_write_bytecode = True
    runner = Runner(is_trusted)
    if is_shared:
        watch(lambda announce: run_shared(announce, runner))
        return
    outcome = runner.run(sys.stdin.buffer, lambda: None)
    with open(path, "wb") as file:
        pickle.dump(outcome, file)


class Runner:
    """Runs calls (_pickling.py). Each outcome has a report of what may differ from a local call (_view.py)."""

    def __init__(self, is_trusted: bool) -> None:
        self._is_trusted = is_trusted
        self._directory = os.getcwd()
        self._inputs = self._files = list_files(self._directory)
        # As they were before the first call that could change them.
        self._globals: dict[tuple[str, str], str] = {}
        self._trace = Trace({"work": self._directory, "code": sys.path[0]})
        self._trace.install()

    def run(self, pickled: IO[bytes], loaded: Callable[[], object]) -> dict[str, Any]:
        report: list[tuple[str, str, Any]] = []
        try:
            unpickler = pickle.Unpickler(pickled)
            function, args, kwargs = unpickler.load()
            fingerprints, versions, shared = unpickler.load()
            del unpickler
            for (module, name), expected in fingerprints.items():
                summary = self._summarize_global(module, name)
                if summary is not None and not matches(summary, expected, self._trace.directories):
                    report.append(("global", f"{module}.{name}", shorten(summary)))
            # A module often reads variables that this call does not use. The fingerprints cover those that it does.
            for kind, name, details in self._trace.take():
                report.append(("variable at import" if kind == "variable" else kind, name, details))
            checksums = list(map(checksum, shared))
            loaded()
            outcome = encode(call(function, args, kwargs), self._is_trusted)
            for array, before in zip(shared, checksums):
                if checksum(array) != before:
                    report.append(("shared", f"{type(array).__name__} of shape {tuple(array.shape)}", None))
            for package, expected in versions.items():
                version = str(getattr(sys.modules.get(package), "__version__", expected))
                if version != expected:
                    report.append(("version", package, (version, str(expected))))
        except BaseException as error:
            outcome = {**encode_exception(error, self._is_trusted), "traceback": traceback.format_exc()}
        self._files = list_files(self._directory)
        for path in sorted({path for path, _ in self._files.items() ^ self._inputs.items()}):
            if "/__pycache__" not in path:
                report.append(("written", os.path.relpath(path, self._directory), ("work", None)))
        return {**outcome, "report": flatten(report + self._trace.take())}

    def is_unchanged(self) -> bool:
        """Returns whether the working directory is as it was at first.

        Deleting a call's files would not do, because the imported modules may remember them.
        """
        with suppress(OSError):
            return os.getcwd() == self._directory and self._files == self._inputs
        return False

    def _summarize_global(self, module: str, name: str) -> str | None:
        if (module, name) not in self._globals:
            try:
                value: object = importlib.import_module(module)
            except ImportError:
                # The call fails by itself if it needs the module.
                return None
            for word in name.split("."):
                value = getattr(value, "__dict__", {}).get(word)
            self._globals[module, name] = summarize(value)
        return self._globals[module, name]


def checksum(array: Any) -> int:
    return zlib.crc32((array.detach().numpy() if hasattr(array, "detach") else array).ravel("K").view("B"))


def watch(work: Callable[[Callable[[bytes], object]], None]) -> None:
    """Runs `work` in a child process, and kills it if it is silent for too long.

    A thread could not interrupt a call that holds the GIL, and a signal would reach the call's own handlers.
    """
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            work(lambda phase: os.write(writer, phase))
        finally:
            os._exit(0)
    os.close(writer)
    phase = LOADING
    while phase in SECONDS_MAX and select.select([reader], [], [], SECONDS_MAX[phase])[0]:
        news = os.read(reader, 4096)
        if not news:
            break
        phase = news.replace(PROGRESS, b"")[-1:] or phase
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)


class ImportAnnouncer:
    """Restarts the watchdog's timer at each new import, so that a slow import does not make a short call look long."""

    def __init__(self, announce: Callable[[bytes], object]) -> None:
        self._announce = announce
        self._seen: set[str] = set()

    def find_spec(self, name: str, path: object, target: object = None) -> None:
        if name not in self._seen:
            self._seen.add(name)
            self._announce(PROGRESS)


def run_shared(announce: Callable[[bytes], object], runner: Runner) -> None:
    calls = open(os.dup(0), "rb")
    records = open(os.dup(1), "wb")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    streams = [capture(1, "../stdout"), capture(2, "../stderr")]
    flush_c_streams = importlib.import_module("ctypes").CDLL(None).fflush
    pid = os.getpid()
    sys.meta_path.insert(0, ImportAnnouncer(announce))
    deadline = None
    written_bytes = 0
    while calls.peek(1):
        outcome = pickle.dumps(runner.run(io.BytesIO(pickle.load(calls)), lambda: announce(CALLING)))
        # A copy that the call has forked must not write a second record.
        if os.getpid() != pid:
            return
        for stream in (sys.stdout, sys.stderr):
            stream.flush()
        flush_c_streams(None)
        fields = [*map(drain, streams), outcome]
        records.writelines([RECORD_HEADER.pack(*map(len, fields)), *fields])
        records.flush()
        announce(LOADING)
        written_bytes += sum(map(len, fields))
        # The first call does not count, because it pays for the imports.
        deadline = deadline or time.monotonic() + SHARED_SECONDS_MAX
        if time.monotonic() > deadline or written_bytes > SHARED_BYTES_MAX or not runner.is_unchanged():
            break
    records.write(END_RECORD)
    records.flush()
    # The watchdog sees no end of file while a process that a call has forked is alive.
    announce(b".")


def capture(descriptor: int, path: str) -> IO[bytes]:
    file = open(path, "a+b", buffering=0)
    os.dup2(file.fileno(), descriptor)
    return file


def drain(file: IO[bytes]) -> bytes:
    file.seek(0)
    content = file.read()
    if content:
        file.truncate(0)
    return content


def list_files(directory: str) -> dict[str, tuple[int, ...]]:
    """Returns the version of each file and directory."""
    versions: dict[str, tuple[int, ...]] = {}
    paths = [directory]
    while paths:
        path = paths.pop()
        # What a call has made unreadable counts as removed.
        with suppress(OSError):
            status = os.lstat(path)
            if stat.S_ISDIR(status.st_mode):
                versions[path] = (status.st_mode,)
                paths += (f"{path}/{name}" for name in os.listdir(path))
            else:
                versions[path] = (status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    return versions


def encode(value: object, is_trusted: bool) -> dict[str, Any]:
    if is_trusted:
        return {"pickle": importlib.import_module("cloudpickle").dumps(value)}
    try:
        return {"data": flatten(value)}
    except NotData as error:
        return {"unsafe": str(error)}
    except RecursionError:
        return {"unsafe": "a cyclic or deeply nested value"}


def encode_exception(error: BaseException, is_trusted: bool) -> dict[str, Any]:
    try:
        outcome = encode(error, is_trusted)
        # Many exceptions can be pickled but not loaded, because their constructor needs other arguments.
        if is_trusted:
            pickle.loads(outcome["pickle"])
        return outcome
    except Exception:
        return encode(error, is_trusted=False)
