"""Times Python calls on warm workers, and prints their results.

Usage: calls.py mesh30k|dask|pool in-turn|with-data|argument|result
"""

import importlib
import logging
import os
import sys
import time
import zlib
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy  # type: ignore[import-not-found]

CORES = len(os.sched_getaffinity(0))


def square(number: int) -> int:
    return number * number


def total(array: Any) -> int:
    return int(array.sum())


def numbers(size: int, start: int) -> Any:
    """Returns an array of about `size` bytes."""
    return numpy.arange(start, start + size // 8 + 1, dtype=numpy.int64)


@contextmanager
def executor(side: str) -> Iterator[Executor]:
    if side == "mesh30k":
        sys.dont_write_bytecode = True
        sys.path.append(os.environ["SDK"])
        with importlib.import_module("mesh30k").Executor(hosts=["host"], environment="requirements.txt") as pool:
            yield pool
    elif side == "dask":
        options = {"dashboard_address": None, "silence_logs": logging.CRITICAL, "threads_per_worker": 1}
        with importlib.import_module("distributed").Client(n_workers=CORES, host="127.0.0.1", **options) as client:
            # Dask's own futures are faster than those of `get_executor`.
            yield client
    else:
        with ProcessPoolExecutor(CORES) as pool:
            yield pool


def prepare(work: str, size: int, start: int) -> Callable[[Executor], list[Any]]:
    """Creates the arguments, and returns the function to time. No two rounds have equal arguments."""
    if work == "in-turn":
        return lambda pool: [pool.submit(square, start + number).result() for number in range(size)]
    if work == "result":
        return lambda pool: [pool.submit(numbers, size, start).result()]

    sizes = [size] if work == "argument" else [100_000] * size
    arrays = [numbers(array_size, start + index) for index, array_size in enumerate(sizes)]
    return lambda pool: results([pool.submit(total, array) for array in arrays])


def results(futures: list[Any]) -> list[Any]:
    return [future.result() for future in futures]


def main() -> None:
    side, work = sys.argv[1:]
    calls = prepare(work, int(os.environ["SIZE"]), int(os.environ["ROUND"]) * 1_000_000)
    with executor(side) as pool:
        results([pool.submit(numbers, 8, -number) for number in range(1, 2 * CORES + 1)])
        started = time.perf_counter()
        values = calls(pool)
        Path(os.environ["TIME_FILE"]).write_text(str(time.perf_counter() - started))

    for value in values:
        print(value if isinstance(value, int) else zlib.crc32(value))


if __name__ == "__main__":
    main()
