"""CPython's tests for executors. On Debian, they are in the package libpython3.X-testsuite."""

import sys
import time
import unittest
import weakref

import cloudpickle
import mesh30k
import test
from common import HOSTS
from mesh30k._client import Client

# Some builds of Python have a `test` package without the tests.
test.__path__.append(f"/usr/lib/python3.{sys.version_info.minor}/test")
try:
    from test.test_concurrent_futures import executor as cpython
except ImportError:
    from test import test_concurrent_futures as cpython

cloudpickle.register_pickle_by_value(cpython)


class TestExecutor(cpython.ExecutorTest, unittest.TestCase):
    worker_count = 5

    def setUp(self):
        self.executor = mesh30k.Executor(hosts=HOSTS, trust_hosts=True)
        self.addCleanup(self.executor.shutdown)

    @unittest.skip("there is no max_workers, because the hosts decide how many calls run")
    def test_max_workers_negative(self):
        pass

    def test_free_reference(self):
        """Unlike CPython 3.11's version, this waits for the thread that has just set the result."""
        for result in self.executor.map(cpython.make_dummy_object, range(10)):
            reference = weakref.ref(result)
            del result
            deadline = time.monotonic() + 5
            while reference() is not None:
                self.assertLess(time.monotonic(), deadline)
                time.sleep(0.01)


def test_thousand_calls_need_few_tasks():
    client = Client()
    earlier = {task["id"] for task in client.get("/v1/tasks")["tasks"]}
    with mesh30k.Executor(hosts=HOSTS) as pool:
        assert list(pool.map(lambda number: -number, range(1000))) == [-number for number in range(1000)]
    assert len({task["id"] for task in client.get("/v1/tasks")["tasks"]} - earlier) < 100
