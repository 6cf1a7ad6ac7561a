# Validation of what a job saw on its host (_trace.py) against what it would have seen here.
#
# The host chooses the names in its report. They are only looked up, and nothing about them is sent back.

from __future__ import annotations

import importlib.util
import locale
import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ._output import for_terminal
from ._state import is_below
from ._trace import visible_names

DIFFERENCES_SHOWN_MAX = 10
GLOBAL_ADVICE = "pass it as an argument, or compute it in the call"
SEED_ADVICE = "create the generator in the call, with a seed from its arguments"
# These change results without being read by the user's code, and are never secret.
INHERITED_VARIABLES = ("TZ", "PYTHONHASHSEED", "PYTHONOPTIMIZE")
LOCALE_VARIABLES = ("LANG", "LC_ALL", "LC_COLLATE", "LC_CTYPE", "LC_NUMERIC", "LC_TIME")


def inherited_variables() -> dict[str, str]:
    variables = {name: os.environ[name] for name in INHERITED_VARIABLES if name in os.environ}
    if zone := os.path.realpath("/etc/localtime").partition("/zoneinfo/")[2]:
        variables.setdefault("TZ", zone)
    return variables


def locale_variables() -> dict[str, str]:
    """A locale that this machine lacks has no effect here, and is left out."""
    variables = {}
    current = locale.setlocale(locale.LC_COLLATE)
    for name in filter(os.getenv, LOCALE_VARIABLES):
        with suppress(locale.Error):
            locale.setlocale(locale.LC_COLLATE, os.environ[name])
            variables[name] = os.environ[name]
    locale.setlocale(locale.LC_COLLATE, current)
    return variables


@dataclass(frozen=True)
class View:
    """The caller's side of a job. The advice says how to send a file and a variable."""

    file_advice: Callable[[str], str]
    variable_advice: str
    #: The paths at which the job has files from elsewhere, on purpose.
    replaced: Sequence[str] = ()

    def differences(self, report: Iterable[Sequence[Any]]) -> list[str]:
        differences = []
        for kind, name, details in report:
            if kind == "variable" and name in os.environ:
                differences.append(f"the variable {name} is not set there; {self.variable_advice}")
            # With a dot, `find_spec` would import the parent package.
            elif kind == "module" and name.isidentifier() and importlib.util.find_spec(name):
                differences.append(f"the module {name} is missing there; name it in environment= or mounts=")
            elif kind == "shared":
                differences.append(f"it changed its copy of a shared {name}; return the values instead")
            elif kind == "captured generator":
                differences.append(f"it drew from its copy of a random generator ({name}), as every call would; {SEED_ADVICE}")
            elif kind == "global":
                differences.append(f"{name} is {details} there, but has another value here; {GLOBAL_ADVICE}")
            elif kind == "version":
                differences.append(f"{name} is version {details[0]} there, and {details[1]} here; pin it in environment=")
            elif kind == "written":
                differences.append(f"its change to {name} is lost; return the data, or write to $TMPDIR")
            elif kind == "moved" and os.path.exists(name):
                differences.append(f"this host cannot give a job the path {name}; use a relative path")
            elif kind in ("missing", "listed") and not any(is_below(name, path) for path in self.replaced):
                for file in unseen(os.path.expanduser(name), details):
                    differences.append(f"{file} is missing there; {self.file_advice(file)}")
        return differences


def unseen(path: str, names: Sequence[str] | None) -> list[str]:
    """Returns what exists here, although the host has no `path`, or only `names` in it."""
    if names is None:
        return [path] if os.path.exists(path) else []
    try:
        return [os.path.join(path, name) for name in sorted(set(visible_names(path)).difference(names))]
    except OSError:
        return []


def explain(origin: str, differences: Sequence[str]) -> str:
    lines = list(dict.fromkeys(differences))
    if len(lines) > DIFFERENCES_SHOWN_MAX:
        lines[DIFFERENCES_SHOWN_MAX:] = [f"and {len(lines) - DIFFERENCES_SHOWN_MAX} more"]
    return for_terminal("\n  ".join([f"{origin} did not run as it would on this machine:", *lines]))
