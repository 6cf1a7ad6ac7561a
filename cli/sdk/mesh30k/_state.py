# Fingerprints of values, which show whether a host has computed the same value as the caller.
#
# A host imports the caller's modules and evaluates its Snakefile again. It gets other values if the caller has changed
# them since, or if they depend on the machine. This module also runs on the host.

from __future__ import annotations

import functools
import itertools
import os
import pickle
import re
import sys
import types
import zlib
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any

# Of a larger value, only the size and a sample are compared, because each call pays for this.
ITEMS_MAX = 1_000
ARRAY_ITEMS_MAX = 250
VALUES_MAX = 10_000
DEPTH_MAX = 8
SHOWN_CHARS_MAX = 100
ABSOLUTE_PATH = r"(?<![\w.])/[^\s'\"]*"
# The classes of these modules are only containers of attributes.
RECORD_MODULES = ("argparse", "types")
# The values of these modules have a complete `repr`.
SCALAR_MODULES = ("datetime", "decimal", "fractions", "pathlib", "re")
# The generators behind functions such as `random.random`, and the classes of all generators, each by its module.
DEFAULT_GENERATORS = {"random": "_inst", "numpy.random.mtrand": "_rand", "torch": "default_generator"}
GENERATOR_CLASSES = {
    "random": ["Random"],
    "numpy.random": ["Generator", "RandomState", "BitGenerator", "SeedSequence"],
    "torch": ["Generator"],
}
STANDARD_LIBRARY = os.path.dirname(os.__file__) + "/"

#: A module, and the name of a global or of a class attribute in it.
Global = tuple[str, str]


def is_below(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")


@functools.lru_cache(maxsize=1 << 12)
def is_own_file(file: str) -> bool:
    """Returns whether this is the user's code, as opposed to Python, an installed package or this SDK."""
    libraries = ("/site-packages/", "/dist-packages/", "/cloudpickle/")
    prefixes = (STANDARD_LIBRARY, "<frozen", os.path.dirname(__file__) + "/")
    return not file.startswith(prefixes) and not any(library in file for library in libraries)


def is_own_module(name: str) -> bool:
    file = getattr(sys.modules.get(name), "__dict__", {}).get("__file__")
    return isinstance(file, str) and file.endswith(".py") and is_own_file(file)


def lookup(scope: object, dotted_name: str) -> Any:
    for word in filter(None, dotted_name.split(".")):
        scope = getattr(scope, "__dict__", {}).get(word)
    return scope


def nested_code(code: types.CodeType) -> Iterator[types.CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from nested_code(constant)


def default_generators() -> dict[str, Any]:
    """Returns the random generators that the imported libraries keep, by module."""
    found = {module: getattr(sys.modules.get(module), name, None) for module, name in DEFAULT_GENERATORS.items()}
    return {module: generator for module, generator in found.items() if generator is not None}


def generator_classes() -> tuple[Any, ...]:
    modules = sys.modules
    return tuple(getattr(modules.get(module), name, ()) for module, names in GENERATOR_CLASSES.items() for name in names)


def generator_state(generator: Any) -> bytes:
    if hasattr(generator, "manual_seed"):
        return bytes(generator.get_state().tolist())
    try:
        return pickle.dumps(generator.getstate() if hasattr(generator, "getstate") else generator)
    except (NotImplementedError, pickle.PicklingError):
        # `SystemRandom` has no state.
        return b""


def summarize(root: object, found: Callable[[Any], object] = id) -> str:
    """Like `repr`, but equal in every process. `found` gets each module, class, function and random generator in it."""
    visited = itertools.count()

    def sample(items: Collection[Any], depth: int) -> str:
        shown = ", ".join(text(item, depth + 1) for item in itertools.islice(items, ITEMS_MAX))
        return f"[{shown}]" if len(items) <= ITEMS_MAX else f"[{len(items)} items: {shown}]"

    def text(value: Any, depth: int) -> str:
        kind = type(value)
        package = str(kind.__module__).partition(".")[0]
        if depth > DEPTH_MAX or next(visited) > VALUES_MAX:
            return "..."
        if value is None or issubclass(kind, (int, float, complex, str, range)) or package in SCALAR_MODULES:
            return repr(str(value)) if isinstance(value, (str, os.PathLike)) else str(value)
        if issubclass(kind, (bytes, bytearray)):
            return f"bytes {zlib.crc32(value):08x}"
        if issubclass(kind, (list, tuple)):
            return sample(value, depth)
        if issubclass(kind, dict):
            is_sortable = len(value) <= ITEMS_MAX and all(type(key) is str for key in value)
            return sample(sorted(value.items()) if is_sortable else value.items(), depth)
        if issubclass(kind, (set, frozenset)):
            return sample(sorted(map(summarize, value)), depth) if len(value) <= ITEMS_MAX else f"{len(value)} items"
        if issubclass(kind, (types.ModuleType, type, types.FunctionType, types.BuiltinFunctionType)):
            found(value)
            has_defaults = kind is types.FunctionType and (value.__defaults__ or value.__kwdefaults__)
            if has_defaults and is_own_file(value.__code__.co_filename):
                return f"{value.__name__}{sample([value.__defaults__, value.__kwdefaults__], depth)}"
            return str(value.__name__)
        if package == "torch" and hasattr(kind, "named_parameters"):
            return sample([value.training, value.state_dict()], depth)
        if package in ("numpy", "torch") and hasattr(kind, "ravel") and not getattr(value, "is_sparse", False):
            flat = value.flat if package == "numpy" else value.ravel()
            items = flat[:: len(flat) // ARRAY_ITEMS_MAX + 1].tolist()
            # Processors round the last bits differently.
            return sample([value.shape, [f"{item:.4g}" if type(item) is float else item for item in items]], depth)
        if package == "pandas" and hasattr(value, "to_numpy"):
            return sample([value.shape, value.take(range(min(len(value), ITEMS_MAX))).to_numpy()], depth)
        if package in RECORD_MODULES or is_own_module(kind.__module__):
            found(kind)
            return kind.__name__ + text(attributes(value), depth)
        if package in ("builtins", "functools"):
            wrapped = ("__wrapped__", "__func__", "fget", "func", "args", "keywords")
            return kind.__name__ + sample([getattr(value, name) for name in wrapped if hasattr(value, name)], depth)
        if issubclass(kind, generator_classes()):
            found(value)
        return "an object"

    return text(root, 0)


def summarize_generators(root: object, generators: list[Any]) -> str:
    """Returns the summary, and appends the random generators in `root`, except for those of libraries."""
    found = [root]
    summary = summarize(root, found.append)
    defaults = set(map(id, default_generators().values()))
    generators += (item for item in found if issubclass(type(item), generator_classes()) and id(item) not in defaults)
    return summary


def attributes(value: object) -> dict[str, Any]:
    """Omits names such as `__doc__` and `_value_`, which belong to Python."""
    items = list(getattr(value, "__dict__", {}).items())
    return {name: item for name, item in items if not (name.startswith("_") and name.endswith("_"))}


def fingerprint(summary: str) -> tuple[int, int]:
    """Returns checksums with and without the absolute paths."""
    return zlib.crc32(summary.encode()), zlib.crc32(re.sub(ABSOLUTE_PATH, "/", summary).encode())


def matches(summary: str, expected: Sequence[int], job_directories: Sequence[str]) -> bool:
    """Paths may differ only if the host has derived them from its own directories, such as its home."""
    exact, without_paths = fingerprint(summary)
    is_relocated = any(directory in summary for directory in job_directories)
    return exact == expected[0] or (is_relocated and without_paths == expected[1])


def shorten(summary: str) -> str:
    return summary if len(summary) <= SHOWN_CHARS_MAX else summary[:SHOWN_CHARS_MAX] + "..."
