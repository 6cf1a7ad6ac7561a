# As with a process pool, a program waits for its calls when it ends, so that their output and callbacks are not lost.

from __future__ import annotations

import os
import sys
import threading
import weakref
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Any

# The futures of all executors. A pool or a dispatcher keeps one alive until it has an outcome.
FUTURES: weakref.WeakSet[Future[Any]] = weakref.WeakSet()
FUTURES_LOCK = threading.Lock()


def await_at_exit(future: Future[Any]) -> Future[Any]:
    with FUTURES_LOCK:
        FUTURES.add(future)
    return future


def finish_calls() -> None:
    # Python sets this after an uncaught exception.
    if FUTURES and not hasattr(sys, "last_value"):
        with FUTURES_LOCK:
            futures = list(FUTURES)
        wait(futures)


# `concurrent.futures` uses the same hook. In one of `atexit`, Python no longer starts threads.
with suppress(RuntimeError):
    getattr(threading, "_register_atexit")(finish_calls)  # noqa: B009
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=FUTURES.clear)
