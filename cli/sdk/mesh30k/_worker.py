# The program that runs one call on a host. It reads the call from stdin, and writes the outcome to a file, so
# the function is free to print.

from __future__ import annotations

import importlib
import os
import pickle
import sys
import traceback
from typing import Any

from ._data import NotData, flatten

OUTCOME_FILE = "mesh30k-outcome"


def main() -> None:
    is_trusted = sys.argv.pop() == "pickle"
    # The function gets a directory of its own, so that no name in it is reserved.
    path = os.path.abspath(os.path.join("out", OUTCOME_FILE))
    os.makedirs("files", exist_ok=True)
    os.chdir("files")
    sys.path.append(os.getcwd())
    try:
        function, args, kwargs = pickle.load(sys.stdin.buffer)
        outcome = encode(function(*args, **kwargs), is_trusted)
    except BaseException as error:
        outcome = encode_exception(error, is_trusted)
        outcome["traceback"] = traceback.format_exc()
    with open(path, "wb") as file:
        pickle.dump(outcome, file)


def encode(value: object, is_trusted: bool) -> dict[str, Any]:
    if is_trusted:
        return {"pickle": importlib.import_module("cloudpickle").dumps(value)}
    try:
        return {"data": flatten(value)}
    except NotData as error:
        return {"unsafe": str(error)}
    except RecursionError:
        return {"unsafe": "a cyclic or deeply nested value"}


def encode_exception(error: BaseException, is_trusted: bool) -> dict[str, Any]:
    try:
        outcome = encode(error, is_trusted)
        # Many exceptions can be pickled but not loaded, because their constructor needs other arguments.
        if is_trusted:
            pickle.loads(outcome["pickle"])
        return outcome
    except Exception:
        return encode(error, is_trusted=False)
