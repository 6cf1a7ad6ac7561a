"""The tests that joblib runs for each of its backends, with ours in the place of loky. Needs joblib, NumPy and pytest.

docs/guides/python.md explains each kind of difference.
"""

import functools
import os

import joblib
import mesh30k.joblib
import pytest
from common import HOSTS
from joblib.test import test_parallel

DIFFERENCES = {
    "uses the backend's private attributes": "error_capture",
    "expects arrays to become memory-mapped files": "auto_memmap_on_arrays_from_generator memmapping_leaks",
    "has a time limit that a busy host may exceed": """
        no_blas_crash_or_freeze_with_subprocesses parallel_with_interactively_defined_functions
        parallel_with_unpicklable_functions_in_args
    """,
}


class Mesh30KBackend(mesh30k.joblib.Backend):
    """A test derives this name from "mesh30k"."""

    __init__ = functools.partialmethod(mesh30k.joblib.Backend.__init__, hosts=HOSTS, trust_hosts=True)


@pytest.fixture(autouse=True)
def register_in_scripts(tmp_path_factory, monkeypatch):
    directory = tmp_path_factory.mktemp("startup")
    (directory / "sitecustomize.py").write_text("import mesh30k.joblib")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(directory), *filter(None, [os.environ.get("PYTHONPATH")])]))


def is_for_loky(mark):
    return mark.name == "parametrize" and mark.args[0] == "backend" and "loky" in mark.args[1]


joblib.register_parallel_backend("mesh30k", Mesh30KBackend)
for name, function in vars(test_parallel).items():
    marks = getattr(function, "pytestmark", [])
    if name.startswith("test_") and any(map(is_for_loky, marks)):
        function.pytestmark = [mark for mark in marks if not is_for_loky(mark)]
        for reason, names in DIFFERENCES.items():
            if name.removeprefix("test_") in names.split():
                function = pytest.mark.xfail(reason=reason)(function)
        globals()[name] = pytest.mark.parametrize("backend", ["mesh30k"])(function)
