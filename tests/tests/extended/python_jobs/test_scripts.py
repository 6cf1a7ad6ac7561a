"""Whole scripts, against `ProcessPoolExecutor` with "spawn" and against a plain call. Needs only cloudpickle."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

# The first argument selects the pool.
HEAD = f"""
import concurrent.futures, multiprocessing, sys
import mesh30k
def Pool(*args, **options):
    if sys.argv[1] == "mesh":
        return mesh30k.Executor(*args, hosts={os.environ.get("TEST_HOSTS", "").replace(",", " ").split()}, **options)
    return concurrent.futures.ProcessPoolExecutor(2, multiprocessing.get_context("spawn"))
"""

SETTINGS = """
import argparse, dataclasses, decimal, logging, os, sqlite3, threading, warnings
parser = argparse.ArgumentParser()
parser.add_argument("pool"), parser.add_argument("--digits", type=int)
decimal.getcontext().prec = parser.parse_args().digits
os.environ["MODE"] = "fast"
os.makedirs("results", exist_ok=True)
class Unstable(UserWarning): pass
warnings.simplefilter("error", Unstable)
LOG = logging.getLogger(__name__)
LOG.setLevel(7)
LOCKS, TABLE = {"table": threading.Lock()}, sqlite3.connect(":memory:")
@dataclasses.dataclass
class Row:
    values: list
def work():
    try:
        warnings.warn(Unstable())
    except Unstable:
        with LOCKS["table"]:
            return Row([decimal.Decimal(1) / 7, os.environ["MODE"], LOG.level, *TABLE.execute("select 1")])
pool = Pool()
if __name__ == "__main__":
    with pool, Pool(trust_hosts=True) as trusting:
        rows = [future.result() for future in [pool.submit(work), trusting.submit(work)]]
    print(rows, rows == [work()] * 2)
"""

GUARD_GLOBALS = """
import enum, functools
print("started")
SCALE, OFFSETS, MISSING, MODEL = 1, [], object(), None
class Mode(enum.Enum):
    FAST = 1
class Settings:
    depth = 1
@functools.cache
def scale(): return SCALE
def load():
    global MODEL
    MODEL = "loaded"
def work(mode, value=MISSING):
    return scale(), OFFSETS, late, Settings.depth, mode is Mode.FAST, value is MISSING, MODEL
if __name__ == "__main__":
    SCALE, late, Settings.depth = 2, 3, 4
    OFFSETS.append(5)
    with Pool(initializer=load) as pool:
        results = list(pool.map(work, [Mode.FAST] * 9))
    load()
    print(results == [work(Mode.FAST)] * 9 or results)
"""

DRAWS = """
import random
random.seed(1)
fresh, seeded, reseeded = random.Random(), random.Random(1), random.Random()
def default(_): return random.random()
def own(seed): return random.seed(seed) or random.random()
def from_fresh(_): return fresh.random()
def from_seeded(_): return seeded.random()
def from_reseeded(_): return reseeded.random()
if __name__ == "__main__":
    reseeded.seed(1)
    with Pool(max_tasks_per_child=6) as pool:
        print(pool.submit(default, 0).result() == random.random())
        for draws in [pool.map(draw, range(12)) for draw in (default, own, from_fresh, from_seeded, from_reseeded)]:
            try:
                print(len(set(draws)))
            except mesh30k.HostMismatch as error:
                print("seed from its arguments" in str(error) and "refused")
"""

NEEDS_FILE = """
RATE = open("rate.txt").read()
def rate(): return RATE
if __name__ == "__main__":
    with Pool() as pool, Pool(mounts=["rate.txt"]) as mounting:
        print(pool.submit(rate).exception(), mounting.submit(rate).result())
"""

UNGUARDED = """
RATE = open("rate.txt").read()
if __name__ == "__main__":
    pass
Pool().submit(lambda: print(RATE))
"""


class ScriptTest(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)
        (self.directory / "study").mkdir()
        (self.directory / "rate.txt").write_text("7")

    def output(self, source: str, *args: str) -> str:
        (self.directory / "study/fit.py").write_text(HEAD + source)
        command = [sys.executable, *(args or ["study/fit.py", "mesh"])]
        done = subprocess.run(command, check=False, cwd=self.directory, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertNotIn("did not run as", done.stderr)
        return done.stdout

    def test_settings_at_the_top_hold_as_with_spawn(self) -> None:
        expected = self.output(SETTINGS, "study/fit.py", "spawn", "--digits=3")
        self.assertRegex(expected, "0.143.*True")
        for start in (["study/fit.py"], ["-m", "study.fit"]):
            self.assertEqual(self.output(SETTINGS, *start, "mesh", "--digits=3"), expected)

    def test_globals_have_the_values_that_the_guard_gave_them(self) -> None:
        self.assertEqual(self.output(GUARD_GLOBALS), "started\nTrue\n")

    def test_calls_never_repeat_random_numbers_silently(self) -> None:
        self.assertEqual(self.output(DRAWS).split(), ["True", "12", "12", "12", "refused", "refused"])

    def test_file_that_the_top_reads_is_named(self) -> None:
        self.assertRegex(self.output(NEEDS_FILE), r"(?s)rate.txt is missing there; name it in mounts=.*guard.* 7\n")

    def test_script_without_guard_is_not_imported_and_waits_for_its_calls(self) -> None:
        self.assertEqual(self.output(UNGUARDED), "7\n")


if __name__ == "__main__":
    unittest.main()
