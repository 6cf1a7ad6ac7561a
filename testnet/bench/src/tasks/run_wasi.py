"""Runs a WASI command with the official wasmtime package. The first run stores the compiled code in MODULE.cwasm.

Usage: run_wasi.py MODULE [ARG...]
"""

import sys
from pathlib import Path

from wasmtime import Engine, ExitTrap, Linker, Module, Store, WasiConfig

engine = Engine()
compiled = Path(sys.argv[1] + ".cwasm")
if not compiled.exists():
    compiled.write_bytes(Module.from_file(engine, sys.argv[1]).serialize())
wasi = WasiConfig()
wasi.argv = sys.argv[1:]
# `inherit_stdin` passes every read through another thread, which is much slower.
wasi.stdin_file = "/dev/stdin"
wasi.inherit_stdout()
wasi.inherit_stderr()
store = Store(engine)
store.set_wasi(wasi)
linker = Linker(engine)
linker.define_wasi()
try:
    linker.instantiate(store, Module.deserialize_file(engine, str(compiled))).exports(store)["_start"](store)
except ExitTrap as trap:
    sys.exit(trap.code)
