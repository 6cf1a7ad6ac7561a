# A `concurrent.futures.Executor` that runs calls in native jobs.

from __future__ import annotations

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
from pathlib import Path
from types import TracebackType
from typing import Any, TypeVar

from ._bundle import Bundle
from ._client import PYTHON_VERSION, Client, Json, log
from ._data import NotData, ScalarUnpickler, rebuild
from ._dispatcher import Dispatcher, PendingFuture, Repeat
from ._environment import Source, editable_packages, own_packages, prepare_environment
from ._exit import await_at_exit
from ._globals import Fingerprints, Globals
from ._inputs import Inputs, widen
from ._main import is_imported_by_host
from ._messages import Ending
from ._mounts import Uploader, working_dir
from ._output import (
    HostMismatch,
    JobFailed,
    Output,
    RepeatedNumbers,
    Section,
    UnsafeResult,
    for_terminal,
    print_section,
    time_limit,
)
from ._pickling import pickle_call
from ._pool import Call, WorkerPool
from ._reply import Reply
from ._script import Script, current_script
from ._state import is_below
from ._view import SEED_ADVICE, View, explain, inherited_variables, locale_variables
from ._worker import OUTCOME_FILE, WORKER_DIR

T = TypeVar("T")
# Its arguments are the name of a call, and a function that loads the outcome.
ReadOutcome = Callable[[str, Callable[[], Json]], object]

BYTES_PER_UNIT = {"B": 1, "kB": 10**3, "MB": 10**6, "GB": 10**9, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
SECONDS_PER_UNIT = {"ms": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400}
DECLINED_HINT = (
    f"If the hosts lack Python {PYTHON_VERSION}, set environment= to a conda file that includes it."
    ' If they cannot install your packages, environment="none" uses their own.'
)
WARNINGS_REMEMBERED_MAX = 10_000
GENERATOR_STATES_MAX = 100_000
REPEATED_GENERATOR = (
    "it drew from a random generator ({}) that starts with the same state in another call's process;"
    f" {SEED_ADVICE}, and do not seed it elsewhere"
)
SCRIPT_ADVICE = "the host runs the top of your script, so move what calls do not need under its `__main__` guard"
MODULE_ADVICE = "install its package in your virtual environment, or name it in environment= or mounts="
VARIABLE_ADVICE = "pass it in env= or secrets="
# As in a pool of forked processes, all calls hash a string alike, and so iterate over a set in the same order.
HASH_SEED = str(int.from_bytes(os.urandom(4), "little"))
# Calls of different executors must not draw the same random numbers either.
CALL_NUMBERS = itertools.count()


class RemoteTraceback(Exception):
    """The `__cause__` of an exception that a function raised on a host."""


class Executor(concurrent.futures.Executor):
    """Runs functions on the machines of a mesh, in confined processes, each of which runs one call after another.

    Under an `if __name__ == "__main__":` guard, each process first imports the main script, as with "spawn".

    The first five arguments are those of `ProcessPoolExecutor`.

    Args:
        max_workers: The most calls that run at once. By default, the hosts decide.
        mp_context: Has no effect. Each process starts afresh, as with "spawn".
        initializer: Runs with `initargs` in each process, before its first call. If it raises, the calls fail.
        max_tasks_per_child: The most calls that share a process.
        cpus: Cores for each call.
        memory: Memory for each call, in bytes or like "8GiB". The default is the host's share for `cpus`.
        gpus: GPUs for each call.
        gpu_memory: Memory on one shared GPU for each call, instead of a whole GPU.
        time: Time limit for each call, in seconds or like "2h".
        environment: A file as for `mesh30k run --environment`, a list of requirements, or "none" for the host's packages.
            The default is this interpreter's virtual or conda environment, if it has one.
        mounts: Files and directories that calls read, or a mapping from those to other paths for them.
        data: The hosts' data sets that calls read, each as "NAME" or "NAME:PATH".
        cache: A name under which each host keeps `~/.cache` for your later calls.
        hosts: Member names or node ids. The default is every member. A public network has no default.
        env: Environment variables.
        secrets: Environment variables that the node never shows, and deletes when the calls have ended.
        allow_network: Lets calls use the network, on hosts that allow it.
        trust_hosts: Allows results of any type. This unpickles them, so **the hosts can run code on this machine**.
        share_interpreters: Keeps processes alive for further calls, in a private mesh and without `allow_network`.
            A call whose process ends may start again, in a process of its own.
        strict: Raises `HostMismatch` if a call did not run as it would on this machine. Otherwise, that is a warning.
    """

    def __init__(
        self,
        max_workers: int | None = None,
        mp_context: object = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        *,
        max_tasks_per_child: int | None = None,
        cpus: int = 1,
        memory: int | str | None = None,
        gpus: int = 0,
        gpu_memory: int | str | None = None,
        time: float | str | None = None,
        environment: Source = None,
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
        # A script may create its executor above the guard.
        self._is_inert = is_imported_by_host()
        self._pool: WorkerPool | None = None
        if self._is_inert:
            return
        try:
            importlib.import_module("cloudpickle")
        except ModuleNotFoundError as error:
            raise ModuleNotFoundError("mesh30k.Executor needs cloudpickle; run `pip install cloudpickle`") from error
        if isinstance(mounts, str) or isinstance(data, str) or isinstance(hosts, str):
            raise TypeError("data=, mounts= and hosts= take a list, not a string")
        if max_workers is not None and max_workers < 1:
            raise ValueError(f"max_workers must be greater than 0, but is {max_workers}")
        if max_tasks_per_child is not None and max_tasks_per_child < 1:
            raise ValueError(f"max_tasks_per_child must be greater than 0, but is {max_tasks_per_child}")
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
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
        # The process that has first drawn from each initial state.
        self._generator_owners: dict[int, object] = {}
        self._is_sequential = max_workers == 1
        # Whoever names other packages expects other versions.
        self._checks_versions = environment is None or (environment != "none" and environment == own_packages())
        self._client = Client()
        host_ids = self._client.resolve_hosts(hosts, "hosts=")
        self._dispatcher = Dispatcher(self._client, host_ids, DECLINED_HINT, dict(secrets or {}), max_workers)
        # A worker's call may start twice. With a network, that could repeat an effect outside its sandbox.
        # A host looks for a worker's socket in the TMPDIR that it has set itself.
        may_share = share_interpreters and not allow_network and max_tasks_per_child != 1
        if may_share and "TMPDIR" not in {*(env or ()), *(secrets or ())} and self._client.get("/v1/status")["kind"] == "private":
            options = {"hosts": host_ids, "secrets": dict(secrets or {})}
            self._pool = WorkerPool(self._client, self._dispatcher, options, max_workers, max_tasks_per_child)
        self._uploader = Uploader(self._client)
        self._inputs = Inputs(self._uploader, mounts, strict)
        self._globals = Globals(self._uploader, partial(self._refuse, "a call"), has_gpus=bool(gpus or gpu_memory))
        self._data = [data_set(text) for text in data]
        replaced = [place for place, source in self._inputs.places if place != source]
        self._view = View(file_advice, VARIABLE_ADVICE, replaced + [path for _, path in self._data])

        packages = prepare_environment(environment)
        # A job goes only to hosts that have its command, so the versioned name selects those with the right Python.
        python = f"python{PYTHON_VERSION}" if packages["environment"] is None else "python3"
        inherited = {"PYTHONHASHSEED": HASH_SEED, **inherited_variables(), **locale_variables(), **packages["env"]}
        self._program: Json = {
            "args": [python, f"{WORKER_DIR}/bundle.zip"],
            "env": {**{name: inherited[name] for name in inherited if name not in (secrets or {})}, **(env or {})},
            "environment": packages["environment"],
            "outputs": "project",
            "resources": resources,
            "caches": [] if cache is None else [{"name": cache, "destination": "~/.cache"}],
            "needs_network": allow_network,
        }

        self._bundle = Bundle(editable_packages(packages["editable"]), [Path(source) for _, source in self._inputs.places])
        self._bundle_lock = threading.Lock()
        # The version of the bundle, the current directory and the script, for which `_layout` is valid.
        self._layout_key: tuple[int, str, Script | None, tuple[str, ...]] | None = None
        self._layout: Json = {}
        self._initializer: list[Json] = []
        self._initializer_globals: Fingerprints = {}
        # This also finds the script for threads that submit calls after its last line.
        script = current_script(is_submitting=False)
        if initializer is not None:
            self._bundle.add_imported_modules()
            call: object = (initializer, tuple(initargs), {})
            pickled, self._initializer_globals = pickle_call(call, self._bundle, script, None, shares_globals=True)
            self._initializer = [self._uploader.mount(f"/{WORKER_DIR}", {"initializer": b"".join(pickled)})]

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> concurrent.futures.Future[T]:
        """Copies the call and queues it. Its future can be cancelled until it has an outcome."""
        if self._is_inert:
            raise RuntimeError("cannot submit calls on a host; move this under the script's `__main__` guard")
        self._dispatcher.check_open()
        script = current_script(is_submitting=True)
        program = self._current_program(script)
        number = None if self._is_sequential else next(CALL_NUMBERS)
        try:
            call, expected = pickle_call((fn, args, kwargs), self._bundle, script, number, shares_globals=bool(self._initializer))
            expected = {**self._initializer_globals, **expected}
            amended = {**program, "mounts": program["mounts"] + self._globals.mounts(expected)}
        except Exception as error:
            future = PendingFuture()
            future.fail(error)
            return future

        name = getattr(fn, "__name__", type(fn).__name__)
        read_outcome = partial(self._read_outcome, program, expected)
        read = partial(self._read, read_outcome)
        if self._pool is None:
            spec = {"name": name, "stdin": self._client.upload(b"".join(call))}
            return await_at_exit(self._dispatcher.submit(f"python {name}", amended, spec, read))
        read_reply = partial(self._read_reply, read_outcome)
        return await_at_exit(self._pool.submit(Call(name, amended, self._pool.blobs.payload(call), read, read_reply)))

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

        # A function at the top of this module would make the host import the whole SDK.
        def run_chunk(function: Callable[..., T], chunk: list[tuple[Any, ...]]) -> list[T]:
            return [function(*args) for args in chunk]

        run_chunk.__name__ = getattr(fn, "__name__", type(fn).__name__)
        calls = zip(*iterables)
        chunks = iter(lambda: list(itertools.islice(calls, chunksize)), [])
        results = super().map(run_chunk, itertools.repeat(fn), chunks, timeout=timeout, **options)
        return itertools.chain.from_iterable(results)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accepts no more calls. `cancel_futures` also stops the calls that have started."""
        if self._is_inert:
            return
        self._dispatcher.shutdown(wait=False, cancel=cancel_futures)
        # The pool may still pass calls on to the dispatcher.
        if self._pool is not None:
            self._pool.shutdown(wait=wait, cancel=cancel_futures)
        self._dispatcher.shutdown(wait=wait, cancel=cancel_futures)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.shutdown(cancel_futures=isinstance(error, KeyboardInterrupt))

    def _current_program(self, script: Script | None) -> Json:
        with self._bundle_lock:
            tree = self._inputs.current()
            key = (self._bundle.add_imported_modules(), os.getcwd(), script, self._inputs.placeholders)
            if key != self._layout_key:
                self._layout = self._lay_out(key[1], script)
                self._layout_key = key

            [inputs, *code] = self._layout["mounts"]
            return {**self._program, **self._layout, "mounts": [{**tree, **inputs}, *code]}

    def _lay_out(self, current: str, script: Script | None) -> Json:
        """Returns the fields of the program that give a job the caller's paths. The first mount lacks its tree."""
        if script is not None:
            self._bundle.add_script(script.file, script.module, script.source)
        inputs = self._inputs.directory if self._inputs.places or self._data else current
        root = widen(current, [inputs, *self._bundle.import_path(current)])
        if not is_below(inputs, root):
            raise HostMismatch(f"mounts= and data= are in {inputs}; create another executor for {current}")

        bundle, modules = self._bundle.pack(root)
        settings = {
            "is_trusted": self._trusts_hosts,
            "root": root,
            "current": current,
            "home": os.path.expanduser("~"),
            "import_path": self._bundle.import_path(root),
            "placeholders": self._inputs.placeholders,
            "script": script and script.describe(),
        }
        own_files = {f"{WORKER_DIR}/bundle.zip": bundle, f"{WORKER_DIR}/settings": pickle.dumps(settings)}
        return {
            "working_dir": working_dir(root),
            "data": [{"name": name, "destination": os.path.relpath(path, root)} for name, path in self._data],
            "mounts": [
                {"path": os.path.normpath(f"/{os.path.relpath(inputs, root)}")},
                self._uploader.mount("/", {**modules, **own_files}),
                *self._initializer,
            ],
        }

    def _read(self, read_outcome: ReadOutcome, output: Output) -> object:
        print_streams(output.stdout, output.stderr)
        if failure := output.failure("memory=", "time="):
            raise failure
        if OUTCOME_FILE not in output.files:
            raise JobFailed(f"{output.origin} exited before the function returned")
        return read_outcome(output.origin, ScalarUnpickler(io.BytesIO(output.files[OUTCOME_FILE].read())).load)

    def _read_reply(self, read_outcome: ReadOutcome, origin: str, reply: Reply) -> object:
        print_streams(reply.stdout, reply.stderr)
        if reply.header.ending == Ending.TIMED_OUT:
            raise time_limit(origin, "time=")
        return read_outcome(origin, reply.outcome)

    def _read_outcome(self, program: Json, expected: Fingerprints, origin: str, load: Callable[[], Json]) -> object:
        """`program` lacks the values of globals, and `expected` has their fingerprints."""
        self._inputs.expire()
        remote_traceback = None
        try:
            outcome = load()
            if "traceback" in outcome:
                remote_traceback = RemoteTraceback(for_terminal(f"in {origin}\n{outcome['traceback']}".rstrip()))
            is_alike = self._compare(origin, outcome, remote_traceback)
            if "globals" in outcome:
                self._globals.add([key for key in rebuild(outcome["globals"], ()) if key in expected], may_leave=is_alike)
                raise Repeat(partial(self._add_globals, origin, program, expected))
            if "initializer" in outcome:
                raise JobFailed(f"the initializer failed before {origin}") from remote_traceback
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
            value.msg = f"{value} on the host; {MODULE_ADVICE}"
        raise value from remote_traceback

    def _add_globals(self, origin: str, program: Json, expected: Fingerprints, previous: Json) -> Json:
        amended = {**program, "mounts": program["mounts"] + self._globals.mounts(expected)}
        # A host could otherwise cause an endless loop.
        if amended == previous:
            raise JobFailed(f"{origin} asks for globals that it already has")
        return amended

    def _compare(self, origin: str, outcome: Json, cause: RemoteTraceback | None) -> bool:
        """Returns whether the call ran as it would here. Raises if not, unless `strict` is false."""
        differences = self._view.differences(rebuild(outcome.get("script_report"), ()) or [])
        if "script" in outcome:
            reasons = differences or [f"importing the script failed with {str(cause).splitlines()[-1]}"]
            raise HostMismatch(explain(origin, [*reasons, SCRIPT_ADVICE])) from cause
        if differences:
            differences.append(SCRIPT_ADVICE)

        # The call's own exception says more than the first two.
        skipped = ([] if cause is None else ["written", "module"]) + ([] if self._checks_versions else ["version"])
        report = [entry for entry in rebuild(outcome.get("report"), ()) or [] if entry[0] not in skipped]
        differences += self._view.differences(report)
        self._refuse(origin, differences, cause)
        self._refuse(origin, self._repeated_generators(report), cause, RepeatedNumbers)
        return not differences

    def _refuse(
        self, origin: str, differences: list[str], cause: RemoteTraceback | None = None, kind: type[HostMismatch] = HostMismatch
    ) -> None:
        if differences and self._is_strict:
            raise kind(f"{explain(origin, differences)}\nIf that does not matter, set strict=False.") from cause
        if news := [difference for difference in differences if difference not in self._warnings]:
            self._warnings.update(news[: max(0, WARNINGS_REMEMBERED_MAX - len(self._warnings))])
            log.warning("mesh30k: %s", explain(origin, news))

    def _repeated_generators(self, report: list[Any]) -> list[str]:
        differences = []
        for name, (state, process) in ((name, details) for kind, name, details in report if kind == "generator"):
            has_room = len(self._generator_owners) < GENERATOR_STATES_MAX
            find_owner = self._generator_owners.setdefault if has_room else self._generator_owners.get
            if find_owner(hash(state), hash(process)) != hash(process):
                differences.append(REPEATED_GENERATOR.format(name))
        return differences[:1]

    def _decode(self, outcome: Json) -> Any:
        if "data" in outcome:
            return rebuild(outcome["data"], self._bundle.own_modules)
        if self._trusts_hosts:
            return pickle.loads(outcome["pickle"])
        raise NotData(outcome.get("unsafe", "a pickle"))


def print_streams(stdout: Section, stderr: Section) -> None:
    print_section(stdout, sys.stdout)
    print_section(stderr, sys.stderr)


def is_ordinary_exception(value: object) -> bool:
    """Other exceptions would let a host end the caller's program, even with exit code 0."""
    # A class can inherit from both `Exception` and `SystemExit`.
    return isinstance(value, Exception) and not isinstance(value, (SystemExit, KeyboardInterrupt))


def data_set(text: str) -> tuple[str, str]:
    """Returns the name of a data set, and its path in the job."""
    name, _, path = text.partition(":")
    return name, os.path.abspath(path or name)


def file_advice(path: str) -> str:
    if is_below(path, widen(os.getcwd(), [path])):
        return "name it in mounts="
    return f"name it in mounts=, and open it as {os.path.basename(path)!r}"


def parse_amount(option: str, value: float | str, units: Mapping[str, float]) -> float:
    amount = value
    if isinstance(value, str) and (match := re.fullmatch(rf"(\d+(?:\.\d+)?) ?({'|'.join(units)})", value)):
        amount = float(match[1]) * units[match[2]]
    if isinstance(amount, str) or not 0 < amount < math.inf:
        raise ValueError(f"invalid {option}={value!r}: use a positive number, or a string that ends in {list(units)}")
    return amount
