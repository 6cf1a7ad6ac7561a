# The zip application that hosts run: the worker, cloudpickle, this SDK and the caller's own modules.

from __future__ import annotations

import io
import sys
import types
import zipfile
from importlib.machinery import SourceFileLoader
from pathlib import Path, PurePosixPath

from ._client import PYTHON_VERSION
from ._output import HostMismatch
from ._state import is_own_file, nested_code

ALWAYS_SENT = ("cloudpickle", "mesh30k")
NEVER_SENT = ("__main__", "__mp_main__", "sitecustomize", "usercustomize")
# Pickled functions contain bytecode, which can crash another version of Python.
MAIN = f"""\
import os, sys
version = "%d.%d" % sys.version_info[:2]
if version != "{PYTHON_VERSION}":
    sys.exit("the job has Python %s, but the caller has {PYTHON_VERSION}; "
             "set environment= to a conda file with python={PYTHON_VERSION}" % version)
sys.path[0] = os.path.abspath(sys.path[0])
from mesh30k_worker._worker import main
main()
"""


class Bundle:
    """Reads a source file when its module was imported or reloaded, so that an edit alone changes no computation."""

    def __init__(self) -> None:
        self.own_modules = {"__main__"}
        self.import_roots: tuple[str, ...] = ()
        self._version = 0
        self._seen = set(NEVER_SENT)
        # A reload gives a module a new spec.
        self._specs: dict[str, object] = {}
        self._compiled: dict[bytes, set[types.CodeType]] = {}
        # The worker gets a package of its own, because importing the whole SDK would slow down every call.
        self._sources = {"__main__.py": MAIN.encode()}
        for name in ("_worker.py", "_data.py", "_state.py", "_trace.py"):
            self._sources[f"mesh30k_worker/{name}"] = Path(__file__).with_name(name).read_bytes()

    def add_imported_modules(self) -> int:
        """Adds the modules that were imported or reloaded. Returns a number that changes with the content."""
        modules = sys.modules.copy()
        specs = self._specs.items()
        reloaded = {name for name, spec in specs if getattr(modules.get(name), "__spec__", spec) is not spec}
        for name in (modules.keys() - self._seen) | reloaded:
            members = getattr(modules[name], "__dict__", {})
            file = members.get("__file__")
            if isinstance(file, str) and file.endswith(".py"):
                package = name.partition(".")[0]
                if package in ALWAYS_SENT:
                    self._add(name, Path(file))
                elif is_own_file(file):
                    self._add(name, Path(file))
                    self.own_modules.add(package)
                    self._specs[name] = members.get("__spec__")
                    self.import_roots = tuple({*self.import_roots, file.removesuffix(source_name(name, file))})
            self._seen.add(name)
        return self._version

    def check_source(self, function: types.FunctionType) -> None:
        """Raises HostMismatch if a host would compile other code for this function of an imported module."""
        module = function.__globals__.get("__name__")
        file = function.__code__.co_filename
        # Other loaders, such as pytest's, rewrite the code.
        is_plain = type(function.__globals__.get("__loader__")) is SourceFileLoader
        if module not in self._specs or not is_plain or file != function.__globals__.get("__file__"):
            return
        source = self._sources.get(source_name(module, file), b"")
        if source not in self._compiled:
            self._compiled[source] = set(nested_code(compile(source, file, "exec", dont_inherit=True)))
        if function.__code__ not in self._compiled[source]:
            raise HostMismatch(
                f"{file} has changed since {function.__qualname__} was imported, so hosts would run other code;"
                f" reload {module} and the modules that import from it, or restart Python"
            )

    def _add(self, module: str, path: Path) -> None:
        own_name = source_name(module, str(path))
        files = {own_name: path}
        if path.name == "__init__.py":
            stem = module.replace(".", "/")
            files = {f"{stem}/{file.relative_to(path.parent).as_posix()}": file for file in path.parent.rglob("*.py")}
        for name, file in files.items():
            # Generated modules may name a file that does not exist.
            if (name == own_name or name not in self._sources) and "/." not in name and file.is_file():
                source = file.read_bytes()
                if source != self._sources.get(name):
                    self._sources[name] = source
                    self._version += 1

    def to_bytes(self) -> bytes:
        # Python finds a package without `__init__.py` only if its directory has an entry.
        directories = {f"{parent}/": b"" for name in self._sources for parent in PurePosixPath(name).parents}
        del directories["./"]
        content = io.BytesIO()
        with zipfile.ZipFile(content, "w") as archive:
            for name, source in sorted({**directories, **self._sources}.items()):
                archive.writestr(zipfile.ZipInfo(name), source)
        return content.getvalue()


def source_name(module: str, file: str) -> str:
    return module.replace(".", "/") + ("/__init__.py" if file.endswith("/__init__.py") else ".py")
