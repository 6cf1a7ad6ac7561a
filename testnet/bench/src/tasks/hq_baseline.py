"""Prints the seconds that HyperQueue takes for COUNT empty tasks on one worker. Usage: hq_baseline.py COUNT CORES"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PACKAGE = "hyperqueue==0.27.*"
VENV = (Path.home() / ".cache/mesh30k/hyperqueue").resolve()

if not any(VENV.glob("lib/*/site-packages/hyperqueue")):
    subprocess.run([sys.executable, "-m", "venv", VENV], check=True)
    subprocess.run([VENV / "bin/pip", "install", "--quiet", PACKAGE], check=True)
if Path(sys.prefix).resolve() != VENV:
    os.execv(VENV / "bin/python", [VENV / "bin/python", *sys.argv])

from hyperqueue import Job
from hyperqueue.cluster import LocalCluster, WorkerConfig


def run(client, tasks, marker):
    job = Job()
    for _ in range(tasks - 1):
        job.program(["true"], stdout=None, stderr=None)
    # The client polls for the end only once a second, so the last task records the time.
    job.program(["touch", str(marker)], stdout=None, stderr=None, priority=-1)
    started = time.time()
    client.wait_for_jobs([client.submit(job)])
    return marker.stat().st_mtime - started


count, cores = map(int, sys.argv[1:])
with tempfile.TemporaryDirectory() as server_dir, LocalCluster(server_dir, WorkerConfig(cores)) as cluster:
    run(cluster.client(), cores, Path(server_dir, "warm"))
    print(run(cluster.client(), count, Path(server_dir, "done")))
