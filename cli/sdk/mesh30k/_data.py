# Data-only serialisation of results and exceptions.
#
# Loading an ordinary pickle would let the host run code on the caller's machine. So the host flattens a value to
# scalars and tagged tuples, the caller loads those with an unpickler that can name no class or function, and `rebuild`
# calls only the constructors in this file. A host chooses a class only among loaded exceptions and the caller's own
# dataclasses, named tuples and enums. This module also runs on the host.

from __future__ import annotations

import dataclasses
import enum
import importlib
import io
import pickle
import sys
from collections import Counter, OrderedDict
from collections.abc import Callable, Container
from contextlib import suppress
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import PosixPath
from typing import Any, NoReturn

SCALARS = (type(None), bool, int, float, str, bytes)
COLLECTIONS: dict[str, Any] = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}
# The arguments for the constructor of each type.
ARGUMENTS: dict[Any, Callable[[Any], tuple[Any, ...]]] = {
    dict: lambda value: (list(value.items()),),
    OrderedDict: lambda value: (list(value.items()),),
    Counter: lambda value: (dict(value),),
    bytearray: lambda value: (bytes(value),),
    complex: lambda value: (value.real, value.imag),
    range: lambda value: (value.start, value.stop, value.step),
    Decimal: lambda value: (str(value),),
    Fraction: lambda value: (int(value.numerator), int(value.denominator)),
    PosixPath: lambda value: (str(value),),
    date: lambda value: (value.year, value.month, value.day),
    datetime: lambda value: value.__reduce_ex__(4)[1],
    timedelta: lambda value: (value.days, value.seconds, value.microseconds),
    timezone: lambda value: value.__reduce__()[1],
}
CONSTRUCTORS = {kind.__name__: kind for kind in ARGUMENTS}
# With other arguments, these would turn a few bytes into unbounded work, as in `bytearray(10**11)`.
ARGUMENT_TYPES = {"bytearray": [bytes], "Counter": [dict], "Fraction": [int, int]}


class NotData(Exception):
    """The argument names a type that is not plain data."""


class ScalarUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> NoReturn:
        raise NotData(f"{module}.{name}")


def flatten(value: Any) -> Any:
    kind = type(value)
    if kind in SCALARS:
        return value
    if kind in COLLECTIONS.values():
        return (kind.__name__, *map(flatten, value))
    if kind in ARGUMENTS:
        return (kind.__name__, *map(flatten, ARGUMENTS[kind](value)))
    numpy = sys.modules.get("numpy")
    if numpy and (kind is numpy.ndarray or isinstance(value, numpy.generic)) and not value.dtype.hasobject:
        if kind is numpy.ndarray and value.nbytes:
            return flatten_array(numpy, value)
        content = io.BytesIO()
        numpy.save(content, value, allow_pickle=False)
        return ("numpy", content.getvalue(), kind is numpy.ndarray)
    if isinstance(value, BaseException):
        return flatten_exception(value)
    return ("record", kind.__module__, kind.__qualname__, flatten(record_state(value)))


def flatten_array(numpy: Any, array: Any) -> Any:
    """Pickle's protocol 5 writes the array's own memory, and loads it as a `bytearray`, so nothing copies it."""
    order = "F" if array.flags.f_contiguous and not array.flags.c_contiguous else "C"
    layout = (numpy.lib.format.dtype_to_descr(array.dtype), array.shape, order)
    return ("array", flatten(layout), pickle.PickleBuffer(array.ravel(order).view("B")))


def record_state(value: Any) -> object:
    if isinstance(value, enum.Enum):
        return value.value
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return tuple(value)
    if dataclasses.is_dataclass(type(value)):
        fields = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
        return {**getattr(value, "__dict__", {}), **fields}
    raise NotData(f"{type(value).__module__}.{type(value).__qualname__}")


def flatten_exception(error: BaseException) -> Any:
    """An exception must always arrive, so whatever is not data in it becomes its `repr`."""

    def as_data(value: object) -> object:
        try:
            flatten(value)
        except (NotData, RecursionError):
            return repr(value)
        return value

    classes = [(kind.__module__, kind.__qualname__) for kind in type(error).__mro__]
    # `args` lacks the file name of an `OSError`.
    arguments = OSError.__reduce__(error)[1] if isinstance(error, OSError) else error.args
    attributes = {name: as_data(value) for name, value in vars(error).items()}
    return ("exception", *map(flatten, (classes, [as_data(argument) for argument in arguments], attributes)))


def rebuild(flat: Any, own_modules: Container[str], seen: set[int] | None = None) -> Any:
    """Reverses `flatten` for untrusted input. `seen` has the ids of the tuples that were visited."""
    if type(flat) in SCALARS:
        return flat
    seen = set() if seen is None else seen
    # `flatten` makes a tree. Shared branches would expand exponentially.
    if type(flat) is not tuple or id(flat) in seen or not flat or type(flat[0]) is not str:
        raise NotData("a malformed value")
    seen.add(id(flat))
    tag = flat[0]
    if tag == "array" and len(flat) == 3:
        return rebuild_array(flat[2], *rebuild(flat[1], own_modules, seen))
    fields = [rebuild(field, own_modules, seen) for field in flat[1:]]
    if tag in ARGUMENT_TYPES and list(map(type, fields)) != ARGUMENT_TYPES[tag]:
        raise NotData(f"a malformed {tag}")
    if tag in COLLECTIONS:
        return COLLECTIONS[tag](fields)
    if tag in CONSTRUCTORS:
        return CONSTRUCTORS[tag](*fields)
    if tag == "numpy":
        content, is_array = fields
        array = importlib.import_module("numpy.lib.format").read_array(io.BytesIO(content), allow_pickle=False)
        return array if is_array else array[()]
    if tag == "exception":
        return rebuild_exception(*fields)
    if tag == "record":
        return rebuild_record(own_modules, *fields)
    raise NotData(repr(tag))


def rebuild_array(memory: object, description: Any, shape: tuple[int, ...], order: str) -> Any:
    if not isinstance(memory, (bytes, bytearray)):
        raise NotData("a malformed array")
    dtype = importlib.import_module("numpy.lib.format").descr_to_dtype(description)
    if dtype.hasobject:
        raise NotData("an array of objects")
    writable = bytearray(memory) if isinstance(memory, bytes) else memory
    return sys.modules["numpy"].frombuffer(writable, dtype).reshape(shape, order=order)


def rebuild_record(own_modules: Container[str], module: str, name: str, state: Any) -> object:
    kind = find_loaded_class(module, name)
    if kind is not None and kind.__module__.partition(".")[0] in own_modules:
        if issubclass(kind, enum.Enum):
            return kind(state)
        if issubclass(kind, tuple) and hasattr(kind, "_fields") and type(state) is tuple:
            return tuple.__new__(kind, state)
        if hasattr(kind, "__dataclass_fields__"):
            record: object = object.__new__(kind)
            for field, value in state.items():
                if hasattr(kind, "__slots__") and field in kind.__dataclass_fields__:
                    object.__setattr__(record, field, value)
                else:
                    vars(record)[field] = value
            return record
    raise NotData(f"{module}.{name}")


def rebuild_exception(classes: list[tuple[str, str]], arguments: list[Any], attributes: dict[str, Any]) -> Any:
    """Returns an instance of the first loaded class. Only the constructor of its built-in base class runs."""
    for module, name in classes:
        kind = find_loaded_class(module, name)
        if kind is None or not issubclass(kind, BaseException):
            continue
        base: Any = next(base for base in kind.__mro__ if base.__module__ == "builtins")
        # A class from a C extension may not allow this. Its base class is then the next best.
        with suppress(TypeError):
            error = base.__new__(kind, *arguments)
            base.__init__(error, *arguments)
            vars(error).update(attributes)
            return error
    raise NotData(repr(classes))


def find_loaded_class(module: str, name: str) -> type[Any] | None:
    """Imports nothing, and skips classes with a finaliser, which would run on the host's data."""
    found: object = sys.modules.get(module)
    for word in name.split("."):
        found = getattr(found, "__dict__", {}).get(word)
    return found if isinstance(found, type) and not hasattr(found, "__del__") else None
