# Pickling of a call, together with what the pickle takes for granted.
#
# A pickle only names the functions and classes of a module, and copies memory and random generators that local processes
# would share. So a second pickle follows, with the fingerprints of the globals that the call can reach, its shared
# arrays and its generators.

from __future__ import annotations

import functools
import importlib
import io
import mmap
import random
import sys
import types
from contextlib import suppress
from typing import Any

from ._bundle import Bundle
from ._output import HostMismatch
from ._state import (
    DEFAULT_GENERATORS,
    attributes,
    default_generators,
    fingerprint,
    generator_classes,
    is_own_file,
    is_own_module,
    nested_code,
    summarize,
)


def pickle_call(call: object, bundle: Bundle, *, shares_globals: bool) -> bytes:
    """A function that is pickled by value has a copy of its globals. With `shares_globals`, a process keeps that copy.

    Raises HostMismatch if the call cannot work on another machine.
    """
    reach = Reach(bundle, call)
    content = io.BytesIO()
    pickler = pickler_class()(content)
    pickler.reduce = reach.reduce
    reach.globals_ref = pickler.globals_ref if shares_globals else None
    try:
        pickler.dump(call)
        reach.complete()
        # One pickler writes both, so the host gets the very objects that are in the call.
        pickler.dump((reach.fingerprints, reach.versions, reach.shared, reach.generators))
    finally:
        # It is part of reference cycles, and would keep the arguments alive until the next garbage collection.
        vars(reach).clear()
        pickler.clear_memo()
    return content.getvalue()


@functools.cache
def pickler_class() -> Any:
    """Returns a pickler whose attribute `reduce` sees each object before cloudpickle does."""
    base = importlib.import_module("cloudpickle").Pickler

    def reducer_override(pickler: Any, value: object) -> Any:
        return pickler.reduce(value) or base.reducer_override(pickler, value)

    return type("Pickler", (base,), {"reducer_override": reducer_override})


class Reduced:
    """Becomes the result of a call on the host."""

    def __init__(self, function: Any, *args: Any) -> None:
        self._reduction = (function, args)

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduction


def shared_globals(namespace: dict[str, Any]) -> Reduced:
    """Stands for the copy of a module's globals in the worker's `namespaces` (_worker.py)."""
    initial = {name: namespace[name] for name in ("__name__", "__package__", "__path__", "__file__") if name in namespace}
    namespaces = Reduced(getattr, sys.modules["__main__"], "namespaces")
    return Reduced(dict.setdefault, namespaces, (id(namespace), initial.get("__name__")), initial)


def generators_in_arguments(call: object) -> set[int]:
    """Returns the ids of the generators that a process pool would copy too: those outside globals and closures."""
    found = set()
    classes = generator_classes()

    def reduce(value: object) -> Any:
        if issubclass(type(value), classes):
            found.add(id(value))
        is_skipped = isinstance(value, (type, types.FunctionType, random.SystemRandom)) and value is not int
        return (int, ()) if is_skipped else None

    pickler = pickler_class()(io.BytesIO(), buffer_callback=lambda _: None)
    pickler.reduce = reduce
    pickler.dump(call)
    return found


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

    def __init__(self, bundle: Bundle, call: object) -> None:
        self.fingerprints: dict[tuple[str, str], tuple[int, int]] = {}
        self.versions: dict[str, str] = {}
        self.shared: list[Any] = []
        self.generators: list[Any] = []
        #: cloudpickle's copies of globals by the id of their original, if calls share them.
        self.globals_ref: dict[int, Any] | None = None
        self._bundle = bundle
        self._call = call
        self._generator_classes = generator_classes()
        self._by_value = {"__main__", *sys.modules["cloudpickle"].list_registry_pickle_by_value()}
        self._names: set[str] = set()
        # Modules and classes, by module and by the prefix of their members' names.
        self._scopes: dict[tuple[str, str], Any] = {}
        self._seen: dict[int, Any] = {}

    def reduce(self, value: Any) -> Any:
        """Notes an object of the pickle. Returns its reduction, if that is not the usual one."""
        kind = type(value)
        if issubclass(kind, self._generator_classes):
            return self._reduce_generator(value)
        if issubclass(kind, getattr(sys.modules.get("multiprocessing.managers"), "BaseProxy", ())):
            raise HostMismatch(f"hosts cannot reach the manager of a {kind.__name__}; return the values instead")

        if kind is types.FunctionType and self.globals_ref is not None:
            self.globals_ref.setdefault(id(value.__globals__), shared_globals(value.__globals__))
        if is_shared_array(value):
            self.shared.append(value)
        self.add(value)
        return None

    def _reduce_generator(self, generator: Any) -> Any:
        if type(generator) is random.SystemRandom:
            return random.SystemRandom, ()

        is_argument = id(generator) in self._arguments
        module = next((module for module, default in default_generators().items() if default is generator), None)
        # As in a process pool, `from random import random` draws from the generator of the call's own process.
        if module is not None and not is_argument:
            return getattr, (sys.modules[module], DEFAULT_GENERATORS[module])

        # The same generator as an argument of several calls is a way to give them common random numbers.
        if module is not None or not is_argument:
            self.generators.append(generator)
        return None

    @functools.cached_property
    def _arguments(self) -> set[int]:
        return generators_in_arguments(self._call)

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
                for name in filter(str.isidentifier, self._names & members.keys()):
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
