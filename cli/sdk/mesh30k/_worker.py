# The program that runs calls on a host.
#
# A worker takes many calls through a tunnel (_serving.py). A call that runs alone comes on stdin instead. It keeps stdout
# and stderr, and its outcome goes to a file.

from __future__ import annotations

import importlib
import io
import os
import pickle
import stat
import sys
import traceback
import zlib
from collections.abc import Callable
from contextlib import suppress
from typing import IO, Any, NamedTuple

from . import _main
from ._data import NotData, flatten
from ._draws import Draws, digest
from ._messages import REPLY_FILE
from ._state import Global, default_generators, is_below, lookup, matches, shorten, summarize_generators
from ._trace import Trace, call

# The job's directory has the caller's path. The worker removes this one from it, and adds the outcome at the end.
WORKER_DIR = ".mesh30k-worker"
OUTCOME_FILE = "mesh30k-outcome"
GLOBALS_FILE = "globals"
# The directory of the zip file that stands for the caller's `/`.
MODULES_DIR = "modules"
# The first argument of a worker, whose stdin is its secret. The second is each call's time limit in milliseconds.
SERVE = "serve"

Report = list[tuple[str, str, Any]]


def main() -> None:
    arguments = sys.argv[1:]
    del sys.argv[1:]
    files = {}
    for name in os.listdir(WORKER_DIR):
        with open(f"{WORKER_DIR}/{name}", "rb") as file:
            files[name] = file.read() if name != "bundle.zip" else b""
        os.remove(file.name)
    os.rmdir(WORKER_DIR)

    root = os.getcwd()
    # The user's code finds an empty stdin, as in a pool.
    stdin = open(os.dup(0), "rb")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    values = pickle.loads(files[GLOBALS_FILE]) if GLOBALS_FILE in files else {}
    runner = Runner(files.get("initializer"), values, **pickle.loads(files["settings"]))
    if arguments[:1] == [SERVE]:
        # A call that runs alone need not wait for this import.
        from . import _serving

        if connection := _serving.accept(stdin.read()):
            _serving.serve(connection, runner, f"{root}/{REPLY_FILE}", float(arguments[1]) / 1_000)
        return

    outcome = runner.run(stdin, lambda: None)
    with open(f"{root}/{OUTCOME_FILE}", "wb") as target:
        pickle.dump(outcome, target, protocol=5)


class InitializerFailed(Exception):
    """The cause is the initializer's exception."""


class GlobalsDiffer(Exception):
    """The argument lists the globals for which the call needs the caller's values (_globals.py)."""


class Context(NamedTuple):
    """What follows a call in its pickle (_pickling.py)."""

    fingerprints: dict[Global, tuple[int, int]]
    versions: dict[str, str]
    shared: list[Any]
    #: The generators that the pickle has copied, and whether each is captured.
    generators: list[tuple[Any, bool]]
    number: int | None


class Unpickler(pickle.Unpickler):
    def persistent_load(self, reference: Any) -> Any:
        return _main.own_global(*reference)


class Runner:
    """Runs calls (_pickling.py). Each outcome has a report of what may differ from a local call (_view.py).

    The paths are the caller's. `root` is the path that the job has asked for, and `home` is the caller's home directory.
    `values` has the caller's pickled globals, or None for those that may differ.
    """

    def __init__(
        self,
        initializer: bytes | None,
        values: dict[Global, bytes | None],
        is_trusted: bool,
        root: str,
        current: str,
        home: str,
        import_path: list[str],
        placeholders: tuple[str, ...],
        script: dict[str, Any] | None,
    ) -> None:
        self._initializer = initializer
        self._values = values
        self._unset_values = dict(values)
        self._is_trusted = is_trusted
        self._root = os.getcwd()
        self._current = self._on_host(current, root)
        os.makedirs(self._current, exist_ok=True)
        os.chdir(self._current)
        self._inputs = self._files = list_files(self._root)
        self.placeholders = [self._on_host(path, root) for path in placeholders]

        zipped = f"{sys.path[0]}/{MODULES_DIR}"
        sys.path[1:1] = (self._on_host(path, root) if is_below(path, root) else zipped + path for path in import_path)
        sys.path.append(self._current)
        # Importing a module must not count as a change of the directory.
        sys.dont_write_bytecode = True

        # A script may open its own file, or change to its directory.
        extracted = f"{os.environ['TMPDIR']}/.script"
        self._script = script
        if script is not None and is_below(script["file"], root):
            script["file"] = self._on_host(script["file"], root)
        elif script is not None:
            script["file"] = extracted + script["file"]
            os.makedirs(os.path.dirname(script["file"]), exist_ok=True)
            with open(script["file"], "wb") as file:
                file.write(script["source"])

        self._trace = Trace(self._root, root, {zipped: "", extracted: ""})
        if root != home and is_below(root, home):
            link = os.path.expanduser(f"~/{os.path.relpath(root, home)}")
            with suppress(OSError):
                os.makedirs(os.path.dirname(link), exist_ok=True)
                os.symlink(self._root, link)

        # As they were before the first call that could change them.
        self._globals: dict[Global, str] = {}
        # The globals of the functions that were pickled by value, as far as the initializer has used them.
        self._initialized: list[tuple[dict[str, Any], str]] = []
        # What the script, the imports and the initializer have seen concerns every call.
        self._script_outcome: dict[str, Any] = {}
        self._common_report: Report = []
        self._module_generators: list[Any] = []
        self._draws = Draws()
        self._trace.install()

    def run(self, pickled: IO[bytes], loaded: Callable[[], object]) -> dict[str, Any]:
        self._import_script()
        if "traceback" in self._script_outcome:
            return self._script_outcome

        report: Report = []
        try:
            self._initialize()
            outcome = encode(self._call(pickled, loaded, report), self._is_trusted)
        except GlobalsDiffer as error:
            outcome = {"globals": flatten(error.args[0])}
        except InitializerFailed:
            outcome = {"initializer": "failed", "traceback": traceback.format_exc()}
        except BaseException as error:
            outcome = {**encode_exception(error, self._is_trusted), "traceback": traceback.format_exc()}

        self._files = list_files(self._root)
        for path in sorted({path for path, _ in self._files.items() ^ self._inputs.items()}):
            if "/__pycache__" not in path:
                report.append(("written", os.path.relpath(path, self._current), None))
            # The host would return the file, which the caller does not read. No further call follows.
            with suppress(OSError):
                os.remove(path)
        return {**self._script_outcome, **outcome, "report": flatten(self._common_report + report + self._trace.take())}

    def is_unchanged(self) -> bool:
        """Returns whether the working directory is as it was at first.

        Deleting a call's files would not do, because the imported modules may remember them.
        """
        with suppress(OSError):
            return os.getcwd() == self._current and self._files == self._inputs
        return False

    def _on_host(self, path: str, root: str) -> str:
        return os.path.normpath(os.path.join(self._root, os.path.relpath(path, root)))

    def _import_script(self) -> None:
        script = self._script
        if script is None:
            return

        self._script = None
        try:
            _main.import_script(**script)
            os.chdir(self._current)
        except BaseException:
            self._script_outcome = {"script": "failed", "traceback": traceback.format_exc()}
        # What the script writes is not lost, because the caller has run it too.
        self._script_outcome["script_report"] = flatten([entry for entry in self._trace.take() if entry[0] != "written"])
        self._inputs = self._files = list_files(self._root)

    def _initialize(self) -> None:
        if self._initializer is None:
            return

        try:
            snapshots = [snapshot()]
            (function, args, kwargs), context = self._load(io.BytesIO(self._initializer))
            snapshots.append(snapshot())
            states = {module: digest(generator) for module, generator in default_generators().items()}
            call(function, args, kwargs)
        except GlobalsDiffer:
            raise
        except BaseException as error:
            raise InitializerFailed from error
        finally:
            self._common_report += self._trace.take()
        self._initializer = None

        self._initialized = [
            (_main.namespaces[key], name)
            for (key, name), value in snapshot().items()
            if any((key, name) not in earlier or earlier[key, name] is not value for earlier in snapshots)
        ]
        self._draws.watch(generator for generator, _ in context.generators)
        self._draws.watch(it for module, it in default_generators().items() if digest(it) != states.get(module))

    def _load(self, pickled: IO[bytes]) -> tuple[Any, Context]:
        """Returns a call's function and arguments, and its context."""
        # The pickle has the caller's values of these, which the initializer has not set.
        initialized = [(namespace, name, namespace[name]) for namespace, name in self._initialized if name in namespace]
        unpickler = Unpickler(pickled)
        try:
            loaded = unpickler.load()
            # The second pickle sets globals of the script.
            unpickler.load()
            context = Context(*unpickler.load())
        finally:
            for namespace, name, value in initialized:
                namespace[name] = value

        self._set_values()
        differing = []
        for key, expected in context.fingerprints.items():
            summary = self._summarize_global(key)
            if summary is None or matches(summary, expected, self._trace.directories):
                continue
            if key not in self._values:
                differing.append(key)
            elif self._values[key] is not None:
                # A pickle only names a function, whose default arguments may be what differs.
                self._common_report.append(("global", ".".join(key), shorten(summary)))
        # Later calls find the modules imported.
        self._common_report = list({repr(entry): entry for entry in self._common_report + self._trace.take()}.values())
        if differing:
            raise GlobalsDiffer(differing)
        return loaded, context

    def _set_values(self) -> None:
        while self._unset_values:
            (module, name), pickled = self._unset_values.popitem()
            if pickled is not None:
                scope, _, attribute = name.rpartition(".")
                setattr(lookup(importlib.import_module(module), scope), attribute, pickle.loads(pickled))

    def _call(self, pickled: IO[bytes], loaded: Callable[[], object], report: Report) -> object:
        (function, args, kwargs), context = self._load(pickled)
        checksums = list(map(checksum, context.shared))
        self._draws.watch([*self._module_generators, *_main.generators])
        self._draws.start_call(context.number, context.generators)

        loaded()
        try:
            value = call(function, args, kwargs)
        finally:
            report += self._draws.end_call()

        for array, crc in zip(context.shared, checksums):
            if checksum(array) != crc:
                report.append(("shared", f"{type(array).__name__} of shape {tuple(array.shape)}", None))
        for package, expected in context.versions.items():
            version = str(getattr(sys.modules.get(package), "__version__", expected))
            if version != expected:
                report.append(("version", package, (version, str(expected))))
        return value

    def _summarize_global(self, key: Global) -> str | None:
        if key not in self._globals:
            try:
                module = importlib.import_module(key[0])
            except ImportError:
                # The call fails by itself if it needs the module.
                return None
            self._globals[key] = summarize_generators(lookup(module, key[1]), self._module_generators)
        return self._globals[key]


def snapshot() -> dict[tuple[int, str], Any]:
    return {(key, name): value for key, namespace in _main.namespaces.items() for name, value in namespace.items()}


def checksum(array: Any) -> int:
    return zlib.crc32((array.detach().numpy() if hasattr(array, "detach") else array).ravel("K").view("B"))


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
