"""Serves subscribers that log each call:  witness.py LOG NAME...   An agent's name selects its fault, if any."""

import os
import signal
import sys
import threading
import time
from functools import partial

from mesh30k import Conflict, Listener, Refuse, Subscriber, serve

LOG = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)


def throw(error):
    raise error


def die(after_s):
    time.sleep(after_s)
    os.kill(os.getpid(), signal.SIGKILL)


BEFORE_T = {
    "refuses": partial(throw, Refuse("lens cap on")),
    "conflicts": partial(throw, Conflict("door open")),
    "raises-early": partial(throw, KeyError()),
    "hangs-early": threading.Event().wait,
}
AT_T = {
    "raises": partial(throw, KeyError()),
    "hangs": threading.Event().wait,
    "dies": partial(die, 0),
    "dies-later": partial(die, 1),
}


def log(event_id, name, step, payload=b""):
    os.write(LOG, f"{event_id} {name} {step} {time.time_ns() // 1000} {payload.hex()}\n".encode())


def call(step, faults, name, event):
    log(event.id, name, step, event.data)
    if name in faults:
        faults[name]()


def prepare(name, event):
    call("prepare", BEFORE_T, name, event)
    return partial(call, "act", AT_T, name, event)


def send_and_log(listener, reports, send=Listener._send):
    """Logs `ready` once the node has applied that report. The node's API does not show this before T."""
    send(listener, reports)
    for report in reports:
        if report["state"] == "ready":
            [name] = listener._handlers[report["agent"]].args
            log(report["event"], name, "ready")


Listener._send = send_and_log
serve(Subscriber(name, partial(prepare, name), allow="anyone") for name in sys.argv[2:])
