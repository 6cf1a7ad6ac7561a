"""Compiles the modules below a directory, while jobs may be importing them.

Usage: bytecode.py DIRECTORY BYTES_MAX

Unlike compileall, it syncs each file before that gets its name, so a power loss leaves no damaged
bytecode in an environment that counts as complete. It also stops at a limit on disk space.
"""

import importlib.util
import os
import py_compile
import sys

# A file takes whole blocks, and may need a new directory.
OVERHEAD_BYTES = 2 * 4096


def compile_module(source: str, bytes_max: int) -> int:
    """Returns the disk space that the module's bytecode takes. Keeps none above `bytes_max`."""
    target = importlib.util.cache_from_source(source)
    temporary = target + ".part"
    py_compile.compile(source, temporary, doraise=True)
    with open(temporary, "rb") as file:
        os.fsync(file.fileno())
        size = os.fstat(file.fileno()).st_size + OVERHEAD_BYTES

    if size > bytes_max:
        os.remove(temporary)
    else:
        os.replace(temporary, target)
    return size


def main(root: str, left_bytes: int) -> None:
    for directory, _, names in os.walk(root):
        for name in names:
            source = os.path.join(directory, name)
            if left_bytes < OVERHEAD_BYTES:
                return
            if name.endswith(".py") and os.path.isfile(source):
                try:
                    left_bytes -= compile_module(source, left_bytes)
                except (OSError, py_compile.PyCompileError):
                    # As in pip, a file that does not compile is not an error.
                    continue


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
