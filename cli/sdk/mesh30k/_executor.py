# A `concurrent.futures.Executor` that runs each call as a native job.

from __future__ import annotations

import codecs
import concurrent.futures
import importlib
import io
import itertools
import math
import os
import pickle
import re
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from types import TracebackType
from typing import Any, TextIO, TypeVar

from ._bundle import Bundle
from ._client import PYTHON_VERSION, Client, Json, log
from ._data import NotData, ScalarUnpickler, rebuild
from ._dispatcher import PendingFuture
from ._inputs import Inputs
from ._mounts import Uploader
from ._output import HostMismatch, JobFailed, Output, Section, UnsafeResult, for_terminal
from ._pickling import pickle_call
from ._sharing import CALL_BYTES_MAX, Record, SharingDispatcher
from ._view import View, explain, inherited_variables
from ._worker import OUTCOME_FILE

T = TypeVar("T")

BYTES_PER_UNIT = {"B": 1, "kB": 10**3, "MB": 10**6, "GB": 10**9, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
SECONDS_PER_UNIT = {"ms": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400}
DECLINED_HINT = f"If the hosts lack Python {PYTHON_VERSION}, set environment= to a conda file that includes it."
WARNINGS_REMEMBERED_MAX = 10_000
FILE_ADVICE = "name it in mounts=, and use a relative path"
VARIABLE_ADVICE = "pass it in env= or secrets="


class RemoteTraceback(Exception):
    """The `__cause__` of an exception that a function raised on a host."""


class Executor(concurrent.futures.Executor):
    """Runs functions on the machines of a mesh, in confined processes. Short calls may share a process.

    Args:
        cpus: Cores for each call.
        memory: Memory for each call, in bytes or like "8GiB". The default is the host's share for `cpus`.
        gpus: GPUs for each call.
        gpu_memory: Memory on one shared GPU for each call, instead of a whole GPU.
        time: Time limit for each call, in seconds or like "2h".
        environment: A conda file, a requirements file or a list of requirements. The default is the host's Python.
        mounts: Files and directories for each call's working directory, or a mapping from those to their paths there.
        data: The hosts' data sets that calls read, each as "NAME" or "NAME:PATH".
        cache: A name under which each host keeps `~/.cache` for your later calls.
        hosts: Member names or node ids. The default is every member. A public network has no default.
        env: Environment variables.
        secrets: Environment variables that the node never shows, and deletes when the calls have ended.
        allow_network: Lets calls use the network, on hosts that allow it.
        trust_hosts: Allows results of any type. This unpickles them, so **the hosts can run code on this machine**.
        share_interpreters: Lets short calls that are submitted together run in one process, unless `allow_network` is
            set. A call that turns out to be long, or that ends the process, starts again in a process of its own.
        strict: Raises `HostMismatch` if a call did not run as it would on this machine. Otherwise, that is a warning.
    """

    def __init__(
        self,
        *,
        cpus: int = 1,
        memory: int | str | None = None,
        gpus: int = 0,
        gpu_memory: int | str | None = None,
        time: float | str | None = None,
        environment: str | os.PathLike[str] | Sequence[str] | None = None,
        mounts: Iterable[str | os.PathLike[str]] | Mapping[Any, str] = (),
        data: Sequence[str] = (),
        cache: str | None = None,
        hosts: Sequence[str | int] = (),
        env: Mapping[str, str] | None = None,
        secrets: Mapping[str, str] | None = None,
        allow_network: bool = False,
        trust_hosts: bool = False,
        share_interpreters: bool = True,
        strict: bool = True,
    ) -> None:
        try:
            importlib.import_module("cloudpickle")
        except ModuleNotFoundError as error:
            raise ModuleNotFoundError("mesh30k.Executor needs cloudpickle; run `pip install cloudpickle`") from error
        if isinstance(mounts, str) or isinstance(data, str) or isinstance(hosts, str):
            raise TypeError("data=, mounts= and hosts= take a list, not a string")
        if cpus < 1 or gpus < 0:
            raise ValueError(f"cpus={cpus} must be at least 1, and gpus={gpus} at least 0")
        resources = {"cpus": cpus, "gpus": gpus}
        if memory is not None:
            resources["memory_bytes"] = math.ceil(parse_amount("memory", memory, BYTES_PER_UNIT))
        if gpu_memory is not None:
            resources["gpu_memory_bytes"] = math.ceil(parse_amount("gpu_memory", gpu_memory, BYTES_PER_UNIT))
        if time is not None:
            resources["time_ms"] = math.ceil(parse_amount("time", time, SECONDS_PER_UNIT) * 1_000)
        self._trusts_hosts = trust_hosts
        self._is_strict = strict
        self._warnings: set[str] = set()
        # A shared call may start twice. With a network, that could repeat an effect outside its sandbox.
        self._shares_interpreters = share_interpreters and not allow_network
        self._client = Client()
        host_ids = self._client.resolve_hosts(hosts, "hosts=")
        self._dispatcher = SharingDispatcher(self._client, host_ids, DECLINED_HINT, dict(secrets or {}))
        self._uploader = Uploader(self._client)
        self._inputs = Inputs(self._uploader, mounts)
        # A job goes only to hosts that have its command, so the versioned name selects those with the right Python.
        python = f"python{PYTHON_VERSION}" if environment is None else "python3"
        inherited = {name: value for name, value in inherited_variables().items() if name not in (secrets or {})}
        self._program: Json = {
            "args": [python, "code/bundle.zip", "pickle" if trust_hosts else "data"],
            "env": {**inherited, **(env or {})},
            "environment": None if environment is None else self._client.resolve_environment(environment),
            "resources": resources,
            "data": [data_set(text) for text in data],
            "caches": [] if cache is None else [{"name": cache, "destination": "~/.cache"}],
            "needs_network": allow_network,
        }
        self._bundle = Bundle()
        self._bundle_lock = threading.Lock()
        self._uploaded_version = 0
        self._code: Json = {}

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> concurrent.futures.Future[T]:
        """Copies the call and queues it. Its future can be cancelled until it has an outcome."""
        self._dispatcher.check_open()
        program = self._current_program()
        try:
            call = pickle_call((fn, args, kwargs), self._bundle)
        except Exception as error:
            future = PendingFuture()
            future.fail(error)
            return future
        name = getattr(fn, "__name__", type(fn).__name__)
        label = f"python {name}"
        view = View(os.getcwd(), FILE_ADVICE, VARIABLE_ADVICE, self._inputs.sources, self._bundle.import_roots)
        read = partial(self._read, view)
        if self._shares_interpreters and len(call) <= CALL_BYTES_MAX:
            return self._dispatcher.submit_call(label, program, name, call, read, partial(self._read_shared, view))
        return self._dispatcher.submit(label, program, {"name": name, "stdin": self._client.upload(call)}, read)

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        **options: Any,
    ) -> Iterator[T]:
        """Like `ProcessPoolExecutor.map`. The calls of a chunk share one process and its limits."""
        if chunksize < 1:
            raise ValueError(f"chunksize={chunksize} must be at least 1")
        if chunksize == 1:
            return super().map(fn, *iterables, timeout=timeout, **options)

        def run_chunk(chunk: list[tuple[Any, ...]]) -> list[T]:
            return [fn(*args) for args in chunk]

        run_chunk.__name__ = getattr(fn, "__name__", type(fn).__name__)
        calls = zip(*iterables)
        chunks = iter(lambda: list(itertools.islice(calls, chunksize)), [])
        return itertools.chain.from_iterable(super().map(run_chunk, chunks, timeout=timeout, **options))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accepts no more calls. `cancel_futures` also stops the calls that have started."""
        self._dispatcher.shutdown(wait=wait, cancel=cancel_futures)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.shutdown(cancel_futures=isinstance(error, KeyboardInterrupt))

    def _current_program(self) -> Json:
        with self._bundle_lock:
            version = self._bundle.add_imported_modules()
            if version != self._uploaded_version:
                self._code = self._uploader.mount("/code", {"bundle.zip": self._bundle.to_bytes()})
                self._uploaded_version = version
            return {**self._program, "mounts": [self._inputs.current(), self._code]}

    def _read(self, view: View, output: Output) -> object:
        print_streams(output.stdout, output.stderr)
        if failure := output.failure("memory=", "time="):
            raise failure
        if OUTCOME_FILE not in output.files:
            raise JobFailed(f"{output.origin} exited before the function returned")
        return self._read_outcome(view, output.origin, output.files[OUTCOME_FILE])

    def _read_shared(self, view: View, origin: str, record: Record) -> object:
        print_streams(record.stdout, record.stderr)
        return self._read_outcome(view, origin, record.outcome)

    def _read_outcome(self, view: View, origin: str, section: Section) -> object:
        self._inputs.expire()
        remote_traceback = None
        try:
            outcome = ScalarUnpickler(io.BytesIO(section.read())).load()
            if "traceback" in outcome:
                remote_traceback = RemoteTraceback(for_terminal(f"in {origin}\n{outcome['traceback']}".rstrip()))
            self._compare(view, origin, rebuild(outcome.get("report"), ()) or [], remote_traceback)
            value = self._decode(outcome)
        except NotData as error:
            raise UnsafeResult(
                f"the result of {origin} contains {error}, which is not plain data. Return numbers, strings,"
                " collections or NumPy arrays, or set trust_hosts=True, which lets the hosts run code on this machine."
            ) from remote_traceback
        if remote_traceback is None:
            return value
        if not self._trusts_hosts and not is_ordinary_exception(value):
            raise JobFailed(f"{origin} raised {type(value).__name__}") from remote_traceback
        if isinstance(value, ModuleNotFoundError):
            value.msg = f"{value} on the host; name its package in environment=, or its file in mounts="
        raise value from remote_traceback

    def _compare(self, view: View, origin: str, report: list[Any], cause: RemoteTraceback | None) -> None:
        if cause is not None:
            # The call's own exception says more than these.
            report = [entry for entry in report if entry[0] not in ("written", "module")]
        differences = view.differences(report)
        if differences and self._is_strict:
            raise HostMismatch(f"{explain(origin, differences)}\nIf that does not matter, set strict=False.") from cause
        differences += view.warnings(report)
        if news := [difference for difference in differences if difference not in self._warnings]:
            self._warnings.update(news[: max(0, WARNINGS_REMEMBERED_MAX - len(self._warnings))])
            log.warning("mesh30k: %s", explain(origin, news))

    def _decode(self, outcome: Json) -> Any:
        if "data" in outcome:
            return rebuild(outcome["data"], self._bundle.own_modules)
        if self._trusts_hosts:
            return pickle.loads(outcome["pickle"])
        raise NotData(outcome.get("unsafe", "a pickle"))


def print_streams(stdout: Section, stderr: Section) -> None:
    print_section(stdout, sys.stdout)
    print_section(stderr, sys.stderr)


def print_section(section: Section, stream: TextIO) -> None:
    is_terminal = hasattr(stream, "isatty") and stream.isatty()
    for text in codecs.iterdecode(section.chunks(), "utf-8", "replace"):
        print(for_terminal(text) if is_terminal else text, end="", file=stream)


def is_ordinary_exception(value: object) -> bool:
    """Other exceptions would let a host end the caller's program, even with exit code 0."""
    # A class can inherit from both `Exception` and `SystemExit`.
    return isinstance(value, Exception) and not isinstance(value, (SystemExit, KeyboardInterrupt))


def data_set(text: str) -> Json:
    name, _, path = text.partition(":")
    return {"name": name, "destination": f"files/{os.path.normpath(path or name)}"}


def parse_amount(option: str, value: float | str, units: Mapping[str, float]) -> float:
    amount = value
    if isinstance(value, str) and (match := re.fullmatch(rf"(\d+(?:\.\d+)?) ?({'|'.join(units)})", value)):
        amount = float(match[1]) * units[match[2]]
    if isinstance(amount, str) or not 0 < amount < math.inf:
        raise ValueError(f"invalid {option}={value!r}: use a positive number, or a string that ends in {list(units)}")
    return amount
