# The zip application that hosts run: the worker, cloudpickle, this SDK and the caller's own modules.

from __future__ import annotations

import io
import sys
import sysconfig
import zipfile
from pathlib import Path, PurePosixPath

from ._client import PYTHON_VERSION

ALWAYS_SENT = ("cloudpickle", "mesh30k")
STANDARD_LIBRARY = sysconfig.get_path("stdlib")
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
    """Reads each source file once, so that an edit does not change a running computation."""

    def __init__(self) -> None:
        self.own_modules = {"__main__"}
        self._seen = {"__main__", "__mp_main__", "sitecustomize", "usercustomize"}
        # The worker gets a package of its own, because importing the whole SDK would slow down every call.
        self._sources = {"__main__.py": MAIN.encode()}
        for name in ("_worker.py", "_data.py"):
            self._sources[f"mesh30k_worker/{name}"] = Path(__file__).with_name(name).read_bytes()

    def add_imported_modules(self) -> int:
        """Adds the modules that were imported since the last call, and returns the number of files."""
        modules = sys.modules.copy()
        for name in modules.keys() - self._seen:
            file = getattr(modules[name], "__dict__", {}).get("__file__")
            if isinstance(file, str) and file.endswith(".py"):
                path = Path(file)
                is_installed = not {"site-packages", "dist-packages"}.isdisjoint(path.parts)
                package = name.partition(".")[0]
                if package in ALWAYS_SENT:
                    self._add(name, path)
                elif not is_installed and not path.is_relative_to(STANDARD_LIBRARY):
                    self._add(name, path)
                    self.own_modules.add(package)
            self._seen.add(name)
        return len(self._sources)

    def _add(self, module: str, path: Path) -> None:
        stem = module.replace(".", "/")
        if path.name == "__init__.py":
            files = {f"{stem}/{file.relative_to(path.parent).as_posix()}": file for file in path.parent.rglob("*.py")}
        else:
            files = {f"{stem}.py": path}
        for name, file in files.items():
            # Generated modules may name a file that does not exist.
            if name not in self._sources and "/." not in name and file.is_file():
                self._sources[name] = file.read_bytes()

    def to_bytes(self) -> bytes:
        # Python finds a package without `__init__.py` only if its directory has an entry.
        directories = {f"{parent}/": b"" for name in self._sources for parent in PurePosixPath(name).parents}
        del directories["./"]
        content = io.BytesIO()
        with zipfile.ZipFile(content, "w") as archive:
            for name, source in sorted({**directories, **self._sources}.items()):
                archive.writestr(zipfile.ZipInfo(name), source)
        return content.getvalue()
