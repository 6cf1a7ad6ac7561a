"""Runs a WASI command with the official wasmtime package: reference.py MODULE [DIR:/guest]... -- ARGS..."""

import os
import sys

import wasmtime

module, *rest = sys.argv[1:]
mounts, args = rest[: rest.index("--")], rest[rest.index("--") + 1 :]

config = wasmtime.Config()
config.wasm_exceptions = True
engine = wasmtime.Engine(config)

wasi = wasmtime.WasiConfig()
wasi.argv = [os.path.basename(module), *args]
wasi.inherit_stdin()
wasi.inherit_stdout()
wasi.inherit_stderr()
for mount in mounts:
    wasi.preopen_dir(*mount.split(":"))

store, linker = wasmtime.Store(engine), wasmtime.Linker(engine)
store.set_wasi(wasi)
linker.define_wasi()
try:
    linker.instantiate(store, wasmtime.Module.from_file(engine, module)).exports(store)["_start"](store)
except wasmtime.ExitTrap as ended:
    sys.exit(ended.code)
