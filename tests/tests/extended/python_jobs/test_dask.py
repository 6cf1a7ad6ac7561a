"""`mesh30k.dask` against a running node. Needs dask[dataframe,distributed], bokeh and pytest."""

import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import common
import dask.dataframe
import mesh30k.dask
import numpy
import pytest
from common import HOSTS
from mesh30k._client import Client

ENDLESS = """
import os, sys, time, mesh30k.dask
cluster = mesh30k.dask.Cluster(1, hosts=sys.argv[1:], trust_hosts=True)
# A fork inherits the script's pipes.
if os.fork() == 0:
    os.read(0, 1)
    os._exit(0)
print("ready", flush=True)
time.sleep(600)
"""


def wait_until(condition):
    deadline = time.monotonic() + 300
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


def test_cluster_works_like_a_local_one(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    Path("rows.csv").write_text("a\n2\n3\n")
    subprocess.run("git init -q && git add rows.csv", shell=True, check=True)
    Path("study.py").write_text("def double(value): return 2 * value")
    study = __import__("study")

    with mesh30k.dask.Cluster(1, memory="1GiB", hosts=HOSTS, trust_hosts=True) as cluster, cluster.get_client() as client:
        table = dask.dataframe.read_csv("rows.csv")
        assert table.a.map_partitions(study.double).sum().compute() == 10
        assert client.submit(common.Point, 1, 2).result() == common.Point(1, 2)
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        assert b"Bokeh" in direct.open(cluster.dashboard_link).read()

        # Together, these exceed the memory of the whole job.
        arrays = client.map(lambda value: numpy.full(50 << 20, value, "u1"), range(36))
        assert client.gather(client.map(numpy.max, arrays)) == list(range(36))
        assert all(client.run(lambda dask_worker: len(dask_worker.data.slow)).values())

        client.restart(timeout=300)
        client.submit(Path("result.txt").write_text, "5").result()
    assert "mesh30k-results" in capsys.readouterr().err


def test_workers_get_the_configuration_without_local_settings(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    sent = {"array.chunk-size": "1MiB", "study.token": "hunter2", "distributed.worker.resources": {"a.b": 1}}
    local = {"temporary_directory": "/proc/none", "distributed.comm.tls.worker.key": "/none.pem"}

    with dask.config.set({"study.path": tmp_path}), pytest.raises(TypeError, match="study.path"):
        mesh30k.dask.Cluster(1, hosts=HOSTS, trust_hosts=True)
    with dask.config.set({**sent, **local}):
        cluster = mesh30k.dask.Cluster(1, hosts=HOSTS, trust_hosts=True)
    with cluster, cluster.get_client() as client:
        seen = client.submit(lambda: {key: dask.config.get(key, None) for key in [*sent, *local]}).result()
        assert seen == {**sent, **dict.fromkeys(local)}
        [task] = (task for task in Client().get("/v1/tasks")["tasks"] if task["name"] == "dask" and task["state"] == "running")
        assert cluster._config not in str(Client().get(f"/v1/tasks/{task['id']}"))


def test_cluster_ends_with_a_killed_script(tmp_path):
    client = Client()
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", ENDLESS, *HOSTS], cwd=tmp_path, **pipes) as script:
        try:
            assert script.stdout.readline() == b"ready\n"
            [task] = (task for task in client.get("/v1/tasks")["tasks"] if task["name"] == "dask" and task["state"] == "running")
        finally:
            script.kill()
        wait_until(lambda: client.get(f"/v1/tasks/{task['id']}")["state"] == "cancelled")
