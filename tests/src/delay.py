"""Delays the packets that this network namespace forwards, for kernels without netem.

Argument N is the round-trip time of the link to 10.N.0.0/16, in ms. Each packet also gets up to 1 ms of jitter, without
reordering. The relay prints a line when it is ready, and exits when its stdin closes.
"""

import fcntl
import heapq
import itertools
import os
import random
import select
import struct
import subprocess
import sys
import time

TUNSETIFF = 0x400454CA
IFF_TUN_WITHOUT_HEADER = 0x1001
JITTER_S = 0.001
ROUTES = """
ip link set delay txqueuelen 10000 up
for filter in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 >$filter; done
ip route add default dev delay table 100
ip rule flush table 100
ip rule add not iif delay table 100
"""

one_way_s = {site: float(ms) / 2000 for site, ms in enumerate(sys.argv[1:], 1)}
tun = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"delay", IFF_TUN_WITHOUT_HEADER))
subprocess.run(["sh", "-ec", ROUTES], check=True)
# A real link does not slow down when the machines are busy.
os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
print("ready", flush=True)

queue = []
last_due = {}
for number in itertools.count():
    timeout = max(0, queue[0][0] - time.monotonic()) if queue else None
    readable, _, _ = select.select([tun, sys.stdin], [], [], timeout)
    if sys.stdin in readable:
        break
    if readable:
        packet = os.read(tun, 65536)
        sites = (packet[13], packet[17])
        delay_s = sum(one_way_s.get(site, 0) for site in sites) + random.uniform(0, JITTER_S)
        last_due[sites] = max(time.monotonic() + delay_s, last_due.get(sites, 0))
        heapq.heappush(queue, (last_due[sites], number, packet))
    while queue and queue[0][0] <= time.monotonic():
        os.write(tun, heapq.heappop(queue)[2])
