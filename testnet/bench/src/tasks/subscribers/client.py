"""Usage: client.py LOG NAME...

Serves subscribers that note when they act. Each line of LOG has the event, the name,
and the times of the action and of its preparation in microseconds.
"""

import sys
import threading
import time
from functools import partial

from mesh30k import Subscriber, serve

# No action starts later than 1 s after T, so writing cannot delay one.
WRITE_AFTER_S = 1.2

log_path, *names = sys.argv[1:]
lock = threading.Lock()
actions_by_event = {}


def write_log(event_id):
    lines = "".join(
        f"{event_id} {name} {acted_ns // 1000} {prepared_ns // 1000}\n"
        for name, acted_ns, prepared_ns in actions_by_event.pop(event_id)
    )
    # One write keeps the lines of several processes apart.
    with open(log_path, "ab", buffering=0) as log:
        log.write(lines.encode())


def prepare(name, event):
    with lock:
        if event.id not in actions_by_event:
            actions_by_event[event.id] = []
            delay_s = event.at_us / 1e6 - time.time() + WRITE_AFTER_S
            threading.Timer(delay_s, write_log, [event.id]).start()
        actions = actions_by_event[event.id]
    prepared_ns = time.time_ns()
    return lambda: actions.append((name, time.time_ns(), prepared_ns))


serve(Subscriber(name, partial(prepare, name)) for name in names)
