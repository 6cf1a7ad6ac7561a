# The code that hosts run: a zip application with the worker, cloudpickle and this SDK, and the caller's own modules.
#
# A module below the job's directory keeps its path. Any other one is in the zip file, below `MODULES_DIR`.
#
# A module that the caller has imported counts as named. The other modules of its package go only if the manifest of a
# project would send them.

from __future__ import annotations

import io
import os
import sys
import types
import zipfile
from collections.abc import Iterable
from importlib.machinery import SourceFileLoader
from pathlib import Path, PurePosixPath

from ._client import PYTHON_VERSION
from ._manifest import omissions, reason_to_stay
from ._output import HostMismatch
from ._state import is_below, is_own_file, nested_code
from ._worker import MODULES_DIR

ALWAYS_SENT = ("cloudpickle", "mesh30k")
NEVER_SENT = ("__main__", "__mp_main__", "sitecustomize", "usercustomize")
# Pickled functions contain bytecode, which can crash another version of Python.
# The zip file leaves the working directory, in which a call must find only the caller's files.
MAIN = f"""\
import os, sys
version = "%d.%d" % sys.version_info[:2]
if version != "{PYTHON_VERSION}":
    sys.exit("the job has Python %s, but the caller has {PYTHON_VERSION}; "
             "set environment= to a conda file with python={PYTHON_VERSION}" % version)
moved = os.path.join(os.environ["TMPDIR"], ".bundle.zip")
with open(sys.path[0], "rb") as source, open(moved, "wb") as target:
    target.write(source.read())
sys.path[0] = moved
from mesh30k_worker._worker import main
main()
"""


class Bundle:
    """Reads a source file when its module was imported or reloaded, so that an edit alone changes no computation."""

    def __init__(self, packages: Iterable[Path] = (), named: Iterable[Path] = ()) -> None:
        """`packages` are the directories of packages that a call may import, although the caller has not.

        `named` has the files and directories that the user has asked to send.
        """
        self._named = [path.resolve() for path in named]
        #: The files of the caller's own modules that it has imported.
        self.imported_files: set[str] = set()
        self.own_modules = {"__main__"}
        self._version = 0
        self._seen = set(NEVER_SENT)
        # A reload gives a module a new spec.
        self._specs: dict[str, object] = {}
        self._compiled: dict[bytes, set[types.CodeType]] = {}
        # The worker gets a package of its own, because importing the whole SDK would slow down every call.
        self._packages = {"__main__.py": MAIN.encode()}
        for name in ("_worker.py", "_data.py", "_draws.py", "_main.py", "_messages.py", "_serving.py", "_state.py", "_trace.py", "_tripwire.py"):
            self._packages[f"mesh30k_worker/{name}"] = Path(__file__).with_name(name).read_bytes()
        # The caller's own files, by the directory from which they are imported and by their path in it.
        self._sources: dict[str, dict[str, bytes]] = {}
        for package in packages:
            if package.name not in ALWAYS_SENT and package.name not in sys.modules:
                self._add(package.name, package / "__init__.py", self._sources.setdefault(str(package.parent), {}))

    def add_imported_modules(self) -> int:
        """Adds the modules that were imported or reloaded. Returns a number that changes with the content."""
        modules = sys.modules.copy()
        specs = self._specs.items()
        reloaded = {name for name, spec in specs if getattr(modules.get(name), "__spec__", spec) is not spec}
        for name in sorted((modules.keys() - self._seen) | reloaded):
            members = getattr(modules[name], "__dict__", {})
            file = members.get("__file__")
            if isinstance(file, str) and file.endswith(".py"):
                package = name.partition(".")[0]
                if package in ALWAYS_SENT:
                    self._add(name, Path(file), self._packages)
                elif is_own_file(file):
                    self._add(name, Path(file), self._sources.setdefault(import_root(name, file), {}))
                    self.own_modules.add(package)
                    self.imported_files.add(os.path.abspath(file))
                    self._specs[name] = members.get("__spec__")
            self._seen.add(name)
        return self._version

    def add_script(self, file: str, module: str | None, source: bytes) -> None:
        """`module` is the script's name if Python has started it with `-m`."""
        directory = import_root(module, file) if module else os.path.dirname(file)
        self._sources.setdefault(directory, {})[os.path.relpath(file, directory)] = source

    def import_path(self, root: str) -> list[str]:
        """Returns the directories from which a job at `root` imports the caller's modules, in the order of `sys.path`."""
        entries = [os.path.abspath(entry) for entry in sys.path if isinstance(entry, str)]
        own = [path for path in entries if path in self._sources or (is_below(path, root) and is_own_file(f"{path}/"))]
        return list(dict.fromkeys([*own, *self._sources]))

    def check_source(self, function: types.FunctionType) -> None:
        """Raises HostMismatch if a host would compile other code for this function of an imported module."""
        module = function.__globals__.get("__name__")
        file = function.__code__.co_filename
        # Other loaders, such as pytest's, rewrite the code.
        is_plain = type(function.__globals__.get("__loader__")) is SourceFileLoader
        if module not in self._specs or not is_plain or file != function.__globals__.get("__file__"):
            return
        source = self._sources.get(import_root(module, file), {}).get(source_name(module, file), b"")
        if source not in self._compiled:
            self._compiled[source] = set(nested_code(compile(source, file, "exec", dont_inherit=True)))
        if function.__code__ not in self._compiled[source]:
            raise HostMismatch(
                f"{file} has changed since {function.__qualname__} was imported, so hosts would run other code;"
                f" reload {module} and the modules that import from it, or restart Python"
            )

    def _add(self, module: str, path: Path, sources: dict[str, bytes]) -> None:
        own_name = source_name(module, str(path))
        files = {own_name: path}
        if path.name == "__init__.py":
            stem = module.replace(".", "/")
            files = {f"{stem}/{file.relative_to(path.parent).as_posix()}": file for file in path.parent.rglob("*.py")}
        # Generated modules may name a file that does not exist.
        files = {
            name: file
            for name, file in files.items()
            if (name == own_name or name not in sources) and "/." not in name and file.is_file()
        }

        is_own = sources is not self._packages
        unimported = {name for name in files if is_own and module_name(name) not in sys.modules}
        omitted = self._omissions(path.parent.resolve()) if unimported else {}
        for name, file in files.items():
            source = stand_in(file) if name in unimported and reason_to_stay(file, omitted) else file.read_bytes()
            if source != sources.get(name):
                sources[name] = source
                self._version += 1

    def _omissions(self, package: Path) -> dict[Path, str]:
        is_named = any(package.is_relative_to(path) for path in self._named)
        return omissions(package, is_project=not is_named, named=[path for path in self._named if package in path.parents])

    def pack(self, root: str) -> tuple[bytes, dict[str, bytes]]:
        """Returns the zip file, and the modules below `root` by their paths in it."""
        zipped = dict(self._packages)
        files = {}
        for directory, sources in self._sources.items():
            for name, source in sources.items():
                if is_below(directory, root):
                    files[os.path.relpath(os.path.join(directory, name), root)] = source
                else:
                    zipped[MODULES_DIR + os.path.join(directory, name)] = source

        # Python finds a package without `__init__.py` only if its directory has an entry.
        directories = {f"{parent}/": b"" for name in zipped for parent in PurePosixPath(name).parents}
        del directories["./"]
        content = io.BytesIO()
        with zipfile.ZipFile(content, "w") as archive:
            for name, source in sorted({**directories, **zipped}.items()):
                archive.writestr(zipfile.ZipInfo(name), source)
        return content.getvalue(), files


def import_root(module: str, file: str) -> str:
    """An import hook may give a module any name. No directory fits that, so it gets one that does not exist."""
    name = source_name(module, file)
    return os.path.abspath(file.removesuffix(name)) if f"/{file}".endswith(f"/{name}") else "/.mesh30k-renamed"


def stand_in(file: Path) -> bytes:
    """Returns the source for a module that stays here. No `except` may turn its absence into another result."""
    message = os.fsencode(f"mesh30k: {file} was not sent; add it to git, or import it in your program\n")
    return f"import os\nos.write(2, {message!r})\nos._exit(66)\n".encode()


def module_name(source_name: str) -> str:
    return source_name.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def source_name(module: str, file: str) -> str:
    return module.replace(".", "/") + ("/__init__.py" if file.endswith("/__init__.py") else ".py")
