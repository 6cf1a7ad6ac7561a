"""Runs HyperQueue's server and one worker until stdin ends. Usage: hq_baseline.py DIRECTORY CORES

The worker forks this process for each task, so it holds nothing else. The client is in native.py.
"""

import sys

from hyperqueue.cluster import LocalCluster, WorkerConfig

with LocalCluster(sys.argv[1], WorkerConfig(int(sys.argv[2]))):
    print("ready", flush=True)
    sys.stdin.read()
