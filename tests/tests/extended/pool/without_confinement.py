"""Runs the command in its arguments as on a kernel that allows neither Landlock nor bubblewrap."""

import ctypes
import errno
import os
import struct
import sys

LANDLOCK_CREATE_RULESET = 444
PIVOT_ROOT = {"x86_64": 155, "aarch64": 41}[os.uname().machine]
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2
# A seccomp filter: load the number of the call, compare it, and then fail or allow the call.
FILTER = [(0x20, 0, 0, 0), (0x15, 1, 0, PIVOT_ROOT), (0x15, 0, 1, LANDLOCK_CREATE_RULESET), (6, 0, 0, 0x50000 | errno.ENOSYS), (6, 0, 0, 0x7FFF0000)]

code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in FILTER))
libc = ctypes.CDLL(None)
assert libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
assert libc.prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, struct.pack("HP", len(FILTER), ctypes.addressof(code))) == 0
os.execvp(sys.argv[1], sys.argv[1:])
