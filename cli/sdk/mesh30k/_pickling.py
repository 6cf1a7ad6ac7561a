# Pickling of a call, together with what the pickle takes for granted.
#
# A pickle only names the functions and classes of a module, and copies memory and random generators that local processes
# would share. So a second pickle follows, with the fingerprints of the globals that the call can reach, its shared
# arrays and its generators.
#
# The functions of `__main__` travel by value. If the host imports that script, they join its globals there (_main.py).

from __future__ import annotations

import functools
import importlib
import io
import logging
import mmap
import operator
import random
import sys
import types
from contextlib import suppress
from typing import Any

from ._bundle import Bundle
from ._main import HOST_MODULE
from ._messages import Chunks
from ._output import HostMismatch
from ._script import Script
from ._state import (
    DEFAULT_GENERATORS,
    Global,
    attributes,
    default_generators,
    fingerprint,
    generator_classes,
    is_own_file,
    is_own_module,
    nested_code,
    summarize,
)

CACHE_WRAPPER = type(functools.cache(int))


def pickle_call(
    call: object, bundle: Bundle, script: Script | None, number: int | None, *, shares_globals: bool
) -> tuple[Chunks, dict[Global, tuple[int, int]]]:
    """Returns the pickle, and the fingerprints in it. `number` selects the call's random numbers (_draws.py).

    The pickle's chunks share the memory of large arguments, so the caller must copy them.
    A function that is pickled by value has a copy of its globals. With `shares_globals`, a process keeps that copy.
    Raises HostMismatch if the call cannot work on another machine.
    """
    try:
        return dump_call(call, bundle, script, number, shares_globals)
    except HostMismatch:
        raise
    except Exception:
        if script is None or not (names := unpicklable_globals(script)):
            raise
        script.unpicklable |= names
    return dump_call(call, bundle, script, number, shares_globals)


def dump_call(
    call: object, bundle: Bundle, script: Script | None, number: int | None, shares_globals: bool
) -> tuple[Chunks, dict[Global, tuple[int, int]]]:
    reach = Reach(bundle, call, script, shares_globals)
    content = Chunks()
    pickler = pickler_class(bool(script and script.unpicklable))(content)
    pickler.reduce = reach.reduce
    pickler.refer = reach.refer
    reach.globals_ref = pickler.globals_ref
    reach.reduce_by_value = functools.partial(sys.modules["cloudpickle"].Pickler.reducer_override, pickler)
    try:
        pickler.dump(call)
        pickler.dump(reach.script_globals())
        reach.complete()
        # One pickler writes them all, so the host gets the very objects that are in the call.
        pickler.dump((reach.fingerprints, reach.versions, reach.shared, reach.generators, number))
        return Chunks(content), reach.fingerprints
    finally:
        # It is part of reference cycles, and would keep the arguments alive until the next garbage collection.
        vars(reach).clear()
        pickler.clear_memo()
        content.clear()


def unpicklable_globals(script: Script) -> set[str]:
    """Returns the globals for which the host's own must do, such as a lock or a database connection."""
    ids = {id(value) for value in script.namespace.copy().values() if type(value) is not int}
    names = set()
    for name, root in script.imported_globals().items():
        # The caller would not get what a call writes to the host's own file or queue.
        if isinstance(root, io.IOBase) or type(root).__module__.startswith("multiprocessing."):
            continue
        pickler = pickler_class(True)(io.BytesIO(), buffer_callback=lambda _: None)
        pickler.reduce = lambda _: None
        pickler.refer = lambda value, root=root: 0 if value is not root and id(value) in ids else None
        try:
            pickler.dump(root)
        except Exception:
            names.add(name)
    return names


@functools.cache
def pickler_class(has_references: bool = False) -> Any:
    """Returns a pickler whose attribute `reduce` sees each object before cloudpickle does.

    With `has_references`, its attribute `refer` gives persistent ids. That also works for a `dict`, but is slow.
    """
    base = importlib.import_module("cloudpickle").Pickler

    def reducer_override(pickler: Any, value: object) -> Any:
        return pickler.reduce(value) or base.reducer_override(pickler, value)

    methods: dict[str, Any] = {"reducer_override": reducer_override}
    if has_references:
        methods["persistent_id"] = lambda pickler, value: pickler.refer(value)
    return type("Pickler", (base,), methods)


class Reduced:
    """Becomes the result of a call on the host."""

    def __init__(self, function: Any, *args: Any) -> None:
        self._reduction = (function, args)

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduction


def on_host(function: str, *args: Any) -> tuple[Any, tuple[Any, ...]]:
    """Returns the reduction that calls a function of _main.py, whose package has another name on the host."""
    return operator.methodcaller(function, *args), (Reduced(importlib.import_module, HOST_MODULE),)


def shared_globals(namespace: dict[str, Any]) -> Reduced:
    """Stands for the host's copy of a module's globals."""
    initial = {name: namespace[name] for name in ("__name__", "__package__", "__path__", "__file__") if name in namespace}
    function, args = on_host("namespace", id(namespace), initial)
    return Reduced(function, *args)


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

    def __init__(self, bundle: Bundle, call: object, script: Script | None, shares_globals: bool) -> None:
        self.fingerprints: dict[Global, tuple[int, int]] = {}
        self.versions: dict[str, str] = {}
        self.shared: list[Any] = []
        self.generators: list[tuple[Any, bool]] = []
        #: cloudpickle's copies of globals by the id of their original, and its reducer.
        self.globals_ref: dict[int, Any] = {}
        self.reduce_by_value: Any = None
        self._script = script
        self._shares_globals = shares_globals
        # The script's objects that the host does not get by value.
        self._referenced: dict[int, Any] = {}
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

        if kind is types.FunctionType and (self._shares_globals or self._is_from_script(value)):
            self.globals_ref.setdefault(id(value.__globals__), shared_globals(value.__globals__))
        if is_shared_array(value):
            self.shared.append(value)
        self.add(value)
        return self._reduce_in_script(value) if self._script else None

    def refer(self, value: Any) -> Any:
        """Returns the arguments of `own_global` (_main.py) for a global that cannot be pickled."""
        if id(value) not in self._unpicklable:
            return None
        self._referenced[id(value)] = value
        return self._unpicklable[id(value)], type(value).__name__, fingerprint(summarize(value))

    def script_globals(self) -> list[Any]:
        """Returns the globals that the script's functions use, for those of them that the pickle only names."""
        if self._script is None:
            return []
        namespace = self._script.namespace
        names: set[str] = set()
        pending = list(self._referenced.values())
        visited = {}
        while pending:
            value = pending.pop()
            if id(value) in visited:
                continue
            visited[id(value)] = value
            if isinstance(value, types.FunctionType):
                pending.append(getattr(value, "__wrapped__", None))
                if self._is_from_script(value):
                    self.add(value)
                    used = {name for code in nested_code(value.__code__) for name in code.co_names} & namespace.keys()
                    names |= used
                    # Pickling the others may name further functions.
                    summarize([namespace[name] for name in used], pending.append)
            elif isinstance(value, type) and value.__module__ == "__main__":
                summarize([value.__bases__, list(vars(value).values())], pending.append)
            elif not isinstance(value, (type, types.ModuleType)):
                pending.append(type(value))
                summarize(value, pending.append)
        return [Reduced(dict.update, shared_globals(namespace), {name: namespace[name] for name in sorted(names)})] if names else []

    def _is_from_script(self, function: types.FunctionType) -> bool:
        return self._script is not None and function.__globals__ is self._script.namespace

    @functools.cached_property
    def _imported(self) -> dict[int, str]:
        """The names of the globals that the host's import of the script creates too, by the ids of their values."""
        return {id(value): name for name, value in self._script.imported_globals().items()} if self._script else {}

    @functools.cached_property
    def _unpicklable(self) -> dict[int, str]:
        names = self._script.unpicklable if self._script else ()
        return {key: name for key, name in self._imported.items() if name in names}

    def _reduce_in_script(self, value: Any) -> Any:
        if isinstance(value, type) and value.__module__ == "__main__" and id(value) in self._imported:
            create, args, (members, slots), *rest = self.reduce_by_value(value)
            # With its own module's name, the host pickles the class by name in a result.
            members = {name: member for name, member in members.items() if name != "__module__"}
            return *on_host("own_class", self._imported[id(value)], create, args), (members, slots), *rest
        # A logger's name may be `__name__`, which differs on the host.
        if isinstance(value, logging.Logger) and id(value) in self._imported:
            return on_host("own_global", self._imported[id(value)], type(value).__name__)
        # A wrapper from `functools.cache` is always pickled by name.
        if type(value) is CACHE_WRAPPER and value.__module__ == "__main__":
            self._referenced[id(value)] = value
        return None

    def _reduce_generator(self, generator: Any) -> Any:
        if type(generator) is random.SystemRandom:
            return random.SystemRandom, ()

        is_argument = id(generator) in self._arguments
        module = next((module for module, default in default_generators().items() if default is generator), None)
        # As in a process pool, `from random import random` draws from the generator of the call's own process.
        if module is not None and not is_argument:
            return getattr, (sys.modules[module], DEFAULT_GENERATORS[module])

        # As with "spawn", each process has its own of the script's generators. A `SeedSequence` is only a seed.
        name = self._imported.get(id(generator))
        is_own = self._script and name and name not in self._script.used_under_guard and not hasattr(generator, "entropy")
        if is_own and not is_argument:
            return on_host("own_global", name, type(generator).__name__)

        # The same generator as an argument of several calls is a way to give them common random numbers.
        # A library's generator is there by accident, as in `submit(random.random)`.
        if module is not None or not is_argument:
            self.generators.append((generator, not is_argument))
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
