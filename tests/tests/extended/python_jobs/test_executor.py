"""`mesh30k.Executor` against a running node. Needs only cloudpickle."""

import concurrent.futures
import contextlib
import datetime
import gc
import io
import os
import pickle
import random
import struct
import subprocess
import sys
import tempfile
import threading
import time
import types
import unittest
import uuid
import weakref
from pathlib import Path
from unittest import mock

import mesh30k
from common import HOSTS, Diverged, Point, diverge, running_task
from mesh30k import _bundle
from mesh30k._client import Client
from mesh30k._output import Output


def run(function, *args, **options):
    with mesh30k.Executor(hosts=HOSTS, **options) as pool:
        return pool.submit(function, *args).result()


class ExecutorTest(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)

    def test_data_and_prints_come_back_separately(self):
        value = {(1, "a"): [Point(1, 2), {b"\xff"}, 2j, 10**30, None, datetime.datetime.now(datetime.timezone.utc)]}
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            self.assertEqual(run(lambda: print("hello") or value), value)
        self.assertEqual(printed.getvalue(), "hello\n")

    def test_terminal_gets_only_colours(self):
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            printed.isatty = lambda: True
            run(lambda: print("\x1b[2J\x1b[31mred"))
        self.assertEqual(printed.getvalue(), "\\u001b[2J\x1b[31mred\n\x1b[0m")

    def test_exception_keeps_type_attributes_and_traceback(self):
        for trust_hosts in (False, True):
            with self.assertRaisesRegex(Diverged, "loss 1.5 at step 3") as raised:
                run(diverge, trust_hosts=trust_hosts)
            self.assertEqual(raised.exception.step, 3)
            self.assertIn("raise Diverged(3, 1.5)", str(raised.exception.__cause__))

    def test_failed_calls_do_not_affect_others(self):
        cases = [
            (os._exit, 3, mesh30k.JobFailed, "exited with code 3"),
            (os._exit, 0, mesh30k.JobFailed, "before the function returned"),
            (open, "absent.txt", FileNotFoundError, "absent.txt"),
            (__import__, "absent_package", ModuleNotFoundError, "absent_package.*install its package"),
            (id, threading.Lock(), TypeError, "pickle"),
        ]
        with mesh30k.Executor(hosts=HOSTS) as pool:
            futures = [pool.submit(function, argument) for function, argument, _, _ in cases]
            self.assertEqual(list(pool.map(pow, range(5), [2] * 9, chunksize=3)), [0, 1, 4, 9, 16])
        for future, (_, _, kind, pattern) in zip(futures, cases):
            self.assertRaisesRegex(kind, pattern, future.result, 0)
        self.assertRaises(RuntimeError, pool.submit, int)

    def test_limits_have_their_own_exceptions(self):
        with self.assertRaisesRegex(mesh30k.TimeLimit, "time="):
            run(time.sleep, 60, time="300ms")
        with self.assertRaisesRegex(mesh30k.OutOfMemory, "64 MiB.*memory="):
            run(lambda size: len([b"x" * size, time.sleep(60)]), 200 << 20, memory="64MiB")
        with self.assertRaisesRegex(mesh30k.JobFailed, "GPU"):
            run(int, gpus=1000)

    def test_other_python_version_names_the_remedy(self):
        with mock.patch.object(_bundle, "MAIN", _bundle.MAIN.replace(_bundle.PYTHON_VERSION, "3.0")):
            self.assertRaisesRegex(mesh30k.JobFailed, "caller has 3.0.*environment=", run, int)

    def test_secret_reaches_the_call(self):
        self.assertEqual(run(lambda: os.environ["KEY"], secrets={"KEY": "hunter2"}), "hunter2")

    def test_mounts_leak_nothing(self):
        for name in ("-a b\n", ".env"):
            (self.directory / name).write_text("content")
        (self.directory / "alias").symlink_to(self.directory / ".env")
        read = "import pathlib; print({str(f): f.read_text() for f in sorted(pathlib.Path('out').iterdir())})"
        for options in ({"strict": False}, {}):
            with mesh30k.Executor(hosts=HOSTS, mounts={self.directory: "out"}, **options) as pool:
                files = pool.submit(subprocess.check_output, ["python3", "-c", read], text=True)
            if options:
                self.assertEqual(files.result().strip(), repr({"out/-a b\n": "content"}))
        self.assertRaisesRegex(mesh30k.HostMismatch, "out/(.env|alias), which was not sent.*mounts=", files.result)
        (self.directory / "link").symlink_to(__file__)
        self.assertRaisesRegex(ValueError, "symbolic link", run, int, mounts=[self.directory])

    def test_timeout_and_shutdown_cancel_the_task(self):
        client = Client()
        with mesh30k.Executor(hosts=HOSTS) as pool:
            results = pool.map(time.sleep, [600] * 3, timeout=0)
            task = running_task(client, "python sleep")
            self.assertRaises(concurrent.futures.TimeoutError, next, results)
        self.assertEqual(client.get(task)["state"], "cancelled")
        pool = mesh30k.Executor(hosts=HOSTS)
        future = pool.submit(time.sleep, 600)
        pool.shutdown(cancel_futures=True)
        self.assertTrue(future.cancelled())
        self.assertEqual(concurrent.futures.wait([future], 0).done, {future})

    def test_objects_need_trust(self):
        self.assertRaisesRegex(mesh30k.UnsafeResult, "SimpleNamespace.*trust_hosts", run, types.SimpleNamespace)
        self.assertEqual(run(types.SimpleNamespace, trust_hosts=True), types.SimpleNamespace())

    def test_host_cannot_run_code_on_the_caller(self):
        command = ["touch", str(self.directory / "attacked")]

        class Attack:
            def __reduce__(self):
                return subprocess.call, (command,)

        def forge(outcome):
            Path("mesh30k-outcome").write_bytes(outcome)
            os._exit(0)

        arguments = ("list", ("list", *command))
        outcomes = [
            Attack(),
            {"pickle": pickle.dumps(Attack())},
            {"data": ("eval", "1")},
            {"data": ("record", "common", "os.terminal_size", arguments)},
            {"data": ("exception", ("list", ("tuple", "subprocess", "Popen")), arguments, ("dict",))},
        ]
        with mesh30k.Executor(hosts=HOSTS) as pool:
            futures = [pool.submit(forge, pickle.dumps(outcome)) for outcome in outcomes]
        for future in futures:
            self.assertIsInstance(future.exception(), mesh30k.UnsafeResult)
        self.assertEqual(list(self.directory.iterdir()), [])

    def test_host_cannot_exit_the_caller(self):
        def throw(kind):
            raise kind(0)

        with mesh30k.Executor(hosts=HOSTS) as pool:
            futures = {kind: pool.submit(throw, kind) for kind in (SystemExit, KeyboardInterrupt, GeneratorExit)}
        for kind, future in futures.items():
            self.assertIs(type(future.exception()), mesh30k.JobFailed)
            self.assertIn(f"raised {kind.__name__}", str(future.exception()))
        self.assertRaises(SystemExit, run, throw, SystemExit, trust_hosts=True)

    def test_only_downloaded_output_is_acknowledged(self):
        def spy(method):
            return mock.patch.object(Client, method, autospec=True, side_effect=getattr(Client, method))

        with spy("download") as download, spy("post") as post, mock.patch("mesh30k._dispatcher.log") as log:
            self.assertEqual(run(int, share_interpreters=False), 0)
            self.assertIn("keep=true", download.call_args.args[1])
            download.side_effect = OSError("disk full")
            self.assertRaisesRegex(mesh30k.JobFailed, "disk full", run, int, share_interpreters=False)
        acknowledged = [call.args[2] for call in post.call_args_list if call.args[1].endswith("/acknowledge")]
        self.assertEqual(acknowledged, [{"parts": [0]}])
        self.assertNotIn("cannot acknowledge", str(log.mock_calls))

    def test_invalid_options_fail_at_once(self):
        for options in ({"cpus": 0}, {"max_workers": 0}, {"max_tasks_per_child": 0}, {"memory": "lots"}, {"time": -1}, {"hosts": ["nobody"]}):
            self.assertRaises(ValueError, mesh30k.Executor, **options)
        client = Client()
        with mock.patch.object(client, "get", return_value={"kind": "public"}):
            self.assertRaisesRegex(ValueError, "public network", client.resolve_hosts, [], "hosts=")

    def test_stopped_part_is_not_finished(self):
        for variant, ending in ((b"\x09", "stopped"), (b"\x09", {"code": 0}), (b"\0\0", "stopped")):
            index = variant + bytes(36)
            output = Output(io.BytesIO(struct.pack("<I", len(index)) + index), ending, "job")
            self.assertEqual(str(output.failure("memory=", "time=")), "job was stopped before it had finished")


POOL_SCRIPT = """
import sys, mesh30k
MODEL, LOADS = None, []
def load(name):
    global MODEL
    MODEL = name
    LOADS.append(name)
def predict(number):
    LOADS.append(number)
    return MODEL, LOADS.count(MODEL), len(LOADS) <= 3
with mesh30k.Executor(2, None, load, ("large",), max_tasks_per_child=2, hosts=sys.argv[1:]) as pool:
    print(set(pool.map(predict, range(12))))
"""


class ProcessPoolTest(unittest.TestCase):
    """What code for `ProcessPoolExecutor` relies on."""

    def test_initializer_sets_the_globals_of_a_script_once_in_each_process(self):
        printed = subprocess.check_output([sys.executable, "-c", POOL_SCRIPT, *HOSTS], text=True)
        self.assertEqual(printed, "{('large', 1, True)}\n")

    def test_failed_initializer_breaks_the_calls(self):
        with self.assertRaisesRegex(concurrent.futures.BrokenExecutor, "initializer") as raised:
            run(int, initializer=diverge)
        self.assertIn("loss 1.5", str(raised.exception.__cause__))

    def test_max_workers_limits_the_calls_that_run_at_once(self):
        def work(_):
            return time.time(), time.sleep(0.2) or time.time()

        for count in (3, 9):
            with mesh30k.Executor(1, hosts=HOSTS) as pool:
                times = [moment for span in sorted(pool.map(work, range(count))) for moment in span]
            self.assertEqual(times, sorted(times))

    def test_arguments_are_released_at_once(self):
        gc.disable()
        self.addCleanup(gc.enable)
        argument = Diverged(1, 2)
        argument.callback = lambda: None
        references = [weakref.ref(argument), weakref.ref(argument.callback)]
        with mesh30k.Executor(hosts=HOSTS) as pool:
            pool.submit(id, argument).cancel()
            del argument
            self.assertEqual([reference() for reference in references], [None, None])

    def test_calls_draw_their_own_numbers_and_names_but_hash_alike(self):
        draws = [random.random, random.SystemRandom().random, uuid.uuid1, uuid.uuid4, tempfile.mktemp]
        with mock.patch("mesh30k._executor.log") as log, mesh30k.Executor(hosts=HOSTS) as pool:
            rows = list(pool.map(lambda _: [hash("a"), *(str(draw()) for draw in draws)], range(12)))
        self.assertEqual([len(set(column)) for column in zip(*rows)], [1, 12, 12, 12, 12, 12])
        log.warning.assert_not_called()

    def test_repeated_generator_is_refused_unless_it_is_an_argument(self):
        generator = random.Random(1)
        seeding = {"initializer": lambda: random.seed(1), "max_tasks_per_child": 2}
        cases = [(lambda _: generator.random(), {}), (lambda _: random.random(), seeding)]
        for function, options in cases:
            with mesh30k.Executor(hosts=HOSTS, **options) as pool:
                self.assertRaisesRegex(mesh30k.HostMismatch, "generator.*seed from its arguments", list, pool.map(function, range(3)))

        with mock.patch("mesh30k._executor.log") as log, mesh30k.Executor(hosts=HOSTS) as pool:
            unused = pool.map(lambda _: bool(generator), range(2))
            self.assertEqual(set(pool.map(random.Random.random, [generator] * 2)), {random.Random(1).random()})
            self.assertTrue(all(unused))
        log.warning.assert_not_called()


if __name__ == "__main__":
    unittest.main()
