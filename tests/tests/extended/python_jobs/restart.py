"""A sweep during which the caller of this script restarts the node."""

import sys
import time

import mesh30k
from common import HOSTS

with mesh30k.Executor(hosts=HOSTS) as pool:
    futures = [pool.submit(lambda seconds: time.sleep(seconds) or seconds, seconds) for seconds in (0, 3, 0.1)]
    futures[0].result()
    print("restart the node now", file=sys.stderr)
    assert [future.result() for future in futures] == [0, 3, 0.1]
    assert pool.submit(pow, 2, 8).result() == 256
