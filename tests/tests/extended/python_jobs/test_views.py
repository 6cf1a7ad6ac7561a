"""A call gives the local result, or fails and names what differs on the host. Needs only cloudpickle."""

import glob
import importlib
import os
import sqlite3
import subprocess
import sys
import tempfile
import threading
import unittest
from pathlib import Path
from unittest import mock

import mesh30k
from common import HOSTS

MODEL = """
import dataclasses, enum, functools, logging, pathlib, threading, time
ROOT = pathlib.Path(__file__).parent
STARTED_AT = time.time()
LOCK, LOG, NAMES = threading.Lock(), logging.getLogger(), set("abcdef")
class Mode(enum.Enum):
    FAST = 1
@dataclasses.dataclass
class Settings:
    rate: int = 1
    depth = 1
SETTINGS, SCALE = Settings(), 1
@functools.cache
def factor(): return SCALE
def score(): return ROOT and LOCK and LOG and NAMES and Mode.FAST.value * factor() * SETTINGS.rate * Settings.depth
def uptime(): return time.time() - STARTED_AT
def has_table(): return (ROOT / "data/a.csv").exists()
"""


def optional_import():
    try:
        import accelerator  # noqa: F401
    except ImportError:
        return "slow"


def use_temporary_files():
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "data").write_text("scratch")
    Path(tempfile.mkdtemp(), "data").write_text("scratch")
    return os.path.exists("absent"), os.getenv("ABSENT"), subprocess.check_output(["echo", "a"])


class ViewTest(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(directory.name)
        sys.path.append(directory.name)
        self.addCleanup(sys.path.remove, directory.name)
        os.mkdir("data")
        for name, text in {"data/a.csv": "1", "accelerator.py": "", "model.py": MODEL}.items():
            Path(name).write_text(text)
        self.model = importlib.import_module("model")
        self.addCleanup(sys.modules.pop, "model")

    def assert_mismatches(self, futures):
        for pattern, future in futures:
            with self.subTest(pattern):
                self.assertRaisesRegex(mesh30k.HostMismatch, pattern, future.result)

    @mock.patch.dict(os.environ, RATE="2")
    def test_missing_inputs_and_lost_outputs_are_named(self):
        absolute = os.path.abspath("data")
        cases = [
            ("a.csv is missing", lambda: glob.glob("data/*.csv")),
            ("a.csv is missing", lambda: list(os.walk(absolute))),
            ("a.csv is missing", lambda: subprocess.getoutput("cat data/a.csv")),
            ("a.csv is missing", self.model.has_table),
            ("variable RATE", lambda: os.getenv("RATE", "1")),
            ("module accelerator", optional_import),
            ("runs.db is lost", lambda: sqlite3.connect("runs.db").execute("create table t (a)").fetchall()),
            ("~/fit.txt is lost", lambda: (Path.home() / "fit.txt").write_text("1")),
        ]
        with mesh30k.Executor(hosts=HOSTS) as pool:
            self.assert_mismatches([(pattern, pool.submit(function)) for pattern, function in cases])
            self.assertEqual(pool.submit(use_temporary_files).result(), (False, None, b"a\n"))

    def test_changed_globals_reach_the_call(self):
        model = self.model
        changes = [(model, "SCALE", 2), (model.SETTINGS, "rate", 3), (model.Settings, "depth", 4), (model, "factor", int)]
        with mesh30k.Executor(hosts=HOSTS) as pool:
            results = []
            for owner, name, value in changes:
                with mock.patch.object(owner, name, value):
                    results += set(pool.map(lambda _: model.score(), range(9 if value == 2 else 1)))
            self.assertEqual([*results, pool.submit(model.score).result()], [2, 3, 4, 0, 1])

            with mock.patch.object(model, "SCALE", threading.Lock()):
                self.assert_mismatches([("model.SCALE .* cannot be sent", pool.submit(model.score))])

    @mock.patch.dict(os.environ, KEY="hunter2")
    def test_global_from_a_variable_stays_here(self):
        Path("keys.py").write_text("import os\nKEY = os.getenv('KEY')\ndef key(_): return KEY")
        importlib.invalidate_caches()
        key = importlib.import_module("keys").key
        self.addCleanup(sys.modules.pop, "keys")
        with mesh30k.Executor(hosts=HOSTS) as strict, mesh30k.Executor(hosts=HOSTS, strict=False) as lenient:
            self.assert_mismatches([("variable KEY", future) for future in [strict.submit(key, 0) for _ in range(9)]])
            with self.assertLogs("mesh30k"):
                self.assertIsNone(lenient.submit(key, 0).result())

    def test_untracked_module_goes_only_if_it_is_imported_or_named(self):
        os.mkdir("study")
        for name in ("__init__", "tracked", "private"):
            Path(f"study/{name}.py").write_text(f"NAME = {name!r}")
        subprocess.run("git init -q && git add study/tracked.py", shell=True, check=True)
        importlib.invalidate_caches()
        importlib.import_module("study")
        self.addCleanup(sys.modules.pop, "study")

        def load(name):
            return importlib.import_module(f"study.{name}").NAME

        with mesh30k.Executor(hosts=HOSTS) as pool, mesh30k.Executor(hosts=HOSTS, mounts=["study"]) as mounting:
            futures = [pool.submit(load, "tracked"), mounting.submit(load, "private"), pool.submit(load, "private")]
        self.assertEqual([future.result() for future in futures[:2]], ["tracked", "private"])
        self.assertRaisesRegex(mesh30k.JobFailed, "private.py was not sent; add it to git", futures[2].result)

    def test_call_has_the_callers_paths(self):
        model = self.model
        os.mkdir("notebooks")
        os.chdir("notebooks")
        table = os.path.abspath("../data/a.csv")

        def look():
            names = sorted(os.listdir("..")), os.listdir()
            return os.getcwd(), model.__file__, model.has_table(), Path(table).read_text(), model.uptime() > 0, names

        with mesh30k.Executor(hosts=HOSTS, mounts=["../data", "../accelerator.py"]) as pool:
            self.assertEqual(pool.submit(look).result(), look())

    def test_edit_takes_effect_with_the_reload(self):
        with mesh30k.Executor(hosts=HOSTS) as pool, mesh30k.Executor(hosts=HOSTS) as unused:
            futures = [pool.submit(self.model.score)]
            Path("model.py").write_text(MODEL.replace("return SCALE", "return 5"))
            futures.append(pool.submit(self.model.score))
            self.assert_mismatches([("reload model", unused.submit(self.model.score))])
            importlib.reload(self.model)
            futures.append(pool.submit(self.model.score))
        self.assertEqual([future.result() for future in futures], [1, 1, 5])

    def test_mounts_follow_changes(self):
        def read():
            return [path.read_text() for path in Path("data").glob("*.csv")]

        with mesh30k.Executor(hosts=HOSTS, mounts=["data"]) as pool:
            before = pool.submit(read)
            Path("data/a.csv").write_text("22")
            self.assertEqual([pool.submit(read).result(), before.result()], [["22"], ["1"]])
            os.chdir("data")
            self.assertEqual(pool.submit(Path("a.csv").read_text).result(), "22")
            os.chdir("/usr")
            self.assertRaisesRegex(mesh30k.HostMismatch, "another executor", pool.submit, read)


if __name__ == "__main__":
    unittest.main()
