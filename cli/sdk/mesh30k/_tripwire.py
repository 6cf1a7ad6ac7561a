# Tells a worker whether a call has touched a placeholder: a file that stands for one that was not sent.
#
# The host notices that too, and ends the job. But it may do so after the worker has sent a result, which would be wrong.
# The kernel queues an inotify event before the system call returns, so a check after the call misses nothing.

from __future__ import annotations

import importlib
import os
import select

IN_ALL_EVENTS = 0xFFF


class Tripwire:
    def __init__(self, paths: list[str]) -> None:
        self._poller = select.poll()
        self._is_blind = False
        if not paths:
            return

        libc = importlib.import_module("ctypes").CDLL(None)
        descriptor = libc.inotify_init1(os.O_CLOEXEC)
        if descriptor >= 0:
            self._poller.register(descriptor, select.POLLIN)
        self._is_blind = any(libc.inotify_add_watch(descriptor, os.fsencode(path), IN_ALL_EVENTS) < 0 for path in paths)

    def is_tripped(self) -> bool:
        """Also returns True if a file cannot be watched."""
        return self._is_blind or bool(self._poller.poll(0))
