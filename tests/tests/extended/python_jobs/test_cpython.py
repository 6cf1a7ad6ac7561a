"""CPython's tests of `ProcessPoolExecutor`, with our executor. On Debian, they are in the package libpython3.11-testsuite.

docs/guides/python.md explains each kind of difference.
"""

import concurrent.futures
import functools
import os
import sys
import time
import weakref

import cloudpickle
import mesh30k
import pytest
import test
from common import HOSTS
from mesh30k._client import Client

# Some builds of Python have a `test` package without the tests.
test.__path__.append(os.environ.get("CPYTHON_TESTS", f"/usr/lib/python3.{sys.version_info.minor}/test"))
from test import test_concurrent_futures as cpython  # noqa: E402

DIFFERENCES = {
    "uses the pool's private attributes or classes": """
        context_manager_shutdown del_shutdown processes_terminate shutdown_no_wait idle_process_reuse_multiple
        idle_process_reuse_one killed_child max_tasks_per_child max_tasks_per_child_defaults_to_spawn_context saturation
        traceback shutdown_deadlock_pickle
    """,
    "imports the pool by its name in another program": "interpreter_shutdown submit_after_interpreter_shutdown",
    "shares a queue or a manager with a call": "ProcessPoolSpawnFailingInitializerTest ressources_gced_in_workers",
    "expects a broken pool instead of the error from unpickling": """
        error_at_task_unpickle exit_at_task_unpickle error_during_result_unpickle_in_result_handler
        exit_during_result_unpickle_in_result_handler
    """,
    "expects that a cancellation spares the calls that have started": "cancel_futures",
    "races with the thread that has set the result": "free_reference",
}

cloudpickle.register_pickle_by_value(cpython)


class Executor(mesh30k.Executor):
    __init__ = functools.partialmethod(mesh30k.Executor.__init__, hosts=HOSTS, trust_hosts=True, environment="none")


@pytest.fixture(autouse=True)
def use_our_executor(request, monkeypatch):
    monkeypatch.setattr(cpython.ProcessPoolSpawnMixin, "executor_type", Executor)
    monkeypatch.setattr(concurrent.futures, "ProcessPoolExecutor", Executor)
    for reason, names in DIFFERENCES.items():
        if request.node.name.removeprefix("test_") in names.split() or request.node.parent.name in names.split():
            request.applymarker(pytest.mark.xfail(reason=reason))


globals().update((name, kind) for name, kind in vars(cpython).items() if name.startswith("ProcessPoolSpawn") and name.endswith("Test"))


def test_results_are_released():
    """Unlike CPython's `test_free_reference`, this waits for the thread that has just set the result."""
    with Executor() as pool:
        for result in pool.map(cpython.make_dummy_object, range(10)):
            reference = weakref.ref(result)
            del result
            deadline = time.monotonic() + 5
            while reference() is not None:
                assert time.monotonic() < deadline
                time.sleep(0.01)


def test_thousand_calls_need_few_tasks():
    client = Client()
    earlier = {task["id"] for task in client.get("/v1/tasks")["tasks"]}
    with mesh30k.Executor(hosts=HOSTS) as pool:
        assert list(pool.map(lambda number: -number, range(1000))) == [-number for number in range(1000)]
    assert len({task["id"] for task in client.get("/v1/tasks")["tasks"]} - earlier) < 100
