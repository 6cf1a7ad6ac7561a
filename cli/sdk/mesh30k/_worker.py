# The program that runs calls on a host. It reads them from stdin.
#
# A single call keeps stdout and stderr, and its outcome goes to a file. Calls that share the interpreter (see
# _sharing.py) each get a record on stdout instead, because a part that is killed at a limit returns no files.

from __future__ import annotations

import importlib
import os
import pickle
import select
import signal
import stat
import struct
import sys
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import IO, Any

from ._data import NotData, flatten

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
    if is_shared:
        watch(lambda announce: run_shared(announce, is_trusted))
        return
    outcome = run_call(lambda: pickle.load(sys.stdin.buffer), is_trusted)
    with open(path, "wb") as file:
        pickle.dump(outcome, file)


def run_call(load: Callable[[], Any], is_trusted: bool) -> dict[str, Any]:
    try:
        function, args, kwargs = load()
        return encode(function(*args, **kwargs), is_trusted)
    except BaseException as error:
        return {**encode_exception(error, is_trusted), "traceback": traceback.format_exc()}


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


def run_shared(announce: Callable[[bytes], object], is_trusted: bool) -> None:
    calls = open(os.dup(0), "rb")
    records = open(os.dup(1), "wb")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    streams = [capture(1, "../stdout"), capture(2, "../stderr")]
    flush_c_streams = importlib.import_module("ctypes").CDLL(None).fflush
    pid = os.getpid()
    directory = os.getcwd()
    inputs = list_files(directory)
    # Importing a mounted module must not count as a change of the directory.
    sys.dont_write_bytecode = True
    sys.meta_path.insert(0, ImportAnnouncer(announce))
    deadline = None
    written_bytes = 0

    def load() -> Any:
        call = pickle.loads(pickle.load(calls))
        announce(CALLING)
        return call

    while calls.peek(1):
        outcome = pickle.dumps(run_call(load, is_trusted))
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
        if time.monotonic() > deadline or written_bytes > SHARED_BYTES_MAX or not is_unchanged(directory, inputs):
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
        status = os.lstat(path)
        if stat.S_ISDIR(status.st_mode):
            versions[path] = (status.st_mode,)
            paths += (f"{path}/{name}" for name in os.listdir(path))
        else:
            versions[path] = (status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    return versions


def is_unchanged(directory: str, inputs: dict[str, tuple[int, ...]]) -> bool:
    """Returns whether the working directory is as it was at first.

    Deleting a call's files would not do, because the imported modules may remember them.
    """
    with suppress(OSError):
        return os.getcwd() == directory and list_files(directory) == inputs
    return False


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
