# The caller's main script on a host (_script.py). Pickles call the functions of this module (_pickling.py).
#
# The import is for the script's effects on libraries. Its functions still arrive by value, with the caller's values of
# their globals, because the code under the guard may have changed those.

from __future__ import annotations

import functools
import importlib
import os
import sys
import types
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from ._state import fingerprint, summarize_generators

IMPORTED_NAME = "__mp_main__"
HOST_MODULE = "mesh30k_worker._main"

#: The globals of the functions that were pickled by value, by the id of their original.
namespaces: dict[int, dict[str, Any]] = {}
#: The script's globals after its import.
imported: dict[str, Any] = {}
#: The random generators in the values that `own_global` has returned.
generators: list[Any] = []
is_importing = False


def is_imported_by_host() -> bool:
    """Returns whether a host is running the top of the script. The script imports another copy of this module."""
    return bool(getattr(sys.modules.get(HOST_MODULE), "is_importing", False))


def import_script(file: str, source: bytes, package: str | None, argv: list[str], key: int, is_launcher: bool) -> None:
    """A launcher is a package's command, such as `pytest`, which the host need not have."""
    global is_importing
    module = types.ModuleType(IMPORTED_NAME)
    vars(module).update(__file__=file, __package__=package)
    sys.modules["__main__"] = sys.modules[IMPORTED_NAME] = module
    namespaces[key] = vars(module)
    sys.argv[:] = argv

    is_importing = True
    try:
        with discarded_stdout():
            if package:
                importlib.import_module(package)
            exec(compile(source, file, "exec", dont_inherit=True), vars(module))  # noqa: S102
    except ModuleNotFoundError:
        if not is_launcher:
            raise
    finally:
        is_importing = False
    imported.update(vars(module))


@contextmanager
def discarded_stdout() -> Iterator[None]:
    """The caller has printed the same already. Replacing `sys.stdout` would also silence the script's log handlers."""
    stream = sys.stdout
    saved = os.dup(1)
    with open(os.devnull, "wb") as null:
        os.dup2(null.fileno(), 1)
    try:
        yield
    finally:
        for used in (sys.stdout, stream):
            used.flush()
        os.dup2(saved, 1)
        os.close(saved)


def namespace(key: int, initial: dict[str, Any]) -> dict[str, Any]:
    return namespaces.setdefault(key, initial)


def own_class(name: str, create: Callable[..., type], args: tuple[Any, ...]) -> type:
    """Prefers the script's class to a copy, because the script may have registered it with a library."""
    found = imported.get(name)
    return found if isinstance(found, type) else create(*args)


@functools.cache
def own_global(name: str, kind: str, expected: tuple[int, int] | None = None) -> Any:
    """Returns the script's value of a global that does not travel. `kind` is the name of its class."""
    value = imported.get(name)
    summary = summarize_generators(value, generators)
    # Only the checksum without paths counts.
    if type(value).__name__ != kind or (expected and fingerprint(summary)[1] != expected[1]):
        raise TypeError(
            f"cannot pickle the global {name}, and the top of the script gives it another value on the host;"
            " create it in the call, or in initializer="
        )
    return value
