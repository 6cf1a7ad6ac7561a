# The caller's main script. Under a `__main__` guard, hosts import it (_main.py), as multiprocessing's "spawn" does.

from __future__ import annotations

import ast
import dis
import os
import site
import sys
import sysconfig
import threading
import types
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from ._main import IMPORTED_NAME
from ._output import HostMismatch
from ._state import is_own_file, nested_code

SOURCE_BYTES_MAX = 16 << 20


def read_source(file: object) -> bytes | None:
    if isinstance(file, str) and not file.endswith(".pyc") and is_own_file(file) and os.path.isfile(file):
        with suppress(OSError), open(file, "rb") as opened:
            return opened.read(SOURCE_BYTES_MAX)
    return None


# People edit a script while it runs.
EARLY_SOURCE = read_source(getattr(sys.modules.get("__main__"), "__file__", None))


class Script:
    """A script with the code that is running. `namespace` has its globals."""

    def __init__(self, code: types.CodeType, namespace: dict[str, Any], source: bytes) -> None:
        self.code = code
        self.namespace = namespace
        self.source = source
        self.file = os.path.abspath(code.co_filename)
        #: Its name, if Python has started it with `-m`.
        self.module: str | None = getattr(namespace.get("__spec__"), "name", None)
        #: The globals that a pickle has failed on.
        self.unpicklable: set[str] = set()
        #: False once it has submitted a call outside a guard. An import would submit that call again.
        self.is_importable = True

        guarded = list(guarded_statements(ast.parse(source)))
        self._guarded_lines = [range(node.lineno, (node.end_lineno or node.lineno) + 1) for node in guarded]
        #: The names in the guard and in the functions that it was running at a submission.
        self.used_under_guard = {node.id for top in guarded for node in ast.walk(top) if isinstance(node, ast.Name)}
        self._rebound = {*bound_names(guarded), *names_bound_by_functions(code)}

    def is_guarded(self, line: int) -> bool:
        return any(line in lines for lines in self._guarded_lines)

    def imported_globals(self) -> dict[str, Any]:
        """Returns the globals that only the top of the script binds, so that a host has its own of each."""
        return {name: value for name, value in self.namespace.copy().items() if name not in self._rebound}

    def describe(self) -> dict[str, Any]:
        """Returns the arguments of `import_script` (_main.py)."""
        launchers = (sysconfig.get_path("scripts"), os.path.join(site.getuserbase(), "bin"))
        return {
            "file": self.file,
            "source": self.source,
            "package": self.namespace.get("__package__"),
            "argv": list(sys.argv),
            "key": id(self.namespace),
            "is_launcher": os.path.dirname(self.file) in launchers,
        }


class ScriptFinder:
    def __init__(self) -> None:
        self._code: types.CodeType | None = None
        self._script: Script | None = None
        self._lock = threading.Lock()

    def current(self, *, is_submitting: bool) -> Script | None:
        """Returns the script if the main thread is under its guard. Raises HostMismatch if its source is gone."""
        frames = main_frames()
        with self._lock:
            if not frames:
                # Other threads may continue after the script's last line.
                script = self._script
                is_current = script is not None and script.namespace is vars(sys.modules["__main__"])
                return script if script is not None and is_current and script.is_importable else None

            top = frames[-1]
            if top.f_code is not self._code:
                self._script = load(top.f_code, top.f_globals)
                self._code = top.f_code
            if self._script is None:
                return None
            if any(self._script.is_guarded(frame.f_lineno or 0) for frame in frames):
                self._script.used_under_guard.update(name for frame in frames[:-1] for name in frame.f_code.co_names)
                return self._script if self._script.is_importable else None
            if is_submitting:
                self._script.is_importable = False
            return None


current_script = ScriptFinder().current


def main_frames() -> list[types.FrameType]:
    """Returns the main thread's frames of the innermost `__main__`, if that is a file. Its top level comes last."""
    frames = []
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None:
        if frame.f_globals.get("__name__") == "__main__":
            frames.append(frame)
        frame = frame.f_back

    # A profiler or a notebook is itself a `__main__`, further out.
    tops = [frame for frame in frames if frame.f_code.co_name == "<module>"]
    namespace = tops[0].f_globals if tops else {}
    own = [frame for frame in frames if frame.f_globals is namespace and frame.f_code.co_filename == namespace.get("__file__")]
    return own if own and own[-1].f_code.co_name == "<module>" else []


def load(code: types.CodeType, namespace: dict[str, Any]) -> Script | None:
    if not any("__name__" in block.co_names for block in nested_code(code)):
        return None

    sources = [source for source in (EARLY_SOURCE, read_source(code.co_filename)) if source is not None]
    for source in sources:
        with suppress(SyntaxError, ValueError):
            if compile(source, code.co_filename, "exec", dont_inherit=True) == code:
                return Script(code, namespace, source)
    if read_source(code.co_filename) is None:
        return None
    raise HostMismatch(f"{code.co_filename} has changed since it started, so hosts would run other code; start it again")


def guarded_statements(tree: ast.AST) -> Iterator[ast.stmt]:
    for node in ast.walk(tree):
        if isinstance(node, ast.If) and (value := value_on_import(node.test)) is not None:
            yield from node.orelse if value else node.body


def value_on_import(test: ast.expr) -> bool | None:
    """Returns the value of a condition on a host, if `__name__` alone decides it."""
    if isinstance(test, ast.BoolOp) and isinstance(test.op, ast.And) and False in map(value_on_import, test.values):
        return False
    nodes = list(ast.walk(test))
    if {node.id for node in nodes if isinstance(node, ast.Name)} != {"__name__"}:
        return None
    if any(isinstance(node, ast.Call) for node in nodes):
        return None
    return bool(eval(compile(ast.Expression(test), "<guard>", "eval"), {"__name__": IMPORTED_NAME}))


def bound_names(nodes: list[Any]) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
            yield node.name
        elif isinstance(node, ast.alias):
            yield node.asname or node.name
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            yield node.id
        else:
            yield from bound_names(list(ast.iter_child_nodes(node)))


def names_bound_by_functions(code: types.CodeType) -> Iterator[str]:
    for block in nested_code(code):
        if block is not code:
            yield from (step.argval for step in dis.get_instructions(block) if step.opname == "STORE_GLOBAL")
