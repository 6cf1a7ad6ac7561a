"""The workers of `mesh30k.Executor`, against a running node. Needs only cloudpickle."""

from __future__ import annotations

import contextlib
import io
import os
import pickle
import signal
import tempfile
import time
import unittest
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any
from unittest import mock

import mesh30k  # type: ignore[import-not-found, unused-ignore]
from mesh30k._capacity import Capacity  # type: ignore[import-not-found, unused-ignore]
from mesh30k._client import Client  # type: ignore[import-not-found, unused-ignore]
from mesh30k._messages import Ending, Header  # type: ignore[import-not-found, unused-ignore]
from mesh30k._payload import Blobs, CacheMirror  # type: ignore[import-not-found, unused-ignore]
from mesh30k._pipeline import Pipeline  # type: ignore[import-not-found, unused-ignore]
from mesh30k._tunnel import Tunnel  # type: ignore[import-not-found, unused-ignore]

HOSTS = os.environ.copy().get("TEST_HOSTS", "").replace(",", " ").split()
OUTCOME_SECONDS = 120


def count_calls() -> int:
    """Returns the number of calls that this interpreter has run, including this one."""
    vars(os)["calls"] = getattr(os, "calls", 0) + 1
    return int(vars(os)["calls"])


def burst(function: Callable[[int], object], count: int, **options: Any) -> list[Future[Any]]:
    """With one worker at a time, it is certain which calls share an interpreter."""
    with mesh30k.Executor(1, hosts=HOSTS, **options) as pool:
        return [pool.submit(function, number) for number in range(count)]


def tasks(label: str) -> list[dict[str, Any]]:
    return [task for task in Client().get("/v1/tasks")["tasks"] if task["label"] == f"python {label}"]


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + OUTCOME_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


class WorkerTest(unittest.TestCase):
    def test_quick_call_gets_no_result_from_a_file_that_was_not_sent(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, ".env").write_text("secret")
            Path(directory, "data").write_text("data")
            with mesh30k.Executor(1, hosts=HOSTS, mounts={directory: "in"}) as pool:
                self.assertEqual(pool.submit(Path("in/data").read_bytes).result(), b"data")
                unsent = pool.submit(Path("in/.env").read_bytes)
                self.assertRaisesRegex(mesh30k.HostMismatch, "in/.env, which was not sent", unsent.result)

    def test_calls_in_turn_share_a_worker_that_ends_by_itself(self) -> None:
        def in_turn(_: bytes) -> int:
            return count_calls()

        pool = mesh30k.Executor(hosts=HOSTS)
        with mock.patch("mesh30k._pool.AWAITED_IDLE_SECONDS", 600), mock.patch("mesh30k._pool.TURN_SECONDS", 600):
            self.assertEqual([pool.submit(in_turn, os.urandom(100_000)).result() for _ in range(5)], [1, 2, 3, 4, 5])
        wait_until(lambda: tasks("in_turn")[0]["state"] != "running")
        [row] = Client().get(f"/v1/tasks/{tasks('in_turn')[0]['id']}/parts")
        self.assertEqual(row["result"]["exit"], {"code": 0})

    @mock.patch("mesh30k._pool.TURN_SECONDS", 600)
    def test_calls_share_interpreters_but_no_files_or_outcomes(self) -> None:
        def call(number: int) -> object:
            found = {str(path): path.is_file() and path.read_text() for path in Path().rglob("*")}
            if number in (18, 28):
                Path("input" if number == 18 else "new").write_text("changed")
            if number == 38:
                os.chdir("..")
            os.write(1, b"%d\n" % number)
            return found, count_calls(), 1 / (number - 7)

        with tempfile.NamedTemporaryFile() as file, contextlib.redirect_stdout(io.StringIO()) as printed, self.assertLogs("mesh30k") as logs:
            futures = burst(call, 40, mounts={file.name: "input"}, strict=False)
        self.assertIn("its change to input is lost", str(logs.output))
        self.assertEqual(list(map(int, printed.getvalue().split())), list(range(40)))
        self.assertIsInstance(futures[7].exception(), ZeroDivisionError)
        for number in set(range(40)) - {7}:
            calls = number + 1 if number < 19 else (number + 1) % 10 + 1
            self.assertEqual(futures[number].result(), ({"input": ""}, calls, 1 / (number - 7)))

    def test_interpreter_does_not_remember_a_file_of_an_earlier_call(self) -> None:
        def call(number: int) -> object:
            Path("generated.py").write_text(f"number = {number}")
            return __import__("generated").number

        self.assertEqual([future.result() for future in burst(call, 3, strict=False)], [0, 1, 2])

    @mock.patch("mesh30k._pool.TURN_SECONDS", 600)
    def test_only_the_call_that_crashes_or_exceeds_a_limit_is_affected(self) -> None:
        def call(number: int) -> object:
            if number == 1:
                os._exit(3)
            if number == 5:
                hoard = b"x" * (200 << 20)
                time.sleep(60)
                return len(hoard)
            if number == 8:
                os.kill(os.getpid(), signal.SIGKILL)
            return number, count_calls()

        futures = burst(call, 11, memory="64MiB")
        self.assertRaisesRegex(mesh30k.JobFailed, "exited with code 3", futures[1].result)
        self.assertRaises(mesh30k.OutOfMemory, futures[5].result)
        self.assertRaisesRegex(mesh30k.JobFailed, "killed by signal 9", futures[8].result)
        # No call was repeated in a new interpreter, although its worker has died later.
        expected = {0: 1, 2: 1, 3: 2, 4: 3, 6: 1, 7: 2, 9: 1, 10: 2}
        self.assertEqual(dict(futures[number].result() for number in expected), expected)

    def test_call_survives_the_death_of_its_worker(self) -> None:
        def call(number: int) -> int:
            if count_calls() == 2:
                os.kill(os.getppid(), signal.SIGKILL)
                os.kill(os.getpid(), signal.SIGKILL)
            return number

        self.assertEqual([future.result() for future in burst(call, 3)], [0, 1, 2])

    def test_call_outlives_its_tunnel_and_runs_once(self) -> None:
        def untethered(seconds: float) -> int:
            print("started", flush=True)
            time.sleep(seconds)
            return count_calls()

        earlier = len(tasks("untethered"))
        with mesh30k.Executor(hosts=HOSTS) as pool, contextlib.redirect_stdout(io.StringIO()) as printed:
            future = pool.submit(untethered, 4)
            wait_until(lambda: len(tasks("untethered")) > earlier)
            log = f"/v1/tasks/{tasks('untethered')[0]['id']}/parts/0/log?stream=stdout"
            wait_until(lambda: future.done() or "started" in str(Client().get(log)))
            for tunnel in filter(None, [worker.tunnel for worker in list(pool._pool._workers)]):
                tunnel.abort()
            self.assertEqual(future.result(), 1)
        self.assertEqual((printed.getvalue(), len(tasks("untethered"))), ("started\n", earlier + 1))

    def test_time_limit_applies_to_each_call(self) -> None:
        def call(number: int) -> int:
            print(number)
            time.sleep(60 if number == 6 else 0.9)
            return number

        # The short calls exceed the limit together, and each has seconds to spare on a busy host.
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            futures = burst(call, 7, time=5)
        self.assertEqual([future.result() for future in futures[:6]], list(range(6)))
        self.assertRaises(mesh30k.TimeLimit, futures[6].result)
        self.assertEqual(printed.getvalue().split(), list("0123456"))

    @mock.patch("mesh30k._pool.estimate_capacity", return_value=Capacity(2, 0))
    def test_long_call_does_not_hold_back_others_and_can_be_cancelled(self, _: object) -> None:
        def nap(seconds: float) -> None:
            time.sleep(seconds)

        with mesh30k.Executor(hosts=HOSTS) as pool:
            pool.submit(nap, 0).result()
            futures = [pool.submit(nap, 600 if number == 10 else 0) for number in range(12)]
            self.assertIsNone(futures[9].result(OUTCOME_SECONDS))
            # On a host with one core, the last call needs the cancellation.
            if all(row["usage"]["total"]["cpus"] > 1 for row in Client().get("/v1/pool")["machines"] if row["usage"]):
                self.assertIsNone(futures[11].result(OUTCOME_SECONDS))
            self.assertTrue(futures[10].cancel())
        self.assertIsNone(futures[11].result(0))

    def test_busy_worker_gives_way_to_a_waiting_job(self) -> None:
        machines = [row for row in Client().get("/v1/pool")["machines"] if row["usage"] and row["name"] in (HOSTS or [row["name"]])]
        host = machines[0]["node"]
        cores = machines[0]["usage"]["free"]["cpus"] + machines[0]["usage"]["reserved"]["cpus"]
        with mesh30k.Executor(hosts=[host], cpus=cores) as greedy, mesh30k.Executor(hosts=[host], share_interpreters=False) as other:
            greedy.submit(int).result()
            waiting = other.submit(int)
            deadline = time.monotonic() + OUTCOME_SECONDS
            while not waiting.done():
                self.assertLess(time.monotonic(), deadline)
                greedy.submit(int).result()

    def test_cancelled_task_stops_its_calls(self) -> None:
        def cancelled(seconds: float) -> None:
            time.sleep(seconds)

        with mesh30k.Executor(1, hosts=HOSTS) as pool:
            futures = [pool.submit(cancelled, seconds) for seconds in (0, 600, 0)]
            futures[0].result()
            Client().post(f"/v1/tasks/{tasks('cancelled')[0]['id']}/cancel", None)
        for future in futures[1:]:
            self.assertRaisesRegex(mesh30k.JobFailed, "was stopped", future.result, 0)

    @mock.patch("mesh30k._pool.TURN_SECONDS", 600)
    @mock.patch("mesh30k._pool.AWAITED_IDLE_SECONDS", 600)
    def test_large_argument_travels_once_and_each_call_gets_a_copy(self) -> None:
        def change(data: bytearray) -> bytes:
            data[-1] += 1
            return bytes(data[-2:])

        data = bytearray(1 << 20)
        with mock.patch.object(Tunnel, "send", autospec=True, side_effect=Tunnel.send) as send, mesh30k.Executor(1, hosts=HOSTS) as pool:
            results = [pool.submit(change, data).result() for _ in range(3)]
            sent_bytes = sum(len(piece) for call in send.call_args_list for piece in call.args[1])
            data[-2] = 7
            results.append(pool.submit(change, data).result())
        self.assertEqual(results, [b"\0\1"] * 3 + [b"\7\1"])
        self.assertEqual(sent_bytes >> 20, 1)

    def test_calls_with_effects_never_share(self) -> None:
        options: dict[str, Any]
        for options in ({"allow_network": True}, {"share_interpreters": False}):
            with mesh30k.Executor(hosts=HOSTS, **options) as pool, mock.patch.object(pool, "_dispatcher") as dispatcher:
                pool.submit(int)
            dispatcher.submit.assert_called_once()


class BookkeepingTest(unittest.TestCase):
    def test_calls_behind_a_long_one_are_taken_back_only_after_their_lease(self) -> None:
        pipeline = Pipeline(0)
        self.assertIsNone(pipeline.add("first", 0.001, 1, 0))
        self.assertFalse(pipeline.has_room(1, is_backlog=True))
        # The worker's clock is 1,000 s ahead, and a round trip takes 80 ms.
        self.assertEqual(pipeline.on_reply(Header(Ending.DONE, 1, 1_000_040_000, 0, 0, 0, 0, 0), 0.08, 0.08), "first")

        pipeline.add("long", 0.001, 1, 1)
        start_by = pipeline.add("behind", 0.001, 1, 1) / 1e6 - 1_000
        self.assertGreater(start_by, 1.04)
        self.assertFalse(pipeline.has_expired(start_by + 0.04))
        self.assertTrue(pipeline.has_expired(2))
        self.assertEqual(pipeline.take_back(1), ["behind"])
        self.assertFalse(pipeline.has_room(1, is_backlog=True))
        self.assertRaises(OSError, pipeline.check, Header(Ending.SKIPPED, 2, 0, 0, 0, 0, 0, 0))

    def test_cache_is_bounded_and_drops_what_was_used_once(self) -> None:
        blobs = Blobs()
        cache = CacheMirror(3 << 20)

        def is_sent(letter: bytes, mebibytes: int = 1) -> bool:
            request, *data = cache.request(blobs.payload([memoryview(letter * (mebibytes << 20))]), None)
            self.assertLessEqual(cache.size, 3 << 20)
            self.assertEqual(pickle.loads(request)[2][0][2], bool(data))
            return bool(data)

        self.assertEqual([is_sent(letter) for letter in (b"a", b"a", b"b", b"c", b"a", b"b")], [1, 0, 1, 1, 0, 1])
        self.assertEqual(cache.size, 2 << 20)
        self.assertEqual([is_sent(b"d", 4), is_sent(b"d", 4), is_sent(b"a"), is_sent(b"e", 3), is_sent(b"a")], [1, 1, 0, 1, 1])


if __name__ == "__main__":
    unittest.main()
