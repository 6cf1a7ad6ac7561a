# Pickling of a call, together with what the pickle takes for granted.
#
# A pickle only names the functions and classes of a module, and copies memory that local processes would share. So a
# second pickle follows, with the fingerprints of the globals that the call can reach, and with its shared arrays.

from __future__ import annotations

import functools
import importlib
import io
import mmap
import sys
import types
from contextlib import suppress
from typing import Any

from ._bundle import Bundle
from ._state import attributes, fingerprint, is_own_file, is_own_module, nested_code, summarize


def pickle_call(call: object, bundle: Bundle) -> bytes:
    content = io.BytesIO()
    pickler = pickler_class()(content)
    pickler.reach = reach = Reach(bundle)
    pickler.dump(call)
    reach.complete()
    # One pickler writes both, so the host gets the very arrays that are in the call.
    pickler.dump((reach.fingerprints, reach.versions, reach.shared))
    return content.getvalue()


@functools.cache
def pickler_class() -> Any:
    base = importlib.import_module("cloudpickle").Pickler

    def reducer_override(pickler: Any, value: object) -> Any:
        if is_shared_array(value):
            pickler.reach.shared.append(value)
        pickler.reach.add(value)
        return base.reducer_override(pickler, value)

    return type("Pickler", (base,), {"reducer_override": reducer_override})


def is_shared_array(value: Any) -> bool:
    kind = type(value)
    if issubclass(kind, getattr(sys.modules.get("torch"), "Tensor", ())):
        return bool(value.is_cpu and not value.is_sparse and value.is_shared())
    if not issubclass(kind, getattr(sys.modules.get("numpy"), "ndarray", ())):
        return False
    if not value.flags.writeable or getattr(value, "mode", None) == "c":
        return False
    # The arrays of `multiprocessing` have a `_wrapper`.
    while value is not None and not isinstance(value, mmap.mmap) and not hasattr(value, "_wrapper"):
        value = value.obj if isinstance(value, memoryview) else getattr(value, "base", None)
    return value is not None


class Reach:
    """The globals and class attributes that a call can reach: those whose names occur in its code."""

    def __init__(self, bundle: Bundle) -> None:
        self.fingerprints: dict[tuple[str, str], tuple[int, int]] = {}
        self.versions: dict[str, str] = {}
        self.shared: list[Any] = []
        self._bundle = bundle
        self._by_value = {"__main__", *sys.modules["cloudpickle"].list_registry_pickle_by_value()}
        self._names: set[str] = set()
        # Modules and classes, by module and by the prefix of their members' names.
        self._scopes: dict[tuple[str, str], Any] = {}
        self._seen: dict[int, Any] = {}

    def add(self, value: Any) -> None:
        if id(value) in self._seen or not (callable(value) or isinstance(value, types.ModuleType)):
            return
        self._seen[id(value)] = value
        if isinstance(value, types.ModuleType):
            self._add_module(value.__name__)
            return
        module = str(getattr(value, "__module__", None))
        name = str(getattr(value, "__qualname__", ""))
        # These are pickled by value, together with their globals, and the host does not import their module.
        is_by_value = "<" in name or self._is_by_value(module)
        is_by_name = not is_by_value and is_own_module(module)
        if not is_by_value:
            self._add_module(module)
        if is_by_name:
            self._names.update(name.split("."))
            self.add(vars(sys.modules[module]).get(name.partition(".")[0]))
        if isinstance(value, type) and is_by_name:
            self._scopes[module, f"{name}."] = value
            methods = [member for member in vars(value).values() if callable(member)]
            summarize([value.__bases__, methods], self._add_imported)
        elif isinstance(value, types.FunctionType):
            self._add_function(value)

    def complete(self) -> None:
        """Follows the names until they lead to nothing new."""
        count = None
        while count != len(self._seen):
            count = len(self._seen)
            for (module, prefix), scope in list(self._scopes.items()):
                members = attributes(scope)
                for name in self._names & members.keys():
                    if (module, prefix + name) not in self.fingerprints:
                        summary = summarize(members[name], self._add_imported)
                        # A package has a submodule as an attribute only after its import.
                        if summary != f"{module}.{name}":
                            self.fingerprints[module, prefix + name] = fingerprint(summary)
        if "argv" in self._names and sys.argv[1:]:
            self.fingerprints["sys", "argv"] = fingerprint(summarize(sys.argv))

    def _add_imported(self, value: Any) -> None:
        if isinstance(value, types.FunctionType):
            self._bundle.check_source(value)
            self._add_module(str(value.__globals__.get("__name__")))
        self.add(value)

    def _is_by_value(self, module: str) -> bool:
        return any(f"{module}.".startswith(f"{package}.") for package in self._by_value)

    def _add_module(self, name: str) -> None:
        if name not in sys.modules or self._is_by_value(name):
            return
        package = name.partition(".")[0]
        version = getattr(sys.modules.get(package), "__dict__", {}).get("__version__")
        if is_own_module(name):
            self._scopes[name, ""] = sys.modules[name]
        elif isinstance(version, str):
            self.versions[package] = str(version)

    def _add_function(self, function: types.FunctionType) -> None:
        self.add(getattr(function, "__wrapped__", None))
        if not is_own_file(function.__code__.co_filename):
            return
        for cell in function.__closure__ or ():
            with suppress(ValueError):
                self.add(cell.cell_contents)
        for code in nested_code(function.__code__):
            self._names.update(code.co_names)
            # The function may import these itself.
            for name in code.co_names:
                self._add_module(name)
                self._add_module(f"{function.__globals__.get('__package__')}.{name}")
